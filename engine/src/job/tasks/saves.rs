//! Decides when the progress of a stage's running tasks is stored, and stores it.
//!
//! Small progress travels in the report to the scheduler. Larger progress is one value per attempt, whose versions
//! share their chunks. A process stores the progress of all its tasks together, so that they share a log entry.
//!
//! An attempt that resumes a task first *seals* the old value, so that a process that was only paused cannot replace
//! the version that the attempt reads.

use bytes::Bytes;
use futures_util::FutureExt;
use serde_bytes::ByteBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::clock::Mono;
use crate::job::retry::retrying;
use crate::job::scheduler::messages::Payload;
use crate::job::tasks::attempt::{AttemptData, Cancellation, TaskAttempt};
use crate::job::tasks::publish::AttemptUpdates;
use crate::job::tasks::runner::AttemptUpdate;
use crate::job::{JobError, values};
use crate::limits::{CHUNKED_BYTES, GATHER_ROUTINE_SAVES};
use crate::peer::job_host::{ValueWrite, VersionWriter};
use crate::util::lock::lock;

/// Progress of up to this many bytes stays in the scheduler's state.
const INLINE_BYTES: usize = 1 << 10;
/// Every checkpoint of the scheduler repeats that progress, so the running tasks of a stage share this many bytes.
const STAGE_INLINE_BYTES: usize = 16 << 10;
/// Progress of up to this many bytes is always inline, because a reference would not be smaller. It is the limit for
/// an attempt that has failed, whose task may stay in that state for the rest of the job.
const MIN_INLINE_BYTES: usize = 128;
/// The minimum interval between saves.
const INTERVAL: Duration = Duration::from_millis(500);
/// Every member receives every log entry, so the interval between saves grows with their number, up to this.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(15);
const MAX_INTERVAL: Duration = Duration::from_millis(1500);
/// The interval is at least this multiple of the time that a save typically takes.
const INTERVAL_FACTOR: u32 = 4;
/// The bytes per second that one task may send, for all copies together.
const BUDGET_BYTES_PER_SECOND: u64 = 64 << 10;
/// That budget delays a save by at most this share of the attempt's age, and by at most this time.
const BUDGET_AGE_SHARE: u32 = 10;
const MAX_BUDGET_INTERVAL: Duration = Duration::from_mins(5);
/// A save this soon after a restore may only repeat the restored progress.
const REPETITION_WINDOW: Duration = Duration::from_secs(60);

/// Progress that has been taken from an attempt in order to store it.
pub(super) struct TakenProgress {
    bytes: Bytes,
    saved_at: Mono,
    is_inline: bool,
}

/// The value in which an attempt keeps its progress, and how long its saves take.
#[derive(Default)]
pub(super) struct ProgressValue {
    writer: Option<Arc<VersionWriter>>,
    /// The number of earlier values, which the log has stopped accepting.
    replaced: u32,
    next_version: u64,
    writes: TypicalDuration,
    confirmations: TypicalDuration,
}

/// The shorter of the last two durations. A single slow save may only have met a fault, and must not suspend saving.
#[derive(Default)]
struct TypicalDuration {
    last: Duration,
}

impl TypicalDuration {
    fn after(&mut self, took: Duration) -> Duration {
        took.min(std::mem::replace(&mut self.last, took))
    }
}

/// When a stage's tasks in this process next store progress. Each [`SizeClass`] has a separate time, so that large
/// progress does not delay small progress.
#[derive(Default)]
pub(super) struct SaveSchedule(Mutex<[Mono; 3]>);

enum SizeClass {
    Inline,
    Whole,
    Chunked,
}

impl SizeClass {
    fn of_value(bytes: usize) -> Self {
        if bytes >= CHUNKED_BYTES { Self::Chunked } else { Self::Whole }
    }
}

