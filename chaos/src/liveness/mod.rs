//! Checks that a job advances or reports a true blocker.
//!
//! `check` is the pure checker. [`LivenessMonitor`] samples a simulation for it, without affecting the run.

mod check;
#[cfg(test)]
mod tests;

use standin::Peer;
use standin::testing::{Process, World};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use self::check::{Failover, Impediment};
use self::check::{LivenessChecker, Observation, link_faults};
use crate::scenario::{COVERED, Checked};
use crate::trace::{Trace, elapsed};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

pub struct MachineSample {
    pub machine: usize,
    /// `None` until its peer has started.
    pub running: Option<(Peer, Process)>,
    /// The monitor adds freezes, restarts and the faults of links.
    pub faults: Vec<Impediment>,
}

pub struct LivenessMonitor {
    checker: LivenessChecker,
    world: World,
    trace: Trace,
    /// The sender and the receiver of each link that is cut.
    cuts: BTreeSet<(usize, usize)>,
    /// The machines that have started a process since the last sample.
    started: BTreeSet<usize>,
    /// See [`Observation::restarted`].
    pub restarted: BTreeSet<usize>,
    /// See [`Observation::is_ending`].
    pub is_ending: bool,
    /// See [`Observation::saves_result`].
    pub saves_result: bool,
    /// See [`Observation::has_suspect_task`].
    pub has_suspect_task: bool,
    last: Observation,
    covered: BTreeSet<String>,
}

impl LivenessMonitor {
    pub fn new(machines: usize, failover: Failover, world: World, trace: Trace) -> Self {
        let (cuts, started, restarted, last, covered) = Default::default();
        Self {
            checker: LivenessChecker::new(machines, failover),
            world,
            trace,
            cuts,
            started,
            restarted,
            is_ending: false,
            saves_result: false,
            has_suspect_task: false,
            last,
            covered,
        }
    }

    /// Cuts a link in one direction.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cuts.insert((from, to));
        self.world.network().cut(World::host(from), World::host(to));
    }

    pub fn heal_links(&mut self) {
        self.cuts.clear();
        self.world.network().heal_all();
    }

    /// Records an outage that may be too short to be sampled.
    pub fn note_start(&mut self, machine: usize) {
        self.started.insert(machine);
    }

    pub fn is_due(&self) -> bool {
        elapsed() >= self.last.at + SAMPLE_INTERVAL
    }

    /// The machines that had a blocker in the last sample.
    pub fn blocked(&self) -> BTreeSet<usize> {
        self.last
            .blockers
            .iter()
            .filter(|(_, kinds)| !kinds.is_empty())
            .map(|(machine, _)| *machine)
            .collect()
    }

    /// `progress` changes whenever the workload advances, and is `None` while no job runs.
    pub fn sample(&mut self, progress: Option<usize>, samples: Vec<MachineSample>) -> Checked {
        let mut faults = link_faults(&Vec::from_iter(samples.iter().map(|it| it.machine)), &self.cuts);
        let (has_newcomer, restarted) = (!self.started.is_empty(), self.restarted.clone());
        faults.extend(std::mem::take(&mut self.started).into_iter().map(|it| (it, Impediment::Down)));
        let (mut blockers, mut copies) = (BTreeMap::new(), BTreeSet::new());
        for MachineSample { machine, running, faults: own } in samples {
            faults.extend(own.into_iter().map(|fault| (machine, fault)));
            let Some((peer, process)) = running else { continue };
            if process.is_frozen() {
                faults.insert((machine, Impediment::Down));
                continue;
            }
            let reported = peer.report().blockers;
            let kinds = Vec::from_iter(reported.iter().map(|blocker| blocker.kind));
            if kinds != self.last.blockers.get(&machine).cloned().unwrap_or_default() {
                let awaited = Vec::from_iter(reported.iter().map(|blocker| (blocker.kind, &blocker.awaited)));
                self.trace.say(format_args!("machine {machine} ({}) waits for {awaited:?}", peer.node_id()));
            }
            for situation in kinds.iter().map(|kind| format!("{COVERED}blockers of kind {kind:?}")) {
                if self.covered.insert(situation.clone()) {
                    self.trace.say(situation);
                }
            }
            let of_others = reported.iter().filter(|blocker| blocker.node != *peer.node_id());
            copies.extend(of_others.map(|blocker| (machine, blocker.kind)));
            blockers.insert(machine, kinds);
        }
        self.last = Observation {
            at: elapsed(),
            progress,
            faults,
            has_newcomer,
            restarted,
            is_ending: self.is_ending,
            saves_result: self.saves_result,
            has_suspect_task: self.has_suspect_task,
            blockers,
            copies,
        };
        Ok(self.checker.check(&self.last)?)
    }
}
