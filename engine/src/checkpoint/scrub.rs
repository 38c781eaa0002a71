//! Scrubbing: each peer reads the copies that the log assigns to its disk, and repairs those that are corrupt or
//! missing while other holders still have them.
//!
//! Scrubbing never writes to the log. A holder whose copy cannot be repaired stays a holder: its intact chunks may
//! complete another damaged copy, and peers that removed each other concurrently could lose a state that still exists.
//!
//! A pass first drops the store's caches. Recent copies that are still in the write-ahead log are verified in memory
//! only.
//!
//! An I/O error does not show that a copy is gone, so it removes no holder either.

use futures_util::StreamExt;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::checkpoint::garbage_collection::newest;
use crate::checkpoint::local_copies::read_copy;
use crate::checkpoint::manifest::Manifest;
use crate::checkpoint::{Checkpoints, newest_copy, other};
use crate::id::{ActorId, RaftId};
use crate::limits::CHUNK_READ_BYTES;
use crate::protocol::command::Checkpoint;
use crate::protocol::state::State;
use crate::store::CopyKey;
use crate::task::run_blocking;
use crate::util::lock::lock;

/// The delay before a process's first pass. It leaves the disk to the restores that follow a start.
const FIRST_DELAY: Duration = Duration::from_mins(5);
/// Each delay is this many times the previous one, so that a job of a few hours gets several passes.
const DELAY_GROWTH: u32 = 8;
/// The longest time between the starts of two passes, unless a pass takes longer.
const LONGEST_INTERVAL: Duration = Duration::from_hours(7 * 24);
/// The longest delay after a pass that could not read or repair a copy.
const RETRY_DELAY: Duration = Duration::from_hours(1);
const BYTES_PER_SECOND: u64 = 8 << 20;
/// What one read counts as at least. It limits small copies to 512 per second.
const SMALLEST_READ_BYTES: u64 = 16 << 10;
/// The position is stored whenever this much has been read.
const POSITION_EVERY_BYTES: u64 = BYTES_PER_SECOND;
/// How many entries of the actor directory are examined under one lock.
const ENTRIES_PER_STEP: usize = 1000;

/// The result of one pass.
#[derive(Debug, Default)]
pub(crate) struct ScrubSummary {
    pub(crate) repaired: usize,
    /// Copies that could not be read, or not be repaired.
    pub(crate) unresolved: usize,
    /// The first of those, and the reason.
    example: Option<String>,
}

/// Limits the rate of reads.
#[derive(Default)]
struct ReadThrottle {
    total: u64,
    /// Bytes for which the pass has not slept yet.
    owed: u64,
}

impl ReadThrottle {
    async fn charge(&mut self, bytes: usize) {
        let bytes = (bytes as u64).max(SMALLEST_READ_BYTES);
        self.total += bytes;
        self.owed += bytes;
        if self.owed >= CHUNK_READ_BYTES as u64 {
            let owed = std::mem::take(&mut self.owed);
            sleep(Duration::from_micros((owed * 1_000_000).div_ceil(BYTES_PER_SECOND))).await;
        }
    }
}

/// Returns the copies that a disk must hold of the actors that follow `after`, and the last actor that was examined.
fn next_copies(state: &State, after: Option<&ActorId>, disk: RaftId) -> (Vec<CopyKey>, Option<ActorId>) {
    let (mut keys, mut last) = (vec![], None);
    for line in state.actors.after(after).take(ENTRIES_PER_STEP) {
        if line.copies().1.any(|holder| holder == disk)
            && let Some((key, _)) = newest_copy(&line)
        {
            keys.push(key);
        }
        last = Some(line);
    }
    (keys, last.map(|line| line.id()))
}

impl Checkpoints {
    /// Scrubs this disk periodically, for as long as the peer runs.
    pub(crate) async fn scrub_copies(self: Arc<Self>) {
        let (mut delay, mut next_delay) = (FIRST_DELAY, FIRST_DELAY);
        while self.cluster.pause(delay).await {
            let started = Instant::now();
            let summary = self.scrub().await;
            next_delay = (next_delay * DELAY_GROWTH).min(LONGEST_INTERVAL);
            delay = next_delay.min(LONGEST_INTERVAL.saturating_sub(started.elapsed()));
            if summary.unresolved > 0 {
                delay = delay.min(RETRY_DELAY);
            }
        }
    }

