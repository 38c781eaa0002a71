//! What a process does for `standin run --hosts`, which reaches its host only through ssh.
//!
//! The process declares its run, drains itself when a later run has joined, and records what only the cluster knows.
//! docs/internals/launcher.md describes the files.

mod relay;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::job::record::{RecordFiles, is_launcher_dir};
use crate::job::{Job, JobError};
use crate::limits::MAX_KIND_BYTES;
use crate::peer::job_host::{Departure, Launch};
use crate::task::Spawner;

/// Names the job and the run. Earlier releases would warn about a name that starts with `STANDIN_`.
const RUN_VARIABLE: &str = "RUN_OF_STANDIN";
/// The log index, the current run and the members' addresses. It is empty until a process has joined a cluster.
const CLUSTER_FILE: &str = "standin-cluster";
/// The directory of the relay's pipes, beside the data directory.
const RELAY_DIR: &str = "relay";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The run of this process, if `standin run` has started it on a host with this data directory.
pub(super) fn own_launch(data_dir: &Path) -> Option<Launch> {
    Launch::parse(&std::env::var(RUN_VARIABLE).ok()?).filter(|_| is_launcher_dir(data_dir))
}

/// The name under which `standin run` shows the output of this process.
pub(super) fn host_name(data_dir: &Path) -> Option<String> {
    std::env::var("_STANDIN_HOST")
        .ok()
        .filter(|name| name.len() <= MAX_KIND_BYTES && is_launcher_dir(data_dir))
}

/// Makes the client port reachable through ssh. That precedes the join, so that a waiting peer can say why it waits.
pub(super) fn open_relay(record: &RecordFiles, thread: &Handle) {
    let clients = std::env::var("STANDIN_CLIENTS").ok().and_then(|addr| addr.parse::<SocketAddr>().ok());
    if let Some(clients) = clients {
        Spawner::on(thread.clone()).spawn(relay::serve(record.dir().with_file_name(RELAY_DIR), clients));
    }
    if !record.dir().join(CLUSTER_FILE).exists() {
        record.write(CLUSTER_FILE, "");
    }
}

impl Job {
    /// Runs until the peer stops.
    pub(super) async fn follow_launches(self, launch: Launch, record: Arc<RecordFiles>) {
        let mut recorded = String::new();
        while self.host().is_usable() {
            if let Some(view) =
                self.host().launch_view(launch).filter(|_| self.host().incarnation().is_some())
            {
                let run = view.successor.unwrap_or(launch).run;
                let hosts = String::from_iter(view.hosts.iter().map(|host| format!(" {host}")));
                let line = format!("{run:016x}{hosts}");
                if line != recorded {
                    record.write(CLUSTER_FILE, &format!("{} {line}", view.index));
                    recorded = line;
                }
                if view.successor.is_some() {
                    self.yield_to_successor();
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps the program of a replaced run from starting. Its admission has taken place, so the log's run is known.
    pub(super) async fn check_launch(&self, launch: Launch) -> Result<(), JobError> {
        if self.host().launch_view(launch).is_none_or(|view| view.successor.is_none()) {
            return Ok(());
        }
        self.yield_to_successor();
        self.leave(Departure::Drain).await;
        Err(JobError::Drained)
    }

    fn yield_to_successor(&self) {
        if self.ended_by().is_none() && self.inner.end.cause.set(JobError::Drained).is_ok() {
            crate::warn!(
                node = %self.peer().node_id(),
                advice = "list this host and reattach, so that it gets the current program",
                "another command has resumed the job, so this process leaves"
            );
            self.host().announce_departure();
            self.start_leaving(Departure::Drain);
        }
    }
}
