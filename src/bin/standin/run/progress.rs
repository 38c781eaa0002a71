//! Polls the cluster as a viewer, to show the job's progress and its blockers.

use std::rc::Rc;
use std::time::Duration;

use standin::Client;
use standin::id::NodeId;
use standin::identity::{Role, Token};
use standin::limits::ACTORS_TOLD;
use standin::report::{BlockerKind, JobReport, Report};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::console::{Console, StageProgress};
use super::driver::ProcessLauncher;
use super::supervisor::RunEvent;
use crate::screen::{count, plain};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this time without a report, the launcher connects again, to the addresses that the peers have by then.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);
/// Shorter stages are not shown, in milliseconds.
const MIN_STAGE_MS: u64 = 1000;
/// The bar shows a percentage, so that it also advances within long tasks.
const BAR_STEPS: u64 = 100;
/// Without progress, blockers are over only after this time: a process needs a while to report a new wait.
const UNBLOCKED_AFTER: Duration = Duration::from_secs(120);
const STARTED_OVER: &str = "all disks of the job were lost, so it has started again from the beginning. With the \
                            setting `savepoints`, a job survives that";

pub async fn watch(
    launcher: Rc<impl ProcessLauncher>,
    token: Token,
    console: Console,
    events: mpsc::Sender<RunEvent>,
) {
    let Ok(name) = NodeId::new("standin-run") else { return };
    let (mut notices, started) = (ReportNotices::default(), Instant::now());
    let mut done = 0;
    loop {
        sleep(POLL_INTERVAL).await;
        let Ok(identity) = token.issue(Role::Looker, &name) else { continue };
        let Some(connection) = launcher.connect(identity).await else { continue };
        let client = &connection.client;
        while let Ok(Ok(report)) = timeout(REPORT_TIMEOUT, client.report()).await {
            if report.holds_lease {
                drop(events.send(RunEvent::ClusterAnswered(report.members.len())).await);
            } else if !report.blockers.is_empty() {
                drop(events.send(RunEvent::SilenceExplained).await);
            }
            if report.holds_lease && !report.job_is_stale {
                let is_working = report.job.as_ref().is_some_and(|job| has_task_activity(job, &mut done))
                    || may_have_actors(client).await;
                drop(events.send(RunEvent::JobObserved { is_working }).await);
            }
            console.observe(&report);
            notices.update(&report, started.elapsed()).iter().for_each(|notice| console.notify(notice));
            console.show_progress(progress_of(&report));
            sleep(POLL_INTERVAL).await;
        }
        console.show_progress(None);
    }
}

/// Whether tasks have finished since there were `done`, or may be saving progress. The scheduler reports a stage as
/// blocked if its task keeps losing processes without saving.
fn has_task_activity(job: &JobReport, done: &mut u64) -> bool {
    std::mem::replace(done, job.done_tasks()) != *done
        || job.stages.iter().any(|stage| stage.running > 0 && stage.blocked.is_none())
}

/// No report shows the progress of the program's own actors, so a job that has any counts as working.
async fn may_have_actors(client: &Client) -> bool {
    let Ok(Ok(actors)) = timeout(REPORT_TIMEOUT, client.actor_reports("*", None, ACTORS_TOLD)).await else {
        // A process that is crashing does not answer, which is no sign of work.
        return false;
    };
    actors.len() == ACTORS_TOLD || actors.iter().any(|actor| !actor.id.kind().starts_with("standin."))
}

/// Decides what to tell the user about each report.
#[derive(Default)]
struct ReportNotices {
    shown: Vec<BlockerKind>,
    /// When the job was last blocked or without a lease.
    blocked_at: Duration,
    /// The highest number of finished tasks so far.
    done: u64,
    has_shown_reuse: bool,
    /// The highest index of the cluster's log so far.
    applied: u64,
}

