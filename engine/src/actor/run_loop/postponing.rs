//! Messages that this program cannot read, but a newer one may. They stay with their sender, and timers stay set,
//! until the actor runs in the newer program or the operator finalizes the current one.

use crate::actor::reliable::batch::InboundBatch;
use crate::actor::run_loop::RunningActor;
use crate::canary::{Mistake, made};
use crate::error::CallError;
use crate::protocol::event::Event;

/// After a failed attempt to catch up with the leader, the actor makes no other for this many times as long. The
/// retries of a sender could otherwise take up all of its time.
const CATCH_UP_PAUSE_FACTOR: u32 = 8;

impl RunningActor {
    /// Whether a message of this batch that cannot be handled must stay with its sender. Otherwise it may become a
    /// dead letter.
    pub(super) async fn must_postpone(&mut self, batch: &mut InboundBatch, why: &CallError) -> bool {
        // The sender may run a newer program whose admission this peer has not applied yet.
        if !batch.has_caught_up && !self.is_outdated() && !made(Mistake::DeadLetterFromStaleTable) {
            if !self.catch_up().await {
                return true;
            }
            batch.has_caught_up = true;
        }
        let is_outdated = self.is_outdated();
        if is_outdated {
            self.report_postponed(why);
        }
        is_outdated
    }

    /// Whether a newer program may have written messages or timers, as far as this peer knows.
    pub(super) fn is_outdated(&self) -> bool {
        self.instance.ctx_ref().directory().is_outdated()
    }

    pub(super) fn report_postponed(&mut self, why: &CallError) {
        let actor = self.activation.id.clone();
        self.instance.ctx().reliable().tell(Event::Postponed { actor, why: why.reason.to_string() });
    }

    async fn catch_up(&mut self) -> bool {
        let begun = self.activation.gate.now();
        if begun < self.next_catch_up {
            return false;
        }
        let caught_up = self.instance.ctx().directory().catch_up();
        let has_caught_up = caught_up.await;
        self.now = None;
        if !has_caught_up {
            let now = self.now();
            self.next_catch_up = now + now.since(begun) * CATCH_UP_PAUSE_FACTOR;
        }
        has_caught_up
    }
}
