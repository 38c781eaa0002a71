//! What the generations of a location mean for a process that is joining.

use std::sync::Arc;
use tokio::time::timeout;

use crate::canary::{Mistake, made};
use crate::disk_identity::DiskRecord;
use crate::error::Failure;
use crate::id::{ClusterId, RaftId};
use crate::peer::membership::joining::NameSource;
use crate::peer::savepoints::claim::LoadedSavepoint;
use crate::peer::savepoints::{PeerSavepoints, age_by_date};
use crate::peer::shared::Shared;
use crate::protocol::restoration::Restoration;
use crate::protocol::savepoint::TakenSavepoint;
use crate::raft::write_first_snapshot;
use crate::task::run_blocking;
use crate::util::lock::lock;

/// For how many lease durations a starting process waits for a store that neither answers nor fails. An outage must not
/// keep it out, but it should notice a wrong setting, or a restore, before it is a member.
const FIRST_READING_LEASES: u32 = 20;

/// What a joining process does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryStep {
    AskToJoin,
    /// There is no cluster to join yet.
    Wait,
    /// Its disk has just become the first one of a new generation.
    Founded,
}

impl Shared {
    /// Starts to follow the location, and waits for its first answer.
    pub(crate) async fn consult_location(self: &Arc<Self>) {
        let Some(savepoints) = &self.savepoints else { return };
        self.start_savepoints(savepoints);
        if !matches!(self.joining.options.name, NameSource::Leader { .. }) {
            let (mut tried, mut phases) = (savepoints.was_tried.subscribe(), self.own.phase.subscribe());
            let first = async {
                tokio::select! {
                    biased;
                    _ = tried.wait_for(|was_tried| *was_tried) => {}
                    _ = phases.wait_for(|phase| phase.is_over()) => {}
                }
            };
            drop(timeout(self.own.timing.lease * FIRST_READING_LEASES, first).await);
        }
    }

    /// Prepares the next round of joining. `greets_as` is the cluster that this process names when it connects.
    pub(crate) async fn entry_step(
        &self,
        disk: &mut Option<DiskRecord>,
        greets_as: &mut Option<ClusterId>,
    ) -> Result<EntryStep, Failure> {
        let Some(savepoints) = &self.savepoints else { return Ok(EntryStep::AskToJoin) };
        if let Some(old) = disk.take_if(|_| self.is_superseded()) {
            *lock(&self.joining.superseded_disk) = Some(old.claim());
            // The disk is overwritten only once there is a new cluster. Until then, it is of use to a rescue.
            crate::info!(node = %self.own.node,
                "the data directory belongs to an earlier generation, and is treated as empty");
            self.stop_consensus().await;
            (*lock(&self.own_disk), *greets_as) = Default::default();
        }
        let (count, newest) = savepoints.generations.known(|all| (all.count(), all.newest_cluster()));
        if disk.is_some() || count == 0 {
            return Ok(EntryStep::AskToJoin);
        }
        let (own, loaded) = {
            let mut claim = lock(&savepoints.claim);
            (claim.cluster, claim.loaded.take())
        };
        if let Some(loaded) = loaded.filter(|loaded| Some(loaded.cluster_id) == newest) {
            *disk = Some(self.found_generation(savepoints, *loaded).await?);
            return Ok(EntryStep::Founded);
        }
        if newest.is_none() || newest == own {
            self.set_obstacle(None);
            return Ok(EntryStep::Wait);
        }
        if std::mem::replace(greets_as, newest) != newest
            && let Some(transport) = self.rpc.transport()
        {
            // Every other cluster refuses it now: a survivor of the old one, or the original of a copy.
            transport.set_hello(None, None, newest);
        }
        Ok(EntryStep::AskToJoin)
    }

    /// The cluster of the newest generation that this process has seen in the location.
    pub(crate) fn newest_generation(&self) -> Option<ClusterId> {
        self.savepoints.as_ref()?.generations.known(|all| all.newest_cluster())
    }

