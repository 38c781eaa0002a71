//! How a peer leaves, and how a name is forgotten.
//!
//! A peer that has left runs no actors, but takes part in consensus until the others do not need its vote. It
//! keeps the vote as `protocol::absences` decides, or else waits until a configuration without it is committed. When
//! all members leave, they stop together and keep their votes: see `closing`.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::actor::on_own_task;
use crate::canary::{Mistake, made};
use crate::clock::{Mono, moment};
use crate::error::{CallError, Reason};
use crate::id::{ActorId, Incarnation, NodeId, RaftId};
use crate::limits::{DEFAULT_CALL_DEADLINE, RETURN_PATIENCE};
use crate::peer::Peer;
use crate::peer::rpc::propose::{undecided, undecided_read};
use crate::peer::shared::Shared;
use crate::peer::status::WaitError;
use crate::protocol::command::{Command, CommandRefused, Intent, Response};
use crate::protocol::lease::PeerInput;
use crate::protocol::state::{Member, Standing, State};
use crate::task::join_all;
use crate::transport::{Lane, RequestError};
use crate::util::collections::CollectMap;
use crate::util::lock::lock;
use crate::wire::{Answer, Request};

/// Who leaves asks whether it may end this often at least, in heartbeats.
pub(super) const LONGEST_PAUSE: u32 = 5;
/// Who has left for longer has ended, or given up.
pub(super) const DEPARTING: Duration = DEFAULT_CALL_DEADLINE;

/// Why a peer leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Departure {
    /// To be restarted, or not: its actors wait, or others stand in.
    Leave,
    /// Its machine is given back: its actors move to others first.
    Drain,
    /// The work is done: nobody will be back.
    End,
    /// A drain that an operator requested, possibly through this peer.
    OperatorDrain,
    /// All processes may stop in turn. This peer saves its work but never hands over its vote, so that the cluster does
    /// not come to depend on the last one's disk.
    Suspend,
}

impl Departure {
    fn intent(self) -> Option<Intent> {
        match self {
            Self::Leave => (!made(Mistake::RestartCostsVote)).then_some(Intent::Restart),
            Self::Drain | Self::OperatorDrain => Some(Intent::Removal),
            Self::Suspend => Some(Intent::Suspension),
            Self::End => None,
        }
    }
}

impl Peer {
    /// Leaves the cluster gracefully and stops the peer, for example to restart it.
    ///
    /// Every actor on this peer writes a final checkpoint, and the peer records its departure. Its actors either wait
    /// for it to return or [fail over](crate::actor::FailoverPolicy) to other peers. The peer stops even if the
    /// departure fails or the future is dropped after the departure has started.
    ///
    /// The peer keeps its vote as if it had crashed, unless the others would have no majority without it. To keep the
    /// vote even then, use [`Peer::suspend`]. To remove a machine, use [`Peer::drain`].
    ///
    /// On success, a remaining peer has a copy of every actor state on this peer's disk, even with `copies: 0`. Any
    /// number of peers may leave concurrently, and a single remaining peer continues alone. If all leave together, they
    /// keep their votes and copies, and a majority of their disks can restart the cluster.
    ///
    /// With [savepoints](crate::Builder::savepoints), the peer first waits up to half of `deadline` for a new
    /// savepoint.
    ///
    /// A handler that runs on this peer must not await this method, because the method waits for the handler to return.
    /// Call it from a separate task (`tokio::spawn`) and let the handler return.
    ///
    /// # Errors
    /// - Fails if the departure is not committed within `deadline`, or if the other peers cannot agree by then to
    ///   continue without this peer's vote. The cluster then detects the peer's absence automatically, provided that a
    ///   majority of the voters remains.
    /// - Returns [`WaitError::Undone`] if the peer has left, but the latest changes of an actor could not be saved, or
    ///   could not be saved in time.
    /// - Returns [`WaitError::OwnHandler`] if a handler on this peer awaits this method. This is the only case in which
    ///   the peer keeps running.
    pub async fn leave(&self, deadline: Duration) -> Result<(), WaitError> {
        self.leave_as(Departure::Leave, deadline).await
    }

