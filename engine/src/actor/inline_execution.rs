//! Who polls an activation's loop: its own task, or a caller on the way, who would do nothing but wait for it.
//!
//! Two switches of tasks, and often the wake of a thread, cost more than most handlers do. So a caller that finds an
//! actor idle, whose handlers have been quick so far, lends it its thread, as `dispatch_sync` of Apple's libdispatch
//! does. What takes longer, and whatever is no message, is for the actor's own task.
//!
//! A handler that runs inline checks the lease as usual.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::runtime::{self, Handle};
use tokio::task;

use crate::actor::activation::ActivationState;
use crate::actor::reply::dropping;
use crate::limits::{QUICK_TURN, QUICK_TURNS, VISITS_WITHIN};
use crate::util::channel::NO_POLL;
use crate::util::lock::lock;

/// An activation's loop, and whom it wakes.
struct Loop {
    runs: Pin<Box<dyn Future<Output = ()> + Send>>,
    task: Waker,
}

impl Loop {
    fn poll(&mut self) -> Poll<()> {
        self.runs.as_mut().poll(&mut Context::from_waker(&self.task))
    }
}

#[derive(Default)]
enum LoopState {
    /// Not begun, or over, or given up by its own task.
    #[default]
    Over,
    Free(Loop),
    /// Somebody polls it.
    Taken {
        /// Its own task has come meanwhile.
        is_wanted: bool,
    },
}

/// One loop, and whether callers may poll it.
pub(super) struct InlineExecution {
    state: Mutex<LoopState>,
    /// The runtime whose threads may; none if none may.
    home: Option<runtime::Id>,
    /// How many turns have been quick, up to as many as count.
    quick: AtomicU8,
    /// How many inline runs have begun and ended: odd within one. Only who polls the loop looks at it.
    changes: AtomicU64,
    /// The actor's life is over.
    is_stopped: AtomicBool,
}

impl InlineExecution {
    pub(super) fn new(home: Option<runtime::Id>) -> Self {
        let (state, quick, changes, is_stopped) = Default::default();
        Self { state, home, quick, changes, is_stopped }
    }

    /// Whoever waits when the loop is dropped hears that.
    pub(super) fn note_stopped(&self) {
        self.is_stopped.store(true, Ordering::Release);
    }

    fn give_up(&self, held: impl Sized) {
        dropping(self.is_stopped.load(Ordering::Acquire), || drop(held));
    }

    fn lock(&self) -> MutexGuard<'_, LoopState> {
        lock(&self.state)
    }

    /// A handler took so long, with all that it waited for.
    #[inline]
    pub(super) fn note(&self, took: Duration) {
        let quick = self.quick.load(Ordering::Relaxed);
        if took > QUICK_TURN {
            self.quick.store(0, Ordering::Relaxed);
        } else if quick < QUICK_TURNS {
            self.quick.store(quick + 1, Ordering::Relaxed);
        }
    }

    /// Whether the caller's thread is one that may poll the loop, and it is worth a try.
    #[inline]
    pub(super) fn is_possible(&self) -> bool {
        self.quick.load(Ordering::Relaxed) >= QUICK_TURNS && self.home.is_some() && here() == self.home
    }

    /// Lets the loop handle what has just come to it. False if somebody else polls it, or if this is within too many
    /// inline runs already: its task is to be woken then.
    pub(super) fn run(&self) -> bool {
        let Some(_depth) = InlineDepth::one_more() else { return false };
        let Poll::Ready(Some(mut held)) = self.take(false) else { return false };
        let changes = self.changes.load(Ordering::Relaxed);
        self.changes.store(changes + 1, Ordering::Relaxed);
        let polled = catch_unwind(AssertUnwindSafe(|| held.poll()));
        self.changes.store(changes + 2, Ordering::Relaxed);
        if let Some(task) = self.leave(held, matches!(polled, Ok(Poll::Pending))) {
            task.wake();
        }
        true
    }

    /// The loop, unless somebody polls it; none if it is over. Who polls it will wake its own task, if that has come.
    fn take(&self, is_own_task: bool) -> Poll<Option<Loop>> {
        let mut state = self.lock();
        match std::mem::replace(&mut *state, LoopState::Taken { is_wanted: false }) {
            LoopState::Free(held) => Poll::Ready(Some(held)),
            LoopState::Taken { is_wanted } => {
                *state = LoopState::Taken { is_wanted: is_wanted || is_own_task };
                Poll::Pending
            }
            LoopState::Over => {
                *state = LoopState::Over;
                Poll::Ready(None)
            }
        }
    }

    /// Puts the loop back, unless it has ended or its task has given it up. Its task, if that is to be woken.
    fn leave(&self, held: Loop, goes_on: bool) -> Option<Waker> {
        let mut state = self.lock();
        if goes_on && let LoopState::Taken { is_wanted } = *state {
            let task = is_wanted.then(|| held.task.clone());
            *state = LoopState::Free(held);
            return task;
        }
        *state = LoopState::Over;
        drop(state);
        // The actor's own `Drop` may panic, which is no concern of a caller's.
        drop(catch_unwind(AssertUnwindSafe(|| self.give_up(held.runs))));
        Some(held.task)
    }

    /// For the loop: the number of the inline run at hand, if it is one.
    #[inline]
    pub(super) fn number(&self) -> u64 {
        let changes = self.changes.load(Ordering::Relaxed);
        if changes % 2 == 1 { changes } else { NO_POLL }
    }

    /// For the loop: what comes next is for its own task.
    pub(super) async fn end(&self) {
        poll_fn(|task| match self.number() {
            NO_POLL => Poll::Ready(()),
            _ => {
                task.waker().wake_by_ref();
                Poll::Pending
            }
        })
        .await;
    }
}

