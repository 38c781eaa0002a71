//! Tells whoever watches an actor, or a session, when to look at the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use tokio::sync::mpsc;

use crate::limits::WATCHED_BEFORE_SWEEP;
use crate::util::lock::lock;

/// Who wants to be notified of which actor, or session.
pub(crate) struct ActorWatchers<K>(Mutex<Subscriptions<K>>);

struct Subscriptions<K> {
    of: BTreeMap<K, Vec<mpsc::Sender<()>>>,
    /// With so many it is looked for those that nobody listens to any more: whoever was told that one has ended
    /// leaves its subscription behind.
    swept_at: usize,
}

impl<K> Default for ActorWatchers<K> {
    fn default() -> Self {
        Self(Mutex::new(Subscriptions { of: BTreeMap::new(), swept_at: WATCHED_BEFORE_SWEEP }))
    }
}

impl<K: Ord + Clone> ActorWatchers<K> {
    /// Notifies from here on whenever the directory shows something else of it.
    pub(crate) fn listen(&self, which: &K) -> mpsc::Receiver<()> {
        let (subscriber, notified) = mpsc::channel(1);
        self.subscribe(which, subscriber);
        notified
    }

    pub(crate) fn subscribe(&self, which: &K, subscriber: mpsc::Sender<()>) {
        let mut subscribers = lock(&self.0);
        if subscribers.of.len() >= subscribers.swept_at {
            subscribers.of.retain(|_, of_it| is_heard(of_it));
            subscribers.swept_at = (subscribers.of.len() * 2).max(WATCHED_BEFORE_SWEEP);
        }
        let of_it = subscribers.of.entry(which.clone()).or_default();
        is_heard(of_it);
        of_it.push(subscriber);
    }

    /// Notifies the subscribers of some; those of all after a change of the members.
    pub(crate) fn notify(&self, some: &BTreeSet<K>, all: bool) {
        let subscribers = &mut lock(&self.0).of;
        if subscribers.is_empty() {
            return;
        }
        if all {
            subscribers.retain(|_, of_it| notify(of_it));
            return;
        }
        for which in some {
            if subscribers.get_mut(which).is_some_and(|of_it| !notify(of_it)) {
                subscribers.remove(which);
            }
        }
    }
}

/// Forgets those that nobody hears any more: whether any are left.
fn is_heard(subscribers: &mut Vec<mpsc::Sender<()>>) -> bool {
    subscribers.retain(|subscriber| !subscriber.is_closed());
    !subscribers.is_empty()
}

/// Whether anybody still hears these. One that is full has been notified already.
fn notify(subscribers: &mut Vec<mpsc::Sender<()>>) -> bool {
    subscribers
        .retain(|subscriber| !matches!(subscriber.try_send(()), Err(mpsc::error::TrySendError::Closed(()))));
    !subscribers.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_ended_is_forgotten_although_its_last_ring_was_heard() {
        let watchers = ActorWatchers::<u64>::default();
        let mut listens = watchers.listen(&0);
        for session in 1..100_000 {
            let mut notified = watchers.listen(&session);
            watchers.notify(&[session].into(), false);
            assert_eq!(notified.try_recv(), Ok(()));
        }
        let many = lock(&watchers.0).of.len();
        assert!(many <= WATCHED_BEFORE_SWEEP, "{many} are remembered");
        watchers.notify(&[0].into(), false);
        assert_eq!(listens.try_recv(), Ok(()), "who listens is not forgotten");
    }
}
