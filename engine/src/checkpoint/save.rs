//! From an actor's state to a committed checkpoint, in batches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use crate::actor::SaveError;
use crate::checkpoint::boundaries::Successors;
use crate::checkpoint::chunk_pins::InUse;
use crate::checkpoint::content::Content;
use crate::checkpoint::encoded::{Cutting, EncodedCheckpoint};
use crate::checkpoint::local_copies::read_copy;
use crate::checkpoint::manifest::Manifest;
use crate::checkpoint::replicate::Destinations;
use crate::checkpoint::space::is_no_space;
use crate::checkpoint::{Checkpoints, save_deadline};
use crate::id::{ActorId, Epoch};
use crate::limits::{
    GATHER_ROUTINE_SAVES, GATHER_SAVES, MAX_BATCH_ITEMS, PARALLEL_FLUSHES, SAVE_BATCH_BYTES, SAVE_DEADLINE,
};
use crate::protocol::command::{Checkpoint, Command, CommandRefused, Commit, Response};
use crate::protocol::disk_set::Disks;
use crate::protocol::values::VALUE_KIND;
use crate::store::CopyKey;
use crate::task::run_blocking;
use crate::util::batch_window::BatchWindow;

/// Chunks, manifests and the log entry are synced in turn, and each may wait for a sync that is in progress.
const SYNCS_PER_SAVE: u32 = 6;

/// An encoded checkpoint on its way, and who waits for it.
pub(crate) struct SaveOrder {
    pub(super) key: CopyKey,
    /// How many other disks are to have it, encoded as in [`Checkpoint::copies`].
    pub(super) copies: u8,
    pub(super) encoded: EncodedCheckpoint,
    done: SaveDone,
    is_urgent: bool,
    /// What it relies on stays on this disk.
    _in_use: Option<InUse>,
}

/// Where the outcome of a save goes.
struct SaveDone {
    outcome: oneshot::Sender<Result<(), SaveError>>,
    /// Counts the new bytes, once for each other disk that has stored them.
    traffic: Option<Arc<AtomicU64>>,
}

impl SaveDone {
    fn send(self, outcome: Result<(), SaveError>) -> Result<(), Result<(), SaveError>> {
        self.outcome.send(outcome)
    }
}

impl SaveOrder {
    fn new(
        (actor, epoch, seq): (ActorId, Epoch, u64),
        copies: u8,
        encoded: EncodedCheckpoint,
        done: SaveDone,
    ) -> Self {
        let key = CopyKey { actor, epoch, seq, digest: encoded.digest };
        Self { key, copies, encoded, done, is_urgent: true, _in_use: None }
    }

    pub(super) fn is_immutable(&self) -> bool {
        self.key.actor.kind() == VALUE_KIND && self.key.seq == 0
    }

    /// How much there is to write.
    fn bytes(&self) -> usize {
        self.encoded.new_chunk_bytes() + self.encoded.manifest.len()
    }

    /// What the log is to say of it.
    pub(super) fn checkpoint(&self, holders: Disks) -> Checkpoint {
        let (seq, digest, length) = (self.key.seq, self.key.digest, self.encoded.length);
        Checkpoint { seq, digest, length, copies: self.copies, holders }
    }
}

/// Checkpoints that are written together.
struct SaveBatch {
    orders: Vec<SaveOrder>,
    bytes: usize,
    is_urgent: bool,
}

impl SaveBatch {
    fn new(first: SaveOrder) -> Self {
        Self { bytes: first.bytes(), is_urgent: first.is_urgent, orders: vec![first] }
    }

    /// Whether there is room, and none is wanted at once.
    fn may_wait(&self) -> bool {
        self.has_room() && !self.is_urgent
    }

    fn has_room(&self) -> bool {
        self.orders.len() < MAX_BATCH_ITEMS && self.bytes < SAVE_BATCH_BYTES
    }

    /// Takes in what waits.
    fn fill(&mut self, queue: &mut mpsc::Receiver<SaveOrder>) {
        while self.has_room()
            && let Ok(next) = queue.try_recv()
        {
            self.bytes = self.bytes.saturating_add(next.bytes());
            self.is_urgent |= next.is_urgent;
            self.orders.push(next);
        }
    }
}

