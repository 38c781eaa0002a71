//! Savepoints, recovery from them, and rescue.

mod after_recovery;
mod departures;
mod downloads;
mod edge_cases;
mod frozen_claimants;
mod incremental;
mod operators;
mod recovery;
mod rescue;
mod restart;
mod retention;
mod sessions;
mod site;
mod slow_deletions;
mod stores;
mod taking;
mod unattended;
mod waits;

use raft_tests::{job_process, support};
