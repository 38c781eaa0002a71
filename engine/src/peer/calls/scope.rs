//! Which plain calls a task's attempt or a loop's round depends on, until their effects are durable.
//!
//! A call belongs to the scope in whose future or thread it is made. tokio does not pass task-local values on to the
//! tasks that a future spawns, so a call from any other tokio task or thread is *unattributed*, and belongs to every
//! scope that is open at that time. Calls from handlers and from the program's main flow belong to none.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, ThreadId};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task;
use tokio::time::Instant;

use crate::actor::{Actor, CheckpointPolicy, Mode, is_in_actor};
use crate::error::{CallError, Outcome, Reason};
use crate::id::{ActorId, Epoch};
use crate::peer::calls::Calls;
use crate::peer::calls::confirmation::CallGroup;
use crate::peer::calls::escalation::{EscalationCause, Escalations};
use crate::util::lock::lock;

tokio::task_local! {
    static SCOPE: Arc<CallScope>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallLossCause {
    Panic,
    /// The actor has left a host that is still up.
    Move,
    HostLoss,
    /// An escalated `tell` has timed out, so its delivery is unknown.
    Timeout,
}

/// Calls whose effects may have been rolled back.
#[derive(Debug, Clone)]
pub(crate) struct LostCalls {
    pub(crate) actor: ActorId,
    pub(super) cause: CallLossCause,
    /// Whether a `tell` of the scope itself has caused a panic, so that repeating the calls would repeat it.
    pub(crate) is_suspect: bool,
}

impl LostCalls {
    /// Whether this loss counts as a failed attempt. `losses` counts the losses since the work last made progress.
    /// They are limited, because work can cause a panic indirectly, or make the actor's host run out of memory.
    pub(crate) fn counts_as_failure(&self, losses: &mut u32) -> bool {
        const TOLERATED_LOSSES: u32 = 10;
        *losses = losses.saturating_add(1);
        self.is_suspect || *losses > TOLERATED_LOSSES
    }
}

impl fmt::Display for LostCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self.cause {
            CallLossCause::Panic => "panicked",
            CallLossCause::Move => "moved",
            CallLossCause::HostLoss => "lost its host",
            CallLossCause::Timeout => "missed a deadline",
        };
        write!(f, "{} {cause} before the effects of plain calls to it were known to be durable", self.actor)
    }
}

/// Calls that are not known to be durable. They are numbered from 1, so that scopes can share a log.
#[derive(Default)]
pub(crate) struct CallLog {
    count: AtomicU64,
    state: Mutex<CallLogState>,
    on_loss: Notify,
}

#[derive(Default)]
struct CallLogState {
    /// The unconfirmed groups, by their ids.
    pending: BTreeMap<u64, UnconfirmedCalls>,
    /// Whether the handler of a `tell` has panicked. Unlike after an `ask`, the caller cannot handle that.
    has_failed_tell: bool,
    /// The last call that is lost.
    lost: Option<(u64, LostCalls)>,
}

/// One log's calls in a group.
struct UnconfirmedCalls {
    group: Arc<CallGroup>,
    /// The number of the last one.
    last: u64,
}

impl CallLog {
    /// Records a call. Returns whether it is this log's first one in the group.
    pub(super) fn add(&self, group: &Arc<CallGroup>) -> bool {
        let mut state = lock(&self.state);
        let last = self.count.fetch_add(1, Ordering::AcqRel) + 1;
        state.pending.insert(group.id, UnconfirmedCalls { group: group.clone(), last }).is_none()
    }

    /// Records a call that no barrier can confirm.
    fn add_lost(&self, lost: LostCalls) {
        let mut state = lock(&self.state);
        state.lost = Some((self.count.fetch_add(1, Ordering::AcqRel) + 1, lost));
        self.on_loss.notify_waiters();
    }

    pub(super) fn resolve(&self, group: &CallGroup, outcome: &Result<(), LostCalls>) {
        let mut state = lock(&self.state);
        if let (Some(calls), Err(lost)) = (state.pending.remove(&group.id), outcome)
            && state.lost.as_ref().is_none_or(|(before, _)| *before < calls.last)
        {
            let is_suspect = lost.cause == CallLossCause::Panic && state.has_failed_tell;
            state.lost = Some((calls.last, LostCalls { is_suspect, ..lost.clone() }));
            self.on_loss.notify_waiters();
        }
    }
}

/// A plain call in flight that a scope depends on.
pub(super) struct TrackedCall {
    log: Arc<CallLog>,
    /// The mode that the caller has chosen.
    mode: Mode,
    escalation: Option<EscalationCause>,
}

impl TrackedCall {
    /// The mode in which the call must be sent.
    pub(super) fn mode(&self) -> Mode {
        if self.escalation.is_some() { Mode::AskDurable } else { self.mode }
    }