impl Checkpoints {
    /// Makes a checkpoint durable: together with others, or, where much of it is new, by itself.
    pub(crate) fn save(
        self: &Arc<Self>,
        place: (ActorId, Epoch, u64),
        copies: u8,
        content: Content,
        is_urgent: bool,
    ) -> oneshot::Receiver<Result<(), SaveError>> {
        self.save_metered(place, copies, content, is_urgent, None)
    }

    /// Like [`Checkpoints::save`], and adds the bytes that it sends to `traffic`.
    pub(crate) fn save_metered(
        self: &Arc<Self>,
        place: (ActorId, Epoch, u64),
        copies: u8,
        content: Content,
        is_urgent: bool,
        traffic: Option<Arc<AtomicU64>>,
    ) -> oneshot::Receiver<Result<(), SaveError>> {
        let (outcome, wait) = oneshot::channel();
        let done = SaveDone { outcome, traffic };
        // The progress of a process's tasks shares log entries. A large actor does not wait for others.
        let is_batched = !is_urgent && place.0.kind() == VALUE_KIND;
        if content.len() >= self.cutting_for(&place, &content).from {
            self.spawn(self.clone().save_large(place, copies, content, is_batched, done));
        } else {
            let order = SaveOrder::new(place, copies, EncodedCheckpoint::whole(&content), done);
            self.queue_save(SaveOrder { is_urgent, ..order });
        }
        wait
    }

    fn cutting_for(&self, (actor, _, seq): &(ActorId, Epoch, u64), content: &Content) -> Cutting {
        let cutting = self.settings.cutting;
        if actor.kind() == VALUE_KIND { cutting.for_value(content.len(), *seq > 0) } else { cutting }
    }

    async fn save_large(
        self: Arc<Self>,
        place: (ActorId, Epoch, u64),
        copies: u8,
        content: Content,
        is_batched: bool,
        done: SaveDone,
    ) {
        let Ok(turn) = self.large_saves.acquire().await else { return };
        // Consecutive checkpoints leave the collector no time in which the chunks are unused.
        if self.chunk_pins.has_missed_sweep(&place.0) {
            self.sweep(vec![place.0.clone()]).await;
        }
        let in_use = self.hold_chunks(&place.0).await;
        let (here, successors) =
            tokio::join!(self.own_chunk_names(&place.0), self.successors(&place.0, &content));
        // A disk that cannot tell will say so when it is written to.
        let (here, successors) = (here.unwrap_or_default(), successors.unwrap_or_default());
        let cutting = self.cutting_for(&place, &content);
        let encoded = match EncodedCheckpoint::cut(&content, cutting, here, successors).await {
            Ok(encoded) => encoded,
            Err(e) => return drop(done.send(Err(SaveError::Failed(e.to_string())))),
        };
        drop(content);
        let order = SaveOrder { _in_use: Some(in_use), ..SaveOrder::new(place, copies, encoded, done) };
        if order.bytes() < SAVE_BATCH_BYTES / 4 {
            drop(turn);
            self.queue_save(SaveOrder { is_urgent: !is_batched, ..order });
        } else {
            // Nobody else is to wait for so much.
            self.clone().flush(vec![order]).await;
        }
    }

    /// The order of the chunks in an actor's newest checkpoint, if this disk has it and the state is large enough to
    /// repay reading it.
    async fn successors(&self, actor: &ActorId, content: &Content) -> Option<Successors> {
        if content.state.len() <= self.settings.cutting.part {
            return None;
        }
        let (epoch, Checkpoint { seq, digest, .. }) = self.state(|s| s.actors.get(actor)?.checkpoint)??;
        let (store, key) = (self.store.clone(), CopyKey { actor: actor.clone(), epoch, seq, digest });
        let read = move || {
            let manifest = Manifest::read(&read_copy(&*store, &key).ok()??).ok()?;
            Some(Successors::of(manifest.state.chunks()))
        };
        run_blocking(read).await.ok()?
    }

