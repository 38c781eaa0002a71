//! Fetches the copies that the leader orders, and offers those that a disk brings back.

use futures_util::future;
use std::collections::BTreeSet;
use std::iter::Peekable;
use std::sync::Arc;

use crate::archive::SavepointReader;
use crate::checkpoint::Checkpoints;
use crate::checkpoint::fetch::is_away;
use crate::checkpoint::garbage_collection::newest;
use crate::checkpoint::incoming::IncomingClaim;
use crate::id::{ActorId, Epoch, RaftId};
use crate::limits::{MAX_REPAIRS_PER_ORDER, SAVE_BATCH_BYTES, SAVE_DEADLINE};
use crate::protocol::command::{Command, HeldCopy, Response};
use crate::protocol::savepoint::STORE;
use crate::protocol::state::{Standing, State};
use crate::raft::Applied;
use crate::store::CopyKey;
use crate::task::run_blocking;
use crate::util::lock::lock;
use crate::wire::RepairOrder;

/// The limits on the checkpoints that one request fetches concurrently. A larger one is fetched alone, because its time
/// does not depend much on latency.
const FETCHES_IN_FLIGHT: usize = 8;
const FETCH_BYTES_IN_FLIGHT: u64 = 16 << 20;

/// Whether a copy needs requests and syncs of its own. A savepoint's small ones are read in cached blocks.
fn is_large(order: &RepairOrder) -> bool {
    order.checkpoint.length >= SavepointReader::SMALL_BYTES
}

/// Takes the orders that are fetched concurrently: several large ones, or one other order.
fn next_group(orders: &mut Peekable<impl Iterator<Item = RepairOrder>>) -> Option<Vec<RepairOrder>> {
    let mut group = vec![orders.next()?];
    let mut room = FETCH_BYTES_IN_FLIGHT.saturating_sub(group[0].checkpoint.length);
    while is_large(&group[0])
        && group.len() < FETCHES_IN_FLIGHT
        && let Some(order) = orders.next_if(|it| is_large(it) && it.checkpoint.length <= room)
    {
        room -= order.checkpoint.length;
        group.push(order);
    }
    Some(group)
}

impl Checkpoints {
    /// Fetches copies onto this disk: those that are durable here now. An actor that is on its way back here comes
    /// first, and its copy when the leader asks again: both at once would take twice as long.
    pub(crate) async fn on_repair(self: &Arc<Self>, orders: Vec<RepairOrder>) -> Vec<HeldCopy> {
        self.fetch_ordered(orders, false).await
    }

    /// Copies that a reader waits for do not yield to restores.
    pub(super) async fn fetch_ordered(
        self: &Arc<Self>,
        mut orders: Vec<RepairOrder>,
        has_reader: bool,
    ) -> Vec<HeldCopy> {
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
        let is_back = |order: &RepairOrder| has_left || has_reader || !must_wait(order);
        orders.truncate(MAX_REPAIRS_PER_ORDER);
        orders.sort_by_key(is_large);
        // A trim that is applied here later would delete the new copy.
        let trimmed_at = self.keep_reported(orders.iter().map(|order| &order.actor));
        orders.retain(|order| order.trimmed_at <= trimmed_at);
        let mut orders = orders.into_iter().filter(is_back).peekable();
        // To wait for these again for each copy would take longer than the leader waits for all.
        let mut gone = BTreeSet::new();
        while let Some(mut group) = next_group(&mut orders) {
            let has_large = group.first().is_some_and(is_large);
            let _claim =
                if has_large { Some(self.claim_group(&mut group, place.raft_id).await) } else { None };
            let mut needed = bytes as u64;
            group.retain_mut(|RepairOrder { actor, epoch, checkpoint, .. }| {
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
            if !has_large && bytes < SAVE_BATCH_BYTES && orders.peek().is_some() {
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

    /// Waits for other transfers of these copies to this disk. Adds the holders that have appeared since the order, so
    /// that neither a savepoint nor a departing member sends a copy again.
    async fn claim_group(&self, group: &mut [RepairOrder], own: RaftId) -> IncomingClaim {
        let claim = self.incoming.claim(group.iter().map(|order| order.actor.clone()).collect()).await;
        for RepairOrder { actor, epoch, checkpoint, .. } in group {
            let key = CopyKey {
                actor: actor.clone(),
                epoch: *epoch,
                seq: checkpoint.seq,
                digest: checkpoint.digest,
            };
            let listed = self.state(|s| Some(newest(&key, &s.actors.get(actor)?)?.holders.clone())).flatten();
            listed.unwrap_or_default().iter().for_each(|disk| _ = checkpoint.holders.insert(disk));
            if matches!(self.own_copy(&key).await, Ok(Some(_))) {
                checkpoint.holders.insert(own);
            }
        }
        claim
    }

    /// Whether an actor has a newer checkpoint by now. The living drop the older one, which leaves only the dead.
    pub(super) fn is_superseded(&self, actor: &ActorId, epoch: Epoch, seq: u64) -> bool {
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
            while let Some(offer) = self.offer_of_unnamed(&applied, some, place.raft_id).await {
                let e = match self.cluster.propose(offer, SAVE_DEADLINE).await {
                    Ok(Response::Refused(_)) if self.cluster.pause(self.settings.retry_pause).await => {
                        continue;
                    }
                    Ok(_) => break,
                    Err(e) => e,
                };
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

    /// Reports those of some copies that are valid, of newest checkpoints, and not known to be on this disk, if any.
    async fn offer_of_unnamed(&self, applied: &Applied, some: &[CopyKey], disk: RaftId) -> Option<Command> {
        let is_unnamed = |s: &State, key: &CopyKey| {
            let line = s.actors.get(&key.actor);
            line.is_some_and(|line| newest(key, &line).is_some_and(|c| !c.holders.contains(disk)))
        };
        let unnamed: Vec<&CopyKey> = applied.read(|s| some.iter().filter(|key| is_unnamed(s, key)).collect());
        let (trimmed_at, mut held) = (self.keep_reported(unnamed.iter().map(|key| &key.actor)), vec![]);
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
        (!held.is_empty()).then(|| Command::addition_of_holders(held, false, trimmed_at))
    }
}
