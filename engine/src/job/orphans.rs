//! Deletes what interrupted attempts have stored without reporting it.
//!
//! The log of a final stage names all results that count, and none of its tasks needs progress any more. Handles to
//! stored values are within the results, which only the program can decode. A repeated attempt that stores values
//! therefore puts its result at the start of a value under its own key, which shows that it has won.

use std::collections::{BTreeMap, BTreeSet};

use crate::job::retry::retrying;
use crate::job::scheduler::messages::{LogSlice, Payload, TaskRecord, TaskResult};
use crate::job::{JobError, codec, values};
use crate::peer::Peer;

/// The components of the key of an attempt's value.
struct AttemptKey<'a> {
    process: u64,
    grant: u64,
    task: u32,
    what: &'a str,
}

impl<'a> AttemptKey<'a> {
    fn parse(stage: &str, key: &'a str) -> Option<Self> {
        let mut fields = key.strip_prefix(stage)?.strip_prefix('/')?.splitn(4, '-');
        Some(Self {
            process: fields.next()?.parse().ok()?,
            grant: fields.next()?.parse().ok()?,
            task: fields.next()?.parse().ok()?,
            what: fields.next()?,
        })
    }
}

/// What a stage's log says about its values.
struct LoggedValues<'a> {
    stage: &'a str,
    keys: BTreeSet<String>,
    /// The process and the grant of the attempt whose result counts, for the tasks where that is known.
    winners: BTreeMap<u32, (u64, u64)>,
}

impl LoggedValues<'_> {
    fn add(&mut self, records: Vec<TaskRecord>) {
        for TaskRecord(task, outcome) in records {
            let payloads = match outcome {
                TaskResult::Done(result) => [Some(result), None],
                TaskResult::Expanded(result, added) => [Some(result), Some(added)],
                TaskResult::Failed(_) => continue,
            };
            for payload in payloads {
                let Some(Payload::Stored(value)) = payload else { continue };
                if let Some(key) = AttemptKey::parse(self.stage, &value.key).filter(|_| value.offset == 0) {
                    self.winners.insert(task, (key.process, key.grant));
                }
                self.keys.insert(value.key);
            }
        }
    }

    fn is_orphan(&self, key: &str) -> bool {
        let Some(AttemptKey { process, grant, task, what }) = AttemptKey::parse(self.stage, key) else {
            return false;
        };
        match what {
            "result" | "added" => !self.keys.contains(key),
            "stored" | "stored-refs" => self.winners.get(&task).is_some_and(|won| *won != (process, grant)),
            progress => progress.strip_prefix('p').is_some_and(|number| number.parse::<u32>().is_ok()),
        }
    }
}

/// `log` is the whole log of a stage that will not change any more.
pub(super) async fn delete(peer: &Peer, stage: &str, log: LogSlice) -> Result<(), JobError> {
    let mut logged = LoggedValues { stage, keys: BTreeSet::new(), winners: BTreeMap::new() };
    let mut from = log.from;
    for segment in log.segments {
        match values::get(peer, &segment.location(stage, from)).await {
            // Its round was discarded, or the log is lost and may refer to any value.
            Err(error) if values::is_gone(&error) => return Ok(()),
            bytes => logged.add(codec::decode(&bytes?)?),
        }
        from += segment.0;
    }
    logged.add(log.records);
    let mut parts = retrying(peer, values::READ, || peer.job_host().value_names()).await?;
    parts.retain(|part| logged.is_orphan(values::key_of(part)));
    Ok(values::delete_parts(peer, parts).await?)
}
