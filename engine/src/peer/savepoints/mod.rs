//! A peer's part in savepoints.
//!
//! - `request`: asks for a savepoint, and waits for it; `departure`: the savepoints of a peer that leaves
//! - `schedule`, `attempt`, `incremental`: when and how the leader takes one
//! - `upload`: the parts that each peer uploads; `pacing`: how fast it does so
//! - `fencing`: follows the generations of the location, and stops this peer when its own has ended
//! - `claim`: how a process without a current disk starts the next generation; `entry`: what that means for joining
//! - `recovery_duties`: what the leader does before and after a recovery
//! - `write_outage`: when a leader that cannot write to the store hands over
//! - `blocker`: reports a process that waits for the store
//! - `arguments`: which runs of a job may claim its location

#[cfg(feature = "job")]
mod arguments;
mod attempt;
mod blocker;
mod claim;
mod departure;
mod entry;
mod fencing;
mod incremental;
mod pacing;
mod prune;
mod recovery_duties;
mod request;
mod schedule;
mod upload;
mod write_outage;

pub(crate) use entry::EntryStep;

use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

use crate::archive::{
    Archive, GenerationLog, IndexCache, LocationOwner, Retention, UploadPace, wall_clock_ms,
};
use crate::clock::millis;
use crate::peer::savepoints::claim::ClaimProgress;
use crate::peer::savepoints::departure::LastSavepointRequest;
use crate::peer::savepoints::fencing::StoreContact;
use crate::peer::savepoints::prune::PruneQueue;
use crate::peer::savepoints::upload::PartUpload;
use crate::peer::shared::Shared;
use crate::protocol::fence::poll_interval;
use crate::protocol::savepoint::{TakenSavepoint, describe_recovery};
use crate::protocol::state::State;
use crate::report::SavepointReport;
use crate::util::lock::lock;
use crate::util::watch;
use crate::wire::DepartureStage;

const DEFAULT_INTERVAL: Duration = Duration::from_secs(120);

/// The cluster is in a crash loop once this many recoveries have ended without a new savepoint.
const CRASH_LOOP_RECOVERIES: usize = 2;

/// The problem of a location that has lost the records of a cluster with automatic recovery.
const EMPTIED: &str = "it is empty: mount it again, put its files back, or run `standin rescue`";

/// The start of a refusal. Leaders of earlier releases send the same words.
pub(super) const OTHER_SETTINGS: &str = "this cluster recovers from savepoints automatically: give this \
    process the same `savepoints` and `recover-after` with which the cluster took its savepoints";

/// What a builder knows about savepoints.
#[derive(Clone, Default)]
pub(crate) struct SavepointOptions {
    pub(crate) archive: Option<Archive>,
    pub(crate) every: Option<Duration>,
    pub(crate) recover_after: Option<Duration>,
    /// Called when a later generation has started, after the actors have lost their lease and before any call fails.
    pub(crate) on_superseded: Option<Arc<dyn Fn() + Send + Sync>>,
    #[cfg(feature = "job")]
    pub(crate) arguments: arguments::ClaimArguments,
}

/// The state of a peer that has a location.
pub(crate) struct PeerSavepoints {
    archive: Archive,
    every: Duration,
    recover_after: Option<Duration>,
    on_superseded: Option<Arc<dyn Fn() + Send + Sync>>,
    /// The value of this process's label.
    settings: String,
    generations: GenerationLog,
    contact: Mutex<StoreContact>,
    /// Set when the first attempt to read the location has ended.
    was_tried: watch::WatchSender<bool>,
    claim: Mutex<ClaimProgress>,
    #[cfg(feature = "job")]
    arguments: arguments::ClaimArguments,
    upload: Mutex<Option<PartUpload>>,
    pace: Arc<UploadPace>,
    /// What this process remembers from its times as the leader.
    indexes: IndexCache,
    retention: Retention,
    prunes: PruneQueue,
    parts_ordered: AtomicU32,
    requested: Mutex<SavepointRequests>,
    is_requested: Notify,
    /// Whether this generation was restored from the savepoint of a finished job, only to report its result.
    is_finished: AtomicBool,
    departure: Mutex<DepartureStage>,
    last_request: watch::WatchSender<Option<LastSavepointRequest>>,
}

/// The value of a process's label. Peers of different releases must compute the same one.
pub(super) fn declared_settings(location: &str, recover_after: Option<Duration>) -> String {
    let mode = recover_after.map_or("never".to_owned(), |after| millis(after).to_string());
    format!("{:.16}/{mode}", blake3::hash(location.as_bytes()).to_hex().as_str())
}

/// On the leader, the lowest index that a savepoint must have to satisfy all requests of each kind.
#[derive(Default)]
struct SavepointRequests {
    for_departures: Option<u64>,
    others: Option<u64>,
}

