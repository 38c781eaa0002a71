//! Collects and gives the pledges without which no cluster is bootstrapped. `protocol/pledge` has the rules.

use futures_util::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::disk_identity::DiskRecord;
use crate::error::Failure;
use crate::id::{ClusterId, Incarnation, RaftId};
use crate::limits::{JOIN_DEADLINE, MAX_ASKED_AT_ONCE, MAX_MEMBERS};
use crate::peer::shared::Shared;
use crate::protocol::charter::Charter;
use crate::protocol::naming::new_name;
use crate::protocol::pledge::{
    Ballot, BootstrapQuorum, FounderRequest, FounderStatus, Objection, PledgeStatus,
};
use crate::transport::{Dest, Lane, Refusal, RequestError};
use crate::util::lock::lock;
use crate::wire::{Answer, Request};

/// What the candidate for bootstrapping has found among its contacts and theirs.
pub(crate) struct Candidacy {
    pub(super) answered: BTreeSet<SocketAddr>,
    /// The addresses that did not answer.
    pub(super) unanswered: Vec<SocketAddr>,
    /// The number of names that did not resolve.
    pub(super) unresolved: usize,
}

impl Candidacy {
    fn silent(&self) -> usize {
        self.unanswered.len() + self.unresolved
    }
}

impl Shared {
    /// Answers a candidate of release ca39c9c, which has no charter.
    pub(crate) fn on_pledge(&self, ballot: Option<Ballot>) -> PledgeStatus {
        let mut pledger = lock(&self.joining.pledger);
        pledger.answer(ballot, self.is_founded(), self.own.now())
    }

    /// Returns `None` if the disk cannot tell whether it belongs to a cluster.
    pub(crate) fn on_founder_request(&self, request: FounderRequest) -> Option<FounderStatus> {
        let mut pledger = lock(&self.joining.pledger);
        let cluster = DiskRecord::read(self.store.as_ref()).ok()?.map(|disk| disk.cluster_id);
        let status = pledger.handle(request, self.own_addr(), cluster, self.own.now());
        if pledger.has_open_seat() {
            self.joining.seat_offered.notify_waiters();
        }
        Some(FounderStatus {
            node: (!self.joining.is_provisional()).then(|| self.own.node.clone()),
            ..status
        })
    }

    /// Records that a process with a cluster's data has been in touch. `has_started` is whether that cluster is known
    /// to be more than a charter.
    pub(crate) fn note_cluster(&self, has_started: bool) {
        lock(&self.joining.pledger).note_cluster(has_started, self.own.now());
    }

    /// Bootstraps a cluster on this empty disk, if the rules allow that now.
    pub(super) async fn try_bootstrap(
        &self,
        candidacy: Option<Candidacy>,
    ) -> Result<Option<DiskRecord>, Failure> {
        let pledge = lock(&self.joining.pledger).pledge();
        let objection = match (pledge, candidacy, self.bootstrap_quorum()) {
            (Some(ballot), ..) => Some(Objection::OtherCandidate(ballot.addr)),
            (None, None, _) => None,
            (None, Some(candidacy), Some(quorum)) if quorum.peers > 1 || !self.contacts.is_empty() => {
                let cluster_id = new_cluster_id()?;
                let objection = self.collect_pledges(cluster_id, &candidacy, quorum).await.err();
                if objection.is_none()
                    && let Some(disk) = self.sign_charter(Some(cluster_id)).await?
                {
                    crate::info!(node = %disk.node, %cluster_id, "bootstrapped a cluster");
                    return Ok(Some(disk));
                }
                objection
            }
            (None, Some(candidacy), _) if candidacy.silent() == 0 => {
                return self.become_sole_founder().await.map(Some);
            }
            (None, Some(_), _) => None,
        };
        *lock(&self.joining.objection) = objection;
        Ok(None)
    }

    pub(crate) fn bootstrap_quorum(&self) -> Option<BootstrapQuorum> {
        let (peers, lease) = (self.joining.options.peers?, self.own.timing.lease);
        Some(BootstrapQuorum {
            peers,
            lease,
            may_start_short: self.joining.options.may_start_short,
            // A process with a location is a candidate only while no cluster has registered there.
            excuses_silence: self.savepoints.is_some(),
        })
    }

