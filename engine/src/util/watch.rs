//! A channel that holds the latest value, with the interface of [`tokio::sync::watch`].
//!
//! Tokio's channel wakes its receivers in a random order that cannot be seeded, so a simulation would not repeat. This
//! one wakes them in the order in which they started to wait.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use tokio::sync::Notify;
use tokio::task::coop::cooperative;

#[derive(Debug)]
struct WatchedValue<T> {
    value: RwLock<T>,
    /// The number of changes. It increases only while `value` is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// Notified when the value changes, or the last sender is dropped.
    changed: Notify,
    /// Notified when the last receiver is dropped.
    abandoned: Notify,
}

impl<T> WatchedValue<T> {
    fn read(&self) -> Ref<'_, T> {
        Ref(self.value.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits until the version differs from `seen`, and returns it.
    async fn version_after(&self, seen: u64) -> Result<u64, SendersDropped> {
        loop {
            // Created before the checks, so that it receives a notification that comes in between.
            let changed = self.changed.notified();
            // Read before the version, so that the last sender's last change is not missed.
            let is_closed = self.senders.load(SeqCst) == 0;
            match self.version.load(SeqCst) {
                version if version != seen => return Ok(version),
                _ if is_closed => return Err(SendersDropped),
                _ => changed.await,
            }
        }
    }
}

/// The value will never change again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("all senders were dropped")]
pub struct SendersDropped;

/// A read lock on the value. Senders block while it is held.
#[derive(Debug)]
pub struct Ref<'a, T>(RwLockReadGuard<'a, T>);

impl<T> Deref for Ref<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

pub(crate) fn channel<T>(value: T) -> (WatchSender<T>, WatchReceiver<T>) {
    let sender = WatchSender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

/// Changes the value.
#[derive(Debug)]
pub struct WatchSender<T>(Arc<WatchedValue<T>>);

impl<T> WatchSender<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(WatchedValue {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            changed: Notify::new(),
            abandoned: Notify::new(),
        }))
    }

    pub(crate) fn borrow(&self) -> Ref<'_, T> {
        self.0.read()
    }

    /// Returns a receiver that has seen the current value.
    pub(crate) fn subscribe(&self) -> WatchReceiver<T> {
        self.0.receivers.fetch_add(1, SeqCst);
        WatchReceiver { shared: self.0.clone(), seen: self.0.version.load(SeqCst) }
    }

    /// Runs `modify`, and notifies the receivers if it returns true.
    pub(crate) fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, SeqCst);
        drop(value);
        self.0.changed.notify_waiters();
        true
    }

    pub(crate) fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Replaces the value, and returns the previous one.
    pub(crate) fn send_replace(&self, mut value: T) -> T {
        self.send_modify(|old| std::mem::swap(old, &mut value));
        value
    }

    pub(crate) fn receiver_count(&self) -> usize {
        self.0.receivers.load(SeqCst)
    }

    /// Whether there is no receiver.
    pub(crate) fn is_closed(&self) -> bool {
        self.receiver_count() == 0
    }

    /// Waits until there is no receiver.
    pub(crate) async fn closed(&self) {
        loop {
            let abandoned = self.0.abandoned.notified();
            if self.is_closed() {
                return;
            }
            abandoned.await;
        }
    }
}

impl<T: Default> Default for WatchSender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Clone for WatchSender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, SeqCst);
        Self(self.0.clone())
    }
}

impl<T> Drop for WatchSender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

/// Reads the value, and waits for changes. Its waits are cancel safe, and count against the task's cooperative budget.
#[derive(Debug)]
pub struct WatchReceiver<T> {
    shared: Arc<WatchedValue<T>>,
    /// The version that this receiver has seen last.
    seen: u64,
}

impl<T> WatchReceiver<T> {
    pub(crate) fn borrow(&self) -> Ref<'_, T> {
        self.shared.read()
    }

    /// Returns the value, and marks it as seen.
    pub(crate) fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let value = self.shared.read();
        self.seen = self.shared.version.load(SeqCst);
        value
    }

    /// Waits for a value that this receiver has not seen, and marks it as seen.
    pub(crate) async fn changed(&mut self) -> Result<(), SendersDropped> {
        self.seen = cooperative(self.shared.version_after(self.seen)).await?;
        Ok(())
    }

    /// Waits until the value meets a condition, which it may do already.
    pub(crate) async fn wait_for(
        &mut self,
        mut is_met: impl FnMut(&T) -> bool,
    ) -> Result<Ref<'_, T>, SendersDropped> {
        let (shared, seen) = (&*self.shared, &mut self.seen);
        cooperative(async move {
            loop {
                {
                    let value = shared.read();
                    *seen = shared.version.load(SeqCst);
                    if is_met(&value) {
                        return Ok(value);
                    }
                }
                shared.version_after(*seen).await?;
            }
        })
        .await
    }
}

impl<T> Clone for WatchReceiver<T> {
    fn clone(&self) -> Self {
        self.shared.receivers.fetch_add(1, SeqCst);
        Self { shared: self.shared.clone(), seen: self.seen }
    }
}

impl<T> Drop for WatchReceiver<T> {
    fn drop(&mut self) {
        if self.shared.receivers.fetch_sub(1, SeqCst) == 1 {
            self.shared.abandoned.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn receivers_are_woken_in_the_order_in_which_they_started_to_wait() {
        let (sender, woken) = (WatchSender::new(false), WatchSender::new(vec![]));
        for number in 0..20 {
            let (mut receiver, woken) = (sender.subscribe(), woken.clone());
            tokio::spawn(async move {
                receiver.changed().await.unwrap();
                woken.send_modify(|order| order.push(number));
            });
        }
        tokio::task::yield_now().await;
        sender.send_replace(true);
        sender.closed().await;
        assert_eq!(*woken.borrow(), Vec::from_iter(0..20));
    }

    #[tokio::test]
    async fn the_last_change_is_seen_after_the_sender_is_dropped() {
        let (sender, mut receiver) = channel(0);
        assert!(!sender.send_if_modified(|_| false));
        assert_eq!(receiver.changed().now_or_never(), None);
        sender.send_replace(1);
        drop(sender);
        assert_eq!(receiver.changed().await, Ok(()));
        assert_eq!(receiver.changed().await, Err(SendersDropped));
        assert!(receiver.wait_for(|value| *value == 1).await.is_ok());
        assert!(receiver.wait_for(|value| *value == 2).await.is_err());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_change_is_missed_between_threads() {
        let turn = WatchSender::new(0_u32);
        let play = |first: u32| {
            let (turn, mut seen) = (turn.clone(), turn.subscribe());
            tokio::spawn(async move {
                for own in (first..20_000).step_by(2) {
                    drop(seen.wait_for(|turn| *turn == own).await.unwrap());
                    turn.send_replace(own + 1);
                }
            })
        };
        let both = futures_util::future::try_join(play(0), play(1));
        tokio::time::timeout(std::time::Duration::from_secs(60), both).await.unwrap().unwrap();
    }
}
