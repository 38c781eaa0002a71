//! One peer's membership in the Raft group, for one disk.

use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::{ClientWriteError, RaftError};
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Config, EmptyNode, RaftMetrics, SnapshotPolicy};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

use crate::canary::{Mistake, made};
use crate::id::RaftId;
use crate::limits::{ENTRIES_PER_SNAPSHOT, LOG_KEPT_BEHIND_SNAPSHOT, MAX_PROPOSAL_BYTES};
use crate::protocol::command::{Command, Response};
use crate::protocol::proposal::Proposal;
use crate::protocol::state::{LastRun, State};
use crate::raft::admissions::Admissions;
use crate::raft::codec::decode;
use crate::raft::elections::{Pace, SharedTimer};
use crate::raft::group_view::View;
use crate::raft::link::RaftLink;
use crate::raft::log::{Log, READ_BYTES, VoteCell};
use crate::raft::log_filter::quietly;
use crate::raft::network::Networks;
use crate::raft::serve::MAX_PENDING_REQUESTS;
use crate::raft::state_machine::{Applied, RaftMachine};
use crate::raft::types::{LogEntry, LogId, Raft, TypeConfig, Vote};
use crate::raft::write_batcher::WriteBatcher;
use crate::store::Store;
use crate::util::collections::CollectMap;

/// Consensus could not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConsensusError {
    #[error("disk error: {0}")]
    Disk(#[from] io::Error),
    #[error("invalid timing: {0}")]
    Timing(String),
    #[error("consensus: {0}")]
    Raft(String),
    #[error("cannot read the {0} in the data directory: {1}")]
    Unreadable(&'static str, String),
}

impl ConsensusError {
    /// Finds the oldest stored value that cannot be decoded. If a later release wrote the directory, that value names
    /// the level, whereas the error of a start may come from any later entry.
    fn unreadable(store: &dyn Store) -> Option<Self> {
        if let Some((_, bytes)) = store.snapshot().ok()?
            && let Err(e) = decode::<State>(&bytes)
        {
            return Some(Self::Unreadable("snapshot", e.to_string()));
        }
        let (mut next, _) = store.log_bounds().ok()??;
        loop {
            let part = store.log_read(next..u64::MAX, READ_BYTES).ok()?;
            if let Some(e) = part.iter().find_map(|(_, bytes)| decode::<LogEntry>(bytes).err()) {
                return Some(Self::Unreadable("log", e.to_string()));
            }
            next = part.last()?.0.checked_add(1)?;
        }
    }
}

/// What became of a proposal that was not applied, as far as is known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProposeError {
    /// Nothing was written. Ask the leader, if there is one.
    #[error("this peer is not the leader")]
    NotLeader,
    /// The leader changed while the entry was under way: it may or may not be committed.
    #[error("the leader changed; the outcome is unknown")]
    Unknown,
    /// Consensus has stopped here for good.
    #[error("consensus has stopped: {0}")]
    Stopped(String),
    /// Nothing was written, and nothing ever will be: it would reach no follower.
    #[error("the command exceeds the limit of {MAX_PROPOSAL_BYTES} bytes for a log entry")]
    TooLong,
    /// Nothing was written, because members of an earlier release could not read it.
    #[error("this operation needs a newer Raft log format: run `standin upgrade finalize`")]
    AboveLevel,
}

/// Timing and names.
#[derive(Debug, Clone)]
pub(crate) struct ConsensusConfig {
    pub(crate) id: RaftId,
    pub(crate) cluster: String,
    pub(crate) election_min: Duration,
    pub(crate) election_max: Duration,
    pub(crate) snapshots: SnapshotSchedule,
}

/// When a snapshot is taken, in applied log entries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SnapshotSchedule {
    /// Between two snapshots.
    pub(crate) every: u64,
    /// Kept behind a snapshot, for followers that are only a little late.
    pub(crate) kept: u64,
}

impl Default for SnapshotSchedule {
    fn default() -> Self {
        Self { every: ENTRIES_PER_SNAPSHOT, kept: LOG_KEPT_BEHIND_SNAPSHOT }
    }
}

