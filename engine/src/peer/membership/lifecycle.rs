//! From a disk to a member: founding, joining, coming back.

use std::sync::Arc;

use crate::disk_identity::DiskRecord;
use crate::error::Failure;
use crate::id::{ClusterId, Incarnation};
use crate::limits::{FOUNDING_DEADLINE, LOG_EVERY};
use crate::peer::membership::bootstrap::Candidacy;
use crate::peer::membership::join_blockers::node_id_in_use;
use crate::peer::membership::join_client::JoinRound;
use crate::peer::membership::joining::{NameSource, Rename};
use crate::peer::own_process::Phase;
use crate::peer::rpc::client::RaftRpc;
use crate::peer::savepoints::EntryStep;
use crate::peer::shared::Shared;
use crate::protocol::command::{Admission, Command};
use crate::protocol::event::Event;
use crate::protocol::state::State;
use crate::raft::{Consensus, ConsensusConfig};
use crate::util::lock::lock;

impl Shared {
    /// Runs until this process is a member, or cannot become one.
    pub(crate) async fn enter(self: Arc<Self>) {
        match self.try_enter().await {
            Ok(()) => {}
            Err(_) if self.own.is_stopped() => {}
            Err(why) => self.fail(why),
        }
    }

    async fn try_enter(self: &Arc<Self>) -> Result<(), Failure> {
        let mut disk = DiskRecord::read(self.store.as_ref())?;
        if let Some(lost) = disk.take_if(|_| self.joining.has_new_name())
            && let Some(transport) = self.rpc.transport()
        {
            // Its log is of no use under another name. Its copies are, but only to the same cluster.
            let cluster = match self.joining.options.name {
                NameSource::Leader { cluster: Some(admitted_by), .. } => admitted_by,
                _ => lost.cluster_id,
            };
            transport.set_hello(None, None, Some(cluster));
        }
        if let Some(found) = disk.as_ref().filter(|d| d.node != self.own.node) {
            return Err(format!(
                "the data directory belongs to {}; choose another for {}",
                found.node, self.own.node
            )
            .into());
        }
        if let Some(disk) = &mut disk {
            // Before it is a member again: a peer of another cluster must not answer it, nor get an answer.
            if let Some(transport) = self.rpc.transport() {
                transport.set_hello(None, None, Some(disk.cluster_id));
            }
            disk.note_asking(self.nonce, self.store.as_ref()).await?;
            self.note_own_disk(disk);
        }
        self.consult_location().await;
        self.join(disk).await
    }

    /// Asks for admission until it is granted. Meanwhile, this process takes part in elections or in a bootstrap.
    async fn join(self: &Arc<Self>, mut disk: Option<DiskRecord>) -> Result<(), Failure> {
        let (mut told, mut greets_as) = (self.own.now(), None);
        let (wait, began, mut has_explained) = (self.own.waits.track(), self.own.now(), false);
        loop {
            if self.own.phase.borrow().is_over() && self.savepoints.is_some() {
                return Ok(());
            }
            let step = self.entry_step(&mut disk, &mut greets_as).await?;
            let round = match (step, &disk) {
                (EntryStep::AskToJoin, _) => self.ask_unless_seated(disk.as_ref()).await,
                (EntryStep::Founded, Some(founder)) if self.joining.is_provisional() => {
                    JoinRound::Rename(Rename::To(founder.node.clone(), NameSource::Disk))
                }
                _ => JoinRound::Nobody { silent: vec![], candidacy: None },
            };
            self.lay_down_old_copy(&mut disk).await?;
            match round {
                JoinRound::Admitted(admission, cluster_id) => {
                    wait.set(None);
                    let earlier =
                        |d: &&mut DiskRecord| d.cluster_id == cluster_id && d.asks_as() != Some(self.nonce);
                    let Some(disk) = disk.as_mut().filter(earlier) else {
                        return self.settle(admission, cluster_id, disk).await;
                    };
                    disk.note_earlier(admission, self.nonce, self.store.as_ref()).await?;
                    self.note_own_disk(disk);
                    continue;
                }
                JoinRound::Refused(why) => return Err(self.complete_refusal(why).into()),
                JoinRound::Rename(rename) => {
                    self.ask_for_restart(rename);
                    return Ok(());
                }
                JoinRound::Later(pause) | JoinRound::InUse(_, pause) => {
                    told = self.own.now();
                    self.note_leader_answered();
                    self.note_cluster(true);
                    has_explained = has_explained || self.explain_wait_for_name();
                    wait.set(match round {
                        JoinRound::InUse(addr, _) => Some(node_id_in_use(addr)),
                        _ => self.postponed_wait(),
                    });
                    if !self.own.pause(pause).await {
                        return Ok(());
                    }
                    continue;
                }
                JoinRound::Nobody { silent, candidacy } => {
                    let before = self.obstacle();
                    self.explain_recovery();
                    // In the other steps, a savepoint is being restored.
                    wait.set(
                        (step == EntryStep::AskToJoin && !self.may_be_listening(began))
                            .then(|| self.leaderless_wait(self.obstacle() != before)),
                    );
                    if let Some(rename) = self.advance_bootstrap(&mut disk, candidacy).await? {
                        self.joining.rename.send_replace(Some(rename));
                        return Ok(());
                    }
                    self.without_leader(disk.as_ref()).await?;
                    if self.own.now().since(told) >= LOG_EVERY {
                        told = self.own.now();
                        self.own.emit(Event::NoLeaderFound { silent });
                    }
                }
            }
            if !self.own.pause(self.own.timing.heartbeat).await {
                return Ok(());
            }
        }
    }

