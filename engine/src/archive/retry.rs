//! When a failed request to a location is repeated, and when an operation gives up.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::archive::{Archive, is_permanent};
use crate::util::backoff::backoff;
use crate::util::lock::lock;

/// The requests that a savepoint cannot do without are tried this often, with exponential backoff and jitter.
const ATTEMPTS: u32 = 10;
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(4));
/// The number of attempts for requests whose callers should learn of an outage quickly.
const BRIEF_ATTEMPTS: u32 = 4;
/// No further attempt starts after this long.
const RETRY_PERIOD: Duration = Duration::from_secs(300);
/// A small read that has no answer after this long is sent a second time.
const HEDGE_DELAY: Duration = Duration::from_secs(3);

impl Archive {
    /// The error of a request that is being repeated, unless another such request has succeeded since.
    pub(crate) fn retried_error(&self) -> Option<Arc<io::Error>> {
        lock(&self.retried).upgrade()
    }

    /// Repeats a request after errors that may pass.
    pub(crate) async fn retrying<T, F>(&self, mut request: impl FnMut() -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let end = Instant::now() + RETRY_PERIOD;
        let mut last_error = None;
        for failures in 0..ATTEMPTS - 1 {
            let error = match request().await {
                Err(error) if may_pass(&error) && Instant::now() < end => last_error.insert(Arc::new(error)),
                outcome => return outcome.inspect(|_| *lock(&self.retried) = Weak::new()),
            };
            *lock(&self.retried) = Arc::downgrade(error);
            if failures == ATTEMPTS / 2 || error.kind() == io::ErrorKind::TimedOut {
                crate::warn!(
                    location = %self, %error,
                    advice = "no action is needed if savepoints complete; otherwise check the store and the \
                     network",
                    "a request to the savepoint location has failed; retrying"
                );
            }
            let (pause, share) =
                (backoff(RETRY_PAUSE, failures), crate::util::random::u64().unwrap_or(0) % 1000);
            sleep(pause / 2 + pause.mul_f64(share as f64 / 2000.0)).await;
        }
        request().await
    }
}

/// Repeats a request a few times within a second, which hides isolated errors but no outage.
pub(crate) async fn retrying_briefly<T, F>(mut request: impl FnMut() -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let end = Instant::now() + Duration::from_secs(1);
    for failures in 0..BRIEF_ATTEMPTS - 1 {
        match request().await {
            Err(error) if may_pass(&error) && Instant::now() < end => {
                sleep(backoff(RETRY_PAUSE, failures)).await
            }
            outcome => return outcome,
        }
    }
    request().await
}

/// Repeats a slow read without cancelling it, so that one dead connection does not cost a whole timeout.
pub(super) async fn hedged<T, F>(read: impl Fn() -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let second = async {
        sleep(HEDGE_DELAY).await;
        read().await
    };
    tokio::select! {
        biased;
        outcome = read() => outcome,
        Ok(answer) = second => Ok(answer),
    }
}

/// The failures of steps that do not depend on each other.
#[derive(Default)]
pub(super) struct FailureBudget {
    first: Option<(io::Error, Instant)>,
    failures: u32,
    /// Whether the remaining steps should be left for another time.
    pub(super) is_spent: bool,
}

impl FailureBudget {
    const FAILURES: u32 = 16;
    const PERIOD: Duration = Duration::from_secs(5);

    pub(super) fn note<T>(&mut self, outcome: io::Result<T>) -> Option<T> {
        let count = |error| {
            let (_, since) = self.first.get_or_insert((error, Instant::now()));
            self.failures += 1;
            self.is_spent = self.failures >= Self::FAILURES || since.elapsed() >= Self::PERIOD;
        };
        outcome.map_err(count).ok()
    }

    pub(super) fn into_result(self) -> io::Result<()> {
        self.first.map_or(Ok(()), |(error, _)| Err(error))
    }
}

fn may_pass(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    !is_permanent(error)
        && !matches!(error.kind(), InvalidInput | QuotaExceeded | ReadOnlyFilesystem | StorageFull)
}