    /// Queues a checkpoint; a full queue answers at once.
    fn queue_save(&self, order: SaveOrder) {
        let is_urgent = order.is_urgent;
        match self.queue.try_send(order) {
            Ok(()) if is_urgent => self.save_soon.notify_one(),
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(order) | mpsc::error::TrySendError::Closed(order)) => {
                drop(
                    order
                        .done
                        .send(Err(SaveError::Failed("too many checkpoints are waiting for the disk".into()))),
                );
            }
        }
    }

    /// Takes checkpoints from the queue in batches, a few of them at once.
    pub(crate) async fn flush_saves(self: Arc<Self>, mut queue: mpsc::Receiver<SaveOrder>) {
        let room = Arc::new(Semaphore::new(PARALLEL_FLUSHES));
        let mut gather = BatchWindow::new(GATHER_SAVES);
        while let Ok(permit) = room.clone().acquire_owned().await {
            let Some(first) = queue.recv().await else { return };
            gather.company().await;
            let mut batch = SaveBatch::new(first);
            batch.fill(&mut queue);
            if batch.may_wait() {
                drop(timeout(GATHER_ROUTINE_SAVES, self.save_soon.notified()).await);
                batch.fill(&mut queue);
            }
            let batch = batch.orders;
            let (this, under_way) = (self.clone(), gather.leave(batch.len()));
            self.spawn(async move {
                this.flush(batch).await;
                drop((under_way, permit));
            });
        }
    }

    async fn flush(self: Arc<Self>, batch: Vec<SaveOrder>) {
        let limit = save_deadline(batch.iter().map(|order| order.encoded.length).sum());
        let outcome =
            timeout(limit + self.cluster.longest_sync() * SYNCS_PER_SAVE, self.try_flush(&batch)).await;
        let outcome = outcome.unwrap_or_else(|_| Err(SaveError::Failed("no quorum in time".into())));
        match outcome {
            Ok(answers) => {
                crate::debug!(count = batch.len(), "checkpoints are committed");
                for (order, answer) in batch.into_iter().zip(answers) {
                    if answer.is_ok() {
                        self.cluster.note_saved(&order.key.actor, order.encoded.length);
                    }
                    // First, so that the actor's next checkpoint can reuse the buffer.
                    drop(order.encoded);
                    drop(order.done.send(answer));
                }
            }
            Err(e) => {
                for order in batch {
                    drop(order.done.send(Err(e.clone())));
                }
            }
        }
    }

    async fn try_flush(&self, batch: &[SaveOrder]) -> Result<Vec<Result<(), SaveError>>, SaveError> {
        let failed = |e: String| SaveError::Failed(e);
        let place = self.cluster.admission().ok_or_else(|| failed("not a member".into()))?;
        let mut to = self.destinations(place.raft_id).ok_or_else(|| failed("not a member".into()))?;
        let own = batch.iter().map(|order| (&order.key, &order.encoded));
        let replicated = self.replicate(batch, &mut to, vec![Disks::new(); batch.len()]);
        let (stored, (mut holders, mut failure)) = tokio::join!(self.store_here(own), replicated);
        let is_outdated =
            |now: &Destinations| (failure.is_some() && now.lacks_any_of(&to)) || now.has_other_rules(&to);
        if let Some(now) = self.destinations(place.raft_id).filter(is_outdated) {
            // A holder has died, or the voters have changed. Continue as a new attempt would, without a refused commit
            // and a backoff in between.
            to = now;
            holders.iter_mut().for_each(|has| has.retain(|disk| to.includes(disk)));
            (holders, failure) = self.replicate(batch, &mut to, holders).await;
        }
        if stored.as_ref().is_err_and(is_no_space) {
            // Another voter or stable member must take this disk's place.
            to.exclude_own();
            if batch.iter().zip(&holders).any(|(order, has)| to.is_short(order, has)) {
                (holders, failure) = self.replicate(batch, &mut to, holders).await;
            }
        }
        let holders = self.replicate_to_full(batch, &to, holders).await;
        let blocking = |at: usize| to.blocking_disks(&self.settings.node, &batch[at], &holders[at]);
        self.space.note_attempts((0..batch.len()).map(|at| (&batch[at].key, blocking(at))));
        if (0..batch.len()).any(|at| !blocking(at).is_empty()) {
            failure = Some("the disks of all other members are full".to_owned());
        } else if failure.is_none() && self.state(|s| s.living().count()) == Some(1) {
            failure = Some("no other member is up; start one, or forget those that are down".to_owned());
        }
        let is_here = match stored {
            Ok(()) => true,
            // A full disk must not keep actors from saving what they do, nor from leaving it: others have the copies.
            Err(e) if is_no_space(&e) && holders.iter().any(|has| !has.is_empty()) => false,
            Err(e) => return Err(failed(format!("local disk: {e}"))),
        };
        let items = batch.iter().zip(holders).map(|(order, mut holders)| {
            let required = match to.shortfall(order, &holders) {
                0 => to.others.len().min(to.wanted(order.copies)),
                // The log only counts copies. It refuses this checkpoint, however many other disks have it.
                missing => holders.len() + missing,
            };
            let required = u8::try_from(required).unwrap_or(u8::MAX);
            if let Some(traffic) = &order.done.traffic {
                traffic.fetch_add((order.bytes() * holders.len().max(1)) as u64, Ordering::Relaxed);
            }
            if is_here {
                holders.insert(place.raft_id);
            }
            Commit {
                actor: order.key.actor.clone(),
                epoch: order.key.epoch,
                checkpoint: order.checkpoint(holders),
                required,
            }
        });
        let mut items: Vec<Commit> = items.collect();
        self.replicate_as_last_host(&place, batch, &mut items).await;
        self.replicate_to_departed(&place, batch, &mut items).await;
        let command = Command::Commit { by: place.incarnation, items };
        let outcome = |answer: Result<Epoch, CommandRefused>| match (answer, &failure) {
            (Err(refused @ CommandRefused::TooFewCopies), Some(why)) => {
                Err(failed(format!("{refused}: {why}")))
            }
            (answer, _) => answer.map(drop).map_err(save_error),
        };
        match self.cluster.propose(command, SAVE_DEADLINE).await {
            Ok(Response::Items(answers)) if answers.len() == batch.len() => {
                Ok(answers.into_iter().map(outcome).collect())
            }
            Ok(Response::Refused(_)) => Err(SaveError::Fenced),
            Ok(_) => Err(failed("unexpected response type".into())),
            Err(e) => Err(failed(e)),
        }
    }
}