    async fn become_sole_founder(&self) -> Result<DiskRecord, Failure> {
        let first_name = new_name(&[]).filter(|_| self.joining.is_provisional());
        let founder = DiskRecord {
            cluster_id: new_cluster_id()?,
            node: first_name.unwrap_or_else(|| self.own.node.clone()),
            raft_id: RaftId(0),
            incarnation: Incarnation(0),
            asked: vec![self.nonce],
            is_old: false,
        };
        founder.renew(self.store.as_ref()).await?;
        Ok(founder)
    }

    async fn collect_pledges(
        &self,
        cluster_id: ClusterId,
        candidacy: &Candidacy,
        mut quorum: BootstrapQuorum,
    ) -> Result<(), Objection> {
        // A pledge to a candidate that dies delays the next attempt, so pledges are requested only when this one is
        // expected to succeed.
        let found = self.canvass(&candidacy.answered, &FounderRequest::Status).await;
        let were_empty = candidacy.unanswered.iter().all(|addr| quorum.has_witnesses(&found, *addr));
        quorum.excuses_silence |= were_empty && candidacy.unresolved == 0;
        quorum.tally(&found, candidacy.silent(), None)?;
        let labels = self.with_reserved_labels(BTreeMap::new());
        let charter = Charter::draft(cluster_id, self.settings.clone(), labels, &found);
        let ballot = lock(&self.joining.pledger).begin_attempt(self.own_addr(), &charter, self.own.now());
        let ballot = ballot.ok_or(Objection::Listening)?;
        let pledged =
            self.canvass(&candidacy.answered, &FounderRequest::Pledge(ballot, charter.clone())).await;
        let outcome = quorum.ratify(&pledged, candidacy.silent(), ballot, &charter);
        if outcome.is_err() {
            lock(&self.joining.pledger).abandon_attempt();
        }
        outcome
    }

    /// Asks the known processes, those that have called them, and so on. The result starts with this process.
    async fn canvass(&self, known: &BTreeSet<SocketAddr>, request: &FounderRequest) -> Vec<FounderStatus> {
        let (mut statuses, mut asked) = (vec![], BTreeSet::from([self.own_addr()]));
        let mut next: Vec<SocketAddr> = known.iter().copied().chain(self.on_pledge(None).callers).collect();
        loop {
            next.retain(|addr| asked.len() < MAX_MEMBERS && asked.insert(*addr));
            if next.is_empty() {
                // It is asked last, so that its status includes whatever it has heard in the meantime.
                return self.on_founder_request(FounderRequest::Status).into_iter().chain(statuses).collect();
            }
            let answers = stream::iter(next).map(|addr| self.ask_founder(addr, request.clone()));
            let answers: Vec<_> = answers.buffer_unordered(MAX_ASKED_AT_ONCE).collect().await;
            let mut callers = BTreeSet::new();
            for mut status in answers.into_iter().flatten() {
                callers.extend(std::mem::take(&mut status.pledger.callers).into_iter().take(MAX_MEMBERS));
                statuses.push(status);
            }
            next = callers.into_iter().collect();
        }
    }

    pub(super) async fn ask_founder(
        &self,
        addr: SocketAddr,
        request: FounderRequest,
    ) -> Result<FounderStatus, RequestError> {
        let dest = Dest { node_id: None, addr, incarnation: None };
        let ballot = request.ballot();
        let mut answer = self.rpc.ask(&dest, &Request::Founder(request), Lane::Control, JOIN_DEADLINE).await;
        if matches!(answer, Err(RequestError::Refused(Refusal::Malformed))) {
            answer = self.rpc.ask(&dest, &Request::Pledge(ballot), Lane::Control, JOIN_DEADLINE).await;
        }
        match answer? {
            // A process gets a seat only if it has been reached at the address that it advertises.
            Answer::Founder(Some(status)) => {
                Ok(FounderStatus { ticket: status.ticket.filter(|_| status.addr == addr), ..status })
            }
            Answer::Pledge(status) => Ok(FounderStatus::without_seat(status, addr)),
            _ => Err(RequestError::Refused(Refusal::Malformed)),
        }
    }
}

fn new_cluster_id() -> Result<ClusterId, Failure> {
    let mut id = [0; 16];
    crate::util::random::fill(&mut id).map_err(|e| format!("cannot generate random numbers: {e}"))?;
    Ok(ClusterId(id))
}