    /// Makes this disk the first one of a new generation.
    async fn found_generation(
        &self,
        savepoints: &PeerSavepoints,
        loaded: LoadedSavepoint,
    ) -> Result<DiskRecord, Failure> {
        let LoadedSavepoint { cluster_id, base, head, mut state, reader } = loaded;
        let node = state.founder_name().filter(|_| self.joining.is_provisional());
        let node = node.unwrap_or_else(|| self.own.node.clone());
        let name = head.name().to_string();
        let restoration = Restoration {
            cluster_id,
            settings: self.settings.clone(),
            base,
            founder: node.clone(),
            origin: TakenSavepoint {
                name: name.clone(),
                index: head.index,
                settings: savepoints.settings.clone(),
                taken_at_ms: head.taken_at_ms,
                bytes: head.bytes(),
                is_complete: head.lost_actors == 0,
            },
            is_fenced: savepoints.recover_after.is_some(),
        };
        let restore = move || (state.restore(restoration, |digest| reader.has(digest)), state);
        let (incarnation, state) = run_blocking(restore).await?;
        // Until the snapshot is durable, the disk must not vote after a crash.
        let mut disk = DiskRecord {
            cluster_id,
            node,
            raft_id: RaftId(base),
            incarnation,
            asked: vec![self.nonce],
            is_old: true,
        };
        disk.renew(self.store.as_ref()).await?;
        write_first_snapshot(self.store.clone(), &state, base, &[disk.raft_id].into()).await?;
        disk.is_old = false;
        disk.write(self.store.as_ref()).await?;
        self.note_own_disk(&disk);
        crate::warn!(
            node = %disk.node, savepoint = name, age = ?age_by_date(head.taken_at_ms),
            advice = "check for external side effects, which may be repeated when the work is redone",
            "restored the cluster from a savepoint; all later work is rolled back"
        );
        Ok(disk)
    }

    /// Whether a new, empty cluster may be bootstrapped. That needs the store's word that it has no job to continue.
    pub(crate) async fn is_location_unused(&self) -> bool {
        let Some(savepoints) = &self.savepoints else { return true };
        if savepoints.generations.known(|all| all.count() > 0) {
            return false;
        }
        let read = savepoints.generations.refresh().await;
        let is_checked = *savepoints.was_tried.borrow() && lock(&savepoints.contact).problem.is_none();
        read.map_or(made(Mistake::BootstrapWithoutStore), |records| records.count() == 0 && is_checked)
    }

    /// Records that a leader has answered this process, so that its cluster needs no recovery.
    pub(crate) fn note_leader_answered(&self) {
        if let Some(savepoints) = &self.savepoints {
            lock(&savepoints.claim).has_leader_answered = true;
        }
    }

    /// Adds to the obstacle of a process without a disk what it is waiting for in the location.
    pub(crate) fn explain_recovery(&self) {
        let Some(savepoints) = self.savepoints.as_ref().filter(|_| self.own.consensus().is_none()) else {
            return;
        };
        let own = lock(&savepoints.claim).cluster;
        let problem = savepoints.entry_problem();
        let (count, newest) = savepoints.generations.known(|all| (all.count(), all.newest_cluster()));
        let why = match (problem, savepoints.recover_after) {
            (Some(problem), _) => format!("it cannot use the {problem}"),
            _ if count == 0 => return,
            _ if newest.is_none() || newest == own => {
                "it is restoring a savepoint, and is waiting until the old cluster is guaranteed to have stopped"
                    .to_owned()
            }
            (_, Some(after)) => format!(
                "{} belongs to an existing cluster; if that cluster shows no activity for {after:?}, it will be \
                 restored from a savepoint",
                savepoints.archive
            ),
            (_, None) => format!(
                "{} belongs to an existing cluster; if that cluster is lost, run `standin savepoint restore`. A new \
                 job needs a new location",
                savepoints.archive
            ),
        };
        let failed = lock(&savepoints.claim).failed_recoveries;
        let why = match failed {
            Some(count) => format!("{why}; the last {count} recoveries have left no new savepoint"),
            None => why,
        };
        let before = lock(&self.obstacle).clone().filter(|_| count == 0);
        self.set_obstacle(Some(before.map_or(why.clone(), |before| format!("{why}; {before}"))));
    }
}
