//! Copies of checkpoints on other disks: which are chosen, and how copies get there.

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, FutureExt, ready};
use futures_util::stream::FuturesUnordered;
use std::collections::{BTreeSet, HashSet};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::checkpoint::encoded::EncodedCheckpoint;
use crate::checkpoint::fetch::is_away;
use crate::checkpoint::save::SaveOrder;
use crate::checkpoint::space::{is_no_space, no_space};
use crate::checkpoint::{Checkpoints, chunk_negotiation, other, write_deadline};
use crate::id::{NodeId, RaftId};
use crate::limits::{HUNG_DISK, MAX_DEADLINE, MAX_REPAIRS_PER_ORDER, SAVE_BATCH_BYTES, WRITE_COALESCE_BYTES};
use crate::protocol::command::HeldCopy;
use crate::protocol::copy_rules::{self, CopyRules, MAJORITY};
use crate::protocol::disk_set::Disks;
use crate::protocol::placement::Candidate;
use crate::protocol::state::{Member, Standing};
use crate::store::CopyKey;
use crate::transport::{FramedRecv, FramedSend, ResetReason};
use crate::util::collections::VecMap;
use crate::util::transfer_time::transfer_time;
use crate::wire::{Answer, CopiesStored, RepairOrder, Request, StreamHeader, decode, encode_around};

/// Which checkpoints of a batch, by their places in it, go to which disk.
pub(super) type Targets = VecMap<RaftId, Vec<usize>>;

/// The disk of a transfer, its checkpoints' places in the batch, and its result.
type TransferOutcome<'a> = (RaftId, &'a [usize], io::Result<()>);

/// Transfers in flight.
type CopyTransfers<'a> = FuturesUnordered<BoxFuture<'a, TransferOutcome<'a>>>;

/// What the name of a copy takes in a frame, about.
const NAME_BYTES: usize = 100;

/// A full disk is offered checkpoints up to this size, and batches whose manifests are. Chunks are sent on request.
const LAST_RESORT_BYTES: usize = 64 << 10;

/// The most full disks that are named as the cause of a failure.
pub(crate) const MAX_NAMED_DISKS: usize = 5;

/// Copies that go to the same disks, and the frames that say so to each of them: names with manifests, many in a frame,
/// and an empty frame.
pub(super) struct CopyBatch<'a> {
    copies: Vec<(&'a CopyKey, &'a EncodedCheckpoint)>,
    pub(super) frames: Vec<Bytes>,
}

impl<'a> CopyBatch<'a> {
    pub(super) fn new(copies: Vec<(&'a CopyKey, &'a EncodedCheckpoint)>) -> Self {
        let (mut frames, mut rest) = (vec![], copies.as_slice());
        while !rest.is_empty() {
            let mut bytes = 0;
            let has_room = |(_, copy): &&(&CopyKey, &EncodedCheckpoint)| {
                let before = bytes;
                bytes += copy.manifest.len() + NAME_BYTES;
                before < WRITE_COALESCE_BYTES
            };
            let (some, others) = rest.split_at(rest.iter().take_while(has_room).count());
            let named = some.iter().map(|(key, copy)| (*key, serde_bytes::Bytes::new(&copy.manifest)));
            frames.push(encode_around(&named.collect::<Vec<_>>(), bytes).into());
            rest = others;
        }
        frames.push(Bytes::new());
        Self { copies, frames }
    }
}

/// Sends copies: all manifests, and, when it is known which chunks of each the other end lacks, those. Neither end
/// sends while it could hear, so that they never wait for each other.
async fn send_copies(
    send: &mut FramedSend,
    recv: &mut FramedRecv,
    CopyBatch { copies, frames }: &CopyBatch<'_>,
) -> io::Result<()> {
    send.send_all(frames.iter().cloned()).await.map_err(other)?;
    let mut wanted = vec![];
    for (_, copy) in copies.iter().filter(|(_, copy)| !copy.chunks.is_empty()) {
        wanted.push((copy, chunk_negotiation::hear(recv, copy.chunks.len()).await?));
    }
    for (copy, places) in wanted {
        send.send_all(places.into_iter().map(|at| copy.chunks[at].stored.clone())).await.map_err(other)?;
    }
    send.finish().map_err(other)
}

