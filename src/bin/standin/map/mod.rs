//! `standin map`: runs a command for each of many inputs. docs/reference/map.md describes the behavior.
//!
//! - `inputs` and `sheet` read the lists of values, and `plan` turns them and the command into command lines.
//! - `identity` says when a stored result is still valid, and `command_files` tells the command's code from its data.
//! - `process` is an ordinary job program. It runs each `attempt`, whose `checkpoint` it saves, and whose
//!   `error_log` it keeps. An attempt returns a `result`, or leaves its evidence among the `failed_attempts`.
//! - `attempt_dirs` keeps the files of a command until the job has them. `task_files` adds them and the
//!   `captured_stdout` to the result, or stores them in the cluster if they are large.
//! - `delivery` prints the results in order, and puts their files into the `output_dir`. A `print_mark`
//!   keeps it from printing them again after a restore. It also writes the `run_log`.
//! - `local` provides the settings of a job on this machine, whose delivered files are `released`. On hosts, `run`
//!   launches the processes, and reads their results as `records`, with the large ones from the `output_server`.
//! - `related` finds a kept job that has the same command, but other inputs or other machines.

mod attempt;
mod attempt_dirs;
mod captured_stdout;
mod checkpoint;
mod command_files;
pub mod delivery;
pub mod error_log;
mod failed_attempts;
mod identity;
mod inputs;
mod local;
mod only_copies;
mod output_dir;
mod output_server;
pub mod plan;
mod print_mark;
mod process;
pub mod records;
mod related;
mod released;
mod result;
pub mod run_log;
mod sheet;
mod task_files;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, value_parser};
use rustix::fs::FileType;

use crate::quantities;
use crate::run::{Console, HostJob, LaunchArguments, MapLaunch};
use crate::screen;
pub use attempt_dirs::keep_only_copies;
use delivery::Delivery;
pub use identity::STAGE;
use inputs::{InputList, TaskParameter};
use plan::{CommandPlan, CommandTemplate, TaskLimits};
use sheet::SampleSheet;

/// The directory of this command's files within a data directory.
pub const WORK_DIR: &str = "standin-map";
/// The file in [`WORK_DIR`] with the tasks' command, by which the user recognizes the job.
pub const COMMAND_LINE: &str = "command-line";

const AFTER_HELP: &str = "\
Examples:
  standin map --inputs files.txt -- wc -l {}
  standin map --sheet samples.csv --output bams -- align {fastq} {out}/{sample}.bam
  standin map --hosts hosts.txt --each seed=1..20 --shell './simulate \"$1\" | tail -1'

Replacements in COMMAND, which are also environment variables:
  {}            TASK_INPUT       the input
  {stem}        TASK_STEM        the input's file name, without its extension
  {index}       TASK_INDEX       the number of the task, counted from 0
  {out}         TASK_OUT         an empty directory, whose files arrive in --output
  {checkpoint}  TASK_CHECKPOINT  a file that follows the task to another machine; replace it by renaming
  {NAME}        TASK_NAME        the value of --each NAME=VALUES, or of a column of --sheet
  {:dir}, {:base}                the input's directory and file name; also {NAME:dir}, {NAME:base} and {NAME:stem}
If the command has no value and no {index}, the task's values are appended to it.

Exit status:
  0         every task has succeeded, and the output was delivered
  1         the job could not start or continue, or the output was not delivered as requested
  2         the arguments are invalid
  69        the job was blocked for too long
  70        tasks have failed
  130, 143  SIGINT or SIGTERM

