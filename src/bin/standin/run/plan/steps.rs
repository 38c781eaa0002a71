//! What a command that follows one run does on each host, and what it leaves on the hosts at the end.

use std::collections::BTreeMap;

use crate::run::mark::{HostMark, RunNumber, RunPhase};
use crate::run::supervisor::{ProcessExit, RunEnd};
use crate::run::survey::HostSurvey;

/// What a command may do to a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RunRole {
    /// The run was begun on this machine. Only the owner deletes the job.
    Owner,
    /// A command with the run's program on another machine.
    Guest,
    /// `--attach` on another machine, which changes nothing.
    Watcher,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct FollowedRun {
    pub id: String,
    pub run: RunNumber,
    pub role: RunRole,
    /// Whether the command starts the missing processes.
    pub starts: bool,
    /// See [`RunPlan::retired`](super::RunPlan::retired).
    pub retired: BTreeMap<String, HostMark>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostStep {
    /// Keep the job with this id under another name. The request has this mark.
    SetAside(String, HostMark),
    /// Stop the process of an earlier run.
    Stop,
    Install,
    Start,
    Follow,
    /// The host has no process of this run, and gets none.
    Exit(ProcessExit),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunCleanup {
    Leave,
    /// Stop the processes, and raise the marks to this phase.
    Keep(RunPhase),
    Delete,
}

impl FollowedRun {
    /// The mark of a request that starts or installs something.
    pub fn started(&self) -> HostMark {
        self.run.at(RunPhase::Started)
    }

    /// The mark of a request that only a later run or a discard makes invalid.
    pub fn any_phase(&self) -> HostMark {
        self.run.at(RunPhase::Closed)
    }

    pub fn is_superseded_on(&self, host: &HostSurvey) -> bool {
        let run = host.mark_of(&self.id).run;
        run > self.run && run != RunNumber::ALL
    }

    /// Whether the host's logs and its status belong to this run.
    fn has_logs_on(&self, host: &HostSurvey) -> bool {
        host.job.as_ref().or(host.removed.as_ref()).is_some_and(|it| (&it.id, it.run) == (&self.id, self.run))
    }

    /// `is_first` says that the command has not followed this host yet. It then also restarts a stopped process.
    pub fn next_step(&self, host: &HostSurvey, is_first: bool) -> HostStep {
        let missing = |why: &str| HostStep::Exit(ProcessExit::Unstartable(why.into()));
        let is_open = host.mark_of(&self.id).admits(self.started());
        if self.is_superseded_on(host) {
            return HostStep::Exit(ProcessExit::Stopped);
        }
        if self.has_logs_on(host) {
            let may_start = self.starts && is_open && (is_first || !host.is_stopped);
            let is_over = host.exit().is_some_and(|exit| exit.is_final());
            return match host.job {
                Some(_) if may_start && !host.is_running && !host.is_held && !is_over => HostStep::Start,
                None if may_start => HostStep::Install,
                _ => HostStep::Follow,
            };
        }
        match &host.job {
            Some(job) if !self.starts && job.id == self.id => {
                missing("the host has missed the last run of the job")
            }
            _ if !is_open => HostStep::Exit(ProcessExit::Stopped),
            _ if !self.starts => missing("the host does not hold the job"),
            Some(other) if other.id != self.id => match self.retired.get(&other.id) {
                Some(mark) if !host.is_running && host.mark_of(&other.id).admits(*mark) => {
                    HostStep::SetAside(other.id.clone(), *mark)
                }
                _ => missing("the host holds a different job with this name"),
            },
            Some(_) if host.is_running => HostStep::Stop,
            _ => HostStep::Install,
        }
    }

    /// Why the host has no process of this run, or `None` if it has one.
    pub fn exit_on(&self, host: &HostSurvey) -> Option<ProcessExit> {
        let is_closed = !host.mark_of(&self.id).admits(self.started());
        if self.is_superseded_on(host) || !self.has_logs_on(host) {
            return Some(ProcessExit::interrupted("", is_closed));
        } else if host.job.is_none() {
            // Another launcher may have delivered the result, and deleted the job.
            return Some(host.exit().filter(ProcessExit::is_success).unwrap_or(ProcessExit::Stopped));
        }
        let was_stopped = is_closed || host.is_stopped;
        let exit = host.exit().filter(|exit| !was_stopped || exit.is_final());
        (!host.is_running)
            .then(|| exit.unwrap_or_else(|| ProcessExit::interrupted(&host.record, was_stopped)))
    }

    /// Whether a roll has replaced the program with this number on all hosts.
    pub fn is_rolled_past<'a>(&self, number: u64, hosts: impl Iterator<Item = &'a HostSurvey>) -> bool {
        let current = hosts.filter_map(|host| host.manifest_of(&self.id)).filter(|job| job.run == self.run);
        let numbers = Vec::from_iter(current.map(|job| job.number));
        !numbers.is_empty() && !numbers.contains(&number)
    }

    /// Why an empty host must not get the program with this number. A cluster refuses an earlier run, but it admits the
    /// program from before a roll.
    pub fn check_install<'a>(
        &self,
        number: u64,
        others: impl Iterator<Item = &'a HostSurvey> + Clone,
    ) -> Result<(), ProcessExit> {
        if others.clone().any(|host| !host.mark_of(&self.id).admits(self.started())) {
            return Err(ProcessExit::Stopped);
        }
        if self.is_rolled_past(number, others) {
            let why =
                "the job now has another program. Detach with Ctrl-C, and run the command with that program";
            return Err(ProcessExit::Unstartable(why.into()));
        }
        Ok(())
    }

    /// `is_delivered` says that all output has been written, and `is_complete` that nothing is missing from it.
    pub fn cleanup(&self, end: &RunEnd, is_delivered: bool, is_complete: bool) -> RunCleanup {
        match end {
            _ if self.role == RunRole::Watcher => RunCleanup::Leave,
            // The other command may have resumed the job already.
            RunEnd::Stopped => RunCleanup::Leave,
            RunEnd::Finished if is_delivered && is_complete && self.role == RunRole::Owner => {
                RunCleanup::Delete
            }
            RunEnd::Finished if is_delivered => RunCleanup::Keep(RunPhase::Delivered),
            RunEnd::PartlyReturned => RunCleanup::Keep(RunPhase::Stopped),
            _ if is_delivered => RunCleanup::Keep(RunPhase::Reported),
            _ => RunCleanup::Keep(RunPhase::Stopped),
        }
    }
}
