//! `standin tasks` for one task, and for a job that has ended.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use clap::Args;
use standin::id::NodeId;
use standin::identity::{Role, Token};
use standin::report::{AttemptOutcome, JobReport, TaskReport};
use tokio::task::LocalSet;

use crate::access::Access;
use crate::jobs::directory::{EndReport, JobDirectory};
use crate::map::error_log;
use crate::reporter::{ClusterFacts, LINE_SEPARATOR, with_host_names};
use crate::screen::{Screen, count, json, plain, plain_lines, write};
use crate::{Finding, tasks, watch};

#[derive(Args)]
pub struct TaskQuery {
    /// Show the attempts, machines, durations and errors of the task with this index, counted from 0.
    index: Option<u64>,
    /// The task's stage. By default, every stage that has a record of this index.
    #[arg(long, value_name = "NAME", requires = "index")]
    stage: Option<String>,
}

impl TaskQuery {
    pub fn run(&self, access: Access) -> Result<Finding, String> {
        let local = access.local_job()?;
        let log = local
            .as_ref()
            .zip(self.index)
            .and_then(|(job, index)| job.task_log(index).or_else(|| log_on_hosts(job, index)));
        let Some(log) = log.filter(|_| !access.json) else { return self.show(access, local) };
        // A log outlasts the task's record.
        let finding = self.show(access, local).unwrap_or(Finding::Fine);
        let text = Token::redact(&String::from_utf8_lossy(&log)).replace('\t', "    ");
        write(&format!("\nThe task's standard error:\n{}\n", plain_lines(text.trim_end()))).map(|_| finding)
    }

    fn show(&self, access: Access, local: Option<JobDirectory>) -> Result<Finding, String> {
        if let Some(job) = local.as_ref().filter(|job| !job.may_be_running()) {
            return self.show_ended(job, access.json);
        }
        access.run_on(local.as_ref(), async |visit| {
            let Some(index) = self.index else { return watch::tasks(visit).await };
            let report = visit.client.report().await.map_err(|e| visit.explain(&e, Role::Looker))?;
            let is_stale = tasks::is_stale(&report);
            let finding = warn_if_stale(is_stale);
            let hosts = ClusterFacts::of(&report).hosts;
            let addresses = report.members.into_iter().map(|(node, member)| (node, member.addr)).collect();
            let text =
                self.task(index, &report.job.unwrap_or_default(), &addresses, &hosts, is_stale, visit.json)?;
            write(&text)?;
            Ok(finding)
        })
    }

    fn show_ended(&self, local: &JobDirectory, is_json: bool) -> Result<Finding, String> {
        let EndReport { failure, job, is_stale, addresses, hosts } = local.end_report().ok_or_else(|| {
            format!("the job {} has stopped here without a report; resume it to see its tasks", local.name())
        })?;
        let (mut job, finding) = (job.unwrap_or_default(), warn_if_stale(is_stale));
        // The report was written while the processes were still stopping their tasks.
        for stage in &mut job.stages {
            stage.waiting = stage.waiting.saturating_add(std::mem::take(&mut stage.running));
            (stage.oldest, stage.remaining_ms) = (None, None);
        }
        let attempts = job.tasks.iter_mut().flat_map(|task| &mut task.attempts);
        for attempt in attempts.filter(|attempt| attempt.outcome == AttemptOutcome::Running) {
            attempt.outcome = AttemptOutcome::Stopped;
        }
        let outcome = failure.as_ref().map_or("The job has finished.".into(), |why| {
            format!("The job has failed: {}", plain_lines(&why.replace(LINE_SEPARATOR, "\n")))
        });
        let text = match self.index {
            Some(index) => self
                .task(index, &job, &addresses, &hosts, is_stale, is_json)
                .map_err(|why| format!("{why}\n{outcome}"))?,
            None if is_json => {
                let mut value = serde_json::json!(job);
                value["is_stale"] = is_stale.into();
                value["failure"] = failure.into();
                json(&value)? + "\n"
            }
            None => with_host_names(
                &format!("{outcome}\n\n{}", tasks::stages(&job, &Screen::of_stdout())),
                &hosts,
            ),
        };
        let log = local.run_log().map(|dir| {
            format!("The output and the files of failed attempts are in {}.\n", plain(&dir.to_string_lossy()))
        });
        write(&if is_json { text } else { text + &log.unwrap_or_default() })?;
        Ok(finding)
    }

    fn task(
        &self,
        index: u64,
        job: &JobReport,
        addresses: &BTreeMap<NodeId, SocketAddr>,
        hosts: &BTreeMap<String, String>,
        is_stale: bool,
        is_json: bool,
    ) -> Result<String, String> {
        let is_wanted = |task: &&TaskReport| {
            task.index == index && self.stage.as_ref().is_none_or(|name| *name == task.stage)
        };
        let found = Vec::from_iter(job.tasks.iter().filter(is_wanted));
        if found.is_empty() {
            let stage = self.stage.as_ref().map(|name| format!(" in stage {name:?}")).unwrap_or_default();
            let mut why = format!(
                "there is no record of task {index}{stage}. A task has none if it has not started, or has succeeded \
                 quickly at its first attempt."
            );
            if job.omitted_tasks > 0 {
                let records = count(job.omitted_tasks, "record was", "records were");
                why += &format!(" {records} dropped for lack of space; see the logs of the processes.");
            }
            return Err(why);
        }
        if is_json {
            return Ok(json(&serde_json::json!({ "tasks": found, "is_stale": is_stale }))? + "\n");
        }
        let attempts = Vec::from_iter(found.iter().map(|task| task.to_string())).join("\n\n");
        let mut text = with_host_names(&attempts, hosts) + "\n";
        for (node, addr) in addresses {
            if found.iter().flat_map(|task| &task.attempts).any(|attempt| attempt.node == *node) {
                let host =
                    hosts.get(node.as_str()).map(|host| format!(" ({})", plain(host))).unwrap_or_default();
                text += &format!("The latest address of {node}{host} is {addr}.\n");
            }
        }
        Ok(text)
    }
}

/// The standard error of a task of `standin map` that is running or has failed on a host.
fn log_on_hosts(job: &JobDirectory, index: u64) -> Option<Vec<u8>> {
    let access = job.host_access().filter(|_| job.may_be_running())?;
    let path = error_log::directory("data".as_ref()).join(index.to_string());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let logs = LocalSet::new().block_on(&runtime, access.read_file(path.to_str()?, error_log::KEPT_BYTES));
    let sections = logs.into_iter().flat_map(|(host, log)| [format!("[on {host}]\n").into_bytes(), log]);
    Some(sections.flatten().collect::<Vec<u8>>()).filter(|log| !log.is_empty())
}

fn warn_if_stale(is_stale: bool) -> Finding {
    if !is_stale {
        return Finding::Fine;
    }
    eprintln!("standin: the task scheduler did not answer, so the records may be outdated or missing");
    Finding::SomethingWaits
}
