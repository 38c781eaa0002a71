//! The attempts of the tasks that users are likely to ask about. No decision depends on them.
//!
//! The journal is part of every checkpoint of the scheduler, so its size is limited for the whole job. A task that
//! succeeds quickly at its first attempt never enters it.
//!
//! A note is added only if its outcome is accepted, so a repeated report adds nothing. Compaction keeps quick rounds
//! from replicating old records, but a long stage replicates the errors of its failed tasks with each checkpoint.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::id::NodeId;
use crate::report::AttemptOutcome;
use crate::scheduler::TaskSet;
use crate::scheduler::messages::{
    AttemptNote, RECORDED_AFTER_MS, RECORDED_ERROR_BYTES, TaskRecord, TaskResult, split_failure,
};
use crate::scheduler::stage::{Stage, TaskHolder};
use crate::util::text::abridge;

const ATTEMPTS_KEPT: usize = 8;
/// An error is shortened to this length once its task has a newer one, or has succeeded.
const EARLIER_ERROR_BYTES: usize = 256;
/// An upper bound on the encoded size of an entry or attempt, without its texts.
const OVERHEAD_BYTES: usize = 80;
/// The number of stages between two calls of [`TaskJournal::compact`].
pub(super) const COMPACTION_STAGES: u64 = 64;
/// The total size of the entries that a compaction keeps of past stages.
const COMPACTED_BYTES: usize = 2 << 10;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TaskJournal {
    /// The entry that has changed last is at the end.
    pub(super) entries: Vec<JournaledTask>,
    /// The number of entries that were evicted.
    pub(super) omitted: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JournaledTask {
    /// The stage's key and name. An entry outlives the archiving of its stage.
    pub(super) key: String,
    pub(super) name: String,
    pub(super) task: u32,
    pub(super) is_failed: bool,
    pub(super) earlier: u32,
    pub(super) attempts: Vec<JournaledAttempt>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JournaledAttempt {
    pub(super) node: NodeId,
    pub(super) took_ms: u64,
    pub(super) outcome: AttemptOutcome,
    /// Empty if there was none.
    pub(super) error: String,
}

/// Each section has a separate quota, so that no number of successes or retries evicts a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JournalSection {
    Failed,
    Retried,
    Succeeded,
}

impl JournalSection {
    /// The quota of a section with errors exceeds the largest entry.
    fn quota_bytes(self) -> usize {
        match self {
            Self::Failed => 32 << 10,
            Self::Retried => 16 << 10,
            Self::Succeeded => 8 << 10,
        }
    }
}

impl JournaledTask {
    fn section(&self) -> JournalSection {
        match &self.attempts[..] {
            _ if self.is_failed => JournalSection::Failed,
            [only] if only.outcome == AttemptOutcome::Done => JournalSection::Succeeded,
            _ => JournalSection::Retried,
        }
    }

    fn weight(&self) -> usize {
        let attempts = self.attempts.iter().map(|a| OVERHEAD_BYTES + a.node.as_str().len() + a.error.len());
        OVERHEAD_BYTES + self.key.len() + self.name.len() + attempts.sum::<usize>()
    }

    /// Sets the error of the last attempt, unless it has one.
    fn explain(&mut self, error: &str) {
        if self.attempts.last().is_some_and(|last| last.error.is_empty()) && !error.is_empty() {
            self.shorten_errors();
            if let Some(last) = self.attempts.last_mut() {
                last.error = abridge(error, RECORDED_ERROR_BYTES);
            }
        }
    }

    fn shorten_errors(&mut self) {
        for attempt in &mut self.attempts {
            attempt.error = abridge(&attempt.error, EARLIER_ERROR_BYTES);
        }
    }
}

impl TaskJournal {
    fn take(&mut self, key: &str, stage: &Stage, task: u32) -> JournaledTask {
        let known = self.entries.extract_if(.., |entry| entry.task == task && entry.key == key).next();
        let new = || JournaledTask { key: key.into(), name: stage.name.clone(), task, ..Default::default() };
        known.unwrap_or_else(new)
    }

    /// Evicts the oldest entries of the section. A stage's first failure stays, because the program reports that one.
    fn insert(&mut self, new: JournaledTask, stage: &Stage) {
        let section = new.section();
        let others = self.entries.iter().filter(|entry| entry.section() == section);
        let mut bytes = new.weight() + others.map(JournaledTask::weight).sum::<usize>();
        let mut seeks_first = new.is_failed;
        self.entries.retain(|entry| {
            if bytes <= section.quota_bytes() || entry.section() != section {
                return true;
            }
            if seeks_first && entry.key == new.key && stage.failed.contains(entry.task) {
                seeks_first = false;
                return true;
            }
            bytes -= entry.weight();
            self.omitted += 1;
            false
        });
        self.entries.push(new);
    }

    /// Shortens and evicts the entries of past stages, oldest first and failures last. A loop of quick rounds would
    /// otherwise replicate them in every round for the rest of the job.
    pub(super) fn compact(&mut self, is_past: impl Fn(&str) -> bool) {
        let mut bytes = 0;
        for entry in self.entries.iter_mut().filter(|entry| is_past(&entry.key)) {
            entry.shorten_errors();
            bytes += entry.weight();
        }
        for is_failed in [false, true] {
            self.entries.retain(|entry| {
                let is_evicted =
                    bytes > COMPACTED_BYTES && entry.is_failed == is_failed && is_past(&entry.key);
                if is_evicted {
                    bytes -= entry.weight();
                    self.omitted += 1;
                }
                !is_evicted
            });
        }
    }

    /// Records an attempt whose end the stage has already applied.
    pub(super) fn record(
        &mut self,
        key: &str,
        stage: &Stage,
        node: &NodeId,
        outcome: AttemptOutcome,
        note: &AttemptNote,
    ) {
        let mut entry = self.take(key, stage, note.task);
        if entry.attempts.is_empty() {
            // A process also sends notes on tasks that were reassigned before they had started.
            let is_quick = note.took_ms < RECORDED_AFTER_MS && note.earlier_errors == 0;
            if is_quick
                && !entry.is_failed
                && matches!(outcome, AttemptOutcome::Done | AttemptOutcome::Stopped)
            {
                return;
            }
            entry.earlier = note.earlier_errors;
        } else if entry.attempts.len() >= ATTEMPTS_KEPT {
            entry.attempts.remove(0);
            entry.earlier = entry.earlier.saturating_add(1);
        }
        entry.attempts.push(JournaledAttempt {
            node: node.clone(),
            took_ms: note.took_ms,
            outcome,
            error: String::new(),
        });
        entry.explain(&note.error);
        if outcome == AttemptOutcome::Done {
            entry.shorten_errors();
        }
        entry.is_failed = stage.failed.contains(note.task);
        self.insert(entry, stage);
    }

    pub(super) fn record_loss(&mut self, key: &str, stage: &Stage, holder: &TaskHolder) {
        for (task, age_ms) in holder.running.iter().filter(|(task, _)| holder.tasks.contains(**task)) {
            let note = AttemptNote { task: *task, took_ms: *age_ms, ..AttemptNote::default() };
            self.record(key, stage, &holder.node, AttemptOutcome::Lost, &note);
        }
    }

    /// An attempt that was recorded as lost continues.
    pub(super) fn retract_loss(&mut self, key: &str, task: u32, node: &NodeId) {
        self.entries.retain_mut(|entry| {
            let is_loss = |it: &JournaledAttempt| it.outcome == AttemptOutcome::Lost && it.node == *node;
            if entry.task == task
                && entry.key == key
                && let Some(at) = entry.attempts.iter().rposition(is_loss)
            {
                entry.attempts.remove(at);
            }
            !entry.attempts.is_empty() || entry.is_failed
        });
    }

    /// Records the results from log position `from` on whose tasks have a note or an entry.
    pub(super) fn record_results(
        &mut self,
        key: &str,
        stage: &Stage,
        from: u64,
        node: &NodeId,
        notes: &AttemptNotes,
    ) {
        let known: TaskSet =
            self.entries.iter().filter(|entry| entry.key == key).map(|entry| entry.task).collect();
        for TaskRecord(task, _) in stage.log.tail_from(from) {
            if known.contains(*task) || notes.contains_key(task) {
                self.record(key, stage, node, AttemptOutcome::Done, &note_of(notes, *task, ""));
            }
        }
    }

    /// Records the failures from log position `from` on, which the scheduler has decided without a new attempt.
    pub(super) fn record_verdicts(&mut self, key: &str, stage: &Stage, from: u64) {
        for TaskRecord(task, result) in stage.log.tail_from(from) {
            if let TaskResult::Failed(why) = result {
                let mut entry = self.take(key, stage, *task);
                entry.explain(split_failure(why).0);
                entry.is_failed = true;
                self.insert(entry, stage);
            }
        }
    }
}

/// The notes of one report, by task.
pub(super) type AttemptNotes = BTreeMap<u32, AttemptNote>;

/// The note on a task. `summary` replaces an error that its process has not sent.
pub(super) fn note_of(notes: &AttemptNotes, task: u32, summary: &str) -> AttemptNote {
    let mut note = AttemptNote { task, ..notes.get(&task).cloned().unwrap_or_default() };
    if note.error.is_empty() {
        note.error = summary.to_owned();
    }
    note
}
