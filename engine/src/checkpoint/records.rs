//! The records of checkpoints in a savepoint.
//!
//! A record is the manifest followed by each of its distinct chunks as it is stored on disk. In a delta, a bitmap
//! follows the manifest, and only the chunks that it marks. Each field has a 32-bit big-endian length in front.

use bytes::{Buf, Bytes};
use hashbrown::{HashMap, HashSet};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use crate::archive::{Archive, DeltaBase, PackCursor, PartWriter, RecordCursor, SavepointReader, damaged};
use crate::checkpoint::chunk::{Checked, Chunk};
use crate::checkpoint::local_copies::{read_chunks, read_copy, turns};
use crate::checkpoint::manifest::{Manifest, digest};
use crate::checkpoint::{chunk_negotiation, other};
use crate::limits::{CHUNK_READ_BYTES, MAX_MANIFEST_BYTES};
use crate::store::{ChunkDigest, CopyKey, Store};
use crate::task::run_blocking;

/// The most manifests that are read from the disk in one step.
const MANIFESTS_PER_STEP: usize = 256;

/// The chunks that a delta omits.
pub(crate) struct BaseChunks(HashSet<ChunkDigest>);

impl BaseChunks {
    /// Downloads the manifest of a base.
    pub(crate) async fn read(archive: &Archive, base: &DeltaBase) -> io::Result<Self> {
        let (folder, number) = (base.part.savepoint.shared_folder(), base.part.part.number);
        let length = PackCursor::read(archive, &folder, number, 0..4).await?.get_u32();
        if length as usize > MAX_MANIFEST_BYTES {
            return Err(corrupt());
        }
        let manifest = PackCursor::read(archive, &folder, number, 4..4 + u64::from(length)).await?;
        if digest(&manifest) != base.digest {
            return Err(corrupt());
        }
        Ok(Self(read_manifest(&manifest)?.chunks().map(|chunk| chunk.digest).collect()))
    }
}

/// Appends the records of copies on a disk, and verifies them on the way. Returns those that are missing, corrupt or
/// unreadable. With a `base`, the records are deltas.
pub(crate) async fn write_copies(
    store: &Arc<dyn Store>,
    keys: &[CopyKey],
    base: Option<&BaseChunks>,
    writer: &mut PartWriter,
) -> io::Result<Vec<CopyKey>> {
    let (mut invalid, mut rest) = (vec![], keys);
    while !rest.is_empty() {
        let (disk, some) = (store.clone(), rest[..rest.len().min(MANIFESTS_PER_STEP)].to_vec());
        let manifests = run_blocking(move || read_manifests(&*disk, &some)).await?;
        let read;
        (read, rest) = rest.split_at(manifests.len());
        for (key, manifest) in read.iter().zip(manifests) {
            let offset = writer.position();
            match manifest {
                Some(manifest) if write_record(store, key, manifest.clone(), base, writer).await? => {
                    writer.end_record(&key.digest, offset);
                }
                _ => invalid.push(key.clone()),
            }
        }
        tokio::task::yield_now().await;
    }
    Ok(invalid)
}

/// Reads the manifests of the first keys: at least one, and no more than fit into one read.
fn read_manifests(store: &dyn Store, keys: &[CopyKey]) -> Vec<Option<Bytes>> {
    let (mut manifests, mut bytes) = (vec![], 0);
    for key in keys {
        let manifest = read_copy(store, key).unwrap_or_else(|e| warn_unreadable(key, &e));
        bytes += manifest.as_ref().map_or(0, Bytes::len);
        manifests.push(manifest);
        if bytes >= CHUNK_READ_BYTES {
            break;
        }
    }
    manifests
}

fn warn_unreadable<T>(key: &CopyKey, error: &io::Error) -> Option<T> {
    crate::warn!(
        actor = %key.actor, %error,
        advice = "another holder uploads the checkpoint, and the copy is repaired; replace the machine if \
         this repeats",
        "a copy on this disk cannot be read for a savepoint"
    );
    None
}

/// Returns `false` if a chunk is missing, corrupt or unreadable. The incomplete record then stays in the part, but not
/// in its index.
async fn write_record(
    store: &Arc<dyn Store>,
    key: &CopyKey,
    manifest: Bytes,
    base: Option<&BaseChunks>,
    writer: &mut PartWriter,
) -> io::Result<bool> {
    let mut chunks =
        Vec::from_iter(Manifest::read(&manifest).map_err(other)?.distinct().into_iter().enumerate());
    append_field(writer, &manifest).await?;
    if let Some(BaseChunks(omitted)) = base {
        let count = chunks.len();
        chunks.retain(|(_, chunk)| !omitted.contains(&chunk.digest));
        append_field(writer, &chunk_negotiation::encode(&chunks.iter().map(|(at, _)| *at).collect(), count))
            .await?;
    }
    for turn in turns(chunks) {
        let (store, actor) = (store.clone(), key.actor.clone());
        let chunks = Vec::from_iter(turn.into_iter().map(|(_, chunk)| chunk));
        let read = run_blocking(move || read_chunks(&*store, &actor, &chunks)).await?;
        let Some(read) = read.map_or_else(|e| warn_unreadable(key, &e), Some) else { return Ok(false) };
        for checked in read {
            let Some(Checked { stored, .. }) = checked else { return Ok(false) };
            append_field(writer, &stored).await?;
        }
    }
    Ok(true)
}

