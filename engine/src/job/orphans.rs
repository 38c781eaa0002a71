//! Deletes what interrupted attempts have stored.
//!
//! The log of a final stage names all results that count, and the attempts whose stored values do. It also names
//! the progress that a later run may continue.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::Incarnation;
use crate::job::retry::retrying;
use crate::job::scheduler::messages::{AttemptOrigin, LogSlice, Payload, TaskRecord, TaskResult, ValueRef};
use crate::job::tasks::read_archive;
use crate::job::{JobError, codec, values};
use crate::peer::Peer;

/// The components of the key of an attempt's value.
pub(super) struct AttemptKey<'a> {
    origin: AttemptOrigin,
    pub(super) task: u32,
    pub(super) what: &'a str,
}

impl<'a> AttemptKey<'a> {
    pub(super) fn parse(stage: &str, key: &'a str) -> Option<Self> {
        let mut fields = key.strip_prefix(stage)?.strip_prefix('/')?.splitn(4, '-');
        Some(Self {
            origin: AttemptOrigin {
                process: Incarnation(fields.next()?.parse().ok()?),
                grant: fields.next()?.parse().ok()?,
            },
            task: fields.next()?.parse().ok()?,
            what: fields.next()?,
        })
    }
}

/// What a stage's log says about its values.
struct LoggedValues<'a> {
    stage: &'a str,
    keys: BTreeSet<String>,
    /// The attempts whose stored values count. Results from below log level 7 do not name theirs.
    winners: BTreeMap<u32, AttemptOrigin>,
}

impl LoggedValues<'_> {
    fn add(&mut self, records: Vec<TaskRecord>) {
        for TaskRecord(task, outcome) in records {
            let payloads = match outcome {
                TaskResult::Done(result) => [Some(result), None],
                TaskResult::Expanded(result, added) => [Some(result), Some(added)],
                TaskResult::WithValues(result, added, origin) => {
                    self.winners.insert(task, origin);
                    [Some(result), added]
                }
                TaskResult::Failed(_) => continue,
            };
            for payload in payloads {
                if let Some(Payload::Stored(value)) = payload {
                    self.keys.insert(value.key);
                }
            }
        }
    }

    fn is_orphan(&self, key: &str) -> bool {
        let Some(AttemptKey { origin, task, what }) = AttemptKey::parse(self.stage, key) else {
            return false;
        };
        match what {
            "result" | "added" => !self.keys.contains(key),
            "stored" | "stored-refs" => self.winners.get(&task).is_some_and(|winner| *winner != origin),
            streamed if streamed.starts_with(values::STREAMED) => self.winners.get(&task) != Some(&origin),
            progress => {
                progress.strip_prefix('p').is_some_and(|number| number.parse::<u32>().is_ok())
                    && !self.keys.contains(key)
            }
        }
    }
}

async fn read_log<'a>(
    peer: &Peer,
    stage: &'a str,
    log: Option<Box<LogSlice>>,
) -> Result<LoggedValues<'a>, JobError> {
    let log = match log {
        Some(log) => *log,
        None => read_archive(peer, stage).await?,
    };
    let mut logged = LoggedValues { stage, keys: BTreeSet::new(), winners: BTreeMap::new() };
    for (_, progress) in log.header.remainder.into_iter().flat_map(|remainder| remainder.progress) {
        if let Payload::Stored(ValueRef { key, .. }) | Payload::Versioned { key, .. } = progress {
            logged.keys.insert(key);
        }
    }
    let mut from = log.from;
    for segment in log.segments {
        logged.add(codec::decode(&values::get(peer, &segment.location(stage, from)).await?)?);
        from += segment.0;
    }
    logged.add(log.records);
    Ok(logged)
}

/// `log` is the whole log of a stage that will not change any more. Without it, the stage's archive is used.
pub(super) async fn delete(peer: &Peer, stage: &str, log: Option<Box<LogSlice>>) -> Result<(), JobError> {
    let logged = match read_log(peer, stage, log).await {
        // The stage was discarded or parked, or its log is lost and may refer to any value.
        Err(JobError::Call(error)) if values::is_gone(&error) => return Ok(()),
        logged => logged?,
    };
    let mut parts = retrying(peer, values::READ, || peer.job_host().value_names()).await?;
    parts.retain(|part| logged.is_orphan(values::key_of(part)));
    Ok(values::delete_parts(peer, parts).await?)
}
