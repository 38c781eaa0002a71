//! Plans for the [job workload](crate::work::jobs): small clusters with faults and an operator, and no other work.

use serde::{Deserialize, Serialize};

use crate::operator::CHORES;
use crate::plan::{Draw, Ending, Fault, Plan, Step, family};

/// The settings of the workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Jobs {
    /// The machine on which every task fails, counted from 0.
    pub broken: Option<usize>,
    /// Whether one task kills every process that runs it.
    pub aborts: bool,
    /// Whether the operator reads the task records, cancels the job and resumes it after the faults.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cancelled: bool,
}

/// Every run draws from these families.
const USUAL: [u64; 4] = [family::KILL, family::KILL, family::DRAIN, family::STOP];
/// Each of these is added in some runs.
const OCCASIONAL: [u64; 9] = [
    family::ISOLATE,
    family::SPLIT,
    family::FREEZE,
    family::POWER_CUT,
    family::USURP,
    family::STALL,
    family::CRASH_AT,
    family::HAND_OVER,
    family::STORM,
];

impl Plan {
    /// The plan of a seed in the profile `cancelled`.
    pub fn cancelled_job(seed: u64, peers: Option<usize>, seconds: u64) -> Self {
        let plan = Self::jobs(seed, peers, seconds);
        Self { jobs: plan.jobs.map(|jobs| Jobs { is_cancelled: true, ..jobs }), ..plan }
    }

    /// The plan of a seed in the profile `jobs`.
    pub fn jobs(seed: u64, peers: Option<usize>, seconds: u64) -> Self {
        let mut draw = Draw::new(seed ^ 0x10b5_0000);
        let peers = peers.unwrap_or(*draw.random.pick(&[3, 3, 4, 5]));
        let occasional = OCCASIONAL.into_iter().filter(|_| draw.random.chance(25));
        let families: Vec<u64> = USUAL.into_iter().chain(occasional).collect();
        let most_gap = *draw.random.pick(&[3000, 5000, 8000]);
        let mut steps = vec![];
        let mut at_ms = draw.between(0, most_gap);
        while at_ms < seconds * 1000 {
            let (one, chore) = (*draw.random.pick(&families), draw.random.below(CHORES));
            let fault = match if draw.random.chance(35) { draw.chore(chore, 1) } else { draw.fault(one, 1) } {
                // More machines would take longer to simulate, and run no tasks.
                Fault::Grow { many } => Fault::Grow { many: many.min(2) },
                Fault::Churn { many } => Fault::Churn { many: many.min(3) },
                fault => fault,
            };
            steps.push(Step { at_ms, fault });
            at_ms += draw.between(50, most_gap);
        }
        let broken = draw.random.chance(30).then(|| draw.random.below(peers as u64) as usize);
        Self {
            stand_ins: 100,
            // The job's end takes the place of this ending.
            operator: Some(Ending::Farewell),
            combined: None,
            jobs: Some(Jobs { broken, aborts: draw.random.chance(35), is_cancelled: false }),
            steps,
            ..Self::combined(seed, Some(peers), seconds)
        }
    }
}
