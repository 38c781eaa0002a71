//! Which peers are reached through a third one for now, because the link to them is cut.
//!
//! Without this memory every request on a cut link would first wait for its deadline, longer than
//! consensus waits for a heartbeat; and the log would not reach a peer whose lease depends on it.

use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::Notify;

use crate::clock::Mono;
use crate::id::NodeId;
use crate::limits::MAX_MEMBERS;
use crate::util::collections::VecMap;
use crate::util::lock::lock;

#[derive(Debug, Default)]
pub(crate) struct Relays {
    /// When the direct way was last tried.
    tried: Mutex<VecMap<NodeId, Mono>>,
    /// When the direct way last worked.
    worked: Mutex<VecMap<NodeId, Mono>>,
    found: Notify,
}

impl Relays {
    /// The direct way to a peer fails, and the way around works.
    pub(crate) fn note(&self, node: &NodeId, now: Mono, why: impl Display) {
        let mut tried = lock(&self.tried);
        if tried.contains_key(node) || tried.len() >= MAX_MEMBERS {
            return;
        }
        crate::info!(%node, %why, "relaying through other peers for now");
        tried.insert(node.clone(), now);
        self.found.notify_waiters();
    }

    /// A peer reaches this one through others. Then this one should not wait for the direct way
    /// either, unless it has just worked: else two peers could keep each other on a detour for ever.
    pub(crate) fn heard_around(&self, node: &NodeId, now: Mono, just: Duration) {
        let worked = lock(&self.worked).get(node).copied();
        if worked.is_none_or(|worked| now.since(worked) >= just) {
            self.note(node, now, "the peer is relaying its messages through other peers");
        }
    }

    /// The direct way works.
    pub(crate) fn works(&self, node: &NodeId, now: Mono) {
        let mut worked = lock(&self.worked);
        if let Some(worked) = worked.get_mut(node) {
            *worked = now;
        } else if worked.len() < MAX_MEMBERS {
            worked.insert(node.clone(), now);
        }
        drop(worked);
        self.end(node);
    }

    /// The direct way works again, or no way does.
    pub(crate) fn end(&self, node: &NodeId) {
        lock(&self.tried).remove(node);
    }

    pub(crate) fn has(&self, node: &NodeId) -> bool {
        lock(&self.tried).contains_key(node)
    }

    /// Whether a request should go around first. One in every `pause` is to try the direct way instead.
    pub(crate) fn goes_around(&self, node: &NodeId, now: Mono, pause: Duration) -> bool {
        match lock(&self.tried).get_mut(node) {
            Some(tried) if now.since(*tried) < pause => true,
            Some(tried) => {
                *tried = now;
                false
            }
            None => false,
        }
    }

    /// Completes once a peer is reached around a cut link.
    pub(crate) async fn until_found(&self, node: &NodeId) {
        loop {
            let mut found = std::pin::pin!(self.found.notified());
            // Listen before looking, or what is noted between the two goes unheard.
            found.as_mut().enable();
            if self.has(node) {
                return;
            }
            found.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detour_is_used_until_the_direct_way_works_which_is_tried_now_and_then() {
        let (relays, node) = (Relays::default(), NodeId::new("a").unwrap());
        let (start, pause) = (Mono(0), Duration::from_secs(1));
        assert!(!relays.goes_around(&node, start, pause));
        relays.note(&node, start, "test");
        assert!(relays.goes_around(&node, start, pause));
        let later = start + pause;
        assert!(!relays.goes_around(&node, later, pause), "time to try the direct way");
        assert!(relays.goes_around(&node, later, pause), "others need not wait for that");
        relays.note(&node, later + pause, "test");
        assert!(!relays.goes_around(&node, later + pause, pause), "a note does not put the trial off");
        relays.end(&node);
        assert!(!relays.has(&node));
    }

    #[test]
    fn who_is_heard_around_is_reached_around_unless_the_direct_way_has_just_worked() {
        let (relays, node) = (Relays::default(), NodeId::new("a").unwrap());
        let (start, just) = (Mono(0), Duration::from_millis(300));
        relays.heard_around(&node, start, just);
        assert!(relays.has(&node), "nothing is known of the direct way");
        relays.works(&node, start);
        assert!(!relays.has(&node));
        relays.heard_around(&node, start + just / 2, just);
        assert!(!relays.has(&node), "the other has yet to try the direct way again");
        relays.heard_around(&node, start + just, just);
        assert!(relays.has(&node));
    }
}
