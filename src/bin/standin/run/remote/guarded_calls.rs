//! Calls that a host declines if a later command has resumed the job.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{HostLauncher, RECONNECT_DELAY, is_declined};
use crate::run::ssh::SshError;

/// A call to a host that has just been reachable is retried for this long after its first failure.
const RETRY_TIME: Duration = Duration::from_secs(7);

impl HostLauncher {
    pub(super) async fn call_unless_resumed(
        &self,
        slot: usize,
        words: &[&str],
    ) -> Result<Vec<String>, SshError> {
        let known = self.resumes.current.to_string();
        self.call_simultaneously(slot, &[&["unless_resumed", &known], words].concat()).await
    }

    /// Bridges a short outage. If a finished job is neither deleted nor marked, the next run delivers its result again.
    async fn call_with_retries(&self, slot: usize, words: &[&str]) -> Result<Vec<String>, SshError> {
        let (mut end, mut delay) = (None, RECONNECT_DELAY.0);
        loop {
            match self.call_unless_resumed(slot, words).await {
                Err(SshError::Unreachable(why))
                    if Instant::now() < *end.get_or_insert(Instant::now() + RETRY_TIME) =>
                {
                    self.fleet
                        .console
                        .notify(&format!("[{}] {why}; trying again", self.fleet.hosts[slot].label()));
                }
                result => return result,
            }
            sleep(delay).await;
            delay *= 2;
        }
    }

    /// Asks all hosts first. One that has missed a later resume would accept, and the next command would then complete
    /// the deletion on the others.
    pub(super) async fn discard_unless_resumed(&self, delete_command: Option<&str>) -> bool {
        self.on_reachable_hosts(&["check_resumes"]).await
            && self.record_end(&["discard"], delete_command).await
    }

    /// Like [`Self::on_reachable_hosts`], for a call that keeps the next run from delivering the same result.
    /// `delete_command` is set if the job has finished and all its output is delivered.
    pub(super) async fn record_end(&self, words: &[&str], delete_command: Option<&str>) -> bool {
        let results = self.call_reachable_hosts(words).await;
        let is_confirmed = self
            .slots
            .borrow()
            .iter()
            .zip(&results)
            .any(|(slot, result)| slot.is_reachable && result.is_ok());
        if let Some(command) = delete_command.filter(|_| !is_confirmed) {
            self.fleet.console.notify(&format!(
                "no host has confirmed the end of this run, so the next one may deliver the same result. To prevent \
                 that, run:\n  {command}"
            ));
        }
        !is_declined(&results)
    }

    /// Returns false if a host has declined, because a later command has resumed the job and now owns it.
    pub(super) async fn on_reachable_hosts(&self, words: &[&str]) -> bool {
        !is_declined(&self.call_reachable_hosts(words).await)
    }

    /// Returns the replies of each host, and notifies the user of any errors.
    pub(super) async fn call_reachable_hosts(&self, words: &[&str]) -> Vec<Result<Vec<String>, SshError>> {
        let call = async |slot: usize| {
            let is_reachable = self.slots.borrow()[slot].is_reachable;
            if is_reachable { self.call_with_retries(slot, words).await } else { Ok(vec![]) }
        };
        let results = join_all((0..self.fleet.hosts.len()).map(call)).await;
        if let Err(text) = self.fleet.expect_all("cannot update the job on these hosts", &results) {
            self.fleet.console.notify(&text);
        }
        results
    }
}