/// The disks that can store the checkpoints of one batch.
pub(super) struct Destinations {
    /// The other peers that are up and have space.
    pub(super) others: Vec<Candidate>,
    /// The other peers that are up and lack space.
    full: Vec<Candidate>,
    /// This peer's disk, unless it turned out to be full.
    pub(super) own: Option<RaftId>,
    pub(super) rules: CopyRules,
    /// The rules before any full disk was excluded.
    complete_rules: CopyRules,
    /// Longer checkpoints are not sent.
    pub(super) max_length: u64,
    /// The other peers that are much slower than most, unless a zone depends on them.
    pub(super) outliers: Vec<RaftId>,
}

impl Destinations {
    fn new(others: Vec<Candidate>, own: Option<RaftId>, rules: CopyRules, max_length: u64) -> Self {
        Self { others, full: vec![], own, complete_rules: rules.clone(), rules, max_length, outliers: vec![] }
    }

    /// Records that this peer's disk did not store the batch.
    pub(super) fn exclude_own(&mut self) {
        if let Some(own) = self.own.take() {
            self.rules.exclude(own);
        }
    }

    /// Stops counting on the other disks that are full. Returns whether there were any.
    fn exclude_full(&mut self, is_full: impl Fn(&Candidate) -> bool) -> bool {
        let before = self.full.len();
        for full in self.others.extract_if(.., |candidate| is_full(candidate)) {
            self.rules.exclude(full.raft_id);
            self.full.push(full);
        }
        self.full.len() > before
    }

    /// How many other disks should store a checkpoint. One more takes the place of a full own disk.
    pub(super) fn wanted(&self, copies: u8) -> usize {
        let mut count = copy_rules::count(copies);
        if copies == MAJORITY && !self.outliers.is_empty() {
            // Half of the voters suffice, as if the outliers were down. The leader adds their copies.
            let healthy = self.others.iter().filter(|other| !self.outliers.contains(&other.raft_id));
            count = count.min(healthy.count().max(1));
        }
        count + usize::from(self.own.is_none())
    }

    /// Whether a checkpoint needs another disk, and none with space is left.
    fn is_exhausted(&self, order: &SaveOrder, has: &Disks) -> bool {
        self.others.is_empty() && has.is_empty() && self.wanted(order.copies) > 0
    }

    /// Some members whose full disks keep a checkpoint from being committed. Empty if space is not the obstacle.
    pub(super) fn blocking_disks(&self, own: &NodeId, order: &SaveOrder, has: &Disks) -> Vec<NodeId> {
        if !self.is_exhausted(order, has) {
            return vec![];
        }
        let full = self.full.iter().map(|candidate| &candidate.node).chain(self.own.is_none().then_some(own));
        BTreeSet::from_iter(full).into_iter().take(MAX_NAMED_DISKS).cloned().collect()
    }

    pub(super) fn includes(&self, disk: RaftId) -> bool {
        self.others.iter().any(|candidate| candidate.raft_id == disk)
    }

    /// Whether one of the earlier destinations is not available any more.
    pub(super) fn lacks_any_of(&self, earlier: &Self) -> bool {
        earlier.others.iter().any(|candidate| !self.includes(candidate.raft_id))
    }

    /// Whether copies must be on other disks than they had to be earlier.
    pub(super) fn has_other_rules(&self, earlier: &Self) -> bool {
        self.complete_rules != earlier.complete_rules
    }

    /// How many copies a checkpoint lacks on particular disks, if these other disks have one.
    pub(super) fn shortfall(&self, order: &SaveOrder, has: &Disks) -> usize {
        self.rules.shortfall(order.copies, has.iter().chain(self.own))
    }

    pub(super) fn is_short(&self, order: &SaveOrder, has: &Disks) -> bool {
        order.encoded.length <= self.max_length
            && (has.len() < self.wanted(order.copies) || self.shortfall(order, has) > 0)
    }
}

