//! Savepoints: copies of a whole cluster in a directory or an object store.
//!
//! Give every peer the same [`Location`] with [`Builder::savepoints`](crate::Builder::savepoints). The cluster then
//! takes a savepoint every two minutes, and can continue from the newest one even if all machines are lost. Work that
//! was acknowledged after that savepoint is rolled back.
//!
//! The methods of [`Location`] list, verify and restore savepoints, like `standin savepoint`, without a running
//! cluster.

#[cfg(feature = "savepoints")]
mod open;
pub(crate) mod rescue;
mod restore;
mod retain;
mod verify;

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fmt, io};

pub use rescue::{DiskExport, OutdatedDisks, RescuePlan};
pub use restore::OldCluster;

use crate::archive::{
    Archive, Bucket, Catalog, GenerationLog, GenerationRecords, SavepointHead, SavepointName, is_damage,
    retrying_briefly,
};

/// The place where a cluster keeps its savepoints. Each cluster needs a separate location.
#[derive(Clone)]
pub struct Location {
    pub(crate) archive: Archive,
}

/// The description of a savepoint.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Savepoint {
    /// The savepoint's name, which is unique within the location.
    pub name: String,
    /// The time at which the savepoint was taken, according to the leader's clock. `None` if its metadata is
    /// unreadable.
    pub taken_at: Option<SystemTime>,
    /// The number of actors, including those that jobs use internally.
    pub actors: u64,
    /// The number of actors whose state is missing from the savepoint, not counting actors that are configured without
    /// copies. It is zero unless the savepoint comes from a rescue, or its job has permanently lost values.
    pub lost_actors: u64,
    /// The savepoint's size in the store, in bytes. This includes the data that it shares with other savepoints.
    pub bytes: u64,
    /// The generation of the cluster that took the savepoint, counted from 1. `None` if the savepoint came from another
    /// location or a rescue, and briefly after a location's first savepoint.
    pub generation: Option<u64>,
    /// The reason why the savepoint cannot be restored, if a problem is known.
    pub problem: Option<String>,
    /// Whether another savepoint has been restored since this one was taken. Automatic recovery skips superseded
    /// savepoints.
    pub is_superseded: bool,
    /// Whether the savepoint stays until it is [deleted](Location::delete), however many newer ones there are.
    pub is_kept: bool,
}

/// The error of an operation on a [`Location`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SavepointError {
    /// The request is invalid or not allowed in the current state. Nothing was changed, and the message says what to
    /// do.
    #[error("{0}")]
    Refused(String),
    /// A part of a savepoint or of the location is missing or corrupt.
    #[error("{0}")]
    Damaged(String),
    /// The store has failed or rejected a request. It is safe to retry the operation.
    #[error("{0}")]
    Store(String),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.archive.fmt(f)
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Location({self})")
    }
}

impl Location {
    /// All peers of a cluster must use the same `name`.
    #[cfg_attr(
        not(any(feature = "savepoints", feature = "testing")),
        allow(dead_code, reason = "they have the buckets")
    )]
    pub(crate) fn new(name: String, bucket: Arc<dyn Bucket>) -> Self {
        Self { archive: Archive::new(name, bucket) }
    }

    /// Lists the savepoints, newest first. It checks that their files exist, but does not download them.
    ///
    /// # Errors
    /// Fails if the location cannot be read.
    pub async fn list(&self) -> Result<Vec<Savepoint>, SavepointError> {
        const WITHDRAWN_PART: &str =
            "a reader has failed on one of its packs; it is usable only if `standin savepoint verify` passes";
        let (records, catalog) = self.survey().await?;
        let mut all = vec![];
        for name in catalog.entries.iter().filter(|entry| entry.has_head()).map(|entry| entry.name) {
            let check = async {
                let head = catalog.usable_head(name).await?;
                io::Result::Ok((catalog.has_withdrawn_part(&head).await?, head))
            };
            let (head, problem) = match check.await {
                Ok((is_suspect, head)) => (Some(head), is_suspect.then(|| WITHDRAWN_PART.to_owned())),
                Err(e)
                    if is_damage(&e)
                        || e.kind() == io::ErrorKind::Unsupported
                        || self.archive.is_available().await =>
                {
                    match self.archive.head(name).await {
                        // The leader has deleted it since the listing.
                        Ok(None) => continue,
                        head => (head.ok().flatten(), Some(e.to_string())),
                    }
                }
                Err(e) => return Err(self.error(&e)),
            };
            all.push(Savepoint { problem, ..describe(name, head.as_ref(), &records, &catalog) });
        }
        Ok(all)
    }

    async fn records(&self) -> io::Result<GenerationRecords> {
        let log = GenerationLog::new(self.archive.clone());
        retrying_briefly(|| log.read_all()).await
    }

    async fn survey(&self) -> Result<(GenerationRecords, Catalog), SavepointError> {
        let records = self.records().await.map_err(|e| self.error(&e))?;
        Ok((records, Catalog::read(&self.archive).await.map_err(|e| self.error(&e))?))
    }

    fn unknown_name(&self, name: &str) -> SavepointError {
        SavepointError::Refused(format!("{self} has no savepoint {name:?}: run `standin savepoint list`"))
    }

    fn error(&self, error: &io::Error) -> SavepointError {
        let message = format!("{self}: {error}");
        if is_damage(error) { SavepointError::Damaged(message) } else { SavepointError::Store(message) }
    }
}

fn describe(
    name: SavepointName,
    head: Option<&SavepointHead>,
    records: &GenerationRecords,
    catalog: &Catalog,
) -> Savepoint {
    Savepoint {
        name: name.to_string(),
        taken_at: head.and_then(|head| UNIX_EPOCH.checked_add(Duration::from_millis(head.taken_at_ms))),
        actors: head.map_or(0, |head| head.actors),
        lost_actors: head.map_or(0, |head| head.lost_actors),
        bytes: head.map_or(0, SavepointHead::bytes),
        generation: records.taker_of(name),
        problem: None,
        is_superseded: records.has_undone(name),
        is_kept: catalog.find(name).is_some_and(|entry| entry.is_kept()),
    }
}
