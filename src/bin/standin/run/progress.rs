//! Polls the cluster as a viewer, to show the job's progress and its blockers.

use std::rc::Rc;
use std::time::Duration;

use standin::Client;
use standin::id::NodeId;
use standin::identity::{Role, Token};
use standin::report::Report;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::console::{Console, StageProgress};
use super::driver::ProcessLauncher;
use super::supervisor::RunEvent;
use crate::screen::plain;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this time without a report, the launcher connects again, to the addresses that the peers have by then.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);
/// Shorter stages are not shown, in milliseconds.
const MIN_STAGE_MS: u64 = 1000;

pub async fn watch(
    launcher: Rc<impl ProcessLauncher>,
    token: Token,
    console: Console,
    events: mpsc::Sender<RunEvent>,
) {
    let Ok(name) = NodeId::new("standin-run") else { return };
    let mut shown = vec![];
    loop {
        sleep(POLL_INTERVAL).await;
        let Ok(identity) = token.issue(Role::Looker, &name) else { continue };
        let Ok(client) = Client::connect(identity, launcher.client_addresses()).await else { continue };
        while let Ok(Ok(report)) = timeout(REPORT_TIMEOUT, client.report()).await {
            if report.holds_lease {
                drop(events.send(RunEvent::ClusterAnswered(report.members.len())).await);
            } else if !report.blockers.is_empty() {
                drop(events.send(RunEvent::SilenceExplained).await);
            }
            for blocker in report.blockers.iter().filter(|blocker| !shown.contains(&blocker.kind)) {
                console.notify(&format!("blocked ({}): {blocker}", blocker.kind));
            }
            // A peer without a lease does not know the blockers of the others.
            if report.holds_lease || !report.blockers.is_empty() {
                if report.blockers.is_empty() && !shown.is_empty() {
                    console.notify("no blocker is reported any more");
                }
                shown = report.blockers.iter().map(|blocker| blocker.kind).collect();
            }
            console.show_progress(current_stage(&report));
            sleep(POLL_INTERVAL).await;
        }
        console.show_progress(None);
    }
}

/// The newest unfinished stage, preferring one with running tasks.
fn current_stage(report: &Report) -> Option<StageProgress> {
    let stages = report.job.iter().flat_map(|job| &job.stages).filter(|stage| !stage.is_finished);
    let stage = stages.max_by_key(|stage| stage.running > 0)?;
    let text = if report.job_is_stale {
        format!("{}: progress is unknown; it was {}/{} done", stage.name, stage.done, stage.total)
    } else {
        format!("{}: {stage}", stage.name)
    };
    let ended = stage.done.saturating_add(stage.failed);
    let is_shown = stage.elapsed_ms >= MIN_STAGE_MS || stage.blocked.is_some();
    is_shown.then(|| StageProgress { ended, total: stage.total, text: plain(&Token::redact(&text)) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{sample, sample_with_job};

    #[test]
    fn the_running_stage_is_shown_as_text_and_old_figures_are_marked() {
        assert!(current_stage(&sample()).is_none());
        let mut report = sample_with_job();
        report.job.iter_mut().flat_map(|job| &mut job.stages).for_each(|stage| stage.elapsed_ms = 5000);
        let stage = current_stage(&report).unwrap();
        assert_eq!((stage.ended, stage.total), (32, 100));
        assert!(stage.text.starts_with(r"fit\u{1b}[2J: 30/100 done, 2 failed"), "{}", stage.text);
        report.job_is_stale = true;
        assert!(current_stage(&report).unwrap().text.ends_with("progress is unknown; it was 30/100 done"));
    }
}
