//! Runs a job with one process on each host. `plan` has the decisions, and docs/internals/launcher.md the design.
//!
//! - This file reaches the hosts, and stops or deletes a job.
//! - `session` begins a run, `launcher` follows each host, `install` prepares a host, and `finish` ends the run.
//! - `upload` sends a file to a host.
//! - `attach`, `roll` and `rescue` implement the options with those names.
//! - `local_entry` is this machine's record of a job. `records` and `disks` concern the job's output.
//!
//! Every request is idempotent, because connections fail at any time and several launchers may be attached.

mod attach;
mod disks;
mod finish;
mod install;
mod launcher;
mod local_entry;
mod records;
mod rescue;
mod roll;
mod session;
mod upload;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

pub use self::local_entry::LocalEntry;
pub use self::upload::Upload;
use super::console::Console;
use super::hosts::HostEntry;
use super::manifest::short_id;
use super::mark::HostMark;
use super::plan::{self, EndingPlan, HostCommand, HostPlan, ListedHost, RunRemedy};
use super::program::JobProgram;
use super::ssh::{HostScript, MAX_REPLIES, SshClient, SshError};
use super::survey::HostSurvey;
use crate::screen::size;

/// The delay before the first reconnection to a host, and the limit up to which it doubles.
const RECONNECT_DELAY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(8));
/// A request to a host that has just been reachable is retried for this long after its first failure.
const REQUEST_PATIENCE: Duration = Duration::from_secs(7);
/// A transfer is retried for this long. It continues where it was interrupted.
pub const TRANSFER_PATIENCE: Duration = Duration::from_secs(60);
/// An attempt that has lasted longer than a failed login has made progress, so the patience starts again.
const PROGRESS_AFTER: Duration = Duration::from_secs(25);
const READ_BYTES: usize = 64 * 1024;

/// The hosts of a run, and the means to reach them.
#[derive(Clone)]
pub struct Fleet {
    pub hosts: Vec<HostEntry>,
    pub hosts_file: PathBuf,
    pub ssh: Rc<SshClient>,
    pub console: Console,
    pub attachment: Rc<RefCell<Attachment>>,
}

/// How far a command has come, for the notice after a signal.
#[derive(Default)]
pub struct Attachment {
    /// The labels of the hosts on which this command has neither started nor found the job's process.
    pub unstarted: BTreeSet<String>,
    pub id: Option<String>,
    /// The hosts on which a setup of this command may be running.
    pub setups: BTreeSet<usize>,
}

type Surveys = Vec<Result<HostSurvey, SshError>>;

impl Fleet {
    pub fn notify(&self, slot: usize, text: &str) {
        self.console.notify(&format!("[{}] {text}", self.hosts[slot].label()));
    }

    fn survey_from(&self, slot: usize, replies: &[String]) -> HostSurvey {
        let mut survey = HostSurvey::parse(replies);
        survey.address = self.hosts[slot].address.or(survey.address);
        survey
    }

    async fn inspect(&self, slot: usize) -> Result<HostSurvey, SshError> {
        Ok(self.survey_from(slot, &self.ssh.call(&self.hosts[slot], "", HostScript::of(["inspect"])).await?))
    }

    async fn survey(&self) -> Surveys {
        join_all((0..self.hosts.len()).map(|slot| self.inspect(slot))).await
    }

    /// Runs a script, shows its notices, and returns its other replies.
    pub async fn perform(
        &self,
        slot: usize,
        id: &str,
        script: HostScript,
        upload: Option<Upload<'_>>,
    ) -> Result<Vec<String>, SshError> {
        let (mut session, mut replies) = (self.ssh.open(&self.hosts[slot], id, script).await?, vec![]);
        while let Some(reply) = session.next_reply().await? {
            match (reply.split_once(' ').unwrap_or((&reply, "")), &upload) {
                (("notice", text), _) => self.notify(slot, text),
                (("send", offset), Some(upload)) => {
                    upload
                        .send(&mut session, offset.parse().unwrap_or(0), |text| self.notify(slot, &text))
                        .await?;
                }
                (("busy", _), _) => {}
                _ => replies.extend((replies.len() < MAX_REPLIES).then_some(reply)),
            }
        }
        session.finish().await.map(|_| replies)
    }

