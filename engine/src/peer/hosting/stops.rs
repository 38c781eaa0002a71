//! Completes the reliable sends of an actor that is stopped from outside.
//!
//! Receivers accept an actor's messages for as long as the directory lists it. A live host therefore delivers them
//! after the log has marked the actor as stopping, and before it frees the name. Without a live host the log removes
//! the actor immediately, so the peer that requests the stop delivers them first.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::Semaphore;
use tokio::task;
use tokio::time::{Instant, sleep, timeout_at};

use crate::actor::{DetachedOutbox, WireReceipt, on_own_task};
use crate::id::{ActorId, Epoch};
use crate::limits::{CONDITION_POLL, STOP_DRAIN_DEADLINE};
use crate::peer::hosting::Hosting;
use crate::protocol::command::Checkpoint;
use crate::protocol::reliable::{MessageSource, Receipt, ReliableBatch};
use crate::protocol::state::State;
use crate::transport::Lane;
use crate::util::lock::lock;
use crate::wire::Request;

/// How many checkpoints are read concurrently for their outboxes. Each is held in memory with its state.
const PARALLEL_READS: usize = 16;

/// The stops that this peer is completing.
pub(super) struct PendingStops {
    /// The actors hosted here whose names are about to be freed, with their lives.
    hosted: Mutex<HashSet<(ActorId, u64)>>,
    reads: Semaphore,
    /// How many of their outboxes are being flushed.
    flushing: AtomicUsize,
    /// The tasks that wait in `Peer::stop`, each with the actor that it stops.
    requesters: Mutex<HashSet<(task::Id, ActorId)>>,
    /// Their number, so that deliveries need no lock while there are none.
    requester_count: AtomicUsize,
}

/// Marks a task as waiting for the stop of an actor, until it is dropped.
pub(crate) struct StopRequester<'a> {
    stops: &'a PendingStops,
    key: (task::Id, ActorId),
}

