//! How a process leaves the job: alone, or together with the others once all of them know the outcome.

#[cfg(feature = "job")]
use futures_util::FutureExt;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::Standing;
use crate::id::{Incarnation, NodeId};
use crate::job::ending::{Know, is_long_gone, workers};
use crate::job::retry::may_retry;
use crate::job::verdict::{DeclareStance, ProcessStance, RunVerdict};
use crate::job::{Job, JobError, Worker};
use crate::limits::{JOB_LEAVE_DEADLINE, JOB_LINGER, JOB_POLL};
use crate::peer::job_host::{Departure, WaitCause};
use crate::peer::{Peer, Timing};
use crate::report::BlockerKind;

/// The others stop waiting for a node after this many of its processes have missed the outcome: it may never stay up.
const MAX_MISSED_OUTCOMES: usize = 5;
/// How long the processes of a failed job wait for a savepoint with its finished work, unless `leave-within` is longer.
const FAILURE_SAVEPOINT_WAIT: Duration = Duration::from_secs(30);
/// A process that reaches the job's end this much later than this one is no longer just slower.
const LATE_PROCESS: Duration = JOB_LINGER.saturating_mul(2);
/// A wait for a machine that is down is announced after this long. A restarted process returns sooner.
const ABSENCE_NOTICE: Duration = Duration::from_secs(5);

impl Job {
    /// Reports that this process knows the outcome, stays while others need it to learn of that, and leaves.
    pub(in crate::job) async fn leave_together(&self, failure: Option<String>) {
        #[cfg(feature = "job")]
        self.record_end(failure.as_deref()).boxed().await;
        let departure = self.until_all_know(failure).await;
        self.inner.is_ending.store(true, Ordering::Release);
        self.leave(departure).await;
    }

    /// Waits until all other processes know the outcome, and then until all are about to end.
    async fn until_all_know(&self, failure: Option<String>) -> Departure {
        let (peer, node) = (self.peer(), self.peer().node_id());
        let savepoint_wait = FAILURE_SAVEPOINT_WAIT.max(self.inner.leave_within.unwrap_or_default());
        let departure = if failure.is_some() { Departure::Failure(savepoint_wait) } else { Departure::End };
        let (Some(me), Ok(name)) = (crate::job::own_worker(peer), self.ending()) else { return departure };
        let deadline = peer.job_host().timing().lease.max(JOB_POLL.1 * 2);
        let count_left = || workers(peer, |member| member.standing == Standing::Left).len();
        let (started, wait) = (Instant::now(), self.host().track_wait());
        let (mut answered, mut rest) = (started, JOB_POLL.0);
        // `left_before` is set once all processes know the outcome.
        let (mut left_before, mut awaited) = (None, vec![]);
        let mut is_announced = false;
        while !self.inner.end.is_leaving.load(Ordering::Acquire) {
            if let Some(why) = failure.clone() {
                let stance = ProcessStance::Fails(why);
                let confirm = DeclareStance {
                    worker: me.clone(),
                    run: self.run_number(),
                    stance,
                    version: self.version(),
                };
                if let Ok(RunVerdict::Superseded(_)) = peer.ask_within(&name, confirm, deadline).await {
                    return Departure::Leave;
                }
            }
            let know = Know { worker: me.clone(), ends: left_before.is_some() };
            match peer.ask_within(&name, know, deadline).await.map(|all| missing(peer, &all, &mut awaited)) {
                Ok(missing) if missing.is_empty() && left_before.is_some() => break,
                Ok(missing) if missing.is_empty() => {
                    wait.set(None);
                    self.inner.is_ending.store(true, Ordering::Release);
                    (left_before, answered, rest) = (Some(count_left()), Instant::now(), JOB_POLL.0);
                    continue;
                }
                Ok(missing) => {
                    answered = Instant::now();
                    if !is_announced && started.elapsed() >= ABSENCE_NOTICE {
                        is_announced = announce_absence(peer, &missing);
                    }
                    let is_late = started.elapsed() >= LATE_PROCESS;
                    wait.set(missing.first().filter(|_| is_late).map(late_process));
                }
                Err(e) if !may_retry(peer, &e) => break,
                // A process that leaves has seen that all are about to end.
                Err(_) if left_before.is_some_and(|before| count_left() > before) => break,
                Err(e) if answered.elapsed() >= JOB_LINGER => {
                    crate::info!(%node, %e, "cannot tell whether all processes know the job's outcome; leaving");
                    break;
                }
                Err(_) => {}
            }
            sleep(rest).await;
            rest = (rest * 2).min(JOB_POLL.1);
        }
        departure
    }

