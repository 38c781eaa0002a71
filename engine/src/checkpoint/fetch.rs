//! Back from a checkpoint: the nearest valid copy, in parts from several holders where none has it all.
//!
//! A state of 32 MiB or more is read from several holders concurrently (`stripes`). The host stores its own copy of a
//! large state from memory (`incoming`).

use bytes::Bytes;
use futures_util::StreamExt;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

use crate::archive::{IF_UNREADABLE, SavepointReader, is_damage};
use crate::checkpoint::chunk::{Checked, Chunk};
use crate::checkpoint::chunk_negotiation::{self, ChunkIndexes};
use crate::checkpoint::chunk_pins::InUse;
use crate::checkpoint::chunk_sink::{Assembly, Keeper, Sink};
use crate::checkpoint::content::Content;
use crate::checkpoint::encoded::EncodedCheckpoint;
use crate::checkpoint::local_copies::read_copy;
use crate::checkpoint::manifest::{Manifest, is_copy};
use crate::checkpoint::records::ArchivedCopy;
use crate::checkpoint::replicate::CopyBatch;
use crate::checkpoint::space::is_no_space;
use crate::checkpoint::stripes::MAX_STRIPED_HOLDERS;
use crate::checkpoint::{Checkpoints, other, write_deadline};
use crate::id::{ActorId, Epoch, RaftId};
use crate::limits::{MAX_PARALLEL_RESTORES, MAX_SHORT_COPY_BYTES, SAVE_DEADLINE, SHORT_RESTORES};
use crate::protocol::command::{Checkpoint, Command, HeldCopy};
use crate::protocol::savepoint::STORE;
use crate::protocol::state::State;
use crate::store::CopyKey;
use crate::transport::{FramedRecv, FramedSend, RequestError};
use crate::util::lock::lock;
use crate::util::transfer_time::transfer_time;
use crate::wire::{CopyHead, Rare, StreamHeader, decode};

/// The most bytes of short copies that one peer requests concurrently.
const QUEUED_SHORT_COPY_BYTES: u64 = (MAX_PARALLEL_RESTORES * SHORT_RESTORES * MAX_SHORT_COPY_BYTES) as u64;

/// No copy could be had now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FetchError {
    /// Some holder could not be asked, or this disk could not: try again.
    #[error("no peer with a copy is reachable: {0}")]
    Unavailable(String),
    /// Every holder answered that it has no valid copy. The log has been told.
    #[error("no peer has a valid copy")]
    Gone,
    /// It was written by a program that writes them in another way.
    #[error("unsupported checkpoint format: {0}")]
    Unreadable(String),
}

fn local_failure(error: io::Error) -> FetchError {
    FetchError::Unavailable(format!("local disk: {error}"))
}

/// A copy on its way: what is known of it, and which chunks are still to come.
pub(super) struct Fetch<S> {
    pub(super) key: CopyKey,
    /// Whether it is worth asking for all of it at once.
    is_short: bool,
    found: Option<FoundCopy>,
    /// When to stop reading from the current holder, if another one is available.
    switch_at: Option<Instant>,
    sink: S,
}

pub(super) struct FoundCopy {
    bytes: Bytes,
    manifest: Manifest,
    pub(super) chunks: Vec<Chunk>,
    wanted: ChunkIndexes,
}

impl<S: Sink> Fetch<S> {
    fn new(actor: &ActorId, epoch: Epoch, checkpoint: &Checkpoint, sink: S) -> Self {
        let Checkpoint { seq, digest, .. } = *checkpoint;
        let key = CopyKey { actor: actor.clone(), epoch, seq, digest };
        Self { key, is_short: checkpoint.is_short(), found: None, switch_at: None, sink }
    }

    /// A holder has shown its manifest, which is the right one.
    pub(super) async fn begin(&mut self, bytes: Bytes) -> io::Result<&mut FoundCopy> {
        if self.found.is_none() {
            let manifest =
                Manifest::read(&bytes).map_err(|why| io::Error::new(io::ErrorKind::Unsupported, why))?;
            let chunks = manifest.distinct();
            let wanted = self.sink.begin(&manifest, &chunks).await?;
            self.found = Some(FoundCopy { bytes, manifest, chunks, wanted });
        }
        self.found.as_mut().ok_or_else(|| other("no copy was found"))
    }

    pub(super) async fn put(&mut self, at: usize, checked: Checked) -> io::Result<()> {
        let Some(found) = &mut self.found else { return Ok(()) };
        found.wanted.remove(&at);
        self.sink.put(at, &found.chunks[at], checked).await
    }

