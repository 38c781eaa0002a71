//! When a peer that has left may stop: once the others need neither its vote nor its copies.

use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use crate::canary::{Mistake, made};
use crate::clock::Mono;
use crate::error::{CallError, Reason};
use crate::id::{Incarnation, NodeId, RaftId};
use crate::limits::{DEFAULT_CALL_DEADLINE, RETURN_PATIENCE};
use crate::peer::membership::leave::Departure;
use crate::peer::shared::Shared;
use crate::protocol::state::{Member, Standing, State};
use crate::task::join_all;
use crate::transport::{Lane, RequestError};
use crate::wire::{Answer, Request};

/// Who leaves asks whether it may end this often at least, in heartbeats.
pub(super) const LONGEST_PAUSE: u32 = 5;
/// Who has left for longer has ended, or given up.
pub(super) const DEPARTING: Duration = DEFAULT_CALL_DEADLINE;
/// A peer that has left says why it has not stopped after this long. An ordinary dismissal is shorter.
const WAIT_NOTICE: Duration = Duration::from_secs(4);

impl Shared {
    /// Waits until nobody needs this peer's vote. It leaves since then.
    pub(super) async fn until_dispensable(self: &Arc<Self>, departure: Departure, begun: Mono) {
        if made(Mistake::LeftBeforeDismissal) {
            return;
        }
        let (mut leading_since, mut leaderless_since) = (None, None);
        let (started, mut announced) = (Instant::now(), None);
        for round in 0u32.. {
            let (mut is_last, mut absent) =
                (self.is_last(), self.nodes_of(|node, m| self.is_just_down(node, m)));
            if is_last && !departure.ends_job() {
                absent = self.others_that_may_go_on(begun).await;
                is_last = absent.is_empty();
            }
            let Some(consensus) = self.own.consensus() else { return };
            let answer = self.may_stop(consensus.id()).await;
            if answer == Some(true) {
                return;
            }
            let since =
                |holds: bool, start: Option<Instant>| holds.then(|| start.unwrap_or_else(Instant::now));
            leading_since = since(is_last && consensus.leads(), leading_since);
            leaderless_since = since(is_last && answer.is_none(), leaderless_since);
            if let Some(start) = leading_since
                && self.close_cluster(&consensus, start).await
            {
                return;
            }
            // Too few of the last peers still run to close the cluster, or to admit a member.
            if leaderless_since.is_some_and(|start| start.elapsed() >= self.own.lease() * 4) {
                return;
            }
            let awaits_return = !absent.is_empty() && !self.is_any_member_up();
            if started.elapsed() >= WAIT_NOTICE && announced < Some(awaits_return) {
                announced = Some(awaits_return);
                self.announce_wait(awaits_return.then_some(absent.as_slice()));
            }
            // It may take a while to copy what only this disk has.
            tokio::time::sleep(self.own.timing.heartbeat * (1 + round).min(2 * LONGEST_PAUSE) / 2).await;
        }
    }

    /// Says what this peer waits for: the return of these members, or else its dismissal.
    fn announce_wait(&self, absent: Option<&[NodeId]>) {
        let node = &self.own.node;
        let Some(absent) = absent else {
            crate::info!(%node, "this peer has left; waiting until the others need neither its vote nor its copies");
            return;
        };
        let absent = Vec::from_iter(absent.iter().map(NodeId::as_str)).join(", ");
        crate::warn!(
            %node, absent,
            advice = "no action is needed",
            "the last peers have left; waiting briefly in case an absent member returns and needs their disks"
        );
    }

    /// Completes when a leader confirms that this peer may stop. A peer that is partitioned while its departure commits
    /// is removed from the configuration, and may never receive the outcome of its proposal.
    pub(super) async fn until_dismissed(&self) {
        loop {
            tokio::time::sleep(self.own.lease()).await;
            if let Some(admission) = self.own.admission()
                && self.may_stop(admission.raft_id).await == Some(true)
            {
                return;
            }
        }
    }

