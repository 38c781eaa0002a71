//! Fetches the scheduler's report for programs, and for the status of any peer. It never creates the scheduler.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::timeout;

use crate::actor::ActorRef;
use crate::clock::{Mono, millis};
use crate::error::CallError;
use crate::id::NodeId;
use crate::job::cancel::cancel;
use crate::job::ending::{self, JobEnding, is_missing};
use crate::job::scheduler_actor::{self, ReportProgress};
use crate::job::{Job, JobError};
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::Peer;
use crate::peer::job_host::{KnownProgress, ProgressProvider};
use crate::report::JobReport;
use crate::util::lock::lock;

/// How long a status request waits for the scheduler.
const STATUS_DEADLINE: Duration = Duration::from_secs(1);
/// Status requests within this time share one report, so that polling cannot overload the scheduler.
const SHARED_FOR: Duration = Duration::from_millis(200);

/// The last report that a peer has fetched.
#[derive(Default)]
struct ProgressCache {
    newest: Mutex<Option<(JobReport, Mono)>>,
    /// Held during a request to the scheduler.
    fetching: tokio::sync::Mutex<()>,
}

impl ProgressProvider for ProgressCache {
    fn progress<'a>(&'a self, peer: &'a Peer) -> BoxFuture<'a, KnownProgress> {
        known_progress(self, peer).boxed()
    }

    fn cancel<'a>(&self, peer: &'a Peer, by: NodeId) -> BoxFuture<'a, Result<(), CallError>> {
        cancel(peer, by).boxed()
    }
}

/// Makes a peer include the job's progress in its status.
pub(crate) fn progress_provider() -> Box<dyn ProgressProvider> {
    Box::new(ProgressCache::default())
}

impl Job {
    /// Returns the progress of the job's stages across all processes. The report lists only stages that have started.
    ///
    /// Its records of tasks have a fixed budget: 32 KiB for failed tasks, 16 KiB for retried ones, and 8 KiB for about
    /// 40 others. The oldest are dropped first, except for the first failure of the stage that has failed last. After
    /// every 64 stages, the records of earlier stages are reduced to 2 KiB, unless a restart would retry their
    /// failures.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # async fn show(job: standin::job::Job) -> Result<(), standin::job::JobError> {
    /// for stage in job.progress().await?.stages {
    ///     println!("{}: {} of {} tasks are done", stage.name, stage.done, stage.total);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`JobError::Call`] if the cluster is unavailable for 30 seconds; it is safe to retry. Returns
    /// [`JobError::Signal`], [`JobError::Drained`] or [`JobError::Failed`] if this process's part in the job has ended.
    pub async fn progress(&self) -> Result<JobReport, JobError> {
        fetch(self.peer(), DEFAULT_CALL_DEADLINE).await.map_err(|e| self.why(e))
    }
}

fn fetch(peer: &Peer, deadline: Duration) -> BoxFuture<'_, Result<JobReport, CallError>> {
    async move {
        match peer.ask_within(&scheduler_actor::name()?, ReportProgress, deadline).await {
            Err(error) if is_missing(&error) => Ok(JobReport::default()),
            outcome => outcome,
        }
    }
    .boxed()
}

/// The current progress, or else the last that this peer has seen. Returns within [`STATUS_DEADLINE`].
async fn known_progress(cache: &ProgressCache, peer: &Peer) -> KnownProgress {
    let host = peer.job_host();
    if !scheduler_actor::name().is_ok_and(|name| host.is_created(name.id())) {
        let is_job = ActorRef::<JobEnding>::new(ending::KEY).is_ok_and(|name| host.is_created(name.id()));
        // Without a lease, this peer may have missed the start of the first stage.
        let is_stale = is_job && !host.holds_lease();
        return KnownProgress { job: (is_job && !is_stale).then(JobReport::default), is_stale, age_ms: None };
    }
    let began = host.now();
    let is_current = |fetched: Mono| began.since(fetched) < SHARED_FOR;
    let refresh = async {
        let _fetching = cache.fetching.lock().await;
        let is_cached = lock(&cache.newest).as_ref().is_some_and(|(_, fetched)| is_current(*fetched));
        if !is_cached && let Ok(report) = fetch(peer, STATUS_DEADLINE).await {
            *lock(&cache.newest) = Some((report, host.now()));
        }
    };
    // Without a lease the request would only time out, and delay a client that could ask another peer.
    if host.holds_lease() {
        let _ = timeout(STATUS_DEADLINE, refresh).await;
    }
    let (job, fetched) = lock(&cache.newest).clone().unzip();
    let is_stale = !fetched.is_some_and(is_current);
    let age_ms = fetched.filter(|_| is_stale).map(|fetched| millis(host.now().since(fetched)));
    KnownProgress { job, is_stale, age_ms }
}
