//! This process as a member of the cluster: who it is, the log that it follows, and how far its life has come. With the
//! clock, the threads and the timers of all that it does.
//!
//! Everything else in `peer` is built on this, and not the other way round.

pub(crate) mod cpu_meter;
pub(crate) mod disk_health;
pub(crate) mod downtime;
pub(crate) mod duration_counts;
pub(crate) mod event_history;
pub(crate) mod own_time;
pub(crate) mod problems;
pub(crate) mod shared_blockers;
pub(crate) mod slowness;
pub(crate) mod timing;
pub(crate) mod waits;

use arc_swap::ArcSwapOption;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, broadcast};
use tokio::time::Instant;

use crate::clock::{Clock, Mono};
use crate::error::{CallError, Reason};
use crate::id::{ActorId, Incarnation, NodeId, RaftId};
use crate::limits::EVENT_BACKLOG;
use crate::peer::own_process::duration_counts::DurationCounts;
use crate::peer::own_process::event_history::EventHistory;
use crate::peer::own_process::own_time::OwnTime;
use crate::peer::own_process::problems::Problems;
use crate::peer::own_process::shared_blockers::SharedBlockers;
use crate::peer::own_process::slowness::Slowness;
use crate::peer::own_process::timing::Timing;
use crate::peer::own_process::waits::WaitRegistry;
use crate::protocol::actor_watch::ObservedActor;
use crate::protocol::command::Admission;
use crate::protocol::event::Event;
use crate::protocol::state::State;
use crate::raft::{Applied, Consensus};
use crate::task::Spawner;
use crate::util::lock::lock;
use crate::util::watch;

/// Where a process is on its way through the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Phase {
    Joining,
    Member,
    /// A newer process took over the node id. For ever.
    Retired {
        by: Incarnation,
    },
    /// Shut down, or left.
    Stopped,
    /// Something that only an operator can mend: a broken disk, a refused configuration.
    Failed(String),
}

impl Phase {
    /// Whether this process will never (again) be a member.
    pub(crate) fn is_over(&self) -> bool {
        !matches!(self, Phase::Joining | Phase::Member)
    }
}

/// See the module.
pub(crate) struct OwnProcess {
    pub(crate) node: NodeId,
    pub(crate) timing: Timing,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) phase: watch::WatchSender<Phase>,
    /// Whether that is an end: for who looks at every call.
    pub(crate) is_over: AtomicBool,
    pub(crate) admission: ArcSwapOption<Admission>,
    pub(crate) consensus: ArcSwapOption<Consensus>,
    /// Something runs here that did not before.
    pub(crate) changed: Notify,
    /// None once this peer has ended: nobody need wait for more.
    pub(crate) events: Mutex<Option<broadcast::Sender<Event>>>,
    /// What has happened, for whoever comes later.
    pub(crate) history: EventHistory,
    /// How long entries took that this peer proposed.
    pub(crate) commit_times: DurationCounts,
    pub(crate) restore_times: DurationCounts,
    /// Raft, heartbeats and I/O run on threads of their own: busy actors cannot starve them.
    pub(crate) control: Spawner,
    /// For whoever waits on a thread of another kind.
    pub(crate) time: OwnTime,
    pub(crate) stop: watch::WatchSender<bool>,
    pub(crate) problems: Problems,
    pub(crate) slowness: Slowness,
    pub(crate) waits: Arc<WaitRegistry>,
    pub(crate) shared_blockers: Mutex<SharedBlockers>,
}

impl OwnProcess {
    /// Not a member yet. Its tasks and timers are those of `control`.
    pub(crate) fn new(node: NodeId, timing: Timing, clock: Arc<dyn Clock>, control: Handle) -> Self {
        Self {
            node,
            shared_blockers: Mutex::new(SharedBlockers::new(timing.heartbeat)),
            slowness: Slowness::new(timing.heartbeat),
            timing,
            waits: WaitRegistry::new(clock.clone()),
            clock,
            phase: watch::WatchSender::new(Phase::Joining),
            is_over: AtomicBool::new(false),
            admission: ArcSwapOption::empty(),
            consensus: ArcSwapOption::empty(),
            changed: Notify::new(),
            events: Mutex::new(Some(broadcast::Sender::new(EVENT_BACKLOG))),
            history: EventHistory::default(),
            commit_times: DurationCounts::default(),
            restore_times: DurationCounts::default(),
            time: OwnTime::of(control.clone()),
            control: Spawner::on(control),
            stop: watch::WatchSender::new(false),
            problems: Problems::default(),
        }
    }

    pub(crate) fn now(&self) -> Mono {
        self.clock.now()
    }

    pub(crate) fn consensus(&self) -> Option<Consensus> {
        self.consensus.load().as_deref().cloned()
    }

    /// Whether this is the consensus that the peer goes by: one whose log was discarded lives on for a moment.
    pub(crate) fn goes_by(&self, consensus: &Consensus) -> bool {
        self.consensus().is_some_and(|current| current.is(consensus))
    }

