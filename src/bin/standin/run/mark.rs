//! The order of everything that happens to a job on hosts. docs/internals/launcher.md explains it.
//!
//! Every request to a host carries a mark, and the host refuses it if its own mark is higher.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Counts the runs of a job, or the rolls of a run. The lower half is random, and orders two with the same count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RunNumber(u64);

impl RunNumber {
    /// Stands for every run, including those that a delayed command may still begin.
    pub const ALL: Self = Self(u64::MAX);

    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }

    /// The runs of earlier releases have the tie-break 0.
    pub fn next(self, tie_break: u32) -> Self {
        let count = ((self.0 >> 32) + 1).min(u64::from(u32::MAX - 1));
        Self(count << 32 | u64::from(tie_break.max(1)))
    }

    pub fn at(self, phase: RunPhase) -> HostMark {
        HostMark { run: self, phase, roll: None }
    }
}

impl fmt::Display for RunNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Hosts store these numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RunPhase {
    /// The run exists, so all earlier ones are over.
    #[default]
    Known = 0,
    Started = 1,
    /// No process of the run starts again.
    Stopped = 2,
    /// A launcher has also written the run's output.
    Reported = 3,
    /// That launcher has exited with status 0.
    Delivered = 4,
    /// The host has deleted the job.
    Closed = 5,
}

const PHASES: [RunPhase; 6] = {
    use RunPhase::{Closed, Delivered, Known, Reported, Started, Stopped};
    [Known, Started, Stopped, Reported, Delivered, Closed]
};

/// The default is the mark of a host that has never heard of the job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HostMark {
    pub run: RunNumber,
    pub phase: RunPhase,
    /// The last roll of a started run.
    pub roll: Option<RunNumber>,
}

impl HostMark {
    pub const DISCARDED: Self = Self { run: RunNumber::ALL, phase: RunPhase::Closed, roll: None };

    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('.');
        let run = RunNumber::parse(parts.next()?)?;
        let phase = *PHASES.get(parts.next()?.parse::<usize>().ok()?)?;
        Some(Self { run, phase, roll: parts.next().and_then(RunNumber::parse) })
    }

    /// Whether a host with this mark executes a request, as the function `admit` in `host.sh` decides.
    pub fn admits(self, request: Self) -> bool {
        Self { roll: request.roll.and(self.roll), ..self } <= request
    }
}

impl fmt::Display for HostMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.run, self.phase as u8)?;
        self.roll.map_or(Ok(()), |roll| write!(f, ".{roll}"))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::run::ssh::FUNCTIONS;

    #[test]
    fn a_host_orders_marks_as_the_launcher_does() {
        let [first, second] = [9, 10].map(|tie_break| RunNumber::default().next(tie_break));
        let rolled = |roll| HostMark { roll: Some(roll), ..first.at(RunPhase::Started) };
        let mut marks = vec![rolled(first), rolled(second), second.at(RunPhase::Known), HostMark::DISCARDED];
        marks.extend([RunPhase::Known, RunPhase::Started, RunPhase::Closed].map(|phase| first.at(phase)));
        let (mut script, mut expected) = (format!("{FUNCTIONS}dir=$PWD id=a\n"), String::new());
        for (held, request) in marks.iter().flat_map(|held| marks.iter().map(move |request| (held, request)))
        {
            script +=
                &format!("echo a={held} >marks; (admit {request} && raise {request}); echo $? $(mark)\n");
            let (status, after) = if held.admits(*request) { (0, held.max(request)) } else { (113, held) };
            expected += &format!("{status} {after}\n");
            assert_eq!(HostMark::parse(&held.to_string()), Some(*held));
        }
        let dir = tempfile::tempdir().unwrap();
        let output = Command::new("sh").args(["-c", &script]).current_dir(dir.path()).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
    }
}
