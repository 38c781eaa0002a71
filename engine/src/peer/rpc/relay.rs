//! Which peers are reached through a third one for now, because the link to them is cut.
//!
//! Without this memory every request on a cut link would first wait for its deadline, longer than
//! consensus waits for a heartbeat; and the log would not reach a peer whose lease depends on it.

use std::fmt::Display;
use std::sync::Mutex;
use tokio::sync::Notify;

use crate::clock::Mono;
use crate::id::NodeId;
use crate::limits::MAX_MEMBERS;
use crate::util::collections::VecMap;
use crate::util::lock::lock;

#[derive(Debug, Default)]
pub(crate) struct Relays {
    /// When a request last went around.
    used: Mutex<VecMap<NodeId, Mono>>,
    found: Notify,
}

impl Relays {
    /// The direct way to a peer fails, and the way around works.
    pub(crate) fn note(&self, node: &NodeId, now: Mono, why: impl Display) {
        let mut used = lock(&self.used);
        if let Some(at) = used.get_mut(node) {
            *at = now;
        } else if used.len() < MAX_MEMBERS {
            crate::info!(%node, %why, "relaying through other peers for now");
            used.insert(node.clone(), now);
            self.found.notify_waiters();
        }
    }

    /// The direct way works.
    pub(crate) fn works(&self, node: &NodeId) {
        lock(&self.used).remove(node);
    }

    /// No way has worked for a request that began at this time. A later one may have found a way.
    pub(crate) fn end_if_unused(&self, node: &NodeId, since: Mono) {
        lock(&self.used).retain(|other, at| other != node || *at > since);
    }

    pub(crate) fn has(&self, node: &NodeId) -> bool {
        lock(&self.used).contains_key(node)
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
    fn a_detour_outlasts_the_failure_of_an_older_request() {
        let (relays, node) = (Relays::default(), NodeId::new("a").unwrap());
        relays.note(&node, Mono(5), "test");
        relays.end_if_unused(&node, Mono(4));
        assert!(relays.has(&node));
        relays.end_if_unused(&node, Mono(5));
        assert!(!relays.has(&node));
    }
}
