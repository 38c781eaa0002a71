//! A job that a release left half finished, with the actor features that c205d37 did not have.
//!
//! `record` runs the job until it is half finished and kills all its processes. `resume` runs the same program on the
//! data directories that were left.

mod actors;
mod record;
mod resume;

pub use record::{results_seen, start_writer};

use serde::{Deserialize, Serialize};
use standin::id::NodeId;
use standin::job::{Job, Map};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use super::golden::Role;

const NODES: [&str; 3] = ["worker-1", "worker-2", "worker-3"];
/// Number of tasks of the first map, which the release finished.
const FINISHED_TASKS: u64 = 40;
/// Number of tasks of the second map, which the release did not finish.
const INTERRUPTED_TASKS: u64 = 300;

/// The result of a task.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Square {
    value: u64,
    /// Whether the release computed it, and not the run that resumed the job.
    by_release: bool,
}

/// What the release had done when it was killed: `record.json` in the archive.
#[derive(Serialize, Deserialize)]
struct Progress {
    /// The tasks of the second map that had results.
    finished: BTreeSet<u64>,
}

/// The job's next map.
fn squares(job: &Job, tasks: u64, run: impl Fn(u64) -> Square + Send + Sync + 'static) -> Map<Square> {
    job.map(0..tasks, move |n| run(*n)).at_once(2)
}

/// The settings of a node whose files are in `dir`.
fn role(dir: &Path, node: &str, listen: SocketAddr, contacts: Vec<SocketAddr>) -> Role {
    Role {
        node: NodeId::new(node).unwrap(),
        zone: node.to_owned(),
        identity: dir.join("identities").join(node),
        disk: dir.join("disks").join(node),
        listen,
        contacts,
    }
}