    /// A host continues a setup without its connection, so Ctrl-C needs this request.
    pub async fn cancel_setups(&self) {
        let Attachment { id, setups, .. } = self.attachment.take();
        let id = id.unwrap_or_default();
        let cancel = |slot: usize| self.ssh.call(&self.hosts[slot], &id, HostScript::of(["cancel_setup"]));
        if timeout(REQUEST_PATIENCE, join_all(setups.into_iter().map(cancel))).await.is_err() {
            self.console.notify("a setup command may still be running on hosts that do not answer");
        }
    }

    /// Repeats an attempt after a lost connection.
    pub async fn retrying<T>(
        &self,
        slot: usize,
        patience: Duration,
        mut attempt: impl AsyncFnMut() -> Result<T, SshError>,
    ) -> Result<T, SshError> {
        let (mut end, mut delay, mut reported) = (None, RECONNECT_DELAY.0, String::new());
        loop {
            let (started, result) = (Instant::now(), attempt().await);
            let Err(SshError::Unreachable(why)) = &result else { return result };
            end.take_if(|_| started.elapsed() >= PROGRESS_AFTER);
            if Instant::now() >= *end.get_or_insert(Instant::now() + patience) {
                return result;
            }
            if *why != reported {
                self.notify(slot, &format!("{why}; trying again"));
                reported.clone_from(why);
            }
            sleep(delay).await;
            delay = (delay * 2).min(RECONNECT_DELAY.1);
        }
    }

    /// Sends a request to several hosts so that all of them execute it at the same time.
    async fn request(
        &self,
        id: &str,
        slots: &[usize],
        script: impl Fn(usize) -> HostScript,
    ) -> Vec<Result<Vec<String>, SshError>> {
        let request = async |slot: usize| {
            let call = async || self.ssh.call_simultaneously(&self.hosts[slot], id, script(slot)).await;
            self.retrying(slot, REQUEST_PATIENCE, call).await
        };
        join_all(slots.iter().copied().map(request)).await
    }