/// What the transfers of one batch have achieved so far.
pub(super) struct Replication<'a> {
    pub(super) to: &'a Destinations,
    own_zone: &'a str,
    /// For each checkpoint, the disks that acknowledged it.
    pub(super) holders: Vec<Disks>,
    failed: BTreeSet<RaftId>,
    /// The disks that failed for lack of space.
    full: BTreeSet<RaftId>,
    last_failure: Option<String>,
}

impl Replication<'_> {
    fn record(&mut self, (disk, items, stored): TransferOutcome<'_>) {
        match stored {
            Ok(()) => items.iter().for_each(|at| {
                self.holders[*at].insert(disk);
            }),
            Err(e) => {
                crate::debug!(disk = disk.0, %e, "a peer did not store copies");
                self.failed.insert(disk);
                self.full.extend(is_no_space(&e).then_some(disk));
                let holder = self.to.others.iter().find(|candidate| candidate.raft_id == disk);
                self.last_failure = holder.map(|it| format!("{} did not store its copy: {e}", it.node));
            }
        }
    }

    /// The peers that have not failed and are not in `excluded`.
    pub(super) fn usable(&self, excluded: &[RaftId]) -> Vec<Candidate> {
        let is_usable = |c: &&Candidate| !self.failed.contains(&c.raft_id) && !excluded.contains(&c.raft_id);
        self.to.others.iter().filter(is_usable).cloned().collect()
    }

    /// The number of zones with a copy of one checkpoint, if the disks in `pending` store it too.
    fn zones(&self, at: usize, pending: impl Fn(RaftId) -> bool) -> usize {
        let holds = |c: &&Candidate| self.holders[at].contains(c.raft_id) || pending(c.raft_id);
        let zones = self.to.others.iter().filter(holds).map(|c| c.zone.as_str());
        zones.chain([self.own_zone]).collect::<BTreeSet<_>>().len()
    }

    /// Whether each checkpoint has all its copies, in at least the given number of zones.
    fn is_complete(&self, batch: &[SaveOrder], zones: &[usize]) -> bool {
        batch.iter().zip(zones).enumerate().all(|(at, (order, zones))| {
            !self.to.is_short(order, &self.holders[at]) && self.zones(at, |_| false) >= *zones
        })
    }
}

impl Checkpoints {
    /// The disks that can store copies now, given this peer's own; none before consensus runs.
    pub(super) fn destinations(&self, own: RaftId) -> Option<Destinations> {
        let is_other = |(node, _): &(&NodeId, &Member)| **node != self.settings.node;
        let (others, rules) = self.cluster.applied()?.read_with_voters(|s, voters| {
            let others: Vec<Candidate> = s.living().filter(is_other).map(Candidate::of).collect();
            (others, CopyRules::among(s, voters, |_, m| m.raft_id == own || m.standing == Standing::Up))
        });
        let mut to = Destinations::new(others, Some(own), rules, u64::MAX);
        to.exclude_full(|candidate| self.cluster.has_full_disk(&candidate.node));
        to.outliers = self.avoidable_outliers(&to.others);
        Some(to)
    }

    /// Copies a batch to other peers: for each checkpoint, the disks that acknowledged it. Where a
    /// chosen one does not answer in time, the next best is tried once. Also returns the last failure, if any.
    /// `holders` are the other disks that have each checkpoint already. Disks that turn out to be full are removed
    /// from `to`.
    pub(super) async fn replicate(
        &self,
        batch: &[SaveOrder],
        to: &mut Destinations,
        mut holders: Vec<Disks>,
    ) -> (Vec<Disks>, Option<String>) {
        let mut failure = None;
        loop {
            let Replication { holders: now, full, last_failure, .. } =
                self.replicate_once(batch, to, holders).await;
            holders = now;
            failure = last_failure.or(failure);
            if !to.exclude_full(|candidate| full.contains(&candidate.raft_id)) {
                return (holders, failure);
            }
        }
    }

