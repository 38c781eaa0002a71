//! Where the chunks of a copy go as they come: together again in memory, or onto this disk.

use bytes::Bytes;
use std::collections::HashMap;
use std::future::Future;
use std::io;

use crate::checkpoint::chunk::{Checked, Chunk};
use crate::checkpoint::chunk_negotiation::ChunkIndexes;
use crate::checkpoint::chunk_pins::{ChunkWriter, InUse};
use crate::checkpoint::content::Content;
use crate::checkpoint::manifest::{Layout, Manifest};
use crate::checkpoint::{Checkpoints, other};
use crate::id::ActorId;

/// Takes chunks in.
pub(super) trait Sink: Send {
    /// Its manifest is known: which of its chunks are wanted?
    fn begin(
        &mut self,
        manifest: &Manifest,
        chunks: &[Chunk],
    ) -> impl Future<Output = io::Result<ChunkIndexes>> + Send;

    /// One of those.
    fn put(
        &mut self,
        at: usize,
        chunk: &Chunk,
        checked: Checked,
    ) -> impl Future<Output = io::Result<()>> + Send;
}

/// Puts a large checkpoint together.
#[derive(Default)]
pub(super) struct Assembly {
    bytes: Vec<u8>,
    /// Where each chunk belongs.
    offsets: Vec<Vec<usize>>,
}

impl Sink for Assembly {
    async fn begin(&mut self, manifest: &Manifest, chunks: &[Chunk]) -> io::Result<ChunkIndexes> {
        let places: HashMap<_, _> = chunks.iter().enumerate().map(|(at, chunk)| (chunk.digest, at)).collect();
        self.offsets = vec![vec![]; chunks.len()];
        let mut end = 0;
        for chunk in manifest.chunks() {
            if let Some(at) = places.get(&chunk.digest) {
                self.offsets[*at].push(end);
            }
            end += chunk.len();
        }
        // The committed digest is of this length, which is within the limits.
        self.bytes = vec![0; end];
        Ok((0..chunks.len()).collect())
    }

    async fn put(&mut self, at: usize, _: &Chunk, Checked { plain, .. }: Checked) -> io::Result<()> {
        for offset in &self.offsets[at] {
            self.bytes[*offset..offset + plain.len()].copy_from_slice(&plain);
        }
        Ok(())
    }
}

impl Assembly {
    /// The whole, once all chunks are there.
    pub(super) fn finish(self, manifest: &Manifest) -> Content {
        let (kind_version, all) = (manifest.kind_version, Bytes::from(self.bytes));
        let mut begin = 0;
        let [state, sessions] = [&manifest.state, &manifest.sessions].map(|layout| match layout {
            Layout::Whole(bytes) => bytes.clone(),
            Layout::Chunks(_) => {
                let end = begin + layout.len();
                all.slice(std::mem::replace(&mut begin, end)..end)
            }
        });
        Content { kind_version, state, sessions: sessions.into() }
    }
}

/// Keeps chunks on this disk, those that are not there yet.
pub(super) struct Keeper<'a> {
    checkpoints: &'a Checkpoints,
    actor: ActorId,
    writer: Option<ChunkWriter>,
    replaces_chunks: bool,
}

impl<'a> Keeper<'a> {
    pub(super) fn new(checkpoints: &'a Checkpoints, actor: &ActorId) -> Self {
        Self { checkpoints, actor: actor.clone(), writer: None, replaces_chunks: false }
    }

    /// Sets whether the chunks that this disk has already are wanted too.
    pub(super) fn replacing(self, replaces_chunks: bool) -> Self {
        Self { replaces_chunks, ..self }
    }

    /// Begins to write what has come.
    pub(super) fn flush(&mut self) {
        if let Some(writer) = &mut self.writer {
            writer.write();
        }
    }

    /// Waits until they are durable. They stay while what it returns is held, or a copy on the disk names them.
    pub(super) async fn finish(self) -> io::Result<Option<InUse>> {
        match self.writer {
            Some(writer) => writer.finish().await.map(Some),
            None => Ok(None),
        }
    }
}

impl Sink for Keeper<'_> {
    async fn begin(&mut self, _: &Manifest, chunks: &[Chunk]) -> io::Result<ChunkIndexes> {
        if chunks.is_empty() {
            return Ok(ChunkIndexes::new());
        }
        self.writer = Some(self.checkpoints.chunk_writer(&self.actor).await);
        if self.replaces_chunks {
            return Ok((0..chunks.len()).collect());
        }
        let here = self.checkpoints.own_chunk_names(&self.actor).await?;
        Ok((0..chunks.len()).filter(|at| !here.contains(&chunks[*at].digest)).collect())
    }

    async fn put(&mut self, _: usize, chunk: &Chunk, Checked { stored, .. }: Checked) -> io::Result<()> {
        let writer = self.writer.as_mut().ok_or_else(|| other("received a chunk that was not requested"))?;
        writer.put(chunk.digest, stored).await
    }
}
