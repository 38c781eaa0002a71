//! How the leader admits a process that has no node id. `protocol/naming` chooses the id.

use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

use crate::clock::millis;
use crate::id::NodeId;
use crate::limits::JOIN_DEADLINE;
use crate::peer::leader::tasks::ARRIVAL_LEASES;
use crate::peer::shared::Shared;
use crate::protocol::lease::AdmissionDecision;
use crate::protocol::naming::{Applicant, NameHolder, Tenure, choose_name};
use crate::protocol::state::{Member, Standing, State};
use crate::util::lock::lock;
use crate::wire::{Join, JoinAnswer, NameRequest};

impl Shared {
    /// Chooses a node id and admits the process under it. Returns `None` if this peer no longer leads.
    pub(super) async fn admit_unnamed(
        self: &Arc<Self>,
        join: Join,
        request: NameRequest,
    ) -> Option<JoinAnswer> {
        let wait = |time: Duration| Some(JoinAnswer::Wait { retry_after_ms: millis(time).saturating_add(1) });
        let Ok(_turn) = timeout(JOIN_DEADLINE / 4, self.joining.assigning.lock()).await else {
            return wait(self.own.timing.heartbeat);
        };
        // Until the leader is ready, its member table may lack an earlier admission of this very process.
        if let AdmissionDecision::NotReady { retry_after } = self.leader.leadership.admission(&join.node)? {
            return wait(retry_after);
        }
        let (holders, next_expiry) = self.name_holders()?;
        let applicant = Applicant {
            nonce: join.nonce,
            addr: join.addr,
            labels: &join.labels,
            peers: usize::try_from(request.peers).unwrap_or(usize::MAX),
            waited: Duration::from_millis(request.waited_ms),
        };
        let Some(node) = choose_name(&applicant, &holders, self.own.timing.lease) else {
            return wait(next_expiry);
        };
        match self.admit_as(Join { node: node.clone(), disk: None, ..join }).await? {
            JoinAnswer::Admitted { .. } => Some(JoinAnswer::Named { node, leader: self.own_addr() }),
            JoinAnswer::InUse { .. } => wait(self.own.timing.heartbeat),
            other => Some(other),
        }
    }

    /// Describes all members, and returns the time until the next lease may expire, which is at most a heartbeat.
    fn name_holders(&self) -> Option<(Vec<NameHolder>, Duration)> {
        let mut holders: Vec<NameHolder> = self.own.state(|s| {
            let holder = |(node, member): (&NodeId, &Member)| {
                let is_host = s.actors.run_by(member.incarnation).next().is_some();
                NameHolder {
                    node: node.clone(),
                    member: member.clone(),
                    tenure: match s.extension.draining.contains(&member.incarnation) {
                        true => Tenure::Departing,
                        false => Tenure::Active,
                    },
                    has_actors: is_host || s.actors.of_home(node).next().is_some(),
                    keeps_actors: s.left_at(node).next().is_some(),
                    absence: self.downtime.away_for(node, self.own.now()).unwrap_or_default(),
                }
            };
            s.members.iter().map(holder).collect()
        })?;
        let (leadership, leavers) = (&self.leader.leadership, self.waiting_leavers());
        let mut next_expiry = self.own.timing.heartbeat;
        for NameHolder { node, member, tenure, .. } in &mut holders {
            // Taking the name now would retire a disk that may still have the only copy of a checkpoint.
            let is_handing_over = member.standing == Standing::Left
                && (leavers.contains(&member.raft_id)
                    || *node == self.own.node
                    || self.may_not_have_asked(node));
            *tenure = match leadership.admission(node)? {
                _ if is_handing_over => Tenure::Departing,
                _ if self.is_restarting(node, member) => Tenure::Silent,
                AdmissionDecision::Free { .. } if self.is_arriving(node, member) => Tenure::Silent,
                AdmissionDecision::Free { .. } if *node != self.own.node => Tenure::Vacant,
                AdmissionDecision::Wait { retry_after, .. } | AdmissionDecision::NotReady { retry_after }
                    if !leadership.hears(node) =>
                {
                    next_expiry = next_expiry.min(retry_after);
                    Tenure::Silent
                }
                _ => *tenure,
            };
        }
        Some((holders, next_expiry))
    }

    /// Records that a member's own disk waits for the lease of its previous process to expire.
    pub(super) fn note_restart(&self, join: &Join) {
        let (mut restarts, now) = (lock(&self.joining.restarts), self.own.now());
        restarts.retain(|_, (until, _)| now < *until);
        restarts.insert(join.node.clone(), (now + self.own.timing.lease * 2, join.nonce));
    }

    /// Whether a member has just been given its name, and has not shown yet that it works. Before its first heartbeat
    /// it must start a peer, write to its disk and receive the log, which can take longer than a lease.
    pub(super) fn is_arriving(&self, node: &NodeId, member: &Member) -> bool {
        let is_recent =
            |age: Option<Duration>| age.is_some_and(|age| age < self.own.timing.lease * ARRIVAL_LEASES);
        if member.is_unclaimed_seat() {
            return is_recent(self.downtime.away_for(node, self.own.now()));
        }
        // A vote shows that it worked under an earlier leader.
        let has_worked = || {
            member.standing == Standing::Left
                || self.leader.leadership.at_work().contains(node)
                || self.own.consensus().is_some_and(|it| it.view().configuration.votes(member.raft_id))
        };
        // All members of a restored cluster queue for its first snapshot.
        let is_restored = |s: &State| s.extension.savepoints.origin.is_some();
        is_recent(self.downtime.age(member.incarnation.0, self.own.now()))
            && (!has_worked() || self.own.state(is_restored) == Some(true))
    }

    fn is_restarting(&self, node: &NodeId, member: &Member) -> bool {
        let has_restarted = |nonce| member.nonce == nonce && self.leader.leadership.at_work().contains(node);
        let restart = lock(&self.joining.restarts).get(node).copied();
        restart.is_some_and(|(until, nonce)| self.own.now() < until && !has_restarted(nonce))
    }

    /// Whether a member has left so recently that it may not have asked for permission to stop yet.
    fn may_not_have_asked(&self, node: &NodeId) -> bool {
        self.downtime.away_for(node, self.own.now()).is_some_and(|time| time < self.own.timing.lease)
    }
}
