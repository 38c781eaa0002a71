//! Admission: how contacts and the leader answer a process that asks for its node id.
//!
//! A repeated request is recognized by its nonce.
//!
//! A retired disk stops voting before it leaves the Raft configuration. The leader therefore replaces a voter's disk
//! only if the other voters that have answered within three heartbeats form a majority.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::canary::{Mistake, made};
use crate::clock::millis;
use crate::disk_identity::DiskRecord;
use crate::id::{Incarnation, RaftId};
use crate::limits::{ADMISSION_RETRY, MAX_LABELS, MAX_MEMBERS};
use crate::peer::leader::leadership::LeaseVerdict;
use crate::peer::membership::joining::LEASE_LABEL;
use crate::peer::shared::Shared;
use crate::protocol::command::{Admission, Admit, Command, Response};
use crate::protocol::lease::{AdmissionDecision, Flight};
use crate::protocol::level::Level;
use crate::protocol::naming::is_automatic;
use crate::protocol::state::{Member, Standing, State};
use crate::protocol::upgrade::{RESERVED_LABELS, Software};
use crate::raft::Consensus;
use crate::util::lock::lock;
use crate::wire::{Answer, Join, JoinAnswer, NameRequest};

impl Shared {
    /// Answers another process's wish to join, or this one's own.
    pub(crate) async fn on_join(self: &Arc<Self>, join: Join, unnamed: Option<NameRequest>) -> JoinAnswer {
        if join.disk.is_none() && !join.forwarded && self.own.admission().is_none() {
            lock(&self.joining.pledger).note_caller(join.addr, self.own.now());
        }
        if let (Some(disk), false) = (&join.disk, join.forwarded) {
            // Its hello did not say so yet, and this process may look for a leader, too.
            self.rpc.address_hints.learn(&join.node, disk.raft_id, join.addr);
        }
        let last_run = join.disk.as_ref().and_then(|disk| self.last_run_on(disk));
        let no_leader = || JoinAnswer::NoLeader { founded: self.is_founded(), last_run };
        let Some(consensus) = self.own.consensus() else { return no_leader() };
        let view = consensus.view();
        if view.leads() {
            let mut answer = self.admit(join, unnamed).await.unwrap_or_else(no_leader);
            if let JoinAnswer::Admitted { history, extension, .. } = &mut answer {
                let gone;
                (*history, gone) = self.downtime.tell(self.own.now());
                if consensus.applied().read(|s| s.extension.level) >= Level::DEPARTURES {
                    extension.gone = gone;
                }
            }
            return answer;
        }
        let (Some(leader), false) = (view.leader, join.forwarded) else { return no_leader() };
        if join.node == self.own.node {
            return no_leader(); // the asker is this process: it asks the leader by itself
        }
        let request = Join { forwarded: true, ..join }.into_request(unnamed);
        let answer = tokio::select! {
            biased;
            answer = self.rpc.ask_disk(leader, request, self.own.commit_timeout() * 2) => answer,
            // The replacement of a dead leader must not wait for that leader's timeout.
            () = self.own.another_leader(Some(leader)) => return no_leader(),
        };
        match answer {
            // Where the leader was there may be a new process now, the asker itself even, that knows nothing.
            Ok(Answer::Join(JoinAnswer::NoLeader { founded: false, .. })) => no_leader(),
            Ok(Answer::Join(answer)) => answer,
            _ => no_leader(),
        }
    }

    /// Whether this peer knows of a cluster: its disk belongs to one long before it is a member again. If the
    /// disk cannot tell, it says yes: a second founding would be worse than none.
    pub(crate) fn is_founded(&self) -> bool {
        self.own.admission().is_some()
            || DiskRecord::read(self.store.as_ref()).map_or(true, |disk| disk.is_some())
    }

