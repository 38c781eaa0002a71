//! Reads ranges of values without loading the rest: from the cache, from this disk, or from any other holder.
//!
//! The readers of a large range form a tree, so that a holder does not send it to every machine. A value that only a
//! savepoint has is downloaded by one peer for all its readers.

use bytes::Bytes;
use futures_util::StreamExt;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::checkpoint::fetch::{FetchError, is_away};
use crate::checkpoint::manifest::{Layout, Manifest};
use crate::checkpoint::value_cache::{Pieces, RangeId};
use crate::checkpoint::{Checkpoints, invalid, newest_copy, other};
use crate::id::{ActorId, Epoch, RaftId};
use crate::limits::{CHUNK_READ_BYTES, SAVE_DEADLINE, STREAM_IDLE_DEADLINE};
use crate::protocol::command::{Checkpoint, Command};
use crate::protocol::placement::{self, Candidate};
use crate::protocol::savepoint::{SETTINGS_LABEL, STORE};
use crate::protocol::state::State;
use crate::store::CopyKey;
use crate::transport::FramedStream;
use crate::util::lock::lock;
use crate::util::transfer_time::transfer_time;
use crate::wire::{RepairOrder, StreamHeader, ValueReply, ValueRequest, decode, encode};

/// The `kind_version` of a value whose state is its bytes. In version 1, a MessagePack header precedes them.
pub(crate) const RAW_VALUE: u32 = 2;
/// Readers pass on ranges of at least this many bytes. For shorter ones, a second request costs more than it saves.
const MIN_SPREAD_BYTES: u64 = 256 << 10;
const MIN_CACHED_BYTES: u64 = 64 << 10;
const SHORT_READ_BYTES: u64 = 4 << 10;
const BLOCK_BYTES: u64 = 16 << 10;
const WHOLE: Range<u64> = 0..u64::MAX;

/// The positions of a value's bytes in a state of this version and length.
fn range_in_state(range: &Range<u64>, kind_version: u32, state_bytes: usize) -> Range<u64> {
    let header = match state_bytes {
        _ if kind_version == RAW_VALUE => 0,
        0..=0x101 => 2,
        0x102..=0x1_0002 => 3,
        _ => 5,
    };
    range.start.saturating_add(header)..range.end.saturating_add(header)
}

/// The bytes of consecutive pieces that lie in a range.
fn slice<'a>(pieces: impl IntoIterator<Item = &'a Bytes>, range: &Range<u64>) -> Pieces {
    let mut end = 0;
    let overlap = |piece: &Bytes| {
        let start = end;
        end += piece.len() as u64;
        let [from, to] = [range.start, range.end].map(|at| (at.clamp(start, end) - start) as usize);
        (from < to).then(|| piece.slice(from..to))
    };
    pieces.into_iter().filter_map(overlap).collect()
}

fn length_within(range: &Range<u64>, total: u64) -> u64 {
    range.end.min(total).saturating_sub(range.start)
}

/// The range that is read and cached for this one. A short read gets whole blocks, because its neighbours usually
/// follow.
fn cached_range(range: &Range<u64>, total: u64) -> Option<Range<u64>> {
    match length_within(range, total) {
        ..SHORT_READ_BYTES => {
            let end = range.end.min(total).max(range.start);
            Some(range.start - range.start % BLOCK_BYTES..end.checked_next_multiple_of(BLOCK_BYTES)?)
        }
        SHORT_READ_BYTES..MIN_CACHED_BYTES => None,
        _ => Some(range.clone()),
    }
}

/// Cuts a range out of the pieces of a larger one.
fn narrow(pieces: &Pieces, outer: &Range<u64>, range: &Range<u64>) -> Pieces {
    slice(pieces.iter(), &(range.start - outer.start..range.end.saturating_sub(outer.start)))
}

enum RemoteRange {
    Found(Pieces),
    Missing,
    Redirect(RaftId),
}

