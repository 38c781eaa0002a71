//! The faults of one run of a trial: what fails, when, and for how long.

use std::time::Duration;

use super::Trial;
use crate::util::prng::Prng;

/// The percentage of faults that wait for a step of the protocol.
const AT_A_STEP_PERCENT: u64 = 33;
/// A fault starts to wait for its step this much before the step's time in the run without faults.
const STEP_MARGIN: Duration = Duration::from_millis(200);
/// Only this many steps of each kind are recorded.
const MAX_STEPS: usize = 10_000;

/// What happens to a machine for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// It dies, and another one comes with an empty disk.
    Loss,
    /// Its process dies, and begins again with the disk that it had.
    Restart,
    /// Its process stands still.
    Pause,
    /// It is cut off from the others, alone or with up to half of the machines.
    Partition,
    /// It cannot send to the others, or cannot receive from them.
    OneWayCut,
    /// All links between all machines are cut.
    NetworkOutage,
    /// Its process receives SIGTERM, and is started again with its disk.
    Stop,
    /// Its process is drained, and is started again with its disk.
    Drain,
    /// It dies together with a majority or all of the others, and machines with empty disks recover the cluster.
    Wave,
}

/// The faults that lose no disk.
const OUTAGES: [Fault; 5] =
    [Fault::Restart, Fault::Pause, Fault::Partition, Fault::OneWayCut, Fault::NetworkOutage];

/// A step of the protocol that takes only milliseconds, so that a fault at a random time would rarely interrupt it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProtocolStep {
    Creation,
    StageStart,
    /// A process asks for the job's result, or receives it.
    JobEnd,
}

impl ProtocolStep {
    pub(super) const ALL: [Self; 3] = [Self::Creation, Self::StageStart, Self::JobEnd];
}

/// How long a run took, and when each kind of step occurred in it.
#[derive(Debug, Default)]
pub(super) struct RunTimes {
    pub(super) took: Duration,
    steps: [Vec<Duration>; ProtocolStep::ALL.len()],
}

impl RunTimes {
    pub(super) fn note(&mut self, step: ProtocolStep, at: Duration) {
        let times = &mut self.steps[step as usize];
        times.extend((times.len() < MAX_STEPS).then_some(at));
    }

    fn any_step(&self, random: &mut Prng) -> Option<(ProtocolStep, Duration)> {
        let step = *random.pick(&ProtocolStep::ALL);
        let times = &self.steps[step as usize];
        (!times.is_empty()).then(|| (step, *random.pick(times)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PlannedFault {
    pub(super) fault: Fault,
    /// The earliest time at which it strikes.
    pub(super) at: Duration,
    /// From then on, it waits for the next step of this kind, or else for the job's end.
    pub(super) step: Option<ProtocolStep>,
    pub(super) length: Duration,
}

impl Trial {
    /// Draws the faults of a run from the times of the run without faults. The last fault comes first.
    pub(super) fn draw_faults(&self, calm: &RunTimes, random: &mut Prng) -> Vec<PlannedFault> {
        let mut kinds = vec![Fault::Loss; self.kills];
        kinds.extend((0..self.outages).map(|_| *random.pick(&OUTAGES)));
        kinds.extend((0..self.stops).map(|_| *random.pick(&[Fault::Stop, Fault::Drain])));
        kinds.extend((0..self.recoveries).map(|_| Fault::Wave));
        let plan = |fault| {
            let any_time = calm.took * random.below(1_000_000) as u32 / 1_000_000;
            let length = random.fault_length();
            let step = calm.any_step(random).filter(|_| random.chance(AT_A_STEP_PERCENT));
            let at = step.map_or(any_time, |(_, at)| at.saturating_sub(STEP_MARGIN));
            PlannedFault { fault, at, step: step.map(|(step, _)| step), length }
        };
        let mut faults = Vec::from_iter(kinds.into_iter().map(plan));
        faults.sort_unstable_by_key(|planned| std::cmp::Reverse(planned.at));
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_outage_has_every_order_of_magnitude_and_starts_at_every_step() {
        let mut calm = RunTimes { took: Duration::from_secs(10), ..RunTimes::default() };
        ProtocolStep::ALL.into_iter().for_each(|step| calm.note(step, Duration::from_secs(1)));
        let faults = Trial::of(3).outages(2000).draw_faults(&calm, &mut Prng::new(1));
        for outage in OUTAGES {
            let own = || faults.iter().filter(|planned| planned.fault == outage);
            for digits in 1..=5 {
                let count = own().filter(|planned| planned.length.as_millis().ilog10() == digits).count();
                assert!((50..110).contains(&count), "{outage:?}: {count} lengths of about 10^{digits} ms");
            }
            assert!(own().all(|planned| (10..=900_000).contains(&planned.length.as_millis())));
            assert!(ProtocolStep::ALL.iter().all(|step| own().any(|planned| planned.step == Some(*step))));
        }
    }
}