    /// The leader's decision. None if it turns out that this peer does not lead, or can commit nothing.
    async fn admit(self: &Arc<Self>, join: Join, unnamed: Option<NameRequest>) -> Option<JoinAnswer> {
        if join.labels.len() > MAX_LABELS + RESERVED_LABELS {
            return Some(JoinAnswer::Refused(format!("more than {MAX_LABELS} labels")));
        }
        if self.rpc.transport().is_some_and(|transport| !transport.may_reach(join.addr)) {
            return Some(JoinAnswer::Refused(format!(
                "{} cannot be reached from the leader at {}: advertise an address of the same family (IPv4 \
                 or IPv6) as the other peers",
                join.addr,
                self.own_addr()
            )));
        }
        // Only a leader that a quorum follows *after* the question may answer it.
        self.reads.confirm_leadership(self.own.commit_timeout()).await.ok()?;
        let consensus = self.own.consensus()?;
        // Its first lease is already running out, so it must not wait for another commit.
        if let Some(first) = consensus.applied().read(|s| first_answer(s, &join)) {
            return Some(first);
        }
        // Voters whose disks hang still follow. The log may then wait for the very disk that asks, which takes part in
        // consensus only once it hears that nobody can decide.
        if !commits_within(&consensus, self.own.commit_timeout()).await {
            return None;
        }
        // The decision outlasts the wait for it, because the node gets no lease until the leader has seen its outcome.
        let (shared, (answer, answered)) = (self.clone(), oneshot::channel());
        self.own.spawn(async move { drop(answer.send(shared.decide(join, unnamed).await)) });
        timeout(self.own.commit_timeout() * 2, answered).await.ok()?.ok()?
    }

    async fn decide(self: &Arc<Self>, join: Join, unnamed: Option<NameRequest>) -> Option<JoinAnswer> {
        let _no_finalizing = timeout(self.own.commit_timeout(), self.joining.admissions.read()).await.ok()?;
        match unnamed {
            Some(request) => self.admit_unnamed(join, request).await,
            None => self.admit_as(join).await,
        }
    }

    /// Admits a process under the node id in its request, if the lease rules allow that.
    pub(super) async fn admit_as(self: &Arc<Self>, join: Join) -> Option<JoinAnswer> {
        let consensus = self.own.consensus()?;
        let (first, known) = consensus.applied().read(|s| {
            // A new leader knows from the log how long it was already silent when it was marked down.
            let down_ms = |m: &Member| if m.standing == Standing::Down { m.silent_ms } else { 0 };
            let unfenced = || s.lacks_fence(&join.labels).then(|| JoinAnswer::Refused(self.fence_refusal(s)));
            let first = first_answer(s, &join).or_else(|| no_place(s, &join)).or_else(unfenced);
            (first, s.members.get(&join.node).map(down_ms))
        });
        if first.is_some() {
            return first;
        }
        if consensus.applied().read(|s| kept_disk(s, &join).is_some()) {
            self.note_restart(&join);
        } else {
            self.note_if_displaced(&join);
        }
        let LeaseVerdict { admission, was_heard, silent } = self.leader.leadership.admit(&join.node)?;
        let silent_ms = known.map_or(0, |down_ms| down_ms.max(millis(silent)));
        match admission {
            AdmissionDecision::Free { term }
                if self.displaces_successor(&consensus, &join)
                    || self.retires_needed_voter(&consensus, &join) =>
            {
                self.leader.leadership.cancel_admission(join.node, term);
                Some(JoinAnswer::Wait { retry_after_ms: millis(self.own.timing.heartbeat) })
            }
            AdmissionDecision::Free { term } => self.propose_admission(join, term, silent_ms).await,
            AdmissionDecision::Wait { retry_after, .. } => {
                let (first, member) = consensus
                    .applied()
                    .read(|s| (first_answer(s, &join), s.members.get(&join.node).cloned()));
                if first.is_some() {
                    return first; // it asked in two ways at once
                }
                let retry_after_ms = millis(retry_after).saturating_add(1);
                // If the member is not up, the wait is for an admission in progress, probably of this very process.
                Some(match member.filter(|m| m.standing == Standing::Up) {
                    Some(m) => JoinAnswer::InUse {
                        addr: m.addr,
                        incarnation: m.incarnation,
                        last_heard_ms: was_heard.then_some(silent_ms),
                        retry_after_ms,
                    },
                    None => JoinAnswer::Wait { retry_after_ms },
                })
            }
            AdmissionDecision::NotReady { retry_after } => {
                Some(JoinAnswer::Wait { retry_after_ms: millis(retry_after).saturating_add(1) })
            }
        }
    }

    /// Whether a former disk of a node asks while its successor is starting or may only be paused. The two would keep
    /// taking the id from each other, or the successor would fail.
    fn displaces_successor(&self, consensus: &Consensus, join: &Join) -> bool {
        let is_former = |s: &State| join.disk.is_some() && kept_disk(s, join).is_none();
        let member =
            consensus.applied().read(|s| s.members.get(&join.node).filter(|_| is_former(s)).cloned());
        let grace = if is_automatic(&join.node) { self.own.grace_period() } else { Duration::ZERO };
        member.is_some_and(|member| !member.is_unclaimed_seat() && !self.is_gone(&join.node, &member, grace))
    }

