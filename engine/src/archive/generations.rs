//! The records of a location's generations. `protocol/fence` explains how they keep generations apart.

use serde::{Deserialize, Serialize};
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use crate::archive::{Archive, SavepointName, damaged, is_damage, no_conditional_writes};
use crate::canary::{Mistake, made};
use crate::id::ClusterId;
use crate::protocol::constants::INDEXES_PER_GENERATION;
use crate::protocol::fence::fence_lease;
use crate::util::lock::lock;

/// Bases stay far below the end of the range of indexes.
const MAX_BASE: u64 = 1 << 60;

/// The record of one generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generation {
    /// Its first log index, a multiple of 2^40.
    pub(crate) base: u64,
    pub(crate) kind: GenerationKind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum GenerationKind {
    /// A cluster runs, or has run, as this generation.
    Open { cluster_id: ClusterId, recover_after_ms: Option<u64>, owner: LocationOwner },
    /// It only ends the generation before it. The next one starts from this savepoint, or else from the newest.
    Closed { savepoint: Option<String> },
}

/// The credentials of a job, by which an empty machine recognises its own location.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocationOwner {
    pub(crate) cluster: String,
    /// The first 64 bits of the digest of each trusted CA's public key. In a rotation, the old and the new set overlap.
    pub(crate) authorities: Vec<u64>,
}

impl LocationOwner {
    pub(crate) fn matches(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.authorities.iter().any(|key| other.authorities.contains(key))
    }
}

/// What the leader of a generation, or its founder, rewrites regularly. Safety does not depend on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SignOfLife {
    pub(crate) addr: SocketAddr,
    /// It differs each time.
    pub(crate) value: u64,
    pub(crate) owner: LocationOwner,
}

/// The records of generation 1 and its successors, as far as they have been read.
#[derive(Debug, Clone, Default)]
pub(crate) struct GenerationRecords(Vec<Generation>);

impl GenerationRecords {
    /// Whether the newest restore by an operator names this savepoint.
    pub(crate) fn was_restored_last(&self, name: SavepointName) -> bool {
        self.restored().next_back().is_some_and(|(_, restored)| restored == name)
    }

    /// The number of the newest generation, or 0 if there is none.
    pub(crate) fn count(&self) -> u64 {
        self.0.len() as u64
    }

    pub(crate) fn newest(&self) -> Option<&Generation> {
        self.0.last()
    }

    /// The cluster of the newest generation, if that is open.
    pub(crate) fn newest_cluster(&self) -> Option<ClusterId> {
        self.newest()?.cluster_id()
    }

    /// The newest open generation, with its number.
    pub(crate) fn last_open(&self) -> Option<(u64, &Generation)> {
        self.numbered().rfind(|(_, record)| record.cluster_id().is_some())
    }

    pub(crate) fn number_of(&self, cluster: ClusterId) -> Option<u64> {
        self.numbered().rfind(|(_, record)| record.cluster_id() == Some(cluster)).map(|(number, _)| number)
    }

    /// The generation that has taken a savepoint. It is `None` for a copy from another location.
    pub(crate) fn taker_of(&self, name: SavepointName) -> Option<u64> {
        let took = |record: &Generation| record.cluster_id().is_some_and(|cluster| name.is_of(cluster));
        self.numbered().rfind(|(_, record)| took(record)).map(|(number, _)| number)
    }

    /// The savepoints that an operator has restored, oldest first, each with the base of the record that names it.
    pub(crate) fn restored(&self) -> impl DoubleEndedIterator<Item = (u64, SavepointName)> {
        self.0.iter().filter_map(|record| match &record.kind {
            GenerationKind::Closed { savepoint: Some(name) } => {
                Some((record.base, SavepointName::parse(name)?))
            }
            _ => None,
        })
    }

    /// Whether an operator has restored another savepoint since this one was taken.
    pub(crate) fn has_undone(&self, name: SavepointName) -> bool {
        self.restored().next_back().is_some_and(|(base, restored)| name.index < base && name != restored)
    }

    /// How many generations have been claimed after a log index, and after the last restore by an operator.
    pub(crate) fn recoveries_since(&self, index: u64) -> usize {
        let since = self.restored().next_back().map_or(index, |(base, _)| base.max(index));
        self.0.iter().filter(|record| record.base > since && record.cluster_id().is_some()).count()
    }

    /// The longest fence lease of any generation before this one.
    pub(crate) fn longest_lease_before(&self, number: u64) -> Duration {
        let earlier = self.numbered().take_while(|(other, _)| *other < number);
        earlier.filter_map(|(_, record)| record.recover_after()).map(fence_lease).max().unwrap_or_default()
    }

