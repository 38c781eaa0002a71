//! The progress of a job's tasks.

use serde::Serialize;
use standin::id::NodeId;
use standin::report::{JobReport, Report, StageReport};

use crate::Finding;
use crate::reporter::{ClusterFacts, LINE_SEPARATOR, short_cause, with_host_names};
use crate::screen::{Screen, count, json, plain, time};

/// The maximum number of stages in the output of `status` and `top`.
const STAGES_IN_SUMMARY: usize = 5;

/// What `standin tasks --json` prints.
#[derive(Serialize)]
struct TasksOutput<'a> {
    #[serde(flatten)]
    job: &'a JobReport,
    is_stale: bool,
    age_ms: Option<u64>,
}

/// A peer without a lease may also have missed the start of a job.
pub fn is_stale(report: &Report) -> bool {
    report.job_is_stale || (report.job.is_none() && !report.holds_lease)
}

pub fn verdict(report: &Report) -> Finding {
    if is_stale(report) { Finding::SomethingWaits } else { Finding::Fine }
}

/// The task time that the death of some machines would cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsavedWork {
    /// They run no tasks.
    Nothing,
    Millis(u64),
    Unknown,
}

impl UnsavedWork {
    pub fn of(report: &Report, nodes: &[NodeId]) -> Self {
        if is_stale(report) {
            return Self::Unknown;
        }
        let all = report.job.iter().flat_map(|job| &job.unsaved_ms);
        let times = all.filter(|(node, _)| nodes.contains(node)).map(|(_, ms)| *ms);
        times.reduce(u64::saturating_add).map_or(Self::Nothing, Self::Millis)
    }

    pub fn millis(self) -> Option<u64> {
        match self {
            Self::Nothing => Some(0),
            Self::Millis(ms) => Some(ms),
            Self::Unknown => None,
        }
    }

    pub fn as_cost(self) -> Option<String> {
        match self {
            Self::Nothing => None,
            Self::Millis(..1000) => Some("under 1s of task time is repeated".into()),
            Self::Millis(ms) => Some(format!("{} of task time is repeated", time(ms))),
            Self::Unknown => Some("unsaved task time is unknown".into()),
        }
    }
}

pub fn as_json(report: &Report) -> Result<String, String> {
    let no_job = JobReport::default();
    let job = report.job.as_ref().unwrap_or(&no_job);
    Ok(json(&TasksOutput { job, is_stale: is_stale(report), age_ms: report.job_age_ms })? + "\n")
}

/// A line that says why the figures after it are old or missing.
fn staleness(report: &Report) -> String {
    let why = if report.holds_lease { "gets no answer from the task scheduler" } else { "holds no lease" };
    let age = report.job_age_ms.map(|ms| format!(" These figures are {} old.", time(ms)));
    format!("The job's progress is unknown: {} {why}.{}\n", report.node, age.unwrap_or_default())
}

/// The section of `status` and `top`, after an empty line. It is empty if the cluster runs no tasks.
pub fn summary(report: &Report) -> String {
    let mut text = if report.job_is_stale { staleness(report) } else { String::new() };
    if let Some(job) = &report.job {
        let mut stages: Vec<&StageReport> = job.stages.iter().filter(|stage| !stage.is_finished).collect();
        if stages.is_empty() {
            stages.extend(job.stages.last());
        }
        for stage in stages.iter().take(STAGES_IN_SUMMARY) {
            text += &(plain(&format!("Stage {}: {stage}.", stage.name)) + "\n");
        }
        if let more @ 1.. = stages.len().saturating_sub(STAGES_IN_SUMMARY) {
            text += &format!("`standin tasks` shows {more} more.\n");
        }
        text += &pauses(job);
    }
    if text.is_empty() { text } else { format!("\n{text}") }
}

fn pauses(job: &JobReport) -> String {
    let line = |(node, ms): (&NodeId, &u64)| {
        let left = time(ms.saturating_add(999));
        format!("{node} gets no tasks for another {left}, because tasks keep failing there.\n")
    };
    job.paused_ms.iter().map(line).collect()
}

pub fn as_text(report: &Report, screen: &Screen) -> String {
    let text = if is_stale(report) { staleness(report) } else { String::new() };
    let Some(job) = report.job.as_ref().filter(|job| !job.stages.is_empty() || job.earlier_stages > 0) else {
        return if is_stale(report) { text } else { format!("{} reports no tasks.\n", report.node) };
    };
    text + &with_host_names(&stages(job, screen), &ClusterFacts::of(report).hosts)
}

