//! Collects and gives the pledges without which no cluster is bootstrapped. `protocol/pledge` has the rules.

use futures_util::stream::{self, StreamExt};
use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::limits::{JOIN_DEADLINE, MAX_ASKED_AT_ONCE, MAX_MEMBERS};
use crate::lock::lock;
use crate::peer::shared::Shared;
use crate::protocol::pledge::{Ballot, Objection, PledgeStatus, tally};
use crate::transport::{Dest, Lane};
use crate::wire::{Answer, Request};

impl Shared {
    pub(crate) fn on_pledge(&self, ballot: Option<Ballot>) -> PledgeStatus {
        let mut pledger = lock(&self.joining.pledger);
        pledger.answer(ballot, self.is_founded(), self.own.now())
    }

    /// Records that a member of an existing cluster has been in touch.
    pub(crate) fn note_cluster(&self) {
        lock(&self.joining.pledger).note_cluster(self.own.now());
    }

    /// Decides whether this empty process bootstraps a cluster now. `candidacy` has the addresses of its contacts and
    /// of theirs, if all of them have answered and it is the candidate among them.
    pub(super) async fn may_bootstrap(&self, candidacy: Option<BTreeSet<SocketAddr>>) -> bool {
        let pledged_to = self.review_pledge().await;
        let Some(peers) = self.joining.options.peers else {
            return candidacy.is_some() && pledged_to.is_none();
        };
        let delay = match (pledged_to, candidacy) {
            (Some(addr), _) => describe(Objection::OtherCandidate(addr), peers),
            // No other machine can be using these settings.
            (None, Some(_)) if peers <= 1 && self.contacts.is_empty() => return true,
            (None, Some(known)) => match self.attempt_bootstrap(&known, peers).await {
                Ok(()) => return true,
                Err(objection) => describe(objection, peers),
            },
            (None, None) => format!(
                "it has found no leader; a new cluster needs {peers} empty machines. If that many are running, check \
                 that they have the same `peers`, and read the logs of the contacts"
            ),
        };
        *lock(&self.joining.delay) = Some(delay);
        false
    }

    async fn attempt_bootstrap(&self, known: &BTreeSet<SocketAddr>, peers: usize) -> Result<(), Objection> {
        // A process that has pledged to a candidate is blocked if that one dies, so pledges are requested only when the
        // attempt is expected to succeed.
        tally(&self.canvass(known, None).await, peers, None)?;
        let ballot = lock(&self.joining.pledger).begin_attempt(self.own_addr());
        let ballot = Some(ballot.ok_or(Objection::Listening)?);
        let outcome = tally(&self.canvass(known, ballot).await, peers, ballot);
        if outcome.is_err() {
            lock(&self.joining.pledger).abandon_attempt();
        }
        outcome
    }

    /// Asks the known processes, those that have called them, and so on. The result includes this process.
    async fn canvass(&self, known: &BTreeSet<SocketAddr>, ballot: Option<Ballot>) -> Vec<PledgeStatus> {
        let (mut statuses, mut asked) = (vec![], BTreeSet::from([self.own_addr()]));
        let mut next: Vec<SocketAddr> = known.iter().copied().chain(self.on_pledge(None).callers).collect();
        loop {
            next.retain(|addr| asked.len() < MAX_MEMBERS && asked.insert(*addr));
            if next.is_empty() {
                // Last, so that it includes whatever this process has heard in the meantime.
                statuses.push(self.on_pledge(None));
                return statuses;
            }
            let answers = stream::iter(next).map(|addr| self.ask_for_pledge(addr, ballot));
            let answers: Vec<_> = answers.buffer_unordered(MAX_ASKED_AT_ONCE).collect().await;
            let mut callers = BTreeSet::new();
            for mut status in answers.into_iter().flatten() {
                callers.extend(std::mem::take(&mut status.callers).into_iter().take(MAX_MEMBERS));
                statuses.push(status);
            }
            next = callers.into_iter().collect();
        }
    }

    async fn ask_for_pledge(&self, addr: SocketAddr, ballot: Option<Ballot>) -> Option<PledgeStatus> {
        let dest = Dest { node_id: None, addr, incarnation: None };
        match self.rpc.ask(&dest, &Request::Pledge(ballot), Lane::Control, JOIN_DEADLINE).await {
            Ok(Answer::Pledge(status)) => Some(status),
            _ => None,
        }
    }

    /// Withdraws a pledge to an attempt that has failed. Returns the candidate's address if the pledge stands.
    async fn review_pledge(&self) -> Option<SocketAddr> {
        let ballot = lock(&self.joining.pledger).pledge()?;
        let status = self.ask_for_pledge(ballot.addr, None).await;
        let mut pledger = lock(&self.joining.pledger);
        if let Some(status) = status {
            pledger.review(ballot, &status);
        }
        pledger.pledge().map(|ballot| ballot.addr)
    }
}

fn describe(objection: Objection, peers: usize) -> String {
    match objection {
        Objection::ClusterExists => "a cluster exists, but its leader has not answered yet".into(),
        Objection::OtherCandidate(addr) => format!(
            "the machine at {addr} is bootstrapping the cluster; if that machine has been lost, start all processes \
             again with empty data directories"
        ),
        Objection::TooFew(met) => {
            format!("it has found no cluster; a new one needs {peers} empty machines, and it has found {met}")
        }
        Objection::Listening => "it is listening for an existing cluster before it bootstraps one".into(),
    }
}
