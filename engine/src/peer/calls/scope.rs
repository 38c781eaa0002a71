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
use tokio::sync::Notify;
use tokio::task;

use crate::actor::{Actor, CheckpointPolicy, is_in_actor};
use crate::error::{CallError, Outcome, Reason};
use crate::id::ActorId;
use crate::lock::lock;
use crate::peer::calls::Calls;
use crate::peer::calls::confirmation::CallGroup;

tokio::task_local! {
    static SCOPE: Arc<CallScope>;
}

/// Calls whose effects may have been rolled back.
#[derive(Debug, Clone)]
pub(crate) struct LostCalls {
    pub(crate) actor: ActorId,
    /// Whether a handler's panic is the cause.
    pub(crate) has_panicked: bool,
    /// Whether a message of the scope itself may have caused that panic, so that repeating the calls would repeat it.
    pub(crate) is_suspect: bool,
}

impl LostCalls {
    /// Whether this loss counts as a failed attempt. `panics` counts the panics since the work last made progress.
    /// They are limited, because work can also cause a panic indirectly, for example from a task that it has spawned.
    pub(crate) fn counts_as_failure(&self, panics: &mut u32) -> bool {
        const TOLERATED_PANICS: u32 = 10;
        *panics = panics.saturating_add(u32::from(self.has_panicked));
        self.is_suspect || (self.has_panicked && *panics > TOLERATED_PANICS)
    }
}

impl fmt::Display for LostCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = if self.has_panicked { "panicked" } else { "lost its host" };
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
    /// Whether a call has returned its handler's panic.
    has_seen_panic: bool,
    /// The last call that is lost.
    lost: Option<(u64, LostCalls)>,
}

/// One log's calls in a group.
struct UnconfirmedCalls {
    group: Arc<CallGroup>,
    /// The number of the last one.
    last: u64,
    /// Whether there is one whose handler could have panicked without the caller's knowledge.
    has_tell: bool,
}

impl CallLog {
    /// Records a call. Returns whether it is this log's first one in the group.
    pub(super) fn add(&self, group: &Arc<CallGroup>, is_tell: bool) -> bool {
        let mut state = lock(&self.state);
        let last = self.count.fetch_add(1, Ordering::AcqRel) + 1;
        let has_tell = is_tell || state.pending.get(&group.id).is_some_and(|calls| calls.has_tell);
        state.pending.insert(group.id, UnconfirmedCalls { group: group.clone(), last, has_tell }).is_none()
    }

    /// Records that a call has failed.
    pub(super) fn note_error(&self, error: &CallError) {
        if error.outcome == Outcome::Executed && matches!(error.reason, Reason::Panicked(_)) {
            lock(&self.state).has_seen_panic = true;
        }
    }

    pub(super) fn resolve(&self, group: &CallGroup, outcome: &Result<(), LostCalls>) {
        let mut state = lock(&self.state);
        if let (Some(calls), Err(lost)) = (state.pending.remove(&group.id), outcome)
            && state.lost.as_ref().is_none_or(|(before, _)| *before < calls.last)
        {
            let is_suspect = lost.has_panicked && (calls.has_tell || state.has_seen_panic);
            state.lost = Some((calls.last, LostCalls { is_suspect, ..lost.clone() }));
            self.on_loss.notify_waiters();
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
}

impl CallScopes {
    /// Declares that the caller is the program's main flow, and therefore not part of any task.
    pub(crate) fn note_main_flow(&self) {
        self.main_flow.get_or_init(ProgramTask::current);
    }

    /// The log that must record the caller's plain call to an actor of kind `A`, if any.
    #[inline]
    pub(crate) fn log_for<A: Actor>(&self) -> Option<Arc<CallLog>> {
        // The library's own actors hold their replies where that matters.
        let is_tracked = self.open.load(Ordering::Relaxed) > 0
            && !A::KIND.starts_with("standin.")
            && A::policy().checkpoint != CheckpointPolicy::Never;
        if is_tracked { self.current_log() } else { None }
    }

    fn current_log(&self) -> Option<Arc<CallLog>> {
        // A handler that runs inline sees its caller's scope.
        if is_in_actor() {
            return None;
        }
        let is_unattributed = || self.main_flow.get() != Some(&ProgramTask::current());
        let own = SCOPE.try_with(|scope| scope.own.log.clone()).ok();
        own.or_else(|| is_unattributed().then(|| self.unattributed.clone()))
    }
}

/// The plain calls that one attempt or round depends on.
pub(crate) struct CallScope {
    calls: Arc<Calls>,
    own: CallRange,
    unattributed: CallRange,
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

    pub(crate) async fn until_loss(&self) -> LostCalls {
        loop {
            let own = pin!(self.own.log.on_loss.notified());
            let unattributed = pin!(self.unattributed.log.on_loss.notified());
            if let Some(lost) = self.loss() {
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
        self.confirm_groups().await.map_err(|lost| self.loss().unwrap_or(lost))
    }

    async fn confirm_groups(&self) -> Result<(), LostCalls> {
        let groups = [self.own.groups()?, self.unattributed.groups()?].concat();
        groups.iter().for_each(|group| group.expedite());
        for group in groups {
            tokio::select! {
                biased;
                outcome = group.outcome() => outcome?,
                () = self.calls.own.stopped() => return Err(group.lost(false)),
            }
        }
        Ok(())
    }
}
