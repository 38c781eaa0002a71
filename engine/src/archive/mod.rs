//! The files of a savepoint location. It knows nothing of peers, disks or the inside of a checkpoint.
//!
//! ```text
//! probes/RANDOM               written and deleted, to test writes and put-if-absent
//! generations/NUMBER          one record per generation; created with put-if-absent, and never deleted
//! alive/NUMBER                the generation's sign of life
//! arguments/DIGEST            marks arguments with which a job has run; optional, and never deleted
//! savepoints/NAME/PART.N      the packs of a part: the replicated state, or one peer's checkpoints and their index
//! savepoints/NAME/head        written last; a savepoint without it does not exist
//! savepoints/NAME/damaged     written by a peer that could not restore from it
//! savepoints/NAME/departure   marks a savepoint that only a departing peer has asked for
//! savepoints/NAME/kept        a copy of the head, which exempts the savepoint from retention
//! savepoints/NAME/reading-ID  the same while a process reads the savepoint; `reading-ID-done` says that it has ended
//! savepoints/NAME/restored    a copy of the head, which a restore writes
//! packs/NAME/PART.N           the packs of a part that later savepoints may share
//! packs/NAME/PART.part        describes that part; written after its packs, or empty if the part was abandoned
//! ```
//!
//! Every file but a pack is a record: see `record`. Generations are counted from 1, and packs from 0. NAME is the log
//! index, a hyphen, and the first 4 bytes of the cluster id in hexadecimal. The index and the numbers of
//! generations, parts and packs are decimal. Integers outside MessagePack are big-endian, and digests are BLAKE3
//! hashes. Readers ignore other files, such as those of `standin rescue export` in `exports/NAME`.
//!
//! Format 2 adds `packs`, the copies of the head, and the head's list of shared parts. Only a head with that list has
//! the format number 2, so that earlier releases refuse it as too new.

mod bucket;
mod catalog;
mod cold_storage;
mod generations;
#[cfg(test)]
pub(crate) mod golden;
mod head;
mod holds;
mod pace;
mod packs;
mod reader;
mod record;
mod retention;
mod retry;
mod reuse;
mod shared;

#[cfg(feature = "savepoints")]
pub(crate) use bucket::ArchivedObject;
pub(crate) use bucket::Bucket;
pub(crate) use catalog::{Catalog, CatalogEntry, missing_head};
pub(crate) use generations::{
    Generation, GenerationKind, GenerationLog, GenerationRecords, LocationOwner, SignOfLife,
};
pub(crate) use head::{Extent, SavepointHead, SavepointName, SavepointPart};
pub(crate) use pace::{Renewals, UploadPace};
pub(crate) use packs::{PackCursor, PartWriter};
pub(crate) use reader::{RecordCursor, SavepointReader};
pub(crate) use retention::{PackSweep, Retention};
pub(crate) use retry::retrying_briefly;
pub(crate) use reuse::{DeltaBase, IndexCache, IndexedPart, NeededCheckpoints, PartSelection};
pub(crate) use shared::SharedPart;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use std::{fmt, io};
use tokio::time::Instant;

use retry::{FailureBudget, hedged};

/// The timeouts of small requests and of those that move much data. A bucket usually gives up earlier by itself.
const SMALL_TIMEOUT: Duration = Duration::from_secs(60);
const BULK_TIMEOUT: Duration = Duration::from_secs(900);
/// The number of small requests that one operation has in flight.
const REQUESTS_IN_FLIGHT: usize = 8;

/// The folder with the markers of a job's arguments.
pub(crate) const ARGUMENT_MARKERS: &str = "arguments";

/// What to do about a savepoint that a recovery cannot read. The store may only be failing, so no recovery skips it.
pub(crate) const IF_UNREADABLE: &str =
    "if the store cannot serve that file again, choose an older savepoint with `standin savepoint restore`";

/// A location: its name, and the bucket behind it. Clones share the bucket.
#[derive(Clone)]
pub(crate) struct Archive {
    name: Arc<str>,
    bucket: Arc<dyn Bucket>,
    pace: Option<Arc<UploadPace>>,
    /// The request owns the error, which therefore disappears if the request is cancelled.
    retried: Arc<Mutex<Weak<io::Error>>>,
}

impl fmt::Display for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Archive {
    pub(crate) fn new(name: String, bucket: Arc<dyn Bucket>) -> Self {
        Self { name: name.into(), bucket, pace: None, retried: Arc::default() }
    }

    /// Limits the rate at which this clone uploads packs.
    pub(crate) fn paced(self, pace: Arc<UploadPace>) -> Self {
        Self { pace: Some(pace), ..self }
    }

    /// The shortest time between two writes of one object that the store accepts.
    pub(crate) fn rewrite_interval(&self) -> Duration {
        self.bucket.rewrite_interval()
    }

    /// Reads and checks a record. Returns `None` if it does not exist.
    pub(crate) async fn read<T: DeserializeOwned>(&self, path: &str) -> io::Result<Option<T>> {
        let bytes = within(SMALL_TIMEOUT, hedged(|| self.bucket.get(path, 0..record::MAX_BYTES))).await?;
        bytes.map(|bytes| record::decode(path, &bytes)).transpose()
    }

