//! Reports a process that waits for its savepoint location as a blocker, and warns while savepoints fail.

use std::sync::Arc;
use std::time::Duration;

use crate::peer::own_process::waits::WaitCause;
use crate::peer::savepoints::PeerSavepoints;
use crate::peer::shared::Shared;
use crate::report::BlockerKind;
use crate::util::lock::lock;

/// How long savepoints must have failed before the first warning, and the interval of further ones.
const WARNING_DELAY: Duration = Duration::from_secs(60);
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// `problem` names the location and its error. `consequence` is a sentence.
pub(super) fn store_wait(problem: &str, consequence: &str) -> WaitCause {
    let advice = format!(
        "{consequence} A renewed credentials file is read automatically. To replace credentials in environment \
         variables, stop all processes and start them with the same data directories. Under `standin run`, press \
         Ctrl-C, and run it again with the new values and `--resume`."
    );
    WaitCause::new(BlockerKind::SavepointStore, format!("the {problem}"), advice)
}

impl Shared {
    pub(super) async fn watch_store(self: Arc<Self>, savepoints: Arc<PeerSavepoints>) {
        let (wait, mut warn_at) = (self.own.waits.track(), None);
        while self.own.pause(self.own.timing.lease).await && !self.own.phase.borrow().is_over() {
            wait.set(if self.own.consensus().is_some() {
                self.pausing_problem()
                    .map(|why| store_wait(&why, "Its actors are paused until this is fixed."))
            } else {
                savepoints
                    .entry_problem()
                    .map(|why| store_wait(&why, "No cluster can start until this is fixed."))
            });
            let now = self.own.now();
            match self.own.state(|s| s.savepoint_problem(&savepoints.settings)).flatten() {
                None => warn_at = None,
                Some(why) if now >= *warn_at.get_or_insert(now + WARNING_DELAY) => {
                    warn_at = Some(now + WARNING_INTERVAL);
                    crate::warn!(
                        node = %self.own.node, why,
                        advice = "fix the cause; until then, only the machines' disks have the new work",
                        "the cluster is taking no savepoints"
                    );
                }
                Some(_) => {}
            }
        }
    }
}

impl PeerSavepoints {
    /// Why a process without a disk can neither bootstrap nor restore a cluster.
    pub(super) fn entry_problem(&self) -> Option<String> {
        let of_claim = lock(&self.claim).problem.clone();
        lock(&self.contact).problem.clone().or(of_claim)
    }
}
