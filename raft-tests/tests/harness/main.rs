//! The library's test harness, `standin::testing`.

mod seeds;
mod simulation;

use raft_tests::support;