/// A running Raft member. Clones share it.
#[derive(Clone)]
pub(crate) struct Consensus(Arc<RaftMember>);

struct RaftMember {
    raft: Raft,
    applied: Arc<Applied>,
    vote: VoteCell,
    admissions: Admissions,
    batcher: WriteBatcher,
    timer: SharedTimer,
    request_permits: Semaphore,
}

fn openraft_config(c: &ConsensusConfig) -> Result<Arc<Config>, ConsensusError> {
    let pace = Pace::of(c.election_min, c.election_max);
    let config = Config {
        cluster_name: c.cluster.clone(),
        heartbeat_interval: pace.heartbeat,
        election_timeout_min: pace.timeout_min,
        election_timeout_max: pace.timeout_max,
        enable_pre_vote: Some(true),
        // A leader that comes back after a restart must win an election, and wait a lease, again.
        enable_leader_restore: Some(false),
        install_snapshot_timeout: 10_000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(c.snapshots.every),
        max_in_snapshot_log_to_keep: c.snapshots.kept,
        replication_lag_threshold: c.snapshots.every + c.snapshots.kept,
        purge_batch_size: 256,
        max_payload_entries: 1024,
        backoff: Some("50ms 100ms 200ms ..500ms".into()),
        ..Config::default()
    };
    Ok(Arc::new(config.validate().map_err(|e| ConsensusError::Timing(e.to_string()))?))
}

impl Consensus {
    /// Starts Raft on a disk. Blocks for the reads of what the disk holds.
    pub(crate) async fn start(
        config: &ConsensusConfig,
        store: Arc<dyn Store>,
        link: Arc<dyn RaftLink>,
    ) -> Result<Self, ConsensusError> {
        let started = Self::try_start(config, store.clone(), link).await;
        started.map_err(|e| ConsensusError::unreadable(&*store).unwrap_or(e))
    }

    async fn try_start(
        config: &ConsensusConfig,
        store: Arc<dyn Store>,
        link: Arc<dyn RaftLink>,
    ) -> Result<Self, ConsensusError> {
        let timer = SharedTimer::new(config);
        let log = Log::open(store.clone())?.with_timer(timer.clone());
        let (vote, admissions) = (log.vote_cell(), log.admissions());
        let machine = RaftMachine::open(store, log.pace())?;
        let networks = Networks { link, pace: log.pace(), timer: Some(timer.clone()) };
        let applied = machine.applied.clone();
        let raft = quietly(Raft::new(config.id.0, openraft_config(config)?, networks, log, machine))
            .await
            .map_err(|e| ConsensusError::Raft(e.to_string()))?;
        let batcher = WriteBatcher::start(raft.clone());
        let request_permits = Semaphore::new(MAX_PENDING_REQUESTS);
        Ok(Self(Arc::new(RaftMember { raft, applied, vote, admissions, batcher, timer, request_permits })))
    }

    pub(super) fn raft(&self) -> &Raft {
        &self.0.raft
    }

    pub(super) fn timer(&self) -> &SharedTimer {
        &self.0.timer
    }

    pub(super) fn request_permits(&self) -> &Semaphore {
        &self.0.request_permits
    }

    /// The disk that this runs on.
    pub(crate) fn id(&self) -> RaftId {
        RaftId(*self.0.raft.node_id())
    }

    /// Founds a group of one, unless that was done before. For the bootstrap peer's disk only.
    pub(crate) async fn found(&self) -> Result<(), ConsensusError> {
        if quietly(self.0.raft.is_initialized()).await.map_err(|e| ConsensusError::Raft(e.to_string()))? {
            return Ok(());
        }
        let me: BTreeMap<_, _> = [(*self.0.raft.node_id(), EmptyNode::new())].collect_map();
        quietly(self.0.raft.initialize(me)).await.map_err(|e| ConsensusError::Raft(e.to_string()))
    }

    /// Whether both are the same running member.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The applied state.
    pub(crate) fn applied(&self) -> &Arc<Applied> {
        &self.0.applied
    }

