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
use crate::clock::moment;
use crate::error::{CallError, Reason};
use crate::id::{ActorId, Incarnation, NodeId};
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::Peer;
use crate::peer::rpc::propose::{undecided, undecided_read};
use crate::peer::shared::Shared;
use crate::peer::status::WaitError;
use crate::protocol::command::{Command, CommandRefused, Intent, Response};
use crate::protocol::lease::PeerInput;
use crate::protocol::state::{Member, Standing, State};
use crate::task::join_all;
use crate::transport::Lane;
use crate::util::collections::CollectMap;
use crate::util::lock::lock;
use crate::wire::{Answer, Request};

/// Why a peer leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Departure {
    /// To be restarted, or not: its actors wait, or others stand in.
    Leave,
    /// Its machine is given back: its actors move to others first.
    Drain,
    /// The work is done: nobody will be back.
    End,
    /// The job has failed or is cancelled, and may be retried on other machines. The waits for savepoints get this much
    /// time in addition to the deadline.
    Failure(Duration),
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
            Self::End | Self::Failure(_) => None,
        }
    }

    /// Whether all processes know the job's outcome, and leave too.
    pub(super) fn ends_job(self) -> bool {
        matches!(self, Self::End | Self::Failure(_))
    }
}

/// The time that a departure has left. Each step gets a share, so that one long message cannot keep the peer.
struct DepartureTime {
    end: Instant,
    /// What the waits for savepoints may take in addition.
    extra: Duration,
}

impl DepartureTime {
    fn new(departure: Departure, deadline: Duration) -> Self {
        let extra = if let Departure::Failure(extra) = departure { extra } else { Duration::ZERO };
        Self { end: moment(deadline), extra }
    }

    fn left(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }

    fn half(&self) -> Instant {
        Instant::now() + self.left() / 2
    }

    fn three_quarters(&self) -> Instant {
        self.end - self.left() / 4
    }

    /// Runs a wait that ends at `share`, or when the extra time is used up if that is later.
    async fn for_savepoint<F: Future>(
        &mut self,
        share: Instant,
        wait: impl FnOnce(Instant) -> F,
    ) -> F::Output {
        let began = Instant::now();
        let outcome = wait(share.max(moment(self.extra))).await;
        let used = began.elapsed().min(self.extra);
        self.extra -= used;
        self.end += used;
        outcome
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
    /// savepoint. If all peers leave, they wait up to three quarters of it for one with their final checkpoints. A
    /// missing savepoint is not an error, because the disks have the work. The peer warns of it, on standard error if
    /// no subscriber records the warning.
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
        let (mut time, begun) = (DepartureTime::new(departure, deadline), self.own.now());
        self.leavers.note_time_for_tasks(deadline / 2);
        self.is_leaving.send_replace(true);
        let tasks_end = time.half();
        if tokio::time::timeout_at(tasks_end, self.is_leaving.closed()).await.is_err() {
            crate::warn!(node = %self.own.node, "leaving before the results and progress of all tasks are durable");
        }
        if !departure.ends_job() {
            drop(tokio::time::timeout_at(tasks_end, self.serve_remote_tasks()).await);
        }
        let first_savepoint = match departure {
            Departure::End => None,
            _ => time.for_savepoint(time.half(), |end| self.first_savepoint(end)).await,
        };
        let drains = departure.intent() == Some(Intent::Removal);
        let moved_by = time.three_quarters();
        let is_overdue = drains && tokio::time::timeout_at(moved_by, self.drain()).await.is_err();
        if is_overdue {
            crate::warn!(node = %self.own.node, "leaving before every actor could move");
        }
        let saved_by = if made(Mistake::BusyActorBlocksDeparture) { time.end } else { time.half() };
        let saved_by = if drains { saved_by.max(moved_by) } else { saved_by };
        drop(tokio::time::timeout_at(saved_by, self.save_all(!is_overdue)).await);
        if first_savepoint.is_some() {
            // An actor that started during the wait for the last savepoint would get no final checkpoint.
            self.hosting.close();
            drop(tokio::time::timeout_at(saved_by, self.save_all(!is_overdue)).await);
        }
        drop(tokio::time::timeout_at(time.half(), self.hosting.until_stops_are_flushed()).await);
        let unsaved = self.hosting.host.unsaved();
        self.leavers.note_unsaved(&unsaved);
        if let Some((actor, why)) = unsaved.first() {
            let (node, count) = (&self.own.node, unsaved.len());
            crate::warn!(%node, count, %actor, why, "leaving without saving the latest changes of some actors");
        }
        if let Some(first) = first_savepoint {
            time.for_savepoint(time.three_quarters(), |end| self.last_savepoint(first, end)).await;
        }
        let Some(incarnation) = self.own.incarnation() else { return Err(WaitError::NotMember) };
        let had_lease = self.gate.is_open();
        // Its lease ends for good before others may count on that.
        lock(&self.lease).step(PeerInput::Retired);
        self.gate.retire();
        // They would wait for a lease that never comes.
        self.local_actors.end();
        let left = time.left();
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
        if tokio::time::timeout_at(time.end, self.until_dispensable(departure, begun)).await.is_err() {
            let why_needed = self.why_disk_is_needed(&self.own.node).await;
            // After a job has succeeded, its data is no longer needed.
            if let Some(why) = why_needed.as_ref().filter(|_| departure != Departure::End) {
                crate::warn!(
                    node = %self.own.node, why,
                    advice = "keep its data directory; to give the copies more time, raise `leave-within` or the \
                     deadline",
                    "this peer may have left with the only copy of some data"
                );
            }
            let why = why_needed.unwrap_or_else(|| {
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
        drop(tokio::time::timeout_at(time.half(), self.until_share_is_collected()).await);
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
    async fn save_all(&self, awaits_moves: bool) {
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
            () = self.hosting.host.save_all(awaits_moves) => {}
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

    /// Others that leave at the same time would bring their actors here.
    async fn take_no_more_actors(&self) {
        if let Some(incarnation) = self.own.incarnation() {
            self.rpc.propose_until_moot(Command::Drain { node: self.own.node.clone(), incarnation }).await;
        }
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
