//! One execution of a task: what the user's function and the runner share.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

use crate::clock::Mono;
use crate::job::references::ReferenceList;
use crate::job::scheduler::messages::{Assignment, ValueRef};
use crate::job::tasks::added_inputs::AddedInputs;
use crate::job::tasks::fraction::FractionTrend;
use crate::job::tasks::grace::SaveActivity;
use crate::job::tasks::input_values::InputValues;
use crate::job::tasks::inputs::AnyInputs;
use crate::job::tasks::resources::ResourceLease;
use crate::job::tasks::runner::AttemptId;
use crate::job::tasks::saves::ProgressValue;
use crate::peer::Peer;
use crate::peer::job_host::CallScope;
use crate::util::lock::lock;

/// The runner checks its attempts several times a second, so a longer gap is a pause of the process.
const MAX_CHECK_GAP: Duration = Duration::from_secs(1);
/// Further pauses count towards an attempt's timeout, because the task itself may be blocking the runtime.
const MAX_DISCOUNTED_PAUSES: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cancellation {
    /// The task is finished or assigned elsewhere.
    Revoked,
    TimedOut,
    /// This process is leaving the stage or the job.
    Closing,
    /// The effects of its calls may have been rolled back.
    CallsLost,
}

pub(super) struct TaskAttempt {
    pub(super) peer: Peer,
    pub(super) assignment: Assignment,
    /// The reply of the scheduler that made the assignment.
    pub(super) grant: u64,
    /// What the keys of this attempt's stored values start with, apart from the task's number.
    pub(super) key_prefix: Arc<str>,
    pub(super) started: Mono,
    /// For how long this process had been paused in total at that time.
    pub(super) stalled_before: Duration,
    pub(super) cores: u16,
    /// The stage's inputs, if this task fetches the values of its handles when it reads them.
    pub(super) blocking_inputs: Option<Arc<dyn AnyInputs>>,
    pub(super) save_interval: Option<Duration>,
    pub(super) slots: Arc<BTreeMap<String, Vec<u16>>>,
    /// Keeps those units reserved after the attempt was abandoned, for as long as its function runs.
    pub(super) abandoned_lease: OnceLock<ResourceLease>,
    pub(super) cancelled: OnceLock<(Cancellation, Mono)>,
    pub(super) on_cancel: Notify,
    /// Whether the function has learned of the cancellation. Whatever it then returns may be incomplete.
    pub(super) has_seen_cancellation: AtomicBool,
    /// The plain calls whose effects must be durable before its progress or result is.
    pub(super) calls: Arc<CallScope>,
    /// Has a permit once the attempt's error no longer waits for those calls.
    pub(super) on_calls_overdue: Notify,
    pub(super) data: Mutex<AttemptData>,
}

#[derive(Default)]
pub(super) struct AttemptData {
    /// The newest progress, restored or saved.
    pub(super) progress: Option<Bytes>,
    pub(super) value: ProgressValue,
    /// Whether that has yet to be sent, and when it was saved.
    pub(super) unsent: Option<Mono>,
    /// Replaces `unsent` if the progress may only be the restored one in another order.
    pub(super) reordered: Option<Mono>,
    /// When the newest progress that was sent had been saved.
    pub(super) sent: Option<Mono>,
    /// When the task first read its progress.
    pub(super) restored_at: Option<Mono>,
    /// The total time spent encoding progress, without outliers.
    pub(super) encoding: Duration,
    /// How long the last save took to encode.
    pub(super) last_encoding: Duration,
    /// The number of saves that are being encoded.
    pub(super) encoders: u32,
    /// Whether the last save was skipped, so that `progress` is older than what the task has offered.
    pub(super) has_skipped: bool,
    /// Until when no progress is sent. Infinite while large progress is being stored.
    pub(super) next_send: Mono,
    pub(super) fraction: Option<FractionTrend>,
    pub(super) inputs: InputValues,
    /// The number of waits for values or for the progress, and when the first of them began.
    waits: u32,
    waiting_since: Mono,
    /// When the timeout starts to count, if fetching or a pause has postponed that.
    pub(super) timed_from: Mono,
    pub(super) discounted_pauses: u32,
    /// The values that the task has stored, one after the other.
    pub(super) stored: Vec<u8>,
    /// What the task's writers have written so far.
    pub(super) written: Vec<ValueRef>,
    /// The handles within the stored values.
    pub(super) references: ReferenceList,
    pub(super) spawned: AddedInputs,
    /// Progress that is newer than `progress`, and that only this attempt can restore.
    pub(super) local_progress: Option<Bytes>,
}