    /// Leaves the cluster, or waits for the departure that is in progress.
    pub(crate) async fn leave(&self, departure: Departure) {
        let peer = self.peer();
        self.start_leaving(departure);
        // A departure waits for the handlers of this peer, so they cannot wait for it.
        if !self.host().is_in_handler().await {
            peer.job_host().stopped().await;
            peer.shutdown().await;
        }
    }

    /// Starts the graceful shutdown that a signal asks for.
    #[cfg(any(feature = "job", feature = "testing"))]
    pub(crate) fn interrupt(&self, signal: &'static str) {
        if self.ended_by().is_none() {
            drop(self.inner.end.cause.set(JobError::Signal(signal)));
        }
        // Tasks learn of it first, because the same signal may have killed their subprocesses.
        self.host().announce_departure();
        self.start_leaving(if self.inner.keeps_vote { Departure::Suspend } else { Departure::Leave });
    }

    /// Returns this process's tasks and leaves, in the background. Only the first call has an effect.
    pub(in crate::job) fn start_leaving(&self, departure: Departure) {
        if self.inner.end.is_leaving.swap(true, Ordering::AcqRel) {
            return;
        }
        let job = Self::unowned(self.inner.clone());
        self.host().spawn_control(async move {
            let peer = job.peer();
            if !job.host().is_usable() {
                return peer.shutdown().await;
            }
            if let Err(why) = job.host().depart(departure, job.leave_deadline()).await {
                crate::info!(node = %peer.node_id(), %why, "this peer could not leave gracefully");
            }
        });
    }

    /// [`JOB_LEAVE_DEADLINE`] suits [`Timing::lan`]. The steps of a departure take a number of heartbeats and leases.
    /// After a signal, the setting `leave-within` takes precedence.
    pub(in crate::job) fn leave_deadline(&self) -> Duration {
        if let (Some(JobError::Signal(_)), Some(within)) =
            (self.inner.end.cause.get(), self.inner.leave_within)
        {
            return within;
        }
        let (timing, lan) = (self.host().timing(), Timing::lan());
        let slower =
            timing.lease.div_duration_f64(lan.lease).max(timing.heartbeat.div_duration_f64(lan.heartbeat));
        JOB_LEAVE_DEADLINE.mul_f64(slower.max(1.0))
    }
}

fn late_process(node: &NodeId) -> WaitCause {
    WaitCause::new(
        BlockerKind::Program,
        format!("{node} to receive the outcome of the job, which has ended"),
        format!("Every process must reach the end of the job. If the program on {node} hangs, stop it."),
    )
}

/// Returns whether one of the awaited nodes is down, and says so.
fn announce_absence(peer: &Peer, missing: &[NodeId]) -> bool {
    let absences = missing.iter().filter_map(|node| Some((peer.job_host().downtime(node)?, node)));
    let Some((downtime, absent)) = absences.min() else { return false };
    let seconds = JOB_LINGER.saturating_sub(downtime).as_secs() + 1;
    crate::warn!(
        node = %peer.node_id(), %absent, seconds,
        advice = "no action is needed",
        "the job has ended; waiting briefly in case a lost machine returns for the outcome"
    );
    true
}

/// Members that may still want the outcome: all except those that have left, have been down for long, or keep crashing.
/// `awaited` collects the processes that have been waited for.
fn missing(peer: &Peer, known_to: &BTreeMap<NodeId, Incarnation>, awaited: &mut Vec<Worker>) -> Vec<NodeId> {
    let mut missing = workers(peer, |member| match member.standing {
        Standing::Up => known_to.get(&member.node) != Some(&member.incarnation),
        Standing::Down => !is_long_gone(peer, &member.node),
        Standing::Left => false,
    });
    missing.retain(|worker| {
        let earlier = awaited.iter().filter(|other| other.node == worker.node && *other != worker).count();
        if earlier < MAX_MISSED_OUTCOMES && !awaited.contains(worker) {
            awaited.push(worker.clone());
        }
        earlier < MAX_MISSED_OUTCOMES
    });
    missing.into_iter().map(|worker| worker.node).collect()
}