    /// The base of the next generation, which starts from a savepoint with this index or from an earlier generation's.
    pub(crate) fn next_base(&self, index: u64) -> u64 {
        let used = self.newest().map_or(0, |record| record.base).max(Generation::base_of(index));
        if made(Mistake::BaseReused) {
            return INDEXES_PER_GENERATION;
        }
        used.saturating_add(INDEXES_PER_GENERATION)
    }

    fn numbered(&self) -> impl DoubleEndedIterator<Item = (u64, &Generation)> {
        self.0.iter().enumerate().map(|(at, record)| (at as u64 + 1, record))
    }
}

impl Generation {
    /// The base of the generation to which a log index belongs.
    pub(crate) fn base_of(index: u64) -> u64 {
        index - index % INDEXES_PER_GENERATION
    }

    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        match self.kind {
            GenerationKind::Open { cluster_id, .. } => Some(cluster_id),
            GenerationKind::Closed { .. } => None,
        }
    }

    /// `None` if the generation is closed, or if only an operator starts a recovery.
    pub(crate) fn recover_after(&self) -> Option<Duration> {
        match self.kind {
            GenerationKind::Open { recover_after_ms, .. } => recover_after_ms.map(Duration::from_millis),
            GenerationKind::Closed { .. } => None,
        }
    }
}

/// Reads and appends to the records of a location. Records never change, so only the newest is read again.
pub(crate) struct GenerationLog {
    archive: Archive,
    known: Mutex<GenerationRecords>,
}

fn path(number: u64) -> String {
    format!("generations/{number}")
}

impl GenerationLog {
    pub(crate) fn new(archive: Archive) -> Self {
        Self { archive, known: Mutex::default() }
    }

    /// Looks at what has been read so far.
    pub(crate) fn known<T>(&self, look: impl FnOnce(&GenerationRecords) -> T) -> T {
        look(&lock(&self.known))
    }

    /// Reads all records. At some moment during this call, the last of those returned was the newest.
    pub(crate) async fn refresh(&self) -> io::Result<GenerationRecords> {
        let mut records = self.known(GenerationRecords::clone);
        while let Some(record) = self.archive.read::<Generation>(&path(records.count() + 1)).await? {
            if record.base > MAX_BASE {
                return Err(damaged(format!("{} is malformed", path(records.count() + 1))));
            }
            let mut known = lock(&self.known);
            if known.count() == records.count() {
                known.0.push(record.clone());
            }
            records.0.push(record);
        }
        // "Not found" proves nothing if the store has lost its contents, as a directory that is not mounted has.
        let newest = path(records.count());
        if records.count() > 0 && self.archive.read::<Generation>(&newest).await?.as_ref() != records.newest()
        {
            return Err(deleted(&newest));
        }
        Ok(records)
    }

    /// Like [`GenerationLog::refresh`], but also fails if a record is missing before the last one.
    pub(crate) async fn read_all(&self) -> io::Result<GenerationRecords> {
        let listed = self.archive.list("generations").await?;
        let numbers =
            listed.iter().filter_map(|(path, _)| path.strip_prefix("generations/")?.parse::<u64>().ok());
        let (highest, records) = (numbers.max().unwrap_or(0), self.refresh().await?);
        if records.count() < highest {
            return Err(deleted(&path(records.count() + 1)));
        }
        Ok(records)
    }

    /// Tries to create the record that follows `seen`. Returns whether this record is the stored one.
    pub(crate) async fn append(&self, seen: &GenerationRecords, record: &Generation) -> io::Result<bool> {
        if record.base > MAX_BASE {
            return Err(io::Error::other("the location has reached its limit of generations: use a new one"));
        }
        self.archive.probe().await?;
        let is_created = self.archive.create(&path(seen.count() + 1), record).await?;
        let is_stored = self.refresh().await?.0.get(seen.0.len()) == Some(record);
        if is_created && !is_stored {
            return Err(no_conditional_writes());
        }
        Ok(is_stored)
    }

    /// Whether any generation has given a sign of life, which it does only after its record exists.
    pub(crate) async fn has_had_a_cluster(&self) -> io::Result<bool> {
        Ok(!self.archive.list("alive").await?.is_empty())
    }

    /// Returns `None` if the generation has no readable sign of life.
    pub(crate) async fn sign_of_life(&self, number: u64) -> io::Result<Option<SignOfLife>> {
        self.archive
            .read(&format!("alive/{number}"))
            .await
            .or_else(|e| if is_damage(&e) { Ok(None) } else { Err(e) })
    }

    pub(crate) async fn write_sign_of_life(&self, number: u64, sign: &SignOfLife) -> io::Result<()> {
        self.archive.write(&format!("alive/{number}"), sign).await
    }
}

fn deleted(path: &str) -> io::Error {
    damaged(format!(
        "{path} has been deleted or replaced: put it back, mount the directory again, or run `standin rescue`"
    ))
}
