//! How a peer adds the progress of a job to its status, and cancels the job, without knowing the job layer.

use futures_util::future::BoxFuture;

use crate::error::CallError;
use crate::id::NodeId;
use crate::peer::Peer;
use crate::peer::job_host::JobHost;
use crate::report::{JobReport, Report};

pub(crate) trait ProgressProvider: Send + Sync {
    /// A status request waits for this, so it must return soon even if the cluster is unavailable.
    fn progress<'a>(&'a self, peer: &'a Peer) -> BoxFuture<'a, KnownProgress>;

    /// Cancels the job for an operator whose role has been checked.
    fn cancel<'a>(&self, peer: &'a Peer, by: NodeId) -> BoxFuture<'a, Result<(), CallError>>;
}

/// The clones of a builder start different peers, and each needs its own provider.
pub(crate) type ProviderFactory = fn() -> Box<dyn ProgressProvider>;

/// What a peer knows about the progress of its cluster's job. The fields are those of [`Report`].
#[derive(Debug, Default)]
pub(crate) struct KnownProgress {
    pub(crate) job: Option<JobReport>,
    pub(crate) is_stale: bool,
    pub(crate) age_ms: Option<u64>,
}

impl KnownProgress {
    pub(in crate::peer) fn add_to(self, report: Report) -> Report {
        Report { job: self.job, job_is_stale: self.is_stale, job_age_ms: self.age_ms, ..report }
    }
}

impl JobHost<'_> {
    pub(crate) async fn known_progress(self) -> KnownProgress {
        self.shared.job_progress.progress(&Peer { shared: self.shared.clone() }).await
    }
}
