//! What savepoints need from a directory or an object store.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::archive::UploadPace;

/// The cause of an error, if an object is in a storage class that cannot be read. It has the message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ArchivedObject(pub(crate) String);

pub(super) fn is_archived(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<ArchivedObject>())
}

/// A flat set of objects. Paths are relative to the location, and use `/`.
///
/// A write is atomic, and is durable and visible to every reader when it returns. These kinds of error need an
/// operator: `PermissionDenied` (credentials), `NotFound` (no such bucket or directory) and `Unsupported` (no
/// put-if-absent). No method returns `InvalidData`, which is reserved for damaged savepoints.
pub(crate) trait Bucket: Send + Sync {
    /// Reads a range that is not empty, up to the end of the object. Returns `None` if there is no such object.
    fn get<'a>(&'a self, path: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Option<Bytes>>>;

    /// Writes an object, and replaces it if it exists.
    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> BoxFuture<'a, io::Result<()>>;

    /// Like [`Bucket::put`] for a large object. A bucket that can control its rate of sending obeys `pace`.
    fn put_pack<'a>(
        &'a self,
        path: &'a str,
        bytes: Bytes,
        _pace: Option<Arc<UploadPace>>,
    ) -> BoxFuture<'a, io::Result<()>> {
        self.put(path, bytes)
    }

    /// The shortest time between two writes of one object that the store accepts.
    fn rewrite_interval(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether a read can fail with an [`ArchivedObject`].
    fn has_cold_storage(&self) -> bool {
        false
    }

    /// Writes an object unless it exists, and returns whether it did.
    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> BoxFuture<'a, io::Result<bool>>;

    /// Returns the path and size of every object below a folder.
    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, io::Result<Vec<(String, u64)>>>;

    /// Deletes an object if it exists.
    fn delete<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<()>>;
}
