//! Makes copies again that were lost with a disk, and offers those that a disk brings back.

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, future};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::iter::Peekable;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::timeout;

use crate::archive::SavepointReader;
use crate::canary::{Mistake, made};
use crate::checkpoint::Checkpoints;
use crate::checkpoint::fetch::is_away;
use crate::checkpoint::garbage_collection::newest;
use crate::checkpoint::replicate::candidate;
use crate::checkpoint::salvage::downloader;
use crate::id::{ActorId, Epoch, NodeId, RaftId};
use crate::limits::{
    MAX_LINES_PER_LOOK, MAX_REPAIRS_PER_ORDER, REPAIR_DEADLINE, REPAIR_ROUNDS, SAVE_BATCH_BYTES,
    SAVE_DEADLINE,
};
use crate::protocol::actor_table::PackedEntry;
use crate::protocol::command::{Command, HeldCopy};
use crate::protocol::copies::Living;
use crate::protocol::copy_rules::{self, CopyRules};
use crate::protocol::placement::{Candidate, HolderRanking};
use crate::protocol::quorum_probe::Voters;
use crate::protocol::savepoint::STORE;
use crate::protocol::state::{Standing, State};
use crate::raft::Applied;
use crate::store::CopyKey;
use crate::task::{join_all, run_blocking};
use crate::util::collections::VecMap;
use crate::util::lock::lock;
use crate::wire::{Answer, RepairOrder, Request};

/// The limits on the checkpoints that one request downloads concurrently from a savepoint. A larger one is downloaded
/// alone, because its time does not depend much on the store's latency.
const DOWNLOADS_IN_FLIGHT: usize = 8;
const DOWNLOAD_BYTES_IN_FLIGHT: u64 = 16 << 20;

/// What a leader's walk through the directory has come to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Walk {
    /// No copy was missing at this entry.
    Whole(u64),
    /// Some were made again: others may be missing still.
    Repaired,
    /// Some are missing, and none could be made.
    Stuck,
}

/// Which disk should fetch which copies, of some actors.
#[derive(Debug, Default)]
struct Shortages {
    orders: VecMap<RaftId, Vec<RepairOrder>>,
    /// How long the states are that are to be fetched.
    bytes: u64,
    /// The last of these actors; none if there are no others behind it.
    last: Option<ActorId>,
    /// Whether some copies are missing only because their members are awaited.
    is_deferred: bool,
}

impl Shortages {
    /// Looks at the actors behind one in the directory: as many as others may wait for the state, and one round can
    /// repair.
    fn find(
        state: &State,
        voters: &Voters,
        after: Option<&ActorId>,
        is_full: impl Fn(&NodeId) -> bool,
        is_awaited: impl Fn(&NodeId) -> bool,
    ) -> Self {
        let down = state.members.iter().filter(|(_, m)| m.standing == Standing::Down);
        let awaited = &Vec::from_iter(down.map(|(node, _)| node).filter(|node| is_awaited(node)).cloned());
        let living = Living::with_voters(state, voters);
        let (with_awaited, is_deferred) = (Living::including(state, voters, awaited), Cell::new(false));
        let candidates: Vec<Candidate> = state.living().map(candidate).collect();
        let with_space: Vec<Candidate> = candidates.iter().filter(|c| !is_full(&c.node)).cloned().collect();
        let left = state.members.values().filter(|m| m.standing == Standing::Left);
        let left: BTreeSet<RaftId> = left.map(|m| m.raft_id).collect();
        let found = Self::collect(state, after, |line| {
            // Even with `copies: 0`, a state must not stay only on the disk of a member that has left, or
            // in a savepoint: no newer one can be taken until a member has it.
            let (wanted, mut holders) = line.copies();
            let is_stranded = wanted == 0
                && !living.have_one(holders.clone())
                && holders.any(|disk| disk == STORE || left.contains(&disk));
            if living.are_enough(line) && !is_stranded {
                return vec![];
            }
            if !awaited.is_empty() && with_awaited.are_enough(line) && living.count(line.copies().1) > 1 {
                is_deferred.set(true);
                return vec![];
            }
            let missing_among = |spare| missing(state, line, living.rules(), &candidates, spare);
            // Full disks are asked last. Asking them at all keeps the repair pending until they have space.
            let mut disks = Some(missing_among(&with_space))
                .filter(|disks| !disks.is_empty())
                .unwrap_or_else(|| missing_among(&candidates));
            if line.copies().1.eq([STORE]) && !disks.is_empty() {
                // Only the first disk downloads the checkpoint, and the host's disk may be full.
                disks.extend(with_space.iter().map(|c| c.raft_id));
                disks.sort_by_key(|disk| with_space.iter().all(|c| c.raft_id != *disk));
            }
            disks
        });
        Self { is_deferred: is_deferred.get(), ..found }
    }

