//! Has missing copies made, on the leader. `protocol/repair_plan` finds them, and `protocol/repair_queue` orders them.

use futures_util::FutureExt;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::checkpoint::Checkpoints;
use crate::checkpoint::fetch::is_away;
use crate::id::{ActorId, NodeId, RaftId};
use crate::limits::{REPAIR_DEADLINE, REPAIR_REST, SAVE_DEADLINE};
use crate::protocol::command::{Command, HeldCopy, Response};
use crate::protocol::repair_plan::{MAX_PLANNED, RepairCursor, RepairHints, RepairView};
use crate::protocol::repair_queue::{RepairBatch, RepairQueue};
use crate::protocol::state::{Standing, State};
use crate::raft::Applied;
use crate::task::{join_all, run_blocking};
use crate::util::lock::lock;
use crate::wire::{Answer, RepairOrder, Request};

/// While repairs wait, the directory is searched again after this many timeouts of a holder. That retries the failed
/// ones, and leaves the others time between those attempts.
const SEARCH_TIMEOUTS: u32 = 5;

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

/// The repairs that this peer has ordered. A batch may outlast the walk that has started it.
#[derive(Default)]
pub(super) struct Repairs {
    queue: Mutex<RepairQueue>,
    /// Held during a walk, because each search replaces the queue's content.
    walking: tokio::sync::Mutex<()>,
    batch_ended: Notify,
    restored_copies: AtomicU64,
    /// The checkpoints that the next savepoint waits for.
    urgent: Mutex<Arc<BTreeSet<ActorId>>>,
    /// The members that have left with the only copy of something, and those of them that did not answer.
    sole_holders: Mutex<BTreeSet<RaftId>>,
    silent: Mutex<BTreeSet<RaftId>>,
}

/// One search of the directory, whose repairs are in the queue.
struct Search {
    view: Arc<RepairView>,
    urgent: Arc<BTreeSet<ActorId>>,
    thinned: u64,
    next: Option<RepairCursor>,
    has_repairs: bool,
    is_deferred: bool,
    ended: Instant,
    took: Duration,
}

impl Checkpoints {
    /// Has the missing copies made, and returns when each has been tried.
    pub(crate) async fn repair_copies(self: &Arc<Self>) -> Walk {
        self.release_origin().await;
        tokio::select! {
            biased;
            walk = self.walk(None) => walk,
            () = self.probe_sole_holders() => Walk::Stuck,
        }
    }

    /// How many copies the repairs of this leader have restored.
    pub(crate) fn restored_copies(&self) -> u64 {
        self.repairs.restored_copies.load(Ordering::Relaxed)
    }

    /// Whether a long repair order is in flight. Its copies are recorded only at its end.
    pub(crate) fn has_slow_repair(&self) -> bool {
        lock(&self.repairs.queue).has_overdue_batch()
    }

    /// Gives priority to downloads that a savepoint waits for.
    pub(crate) fn download_first(&self, actors: impl Iterator<Item = ActorId>) {
        let (actors, mut urgent) =
            (BTreeSet::from_iter(actors.take(MAX_PLANNED)), lock(&self.repairs.urgent));
        if actors.is_empty() != urgent.is_empty() || !actors.is_subset(&urgent) {
            *urgent = Arc::new(actors);
        }
    }

    /// Like [`Checkpoints::repair_copies`] after all members have left: completes the copies on the given disks. The
    /// caller cancels it if one of their peers stops.
    pub(crate) async fn repair_final_copies(self: &Arc<Self>, disks: &BTreeSet<RaftId>) -> Walk {
        self.walk(Some(disks)).await
    }

