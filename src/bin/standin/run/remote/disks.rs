//! Tracks the disks on which a job may have written output files, so that the loss of one is noticed.
//!
//! Every host stores the whole list, because a disk can be lost while no launcher is attached.

use futures_util::future::join_all;

use super::launcher::HostLauncher;
use crate::run::ssh::{HostScript, SshError};

/// This is more than the number of hosts, so a full list already shows a loss.
const MAX_DISKS: usize = 512;

impl HostLauncher {
    /// Merges the host's list and the launcher's. Returns whether the launcher's has grown.
    async fn exchange_disks(&self, slot: usize) -> Result<bool, SshError> {
        if self.source.as_ref().and_then(|source| source.program.output()).is_none() {
            return Ok(false);
        }
        let known = Vec::from_iter(self.disks.borrow().iter().cloned()).join(" ");
        let replies = self
            .call(slot, HostScript::of(["exchange_disks", &known]).under(self.followed.any_phase()))
            .await?;
        let is_id = |word: &&str| word.len() == 8 && word.bytes().all(|digit| digit.is_ascii_hexdigit());
        let mut disks = self.disks.borrow_mut();
        let mut has_grown = false;
        for id in replies.iter().flat_map(|reply| reply.split(' ')).filter(is_id) {
            has_grown |= disks.len() < MAX_DISKS && disks.insert(id.into());
        }
        Ok(has_grown)
    }

    /// A host that misses this exchange gets the list when its process is next started.
    pub(super) async fn share_disks(&self) {
        join_all(self.reachable().into_iter().map(|slot| self.exchange_disks(slot))).await;
    }

    /// Makes the host's disk known before its process can write to it.
    pub(super) async fn register_disk(&self, slot: usize) -> Result<(), SshError> {
        if self.exchange_disks(slot).await? {
            self.share_disks().await;
        }
        Ok(())
    }
}