    /// Like [`Shortages::find`] after all members have left: copies belong on the given disks, whose peers still run.
    fn find_final(state: &State, voters: &Voters, after: Option<&ActorId>, disks: &BTreeSet<RaftId>) -> Self {
        let present = state.members.iter().filter(|(_, m)| disks.contains(&m.raft_id));
        let candidates: Vec<Candidate> = present.map(candidate).collect();
        let rules = CopyRules::among(state, voters, |_, m| disks.contains(&m.raft_id));
        Self::collect(state, after, |line| {
            let (wanted, holders) = line.copies();
            let has = holders.clone().filter(|disk| disks.contains(disk)).count();
            let short = (copy_rules::count(wanted) + 1).min(disks.len()).saturating_sub(has);
            if has == 0 || (short == 0 && rules.shortfall(wanted, holders.clone()) == 0) {
                return vec![];
            }
            rules.choose(wanted, holders, short, HolderRanking::new(ranking_seed(line), &candidates, ""))
        })
    }

    /// `targets` returns the disks that should fetch an actor's checkpoint.
    fn collect(
        state: &State,
        after: Option<&ActorId>,
        targets: impl Fn(&PackedEntry<'_>) -> Vec<RaftId>,
    ) -> Self {
        let (mut found, mut longest) = (Self::default(), 0);
        for (count, line) in state.actors.after(after).enumerate() {
            if count == MAX_LINES_PER_LOOK
                || longest == MAX_REPAIRS_PER_ORDER
                || found.bytes >= SAVE_BATCH_BYTES as u64
            {
                return found;
            }
            found.last = Some(line.id());
            // A checkpoint is downloaded from a savepoint for one disk. The others copy it from there.
            let mut disks = targets(&line);
            if line.copies().1.eq([STORE]) {
                disks = Vec::from_iter(downloader(state, &disks));
            }
            for disk in disks {
                let Some((epoch, checkpoint)) = line.actor().checkpoint else { continue };
                let order = found.orders.entry(disk).or_default();
                found.bytes += checkpoint.length;
                order.push(RepairOrder { actor: line.id(), epoch, checkpoint });
                longest = longest.max(order.len());
            }
        }
        Self { last: None, ..found }
    }
}

/// Values share one home, so their keys spread their new copies over the machines.
fn ranking_seed<'a>(line: &PackedEntry<'a>) -> &'a str {
    if line.is_value() { line.name.key } else { line.home }
}

/// Which disks should get copies of an actor's checkpoint, where those that there are [are not
/// enough](Living::are_enough). Except for the host's own disk, they are taken from `spare`.
fn missing(
    state: &State,
    line: &PackedEntry<'_>,
    rules: &CopyRules,
    living: &[Candidate],
    spare: &[Candidate],
) -> Vec<RaftId> {
    let Some((_, checkpoint)) = line.checkpoint() else { return vec![] };
    let host = line.host.and_then(|host| state.member_of(host)).map(|(node, m)| (node, m.raft_id));
    let others = |c: &&Candidate| host.is_none_or(|(node, _)| c.node != *node);
    let has = living.iter().filter(others).filter(|c| checkpoint.holders.contains(c.raft_id)).count();
    // A host that got its actor with an empty disk keeps a copy too, as it would have had it saved the state itself.
    let is_short = |disk: &RaftId| {
        !checkpoint.holders.contains(*disk) && living.iter().any(|candidate| candidate.raft_id == *disk)
    };
    let own = host.map(|(_, disk)| disk).filter(is_short).filter(|_| !made(Mistake::HostKeepsNoCopy));
    // Without a living host, another disk keeps the one copy that every actor has.
    let wanted = copy_rules::count(checkpoint.copies) + usize::from(line.is_value());
    let wanted = wanted.max(usize::from(own.is_none()));
    let spare: Vec<Candidate> = spare.iter().filter(others).cloned().collect();
    let zone = host.and_then(|(node, _)| state.members.get(node)?.zone()).unwrap_or_default();
    let ranking =
        HolderRanking::new(host.map_or(ranking_seed(line), |(node, _)| node.as_str()), &spare, zone);
    // The host's disk satisfies a rule only once it has its copy, because it may be full.
    let others =
        rules.choose(checkpoint.copies, checkpoint.holders.iter(), wanted.saturating_sub(has), ranking);
    own.into_iter().chain(others).collect()
}

