//! A checkpoint that is ready to be stored and sent: its manifest, and the chunks of a large one.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hashbrown::{HashMap, HashSet};
use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use crate::checkpoint::boundaries::{self, Successors};
use crate::checkpoint::chunk::{Chunk, pack};
use crate::checkpoint::content::Content;
use crate::checkpoint::manifest::{self, Manifest};
use crate::limits::{CHUNK_BYTES, CHUNKED_BYTES, CUT_PART_BYTES, MAX_CHECKPOINT_BYTES, PARALLEL_CUTS};
use crate::store::ChunkDigest;
use crate::task::run_blocking;
use crate::util::rope::Segment;

/// From which length on states are cut, and into what.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cutting {
    pub(crate) from: usize,
    /// Shortest (but for the last), usual and longest chunk.
    pub(crate) chunk: (usize, usize, usize),
    /// How much is cut by itself.
    pub(crate) part: usize,
    /// The longest state that is taken.
    pub(crate) longest: usize,
}

impl Cutting {
    /// Small chunks, of which a state of a few KiB has several. With the smallest that can be cut, a simulation does
    /// little else.
    pub(crate) fn small(from: usize) -> Self {
        Self { from, chunk: (256, 1024, 4096), part: 16 << 10, ..Self::default() }
    }

    /// A value is cut early, because chunks are read by range and return their space when they are deleted. Small
    /// chunks keep a small change to a value that `has_versions` small, for as long as its manifest is short.
    pub(super) fn for_value(self, length: usize, has_versions: bool) -> Self {
        const FINE_CHUNK_BYTES: (usize, usize, usize) = (2 << 10, 4 << 10, 16 << 10);
        const FINE_BELOW_BYTES: usize = 2 << 20;
        let is_fine = has_versions && length < FINE_BELOW_BYTES;
        let chunk = if is_fine { self.chunk.min(FINE_CHUNK_BYTES) } else { self.chunk };
        Self { from: self.from.min(crate::store::PACKED_VALUE_BYTES), chunk, ..self }
    }
}

impl Default for Cutting {
    fn default() -> Self {
        Self { from: CHUNKED_BYTES, chunk: CHUNK_BYTES, part: CUT_PART_BYTES, longest: MAX_CHECKPOINT_BYTES }
    }
}

/// A checkpoint that is ready to be stored and sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EncodedCheckpoint {
    pub(super) manifest: Bytes,
    pub(super) digest: [u8; 32],
    /// Each once, in the order of the manifest.
    pub(super) chunks: Vec<EncodedChunk>,
    /// Of what it holds, in bytes.
    pub(super) length: u64,
}

/// A chunk as it is stored and sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EncodedChunk {
    pub(super) chunk: Chunk,
    pub(super) stored: Bytes,
    /// Whether this disk has it already.
    pub(super) is_here: bool,
}

impl EncodedCheckpoint {
    /// The size of the chunks that this disk lacks.
    pub(super) fn new_chunk_bytes(&self) -> usize {
        self.chunks.iter().filter(|piece| !piece.is_here).map(|piece| piece.stored.len()).sum()
    }

    /// Encodes a small checkpoint.
    pub(crate) fn whole(content: &Content) -> Self {
        Self::new(manifest::of_whole(content), vec![], content)
    }

    /// One that was taken apart, and is whole again.
    pub(super) fn again(bytes: Bytes, manifest: &Manifest, content: &Content) -> Self {
        let (mut seen, mut chunks) = (BTreeSet::new(), vec![]);
        let sessions = content.sessions.joined();
        for (layout, all) in [(&manifest.state, &content.state), (&manifest.sessions, &sessions)] {
            let mut begin = 0;
            for chunk in layout.chunks() {
                let end = begin + chunk.len();
                if seen.insert(chunk.digest) {
                    chunks.push(EncodedChunk {
                        chunk: *chunk,
                        stored: all.slice(begin..end),
                        is_here: false,
                    });
                }
                begin = end;
            }
        }
        Self { digest: manifest::digest(&bytes), manifest: bytes, chunks, length: content.len() as u64 }
    }