    async fn walk(self: &Arc<Self>, final_disks: Option<&BTreeSet<RaftId>>) -> Walk {
        let _walking = self.repairs.walking.lock().await;
        let (Some(applied), Some(term)) = (self.cluster.applied(), self.cluster.term()) else {
            return Walk::Stuck;
        };
        let (begun_at, restored) = (applied.read_at(|_, index, _| index), self.restored_copies());
        let Some(mut search) = self.search(&applied, final_disks, None).await else { return Walk::Stuck };
        let is_whole = !search.has_repairs && !search.is_deferred && search.next.is_none();
        // Another leader searches for itself.
        while !is_whole && self.cluster.term() == Some(term) {
            let cursor = if self.is_outdated(&search, &applied, final_disks) {
                None
            } else if self.start_batches(&applied, &search.view, final_disks.is_some()) && search.has_repairs
            {
                drop(timeout(self.settings.retry_pause, self.repairs.batch_ended.notified()).await);
                if search.next.is_none() || lock(&self.repairs.queue).has_waiting() {
                    continue;
                }
                search.next.take()
            } else if search.next.is_some() {
                search.next.take()
            } else {
                break;
            };
            let Some(next) = self.search(&applied, final_disks, cursor).await else { break };
            search = next;
        }
        lock(&self.repairs.queue).clear();
        let copies = self.restored_copies() - restored;
        if is_whole && self.cluster.term() == Some(term) {
            Walk::Whole(begun_at)
        } else if copies > 0 {
            crate::info!(copies, "restored lost copies");
            Walk::Repaired
        } else {
            Walk::Stuck
        }
    }

    fn repair_view(&self, applied: &Applied, final_disks: Option<&BTreeSet<RaftId>>) -> RepairView {
        let nodes = |standing: Standing, is_meant: &dyn Fn(&NodeId) -> bool| {
            let members = |s: &State| {
                Vec::from_iter(
                    s.members.iter().filter(|(_, m)| m.standing == standing).map(|it| it.0.clone()),
                )
            };
            Vec::from_iter(applied.read(members).into_iter().filter(is_meant))
        };
        let hints = RepairHints {
            full: nodes(Standing::Up, &|node| self.cluster.has_full_disk(node)),
            awaited: nodes(Standing::Down, &|node| self.cluster.is_awaited(node)),
            silent: lock(&self.repairs.silent).clone(),
            final_disks: final_disks.cloned(),
        };
        applied.read_with_voters(|state, voters| RepairView::new(state, voters, &hints))
    }

    /// Replaces the repairs that wait. Returns `None` if this peer is ending.
    async fn search(
        self: &Arc<Self>,
        applied: &Applied,
        final_disks: Option<&BTreeSet<RaftId>>,
        after: Option<RepairCursor>,
    ) -> Option<Search> {
        let (begun, thinned, this) = (Instant::now(), applied.thinned(), self.clone());
        let (view, urgent) =
            (Arc::new(self.repair_view(applied, final_disks)), lock(&self.repairs.urgent).clone());
        // A copy that is recorded after this snapshot is left out when its batch starts.
        let actors = applied.read(|state| state.actors.clone());
        let search = move || {
            let plan = view.plan(&actors, &urgent, after.as_ref());
            let has_repairs = !plan.repairs.is_empty();
            lock(&this.repairs.queue).clear();
            for (actor, repair) in plan.repairs {
                lock(&this.repairs.queue).push(&actor, repair);
            }
            *lock(&this.repairs.sole_holders) = plan.sole_holders;
            let (ended, took) = (Instant::now(), begun.elapsed());
            Search {
                view,
                urgent,
                thinned,
                next: plan.next,
                has_repairs,
                is_deferred: plan.is_deferred,
                ended,
                took,
            }
        };
        run_blocking(search).await.ok()
    }

    /// Whether other checkpoints may be at a greater risk by now than those in the queue.
    fn is_outdated(
        &self,
        search: &Search,
        applied: &Applied,
        final_disks: Option<&BTreeSet<RaftId>>,
    ) -> bool {
        let (has_waiting, has_batches, is_overdue) = {
            let queue = lock(&self.repairs.queue);
            (queue.has_waiting(), queue.has_batches(), queue.has_overdue_batch())
        };
        let rest =
            if has_waiting { self.store_timeout() * SEARCH_TIMEOUTS } else { self.settings.retry_pause };
        let is_old = search.ended.elapsed() >= rest.max(search.took * REPAIR_REST);
        (has_batches && is_old && (has_waiting || is_overdue || applied.thinned() != search.thinned))
            || !Arc::ptr_eq(&search.urgent, &lock(&self.repairs.urgent))
            || *search.view != self.repair_view(applied, final_disks)
    }