/// Whether a copy needs a request of its own to the savepoint location. Small ones are read in cached blocks.
fn is_separate_download(order: &RepairOrder) -> bool {
    order.checkpoint.holders.iter().eq([STORE]) && order.checkpoint.length > SavepointReader::SMALL_BYTES
}

/// Takes the orders that are fetched concurrently: several downloads, or one other order.
fn next_group(orders: &mut Peekable<impl Iterator<Item = RepairOrder>>) -> Option<Vec<RepairOrder>> {
    let mut group = vec![orders.next()?];
    let mut room = DOWNLOAD_BYTES_IN_FLIGHT.saturating_sub(group[0].checkpoint.length);
    while is_separate_download(&group[0])
        && group.len() < DOWNLOADS_IN_FLIGHT
        && let Some(order) = orders.next_if(|it| is_separate_download(it) && it.checkpoint.length <= room)
    {
        room -= order.checkpoint.length;
        group.push(order);
    }
    Some(group)
}

impl Checkpoints {
    /// Walks through the directory, on the leader, and has copies made that are missing. While some are written others
    /// are fetched.
    pub(crate) async fn repair_copies(self: &Arc<Self>) -> Walk {
        self.release_origin().await;
        self.walk(None).await
    }

    /// How many copies the repairs of this leader have restored.
    pub(crate) fn restored_copies(&self) -> u64 {
        self.restored_copies.load(Ordering::Relaxed)
    }

    /// Whether a long repair order is in flight. Its copies are recorded only at its end.
    pub(crate) fn has_slow_repair(&self) -> bool {
        !lock(&self.slow_repairs).is_empty()
    }

    /// Like [`Checkpoints::repair_copies`] after all members have left: completes the copies on the given disks. The
    /// caller cancels it if one of their peers stops.
    pub(crate) async fn repair_final_copies(self: &Arc<Self>, disks: &BTreeSet<RaftId>) -> Walk {
        self.walk(Some(disks)).await
    }

    async fn walk(self: &Arc<Self>, final_disks: Option<&BTreeSet<RaftId>>) -> Walk {
        let is_final = final_disks.is_some();
        let (Some(applied), Some(term)) = (self.cluster.applied(), self.cluster.term()) else {
            return Walk::Stuck;
        };
        let begun_at = applied.read_at(|_, index, _| index);
        // Another leader looks for itself.
        let is_replaced = || self.cluster.term() != Some(term);
        let (mut after, mut is_over, mut found, mut made) = (None, false, false, 0);
        let (mut rounds, mut bytes) = (FuturesUnordered::new(), 0);
        let mut full: Vec<NodeId> =
            applied.read(|state| state.living().map(|(node, _)| node.clone()).collect());
        full.retain(|node| self.cluster.has_full_disk(node));
        loop {
            let has_room =
                rounds.is_empty() || (rounds.len() < REPAIR_ROUNDS && bytes < SAVE_BATCH_BYTES as u64);
            if !is_over && has_room {
                let is_awaited = |node: &NodeId| self.cluster.is_awaited(node);
                let some = applied.read_with_voters(|state, voters| match final_disks {
                    Some(disks) => Shortages::find_final(state, voters, after.as_ref(), disks),
                    None => {
                        Shortages::find(state, voters, after.as_ref(), |node| full.contains(node), is_awaited)
                    }
                });
                after = some.last;
                found |= some.is_deferred;
                is_over = after.is_none() || is_replaced();
                if !some.orders.is_empty() {
                    (found, bytes) = (true, bytes + some.bytes);
                    rounds.push(async move { (self.order_repairs(some.orders, is_final).await, some.bytes) });
                }
                tokio::task::yield_now().await;
                continue;
            }
            let Some((copies, of)) = rounds.next().await else { break };
            (made, bytes) = (made + copies, bytes - of);
            self.restored_copies.fetch_add(copies as u64, Ordering::Relaxed);
        }
        if made > 0 {
            crate::info!(copies = made, "restored lost copies");
        }
        match (found, made) {
            (false, _) if !is_replaced() => Walk::Whole(begun_at),
            (true, 1..) => Walk::Repaired,
            _ => Walk::Stuck,
        }
    }

