//! Work that whoever asks for it may do on the spot.
//!
//! Another thread that is to do something small must be woken first, which takes longer than most such things do. So a
//! task that was woken [at once](at_once) is done by the thread that woke it, unless somebody is at it already. (Flat
//! combining, Hendler, Incze, Shavit and Tzafrir, 2010, is this for many who ask at the same time.)
//!
//! The transport uses this to send outgoing packets from the calling thread if there is nothing to batch.

use futures_util::task::AtomicWaker;
use smallvec::SmallVec;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, TryLockError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;

use crate::limits::ERRANDS_AT_ONCE;
#[cfg(feature = "testing")]
use crate::task::Process;
use crate::util::lock::lock;

/// A future that belongs to one task, and that others may poll on the way.
///
/// Nobody does in a simulation, whose processes are frozen and killed task by task.
pub(crate) struct InlineTask<T>(Arc<SharedTask<T>>);

struct SharedTask<T> {
    state: Mutex<TaskState<T>>,
    /// Somebody wanted it to be polled, and nobody has begun to since.
    is_due: AtomicBool,
    task: AtomicWaker,
    is_open: bool,
}

enum TaskState<T> {
    Runs(Pin<Box<dyn Future<Output = T> + Send>>),
    Over(thread::Result<T>),
    /// Its task has the result, or is gone.
    Done,
}

impl<T: Send + 'static> InlineTask<T> {
    pub(crate) fn new(runs: impl Future<Output = T> + Send + 'static) -> Self {
        #[cfg(feature = "testing")]
        let is_open = Process::current().is_none();
        #[cfg(not(feature = "testing"))]
        let is_open = true;
        let (state, is_due) = (Mutex::new(TaskState::Runs(Box::pin(runs))), AtomicBool::new(false));
        Self(Arc::new(SharedTask { state, is_due, task: AtomicWaker::new(), is_open }))
    }
}

impl<T: Send + 'static> Future for InlineTask<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<T> {
        // First: who polls it just now looks for this task afterwards.
        self.0.task.register(task.waker());
        match self.0.run(true) {
            Some(Ok(output)) => Poll::Ready(output),
            Some(Err(panic)) => resume_unwind(panic),
            None => Poll::Pending,
        }
    }
}

impl<T> Drop for InlineTask<T> {
    /// Waits for whoever polls it: what it needs may go away with its task's runtime.
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        let runs = std::mem::replace(&mut *state, TaskState::Done);
        drop(state);
        drop(runs);
    }
}

impl<T: Send + 'static> SharedTask<T> {
    /// Polls it, unless somebody else does, who then leaves the rest to its task. The result is for the task.
    fn run(self: &Arc<Self>, is_task: bool) -> Option<thread::Result<T>> {
        self.is_due.store(true, Ordering::SeqCst);
        let mut state = match self.state.try_lock() {
            Ok(state) => state,
            Err(TryLockError::Poisoned(state)) => state.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        self.is_due.store(false, Ordering::SeqCst);
        if let TaskState::Runs(runs) = &mut *state {
            let waker = Waker::from(Arc::clone(self));
            let poll = || runs.as_mut().poll(&mut Context::from_waker(&waker));
            match catch_unwind(AssertUnwindSafe(poll)) {
                Ok(Poll::Pending) => {}
                Ok(Poll::Ready(output)) => *state = TaskState::Over(Ok(output)),
                Err(panic) => *state = TaskState::Over(Err(panic)),
            }
        }
        let is_over = matches!(*state, TaskState::Over(_));
        if is_over
            && is_task
            && let TaskState::Over(result) = std::mem::replace(&mut *state, TaskState::Done)
        {
            return Some(result);
        }
        drop(state);
        if is_over || self.is_due.load(Ordering::SeqCst) {
            self.task.wake();
        }
        None
    }
}

impl<T: Send + 'static> Wake for SharedTask<T> {
    fn wake(self: Arc<Self>) {
        if !self.is_open || !take_on(&self) {
            self.task.wake();
        }
    }
}

/// An inline task, whatever comes of it.
trait Due: Send + Sync {
    fn run_here(self: Arc<Self>);
    fn leave_to_task(&self);
}

impl<T: Send + 'static> Due for SharedTask<T> {
    fn run_here(self: Arc<Self>) {
        self.run(false);
    }

    fn leave_to_task(&self) {
        self.task.wake();
    }
}

type InlineTasks = SmallVec<Arc<dyn Due>, ERRANDS_AT_ONCE>;

thread_local! {
    /// What was woken within [`at_once`], in that order; none outside.
    static AT_HAND: RefCell<Option<InlineTasks>> = const { RefCell::new(None) };
}

