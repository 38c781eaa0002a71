//! Runs random programs that use the whole task API, under faults of every length.
//!
//! `generate` draws a program, `execute` runs it in each process, and `evaluate` computes its values sequentially.
//! `episodes` draws the faults, `run` injects them, and `check` judges the `record` of what happened.

mod check;
mod episodes;
mod evaluate;
mod execute;
mod generate;
mod record;
mod run;

use crate::scenario::Scenario;

pub const SCENARIO: Scenario =
    Scenario { command: "programs", play: |seed, trace| Box::pin(run::play(seed, trace)) };