    /// A process with a seat in a charter must sign before it asks, or it would be admitted beside its seat.
    async fn ask_unless_seated(self: &Arc<Self>, disk: Option<&DiskRecord>) -> JoinRound {
        let offered = self.joining.seat_offered.notified();
        if !lock(&self.joining.pledger).has_open_seat() {
            tokio::select! {
                biased;
                () = offered => {}
                round = self.ask_to_join(disk) => return round,
            }
        }
        self.set_obstacle(self.bootstrap_delay());
        JoinRound::Nobody { silent: vec![], candidacy: None }
    }

    /// Takes the next step of a bootstrap, which may fill or empty the disk. An automatic name changes with it.
    async fn advance_bootstrap(
        &self,
        disk: &mut Option<DiskRecord>,
        candidacy: Option<Candidacy>,
    ) -> Result<Option<Rename>, Failure> {
        let rename = match disk {
            Some(signed) if self.withdraw_signature(signed).await? => {
                *disk = None;
                Some(Rename::Taken)
            }
            None if !self.is_founded() => {
                *disk = self.follow_pledge().await?;
                if disk.is_none() {
                    // The store is asked first: a charter that has been signed cannot be abandoned.
                    let is_possible = candidacy.is_some() && self.is_location_unused().await;
                    *disk = self.try_bootstrap(candidacy.filter(|_| is_possible)).await?;
                }
                disk.as_ref().map(|founder| Rename::To(founder.node.clone(), NameSource::Disk))
            }
            _ => None,
        };
        Ok(rename.filter(|_| self.joining.options.name != NameSource::Program))
    }

    /// Ends this peer's attempt to join; `Builder::start` starts another peer in its place.
    fn ask_for_restart(&self, rename: Rename) {
        if rename == Rename::Taken {
            crate::info!(node = %self.own.node, "another machine has taken this node id; asking for another one");
        }
        self.joining.rename.send_replace(Some(rename));
    }

    /// Nobody knows a leader: after a power cut this disk's vote is needed for one to be; and a
    /// cluster that does not exist yet must be founded by somebody.
    async fn without_leader(self: &Arc<Self>, disk: Option<&DiskRecord>) -> Result<(), Failure> {
        let Some(disk) = disk.filter(|disk| !disk.is_old) else { return Ok(()) };
        let consensus = match self.own.consensus() {
            Some(running) => running,
            None => self.start_raft(disk).await?,
        };
        let is_founded = || consensus.applied().read(|s| s.cluster.is_some());
        if disk.incarnation == Incarnation(0) && !is_founded() {
            self.found(&consensus, disk.cluster_id).await?;
        }
        Ok(())
    }

