//! An outbox at work: what is under way of it, and what comes back.

use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::{Context as Task, Poll};
use std::time::Duration;
use tokio::time::Instant;

use crate::actor::reliable::link::{ReliableLink, Resolved};
use crate::actor::side_tasks::SideTasks;
use crate::clock::Mono;
use crate::id::ActorId;
use crate::limits::{DELIVERY_RETRY, MAX_DELIVERIES};
use crate::protocol::event::Event;
use crate::protocol::reliable::{
    BatchExtension, MessageSource, OutboxBatch, OutboxTask, OutgoingMessage, Receipt, ReliableBatch,
    ReliableOutbox, Replied, SenderStanding,
};
use crate::util::backoff::backoff;

/// How a job ended.
pub(crate) struct Returned {
    to: ActorId,
    lane: u64,
    end: SendOutcome,
}

enum SendOutcome {
    Delivered(RangeInclusive<u64>, BTreeMap<u64, Replied>),
    /// The same of a part of the batch.
    Partly(RangeInclusive<u64>, BTreeMap<u64, Replied>),
    Bound(u64),
    /// With the time that the attempt has waited for a receipt.
    Later(Duration),
    Over,
    NoSuchActor,
}

/// What follows from a job's end.
pub(crate) enum Follow {
    /// The messages with these numbers have arrived, and these are the replies.
    Arrived(ActorId, RangeInclusive<u64>, BTreeMap<u64, Replied>),
    /// A target's life became known: a checkpoint should hold that soon, for messages wait for it.
    Bound,
    /// So many messages to an actor will never arrive; if it was not known, none of them ever did.
    Over {
        to: ActorId,
        messages: u64,
        was_known: bool,
    },
    Nothing,
}

/// Brings a sender's messages to their receivers.
pub(crate) struct ReliableSender {
    pub(crate) me: MessageSource,
    /// See [`BatchExtension::generation`].
    pub(crate) generation: u64,
    pub(crate) link: Arc<dyn ReliableLink>,
    pub(crate) outbox: ReliableOutbox,
    under_way: SideTasks<Returned>,
    /// Whether there may be jobs to run.
    pub(crate) has_pending_work: bool,
}

/// Whether this peer knows that a life of an actor is over.
fn has_ended(link: &dyn ReliableLink, id: &ActorId, life: u64) -> bool {
    link.life_of(id) != Some(life)
        && link.standing(&MessageSource::Actor { id: id.clone(), life }) == SenderStanding::Over
}

impl ReliableSender {
    pub(crate) fn new(me: MessageSource, link: Arc<dyn ReliableLink>, outbox: ReliableOutbox) -> Self {
        let has_pending_work = !outbox.is_empty();
        Self { me, generation: 0, link, outbox, under_way: SideTasks::default(), has_pending_work }
    }

    /// Adds a message for the life that its receiver is in now. See [`ReliableOutbox::push`].
    pub(crate) fn push(&mut self, to: &ActorId, message: OutgoingMessage<'_>, stamp: u64) -> Option<u64> {
        let link = &*self.link;
        self.outbox.push_to_current_life(
            to,
            || link.life_of(to),
            |life| has_ended(link, to, life),
            message,
            stamp,
        )
    }

    /// Adds a message that only one life of its receiver may get. It never creates the receiver on call.
    pub(crate) fn push_to_life(
        &mut self,
        to: &ActorId,
        life: u64,
        message: OutgoingMessage<'_>,
        stamp: u64,
    ) -> Option<u64> {
        self.outbox.push_to_current_life(to, || Some(life), |other| other != life, message, stamp)
    }

    /// Emits an event if messages will never arrive.
    pub(crate) fn report(&self, follow: &Follow) {
        if let Follow::Over { to, messages, .. } = follow {
            self.report_undelivered(to, *messages);
        }
    }

    /// Emits an event for each receiver whose messages still wait, because the sender is about to drop them.
    pub(crate) fn report_unsent(&self) {
        self.outbox.backlog().for_each(|(to, messages)| self.report_undelivered(to, messages as u64));
    }

    fn report_undelivered(&self, to: &ActorId, messages: u64) {
        self.link.emit(Event::Undelivered { from: self.me.clone(), to: to.clone(), messages });
    }

