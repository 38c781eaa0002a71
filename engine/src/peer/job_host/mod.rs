//! Everything that the job layer needs from its peer, beyond the public API. It uses no other part of `peer`.
//!
//! - This file: the clock, spawning, the signals for stopping and leaving, labels, and the savepoint barrier.
//! - `defaults`: the policy that a job gives to its actors.
//! - `members`: the cluster as a job sees it.
//! - `slow`: delays, and the timeouts that follow from them.
//! - `stalled`: actors that do not run.
//! - `values`: bytes that are stored as checkpoints without an actor.
//! - `process`: what only `Job::start` needs, because it owns the whole process.
//! - `progress`: the one call in the other direction, from the peer to the job.

mod defaults;
mod members;
#[cfg(feature = "job")]
mod process;
mod progress;
mod slow;
mod stalled;
mod values;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

pub(crate) use self::members::JobMember;
pub(super) use self::progress::ProviderFactory;
pub(crate) use self::progress::{KnownProgress, ProgressProvider};
pub(super) use self::values::ValueReservations;
pub(crate) use self::values::{ValueWrite, VersionWriter};
use crate::clock::Mono;
use crate::error::CallError;
use crate::id::{ActorId, Incarnation};
pub(crate) use crate::peer::calls::scope::{CallScope, LostCalls, ProgramTask};
pub(crate) use crate::peer::membership::leave::Departure;
pub(crate) use crate::peer::own_process::waits::{LONG_HANDLER_ADVICE, TrackedWait, WaitCause};
#[cfg(feature = "job")]
pub(crate) use crate::peer::own_process::{cpu_meter::CpuMeter, waits::BLOCKED_AFTER};
use crate::peer::{Peer, Session, Shared, Timing, WaitError};
#[cfg(feature = "job")]
pub(crate) use crate::protocol::launches::Launch;
pub(crate) use crate::protocol::values::VALUE_KIND;
use crate::util::watch::WatchReceiver;

#[derive(Clone, Copy)]
pub(crate) struct JobHost<'a> {
    shared: &'a Arc<Shared>,
}

impl Peer {
    pub(crate) fn job_host(&self) -> JobHost<'_> {
        JobHost { shared: &self.shared }
    }
}

impl Session {
    pub(crate) fn job_host(&self) -> JobHost<'_> {
        JobHost { shared: &self.shared }
    }
}

/// A departure waits until all of these are dropped, for at most [`JobHost::time_for_tasks`].
pub(crate) struct DepartureDelay(WatchReceiver<bool>);

impl DepartureDelay {
    /// Completes when the holder should return its tasks.
    pub(crate) async fn announced(&mut self) {
        drop(self.0.wait_for(|is_leaving| *is_leaving).await);
    }
}

/// This process, and its tokio tasks.
impl<'a> JobHost<'a> {
    pub(crate) fn now(self) -> Mono {
        self.shared.own.now()
    }

    pub(crate) fn timing(self) -> &'a Timing {
        &self.shared.own.timing
    }

    pub(crate) fn labels(self) -> &'a BTreeMap<String, String> {
        &self.shared.labels
    }

    pub(crate) fn program(self) -> u64 {
        self.shared.software.program
    }

    /// `None` until this process is a member.
    pub(crate) fn incarnation(self) -> Option<Incarnation> {
        self.shared.own.incarnation()
    }

    pub(crate) fn holds_lease(self) -> bool {
        self.shared.gate.is_open()
    }

    /// Every wait without a time limit states its cause through one of these.
    pub(crate) fn track_wait(self) -> TrackedWait {
        self.shared.own.waits.track()
    }

    /// Runs a task on the program's runtime. It continues when the peer stops.
    pub(crate) fn spawn<T: Send + 'static>(
        self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.shared.actors.spawn(task)
    }

    /// Runs a task on the peer's own threads until the peer stops. It must not block or call the program's code.
    pub(crate) fn spawn_control(self, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.own.spawn(task);
    }
}

/// Durability.
impl JobHost<'_> {
    /// Starts to track the plain calls of an attempt or of a loop's step.
    pub(crate) fn open_call_scope(self) -> Arc<CallScope> {
        CallScope::open(&self.shared.calls)
    }

    /// Declares that the caller is the program's main flow, whose calls belong to no scope.
    pub(crate) fn note_main_flow(self) {
        self.shared.calls.scopes.note_main_flow();
    }

    /// Whether any other member is up and has disk space.
    pub(crate) fn has_space_elsewhere(self) -> bool {
        self.shared.has_space_elsewhere()
    }

    /// Tells the savepoints that the job has finished at this log index.
    pub(crate) fn note_finished_at(self, index: u64) {
        self.shared.note_finished_at(index);
    }

    /// The savepoint barrier: waits until no automatic recovery can undo an actor's committed state.
    pub(crate) async fn until_in_savepoint(self, actor: &ActorId) -> Result<(), String> {
        self.shared.until_in_savepoint(actor).await
    }
}

/// Leaving and stopping.
impl JobHost<'_> {
    /// Fails once this process's membership has ended, after which no call can succeed.
    pub(crate) fn check_usable(self) -> Result<(), CallError> {
        self.shared.own.check_usable()
    }

    pub(crate) fn is_usable(self) -> bool {
        self.check_usable().is_ok()
    }

    /// Completes when this process's membership ends. Returns the reason, unless that is a shutdown.
    pub(crate) async fn until_failed(self) -> Option<crate::error::Reason> {
        drop(self.shared.own.phase.subscribe().wait_for(|phase| phase.is_over()).await);
        self.shared.own.over().filter(|reason| *reason != crate::error::Reason::Shutdown)
    }

    pub(crate) fn is_stopped(self) -> bool {
        self.shared.own.is_stopped()
    }

    pub(crate) async fn stopped(self) {
        self.shared.own.stopped().await;
    }

    pub(crate) fn delay_departure(self) -> DepartureDelay {
        DepartureDelay(self.shared.is_leaving.subscribe())
    }

    /// Notifies every [`DepartureDelay`] ahead of [`JobHost::depart`].
    #[cfg(any(feature = "job", feature = "testing"))]
    pub(crate) fn announce_departure(self) {
        self.shared.is_leaving.send_replace(true);
    }

    /// Whether a departure has been announced.
    pub(crate) fn is_leaving(self) -> bool {
        *self.shared.is_leaving.borrow()
    }

    pub(crate) fn is_drained(self) -> bool {
        self.shared.leavers.is_drained()
    }

    /// How long the departure waits for tasks, once it has started.
    pub(crate) fn time_for_tasks(self) -> Option<Duration> {
        self.shared.leavers.time_for_tasks()
    }

    /// Leaves the cluster and stops the peer. Does nothing if a departure has already started.
    pub(crate) async fn depart(self, departure: Departure, deadline: Duration) -> Result<(), WaitError> {
        if self.shared.leavers.has_begun() { Ok(()) } else { self.shared.depart(departure, deadline).await }
    }

    /// Whether the caller is a handler of one of this peer's actors.
    pub(crate) async fn is_in_handler(self) -> bool {
        self.shared.check_no_handler_waits().await.is_err()
    }
}