    /// For a call that cannot wait for its handler.
    pub(super) fn without_escalation(self) -> Self {
        Self { escalation: None, ..self }
    }

    /// Records the call's outcome. `epoch` must have been read before the call was sent.
    pub(super) fn finish(&self, calls: &Calls, actor: &ActorId, epoch: Epoch, error: Option<&CallError>) {
        let is_panic = error.is_some_and(|error| matches!(error.reason, Reason::Panicked(_)));
        if is_panic {
            calls.scopes.escalations.start(actor, EscalationCause::UnstableActor, Duration::ZERO);
        }
        let is_timeout = error.is_some_and(|error| matches!(error.reason, Reason::Deadline));
        let is_in_doubt = match (self.escalation, error.map(|error| error.outcome)) {
            (None, failure) => failure.is_none(),
            (Some(_), None | Some(Outcome::NotExecuted)) => false,
            // This message has caused the panic.
            (Some(cause), Some(Outcome::Executed)) if is_panic => {
                let is_failed_tell = self.mode == Mode::Tell && cause == EscalationCause::UnstableActor;
                lock(&self.log.state).has_failed_tell |= is_failed_tell;
                is_failed_tell
            }
            // The handler is too slow for a durable call. The work is repeated with a plain one, and does not fail.
            (Some(_), Some(Outcome::Unknown)) if self.mode == Mode::Tell && is_timeout => {
                calls.scopes.escalations.end(actor);
                // A restart of other work would not repeat an unattributed call.
                if Arc::ptr_eq(&self.log, &calls.scopes.unattributed) {
                    return calls.confirmations.record(&self.log, actor, epoch, self.mode);
                }
                let cause = CallLossCause::Timeout;
                return self.log.add_lost(LostCalls { actor: actor.clone(), cause, is_suspect: false });
            }
            // A plain call would have succeeded, so the scope must not depend on how the caller handles this error.
            (Some(_), Some(_)) => is_panic || self.mode == Mode::Tell,
        };
        if is_in_doubt {
            calls.confirmations.record(&self.log, actor, epoch, self.mode);
        }
    }
}

/// The calls of a log that follow a given one.
struct CallRange {
    log: Arc<CallLog>,
    after: u64,
}

impl CallRange {
    fn from_now(log: Arc<CallLog>) -> Self {
        Self { after: log.count.load(Ordering::Acquire), log }
    }

    fn is_empty(&self) -> bool {
        self.log.count.load(Ordering::Acquire) == self.after
    }

    /// Runs `look` on the unconfirmed groups, unless a call is lost.
    fn pending<T>(&self, look: impl FnOnce(&CallLogState) -> T) -> Result<T, LostCalls> {
        let state = lock(&self.log.state);
        match &state.lost {
            Some((number, lost)) if *number > self.after => Err(lost.clone()),
            _ => Ok(look(&state)),
        }
    }

    fn groups(&self) -> Result<Vec<Arc<CallGroup>>, LostCalls> {
        self.pending(|state| {
            let own = state.pending.values().filter(|calls| calls.last > self.after);
            own.map(|calls| calls.group.clone()).collect()
        })
    }

    fn loss(&self) -> Option<LostCalls> {
        if self.is_empty() { None } else { self.pending(|_| ()).err() }
    }
}

/// A tokio task, or a thread that blocks on a future.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProgramTask {
    Spawned(task::Id),
    Blocking(ThreadId),
}

impl ProgramTask {
    pub(crate) fn current() -> Self {
        task::try_id().map_or_else(|| Self::Blocking(thread::current().id()), Self::Spawned)
    }
}

/// What the scopes of one peer share.
#[derive(Default)]
pub(crate) struct CallScopes {
    open: AtomicUsize,
    main_flow: OnceLock<ProgramTask>,
    unattributed: Arc<CallLog>,
    pub(super) escalations: Escalations,
}

impl CallScopes {
    /// Declares that the caller is the program's main flow, and therefore not part of any task.
    pub(crate) fn note_main_flow(&self) {
        self.main_flow.get_or_init(ProgramTask::current);
    }

    /// Tracks the caller's plain call to an actor of kind `A`, if a scope depends on it.
    #[inline]
    pub(super) fn track<A: Actor>(&self, actor: &ActorId, mode: Mode) -> Option<TrackedCall> {
        // The library's own actors hold their replies where that matters.
        let is_tracked = self.open.load(Ordering::Relaxed) > 0
            && !A::KIND.starts_with("standin.")
            && A::policy().checkpoint != CheckpointPolicy::Never;
        if is_tracked { self.track_caller(actor, mode) } else { None }
    }

