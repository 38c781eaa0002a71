//! What a peer does for others' checkpoints: it takes copies in, and gives them out.

use bytes::Bytes;
use futures_util::StreamExt;
use std::io;
use std::pin::pin;

use crate::canary::{Mistake, made};
use crate::checkpoint::chunk_pins::InUse;
use crate::checkpoint::chunk_sink::{Keeper, Sink};
use crate::checkpoint::local_copies::read_copy;
use crate::checkpoint::manifest::{Manifest, is_copy};
use crate::checkpoint::space::is_no_space;
use crate::checkpoint::{Checkpoints, chunk_negotiation, invalid, other, save_deadline};
use crate::limits::{
    MAX_BATCH_ITEMS, MAX_CHECKPOINT_BYTES, MAX_MANIFEST_BYTES, MAX_SHORT_COPY_BYTES, SAVE_BATCH_BYTES,
    STREAM_IDLE_DEADLINE,
};
use crate::store::CopyKey;
use crate::transport::{FramedRecv, FramedSend, FramedStream};
use crate::util::transfer_time::transfer_time;
use crate::wire::{CopiesStored, CopyHead, decode, encode};

/// The copies in one frame of a [`CopyBatch`](super::replicate::CopyBatch), checked.
pub(super) fn read_copies(frame: &Bytes) -> io::Result<Vec<(CopyKey, Bytes)>> {
    let named: Vec<(CopyKey, &serde_bytes::Bytes)> = decode(frame).map_err(other)?;
    let check = |(key, manifest): (CopyKey, &serde_bytes::Bytes)| match is_copy(manifest, &key) {
        true => Ok((key, frame.slice_ref(manifest))),
        false => Err(invalid("the copy does not match its digest")),
    };
    named.into_iter().map(check).collect()
}

/// What the names and manifests of a batch may take.
const MOST_BYTES: usize = SAVE_BATCH_BYTES + MAX_MANIFEST_BYTES + MAX_BATCH_ITEMS * 512;

/// Receives the names and manifests of a batch, up to the empty frame that ends them.
async fn receive_manifests(from: &mut FramedRecv) -> io::Result<Vec<(CopyKey, Bytes)>> {
    let (mut copies, mut bytes) = (Vec::new(), 0_usize);
    loop {
        let frame = from.recv().await.map_err(other)?.ok_or_else(|| other("the batch is incomplete"))?;
        if frame.is_empty() {
            return Ok(copies);
        }
        bytes = bytes.saturating_add(frame.len());
        copies.extend(read_copies(&frame)?);
        if copies.len() > MAX_BATCH_ITEMS || bytes > MOST_BYTES {
            return Err(other("the batch has too many copies"));
        }
    }
}

/// Each frame has its own limit; all of a stream together may take what the largest checkpoint may.
async fn not_for_ever(exchange: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let late = |_| Err(other("the transfer of the copies timed out"));
    tokio::time::timeout(save_deadline(MAX_CHECKPOINT_BYTES as u64), exchange).await.unwrap_or_else(late)
}

impl Checkpoints {
    /// Takes in the copies of one stream, and acknowledges when all are durable.
    pub(crate) async fn serve_put(&self, stream: FramedStream) -> io::Result<()> {
        let (mut send, mut recv) = stream.split();
        let stored = not_for_ever(self.take_in(&mut send, &mut recv)).await;
        // A store that has failed is about to stop its peer, and the sender must wait for that as for any death.
        if stored.as_ref().is_err_and(is_no_space) && self.store.condition().failure.is_none() {
            send.refuse_for_space();
        }
        stored
    }

    async fn take_in(&self, send: &mut FramedSend, recv: &mut FramedRecv) -> io::Result<()> {
        let by = self.cluster.admission().ok_or_else(|| other("not a member"))?.raft_id;
        let copies = receive_manifests(recv).await?;
        let in_use = self.take_chunks(&copies, send, recv).await?;
        let stored = self.store_manifests(copies);
        if !made(Mistake::CopiesNotDurable) {
            stored.await?;
        }
        drop(in_use);
        send.send(Bytes::from(encode(&CopiesStored { by }))).await.map_err(other)?;
        send.finish().map_err(other)
    }

