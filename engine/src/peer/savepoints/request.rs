//! Asks the leader for a savepoint, and waits until the log shows its outcome.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::archive::SavepointName;
use crate::checkpoint::MAX_NAMED_DISKS;
use crate::clock::moment;
use crate::error::{CallError, Reason, unavailable};
use crate::id::ActorId;
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::own_process::waits::WaitCause;
use crate::peer::rpc::propose::undecided_read;
use crate::peer::savepoints::blocker::store_wait;
use crate::peer::savepoints::{LOCATION_PROBLEM, PeerSavepoints};
use crate::peer::shared::Shared;
use crate::peer::{Peer, disk_space};
use crate::protocol::savepoint::{ACTOR_LOST, NOT_DOWNLOADED};
use crate::protocol::state::State;
use crate::report::BlockerKind;
use crate::util::backoff::backoff;
use crate::util::lock::lock;
use crate::wire::{Answer, Request};

/// A job's result has a blocker if one attempt to save it takes longer than this.
const SLOW_ATTEMPT: Duration = Duration::from_secs(20);

/// After a recovery, a checkpoint that is not downloaded for this long counts as a failure of the savepoints.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(600);
/// The longest pause between the attempts of a request that waits for downloads, in lease durations.
const LONGEST_RETRY_LEASES: u32 = 10;

/// The reason for the last failed attempt, and since when attempts have failed for it.
#[derive(Default)]
pub(super) struct DownloadWatch(Option<(String, Instant)>);

impl DownloadWatch {
    /// Whether an attempt has failed only because a recovery is still downloading. The reason names the awaited actor,
    /// so it changes while the downloads make progress.
    pub(super) fn is_progressing(&mut self, why: &str) -> bool {
        self.0.take_if(|(before, _)| before != why);
        let (_, since) = self.0.get_or_insert_with(|| (why.to_owned(), Instant::now()));
        why.ends_with(NOT_DOWNLOADED) && since.elapsed() < DOWNLOAD_TIMEOUT
    }
}

/// Why a request was not satisfied.
pub(super) enum NoSavepoint {
    /// Asking again does not help.
    Impossible(String),
    AttemptFailed(String),
}

impl Peer {
    /// Takes a savepoint of the whole cluster, and returns its name. The actors keep running meanwhile.
    ///
    /// The savepoint contains every checkpoint that was committed before this call. It does not contain the changes
    /// that an actor has made since its last checkpoint, which a power failure would also lose. Newer savepoints
    /// replace it, unless you [keep](crate::savepoint::Location::keep) it. After a recovery, the call first waits
    /// for the download of the small checkpoints, which savepoints do not share.
    ///
    /// # Errors
    /// Returns [`Reason::Unavailable`] with the cause if the cluster has no [location](crate::Builder::savepoints), if
    /// the attempt fails or if that download is stuck, and [`Reason::Deadline`] if the savepoint takes longer than
    /// `deadline`. It is safe to retry.
    pub async fn savepoint(&self, deadline: Duration) -> Result<String, CallError> {
        let (shared, end) = (&self.shared, moment(deadline));
        shared.own.check_usable()?;
        let unset = || unavailable("this peer has no savepoint location: set `savepoints` on all peers");
        let savepoints = shared.savepoints.as_ref().ok_or_else(unset)?;
        shared.reads.catch_up(end).await.map_err(undecided_read)?;
        let (index, lease) = (shared.applied_index() + 1, shared.own.lease());
        let (mut download, mut retries) = (DownloadWatch::default(), 0);
        let wait = shared.own.waits.track();
        loop {
            let outcome = timeout_at(end, shared.savepoint_from(savepoints, index, false)).await;
            let why = match outcome.map_err(|_| CallError::unknown(Reason::Deadline))? {
                Ok(name) => return Ok(name),
                Err(NoSavepoint::Impossible(why) | NoSavepoint::AttemptFailed(why)) => why,
            };
            let pause = backoff((lease, lease * LONGEST_RETRY_LEASES), retries);
            let has_time = end.saturating_duration_since(Instant::now()) > pause * 2;
            if !(has_time && download.is_progressing(&why) && shared.space_wait().is_none()) {
                return Err(unavailable(format!("no savepoint was taken: {why}")));
            }
            wait.set(download_wait(&why));
            retries = retries.saturating_add(1);
            sleep(pause).await;
        }
    }
}