/// Whether this thread will do it, now that it was woken.
fn take_on<T: Send + 'static>(inline: &Arc<SharedTask<T>>) -> bool {
    let taken = AT_HAND.try_with(|list| {
        let mut list = list.borrow_mut();
        list.as_mut().map(|list| list.push(Arc::clone(inline) as Arc<dyn Due>)).is_some()
    });
    // A thread that is about to end has no list any more.
    taken.unwrap_or(false)
}

/// Works, then polls the inline tasks that were woken by that, some at least: the runtime does the rest. The caller
/// must hold no lock that they could want.
pub(crate) fn at_once<R>(work: impl FnOnce() -> R) -> R {
    if AT_HAND.with_borrow(Option::is_some) {
        return work();
    }
    AT_HAND.set(Some(SmallVec::new()));
    let _leaving = EndOfList;
    let result = work();
    for _ in 0..ERRANDS_AT_ONCE {
        let next = AT_HAND.with_borrow_mut(|list| {
            let list = list.as_mut()?;
            (!list.is_empty()).then(|| list.remove(0))
        });
        let Some(next) = next else { break };
        next.run_here();
    }
    result
}

/// Ends the list.
struct EndOfList;

impl Drop for EndOfList {
    fn drop(&mut self) {
        let left = AT_HAND.replace(None);
        left.into_iter().flatten().for_each(|inline| inline.leave_to_task());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::Woken;
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;

    /// An inline task that counts its polls, and what wakes it.
    struct Counted {
        inline: InlineTask<()>,
        polls: Arc<AtomicUsize>,
        waker: Arc<Mutex<Option<Waker>>>,
        task: Arc<Woken>,
    }

    impl Counted {
        /// One that is restless wakes itself in each poll after the first.
        fn new(is_restless: bool) -> Self {
            let (polls, waker) = (Arc::<AtomicUsize>::default(), Arc::<Mutex<Option<Waker>>>::default());
            let (counted, kept) = (polls.clone(), waker.clone());
            let inline = InlineTask::new(poll_fn(move |task| {
                *kept.lock().unwrap() = Some(task.waker().clone());
                if counted.fetch_add(1, Ordering::SeqCst) > 0 && is_restless {
                    task.waker().wake_by_ref();
                }
                Poll::Pending
            }));
            let mut counted = Self { inline, polls, waker, task: Arc::default() };
            counted.poll();
            counted
        }

        fn poll(&mut self) -> bool {
            let task = self.task.waker();
            Pin::new(&mut self.inline).poll(&mut Context::from_waker(&task)).is_ready()
        }

        fn wake(&self) {
            let waker = self.waker.lock().unwrap().clone();
            waker.unwrap().wake();
        }

        fn polls(&self) -> usize {
            self.polls.load(Ordering::SeqCst)
        }
    }

    #[test]
    fn what_is_woken_at_once_is_done_by_who_woke_it_and_else_by_its_task() {
        let counted = Counted::new(false);
        counted.wake();
        assert_eq!((counted.polls(), counted.task.take()), (1, 1));
        let mut again = counted;
        again.poll();
        at_once(|| at_once(|| again.wake()));
        assert_eq!((again.polls(), again.task.take()), (3, 0));
    }

    #[test]
    fn what_never_ends_is_left_to_its_task() {
        let counted = Counted::new(true);
        at_once(|| counted.wake());
        assert_eq!((counted.polls(), counted.task.take()), (1 + ERRANDS_AT_ONCE, 1));
    }

    #[test]
    fn one_that_is_being_done_is_done_again_by_its_task() {
        let mut counted = Counted::new(false);
        let shared = counted.inline.0.clone();
        let busy = shared.state.lock().unwrap();
        at_once(|| counted.wake());
        assert!(!counted.poll());
        assert_eq!(counted.polls(), 1);
        drop(busy);
        assert!(shared.is_due.load(Ordering::SeqCst), "who is at it looks for that at the end");
    }

    #[test]
    fn its_task_has_the_result_whoever_came_to_it_and_the_panic_too() {
        let task = Arc::<Woken>::default();
        let waker = task.waker();
        let mut context = Context::from_waker(&waker);
        for panics in [false, true] {
            let mut polls = 0;
            let mut inline = InlineTask::new(poll_fn(move |_| {
                polls += 1;
                assert!(polls < 2 || !panics, "as it was to");
                if polls == 2 { Poll::Ready(7) } else { Poll::Pending }
            }));
            assert!(Pin::new(&mut inline).poll(&mut context).is_pending());
            inline.0.clone().run_here();
            assert_eq!(task.take(), 1);
            let ended = catch_unwind(AssertUnwindSafe(|| Pin::new(&mut inline).poll(&mut context)));
            assert_eq!(ended.ok(), (!panics).then_some(Poll::Ready(7)));
        }
    }
}