    fn track_caller(&self, actor: &ActorId, mode: Mode) -> Option<TrackedCall> {
        // A handler that runs inline sees its caller's scope.
        if is_in_actor() {
            return None;
        }
        let is_unattributed = || self.main_flow.get() != Some(&ProgramTask::current());
        let own = SCOPE.try_with(|scope| scope.own.log.clone()).ok();
        let log = own.or_else(|| is_unattributed().then(|| self.unattributed.clone()))?;
        let escalation = self.escalations.cause(actor, Arc::ptr_eq(&log, &self.unattributed));
        Some(TrackedCall { log, mode, escalation })
    }
}

/// The plain calls that one attempt or round depends on.
pub(crate) struct CallScope {
    calls: Arc<Calls>,
    own: CallRange,
    unattributed: CallRange,
    /// The start of the work that a loss would repeat.
    unsaved_since: Mutex<Instant>,
}

impl Drop for CallScope {
    fn drop(&mut self) {
        self.calls.scopes.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl CallScope {
    pub(crate) fn open(calls: &Arc<Calls>) -> Arc<Self> {
        calls.scopes.open.fetch_add(1, Ordering::Relaxed);
        Arc::new(Self {
            calls: calls.clone(),
            own: CallRange::from_now(Arc::default()),
            unattributed: CallRange::from_now(calls.scopes.unattributed.clone()),
            unsaved_since: Mutex::new(Instant::now()),
        })
    }

    /// The scope that the caller runs in.
    pub(crate) fn current() -> Option<Arc<Self>> {
        SCOPE.try_with(Arc::clone).ok()
    }

    pub(crate) fn run<F: Future>(self: &Arc<Self>, work: F) -> impl Future<Output = F::Output> + use<F> {
        SCOPE.scope(self.clone(), work)
    }

    pub(crate) fn run_blocking<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        SCOPE.sync_scope(self.clone(), work)
    }

    /// Whether no call has been made.
    pub(crate) fn is_empty(&self) -> bool {
        self.own.is_empty() && self.unattributed.is_empty()
    }

    /// The calls that are known to be lost, if any. A loss is permanent.
    pub(crate) fn loss(&self) -> Option<LostCalls> {
        // An unattributed call may be anyone's, and must not make healthy tasks fail.
        let unattributed = || Some(LostCalls { is_suspect: false, ..self.unattributed.loss()? });
        self.own.loss().or_else(unattributed)
    }

    pub(crate) fn note_saved_progress(&self) {
        *lock(&self.unsaved_since) = Instant::now();
    }

    /// Protects the repetition of this scope's work from the same loss.
    fn escalate(&self) {
        let escalations = &self.calls.scopes.escalations;
        let lost_work = lock(&self.unsaved_since).elapsed();
        if let Some(lost) = self.loss().filter(|lost| lost.cause == CallLossCause::Panic) {
            escalations.start(&lost.actor, EscalationCause::UnstableActor, lost_work);
        }
        if let Some(lost) = self.unattributed.loss() {
            escalations.start(&lost.actor, EscalationCause::BackgroundCaller, lost_work);
        }
    }

    /// Keeps further moves of an actor from restarting this work. A single loss does not justify slower calls.
    pub(crate) fn escalate_repeated_move(&self, lost: &LostCalls, losses: u32) {
        if lost.cause == CallLossCause::Move && losses > 1 {
            let lost_work = lock(&self.unsaved_since).elapsed();
            self.calls.scopes.escalations.start(&lost.actor, EscalationCause::UnstableActor, lost_work);
        }
    }

    pub(crate) async fn until_loss(&self) -> LostCalls {
        loop {
            let own = pin!(self.own.log.on_loss.notified());
            let unattributed = pin!(self.unattributed.log.on_loss.notified());
            if let Some(lost) = self.loss() {
                self.escalate();
                return lost;
            }
            futures_util::future::select(own, unattributed).await;
        }
    }

    /// Waits until the effects of all calls that have returned so far are durable.
    pub(crate) async fn confirm(&self) -> Result<(), LostCalls> {
        if self.is_empty() {
            return Ok(());
        }
        self.confirm_groups()
            .await
            .inspect_err(|_| self.escalate())
            .map_err(|lost| self.loss().unwrap_or(lost))
    }

    async fn confirm_groups(&self) -> Result<(), LostCalls> {
        let groups = [self.own.groups()?, self.unattributed.groups()?].concat();
        groups.iter().for_each(|group| group.expedite());
        for group in groups {
            tokio::select! {
                biased;
                outcome = group.outcome() => outcome?,
                () = self.calls.own.stopped() => return Err(group.lost(CallLossCause::HostLoss)),
            }
        }
        Ok(())
    }
}
