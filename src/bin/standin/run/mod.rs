//! `standin run`: starts a job on this machine or over SSH, and supervises it. docs/operate/run.md describes the
//! behavior.
//!
//! - `supervisor` decides which processes to restart and stop, and whether the job may be deleted. `plan` decides what
//!   to do with a job that a `survey` finds on the hosts, or that is `kept` on this machine. Neither has I/O.
//! - `driver` performs the supervisor's actions, through `local` or `remote`.
//! - `on_hosts` has the options for hosts. `remote` reaches the `hosts` through `ssh`, which runs the `scripts` there.
//!   Each host has a `manifest` and a `mark`. `route` reaches the cluster, through ssh if necessary.
//! - `files` sends the inputs to the hosts, and fetches the output.
//! - `roll_plan` decides how `remote::roll` replaces the program of a running job.
//! - `program` prepares the program and its environment, and `saved_program` keeps it for `--attach`.
//! - `console` prints, and `progress` polls the cluster.
//! - `chaos` is `standin chaos`, which injects faults into a local run.
//! - `for_map` runs the job of `standin map` on hosts.

mod chaos;
mod console;
mod driver;
mod files;
mod for_map;
mod hosts;
mod interpreter;
mod kept;
mod local;
mod local_resources;
mod location_claim;
mod manifest;
mod mark;
mod next_command;
mod on_hosts;
mod origin;
mod plan;
mod program;
mod progress;
mod remote;
mod roll_plan;
mod route;
mod saved_program;
mod scratch;
mod settings_file;
mod ssh;
mod supervisor;
mod survey;

use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args, value_parser};
use standin::identity::Token;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::LocalSet;
use tokio::time::timeout;

pub use chaos::ChaosArguments;
pub use console::{Console, labelled_lines};
pub use for_map::{HostJob, LaunchArguments, MapLaunch};
pub use kept::{create_private, default_parent, is_locked, write_atomically};
pub use next_command::{quoted, quoted_line};
pub use program::{HOST_VARIABLE, SUPERVISED_VARIABLE, find_program, hash_of};
pub use progress::progress_of;
pub use route::{ClusterRoute, HostAccess};
pub use scratch::{ScratchDir, move_into_place, remove_tree, sync_file_system};

use files::FileArguments;
use next_command::NextCommand;
use on_hosts::HostArguments;
use plan::RunIntent;
use program::{JobProgram, ProgramVariable};
use settings_file::FileSettings;
use supervisor::RunEnd;

/// The port of the peers on hosts. Clients use the next one.
const DEFAULT_PORT: u16 = 7400;
/// After a signal, the launcher waits this long for a blocked output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_PROCESSES: u16 = 64;
/// The limit for the settings file and the records of a local job.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

const EXIT_STATUS: &str = "\
Exit status:
  0         the job has finished, or --roll has updated every host
  1         the job could not start or continue, another command stopped it, --roll stopped early,
            or the job has finished but a process failed afterwards or the output was not delivered
  2         the arguments are invalid
  69        the job was blocked for too long
  70        the job has failed
  75        every process was drained
  130, 143  SIGINT or SIGTERM: a local job is stopped, and a job on hosts continues

Unless everything has succeeded, the job's data is kept for --resume.";

