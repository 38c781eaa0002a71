//! Shared code of the benchmark programs: running contenders, storing their samples, and formatting the results.
//!
//! A machine's speed drifts, so figures from different times are not comparable. [`turns`] therefore runs the
//! contenders in turn (A, B, C, A, B, C, …), each in a new process. The [`Samples`] of one [`Part`] are printed by
//! [`details`], and those of all parts become one [`page`].
#![forbid(unsafe_code)]

mod conditions;
pub mod counter;
mod details;
mod figures;
mod format;
pub mod measures;
mod page;
mod samples;
mod turns;
mod whole;

pub use conditions::Conditions;
pub use details::details;
pub use figures::{Figures, median};
pub use measures::{Measure, Part};
pub use page::page;
pub use samples::{Parameter, STANDIN, Samples, cache_directory};
pub use turns::{Sample, sample, turns};
pub use whole::{RuntimeClock, all_pieces};
