//! Follows the generations of the location. `protocol/fence` has the rules.
//!
//! A peer that cannot read the store keeps sending heartbeats to the leader, so that no new machine takes its name. It
//! gives up its ordinary lease only if the leader can reach the store. A leader that cannot reach the store, or whose
//! writes keep failing, transfers its leadership.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::archive::{GenerationRecords, SignOfLife, damaged, is_permanent, within};
use crate::canary::{Mistake, made};
use crate::clock::{Mono, millis};
use crate::id::ClusterId;
use crate::peer::membership::joining::NameSource;
use crate::peer::savepoints::{EMPTIED, PeerSavepoints};
use crate::peer::shared::Shared;
use crate::protocol::fence::{Claimant, Fence, FenceReading, fence_lease};
use crate::protocol::savepoint::describe_recovery;
use crate::protocol::state::State;
use crate::util::lock::lock;

/// A reading of the store may take this many poll intervals. A slower one would leave no time for another.
pub(super) const READING_POLLS: u32 = 5;
/// A store counts as reachable for this many poll intervals after a reading.
const FRESH_POLLS: u32 = 3;

/// What this process has last heard from the store.
#[derive(Default)]
pub(super) struct StoreContact {
    /// The fence of the newest generation's cluster. Without a cluster, no generation has a record.
    fence: Option<(Option<ClusterId>, Fence)>,
    /// When the last successful reading began.
    read_at: Option<Mono>,
    /// Why the last reading failed.
    pub(super) problem: Option<String>,
    /// On the leader, why the last deletion of old savepoints failed, and the last sign of life.
    pub(super) prune_problem: Option<String>,
    pub(super) sign_problem: Option<String>,
    /// Since when the leader has said in every heartbeat that it reaches the store.
    leader_reaches_since: Option<Mono>,
}

impl StoreContact {
    fn note(&mut self, recover_after: Duration, (sent, now): (Mono, Mono), read: Option<&GenerationRecords>) {
        let cluster = read.and_then(GenerationRecords::newest_cluster);
        let reading = match read {
            None => FenceReading::Failed,
            Some(records) if records.count() == 0 => FenceReading::Unrecorded,
            Some(_) if cluster.is_some() => FenceReading::Newest,
            Some(_) => FenceReading::Superseded,
        };
        if read.is_some() && self.fence.is_none_or(|(of, _)| cluster.is_some() && of != cluster) {
            self.fence = Some((cluster, Fence::new(recover_after)));
        }
        if let Some((_, fence)) = &mut self.fence {
            fence.step(sent, now, reading);
        }
    }
}

impl Shared {
    /// The cluster that this process's disk belongs to.
    pub(super) fn own_cluster(&self) -> Option<ClusterId> {
        lock(&self.own_disk).claim().map(|claim| claim.cluster_id)
    }

    /// Whether a later generation than this process's is known to exist. Any other cluster's generation supersedes a
    /// charter on which this disk was never admitted.
    pub(crate) fn is_superseded(&self) -> bool {
        let (Some(savepoints), Some(own)) = (&self.savepoints, self.own_cluster()) else { return false };
        let (number, count) = savepoints.generations.known(|all| (all.number_of(own), all.count()));
        number.map_or_else(|| count > 0 && self.has_unclaimed_seat(), |number| number < count)
    }

    /// Until when the fence lets this peer run actors. It is `None` without automatic recovery.
    pub(crate) fn fence_end(&self) -> Option<Mono> {
        let savepoints = self.savepoints.as_ref().filter(|savepoints| savepoints.recover_after.is_some())?;
        let look = |s: &State| Some((s.cluster.as_ref()?.0, s.has_savepoint(&savepoints.settings)));
        let (own, fence) = (self.own.state(look).flatten(), lock(&savepoints.contact).fence);
        Some(match own.zip(fence) {
            Some(((own, has_savepoint), (of, fence))) if of.is_none_or(|of| of == own) => {
                fence.until(has_savepoint)
            }
            _ => Mono(0),
        })
    }

    /// Says that the fence keeps this member's actors from running, as a phrase that follows its name.
    pub(crate) fn fence_problem(&self) -> Option<String> {
        self.pausing_problem().map(|why| format!("runs no actors until it can read the {why}"))
    }

    /// The problem of the location, if it has lasted for so long that the fence pauses this member's actors.
    pub(super) fn pausing_problem(&self) -> Option<String> {
        let savepoints = self.savepoints.as_ref().filter(|_| self.own.admission().is_some())?;
        self.fence_end().filter(|end| *end <= self.own.now())?;
        let contact = lock(&savepoints.contact);
        let is_empty = contact.fence.is_some_and(|(of, _)| of.is_none()) && self.relies_on_record(savepoints);
        contact.problem.clone().or_else(|| is_empty.then(|| savepoints.describe(EMPTIED)))
    }

