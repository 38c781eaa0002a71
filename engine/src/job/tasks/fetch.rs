//! Fetches the results that the entries of a result log refer to.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::error::CallError;
use crate::job::scheduler::messages::{Payload, TaskRecord, TaskResult, ValueRef};
use crate::job::tasks::reader::ReadOutcome;
use crate::job::values;
use crate::peer::Peer;

/// Neighbouring results are fetched together up to this size, in bytes.
const FETCH_BYTES: u64 = 4 << 20;
/// The number of such fetches in flight.
pub(super) const FETCHES_IN_FLIGHT: usize = 3;

/// Consecutive records whose stored payloads are adjacent, so that one read gets them all.
#[derive(Default)]
pub(super) struct ResultFetch {
    range: Option<ValueRef>,
    records: Vec<TaskRecord>,
}

pub(super) fn plan_fetch(fetches: &mut Vec<ResultFetch>, record: TaskRecord) {
    let stored = match &record.1 {
        TaskResult::Done(Payload::Stored(value))
        | TaskResult::Expanded(Payload::Stored(value), _)
        | TaskResult::WithValues(Payload::Stored(value), ..) => Some(value),
        _ => None,
    };
    let fits = |fetch: &&mut ResultFetch| match (&fetch.range, stored) {
        (Some(range), Some(next)) => {
            let is_adjacent =
                range.key == next.key && range.offset.checked_add(range.len) == Some(next.offset);
            is_adjacent && range.len.saturating_add(next.len) <= FETCH_BYTES
        }
        _ => true,
    };
    let Some(fetch) = fetches.last_mut().filter(fits) else {
        return fetches.push(ResultFetch { range: stored.cloned(), records: vec![record] });
    };
    match (&mut fetch.range, stored) {
        (Some(range), Some(next)) => range.len += next.len,
        (None, Some(next)) => fetch.range = Some(next.clone()),
        (_, None) => {}
    }
    fetch.records.push(record);
}

/// Outcomes, and the encoded lists of inputs that those tasks add.
type FetchedResults = (Vec<ReadOutcome>, Vec<Vec<u8>>);

impl ResultFetch {
    pub(super) fn run(self, peer: &Peer) -> BoxFuture<'_, Result<FetchedResults, CallError>> {
        async move {
            let mut bytes = match &self.range {
                Some(range) => values::get(peer, range).await?,
                None => vec![],
            };
            let (mut outcomes, mut added, mut at) = (vec![], vec![], 0);
            for TaskRecord(task, result) in self.records {
                let result = match result {
                    TaskResult::Done(result) | TaskResult::WithValues(result, None, _) => Ok(result),
                    TaskResult::Expanded(result, inputs)
                    | TaskResult::WithValues(result, Some(inputs), _) => {
                        added.push(values::resolve(peer, inputs).await?);
                        Ok(result)
                    }
                    TaskResult::Failed(why) => Err(why),
                };
                let result = result.map(|result| match result {
                    Payload::Inline(bytes) => bytes.into_vec(),
                    // Only progress has versions. Decoding this fails.
                    Payload::Versioned { .. } => vec![],
                    Payload::Stored(value) if value.len == bytes.len() as u64 => std::mem::take(&mut bytes),
                    Payload::Stored(value) => {
                        let start = at;
                        at = start + value.len as usize;
                        bytes.get(start..at).unwrap_or_default().to_vec()
                    }
                });
                outcomes.push((task, result));
            }
            Ok((outcomes, added))
        }
        .boxed()
    }
}