impl ReportNotices {
    fn update(&mut self, report: &Report, now: Duration) -> Vec<String> {
        let new =
            Vec::from_iter(report.blockers.iter().filter(|blocker| !self.shown.contains(&blocker.kind)));
        let mut notices =
            Vec::from_iter(new.iter().map(|blocker| format!("blocked ({}): {blocker}", blocker.kind)));
        self.shown.extend(new.iter().map(|blocker| blocker.kind));
        let done = report.job.as_ref().map_or(0, JobReport::done_tasks);
        if report.holds_lease && report.job.is_some() && !report.job_is_stale {
            // A recovery from a savepoint also repeats tasks, but continues the numbering of the log.
            if done < self.done && report.applied < self.applied {
                (self.done, self.applied) = (0, 0);
                notices.push(STARTED_OVER.into());
            }
            self.applied = self.applied.max(report.applied);
        }
        // A blocker also disappears when its process gives up, and a peer without a lease knows only its own.
        if !report.holds_lease || !report.blockers.is_empty() {
            self.blocked_at = now;
        } else if !self.shown.is_empty() && (done > self.done || now >= self.blocked_at + UNBLOCKED_AFTER) {
            self.shown.clear();
            notices.push("no blocker is reported any more".into());
        }
        self.done = self.done.max(done);
        let reused = report.job.as_ref().map_or(0, |job| job.reused_tasks);
        if reused > 0 && !std::mem::replace(&mut self.has_shown_reuse, true) {
            let tasks = count(reused, "task", "tasks");
            notices.push(format!(
                "reusing the stored results of {tasks}, except in stages that the program revises"
            ));
        }
        notices
    }
}

/// The newest unfinished stage, preferring one with running tasks.
pub fn progress_of(report: &Report) -> Option<StageProgress> {
    // Reports are also stale during a failover and at the end of a job, where old figures would suggest lost work.
    if report.job_is_stale && report.blockers.is_empty() {
        return None;
    }
    let stages = report.job.iter().flat_map(|job| &job.stages).filter(|stage| !stage.is_finished);
    let stage = stages.max_by_key(|stage| stage.running > 0)?;
    let text = if report.job_is_stale {
        format!("{}: progress is unknown; it was {}/{} done", stage.name, stage.done, stage.total)
    } else if let Some(blocker) = report.blockers.first() {
        // The estimate of the time left assumes that the job advances.
        format!("{}: {}/{} done, blocked ({})", stage.name, stage.done, stage.total, blocker.kind)
    } else {
        format!("{}: {stage}", stage.name)
    };
    let ended = (stage.fraction_done() * BAR_STEPS as f64).round() as u64;
    let is_shown = stage.elapsed_ms >= MIN_STAGE_MS || stage.blocked.is_some();
    is_shown.then(|| StageProgress { ended, total: BAR_STEPS, text: plain(&Token::redact(&text)) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{sample, sample_with_job};

    const BLOCKER: &str =
        r#"{"kind":"disk","node":"a","other_nodes":0,"awaited":"x","waited_ms":1,"advice":""}"#;

    #[test]
    fn a_blocker_is_over_only_when_the_job_advances_or_after_a_long_time() {
        let mut free = sample_with_job();
        free.job.iter_mut().flat_map(|job| &mut job.stages).for_each(|stage| stage.elapsed_ms = 5000);
        let (mut blocked, mut advanced) = (free.clone(), free.clone());
        blocked.blockers.push(serde_json::from_str(BLOCKER).unwrap());
        advanced.job.as_mut().unwrap().stages[0].done += 1;
        let mut notices = ReportNotices::default();
        let reports =
            [(&blocked, 0), (&free, 1), (&blocked, 30), (&advanced, 31), (&blocked, 32), (&free, 152)];
        let counts = reports.map(|(report, at)| notices.update(report, Duration::from_secs(at)).len());
        assert_eq!(counts, [1, 0, 0, 1, 1, 1]);
        assert!(progress_of(&blocked).unwrap().text.ends_with("30/100 done, blocked (disk)"));
    }

    #[test]
    fn a_new_cluster_in_place_of_the_jobs_is_announced_once() {
        let mut notices = ReportNotices::default();
        let is_announced = [(40, 4), (39, 4), (41, 3), (30, 0), (31, 0)].map(|(applied, done)| {
            let mut report = sample_with_job();
            report.applied = applied;
            report.job.as_mut().unwrap().stages[0].done = done;
            notices.update(&report, Duration::ZERO) == [STARTED_OVER]
        });
        assert_eq!(is_announced, [false, false, false, true, false]);
    }

    #[test]
    fn the_running_stage_is_shown_as_text_and_old_figures_are_marked() {
        assert!(progress_of(&sample()).is_none());
        let mut report = sample_with_job();
        report.job.iter_mut().flat_map(|job| &mut job.stages).for_each(|stage| stage.elapsed_ms = 5000);
        let stage = progress_of(&report).unwrap();
        assert_eq!((stage.ended, stage.total), (32, 100));
        assert!(stage.text.starts_with(r"fit\u{1b}[2J: 30/100 done, 2 failed"), "{}", stage.text);
        report.job_is_stale = true;
        assert!(progress_of(&report).is_none());
        report.blockers.push(serde_json::from_str(BLOCKER).unwrap());
        assert!(progress_of(&report).unwrap().text.ends_with("progress is unknown; it was 30/100 done"));
    }
}