    /// How many copies were made again.
    async fn order_repairs(
        self: &Arc<Self>,
        orders: VecMap<RaftId, Vec<RepairOrder>>,
        is_final: bool,
    ) -> usize {
        let asked = orders.into_iter().map(|(disk, items)| async move {
            let mut repair = self.clone().repair_on(disk, items, is_final).boxed();
            if is_final {
                return repair.await;
            }
            if lock(&self.slow_repairs).contains(&disk) {
                return 0;
            }
            if let Ok(made) = timeout(REPAIR_DEADLINE, &mut repair).await {
                return made;
            }
            // It continues in the background, so that one slow link does not delay the repairs on other disks.
            lock(&self.slow_repairs).push(disk);
            let this = self.clone();
            self.spawn(async move {
                repair.await;
                let mut slow = lock(&this.slow_repairs);
                if let Some(at) = slow.iter().position(|it| *it == disk) {
                    slow.swap_remove(at);
                }
            });
            0
        });
        join_all(asked).await.into_iter().sum()
    }

    /// Has one disk fetch copies, records them in the log, and returns their number.
    async fn repair_on(self: Arc<Self>, disk: RaftId, items: Vec<RepairOrder>, is_final: bool) -> usize {
        let held = if Some(disk) == self.cluster.admission().map(|a| a.raft_id) {
            self.on_repair(items).await
        } else {
            let within = REPAIR_DEADLINE + RepairOrder::transfer_time(&items);
            let answer = tokio::select! {
                biased;
                answer = self.cluster.ask(disk, Request::Repair(items), within) => answer,
                // Machines often die together, and the next walk waits for this one.
                () = self.until_away(disk), if !is_final => return 0,
            };
            let Ok(Answer::Repaired(held)) = answer else { return 0 };
            held
        };
        let made = held.len();
        // Each as soon as it has answered: another one may hang.
        if made > 0 {
            let command = Command::AddHolders { items: held, repair: true };
            drop(self.cluster.propose(command, SAVE_DEADLINE).await);
        }
        made
    }

    /// Waits until a disk's member is down or has left, or this peer ends.
    pub(super) async fn until_away(&self, disk: RaftId) {
        let is_there = || self.state(|s| is_away(s, disk)) == Some(false);
        while self.cluster.pause(self.settings.retry_pause).await && is_there() {}
    }