impl Shared {
    pub(super) fn applied_index(&self) -> u64 {
        self.own.applied().map_or(0, |applied| applied.read_at(|_, index, _| index))
    }

    /// Exempts a savepoint that an operator has asked for from retention.
    pub(crate) async fn keep_savepoint(&self, name: &str) -> Result<(), CallError> {
        let Some((savepoints, parsed)) = self.savepoints.as_ref().zip(SavepointName::parse(name)) else {
            return Ok(());
        };
        let why = match savepoints.archive.keep(parsed).await {
            Ok(true) => return Ok(()),
            Ok(false) => "newer ones have replaced it already".to_owned(),
            Err(e) => savepoints.describe(e),
        };
        Err(CallError::unknown(Reason::Unavailable(format!(
            "savepoint {name} was taken, but is not kept: {why}"
        ))))
    }

    /// The leader's side of a request.
    pub(crate) fn on_savepoint_request(&self, index: u64, is_for_departure: bool) -> Answer {
        if let Some(savepoints) = &self.savepoints {
            let all = &mut *lock(&savepoints.requested);
            let requested = if is_for_departure { &mut all.for_departures } else { &mut all.others };
            *requested = Some(index).max(*requested);
            savepoints.is_requested.notify_one();
        }
        Answer::Ordered
    }

