//! Calls from peers: deadlines, errors, cancellation and fairness.

mod cancellation;
mod deadlines;
mod errors;
mod fairness;
mod interrupted;
mod leader_queries;
mod reads;

use raft_tests::support;