    /// What is still to come, each with its place.
    pub(super) fn wanted(&self) -> Vec<(usize, Chunk)> {
        let found = self.found.iter();
        found.flat_map(|found| found.wanted.iter().map(|at| (*at, found.chunks[*at]))).collect()
    }

    fn is_complete(&self) -> bool {
        self.found.as_ref().is_some_and(|found| found.wanted.is_empty())
    }
}

/// Receives the manifest that follows a head; none if it does not match that.
async fn receive_manifest(from: &mut FramedRecv, key: &CopyKey) -> io::Result<Option<Bytes>> {
    let manifest = from.recv().await.map_err(other)?.ok_or_else(|| other("the copy has no manifest"))?;
    Ok(Some(manifest).filter(|manifest| is_copy(manifest, key)))
}

async fn read_archived<S: Sink>(reader: &SavepointReader, fetch: &mut Fetch<S>) -> io::Result<()> {
    let (mut copy, manifest) = ArchivedCopy::open(reader, &fetch.key.digest).await?;
    // An error of this disk says nothing about the savepoint.
    let wanted = fetch.begin(manifest).await.map_err(other)?.wanted.clone();
    while !fetch.is_complete()
        && let Some((at, checked)) = copy.next_chunk().await?
    {
        if wanted.contains(&at) {
            fetch.put(at, checked).await.map_err(other)?;
        }
    }
    Ok(())
}

/// Whether a disk's member is down, or has left.
pub(super) fn is_away(state: &State, disk: RaftId) -> bool {
    state.living().all(|(_, m)| m.raft_id != disk)
}

impl Checkpoints {
    /// Gets a committed checkpoint, verified: from this disk, else from the others in turn.
    /// Holders that have no valid copy are reported to the log.
    pub(crate) async fn fetch_copy(
        self: &Arc<Self>,
        actor: &ActorId,
        epoch: Epoch,
        checkpoint: &Checkpoint,
    ) -> Result<Content, FetchError> {
        self.fetch_with_manifest(actor, epoch, checkpoint).await.map(|(content, ..)| content)
    }

    pub(super) async fn fetch_with_manifest(
        self: &Arc<Self>,
        actor: &ActorId,
        epoch: Epoch,
        checkpoint: &Checkpoint,
    ) -> Result<(Content, Bytes, Manifest), FetchError> {
        let mut fetch = Fetch::new(actor, epoch, checkpoint, Assembly::default());
        let without = self.fetch(&mut fetch, checkpoint).await?;
        let FoundCopy { bytes, manifest, .. } = fetch.found.ok_or(FetchError::Gone)?;
        let content = fetch.sink.finish(&manifest);
        if !without.is_empty() {
            let copy = EncodedCheckpoint::again(bytes.clone(), &manifest, &content);
            let (this, key) = (self.clone(), fetch.key);
            self.spawn(async move { this.mend(key, copy, without).await });
        }
        Ok((content, bytes, manifest))
    }

    /// Gets a committed checkpoint onto this disk, all but its manifest, which is returned. Its chunks are durable,
    /// and stay as long as the rest of what is returned is held.
    pub(super) async fn fetch_chunks(
        self: &Arc<Self>,
        actor: &ActorId,
        epoch: Epoch,
        checkpoint: &Checkpoint,
    ) -> Result<(CopyKey, Bytes, Option<InUse>), FetchError> {
        let mut fetch = Fetch::new(actor, epoch, checkpoint, Keeper::new(self, actor));
        let key = fetch.key.clone();
        let download = async move {
            let without = self.fetch(&mut fetch, checkpoint).await;
            Ok((without, fetch.found, fetch.sink.finish().await?))
        };
        let downloaded = self.with_space(checkpoint.length, download).await;
        let (without, found, in_use) = downloaded.map_err(local_failure)?;
        let without = without?;
        if !without.is_empty() {
            let (this, key) = (self.clone(), key.clone());
            self.spawn(async move { this.report_missing(&key, without, true).await });
        }
        Ok((key, found.ok_or(FetchError::Gone)?.bytes, in_use))
    }

    /// Like [`Checkpoints::fetch_chunks`], but it reports no holder to the log. If the copy on this disk
    /// `is_unreadable`, all its chunks are written again.
    pub(super) async fn fetch_for_scrub(
        &self,
        key: &CopyKey,
        checkpoint: &Checkpoint,
        is_unreadable: bool,
    ) -> Result<(Bytes, Option<InUse>), FetchError> {
        let keeper = Keeper::new(self, &key.actor).replacing(is_unreadable);
        let mut fetch = Fetch::new(&key.actor, key.epoch, checkpoint, keeper);
        let (_, unreachable) = self.ask_holders(&mut fetch, checkpoint).await?;
        let found = fetch.found.filter(|found| found.wanted.is_empty());
        // Chunks that have arrived are kept even if others are missing.
        let in_use = fetch.sink.finish().await.map_err(local_failure)?;
        let found = found.ok_or_else(|| unreachable.map_or(FetchError::Gone, FetchError::Unavailable))?;
        Ok((found.bytes, in_use))
    }

