//! Limits how much a panic undoes.
//!
//! A handler that panics may leave the state half changed, so the actor can only continue from an encoded state. Only
//! one checkpoint is in flight at a time, and the next one cannot be encoded after the panic. The loop therefore
//! encodes a restore point in advance, keeps it in memory, and saves it only if a handler panics.

use std::time::Duration;

use crate::actor::policy::CheckpointPolicy;
use crate::actor::read_back::WrittenState;
use crate::actor::restart_backoff::RestartBackoff;
use crate::actor::run_loop::{End, RunningActor};
use crate::clock::Mono;
use crate::util::rope::Rope;

/// The largest checkpoint that is encoded in advance, in bytes. This bounds the cost per message.
const MAX_RESTORE_POINT_BYTES: usize = 64 << 10;
/// How long the restart after a panic waits for checkpoints to become durable.
const SAVE_AFTER_PANIC_TIMEOUT: Duration = Duration::from_secs(2);

/// The state between two messages, encoded but not saved.
struct RestorePoint {
    /// The number of the last message that it includes.
    handled: u64,
    state: WrittenState,
    sessions: Rope,
}

/// What an activation can fall back on if a handler panics.
pub(super) struct Rollback {
    /// Messages handled since the state was last encoded, except those whose sender waits for a checkpoint.
    exposed: u64,
    /// Newer than every checkpoint that was taken.
    point: Option<Box<RestorePoint>>,
    /// The size of the last encoding, in bytes.
    last_bytes: usize,
    /// Until this time, a message that has caused a panic is likely to be delivered again.
    cautious_until: Mono,
    /// Until this time, another panic is likely, and must not undo the durable calls of other callers, or timers.
    protects_until: Mono,
    /// Whether such a message was handled since the state was last encoded.
    has_protected_change: bool,
}

impl Rollback {
    pub(super) fn new(restarts: &RestartBackoff) -> Self {
        Self {
            exposed: 0,
            point: None,
            last_bytes: 0,
            cautious_until: restarts.cautious_until(),
            protects_until: restarts.recent_until(),
            has_protected_change: false,
        }
    }

    pub(super) fn protect_change(&mut self, now: Mono) {
        self.has_protected_change |= now < self.protects_until;
    }

    pub(super) fn has_protected_change(&self) -> bool {
        self.has_protected_change
    }

    /// Counts a message whose effect a panic could undo.
    #[inline]
    pub(super) fn expose(&mut self) {
        self.exposed = self.exposed.saturating_add(1);
    }

    /// The current state was encoded to this many bytes, which supersedes the restore point.
    pub(super) fn encoded(&mut self, bytes: usize) {
        (self.exposed, self.point, self.last_bytes) = (0, None, bytes);
        self.has_protected_change = false;
    }
}

impl RunningActor {
    /// Whether the policy calls for a checkpoint that has not been taken, because the previous one is in flight.
    pub(super) fn is_behind_policy(&self) -> bool {
        let exposed = self.rollback.exposed;
        matches!(self.activation.policy.checkpoint, CheckpointPolicy::EveryMessages(n) if exposed >= n.max(1))
    }

    /// Whether a redelivered message is likely to panic again, and would undo other messages if it did.
    #[inline]
    pub(super) fn expects_panic(&mut self) -> bool {
        let Rollback { exposed, cautious_until, .. } = self.rollback;
        cautious_until > Mono(0) && exposed > 0 && self.now() < cautious_until
    }

    /// Encodes a restore point, unless that is expensive. Call this only where a checkpoint could be taken: not after
    /// the next message has been marked as delivered.
    pub(super) async fn keep_restore_point(&mut self) -> Result<(), End> {
        let is_cheap = self.rollback.last_bytes <= MAX_RESTORE_POINT_BYTES && self.unwritable.is_none();
        if !is_cheap || !self.activation.keeps_checkpoints() {
            return Ok(());
        }
        self.activation.clear().await?;
        self.now = None;
        match self.encode() {
            Ok((state, sessions)) => {
                let handled = self.checkpoints.newest();
                self.rollback.point = Some(Box::new(RestorePoint { handled, state, sessions }));
            }
            // The next checkpoint reports the error. Until then, further attempts would only waste time.
            Err(_) => self.rollback.last_bytes = usize::MAX,
        }
        Ok(())
    }

    /// Saves what was encoded before a panic. The actor's own state must not be read any more.
    pub(super) async fn save_after_panic(&mut self) -> Result<(), End> {
        // This policy promises nothing for plain messages, and callers that requested a checkpoint have not been
        // answered yet. Waiting would only delay the restart, unless redeliveries need the checkpoint to make progress.
        let is_on_request = self.activation.policy.checkpoint == CheckpointPolicy::OnRequest;
        let protects_replies = self.checkpoints.waiting() > 0 && self.now() < self.rollback.protects_until;
        if is_on_request && self.rollback.cautious_until == Mono(0) && !protects_replies {
            return Ok(());
        }
        let saved = async {
            self.settle().await?;
            let Some(point) = self.rollback.point.take() else { return Ok(()) };
            self.activation.clear().await?;
            let seq = self.checkpoints.take_up_to(point.handled);
            self.submit(seq, point.state, point.sessions, true);
            self.settle().await
        };
        // After the timeout, the restart's new epoch fences any checkpoint that is still in flight.
        tokio::time::timeout(SAVE_AFTER_PANIC_TIMEOUT, saved).await.unwrap_or(Ok(()))
    }
}
