//! Rolling a user's program forward and back.

mod ledgers;
mod placement;
mod postponing;
mod rollback;

use raft_tests::support;
