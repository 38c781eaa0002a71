//! The pure core: every decision of the protocol as a value-in, value-out step.
//!
//! Nothing here does I/O, reads a clock, draws a random number or iterates a hash map, so that each
//! rule can be tested in virtual time and every peer that applies the same log reaches the same state.

pub mod absences;
pub mod actor_table;
pub mod actor_watch;
pub mod apply;
pub mod apply_times;
pub mod call_order;
pub mod charter;
mod client_sessions;
pub mod command;
mod commits;
pub mod constants;
pub mod copies;
pub mod copy_rules;
pub mod death_cost;
pub mod delays;
mod departures;
pub mod disk_set;
pub mod election_timer;
mod entry_summary;
pub mod event;
mod event_diff;
mod event_text;
pub mod failover;
pub mod failover_delay;
pub mod fence;
pub mod founding;
pub mod launches;
pub mod lease;
pub mod level;
pub mod naming;
pub mod on_call;
mod orphans;
mod packed_entry;
pub mod placement;
pub mod pledge;
pub mod proposal;
pub mod quorum_probe;
pub mod reliable;
pub mod repair_plan;
pub mod repair_queue;
pub mod restoration;
pub mod restore_queue;
pub mod savepoint;
#[cfg(test)]
mod savepoint_tests;
pub mod silences;
mod spent_nonces;
pub mod stable;
pub mod stalled_actors;
pub mod state;
mod trimming;
pub mod upgrade;
pub mod upload_plan;
pub mod values;
pub mod voters;

/// For the model, which feeds these rules.
#[cfg(feature = "canary")]
pub use crate::util::collections::VecMap;

#[cfg(test)]
mod apply_golden;
#[cfg(test)]
mod apply_random;
#[cfg(feature = "golden")]
pub mod golden;
#[cfg(test)]
mod scenarios;
