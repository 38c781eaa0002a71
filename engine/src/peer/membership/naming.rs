//! How the leader admits a process that has no node id. `protocol/naming` chooses the id.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

use crate::canary::{Mistake, made};
use crate::clock::millis;
use crate::id::{NodeId, RaftId};
use crate::limits::MAX_MEMBERS;
use crate::peer::leader::tasks::ARRIVAL_LEASES;
use crate::peer::shared::Shared;
use crate::protocol::lease::AdmissionDecision;
use crate::protocol::naming::{Applicant, MAX_NAME_WAIT, NameHolder, Tenure, choose_name, is_automatic};
use crate::protocol::silences::MAX_GRACE;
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
        let Ok(_turn) = timeout(self.own.commit_timeout(), self.joining.assigning.lock()).await else {
            return wait(self.own.timing.heartbeat);
        };
        // Until the leader is ready, its member table may lack an earlier admission of this very process.
        if let AdmissionDecision::NotReady { retry_after } = self.leader.leadership.admission(&join.node)? {
            return wait(retry_after);
        }
        let (holders, next_expiry) = self.name_holders(self.time_since_displacement(&join))?;
        let applicant = Applicant {
            nonce: join.nonce,
            addr: join.addr,
            labels: &join.labels,
            peers: usize::try_from(request.peers).unwrap_or(usize::MAX),
            waited: Duration::from_millis(request.waited_ms),
        };
        let Some(node) = choose_name(&applicant, &holders, self.own.lease()) else {
            return wait(next_expiry);
        };
        match self.admit_as(Join { node: node.clone(), disk: None, ..join }).await? {
            JoinAnswer::Admitted { .. } => Some(JoinAnswer::Named { node, leader: self.own_addr() }),
            JoinAnswer::InUse { .. } => wait(self.own.timing.heartbeat),
            other => Some(other),
        }
    }

    /// Describes all members, and returns the time until the next lease may expire, which is at most a heartbeat.
    /// Only an id that has been silent for `least_silence` is vacant.
    fn name_holders(&self, least_silence: Duration) -> Option<(Vec<NameHolder>, Duration)> {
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
        let needed = self.needed_voter(&holders);
        for NameHolder { node, member, tenure, .. } in &mut holders {
            let is_needed = needed == Some(member.raft_id);
            let grace = if is_needed { least_silence } else { least_silence.max(self.own.grace_period()) };
            // Taking the name now would retire a disk that may still have the only copy of a checkpoint.
            let is_handing_over = member.standing == Standing::Left
                && (leavers.contains(&member.raft_id)
                    || *node == self.own.node
                    || self.may_not_have_asked(node));
            *tenure = match leadership.admission(node)? {
                _ if is_handing_over => Tenure::Departing,
                _ if self.is_restarting(node, member) => Tenure::Silent,
                _ if leadership.refuses(node) => *tenure,
                AdmissionDecision::Free { .. } if !self.is_gone(node, member, grace) => Tenure::Silent,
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

    /// The voter that has been down longest, if one more loss would cost the majority. Its replacement cannot wait.
    fn needed_voter(&self, holders: &[NameHolder]) -> Option<RaftId> {
        let configuration = self.own.consensus()?.view().configuration;
        let with = |standing| holders.iter().filter(move |holder| holder.member.standing == standing);
        let is_bare = |voters: &BTreeSet<RaftId>| {
            with(Standing::Up).filter(|up| voters.contains(&up.member.raft_id)).count()
                <= voters.len() / 2 + 1
        };
        let down = with(Standing::Down).filter(|down| configuration.votes(down.member.raft_id));
        let longest = down.max_by_key(|down| down.absence).map(|down| down.member.raft_id);
        longest.filter(|_| configuration.voters.iter().any(is_bare))
    }

    /// Whether a member without a lease has been silent for so long that its node id may be given away.
    pub(super) fn is_gone(&self, node: &NodeId, member: &Member, grace: Duration) -> bool {
        let silence = lock(&self.own.slowness.silences).of(node).unwrap_or_default();
        let is_over =
            member.standing == Standing::Left || silence >= grace || made(Mistake::DownCountsAsGone);
        is_over && !self.is_arriving(node, member)
    }

    /// A displaced process takes only an id that was vacant before its displacement, or for the longest grace period.
    /// One mistake therefore cannot start a chain.
    fn time_since_displacement(&self, join: &Join) -> Duration {
        let displaced_at = lock(&self.joining.displaced).get(&join.addr).copied();
        displaced_at.map_or(Duration::ZERO, |at| self.own.now().since(at).min(MAX_GRACE))
    }

    /// Records that a process asks for an automatic id that another disk has taken from its own.
    pub(super) fn note_if_displaced(&self, join: &Join) {
        let is_former = |s: &State| {
            let (cluster, _) = s.cluster.as_ref()?;
            join.disk.as_ref().filter(|disk| disk.cluster_id == *cluster && is_automatic(&join.node))?;
            s.members.get(&join.node).map(|m| (m.incarnation, Duration::from_millis(m.silent_ms)))
        };
        let (now, successor) = (self.own.now(), self.own.state(is_former).flatten());
        let Some((successor, silence)) = successor else { return };
        let Some(age) = self.downtime.age(successor.0, now).filter(|age| *age < MAX_GRACE) else { return };
        let mut displaced = lock(&self.joining.displaced);
        displaced.retain(|_, at| now.since(*at) < MAX_GRACE + MAX_NAME_WAIT);
        if !displaced.contains_key(&join.addr) && displaced.len() < MAX_MEMBERS {
            displaced.insert(join.addr, now - age);
            lock(&self.own.slowness.silences).note_return(silence + age, now);
        }
    }

    /// Records that a member's own disk waits for the lease of its previous process to expire.
    pub(super) fn note_restart(&self, join: &Join) {
        let (mut restarts, now) = (lock(&self.joining.restarts), self.own.now());
        restarts.retain(|_, (until, _)| now < *until);
        restarts.insert(join.node.clone(), (now + self.own.lease() * 2, join.nonce));
    }

    /// Whether a member has just been given its name, and has not shown yet that it works. Before its first heartbeat
    /// it must start a peer, write to its disk and receive the log, which can take longer than a lease.
    fn is_arriving(&self, node: &NodeId, member: &Member) -> bool {
        let is_recent = |age: Option<Duration>| {
            age.is_some_and(|age| age < self.own.commit_timeout() * 2 * ARRIVAL_LEASES)
        };
        if member.is_unclaimed_seat() {
            return is_recent(self.downtime.away_for(node, self.own.now()));
        }
        let age = self.downtime.age(member.incarnation.0, self.own.now());
        let away = self.downtime.away_for(node, self.own.now());
        let was_up_for = age.zip(away).map(|(age, away)| age.saturating_sub(away));
        // A vote shows that it worked under an earlier leader, and so does a long time without being marked down.
        let has_worked = || {
            member.standing == Standing::Left
                || was_up_for >= Some(self.own.timing.lease * ARRIVAL_LEASES)
                || self.leader.leadership.at_work().contains(node)
                || self.own.consensus().is_some_and(|it| it.view().configuration.votes(member.raft_id))
        };
        // All members of a restored cluster queue for its first snapshot.
        let is_restored = |s: &State| s.extension.savepoints.origin.is_some();
        is_recent(age) && (!has_worked() || self.own.state(is_restored) == Some(true))
    }

    fn is_restarting(&self, node: &NodeId, member: &Member) -> bool {
        let has_restarted = |nonce| member.nonce == nonce && self.leader.leadership.at_work().contains(node);
        let restart = lock(&self.joining.restarts).get(node).copied();
        restart.is_some_and(|(until, nonce)| self.own.now() < until && !has_restarted(nonce))
    }

    /// Whether a member has left so recently that it may not have asked for permission to stop yet.
    fn may_not_have_asked(&self, node: &NodeId) -> bool {
        self.downtime.away_for(node, self.own.now()).is_some_and(|time| time < self.own.lease())
    }
}
