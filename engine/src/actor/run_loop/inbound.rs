//! Reliable messages: those that come, and what became of those that left.

use crate::actor::instance::{ActorInstance, Hook};
use crate::actor::mailbox::{Envelope, HandlerFuture, keeps_none, telling};
use crate::actor::reliable::batch::{InboundBatch, Opened};
use crate::actor::reliable::link::Undelivered;
use crate::actor::reliable::sender::{Follow, Returned};
use crate::actor::reliable::state::InboundDecision;
use crate::actor::reply::Withheld;
use crate::actor::run_loop::next_event::FastPath;
use crate::actor::run_loop::subscriptions::receipt_for;
use crate::actor::run_loop::{End, RunningActor};
use crate::canary::{Mistake, made};
use crate::error::{CallError, Reason};
use crate::limits::{
    DEFAULT_CHECKPOINT_INTERVAL, MAX_PANICS_PER_MESSAGE, MAX_SESSIONS, REPLIES_AT_ONCE_BYTES,
};
use crate::protocol::reliable::{MessageSource, ReliableMessage};

impl RunningActor {
    pub(super) fn begin(&mut self, mut batch: InboundBatch) {
        self.fast_path = FastPath::default();
        if !self.instance.ctx().reliable().hear(&batch) {
            return;
        }
        // An acknowledged message never comes again. It is not in the session table if it became a dead letter while
        // the kind had no checkpoints.
        if let Some(first) = batch.items.front_mut()
            && (1..=batch.answered).contains(&first.reliable.after)
            && !self.instance.ctx().reliable().is_next(&batch.from, &first.reliable)
        {
            first.reliable.after = 0;
        }
        match batch.items.is_empty() {
            true => Box::new(batch.ack).release(),
            false => self.batch = Some(batch),
        }
    }

    /// An actor without checkpoints can never take a message exactly once, so each becomes a dead letter, unless a
    /// newer program may give the kind checkpoints.
    pub(super) async fn refuse_without_checkpoints(&mut self, mut batch: Box<InboundBatch>) {
        self.fast_path = FastPath::default();
        // A receipt also covers all earlier messages, so the sender must have their errors first.
        let is_early = batch.items.front().is_some_and(|first| first.reliable.after > batch.answered);
        if !self.instance.ctx().reliable().hear(&batch) || is_early {
            return;
        }
        let why = CallError::not_executed(keeps_none(self.activation.kind.name()));
        if !batch.items.is_empty() && self.must_postpone(&mut batch, &why).await {
            return;
        }
        let InboundBatch { from, items, mut errors, ack, .. } = *batch;
        for Opened { reliable, .. } in items {
            errors.insert(reliable.seq, Err(why.clone()));
            self.dead_letter(&from, reliable, why.clone());
        }
        Box::new(ack.with(errors, None)).release();
    }

    /// The next message of the batch at hand; after the last, its sender waits for a checkpoint.
    pub(super) async fn next_reliable(&mut self) -> Result<(), End> {
        // A batch is handled at one go otherwise, whoever else waits for the thread.
        tokio::task::coop::consume_budget().await;
        self.now = None;
        if self.expects_panic() {
            self.keep_restore_point().await?;
        }
        let Some(mut batch) = self.batch.take() else { return Ok(()) };
        // Past that, what is left is brought again: its replies would find no room in the receipt.
        let has_room = batch.replied < REPLIES_AT_ONCE_BYTES;
        let Some(opened) = has_room.then(|| batch.items.pop_front()).flatten() else {
            return self.confirm(batch).await;
        };
        let (accepts, name) = (self.queue.beside().accepts.as_ref(), &opened.reliable.message);
        let mut must_wait =
            accepts.is_some_and(|accepts| !accepts(&*self.instance, name, batch.precedes_barrier));
        // A message that a newer program has handled already only needs its receipt.
        if let Some(why) = opened.letter.as_ref().err()
            && !must_wait
            && self.instance.ctx().reliable().is_next(&batch.from, &opened.reliable)
        {
            must_wait = Box::pin(self.must_postpone(&mut batch, why)).await;
            if must_wait && made(Mistake::PostponedMessageTaken) {
                drop(self.instance.ctx().reliable().admit(&batch.from, &opened.reliable));
            }
        }
        if must_wait || self.awaits_room(&batch.from, &opened.reliable) {
            // The sender retries the rest. Dropping the batch tells it to retry all of it.
            return if batch.handled >= batch.first { self.confirm(batch).await } else { Ok(()) };
        }
        let seq = opened.reliable.seq;
        match self.instance.ctx().reliable().admit(&batch.from, &opened.reliable) {
            InboundDecision::Refuse => return Ok(()),
            InboundDecision::Full => {
                self.instance.ctx().reliable().link().report_wait(
                    format!(
                        "the actor {} to have fewer than {MAX_SESSIONS} live senders",
                        self.activation.id
                    ),
                    "Stop senders or close sessions that are no longer needed, or use more receivers.",
                );
                self.crowded = self.crowded.saturating_add(1);
                if self.crowded.is_power_of_two() {
                    let actor = &self.activation.id;
                    crate::warn!(
                        %actor, most = MAX_SESSIONS,
                        advice = "spread the work over several actors",
                        "too many live senders; messages from additional senders must wait"
                    );
                }
                // Those that have ended go before a checkpoint.
                self.checkpoints.changed(|| self.activation.gate.now());
                self.checkpoints.want_by(self.activation.gate.now() + DEFAULT_CHECKPOINT_INTERVAL);
                return Ok(());
            }
            InboundDecision::Skip => {}
            InboundDecision::Deny(why) => drop(batch.errors.insert(seq, Err(why))),
            InboundDecision::Handle => batch.replied += self.handle_reliable(&batch.from, opened).await?,
        }
        batch.handled = seq;
        self.batch = Some(batch);
        Ok(())
    }

