//! Fixed programs and faults for situations that few random seeds reach. The seeds take turns among them.

use std::time::Duration;

use super::episodes::MachineFault::{BrokenLog, ExhaustedDisk, FullDisk, HungTasks, Isolated, Killed};
use super::episodes::{Episode, MachineFault, ProlongedStages};
use super::evaluate::ProgramEvent::{self, FailureArrives, TaskEnds};
use super::evaluate::mix;
use super::generate::{SpawnTime, StageShape, Statement, TaskBehavior};

pub const SCRIPTED_MACHINES: usize = 3;

/// A program and its only episode. A short stage has a failure, and a longer one follows after a pause.
pub fn script(seed: u64) -> (Vec<Statement>, Episode) {
    let (failure, result) = (FailureArrives(mix(0, 1)), TaskEnds(mix(0, 2), 1));
    let episode = match seed % 5 {
        // The job restarts without a process that has received a failure.
        0 => episode(failure, &[(Isolated, 8), (Killed, 1), (Killed, 1)]),
        1 => episode(result, &[(Isolated, 40), (Killed, 40), (BrokenLog, 40)]),
        2 => episode(result, &[(FullDisk, 100); SCRIPTED_MACHINES]),
        3 => episode(result, &[(ExhaustedDisk, 5); SCRIPTED_MACHINES]),
        _ => episode(result, &[(HungTasks, 680); SCRIPTED_MACHINES]),
    };
    let pause = Statement::Pause { millis: 2000 };
    (vec![stage(1, 0, TaskBehavior::FailsOnce), pause, stage(2, 12, TaskBehavior::Plain)], episode)
}

fn stage(id: u64, steps: u64, behavior: TaskBehavior) -> Statement {
    Statement::Stage(StageShape {
        id,
        name: Some(format!("stage {id}")),
        tasks: 4,
        steps,
        has_large_results: false,
        is_streamed: true,
        behavior,
        spawn_times: [SpawnTime::AtTheEnd; 2],
        restores_only_in_retries: false,
        outlasts: None,
    })
}

/// Each fault has its length in seconds.
fn episode(event: ProgramEvent, faults: &[(MachineFault, u64)]) -> Episode {
    let faults = faults.iter().map(|(fault, seconds)| (*fault, Duration::from_secs(*seconds))).collect();
    // The isolated process must return while the job is still running.
    let prolonged =
        if matches!(event, FailureArrives(_)) { ProlongedStages::All } else { ProlongedStages::None };
    Episode { event, prolonged, delay: Duration::from_millis(500), faults }
}
