//! Stages of tasks, as one process takes part in them.
//!
//! - `map`, `results`, `iterate`, `context`, `command`, `stored`, `stored_bytes` and `release` are the API.
//! - `scope` names the stages, `inputs` holds their inputs, and `input_values` fetches the handles in those.
//! - `allocation` divides this machine's cores and resources among the stages, and `resources` applies its decisions.
//! - `turns` and `catch_up` order concurrent stages, so that their names are numbered alike in all processes.
//!   `starts`, `claim` and `delegation` detect the cases in which that fails.
//! - `reuse` opens the stages that declare their parameters. `notices` warns of the stored results of the others.
//! - `reader` follows a stage's result log, `fetch` gets the results, and `delivery` verifies them. `finished` keeps a
//!   finished job from running.
//! - `runner` exchanges tasks with the scheduler, `lanes` executes them, and `attempt` is what a running task shares
//!   with both. `grace` says how long a cancelled task may continue, and `fraction` estimates a task's time left.

pub(super) mod added_inputs;
mod attempt;
mod catch_up;
mod claim;
#[cfg(feature = "job")]
mod command;
mod context;
mod delegation;
mod delivery;
mod fetch;
mod finished;
mod fraction;
mod grace;
mod input_values;
mod inputs;
pub(super) mod iterate;
mod lanes;
mod machine;
mod map;
mod notices;
mod plan;
mod priority;
mod publish;
mod reader;
mod release;
mod resources;
mod results;
pub(super) mod reuse;
mod runner;
mod saves;
mod scope;
mod starts;
mod stored;
mod stored_bytes;
mod turns;

use standin_core::allocation;

#[cfg(feature = "job")]
pub use command::CommandEvent;
pub use context::{ContextError, Task, TaskError};
pub use map::Map;
pub(super) use plan::{ResultCheck, StageMemory};
pub(super) use reader::{OUTDATED_FAILURE, read_archive};
pub(super) use resources::ResourcePool;
pub use results::Results;
pub(super) use reuse::CurrentRun;
pub use reuse::{Parameters, ReusePreview};
pub(super) use scope::StageScope;
pub use stored::Stored;
pub use stored_bytes::{BytesWriter, StoredBytes};
