//! Turns what attempts produced into updates for the scheduler. Large values go to the value store first.

use futures_util::future::try_join_all;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use serde_bytes::ByteBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

use crate::clock::millis;
use crate::job::scheduler::messages::{
    AttemptNote, AttemptOrigin, FailedAttempt, Payload, RECORDED_AFTER_MS, RECORDED_ERROR_BYTES, TaskRecord,
    TaskResult, ValueRef,
};
use crate::job::tasks::attempt::{Cancellation, TaskAttempt};
use crate::job::tasks::lanes::{AttemptEnd, EndedAttempt};
use crate::job::tasks::plan::{ActiveStage, LossStreak};
use crate::job::tasks::runner::AttemptUpdate;
use crate::job::tasks::saves;
use crate::job::{JobError, codec, values};
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::job_host::LostCalls;
use crate::util::lock::lock;
use crate::util::text::{abridge, escape};

/// Results that end together stay inline up to this total size, in bytes.
const INLINE_BATCH_BYTES: usize = 16 << 10;
/// A result up to this size always stays inline, because a reference would not be smaller.
const INLINE_RESULT_BYTES: usize = 128;
/// Results are packed into one value until it has this many bytes.
const PACK_BYTES: usize = 4 << 20;
/// The number of values that are stored concurrently.
const PUTS_IN_FLIGHT: usize = 4;
/// The maximum length of an error in this process's log, before escaping.
const LOGGED_ERROR_BYTES: usize = 64 << 10;

pub(super) type AttemptUpdates = Vec<(Arc<TaskAttempt>, AttemptUpdate)>;

/// Whether an attempt's outcome or last progress depends on plain calls.
pub(super) fn depends_on_calls(EndedAttempt { attempt, end, .. }: &EndedAttempt) -> bool {
    !attempt.calls.is_empty()
        && (!matches!(end, AttemptEnd::Stopped)
            || attempt.cancellation() == Some(Cancellation::CallsLost)
            || lock(&attempt.data).has_unsent_progress())
}

/// Waits until the effects of an attempt's calls are durable. If they may be lost, the task must run again.
pub(super) async fn confirm_calls(stage: Arc<ActiveStage>, mut ended: EndedAttempt) -> EndedAttempt {
    let confirmed = if matches!(ended.end, AttemptEnd::Failed(_)) {
        // The attempt may have failed because the actor is stuck, and such an actor confirms nothing.
        timeout(DEFAULT_CALL_DEADLINE, ended.attempt.calls.confirm()).await.unwrap_or_else(|_| {
            ended.attempt.on_calls_overdue.notify_one();
            Ok(())
        })
    } else {
        ended.attempt.calls.confirm().await
    };
    let Err(lost) = confirmed else {
        lock(&stage.losses).remove(&ended.attempt.task());
        return ended;
    };
    let is_failure = counts_as_failure(&stage, &ended.attempt, &lost);
    ended.end = match ended.end {
        failed @ AttemptEnd::Failed(_) if is_failure => failed,
        // The task's own message may have caused the panic, and must not be repeated forever.
        _ if is_failure => AttemptEnd::Failed(lost.to_string().into()),
        _ => {
            let (stage, task) = (&stage.plan.name.title, ended.attempt.task());
            crate::warn!(
                stage, task, why = %lost,
                advice = "fix the actor's handler after a panic; if the task makes no calls, use \
                 `ask_durable` in the program's background tasks",
                "a task runs again because its calls may have been rolled back"
            );
            AttemptEnd::Stopped
        }
    };
    ended
}

fn counts_as_failure(stage: &ActiveStage, attempt: &TaskAttempt, lost: &LostCalls) -> bool {
    let mut losses = lock(&stage.losses);
    let streak = losses.entry(attempt.task()).or_default();
    if streak.progress != attempt.assignment.progress {
        *streak = LossStreak { progress: attempt.assignment.progress.clone(), count: 0 };
    }
    let is_failure = lost.counts_as_failure(&mut streak.count);
    attempt.calls.escalate_repeated_move(lost, streak.count);
    is_failure
}

/// Values to store, each with its key.
struct ValuePacks {
    packs: Vec<(String, Vec<u8>)>,
    is_inline: bool,
}

impl ValuePacks {
    fn add(&mut self, attempt: &TaskAttempt, what: &str, bytes: Vec<u8>) -> Payload {
        if self.is_inline || bytes.len() <= INLINE_RESULT_BYTES {
            return Payload::Inline(ByteBuf::from(bytes));
        }
        let len = bytes.len() as u64;
        if let Some((key, pack)) = self.packs.last_mut().filter(|(_, p)| p.len() + bytes.len() <= PACK_BYTES)
        {
            let offset = pack.len() as u64;
            pack.extend_from_slice(&bytes);
            return Payload::Stored(ValueRef { key: key.clone(), offset, len });
        }
        let key = attempt.key(what);
        self.packs.push((key.clone(), bytes));
        Payload::Stored(ValueRef { key, offset: 0, len })
    }
}

