//! Keeps a large copy from being transferred to this disk twice.

use bytes::Bytes;
use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use tokio::sync::{Notify, Semaphore};

use crate::checkpoint::chunk::pack;
use crate::checkpoint::encoded::EncodedCheckpoint;
use crate::checkpoint::fetch::FetchError;
use crate::checkpoint::manifest::Manifest;
use crate::checkpoint::{Checkpoints, Content};
use crate::id::{ActorId, Epoch};
use crate::protocol::command::Checkpoint;
use crate::store::CopyKey;
use crate::task::run_blocking;
use crate::util::lock::lock;

/// Restored states wait in memory for this disk up to this many MiB in total, or one larger state does.
const KEPT_MEBIBYTES: u32 = 256;

/// The actors whose copies are on their way to this disk.
pub(super) struct IncomingCopies {
    actors: Mutex<BTreeSet<ActorId>>,
    released: Notify,
    memory: Arc<Semaphore>,
}

impl Default for IncomingCopies {
    fn default() -> Self {
        let memory = Arc::new(Semaphore::new(KEPT_MEBIBYTES as usize));
        Self { actors: Mutex::default(), released: Notify::new(), memory }
    }
}

pub(super) struct IncomingClaim {
    copies: Arc<IncomingCopies>,
    actors: BTreeSet<ActorId>,
}

impl Drop for IncomingClaim {
    fn drop(&mut self) {
        lock(&self.copies.actors).retain(|actor| !self.actors.contains(actor));
        self.copies.released.notify_waiters();
    }
}

impl IncomingCopies {
    /// Waits for the earlier transfers of all these actors. A claim waits for no other one, so they cannot deadlock.
    pub(super) async fn claim(self: &Arc<Self>, actors: BTreeSet<ActorId>) -> IncomingClaim {
        loop {
            let released = pin!(self.released.notified());
            if let Some(claim) = self.try_claim(&actors) {
                return claim;
            }
            released.await;
        }
    }

    fn try_claim(self: &Arc<Self>, actors: &BTreeSet<ActorId>) -> Option<IncomingClaim> {
        let mut claimed = lock(&self.actors);
        claimed.is_disjoint(actors).then(|| {
            claimed.extend(actors.iter().cloned());
            IncomingClaim { copies: self.clone(), actors: actors.clone() }
        })
    }
}

impl Checkpoints {
    /// Like [`Checkpoints::fetch_copy`], for an actor that is going to run here. This disk needs a copy too, so a large
    /// state is stored from memory, and the leader's repair finds it.
    pub(crate) async fn fetch_for_restore(
        self: &Arc<Self>,
        actor: &ActorId,
        epoch: Epoch,
        checkpoint: &Checkpoint,
    ) -> Result<Content, FetchError> {
        let (content, bytes, manifest) = self.fetch_with_manifest(actor, epoch, checkpoint).await?;
        let is_missing =
            self.cluster.admission().is_some_and(|own| !checkpoint.holders.contains(own.raft_id));
        let mebibytes = checkpoint.length.div_ceil(1 << 20).min(KEPT_MEBIBYTES.into()) as u32;
        if is_missing
            && manifest.chunks().next().is_some()
            && let Ok(memory) = self.incoming.memory.clone().try_acquire_many_owned(mebibytes)
            && let Some(claim) = self.incoming.try_claim(&[actor.clone()].into())
        {
            let key = CopyKey { actor: actor.clone(), epoch, seq: checkpoint.seq, digest: checkpoint.digest };
            let (this, content) = (self.clone(), content.clone());
            self.spawn(async move {
                if let Err(e) = this.store_restored(&key, bytes, manifest, content).await {
                    crate::debug!(actor = %key.actor, %e, "a restored state was not stored");
                }
                drop((claim, memory));
            });
        }
        Ok(content)
    }

    async fn store_restored(
        &self,
        key: &CopyKey,
        bytes: Bytes,
        manifest: Manifest,
        content: Content,
    ) -> io::Result<()> {
        // Decoding the state comes first.
        while self.cluster.is_restoring(&key.actor) && self.cluster.pause(self.settings.retry_pause).await {}
        if self.is_superseded(&key.actor, key.epoch, key.seq) {
            return Ok(());
        }
        let _in_use = self.hold_chunks(&key.actor).await;
        let here = self.own_chunk_names(&key.actor).await?;
        let encode = move || {
            let mut copy = EncodedCheckpoint::again(bytes, &manifest, &content);
            for piece in &mut copy.chunks {
                piece.is_here = here.contains(&piece.chunk.digest);
                if !piece.is_here {
                    piece.stored = pack(piece.stored.clone());
                }
            }
            copy
        };
        let copy = run_blocking(encode).await?;
        self.store_here([(key, &copy)].into_iter()).await
    }
}