    /// Waits until a process has left and the cluster needs neither its vote nor its copies.
    pub(crate) async fn until_released(
        &self,
        node: &NodeId,
        incarnation: Incarnation,
    ) -> Result<(), CallError> {
        let mut has_left = false;
        while !(*node == self.own.node && self.leavers.is_own_release_noted()) {
            let look = |s: &State| s.members.get(node).map(|m| (m.incarnation, m.standing, m.raft_id));
            match self.own.state(look) {
                Some(Some((current, Standing::Left, disk))) if current == incarnation => {
                    has_left = true;
                    if *node != self.own.node && self.may_stop(disk).await == Some(true) {
                        break;
                    }
                }
                Some(Some((current, ..))) if current != incarnation && !has_left => {
                    let why = format!("{node} was restarted while it was leaving; drain it again");
                    return Err(CallError::unknown(Reason::Unavailable(why)));
                }
                Some(Some((current, ..))) if current == incarnation => {}
                // It has left and joined again, or it has been forgotten.
                Some(_) => break,
                None => return Err(CallError::unknown(Reason::Shutdown)),
            }
            tokio::time::sleep(self.own.timing.heartbeat / 2).await;
        }
        Ok(())
    }

    /// Whether no member is up any more. One that went down a moment ago may be back in another, and cannot go on
    /// without those that vote.
    pub(super) fn is_last(&self) -> bool {
        let counts = |(node, m): (&NodeId, &Member)| m.standing == Standing::Up || self.is_just_down(node, m);
        self.own.state(|s| !s.members.iter().any(counts)) == Some(true)
    }

    fn is_any_member_up(&self) -> bool {
        self.own.state(|s| s.living().next().is_some()) == Some(true)
    }

    fn is_just_down(&self, node: &NodeId, member: &Member) -> bool {
        member.standing == Standing::Down
            && self.downtime.away_for(node, self.own.now()).is_none_or(|time| time < RETURN_PATIENCE)
    }

    fn nodes_of(&self, which: impl Fn(&NodeId, &Member) -> bool) -> Vec<NodeId> {
        let nodes = |s: &State| {
            Vec::from_iter(s.members.iter().filter(|(node, m)| which(node, m)).map(|(node, _)| node.clone()))
        };
        self.own.state(nodes).unwrap_or_default()
    }

    /// The members that are not up, and of which one may need this peer to continue the cluster.
    async fn others_that_may_go_on(&self, begun: Mono) -> Vec<NodeId> {
        let restarting = self.restarting_members(begun);
        if !restarting.is_empty() {
            return restarting;
        }
        // One that is down and answers is not dead: its disk hangs, or it takes long to start.
        let down = self.disks_of(|_, m| m.standing == Standing::Down);
        let any_answers = self.ask_each(down, &Request::Hints).await.iter().any(Result::is_ok);
        self.nodes_of(|_, m| any_answers && m.standing == Standing::Down)
    }

    /// The members that left shortly before this one began to leave, perhaps for a restart. They could not continue
    /// without this disk. Those that leave at the same time have all done their work.
    fn restarting_members(&self, begun: Mono) -> Vec<NodeId> {
        let now = self.own.now();
        let before = now.since(begun) + self.own.timing.heartbeat;
        // A peer that still waits for permission to stop is not restarting.
        let waiting = self.waiting_leavers();
        self.nodes_of(|node, m| {
            let has_stopped = m.standing == Standing::Left && !waiting.contains(&m.raft_id);
            let away = self.downtime.away_for(node, now).filter(|_| has_stopped && *node != self.own.node);
            away.is_some_and(|time| time > before && time < RETURN_PATIENCE)
        })
    }

    /// Whether another member has left a moment ago, and may not have ended yet.
    pub(super) fn somebody_left_just_now(&self) -> bool {
        let counts = |(node, m): (&NodeId, &Member)| {
            m.standing == Standing::Left && *node != self.own.node && self.left_just_now(node)
        };
        self.own.state(|s| s.members.iter().any(counts)) == Some(true)
    }

    /// Whether a member that has left may not have ended yet.
    fn left_just_now(&self, node: &NodeId) -> bool {
        self.downtime.away_for(node, self.own.now()).is_some_and(|time| time < DEPARTING)
    }

