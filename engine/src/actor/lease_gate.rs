//! The lease as the actors see it: a gate that is open until a moment on the local clock.

use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use tokio::sync::{Notify, watch};

use crate::canary::{Mistake, made};
use crate::clock::{Clock, Mono};

/// The gate is closed permanently, because another process took over this peer's node id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this peer was retired")]
#[cfg_attr(not(doc), doc(hidden))]
pub struct Retired;

/// Whether actors may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(doc), doc(hidden))]
pub enum GateState {
    /// The peer holds a lease.
    Open,
    /// The peer currently holds no lease.
    Shut,
    /// The peer will never hold a lease again.
    Retired,
}

/// `until` when shut for ever.
const RETIRED: u64 = 0;
/// `until` when shut for now.
const CLOSED: u64 = 1;

/// No moment is before either of the two above, the first of a simulated clock included.
fn is_before(now: Mono, until: u64) -> bool {
    now.0.max(CLOSED) < until
}

/// The wait for a lease.
pub(crate) type LeaseWait<'a> = BoxFuture<'a, Result<(), Retired>>;

/// The expiry time of the lease, in one atomic value that every poll of a handler compares with the clock.
///
/// An expiry wakes no task: the next poll detects it. Opening the gate wakes every waiter. There is at most one waiter
/// per actor, in addition to direct callers of [`Gate::wait_open`].
#[cfg_attr(not(doc), doc(hidden))]
pub struct Gate {
    clock: Arc<dyn Clock>,
    until: AtomicU64,
    opened_at: AtomicU64,
    changed: Notify,
    seen: watch::Sender<GateState>,
}

impl Gate {
    /// Creates a gate that is closed until it is first extended.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let seen = watch::Sender::new(GateState::Shut);
        Self {
            clock,
            until: AtomicU64::new(CLOSED),
            opened_at: AtomicU64::new(0),
            changed: Notify::new(),
            seen,
        }
    }

    /// Returns the time on the clock that measures leases.
    #[inline]
    pub fn now(&self) -> Mono {
        self.clock.now()
    }

    /// Keeps the gate open at least until `until`. This has no effect once the gate is retired.
    pub fn extend(&self, until: Mono) {
        self.note();
        if !self.is_open() {
            self.opened_at.store(self.now().0, Ordering::Release);
        }
        let forward = |old: u64| (old != RETIRED && until.0 > old).then_some(until.0);
        if self.until.try_update(Ordering::AcqRel, Ordering::Acquire, forward).is_ok() {
            self.changed.notify_waiters();
        }
        self.note();
    }

    /// Closes the gate immediately. A later [`Gate::extend`] opens it again.
    pub fn close(&self) {
        let unless_retired = |old: u64| (old != RETIRED).then_some(CLOSED);
        let _ = self.until.try_update(Ordering::AcqRel, Ordering::Acquire, unless_retired);
        self.note();
    }

    /// Closes the gate permanently, and wakes all waiters with an error.
    pub fn retire(&self) {
        self.until.store(RETIRED, Ordering::Release);
        self.changed.notify_waiters();
        self.note();
    }

    /// Returns whether the peer currently holds a lease.
    pub fn is_open(&self) -> bool {
        self.is_open_at(self.clock.now())
    }

    /// Whether a lease is held at a moment that was read just now.
    #[inline]
    pub(super) fn is_open_at(&self, now: Mono) -> bool {
        is_before(now, self.until.load(Ordering::Acquire))
    }

    /// When the last interruption of the lease ended.
    pub(super) fn opened_at(&self) -> Mono {
        Mono(self.opened_at.load(Ordering::Acquire))
    }

    /// The time until the lease expires, or zero without one.
    pub(crate) fn time_left(&self) -> std::time::Duration {
        Mono(self.until.load(Ordering::Acquire)).since(self.clock.now())
    }

    /// Returns the current state.
    pub fn state(&self) -> GateState {
        match self.until.load(Ordering::Acquire) {
            RETIRED => GateState::Retired,
            until if is_before(self.clock.now(), until) => GateState::Open,
            _ => GateState::Shut,
        }
    }

    /// Subscribes to changes of the state. An expiry is detected only when an actor is polled or [`Gate::note`] is
    /// called, so call that periodically on an idle peer.
    pub fn watch(&self) -> watch::Receiver<GateState> {
        self.seen.subscribe()
    }

    /// Publishes the current state to the subscribers.
    pub fn note(&self) {
        self.seen.send_if_modified(|seen| {
            // Read under the watch's lock, so that two that note at once cannot swap their order.
            let now = self.state();
            std::mem::replace(seen, now) != now
        });
    }

    /// Whether whoever is polled at a moment that was read just now is to wait.
    #[inline]
    pub(crate) fn is_shut_at(&self, now: Mono) -> bool {
        !self.is_open_at(now) && !made(Mistake::GateIgnored)
    }

    /// [`Gate::wait_open`] for whoever was polled while it was shut: ready while a lease is held.
    pub(crate) fn poll_shut<'a>(
        &'a self,
        waiting: &mut Option<LeaseWait<'a>>,
        task: &mut Context<'_>,
    ) -> Poll<Result<(), Retired>> {
        loop {
            let opening = waiting.get_or_insert_with(|| Box::pin(self.wait_open()));
            let opened = ready!(opening.as_mut().poll(task));
            *waiting = None;
            // It may have lapsed again meanwhile.
            if opened.is_err() || self.is_open() {
                return Poll::Ready(opened);
            }
        }
    }

    /// Waits until the peer holds a lease. The lease may expire again before the caller acts, so check it again then.
    ///
    /// # Errors
    /// Returns [`Retired`] if the peer will never hold a lease again.
    pub async fn wait_open(&self) -> Result<(), Retired> {
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            // Listen before looking, or an extension between the two goes unheard.
            changed.as_mut().enable();
            match self.state() {
                GateState::Open => return Ok(()),
                GateState::Retired => return Err(Retired),
                GateState::Shut => self.note(),
            }
            changed.await;
        }
    }
}
