//! The threads on which stores are accessed, and the time limits of their requests.
//!
//! Signing, encrypting and copying a pack takes tens of milliseconds, which must not delay a peer's heartbeats.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use crate::task::PanicMonitor;

/// How long a store may take to answer a small request, or to send the next bytes of a large answer.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a listing may take, or one page of it.
pub(super) const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// In bytes per second, for one request. A pack of 16 MiB may take a little over four minutes.
const SLOWEST_RATE: u64 = 64 << 10;

const WORKER_THREADS: usize = 2;

/// It is never dropped, so a request that hangs cannot keep the process from exiting.
fn runtime() -> io::Result<&'static Runtime> {
    static RUNTIME: OnceLock<io::Result<Runtime>> = OnceLock::new();
    let runtime = RUNTIME.get_or_init(|| {
        let mut builder = Builder::new_multi_thread();
        builder.on_thread_start(crate::log::mark_library_thread);
        builder.worker_threads(WORKER_THREADS).thread_name("standin-store").enable_all().build()
    });
    runtime.as_ref().map_err(|e| io::Error::other(format!("cannot start the threads for the store: {e}")))
}

/// Runs a request on the store's threads. Dropping the returned future cancels the request.
pub(super) async fn in_background<T: Send + 'static>(
    request: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    // A set aborts its tasks when it is dropped.
    let mut task = JoinSet::new();
    task.spawn_on(PanicMonitor::current().watch(request), runtime()?.handle());
    match task.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(_)) | None => Err(io::Error::other("the object store client failed unexpectedly")),
    }
}

/// The time limit of a request that transfers this many bytes.
pub(super) fn transfer_timeout(bytes: u64) -> Duration {
    RESPONSE_TIMEOUT + Duration::from_secs(bytes / SLOWEST_RATE)
}

pub(super) async fn within<T>(limit: Duration, step: impl Future<Output = T>) -> io::Result<T> {
    tokio::time::timeout(limit, step).await.map_err(|_| {
        let seconds = limit.as_secs();
        let reason = format!("the store did not answer within {seconds} s: check the store and the network");
        io::Error::new(io::ErrorKind::TimedOut, reason)
    })
}