fn save_error(refused: CommandRefused) -> SaveError {
    match refused {
        CommandRefused::StaleEpoch
        | CommandRefused::NoSuchActor
        | CommandRefused::NewerIncarnation
        | CommandRefused::OldSeq => SaveError::Fenced,
        CommandRefused::TooFewCopies => {
            SaveError::Failed("too few peers stored a copy in time; earlier checkpoints are intact".into())
        }
        other => SaveError::Failed(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::rope::Rope;

    fn order(seq: u64, is_urgent: bool) -> SaveOrder {
        let content = Content { kind_version: 1, state: vec![7; 100].into(), sessions: Rope::default() };
        let place = (ActorId::new("kind", "a").unwrap(), Epoch(1), seq);
        let done = SaveDone { outcome: oneshot::channel().0, traffic: None };
        let order = SaveOrder::new(place, 2, EncodedCheckpoint::whole(&content), done);
        SaveOrder { is_urgent, ..order }
    }

    #[test]
    fn a_batch_waits_for_others_only_while_none_is_wanted_at_once_and_there_is_room() {
        let (saves, mut queue) = mpsc::channel(2 * MAX_BATCH_ITEMS);
        let mut batch = SaveBatch::new(order(0, false));
        assert!(batch.may_wait() && !SaveBatch::new(order(0, true)).may_wait());
        assert!(saves.try_send(order(1, false)).is_ok() && saves.try_send(order(2, true)).is_ok());
        batch.fill(&mut queue);
        assert!(!batch.may_wait(), "the last one is wanted at once");
        assert_eq!(batch.orders.len(), 3);
        let mut batch = SaveBatch::new(order(3, false));
        (0..=MAX_BATCH_ITEMS as u64).for_each(|n| assert!(saves.try_send(order(n, false)).is_ok()));
        batch.fill(&mut queue);
        assert!(!batch.may_wait(), "it is full");
        assert_eq!((batch.orders.len(), queue.len()), (MAX_BATCH_ITEMS, 2));
    }
}
