//! Keeps a run with other arguments from claiming a job's location, which would roll that job back.
//!
//! The job's own record of its arguments can only be consulted after a restore, and the newest savepoint may be older
//! than that record. Each process therefore also creates a marker in the location. A location without markers, such as
//! that of an earlier release, accepts every claim.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::archive::ARGUMENT_MARKERS;
use crate::peer::savepoints::PeerSavepoints;
use crate::peer::shared::Shared;

/// The arguments that the location must know before this process claims it.
#[derive(Clone, Default)]
pub(crate) struct ClaimArguments {
    pub(in crate::peer) digest: Option<u64>,
    /// Set before the peer fails because the location's job has other arguments.
    pub(in crate::peer) is_refused: Arc<AtomicBool>,
    /// Whether this process has already left one claim to the processes with known arguments.
    has_yielded: Arc<AtomicBool>,
}

fn marker(digest: u64) -> String {
    format!("{digest:016x}")
}

impl PeerSavepoints {
    pub(super) async fn check_arguments(&self) -> io::Result<()> {
        let Some(own) = self.arguments.digest.map(marker) else { return Ok(()) };
        let known = self.archive.list(ARGUMENT_MARKERS).await?;
        if known.is_empty() || known.iter().any(|(path, _)| path.ends_with(&own)) {
            return Ok(());
        }
        let why = "its job was started with other arguments";
        // A temporary error restarts the wait. A process with known arguments that is already waiting then claims
        // first, and this one joins it.
        if !self.arguments.has_yielded.swap(true, Ordering::AcqRel) {
            return Err(io::Error::other(why));
        }
        self.arguments.is_refused.store(true, Ordering::Release);
        Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
    }
}

impl Shared {
    /// Creates this process's marker as soon as the job has work to lose.
    pub(crate) async fn mark_arguments(self: Arc<Self>, digest: u64, has_work: fn(usize) -> bool) {
        let Some(savepoints) = &self.savepoints else { return };
        let (path, mut delay) = (format!("{ARGUMENT_MARKERS}/{}", marker(digest)), self.own.timing.heartbeat);
        while self.own.pause(delay).await {
            if self.own.state(|state| has_work(state.actors.len())) == Some(true) {
                if savepoints.archive.write(&path, &()).await.is_ok() {
                    return;
                }
                // The savepoints fail too, and report the store's problem.
                delay = savepoints.poll_interval();
            }
        }
    }
}