Unless everything has succeeded, the results are kept, and the same command runs only the remaining tasks.
That also holds after you edit the list, the program or its script. A task runs again if another file that its
arguments name has changed.";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct MapArguments {
    /// Run one task for each line of this file; by default standard input, which is also named -
    ///
    /// With --each, standard input is not read by default.
    #[arg(long, value_name = "FILE")]
    inputs: Option<PathBuf>,
    /// Run one task for each row of this CSV or TSV file, whose header names the replacements.
    ///
    /// Commas, semicolons or tabs separate the columns.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["inputs", "null"])]
    sheet: Option<PathBuf>,
    /// Separate the inputs by null bytes instead of line ends, as find -print0 does.
    ///
    /// The inputs are then taken unchanged.
    #[arg(long, short = '0')]
    null: bool,
    /// Run one task for each value, as in rate=0.1,0.01 or seed=1..20. Several options give all combinations
    #[arg(long, value_name = "NAME=VALUES", value_parser = OsStringValueParser::new().try_map(TaskParameter::parse))]
    each: Vec<TaskParameter>,
    /// Run this bash script instead of COMMAND. It gets the values as variables, and has no replacements
    #[arg(long, value_name = "SCRIPT", conflicts_with = "command")]
    shell: Option<OsString>,
    /// Collect the files that tasks write into {out} in this directory.
    ///
    /// A file such as {out}.npy arrives as out.npy, with a warning. A job that delivers no file also causes a warning.
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Run each task in this directory, which may have replacements.
    ///
    /// The directory must exist, and the task's relative paths start there. The default is the job's directory.
    #[arg(long, value_name = "DIR")]
    workdir: Option<OsString>,
    /// Count these exit statuses of COMMAND as success too, such as 1 for grep
    #[arg(long, value_name = "STATUSES", value_delimiter = ',')]
    ok_status: Vec<u8>,
    /// Give each attempt its own TMPDIR, and delete that however the attempt ends
    #[arg(long)]
    private_tmp: bool,
    /// Number of concurrent tasks on each machine; by default one per core, or as many as there are GPUs for
    #[arg(long, short = 'j', value_name = "N", value_parser = value_parser!(u16).range(1..))]
    jobs: Option<u16>,
    /// Number of failures since its last new checkpoint after which a task has failed
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    attempts: u32,
    /// Time limit for each attempt, such as 90s, 2h or 01:30:00
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    timeout: Option<Duration>,
    /// Time from SIGTERM to SIGKILL when a task must stop.
    ///
    /// On a machine that leaves a cluster, it is at most 45% of the setting `leave-within`: about 7 of its default 15
    /// seconds.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = quantities::duration)]
    grace: Duration,
    /// Replicate a task's {checkpoint} at most this often, and when the task is told to stop.
    ///
    /// By default, the interval grows with the size of the checkpoint and the age of the attempt, up to 5 minutes.
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    save_interval: Option<Duration>,
    /// Number of GPUs for each task
    #[arg(long, value_name = "N", default_value_t = 0)]
    gpus: u16,
    /// Number of cores for each task, which finds it in TASK_CORES. A smaller machine gives all that it has.
    ///
    /// By default, a task counts as one core.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    cores: Option<u16>,
    /// Memory for each task, such as 4G. Only as many tasks run together as fit the machine.
    ///
    /// The amount is not enforced.
    #[arg(long, value_name = "SIZE", value_parser = quantities::memory)]
    memory: Option<u64>,
    /// Keep the run's log in this directory; by default ~/.local/state/standin-logs, which keeps ten.
    ///
    /// Each run gets a new subdirectory.
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,
    /// Show the whole log of each process, instead of each event once
    #[arg(long, short)]
    verbose: bool,
    /// Continue even if the first ten tasks have all failed
    #[arg(long)]
    keep_going: bool,
    /// Continue an earlier run, and repeat the finished tasks that have this value. Can be repeated
    #[arg(long, value_name = "[NAME=]VALUE", conflicts_with_all = ["stop", "discard"])]
    redo: Vec<OsString>,
    /// Keep the results of an earlier run although this file has changed. Can be repeated
    #[arg(long, value_name = "FILE")]
    ignore_changes: Vec<OsString>,
    /// Print the commands that would run, instead of running them.
    ///
    /// With --hosts or job settings, this prints all commands, including those of finished tasks.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    launch: LaunchArguments,
    /// The command and its arguments.
    ///
    /// If a task of another `standin map` starts this map, that task's values are part of the job's identity.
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
        process::run_on_host(Arc::new(plan), &start_console(true)?)
    }
}

fn is_input_piped() -> bool {
    rustix::fs::fstat(io::stdin()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo)
}

fn start_console(is_verbose: bool) -> Result<Console, String> {
    Console::start(is_verbose).map_err(|e| format!("cannot start: {e}"))
}

