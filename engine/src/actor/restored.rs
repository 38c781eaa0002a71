//! What an actor is told when it begins anew.

use std::time::Duration;

use crate::actor::instance::{ActorInstance, Hook};
use crate::actor::mailbox::{Envelope, HandlerFuture, telling};
use crate::error::CallError;

/// The reason why an actor was restored from a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The actor's host failed, was replaced or restarted. Changes since the checkpoint were rolled back.
    Recovered,
    /// A handler panicked. Changes since the checkpoint were rolled back.
    Panicked,
    /// Another peer handed the actor over. No changes were lost.
    Moved,
}

/// Describes a restore from a checkpoint. It is passed to
/// [`Actor::on_restored`](crate::actor::Actor::on_restored).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The reason for the restore.
    pub cause: Cause,
    /// The sequence number of the checkpoint that was restored.
    pub from_seq: u64,
    /// The time since that checkpoint became durable, or `None` if no live peer knows it. The value can be too low by
    /// 50 ms, or by about 5% for an old checkpoint. The age minus the downtime is the period whose changes were rolled
    /// back.
    pub age: Option<Duration>,
    /// A lower bound on the time during which the actor was not running, as known to its new host.
    pub downtime: Duration,
    /// The number of the actor's reliable messages that were still undelivered when the checkpoint was taken. They are
    /// sent now, possibly for a second time.
    pub resends: usize,
}

/// It is told like a message, before any other.
impl Envelope for Restored {
    fn open<'a>(&mut self, instance: &'a mut dyn ActorInstance) -> HandlerFuture<'a> {
        telling(instance.run_hook(Hook::Restored(*self)))
    }

    fn refuse(&mut self, _: CallError) {}
}
