//! Deadlines of calls within one peer. Most of them are far away, and never come: setting a timer for each would cost
//! more than the call. So who waits writes itself down, and one task looks now and then whose time is over.

use slab::Slab;
use std::cell::Cell;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::Notify;

use crate::limits::{PATIENCE_SHARDS, PATIENCE_TICK, PLACES_KEPT};
use crate::task::own_number;
use crate::util::lock::lock;

const TICK_NANOS: u64 = PATIENCE_TICK.as_nanos() as u64;
/// `until` of a place where nobody waits.
const NEVER: u64 = u64::MAX;

/// Who waits, in parts that threads do not share.
pub(crate) struct CoarseTimer {
    shards: Arc<[TimerShard]>,
    /// How many ticks there have been.
    now: AtomicU64,
    /// Whether the clock stands still, because nobody waits.
    is_idle: AtomicBool,
    wound: Notify,
}

/// Alone in its lines of the cache.
#[repr(align(128))]
#[derive(Default)]
struct TimerShard(Mutex<Slab<Arc<TimerEntry>>>);

struct TimerEntry {
    /// The tick at which the wait is over.
    until: AtomicU64,
    waker: Mutex<Waker>,
}

impl Default for CoarseTimer {
    fn default() -> Self {
        let shards = (0..PATIENCE_SHARDS).map(|_| TimerShard::default()).collect();
        Self { shards, now: AtomicU64::new(0), is_idle: AtomicBool::new(true), wound: Notify::new() }
    }
}

impl CoarseTimer {
    /// Lets something take so long, rounded up to the next tick but one.
    pub(crate) fn limit<F: Future + Unpin>(&self, what: F, deadline: Duration) -> CoarseTimeout<'_, F> {
        let nanos = u64::try_from(deadline.as_nanos()).unwrap_or(u64::MAX);
        let ticks = nanos.div_ceil(TICK_NANOS);
        let until = self.now.load(Ordering::Relaxed).saturating_add(ticks).saturating_add(1).min(NEVER - 1);
        CoarseTimeout { timer: self, what, until, guard: None }
    }

    #[inline]
    fn enter(&self, until: u64, waker: &Waker) -> Box<TimerGuard> {
        let guard = match LEFT.take() {
            Some(mut guard) if guard.is_of(self) => {
                LEFT.set(guard.next.take());
                guard.wake(waker);
                // In one order with what the clock does before it stands still, as below.
                guard.entry.until.swap(until, Ordering::SeqCst);
                guard
            }
            _ => Box::new(TimerGuard::new(self, until, waker)),
        };
        // After the entry, so that a clock that is about to stand still sees either this or that.
        if self.is_idle.load(Ordering::SeqCst) {
            self.wound.notify_one();
        }
        guard
    }

    /// One tick; whether anybody waits.
    fn tick(&self) -> bool {
        let now = self.now.fetch_add(1, Ordering::Relaxed) + 1;
        let (mut over, mut waits) = (Vec::new(), false);
        for shard in &*self.shards {
            for (_, entry) in &*lock(&shard.0) {
                let until = entry.until.load(Ordering::SeqCst);
                waits |= until != NEVER;
                if until <= now {
                    over.push(lock(&entry.waker).clone());
                }
            }
        }
        over.into_iter().for_each(Waker::wake);
        waits
    }

    fn nobody_waits(&self) -> bool {
        let is_free = |(_, entry): (usize, &Arc<TimerEntry>)| entry.until.load(Ordering::SeqCst) == NEVER;
        self.shards.iter().all(|shard| lock(&shard.0).iter().all(is_free))
    }

    /// Counts the ticks while anybody waits.
    pub(crate) async fn run(&self) {
        loop {
            self.is_idle.store(true, Ordering::SeqCst);
            if self.nobody_waits() {
                self.wound.notified().await;
            }
            self.is_idle.store(false, Ordering::SeqCst);
            while {
                tokio::time::sleep(PATIENCE_TICK).await;
                self.tick()
            } {}
        }
    }
}

thread_local! {
    /// The places that were left last on this thread. Most often the same task waits there next, and nothing has to be
    /// told to others but until when.
    static LEFT: Cell<Option<Box<TimerGuard>>> = const { Cell::new(None) };
}

