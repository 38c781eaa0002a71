//! Whether this process can run actors and save what they do. While it cannot it asks for no lease, so it counts as
//! dead, and others do its part.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

use crate::clock::millis;
use crate::id::ActorId;
use crate::limits::MAX_LINES_PER_LOOK;
use crate::peer::blockers::BlockerLog;
use crate::peer::own_process::cpu_meter::CpuMeter;
use crate::peer::own_process::disk_health::DiskWatch;
use crate::peer::own_process::waits::WaitCause;
use crate::peer::shared::Shared;
use crate::protocol::event::Event;
use crate::protocol::state::State;
use crate::report::BlockerKind;

/// How often a task is started on the runtime of the actors, to see whether it runs.
const ACTOR_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A runtime that has not run that task for this long counts as blocked.
pub(super) const ACTORS_BLOCKED: Duration = Duration::from_secs(10);
/// The problem that such a peer reports to the other members.
pub(super) const RUNTIME_BLOCKED: &str = "runs no actors: all threads of its tokio runtime are blocked";

impl Shared {
    /// Keeps this peer's own problem and waits up to date, and logs blockers. Its lease says nothing about actors,
    /// which run on other threads.
    pub(super) async fn watch_actors(self: Arc<Self>) {
        let (mut probe, mut blocked) = (self.actors.spawn(async {}), Duration::ZERO);
        let (lease_wait, runtime_wait) = (self.own.waits.track(), self.own.waits.track());
        let (mut log, mut cpu) = (BlockerLog::default(), None);
        while self.own.pause(ACTOR_PROBE_INTERVAL).await {
            if probe.is_finished() {
                (probe, blocked) = (self.actors.spawn(async {}), Duration::ZERO);
            } else {
                // Intervals are counted instead of clock time, which also passes while the whole process is frozen.
                blocked += ACTOR_PROBE_INTERVAL;
            }
            if blocked == ACTORS_BLOCKED {
                crate::warn!(
                    node = %self.own.node,
                    advice = "its actors do not fail over; move blocking code out of handlers, for example \
                     into `spawn_blocking`, and restart the peer if it is deadlocked",
                    "all actor threads are blocked; no actor runs on this peer"
                );
            }
            let problem = if blocked >= ACTORS_BLOCKED {
                Some(RUNTIME_BLOCKED.to_owned())
            } else {
                self.fence_problem().or_else(|| self.restore_problem())
            };
            self.own.problems.set_own(problem, blocked);
            cpu = (!blocked.is_zero()).then(|| cpu.unwrap_or_else(CpuMeter::start));
            // Threads that compute are probably advancing.
            if cpu.as_ref().is_some_and(|cpu| !cpu.is_busy()) {
                runtime_wait.set_since(self.runtime_wait(), self.own.now() - blocked);
            } else {
                runtime_wait.set(None);
            }
            lease_wait.set(self.lease_wait());
            self.log_blockers(&mut log);
        }
    }

    fn runtime_wait(&self) -> WaitCause {
        WaitCause::new(
            BlockerKind::Program,
            "a thread of the program's tokio runtime: all of them are blocked, and use little CPU",
            "If the program is deadlocked, restart it. Move blocking calls into `tokio::task::spawn_blocking`.",
        )
    }

    /// Why this peer could not restore an actor that no other peer runs either.
    fn restore_problem(&self) -> Option<String> {
        let me = self.own.incarnation()?;
        let stuck = |s: &State| -> Option<ActorId> {
            let mut declined = s.extension.declined.iter().take(MAX_LINES_PER_LOOK);
            let found = declined.find(|(id, by)| {
                by.contains(&me) && s.actors.line(id).is_some_and(|line| s.unable_to_restore(&line).is_some())
            });
            found.map(|(id, _)| id.clone())
        };
        let actor = self.own.state(stuck).flatten()?;
        let error = self.own.problems.restore_error(actor.kind())?;
        Some(format!("cannot restore actors of kind {}: {error}", actor.kind()))
    }

    /// Ends this peer when the runtime on which its actors run does. The peer's own threads would keep its lease.
    pub(super) async fn end_with_actors(self: Arc<Self>) {
        let (mut runs, ended) = oneshot::channel::<Infallible>();
        // Dropped with that runtime, unless this peer ends first.
        drop(self.actors.spawn(async move { runs.closed().await }));
        // Nothing is ever sent.
        let _ = ended.await;
        if !self.leavers.leaves_after_runtime() {
            self.fail(
                "the tokio runtime on which this peer was started, and which runs its actors, has shut down",
            );
        }
    }

    /// Whether this peer can save anything now, by another look at its disk. One that never will any more ends.
    pub(super) fn can_save(&self, disk: &mut DiskWatch) -> bool {
        let condition = self.store.condition();
        if let Some(why) = &condition.failure {
            self.fail(why);
            return false;
        }
        self.disks.is_full.store(self.checkpoints.is_disk_full(&condition), Ordering::Relaxed);
        let hangs = disk.hangs(self.own.now(), self.own.timing.heartbeat, condition);
        if self.disks.hangs.swap(hangs, Ordering::Relaxed) == hangs {
            return !hangs;
        }
        if hangs {
            let silent_ms = millis(disk.silent);
            crate::warn!(
                node = %self.own.node, silent_ms,
                advice = "its actors wait or fail over; the peer resumes if the disk recovers, and otherwise \
                 you must replace the disk or the machine",
                "the disk is not responding: this peer is giving up its lease"
            );
            self.own.emit(Event::DiskHangs { silent_ms });
        } else {
            crate::info!(node = %self.own.node, "the disk is responding again");
        }
        !hangs
    }
}