    /// Whether an admission would cost the cluster its majority. A voter without a lease can help to commit its own
    /// replacement. It then stops voting, and only the other voters can give its vote to the new disk.
    fn retires_needed_voter(&self, consensus: &Consensus, join: &Join) -> bool {
        let retired = consensus
            .applied()
            .read(|s| s.members.get(&join.node).filter(|_| kept_disk(s, join).is_none()).map(|m| m.raft_id));
        retired.is_some_and(|disk| self.leader.leadership.needs_vote_of(disk, &consensus.view()))
    }

    async fn propose_admission(
        self: &Arc<Self>,
        join: Join,
        term: u64,
        silent_ms: u64,
    ) -> Option<JoinAnswer> {
        let consensus = self.own.consensus()?;
        let node = join.node.clone();
        let (replaces, raft_id) =
            consensus.applied().read(|s| (s.members.get(&node).map(|m| m.incarnation), kept_disk(s, &join)));
        let admit = Admit {
            node: node.clone(),
            addr: join.addr,
            raft_id,
            nonce: join.nonce,
            kinds: join.kinds,
            labels: join.labels,
            replaces,
            term,
            silent_ms,
        };
        if made(Mistake::AdmittedBeforeCommit) {
            return self.admit_early(&consensus, admit);
        }
        let outcome = consensus.propose(Command::Admit(admit)).await;
        self.leader.leadership.end_flight(node, Flight::Admit, term, &outcome);
        let cluster_id = consensus.applied().read(|s| s.cluster.as_ref().map(|(id, _)| *id))?;
        match outcome.ok()?.1 {
            Response::Admitted(admission) => Some(JoinAnswer::admitted(admission, cluster_id)),
            Response::Refused(why) => {
                crate::info!(node = %join.node, %why, "an admission failed; the joining peer will retry");
                Some(JoinAnswer::Wait { retry_after_ms: millis(self.own.timing.heartbeat) })
            }
            _ => None,
        }
    }
}

impl Shared {
    /// Answers with what the log will say, most likely.
    fn admit_early(self: &Arc<Self>, consensus: &Consensus, admit: Admit) -> Option<JoinAnswer> {
        let index = consensus.view().last_log? + 1;
        let cluster_id = consensus.applied().read(|s| s.cluster.as_ref().map(|(id, _)| *id))?;
        let raft_id = admit.raft_id.unwrap_or(RaftId(index));
        let consensus = consensus.clone();
        self.own.spawn(async move { drop(consensus.propose(Command::Admit(admit)).await) });
        let admission = Admission { incarnation: Incarnation(index), raft_id };
        Some(JoinAnswer::admitted(admission, cluster_id))
    }
}

/// Whether the log has nothing to commit, or commits some of it in time.
async fn commits_within(consensus: &Consensus, patience: Duration) -> bool {
    let (mut applied, view) = (consensus.applied().watch(), consensus.view());
    // The view of a new leader names no commit before its own first one.
    let before = view.committed.max(Some(*applied.borrow()));
    if before >= view.last_log {
        return true;
    }
    let has_more = timeout(patience, applied.wait_for(|index| Some(*index) > before)).await.is_ok();
    // An entry that changes all actors of a machine takes longer to apply.
    has_more || consensus.view().committed > before
}

/// The answer that this very process got before, if it was admitted.
fn first_answer(state: &State, join: &Join) -> Option<JoinAnswer> {
    let (cluster_id, _) = state.cluster.as_ref()?;
    let member = state.members.get(&join.node).filter(|m| m.nonce == join.nonce)?;
    let admission = Admission { incarnation: member.incarnation, raft_id: member.raft_id };
    Some(JoinAnswer::admitted(admission, *cluster_id))
}

