//! A disk that is an older copy of itself: restored from a backup, or a clone.
//!
//! Under its name a newer process has voted, and has acknowledged entries, of which this disk knows nothing. If it
//! voted again, what is acknowledged could be lost, and two could lead in one term. So every message to a disk's
//! consensus, and every answer to who asks to join, says which process ran there last by the sender's log. Among any
//! majority that elects a leader with such a vote there is one whose log has the newer process's admission, and
//! then the leader's log has it; but for a copy that is the only disk which that majority and the one that
//! committed the admission share: nobody can tell that one, nor what it has forgotten.
//!
//! Nor can anybody tell a copy from the disk as long as no process that was started on the disk after the copy was made
//! has been let in. An operator never restores a data directory while its node may have run on since.

use std::io;

use crate::canary::{Mistake, made};
use crate::disk_identity::DiskRecord;
use crate::id::RaftId;
use crate::peer::shared::Shared;
use crate::protocol::event::Event;
use crate::protocol::state::LastRun;
use crate::raft::Consensus;
use crate::util::lock::lock;
use crate::wire::{DiskClaim, ToDisk};

/// What this process's disk knows of who ran on it, and whether somebody knew more.
#[derive(Debug, Default)]
pub(crate) struct OwnDisk {
    claim: Option<DiskClaim>,
    is_old: bool,
}

impl OwnDisk {
    /// What the disk says about itself, even if its votes do not count.
    pub(crate) fn claim(&self) -> Option<&DiskClaim> {
        self.claim.as_ref()
    }

    /// Its number; none if there is no disk, or if its votes do not count.
    pub(crate) fn id(&self) -> Option<RaftId> {
        self.claim.as_ref().filter(|_| !self.is_old).map(|claim| claim.raft_id)
    }
}

impl Shared {
    /// Says what this process's disk is from now on.
    pub(crate) fn note_own_disk(&self, disk: &DiskRecord) {
        *lock(&self.own_disk) = OwnDisk { claim: Some(disk.claim()), is_old: disk.is_old };
    }

    /// The newest process that is known here to have been admitted on a disk.
    pub(crate) fn last_run_on(&self, disk: &DiskClaim) -> Option<LastRun> {
        let ours = lock(&self.own_disk).claim.as_ref().map(|own| own.cluster_id);
        let same_cluster = ours == Some(disk.cluster_id);
        self.own.consensus().filter(|_| same_cluster).and_then(|c| c.last_run(disk.raft_id))
    }

    /// The consensus that a message is for, unless this is not that disk any more.
    pub(crate) fn consensus_on(&self, to: &ToDisk) -> Result<Consensus, &'static str> {
        let consensus =
            self.own.consensus().filter(|c| c.id() == to.id).ok_or("that disk is not on this peer")?;
        if self.is_outdated(to.last_run.as_ref()) {
            return Err("this is an outdated copy of that disk");
        }
        Ok(consensus)
    }

    /// Whether this process's disk is an older copy, by what another peer knows of it, now or before.
    pub(crate) fn is_outdated(&self, run: Option<&LastRun>) -> bool {
        if made(Mistake::OldCopyVotes) {
            return false;
        }
        let mut own = lock(&self.own_disk);
        let news = run.filter(|run| own.claim.as_ref().is_some_and(|claim| !claim.knows(run)));
        if let Some(run) = news
            && !own.is_old
            && self.own.admission().is_none()
        {
            own.is_old = true;
            let is_own_work = |claim: &DiskClaim| claim.incarnation.0 == 0 && claim.asked == [self.nonce];
            if own.claim.as_ref().is_some_and(is_own_work) {
                // This process found the directory empty, so the newer run belongs to another cluster.
                crate::error!(
                    node = %self.own.node,
                    advice = "stop this peer, empty its data directory, and restart it with a running member \
                     among its contacts",
                    "this peer bootstrapped a second cluster while the first one is running; it does not vote"
                );
            } else {
                crate::error!(
                    node = %self.own.node, newest = run.incarnation.0,
                    advice = "start a majority of the other peers, and this one joins with an empty log; \
                     never restore or clone a data directory",
                    "this data directory is an outdated copy; this peer does not vote"
                );
                self.own.emit(Event::OldDisk { newest: run.incarnation });
            }
        }
        news.is_some() || own.is_old
    }

    /// Stops consensus on an older copy, for good.
    pub(crate) async fn lay_down_old_copy(&self, disk: &mut Option<DiskRecord>) -> io::Result<()> {
        let Some(disk) = disk.as_mut().filter(|disk| !disk.is_old && lock(&self.own_disk).is_old) else {
            return Ok(());
        };
        self.stop_consensus().await;
        disk.is_old = true;
        disk.write(self.store.as_ref()).await
    }
}
