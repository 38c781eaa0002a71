//! `standin run`: starts a job on this machine or over SSH, and supervises it. docs/operate/run.md describes the
//! behavior.
//!
//! - `supervisor` decides which processes to restart and stop, and whether the job may be deleted. `plan` decides what
//!   to do with a job that a `survey` finds on the hosts, or that is `kept` on this machine. Neither has I/O.
//! - `driver` performs the supervisor's actions, through `local` or `remote`.
//! - `remote` reaches the `hosts` through `ssh`, which runs the functions of `host.sh` there.
//! - `files` sends the inputs to the hosts, and fetches the output.
//! - `roll_plan` decides how `remote::roll` replaces the program of a running job.
//! - `program` prepares the program and its environment, `console` prints, and `progress` polls the cluster.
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
mod next_command;
mod origin;
mod plan;
mod program;
mod progress;
mod remote;
mod roll_plan;
mod scratch;
mod settings_file;
mod ssh;
mod supervisor;
mod survey;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use clap::{ArgGroup, Args, value_parser};
use standin::identity::Token;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::LocalSet;
use tokio::time::timeout;

pub use chaos::ChaosArguments;
pub use console::Console;
pub use for_map::{LaunchArguments, MapLaunch};
pub use kept::{create_private, is_locked, write_atomically};
pub use next_command::{quoted, quoted_line};
pub use program::{find_program, hash_of};
pub use progress::progress_of;
pub use scratch::{ScratchDir, move_into_place, remove_tree};

use files::FileArguments;
use hosts::HostEntry;
use interpreter::InterpretedCommand;
use next_command::NextCommand;
use plan::RunIntent;
use program::{JobProgram, ProgramVariable};
use remote::Fleet;
use settings_file::FileSettings;
use ssh::SshClient;
use supervisor::RunEnd;

/// The port of the peers on hosts. Clients use the next one.
const DEFAULT_PORT: u16 = 7400;
/// The directory for jobs on hosts, under the home directory.
const DEFAULT_HOST_DIR: &str = ".standin";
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
#[command(after_help = EXIT_STATUS, group(ArgGroup::new("where").required(true).args(["processes", "hosts"])))]
pub struct RunArguments {
    /// Run this many processes on this machine
    #[arg(short = 'n', long, value_name = "N", value_parser = value_parser!(u16).range(1..=i64::from(MAX_PROCESSES)))]
    processes: Option<u16>,
    /// Run one process on each host in this file, through ssh
    #[arg(long, value_name = "FILE")]
    hosts: Option<PathBuf>,
    /// Set an environment variable for the program; NAME alone forwards its value, for secrets. Can be repeated
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = program::variable)]
    env: Vec<ProgramVariable>,
    /// First UDP port; each process uses two. By default any free ports, or 7400 on hosts
    #[arg(long, value_parser = value_parser!(u16).range(1..65535))]
    port: Option<u16>,
    /// Directory for the job's files. By default ~/.local/state/standin, or ~/.standin on hosts
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Keep the job's token in this file, so that a later run can continue from its savepoints
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Continue the job of an earlier run with its stored results, and with this program and these settings
    #[arg(long, conflicts_with_all = ["stop", "discard", "roll"])]
    resume: bool,
    /// First delete the job of an earlier run, with all its results
    #[arg(long)]
    discard: bool,
    #[command(flatten)]
    files: FileArguments,
    #[command(flatten)]
    remote: HostArguments,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "PROGRAM")]
    command: Vec<OsString>,
}

#[derive(Debug, Args)]
#[group(conflicts_with = "processes")]
struct HostArguments {
    /// Name of the job on the hosts; by default the program's file name
    #[arg(long, value_parser = job_name)]
    name: Option<String>,
    /// Stop the job on the hosts, and keep its data
    #[arg(long)]
    stop: bool,
    /// Configuration file for ssh, instead of ~/.ssh/config
    #[arg(long, short = 'F', value_name = "FILE")]
    ssh_config: Option<PathBuf>,
    /// Option for ssh, such as IdentityFile=key; can be repeated
    #[arg(long, short = 'o', value_name = "OPTION")]
    ssh_option: Vec<OsString>,
    /// Replace the program of the running job, one host at a time, and exit
    #[arg(long, conflicts_with_all = ["stop", "discard"])]
    roll: bool,
    /// Time limit for each step of --roll on a host
    #[arg(long, value_name = "TIME", default_value = "2m", requires = "roll", value_parser = humantime::parse_duration)]
    roll_within: Duration,
}

/// What the user wants to happen to the job, wherever it runs.
struct RunOrder<'a> {
    intent: RunIntent,
    /// Whether the job of an earlier run is resumed without `--resume`.
    continues: bool,
    discards: bool,
    token_file: Option<&'a Path>,
    next: NextCommand,
    /// The job's name on hosts, unless it follows from the program.
    name: Option<&'a str>,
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