/// The answer to a process that the log would refuse: an entry for each time that it asks would only make work for all.
fn no_place(state: &State, join: &Join) -> Option<JoinAnswer> {
    if (state.members.is_empty() || state.awaits_founder()) && kept_disk(state, join).is_none() {
        // The founder is about to be admitted.
        return Some(JoinAnswer::Wait { retry_after_ms: millis(ADMISSION_RETRY) });
    }
    let required = join.labels.get(LEASE_LABEL).and_then(|ms| ms.parse::<u64>().ok());
    let actual = state.cluster.as_ref().map(|(_, settings)| settings.lease_ms);
    if let Some((required, actual)) = required.zip(actual).filter(|(required, actual)| required != actual) {
        return Some(JoinAnswer::Refused(format!(
            "this process has a lease of {required} ms, but the cluster's is {actual} ms: use the `timing` with \
             which the cluster was bootstrapped, because it cannot be changed"
        )));
    }
    if let Some(why) = state.refuses(&Software::declared_in(&join.labels)) {
        return Some(JoinAnswer::Refused(why));
    }
    if state.members.contains_key(&join.node) {
        return None;
    }
    if let Some(member) = state.almost_named(&join.node) {
        return Some(JoinAnswer::Refused(format!(
            "the node id {} differs from that of the member {member} only in letter case: if this is the \
             same machine, start it as {member}; otherwise choose another node id",
            join.node
        )));
    }
    (state.members.len() >= MAX_MEMBERS).then(|| {
        JoinAnswer::Refused(format!(
            "the cluster has reached its limit of {MAX_MEMBERS} node ids: start this machine with the node \
             id of a dead or departed member"
        ))
    })
}

/// The disk counts as the node's own only if the newest process of the node ran on it: it names that
/// one's incarnation, or the nonce under which that one had asked (it died before it could write more).
/// Anything else is a restored copy, a retired machine or another cluster's disk, on which the same
/// numbers name other things: it may lack acknowledged entries.
fn kept_disk(state: &State, join: &Join) -> Option<RaftId> {
    let disk = join.disk.as_ref()?;
    state.cluster.as_ref().filter(|(ours, _)| *ours == disk.cluster_id)?;
    let Some(member) = state.members.get(&join.node) else {
        // The founder, before its own admission.
        return (state.members.is_empty() && disk.raft_id == RaftId(0)).then_some(disk.raft_id);
    };
    (member.raft_id == disk.raft_id && disk.knows(&member.last_run())).then_some(disk.raft_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ClusterId, NodeId};
    use crate::protocol::command::ClusterSettings;
    use std::collections::{BTreeMap, BTreeSet};

    fn member() -> Member {
        Member {
            incarnation: Incarnation(1),
            raft_id: RaftId(1),
            addr: ([127, 0, 0, 1], 1).into(),
            standing: Standing::Left,
            kinds: BTreeSet::new(),
            labels: BTreeMap::new(),
            nonce: 0,
            silent_ms: 0,
        }
    }

    fn state(members: impl IntoIterator<Item = NodeId>) -> State {
        State {
            cluster: Some((ClusterId([7; 16]), ClusterSettings { lease_ms: 1000, max_voters: 15 })),
            members: members.into_iter().map(|node| (node, member())).collect(),
            ..State::default()
        }
    }

    fn join(node: NodeId) -> Join {
        Join {
            node,
            addr: member().addr,
            disk: None,
            nonce: 1,
            kinds: BTreeSet::new(),
            labels: BTreeMap::new(),
            forwarded: false,
        }
    }

    #[test]
    fn a_name_that_differs_from_a_member_s_in_letter_case_alone_is_refused_for_good() {
        let node = |name: &str| NodeId::new(name).unwrap();
        let state = state(["worker-7", "old", "OLD"].map(node));
        let Some(JoinAnswer::Refused(why)) = no_place(&state, &join(node("Worker-7"))) else {
            panic!("refused")
        };
        assert!(why.contains("id Worker-7 ") && why.contains("member worker-7 "), "{why}");
        for name in ["worker-7", "old", "OLD", "worker-8"] {
            assert!(no_place(&state, &join(node(name))).is_none(), "{name} was there before, or is another");
        }
    }

    #[test]
    fn a_new_name_is_refused_for_good_where_there_are_too_many_and_an_old_one_is_not() {
        let node = |n: usize| NodeId::new(format!("w{n}")).unwrap();
        let mut state = state((1..MAX_MEMBERS).map(node));
        let join = |n: usize| join(node(n));
        assert!(no_place(&state, &join(0)).is_none(), "there is one place left");
        state.members.insert(node(MAX_MEMBERS), member());
        let Some(JoinAnswer::Refused(why)) = no_place(&state, &join(0)) else { panic!("it has no place") };
        assert!(why.contains("4096 node ids"), "{why}");
        assert!(no_place(&state, &join(1)).is_none());
    }
}
