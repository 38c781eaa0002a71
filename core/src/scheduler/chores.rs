//! Keeps the scheduler's state small: moves results to the value store, and deletes values that are no longer needed.
//!
//! A chore is handed out only once the state that it derives from is durable, and it may be done twice.

use serde::{Deserialize, Serialize};
use std::time::Duration;

use crate::clock::Mono;
use crate::scheduler::messages::{LogSegment, LogSlice, ParkedStage, TaskRecord, ValueRef};
use crate::scheduler::stage::Stage;
use crate::scheduler::{LoopRounds, Scheduler};

/// Results are moved out of the state when a stage, or all finished stages together, have this many bytes of them.
const INLINE_LOG_BYTES: usize = 32 << 10;
/// The same for a stage that cannot be archived, and that no process works on.
const DORMANT_LOG_BYTES: usize = 512;
/// When the first number of finished stages is exceeded, all but the second number are archived together.
const FINISHED_KEPT: (usize, usize) = (12, 4);
/// The minimum interval between scans of the actor directory for values of discarded rounds.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of values that one chore deletes.
const DELETIONS: usize = 256;
/// The minimum interval between smaller deletions, each of which costs a checkpoint and a log entry.
const DELETION_INTERVAL: Duration = Duration::from_millis(500);
/// The time that a process gets to finish its writes after it has lost its tasks, in milliseconds.
const ORPHAN_DELAY_MS: u64 = 5000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskChore {
    /// Store these entries of a result log, which start at position `from`.
    Spill {
        stage: String,
        from: u64,
        records: Vec<TaskRecord>,
    },
    /// Store the log of a stage that will not change any more.
    Archive {
        stage: String,
        log: Box<LogSlice>,
    },
    Delete(Vec<ValueRef>),
    /// Delete the unreachable values of these loops' discarded rounds.
    Sweep(LoopRounds),
    /// Store an unfinished stage that all processes have left.
    Park(ParkedStage),
    /// Delete the values of a final stage's interrupted attempts. There is no log if the stage has left the scheduler.
    DeleteOrphans {
        stage: String,
        log: Option<Box<LogSlice>>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChoreReceipt {
    Spilled {
        stage: String,
        from: u64,
        segment: LogSegment,
    },
    Archived {
        stage: String,
    },
    Deleted(Vec<ValueRef>),
    Swept(LoopRounds),
    /// With the state that the value store has for that generation.
    Parked(ParkedStage),
    OrphansDeleted {
        stage: String,
    },
}

impl Stage {
    /// Whether the stage will never change again.
    pub(super) fn is_final(&self) -> bool {
        self.finished.is_some() && !self.has_retryable_failures()
    }

    /// Whether the stage is final, and one chore can carry its whole log.
    fn has_final_log(&self) -> bool {
        self.is_final() && self.log.tail_bytes < INLINE_LOG_BYTES
    }
}

impl Scheduler {
    fn stage_to_spill(&self) -> Option<&String> {
        let is_full = |stage: &Stage| {
            let is_dormant = !stage.is_final() && !stage.is_active();
            stage.log.tail_bytes >= if is_dormant { DORMANT_LOG_BYTES } else { INLINE_LOG_BYTES }
        };
        self.stages.iter().find(|(_, stage)| is_full(stage)).map(|(key, _)| key)
    }

    /// Records that a process may store values for tasks that it has lost, or has done so.
    pub(super) fn expect_orphans(&mut self, key: &str) {
        if self.keeps_values_on_disk {
            self.extension.orphans_due_ms.insert(key.to_owned(), ORPHAN_DELAY_MS);
        }
    }

    fn stage_with_orphans(&self) -> Option<&String> {
        let mut due = self.extension.orphans_due_ms.iter().filter(|(_, ms)| **ms == 0).map(|(key, _)| key);
        due.find(|key| self.stages.get(*key).is_none_or(Stage::has_final_log))
    }

    fn stages_to_archive(&self) -> Vec<(&String, &Stage)> {
        let mut finished = Vec::from_iter(self.stages.iter().filter(|(_, stage)| stage.has_final_log()));
        let bytes: usize = finished.iter().map(|(_, stage)| stage.log.tail_bytes).sum();
        if finished.len() <= FINISHED_KEPT.0 && bytes < INLINE_LOG_BYTES {
            return vec![];
        }
        finished.sort_by_key(|(_, stage)| stage.finished);
        finished.truncate(finished.len().saturating_sub(FINISHED_KEPT.1).clamp(1, FINISHED_KEPT.0));
        finished
    }

    fn is_deletion_due(&self, now: Mono) -> bool {
        self.garbage.len() >= DELETIONS || (!self.garbage.is_empty() && now >= self.delete_at)
    }

    pub fn has_chores(&self, now: Mono) -> bool {
        self.is_deletion_due(now)
            || (self.needs_sweep && now >= self.sweep_at)
            || self.stage_to_spill().is_some()
            || self.stage_with_orphans().is_some()
            || !self.stages_to_archive().is_empty()
            || !self.stages_to_park().is_empty()
    }

    /// The chores that are due. They are independent of each other.
    pub fn chores(&mut self, now: Mono) -> Vec<TaskChore> {
        let mut chores = vec![];
        if let Some((key, stage)) = self.stage_to_spill().and_then(|key| self.stages.get_key_value(key)) {
            let from = stage.log.spilled;
            chores.push(TaskChore::Spill { stage: key.clone(), from, records: stage.log.records(from) });
        }
        if let Some(key) = self.stage_with_orphans() {
            let log = self.stages.get(key).map(Stage::whole_log);
            chores.push(TaskChore::DeleteOrphans { stage: key.clone(), log: log.map(Box::new) });
        }
        for (key, stage) in self.stages_to_archive() {
            chores.push(TaskChore::Archive { stage: key.clone(), log: Box::new(stage.whole_log()) });
        }
        let parked = self.stages_to_park().into_iter().filter_map(|(key, stage)| stage.parked(key));
        chores.extend(parked.map(TaskChore::Park));
        if self.is_deletion_due(now) {
            self.delete_at = now + DELETION_INTERVAL;
            chores.push(TaskChore::Delete(self.garbage.iter().take(DELETIONS).cloned().collect()));
        }
        if self.needs_sweep && now >= self.sweep_at {
            self.sweep_at = now + SWEEP_INTERVAL;
            chores.push(TaskChore::Sweep(self.rounds.changed_since(&self.swept)));
        }
        chores
    }

    pub fn chore_done(&mut self, receipt: ChoreReceipt, is_archived: &dyn Fn(&str) -> bool) {
        match receipt {
            ChoreReceipt::Spilled { stage, from, segment } => {
                self.stages.entry(stage).and_modify(|stage| stage.log.spill(from, segment));
            }
            // If the archive were not visible here, the next request would open the stage a second time.
            ChoreReceipt::Archived { stage } if !is_archived(&stage) => {}
            ChoreReceipt::Archived { stage } => {
                if let Some(stage) = self.stages.remove(&stage).filter(|it| self.is_shown(&stage, it)) {
                    self.count_earlier(&stage);
                }
            }
            ChoreReceipt::Deleted(values) => self.garbage.retain(|value| !values.contains(value)),
            ChoreReceipt::Swept(rounds) => {
                self.swept.note_sweep(rounds, &self.rounds);
                self.needs_sweep &= self.swept != self.rounds;
                if self.keeps_values_on_disk {
                    self.rounds.drop_implied(&mut self.swept, is_archived);
                }
            }
            ChoreReceipt::OrphansDeleted { stage } => {
                self.extension.orphans_due_ms.retain(|key, ms| *key != stage || *ms > 0);
                self.needs_sweep |= self.rounds.repeat_sweep(&stage, &mut self.swept, is_archived);
            }
            ChoreReceipt::Parked(stored) => self.note_parked(&stored, is_archived),
        }
    }
}