    /// This process's place in the cluster, once it has one.
    pub(crate) fn admission(&self) -> Option<Admission> {
        self.admission.load().as_deref().copied()
    }

    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        self.admission().map(|a| a.incarnation)
    }

    /// The replicated state as applied here, to be read more than once.
    pub(crate) fn applied(&self) -> Option<Arc<Applied>> {
        self.consensus.load().as_deref().map(|c| c.applied().clone())
    }

    /// Reads the replicated state as applied here; none before consensus runs.
    pub(crate) fn state<T>(&self, look: impl FnOnce(&State) -> T) -> Option<T> {
        self.consensus.load().as_deref().map(|c| c.applied().read(look))
    }

    /// The index of the last log entry that is applied here, or 0.
    pub(crate) fn applied_index(&self) -> u64 {
        self.consensus.load().as_deref().map_or(0, |c| c.applied().read_at(|_, index, _| index))
    }

    /// The number of who runs what there, to be asked for before it is read.
    pub(crate) fn places(&self) -> Option<u64> {
        self.consensus.load().as_deref().map(|c| c.applied().places())
    }

    /// Whose disk it is, by the member table.
    pub(crate) fn node_of(&self, disk: RaftId) -> Option<NodeId> {
        self.state(|s| s.disk(disk).map(|(node, _)| node.clone())).flatten()
    }

    pub(crate) fn disk_of(&self, node: &NodeId) -> Option<RaftId> {
        self.state(|s| s.members.get(node).map(|m| m.raft_id)).flatten()
    }

    /// Which of its lives an actor is in.
    pub(crate) fn life_of(&self, actor: &ActorId) -> Option<u64> {
        self.state(|s| s.actors.line(actor).map(|a| a.life)).flatten()
    }

    /// What the directory shows of an actor.
    pub(crate) fn look(&self, actor: &ActorId) -> Option<ObservedActor> {
        self.state(|s| ObservedActor::look(s, actor)).flatten()
    }

    /// Like [`Self::look`], for a watcher that may have missed several activations since its last observation.
    pub(crate) fn look_since(
        &self,
        actor: &ActorId,
        before: Option<&ObservedActor>,
    ) -> Option<ObservedActor> {
        let Some(before) = before else { return self.look(actor) };
        self.applied()?.read_with_hand_overs(|state, hand_overs| {
            Some(ObservedActor::look(state, actor)?.since(before, |epoch| hand_overs.follow(actor, epoch)))
        })
    }

    pub(crate) fn emit(&self, event: Event) {
        self.history.note(&event, self.now());
        // No subscriber is no error.
        drop(lock(&self.events).as_ref().map(|events| events.send(event)));
    }

    /// Ends this process's life as a member. False if that has happened already.
    pub(crate) fn end_as(&self, end: Phase) -> bool {
        self.phase.send_if_modified(|phase| {
            let fresh = !phase.is_over();
            if fresh {
                *phase = end;
                self.is_over.store(true, Ordering::Release);
            }
            fresh
        })
    }

    /// Why no call can succeed any more, if so.
    pub(crate) fn over(&self) -> Option<Reason> {
        if !self.is_over.load(Ordering::Acquire) {
            return None;
        }
        match &*self.phase.borrow() {
            Phase::Retired { .. } => Some(Reason::Retired),
            Phase::Stopped => Some(Reason::Shutdown),
            Phase::Failed(why) => Some(Reason::Unavailable(why.clone())),
            Phase::Joining | Phase::Member => None,
        }
    }

    /// An error if no call can succeed any more.
    pub(crate) fn check_usable(&self) -> Result<(), CallError> {
        self.over().map_or(Ok(()), |why| Err(CallError::not_executed(why)))
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.stop.borrow()
    }

    /// Completes when this peer is told to stop.
    pub(crate) async fn stopped(&self) {
        drop(self.stop.subscribe().wait_for(|stop| *stop).await);
    }

    /// Runs a task on the control threads until it ends or the peer stops.
    pub(crate) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(task.boxed());
    }

    pub(crate) fn spawn_boxed(self: &Arc<Self>, task: BoxFuture<'static, ()>) {
        let own = self.clone();
        self.control.spawn_unboxed(async move {
            tokio::select! {
                biased;
                () = own.stopped() => {}
                () = task => {}
            }
        });
    }

    /// Sleeps a bounded while; false if the peer was told to stop meanwhile.
    pub(crate) async fn pause(&self, d: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.stopped() => false,
            () = tokio::time::sleep(d) => true,
        }
    }

    /// Completes when this peer's consensus knows of another leader.
    pub(crate) async fn another_leader(&self, than: Option<RaftId>) {
        if let Some(consensus) = self.consensus() {
            let mut views = consensus.watch_view();
            loop {
                let leader = consensus.leader();
                if leader.is_some() && leader != than {
                    return;
                }
                if !views.changed().await {
                    break;
                }
            }
        }
        std::future::pending().await
    }

    /// Waits for as long as the applied state is so, until a moment at most.
    pub(crate) async fn wait_while(&self, end: Instant, is_so: impl Fn(&State) -> bool) {
        while self.state(&is_so) == Some(true) && Instant::now() < end {
            self.wait_for_change(end.saturating_duration_since(Instant::now())).await;
        }
    }

    /// Waits until the applied state or what runs here has changed, or a while has passed.
    pub(crate) async fn wait_for_change(&self, at_most: Duration) {
        let Some(consensus) = self.consensus() else {
            return tokio::time::sleep(at_most.min(self.timing.heartbeat)).await;
        };
        let mut applied = consensus.applied().watch();
        tokio::select! {
            biased;
            _ = applied.changed() => {}
            () = self.changed.notified() => {}
            () = tokio::time::sleep(at_most.min(self.timing.heartbeat)) => {}
        }
    }
}

/// A number that no other call draws.
pub(crate) fn fresh_nonce() -> Result<u128, CallError> {
    let mut nonce = [0; 16];
    crate::util::random::fill(&mut nonce).map_err(|e| {
        CallError::not_executed(Reason::Unavailable(format!("cannot generate random numbers: {e}")))
    })?;
    Ok(u128::from_le_bytes(nonce))
}
