//! Runs a job with one process on each host.
//!
//! The hosts hold all state of the job, including its token, so any launcher can take over. Every function of
//! `host.sh` is idempotent, because connections fail at any time and several launchers may be attached.

mod disks;
mod guarded_calls;
mod local_entry;
mod records;
mod roll;
mod session;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;

use self::local_entry::LocalEntry;
use super::console::{Console, PrefixedOutput, StdStream};
use super::driver::ProcessLauncher;
use super::hosts::HostEntry;
use super::program::{JobProgram, OWNED_VARIABLES, SETTINGS_FILE, cluster_variables};
use super::roll_plan::ProgramNumbers;
use super::ssh::{SshClient, SshError, SshSession, shell_line};
use super::supervisor::{ProcessExit, RunEvent};
use super::survey::{
    HostSurvey, InstalledJob, ResumeNumbers, fingerprint_parts, has_unlisted_host, parse_exit,
    share_last_resumes,
};
use crate::screen::size;

/// The delay before the first reconnection to a host, and the limit up to which it doubles.
const RECONNECT_DELAY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(8));
/// A launcher that reattaches shows this much of the earlier standard error, and all of the standard output.
const REPLAYED_STDERR_BYTES: u64 = 16 * 1024;
const READ_BYTES: usize = 64 * 1024;
const SUPERSEDED: &str = "another command has resumed the job with its own program, arguments and variables, so this \
                          one restarts no process. Detach with Ctrl-C, and run that command again";

/// The hosts of a run, and the means to reach them.
pub struct Fleet {
    pub hosts: Vec<HostEntry>,
    pub ssh: SshClient,
    pub console: Console,
    /// The labels of the hosts on which this command has neither started nor found the job's process.
    pub unstarted: Rc<RefCell<BTreeSet<String>>>,
}

type Surveys = Vec<Result<HostSurvey, SshError>>;

impl Fleet {
    async fn inspect(&self, slot: usize) -> Result<HostSurvey, SshError> {
        let host = &self.hosts[slot];
        let mut survey = HostSurvey::parse(&self.ssh.call(host, "", &["inspect"]).await?);
        survey.address = host.address.or(survey.address);
        Ok(survey)
    }

    /// Inspects all hosts, and discards the jobs that have ended while their host was unreachable, or else all jobs.
    async fn survey(&self, discards_all: bool) -> Surveys {
        let surveys = join_all((0..self.hosts.len()).map(|slot| self.inspect(slot))).await;
        let ended = &ended_jobs(&surveys);
        let listed = &addresses_of(&surveys);
        let clean = async |(slot, survey): (usize, Result<HostSurvey, SshError>)| {
            let survey = survey?;
            let Some(job) = survey.job.as_ref().filter(|job| discards_all || ended.contains(&job.id)) else {
                return Ok(survey);
            };
            // A later command completes a deletion only for the sake of a listed host that is unreachable now.
            let has_unlisted = discards_all && has_unlisted_host(&survey, listed);
            let is_partial = has_unlisted || (discards_all && !listed.contains(&None));
            let words = ["discard", if is_partial { "partly" } else { "" }];
            let replies = self.ssh.call(&self.hosts[slot], &job.id, &words).await?;
            if !has_unlisted {
                LocalEntry::remove(&job.id);
            }
            if let Some((kib, dir)) =
                replies.iter().find_map(|reply| reply.strip_prefix("deleted ")?.split_once(' '))
            {
                let bytes = size(kib.parse::<u64>().unwrap_or(0).saturating_mul(1024));
                let (label, state) = (self.hosts[slot].label(), survey.state());
                let output =
                    if replies.iter().any(|reply| reply == "output") { " and its output files" } else { "" };
                self.console.notify(&format!(
                    "[{label}] deleted the {state} job in {dir}, with {bytes} of data{output}"
                ));
            }
            self.inspect(slot).await
        };
        let mut surveys = join_all(surveys.into_iter().enumerate().map(clean)).await;
        share_last_resumes(surveys.iter_mut().flatten().collect());
        surveys
    }

    /// Fails with one line for each host that has an error.
    fn expect_all<T>(&self, what: &str, results: &[Result<T, SshError>]) -> Result<(), String> {
        let line = |(host, result): (&HostEntry, &Result<T, SshError>)| {
            result.as_ref().err().map(|why| format!("\n  {}: {why}", host.label()))
        };
        let lines: String = self.hosts.iter().zip(results).filter_map(line).collect();
        if lines.is_empty() { Ok(()) } else { Err(format!("{what}:{lines}")) }
    }

