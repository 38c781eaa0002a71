//! The decisions of a roll: the program's number, the next hosts, and when a host is done. This module has no I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use standin::id::NodeId;
use standin::report::{BlockerKind, MemberReport, MemberState, Report};

use super::supervisor::{ProcessExit, RunEnd};
use super::survey::HostSurvey;
use crate::screen::count;

/// A new process must stay up this long, so that one which crashes soon after joining stops the roll.
const PROBATION: Duration = Duration::from_secs(2);
/// The hosts remember the numbers of this many programs. The list must fit in one reply.
const REMEMBERED_PROGRAMS: usize = 100;

/// The number of each program file that a job has had, by the file's hash.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProgramNumbers(BTreeMap<String, u64>);

impl ProgramNumbers {
    pub fn parse(text: &str) -> Self {
        let entry = |word: &str| {
            let (file, number) = word.split_once('=')?;
            Some((file.to_owned(), number.parse().ok()?))
        };
        Self(text.split_whitespace().filter_map(entry).collect())
    }

    /// Combines the hosts' lists, because a roll that has stopped has reached only some of them.
    pub fn of<'a>(hosts: impl IntoIterator<Item = &'a HostSurvey>) -> Self {
        Self(hosts.into_iter().flat_map(|host| host.numbers.0.clone()).collect())
    }

    /// Returns the file's old number. A new file gets one above all others, and above `newest`.
    pub fn assign(&mut self, hash: &str, newest: Option<u64>) -> u64 {
        let next =
            self.0.values().copied().chain(newest).max().map_or(0, |highest| highest.saturating_add(1));
        *self.0.entry(hash.to_owned()).or_insert(next)
    }

    pub fn contains(&self, number: u64) -> bool {
        self.0.values().any(|known| *known == number)
    }

    /// The input of [`Self::parse`], without the oldest programs.
    pub fn to_text(&self) -> String {
        let mut entries: Vec<_> = self.0.iter().collect();
        entries.sort_by_key(|(_, number)| std::cmp::Reverse(**number));
        let words = entries.iter().take(REMEMBERED_PROGRAMS).map(|(file, number)| format!("{file}={number}"));
        words.collect::<Vec<_>>().join(" ")
    }
}

pub const JOB_HAS_ENDED: &str = "the job has ended. To see its output, run the command without --roll";

/// Refuses a program that the cluster would not admit.
pub fn check_admitted(program: u64, report: &Report) -> Result<(), String> {
    match &report.upgrade {
        None => {
            Err(format!("the job uses standin {}, which does not support rolling upgrades", report.release))
        }
        Some(upgrade) if program < upgrade.finalized_program => Err(format!(
            "this file is program {program}, and the job cannot roll back to it, because the upgrade to program {} has \
             been finalized",
            upgrade.finalized_program
        )),
        Some(_) => Ok(()),
    }
}

/// A roll that restarts nothing must not look like the cure for a job that needs a restart.
pub fn check_working(report: Option<&Report>) -> Result<(), String> {
    let blocker = report.map(|report| report.blockers.iter().find(|b| b.kind == BlockerKind::SavepointStore));
    let problem = match blocker {
        None => "no peer that holds a lease answers.".into(),
        Some(Some(blocker)) => blocker.to_string(),
        Some(None) => return Ok(()),
    };
    Err(format!("every host has this program already, but {problem} To apply new credentials, use --resume"))
}

/// A host that the roll has not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingHost {
    pub slot: usize,
    pub addr: SocketAddr,
    /// Whether it runs a process that the cluster may rely on, and that the roll must stop.
    pub needs_restart: bool,
    /// A drained host gets the program, but no process.
    pub is_drained: bool,
}

impl PendingHost {
    pub fn of(slot: usize, addr: SocketAddr, host: &HostSurvey, program: u64) -> Option<Self> {
        let is_old = host.program() != program;
        let pending =
            Self { slot, addr, needs_restart: is_old && host.is_running, is_drained: host.is_drained() };
        (is_old || host.is_on_trial).then_some(pending)
    }
}

/// The live member at this address.
pub fn member_at(report: &Report, addr: SocketAddr) -> Option<(&NodeId, &MemberReport)> {
    report.members.iter().find(|(_, member)| member.addr == addr && is_live(member))
}

fn is_live(member: &MemberReport) -> bool {
    matches!(member.state, MemberState::Up | MemberState::Draining)
}

