//! An actor that has called [`Context::stop`](crate::actor::Context::stop). It handles no more messages, and ends when
//! the reliable messages that it sent have arrived. Its checkpoints record the request, so a restore resumes here.

use std::task::{Context as Task, Poll, ready};
use std::time::Duration;

use crate::actor::mailbox::{Envelope, MailboxItem};
use crate::actor::reliable::batch::InboundBatch;
use crate::actor::run_loop::next_event::NextEvent;
use crate::actor::run_loop::{End, RunningActor};
use crate::clock::Mono;
use crate::error::{CallError, Reason};
use crate::limits::STOP_DRAIN_DEADLINE;
use crate::protocol::reliable::Inbox;

/// How long a stopping actor waits for the retries of callers whose deferred replies it could not send. After a restore
/// or a move, a connected caller retries within milliseconds.
const RETRY_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// A request to stop that is waiting for the outbox.
#[derive(Clone, Copy)]
pub(super) struct StopRequest {
    since: Mono,
    /// The request is durable once checkpoints reach this change.
    number: u64,
    /// Until when the actor stays for callers that have yet to collect their deferred replies.
    pub(super) lingers_until: Option<Mono>,
}

impl StopRequest {
    /// One that the restored checkpoint holds.
    pub(super) fn restored(now: Mono) -> Self {
        Self { since: now, number: 0, lingers_until: None }
    }
}

impl RunningActor {
    pub(super) fn begin_stop(&mut self) {
        if self.draining.is_some() {
            return;
        }
        let since = self.activation.gate.now();
        let number = self.checkpoints.next_number();
        self.draining = Some(StopRequest { since, number, lingers_until: None });
        self.instance.ctx().reliable().close();
        self.checkpoints.changed(|| since);
        if !self.instance.ctx().reliable().is_drained() || self.has_unsent_replies() {
            self.checkpoints.want();
        }
    }

    /// Removes the session table of a loop that has ended. It is empty unless a durable checkpoint holds a stop.
    pub(in crate::actor) fn take_final_inbox(&mut self) -> Inbox {
        let is_durable = self.draining.is_some_and(|request| self.checkpoints.durable() >= request.number);
        // Receipts may have to wait for subscriptions that are still in the outbox.
        if is_durable && self.instance.ctx().reliable().is_drained() {
            self.instance.ctx().reliable().take_inbox()
        } else {
            Inbox::default()
        }
    }

    fn has_unsent_replies(&self) -> bool {
        self.instance.ctx_ref().late().is_some_and(|callers| callers.has_unsent())
    }

    /// Whether this is the retry of a call whose deferred reply is kept.
    fn is_answered(&self, letter: &dyn Envelope) -> bool {
        self.instance
            .ctx_ref()
            .late()
            .zip(letter.call_id())
            .is_some_and(|(callers, id)| callers.has_answered(id))
    }

    /// Ends the actor once its replies and reliable messages have left.
    pub(super) async fn end_if_drained(&mut self) -> Result<(), End> {
        let Some(request @ StopRequest { since, .. }) = self.draining else { return Ok(()) };
        // The message that asked for the stop may have come reliably, and its sender waits for the receipt.
        if let Some(batch) = self.batch.take() {
            self.confirm(batch).await?;
        }
        let until = since + RETRY_GRACE_PERIOD;
        let lingers =
            self.finishing.is_none() && self.activation.gate.now() < until && self.has_unsent_replies();
        self.draining = Some(StopRequest { lingers_until: lingers.then_some(until), ..request });
        if lingers {
            return Ok(());
        }
        if !self.instance.ctx().reliable().is_drained() {
            // Messages wait for a checkpoint. If the state cannot be encoded, there will never be one.
            if self.failing.is_none() || self.activation.gate.now().since(since) < STOP_DRAIN_DEADLINE {
                return Ok(());
            }
            self.instance.ctx().reliable().report_unsent();
        }
        // A peer that is leaving may be gone before the log has the stop. If the log would accept a stale stop, every
        // later activation must know of the request, so that it does no work that the stop would delete.
        if self.checkpoints.waiting() > 0 || self.finishing.is_some() || !self.saver.refuses_stale_stops() {
            self.flush().await?;
        }
        Err(End::Stopped)
    }

    /// Rejects incoming messages and waiting calls once no failure can undo the stop. The wait for the outbox may be
    /// long, and two stopping actors that sent each other messages would otherwise wait forever.
    pub(super) fn poll_rejecting(&mut self, task: &mut Task<'_>) -> Poll<NextEvent> {
        if self.draining.is_none_or(|request| self.checkpoints.durable() < request.number) {
            return Poll::Pending;
        }
        if let Some(callers) = self.instance.ctx().late() {
            callers.fail_waiting();
        }
        loop {
            match ready!(self.queue.poll_next(task, self.activation.inline.number())) {
                Some(MailboxItem::Batch(batch)) => {
                    let reliable = self.instance.ctx().reliable();
                    let handled = batch.items.iter().map(|item| &item.reliable);
                    let handled = handled.take_while(|message| reliable.has_handled(&batch.from, message));
                    match handled.last().map(|message| message.seq) {
                        // Their receipt was lost. `end_if_drained` confirms them before the next event.
                        Some(handled) if reliable.hear(&batch) => {
                            self.batch = Some(InboundBatch { handled, ..*batch });
                            return Poll::Ready(NextEvent::Tick);
                        }
                        _ => batch.ack.reject(),
                    }
                }
                Some(MailboxItem::Letter(letter)) if self.is_answered(&*letter) => {
                    return Poll::Ready(NextEvent::Item(MailboxItem::Letter(letter)));
                }
                Some(letter) => letter.refuse(CallError::not_executed(Reason::Stopped)),
                None => return Poll::Ready(NextEvent::Gone),
            }
        }
    }
}
