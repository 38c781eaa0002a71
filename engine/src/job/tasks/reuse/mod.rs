//! Stages with declared parameters, which reuse stored work by its content. docs/internals/reuse.md has the design.
//!
//! - `parameters` is the API.
//! - `earlier` reads what the stages of earlier runs have stored.
//! - `decide` applies the core's rules to that, and `open` makes one process's decision that of all.
//! - `superseded` deletes the data of replaced and revised stages.

mod decide;
mod earlier;
mod open;
mod parameters;
pub(in crate::job) mod superseded;

pub(in crate::job) use earlier::CurrentRun;
pub(super) use earlier::inherited_results;
pub(super) use open::{DeclaredStage, open, preview};
pub use parameters::{Parameters, ReusePreview};