impl Checkpoints {
    /// Returns the verified bytes of a value that lie in a range.
    pub(crate) async fn read_value(
        self: &Arc<Self>,
        value: &ActorId,
        (epoch, checkpoint): &(Epoch, Checkpoint),
        range: Range<u64>,
    ) -> Result<Arc<[Bytes]>, FetchError> {
        let key =
            CopyKey { actor: value.clone(), epoch: *epoch, seq: checkpoint.seq, digest: checkpoint.digest };
        if let Some(pieces) = self.cached_value(checkpoint, &range) {
            return Ok(pieces);
        }
        let found = match cached_range(&range, checkpoint.length) {
            None => self.read_from_holders(&key, checkpoint, &range).await,
            Some(outer) => {
                let read = || async { self.read_from_holders(&key, checkpoint, &outer).await.ok_or(()) };
                let id = RangeId { digest: key.digest, range: outer.clone() };
                let cell = self.value_cache.entry(&id, length_within(&outer, checkpoint.length));
                cell.get_or_try_init(read).await.ok().map(|pieces| narrow(pieces, &outer, &range))
            }
        };
        if let Some(pieces) = found {
            return Ok(pieces);
        }
        let whole = RangeId { digest: key.digest, range: WHOLE };
        // A restore also reads from a savepoint, combines damaged copies, and reports those that are missing.
        let restore = || async {
            let content = self.fetch_copy(value, *epoch, checkpoint).await?;
            Ok(slice([&content.state], &range_in_state(&WHOLE, content.kind_version, content.state.len())))
        };
        let cell = self.value_cache.entry(&whole, checkpoint.length);
        cell.get_or_try_init(restore).await.map(|pieces| slice(pieces.iter(), &range))
    }

    /// Like [`Checkpoints::read_value`], if the range is in memory.
    pub(crate) fn cached_value(&self, checkpoint: &Checkpoint, range: &Range<u64>) -> Option<Pieces> {
        cached_range(range, checkpoint.length).into_iter().chain([WHOLE]).find_map(|outer| {
            let cell = self.value_cache.find(&RangeId { digest: checkpoint.digest, range: outer.clone() })?;
            cell.get().map(|pieces| narrow(pieces, &outer, range))
        })
    }

    /// The disk that downloads a value for all its readers, if only a savepoint has it.
    fn downloader_of(&self, value: &ActorId, checkpoint: &Checkpoint) -> Option<RaftId> {
        let choose = |s: &State| {
            let able = s.living().filter(|(_, member)| member.labels.contains_key(SETTINGS_LABEL));
            let able = Vec::from_iter(able.map(Candidate::of));
            Some(placement::holders(value.key(), &able, "", 1).first()?.raft_id)
        };
        checkpoint.holders.iter().eq([STORE]).then(|| self.state(choose)?).flatten()
    }

    /// Gets a value onto this disk if only a savepoint has it. That continues if the caller stops waiting.
    async fn download_value(self: &Arc<Self>, key: &CopyKey) {
        let order = |s: &State| {
            let (epoch, checkpoint) = s.actors.line(&key.actor)?.checkpoint()?;
            let (actor, trimmed_at) = (key.actor.clone(), s.extension.trimmed_at);
            checkpoint.holders.iter().eq([STORE]).then_some(RepairOrder {
                actor,
                epoch,
                checkpoint,
                trimmed_at,
            })
        };
        let Some(order) = self.state(order).flatten() else { return };
        let (this, (stored, is_stored)) = (self.clone(), oneshot::channel::<()>());
        self.spawn(async move {
            let trimmed_at = order.trimmed_at;
            let held = this.fetch_ordered(vec![order], true).await;
            drop(stored);
            if !held.is_empty() {
                let addition = Command::addition_of_holders(held, false, trimmed_at);
                drop(this.cluster.propose(addition, SAVE_DEADLINE).await);
            }
        });
        drop(is_stored.await);
    }

