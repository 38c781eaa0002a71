//! How a process without a disk of the newest generation claims the next one, and prepares its first state.
//!
//! It claims if the heartbeat object has not changed for `recover-after`, or if the newest record is *closed*. A manual
//! restore writes a closed record, and so does the leader when an actor has been lost for `recover-after`.
//!
//! The leader rewrites the heartbeat object. Without a leader, each voter does so while a majority of the voters
//! answers it and has working disks. An unchanged heartbeat counts only if the waiting process was not frozen and can
//! write a probe object, because a store that rejects writes silences a healthy leader too.

use std::io;

use crate::archive::{
    Catalog, Generation, GenerationKind, GenerationRecords, IF_UNREADABLE, SavepointHead, SavepointReader,
    is_damage, is_permanent, within,
};
use crate::canary::{Mistake, made};
use crate::clock::{Mono, millis};
use crate::id::ClusterId;
use crate::peer::savepoints::fencing::READING_POLLS;
use crate::peer::savepoints::{CRASH_LOOP_RECOVERIES, PeerSavepoints};
use crate::peer::shared::Shared;
use crate::protocol::fence::{ClaimInput, ClaimStep, Claimant};
use crate::protocol::state::State;
use crate::util::lock::lock;

/// What the task that follows the generations and the loop that joins the cluster tell each other.
#[derive(Default)]
pub(super) struct ClaimProgress {
    /// The cluster id in this process's last claim, and the generation that it was for.
    pub(super) cluster: Option<ClusterId>,
    claimed: u64,
    /// The generation whose owner has been checked.
    checked: u64,
    pub(super) has_leader_answered: bool,
    /// In a crash loop, how many recoveries before the last claim have left no new savepoint.
    pub(super) failed_recoveries: Option<usize>,
    /// Why the last step failed.
    pub(super) problem: Option<String>,
    pub(super) loaded: Option<Box<LoadedSavepoint>>,
    /// Whether the savepoint for the last claim has been loaded.
    is_loaded: bool,
}

/// All that the founder of a generation needs.
pub(super) struct LoadedSavepoint {
    pub(super) cluster_id: ClusterId,
    pub(super) base: u64,
    pub(super) head: SavepointHead,
    pub(super) state: State,
    pub(super) reader: SavepointReader,
}

/// Whether a generation may have begun since `records` were read.
async fn may_be_outdated(savepoints: &PeerSavepoints, records: &GenerationRecords) -> bool {
    match within(savepoints.poll_interval() * READING_POLLS, savepoints.generations.refresh()).await {
        Ok(current) => current.count() > records.count(),
        Err(e) => !is_permanent(&e),
    }
}

impl Shared {
    /// Takes one step after a reading of the store. Returns when the next one is due, if that is urgent.
    pub(super) async fn pursue_claim(
        &self,
        savepoints: &PeerSavepoints,
        claimant: &mut Claimant,
        records: Option<GenerationRecords>,
    ) -> Option<Mono> {
        if self.own.admission().is_some() || self.own.phase.borrow().is_over() {
            return None;
        }
        let Some(records) = records else {
            claimant.step(self.own.now(), ClaimInput::Failed);
            return None;
        };
        // Its vote may bring the cluster back without a rollback.
        let votes = lock(&self.own_disk).id().is_some() && self.own_cluster() == records.newest_cluster();
        if records.count() == 0 || (votes && !made(Mistake::ClaimByCurrentDisk)) {
            return None;
        }
        let step = self.claim_step(savepoints, claimant, &records).await;
        if step.as_ref().is_err_and(is_permanent) && may_be_outdated(savepoints, &records).await {
            // The error may not apply to a later generation, which deletes the savepoints of earlier ones.
            claimant.step(self.own.now(), ClaimInput::Failed);
            return None;
        }
        lock(&savepoints.claim).problem = step.as_ref().err().map(|e| savepoints.describe(e));
        match step {
            Ok(due) => return due,
            Err(e) if is_permanent(&e) => self.fail(savepoints.describe(e)),
            Err(_) => drop(claimant.step(self.own.now(), ClaimInput::Failed)),
        }
        None
    }