    /// Fails with one line for each host that has an error.
    fn expect_all<'a, T: 'a>(
        &self,
        what: &str,
        results: impl IntoIterator<Item = (usize, &'a Result<T, SshError>)>,
    ) -> Result<(), String> {
        let line = |(slot, result): (usize, &Result<T, SshError>)| {
            result.as_ref().err().map(|why| format!("\n  {}: {why}", self.hosts[slot].label()))
        };
        let lines: String = results.into_iter().filter_map(line).collect();
        if lines.is_empty() { Ok(()) } else { Err(format!("{what}:{lines}")) }
    }

    fn listed<'a>(&self, surveys: &'a Surveys, program: Option<&JobProgram>) -> Vec<ListedHost<'a>> {
        let listed = self.hosts.iter().zip(surveys).map(|(host, survey)| ListedHost {
            label: host.label(),
            survey: survey.as_ref().ok(),
            environment: program.map(|program| program.environment(&host.variables)).unwrap_or_default(),
        });
        listed.collect()
    }

    fn decide(
        &self,
        command: &HostCommand<'_>,
        surveys: &Surveys,
        program: Option<&JobProgram>,
    ) -> Result<HostPlan, String> {
        let jobs = surveys.iter().flatten().filter_map(|host| host.job.as_ref());
        let receipts =
            BTreeMap::from_iter(jobs.map(|job| (job.id.clone(), LocalEntry::of(&job.id).receipt())));
        plan::reconcile(command, &self.listed(surveys, program), &receipts).map_err(|mut refusal| {
            refusal
                .remedies
                .retain(|remedy| program.is_some_and(|it| !it.is_map) || *remedy != RunRemedy::Roll);
            let unreachable =
                self.expect_all("\nThese hosts do not answer", surveys.iter().enumerate()).err();
            let unreachable = unreachable.filter(|_| refusal.remedies.contains(&RunRemedy::ReachHosts));
            format!("{refusal}{}", unreachable.unwrap_or_default())
        })
    }

    /// Stops or deletes the jobs on the hosts, or only the one with this id. Each host's error replaces its survey.
    async fn end_jobs(
        &self,
        command: &HostCommand<'_>,
        id: Option<&str>,
        surveys: &mut Surveys,
    ) -> Vec<EndingPlan> {
        let Ok(HostPlan::End(mut endings)) = self.decide(command, surveys, None) else { return vec![] };
        endings.retain(|ending| id.is_none_or(|id| id == ending.id));
        let deletes = matches!(command, HostCommand::Discard { .. });
        for EndingPlan { id, slots, mark, is_whole, missing } in &endings {
            let (entry, raised) = (LocalEntry::of(id), is_whole.then(|| mark.to_string()));
            if *is_whole {
                entry.note_end(*mark);
            }
            let script = match (deletes, &raised) {
                (true, _) => HostScript::of(["discard", raised.as_deref().unwrap_or_default()]),
                (false, Some(mark)) => {
                    HostScript::of(["stop", "TERM"]).call(["raise", mark]).call(["inspect"])
                }
                (false, None) => HostScript::of(["stop", "TERM"]),
            };
            let bound = HostMark { phase: HostMark::DISCARDED.phase, ..*mark };
            let results = self.request(id, slots, |_| script.clone().under(bound)).await;
            if deletes && missing.is_empty() && results.iter().all(Result::is_ok) {
                entry.remove();
            }
            for (slot, result) in slots.iter().zip(results) {
                match (result, &surveys[*slot]) {
                    // A launcher may have finished and deleted the job since the survey.
                    (Ok(replies), _) if *is_whole && !deletes => {
                        surveys[*slot] = Ok(self.survey_from(*slot, &replies))
                    }
                    (Ok(replies), Ok(survey)) => self.report_deletion(*slot, survey, &replies),
                    (result, _) => surveys[*slot] = result.map(|_| HostSurvey::default()),
                }
            }
        }
        endings
    }

    fn report_deletion(&self, slot: usize, survey: &HostSurvey, replies: &[String]) {
        replies
            .iter()
            .filter_map(|reply| reply.strip_prefix("kept "))
            .for_each(|text| self.notify(slot, text));
        let deleted = replies.iter().find_map(|reply| reply.strip_prefix("deleted ")?.split_once(' '));
        let Some((kib, dir)) = deleted else { return };
        let bytes = size(kib.parse::<u64>().unwrap_or(0).saturating_mul(1024));
        let output = if replies.iter().any(|reply| reply == "output") { " and its output files" } else { "" };
        self.notify(
            slot,
            &format!("deleted the {} job in {dir}, with {bytes} of data{output}", survey.state()),
        );
    }

    /// Implements `--stop`, for the job with this id or else for any with this name.
    pub async fn stop(&self, discards: bool, id: Option<&str>) -> Result<(), String> {
        let command = if discards { HostCommand::Discard { starts_job: false } } else { HostCommand::Stop };
        let mut surveys = self.survey().await;
        let endings = self.end_jobs(&command, id, &mut surveys).await;
        self.expect_all("the job may still be running on these hosts", surveys.iter().enumerate())
            .map_err(|hosts| format!("{hosts}\n{}", advice_after_partial_stop(&surveys, discards)))?;
        self.console.notify(&match endings.iter().find(|ending| !ending.is_whole) {
            Some(ending) => partial_end_notice(ending, discards),
            None if discards => "the hosts no longer hold a job with this name".into(),
            None if endings.is_empty() => "the hosts hold no job with this name".into(),
            None if surveys.iter().flatten().all(|host| host.job.is_none()) => {
                "nothing was stopped, because another command has just removed the job, as a launcher does when its \
                 job finishes"
                    .into()
            }
            None => {
                "the job is stopped; to continue it, run its command with --resume; to delete its data, use \
                     --stop --discard"
                    .into()
            }
        });
        Ok(())
    }
}

fn partial_end_notice(ending: &EndingPlan, discards: bool) -> String {
    let (done, verb) = match discards {
        true => ("the listed hosts no longer hold the job", "delete"),
        false => ("the processes on the listed hosts are stopped", "stop"),
    };
    let others = Vec::from_iter(ending.missing.iter().map(ToString::to_string)).join(", ");
    format!(
        "{done}, but the job {} has other hosts too, and may still run there: {others}. To {verb} it, list all its \
         hosts",
        short_id(&ending.id)
    )
}

/// What to do after `--stop` has failed on some hosts.
fn advice_after_partial_stop(results: &Surveys, discards: bool) -> &'static str {
    if results.iter().any(|result| matches!(result, Err(SshError::Failed(_) | SshError::Refused))) {
        "Correct the errors, and repeat this command"
    } else if discards && results.iter().any(Result::is_ok) {
        // With the whole list, a later command would also delete any new job that has this name.
        "The other hosts no longer hold the job. Its directories stay there, with the logs and a record of the \
         deletion.\n  \
         - if a host is permanently gone, the deletion is complete; remove it from the hosts file before the next \
         run\n  \
         - if a host returns, repeat this command with a hosts file that lists only that host"
    } else {
        "Repeat this command when they are reachable. If they are permanently gone, nothing is left to stop"
    }
}