    /// Asks one holder after the other, until nothing is missing. Those that lacked something.
    async fn fetch<S: Sink>(
        &self,
        fetch: &mut Fetch<S>,
        checkpoint: &Checkpoint,
    ) -> Result<BTreeSet<RaftId>, FetchError> {
        let (without, unreachable) = self.ask_holders(fetch, checkpoint).await?;
        if fetch.is_complete() {
            return Ok(without);
        }
        if !without.is_empty() {
            // First, for another try would ask the same holders, and report the same.
            self.report_missing(&fetch.key, without, unreachable.is_some()).await;
        }
        Err(unreachable.map_or(FetchError::Gone, FetchError::Unavailable))
    }

    /// Returns the holders that lacked something, and the error of the last one that could not be asked.
    async fn ask_holders<S: Sink>(
        &self,
        fetch: &mut Fetch<S>,
        checkpoint: &Checkpoint,
    ) -> Result<(BTreeSet<RaftId>, Option<String>), FetchError> {
        let own = self.cluster.admission().map(|a| a.raft_id);
        let mut unreachable = None;
        let mut without = BTreeSet::new();
        let mut turns = VecDeque::from(self.in_turn(checkpoint, own));
        let is_up = |disk: &RaftId| self.state(|s| is_away(s, *disk)) == Some(false);
        let striped = Vec::from_iter(turns.iter().copied().filter(is_up).take(MAX_STRIPED_HOLDERS));
        if checkpoint.length >= self.settings.cutting.part as u64
            && striped.len() > 1
            && turns.front().copied() != own
            && let Some(fastest) =
                self.read_striped(&striped, fetch, &mut without).await.map_err(local_failure)?
        {
            turns.retain(|disk| *disk != fastest);
            turns.push_front(fastest);
        }
        // A slow holder is left once for the next one. The chunks that it has sent are kept.
        let mut may_switch = !fetch.is_short;
        while let Some(disk) = turns.pop_front() {
            let has_alternative = may_switch && Some(disk) != own && turns.front().is_some_and(is_up);
            fetch.switch_at = has_alternative.then(|| Instant::now() + write_deadline(checkpoint.length));
            let copy = match Some(disk) == own {
                true => self.read_own(fetch).await,
                false if disk == STORE => self.read_origin(fetch).await,
                false => self.read_other(disk, fetch).await,
            };
            if has_alternative && copy.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::TimedOut) {
                may_switch = false;
                turns.push_back(disk);
                continue;
            }
            self.note_answer(disk, copy.as_ref().err().is_none_or(is_no_space));
            match copy {
                Ok(()) if fetch.is_complete() => break,
                Ok(()) => drop(without.insert(disk)),
                Err(e) if e.kind() == io::ErrorKind::Unsupported => {
                    return Err(FetchError::Unreadable(e.to_string()));
                }
                Err(e) if is_no_space(&e) => return Err(local_failure(e)),
                Err(e) => unreachable = Some(e.to_string()),
            }
        }
        Ok((without, unreachable))
    }

    /// This disk first. The others from another one on each time, so that a machine's worth of actors comes from all
    /// of them at once.
    pub(super) fn in_turn(&self, checkpoint: &Checkpoint, own: Option<RaftId>) -> Vec<RaftId> {
        let (mut disks, mut others): (Vec<_>, Vec<_>) =
            checkpoint.holders.iter().partition(|disk| Some(*disk) == own);
        if !others.is_empty() {
            let first = self.fetches.fetch_add(1, Ordering::Relaxed) % others.len();
            others.rotate_left(first);
        }
        // Those that are away last: each may cost the wait for an answer that does not come. Among them one that is
        // still leaving differs from those that have ended only in that it answers.
        let silent = lock(&self.silent_holders);
        self.state(|s| others.sort_by_key(|disk| is_away(s, *disk).then(|| silent.contains(disk))));
        disks.extend(others);
        disks
    }

    fn note_answer(&self, disk: RaftId, has_answered: bool) {
        let mut silent = lock(&self.silent_holders);
        if has_answered {
            silent.remove(&disk);
        } else if silent.insert(disk) {
            self.state(|s| silent.retain(|disk| s.disk(*disk).is_some()));
        }
    }

    /// Gives a copy again to those that lacked a part of it, or all. Whoever does not take it is reported.
    async fn mend(&self, key: CopyKey, copy: EncodedCheckpoint, mut without: BTreeSet<RaftId>) {
        let nodes = self.nodes_of(&without);
        crate::warn!(
            actor = %key.actor, seq = key.seq, ?nodes,
            advice = "an intact copy was used, and these disks get a new one; replace a disk for which this \
             repeats",
            "copies are missing or corrupt"
        );
        let own = self.cluster.admission().map(|a| a.raft_id);
        for disk in without.clone() {
            let mended = match Some(disk) == own {
                true => {
                    let _in_use = self.hold_chunks(&key.actor).await;
                    self.store_here([(&key, &copy)].into_iter()).await
                }
                false => self.send_to(disk, &CopyBatch::new(vec![(&key, &copy)])).await,
            };
            if mended.is_ok() {
                without.remove(&disk);
            }
        }
        if !without.is_empty() {
            self.report_missing(&key, without, true).await;
        }
    }

    /// What this disk has of a copy.
    async fn read_own<S: Sink>(&self, fetch: &mut Fetch<S>) -> io::Result<()> {
        let manifest = match fetch.is_short {
            true => read_copy(&*self.store, &fetch.key),
            false => self.own_copy(&fetch.key).await,
        };
        let Some(manifest) = manifest? else { return Ok(()) };
        fetch.begin(manifest).await?;
        let (actor, wanted) = (fetch.key.actor.clone(), fetch.wanted());
        let mut turns = pin!(self.own_chunks(&actor, wanted, |checked| checked));
        while let Some(turn) = turns.next().await {
            for (at, checked) in turn? {
                if let Some(checked) = checked {
                    fetch.put(at, checked).await?;
                }
            }
        }
        Ok(())
    }

    /// What the savepoint from which the cluster was restored has of a copy.
    async fn read_origin<S: Sink>(&self, fetch: &mut Fetch<S>) -> io::Result<()> {
        let (archive, name, reader) = self.origin().await?;
        let mut read = read_archived(&reader, fetch).await;
        if read.as_ref().is_err_and(is_damage) {
            // The download may have been corrupted on its way.
            reader.clear_cache();
            read = read_archived(&reader, fetch).await;
        }
        match read {
            Err(e) if is_damage(&e) => {
                let e = reader.report_damage(&fetch.key.digest, &e).await;
                let why = format!("{e} (the state of {})", fetch.key.actor);
                crate::error!(
                    savepoint = %name, why,
                    advice = "its actor is lost; automatic recovery falls back to the previous savepoint, and \
                     without it you must restore another savepoint",
                    "the savepoint from which the cluster was restored is damaged"
                );
                // First, or the recovery that follows the actor's loss would use the same savepoint again.
                archive.set_damage(name, Some(why)).await.map_err(other)
            }
            read => read.map_err(|e| {
                other(format!("cannot read savepoint {name} in {archive}: {e}; {IF_UNREADABLE}"))
            }),
        }
    }

    /// What one holder has of a copy.
    async fn read_other<S: Sink>(&self, disk: RaftId, fetch: &mut Fetch<S>) -> io::Result<()> {
        let until = Instant::now() + self.store_timeout();
        if fetch.found.is_none() && fetch.is_short {
            match self.ask_for_copy(disk, &fetch.key).await {
                Ok(None) => return Ok(()),
                Ok(Some(manifest)) => {
                    fetch.begin(manifest).await?;
                }
                // A stream there would be as silent.
                Err(e @ RequestError::Deadline { sent: true }) => return Err(other(e)),
                // There may be no room among users' messages, or it is long with all that is around it.
                Err(_) => {}
            }
        }
        if fetch.is_complete() {
            return Ok(());
        }
        self.read_stream(disk, fetch, until.saturating_duration_since(Instant::now())).await
    }

    /// A short copy, in one frame: where many come back at once, a stream for each would be most of the work.
    async fn ask_for_copy(&self, disk: RaftId, key: &CopyKey) -> Result<Option<Bytes>, RequestError> {
        let request = Rare::Copy(key.clone());
        let limit = self.store_timeout();
        let mut asked =
            self.cluster.ask_briefly(disk, request, limit + transfer_time(QUEUED_SHORT_COPY_BYTES));
        // The reply may be queued behind those to other restores, so each of them counts as progress.
        let mut progress = Instant::now();
        let frame = loop {
            if let Ok(frame) = timeout_at(progress + limit, &mut asked).await {
                break frame?;
            }
            let arrival = lock(&self.short_copy_arrivals).get(&disk).copied();
            progress = arrival.filter(|at| *at > progress).ok_or(RequestError::Deadline { sent: true })?;
        };
        let (now, mut arrivals) = (Instant::now(), lock(&self.short_copy_arrivals));
        if arrivals.insert(disk, now).is_none() {
            arrivals.retain(|_, at| now.duration_since(*at) <= limit);
        }
        // Copied: the frame lies among others, which would all stay as long as it does.
        Ok((!frame.is_empty() && is_copy(&frame, key)).then(|| Bytes::copy_from_slice(&frame)))
    }

    /// Opens a stream to a holder, and receives its manifest if it has a valid one.
    pub(super) async fn open_copy(
        &self,
        disk: RaftId,
        key: &CopyKey,
        within: Duration,
    ) -> io::Result<Option<(FramedSend, FramedRecv, Bytes)>> {
        let header = StreamHeader::GetCopy(key.clone());
        let stream = self.cluster.open_stream(disk, header, within).await.map_err(other)?;
        let (send, mut recv) = stream.split();
        let frame = recv.recv().await.map_err(other)?.ok_or_else(|| other("no answer"))?;
        if frame.is_empty() {
            return Ok(None);
        }
        let head: CopyHead = decode(&frame).map_err(other)?;
        if head.key != *key {
            return Err(other("received a different copy than was requested"));
        }
        Ok(receive_manifest(&mut recv, key).await?.map(|manifest| (send, recv, manifest)))
    }

    /// The same by a stream, which is to be open within a while.
    async fn read_stream<S: Sink>(
        &self,
        disk: RaftId,
        fetch: &mut Fetch<S>,
        within: Duration,
    ) -> io::Result<()> {
        let opened = self.open_copy(disk, &fetch.key, within).await?;
        let Some((mut send, mut recv, manifest)) = opened else { return Ok(()) };
        let found = fetch.begin(manifest).await?;
        if found.wanted.is_empty() {
            return Ok(());
        }
        chunk_negotiation::ask(&mut send, &found.wanted, found.chunks.len()).await?;
        for (at, chunk) in fetch.wanted() {
            if fetch.switch_at.is_some_and(|end| end <= Instant::now()) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if let Some(checked) = chunk_negotiation::receive(&mut recv, &chunk).await? {
                fetch.put(at, checked).await?;
            }
        }
        Ok(())
    }

    /// Whose disks these are, for people.
    fn nodes_of(&self, disks: &BTreeSet<RaftId>) -> Vec<String> {
        let name = |s: &State, disk| s.disk(disk).map(|(node, _)| node.to_string());
        self.state(|s| disks.iter().filter_map(|disk| name(s, *disk)).collect()).unwrap_or_default()
    }

    /// Removes these holders, which have no valid copy. If a valid copy `may_exist` elsewhere, theirs can be repaired
    /// before the report is applied, so the report must not leave the checkpoint without holders.
    async fn report_missing(&self, key: &CopyKey, without: BTreeSet<RaftId>, may_exist: bool) {
        // Once a newer checkpoint has replaced this one, they lack it rightly.
        if !self.is_newest(key) {
            return;
        }
        let nodes = self.nodes_of(&without);
        let held = |holder| HeldCopy { actor: key.actor.clone(), epoch: key.epoch, seq: key.seq, holder };
        let items = without.into_iter().map(held).collect();
        let removal = |s: &State| match may_exist {
            true => s.removal_of_spare_holders(items),
            false => Command::DropHolders { items },
        };
        let Some(removal) = self.state(removal) else { return };
        match self.cluster.propose(removal, SAVE_DEADLINE).await {
            Ok(_) if !self.is_newest(key) => {}
            Ok(_) => {
                crate::warn!(
                    actor = %key.actor, seq = key.seq, ?nodes,
                    advice = "an intact copy, if one remains, is replicated to other disks; replace a disk \
                     for which this repeats",
                    "disks without a valid copy no longer count as holders"
                );
            }
            Err(e) => crate::warn!(
                %e,
                advice = "no action is needed",
                "could not report a missing copy; the next restore will report it"
            ),
        }
    }

    /// Whether no newer checkpoint has replaced this one, as far as is known here.
    fn is_newest(&self, key: &CopyKey) -> bool {
        let is_it = |(epoch, newest): (Epoch, Checkpoint)| (epoch, newest.seq) == (key.epoch, key.seq);
        self.state(|s| s.actors.get(&key.actor)?.checkpoint.map(is_it)).flatten() == Some(true)
    }
}