#[derive(Debug, Args)]
#[command(after_help = EXIT_STATUS)]
#[command(group(ArgGroup::new("where").required(true).multiple(true).args(["processes", "hosts", "attach"])))]
pub struct RunArguments {
    /// Run this many processes on this machine, from 1 to 64
    #[arg(short = 'n', long, value_name = "N", value_parser = value_parser!(u16).range(1..=i64::from(MAX_PROCESSES)))]
    processes: Option<u16>,
    /// Run one process on each host in this file, through ssh
    #[arg(long, value_name = "FILE", conflicts_with = "processes")]
    hosts: Option<PathBuf>,
    /// Set an environment variable for the program; NAME alone forwards its value, for secrets. Can be repeated
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = program::variable)]
    env: Vec<ProgramVariable>,
    /// First UDP port; each process uses two. By default any free ports, or 7400 on hosts
    #[arg(long, value_parser = value_parser!(u16).range(1..65535))]
    port: Option<u16>,
    /// Directory for the job's files. By default ~/.local/state/standin, or ~/.standin on hosts.
    ///
    /// It can also be the directory of a local run to resume.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Keep the job's token in this file, so that a later run can continue from its savepoints.
    ///
    /// The file is created if necessary. Without this option, a new job gets a new token.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Continue the job of an earlier run with its stored results, and with this program and these settings
    #[arg(long, conflicts_with_all = ["stop", "discard", "roll"])]
    resume: bool,
    /// Resume, and compute this stage again, or only these tasks of it, as in fit=3,7..9. Can be repeated
    #[arg(long, value_name = "STAGE[=TASKS]", conflicts_with_all = ["stop", "discard", "roll", "attach"])]
    redo: Vec<String>,
    /// First delete the job of an earlier run, with all its results.
    ///
    /// On hosts, this kills the job's processes.
    #[arg(long)]
    discard: bool,
    /// Show the whole log of each process, instead of each event once
    #[arg(long, short)]
    verbose: bool,
    #[command(flatten)]
    files: FileArguments,
    #[command(flatten)]
    remote: HostArguments,
    /// The program and its arguments
    #[arg(required_unless_present = "attach", required_unless_present_all = ["stop", "name"])]
    #[arg(trailing_var_arg = true, value_name = "PROGRAM")]
    command: Vec<OsString>,
}

/// What the user wants to happen to the job, wherever it runs.
#[derive(Clone)]
struct RunOrder<'a> {
    intent: RunIntent,
    discards: bool,
    token_file: Option<&'a Path>,
    next: NextCommand,
    accepts_loss: bool,
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = vec![];
    let length = std::fs::File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if length as u64 > MAX_FILE_BYTES { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(bytes) }
}

fn is_name_character(c: char) -> bool {
    c.is_alphanumeric() || "._-".contains(c)
}

fn job_name(text: &str) -> Result<String, String> {
    let is_valid = text.chars().all(is_name_character) && !text.trim_matches('.').is_empty();
    if is_valid {
        Ok(text.into())
    } else {
        Err("expected letters, digits, dots, dashes and underscores".into())
    }
}

fn new_token() -> Result<Token, String> {
    Token::generate().map_err(|e| format!("cannot create a token: {e}"))
}

/// The token of a run: the `existing` one, or else the one in `file`, or else a new one. Afterwards, `file`
/// contains it.
fn job_token(file: Option<&Path>, existing: Option<Token>) -> Result<Token, String> {
    let Some(kept) = file.filter(|file| file.exists()) else {
        let token = existing.map_or_else(new_token, Ok)?;
        file.map_or(Ok(()), |file| token.save(file)).map_err(|e| format!("--token-file: {e}"))?;
        return Ok(token);
    };
    let token = Token::load(kept).map_err(|e| format!("--token-file: {e}"))?;
    if existing.is_some_and(|existing| existing.expose() != token.expose()) {
        return Err(format!(
            "the existing job has a different token than {}. Omit --token-file, or use --discard to delete the job",
            kept.display()
        ));
    }
    Ok(token)
}

/// SIGINT and SIGTERM. Any other signal ends the launcher as SIGKILL does, which is safe.
struct LauncherSignals([Signal; 2]);

impl LauncherSignals {
    fn listen() -> io::Result<Self> {
        Ok(Self([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?]))
    }

    /// Waits for a signal, and returns its number.
    async fn next(&mut self) -> u8 {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => 2,
            _ = terminate.recv() => 15,
        }
    }
}

impl RunArguments {
    /// Returns the exit status.
    pub fn run(self) -> Result<u8, String> {
        let console = Console::start(self.verbose).map_err(|e| format!("cannot start: {e}"))?;
        self.run_with(&console, None)
    }

