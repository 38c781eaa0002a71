//! A job that runs in every process: long tasks that save progress, beside a loop of short tasks that misbehave. This
//! workload runs only in simulations.

mod check;
mod program;
mod record;
#[cfg(test)]
mod tests;

pub use check::{CANCELLATION_CHECKS, CANCELLING, JOB_CHECKS, judge};
pub use program::{JobPhase, JobWorld, Program};
pub use record::{InjectedCancellation, JobRecord, OPERATOR};
