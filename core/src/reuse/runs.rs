//! The runs of a job whose stages declare their parameters. A run lasts while the lives of its processes overlap.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::id::Incarnation;
use crate::scheduler::TaskSet;
use crate::util::extension::extension;

/// The number of requests for chosen tasks that a job remembers. Each matters only until its stage has started.
const CHOICES_KEPT: usize = 64;

/// A request to compute a stage again, or only these tasks of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redo {
    pub stage: String,
    pub tasks: Option<TaskSet>,
}

impl Redo {
    /// Parses `NAME` or `NAME=3,7..9`, where a range includes its end. Any other text is a name.
    pub fn parse(text: &str) -> Self {
        let parse_tasks = |list: &str| {
            let mut tasks = TaskSet::default();
            for item in list.split(',') {
                let (first, last) = item.split_once("..").unwrap_or((item, item));
                tasks.add_range(first.trim().parse().ok()?..last.trim().parse::<u32>().ok()?.checked_add(1)?);
            }
            Some(tasks).filter(|tasks| !tasks.is_empty())
        };
        match text.rsplit_once('=').and_then(|(stage, list)| Some((stage, parse_tasks(list)?))) {
            Some((stage, tasks)) => Self { stage: stage.into(), tasks: Some(tasks) },
            None => Self { stage: text.into(), tasks: None },
        }
    }
}

extension! {
    /// What all processes of a run need to know about it.
    pub struct RunTerms {
        /// Counted from 1. It is 0 until a stage has declared its parameters.
        pub run: u64,
        /// The last run that has asked to redo each stage. Results from before it are not reused.
        pub redone: BTreeMap<String, u64>,
        /// The requests for chosen tasks, each with its run.
        pub chosen: Vec<(u64, Redo)>,
    }
}

extension! {
    pub struct DeclaredRuns {
        pub terms: RunTerms,
        /// The processes that were admitted up to this Raft log index need no check to enter the run.
        pub until: u64,
        /// The launcher's command that has begun the run.
        pub command: Option<u64>,
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunRequest {
    pub process: Incarnation,
    /// Identifies the launcher's command. Its requests take effect once, however often its processes restart.
    pub command: Option<u64>,
    /// Without a launcher: whether the user wants a finished job to run again.
    pub reopens: bool,
    pub redo: Vec<Redo>,
    /// The answer to [`RunAdmission::Check`]: its index, and whether such a process is alive.
    pub survivor: Option<(u64, bool)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunAdmission {
    Entered(RunTerms),
    /// The process must find out whether one that was admitted up to this index is alive.
    Check {
        until: u64,
        is_other_command: bool,
    },
}

impl DeclaredRuns {
    /// `index` is the current Raft log index. If the run's number rises, a finished job is unfinished again.
    pub fn enter(&mut self, request: RunRequest, index: u64, is_finished: bool) -> RunAdmission {
        let RunRequest { process, command, reopens, redo, survivor } = request;
        let is_other_command = command.is_some() && command != self.command;
        let reopens = self.terms.run > 0 && if command.is_some() { is_other_command } else { reopens };
        if is_finished && !reopens {
            return RunAdmission::Entered(self.terms.clone());
        }
        let has_ended = match survivor {
            _ if self.terms.run == 0 => true,
            _ if process.0 <= self.until => false,
            Some((until, is_alive)) if until == self.until => !is_alive,
            _ => return RunAdmission::Check { until: self.until, is_other_command },
        };
        if has_ended {
            self.begin(if command.is_none() || is_other_command { redo } else { vec![] });
            self.command = command;
        }
        self.until = self.until.max(index).max(process.0);
        RunAdmission::Entered(self.terms.clone())
    }

    fn begin(&mut self, redo: Vec<Redo>) {
        let terms = &mut self.terms;
        terms.run += 1;
        for request in redo {
            match request.tasks {
                None => _ = terms.redone.insert(request.stage, terms.run),
                Some(_) => terms.chosen.push((terms.run, request)),
            }
        }
        terms.chosen.drain(..terms.chosen.len().saturating_sub(CHOICES_KEPT));
    }
}