/// The table of a job's stages, and their obstacles and errors.
pub fn stages(job: &JobReport, screen: &Screen) -> String {
    let mut text = String::new();
    if !job.stages.is_empty() {
        let names = ["STAGE", "DONE", "RUNNING", "WAITING", "FAILED", "TASKS/S", "TIME LEFT", "OLDEST TASK"];
        text += &screen.table(names, &[1, 2, 3, 4, 5], job.stages.iter().map(row).collect());
    }
    let mut notes = pauses(job);
    if job.earlier_stages > 0 {
        let stages = count(job.earlier_stages, "earlier stage", "earlier stages");
        let tasks = count(job.earlier_tasks.saturating_add(job.earlier_failures), "task", "tasks");
        notes += &format!("Not listed: {stages} with {tasks}.\n");
    }
    for stage in &job.stages {
        let name = plain(&stage.name);
        if let Some(why) = &stage.blocked {
            notes += &format!("Stage {name} is blocked: {}.\n", plain(why));
        }
        if stage.programs.len() > 1 {
            let programs = Vec::from_iter(stage.programs.iter().map(u64::to_string)).join(", ");
            notes += &format!("Stage {name} combines the work of programs {programs}.\n");
        }
        if !stage.errors.is_empty() {
            notes += &format!("Last errors of stage {name}:\n");
        }
        for failure in &stage.errors {
            let is_traceback = failure.error.contains(LINE_SEPARATOR);
            let why = if is_traceback { short_cause(&failure.error) } else { failure.error.clone() };
            notes += &format!("  task {} on {}: {}\n", failure.index, failure.node, plain(&why));
        }
    }
    if job.tasks.iter().flat_map(|task| &task.attempts).any(|attempt| attempt.error.is_some()) {
        notes += "To see a task's attempts and whole errors, add its index to this command.\n";
    }
    if notes.is_empty() { text } else { format!("{text}\n{notes}") }
}

fn row(stage: &StageReport) -> [String; 8] {
    let rate = |rate: f64| format!("{rate:.*}", if rate < 0.1 { 4 } else { 1 });
    let left = stage.remaining_ms.filter(|_| stage.blocked.is_none()).map(time);
    let oldest = stage.oldest.as_ref();
    let percent = (stage.partly_done > 0.0).then(|| format!(" ({}%)", (stage.fraction_done() * 100.0) as u8));
    let percent = percent.unwrap_or_default();
    [
        stage.name.clone(),
        format!("{}/{}{percent}", stage.done, stage.total),
        stage.running.to_string(),
        stage.waiting.to_string(),
        stage.failed.to_string(),
        stage.tasks_per_second.map(rate).unwrap_or_default(),
        if stage.is_finished { "finished".into() } else { left.unwrap_or_else(|| "unknown".into()) },
        oldest
            .map(|task| format!("{} on {} for {}", task.index, task.node, time(task.age_ms)))
            .unwrap_or_default(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{FILE, sample, sample_with_job};
    use crate::status;

    #[test]
    fn tasks_shows_counts_obstacles_and_errors_as_text() {
        let expected = r"STAGE              DONE  RUNNING  WAITING  FAILED  TASKS/S  TIME LEFT  OLDEST TASK
load                4/4        0        0       0      2.0  finished
fit\u{1b}[2J     30/100        8       60       2   0.0500  22m 40s    17 on worker-3 for 2m 5s
render              0/9        0        9       0           unknown

worker-2 gets no tasks for another 5s, because tasks keep failing there.
Not listed: 3 earlier stages with 12 tasks.
Last errors of stage fit\u{1b}[2J:
  task 5 on worker-2: no\u{a}\u{1b}[31mfile
Stage render is blocked: no process has a GPU.
";
        let words = |text: &str| -> Vec<String> {
            text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
        };
        assert_eq!(words(&as_text(&sample_with_job(), &FILE)), words(expected));
        assert_eq!(as_text(&sample(), &FILE), "worker-1 reports no tasks.\n");
    }

    #[test]
    fn the_table_includes_the_fractions_of_running_tasks() {
        let mut stage = sample_with_job().job.unwrap().stages.remove(1);
        stage.partly_done = 4.5;
        assert_eq!(row(&stage)[1], "30/100 (36%)");
    }

    #[test]
    fn status_has_unfinished_stages_and_the_task_time_at_risk() {
        let report = sample_with_job();
        let text = status::as_text(&report, &FILE);
        assert!(
            text.contains("2m 5s of task time is repeated") && !text.contains("nothing is lost"),
            "{text}"
        );
        let fit = r"Stage fit\u{1b}[2J: 30/100 done, 2 failed, 8 running, 3.0/min, 22m 40s left.";
        assert!(text.contains(fit) && !text.contains("Stage load"), "{text}");
        assert!(text.contains("Stage render: 0/9 done, blocked: no process has a GPU."), "{text}");
        let value: serde_json::Value = serde_json::from_str(&status::as_json(&report).unwrap()).unwrap();
        assert_eq!(value["job"]["stages"][1]["waiting"], 60);
    }

    #[test]
    fn old_or_missing_progress_is_not_presented_as_current() {
        let mut report = sample_with_job();
        (report.job_is_stale, report.job_age_ms) = (true, Some(7000));
        for text in [status::as_text(&report, &FILE), as_text(&report, &FILE)] {
            assert!(text.contains("progress is unknown") && text.contains("are 7s old"), "{text}");
            assert!(!text.contains("nothing is lost") && !text.contains("is repeated"), "{text}");
        }
        assert_eq!(verdict(&report), Finding::SomethingWaits);
        assert!(as_json(&report).unwrap().contains(r#""is_stale":true,"age_ms":7000"#));
        let mut isolated = sample();
        isolated.holds_lease = false;
        assert_eq!(as_text(&isolated, &FILE), "The job's progress is unknown: worker-1 holds no lease.\n");
    }
}
