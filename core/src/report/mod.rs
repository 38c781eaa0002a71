//! The parts of the public reports that the state machines compute.

mod blocker_kind;
mod impact;
mod job;
mod task;

pub use blocker_kind::BlockerKind;
pub use impact::{ActorCounts, DeathCost};
pub use job::{JobReport, RunningTask, StageReport, TaskFailure, write_seconds};
pub use task::{AttemptOutcome, AttemptReport, TaskReport};
