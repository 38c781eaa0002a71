//! What a host needs from its peer: somewhere to write checkpoints, and a log that decides epochs.

use tokio::sync::oneshot;

use crate::id::{ActorId, Epoch};
use crate::limits::MAX_CHECKPOINT_BYTES;
use crate::util::rope::Rope;

/// An encoded state that is ready to be stored as a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(not(doc), doc(hidden))]
pub struct NewCheckpoint {
    /// The actor that owns the state.
    pub actor: ActorId,
    /// The epoch of the activation that took the checkpoint. It can commit only while this epoch is current.
    pub epoch: Epoch,
    /// The sequence number, which increases within the epoch from that of the restored checkpoint. It is never reused,
    /// not even after a failure, because the failed checkpoint may still commit.
    pub seq: u64,
    /// The kind's `VERSION`.
    pub kind_version: u32,
    /// The encoded state.
    pub bytes: Vec<u8>,
    /// The actor's record of the reliable messages that it has accepted, and of those that it has not delivered yet.
    pub sessions: Rope,
    /// The number of other peers that must store a copy.
    pub copies: u8,
    /// Whether the checkpoint is needed immediately. Other checkpoints may be delayed for batching.
    pub is_urgent: bool,
}

/// The reason why a checkpoint did not become durable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(not(doc), doc(hidden))]
pub enum SaveError {
    /// A newer epoch of the actor exists, so this activation has ended.
    #[error("a newer epoch of the actor exists")]
    Fenced,
    /// The state cannot be encoded, so no checkpoint was taken.
    #[error("{0}")]
    Codec(String),
    /// The checkpoint may or may not still commit. The actor keeps running, and takes another one after a delay.
    #[error("{0}")]
    Failed(String),
}

/// The interface through which a host uses its peer. No method may block.
#[doc(hidden)]
pub trait Saver: Send + Sync + 'static {
    /// Makes a checkpoint durable. The result arrives when the checkpoint has committed or the attempt has failed.
    /// Dropping the sender counts as [`SaveError::Failed`]. Each activation has at most one checkpoint in flight.
    fn save(&self, checkpoint: NewCheckpoint) -> oneshot::Receiver<Result<(), SaveError>>;

    /// Returns the maximum size of a state, in bytes.
    fn longest_state(&self) -> usize {
        MAX_CHECKPOINT_BYTES
    }

    /// Returns an empty buffer for a state of about `expected` bytes, which may reuse the memory of an earlier one.
    fn spare_buffer(&self, _expected: usize) -> Vec<u8> {
        Vec::new()
    }

    /// Called when a checkpoint fails, and with `None` when the next one has succeeded.
    fn note_failure(&self, _actor: &ActorId, _epoch: Epoch, _why: Option<&str>) {}

    /// Called after a handler has panicked and the backoff has passed. The implementation must obtain a new epoch from
    /// the log, and call [`Host::start`](super::Host::start) with the restored state.
    fn restart(&self, actor: &ActorId, epoch: Epoch, panic: String);

    /// Called when handlers have panicked more often than the policy allows, to record the failure in the log.
    fn fail(&self, actor: &ActorId, epoch: Epoch, panic: String);

    /// Called after a handler has called [`Context::stop`](super::Context::stop) and its run loop has ended, to record
    /// the stop in the log.
    fn stop(&self, actor: &ActorId, epoch: Epoch);

    /// Whether the log refuses a [`Saver::stop`] that arrives after a later activation has started.
    fn refuses_stale_stops(&self) -> bool {
        true
    }

    /// Called if an actor has failed before its first checkpoint, to free its name.
    fn cancel_creation(&self, actor: &ActorId, epoch: Epoch) {
        self.stop(actor, epoch);
    }
}