    /// Takes in those chunks of some copies that this disk lacks. They are durable when it returns, and stay as long as
    /// what it returns is held.
    async fn take_chunks(
        &self,
        copies: &[(CopyKey, Bytes)],
        send: &mut FramedSend,
        recv: &mut FramedRecv,
    ) -> io::Result<Vec<InUse>> {
        let (mut keepers, mut bytes) = (Vec::new(), 0);
        for (key, manifest) in copies {
            let manifest = Manifest::read(manifest).map_err(invalid)?;
            let chunks = manifest.distinct();
            if !chunks.is_empty() {
                let mut keeper = Keeper::new(self, &key.actor);
                let wanted = keeper.begin(&manifest, &chunks).await?;
                if !crate::id::is_job_record(&key.actor) {
                    bytes += wanted.iter().map(|at| chunks[*at].len() as u64).sum::<u64>();
                }
                keepers.push((keeper, chunks, wanted));
            }
        }
        let receive = async move {
            for (_, chunks, wanted) in &keepers {
                chunk_negotiation::ask(send, wanted, chunks.len()).await?;
            }
            for (keeper, chunks, wanted) in &mut keepers {
                for at in std::mem::take(wanted) {
                    let checked = chunk_negotiation::receive(recv, &chunks[at]).await?;
                    let checked = checked.ok_or_else(|| invalid("the chunk does not match its digest"))?;
                    keeper.put(at, &chunks[at], checked).await?;
                }
                keeper.flush();
            }
            // All of them are on their way to the disk by now: it is synced for all at once.
            let mut in_use = Vec::new();
            for (keeper, ..) in keepers {
                in_use.extend(keeper.finish().await?);
            }
            Ok(in_use)
        };
        self.with_space(bytes, receive).await
    }

    /// A short copy that somebody asks for. It is empty if there is no valid one; there is none if it is long, or
    /// cannot be read now.
    pub(crate) fn short_copy(&self, key: &CopyKey) -> Option<Vec<u8>> {
        match read_copy(&*self.store, key) {
            Ok(None) => Some(vec![]),
            // With what is around the content.
            Ok(Some(copy)) => (copy.len() <= 2 * MAX_SHORT_COPY_BYTES).then(|| copy.into()),
            Err(e) => {
                crate::debug!(actor = %key.actor, %e, "a copy on this disk is temporarily unreadable");
                None
            }
        }
    }

    /// Sends one copy that somebody fetches; an empty frame says that there is no valid one.
    pub(crate) async fn serve_get(&self, key: &CopyKey, stream: FramedStream) -> io::Result<()> {
        not_for_ever(self.give_out(key, stream)).await
    }

    async fn give_out(&self, key: &CopyKey, stream: FramedStream) -> io::Result<()> {
        let (mut send, mut recv) = stream.split();
        let Some(manifest) = self.own_copy(key).await? else {
            send.send(Bytes::new()).await.map_err(other)?;
            return send.finish().map_err(other);
        };
        let head = encode(&CopyHead { key: key.clone() }).into();
        send.send_all([head, manifest.clone()]).await.map_err(other)?;
        let chunks = Manifest::read(&manifest).map_err(invalid)?.distinct();
        if !chunks.is_empty() {
            // The reply can only come when the manifest has arrived.
            recv.set_idle_deadline(STREAM_IDLE_DEADLINE + transfer_time(manifest.len() as u64));
            let wanted = chunk_negotiation::hear(&mut recv, chunks.len()).await?;
            let wanted = wanted.into_iter().map(|at| (at, chunks[at])).collect();
            let mut turns = pin!(self.own_chunks(&key.actor, wanted, |checked| checked.stored));
            while let Some(turn) = turns.next().await {
                // Nothing in a chunk's place says that it is not here.
                let stored = turn?.into_iter().map(|(_, stored)| stored.unwrap_or_default());
                send.send_all(stored).await.map_err(other)?;
            }
        }
        send.finish().map_err(other)
    }
}