    /// The sender waits for a checkpoint that holds what was handled.
    pub(super) async fn confirm(&mut self, mut batch: InboundBatch) -> Result<(), End> {
        // Only the barrier of plain calls has this number. The tasks that made them must not wait forever.
        if batch.last == 0
            && let Some(why) = self.lasting_codec_error()
        {
            batch.errors.insert(0, Err(why));
            Box::new(batch.ack.with(batch.errors, None)).release();
            return Ok(());
        }
        let (up_to, mut replies) =
            self.instance.ctx().reliable().replies(&batch.from, batch.first, batch.handled);
        batch.errors.retain(|number, _| *number <= up_to);
        replies.append(&mut batch.errors);
        let ack = batch.ack.with(replies, (up_to < batch.last).then_some(up_to));
        let is_barrier = batch.last == 0;
        let by = if is_barrier { self.soon().max(self.barriers_wait_until) } else { self.soon() };
        self.checkpoints.withhold(receipt_for(&batch.from, ack), by);
        self.release().await
    }

    /// How long the reply is.
    async fn handle_reliable(&mut self, from: &MessageSource, opened: Opened) -> Result<usize, End> {
        let Opened { reliable, letter, reply } = opened;
        let seq = reliable.seq;
        let poison = self.activation.restarts().is_poison(from, seq);
        let can_wait = !self.blocks_outbox(from);
        self.instance.ctx().reliable().note_source(from, self.checkpoints.next_number());
        match letter {
            Ok(_) if poison => {
                let why = format!("{MAX_PANICS_PER_MESSAGE} times");
                self.dead_letter(from, reliable, CallError::executed(Reason::Panicked(why)));
                // Even with an eager outbox: a panic on the next message must not bring this one back.
                self.rollback.expose();
                self.checkpoints.want();
            }
            Err(why) => self.dead_letter(from, reliable, why),
            Ok(mut letter) => match self.open(&mut *letter, true).await {
                Err(End::Panicked(text)) => {
                    let outbox_limit = self.instance.ctx().reliable().limit_for_retry().filter(|_| can_wait);
                    self.activation.restarts().suspect(from, seq, outbox_limit);
                    return Err(End::Panicked(text));
                }
                handled => handled?,
            },
        }
        let mut bytes = 0;
        if let Some(reply) = reply.and_then(|slot| slot.take()) {
            bytes = reply.as_ref().map_or(0, |reply| reply.len());
            self.instance.ctx().reliable().remember(from, seq, reply);
        }
        self.note_reliable();
        Ok(bytes)
    }

    pub(super) fn dead_letter(&mut self, from: &MessageSource, reliable: ReliableMessage, why: CallError) {
        self.instance.ctx().reliable().dead_letter(from, reliable, why);
        self.checkpoints.changed(|| self.activation.gate.now());
    }

    /// A job of the outbox has ended.
    pub(super) async fn returned(&mut self, returned: Returned) -> Result<(), End> {
        if self.expects_panic() {
            self.keep_restore_point().await?;
        }
        let (now, number) = (self.activation.gate.now(), self.checkpoints.next_number());
        let follow = self.instance.ctx().reliable().returned(returned, now, number);
        self.activation.note_drained(self.instance.ctx().reliable().is_drained());
        match follow {
            Follow::Nothing => {}
            Follow::Arrived(..) => {
                self.checkpoints.changed(|| now);
                self.checkpoints.want_by(now + DEFAULT_CHECKPOINT_INTERVAL);
            }
            Follow::Bound => {
                self.checkpoints.changed(|| now);
                self.note_reliable();
            }
            Follow::Over { to, messages, .. } => {
                Box::pin(self.notify_of_undelivered(Undelivered { to, messages })).await?;
            }
        }
        self.release_subscribed().await
    }
}

/// What the actor is told of messages that did not arrive is a message too.
impl Envelope for Undelivered {
    fn open<'a>(&mut self, instance: &'a mut dyn ActorInstance) -> HandlerFuture<'a> {
        telling(instance.run_hook(Hook::Undelivered(self.clone())))
    }

    fn refuse(&mut self, _: CallError) {}
}