async fn append_field(writer: &mut PartWriter, bytes: &[u8]) -> io::Result<()> {
    writer.append(&u32::try_from(bytes.len()).map_err(other)?.to_be_bytes()).await?;
    writer.append(bytes).await
}

async fn read_field(from: &mut PackCursor, most: usize) -> io::Result<Bytes> {
    let length = from.take(4).await?.get_u32() as usize;
    if length > most { Err(corrupt()) } else { from.take(length).await }
}

fn read_manifest(bytes: &Bytes) -> io::Result<Manifest> {
    Manifest::read(bytes).map_err(|why| io::Error::new(io::ErrorKind::Unsupported, why))
}

/// The chunks that follow a manifest in its record.
async fn stored_chunks(record: &mut RecordCursor, chunks: Vec<Chunk>) -> io::Result<VecDeque<Chunk>> {
    if record.base.is_none() {
        return Ok(chunks.into());
    }
    let bitmap = read_field(&mut record.bytes, chunks.len().div_ceil(8)).await?;
    let marked = chunk_negotiation::decode(&bitmap, chunks.len()).map_err(|_| corrupt())?;
    Ok(marked.into_iter().map(|at| chunks[at]).collect())
}

/// Reads one checkpoint, and verifies everything that it returns.
pub(super) struct ArchivedCopy<'a> {
    reader: &'a SavepointReader,
    record: RecordCursor,
    /// The chunks that `record` still has.
    stored: VecDeque<Chunk>,
    /// The chunks that have not been returned, each with its position among the distinct ones.
    wanted: HashMap<ChunkDigest, usize>,
}

impl<'a> ArchivedCopy<'a> {
    /// Returns the manifest as well.
    pub(super) async fn open(reader: &'a SavepointReader, wanted: &[u8; 32]) -> io::Result<(Self, Bytes)> {
        let mut record = reader.record(wanted).await?;
        // Copied, so that it does not keep a whole download in memory.
        let manifest = Bytes::copy_from_slice(&read_field(&mut record.bytes, MAX_MANIFEST_BYTES).await?);
        if digest(&manifest) != *wanted {
            return Err(corrupt());
        }
        let chunks = read_manifest(&manifest)?.distinct();
        let wanted = chunks.iter().map(|chunk| chunk.digest).zip(0..).collect();
        let stored = stored_chunks(&mut record, chunks).await?;
        Ok((Self { reader, record, stored, wanted }, manifest))
    }

    /// Returns each distinct chunk once, with its position. They are in order unless the record is a delta.
    pub(super) async fn next_chunk(&mut self) -> io::Result<Option<(usize, Checked)>> {
        while !self.wanted.is_empty() {
            let Some(chunk) = self.stored.pop_front() else {
                self.record = self.reader.base_record(self.record.base.ok_or_else(corrupt)?).await?;
                let manifest = read_field(&mut self.record.bytes, MAX_MANIFEST_BYTES).await?;
                let chunks = Manifest::read(&manifest).map_err(|_| corrupt())?.distinct();
                self.stored = stored_chunks(&mut self.record, chunks).await?;
                continue;
            };
            let stored = read_field(&mut self.record.bytes, chunk.len()).await?;
            if let Some(at) = self.wanted.remove(&chunk.digest) {
                return Ok(Some((at, chunk.check(stored).ok_or_else(corrupt)?)));
            }
        }
        Ok(None)
    }
}

fn corrupt() -> io::Error {
    damaged("a checkpoint does not match its digest")
}

/// Downloads and verifies one checkpoint of a savepoint.
pub(crate) async fn verify_copy(reader: &SavepointReader, digest: &[u8; 32]) -> io::Result<()> {
    let (mut copy, _) = ArchivedCopy::open(reader, digest).await?;
    while copy.next_chunk().await?.is_some() {}
    Ok(())
}

/// Appends a record that is not a delta to another part, and verifies it on the way.
pub(crate) async fn copy_record(
    reader: &SavepointReader,
    digest: &[u8; 32],
    writer: &mut PartWriter,
) -> io::Result<()> {
    let (offset, (mut copy, manifest)) = (writer.position(), ArchivedCopy::open(reader, digest).await?);
    append_field(writer, &manifest).await?;
    while let Some((_, checked)) = copy.next_chunk().await? {
        append_field(writer, &checked.stored).await?;
    }
    writer.end_record(digest, offset);
    Ok(())
}
