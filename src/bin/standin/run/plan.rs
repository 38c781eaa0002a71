//! What a command does with the job that the hosts or this machine already hold. This module has no I/O.
//!
//! - This file has the refusals, and the decision for a job on this machine.
//! - `hosts` decides what a command does with a job on hosts.
//! - `steps` follows from that decision what to do on each host, and at the end of the run.

mod hosts;
mod steps;

use std::fmt;
use std::path::PathBuf;

use super::manifest::short_id;
use super::next_command::quoted;
use super::origin::JobOrigin;
pub use hosts::{
    EndingPlan, HostCommand, HostPlan, ListedHost, LocalReceipt, RunPlan, RunStart, may_begin, reconcile,
};
pub use steps::{FollowedRun, HostStep, RunCleanup, RunRole};

/// What the user asks for. `--discard` is a `Run` after the deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RunIntent {
    Run,
    /// Like `Run`, but resumes a job that is not running, as `standin map` does.
    Continue,
    Resume,
    Rescue,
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
    /// Whether the command has `--redo`, which needs a new run.
    pub redoes: bool,
}

impl WantedJob {
    fn accepts_other_arguments(&self) -> bool {
        self.ignores_arguments && matches!(self.intent, RunIntent::Resume | RunIntent::Rescue)
    }
}

/// A change to a refused command that makes it succeed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunRemedy {
    /// With the job's id.
    Attach(String),
    ListHolders,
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
            Self::Attach(id) => {
                return write!(f, "to follow or collect it as it is, use `standin run --hosts FILE --attach {id}`");
            }
            Self::ListHolders => "to continue it, list only the hosts that hold it",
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

/// Waiting is no remedy for a different job, which would then recover the other's results from the location.
pub fn shared_location_refusal() -> RunRefusal {
    RunRefusal {
        why: "another job is running on this machine with this token and savepoint location, which together identify \
              a job. If this is the same one, stop its other command first"
            .into(),
        remedies: vec![RunRemedy::NewLocation],
    }
}

/// A map needs a new run because of this change. That restarts its running tasks, so the user must ask for it.
pub fn check_restart(plan: &RunPlan, intent: RunIntent, change: &str) -> Result<(), RunRefusal> {
    let Some(job) =
        plan.latest.as_ref().filter(|_| plan.start == RunStart::Attach && intent != RunIntent::Resume)
    else {
        return Ok(());
    };
    let why = format!("{change} since its task ran. Repeating that task restarts the job's running tasks");
    refuse(&why, &[RunRemedy::Resume, RunRemedy::Attach(short_id(&job.id).into())])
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
             with --dir. If it was started without `standin run`, start it that way again, with STANDIN_RESUME=true",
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
mod model;
#[cfg(test)]
mod tests;
