//! A folder in an object store.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use object_store::path::Path as ObjectPath;
use object_store::{GetOptions, GetResult, ObjectStoreExt, PutMode, PutOptions, PutPayload};

use super::background::{LIST_TIMEOUT, RESPONSE_TIMEOUT, in_background, transfer_timeout, within};
use super::credentials::{RenewableClient, StoreClient};
use super::explain::{StoreResponse, explain};
use super::pack_upload::{PackUpload, StallHistory};
use super::provider::Provider;
use super::{checked_path, push_listed};
use crate::archive::{Bucket, UploadPace};

/// The pauses before a request is repeated, in milliseconds. All of them are used if the store asks to slow down.
const RETRY_PAUSES_MS: [u64; 6] = [50, 400, 1000, 2000, 4000, 8000];
/// Other failures are repeated this often. That bridges a single one; callers handle an outage.
const QUICK_RETRIES: usize = 2;

/// Some servers handle competing conditional writes one at a time, and take seconds for each.
const CREATE_TIMEOUT: Duration = Duration::from_secs(45);

/// Google Cloud Storage accepts one write per second to an object. `recover-after` is at least three times this.
const GOOGLE_REWRITE_INTERVAL: Duration = Duration::from_millis(1200);

/// The most memory that is reserved on the strength of a response's header.
const MAX_RESERVED_BYTES: u64 = 32 << 20;

pub(super) struct CloudBucket {
    client: Arc<RenewableClient>,
    folder: ObjectPath,
    provider: Provider,
    stalls: Arc<StallHistory>,
}

impl CloudBucket {
    pub(super) fn new(client: RenewableClient, folder: ObjectPath, provider: Provider) -> Self {
        Self { client: Arc::new(client), folder, provider, stalls: Arc::default() }
    }