    /// Fetches copies onto this disk: those that are durable here now. An actor that is on its way back here comes
    /// first, and its copy when the leader asks again: both at once would take twice as long.
    pub(crate) async fn on_repair(self: &Arc<Self>, mut orders: Vec<RepairOrder>) -> Vec<HeldCopy> {
        let Some(place) = self.cluster.admission() else { return vec![] };
        let standing = self.state(|s| s.member_of(place.incarnation).map(|(_, m)| m.standing)).flatten();
        let has_left = standing == Some(Standing::Left);
        if !has_left && !self.cluster.has_lease() {
            // Without a lease it may not know yet which actors are on their way back here.
            return vec![];
        }
        let mut held = Vec::new();
        let (mut fetched, mut in_use, mut bytes) = (Vec::new(), Vec::new(), 0);
        // Downloads from a savepoint share one link, so those that actors wait for come first.
        let must_wait = |order: &RepairOrder| {
            self.cluster.is_restoring(&order.actor)
                || (order.checkpoint.holders.iter().eq([STORE]) && self.cluster.is_restoring_any())
        };
        let is_back = |order: &RepairOrder| has_left || !must_wait(order);
        orders.truncate(MAX_REPAIRS_PER_ORDER);
        orders.sort_by_key(is_separate_download);
        let mut orders = orders.into_iter().filter(is_back).peekable();
        // To wait for these again for each copy would take longer than the leader waits for all.
        let mut gone = BTreeSet::new();
        while let Some(mut group) = next_group(&mut orders) {
            let mut needed = bytes as u64;
            group.retain_mut(|RepairOrder { actor, epoch, checkpoint }| {
                checkpoint.holders = checkpoint.holders.iter().filter(|disk| !gone.contains(disk)).collect();
                let total = needed.saturating_add(checkpoint.length);
                let is_wanted = checkpoint.holders.iter().next().is_some()
                    && !self.is_superseded(actor, *epoch, checkpoint.seq)
                    && self.check_space(total).is_ok();
                if is_wanted {
                    needed = total;
                }
                is_wanted
            });
            let fetches =
                Vec::from_iter(group.iter().map(|it| self.fetch_chunks(&it.actor, it.epoch, &it.checkpoint)));
            for (outcome, order) in future::join_all(fetches).await.into_iter().zip(&group) {
                let holders = || order.checkpoint.holders.iter();
                if let Ok((key, manifest, chunks)) = outcome {
                    bytes += manifest.len();
                    fetched.push((key, manifest));
                    in_use.extend(chunks);
                } else {
                    let silent = lock(&self.silent_holders);
                    self.state(|s| {
                        gone.extend(holders().filter(|it| silent.contains(it) && is_away(s, *it)))
                    });
                }
            }
            if bytes < SAVE_BATCH_BYTES && orders.peek().is_some() {
                continue;
            }
            // What was fetched leaves memory before more is.
            let of = |(k, _): &(CopyKey, _)| (k.actor.clone(), k.epoch, k.seq);
            let names: Vec<_> = fetched.iter().map(of).collect();
            let batch = std::mem::take(&mut fetched);
            bytes = 0;
            if !batch.is_empty() && self.store_manifests(batch).await.is_ok() {
                let holder = place.raft_id;
                held.extend(names.into_iter().map(|(actor, epoch, seq)| HeldCopy {
                    actor,
                    epoch,
                    seq,
                    holder,
                }));
            }
            in_use.clear();
        }
        held
    }

    /// Whether an actor has a newer checkpoint by now. The living drop the older one, which leaves only the dead.
    fn is_superseded(&self, actor: &ActorId, epoch: Epoch, seq: u64) -> bool {
        let newest = self.state(|s| s.actors.get(actor)?.checkpoint).flatten();
        newest.is_some_and(|(of, newest)| (of, newest.seq) > (epoch, seq))
    }

