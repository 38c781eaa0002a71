//! The actors whose checkpoints keep failing, for whatever reason. They still answer plain calls, so nothing else shows
//! that their changes are at risk.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::clock::Mono;
use crate::id::{ActorId, Epoch};
use crate::peer::hosting::Hosting;
use crate::peer::own_process::waits::WaitCause;
use crate::report::BlockerKind;
use crate::util::lock::lock;

struct SaveFailure {
    epoch: Epoch,
    since: Mono,
    why: String,
}

/// The activations whose last checkpoint has failed.
#[derive(Default)]
pub(super) struct FailingSaves(Mutex<BTreeMap<ActorId, SaveFailure>>);

impl FailingSaves {
    pub(super) fn note(&self, actor: &ActorId, epoch: Epoch, why: Option<&str>, now: Mono) {
        let mut failing = lock(&self.0);
        let since =
            failing.remove(actor).filter(|known| known.epoch == epoch).map_or(now, |known| known.since);
        if let Some(why) = why {
            failing.insert(actor.clone(), SaveFailure { epoch, since, why: why.to_owned() });
        }
    }
}

impl Hosting {
    /// The wait of the actor whose checkpoints have been failing for longest, and its start.
    pub(crate) fn failing_save(&self) -> Option<(WaitCause, Mono)> {
        let mut failing = lock(&self.failing_saves.0);
        failing.retain(|actor, failure| self.host.running(actor) == Some(failure.epoch));
        let (actor, failure) = failing.iter().min_by_key(|(_, failure)| failure.since)?;
        let cause = WaitCause::new(
            BlockerKind::Checkpoint,
            format!("a checkpoint of {actor}: {}", failure.why),
            "Do not stop this process: the changes since the last checkpoint would be lost. Saving resumes \
             automatically once the cause is removed.",
        );
        Some((cause, failure.since))
    }
}