/// The right to a place. Dropped, it ends that.
struct TimerGuard {
    list: Weak<[TimerShard]>,
    at: usize,
    key: usize,
    entry: Arc<TimerEntry>,
    /// Whom it wakes. The place holds that waker, so nobody else comes to have the same address meanwhile.
    wakes: [usize; 2],
    /// Of those that were left on a thread: which one before, and how many with this one.
    next: Option<Box<TimerGuard>>,
    depth: usize,
}

impl TimerGuard {
    fn new(timer: &CoarseTimer, until: u64, waker: &Waker) -> Self {
        let at = own_number() % timer.shards.len();
        let entry = TimerEntry { until: AtomicU64::new(until), waker: Mutex::new(waker.clone()) };
        let entry = Arc::new(entry);
        let key = lock(&timer.shards[at].0).insert(entry.clone());
        Self {
            list: Arc::downgrade(&timer.shards),
            at,
            key,
            entry,
            wakes: address(waker),
            next: None,
            depth: 0,
        }
    }

    #[inline]
    fn is_of(&self, timer: &CoarseTimer) -> bool {
        std::ptr::addr_eq(self.list.as_ptr(), Arc::as_ptr(&timer.shards))
    }

    fn wake(&mut self, waker: &Waker) {
        let address = address(waker);
        if self.wakes != address {
            self.wakes = address;
            // What ends with the old one ends when nothing is locked any more.
            let old = std::mem::replace(&mut *lock(&self.entry.waker), waker.clone());
            drop(old);
        }
    }

    /// Nobody waits here any more.
    #[inline]
    fn leave(mut self: Box<Self>) {
        self.entry.until.store(NEVER, Ordering::Release);
        // A thread that ends keeps none.
        drop(LEFT.try_with(|left| {
            self.next = left.take();
            self.depth = self.next.as_ref().map_or(1, |next| next.depth + 1);
            if self.depth > PLACES_KEPT {
                left.set(self.next.take());
                return Some(self);
            }
            left.set(Some(self));
            None
        }));
    }
}

impl Drop for TimerGuard {
    fn drop(&mut self) {
        if let Some(list) = self.list.upgrade() {
            drop(lock(&list[self.at].0).try_remove(self.key));
        }
    }
}

/// Two wakers with the same wake the same task.
fn address(waker: &Waker) -> [usize; 2] {
    [waker.data().addr(), std::ptr::from_ref(waker.vtable()).addr()]
}

/// What somebody waits for, for a limited time.
pub(crate) struct CoarseTimeout<'a, F> {
    timer: &'a CoarseTimer,
    what: F,
    until: u64,
    guard: Option<Box<TimerGuard>>,
}

impl<F> CoarseTimeout<'_, F> {
    /// How much time is left.
    pub(super) fn left(&self) -> Duration {
        let ticks = self.until.saturating_sub(self.timer.now.load(Ordering::Relaxed));
        PATIENCE_TICK.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX))
    }
}

impl<F: Future + Unpin> Future for CoarseTimeout<'_, F> {
    /// None if the time is over.
    type Output = Option<F::Output>;

    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        if let Poll::Ready(done) = Pin::new(&mut this.what).poll(task) {
            return Poll::Ready(Some(done));
        }
        match &mut this.guard {
            Some(_) if this.timer.now.load(Ordering::Relaxed) >= this.until => return Poll::Ready(None),
            Some(guard) => guard.wake(task.waker()),
            None => this.guard = Some(this.timer.enter(this.until, task.waker())),
        }
        Poll::Pending
    }
}