    /// Tells the log of copies on this disk that count and that it does not name here: those of a disk whose Raft half
    /// was discarded may be all that is left. It does so after each start, in case the process before could not.
    pub(crate) async fn offer_copies(self: Arc<Self>) {
        let (Some(place), Some(applied)) = (self.cluster.admission(), self.cluster.applied()) else { return };
        if applied.watch().wait_for(|index| *index >= place.incarnation.0).await.is_err() {
            return;
        }
        let store = self.store.clone();
        let Ok(Ok(keys)) = run_blocking(move || store.copies_of(None)).await else { return };
        // There may be many, and of most the log knows.
        for some in keys.chunks(MAX_REPAIRS_PER_ORDER) {
            while let Some(items) = self.unnamed(&applied, some, place.raft_id).await {
                let command = Command::AddHolders { items, repair: false };
                let Err(e) = self.cluster.propose(command, SAVE_DEADLINE).await else { break };
                crate::warn!(
                    node = %self.settings.node, %e,
                    advice = "the cluster does not count them until a retry succeeds; start a majority of \
                     the voters",
                    "could not register the copies that are already on this disk"
                );
                if !self.cluster.pause(self.settings.retry_pause).await {
                    return;
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Those of some copies that are valid, of newest checkpoints, and not known to be on this disk; none if there are
    /// none.
    async fn unnamed(&self, applied: &Applied, some: &[CopyKey], disk: RaftId) -> Option<Vec<HeldCopy>> {
        let is_unnamed = |s: &State, key: &CopyKey| {
            let line = s.actors.get(&key.actor);
            line.is_some_and(|line| newest(key, &line).is_some_and(|c| !c.holders.contains(disk)))
        };
        let unnamed: Vec<&CopyKey> = applied.read(|s| some.iter().filter(|key| is_unnamed(s, key)).collect());
        let mut held = vec![];
        for key in unnamed {
            if self.is_whole(key).await {
                held.push(HeldCopy {
                    actor: key.actor.clone(),
                    epoch: key.epoch,
                    seq: key.seq,
                    holder: disk,
                });
            }
        }
        (!held.is_empty()).then_some(held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Incarnation;
    use crate::protocol::command::Checkpoint;
    use crate::protocol::state::{ActorRecord, Member};
    use std::collections::BTreeMap;
    use std::collections::BTreeSet;

    fn state(actors: usize, short: &[usize]) -> State {
        let mut state = State::default();
        for n in 1..=3 {
            let member = Member {
                incarnation: Incarnation(n),
                raft_id: RaftId(n),
                addr: ([127, 0, 0, 1], 1).into(),
                standing: Standing::Up,
                kinds: BTreeSet::new(),
                labels: BTreeMap::new(),
                nonce: 0,
                silent_ms: 0,
            };
            state.members.insert(NodeId::new(format!("peer-{n}")).unwrap(), member);
        }
        for n in 0..actors {
            let holders = if short.contains(&n) { vec![1, 2] } else { vec![1, 2, 3] };
            let holders = holders.into_iter().map(RaftId).collect();
            let checkpoint = Checkpoint { seq: 1, digest: [0; 32], length: 1, copies: 2, holders };
            let born = ActorRecord::new(NodeId::new("peer-1").unwrap(), Incarnation(1), 1, 0, None);
            let actor = ActorRecord { checkpoint: Some((Epoch(1), checkpoint)), ..born };
            state.actors.insert(&ActorId::new("k", format!("{n:08}")).unwrap(), &actor);
        }
        state
    }

    #[test]
    fn a_long_directory_is_searched_in_parts_and_to_its_end() {
        let actors = MAX_LINES_PER_LOOK + 3;
        let order: Vec<usize> = state(actors, &[]).actors.ids().map(|id| id.key().parse().unwrap()).collect();
        let (first, last) = (order[7], order[actors - 1]);
        let state = state(actors, &[first, last]);
        let found = |some: &Shortages| -> Vec<(RaftId, String)> {
            let keys = |(disk, orders): (&RaftId, &Vec<RepairOrder>)| {
                let disk = *disk;
                orders.iter().map(move |order| (disk, order.actor.key().to_owned())).collect::<Vec<_>>()
            };
            some.orders.iter().flat_map(keys).collect()
        };
        let some = Shortages::find(&state, &vec![], None, |_| false, |_| false);
        assert_eq!(found(&some), [(RaftId(3), format!("{first:08}"))]);
        let after = some.last.expect("there are more");
        let some = Shortages::find(&state, &vec![], Some(&after), |_| false, |_| false);
        assert_eq!((found(&some), some.last), (vec![(RaftId(3), format!("{last:08}"))], None));
    }

    #[test]
    fn no_order_is_longer_than_a_disk_takes_and_none_is_left_out() {
        let actors = 3 * MAX_REPAIRS_PER_ORDER + 1;
        let state = state(actors, &(0..actors).collect::<Vec<_>>());
        let (mut after, mut lengths) = (None, vec![]);
        loop {
            let some = Shortages::find(&state, &vec![], after.as_ref(), |_| false, |_| false);
            lengths.extend(some.orders.values().map(Vec::len));
            after = some.last;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(lengths, [MAX_REPAIRS_PER_ORDER, MAX_REPAIRS_PER_ORDER, MAX_REPAIRS_PER_ORDER, 1]);
    }
}