thread_local! {
    static DEPTH: Cell<u8> = const { Cell::new(0) };
    /// Whether this thread is polling an actor's own task.
    static IN_OWN_TASK: Cell<bool> = const { Cell::new(false) };
    /// The task that asked last on this thread, and its runtime.
    static LAST: Cell<(Option<task::Id>, Option<runtime::Id>)> = const { Cell::new((None, None)) };
}

/// The runtime at hand. Looked up once for all that a task asks in a row: that counts references, which all threads
/// share. So a task that enters another runtime for a while is taken for one of the runtime that it asked from first.
#[inline]
fn here() -> Option<runtime::Id> {
    let (task, last) = (task::try_id(), LAST.get());
    if task.is_some() && task == last.0 {
        return last.1;
    }
    let runtime = Handle::try_current().ok().map(|here| here.id());
    LAST.set((task, runtime));
    runtime
}

/// Waits until a handler that asks is polled by its actor's own task. Others do not wait.
pub(crate) async fn on_own_task() {
    poll_fn(|task| match DEPTH.get() {
        0 => Poll::Ready(()),
        _ => {
            // It wakes the actor's own task, whoever polls now.
            task.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await;
}

/// Whether the caller is part of an actor's loop, whichever task polls that.
pub(crate) fn is_in_actor() -> bool {
    DEPTH.get() > 0 || IN_OWN_TASK.get()
}

/// Sets [`IN_OWN_TASK`] for one poll.
struct OwnPoll(bool);

impl OwnPoll {
    fn begin() -> Self {
        Self(IN_OWN_TASK.replace(true))
    }
}

impl Drop for OwnPoll {
    fn drop(&mut self) {
        IN_OWN_TASK.set(self.0);
    }
}

/// An inline run on this thread. One handler may call another actor within its own: each takes room on the stack.
struct InlineDepth;

impl InlineDepth {
    fn one_more() -> Option<Self> {
        let within = DEPTH.get();
        (within < VISITS_WITHIN).then(|| {
            DEPTH.set(within + 1);
            Self
        })
    }
}

impl Drop for InlineDepth {
    fn drop(&mut self) {
        DEPTH.set(DEPTH.get() - 1);
    }
}

/// The task of one activation.
pub(super) struct OwnTask(Arc<ActivationState>);

impl OwnTask {
    pub(super) fn new(
        activation: Arc<ActivationState>,
        runs: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        *activation.inline.lock() =
            LoopState::Free(Loop { runs: Box::pin(runs), task: Waker::noop().clone() });
        Self(activation)
    }
}

impl Future for OwnTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<()> {
        let Some(mut held) = ready!(self.0.inline.take(true)) else { return Poll::Ready(()) };
        if !held.task.will_wake(task.waker()) {
            held.task = task.waker().clone();
        }
        let _poll = OwnPoll::begin();
        let polled = held.poll();
        self.0.inline.leave(held, polled.is_pending());
        polled
    }
}

impl Drop for OwnTask {
    /// Aborted while a caller polls the loop, that drops it.
    fn drop(&mut self) {
        let held = std::mem::take(&mut *self.0.inline.lock());
        self.0.inline.give_up(held);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_is_on_few_visits_at_once() {
        let within: Vec<_> = std::iter::from_fn(InlineDepth::one_more).take(99).collect();
        assert_eq!(within.len(), usize::from(VISITS_WITHIN));
        drop(within);
        assert!(InlineDepth::one_more().is_some());
    }

    #[test]
    fn each_task_is_of_its_own_runtime() {
        let runtimes = [(); 2].map(|()| runtime::Builder::new_current_thread().build().unwrap());
        for runtime in runtimes.iter().chain(&runtimes) {
            let own = Some(runtime.handle().id());
            let task = async { tokio::spawn(async { [here(), here()] }).await.unwrap() };
            assert_eq!(runtime.block_on(task), [own, own]);
            assert_eq!(runtime.block_on(async { here() }), own);
        }
        assert_eq!(here(), None);
    }
}