    /// The newest process that was admitted on a disk, as far as this peer's log tells.
    pub(crate) fn last_run(&self, disk: RaftId) -> Option<LastRun> {
        let (known, applied) = self.0.applied.read_at(|s, index, _| (s.last_run(disk), index));
        self.0.admissions.newest_on(disk, applied).or(known)
    }

    /// Who leads, who votes, how far the log is.
    pub(crate) fn view(&self) -> View {
        // Copied out at once: a held watch reference can deadlock the core.
        View::of(&self.0.raft.metrics().borrow_watched())
    }

    /// The term, and who leads in it: [`Consensus::view`] for who looks very often. And how far the log has come, if
    /// that is out of order: nothing is purged, in a snapshot or applied that is not committed, nor committed and not
    /// there.
    #[cfg(feature = "testing")]
    pub(crate) fn glance(&self) -> (u64, Option<RaftId>, Option<String>) {
        let metrics = self.0.raft.metrics();
        let seen = metrics.borrow_watched();
        let committed = seen.local_committed.map(|id| id.index);
        let within = [seen.purged, seen.snapshot, seen.last_applied].map(|id| id.map(|id| id.index));
        let is_ordered = within.iter().all(|index| *index <= committed) && committed <= seen.last_log_index;
        let disorder = (!is_ordered).then(|| {
            let [purged, snapshot, applied] = within;
            let last = seen.last_log_index;
            format!("purged {purged:?}, snapshot {snapshot:?}, applied {applied:?} of {committed:?}, last {last:?}")
        });
        (seen.current_term, seen.current_leader.map(RaftId), disorder)
    }

    /// [`View::leader`], without the cost of a whole view.
    pub(crate) fn leader(&self) -> Option<RaftId> {
        self.0.raft.metrics().borrow_watched().current_leader.map(RaftId)
    }

    /// [`View::leads`], without the cost of a whole view.
    pub(crate) fn leads(&self) -> bool {
        let metrics = self.0.raft.metrics();
        let seen = metrics.borrow_watched();
        seen.current_leader == Some(seen.id) && seen.running_state.is_ok()
    }

    /// When openraft believes that a quorum last followed this leader. Only to be wrong with: an answer to an append
    /// may be taken there for the answer to a later one that ends with the same entry, which nobody has seen yet.
    #[cfg(feature = "canary")]
    pub(crate) fn last_quorum_acked(&self) -> Option<Duration> {
        let acked = self.0.raft.metrics().borrow_watched().last_quorum_acked?;
        Some(openraft::Instant::elapsed(&acked.into_inner()))
    }

    /// Notices when who leads or who votes has changed, or consensus has stopped. How far the logs are
    /// changes with every message: whoever needs that looks when it has reason to.
    pub(crate) fn watch_view(&self) -> ViewWatcher {
        let metrics = self.0.raft.metrics();
        let seen = LeaderView::of(&metrics.borrow_watched());
        ViewWatcher { metrics, server: self.0.raft.server_metrics(), seen }
    }

    pub(super) fn vote(&self) -> Option<Vote> {
        self.0.vote.get()
    }

    /// Whether this voter's vote, as of now or later, still is the given leader's in this term.
    pub(crate) fn follows(&self, term: u64, leader: RaftId) -> bool {
        self.0.vote.get().is_some_and(|v| v.leader_id.term == term && v.leader_id.voted_for == leader.0)
    }

    /// Writes one command, and waits until this peer has applied it: the log index, and the answer.
    /// Works on the leader only. What many peers propose at the same moments waits for the others.
    pub(crate) async fn propose(
        &self,
        command: impl Into<Proposal>,
    ) -> Result<(u64, Response), ProposeError> {
        let command = command.into();
        if !command.fits() {
            return Err(ProposeError::TooLong);
        }
        if command.level().is_some_and(|level| level > self.applied().read(|s| s.extension.level))
            && !made(Mistake::CommandAboveLevel)
        {
            return Err(ProposeError::AboveLevel);
        }
        if matches!(
            *command,
            Command::Commit { .. }
                | Command::Create { .. }
                | Command::Stop { .. }
                | Command::StopActivation { .. }
                | Command::CancelCreation { .. }
        ) {
            return self.0.batcher.write(command).await;
        }
        match quietly(self.0.raft.client_write(command)).await {
            Ok(written) => Ok((written.log_id.index, written.data)),
            Err(RaftError::APIError(e)) => Err(refused(&e)),
            Err(RaftError::Fatal(e)) => Err(ProposeError::Stopped(e.to_string())),
        }
    }