    /// Saves this peer's actors and stops it, without giving up its vote.
    ///
    /// The other peers treat it as down, but only a member that joins or leaves can cost it its vote. If they have no
    /// majority without it, the cluster pauses until it returns. Use this to stop a cluster one peer at a time: any
    /// majority of the voters' disks can then restart it. Do not use it on a machine that may not return.
    ///
    /// # Errors
    /// Returns [`WaitError::Undone`] if the latest changes of an actor could not be saved within half of `deadline`,
    /// for example because the cluster has already paused. Returns [`WaitError::OwnHandler`] like [`Peer::leave`].
    pub async fn suspend(&self, deadline: Duration) -> Result<(), WaitError> {
        self.leave_as(Departure::Suspend, deadline).await
    }

    /// [`Peer::leave`], at the end of a job for example.
    pub(crate) async fn leave_as(&self, departure: Departure, deadline: Duration) -> Result<(), WaitError> {
        self.shared.check_no_handler_waits().await?;
        let left = self.shared.depart(departure, deadline).await;
        self.shutdown().await;
        left
    }

    /// Moves all actors of this peer to other peers, as [`Peer::move_to`] does, and then [leaves](Peer::leave).
    ///
    /// An actor whose home is another node returns there if that node is up. Every other actor moves to the peer that
    /// runs the fewest actors among those that can host its kind. It moves back when this node returns, unless the node
    /// has been [forgotten](Peer::forget).
    ///
    /// A busy actor has three quarters of `deadline` to finish its message. After that, or if its state cannot be
    /// encoded, it resumes on another peer from its last checkpoint. An actor that no other peer can run waits for one
    /// that can. The peer gives up its vote if the others need it or then tolerate more failures. It stops even if the
    /// drain fails.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Peer::leave`]. In a cluster whose upgrade from 0.1.2 has not been finalized,
    /// returns [`WaitError::Stranded`] if an actor could not move in time.
    pub async fn drain(&self, deadline: Duration) -> Result<(), WaitError> {
        self.leave_as(Departure::Drain, deadline).await
    }

    /// Permanently removes a member that has left or died and will not return.
    ///
    /// Actors whose home or host was that node get a new home and resume there, regardless of their
    /// [failover policy](crate::actor::FailoverPolicy). A process that later joins with the same node id is a new
    /// member.
    ///
    /// Members are also forgotten automatically, one hour after they leave or one day after they die. A node that is
    /// still the home of actors is forgotten after one day, but only if all of those actors run elsewhere. It is never
    /// forgotten automatically while an actor waits for it. If departures leave a single peer of a job, dead members
    /// are forgotten after one minute instead of one day.
    ///
    /// # Errors
    /// Fails with [`Reason::Unavailable`], and changes nothing, if the node is not a member, if it is up, if its disk
    /// holds the only copy of an actor's state, or if no other peer can run one of its actors.
    pub async fn forget(&self, node: &NodeId) -> Result<(), CallError> {
        let node = node.clone();
        self.shared.run_detached(|shared| shared.forget(node)).await
    }
}

/// Fails if there are actors whose latest changes were not saved.
fn undone(unsaved: Vec<(ActorId, String)>) -> Result<(), WaitError> {
    let Some((_, why)) = unsaved.first().cloned() else { return Ok(()) };
    Err(WaitError::Undone { actors: unsaved.into_iter().map(|(actor, _)| actor).collect(), why })
}

impl Shared {
    /// An error if an actor of this peer is who asks.
    pub(crate) async fn check_no_handler_waits(&self) -> Result<(), WaitError> {
        on_own_task().await;
        self.hosting.host.asked_by().map_or(Ok(()), |actor| Err(WaitError::OwnHandler(actor)))
    }