/// Describes an attempt for its task's record, unless it is one of the quick ones that need none.
fn note(attempt: &TaskAttempt, end: &AttemptEnd, took: Duration) -> Option<AttemptNote> {
    let error = match end {
        AttemptEnd::Failed(error) => abridge(&error.message, RECORDED_ERROR_BYTES),
        AttemptEnd::Stopped => String::new(),
        _ if millis(took) >= RECORDED_AFTER_MS || attempt.assignment.fence > 0 => String::new(),
        _ => return None,
    };
    Some(AttemptNote {
        task: attempt.task(),
        took_ms: millis(took),
        earlier_errors: attempt.assignment.errors,
        error,
    })
}

/// Deletes what the writers of an unsuccessful attempt have stored, because a retry needs that space.
fn delete_written(attempt: &TaskAttempt) {
    let (peer, written) = (attempt.peer.clone(), lock(&attempt.data).written.clone());
    if !written.is_empty() {
        attempt.peer.job_host().spawn_control(async move { drop(values::delete(&peer, &written).await) });
    }
}

/// Publishes attempts that have ended. None of them may still be storing progress.
pub(super) async fn ended(
    stage: Arc<ActiveStage>,
    all: Vec<EndedAttempt>,
) -> Result<AttemptUpdates, JobError> {
    let is_inline = all.iter().map(|ended| ended.bytes).sum::<usize>() <= INLINE_BATCH_BYTES;
    let (mut results, mut stored) = (ValuePacks { packs: vec![], is_inline }, vec![]);
    let (mut last_saves, mut lists, mut updates) = (vec![], vec![], vec![]);
    let has_details = stage.peer.job_host().has_declared_stages();
    for EndedAttempt { attempt, end, took, .. } in all {
        let task = attempt.task();
        if !matches!(end, AttemptEnd::Done(_))
            && let Some(last) = saves::take_last(&attempt, matches!(end, AttemptEnd::Failed(_)))
        {
            last_saves.push(saves::store(attempt.clone(), last, None).boxed());
        }
        if !matches!(end, AttemptEnd::Done(_)) {
            delete_written(&attempt);
        }
        updates.extend(note(&attempt, &end, took).map(|note| (attempt.clone(), AttemptUpdate::Noted(note))));
        let update = match end {
            AttemptEnd::Stopped => AttemptUpdate::Stopped,
            AttemptEnd::Failed(error) => {
                let why = escape(&abridge(&error.message, LOGGED_ERROR_BYTES)).into_owned();
                let input = stage.plan.inputs.describe(task);
                let (node, stage) = (stage.peer.node_id(), &stage.plan.name.title);
                crate::warn!(%node, stage, task, %input, why, "a task attempt failed");
                let why = codec::one_line(&error.message);
                let detail = if has_details { error.detail } else { String::new() };
                AttemptUpdate::Failed(FailedAttempt { task, why, is_permanent: error.is_permanent, detail })
            }
            AttemptEnd::Done(result) => {
                let data = std::mem::take(&mut *lock(&attempt.data));
                let has_values = !data.stored.is_empty() || !data.written.is_empty();
                let origin = (has_values && stage.peer.job_host().keeps_values_on_disk())
                    .then_some(AttemptOrigin { process: stage.worker.incarnation, grant: attempt.grant });
                if !data.stored.is_empty() {
                    stored.push((attempt.key("stored"), data.stored));
                }
                if !data.references.is_empty() {
                    let (peer, key) = (&stage.peer, attempt.key("stored"));
                    lists.push(async move { data.references.store_for(peer, &key).await }.boxed());
                }
                let result = results.add(&attempt, "result", result);
                let added = data.spawned.into_inputs();
                let added = (!added.is_empty()).then(|| codec::encode(&added)).transpose()?;
                let result = match (added.map(|added| results.add(&attempt, "added", added)), origin) {
                    (added, Some(origin)) => TaskResult::WithValues(result, added, origin),
                    (Some(added), None) => TaskResult::Expanded(result, added),
                    (None, None) => TaskResult::Done(result),
                };
                AttemptUpdate::Done(TaskRecord(task, result))
            }
        };
        updates.push((attempt, update));
    }
    let puts = results.packs.into_iter().chain(stored).map(|(key, bytes)| {
        values::put(&stage.peer, key, bytes.into()).map(|stored| Ok(stored.map(drop)?)).boxed()
    });
    stream::iter(Vec::from_iter(puts.chain(lists)))
        .buffer_unordered(PUTS_IN_FLIGHT)
        .try_collect::<()>()
        .await?;
    // Their bytes are in memory already, and concurrent saves share log entries.
    let mut saved: AttemptUpdates = try_join_all(last_saves).await?.into_iter().flatten().collect();
    saved.append(&mut updates);
    Ok(saved)
}
