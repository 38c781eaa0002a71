//! Data and names of earlier releases. See `raft-tests/data/README.md`.

mod archive;
mod binaries;
mod child;
mod first_savepoint;
mod golden;
mod job;
mod levels;
mod released_names;
mod savepoints;

use raft_tests::support;