    /// Leaves, and ends. A departure that has begun is finished whether anybody waits for it or not; what is returned
    /// waits for its outcome.
    pub(crate) fn depart(
        self: &Arc<Self>,
        departure: Departure,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<(), WaitError>> {
        self.leavers.note_own_departure(departure);
        let (tell, told) = oneshot::channel();
        let shared = self.clone();
        let leaves = async move {
            let left = tokio::select! {
                biased;
                left = shared.leave(departure, deadline) => left,
                never = shared.announce_as_sole_survivor() => match never {},
            };
            // Nobody in this process receives the outcome of an operator's drain.
            if let (Departure::OperatorDrain, Err(WaitError::Undecided(why))) = (departure, &left) {
                crate::warn!(node = %shared.own.node, why, "the drain did not complete; this peer stops anyway");
            }
            drop(tell.send(left));
            if departure == Departure::OperatorDrain {
                // Gives the reply to the operator time to be sent.
                tokio::time::sleep(shared.own.timing.heartbeat * 3).await;
            }
            shared.shutdown().await;
        };
        self.spawn_to_the_end(leaves);
        // Its threads end with the peer: then it was shut down by somebody else.
        async move { told.await.unwrap_or(Err(WaitError::NotMember)) }.boxed()
    }

    async fn leave(self: &Arc<Self>, departure: Departure, deadline: Duration) -> Result<(), WaitError> {
        let (end, begun) = (moment(deadline), self.own.now());
        // Each step gets half of the time that is left: one long message must not keep this peer from leaving.
        let half = || Instant::now() + end.saturating_duration_since(Instant::now()) / 2;
        self.leavers.note_time_for_tasks(deadline / 2);
        self.is_leaving.send_replace(true);
        let tasks_end = half();
        if tokio::time::timeout_at(tasks_end, self.is_leaving.closed()).await.is_err() {
            crate::warn!(node = %self.own.node, "leaving before the progress of all tasks is durable");
        }
        if departure != Departure::End {
            drop(tokio::time::timeout_at(tasks_end, self.serve_remote_tasks()).await);
            self.savepoint_before_leaving(half()).await;
        }
        let drains = departure.intent() == Some(Intent::Removal);
        let moved_by = end - end.saturating_duration_since(Instant::now()) / 4;
        if drains && tokio::time::timeout_at(moved_by, self.drain()).await.is_err() {
            crate::warn!(node = %self.own.node, "leaving before every actor could move");
        }
        let saved_by = if made(Mistake::BusyActorBlocksDeparture) { end } else { half() };
        drop(tokio::time::timeout_at(saved_by, self.save_all()).await);
        drop(tokio::time::timeout_at(half(), self.hosting.until_stops_are_flushed()).await);
        let unsaved = self.hosting.host.unsaved();
        self.leavers.note_unsaved(&unsaved);
        if let Some((actor, why)) = unsaved.first() {
            let (node, count) = (&self.own.node, unsaved.len());
            crate::warn!(%node, count, %actor, why, "leaving without saving the latest changes of some actors");
        }
        let Some(incarnation) = self.own.incarnation() else { return Err(WaitError::NotMember) };
        let had_lease = self.gate.is_open();
        // Its lease ends for good before others may count on that.
        lock(&self.lease).step(PeerInput::Retired);
        self.gate.retire();
        // They would wait for a lease that never comes.
        self.local_actors.end();
        let left = end.saturating_duration_since(Instant::now());
        let command = self.own.state(|s| s.departure(self.own.node.clone(), incarnation, departure.intent()));
        let command = command.ok_or(WaitError::NotMember)?;
        if departure == Departure::Suspend {
            // Without a majority, this cannot be recorded, but neither can the vote be taken.
            if had_lease && matches!(command, Command::Depart { .. }) {
                drop(self.rpc.propose(command, left.min(self.own.lease() * 2)).await);
            }
            return undone(unsaved);
        }
        let proposed = tokio::select! {
            biased;
            proposed = self.rpc.propose(command, left) => proposed,
            () = self.until_dismissed() => Ok(Response::Done),
        };
        match proposed {
            // Replaced meanwhile: it is no longer this process that could leave.
            Ok(Response::Refused(_)) => return Err(WaitError::NotMember),
            Ok(_) => {}
            Err(e) => return Err(WaitError::Undecided(e.to_string())),
        }
        if tokio::time::timeout_at(end, self.until_dispensable(departure, begun)).await.is_err() {
            let why = self.why_disk_is_needed(&self.own.node).await.unwrap_or_else(|| {
                let is_second = self.own.admission().is_some_and(|own| self.is_second_disk(own.raft_id));
                let cause = if is_second {
                    "the only member that is up may still need it; allow more time"
                } else {
                    "the others could not take over its vote and copies in time"
                };
                format!("this peer has left, but {cause}")
            });
            return Err(WaitError::Undecided(why));
        }
        drop(tokio::time::timeout_at(half(), self.until_share_is_collected()).await);
        self.leavers.note_own_release();
        undone(unsaved)?;
        if drains { self.check_drained(&self.own.node, incarnation) } else { Ok(()) }
    }

    /// Fails if a process has left, and actors that other peers could run still wait for it.
    pub(crate) fn check_drained(&self, node: &NodeId, process: Incarnation) -> Result<(), WaitError> {
        let stranded = |s: &State| {
            s.members.get(node).filter(|m| m.incarnation == process && m.standing == Standing::Left)?;
            let waiting = s.evacuation(node).into_iter().map(|planned| planned.actor);
            Some(Vec::from_iter(waiting.filter(|actor| s.waits_for(actor, node))))
        };
        let actors = self.own.state(stranded).flatten().filter(|actors| !actors.is_empty());
        actors.map_or(Ok(()), |actors| Err(WaitError::Stranded { actors }))
    }

    /// Keeps the program's actors running while the tasks of other peers need them to make their progress durable.
    async fn serve_remote_tasks(&self) {
        let Some(me) = self.own.incarnation() else { return };
        let workers = self.own.state(|s| {
            let has_actors = s.actors.run_by(me).any(|line| !line.name.kind.starts_with("standin."));
            let is_worker = |m: &Member| m.incarnation != me && m.is_worker();
            Vec::from_iter(
                s.living().filter(|(_, m)| has_actors && is_worker(m)).map(|(node, _)| node.clone()),
            )
        });
        let timing = &self.own.timing;
        let serve = |node: NodeId| async move {
            let Some(worker) = self.rpc.dest_of(&node) else { return };
            // A peer that is unreachable, or too old to know the request, does not delay the departure further.
            while let Ok(Answer::MayStop(false)) =
                self.rpc.ask(&worker, &Request::MayStopActors, Lane::Control, timing.lease).await
            {
                tokio::time::sleep(timing.heartbeat / 2).await;
            }
        };
        join_all(Vec::from_iter(workers.into_iter().flatten().map(serve))).await;
    }

    /// Tasks that are stopping need the departing host until their last save. Other tasks can wait for its actors to
    /// run again, once their earlier calls are confirmed.
    pub(crate) async fn on_may_stop_actors(&self, host: Option<Incarnation>) -> bool {
        let has_stopping_tasks = || *self.is_leaving.borrow() && self.is_leaving.receiver_count() > 0;
        if let Some(host) = host.filter(|_| !has_stopping_tasks()) {
            drop(tokio::time::timeout(self.own.lease() / 2, self.calls.confirm_calls_to(host)).await);
        }
        !has_stopping_tasks()
    }

    /// Moves all that others can run away from here, for good.
    async fn drain(self: &Arc<Self>) {
        self.take_no_more_actors().await;
        self.hosting.empty().await;
    }

    /// Has every actor here write its last checkpoint.
    async fn save_all(&self) {
        // Where this takes long, an actor that came at the last moment would have no time left for one. And peers
        // that leave at the same time keep their votes only while the leader knows that this one is leaving too.
        let announces = async {
            tokio::time::sleep(self.own.timing.heartbeat).await;
            self.take_no_more_actors().await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            // Actors cannot write a checkpoint without their runtime.
            () = self.leavers.runtime_ended() => self.hosting.host.stop_all(),
            () = self.hosting.host.save_all() => {}
            () = announces => {}
        }
    }

    /// Announces this peer's departure once it is a sole survivor, so that the peers that have left stay for its last
    /// checkpoints. An earlier announcement would keep their actors, such as the scheduler, from failing over to it.
    async fn announce_as_sole_survivor(&self) -> Infallible {
        loop {
            let survivor = self.own.state(State::sole_survivor).flatten();
            tokio::time::sleep(self.own.timing.heartbeat).await;
            if survivor.is_some() && survivor == self.own.incarnation() {
                self.take_no_more_actors().await;
                std::future::pending::<()>().await;
            }
        }
    }

    /// Whether a sole survivor needs the disk of a peer that has left for its last checkpoints, or has had too little
    /// time to say so. Both waits are bounded, like those for the dismissal of a voter.
    fn is_second_disk(&self, disk: RaftId) -> bool {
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

    /// Others that leave at the same time would bring their actors here.
    async fn take_no_more_actors(&self) {
        if let Some(incarnation) = self.own.incarnation() {
            self.rpc.propose_until_moot(Command::Drain { node: self.own.node.clone(), incarnation }).await;
        }
    }

    /// Waits until nobody needs this peer's vote. It leaves since then.
    async fn until_dispensable(self: &Arc<Self>, departure: Departure, begun: Mono) {
        if made(Mistake::LeftBeforeDismissal) {
            return;
        }
        let (mut leading_since, mut leaderless_since) = (None, None);
        for round in 0u32.. {
            let is_last =
                self.is_last() && (departure == Departure::End || !self.another_may_go_on(begun).await);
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
            // It may take a while to copy what only this disk has.
            tokio::time::sleep(self.own.timing.heartbeat * (1 + round).min(2 * LONGEST_PAUSE) / 2).await;
        }
    }

    /// Completes when a leader confirms that this peer may stop. A peer that is partitioned while its departure commits
    /// is removed from the configuration, and may never receive the outcome of its proposal.
    async fn until_dismissed(&self) {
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
        let now = self.own.now();
        let went_just_now =
            |node: &NodeId| self.downtime.away_for(node, now).is_none_or(|time| time < RETURN_PATIENCE);
        let counts = |(node, m): (&NodeId, &Member)| match m.standing {
            Standing::Up => true,
            Standing::Down => went_just_now(node),
            Standing::Left => false,
        };
        self.own.state(|s| !s.members.iter().any(counts)) == Some(true)
    }

    /// Whether a member that is not up may want to go on with the cluster, and needs this peer for that.
    async fn another_may_go_on(&self, begun: Mono) -> bool {
        if self.may_be_back(begun) {
            return true;
        }
        // One that is down and answers is not dead: its disk hangs, or it takes long to start.
        let down = self.disks_of(|_, m| m.standing == Standing::Down);
        self.ask_each(down, &Request::Hints).await.iter().any(Result::is_ok)
    }

    /// Whether another member had left a moment before this one began to: to be restarted, maybe. It could not go on
    /// without this disk. Those that leave at the same time have all done their work.
    fn may_be_back(&self, begun: Mono) -> bool {
        let now = self.own.now();
        let before = now.since(begun) + self.own.timing.heartbeat;
        // A peer that still waits for permission to stop is not restarting.
        let waiting = self.waiting_leavers();
        let may_be = |(node, m): (&NodeId, &Member)| {
            let has_stopped = m.standing == Standing::Left && !waiting.contains(&m.raft_id);
            let away = self.downtime.away_for(node, now).filter(|_| has_stopped && *node != self.own.node);
            away.is_some_and(|time| time > before && time < RETURN_PATIENCE)
        };
        self.own.state(|s| s.members.iter().any(may_be)) == Some(true)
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

    fn forget(self: Arc<Self>, node: NodeId) -> BoxFuture<'static, Result<(), CallError>> {
        async move {
            let end = Instant::now() + DEFAULT_CALL_DEADLINE;
            self.reads.catch_up(end).await.map_err(undecided_read)?;
            let unavailable = |why: CommandRefused| {
                CallError::not_executed(Reason::Unavailable(format!("{node} is not forgotten: {why}")))
            };
            let incarnation = self.own.state(|s| s.members.get(&node).map(|m| m.incarnation)).flatten();
            let incarnation = incarnation.ok_or_else(|| unavailable(CommandRefused::NoSuchMember))?;
            let command =
                Command::Forget { nodes: [(node.clone(), incarnation)].collect_map(), by_hand: true };
            let left = end.saturating_duration_since(Instant::now());
            match self.rpc.propose(command, left).await.map_err(undecided)? {
                // An attempt before this one may have done it.
                Response::Refused(CommandRefused::NoSuchMember) => return Ok(()),
                Response::Refused(why) => return Err(unavailable(why)),
                _ => {}
            }
            // This peer may be behind the leader.
            let is_there = |s: &State| s.members.get(&node).is_some_and(|m| m.incarnation == incarnation);
            self.own.wait_while(end, is_there).await;
            Ok(())
        }
        .boxed()
    }
}
