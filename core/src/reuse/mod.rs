//! Decides which stored results a run reuses. Pure: docs/internals/reuse.md has the design.
//!
//! - `runs` numbers the runs of a job, and keeps the requests to compute a stage again.
//! - `computation` compares the parameters and the code of two stages.
//! - `record` is what a stage stores about itself, including what it has inherited.
//! - `catalog` finds the stored work of each input, and `summary` tells the user what was found.
//! - `superseded` says which values a replaced stage can lose.

mod catalog;
mod computation;
mod record;
mod runs;
mod summary;
mod superseded;
#[cfg(test)]
mod tests;

pub use catalog::{
    Candidates, EarlierStage, EditTime, Found, GroupSelection, Rejection, ResumeMode, ReuseCatalog,
    WorkProgress,
};
pub use computation::{Computation, Declaration, Digest, digest};
pub use record::{Inheritance, InheritedRange, StagePlace, StageRecord};
pub use runs::{DeclaredRuns, Redo, RunAdmission, RunRequest, RunTerms};
pub use summary::{ReuseSummary, Wording, list_names};
pub use superseded::owner_of_data;
