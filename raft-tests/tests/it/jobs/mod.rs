//! Jobs: tasks, topics and the shared result.

mod actor_calls;
mod actor_defaults;
mod blocked_links;
mod broken_actors;
mod checkpoint_cost;
mod crew;
mod failures;
mod finishing;
mod full_disks;
mod identity;
mod last_saves;
mod lifecycle;
mod long_tasks;
mod losses;
mod progress;
mod refusals;
mod resources;
mod restarts;
mod revisions;
mod scheduling;
mod stalls;
mod swaps;
mod task_failures;
mod topics;
mod trial;
mod values;