    /// Implements `--stop`.
    pub async fn stop(&self, discards: bool) -> Result<(), String> {
        let surveys = self.survey(discards).await;
        let is_partial = omits_host(&surveys);
        let stop = async |(host, survey): (&HostEntry, Result<HostSurvey, SshError>)| match survey?.job {
            Some(job) => {
                if !is_partial {
                    LocalEntry::note_stop(&job.id);
                }
                self.ssh.call_simultaneously(host, &job.id, &["stop", "TERM"]).await.map(|_| true)
            }
            None => Ok(false),
        };
        let stopped = join_all(self.hosts.iter().zip(surveys).map(stop)).await;
        self.expect_all("the job may still be running on these hosts", &stopped)
            .map_err(|hosts| format!("{hosts}\n{}", advice_after_partial_stop(&stopped, discards)))?;
        self.console.notify(if is_partial {
            "the processes on the listed hosts are stopped, but the job was started with other hosts too, and may \
             still run there; to stop it, list all its hosts; to continue it, run its command with --resume"
        } else if stopped.contains(&Ok(true)) {
            "the job is stopped; to continue it, run its command with --resume; to delete its data, use \
             --stop --discard"
        } else if discards {
            "the hosts no longer hold a job with this name"
        } else {
            "the hosts hold no job with this name"
        });
        Ok(())
    }
}

fn addresses_of(surveys: &Surveys) -> Vec<Option<IpAddr>> {
    surveys.iter().map(|survey| survey.as_ref().ok()?.address).collect()
}

/// Whether the job was started with a host that the command does not list.
fn omits_host(surveys: &Surveys) -> bool {
    let listed = addresses_of(surveys);
    surveys.iter().flatten().any(|survey| has_unlisted_host(survey, &listed))
}

/// Whether any host has declined a call of `unless_resumed`.
fn is_declined(results: &[Result<Vec<String>, SshError>]) -> bool {
    results.iter().flatten().flatten().any(|reply| reply.starts_with("resumed since "))
}

