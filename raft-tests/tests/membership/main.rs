//! Membership: joining, leaving, replacement and changes of voters.

mod absences;
mod departures;
mod discovery;
mod disk_identity;
mod expiry;
mod failing_disks;
mod handover;
mod joining;
mod joint_consensus;
mod leader_failure;
mod removed_voters;
mod replacement;
mod slow_members;
mod spot;
mod stable;
mod unnamed;

use raft_tests::{job_process, support};