    async fn read_from_holders(
        self: &Arc<Self>,
        key: &CopyKey,
        checkpoint: &Checkpoint,
        range: &Range<u64>,
    ) -> Option<Pieces> {
        let (own, most) = (self.cluster.admission()?.raft_id, length_within(range, checkpoint.length));
        let downloader = self.downloader_of(&key.actor, checkpoint);
        let download = downloader.map_or(Duration::ZERO, |_| transfer_time(checkpoint.length));
        let mut may_redirect = most >= MIN_SPREAD_BYTES;
        let ask = |disk, reader| {
            self.ask_for_range(
                disk,
                ValueRequest { key: key.clone(), range: range.clone(), reader },
                most,
                download,
            )
        };
        for holder in downloader.into_iter().chain(self.in_turn(checkpoint, Some(own))) {
            if holder == own {
                match self.read_own_range(key, range).await {
                    Some(pieces) => return Some(pieces),
                    None => continue,
                }
            }
            let mut reply = ask(holder, std::mem::take(&mut may_redirect).then_some(own)).await;
            if let Ok(RemoteRange::Redirect(source)) = reply {
                reply = match ask(source, None).await {
                    found @ Ok(RemoteRange::Found(_)) => found,
                    _ => ask(holder, None).await,
                };
            }
            match reply {
                Ok(RemoteRange::Found(pieces)) => return Some(pieces),
                Ok(RemoteRange::Missing | RemoteRange::Redirect(_)) => {}
                Err(e) => {
                    crate::debug!(value = %key.actor, disk = holder.0, %e, "a holder did not serve a value")
                }
            }
        }
        None
    }

    /// Accepts at most `most` bytes. The reply may take longer by the time of a `download`.
    async fn ask_for_range(
        &self,
        disk: RaftId,
        request: ValueRequest,
        most: u64,
        download: Duration,
    ) -> io::Result<RemoteRange> {
        if self.state(|s| is_away(s, disk)) != Some(false) {
            return Ok(RemoteRange::Missing);
        }
        let exchange = async {
            let open = self.cluster.open_stream(disk, StreamHeader::GetValue(request), self.store_timeout());
            let (_send, mut stream) = open.await.map_err(other)?.split();
            stream.set_idle_deadline(STREAM_IDLE_DEADLINE + download);
            let reply = stream.recv().await.map_err(other)?.ok_or_else(|| other("no answer"))?;
            match decode(&reply).map_err(other)? {
                ValueReply::Found => {}
                ValueReply::Missing => return Ok(RemoteRange::Missing),
                ValueReply::Redirect(source) => return Ok(RemoteRange::Redirect(source)),
            }
            let (mut pieces, mut bytes) = (vec![], 0);
            while let Some(piece) = stream.recv().await.map_err(other)? {
                bytes += piece.len() as u64;
                if piece.is_empty() || bytes > most {
                    return Err(other("the reply does not match the requested range"));
                }
                pieces.push(piece);
            }
            Ok(RemoteRange::Found(pieces.into()))
        };
        let disks = [disk];
        tokio::select! {
            biased;
            reply = exchange => reply,
            () = self.until_none_is_up(&disks) => Err(other("it is no longer up")),
        }
    }

    /// Starts a repair if this disk should have the range, and cannot read it.
    async fn read_own_range(self: &Arc<Self>, key: &CopyKey, range: &Range<u64>) -> Option<Pieces> {
        let mut read = self.read_stored_range(key, range).await;
        let checkpoint = || self.state(|s| Some(s.actors.line(&key.actor)?.checkpoint()?.1)).flatten();
        let own = self.cluster.admission()?.raft_id;
        if read.is_err() && checkpoint().is_some_and(|it| self.downloader_of(&key.actor, &it) == Some(own)) {
            self.download_value(key).await;
            read = self.read_stored_range(key, range).await;
        }
        let is_holder = |disk| {
            let line = |s: &State| {
                let line =
                    s.actors.line(&key.actor).filter(|line| line.copies().1.any(|holder| holder == disk))?;
                newest_copy(&line).map(|(newest, _)| newest == *key)
            };
            self.state(line).flatten() == Some(true)
        };
        if read.is_err() && is_holder(own) {
            self.scrub_soon(vec![key.clone()]);
        }
        read.ok()
    }

