//! What a command does with the job that the hosts or this machine already hold. This module has no I/O.
//!
//! No plan deletes anything: only `--discard` and the end of a complete run do.

use std::fmt;
use std::path::PathBuf;

use super::next_command::quoted;
use super::origin::JobOrigin;
use super::supervisor::{ProcessExit, RunEnd};
use super::survey::{HostSurvey, InstalledJob, ResumeNumbers, fingerprint_parts};

/// What the user asks for. `--discard` is a `Run` after the deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunIntent {
    Run,
    Resume,
    Roll,
}

/// The job that the command describes.
#[derive(Debug, Clone)]
pub struct WantedJob {
    pub intent: RunIntent,
    pub origin: JobOrigin,
    pub ignores_arguments: bool,
    /// Whether the setting `savepoints` is absent, as opposed to a location or `off`.
    pub omits_savepoints: bool,
}

impl WantedJob {
    fn accepts_other_arguments(&self) -> bool {
        self.ignores_arguments && self.intent == RunIntent::Resume
    }
}

/// A change to a refused command that makes it succeed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunRemedy {
    Resume,
    Roll,
    OriginalArguments,
    IgnoreArguments,
    StartNew,
    Discard,
    OtherName,
    ReachHosts,
    ResumeDir(PathBuf),
    WorkingDir(PathBuf),
    NewLocation,
    OriginalLocation,
    Processes(u16),
    StopLauncher,
}

impl fmt::Display for RunRemedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Resume => "to continue it with its stored results, use --resume",
            Self::Roll => "to replace its program one host at a time, add --roll",
            Self::OriginalArguments => {
                "to continue it, use --resume with its original arguments and variables"
            }
            Self::IgnoreArguments => {
                "if the difference affects no result, use --resume --env STANDIN_IGNORE_ARGUMENTS=true"
            }
            Self::StartNew => {
                "to start a new job, or to recover one from savepoints, omit --resume or --roll"
            }
            Self::Discard => {
                "to delete it with all its results and start a new job, use --discard, with a new location for any \
                 savepoints"
            }
            Self::NewLocation => "to compute everything again, choose a new location in the setting `savepoints`",
            Self::OriginalLocation => {
                "to continue it, set STANDIN_SAVEPOINTS as before, or to `off` if the job no longer needs its location"
            }
            Self::OtherName => "to keep it and start a new job, run with another --name and --port",
            Self::ReachHosts => "check this machine's network; `ssh HOST true` must work without a prompt",
            Self::StopLauncher => "wait for that command, or stop it with Ctrl-C",
            Self::Processes(processes) => return write!(f, "pass its original -n {processes}"),
            Self::WorkingDir(dir) => return write!(f, "run the command in {}", quoted(dir.as_os_str())),
            Self::ResumeDir(dir) => {
                return write!(f, "use --resume --dir {}", quoted(dir.as_os_str()));
            }
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunRefusal {
    why: String,
    /// Each of them suffices.
    pub remedies: Vec<RunRemedy>,
}

impl fmt::Display for RunRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)?;
        self.remedies.iter().try_for_each(|remedy| write!(f, "\n  - {remedy}"))
    }
}

fn refuse<T>(why: &str, remedies: &[RunRemedy]) -> Result<T, RunRefusal> {
    Err(RunRefusal { why: why.into(), remedies: remedies.into() })
}

/// The choices after the processes have found that the stored job has other arguments.
pub fn arguments_refusal() -> RunRefusal {
    RunRefusal {
        why: "The job would refuse the same command again:".into(),
        remedies: vec![RunRemedy::OriginalArguments, RunRemedy::IgnoreArguments, RunRemedy::Discard],
    }
}

/// `--discard` deletes no savepoints, so the new job would recover the results of the `held` one that it deletes.
pub fn check_discard(held: &JobOrigin, wanted: &WantedJob) -> Result<(), RunRefusal> {
    if !held.shares_savepoints(&wanted.origin) {
        return Ok(());
    }
    let why = "--discard deletes no savepoints, so a new job with the same location would not start from the beginning";
    refuse(why, &[RunRemedy::NewLocation, RunRemedy::Resume])
}

/// Without its savepoint location, the `held` job would either refuse its processes or lose its protection.
fn check_location(held: &JobOrigin, wanted: &WantedJob) -> Result<(), RunRefusal> {
    if held.savepoints.is_none() || !wanted.omits_savepoints {
        return Ok(());
    }
    let why = "the job has a savepoint location, but this command lacks the setting `savepoints`";
    refuse(why, &[RunRemedy::OriginalLocation, RunRemedy::Discard])
}

