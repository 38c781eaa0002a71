//! Estimates how many short tasks to queue, so that lanes do not wait for the scheduler between them.

use std::time::Duration;

/// Short tasks are queued for this much time ahead, or for four round trips to the scheduler if that is longer.
const QUEUE_TIME: Duration = Duration::from_millis(100);
/// A longer round trip is an outage, which says nothing about the usual one.
const LONGEST_ROUND_TRIP: Duration = Duration::from_millis(250);
const MAX_QUEUE: u32 = 1024;
/// The factor by which the queue may exceed the last batch.
const MAX_GROWTH: u32 = 8;
/// The length of the queue from the start, if the same code had short tasks in its last stage.
const INITIAL_QUEUE: u32 = 16;

#[derive(Default)]
pub(super) struct TaskPrefetch {
    /// The desired length of the queue.
    pub(super) length: u32,
    round_trip: Duration,
    /// The attempts that have ended since the last report, and their total duration.
    batch_size: u32,
    batch_time: Duration,
}

impl TaskPrefetch {
    pub(super) fn new(had_short_tasks: bool) -> Self {
        Self { length: if had_short_tasks { INITIAL_QUEUE } else { 0 }, ..Self::default() }
    }

    pub(super) fn queue_time(&self) -> Duration {
        QUEUE_TIME.max(self.round_trip * 4)
    }

    pub(super) fn note_round_trip(&mut self, took: Duration) {
        self.round_trip = took.min(LONGEST_ROUND_TRIP);
    }

    /// A failure counts as a long task: a broken machine must not fail a whole queue.
    pub(super) fn note_attempt(&mut self, took: Duration, is_success: bool) {
        self.batch_size += 1;
        self.batch_time = if is_success { self.batch_time.saturating_add(took) } else { Duration::MAX };
    }

    pub(super) fn start_batch(&mut self) {
        self.batch_size = 0;
        self.batch_time = Duration::ZERO;
    }

    pub(super) fn reset(&mut self) {
        self.length = 0;
        self.start_batch();
    }

    /// Adapts the length to the current batch, unless that is empty. Returns whether its tasks were short.
    pub(super) fn adapt(&mut self, concurrency: usize) -> Option<bool> {
        (self.batch_size > 0).then(|| {
            let work = self.queue_time().as_secs_f64() * concurrency as f64;
            let fitting = work * f64::from(self.batch_size) / self.batch_time.as_secs_f64().max(1e-9);
            let most = self.batch_size.saturating_mul(MAX_GROWTH).max(self.length).min(MAX_QUEUE);
            self.length = (fitting as u32).min(most);
            fitting >= INITIAL_QUEUE.into()
        })
    }
}