    fn run_with(self, console: &Console, map: Option<&mut MapLaunch>) -> Result<u8, String> {
        let failed = |e: io::Error| format!("cannot start: {e}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        LocalSet::new().block_on(&runtime, async {
            let mut signals = LauncherSignals::listen().map_err(failed)?;
            let end = self.launch(console, &mut signals, map).await;
            match &end {
                Ok(RunEnd::Finished | RunEnd::Failed | RunEnd::Interrupted(_)) => {}
                Ok(RunEnd::FailedAfterFinish) => {
                    console.notify("the job has finished, but a process failed afterwards")
                }
                Ok(RunEnd::OtherProgram) => {
                    console.notify("the command has started a second program, which was refused")
                }
                Ok(RunEnd::PartlyReturned) => console.notify(
                    "the result may be incomplete: only some processes have returned, and none has called job.finish",
                ),
                Ok(RunEnd::Drained) => {
                    console.notify("every process was drained before the job had finished")
                }
                Ok(RunEnd::GaveUp) => console.notify("the job gave up, because it was blocked for too long"),
                Ok(RunEnd::Stopped) => console.notify("another command has stopped the job"),
                Ok(RunEnd::Aborted(why)) => console.notify(&format!("the job cannot run: {why}")),
                Err(why) => console.notify(why),
            }
            if end.is_err() {
                console.mention_output_copies();
            }
            let limit = if matches!(end, Ok(RunEnd::Interrupted(_))) { FLUSH_TIMEOUT } else { Duration::MAX };
            tokio::select! {
                flushed = timeout(limit, console.flush()) => flushed.unwrap_or(Ok(()))?,
                signal = signals.next() => return Ok(RunEnd::Interrupted(signal).exit_status()),
            };
            Ok(end.map_or(1, |end| end.exit_status()))
        })
    }

    async fn launch(
        &self,
        console: &Console,
        signals: &mut LauncherSignals,
        map: Option<&mut MapLaunch>,
    ) -> Result<RunEnd, String> {
        let command = map.as_ref().map_or(&self.command, |map| &map.typed_command);
        let mut next = NextCommand::of_this_process(command, self.host_options());
        if let Some(id) = &self.remote.attach {
            next.follow(remote::LocalEntry::of(id).record().map(|record| record.resume));
        }
        let order = RunOrder {
            intent: match map {
                _ if self.remote.rescue => RunIntent::Rescue,
                _ if self.resume || !self.redo.is_empty() => RunIntent::Resume,
                Some(_) => RunIntent::Continue,
                None => RunIntent::Run,
            },
            discards: self.discard,
            token_file: self.token_file.as_deref(),
            next,
            accepts_loss: self.remote.accept_loss,
        };
        let Some(processes) = self.processes else {
            return self.launch_on_hosts(&order, console, signals, map).await;
        };
        let program =
            self.prepare(&self.dir.as_deref().map_or_else(std::env::temp_dir, kept::parent_for), console)?;
        let dir = self.dir.clone().unwrap_or_else(kept::default_parent);
        // The setup of a refused command could change the files of a running job.
        let processes = local::choose_jobs(&program, &order, &dir, processes)?.processes(processes, console);
        let _setup = tokio::select! {
            biased;
            signal = signals.next() => return Ok(RunEnd::Interrupted(signal)),
            setup = self.files.set_up_locally(&program.variables, console) => setup?,
        };
        program.copy(&self.command)?;
        local::run(program, &order, &dir, processes, self.port, console, signals).await
    }

    fn prepare(&self, parent: &Path, console: &Console) -> Result<JobProgram, String> {
        let mut program = JobProgram::prepare(&self.command, &self.env, parent)?;
        program.request_redo(&self.redo)?;
        self.apply_settings(&mut program, console).map(|()| program)
    }

    fn apply_settings(&self, program: &mut JobProgram, console: &Console) -> Result<(), String> {
        let settings = FileSettings::read()?;
        settings.notice().inspect(|notice| console.notify(notice));
        settings.unknown.iter().for_each(|notice| console.notify(notice));
        program.add_settings(settings.variables.clone());
        // Without savepoints, a new token keeps the run apart from every other cluster.
        if !program.has_savepoints() {
            return Ok(());
        }
        if self.token_file.is_none() {
            program.token = settings.token().inspect_err(|why| console.notify(why)).unwrap_or_default();
        }
        if program.token.is_some() || self.token_file.as_deref().is_some_and(Path::exists) {
            console.notify(
                "if the savepoint location holds an earlier run with this token, its results are reused",
            );
        } else if self.token_file.is_none() {
            console.notify(
                "only this job's token can use its savepoints; add --token-file FILE to keep it for a later run",
            );
        }
        Ok(())
    }
}