    /// Asks the full disks for the copies that are still missing. They may only have refused a much larger checkpoint.
    pub(super) async fn replicate_to_full(
        &self,
        batch: &[SaveOrder],
        to: &Destinations,
        holders: Vec<Disks>,
    ) -> Vec<Disks> {
        if to.full.is_empty() {
            return holders;
        }
        let up_to = |length| Destinations::new(to.full.clone(), to.own, to.complete_rules.clone(), length);
        // A disk refuses a transfer as a whole, so the small checkpoints travel separately.
        let holders = self.replicate(batch, &mut up_to(LAST_RESORT_BYTES as u64), holders).await.0;
        if batch.iter().all(|order| order.encoded.length <= LAST_RESORT_BYTES as u64)
            || batch.iter().map(|order| order.encoded.manifest.len()).sum::<usize>() > LAST_RESORT_BYTES
        {
            return holders;
        }
        self.replicate(batch, &mut up_to(u64::MAX), holders).await.0
    }

    async fn replicate_once<'a>(
        &'a self,
        batch: &[SaveOrder],
        to: &'a Destinations,
        holders: Vec<Disks>,
    ) -> Replication<'a> {
        let own_zone = self.settings.zone.as_str();
        let (failed, full) = <_>::default();
        let mut done = Replication { to, own_zone, holders, failed, full, last_failure: None };
        for _attempt in 0..2 {
            let targets =
                self.healthy_targets(batch, &done).unwrap_or_else(|| self.targets(batch, &done, &[]));
            if targets.is_empty() {
                break;
            }
            self.note_sent_values(batch, &targets);
            self.send_hedged(batch, &targets, &mut done).await;
        }
        for disk in std::mem::take(&mut done.failed).into_iter().filter(|disk| self.cluster.is_relayed(*disk))
        {
            self.replicate_by_relay(disk, batch, to, &mut done.holders).await;
        }
        done
    }

    /// Sends copies to their targets. Slow transfers continue, but race against transfers to the next best peers, so
    /// that one bad link does not delay all checkpoints of this peer.
    ///
    /// The additional transfers are cancelled if they are slow too, because the bottleneck is then probably this peer's
    /// own link, and they would only take bandwidth from the first ones.
    async fn send_hedged(&self, batch: &[SaveOrder], targets: &Targets, done: &mut Replication<'_>) {
        let limit = self.holder_timeout(batch.iter().map(|order| order.encoded.length).sum());
        let mut slow: Vec<RaftId> = targets.keys().copied().collect();
        let mut transfers = self.send_to_all(batch, targets);
        let in_time = async {
            while let Some(result) = self.next_outcome(&mut transfers, targets, &mut slow).await {
                done.record(result);
            }
        };
        if timeout(limit, in_time).await.is_ok() {
            return;
        }
        // A faster peer must not replace a slow one at the cost of a zone.
        let is_pending = |disk: RaftId, at: usize| {
            slow.contains(&disk) && targets.get(&disk).is_some_and(|items| items.binary_search(&at).is_ok())
        };
        let zones: Vec<usize> =
            (0..batch.len()).map(|at| done.zones(at, |disk| is_pending(disk, at))).collect();
        let spares = self.targets(batch, done, &slow);
        let mut hedges = self.send_to_all(batch, &spares);
        let mut hedges_end = pin!(sleep(limit));
        while !done.is_complete(batch, &zones) {
            tokio::select! {
                biased;
                Some(result) = self.next_outcome(&mut transfers, targets, &mut slow) => done.record(result),
                Some(result) = hedges.next() => done.record(result),
                () = &mut hedges_end, if !hedges.is_empty() => hedges.clear(),
                else => break,
            }
        }
    }

    /// How long a holder on a good link may take to store this many bytes.
    fn holder_timeout(&self, bytes: u64) -> Duration {
        if bytes > SAVE_BATCH_BYTES as u64 / 4 {
            self.cluster.stretched(write_deadline(bytes))
        } else {
            self.store_timeout()
        }
    }

    /// How long a holder may take to answer.
    pub(super) fn store_timeout(&self) -> Duration {
        self.cluster.stretched(self.settings.store_timeout)
    }

    /// Sends copies to all targets concurrently.
    fn send_to_all<'a>(&'a self, batch: &'a [SaveOrder], targets: &'a Targets) -> CopyTransfers<'a> {
        // What goes to several disks is put into frames once.
        let mut batches: VecMap<&[usize], Arc<CopyBatch<'a>>> = VecMap::new();
        let transfers = CopyTransfers::new();
        for (disk, items) in targets {
            let copies = || items.iter().map(|at| (&batch[*at].key, &batch[*at].encoded)).collect();
            let copies = batches.entry(items).or_insert_with(|| Arc::new(CopyBatch::new(copies()))).clone();
            transfers
                .push(async move { (*disk, items.as_slice(), self.send_to(*disk, &copies).await) }.boxed());
        }
        transfers
    }

    /// Waits for the next transfer to end, and removes its disk from `pending`.
    ///
    /// The transfers fail as soon as none of their disks is up. Until then, a disk that is only briefly down keeps its
    /// progress, and delays nothing.
    async fn next_outcome<'a>(
        &self,
        transfers: &mut CopyTransfers<'a>,
        targets: &'a Targets,
        pending: &mut Vec<RaftId>,
    ) -> Option<TransferOutcome<'a>> {
        let outcome = tokio::select! {
            biased;
            outcome = transfers.next() => outcome,
            () = self.until_none_is_up(pending) => {
                let failure = |disk: &RaftId| {
                    let items = targets.get(disk)?.as_slice();
                    Some(ready((*disk, items, Err(other("it is no longer up")))).boxed())
                };
                *transfers = pending.iter().filter_map(failure).collect();
                transfers.next().await
            }
        }?;
        pending.retain(|disk| *disk != outcome.0);
        Some(outcome)
    }

    /// Completes when the log says that the members of all these disks are down, have left or have been replaced.
    pub(super) async fn until_none_is_up(&self, disks: &[RaftId]) {
        if let Some(applied) = self.cluster.applied() {
            let mut places = applied.watch_places();
            loop {
                if applied.read(|s| disks.iter().all(|disk| is_away(s, *disk))) {
                    return;
                }
                if places.changed().await.is_err() {
                    break;
                }
            }
        }
        std::future::pending().await
    }

    /// Where only the link to a peer is cut, has it fetch copies from those that have them already.
    async fn replicate_by_relay(
        &self,
        disk: RaftId,
        batch: &[SaveOrder],
        to: &Destinations,
        holders: &mut [Disks],
    ) {
        let short = batch.iter().zip(&*holders).filter(|(order, has)| to.is_short(order, has));
        let order = |(order, has): (&SaveOrder, &Disks)| RepairOrder {
            actor: order.key.actor.clone(),
            epoch: order.key.epoch,
            checkpoint: order.checkpoint(has.clone()),
            trimmed_at: 0,
        };
        let orders: Vec<RepairOrder> = short.map(order).collect();
        let mut held = vec![];
        for some in orders.chunks(MAX_REPAIRS_PER_ORDER) {
            let request = Request::Repair(some.to_vec());
            // The holder may have to wait for a sync that is in progress, and then for its own.
            let within = self.store_timeout().max(HUNG_DISK * 2) + RepairOrder::transfer_time(some);
            let answer = tokio::select! {
                biased;
                answer = self.cluster.ask(disk, request, within) => answer,
                () = self.until_away(disk) => break,
            };
            let Ok(Answer::Repaired(some)) = answer else { break };
            held.extend(some);
        }
        let held: HashSet<_> =
            held.iter().map(|HeldCopy { actor, epoch, seq, .. }| (actor, *epoch, *seq)).collect();
        for (order, has) in batch.iter().zip(holders) {
            if held.contains(&(&order.key.actor, order.key.epoch, order.key.seq)) {
                has.insert(disk);
            }
        }
    }

    /// Has another disk store copies; they are durable there when this returns.
    pub(super) async fn send_to(&self, disk: RaftId, batch: &CopyBatch<'_>) -> io::Result<()> {
        let store_timeout = self.store_timeout();
        let stream =
            self.cluster.open_stream(disk, StreamHeader::PutCopies, store_timeout).await.map_err(other)?;
        let bytes: u64 = batch.copies.iter().map(|(_, copy)| copy.length).sum();
        let manifests: u64 = batch.frames.iter().map(|frame| frame.len() as u64).sum();
        // How long the holder may make no progress. Time spent in transit does not count.
        let limit = self.holder_timeout(bytes);
        // A slow disk stays a required holder until it counts as hung, so each sync may take that long. Chunks and
        // manifests are synced separately, and each may have to wait for a sync that is in progress.
        let syncs: u32 = if batch.copies.iter().all(|(_, copy)| copy.chunks.is_empty()) { 2 } else { 4 };
        let sync_limit = limit.max(HUNG_DISK * syncs);
        let silent = stream.until_silent(limit);
        let (mut send, mut recv) = stream.split();
        send.allow_slow_link();
        let exchange = async {
            // The request for chunks may wait behind the holder's own transfers. `silent` detects its death.
            recv.set_idle_deadline(limit.max(HUNG_DISK) + transfer_time(manifests));
            let mut silent = pin!(silent);
            tokio::select! {
                biased;
                sent = send_copies(&mut send, &mut recv, batch) => sent?,
                () = &mut silent => return Err(other("it stopped responding")),
            }
            recv.set_idle_deadline(MAX_DEADLINE);
            let overdue = async {
                let delivered = tokio::select! {
                    biased;
                    delivered = timeout(limit + transfer_time(bytes.max(manifests)), send.delivered()) => delivered,
                    () = &mut silent => return other("it stopped responding"),
                };
                // A holder is silent while it syncs. If it dies, the connection's idle timeout breaks the stream.
                if delivered.is_ok() {
                    sleep(sync_limit).await;
                }
                other("no acknowledgement in time")
            };
            let frame = tokio::select! {
                biased;
                frame = recv.recv() => frame.map_err(other)?.ok_or_else(|| other("no acknowledgement"))?,
                e = overdue => return Err(e),
            };
            let stored: CopiesStored = decode(&frame).map_err(other)?;
            if stored.by == disk { Ok(()) } else { Err(other("the reply came from a different disk")) }
        };
        let stored = exchange.await;
        stored.map_err(|e| match recv.reset_reason() {
            Some(ResetReason::NoSpace) => no_space(),
            Some(ResetReason::Abandoned) => other("it aborted the transfer; its disk may have failed"),
            None => e,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::Content;
    use crate::checkpoint::holder::read_copies;
    use crate::id::{ActorId, Epoch};
    use crate::util::rope::Rope;

    fn copies(lengths: impl Iterator<Item = usize>) -> Vec<(CopyKey, EncodedCheckpoint)> {
        let copy = |(n, length): (u64, usize)| {
            let content =
                Content { kind_version: 1, state: vec![n as u8; length].into(), sessions: Rope::default() };
            let (actor, encoded) =
                (ActorId::new("k", n.to_string()).unwrap(), EncodedCheckpoint::whole(&content));
            (CopyKey { actor, epoch: Epoch(1), seq: n, digest: encoded.digest }, encoded)
        };
        (0..).zip(lengths).map(copy).collect()
    }

    #[test]
    fn copies_travel_many_in_a_frame_and_arrive_in_their_order() {
        let all = copies((0..3000).map(|n| if n % 1000 == 7 { 2 * WRITE_COALESCE_BYTES } else { n % 300 }));
        let CopyBatch { frames, .. } = CopyBatch::new(all.iter().map(|(key, copy)| (key, copy)).collect());
        let (end, frames) = frames.split_last().unwrap();
        assert!(end.is_empty() && (6..20).contains(&frames.len()), "{}", frames.len());
        assert!(frames.iter().all(|frame| frame.len() < 4 * WRITE_COALESCE_BYTES));
        let read: Vec<_> = frames.iter().flat_map(|frame| read_copies(frame).unwrap()).collect();
        assert!(read.iter().eq(&all.into_iter().map(|(key, copy)| (key, copy.manifest)).collect::<Vec<_>>()));
    }

    #[test]
    fn one_spoiled_copy_spoils_its_frame() {
        let mut all = copies([100, 100, 100].into_iter());
        all[1].0.digest[0] ^= 1;
        let CopyBatch { frames, .. } = CopyBatch::new(all.iter().map(|(key, copy)| (key, copy)).collect());
        assert_eq!(read_copies(&frames[0]).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