impl<F> Drop for CoarseTimeout<'_, F> {
    fn drop(&mut self) {
        if let Some(guard) = self.guard.take() {
            guard.leave();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::Woken;
    use futures_util::FutureExt;
    use futures_util::task::noop_waker;
    use std::future::{pending, ready};

    fn poll<F: Future + Unpin>(timeout: &mut CoarseTimeout<'_, F>) -> Poll<Option<F::Output>> {
        Pin::new(timeout).poll(&mut Context::from_waker(&noop_waker()))
    }

    #[test]
    fn what_is_there_needs_no_place_and_what_is_done_leaves_none() {
        let timer = CoarseTimer::default();
        assert_eq!(poll(&mut timer.limit(ready(7), Duration::ZERO)), Poll::Ready(Some(7)));
        assert!(timer.nobody_waits());
        let mut waits = timer.limit(pending::<()>(), Duration::from_secs(1));
        assert!(poll(&mut waits).is_pending() && poll(&mut waits).is_pending());
        assert!(timer.tick());
        drop(waits);
        assert!(!timer.tick() && timer.nobody_waits());
    }

    #[test]
    fn a_wait_ends_after_its_deadline_and_at_most_two_ticks_later() {
        let timer = CoarseTimer::default();
        let mut waits = timer.limit(pending::<()>(), PATIENCE_TICK * 3);
        assert!(poll(&mut waits).is_pending());
        for _ in 0..3 {
            timer.tick();
            assert!(poll(&mut waits).is_pending());
        }
        timer.tick();
        assert_eq!((poll(&mut waits), waits.left()), (Poll::Ready(None), Duration::ZERO));
    }

    fn polls<F: Future + Unpin>(task: &Arc<Woken>, timeout: &mut CoarseTimeout<'_, F>) -> bool {
        Pin::new(timeout).poll(&mut Context::from_waker(&task.waker())).is_ready()
    }

    fn places(timer: &CoarseTimer) -> usize {
        timer.shards.iter().map(|shard| lock(&shard.0).len()).sum()
    }

    #[test]
    fn a_place_that_was_left_wakes_the_task_that_waits_there_now() {
        let timer = CoarseTimer::default();
        let (one, other) = (Arc::new(Woken::default()), Arc::new(Woken::default()));
        for _ in 0..3 {
            assert!(!polls(&one, &mut timer.limit(pending::<()>(), PATIENCE_TICK)));
        }
        timer.tick();
        timer.tick();
        assert_eq!((places(&timer), one.take()), (1, 0), "nobody waits any more");
        let mut waits = timer.limit(pending::<()>(), PATIENCE_TICK);
        assert!(!polls(&other, &mut waits));
        timer.tick();
        timer.tick();
        assert_eq!((places(&timer), one.take(), other.take()), (1, 0, 1));
        drop(waits);
        // A wait may go to another task, too.
        let mut waits = timer.limit(pending::<()>(), PATIENCE_TICK);
        assert!(!polls(&one, &mut waits) && !polls(&other, &mut waits));
        timer.tick();
        timer.tick();
        assert_eq!((one.take(), other.take()), (0, 1));
    }

    #[test]
    fn who_takes_a_place_that_was_left_winds_a_clock_that_stands_still() {
        let timer = CoarseTimer::default();
        for _ in 0..2 {
            assert!(timer.nobody_waits());
            let mut waits = timer.limit(pending::<()>(), PATIENCE_TICK);
            assert!(poll(&mut waits).is_pending() && !timer.nobody_waits());
            assert!(timer.wound.notified().now_or_never().is_some());
        }
    }

    #[test]
    fn a_thread_keeps_few_places_and_none_when_it_ends_or_for_those_that_call_elsewhere() {
        let (timer, elsewhere) = (CoarseTimer::default(), CoarseTimer::default());
        let waits = || {
            let mut waits = [(); PLACES_KEPT + 9].map(|()| timer.limit(pending::<()>(), PATIENCE_TICK));
            assert!(waits.iter_mut().all(|waits| poll(waits).is_pending()));
        };
        let calls = || {
            waits();
            let mut kept = vec![places(&timer)];
            assert!(poll(&mut elsewhere.limit(pending::<()>(), PATIENCE_TICK)).is_pending());
            kept.push(places(&timer));
            waits();
            kept.push(places(&elsewhere));
            kept
        };
        // Joined: a scope does not wait for what a thread drops in the end.
        let kept = std::thread::scope(|scope| scope.spawn(calls).join());
        assert_eq!(kept.unwrap(), [PLACES_KEPT, 0, 0]);
        assert_eq!((places(&timer), places(&elsewhere)), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_is_woken() {
        let timer = CoarseTimer::default();
        let ticks = async {
            loop {
                tokio::time::sleep(PATIENCE_TICK).await;
                timer.tick();
            }
        };
        tokio::select! {
            over = timer.limit(pending::<()>(), Duration::from_secs(3)) => assert_eq!(over, None),
            () = ticks => {}
            () = tokio::time::sleep(Duration::from_secs(9)) => panic!("it still waits"),
        }
    }
}
