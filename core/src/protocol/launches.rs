//! The current run of a job that `standin run` has started on hosts.
//!
//! A resume cannot stop the processes on hosts that ssh does not reach, and only the cluster sees every member. The log
//! therefore holds the highest run that any process has declared. A process of a lower run gets no further tasks or
//! actors, and drains itself. It is still admitted, because the majority may need its vote and its copies.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

use crate::protocol::level::Level;
use crate::protocol::state::{Standing, State};

const LABEL: &str = "standin.run";

/// One start or resume of a job by the launcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Launch {
    /// The start of the job's id. A new job can continue from another one's savepoint, and counts its runs anew.
    pub job: u64,
    pub run: u64,
}

impl Launch {
    /// Parses two hexadecimal numbers with a dot between them.
    pub fn parse(text: &str) -> Option<Self> {
        let (job, run) = text.split_once('.')?;
        Some(Self { job: u64::from_str_radix(job, 16).ok()?, run: u64::from_str_radix(run, 16).ok()? })
    }

    pub fn declared_in(labels: &BTreeMap<String, String>) -> Option<Self> {
        Self::parse(labels.get(LABEL)?)
    }

    pub fn declare_in(self, labels: &mut BTreeMap<String, String>) {
        labels.insert(LABEL.to_owned(), self.to_string());
    }
}

impl fmt::Display for Launch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}.{:016x}", self.job, self.run)
    }
}

impl State {
    /// The later run of the same job that has replaced this one, if any.
    pub fn successor_of(&self, launch: Launch) -> Option<Launch> {
        self.extension.launch.filter(|current| current.job == launch.job && current.run > launch.run)
    }

    /// Records the run of a process that has just been admitted, and takes all work from those of lower runs.
    pub(super) fn admit_launch(&mut self, labels: &BTreeMap<String, String>) {
        let Some(launch) = Launch::declared_in(labels).filter(|_| self.extension.level >= Level::MAJORITIES)
        else {
            return;
        };
        self.extension.launch = self.successor_of(launch).or(Some(launch));
        let outdated = self.members.values().filter(|member| {
            member.standing == Standing::Up
                && Launch::declared_in(&member.labels).is_some_and(|own| self.successor_of(own).is_some())
        });
        let outdated = Vec::from_iter(outdated.map(|member| member.incarnation));
        self.extension.draining.extend(outdated);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Incarnation, NodeId, RaftId};
    use crate::protocol::state::Member;

    /// Admits processes with these labels in turn. Returns the log's run, and the positions of those without work.
    fn admit(level: Level, launches: &[&str]) -> (Option<u64>, Vec<u64>) {
        let mut state = State::default();
        state.extension.level = level;
        for (at, launch) in (0..).zip(launches) {
            let mut labels = BTreeMap::new();
            Launch::parse(launch).inspect(|launch| launch.declare_in(&mut labels));
            let member = Member {
                incarnation: Incarnation(at),
                raft_id: RaftId(at),
                addr: ([10, 0, 0, 1], 7400).into(),
                standing: Standing::Up,
                kinds: Default::default(),
                labels: labels.clone(),
                nonce: 0,
                silent_ms: 0,
            };
            state.members.insert(NodeId::new(format!("node-{at}")).unwrap(), member);
            state.admit_launch(&labels);
        }
        let draining = state.extension.draining.iter().map(|process| process.0);
        (state.extension.launch.map(|launch| launch.run), draining.collect())
    }

    #[test]
    fn a_higher_run_takes_the_work_of_earlier_and_later_members_of_a_lower_one() {
        assert_eq!(admit(Level::NEWEST, &["a.1", "a.2", "a.1", "a.2"]), (Some(2), vec![0, 2]));
    }

    #[test]
    fn another_job_and_a_process_without_a_launcher_are_not_compared() {
        assert_eq!(admit(Level::NEWEST, &["a.5", "", "b.1"]), (Some(1), vec![]));
    }

    #[test]
    fn a_lower_level_ignores_runs_as_earlier_releases_do() {
        assert_eq!(admit(Level::LARGE_DATA, &["a.1", "a.2"]), (None, vec![]));
    }
}