    /// Fills the windows of all disks. Returns whether any batch is in flight.
    fn start_batches(self: &Arc<Self>, applied: &Applied, view: &RepairView, is_final: bool) -> bool {
        loop {
            let mut queue = lock(&self.repairs.queue);
            let Some(batch) = queue.take() else { return queue.has_batches() };
            drop(queue);
            let order = |state: &State, actor: &ActorId| {
                let line = state.actors.line(actor).filter(|line| view.needs_copy(line, batch.disk))?;
                let ((epoch, checkpoint), trimmed_at) = (line.checkpoint()?, state.extension.trimmed_at);
                Some(RepairOrder { actor: actor.clone(), epoch, checkpoint, trimmed_at })
            };
            let orders =
                applied.read(|s| Vec::from_iter(batch.actors.iter().filter_map(|actor| order(s, actor))));
            self.spawn(self.clone().run_batch(batch, orders, is_final));
        }
    }

    async fn run_batch(self: Arc<Self>, mut batch: RepairBatch, orders: Vec<RepairOrder>, is_final: bool) {
        let mut repair = self.repair_on(batch.disk, orders, is_final).boxed();
        let made = match timeout(REPAIR_DEADLINE, &mut repair).await {
            Ok(made) => made,
            Err(_) => {
                lock(&self.repairs.queue).note_overdue(&mut batch);
                repair.await
            }
        };
        self.repairs.restored_copies.fetch_add(made.len() as u64, Ordering::Relaxed);
        lock(&self.repairs.queue).finish(batch, |actor| made.contains(actor));
        self.repairs.batch_ended.notify_one();
    }

    /// Has one disk fetch copies, records them in the log, and returns their actors.
    async fn repair_on(
        self: &Arc<Self>,
        disk: RaftId,
        items: Vec<RepairOrder>,
        is_final: bool,
    ) -> BTreeSet<ActorId> {
        let Some(trimmed_at) = items.first().map(|order| order.trimmed_at) else { return BTreeSet::new() };
        let held: Vec<HeldCopy> = if Some(disk) == self.cluster.admission().map(|a| a.raft_id) {
            self.on_repair(items).await
        } else {
            let within = REPAIR_DEADLINE + RepairOrder::transfer_time(&items);
            let answer = tokio::select! {
                biased;
                answer = self.cluster.ask(disk, Request::Repair(items), within) => answer.ok(),
                () = self.until_away(disk), if !is_final => None,
            };
            let Some(Answer::Repaired(held)) = answer else { return BTreeSet::new() };
            held
        };
        let mut made = BTreeSet::from_iter(held.iter().map(|copy| copy.actor.clone()));
        if !made.is_empty() {
            let addition = Command::addition_of_holders(held, true, trimmed_at);
            if matches!(self.cluster.propose(addition, SAVE_DEADLINE).await, Ok(Response::Refused(_))) {
                made.clear();
            }
        }
        made
    }

    /// A member that has left answers until its process ends. After that, its copies must not delay the others.
    async fn probe_sole_holders(&self) {
        let probe = |disk| {
            let answer = self.cluster.ask(disk, Request::Repair(vec![]), self.store_timeout() * 2);
            answer.map(move |answer| answer.is_err().then_some(disk))
        };
        sleep(self.settings.retry_pause).await;
        loop {
            let holders = lock(&self.repairs.sole_holders).clone();
            let silent = join_all(holders.into_iter().map(probe)).await;
            *lock(&self.repairs.silent) = silent.into_iter().flatten().collect();
            sleep(self.store_timeout()).await;
        }
    }

    /// Waits until a disk's member is down or has left, or this peer ends.
    pub(super) async fn until_away(&self, disk: RaftId) {
        let is_there = || self.state(|s| is_away(s, disk)) == Some(false);
        while self.cluster.pause(self.settings.retry_pause).await && is_there() {}
    }
}