    async fn claim_step(
        &self,
        savepoints: &PeerSavepoints,
        claimant: &mut Claimant,
        records: &GenerationRecords,
    ) -> io::Result<Option<Mono>> {
        self.check_owner(savepoints, records).await?;
        let (generation, own) = (records.count(), lock(&savepoints.claim).cluster);
        let input = match records.newest_cluster() {
            None => ClaimInput::Closed,
            newest if newest == own => {
                ClaimInput::Won { generation, longest_lease: records.longest_lease_before(generation) }
            }
            Some(_) => self.observe_leader(savepoints, claimant, generation).await?,
        };
        if std::mem::take(&mut lock(&savepoints.claim).has_leader_answered) {
            claimant.step(self.own.now(), ClaimInput::LeaderAnswered);
        }
        match claimant.step(self.own.now(), input) {
            ClaimStep::Wait => Ok(None),
            ClaimStep::HoldUntil(due) => Ok(Some(due)),
            ClaimStep::Claim => {
                let won = self.claim(savepoints, records).await;
                if won.is_err() {
                    // A store that rejects the claim may have rejected the leader's signs of life too.
                    *claimant = Claimant::new(savepoints.recover_after);
                }
                won.map(|won| won.then(|| self.own.now()))
            }
            ClaimStep::Found => self.load_savepoint(savepoints, records).await.map(|()| None),
        }
    }

    /// Reads a generation's sign of life. An unchanged one means nothing unless the leader could have rewritten it, so
    /// this fails if the store does not accept writes within the leader's time limit.
    async fn observe_leader(
        &self,
        savepoints: &PeerSavepoints,
        claimant: &Claimant,
        generation: u64,
    ) -> io::Result<ClaimInput> {
        let (began, limit) = (self.own.now(), savepoints.poll_interval() * READING_POLLS);
        let sign = within(limit, savepoints.generations.sign_of_life(generation)).await?;
        if let Some(sign) = &sign {
            *lock(&self.joining.last_decider) = Some(sign.addr);
        }
        let sign_of_life = sign.map_or(0, |sign| sign.value);
        if claimant.is_silence(generation, sign_of_life) {
            // The error is never permanent, because joining a living cluster needs no writes.
            let written = savepoints.archive.probe_write(self.nonce as u64, limit).await;
            written.map_err(|e| io::Error::other(format!("cannot write to it: {e}")))?;
            // Only a frozen process exceeds both time limits. It has not observed the leader in the meantime.
            if self.own.now().since(began) > limit * 2 {
                return Ok(ClaimInput::Failed);
            }
        }
        Ok(ClaimInput::Open { generation, sign_of_life })
    }

    /// Keeps the machines of another job from taking over this location.
    async fn check_owner(&self, savepoints: &PeerSavepoints, records: &GenerationRecords) -> io::Result<()> {
        let Some((number, Generation { kind: GenerationKind::Open { owner, .. }, .. })) = records.last_open()
        else {
            return Ok(());
        };
        let own = self.location_owner();
        if lock(&savepoints.claim).checked == number || owner.matches(&own) {
            return Ok(());
        }
        // The credentials may have been rotated since the generation began.
        if savepoints.generations.sign_of_life(number).await?.is_some_and(|sign| sign.owner.matches(&own)) {
            lock(&savepoints.claim).checked = number;
            return Ok(());
        }
        let why = "it belongs to another job, which has a different token or CA: give each job its own location. To \
                   continue that job with new credentials, use `standin savepoint restore --to`";
        Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
    }