impl MapArguments {
    /// Returns the exit status.
    pub fn run(self) -> Result<u8, String> {
        let plan = Arc::new(self.plan()?);
        if !self.launch.stops() {
            plan.warnings().iter().for_each(|warning| eprintln!("standin: {}", screen::plain(warning)));
        }
        if self.inputs.is_none()
            && self.sheet.is_none()
            && !self.each.is_empty()
            && plan.mentions("")
            && is_input_piped()
        {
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
        let (console, output) = (start_console(self.verbose)?, self.output.as_deref());
        let redo = identity::redo_setting(&chosen);
        if !self.launch.has_hosts() {
            return local::run(&plan, &self.launch, output, redo, &console);
        }
        let name = local::job_name(&plan)?;
        let kept = related::job_on_hosts(&plan, &self.launch, &name, resumes);
        match &kept {
            _ if self.launch.stops() || resumes => {}
            Some(_) if self.launch.discard => {}
            Some((_, entry)) => related::refuse_overtaken(entry)?,
            None => {
                related::notice(&plan, &self.launch.parent_dir(), &self.launch)
                    .inspect(|notice| console.notify(notice));
            }
        }
        if self.launch.discard {
            related::record_discard(&plan, &self.launch.parent_dir());
        }
        let job = kept.map(|(job, _)| job).unwrap_or_else(|| HostJob {
            name: self.launch.name_or(name),
            is_edited: false,
            access: None,
        });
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
            local::preview(plan, &self.launch, self.output.as_deref(), resumes)?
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
        self.warn_of_table(&parameters);
        parameters.extend(self.read_sheet()?);
        parameters.extend(self.each.iter().cloned());
        let template = match &self.shell {
            Some(script) => CommandTemplate::shell(script),
            None => CommandTemplate::direct(&self.command),
        };
        let Self { jobs, attempts, timeout, grace, gpus, keep_going, cores, .. } = *self;
        let limits = TaskLimits {
            jobs,
            attempts,
            timeout,
            grace,
            gpus,
            keep_going,
            cores,
            memory_bytes: self.memory.unwrap_or(0),
            ok_statuses: self.ok_status.clone(),
            has_private_tmp: self.private_tmp,
            save_interval: self.save_interval,
            ignored_files: self
                .ignore_changes
                .iter()
                .map(|name| name.as_encoded_bytes().to_vec().into())
                .collect(),
        };
        let variables = self.launch.digest_of_variables();
        let mut plan = CommandPlan::new(template, parameters, self.output.is_some(), variables, limits)?;
        plan.log_dir = self.log_dir.as_ref().map(|dir| dir.as_os_str().as_encoded_bytes().to_vec().into());
        self.workdir.iter().try_fold(plan, |plan, dir| plan.in_directory(dir))
    }

    fn warn_of_table(&self, inputs: &[TaskParameter]) {
        let extension = self.inputs.as_ref().and_then(|path| path.extension()).unwrap_or_default();
        let first = inputs.first().map(|it| it.values.get(0).to_string_lossy()).unwrap_or_default();
        if ["csv", "tsv"].iter().any(|it| extension.eq_ignore_ascii_case(it)) && !self.launch.stops() {
            let first = screen::plain(&first);
            eprintln!(
                "standin: each line is one input, including \"{first}\"; to read columns with a header, use --sheet"
            );
        }
    }

    fn read_sheet(&self) -> Result<Vec<TaskParameter>, String> {
        let Some(path) = self.sheet.as_ref().filter(|_| !self.launch.stops_by_name()) else {
            return Ok(vec![]);
        };
        let sheet = match path.to_str() {
            Some("-") => SampleSheet::read(io::stdin()),
            _ => std::fs::File::open(path).map_err(|e| e.to_string()).and_then(SampleSheet::read),
        };
        let sheet = sheet.map_err(|why| format!("--sheet {}: {why}", path.display()))?;
        sheet.notices.iter().for_each(|notice| eprintln!("standin: {}", screen::plain(notice)));
        Ok(sheet.columns)
    }

    fn reads_stdin(&self) -> bool {
        !self.launch.stops_by_name()
            && self.inputs.as_ref().map_or(self.each.is_empty() && self.sheet.is_none(), |path| path == "-")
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