pub(super) struct TimeoutPause<'a>(&'a TaskAttempt);

impl Drop for TimeoutPause<'_> {
    fn drop(&mut self) {
        let (now, mut data) = (self.0.now(), lock(&self.0.data));
        // An attempt that has ended has been reset.
        data.waits = data.waits.saturating_sub(1);
        if data.waits == 0 {
            data.timed_from = now.min(self.0.started.max(data.timed_from) + now.since(data.waiting_since));
        }
    }
}

impl AttemptData {
    pub(super) fn has_unsent_progress(&self) -> bool {
        self.unsent.or(self.reordered).is_some()
    }
}

impl TaskAttempt {
    pub(super) fn task(&self) -> u32 {
        self.assignment.task
    }

    pub(super) fn id(&self) -> AttemptId {
        AttemptId { task: self.task(), grant: self.grant }
    }

    pub(super) fn now(&self) -> Mono {
        self.peer.job_host().now()
    }

    /// The key for one of this attempt's values. No other attempt has the same. `orphans` parses it.
    pub(super) fn key(&self, what: &str) -> String {
        format!("{}-{}-{}-{what}", self.key_prefix, self.grant, self.task())
    }

    /// When the attempt times out. Waiting for its data does not count.
    pub(super) fn expiry(&self, timeout: Duration) -> Option<Mono> {
        let data = lock(&self.data);
        (data.waits == 0).then(|| self.started.max(data.timed_from) + timeout)
    }

    /// Stops the clock of the timeout until the returned value is dropped.
    pub(super) fn pause_timeout(&self) -> TimeoutPause<'_> {
        let mut data = lock(&self.data);
        if data.waits == 0 {
            data.waiting_since = self.now();
        }
        data.waits += 1;
        TimeoutPause(self)
    }

    /// Whether one of these handles has a value that exists only if this attempt succeeds.
    pub(super) fn has_stored_any(&self, handles: &[ValueRef]) -> bool {
        handles.iter().any(|handle| handle.key.starts_with(&self.key("stored")))
    }

    /// Postpones the timeout for a wait that the library causes.
    #[cfg(feature = "job")]
    pub(super) fn discount(&self, wait: Duration) {
        let mut data = lock(&self.data);
        data.timed_from = self.started.max(data.timed_from) + wait;
    }

    /// Postpones the timeout if the process was paused since the runner's last check.
    pub(super) fn discount_pause(&self, checked_at: Mono, now: Mono) {
        // The runner checks less often if it has only revoked attempts.
        if now.since(checked_at) > MAX_CHECK_GAP && self.cancellation().is_none() {
            let mut data = lock(&self.data);
            let start = self.started.max(data.timed_from);
            let pause = now.since(checked_at.max(start)).saturating_sub(MAX_CHECK_GAP);
            if !pause.is_zero() && data.discounted_pauses < MAX_DISCOUNTED_PAUSES {
                data.discounted_pauses += 1;
                data.timed_from = start + pause;
            }
        }
    }

    pub(super) fn cancel(&self, why: Cancellation, now: Mono) {
        if self.cancelled.set((why, now)).is_ok() {
            self.on_cancel.notify_one();
        }
    }

    pub(super) fn cancellation(&self) -> Option<Cancellation> {
        self.cancelled.get().map(|(why, _)| *why)
    }

    pub(super) fn save_activity(&self) -> SaveActivity {
        let data = lock(&self.data);
        match self.cancellation() {
            Some(Cancellation::Revoked | Cancellation::CallsLost) => SaveActivity::None,
            _ if data.encoders > 0 => SaveActivity::Encoding,
            _ if data.progress.is_some() => SaveActivity::Recurring,
            _ => SaveActivity::None,
        }
    }

    /// Whether the task has offered progress that a later attempt could use, and that has not been encoded.
    pub(super) fn has_unencoded_progress(&self) -> bool {
        match self.save_activity() {
            SaveActivity::None => false,
            SaveActivity::Recurring => lock(&self.data).has_skipped,
            SaveActivity::Encoding => true,
        }
    }

    /// [`TaskAttempt::cancellation`], for the user's function.
    pub(super) fn observe_cancellation(&self) -> Option<Cancellation> {
        self.cancellation().inspect(|_| self.has_seen_cancellation.store(true, Ordering::Release))
    }
}
