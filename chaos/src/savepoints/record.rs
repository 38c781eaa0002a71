//! What the processes of a run have been told, kept outside the cluster so that no recovery rolls it back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::time::Instant;

use super::program::Outcome;
use crate::scenario::{COVERED, Checked};
use crate::trace::Trace;
use crate::work::lock;

#[derive(Default)]
pub struct Notes {
    /// The ledger's acknowledged entries, by generation.
    pub acknowledged: BTreeMap<u64, BTreeSet<u64>>,
    /// Those that were acknowledged before a savepoint was.
    pub saved: BTreeSet<u64>,
    /// The generation and the id of each session that is open.
    pub sessions: Vec<(u64, u64)>,
    /// The machines whose current process has proposed a result.
    pub finishing: BTreeSet<usize>,
    /// When the last of the faults that are scheduled so far ends.
    pub faults_end: Option<Instant>,
    /// The first result that a process has received.
    pub result: Option<Outcome>,
    /// How often a process has completed a stage or the job.
    pub progress: usize,
    violation: Option<String>,
    covered: BTreeSet<&'static str>,
}

#[derive(Clone)]
pub struct Record {
    pub trace: Trace,
    notes: Arc<Mutex<Notes>>,
}

impl Record {
    pub fn new(trace: Trace) -> Self {
        Self { trace, notes: Arc::default() }
    }

    pub fn notes(&self) -> MutexGuard<'_, Notes> {
        lock(&self.notes)
    }

    pub fn covers(&self, situation: &'static str) {
        if self.notes().covered.insert(situation) {
            self.trace.say(format_args!("{COVERED}{situation}"));
        }
    }

    pub fn violate(&self, what: String) {
        self.notes().violation.get_or_insert(what);
    }

    pub fn check(&self) -> Checked {
        self.notes().violation.take().map_or(Ok(()), |what| Err(what.into()))
    }

    /// The entries that a savepoint of this generation must contain if it starts now.
    pub fn acknowledged_in(&self, generation: u64) -> BTreeSet<u64> {
        self.notes().acknowledged.get(&generation).cloned().unwrap_or_default()
    }

    /// Checks a result that a process has received.
    pub fn check_result(&self, outcome: &Outcome) -> Checked {
        let required = &self.acknowledged_in(outcome.generation) | &self.notes().saved;
        if let Some(entry) = required.difference(&outcome.entries).next() {
            return Err(format!("acknowledged_is_kept: entry {entry} is not in {outcome:?}").into());
        }
        let mut notes = self.notes();
        notes.progress += 1;
        let first = notes.result.get_or_insert_with(|| outcome.clone());
        if first != outcome {
            return Err(format!("one_result: {outcome:?} follows {first:?}").into());
        }
        if notes.acknowledged.values().any(|entries| !entries.is_subset(&outcome.entries)) {
            drop(notes);
            self.covers("unsaved entries rolled back");
        }
        Ok(())
    }
}