/// Says what a signal leaves behind on the hosts.
fn detach_notice(unstarted: &BTreeSet<String>, host_count: usize, next: &NextCommand) -> String {
    if unstarted.len() == host_count {
        return "interrupted before this command had started or found any process of the job; run it again to \
                continue. The processes of an earlier command, if any, continue until you use --stop"
            .into();
    }
    let missing = match Vec::from_iter(unstarted.iter().map(String::as_str)).join(", ") {
        labels if labels.is_empty() => labels,
        labels => {
            format!(" This command has started none on {labels}, and the job may wait for those hosts.")
        }
    };
    format!(
        "detached; the job's processes continue, but are not restarted if they crash.{missing} To stop them, use \
         --stop. To reattach, run:\n  {}",
        next.reattach()
    )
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
        self.run_with(&Console::start().map_err(|e| format!("cannot start: {e}"))?, None)
    }

    fn run_with(self, console: &Console, map: Option<&mut MapLaunch>) -> Result<u8, String> {
        let failed = |e: io::Error| format!("cannot start: {e}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        LocalSet::new().block_on(&runtime, async {
            let mut signals = LauncherSignals::listen().map_err(failed)?;
            let end = self.launch(console, &mut signals, map).await;
            match &end {
                Ok(RunEnd::Finished | RunEnd::Interrupted(_)) => {}
                Ok(RunEnd::Failed) => console.notify("the job has failed"),
                Ok(RunEnd::FailedAfterFinish) => {
                    console.notify("the job has finished, but a process failed afterwards")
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
        let path = self.command.first().ok_or("no program is given")?;
        let interpreted = InterpretedCommand::recognize(&self.command);
        let prepare = |parent: &Path| {
            let mut program = JobProgram::prepare(&self.command, &self.env, parent)?;
            self.apply_settings(&mut program, console).map(|()| program)
        };
        let order = RunOrder {
            intent: if self.resume { RunIntent::Resume } else { RunIntent::Run },
            continues: map.is_some(),
            discards: self.discard,
            token_file: self.token_file.as_deref(),
            name: self.remote.name.as_deref(),
            next: NextCommand::of_this_process(map.as_ref().map_or(&self.command, |map| &map.typed_command)),
        };
        let Some(file) = &self.hosts else {
            let program = prepare(&self.dir.as_deref().map_or_else(std::env::temp_dir, kept::parent_for))?;
            let dir = self.dir.clone().unwrap_or_else(kept::default_parent);
            let processes = self.processes.unwrap_or(1);
            // The setup of a refused command could change the files of a running job.
            local::choose_jobs(&program, &order, &dir, processes)?;
            let _setup = tokio::select! {
                biased;
                signal = signals.next() => return Ok(RunEnd::Interrupted(signal)),
                setup = self.files.set_up_locally(&program.variables, console) => setup?,
            };
            program.copy(&self.command)?;
            return local::run(program, &order, &dir, processes, self.port, console, signals).await;
        };
        let hosts = hosts::read(file)?;
        let labels = BTreeSet::from_iter(hosts.iter().map(HostEntry::label));
        let (host_count, unstarted) = (labels.len(), Rc::new(RefCell::new(labels)));
        let fleet = Fleet {
            hosts,
            unstarted: unstarted.clone(),
            ssh: self.ssh_client(interpreted.as_ref().map_or(&**path, |command| command.name).as_ref())?,
            console: console.clone(),
        };
        let HostArguments { stop, roll, roll_within, .. } = self.remote;
        let mut program = (!stop).then(|| prepare(&std::env::temp_dir())).transpose()?;
        if let Some(program) = &mut program {
            program.unknown_variables().iter().for_each(|notice| console.notify(notice));
            program.copy(&self.command)?;
            map.as_ref().map_or(Ok(()), |map| program.append(&map.trailer))?;
            program.can_roll = map.is_none();
            let output = map.as_ref().and_then(|map| map.output.as_deref());
            let own_logs = ["/dev/stdout", "/dev/stderr"].map(Path::new);
            let omitted =
                Vec::from_iter(self.token_file.as_deref().into_iter().chain(output).chain(own_logs));
            let files = self.files.with_script(interpreted.and_then(|command| command.script))?;
            program.files = tokio::select! {
                biased;
                signal = signals.next() => return Ok(RunEnd::Interrupted(signal)),
                files = files.pack(program.dir(), &omitted, console) => files?,
            };
        }
        let work = async {
            let Some(program) = program else {
                return fleet.stop(self.discard).await.map(|()| RunEnd::Finished);
            };
            let port = self.port.unwrap_or(DEFAULT_PORT);
            if roll {
                return fleet.roll(program, port, roll_within).await.map(|()| RunEnd::Finished);
            }
            fleet.run(program, port, &order, map.map(|map| &mut map.delivery)).await
        };
        tokio::select! {
            // Ctrl-C also ends the ssh processes, which must not be reported as lost connections.
            biased;
            signal = signals.next() => {
                console.show_progress(None);
                let detached = detach_notice(&unstarted.borrow(), host_count, &order.next);
                console.notify(if stop {
                    "interrupted; the job may still be running"
                } else if roll {
                    "interrupted; run the command again to continue the roll, or with the old program to roll back"
                } else {
                    &detached
                });
                Ok(RunEnd::Interrupted(signal))
            }
            end = work => end,
        }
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

    fn ssh_client(&self, program: &Path) -> Result<SshClient, String> {
        let HostArguments { name, ssh_config, ssh_option, .. } = &self.remote;
        let file_name = program.file_name().unwrap_or_default().to_string_lossy();
        let name = name.clone().unwrap_or_else(|| file_name.replace(|c| !is_name_character(c), "_"));
        let name = job_name(&name).map_err(|_| format!("{} does not name a program", program.display()))?;
        let dir = self.dir.as_deref().unwrap_or(DEFAULT_HOST_DIR.as_ref());
        let base = dir.strip_prefix("~").unwrap_or(dir).join(name);
        let config = ssh_config.iter().flat_map(|file| ["-F".into(), file.into()]);
        let options = ssh_option.iter().flat_map(|option| ["-o".into(), option.clone()]);
        Ok(SshClient::new(config.chain(options).collect(), base.into_os_string().into_vec()))
    }
}