    /// Runs one pass, or the rest of the pass that an earlier process started.
    pub(crate) async fn scrub(self: &Arc<Self>) -> ScrubSummary {
        let (mut summary, mut throttle) = (ScrubSummary::default(), ReadThrottle::default());
        let Some(disk) = self.cluster.admission().map(|place| place.raft_id) else { return summary };
        let store = self.store.clone();
        let prepare = move || {
            store.drop_caches();
            store.scrub_position()
        };
        let mut after = run_blocking(prepare).await.ok().flatten();
        let (mut has_position, mut stored_at) = (after.is_some(), 0);
        while let Some((keys, last @ Some(_))) = self.state(|s| next_copies(s, after.as_ref(), disk)) {
            for key in keys {
                match self.scrub_copy(&key, disk, &mut throttle).await {
                    Ok(is_repaired) => summary.repaired += usize::from(is_repaired),
                    Err(e) => {
                        summary.unresolved += 1;
                        summary.example.get_or_insert_with(|| format!("{}: {e}", key.actor));
                    }
                }
                if throttle.total - stored_at >= POSITION_EVERY_BYTES {
                    (has_position, stored_at) = (true, throttle.total);
                    self.store_position(Some(key.actor)).await;
                }
            }
            after = last;
            tokio::task::yield_now().await;
        }
        if has_position {
            self.store_position(None).await;
        }
        if summary.repaired > 0 {
            crate::warn!(
                count = summary.repaired,
                advice = "check the disk, and replace it if this repeats",
                "scrubbing repaired corrupt or missing copies on this disk"
            );
        }
        if let Some(first) = &summary.example {
            crate::error!(
                count = summary.unresolved,
                ?first,
                advice = "after an I/O error, replace the disk; if no holder has a valid copy, make the \
                 actor save a new checkpoint before its peer stops",
                "scrubbing could not read or repair copies on this disk"
            );
        }
        summary
    }

    /// Verifies and repairs some copies out of turn, in the background.
    pub(super) fn scrub_soon(self: &Arc<Self>, mut keys: Vec<CopyKey>) {
        let Some(place) = self.cluster.admission() else { return };
        keys.retain(|key| lock(&self.urgent_scrubs).insert(key.actor.clone()));
        if keys.is_empty() {
            return;
        }
        let this = self.clone();
        self.spawn(async move {
            let mut throttle = ReadThrottle::default();
            for key in keys {
                if let Err(e) = this.scrub_copy(&key, place.raft_id, &mut throttle).await {
                    crate::debug!(actor = %key.actor, %e, "could not repair a copy");
                }
                lock(&this.urgent_scrubs).remove(&key.actor);
            }
        });
    }

    async fn store_position(&self, position: Option<ActorId>) {
        let store = self.store.clone();
        drop(run_blocking(move || store.set_scrub_position(position.as_ref())).await);
    }

    /// The checkpoint of a copy, unless it has been superseded or the disk is no longer one of its holders.
    fn required_checkpoint(&self, key: &CopyKey, disk: RaftId) -> Option<Checkpoint> {
        let line = self.state(|s| s.actors.get(&key.actor))??;
        newest(key, &line).filter(|checkpoint| checkpoint.holders.contains(disk)).cloned()
    }

    /// Verifies one copy, and repairs it if necessary. Returns whether it was repaired.
    async fn scrub_copy(
        self: &Arc<Self>,
        key: &CopyKey,
        disk: RaftId,
        throttle: &mut ReadThrottle,
    ) -> io::Result<bool> {
        let is_unreadable = match self.is_intact(key, throttle).await {
            Ok(true) => return Ok(false),
            read => read.is_err(),
        };
        let Some(checkpoint) = self.required_checkpoint(key, disk) else { return Ok(false) };
        let repair = async {
            let (manifest, _in_use) =
                self.fetch_for_scrub(key, &checkpoint, is_unreadable).await.map_err(other)?;
            self.store_manifests(vec![(key.clone(), manifest)]).await?;
            match self.is_intact(key, throttle).await? {
                true => Ok(true),
                false => Err(other("the copy is still corrupt after it was written again")),
            }
        };
        let repaired = repair.await;
        if self.required_checkpoint(key, disk).is_some() {
            return repaired;
        }
        // It was superseded during the repair, so garbage collection may have missed what was written.
        lock(&self.collectable).insert(key.actor.clone());
        Ok(false)
    }

    /// Reads a whole copy, which removes its corrupt chunks. An error means that the disk could not tell.
    async fn is_intact(&self, key: &CopyKey, throttle: &mut ReadThrottle) -> io::Result<bool> {
        let (store, wanted) = (self.store.clone(), key.clone());
        let read = move || {
            let Some(bytes) = read_copy(&*store, &wanted)? else { return io::Result::Ok(None) };
            Ok(Some((bytes.len(), Manifest::read(&bytes).map_err(other)?.distinct())))
        };
        let found = run_blocking(read).await.and_then(|found| found);
        throttle.charge(if let Ok(Some((length, _))) = &found { *length } else { 0 }).await;
        let Some((_, chunks)) = found? else { return Ok(false) };
        let chunks = chunks.into_iter().enumerate().collect();
        let mut turns = pin!(self.own_chunks(&key.actor, chunks, |checked| checked.plain.len()));
        let mut is_intact = true;
        while let Some(turn) = turns.next().await {
            let turn = turn?;
            is_intact &= turn.iter().all(|(_, length)| length.is_some());
            throttle.charge(turn.iter().filter_map(|(_, length)| *length).sum()).await;
        }
        Ok(is_intact)
    }
}