/// Records a save. It is stored only if it shows that its task has advanced, because that excuses earlier crashes.
///
/// A restored hash table encodes in another order, so a first save that only reorders the bytes waits for the end of
/// its attempt. If it was progress after all, a crash repeats at most the [`REPETITION_WINDOW`].
pub(super) fn record(data: &mut AttemptData, bytes: Bytes, now: Mono) {
    let has_new_inputs = data.spawned.mark_saved();
    let is_first = data.unsent.or(data.sent).is_none()
        && data.restored_at.is_some_and(|at| now.since(at) < REPETITION_WINDOW);
    match data.progress.as_ref().filter(|old| !has_new_inputs && old.len() == bytes.len()) {
        Some(old) if *old == bytes => return,
        Some(old) if is_first && byte_counts(old) == byte_counts(&bytes) => data.reordered = Some(now),
        _ => (data.unsent, data.reordered) = (Some(now), None),
    }
    data.progress = Some(bytes);
}

fn byte_counts(bytes: &[u8]) -> [u32; 256] {
    let mut counts = [0; 256];
    bytes.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
    counts
}

/// The size of the newest progress in its stored form.
fn stored_bytes(data: &AttemptData) -> usize {
    data.progress.as_ref().map_or(0, Bytes::len) + data.spawned.attached_bytes()
}

/// Progress that has once been a value stays one. The scheduler would otherwise delete the value.
fn is_inline(data: &AttemptData, limit: usize) -> bool {
    data.value.writer.is_none() && stored_bytes(data) <= limit
}

/// No more is taken until [`store`] has finished.
fn take(attempt: &TaskAttempt, data: &mut AttemptData, inline_limit: usize) -> Option<TakenProgress> {
    // An earlier release cannot restore added inputs, so a later attempt must resume from before them.
    let is_too_new = data.spawned.attached_bytes() > 0 && !attempt.peer.job_host().keeps_values_on_disk();
    if is_too_new {
        return None;
    }
    let (progress, saved_at) = (data.progress.clone()?, data.unsent.take()?);
    let bytes = data.spawned.attach_to(progress);
    data.next_send = Mono(u64::MAX);
    Some(TakenProgress { bytes, saved_at, is_inline: is_inline(data, inline_limit) })
}

/// Takes what an attempt that has ended without a result must still store.
pub(super) fn take_last(attempt: &TaskAttempt, has_failed: bool) -> Option<TakenProgress> {
    let mut data = lock(&attempt.data);
    data.unsent = data.reordered.take().or(data.unsent);
    let moves_out = has_failed
        && attempt.peer.job_host().keeps_values_on_disk()
        && is_inline(&data, INLINE_BYTES)
        && !is_inline(&data, MIN_INLINE_BYTES);
    if moves_out {
        data.unsent = data.unsent.or(data.sent);
    }
    take(attempt, &mut data, if moves_out { MIN_INLINE_BYTES } else { INLINE_BYTES })
}

impl SaveSchedule {
    /// Takes the progress that should be stored now.
    pub(super) fn take_due<'a>(
        &self,
        attempts: impl Iterator<Item = &'a Arc<TaskAttempt>>,
        now: Mono,
    ) -> Vec<(Arc<TaskAttempt>, TakenProgress)> {
        let saving = Vec::from_iter(attempts.filter(|attempt| lock(&attempt.data).progress.is_some()));
        let Some(host) = saving.first().map(|attempt| attempt.peer.job_host()) else { return vec![] };
        let members = host.member_count().max(1);
        let share = (STAGE_INLINE_BYTES / members / saving.len()).clamp(MIN_INLINE_BYTES, INLINE_BYTES);
        let inline_limit = if host.keeps_values_on_disk() { share } else { INLINE_BYTES };
        let interval = INTERVAL_PER_MEMBER.saturating_mul(u32::try_from(members).unwrap_or(u32::MAX));
        let interval = interval.clamp(INTERVAL, MAX_INTERVAL);
        // A task that is almost due must not wait for the whole next interval of a large cluster.
        let soon = now + interval.saturating_sub(INTERVAL);
        let (mut next, mut due) = (lock(&self.0), vec![]);
        let is_open = next.map(|at| now >= at);
        for attempt in saving {
            let mut data = lock(&attempt.data);
            let value = (!is_inline(&data, inline_limit)).then(|| stored_bytes(&data));
            let class = value.map_or(SizeClass::Inline, SizeClass::of_value) as usize;
            if soon < data.next_send || !is_open[class] {
                continue;
            }
            let Some(progress) = take(attempt, &mut data, inline_limit) else { continue };
            next[class] = now + interval;
            due.push((attempt.clone(), progress));
        }
        due
    }

    fn note_write(&self, attempt: &TaskAttempt, bytes: &[u8], started: Mono) {
        let took = attempt.now().since(started).saturating_sub(GATHER_ROUTINE_SAVES);
        let took = lock(&attempt.data).value.writes.after(took);
        let next = &mut lock(&self.0)[SizeClass::of_value(bytes.len()) as usize];
        *next = (started + took * INTERVAL_FACTOR).max(*next);
    }
}

