//! Reports a process that waits for its savepoint location as a blocker.

use std::sync::Arc;

use crate::lock::lock;
use crate::peer::own_process::waits::WaitCause;
use crate::peer::savepoints::PeerSavepoints;
use crate::peer::shared::Shared;
use crate::report::BlockerKind;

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
        let wait = self.own.waits.track();
        while self.own.pause(self.own.timing.lease).await && !self.own.phase.borrow().is_over() {
            wait.set(if self.own.consensus().is_some() {
                self.pausing_problem()
                    .map(|why| store_wait(&why, "Its actors are paused until this is fixed."))
            } else {
                savepoints
                    .entry_problem()
                    .map(|why| store_wait(&why, "No cluster can start until this is fixed."))
            });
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