    /// Asks the leader whether the peer that runs a disk may stop. Returns `None` if no leader answers.
    ///
    /// A peer outside the configuration is not told of the next leader, and may even believe that it still leads. So
    /// all peers that may be running are asked if the known leader cannot answer.
    async fn may_stop(&self, disk: RaftId) -> Option<bool> {
        let consensus = self.own.consensus()?;
        let (me, leader) = (consensus.id(), consensus.leader());
        let (request, deadline) = (Request::MayStop(disk), self.own.answer_timeout());
        let verdict = |answer| if let Ok(Answer::MayStop(may_stop)) = answer { Some(may_stop) } else { None };
        let answer = match leader {
            Some(leader) if leader == me => verdict(Ok(self.on_may_stop(None, disk).await)),
            Some(leader) => verdict(self.rpc.ask_disk(leader, request.clone(), deadline).await),
            None => None,
        };
        if answer.is_some() {
            return answer;
        }
        let mut others = self.disks_of(|node, m| m.standing == Standing::Up || self.left_just_now(node));
        others.retain(|other| *other != me && Some(*other) != leader);
        self.ask_each(others, &request).await.into_iter().filter_map(verdict).max()
    }

    fn disks_of(&self, which: impl Fn(&NodeId, &Member) -> bool) -> Vec<RaftId> {
        let disks =
            |s: &State| s.members.iter().filter(|(node, m)| which(node, m)).map(|(_, m)| m.raft_id).collect();
        self.own.state(disks).unwrap_or_default()
    }

    /// Asks the processes that run these disks, all at once.
    async fn ask_each(&self, disks: Vec<RaftId>, request: &Request) -> Vec<Result<Answer, RequestError>> {
        let dests = disks.into_iter().flat_map(|disk| self.rpc.dests_of_disk(disk).into_iter().next());
        let ask =
            |to| async move { self.rpc.ask(&to, request, Lane::Control, self.own.answer_timeout()).await };
        join_all(dests.map(ask)).await
    }

    /// Answers whether the peer that runs a disk may stop. Only the leader can tell. `speaker` is the process that
    /// asks, if it is another one: that peer itself, or one that waits for it on behalf of an operator.
    pub(crate) async fn on_may_stop(&self, speaker: Option<Incarnation>, disk: RaftId) -> Answer {
        let member = self.own.state(|s| s.disk(disk).map(|(_, m)| (m.incarnation, m.standing)));
        let Some(member) = member else { return Answer::NotLeader };
        let has_left = member.is_none_or(|(_, standing)| standing == Standing::Left);
        let answer = self.decide_may_stop(disk, has_left).await;
        if has_left && member.is_some_and(|(incarnation, _)| Some(incarnation) == speaker) {
            self.leavers.note_answer(disk, matches!(answer, Answer::MayStop(true)), self.own.now());
        }
        answer
    }

    async fn decide_may_stop(&self, disk: RaftId, has_left: bool) -> Answer {
        if self.leavers.is_closed() {
            return Answer::MayStop(has_left);
        }
        let Some(consensus) = self.own.consensus() else { return Answer::NotLeader };
        // First: a step that ends after this is in the configuration that is looked at.
        let is_changing = self.leader.leadership.is_changing_voters();
        let view = consensus.view();
        let since = view.configuration.since.map(|id| id.index);
        if !view.leads() || !self.leader.leadership.is_followed_now() {
            return Answer::NotLeader;
        }
        let votes = view.configuration.votes(disk) || view.configuration.voters.len() > 1;
        let is_released = !votes || self.leader.released_voters.contains(view.term, disk);
        let needs_no_vote = has_left && !is_changing && is_released && since <= view.committed;
        // Also if no member is up: one may still be admitted until the cluster is closed.
        Answer::MayStop(needs_no_vote && !self.is_second_disk(disk) && !self.has_needed_copies(disk).await)
    }

    /// Whether a sole survivor needs the disk of a peer that has left for its last checkpoints, or has had too little
    /// time to say so. Both waits are bounded, like those for the dismissal of a voter.
    pub(super) fn is_second_disk(&self, disk: RaftId) -> bool {
        let now = self.own.now();
        let is_needed = |s: &State| {
            let is_leaving = s.extension.draining.contains(&s.sole_survivor()?);
            let away = |node: &NodeId| self.downtime.away_for(node, now).unwrap_or_default();
            let mut absent = s.members.iter().filter(|(_, m)| m.standing != Standing::Up);
            let is_recent = absent.any(|(node, _)| away(node) < self.own.lease() / 2);
            Some((is_leaving || is_recent) && away(s.disk(disk)?.0) < RETURN_PATIENCE)
        };
        self.own.state(is_needed) == Some(Some(true))
    }
}