/// The hosts to roll next. Those that need no restart come first and together, because a majority may need all of
/// them. The others follow one at a time: those without a live member first, and the leader last.
pub fn next_hosts(pending: &[PendingHost], report: Option<&Report>) -> Vec<PendingHost> {
    let harmless: Vec<PendingHost> = pending.iter().copied().filter(|host| !host.needs_restart).collect();
    if !harmless.is_empty() {
        return harmless;
    }
    let leads = |host: &PendingHost| {
        let report = report?;
        member_at(report, host.addr).map(|(node, _)| report.leader.as_ref() == Some(node))
    };
    pending.iter().copied().min_by_key(leads).into_iter().collect()
}

/// The health that the cluster must regain after a restart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClusterHealth {
    voters: usize,
    short_of_copies: u64,
    unreadable: u64,
}

impl ClusterHealth {
    pub fn of(report: &Report) -> Self {
        Self {
            voters: report.members.values().filter(|member| is_live(member) && member.votes).count(),
            short_of_copies: report.actors.short_of_copies,
            unreadable: report.actors.unreadable,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrialVerdict {
    Passed,
    Waits,
    /// The program does not work, for this reason, and the previous one must be restored.
    Failed(String),
    /// The roll must stop for this reason, which is not the program's fault.
    Undecided(String),
}

/// Judges the process that a roll has started on one host.
pub struct ProgramTrial {
    pub addr: SocketAddr,
    pub program: u64,
    pub before: ClusterHealth,
    pub timeout: Duration,
    /// How often the host had restarted its process before the trial.
    pub restarts: u64,
    /// When the process was first seen as a member.
    pub joined: Option<Duration>,
}

impl ProgramTrial {
    /// `report` must come from a peer with a lease, and `host` must be more recent. `now` is the time since the start.
    pub fn judge(&mut self, host: &HostSurvey, report: Option<&Report>, now: Duration) -> TrialVerdict {
        if host.is_stopped {
            return TrialVerdict::Undecided("another command has stopped the job".into());
        } else if host.outcome() == Some(RunEnd::Finished) {
            return TrialVerdict::Undecided(JOB_HAS_ENDED.into());
        } else if host.is_drained() {
            return TrialVerdict::Passed;
        } else if !host.is_running {
            return TrialVerdict::Failed(host.exit().unwrap_or(ProcessExit::Vanished).to_string());
        } else if let Some(exit) = host.last_restart.as_ref().filter(|_| host.restarts > self.restarts) {
            return TrialVerdict::Failed(exit.to_string());
        }
        match self.check(report, now) {
            TrialVerdict::Passed => TrialVerdict::Passed,
            verdict if now >= self.timeout => verdict,
            _ => TrialVerdict::Waits,
        }
    }

    /// The verdict if the time were up.
    fn check(&mut self, report: Option<&Report>, now: Duration) -> TrialVerdict {
        let within = humantime::format_duration(self.timeout);
        let found = report.and_then(|report| Some((report, member_at(report, self.addr)?.1)));
        let Some((report, member)) = found else {
            return TrialVerdict::Failed(format!("is not a live member after {within}"));
        };
        let declared = member.software.as_ref().map_or(0, |software| software.program);
        if declared != self.program {
            return TrialVerdict::Failed(format!(
                "reports program number {declared} (does it set the number instead of using STANDIN_PROGRAM?)"
            ));
        }
        let (joined, health) = (*self.joined.get_or_insert(now), ClusterHealth::of(report));
        // In a large cluster, another member may have taken over the vote.
        let live = report.members.values().filter(|member| is_live(member)).count();
        let voters = self.before.voters.max(if live >= 3 { 3 } else { 0 });
        if health.unreadable > self.before.unreadable {
            TrialVerdict::Failed(format!("cannot restore {}", count(health.unreadable, "actor", "actors")))
        } else if !member.votes && health.voters < voters {
            TrialVerdict::Undecided(format!("its process is still not a voter after {within}"))
        } else if health.short_of_copies > self.before.short_of_copies {
            let actors = count(health.short_of_copies, "actor has", "actors have");
            TrialVerdict::Undecided(format!("{actors} too few copies after {within}"))
        } else if now < joined + PROBATION {
            TrialVerdict::Waits
        } else {
            TrialVerdict::Passed
        }
    }
}

#[cfg(test)]
mod tests;
