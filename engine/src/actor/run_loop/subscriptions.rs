//! Holds back an actor's replies until the topics that it subscribed to have the subscriptions. Otherwise a caller
//! could publish after the reply, and its message could overtake the subscription.
//!
//! A subscription is a barrier in the outbox, which also holds back the reliable messages sent after it.

use crate::actor::reliable::batch::Ack;
use crate::actor::reply::Withheld;
use crate::actor::run_loop::{End, RunningActor};
use crate::error::{CallError, Reason};
use crate::protocol::reliable::MessageSource;

/// A receipt for another actor. No handler sees it, so it does not wait for subscriptions. It must not wait: a topic
/// that is full needs its subscribers' receipts before it can accept the publications that precede a subscription.
struct ActorReceipt(Box<Ack>);

impl Withheld for ActorReceipt {
    fn release(self: Box<Self>) {
        self.0.release();
    }

    fn fail(self: Box<Self>, error: CallError) {
        self.0.fail(error);
    }

    fn waits_for_subscriptions(&self) -> bool {
        false
    }
}

pub(super) fn receipt_for(sender: &MessageSource, ack: Ack) -> Box<dyn Withheld> {
    match sender {
        MessageSource::Actor { .. } => Box::new(ActorReceipt(Box::new(ack))),
        MessageSource::Client(_) => Box::new(ack),
    }
}

impl RunningActor {
    /// Sends a reply now, or when the subscriptions made so far are confirmed.
    pub(super) fn release_when_subscribed(&mut self, reply: Box<dyn Withheld>) {
        let barrier = self.instance.ctx().reliable().outbox().newest_barrier();
        let Some(barrier) = barrier.filter(|_| reply.waits_for_subscriptions()) else {
            return reply.release();
        };
        // Closing the mailbox instead would keep out the messages of the topic that the actor is waiting for.
        if self.subscribing.len() >= self.queue.beside().capacity {
            let why = "the actor is waiting for a topic to confirm its subscription";
            return reply.fail(CallError::executed(Reason::Unavailable(why.into())));
        }
        self.subscribing.push_back((barrier, reply));
    }

    /// Whether a hand-over has to wait, because it would drop replies that wait for a subscription. The hand-over's own
    /// deadline bounds the wait.
    pub(super) fn must_wait_for_subscriptions(&mut self) -> bool {
        let has_replies = !self.subscribing.is_empty() || self.checkpoints.waiting() > 0;
        self.finishing.is_some()
            && has_replies
            && self.instance.ctx().reliable().outbox().newest_barrier().is_some()
    }

    /// Sends the replies whose subscriptions have been confirmed.
    pub(super) async fn release_subscribed(&mut self) -> Result<(), End> {
        let oldest = self.instance.ctx().reliable().outbox_mut().clear_barriers().unwrap_or(u64::MAX);
        while let Some((_, reply)) = self.subscribing.pop_front_if(|(barrier, _)| *barrier < oldest) {
            self.activation.clear().await?;
            reply.release();
        }
        Ok(())
    }
}