    /// Asks another voter to take over leadership. Nobody else can, and a leader that waits for one who cannot writes
    /// nothing more.
    pub(crate) async fn hand_over(&self, to: RaftId) {
        let view = self.view();
        if to == view.me || !view.configuration.votes(to) {
            return;
        }
        drop(quietly(self.0.raft.trigger().transfer_leader(to.0)).await);
    }

    /// Ends the leader's backoff for a disk that has returned, and again once it has stored an entry: openraft also
    /// delays the request that follows the first successful one.
    pub(crate) async fn resume_replication(&self, disk: RaftId, index: u64, timeout: Duration) {
        let reset = async || drop(quietly(self.0.raft.trigger().reset_backoff([disk.0])).await);
        reset().await;
        let has_stored = |metrics: &Metrics| {
            let matched = metrics.replication.as_ref().and_then(|all| *all.get(&disk.0)?);
            matched.is_some_and(|id| id.index >= index)
        };
        drop(quietly(self.0.raft.wait(Some(timeout)).metrics(has_stored, "resumed")).await);
        reset().await;
    }

    /// Stops Raft and waits for it.
    pub(crate) async fn shutdown(&self) {
        drop(quietly(self.0.raft.shutdown()).await);
    }
}

/// What a write that was not applied came to.
pub(super) fn refused(e: &ClientWriteError<TypeConfig>) -> ProposeError {
    match e {
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Unknown,
        _ => ProposeError::NotLeader,
    }
}

type Metrics = RaftMetrics<TypeConfig>;

/// What a [`ViewWatcher`] looks at.
#[derive(PartialEq)]
struct LeaderView {
    term: u64,
    leader: Option<u64>,
    configured: Option<LogId>,
    stopped: bool,
}

impl LeaderView {
    fn of(metrics: &Metrics) -> Self {
        Self {
            term: metrics.current_term,
            leader: metrics.current_leader,
            configured: *metrics.membership_config.log_id(),
            stopped: metrics.running_state.is_err(),
        }
    }

    fn agrees_with(&self, server: &RaftServerMetrics<TypeConfig>) -> bool {
        (self.term, self.leader) == (server.vote.leader_id.term, server.current_leader)
            && self.configured == *server.membership_config.log_id()
    }
}

/// See [`Consensus::watch_view`].
pub(crate) struct ViewWatcher {
    /// What views are made of. They are sent anew after every message.
    metrics: WatchReceiverOf<TypeConfig, Metrics>,
    /// These are sent only when they differ, and a moment before the others.
    server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    seen: LeaderView,
}

impl ViewWatcher {
    /// Completes at the next change; false once consensus has stopped.
    pub(crate) async fn changed(&mut self) -> bool {
        loop {
            let now = LeaderView::of(&self.metrics.borrow_watched());
            if now != self.seen {
                self.seen = now;
                return true;
            }
            let is_settled = self.seen.agrees_with(&self.server.borrow_watched());
            if is_settled && self.server.changed().await.is_ok() {
                continue;
            }
            if self.metrics.changed().await.is_err() {
                return false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(min: u64, max: u64) -> ConsensusConfig {
        ConsensusConfig {
            id: RaftId(1),
            cluster: "test".into(),
            election_min: Duration::from_millis(min),
            election_max: Duration::from_millis(max),
            snapshots: SnapshotSchedule::default(),
        }
    }

    #[test]
    fn every_timing_is_one_for_openraft() {
        for min in 2..50 {
            for max in min + 1..100 {
                assert!(openraft_config(&config(min, max)).is_ok(), "{min}, {max}");
            }
        }
    }
}
