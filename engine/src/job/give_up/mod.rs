//! The setting `give-up-after`. `rule` decides, and this file observes the process and ends it.
//!
//! It runs on the thread of `signals`, so it works while the program's runtime is blocked.

mod rule;

use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};

use self::rule::{GiveUpRule, JobSample};
use crate::Standing;
use crate::actor::ActorRef;
use crate::job::ending::{self, JobEnding};
use crate::job::exit::exit;
use crate::job::signals::CLEANUP_GRACE;
use crate::job::verdict::AreAllWaiting;
use crate::job::{Job, JobError, JobState};
use crate::peer::job_host::{BLOCKED_AFTER, CpuMeter, Departure};
use crate::peer::{Builder, Peer};
use crate::report::{Blocker, BlockerKind};
use crate::task::Spawner;
use crate::util::watch::{WatchReceiver, WatchSender};

/// The process is sampled this many times within the limit, as far as the two intervals allow.
const SAMPLES: u32 = 20;
/// A sample can take a second.
const MIN_INTERVAL: Duration = Duration::from_millis(1500);
const MAX_INTERVAL: Duration = Duration::from_secs(10);
const QUERY_DEADLINE: Duration = Duration::from_secs(1);
const SAVEPOINT_DEADLINE: Duration = Duration::from_secs(60);

/// How far `Job::start` has come.
enum WatchedProcess {
    OpeningDisk,
    Joining(Peer),
    Started(Weak<JobState>),
    /// The start has failed, or was cancelled.
    Abandoned,
}

pub(super) struct Watchdog(Arc<WatchSender<WatchedProcess>>);

impl Watchdog {
    pub(super) fn start(limit: Option<Duration>, thread: &Handle) -> Self {
        let process = WatchSender::new(WatchedProcess::OpeningDisk);
        Spawner::on(thread.clone()).spawn(watch(process.subscribe(), limit));
        Self(Arc::new(process))
    }

    pub(super) fn watch_peers(&self, builder: Builder) -> Builder {
        let process = self.0.clone();
        builder.on_begin(move |peer| drop(process.send_replace(WatchedProcess::Joining(peer))))
    }

    pub(super) fn watch_job(self, job: &Job) {
        self.0.send_replace(WatchedProcess::Started(Arc::downgrade(&job.inner)));
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if !matches!(*self.0.borrow(), WatchedProcess::Started(_)) {
            self.0.send_replace(WatchedProcess::Abandoned);
        }
    }
}

/// Applies the limit to the lookups that precede the peer's start. They log what they wait for.
pub(super) async fn limit_lookups<T>(limit: Option<Duration>, lookups: impl Future<Output = T>) -> T {
    let Some(limit) = limit else { return lookups.await };
    let why =
        "a host in the settings does not resolve or cannot be reached. Check `contacts` and `savepoints`.";
    timeout(BLOCKED_AFTER + limit, lookups).await.unwrap_or_else(|_| exit(&announce(why.into())))
}

async fn watch(mut process: WatchReceiver<WatchedProcess>, limit: Option<Duration>) {
    // Until the data directory is open, there is no peer that could report a blocker.
    if timeout(BLOCKED_AFTER, process.changed()).await.is_err() {
        crate::warn!("the data directory has not opened yet; unless it is large, check its disk");
        if timeout(limit.unwrap_or(Duration::MAX), process.changed()).await.is_err() {
            exit(&announce("the data directory does not open. Check its disk.".into()));
        }
    }
    let Some(limit) = limit else { return };
    let (mut rule, interval) = (GiveUpRule::new(limit), (limit / SAMPLES).clamp(MIN_INTERVAL, MAX_INTERVAL));
    let mut ticks = interval_at(Instant::now() + interval, interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        let cpu = CpuMeter::start();
        ticks.tick().await;
        let (peer, job) = match &*process.borrow() {
            WatchedProcess::Joining(peer) => (peer.clone(), None),
            WatchedProcess::Started(job) => match job.upgrade().map(Job::unowned) {
                Some(job) if job.host().is_usable() => (job.peer().clone(), Some(job)),
                _ => return,
            },
            WatchedProcess::OpeningDisk | WatchedProcess::Abandoned => return,
        };
        // Intervals are counted instead of clock time, which also passes while the machine is suspended.
        let sample = sample(&peer, cpu.is_busy()).await;
        let Some(blocker) = rule.step(&sample, interval) else { continue };
        let cause = announce(blocker.to_string());
        // The others can continue without a deadlocked process, but only if they keep a majority.
        let is_alone = sample.is_runtime_blocked && blocker.other_nodes == 0;
        let departure = if is_alone && is_vote_needed(&peer) { Departure::Leave } else { Departure::Suspend };
        match job {
            Some(job) => return job.give_up(cause, departure).await,
            None => exit(&cause),
        }
    }
}

