//! What the actors here need of their peer: checkpoints, and a log that decides on their activations.

use std::sync::{Arc, Weak};
use tokio::sync::oneshot;

use crate::actor::{NewCheckpoint, SaveError, Saver};
use crate::checkpoint::Content;
use crate::id::{ActorId, Epoch};
use crate::limits::MAX_CHECKPOINT_BYTES;
use crate::peer::hosting::Hosting;
use crate::protocol::command::Command;
use crate::protocol::level::Level;

/// The peer as its actors' loops see it.
pub(crate) struct PeerSaver(pub(crate) Weak<Hosting>);

impl Saver for PeerSaver {
    fn save(&self, c: NewCheckpoint) -> oneshot::Receiver<Result<(), SaveError>> {
        let Some(hosting) = self.0.upgrade() else { return oneshot::channel().1 };
        let state = hosting.checkpoints.spare_buffer.share(c.bytes);
        let content = Content { kind_version: c.kind_version, state, sessions: c.sessions };
        hosting.checkpoints.save((c.actor, c.epoch, c.seq), c.copies, content, c.is_urgent)
    }

    fn longest_state(&self) -> usize {
        self.0.upgrade().map_or(MAX_CHECKPOINT_BYTES, |hosting| hosting.checkpoints.longest_state())
    }

    fn spare_buffer(&self, expected: usize) -> Vec<u8> {
        self.0.upgrade().map_or_else(Vec::new, |hosting| hosting.checkpoints.spare_buffer.take(expected))
    }

    fn note_failure(&self, actor: &ActorId, epoch: Epoch, why: Option<&str>) {
        if let Some(hosting) = self.0.upgrade() {
            hosting.failing_saves.note(actor, epoch, why, hosting.own.now());
        }
    }

    fn restart(&self, actor: &ActorId, epoch: Epoch, panic: String) {
        let Some(hosting) = self.0.upgrade() else { return };
        crate::warn!(
            %actor, %panic,
            advice = "fix the handler",
            "a handler panicked; the actor rolls back to its last checkpoint"
        );
        hosting.restart(actor, epoch, false);
    }

    fn fail(&self, actor: &ActorId, epoch: Epoch, panic: String) {
        let Some(hosting) = self.0.upgrade() else { return };
        crate::error!(
            %actor, %panic,
            advice = "calls to it return `Failed`; fix the handler and call `peer.revive`, or stop the actor",
            "an actor has failed: its handlers panicked too often"
        );
        hosting.restart(actor, epoch, true);
    }

    fn stop(&self, actor: &ActorId, epoch: Epoch) {
        let Some(hosting) = self.0.upgrade() else { return };
        let Some(by) = hosting.own.incarnation() else { return };
        let stop = Command::StopActivation { by, actor: actor.clone(), epoch };
        hosting.propose_checked_stop(stop, actor, move |it| it.host == Some(by) && it.epoch == epoch);
    }

    fn refuses_stale_stops(&self) -> bool {
        let level = self.0.upgrade().and_then(|hosting| hosting.own.state(|s| s.extension.level));
        level.is_none_or(|level| level >= Level::PRECONDITIONS)
    }

    fn cancel_creation(&self, actor: &ActorId, epoch: Epoch) {
        if let Some(hosting) = self.0.upgrade() {
            // A life is numbered by its first epoch.
            hosting.cancel_creation(actor, epoch.0);
        }
    }
}

impl Hosting {
    /// Asks the log for a new activation of an actor whose handler panicked, or for none any more.
    fn restart(self: &Arc<Self>, actor: &ActorId, epoch: Epoch, gives_up: bool) {
        let Some(by) = self.own.incarnation() else { return };
        let (hosting, command) =
            (self.clone(), Command::Restart { by, actor: actor.clone(), epoch, gives_up });
        self.own.spawn(async move { hosting.rpc.propose_until_moot(command).await });
    }
}
