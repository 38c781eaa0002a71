//! The waits of this process that have no time limit. One that lasts long enough is reported as a [`Blocker`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::clock::{Clock, Mono, millis};
use crate::id::NodeId;
use crate::lock::lock;
use crate::report::{Blocker, BlockerKind};

/// An ordinary election or failover is shorter than this.
const BLOCKED_AFTER: Duration = Duration::from_secs(10);

/// Why a wait continues. The fields are those of [`Blocker`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WaitCause {
    kind: BlockerKind,
    awaited: String,
    advice: String,
}

impl WaitCause {
    pub(crate) fn new(kind: BlockerKind, awaited: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { kind, awaited: awaited.into(), advice: advice.into() }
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
        let now = self.clock.now();
        let active = lock(&self.active);
        let mut overdue =
            Vec::from_iter(active.values().filter(|wait| now.since(wait.since) >= BLOCKED_AFTER));
        overdue.sort_by_key(|wait| (wait.cause.kind, wait.since));
        overdue.dedup_by_key(|wait| wait.cause.kind);
        let describe = |wait: &ActiveWait| Blocker {
            kind: wait.cause.kind,
            node: node.clone(),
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
    /// Starts the wait, or changes its cause and keeps its start time. `None` ends it.
    pub(crate) fn set(&self, cause: impl Into<Option<WaitCause>>) {
        let mut active = lock(&self.registry.active);
        let previous = active.remove(&self.id);
        if let Some(cause) = cause.into() {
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
