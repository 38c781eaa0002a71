//! Reports checkpoints that keep failing as a blocker. A lack of disk space has its own kind.

use std::sync::Arc;
use std::time::Duration;

use crate::id::{NodeId, is_value};
use crate::peer::own_process::waits::WaitCause;
use crate::peer::shared::Shared;
use crate::report::BlockerKind;
use crate::util::lock::lock;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A creation that times out is cancelled and tried again. The wait must continue across that gap.
const RETRY_GAP: Duration = Duration::from_secs(3);

impl Shared {
    pub(super) fn has_space_elsewhere(&self) -> bool {
        let full = lock(&self.disks.full).clone();
        let has_space = |node: &NodeId| *node != self.own.node && !full.contains(node);
        self.own.state(|s| s.living().any(|(node, _)| has_space(node))) == Some(true)
    }

    pub(super) async fn watch_failing_saves(self: Arc<Self>) {
        let (wait, mut last_seen) = (self.own.waits.track(), self.own.now());
        let mut without_lease = last_seen;
        while self.own.pause(CHECK_INTERVAL).await {
            if !self.gate.is_open() {
                without_lease = self.own.now();
            }
            if let Some((actor, full_disks)) = self.checkpoints.waiting_for_space() {
                last_seen = self.own.now();
                // The key of a value means nothing to a user.
                let unsaved = if is_value(&actor) { "the job's data".into() } else { actor.to_string() };
                wait.set(cause(unsaved, &full_disks));
            } else if self.own.now().since(last_seen) >= RETRY_GAP {
                // Without a lease, nothing is saved, and another blocker says why.
                match self.hosting.failing_save().filter(|_| self.gate.is_open()) {
                    Some((cause, since)) => wait.set_since(cause, since.max(without_lease)),
                    None => wait.set(None),
                }
            }
        }
    }
}

pub(super) fn cause(unsaved: impl std::fmt::Display, full_disks: &[NodeId]) -> WaitCause {
    let nodes = Vec::from_iter(full_disks.iter().map(NodeId::as_str)).join(", ");
    WaitCause::new(
        BlockerKind::Disk,
        format!("disk space on {nodes} to save {unsaved}"),
        // Heartbeats carry this text, so it is short.
        "Enlarge these disks, delete other files, or add machines. To delete replaced results, resume with \
         STANDIN_DROP_SUPERSEDED=true. Delete nothing in a data directory.",
    )
}