    /// Writes the first entries of a cluster; done before, it changes nothing.
    async fn found(&self, consensus: &Consensus, cluster_id: ClusterId) -> Result<(), Failure> {
        consensus.found().await?;
        let command = Command::Found { cluster_id, settings: self.settings.clone() };
        match self.rpc.propose(command, FOUNDING_DEADLINE).await {
            Ok(_) => crate::info!(node = %self.own.node, %cluster_id, "bootstrapped a cluster"),
            // It was done before, and others whose votes count by now are away.
            Err(e) => crate::info!(node = %self.own.node, %e, "could not bootstrap a cluster yet"),
        }
        // A new cluster has no older release to go back to. Its first member is admitted after this.
        let next = |s: &State| {
            let is_new = s.cluster.is_some() && s.members.is_empty();
            s.extension.level.next().filter(|to| is_new && to.number() <= self.software.level)
        };
        while let Some(to) = consensus.applied().read(next) {
            if consensus.propose(Command::Raise { to }).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    async fn start_raft(self: &Arc<Self>, disk: &DiskRecord) -> Result<Consensus, Failure> {
        let config = ConsensusConfig {
            id: disk.raft_id,
            cluster: self.cluster.clone(),
            election_min: self.own.timing.election_min,
            election_max: self.own.timing.election_max,
            snapshots: self.snapshots,
        };
        if let Some(transport) = self.rpc.transport() {
            transport.set_hello(self.own.incarnation(), Some(disk.raft_id), Some(disk.cluster_id));
        }
        self.note_own_disk(disk);
        let link = Arc::new(RaftRpc(Arc::downgrade(&self.rpc)));
        let consensus = Consensus::start(&config, self.store.clone(), link).await?;
        // From here on `watch_majority` finds the obstacle, and other peers take it for first-hand knowledge.
        self.set_obstacle(None);
        self.set_consensus(Some(consensus.clone()));
        self.own.spawn(self.clone().follow(consensus.clone()));
        self.own.spawn(self.clone().watch_majority(consensus.clone()));
        let (shared, leads) = (self.clone(), self.leader.clone().run(consensus.clone()));
        self.own.spawn(async move {
            if let Err(why) = leads.await {
                shared.fail(why);
            }
        });
        self.own.spawn(consensus.clone().run_elections());
        Ok(consensus)
    }

    /// Takes the place that the log has given to this process.
    async fn settle(
        self: &Arc<Self>,
        admission: Admission,
        cluster_id: ClusterId,
        disk: Option<DiskRecord>,
    ) -> Result<(), Failure> {
        if disk.as_ref().is_some_and(|d| d.cluster_id != cluster_id) {
            return Err(
                "the data directory belongs to another cluster; choose another directory, or correct the \
                 contacts"
                    .into(),
            );
        }
        let fresh = DiskRecord {
            cluster_id,
            node: self.own.node.clone(),
            raft_id: admission.raft_id,
            incarnation: admission.incarnation,
            asked: vec![],
            is_old: false,
        };
        let same_disk = disk.as_ref().is_some_and(|d| d.raft_id == fresh.raft_id);
        if same_disk {
            fresh.write(self.store.as_ref()).await?;
        } else {
            if self.own.consensus().is_some() {
                crate::warn!(
                    node = %self.own.node,
                    advice = "no action is needed: the peer joins as if its disk were empty",
                    "this disk is not the node's most recent one; discarding its log"
                );
                self.stop_consensus().await;
            }
            fresh.renew(self.store.as_ref()).await?;
        }
        self.note_own_disk(&fresh);
        self.own.admission.store(Some(Arc::new(admission)));
        let consensus = match self.own.consensus() {
            Some(running) => running,
            None => self.start_raft(&fresh).await?,
        };
        if let Some(transport) = self.rpc.transport() {
            transport.set_hello(Some(admission.incarnation), Some(admission.raft_id), Some(cluster_id));
        }
        self.set_obstacle(None);
        self.hosting.reconcile_all().await;
        self.own.phase.send_if_modified(|phase| {
            let joining = *phase == Phase::Joining;
            if joining {
                *phase = Phase::Member;
            }
            joining
        });
        let incarnation = admission.incarnation.0;
        crate::info!(node = %self.own.node, incarnation, fresh_disk = !same_disk, "admitted");
        if lock(&self.joining.pledger).is_starting_over(cluster_id) {
            crate::alert!(node = %self.own.node,
                "the cluster that answered earlier is gone, and a new one starts from the beginning; set \
                 `savepoints` to keep the work of a lost cluster");
        }
        self.own.spawn(self.clone().keep_lease());
        self.own.spawn(self.rpc.clone().watch_links(self.gate.clone()));
        self.own.spawn(self.hosting.clone().call_home());
        self.own.spawn(self.clone().watch_stalled_actors());
        self.own.spawn(self.clone().greet_absent_contacts());
        if self.joining.options.peers.is_some() {
            self.own.spawn(self.clone().announce_cluster(consensus.clone()));
        }
        self.own.spawn(self.checkpoints.clone().offer_copies());
        self.own.spawn(self.checkpoints.clone().collect_copies());
        self.own.spawn(self.checkpoints.clone().scrub_copies());
        self.own.spawn(self.clone().greet_voted_out(consensus.clone()));
        self.own.spawn(self.clone().tell_unreached(consensus, admission.incarnation));
        Ok(())
    }

    /// Tells the user whether this peer's actors run, whenever that changes.
    pub(crate) async fn report_lease(self: Arc<Self>) {
        let mut states = self.gate.watch();
        let mut open = false;
        while states.changed().await.is_ok() {
            let now_open = self.gate.is_open();
            if now_open != open {
                open = now_open;
                self.own.emit(if open { Event::LeaseResumed } else { Event::LeasePaused });
            }
        }
    }
}