    pub(crate) async fn write(&self, path: &str, value: &(impl Serialize + Sync)) -> io::Result<()> {
        within(SMALL_TIMEOUT, self.bucket.put(path, record::encode(value)?)).await
    }

    /// Writes a record unless it exists. After a lost reply, `false` may refer to this very request.
    async fn create(&self, path: &str, value: &(impl Serialize + Sync)) -> io::Result<bool> {
        within(SMALL_TIMEOUT, self.bucket.create(path, record::encode(value)?)).await
    }

    /// Checks that the store accepts writes, honours put-if-absent, and lets its objects be read.
    pub(crate) async fn probe(&self) -> io::Result<()> {
        // Some servers take seconds for competing writes to one object.
        let path = format!("probes/{:016x}", getrandom::u64().map_err(|e| io::Error::other(e.to_string()))?);
        self.create(&path, &()).await?;
        let check = async {
            if self.create(&path, &()).await? {
                return Err(no_conditional_writes());
            }
            // "Not found" needs no permission to decrypt, and an unreadable generation record would pause all actors.
            within(SMALL_TIMEOUT, self.bucket.get(&path, 0..record::MAX_BYTES)).await.map(drop)
        };
        let checked = check.await;
        // The leader reports a store that refuses deletions.
        drop(self.delete(&path).await);
        checked
    }

    /// Checks that the store accepts a small write within `limit`. No other process may use the same `id`.
    pub(crate) async fn probe_write(&self, id: u64, limit: Duration) -> io::Result<()> {
        let (path, began) = (format!("probes/{id:016x}"), Instant::now());
        within(limit, self.write(&path, &())).await?;
        drop(within(limit.saturating_sub(began.elapsed()), self.delete(&path)).await);
        Ok(())
    }

    /// Reads a range that must exist.
    async fn get_exactly(&self, path: &str, range: Range<u64>) -> io::Result<Bytes> {
        let length = range.end - range.start;
        let read = self.retrying(|| within(BULK_TIMEOUT, self.bucket.get(path, range.clone()))).await;
        match read.map_err(|e| io::Error::new(e.kind(), format!("cannot read {path}: {e}")))? {
            Some(bytes) if bytes.len() as u64 == length => Ok(bytes),
            Some(_) => Err(damaged(format!("{path} is truncated"))),
            None => Err(damaged(format!("{path} is missing"))),
        }
    }

    async fn put(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.retrying(|| within(BULK_TIMEOUT, self.bucket.put_pack(path, bytes.clone(), self.pace.clone())))
            .await
    }

    pub(crate) async fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        retrying_briefly(|| within(BULK_TIMEOUT, self.bucket.list(folder))).await
    }

    /// After a failed read: whether the store serves other requests, so that only that file is unreadable.
    pub(crate) async fn is_available(&self) -> bool {
        within(SMALL_TIMEOUT, self.bucket.get("probes/absent", 0..record::MAX_BYTES)).await.is_ok()
    }

    pub(crate) async fn delete(&self, path: &str) -> io::Result<()> {
        within(SMALL_TIMEOUT, self.bucket.delete(path)).await.map_err(|e| with_path(path, e))
    }

    async fn delete_all(&self, mut paths: Vec<String>) -> io::Result<()> {
        // Otherwise the same undeletable files would spend the budget every time.
        if paths.len() > REQUESTS_IN_FLIGHT {
            let start = crate::util::random::u64().unwrap_or(0) % paths.len() as u64;
            paths.rotate_left(start as usize);
        }
        let deletions = Vec::from_iter(paths.iter().map(|path| retrying_briefly(|| self.delete(path))));
        let mut deletions = stream::iter(deletions).buffer_unordered(REQUESTS_IN_FLIGHT);
        let mut errors = FailureBudget::default();
        while !errors.is_spent
            && let Some(outcome) = deletions.next().await
        {
            errors.note(outcome);
        }
        errors.into_result()
    }
}

/// Adds a path to an error of the store. Other errors have one already.
fn with_path(path: &str, error: io::Error) -> io::Error {
    if error.to_string().contains(path) { error } else { with_suffix(&error, format!(" ({path})")) }
}

/// Extends the message of an error, and keeps its kind.
pub(crate) fn with_suffix(error: &io::Error, suffix: impl fmt::Display) -> io::Error {
    io::Error::new(error.kind(), format!("{error}{suffix}"))
}

/// Gives a request a timeout.
pub(crate) async fn within<T>(
    limit: Duration,
    request: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}"));
    tokio::time::timeout(limit, request).await.map_err(timed_out)?
}

/// The error for stored data that is missing or corrupt.
pub(crate) fn damaged(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// Whether an error needs an operator, so that retrying is useless.
pub(crate) fn is_permanent(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, PermissionDenied, Unsupported};
    matches!(error.kind(), InvalidData | NotFound | PermissionDenied | Unsupported)
}

fn no_conditional_writes() -> io::Error {
    let why = "the store ignores conditional writes (put-if-absent), so it cannot keep two clusters apart: use \
               another store";
    io::Error::new(io::ErrorKind::Unsupported, why)
}

/// The wall-clock time in milliseconds since 1970.
#[expect(clippy::disallowed_methods, reason = "a savepoint's date is shown to people, and decides nothing")]
pub(crate) fn wall_clock_ms() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, crate::clock::millis)
}
