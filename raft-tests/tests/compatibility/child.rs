//! The child processes whose data directories are recorded for a release.

use chaos_process::child::serve;
use serde::{Deserialize, Serialize};
use std::process::Command;

use crate::support::child_peer::{self, runtime};
use crate::{golden, job};

#[derive(Serialize, Deserialize)]
pub enum Role {
    /// A peer of the cluster that loses power.
    Golden(golden::Role),
    /// A process of the half-finished job.
    GoldenJob(golden::Role),
}

pub fn command() -> Command {
    child_peer::command(module_path!())
}

#[test]
#[ignore = "make test: other tests start it as their child process"]
fn child_process() {
    child_peer::run(|role| match role {
        Role::Golden(role) => serve(&runtime(), golden::start_writer(role), async |_, ()| ()),
        Role::GoldenJob(role) => {
            serve(&runtime(), job::start_writer(role), async |_, ()| job::results_seen())
        }
    });
}