    /// Whether this peer has recently read the store, and has automatic recovery.
    pub(crate) fn reaches_store(&self) -> bool {
        let Some(savepoints) = &self.savepoints else { return false };
        let read_at = lock(&savepoints.contact).read_at;
        read_at.is_some_and(|at| self.own.now().since(at) < savepoints.poll_interval() * FRESH_POLLS)
            && self.fence_end().is_some_and(|end| end > self.own.now())
    }

    /// Records what the leader has said about the store in its answer to a heartbeat.
    pub(crate) fn note_leader_reaches_store(&self, reaches: bool) {
        if let Some(savepoints) = &self.savepoints {
            let since = &mut lock(&savepoints.contact).leader_reaches_since;
            *since = reaches.then(|| since.unwrap_or_else(|| self.own.now()));
        }
    }

    /// Whether this peer should give up its lease, because it cannot reach a store that the leader reaches. If the
    /// store is down for all, they stay members: otherwise new machines would take their names and discard their disks.
    pub(crate) fn is_cut_off_from_store(&self) -> bool {
        let Some(savepoints) = &self.savepoints else { return false };
        let (now, since) = (self.own.now(), lock(&savepoints.contact).leader_reaches_since);
        let wait = savepoints.recover_after.map(|after| fence_lease(after) / 2);
        since.zip(wait).is_some_and(|(since, wait)| now.since(since) >= wait)
            && self.fence_problem().is_some()
    }

    /// Reads the generations regularly, for as long as this peer runs.
    pub(super) async fn follow_generations(self: Arc<Self>, savepoints: Arc<PeerSavepoints>) {
        let mut claimant = Claimant::new(savepoints.recover_after);
        // An unnamed process has made the checks before it got its name.
        let mut is_checked = matches!(self.joining.options.name, NameSource::Leader { .. });
        while !self.own.phase.borrow().is_over() {
            let (sent, had_savepoint) = (self.own.now(), self.relies_on_record(&savepoints));
            let read = match is_checked {
                true => {
                    within(savepoints.poll_interval() * READING_POLLS, savepoints.generations.refresh()).await
                }
                false => first_reading(&savepoints, self.own_cluster().is_none()).await,
            };
            if let Err(e) = &read
                && is_permanent(e)
                && !is_checked
                && self.own.admission().is_none()
            {
                return self.fail(savepoints.describe(e));
            }
            is_checked |= read.is_ok();
            self.note_reading(&savepoints, sent, &read);
            if let Ok(records) = &read {
                self.check_generation(&savepoints, records);
            }
            let claim_due = self.pursue_claim(&savepoints, &mut claimant, read.ok()).await;
            savepoints.was_tried.send_replace(true);
            let next = sent + savepoints.poll_interval();
            let due = claim_due.map_or(next, |due| due.min(next));
            self.until_next_reading(&savepoints, due, had_savepoint).await;
        }
    }

    /// Whether the fence counts only readings that show this cluster's record.
    fn relies_on_record(&self, savepoints: &PeerSavepoints) -> bool {
        self.own.state(|s| s.has_savepoint(&savepoints.settings)) == Some(true)
    }

    /// Waits until `due`, or until the cluster has its first savepoint. That voids the earlier readings, so actors
    /// would pause unless a new one follows within a lease.
    async fn until_next_reading(&self, savepoints: &PeerSavepoints, due: Mono, had_savepoint: bool) {
        let is_watching = savepoints.recover_after.is_some() && !had_savepoint;
        let step = if is_watching { self.own.timing.heartbeat / 2 } else { Duration::MAX };
        while self.own.pause(due.since(self.own.now()).min(step)).await
            && is_watching
            && self.own.now() < due
            && !self.relies_on_record(savepoints)
        {}
    }

    fn note_reading(&self, savepoints: &PeerSavepoints, sent: Mono, read: &io::Result<GenerationRecords>) {
        let mut contact = lock(&savepoints.contact);
        if let Some(recover_after) = savepoints.recover_after {
            contact.note(recover_after, (sent, self.own.now()), read.as_ref().ok());
        }
        let problem = read.as_ref().err().map(|e| savepoints.describe(e));
        match (&problem, &contact.problem) {
            (Some(why), None) => {
                crate::warn!(
                    node = %self.own.node, why,
                    advice = "fix the store or the credentials; with automatic recovery, this peer's actors \
                     pause within a minute",
                    "cannot read the savepoint location"
                );
            }
            (None, Some(_)) => {
                crate::info!(node = %self.own.node, "the savepoint location is reachable again")
            }
            _ => {}
        }
        contact.problem = problem;
        if read.is_ok() {
            contact.read_at = Some(sent);
        }
    }