    fn new(manifest: Vec<u8>, chunks: Vec<EncodedChunk>, content: &Content) -> Self {
        let digest = manifest::digest(&manifest);
        Self { manifest: manifest.into(), digest, chunks, length: content.len() as u64 }
    }

    /// Cuts a large checkpoint where its content says (FastCDC; Xia and others, 2020), so that what did not change
    /// is in the same chunks as before. Nothing is copied but what is compressed; and that is only what is not
    /// `here` on this disk, for it is not news to others either, mostly.
    ///
    /// Parts of it are cut apart from the threads that answer heartbeats, and two at once. What is put in or taken out
    /// moves the seams between them, so that around each of those a few chunks are new, too.
    ///
    /// # Errors
    /// If this peer ends.
    pub(super) async fn cut(
        content: &Content,
        cutting: Cutting,
        here: BTreeSet<ChunkDigest>,
        successors: Successors,
    ) -> io::Result<Self> {
        let (known, mut seen, mut pieces) = (Arc::new((here, successors)), HashSet::new(), vec![]);
        let [mut state, mut sessions] = [vec![], vec![]];
        let segments = [Segment::Written(content.state.clone())];
        for (segments, chunks) in [(&segments[..], &mut state), (content.sessions.segments(), &mut sessions)]
        {
            let cut = |part: Segment| {
                let known = known.clone();
                run_blocking(move || cut_part(&part, cutting, &known.0, &known.1))
            };
            let parts: Vec<_> = segments.iter().flat_map(|segment| parts(segment, cutting.part)).collect();
            let mut parts = pin!(stream::iter(parts).map(cut).buffered(PARALLEL_CUTS));
            while let Some(part) = parts.next().await {
                for piece in part? {
                    chunks.push(piece.chunk);
                    if seen.insert(piece.chunk.digest) {
                        pieces.push(piece);
                    }
                }
            }
        }
        Ok(Self::new(manifest::of_chunks(content.kind_version, &state, &sessions), pieces, content))
    }
}

/// Of what was written, parts of so many bytes, and one of what is left. What is shared knows its pieces.
fn parts(segment: &Segment, length: usize) -> Vec<Segment> {
    let Segment::Written(bytes) = segment else { return vec![segment.clone()] };
    let part = |at| Segment::Written(bytes.slice(at..bytes.len().min(at + length)));
    (0..bytes.len()).step_by(length).map(part).collect()
}

