//! `standin map`: runs a command for each of many inputs. docs/start/map.md describes the behavior.
//!
//! - `inputs` reads the lists of values, and `plan` turns them and the command into the command lines of the tasks.
//! - `identity` says when a stored result is still valid.
//! - `process` is an ordinary job program. It runs each `attempt`, whose `checkpoint` it saves, and whose
//!   `error_log` it keeps.
//! - `delivery` prints the results in order, and puts their files into the `output_dir`. A `print_mark`
//!   keeps it from printing them again after a restore.
//! - `local` provides the settings of a job on this machine. On hosts, `run` launches the processes, and reads their
//!   results as `records`.
//! - `related` finds a kept job that has the same command, but other inputs or other machines.

mod attempt;
mod checkpoint;
pub mod delivery;
pub mod error_log;
mod identity;
mod inputs;
mod local;
mod output_dir;
pub mod plan;
mod print_mark;
mod process;
pub mod records;
mod related;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, value_parser};
use rustix::fs::FileType;

use crate::run::{Console, HostJob, LaunchArguments, MapLaunch};
use crate::screen;
use delivery::Delivery;
use inputs::{InputList, TaskParameter};
use plan::{CommandPlan, CommandTemplate, TaskLimits};

/// The directory of this command's files within a data directory.
pub const WORK_DIR: &str = "standin-map";
/// The file in [`WORK_DIR`] with the tasks' command, by which the user recognizes the job.
pub const COMMAND_LINE: &str = "command-line";

const AFTER_HELP: &str = "\
Replacements in COMMAND, which are also environment variables:
  {}            TASK_INPUT       the input
  {stem}        TASK_STEM        the input's file name, without its extension
  {index}       TASK_INDEX       the number of the task, counted from 0
  {out}         TASK_OUT         an empty directory, whose files arrive in --output
  {checkpoint}  TASK_CHECKPOINT  a file that follows the task to another machine; replace it by renaming
  {NAME}        TASK_NAME        the value of --each NAME=VALUES
If the command has none of the first three and no {NAME}, the task's values are appended to it.

Exit status:
  0         every task has succeeded, and the output was delivered
  1         the job could not start or continue, or the output was not delivered as requested
  2         the arguments are invalid
  69        the job was blocked for too long
  70        tasks have failed
  130, 143  SIGINT or SIGTERM

Unless everything has succeeded, the results are kept, and the same command runs only the remaining tasks.
That also holds after you edit the list. A task whose input file has changed runs again.";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct MapArguments {
    /// Run one task for each line of this file; by default standard input, which is also named -
    #[arg(long, value_name = "FILE")]
    inputs: Option<PathBuf>,
    /// Separate the inputs by null bytes instead of line ends, as find -print0 does
    #[arg(long, short = '0')]
    null: bool,
    /// Run one task for each value, as in rate=0.1,0.01 or seed=1..20. Several options give all combinations
    #[arg(long, value_name = "NAME=VALUES", value_parser = OsStringValueParser::new().try_map(TaskParameter::parse))]
    each: Vec<TaskParameter>,
    /// Run this bash script instead of COMMAND. It gets the values as variables, and has no replacements
    #[arg(long, value_name = "SCRIPT", conflicts_with = "command")]
    shell: Option<OsString>,
    /// Collect the files that tasks write into {out} in this directory
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Number of concurrent tasks on each machine; by default one per core, or as many as there are GPUs for
    #[arg(long, short = 'j', value_name = "N", value_parser = value_parser!(u16).range(1..))]
    jobs: Option<u16>,
    /// Number of failures since its last new checkpoint after which a task has failed
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    attempts: u32,
    /// Time limit for each attempt, such as 90s or 2h
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    /// Time from SIGTERM to SIGKILL when a task must stop
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = humantime::parse_duration)]
    grace: Duration,
    /// Number of GPUs for each task
    #[arg(long, value_name = "N", default_value_t = 0)]
    gpus: u16,
    /// Continue even if the first ten tasks have all failed
    #[arg(long)]
    keep_going: bool,
    /// Continue an earlier run, and repeat the finished tasks that have this value. Can be repeated
    #[arg(long, value_name = "[NAME=]VALUE", conflicts_with_all = ["stop", "discard"])]
    redo: Vec<OsString>,
    /// Print the commands that would run, instead of running them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    launch: LaunchArguments,
    /// The command and its arguments
    #[arg(required_unless_present_any = ["shell", "stop"], trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// The part of `standin map --hosts` that runs on a host. The plan is appended to the executable.
#[derive(Debug, Args)]
pub struct MapHostArguments {
    /// The digest of the plan. It tells the launcher that two runs have different arguments.
    digest: String,
}

impl MapHostArguments {
    pub fn run(self) -> Result<u8, String> {
        let plan = CommandPlan::of_this_executable().map_err(|e| format!("cannot read the tasks: {e}"))?;
        if plan.digest != self.digest {
            return Err("the executable contains other tasks than the launcher has started".into());
        }
        process::run_on_host(Arc::new(plan), &start_console()?)
    }
}

fn is_input_piped() -> bool {
    rustix::fs::fstat(io::stdin()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo)
}

fn start_console() -> Result<Console, String> {
    Console::start().map_err(|e| format!("cannot start: {e}"))
}