async fn sample(peer: &Peer, is_cpu_busy: bool) -> JobSample {
    let host = peer.job_host();
    let mut blockers = host.blockers();
    let is_about_actor = |it: &Blocker| matches!(it.kind, BlockerKind::LostActor | BlockerKind::StalledActor);
    if blockers.iter().any(is_about_actor)
        && host.has_only_unused_dead_actors()
        && !waits_for_actors(peer).await
    {
        blockers.retain(|it| !is_about_actor(it));
    }
    if blockers.is_empty() {
        return JobSample::default();
    }
    let (own_blockers, other_blockers) = blockers.into_iter().partition(|it| it.node == *peer.node_id());
    let progress = host.known_progress().await;
    JobSample {
        own_blockers,
        other_blockers,
        job: progress.job.filter(|_| !progress.is_stale),
        newest_checkpoint: host.newest_checkpoint(),
        is_cpu_busy,
        is_runtime_blocked: host.is_runtime_blocked(),
        is_any_runtime_blocked: host.is_any_runtime_blocked(),
    }
}

/// Whether only an actor can finish the job. It may be a dead one, even if it receives no messages.
async fn waits_for_actors(peer: &Peer) -> bool {
    let Ok(name) = ActorRef::<JobEnding>::new(ending::KEY) else { return false };
    matches!(peer.ask_within(&name, AreAllWaiting, QUERY_DEADLINE).await, Ok(true))
}

fn is_vote_needed(peer: &Peer) -> bool {
    let members = peer.status().members;
    let voters = members.iter().filter(|(_, member)| member.votes);
    let others =
        voters.clone().filter(|(node, member)| *node != peer.node_id() && member.standing == Standing::Up);
    others.count() <= voters.count() / 2
}

fn announce(why: String) -> JobError {
    crate::error!(
        %why,
        advice = "remove the cause, and start the job again",
        "giving up, because give-up-after has passed without progress"
    );
    JobError::GaveUp(why)
}

impl Job {
    /// Saves what can be saved, and exits. A program that has the job's result continues instead.
    async fn give_up(self, cause: JobError, departure: Departure) {
        let (peer, host) = (self.peer(), self.host());
        if host.holds_lease() {
            // A departure waits only a few seconds for its savepoint.
            let outcome = peer.savepoint(SAVEPOINT_DEADLINE).await.map_err(|e| e.to_string());
            crate::info!(node = %peer.node_id(), ?outcome, "requested a savepoint before giving up");
        }
        // A process with a cause does not vote to fail the job when its program ends.
        let cause = self.ended_by().unwrap_or(cause);
        let cause = self.inner.end.cause.get_or_init(|| cause);
        let stop =
            async { if host.holds_lease() { self.leave(departure).await } else { peer.shutdown().await } };
        drop(timeout(self.leave_deadline() + CLEANUP_GRACE, stop).await);
        sleep(CLEANUP_GRACE).await;
        if !self.is_finished() {
            exit(cause);
        }
    }
}