/// What to do after `--stop` has failed on some hosts.
fn advice_after_partial_stop(results: &[Result<bool, SshError>], discards: bool) -> &'static str {
    if results.iter().any(|result| matches!(result, Err(SshError::Failed(_)))) {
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

/// The jobs that a command has tried to delete on all their hosts.
fn ended_jobs(surveys: &Surveys) -> Vec<String> {
    let mut ended = Vec::from_iter(surveys.iter().flatten().flat_map(|survey| survey.ended.clone()));
    ended.retain(|id| !surveys.iter().flatten().any(|survey| survey.vacated.contains(id)));
    ended
}

struct HostSlot {
    address: Option<IpAddr>,
    /// How much of the standard output and the standard error has been printed. `None` before the first attachment.
    offsets: Option<[u64; 2]>,
    /// Whether the calls that start the process have run. Until then, every attempt repeats the steps of a resume.
    has_attached: bool,
    is_reachable: bool,
    /// Ends the wait for a process that this launcher may not stop, because it belongs to a later resume.
    taken_over: Rc<Notify>,
}

impl HostSlot {
    fn new(survey: Option<&HostSurvey>) -> Self {
        Self {
            address: survey.and_then(|survey| survey.address),
            offsets: None,
            has_attached: false,
            is_reachable: survey.is_some(),
            taken_over: Rc::default(),
        }
    }
}

struct HostLauncher {
    fleet: Fleet,
    program: JobProgram,
    job: InstalledJob,
    port: u16,
    /// The ids of earlier jobs, which hosts that were unreachable may still hold.
    ended: Vec<String>,
    /// Whether the job had an outcome before this run, which then starts no process.
    has_ended: bool,
    /// Whether each host gets this command's program and settings when it is first reached.
    updates_hosts: bool,
    resumes: ResumeNumbers,
    slots: RefCell<Vec<HostSlot>>,
    /// The ids of all disks on which the job may have written output files.
    disks: RefCell<BTreeSet<String>>,
    /// The number of `program`.
    number: u64,
    numbers: ProgramNumbers,
}

impl HostLauncher {
    async fn call(&self, slot: usize, words: &[&str]) -> Result<Vec<String>, SshError> {
        self.fleet.ssh.call(&self.fleet.hosts[slot], &self.job.id, words).await
    }

    async fn call_simultaneously(&self, slot: usize, words: &[&str]) -> Result<Vec<String>, SshError> {
        self.fleet.ssh.call_simultaneously(&self.fleet.hosts[slot], &self.job.id, words).await
    }

    /// Installs a new job. Of two concurrent launchers, only one succeeds on the host with the lowest address.
    async fn install_everywhere(&self) -> Result<(), String> {
        let slots = 0..self.fleet.hosts.len();
        let first = slots.clone().min_by_key(|slot| self.slots.borrow()[*slot].address).unwrap_or(0);
        let label = self.fleet.hosts[first].label();
        self.install(first).await.map_err(|why| format!("nothing was started: {label}: {why}"))?;
        let install = async |slot| if slot == first { Ok(()) } else { self.install(slot).await };
        let result = self.fleet.expect_all("nothing was started", &join_all(slots.map(install)).await);
        if result.is_err() {
            self.on_reachable_hosts(&["discard"]).await;
        }
        result
    }

    async fn install(&self, slot: usize) -> Result<(), SshError> {
        self.upload(slot, &["install"]).await
    }

    /// Sends the files, and then the token and the program to this function of `host.sh`.
    async fn upload(&self, slot: usize, function: &[&str]) -> Result<(), SshError> {
        self.fleet.send_files(slot, &self.job, &self.program).await?;
        let unreadable = |e: std::io::Error| SshError::Failed(format!("cannot read the program: {e}"));
        let file = tokio::fs::File::open(&self.program.path).await.map_err(unreadable)?;
        let size = file.metadata().await.map_err(unreadable)?.len().to_string();
        let name = self.program.path.file_name().unwrap_or_default().to_string_lossy();
        let arguments = [
            self.job.fingerprint.as_str(),
            &self.number.to_string(),
            &self.numbers.to_text(),
            SETTINGS_FILE,
            name.trim_start_matches('.'),
            &size,
            &self.program.origin().to_line(),
        ];
        let call = shell_line(function.iter().chain(&arguments))?;
        let mut session = self.fleet.ssh.open(&self.fleet.hosts[slot], &self.job.id, &call).await?;
        session.send(format!("{}\n", self.job.token).as_bytes()).await?;
        session.send(tokio::io::BufReader::with_capacity(READ_BYTES, file)).await?;
        session.finish().await.map(drop)
    }

    fn awaits_update(&self, slot: usize) -> bool {
        self.updates_hosts && !self.slots.borrow()[slot].has_attached
    }

    /// Stops the host's process and gives the job this command's program, unless the process is running with it.
    async fn update(&self, slot: usize, survey: HostSurvey) -> Result<HostSurvey, SshError> {
        let Some(held) = survey.job.as_ref().filter(|held| held.id == self.job.id) else { return Ok(survey) };
        let environment = self.program.environment(&self.fleet.hosts[slot].variables);
        if survey.is_running
            && held.fingerprint == self.job.fingerprint
            && survey.environment == Some(environment)
        {
            return Ok(survey);
        }
        let has_this_program = survey.program == self.number
            && fingerprint_parts(&held.fingerprint).0 == fingerprint_parts(&self.job.fingerprint).0;
        if !has_this_program || survey.is_incomplete {
            let function = if has_this_program { "stage" } else { "restage" };
            self.upload(slot, &["unless_resumed", &self.resumes.current.to_string(), function]).await?;
        }
        let adopt =
            ["adopt", &self.job.fingerprint, &self.number.to_string(), &self.program.origin().to_line()];
        if is_declined(&[Ok(self.call_unless_resumed(slot, &adopt).await?)]) {
            return Err(SshError::Failed("another command has resumed the job".into()));
        }
        self.fleet.inspect(slot).await
    }

    /// Restores deleted files and an outdated setup on a host, if the host has this launcher's program.
    async fn repair(&self, slot: usize, survey: &HostSurvey) -> Result<(), SshError> {
        let program_of =
            |job: &InstalledJob| (job.id.clone(), fingerprint_parts(&job.fingerprint).0.to_owned());
        let has_this_program = survey.job.as_ref().map(program_of) == Some(program_of(&self.job));
        let is_idle = !survey.is_running && !survey.is_on_trial;
        let lacks_work = self.program.files.is_some() && !survey.has_working_directory;
        let has_lost_files = survey.is_incomplete || lacks_work;
        if self.has_ended || !has_this_program || !is_idle || !(has_lost_files || survey.has_later_setup) {
            return Ok(());
        }
        // A roll marks only one host, and may have staged files on this one that the upload would remove.
        let reachable = (0..self.fleet.hosts.len()).filter(|slot| self.slots.borrow()[*slot].is_reachable);
        if join_all(reachable.map(|slot| self.fleet.inspect(slot)))
            .await
            .iter()
            .flatten()
            .any(|it| it.is_rolling)
        {
            return Ok(());
        }
        if !has_lost_files {
            return self.fleet.send_files(slot, &self.job, &self.program).await;
        }
        let (label, console) = (self.fleet.hosts[slot].label(), &self.fleet.console);
        console.notify(&format!("[{label}] has lost some of the job's files; sending them again"));
        let replies = if lacks_work { self.call(slot, &["abandon_work"]).await? } else { vec![] };
        for text in replies.iter().filter_map(|reply| reply.strip_prefix("notice ")) {
            console.notify(&format!("[{label}] {text}"));
        }
        self.upload(slot, &["stage"]).await
    }

    /// Fails if another command has replaced this launcher's program on all other hosts.
    async fn check_current(&self) -> Result<(), SshError> {
        let mut is_replaced = false;
        for slot in (0..self.fleet.hosts.len()).filter(|slot| self.slots.borrow()[*slot].is_reachable) {
            let awaits_update = self.awaits_update(slot);
            match self.fleet.inspect(slot).await {
                Ok(HostSurvey { job: Some(job), program, .. }) if job.id == self.job.id => {
                    if program == self.number || awaits_update {
                        return Ok(());
                    }
                    is_replaced = true;
                }
                _ => {}
            }
        }
        let why =
            "the job now has another program. Detach with Ctrl-C, and run the command with that program";
        if is_replaced { Err(SshError::Failed(why.into())) } else { Ok(()) }
    }

    /// Fails if an installation would start the job from scratch, although its data exists under another host name.
    async fn check_not_renamed(&self, survey: &HostSurvey) -> Result<(), SshError> {
        let Some(advice) = survey.renaming_advice(|job| job.id == self.job.id) else { return Ok(()) };
        let hosts = join_all((0..self.fleet.hosts.len()).map(|slot| self.fleet.inspect(slot))).await;
        if !self.program.has_savepoints() && hosts.iter().flatten().all(|host| !host.has_data) {
            // The run waits, because the other hosts may return with their names.
            return Err(SshError::Unreachable(advice));
        }
        Ok(())
    }

    /// Whether a later command has resumed the job with other arguments or variables than this one would pass, or
    /// before this one could install its program.
    async fn is_superseded(&self, slot: usize, survey: &HostSurvey) -> bool {
        let shows_it = |slot: usize, host: &HostSurvey| {
            let Some(job) = host.job.as_ref().filter(|job| job.id == self.job.id) else { return false };
            let environment = self.program.environment(&self.fleet.hosts[slot].variables);
            let is_same = host.environment.as_ref().is_none_or(|held| *held == environment)
                && fingerprint_parts(&job.fingerprint).1 == fingerprint_parts(&self.job.fingerprint).1;
            (host.resumes > self.resumes.current && !is_same)
                || (self.awaits_update(slot) && self.resumes.is_overtaken_on(host))
        };
        if survey.job.is_some() {
            return shows_it(slot, survey);
        }
        let reachable = (0..self.fleet.hosts.len()).filter(|slot| self.slots.borrow()[*slot].is_reachable);
        let ask = async |slot| self.fleet.inspect(slot).await.is_ok_and(|host| shows_it(slot, &host));
        join_all(reachable.map(ask)).await.contains(&true)
    }

    /// Makes sure that the host has this job, and returns the calls that start its process.
    async fn prepare(&self, slot: usize, mut survey: HostSurvey) -> Result<Vec<u8>, SshError> {
        self.repair(slot, &survey).await?;
        let is_first = !self.slots.borrow()[slot].has_attached;
        if self.has_ended && self.resumes.outdates(&survey) {
            return Err(SshError::Failed("the host has missed the last run of the job".into()));
        }
        if is_first && !self.has_ended && (self.updates_hosts || self.resumes.is_missed_by(&survey)) {
            survey = self.update(slot, survey).await?;
        }
        if is_first && !self.has_ended && survey.vacated.contains(&self.job.id) {
            self.call(slot, &["readmit"]).await?;
            survey = self.fleet.inspect(slot).await?;
        }
        let resumes = is_first && survey.is_stopped && !self.has_ended;
        match &survey.job {
            Some(job) if job.id == self.job.id => {
                let is_kept = !resumes || survey.is_running;
                let skipped =
                    if is_kept { survey.stderr_bytes.saturating_sub(REPLAYED_STDERR_BYTES) } else { 0 };
                self.slots.borrow_mut()[slot].offsets.get_or_insert([0, skipped]);
            }
            _ if survey.ended.contains(&self.job.id) => return Ok(vec![]),
            Some(job) if !self.ended.contains(&job.id) => {
                return Err(SshError::Failed("the host holds a different job with this name".into()));
            }
            _ if self.has_ended => return Err(SshError::Failed("the host does not hold the job".into())),
            old => {
                if let Some(old) = old {
                    self.fleet.ssh.call(&self.fleet.hosts[slot], &old.id, &["discard"]).await?;
                }
                self.check_current().await?;
                self.check_not_renamed(&survey).await?;
                let label = self.fleet.hosts[slot].label();
                self.fleet.console.notify(&format!("[{label}] does not hold the job; installing it there"));
                self.install(slot).await?;
                self.slots.borrow_mut()[slot].offsets = Some([0, 0]);
            }
        }
        if self.has_ended {
            return Ok(vec![]);
        }
        self.register_disk(slot).await?;
        let unknown = || SshError::Failed("its address is unknown; add address=IP to the hosts file".into());
        let start = self.start_call(slot, survey.address.ok_or_else(unknown)?)?;
        let start =
            [format!("(raise resumes {}) || exit\n", self.resumes.current).into_bytes(), start].concat();
        let guard = if is_first && (self.updates_hosts || self.resumes.is_resume()) {
            format!("known_resume={}\n", self.resumes.current)
        } else {
            String::new()
        };
        let reset = if resumes { &b"(resume) || exit\n"[..] } else { b"" };
        // The subshell releases the locks before the logs are followed.
        Ok([b"(\n", guard.as_bytes(), reset, &start, b") || exit\n"].concat())
    }

    fn start_call(&self, slot: usize, address: IpAddr) -> Result<Vec<u8>, SshError> {
        self.slots.borrow_mut()[slot].address = Some(address);
        let host = &self.fleet.hosts[slot];
        // An address from the hosts file may be that of a NAT, which the host cannot bind.
        let listen = match host.address.filter(|address| !address.is_loopback()) {
            Some(IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
            Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            None => address,
        };
        let cluster = cluster_variables(
            SocketAddr::new(listen, self.port),
            SocketAddr::new(address, self.port),
            SocketAddr::new(listen, self.port + 1),
            &self.addresses(self.port),
            self.fleet.hosts.len(),
        );
        let own =
            host.variables.clone().into_iter().chain(cluster).map(|(name, value)| format!("{name}={value}"));
        let setup =
            shell_line(["export".to_owned()].into_iter().chain(self.program.assignments()).chain(own))?;
        let arguments = self.program.arguments.iter().map(|argument| argument.as_bytes());
        let contacts = Vec::from_iter(self.addresses(self.port).iter().map(|addr| addr.ip().to_string()));
        let started = format!("{} {}", self.program.environment(&host.variables), contacts.join(" "));
        let start = shell_line([&b"start"[..], &setup, started.as_bytes()].into_iter().chain(arguments))?;
        Ok([shell_line(["unset"].into_iter().chain(OWNED_VARIABLES))?, start].concat())
    }

    fn addresses(&self, port: u16) -> Vec<SocketAddr> {
        self.slots.borrow().iter().filter_map(|slot| Some(SocketAddr::new(slot.address?, port))).collect()
    }

    /// Follows the process over one connection. `start` has the calls that start it, and is empty once they have run.
    async fn attach(
        &self,
        slot: usize,
        start: &mut Option<Vec<u8>>,
        outputs: &mut [PrefixedOutput; 2],
        events: &mpsc::Sender<RunEvent>,
    ) -> Result<ProcessExit, SshError> {
        if start.as_ref().is_none_or(|calls| !calls.is_empty()) {
            let survey = self.fleet.inspect(slot).await?;
            if !self.has_ended && self.is_superseded(slot, &survey).await {
                self.fleet.console.notify(SUPERSEDED);
                return Ok(ProcessExit::Stopped);
            }
            if start.is_none() {
                *start = Some(self.prepare(slot, survey).await?);
            }
        }
        let calls = start.get_or_insert_default();
        let [out, err] = self.slots.borrow()[slot].offsets.unwrap_or_default();
        let script =
            [&calls[..], format!("follow {out} {err} {}\n", self.resumes.current).as_bytes()].concat();
        let mut session = self.fleet.ssh.open(&self.fleet.hosts[slot], &self.job.id, &script).await?;
        self.slots.borrow_mut()[slot].is_reachable = true;
        drop(events.send(RunEvent::Reached(slot)).await);
        while let Some(reply) = session.next_reply().await? {
            calls.clear();
            self.slots.borrow_mut()[slot].has_attached = true;
            self.fleet.unstarted.borrow_mut().remove(&self.fleet.hosts[slot].label());
            match reply.split_once(' ') {
                Some(("stdout", range)) => {
                    self.print(slot, StdStream::Out, range, &mut session, outputs).await?;
                }
                Some(("stderr", range)) => {
                    self.print(slot, StdStream::Err, range, &mut session, outputs).await?;
                }
                Some(("notice", text)) => {
                    self.fleet.console.notify(&format!("[{}] {text}", self.fleet.hosts[slot].label()));
                }
                Some(("resumed", _)) => {
                    self.fleet.console.notify(SUPERSEDED);
                    return Ok(ProcessExit::Stopped);
                }
                Some(("exit", why)) => return Ok(parse_exit(why)),
                _ => {}
            }
        }
        session.finish().await?;
        Err(SshError::Unreachable("the connection was closed".into()))
    }

    /// Prints the part of a log that follows in the session. `range` is its offset and its length.
    async fn print(
        &self,
        slot: usize,
        stream: StdStream,
        range: &str,
        session: &mut SshSession,
        outputs: &mut [PrefixedOutput; 2],
    ) -> Result<(), SshError> {
        let numbers = |(offset, length): (&str, &str)| Some((offset.parse().ok()?, length.parse().ok()?));
        let (mut offset, mut left): (u64, usize) =
            range.split_once(' ').and_then(numbers).unwrap_or_default();
        let mut buffer = vec![0; left.min(READ_BYTES)];
        while left > 0 {
            let length @ 1.. = session.read(&mut buffer[..left.min(READ_BYTES)]).await? else { break };
            outputs[stream as usize].write(&buffer[..length]).await;
            (offset, left) = (offset.saturating_add(length as u64), left - length);
            self.slots.borrow_mut()[slot].offsets.get_or_insert_default()[stream as usize] = offset;
        }
        Ok(())
    }
}

impl ProcessLauncher for HostLauncher {
    async fn run(&self, slot: usize, events: &mpsc::Sender<RunEvent>) -> ProcessExit {
        let label = self.fleet.hosts[slot].label();
        let mut outputs =
            [StdStream::Out, StdStream::Err].map(|stream| self.fleet.console.output(&label, stream));
        let (mut start, mut delay) = (None, RECONNECT_DELAY.0);
        let taken_over = self.slots.borrow()[slot].taken_over.clone();
        let exit = loop {
            let attached = tokio::select! {
                attached = self.attach(slot, &mut start, &mut outputs, events) => attached,
                () = taken_over.notified() => Ok(ProcessExit::Stopped),
            };
            match attached {
                Ok(exit) => break exit,
                Err(SshError::Failed(why)) => break ProcessExit::Unstartable(why),
                Err(SshError::Unreachable(why)) => {
                    if std::mem::take(&mut self.slots.borrow_mut()[slot].is_reachable) {
                        delay = RECONNECT_DELAY.0;
                    }
                    drop(events.send(RunEvent::Unreachable(slot, why)).await);
                    sleep(delay).await;
                    delay = (delay * 2).min(RECONNECT_DELAY.1);
                }
            }
        };
        for output in outputs {
            output.close().await;
        }
        exit
    }

    async fn stop(&self, slot: usize, is_forced: bool) {
        // The supervisor repeats the signal if the process does not exit.
        let words = ["signal", if is_forced { "KILL" } else { "TERM" }];
        if is_declined(&[self.call_unless_resumed(slot, &words).await]) {
            self.slots.borrow()[slot].taken_over.notify_one();
        }
    }

    async fn has_peer(&self, slot: usize) -> bool {
        self.call(slot, &["probe"]).await.is_ok_and(|replies| replies.iter().any(|reply| reply == "peer"))
    }

    fn client_addresses(&self) -> Vec<SocketAddr> {
        self.addresses(self.port + 1)
    }
}