/// A line of the hosts file.
pub struct ListedHost<'a> {
    pub label: String,
    /// `None` if the host is unreachable.
    pub survey: Option<&'a HostSurvey>,
    /// Identifies all variables that this command would give to the host's process, including secrets.
    pub environment: String,
}

impl ListedHost<'_> {
    /// Whether a process is running with other variables. An earlier release has not recorded them.
    pub fn has_other_environment(&self) -> bool {
        let running = self.survey.filter(|host| host.is_running);
        running.and_then(|host| host.environment.as_ref()).is_some_and(|held| *held != self.environment)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostPlan {
    StartNew,
    /// Keep the job of a successful run under another name, and start a new one.
    SetAside,
    /// Follow the running processes, and start the missing ones.
    Attach,
    /// Start the processes again on their data.
    Resume,
    /// Stop the running processes, and resume.
    Restart,
    /// Deliver the output of a job that has this outcome, and start no process.
    Collect(RunEnd),
    Roll,
}

/// The reachable hosts that hold a job.
struct JobHolders<'a>(Vec<(&'a HostSurvey, &'a InstalledJob)>);

impl JobHolders<'_> {
    fn any(&self, which: impl Fn(&HostSurvey) -> bool) -> bool {
        self.0.iter().any(|(host, _)| which(host))
    }

    fn fingerprints(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(_, job)| fingerprint_parts(&job.fingerprint))
    }

    fn has_missed_resume(&self, host: &HostSurvey) -> bool {
        self.any(|other| other.resumes > host.resumes)
    }

    /// The exit of the host's process, unless a resume has begun since that process was started.
    fn exit_of<'h>(&self, host: &'h HostSurvey) -> Option<&'h ProcessExit> {
        let resumes = ResumeNumbers::of(self.0.iter().map(|(host, _)| *host), None);
        host.exit.as_ref().filter(|_| !resumes.outdates(host))
    }

    fn reported(&self, host: &HostSurvey) -> Option<u8> {
        host.reported.filter(|_| !self.has_missed_resume(host))
    }

    /// No outcome counts once a launcher has resumed the job, and no failure once a launcher has stopped it.
    fn outcome(&self, listed: &[ListedHost<'_>]) -> Option<RunEnd> {
        if ProcessExit::have_all_returned(listed.iter().map(|host| self.exit_of(host.survey?))) {
            return Some(RunEnd::Finished);
        }
        let outcome = |host: &HostSurvey| {
            self.exit_of(host)?.outcome().filter(|end| *end == RunEnd::Finished || !host.is_stopped)
        };
        self.0.iter().filter_map(|(host, _)| outcome(host)).max_by_key(RunEnd::exit_status)
    }
}

/// The intent of a command that continues an earlier run without being asked to. It restarts no running task, and
/// starts no process for a result that only needs to be collected.
pub fn continuing<'a>(hosts: impl Iterator<Item = &'a HostSurvey>) -> RunIntent {
    let holders = Vec::from_iter(hosts.filter(|host| host.job.is_some()));
    let resumes = ResumeNumbers::of(holders.iter().copied(), None);
    let is_reported = holders.iter().any(|host| host.reported.is_some() && !resumes.is_missed_by(host));
    let needs_no_resume = |host: &&HostSurvey| {
        let has_result =
            host.reported == Some(0) || (!is_reported && host.outcome() == Some(RunEnd::Finished));
        host.is_running || (has_result && !resumes.is_missed_by(host))
    };
    if holders.is_empty() || holders.iter().any(needs_no_resume) { RunIntent::Run } else { RunIntent::Resume }
}

