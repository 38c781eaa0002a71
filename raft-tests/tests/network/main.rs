//! Partitions, slow or congested links, and certificates.

mod blocked_links;
mod certificates;
mod congestion;
mod dead_peers;
mod issuers;
mod partitions;
mod slow_links;
mod slow_transfers;
mod tokens;

use raft_tests::{job_process, support};
