//! The waits of this process that have no time limit. One that lasts long enough is reported as a [`Blocker`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::canary::{self, Mistake};
use crate::clock::{Clock, Mono, millis};
use crate::id::NodeId;
use crate::report::{Blocker, BlockerKind};
use crate::util::lock::lock;
use crate::util::text::escape;

/// An ordinary election or failover is shorter than this.
pub(crate) const BLOCKED_AFTER: Duration = Duration::from_secs(10);
/// The advice for a call that may only be waiting for a long handler. `give-up-after` recognizes such a blocker by this
/// text, also in the heartbeats of other members.
pub(crate) const LONG_HANDLER_ADVICE: &str = "Resolve other blockers first. Otherwise a handler is slow or hangs: \
    check the log of the actor's host, which `standin actors` names, and restart it if it hangs.";
/// The limit of each text of a blocker. Blockers travel in heartbeats.
const MAX_TEXT_BYTES: usize = 480;

/// Makes a text safe to show and to send. It may contain actor keys and errors of the program.
pub(super) fn bounded(text: &str) -> String {
    let text = escape(text);
    if text.len() <= MAX_TEXT_BYTES {
        return text.into_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(MAX_TEXT_BYTES - '…'.len_utf8())])
}

/// Why a wait continues. The fields are those of [`Blocker`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WaitCause {
    kind: BlockerKind,
    awaited: String,
    advice: String,
}

impl WaitCause {
    pub(crate) fn new(kind: BlockerKind, awaited: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { kind, awaited: bounded(&awaited.into()), advice: bounded(&advice.into()) }
    }
}

struct ActiveWait {
    cause: WaitCause,
    since: Mono,
}

pub(crate) struct WaitRegistry {
    clock: Arc<dyn Clock>,
    next_id: AtomicU64,
    active: Mutex<BTreeMap<u64, ActiveWait>>,
}

impl WaitRegistry {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { clock, next_id: AtomicU64::new(0), active: Mutex::default() })
    }

    /// Returns a wait that has no cause yet.
    pub(crate) fn track(self: &Arc<Self>) -> TrackedWait {
        TrackedWait { registry: self.clone(), id: self.next_id.fetch_add(1, Ordering::Relaxed) }
    }

    /// The oldest wait of each kind, with causes before their symptoms.
    pub(crate) fn blockers(&self, node: &NodeId) -> Vec<Blocker> {
        if canary::made(Mistake::BlockerNeverReported) {
            return vec![];
        }
        let now = self.clock.now();
        let active = lock(&self.active);
        let mut overdue =
            Vec::from_iter(active.values().filter(|wait| now.since(wait.since) >= BLOCKED_AFTER));
        overdue.sort_by_key(|wait| (wait.cause.kind, wait.since));
        overdue.dedup_by_key(|wait| wait.cause.kind);
        let describe = |wait: &ActiveWait| Blocker {
            kind: wait.cause.kind,
            node: node.clone(),
            other_nodes: 0,
            awaited: wait.cause.awaited.clone(),
            waited_ms: millis(now.since(wait.since)),
            advice: wait.cause.advice.clone(),
        };
        overdue.into_iter().map(describe).collect()
    }
}

/// One place in the code that may wait. Dropping it ends the wait.
pub(crate) struct TrackedWait {
    registry: Arc<WaitRegistry>,
    id: u64,
}

impl TrackedWait {
    /// Like [`TrackedWait::set`], for a wait that started earlier.
    pub(crate) fn set_since(&self, cause: WaitCause, since: Mono) {
        lock(&self.registry.active).insert(self.id, ActiveWait { cause, since });
    }

    /// Starts the wait, or changes its cause and keeps its start time. `None` ends it.
    pub(crate) fn set(&self, cause: impl Into<Option<WaitCause>>) {
        let cause = cause.into();
        if cause.is_none() && canary::made(Mistake::BlockerNeverCleared) {
            return;
        }
        let mut active = lock(&self.registry.active);
        let previous = active.remove(&self.id);
        if let Some(cause) = cause {
            let since = previous.map_or_else(|| self.registry.clock.now(), |wait| wait.since);
            active.insert(self.id, ActiveWait { cause, since });
        }
    }
}

impl Drop for TrackedWait {
    fn drop(&mut self) {
        self.set(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::HandClock;

    #[test]
    fn a_wait_becomes_a_blocker_keeps_its_age_and_ends_with_its_owner() {
        let clock = Arc::new(HandClock::default());
        let (waits, node) = (WaitRegistry::new(clock.clone()), NodeId::new("w1").unwrap());
        let shown = || Vec::from_iter(waits.blockers(&node).iter().map(Blocker::to_string));
        let (call, disk) = (waits.track(), waits.track());
        call.set(WaitCause::new(BlockerKind::Call, "a call", "Wait."));
        clock.advance(BLOCKED_AFTER / 2);
        assert!(shown().is_empty());
        call.set(WaitCause::new(BlockerKind::Call, "a\nb", "Wait."));
        disk.set(WaitCause::new(BlockerKind::Disk, "space", "Free some."));
        clock.advance(BLOCKED_AFTER);
        assert_eq!(
            shown(),
            ["w1 has waited 10s for space. Free some.", r"w1 has waited 15s for a\nb. Wait."]
        );
        call.set(None);
        drop(disk);
        assert!(shown().is_empty());
    }

    #[test]
    fn a_long_text_is_truncated_once() {
        let text = bounded(&"漢\x1b".repeat(1000));
        assert!(text.len() <= MAX_TEXT_BYTES && text.ends_with('…') && !text.contains('\x1b'));
        assert_eq!(bounded(&text), text);
    }
}
