//! Sends a pack to an object store in small pieces, so that its rate can be limited and a stall is noticed early.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, stream};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use tokio::time::{Instant, sleep_until};

use crate::archive::UploadPace;
use crate::util::backoff::backoff;
use crate::util::lock::lock;

const PIECE_BYTES: usize = 16 << 10;
/// How long a store may take no bytes, or not answer after the last one. It doubles with each stall, because a proxy
/// may take a whole pack and forward it slowly.
const STALL_TIMEOUT: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(240));
/// The rest of a longer response is ignored.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// The number of uploads that have stalled since one was answered quickly.
#[derive(Default)]
pub(super) struct StallHistory(AtomicU32);

/// Marks a request as the upload of a pack.
#[derive(Debug, Clone)]
pub(super) struct PackUpload {
    pub(super) bytes: Bytes,
    pace: Option<Arc<UploadPace>>,
    progressed_at: Arc<Mutex<Instant>>,
}

impl PackUpload {
    pub(super) fn new(bytes: Bytes, pace: Option<Arc<UploadPace>>) -> Self {
        Self { bytes, pace, progressed_at: Arc::new(Mutex::new(Instant::now())) }
    }

    pub(super) async fn unless_stalled<T>(
        &self,
        stalls: &StallHistory,
        request: impl Future<Output = T>,
    ) -> io::Result<T> {
        let earlier = stalls.0.load(Ordering::Relaxed);
        let (limit, progressed_at) = (backoff(STALL_TIMEOUT, earlier), || *lock(&self.progressed_at));
        let stalled = async {
            while progressed_at().elapsed() < limit {
                sleep_until(progressed_at() + limit).await;
            }
        };
        tokio::select! {
            biased;
            outcome = request => {
                if progressed_at().elapsed() < STALL_TIMEOUT.0 / 2 {
                    stalls.0.store(0, Ordering::Relaxed);
                }
                Ok(outcome)
            }
            () = stalled => {
                stalls.0.store(earlier.saturating_add(1), Ordering::Relaxed);
                let seconds = limit.as_secs();
                let why = format!("an upload made no progress for {seconds} s: check the store and the network");
                Err(io::Error::new(io::ErrorKind::TimedOut, why))
            }
        }
    }

    fn into_body(self) -> reqwest::Body {
        reqwest::Body::wrap_stream(stream::unfold(self, |mut upload| async {
            let piece = upload.bytes.split_to(PIECE_BYTES.min(upload.bytes.len()));
            if let Some(pace) = &upload.pace {
                pace.admit(piece.len()).await;
            }
            *lock(&upload.progressed_at) = Instant::now();
            (!piece.is_empty()).then_some((io::Result::Ok(piece), upload))
        }))
    }
}

/// An HTTP client that sends the body of a [`PackUpload`] itself.
#[derive(Debug)]
pub(super) struct PackSender(pub(super) reqwest::Client);

impl PackSender {
    async fn send(&self, request: HttpRequest, upload: PackUpload) -> reqwest::Result<HttpResponse> {
        let (head, _) = request.into_parts();
        let request = self.0.request(head.method, head.uri.to_string()).headers(head.headers);
        let (mut reply, mut body) = (request.body(upload.into_body()).send().await?, vec![]);
        while body.len() < MAX_RESPONSE_BYTES
            && let Some(piece) = reply.chunk().await?
        {
            body.extend_from_slice(&piece);
        }
        let mut response = HttpResponse::new(body.into());
        *response.status_mut() = reply.status();
        *response.headers_mut() = std::mem::take(reply.headers_mut());
        Ok(response)
    }
}

impl HttpService for PackSender {
    fn call<'a, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        let Some(upload) = request.extensions().get::<PackUpload>().cloned() else {
            return self.0.call(request);
        };
        let failure = |e: reqwest::Error| HttpError::new(HttpErrorKind::Request, e.without_url());
        self.send(request, upload).map(move |outcome| outcome.map_err(failure)).boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_upload_fails_after_a_limit_that_doubles_until_one_is_answered_quickly() {
        let (stalls, upload) = (StallHistory::default(), || PackUpload::new(Bytes::new(), None));
        let seconds_until_stall = async || {
            let started = Instant::now();
            let error = upload().unless_stalled(&stalls, pending::<()>()).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
            started.elapsed().as_secs()
        };
        assert_eq!([seconds_until_stall().await, seconds_until_stall().await], [15, 30]);
        upload().unless_stalled(&stalls, async {}).await.unwrap();
        assert_eq!(seconds_until_stall().await, 15);
    }
}