impl Drop for StopRequester<'_> {
    fn drop(&mut self) {
        lock(&self.stops.requesters).remove(&self.key);
        self.stops.requester_count.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Default for PendingStops {
    fn default() -> Self {
        let (hosted, flushing, requesters, requester_count) = Default::default();
        Self { hosted, reads: Semaphore::new(PARALLEL_READS), flushing, requesters, requester_count }
    }
}

impl Hosting {
    /// Ends an actor that is hosted here and marked as stopping, flushes its outbox, and frees its name.
    pub(super) fn complete_stop(self: &Arc<Self>, id: &ActorId, life: u64) {
        let is_drained = self.host.end_stopped(id, life);
        let key = (id.clone(), life);
        if !lock(&self.pending_stops.hosted).insert(key.clone()) {
            return;
        }
        let hosting = self.clone();
        self.pending_stops.flushing.fetch_add(1, Ordering::AcqRel);
        self.own.spawn(async move {
            if !is_drained && let Some(outbox) = hosting.flush_outbox(&key.0, life).await {
                outbox.abandon();
            }
            hosting.pending_stops.flushing.fetch_sub(1, Ordering::AcqRel);
            hosting.free_name(key.0.clone(), life).await;
            lock(&hosting.pending_stops.hosted).remove(&key);
        });
    }

    /// Waits until no outbox of a stopped actor is being flushed here. The log removes such an actor when its host
    /// leaves, and receivers then reject its messages.
    pub(crate) async fn until_stops_are_flushed(&self) {
        while self.pending_stops.flushing.load(Ordering::Acquire) > 0 {
            sleep(CONDITION_POLL).await;
        }
    }

    /// Records that the current task waits for the stop of an actor. The task may be that of another actor.
    pub(crate) async fn note_stop_requester(&self, actor: &ActorId) -> Option<StopRequester<'_>> {
        on_own_task().await;
        let (stops, key) = (&self.pending_stops, (task::try_id()?, actor.clone()));
        lock(&stops.requesters).insert(key.clone());
        stops.requester_count.fetch_add(1, Ordering::AcqRel);
        Some(StopRequester { stops, key })
    }

    /// Puts reliable messages into their receiver's mailbox, or returns `receipt` uncalled. `is_local` says whether
    /// they come from this peer.
    ///
    /// A receiver whose handler waits for the sender's stop cannot confirm them before that stop has completed. The
    /// flush is told so, because otherwise both would wait until its deadline.
    pub(crate) fn accept_batch(
        &self,
        batch: ReliableBatch,
        is_local: bool,
        receipt: WireReceipt,
    ) -> Result<(), WireReceipt> {
        let Some((sender, life)) = self.sender_being_stopped_by_receiver(&batch) else {
            return self.host.deliver_parcels(batch, receipt).map_err(|(_, receipt)| receipt);
        };
        let is_stopping = |s: &State| s.actors.line(sender).is_some_and(|a| a.life == life && a.stopping());
        let is_flush =
            self.own.state(is_stopping) == Some(true) || (is_local && self.host.running(sender).is_none());
        if !is_flush {
            // The stop may still fail, so a running sender must keep its messages.
            return Err(receipt);
        }
        // The receiver still handles them afterwards if it remembers the sender.
        drop(self.host.deliver_parcels(batch, Box::new(drop)));
        receipt(Receipt::Over);
        Ok(())
    }

    fn sender_being_stopped_by_receiver<'a>(&self, batch: &'a ReliableBatch) -> Option<(&'a ActorId, u64)> {
        let MessageSource::Actor { id, life } = &batch.from else { return None };
        if self.pending_stops.requester_count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let key = (self.host.task_of(&batch.to)?, id.clone());
        lock(&self.pending_stops.requesters).contains(&key).then_some((id, *life))
    }

    /// Flushes the outbox of an actor that is about to be stopped, unless it has a live host to do that. Returns what
    /// is left of the outbox.
    pub(crate) async fn flush_if_unhosted(&self, id: &ActorId, life: u64) -> Option<DetachedOutbox> {
        if self.has_live_host(id).await { None } else { self.flush_outbox(id, life).await }
    }

    async fn has_live_host(&self, id: &ActorId) -> bool {
        let host = |s: &State| {
            let host = s.actors.line(id)?.host.filter(|host| s.is_up(*host))?;
            s.member_of(host).map(|(node, _)| node.clone())
        };
        let Some(node) = self.own.state(host).flatten() else { return false };
        if node == self.own.node {
            return true;
        }
        // A dead host counts as up until its lease has expired. Any answer to any request shows that it is alive.
        let Some(dest) = self.rpc.dest_of(&node) else { return false };
        let _turn = self.stops.acquire().await;
        self.rpc.ask(&dest, &Request::ClientPort, Lane::Control, self.own.lease()).await.is_ok()
    }

    /// Delivers the messages in an actor's newest checkpoint, for up to [`STOP_DRAIN_DEADLINE`]. Returns what is left.
    async fn flush_outbox(&self, id: &ActorId, life: u64) -> Option<DetachedOutbox> {
        let end = Instant::now() + STOP_DRAIN_DEADLINE;
        let read = timeout_at(end, self.read_outbox(id, life)).await;
        match read.unwrap_or_else(|elapsed| Err(elapsed.to_string())) {
            Ok(outbox) => {
                let mut outbox = outbox?;
                outbox.flush(end).await;
                Some(outbox)
            }
            Err(why) => {
                crate::warn!(
                    actor = %id, why,
                    advice = "the actor stops anyway, and its undelivered reliable messages are dropped; \
                     check whether its receivers have missed any",
                    "cannot read the outbox of an actor that is being stopped"
                );
                None
            }
        }
    }

    /// None if the actor has no checkpoint in this life.
    async fn read_outbox(&self, id: &ActorId, life: u64) -> Result<Option<DetachedOutbox>, String> {
        let _turn = self.pending_stops.reads.acquire().await;
        while let Some(newest) = self.newest_checkpoint(id, life) {
            let fetched = self.checkpoints.fetch_copy(id, newest.0, &newest.1).await;
            match fetched {
                Ok(content) => {
                    let outbox = self.host.detached_outbox(id, life, &content.sessions.joined());
                    return outbox.map(Some).map_err(|why| why.to_string());
                }
                // A checkpoint that was in flight has replaced it.
                Err(_) if self.newest_checkpoint(id, life).as_ref() != Some(&newest) => {}
                Err(why) => return Err(why.to_string()),
            }
        }
        Ok(None)
    }

    fn newest_checkpoint(&self, id: &ActorId, life: u64) -> Option<(Epoch, Checkpoint)> {
        self.own.state(|s| s.actors.line(id).filter(|a| a.life == life && !a.lost())?.checkpoint()).flatten()
    }
}