/// All chunks of a part, in their order. What occurs twice is packed once.
fn cut_part(
    part: &Segment,
    cutting: Cutting,
    here: &BTreeSet<ChunkDigest>,
    successors: &Successors,
) -> Vec<EncodedChunk> {
    let mut packed = HashMap::<ChunkDigest, Bytes>::new();
    let encode = |(chunk, bytes): (Chunk, Bytes)| {
        let is_here = here.contains(&chunk.digest);
        let stored = packed.entry(chunk.digest).or_insert_with(|| if is_here { bytes } else { pack(bytes) });
        EncodedChunk { chunk, stored: stored.clone(), is_here }
    };
    match part {
        Segment::Written(bytes) => boundaries::chunks(bytes, cutting.chunk, successors).map(encode).collect(),
        Segment::Shared(blob) => {
            let pieces = blob.pieces().map(|(digest, bytes)| (Chunk::named(digest, &bytes), bytes));
            pieces.map(encode).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::blob::Blob;
    use crate::util::prng::Prng;
    use crate::util::rope::Rope;

    fn content(state: Vec<u8>) -> Content {
        Content { kind_version: 1, state: state.into(), sessions: Bytes::from_static(b"sessions").into() }
    }

    fn noise(length: usize) -> Vec<u8> {
        let mut random = Prng::new(3);
        (0..length / 8).flat_map(|_| random.any().to_be_bytes()).collect()
    }

    const CUTTING: Cutting =
        Cutting { from: 0, chunk: CHUNK_BYTES, part: 2 << 20, longest: MAX_CHECKPOINT_BYTES };

    async fn cut(content: &Content, here: &BTreeSet<ChunkDigest>) -> EncodedCheckpoint {
        EncodedCheckpoint::cut(content, CUTTING, here.clone(), Successors::default()).await.unwrap()
    }

    #[tokio::test]
    async fn the_chunks_in_their_order_are_the_content() {
        let content = content(noise(3 << 20));
        let encoded = cut(&content, &BTreeSet::new()).await;
        let manifest = Manifest::read(&encoded.manifest).unwrap();
        assert_eq!(manifest.state.len() + manifest.sessions.len(), content.len());
        let all: Vec<u8> = encoded.chunks.iter().flat_map(|piece| piece.stored.to_vec()).collect();
        assert_eq!(all, [&content.state[..], &content.sessions.joined()].concat(), "noise is not compressed");
        let again = EncodedCheckpoint::again(encoded.manifest.clone(), &manifest, &content);
        assert_eq!(again, encoded);
        assert!(encoded.chunks.len() > 100 && encoded.chunks.iter().all(|p| p.chunk.len() <= CHUNK_BYTES.2));
    }

    #[tokio::test]
    async fn little_is_new_where_little_has_changed() {
        let before = content(noise(8 << 20));
        let here = cut(&before, &BTreeSet::new()).await.chunks.iter().map(|p| p.chunk.digest).collect();
        let mut state = before.state.to_vec();
        // One in a hundred bytes: changed in their places, put in, and taken out.
        state[1 << 20..(1 << 20) + (40 << 10)].fill(1);
        state.splice(3 << 20..3 << 20, [7; 20 << 10]);
        state.drain(6 << 20..(6 << 20) + (20 << 10));
        let after = content(state);
        let encoded = cut(&after, &here).await;
        let new: usize = encoded.chunks.iter().filter(|p| !p.is_here).map(|p| p.chunk.len()).sum();
        assert!(new <= after.len() * 3 / 100, "{new} of {} bytes are new", after.len());
    }

    #[tokio::test]
    async fn what_checkpoints_share_is_in_the_same_chunks_wherever_it_lies() {
        let blob = Blob::from(noise(1 << 20));
        let content = |before: usize| {
            let sessions = Rope::encode(&(vec![1_u8; before], &blob), std::iter::once(&blob)).unwrap();
            Content { sessions, ..content(vec![7; 100]) }
        };
        let first = cut(&content(10), &BTreeSet::new()).await;
        let here = first.chunks.iter().map(|piece| piece.chunk.digest).collect();
        let second = cut(&content(300), &here).await;
        let new: usize = second.chunks.iter().filter(|p| !p.is_here).map(|p| p.chunk.len()).sum();
        assert!(new < 400, "{new} bytes are new");
        let noise: Vec<u8> = second.chunks.iter().skip(2).flat_map(|piece| piece.stored.to_vec()).collect();
        assert!(noise == *blob, "after the state and what is before it");
        let manifest = Manifest::read(&second.manifest).unwrap();
        assert_eq!(manifest.sessions.len(), content(300).sessions.len());
    }

    #[tokio::test]
    async fn what_occurs_twice_is_stored_once() {
        let encoded = cut(&content(vec![0; 4 << 20]), &BTreeSet::new()).await;
        assert!(encoded.chunks.len() <= 3, "{}", encoded.chunks.len());
        assert!(encoded.chunks[0].stored.len() < encoded.chunks[0].chunk.len() / 10, "compressed");
        assert_eq!(Manifest::read(&encoded.manifest).unwrap().state.len(), 4 << 20);
    }
}