    /// Returns whether this process has won the next generation.
    async fn claim(&self, savepoints: &PeerSavepoints, records: &GenerationRecords) -> io::Result<bool> {
        // A claim ends the old cluster, so it needs a savepoint from which this process can continue.
        let (head, _) = Catalog::read(&savepoints.archive).await?.best(records).await?;
        self.check_software(&head)?;
        #[cfg(feature = "job")]
        savepoints.check_arguments().await?;
        let mut id = [0; 16];
        crate::util::random::fill(&mut id)
            .map_err(|e| io::Error::other(format!("cannot generate random numbers: {e}")))?;
        let cluster_id = {
            // An earlier attempt for the same generation may still arrive at the store.
            let mut claim = lock(&savepoints.claim);
            let earlier = claim.cluster.filter(|_| claim.claimed == records.count() + 1);
            (claim.claimed, claim.loaded, claim.is_loaded) = (records.count() + 1, None, false);
            *claim.cluster.insert(earlier.unwrap_or(ClusterId(id)))
        };
        let recover_after_ms = savepoints.recover_after.map(millis);
        let kind = GenerationKind::Open { cluster_id, recover_after_ms, owner: self.location_owner() };
        let record = Generation { base: records.next_base(head.index), kind };
        let has_won = savepoints.generations.append(records, &record).await?;
        if has_won {
            let (generation, wait) = (records.count() + 1, records.longest_lease_before(records.count() + 1));
            crate::info!(node = %self.own.node, generation, ?wait,
                "claimed the next generation; waiting until the old cluster is guaranteed to have stopped");
            let failed = Some(records.recoveries_since(head.index)).filter(|n| *n >= CRASH_LOOP_RECOVERIES);
            lock(&savepoints.claim).failed_recoveries = failed;
            if let Some(recoveries) = failed {
                crate::warn!(
                    node = %self.own.node, savepoint = %head.name(), recoveries,
                    advice = "find out why the machines die, for example from lack of memory, and keep their \
                     data directories across restarts",
                    "the cluster keeps being lost before its next savepoint; a task may be killing its machine"
                );
            }
        }
        Ok(has_won)
    }

    fn check_software(&self, head: &SavepointHead) -> io::Result<()> {
        let (own, oldest) = (self.software.program, head.oldest_program);
        let outdated = (own < oldest)
            .then(|| format!("it needs program {oldest} or a later one, and this is program {own}"));
        self.software.is_below(head.level).or(outdated).map_or(Ok(()), |why| {
            Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!("cannot restore savepoint {}: {why}", head.name()),
            ))
        })
    }

    /// Loads the best savepoint. It is chosen only now, because the old cluster may have completed another one.
    async fn load_savepoint(
        &self,
        savepoints: &PeerSavepoints,
        records: &GenerationRecords,
    ) -> io::Result<()> {
        let newest =
            records.newest_cluster().zip(records.newest()).filter(|_| !lock(&savepoints.claim).is_loaded);
        let Some((cluster_id, &Generation { base, .. })) = newest else { return Ok(()) };
        let (head, skipped) = Catalog::read(&savepoints.archive).await?.best(records).await?;
        for why in skipped {
            crate::warn!(
                node = %self.own.node, why,
                advice = "find out what changes or deletes files in the savepoint location",
                "recovering from an older savepoint"
            );
        }
        self.check_software(&head)?;
        let (state, reader) = match savepoints.archive.load(&head).await {
            Err(e) if is_damage(&e) => {
                savepoints.archive.set_damage(head.name(), Some(e.to_string())).await?;
                // The next step tries the savepoint before it.
                return Err(io::Error::other(e.to_string()));
            }
            Err(e) if e.kind() != io::ErrorKind::Unsupported => {
                let why = format!("savepoint {}: {e}; {IF_UNREADABLE}", head.name());
                return Err(io::Error::new(e.kind(), why));
            }
            loaded => loaded?,
        };
        let mut claim = lock(&savepoints.claim);
        claim.loaded = Some(Box::new(LoadedSavepoint { cluster_id, base, head, state, reader }));
        claim.is_loaded = true;
        Ok(())
    }
}
