//! The name of a savepoint, and the record that lists its parts.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{fmt, io};

use crate::archive::record;
use crate::id::ClusterId;

/// The log index of a savepoint, and the beginning of its cluster's id. Newer savepoints have greater names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SavepointName {
    pub(crate) index: u64,
    cluster: u32,
}

impl SavepointName {
    pub(crate) fn new(index: u64, ClusterId([a, b, c, d, ..]): ClusterId) -> Self {
        Self { index, cluster: u32::from_be_bytes([a, b, c, d]) }
    }

    /// Accepts only what `Display` writes.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (index, cluster) = text.split_once('-')?;
        let name = Self { index: index.parse().ok()?, cluster: u32::from_str_radix(cluster, 16).ok()? };
        (name.to_string() == text).then_some(name)
    }

    pub(crate) fn is_of(self, cluster: ClusterId) -> bool {
        self == Self::new(self.index, cluster)
    }

    pub(super) fn has_cluster_of(self, other: Self) -> bool {
        self.cluster == other.cluster
    }

    pub(crate) fn folder(self) -> String {
        format!("savepoints/{self}")
    }

    /// Where the parts are that were uploaded for this savepoint, and that later ones may share.
    pub(crate) fn shared_folder(self) -> String {
        format!("packs/{self}")
    }

    pub(crate) fn path(self, file: &str) -> String {
        format!("savepoints/{self}/{file}")
    }
}

impl fmt::Display for SavepointName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.index, self.cluster)
    }
}

/// The record that makes a savepoint exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavepointHead {
    pub(crate) cluster_id: ClusterId,
    pub(crate) index: u64,
    /// The log level and the lowest program number that a process needs to continue from it.
    pub(crate) level: u64,
    pub(crate) oldest_program: u64,
    /// Milliseconds since 1970.
    pub(crate) taken_at_ms: u64,
    pub(crate) actors: u64,
    /// The number of actors that keep copies and whose state it lacks. Only a rescue makes this positive.
    pub(crate) lost_actors: u64,
    /// The replicated state, encoded as in a Raft snapshot.
    pub(crate) state: SavepointPart,
    /// The checkpoints in the savepoint's own folder.
    pub(crate) parts: Vec<SavepointPart>,
    /// Present only in format 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shared: Option<SharedList>,
}

/// The parts of a savepoint that it may share with others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedList {
    /// A part whose trailer describes them.
    pub(crate) list: SavepointPart,
    /// Their total length.
    pub(crate) bytes: u64,
}

impl SavepointHead {
    pub(crate) const FILE: &str = "head";

    pub(crate) fn name(&self) -> SavepointName {
        SavepointName::new(self.index, self.cluster_id)
    }

    /// The parts in the savepoint's own folder.
    pub(crate) fn own_parts(&self) -> impl Iterator<Item = &SavepointPart> {
        std::iter::once(&self.state).chain(&self.parts).chain(self.shared.iter().map(|shared| &shared.list))
    }

    pub(super) fn encode(&self) -> io::Result<Bytes> {
        record::encode_in(if self.shared.is_some() { record::FORMAT } else { 1 }, self)
    }

    pub(crate) fn bytes(&self) -> u64 {
        let shared = self.shared.as_ref().map_or(0, |shared| shared.bytes);
        self.own_parts().fold(shared, |bytes, part| part.length.saturating_add(bytes))
    }
}

/// A sequence of bytes that is stored in packs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavepointPart {
    /// It is unique within the savepoint, and names the packs.
    pub(crate) number: u64,
    pub(crate) length: u64,
    /// The end of the part: the index of its checkpoints, or the whole replicated state.
    pub(crate) trailer: Extent,
}

/// The bytes of a part from an offset to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extent {
    pub(crate) offset: u64,
    #[serde(with = "serde_bytes")]
    pub(crate) digest: [u8; 32],
}
