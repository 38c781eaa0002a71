//! The circumstances in which a scope's stages start. They show whether a stage may have another branch's number.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

use crate::clock::millis;
use crate::job::scheduler::{NameUses, StartContext, StreamItem};

/// An event that follows another one this closely is assumed to be its direct consequence.
pub(super) const CONTINUATION: Duration = Duration::from_millis(10);
/// How long a stage waits for another branch to use a name that is used again later. The branch may be periodic, and
/// hours behind after a restart.
pub(super) const REUSED_WAIT: Duration = Duration::from_secs(30);

/// One attempt to use a name.
#[derive(Debug, Clone)]
pub(super) struct NameStart {
    pub(super) count: u64,
    pub(super) site: u64,
    pub(super) at: Instant,
    /// When the name's previous stage ended, or else when the scope's first one started.
    pub(super) free_since: Instant,
    /// When the program last received a result before.
    delivered_at: Instant,
    /// The number of results that it had received.
    deliveries: u64,
    pub(super) item: Option<StreamItem>,
    /// The key of the stage or loop whose end it directly follows.
    pub(super) predecessor: Option<String>,
    /// Whether it directly follows the end of a stage that ended after the overtaken uses in other processes.
    pub(super) follows_later_stage: bool,
    pub(super) overtaken: Option<OvertakenUses>,
}

/// A stage has returned before these uses of a name, although they preceded its end in another process.
#[derive(Debug, Clone, Copy)]
pub(super) struct OvertakenUses {
    pub(super) count: u64,
    pub(super) at: Instant,
}

impl NameStart {
    /// It is never empty, because an empty one means that no other stage was in progress.
    pub(super) fn context(&self) -> StartContext {
        StartContext {
            idle_ms: millis(self.at - self.free_since).max(1),
            item: self.item.clone(),
            predecessor: self.predecessor.clone(),
        }
    }

    /// Whether one piece of code may have made both starts, as in a `join!` of two maps.
    pub(super) fn is_together_with(&self, later: &Self) -> bool {
        self.deliveries == later.deliveries && later.at - self.at < CONTINUATION
    }
}

#[derive(Default)]
struct NameHistory {
    latest: Option<Box<NameStart>>,
    ended_at: Option<Instant>,
    overtaken: Option<OvertakenUses>,
}

/// A result that the program has received, and that no start has followed yet.
struct PendingDelivery {
    awaited_since: Instant,
    item: Option<StreamItem>,
    ended_stage: Option<String>,
    /// Whether it comes from a stage that started only after all concurrent branches had ended or paused.
    is_after_branches: bool,
}

pub(super) struct StartHistory {
    /// The first start. The time before it includes joining the job, which differs between processes.
    began: Option<Instant>,
    names: BTreeMap<String, NameHistory>,
    delivered_at: Instant,
    deliveries: u64,
    pending: Option<PendingDelivery>,
}

impl Default for StartHistory {
    fn default() -> Self {
        let now = Instant::now();
        Self { began: None, names: BTreeMap::new(), delivered_at: now, deliveries: 0, pending: None }
    }
}

impl StartHistory {
    pub(super) fn deliver_item(&mut self, item: StreamItem, awaited_since: Instant, now: Instant) {
        self.deliver(
            PendingDelivery { awaited_since, item: Some(item), ended_stage: None, is_after_branches: false },
            now,
        );
    }

    /// The stage or loop with this start returns. It `was_alone` if it started beside no other where it was opened.
    pub(super) fn deliver_end(&mut self, key: &str, start: &NameStart, was_alone: bool, now: Instant) {
        let is_after_branches = was_alone && start.overtaken.is_none();
        self.deliver(
            PendingDelivery {
                awaited_since: start.at,
                item: None,
                ended_stage: Some(key.to_owned()),
                is_after_branches,
            },
            now,
        );
    }

    fn deliver(&mut self, delivery: PendingDelivery, now: Instant) {
        self.pending = Some(delivery);
        self.delivered_at = now;
        self.deliveries += 1;
    }

    /// The program has finished with the last item of this stage.
    pub(super) fn pass_item(&mut self, stage: &str) {
        self.pending.take_if(|pending| pending.item.as_ref().is_some_and(|item| item.stage == stage));
    }

    /// Whether another branch has used this name while the caller waited, in an order that a replay cannot restore.
    pub(super) fn is_shared_by_timing(&self, name: &str, now: Instant) -> bool {
        let (Some(pending), Some(other)) = (&self.pending, self.latest(name)) else { return false };
        let is_unordered = pending.item.is_some() || other.at - other.delivered_at > REUSED_WAIT;
        is_unordered && other.at > pending.awaited_since && now - self.delivered_at < CONTINUATION
    }

    pub(super) fn start(&mut self, name: &str, count: u64, site: u64, now: Instant) -> NameStart {
        let history = self.names.entry(name.to_owned()).or_default();
        let has_just_overtaken = history.overtaken.is_some_and(|overtaken| overtaken.at == self.delivered_at);
        let is_later =
            self.pending.as_ref().is_some_and(|pending| pending.is_after_branches || has_just_overtaken);
        let is_direct = now - self.delivered_at < CONTINUATION;
        let (item, ended_stage) =
            self.pending.take().map(|pending| (pending.item, pending.ended_stage)).unwrap_or_default();
        let start = NameStart {
            count,
            site,
            at: now,
            free_since: history.ended_at.unwrap_or(*self.began.get_or_insert(now)),
            delivered_at: self.delivered_at,
            deliveries: self.deliveries,
            follows_later_stage: is_later && is_direct,
            item,
            predecessor: ended_stage.filter(|_| is_direct),
            overtaken: history.overtaken.filter(|overtaken| count <= overtaken.count),
        };
        history.latest = Some(Box::new(start.clone()));
        start
    }

    pub(super) fn end(&mut self, name: &str, now: Instant) {
        if let Some(history) = self.names.get_mut(name) {
            history.ended_at = Some(now);
        }
    }

    pub(super) fn latest(&self, name: &str) -> Option<&NameStart> {
        self.names.get(name)?.latest.as_deref()
    }

    pub(super) fn overtake(&mut self, uses: NameUses, now: Instant) {
        for (name, count) in uses {
            let count = count.max(self.overtaken_count(&name));
            self.names.entry(name).or_default().overtaken = Some(OvertakenUses { count, at: now });
        }
    }

    pub(super) fn overtaken_count(&self, name: &str) -> u64 {
        self.names.get(name).and_then(|history| history.overtaken).map_or(0, |overtaken| overtaken.count)
    }
}
