//! Requests whose replies may be deferred for a long time.
//!
//! Such a request may wait for a later one on the same connection, so it must not occupy the slot that the later one
//! needs. Both ends count deferred requests separately. The frames are the same as for other requests.

use std::fmt::Debug;
use std::sync::Mutex;
use std::time::Duration;

use hashbrown::HashMap;
use tokio::time::Instant;

use crate::util::lock::lock;

/// How often expired requests are answered. It is also their grace period, so that the caller times out first.
pub(super) const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// A value that the transport keeps for a deferred request and then drops, such as a permit.
pub(crate) type RequestGuard = Box<dyn Debug + Send + Sync>;

/// The deferred requests of one accepted lane that have not been answered.
#[derive(Default)]
pub(super) struct DeferredRequests(Mutex<DeferredTable>);

#[derive(Default)]
struct DeferredTable {
    /// The callers' deadlines, by request number.
    waiting: HashMap<u64, (Instant, RequestGuard)>,
    /// Whether a task is calling [`DeferredRequests::expired`].
    has_expiry_task: bool,
}

impl DeferredRequests {
    /// Adds a request, and returns whether an expiry task must be started. Returns `None` if the number is in use.
    pub(super) fn insert(&self, id: u64, until: Instant, guard: RequestGuard) -> Option<bool> {
        let mut table = lock(&self.0);
        if table.waiting.contains_key(&id) {
            return None;
        }
        table.waiting.insert(id, (until, guard));
        Some(!std::mem::replace(&mut table.has_expiry_task, true))
    }

    /// Claims the right to answer a request. Returns false if it has been answered, or its lane has closed.
    pub(super) fn claim(&self, id: u64) -> bool {
        let removed = lock(&self.0).waiting.remove(&id);
        removed.is_some()
    }

    /// The requests whose callers have timed out. Returns `None` if no request is left, and the expiry task must exit.
    pub(super) fn expired(&self, now: Instant) -> Option<Vec<u64>> {
        let mut table = lock(&self.0);
        if table.waiting.is_empty() {
            *table = DeferredTable::default();
            return None;
        }
        let expired = table.waiting.iter().filter(|(_, (until, _))| *until + EXPIRY_INTERVAL <= now);
        let mut ids: Vec<u64> = expired.map(|(id, _)| *id).collect();
        // Sorted, so that simulations are repeatable.
        ids.sort_unstable();
        Some(ids)
    }

    /// Drops all requests and their guards.
    pub(super) fn clear(&self) {
        let waiting = std::mem::take(&mut lock(&self.0).waiting);
        // A guard may wake a task, so the order must not depend on the hash map.
        let mut waiting = Vec::from_iter(waiting);
        waiting.sort_unstable_by_key(|(id, _)| *id);
    }
}