/// `fingerprint` is that of the command's program.
pub fn on_hosts(
    hosts: &[ListedHost<'_>],
    wanted: &WantedJob,
    fingerprint: &str,
) -> Result<HostPlan, RunRefusal> {
    decide_on_hosts(hosts, wanted, fingerprint).map_err(|mut refusal| {
        // A new job needs every host, so this advice would delete the old job and start nothing.
        let starts_job = |remedy: &RunRemedy| matches!(remedy, RunRemedy::Discard | RunRemedy::OtherName);
        if hosts.iter().any(|host| host.survey.is_none()) {
            refusal.remedies.retain(|remedy| !starts_job(remedy));
        }
        refusal
    })
}

fn decide_on_hosts(
    hosts: &[ListedHost<'_>],
    wanted: &WantedJob,
    fingerprint: &str,
) -> Result<HostPlan, RunRefusal> {
    use RunRemedy::{Discard, IgnoreArguments, OriginalArguments, OtherName, ReachHosts, StartNew};
    let held = hosts.iter().filter_map(|host| Some((&host.label, host.survey?, host.survey?.job.as_ref()?)));
    let Some((first, _, job)) = held.clone().next() else {
        return match hosts.iter().filter(|host| host.survey.is_some()).count() {
            0 => refuse("no host is reachable, so the state of the job is unknown", &[ReachHosts]),
            reachable if reachable < hosts.len() => {
                refuse("no reachable host holds the job, and a new job needs every host", &[ReachHosts])
            }
            _ if wanted.intent == RunIntent::Run => Ok(HostPlan::StartNew),
            _ => refuse(
                "the hosts hold no job with this name. If the program's file name has changed, add --name",
                &[StartNew],
            ),
        };
    };
    if let Some((other, ..)) = held.clone().find(|(.., other)| other.id != job.id) {
        let why = format!(
            "{first} and {other} hold different jobs with this name. To continue one of them, list only its hosts"
        );
        return refuse(&why, &[OtherName, Discard]);
    }
    let holders = JobHolders(held.map(|(_, host, job)| (host, job)).collect());
    // A run that has exited with status 0 must not block the next one, even if its job could not be deleted.
    let are_idle = hosts.iter().all(|host| host.survey.is_some_and(|host| !host.is_running));
    if wanted.intent == RunIntent::Run && are_idle && holders.any(|host| holders.reported(host) == Some(0)) {
        return Ok(HostPlan::SetAside);
    }
    let parts = fingerprint_parts(fingerprint);
    // An earlier release has stored only the fingerprint, which does not separate the arguments from the settings.
    let has_arguments = holders.any(|host| host.origin.arguments == wanted.origin.arguments)
        || holders.fingerprints().any(|(_, rest)| rest == parts.1);
    if !has_arguments && !wanted.accepts_other_arguments() {
        let why = format!("{first} holds a job with this name, but with other arguments or variables");
        return refuse(&why, &[OriginalArguments, IgnoreArguments, OtherName, Discard]);
    }
    let plan = match wanted.intent {
        RunIntent::Run => run(hosts, &holders, wanted, parts),
        RunIntent::Resume => Ok(resume(hosts, &holders, parts)),
        RunIntent::Roll => roll(hosts, &holders, parts),
    };
    if !matches!(plan, Ok(HostPlan::Attach | HostPlan::Collect(_))) {
        let mut current = holders.0.iter().filter(|(host, _)| !holders.has_missed_resume(host));
        current.try_for_each(|(host, _)| check_location(&host.origin, wanted))?;
    }
    plan
}

fn run(
    hosts: &[ListedHost<'_>],
    holders: &JobHolders<'_>,
    wanted: &WantedJob,
    parts: (&str, &str),
) -> Result<HostPlan, RunRefusal> {
    use RunRemedy::{Discard, Resume, Roll};
    // The user may expect a new job, and would take the old result for a new one.
    if holders.any(|host| holders.reported(host).is_some()) {
        return refuse("the hosts still hold the finished job of an earlier run", &[Resume, Discard]);
    }
    // During a roll, the hosts have different programs, and each of them identifies the job.
    let mut current = holders.0.iter().filter(|(host, _)| !holders.has_missed_resume(host));
    let is_same = current.any(|(_, job)| fingerprint_parts(&job.fingerprint) == parts);
    let has_other_files = !is_same && holders.any(|host| host.origin.has_other_files(&wanted.origin));
    if let Some(outcome) = holders.outcome(hosts).filter(|end| *end != RunEnd::Finished || !has_other_files) {
        return Ok(HostPlan::Collect(outcome));
    }
    let is_running = holders.any(|host| host.is_running);
    if is_same {
        return Ok(if is_running { HostPlan::Attach } else { HostPlan::Resume });
    }
    let why = if has_other_files {
        "the files of --send have changed, and the stored results of the job on the hosts come from the old ones"
    } else {
        "the hosts hold this job with another program, or with other settings or ports"
    };
    if is_running && roll(hosts, holders, parts).is_ok() {
        refuse(why, &[Roll, Resume, Discard])
    } else {
        refuse(why, &[Resume, Discard])
    }
}

fn resume(hosts: &[ListedHost<'_>], holders: &JobHolders<'_>, parts: (&str, &str)) -> HostPlan {
    let is_running = holders.any(|host| host.is_running);
    let is_unchanged = holders.fingerprints().all(|held| held == parts);
    let has_succeeded = |host: &ListedHost<'_>| {
        host.survey.and_then(|host| holders.exit_of(host)).is_some_and(ProcessExit::is_success)
    };
    let is_current = |listed: &ListedHost<'_>| {
        listed
            .survey
            .is_none_or(|host| !host.is_running || host.environment.as_ref() == Some(&listed.environment))
    };
    // A process that is still running after the job has finished may be saving the result.
    let is_saving = is_running && !holders.any(|host| holders.reported(host).is_some());
    match holders.outcome(hosts) {
        Some(RunEnd::Finished) if is_unchanged && (is_saving || hosts.iter().all(has_succeeded)) => {
            HostPlan::Collect(RunEnd::Finished)
        }
        _ if !is_running => HostPlan::Resume,
        None if is_unchanged && hosts.iter().all(is_current) => HostPlan::Attach,
        _ => HostPlan::Restart,
    }
}

fn roll(
    hosts: &[ListedHost<'_>],
    holders: &JobHolders<'_>,
    parts: (&str, &str),
) -> Result<HostPlan, RunRefusal> {
    // A failure of a program on trial is handled by restoring the previous one.
    let has_ended =
        |host: &HostSurvey| host.outcome().is_some_and(|end| end == RunEnd::Finished || !host.is_on_trial);
    let is_rolled = holders.fingerprints().all(|held| held == parts) && !holders.any(|host| host.is_on_trial);
    let why = if holders.any(|host| host.is_stopped) {
        "the job is stopped"
    } else if holders.any(has_ended) {
        "the job has ended"
    } else if holders.fingerprints().any(|(_, rest)| rest != parts.1) {
        "the job has other settings or ports, and --roll changes only the program"
    } else if hosts.iter().any(|host| host.survey.is_none()) {
        return refuse("a roll needs every host", &[RunRemedy::ReachHosts, RunRemedy::Resume]);
    } else if let Some(empty) = hosts.iter().find(|host| host.survey.is_some_and(|host| host.job.is_none())) {
        return refuse(&format!("{} does not hold the job", empty.label), &[RunRemedy::Resume]);
    } else if is_rolled && !holders.any(|host| host.is_running) {
        "every host has this program already, and no process is running"
    } else if is_rolled && hosts.iter().any(ListedHost::has_other_environment) {
        "every host has this program already, so no process would get the new credentials or settings"
    } else {
        return Ok(HostPlan::Roll);
    };
    refuse(why, &[RunRemedy::Resume])
}

/// A job that a local run has kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptRun {
    pub dir: PathBuf,
    /// Whether `--dir` names this job, and not its parent directory.
    pub is_named: bool,
    /// An earlier release has not recorded it. The processes check their arguments too.
    pub origin: JobOrigin,
    /// The job's working directory, if the command has another. Equal arguments may name other inputs there.
    pub other_working_dir: Option<PathBuf>,
    pub processes: u16,
    pub is_in_use: bool,
}

impl KeptRun {
    /// Whether the command refers to this job.
    pub fn is_meant(&self, wanted: &WantedJob) -> bool {
        self.is_named || self.origin.arguments == wanted.origin.arguments
    }
}

/// Returns the job to resume, or `None` to start a new one. `kept` are the jobs of this program and working directory.
pub fn locally<'a>(
    kept: &'a [KeptRun],
    wanted: &WantedJob,
    processes: u16,
) -> Result<Option<&'a KeptRun>, RunRefusal> {
    use RunRemedy::{IgnoreArguments, OriginalArguments, Processes, ResumeDir, StartNew, StopLauncher};
    if wanted.intent == RunIntent::Run && !kept.iter().any(|run| run.is_named) {
        return Ok(None);
    }
    let has_arguments =
        |run: &&KeptRun| run.origin.arguments.is_none() || run.origin.arguments == wanted.origin.arguments;
    let mut matching: Vec<&KeptRun> = kept.iter().filter(has_arguments).collect();
    if matching.is_empty() && wanted.accepts_other_arguments() {
        matching.extend(kept);
    }
    let unused: Vec<&KeptRun> = matching.iter().copied().filter(|run| !run.is_in_use).collect();
    match unused[..] {
        [] if kept.is_empty() => refuse(
            "no job of this program and working directory is kept. To resume one that `standin jobs` lists, name it \
             with --dir",
            &[StartNew],
        ),
        [] if matching.is_empty() => {
            refuse("the kept job has other arguments or variables", &[OriginalArguments, IgnoreArguments])
        }
        [] => refuse("another `standin run` is running this job", &[StopLauncher]),
        [run] if run.processes > processes => {
            refuse("the job had more processes", &[Processes(run.processes)])
        }
        [KeptRun { other_working_dir: Some(dir), .. }] if !wanted.accepts_other_arguments() => refuse(
            "the job has run in another directory, where its arguments may name other files",
            &[RunRemedy::WorkingDir(dir.clone()), IgnoreArguments],
        ),
        [run] => check_location(&run.origin, wanted).map(|()| Some(run)),
        _ => refuse(
            "several jobs with these arguments are kept; `standin jobs` shows their age and size",
            &Vec::from_iter(unused.iter().map(|run| ResumeDir(run.dir.clone()))),
        ),
    }
}

#[cfg(test)]
mod tests;