    /// Waits for a savepoint at this log index or a later one, or for the next failure.
    pub(super) fn savepoint_from<'a>(
        &'a self,
        savepoints: &'a PeerSavepoints,
        index: u64,
        is_for_departure: bool,
    ) -> BoxFuture<'a, Result<String, NoSavepoint>> {
        async move {
            let (asked_at, heartbeat) = (self.applied_index(), self.own.timing.heartbeat);
            let outcome = |s: &State| {
                let newest = s.newest_savepoint(&savepoints.settings).filter(|newest| newest.index >= index);
                let failure = s.extension.savepoints.failure.clone().filter(|(at, _)| *at > asked_at);
                let error = s.savepoint_obstacle(&savepoints.settings).map(NoSavepoint::Impossible);
                let error = error.or(failure.map(|(_, why)| NoSavepoint::AttemptFailed(why)));
                newest.map(|newest| Ok(newest.name.clone())).or(error.map(Err))
            };
            loop {
                if let Some(outcome) = self.own.state(outcome).flatten() {
                    return outcome;
                }
                self.own.check_usable().map_err(|e| NoSavepoint::Impossible(e.reason.to_string()))?;
                match self.own.consensus().and_then(|consensus| Some((consensus.leader()?, consensus.id()))) {
                    Some((leader, own)) if leader == own => {
                        drop(self.on_savepoint_request(index, is_for_departure))
                    }
                    Some((leader, _)) => {
                        let request = Request::Savepoint { index, is_for_departure };
                        drop(self.rpc.ask_disk(leader, request, self.own.answer_timeout()).await);
                    }
                    None => {}
                }
                sleep(heartbeat / 2).await;
            }
        }
        .boxed()
    }

    /// Describes the wait for a download from the last savepoint, if no member has space for it.
    pub(super) fn space_wait(&self) -> Option<WaitCause> {
        let living = self.own.state(|s| Vec::from_iter(s.living().map(|(node, _)| node.clone())))?;
        let are_full = !living.is_empty() && living.iter().all(|node| lock(&self.disks.full).contains(node));
        are_full
            .then(|| disk_space::cause("the recovered data", &living[..living.len().min(MAX_NAMED_DISKS)]))
    }

    /// With automatic recovery, waits until no recovery can undo an actor's committed state.
    ///
    /// A failing store never ends this wait, because other machines may be starting the next generation from it. Fails
    /// only if this peer has ended, the cluster takes no savepoints yet, or a permanently lost actor prevents them.
    pub(crate) async fn until_in_savepoint(&self, actor: &ActorId) -> Result<(), String> {
        let automatic =
            self.savepoints.as_ref().and_then(|savepoints| Some((savepoints, savepoints.recover_after?)));
        let Some((savepoints, recover_after)) = automatic else { return Ok(()) };
        while self.reads.catch_up(moment(DEFAULT_CALL_DEADLINE)).await.is_err() {
            self.own.check_usable().map_err(|e| e.reason.to_string())?;
            sleep(self.own.timing.heartbeat).await;
        }
        let index =
            self.own.state(|s| s.actors.get(actor).map(|actor| actor.saved_at)).flatten().unwrap_or(0);
        let (mut first_failure, mut shows_failure) = (None, false);
        let mut download = DownloadWatch::default();
        let [wait, retry_wait, slow_wait] = std::array::from_fn(|_| self.own.waits.track());
        loop {
            let slow_at = Instant::now() + SLOW_ATTEMPT;
            let mut attempt = pin!(self.savepoint_from(savepoints, index, false));
            let why = loop {
                // Without a lease, the last failure may be outdated, and another blocker has the cause.
                if !self.gate.is_open() {
                    wait.set(None);
                    shows_failure = false;
                }
                // An attempt fails only after minutes of retries.
                let retried = savepoints.archive.retried_error().filter(|_| self.gate.is_open());
                let is_slow =
                    retried.is_none() && !shows_failure && self.gate.is_open() && Instant::now() >= slow_at;
                slow_wait.set(is_slow.then(slow_upload_wait));
                retry_wait.set(retried.map(|error| result_wait(&savepoints.describe(error))));
                match timeout(self.own.lease(), &mut attempt).await {
                    Ok(Ok(_)) => return Ok(()),
                    Ok(Err(NoSavepoint::Impossible(why))) => return Err(why),
                    Ok(Err(NoSavepoint::AttemptFailed(why))) => break why,
                    Err(_) => {}
                }
            };
            let space_wait = self.space_wait().filter(|_| why.ends_with(NOT_DOWNLOADED));
            shows_failure = !download.is_progressing(&why);
            if !shows_failure {
                wait.set(space_wait.unwrap_or_else(|| download_wait(&why)));
                continue;
            }
            wait.set(space_wait.unwrap_or_else(|| result_wait(&why)));
            let is_overdue = first_failure.get_or_insert_with(Instant::now).elapsed() >= recover_after;
            if is_overdue && self.gate.is_open() && !self.is_recovery_due().await {
                // The savepoint from which this generation was restored already has the result.
                if savepoints.is_finished.load(Ordering::Relaxed) {
                    return Ok(());
                }
                if why.ends_with(ACTOR_LOST) {
                    return Err(why);
                }
            }
        }
    }
}

/// Describes the wait for a recovery's download and the next upload. No process gives up on this kind of blocker.
pub(super) fn download_wait(why: &str) -> WaitCause {
    let advice = "A new savepoint is taken once the download is complete. If there is little data, check the logs of \
                  all machines for failed requests to the savepoint location.";
    let awaited = format!("a savepoint after the download of the recovered data (last attempt: {why})");
    WaitCause::new(BlockerKind::SlowTask, awaited, advice)
}

/// Describes the wait for an attempt of which this process knows no error. It may only have much to upload, so this
/// is the kind of blocker on which no process gives up.
fn slow_upload_wait() -> WaitCause {
    let advice = "The job has finished, and returns its result once the upload is complete. If it has little data, \
                  check the logs of all machines for failed requests to the savepoint location.";
    WaitCause::new(BlockerKind::SlowTask, "the job's result to be saved in a savepoint", advice)
}

/// Describes the wait for a savepoint with the job's result, after an attempt has failed for this reason.
fn result_wait(why: &str) -> WaitCause {
    let problem = format!("job's result to be saved ({why})");
    let consequence = "The job has finished, and returns its result once this is fixed.";
    if why.contains(LOCATION_PROBLEM) {
        store_wait(&problem, consequence)
    } else {
        WaitCause::new(BlockerKind::Call, format!("the {problem}"), consequence)
    }
}