    /// Ends this peer if it does not belong to the newest generation, or disagrees with it.
    fn check_generation(&self, savepoints: &PeerSavepoints, records: &GenerationRecords) {
        let Some(newest) = records.newest() else { return };
        match self.own_cluster().map(|own| records.number_of(own)) {
            Some(None) if !self.has_unclaimed_seat() => self.fail(savepoints.describe(
                "it belongs to another cluster, not to the one in this peer's data directory: give each cluster its \
                 own location, or start with an empty data directory",
            )),
            Some(Some(own)) if own < records.count() && self.own.admission().is_some() => {
                self.supersede(savepoints, own);
            }
            _ if newest.cluster_id().is_some()
                && newest.recover_after().map(millis) != savepoints.recover_after.map(millis) =>
            {
                let mode = newest.recover_after().map_or("never".to_owned(), |after| format!("{after:?}"));
let own = describe_recovery(&savepoints.settings);
                self.fail(savepoints.describe(format!(
                    "its cluster has `recover-after` = {mode}, and this peer has {own}: use the same \
                     value, or change it with `standin savepoint restore`"
                )));
            }
            _ => {}
        }
    }

    fn supersede(&self, savepoints: &PeerSavepoints, generation: u64) {
        if made(Mistake::SurvivorContinues) {
            return;
        }
        self.revoke_lease();
        crate::warn!(node = %self.own.node, generation,
            "the cluster is being restored from a savepoint; this process must start again");
        if let Some(restart) = savepoints.on_superseded.as_ref().filter(|_| !*self.is_leaving.borrow()) {
            restart();
        }
        self.fail("the cluster is being restored from a savepoint: start this process again to join the new cluster");
    }

    /// Tells waiting machines that the newest generation has a leader, a founder or a majority that can elect a
    /// leader, and where to ask.
    pub(super) async fn give_signs_of_life(self: Arc<Self>, savepoints: Arc<PeerSavepoints>) {
        for count in 0u64.. {
            let began = self.own.now();
            let newest = savepoints
                .generations
                .known(|all| Some((all.count(), all.newest_cluster()?, all.newest()?.base)));
            if let Some((number, cluster, base)) = newest
                && self.speaks_for(&savepoints, cluster, base).await
            {
                let value = (self.nonce as u64).wrapping_add(count);
                let sign = SignOfLife { addr: self.own_addr(), value, owner: self.location_owner() };
                let write = savepoints.generations.write_sign_of_life(number, &sign);
                let written = within(savepoints.poll_interval() * READING_POLLS, write).await;
                lock(&savepoints.contact).sign_problem = written
                    .err()
                    .map(|e| savepoints.describe(format!("cannot write the leader's liveness record: {e}")));
            }
            // A write that is too frequent fails, and so does the next one.
            let interval = savepoints.poll_interval().max(savepoints.archive.rewrite_interval());
            self.own.pause((began + interval).since(self.own.now())).await;
            if self.own.phase.borrow().is_over() || self.own.is_stopped() {
                return;
            }
        }
    }

    async fn speaks_for(&self, savepoints: &PeerSavepoints, cluster: ClusterId, base: u64) -> bool {
        let disk = lock(&self.own_disk).claim().filter(|disk| disk.cluster_id == cluster).cloned();
        let Some(disk) = disk else { return lock(&savepoints.claim).cluster == Some(cluster) };
        // A founder that died before its first snapshot was durable never votes, so its generation never starts.
        let votes = lock(&self.own_disk).id().is_some();
        let is_founding = votes && disk.raft_id.0 == base && disk.incarnation.0 <= base;
        let Some(consensus) = self.own.consensus().filter(|_| !is_founding) else { return is_founding };
        let is_followed = consensus.leads() && self.leader.leadership.is_followed_now();
        let Some(recover_after) = savepoints.recover_after.filter(|_| !made(Mistake::SlowClusterClaimed))
        else {
            return is_followed;
        };
        match consensus.leads() {
            // Voters whose disks hang still follow, but send no heartbeats.
            true if is_followed && self.leader.hears_quorum(&consensus.view()) => true,
            // Its lease shows that there is a leader to speak.
            false if self.gate.is_open() => false,
            _ => self.does_majority_answer(&consensus, recover_after / 8).await,
        }
    }
}

/// Reads the generations, and checks that the store is fit for savepoints.
async fn first_reading(savepoints: &PeerSavepoints, is_empty: bool) -> io::Result<GenerationRecords> {
    let was_used = is_empty && savepoints.generations.has_had_a_cluster().await?;
    let (probe, records) = tokio::join!(savepoints.archive.probe(), savepoints.generations.read_all());
    // Some stores report a write to a missing bucket as denied, so the reading explains more.
    let records = records?;
    if was_used && records.count() == 0 {
        return Err(damaged(
            "a cluster has used it, but `generations` has been deleted: continue with `standin savepoint restore`, \
             or use an empty location",
        ));
    }
    // A store that is full, or that no longer accepts writes, must not keep the members of a cluster from restarting.
    let is_fatal =
        |e: &io::Error| e.kind() == io::ErrorKind::Unsupported || (is_permanent(e) && records.count() == 0);
    probe.err().filter(is_fatal).map_or(Ok(records), Err)
}