impl MapArguments {
    /// Returns the exit status.
    pub fn run(self) -> Result<u8, String> {
        let plan = Arc::new(self.plan()?);
        if !self.launch.stops() {
            plan.warnings().iter().for_each(|warning| eprintln!("standin: {}", screen::plain(warning)));
        }
        if self.inputs.is_none() && !self.each.is_empty() && plan.mentions("") && is_input_piped() {
            eprintln!(
                "standin: {{}} is the value of --each; to read inputs from the pipe too, add --inputs -"
            );
        }
        let chosen = identity::chosen_tasks(&plan, &self.redo)?;
        let resumes = self.launch.resume || !chosen.is_empty();
        if self.dry_run {
            return self.print_commands(&plan, chosen, resumes).map(|()| 0);
        }
        if plan.count() == 0 && !self.launch.stops_by_name() {
            if self.launch.stops() || self.launch.resume {
                return Err(
                    "there are no inputs, so the job cannot be found; give the same inputs, or --name".into(),
                );
            }
            eprintln!("standin: there are no inputs");
            return Ok(0);
        }
        let (console, output) = (start_console()?, self.output.as_deref());
        let redo = identity::redo_setting(&chosen);
        if !self.launch.has_hosts() {
            return local::run(&plan, &self.launch, output, redo, &console);
        }
        let name = local::job_name(&plan)?;
        let kept = related::job_on_hosts(&plan, &self.launch, &name, resumes);
        if !self.launch.stops() && !resumes && kept.is_none() {
            related::notice(&plan, &self.launch.parent_dir(), &self.launch)
                .inspect(|notice| console.notify(notice));
        }
        let job = kept.unwrap_or_else(|| HostJob { name: self.launch.name_or(name), is_edited: false });
        if self.reads_stdin() {
            console.notify(&format!(
                "to reattach or resume, give the same inputs on standard input. To stop the job without them, use \
                 --stop --name {}",
                job.name
            ));
        }
        let launch = MapLaunch {
            job,
            redo,
            arguments: vec!["map-host".into(), plan.digest.clone().into()],
            trailer: plan.to_trailer().map_err(|e| format!("cannot encode the tasks: {e}"))?,
            typed_command: self.command,
            output: self.output.clone(),
            delivery: Delivery::to_stdout(plan, output, &self.launch.parent_dir(), &console)?,
        };
        self.launch.run_on_hosts(launch, &console)
    }

    /// `chosen` are the tasks of `--redo`.
    fn print_commands(&self, plan: &Arc<CommandPlan>, chosen: Vec<u32>, resumes: bool) -> Result<(), String> {
        let preview = if self.launch.has_hosts() {
            if related::job_on_hosts(plan, &self.launch, "", resumes).is_some() {
                eprintln!(
                    "standin: all commands are listed, because a dry run does not join the job on the hosts"
                );
            }
            None
        } else {
            local::preview(plan, &self.launch, resumes)?
        };
        if let Some(preview) = &preview {
            let redone = chosen
                .iter()
                .filter(|index| preview.tasks.binary_search(&(**index as usize)).is_err())
                .count();
            let redone =
                if redone > 0 { format!("; --redo repeats {redone} of the reused") } else { String::new() };
            eprintln!("standin: {}: {}{redone}", identity::STAGE, screen::plain(&preview.summary));
        }
        let would_run = |index: &u32| {
            chosen.binary_search(index).is_ok()
                || preview.as_ref().is_none_or(|it| it.tasks.binary_search(&(*index as usize)).is_ok())
        };
        for index in (0..plan.count()).filter(would_run) {
            if !screen::write(&(plan.command_line(index) + "\n"))? {
                break;
            }
        }
        Ok(())
    }

    fn plan(&self) -> Result<CommandPlan, String> {
        let mut parameters = Vec::from_iter(self.read_inputs()?.map(TaskParameter::inputs));
        parameters.extend(self.each.iter().cloned());
        let template = match &self.shell {
            Some(script) => CommandTemplate::shell(script),
            None => CommandTemplate::direct(&self.command),
        };
        let Self { jobs, attempts, timeout, grace, gpus, keep_going, .. } = *self;
        let limits = TaskLimits { jobs, attempts, timeout, grace, gpus, keep_going };
        CommandPlan::new(
            template,
            parameters,
            self.output.is_some(),
            self.launch.digest_of_variables(),
            limits,
        )
    }

    fn reads_stdin(&self) -> bool {
        !self.launch.stops_by_name() && self.inputs.as_ref().map_or(self.each.is_empty(), |path| path == "-")
    }

    fn read_inputs(&self) -> Result<Option<InputList>, String> {
        let read = match &self.inputs {
            _ if self.launch.stops_by_name() => Ok(InputList::default()),
            None if self.reads_stdin() && io::stdin().is_terminal() => {
                Err("no inputs are given: add --inputs FILE or --each NAME=VALUES, or pipe in a list".into())
            }
            _ if self.reads_stdin() => {
                InputList::read(io::stdin(), self.null).map_err(|why| format!("standard input: {why}"))
            }
            Some(path) => std::fs::File::open(path)
                .map_err(|e| e.to_string())
                .and_then(|file| InputList::read(file, self.null))
                .map_err(|why| format!("--inputs {}: {why}", path.display())),
            None => return Ok(None),
        };
        read.map(Some)
    }
}