    async fn read_stored_range(&self, key: &CopyKey, range: &Range<u64>) -> io::Result<Pieces> {
        let missing = || invalid("the copy is missing or corrupt");
        let manifest = Manifest::read(&self.own_copy(key).await?.ok_or_else(missing)?).map_err(invalid)?;
        let range = range_in_state(range, manifest.kind_version, manifest.state.len());
        let chunks = match &manifest.state {
            Layout::Whole(bytes) => return Ok(slice([bytes], &range)),
            Layout::Chunks(chunks) => chunks,
        };
        let (mut wanted, mut skipped, mut end) = (vec![], 0, 0);
        for (at, chunk) in chunks.iter().enumerate() {
            if end >= range.end {
                break;
            }
            end += chunk.len() as u64;
            if end <= range.start {
                skipped = end;
            } else {
                wanted.push((at, *chunk));
            }
        }
        let (mut pieces, mut turns) =
            (vec![], pin!(self.own_chunks(&key.actor, wanted, |checked| checked.plain)));
        while let Some(turn) = turns.next().await {
            for (_, piece) in turn? {
                pieces.push(piece.ok_or_else(missing)?);
            }
        }
        Ok(slice(&pieces, &(range.start - skipped..range.end.saturating_sub(skipped))))
    }

    /// Answers [`StreamHeader::GetValue`].
    pub(crate) async fn serve_value(
        self: &Arc<Self>,
        request: ValueRequest,
        stream: FramedStream,
    ) -> io::Result<()> {
        let ValueRequest { key, range, reader } = request;
        let own = self.cluster.admission().ok_or_else(|| other("not a member"))?.raft_id;
        let id = RangeId { digest: key.digest, range };
        let assign = |reader| lock(&self.recent_readers).assign(&id, own, reader, Instant::now());
        let (reply, pieces) = match reader.map(assign).filter(|source| *source != own) {
            Some(source) => (ValueReply::Redirect(source), Pieces::default()),
            None => match self.find_range(&key, &id).await {
                Some(pieces) => (ValueReply::Found, pieces),
                None => (ValueReply::Missing, Pieces::default()),
            },
        };
        let frames =
            pieces.iter().flat_map(|piece| piece.chunks(CHUNK_READ_BYTES).map(|some| piece.slice_ref(some)));
        let frames = Vec::from_iter(std::iter::once(encode(&reply).into()).chain(frames));
        let (mut send, _recv) = stream.split();
        send.allow_slow_link();
        send.send_all(frames).await.map_err(other)?;
        send.finish().map_err(other)
    }

    /// Returns a range that this process has on its disk or in its cache, or that it is receiving.
    async fn find_range(self: &Arc<Self>, key: &CopyKey, id: &RangeId) -> Option<Pieces> {
        let cell = self.value_cache.find(id);
        if let Some(pieces) = cell.as_ref().and_then(|cell| cell.get()) {
            return Some(pieces.clone());
        }
        if let Some(pieces) = self.read_own_range(key, &id.range).await {
            return Some(pieces);
        }
        let cell = cell?;
        let arrival = cell.get_or_try_init(|| async { Err(()) });
        timeout(STREAM_IDLE_DEADLINE / 2, arrival).await.ok()?.ok().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_a_value_of_version_1_starts_after_its_header() {
        for length in [0, 1, 255, 256, 65_535, 65_536, 100_000] {
            let bytes = Vec::from_iter((0..length).map(|at: usize| (at % 251) as u8));
            let state = Bytes::from(rmp_serde::to_vec(serde_bytes::Bytes::new(&bytes)).unwrap());
            assert_eq!(slice([&state], &range_in_state(&WHOLE, 1, state.len())).concat(), bytes, "{length}");
        }
    }

    #[test]
    fn a_short_read_is_served_from_the_blocks_around_it() {
        let bytes = Bytes::from_iter((0..40_000_u32).map(|at| (at % 251) as u8));
        for range in [0..0, 5..9, 16_380..16_390, 39_999..40_000, 39_990..u64::MAX, 50_000..50_001] {
            let outer = cached_range(&range, 40_000).unwrap();
            assert!(outer.end - outer.start <= 2 * BLOCK_BYTES, "{outer:?}");
            assert_eq!(
                narrow(&slice([&bytes], &outer), &outer, &range),
                slice([&bytes], &range),
                "{range:?}"
            );
        }
    }

    #[test]
    fn any_range_is_cut_from_the_pieces_that_it_overlaps() {
        let pieces = ["abc", "d", "efgh"].map(Bytes::from);
        for (start, end) in (0..10).flat_map(|start| (0..10).map(move |end| (start, end))) {
            let expected = b"abcdefgh".get(start.min(8)..end.min(8)).unwrap_or_default();
            assert_eq!(slice(&pieces, &(start as u64..end as u64)).concat(), expected);
        }
    }
}