/// Stores progress, unless it records calls whose effects may have been rolled back: a later attempt would skip them.
/// An attempt's last progress has no `schedule`.
pub(super) async fn store(
    attempt: Arc<TaskAttempt>,
    TakenProgress { bytes, saved_at, is_inline }: TakenProgress,
    schedule: Option<Arc<SaveSchedule>>,
) -> Result<AttemptUpdates, JobError> {
    let begun = attempt.now();
    let is_confirmed = tokio::select! {
        biased;
        confirmed = attempt.calls.confirm() => confirmed.is_ok(),
        () = attempt.on_calls_overdue.notified() => {
            // The attempt's last progress may follow, and must not wait either.
            attempt.on_calls_overdue.notify_one();
            false
        }
    };
    if !is_confirmed || (!is_inline && attempt.cancellation() == Some(Cancellation::Revoked)) {
        lock(&attempt.data).next_send = begun;
        return Ok(vec![]);
    }
    attempt.calls.note_saved_progress();
    let mut took = attempt.now().since(begun);
    let payload = if is_inline {
        Payload::Inline(ByteBuf::from(&bytes[..]))
    } else if attempt.peer.job_host().keeps_values_on_disk() {
        store_version(&attempt, &bytes, schedule.as_deref()).await?
    } else {
        // The hash keeps two saves apart even if the clock has not advanced between them.
        let key = attempt.key(&format!("{:x}-{:.8}", begun.0, blake3::hash(&bytes).to_hex().as_str()));
        let value = values::put(&attempt.peer, key, bytes).await?;
        took = attempt.now().since(begun);
        Payload::Stored(value)
    };
    let mut data = lock(&attempt.data);
    let took = data.value.confirmations.after(took);
    let traffic = data.value.writer.as_ref().map_or(0, |writer| writer.take_traffic());
    let interval =
        attempt.save_interval.unwrap_or_else(|| budget_interval(traffic, begun.since(attempt.started)));
    data.next_send = begun + interval.max(INTERVAL).max(took * INTERVAL_FACTOR);
    data.sent = Some(saved_at);
    drop(data);
    Ok(vec![(attempt, AttemptUpdate::Saved(payload))])
}

/// The time from a save that has sent this many bytes to the next one.
fn budget_interval(traffic: u64, age: Duration) -> Duration {
    let within_budget = Duration::from_millis(traffic.saturating_mul(1000) / BUDGET_BYTES_PER_SECOND);
    within_budget.min(age / BUDGET_AGE_SHARE).min(MAX_BUDGET_INTERVAL)
}

async fn store_version(
    attempt: &TaskAttempt,
    bytes: &Bytes,
    schedule: Option<&SaveSchedule>,
) -> Result<Payload, JobError> {
    loop {
        let (key, writer, version) = {
            let value = &mut lock(&attempt.data).value;
            let key = attempt.key(&format!("p{}", value.replaced));
            let part = values::part_id(&key, 0)?;
            let writer = value
                .writer
                .get_or_insert_with(|| Arc::new(attempt.peer.job_host().value_writer(part, None)));
            value.next_version += 1;
            (key, writer.clone(), value.next_version)
        };
        let write = || async {
            let started = attempt.now();
            let outcome = writer.write(version, bytes.clone(), schedule.is_none()).await?;
            schedule.inspect(|schedule| schedule.note_write(attempt, bytes, started));
            Ok(outcome)
        };
        if retrying(&attempt.peer, values::WRITE, || write().boxed()).await? == ValueWrite::Stored {
            return Ok(Payload::Versioned { key, version });
        }
        // Another attempt has probably taken over. The scheduler decides whether a new value counts.
        let value = &mut lock(&attempt.data).value;
        (value.writer, value.replaced) = (None, value.replaced + 1);
    }
}