impl PeerSavepoints {
    pub(crate) fn new(options: SavepointOptions) -> Option<Arc<Self>> {
        let pace = Arc::<UploadPace>::default();
        let (archive, recover_after) = (options.archive?.paced(Arc::clone(&pace)), options.recover_after);
        Some(Arc::new(Self {
            settings: declared_settings(&archive.to_string(), recover_after),
            generations: GenerationLog::new(archive.clone()),
            archive,
            every: options.every.unwrap_or(DEFAULT_INTERVAL),
            recover_after,
            on_superseded: options.on_superseded,
            contact: Mutex::default(),
            was_tried: watch::WatchSender::new(false),
            claim: Mutex::default(),
            #[cfg(feature = "job")]
            arguments: options.arguments,
            upload: Mutex::default(),
            pace,
            indexes: IndexCache::default(),
            retention: Retention::default(),
            prunes: PruneQueue::default(),
            parts_ordered: AtomicU32::new(0),
            requested: Mutex::default(),
            is_requested: Notify::new(),
            is_finished: AtomicBool::new(false),
            departure: Mutex::new(DepartureStage::Staying),
            last_request: watch::WatchSender::new(None),
        }))
    }

    pub(crate) fn settings(&self) -> &str {
        &self.settings
    }

    fn poll_interval(&self) -> Duration {
        poll_interval(self.recover_after)
    }

    /// Names the location in an error of its store.
    fn describe(&self, error: impl std::fmt::Display) -> String {
        format!("{LOCATION_PROBLEM} {}: {error}", self.archive)
    }
}

/// Starts the description of each error of the location.
pub(in crate::peer) const LOCATION_PROBLEM: &str = "savepoint location";

fn age_by_date(taken_at_ms: u64) -> Duration {
    Duration::from_millis(wall_clock_ms().saturating_sub(taken_at_ms))
}

impl Shared {
    /// Returns `None` if this peer has no location.
    pub(in crate::peer) fn savepoint_report(&self) -> Option<SavepointReport> {
        let savepoints = self.savepoints.as_ref()?;
        let (newest, failure) = self
            .own
            .state(|s| {
                let newest = s.newest_savepoint(&savepoints.settings).cloned();
                (newest, s.savepoint_problem(&savepoints.settings))
            })
            .unwrap_or_default();
        let generation =
            self.own_cluster().and_then(|own| savepoints.generations.known(|all| all.number_of(own)));
        let leads = self.own.consensus().is_some_and(|consensus| consensus.leads());
        let problem = {
            let contact = lock(&savepoints.contact);
            let of_leader = contact.sign_problem.clone().or_else(|| contact.prune_problem.clone());
            contact.problem.clone().or(failure).or(of_leader.filter(|_| leads))
        };
        Some(SavepointReport {
            location: savepoints.archive.to_string(),
            every_ms: millis(savepoints.every),
            recover_after_ms: savepoints.recover_after.map(millis),
            generation,
            age_ms: newest.as_ref().map(|newest| millis(self.age_of(newest))),
            bytes: newest.as_ref().map(|newest| newest.bytes),
            newest: newest.map(|newest| newest.name),
            problem,
        })
    }

    /// This process's settings, for a message. The name of a location never contains credentials.
    fn describe_savepoint_settings(&self) -> String {
        self.savepoints.as_ref().map_or("no `savepoints`".to_owned(), |savepoints| {
            format!("`savepoints` = {} and {}", savepoints.archive, describe_recovery(&savepoints.settings))
        })
    }

    /// On the leader, the reason for refusing a process that would not obey this cluster's fence.
    pub(in crate::peer) fn fence_refusal(&self, state: &State) -> String {
        let required = state.extension.savepoints.required.as_deref().unwrap_or_default();
        // After a restart of all processes, the leader may have other settings too. The log has only their digest.
        let settings = if self.savepoints.as_ref().is_some_and(|own| own.settings == required) {
            self.describe_savepoint_settings()
        } else {
            format!("the `savepoints` of its earlier run and {}", describe_recovery(required))
        };
        format!(
            "{OTHER_SETTINGS}. Only `standin savepoint restore` changes them, after `standin rescue` if that location \
             is unusable. The cluster has {settings}"
        )
    }

    /// Adds this process's settings to a [`Shared::fence_refusal`], because the leader only knows their digest.
    pub(in crate::peer) fn complete_refusal(&self, why: String) -> String {
        if !why.starts_with(OTHER_SETTINGS) {
            return why;
        }
        format!("{why}; this process has {}", self.describe_savepoint_settings())
    }

    /// The age by the log, which is approximate but needs no synchronised clocks, or else by the wall clock.
    fn age_of(&self, savepoint: &TakenSavepoint) -> Duration {
        self.downtime
            .age(savepoint.index, self.own.now())
            .unwrap_or_else(|| age_by_date(savepoint.taken_at_ms))
    }

    fn location_owner(&self) -> LocationOwner {
        let identity = self.identity.borrow();
        LocationOwner { cluster: identity.cluster().to_owned(), authorities: identity.authority_digests() }
    }

    /// Starts the background tasks. The identity of the disk must be known by now.
    fn start_savepoints(self: &Arc<Self>, savepoints: &Arc<PeerSavepoints>) {
        self.checkpoints.set_archive(savepoints.archive.clone());
        self.own.spawn(self.clone().follow_generations(savepoints.clone()));
        self.own.spawn(self.clone().give_signs_of_life(savepoints.clone()));
        self.own.spawn(self.clone().take_savepoints(savepoints.clone()));
        self.own.spawn(self.clone().expire_cuts(savepoints.clone()));
        self.own.spawn(self.clone().pace_uploads(savepoints.clone()));
        self.own.spawn(self.clone().lead_recovery(savepoints.clone()));
        self.own.spawn(self.clone().watch_store(savepoints.clone()));
    }
}
