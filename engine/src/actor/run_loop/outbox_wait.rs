//! A handler that panics after `SendError::Full` is not at fault if earlier messages took up the room. The panic does
//! not count, and its reliable message or timer is retried when the outbox has shrunk.
//!
//! The actor keeps handling the messages of other senders, because its receivers may be waiting for that.

use std::time::Duration;

use crate::actor::restart_backoff::RestartBackoff;
use crate::actor::run_loop::{End, RunningActor};
use crate::clock::Mono;
use crate::protocol::reliable::{MessageSource, ReliableMessage};

/// How often waiting timers check for room.
const TIMER_RETRY: Duration = Duration::from_secs(1);

/// Exists only in an activation that follows such a panic.
pub(super) struct OutboxWait {
    /// Timers wait until the outbox weighs less than this. All of them wait, which keeps their order.
    timer_limit: Option<usize>,
    pub(super) timers_paused_until: Mono,
}

impl OutboxWait {
    pub(super) fn after(restarts: &mut RestartBackoff) -> Option<Box<Self>> {
        let wait = Self { timer_limit: restarts.take_timer_limit(), timers_paused_until: Mono(0) };
        restarts.has_lacked_room().then(|| Box::new(wait))
    }
}

impl RunningActor {
    /// Whether a message must stay with its sender until the outbox has more room.
    pub(super) fn awaits_room(&mut self, from: &MessageSource, message: &ReliableMessage) -> bool {
        if self.outbox_wait.is_none() || !self.instance.ctx().reliable().is_next(from, message) {
            return false;
        }
        let limit = self.activation.restarts().outbox_limit(from, message.seq);
        limit.is_some_and(|limit| {
            !self.blocks_outbox(from) && self.instance.ctx().reliable().must_wait_for_room(limit)
        })
    }

    /// Whether waiting would free no room, because the outbox holds only the next message of `from` and those behind
    /// it. That happens if the actor sends to itself. Always false until a full outbox has caused a panic.
    pub(super) fn blocks_outbox(&mut self, from: &MessageSource) -> bool {
        if self.outbox_wait.is_none() {
            return false;
        }
        let reliable = self.instance.ctx().reliable();
        from == reliable.me() && reliable.outbox().backlog().all(|(to, _)| *to == self.activation.id)
    }

    /// Delivers the first timer's message, unless timers wait for room.
    pub(super) async fn ring_if_room(&mut self) -> Result<(), End> {
        if let Some(wait) = &mut self.outbox_wait
            && let Some(limit) = wait.timer_limit
            && self.instance.ctx().reliable().must_wait_for_room(limit)
        {
            wait.timers_paused_until = self.activation.gate.now() + TIMER_RETRY;
            return Ok(());
        }
        let rung = self.ring().await;
        if let Err(End::Panicked(_)) = &rung {
            if let Some(limit) = self.instance.ctx().reliable().limit_for_retry() {
                self.activation.restarts().excuse_timer(limit);
            }
        } else if self.outbox_wait.as_mut().and_then(|wait| wait.timer_limit.take()).is_some() {
            // Otherwise the next tick could fill the outbox and undo this one, again and again.
            self.checkpoints.want();
        }
        rung
    }
}
