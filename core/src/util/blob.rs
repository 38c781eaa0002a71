//! Bytes that do not change, however often they are passed on, stored and sent.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use crate::limits::BLOB_PIECE_BYTES;

/// Up to this length a copy costs less than counting who shares the bytes.
const COPIED_BYTES: usize = 128;

/// Bytes that all clones share, unless they are very few. One checkpoint after the other may hold them: what a long one
/// is cut into is found out once, for all of these.
#[derive(Clone)]
pub struct Blob(BlobStorage);

#[derive(Clone)]
enum BlobStorage {
    Copied(Vec<u8>),
    /// With the digests of its pieces, if it is long.
    Shared(Bytes, Option<Arc<Digests>>),
}

type Digests = OnceLock<Vec<[u8; 32]>>;

impl Blob {
    /// Whether it pays to share it with checkpoints, and to know its pieces.
    pub fn is_long(bytes: &[u8]) -> bool {
        bytes.len() >= BLOB_PIECE_BYTES
    }

    /// Without a copy, unless others have it, too.
    pub fn into_vec(self) -> Vec<u8> {
        match self.0 {
            BlobStorage::Copied(bytes) => bytes,
            BlobStorage::Shared(bytes, _) => bytes.into(),
        }
    }

    /// What it is cut into, in order, and the digest (blake3) of each. To find them out takes a while, the first time.
    pub fn pieces(&self) -> impl Iterator<Item = ([u8; 32], Bytes)> + '_ {
        let digest = |piece: &[u8]| *blake3::hash(piece).as_bytes();
        let find = || self.chunks(BLOB_PIECE_BYTES).map(digest).collect::<Vec<_>>();
        let digests = match &self.0 {
            BlobStorage::Shared(_, Some(known)) => known.get_or_init(find).clone(),
            _ => find(),
        };
        let pieces = self.chunks(BLOB_PIECE_BYTES).map(|piece| match &self.0 {
            BlobStorage::Copied(_) => Bytes::copy_from_slice(piece),
            BlobStorage::Shared(bytes, _) => bytes.slice_ref(piece),
        });
        digests.into_iter().zip(pieces)
    }
}

impl Default for Blob {
    fn default() -> Self {
        Vec::new().into()
    }
}

impl From<Vec<u8>> for Blob {
    fn from(bytes: Vec<u8>) -> Self {
        if bytes.len() <= COPIED_BYTES {
            return Self(BlobStorage::Copied(bytes));
        }
        let digests = Self::is_long(&bytes).then(Arc::default);
        Self(BlobStorage::Shared(bytes.into(), digests))
    }
}

impl Deref for Blob {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            BlobStorage::Copied(bytes) => bytes,
            BlobStorage::Shared(bytes, _) => bytes,
        }
    }
}

impl PartialEq for Blob {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Blob {}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b\"{}\"", self.escape_ascii())
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        ByteBuf::deserialize(deserializer).map(|bytes| Self::from(bytes.into_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn its_pieces_in_their_order_are_the_whole() {
        for length in
            [0, 1, COPIED_BYTES + 1, BLOB_PIECE_BYTES - 1, BLOB_PIECE_BYTES, 2 * BLOB_PIECE_BYTES + 1]
        {
            let bytes: Vec<u8> = (0..length).map(|n| (n % 251) as u8).collect();
            let blob = Blob::from(bytes.clone());
            for _ in 0..2 {
                let pieces: Vec<_> = blob.clone().pieces().collect();
                assert!(pieces.iter().all(|(digest, piece)| digest == blake3::hash(piece).as_bytes()));
                assert_eq!(pieces.iter().flat_map(|(_, piece)| piece.to_vec()).collect::<Vec<_>>(), bytes);
            }
        }
    }
}