    /// Runs a request in the background, and repeats it after an error for which `may_repeat` is true.
    fn request<T, F>(
        &self,
        path: &str,
        may_repeat: fn(&io::Error) -> bool,
        attempt: impl Fn(StoreClient, ObjectPath) -> F + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>>
    where
        T: Send + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        let client = self.client.clone();
        let path =
            checked_path(path).map(|path| self.folder.parts().chain(path.parts()).collect::<ObjectPath>());
        Box::pin(in_background(async move {
            let path = path?;
            for (retries, pause) in RETRY_PAUSES_MS.into_iter().enumerate() {
                let used = client.current();
                let result = attempt(used.clone(), path.clone()).await;
                let is_renewed = result.is_err() && client.renew(&used).await;
                match result {
                    // A denied request has had no effect.
                    Err(e) if is_renewed && e.kind() == ErrorKind::PermissionDenied => {}
                    Err(e) if may_repeat(&e) && (retries < QUICK_RETRIES || is_throttled(&e)) => {}
                    result => return result,
                }
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
            attempt(client.current(), path).await
        }))
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::NotConnected) || is_throttled(error)
}

/// Whether the store has declined the request for now, because of its rate or a competing write.
///
/// Only then is a creation repeated. After any other failure the object may exist, and would seem to be another
/// writer's.
fn is_throttled(error: &io::Error) -> bool {
    error.kind() == ErrorKind::WouldBlock
}

async fn get(client: StoreClient, path: ObjectPath, range: Range<u64>) -> io::Result<Option<Bytes>> {
    let options = GetOptions::default().with_range(Some(range.clone()));
    let error = match within(RESPONSE_TIMEOUT, client.get_opts(&path, options)).await? {
        Ok(response) => {
            let length = response.range.end.saturating_sub(response.range.start);
            return within(transfer_timeout(length), read_body(response, length)).await?.map(Some);
        }
        Err(error) => error,
    };
    match StoreResponse::of(&error) {
        Some(response) if response.is_missing_object() => Ok(None),
        // The object ends before the range begins.
        Some(response) if response.status == 416 => Ok(Some(Bytes::new())),
        // Some servers ignore the range if the object is empty, or if the range covers all of it.
        None if error.to_string().contains("non-partial response") => {
            match within(RESPONSE_TIMEOUT, client.head(&path)).await? {
                Ok(object) if object.size <= range.start => Ok(Some(Bytes::new())),
                Ok(object) if range.start == 0 && object.size <= range.end => {
                    let response =
                        within(RESPONSE_TIMEOUT, client.get(&path)).await?.map_err(|e| explain(&e))?;
                    let length = response.meta.size.min(range.end);
                    within(transfer_timeout(length), read_body(response, length)).await?.map(Some)
                }
                _ => Err(explain(&error)),
            }
        }
        _ => Err(explain(&error)),
    }
}

async fn read_body(response: GetResult, length: u64) -> io::Result<Bytes> {
    let mut body = Vec::with_capacity(usize::try_from(length.min(MAX_RESERVED_BYTES)).unwrap_or_default());
    let mut pieces = response.into_stream();
    while body.len() as u64 <= length
        && let Some(piece) = within(RESPONSE_TIMEOUT, pieces.next()).await?
    {
        body.extend_from_slice(&piece.map_err(|e| explain(&e))?);
    }
    if body.len() as u64 != length {
        return Err(io::Error::other("the store sent a different number of bytes than it announced"));
    }
    Ok(body.into())
}

async fn put(client: StoreClient, path: ObjectPath, payload: PutPayload) -> io::Result<()> {
    let limit = transfer_timeout(payload.content_length() as u64);
    within(limit, client.write(&path, payload, PutOptions::default())).await?.map_err(|e| explain(&e))
}

async fn put_pack(
    client: StoreClient,
    path: ObjectPath,
    upload: PackUpload,
    stalls: Arc<StallHistory>,
) -> io::Result<()> {
    let mut options = PutOptions::default();
    options.extensions.insert(upload.clone());
    let request = client.write(&path, upload.bytes.clone().into(), options);
    upload.unless_stalled(&stalls, request).await?.map_err(|e| explain(&e))
}

async fn create(client: StoreClient, path: ObjectPath, payload: PutPayload) -> io::Result<bool> {
    let Err(error) = within(CREATE_TIMEOUT, client.write(&path, payload, PutMode::Create.into())).await?
    else {
        return Ok(true);
    };
    match StoreResponse::of(&error) {
        Some(response) if response.is_existing_object() => Ok(false),
        Some(response) if response.code == "ConditionalRequestConflict" => {
            Err(io::Error::new(ErrorKind::WouldBlock, explain(&error)))
        }
        _ => Err(explain(&error)),
    }
}

async fn list(client: StoreClient, folder: ObjectPath, root: ObjectPath) -> io::Result<Vec<(String, u64)>> {
    let (mut objects, mut listed) = (client.list(Some(&folder)), vec![]);
    while let Some(object) = within(LIST_TIMEOUT, objects.next()).await? {
        let object = object.map_err(|e| explain(&e))?;
        let path = object.location.prefix_match(&root).map(Iterator::collect::<ObjectPath>);
        // Some tools mark a folder with an empty object of the folder's name.
        if let Some(path) = path.filter(|_| object.location != folder) {
            push_listed(&mut listed, path.into(), object.size)?;
        }
    }
    Ok(listed)
}

async fn delete(client: StoreClient, path: ObjectPath) -> io::Result<()> {
    if let Some(deleter) = &client.deleter {
        return within(RESPONSE_TIMEOUT, deleter.delete(&path)).await?;
    }
    let Err(error) = within(RESPONSE_TIMEOUT, client.delete(&path)).await? else { return Ok(()) };
    match StoreResponse::of(&error) {
        Some(response) if response.is_missing_object() => Ok(()),
        // Azure reports a missing object inside a successful response.
        None if matches!(error, object_store::Error::NotFound { .. }) => Ok(()),
        _ => Err(explain(&error)),
    }
}

impl Bucket for CloudBucket {
    fn get<'a>(&'a self, path: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Option<Bytes>>> {
        // Servers parse the bounds as signed numbers.
        let range = range.start..range.end.min(u64::MAX >> 1);
        self.request(path, is_transient, move |client, path| get(client, path, range.clone()))
    }

    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> BoxFuture<'a, io::Result<()>> {
        self.request(path, is_transient, move |client, path| put(client, path, bytes.clone().into()))
    }

    fn put_pack<'a>(
        &'a self,
        path: &'a str,
        bytes: Bytes,
        pace: Option<Arc<UploadPace>>,
    ) -> BoxFuture<'a, io::Result<()>> {
        let stalls = self.stalls.clone();
        self.request(path, is_transient, move |client, path| {
            put_pack(client, path, PackUpload::new(bytes.clone(), pace.clone()), stalls.clone())
        })
    }

    fn rewrite_interval(&self) -> Duration {
        if matches!(self.provider, Provider::Google) { GOOGLE_REWRITE_INTERVAL } else { Duration::ZERO }
    }

    fn has_cold_storage(&self) -> bool {
        // All storage classes of Google can be read immediately.
        !matches!(self.provider, Provider::Google)
    }

    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> BoxFuture<'a, io::Result<bool>> {
        self.request(path, is_throttled, move |client, path| create(client, path, bytes.clone().into()))
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, io::Result<Vec<(String, u64)>>> {
        let root = self.folder.clone();
        self.request(folder, is_transient, move |client, folder| list(client, folder, root.clone()))
    }

    fn delete<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<()>> {
        self.request(path, is_transient, delete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::savepoint::Location;

    #[test]
    fn an_object_in_google_cloud_storage_is_rewritten_less_than_once_a_second() {
        let options = [("GOOGLE_BASE_URL", "http://127.0.0.1:1"), ("GOOGLE_BEARER_TOKEN", "unused")];
        let location = Location::open_with("gs://bucket/job", options).unwrap();
        assert!(location.archive.rewrite_interval() > Duration::from_secs(1));
    }
}