    /// Sends off what may leave, given how far the sender's checkpoints reach, and has room: the rest follows when
    /// something comes back.
    pub(crate) fn run_jobs(&mut self, durable: u64) {
        self.has_pending_work = false;
        let mut under_way = self.under_way.len();
        while under_way < MAX_DELIVERIES
            && let Some(job) = self.outbox.next(durable)
        {
            let job = match job {
                OutboxTask::Resolve { to, lane } => self.resolve(to, lane),
                OutboxTask::Deliver(batch) => self.deliver(batch, under_way < MAX_DELIVERIES / 2),
            };
            self.under_way.push(job);
            under_way += 1;
        }
    }

    fn resolve(&self, to: ActorId, lane: u64) -> BoxFuture<'static, Returned> {
        let resolved = self.link.resolve_receiver(to.clone());
        Box::pin(async move {
            let end = match resolved.await {
                Resolved::Life(life) => SendOutcome::Bound(life),
                Resolved::NoSuchActor => SendOutcome::NoSuchActor,
                Resolved::Later => SendOutcome::Later(Duration::ZERO),
            };
            Returned { to, lane, end }
        })
    }

    fn deliver(&self, mut batch: OutboxBatch, may_wait: bool) -> BoxFuture<'static, Returned> {
        let (first, last) =
            (batch.items.first().map_or(0, |first| first.seq), batch.items.last().map_or(0, |last| last.seq));
        let renumbering = self.outbox.number_for_receiver(&mut batch);
        let OutboxBatch { to, lane, life, answered, items, timed_out_ms } = batch;
        let precedes_barrier = self.outbox.precedes_barrier(&to, first);
        let (from, extension) =
            (self.me.clone(), BatchExtension { generation: self.generation, precedes_barrier, timed_out_ms });
        let batch = ReliableBatch { from, to: to.clone(), life, answered, items, extension };
        // A receipt proves that earlier batches are durable too, but lacks their errors, which a session returns.
        let covered_from = if matches!(self.me, MessageSource::Client(_)) { first } else { 0 };
        let started = Instant::now();
        let delivered = if may_wait { self.link.deliver(batch) } else { self.link.deliver_at_once(batch) };
        Box::pin(async move {
            let mut receipt = delivered.await;
            if let Some(renumbering) = renumbering {
                receipt = renumbering.translate(receipt);
            }
            let end = match receipt {
                Receipt::Durable(replies) => SendOutcome::Delivered(covered_from..=last, replies),
                Receipt::Partly { up_to, replies } if (first..last).contains(&up_to) => {
                    SendOutcome::Partly(covered_from..=up_to, replies)
                }
                Receipt::Later | Receipt::Partly { .. } => SendOutcome::Later(started.elapsed()),
                Receipt::Over => SendOutcome::Over,
            };
            Returned { to, lane, end }
        })
    }

    pub(crate) fn poll_returned(&mut self, task: &mut Task<'_>) -> Poll<Returned> {
        self.under_way.poll(task)
    }

    /// `number` is that of the change which this may be.
    pub(crate) fn returned(
        &mut self,
        Returned { to, lane, end }: Returned,
        now: Mono,
        number: u64,
    ) -> Follow {
        self.has_pending_work = true;
        if matches!(end, SendOutcome::NoSuchActor) {
            self.outbox.split_after_lookup(&to, lane);
        }
        match end {
            SendOutcome::Delivered(numbers, replies) => {
                self.outbox.delivered(&to, lane, numbers.clone(), now);
                Follow::Arrived(to, numbers, replies)
            }
            SendOutcome::Partly(numbers, replies) => {
                self.outbox.partly_delivered(&to, lane, numbers.clone(), now);
                Follow::Arrived(to, numbers, replies)
            }
            SendOutcome::Bound(life) => {
                self.outbox.bind(&to, lane, life, number, now);
                Follow::Bound
            }
            SendOutcome::Later(took) => {
                self.outbox.note_unanswered(&to, lane, took);
                self.outbox.failed(&to, lane, now, |failures| backoff(DELIVERY_RETRY, failures));
                Follow::Nothing
            }
            SendOutcome::Over | SendOutcome::NoSuchActor => match self.outbox.over(&to, lane) {
                // Another job of the lane has told already.
                0 => Follow::Nothing,
                messages => Follow::Over { to, messages, was_known: matches!(end, SendOutcome::Over) },
            },
        }
    }

    pub(crate) fn wake(&mut self, now: Mono) {
        if self.outbox.wakes_at().is_some_and(|at| at <= now) {
            self.outbox.wake(now);
            self.has_pending_work = true;
        }
    }
}
