//! Runs one attempt of a task, in a scratch directory of its own.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Once};
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::job::{CommandEvent, Task, TaskError};
use tokio::time::Instant;
use walkdir::WalkDir;

use super::attempt_dirs::{AttemptDirs, FinishedCommand, OUT_DIR};
use super::captured_stdout::{self, CapturedStdout};
use super::checkpoint::{self, CheckpointChange, CheckpointWatch, CheckpointWatcher};
use super::error_log::{self, ErrorLog};
use super::failed_attempts::{ATTEMPT_BYTES, FailedAttempts};
use super::identity::{self, CommandCode, TaskInput, TaskSources};
use super::only_copies::record_inputs;
use super::plan::{AttemptPaths, CommandPlan};
use super::result::{AttemptRecord, CommandOutput};
use super::task_files::{FoundFiles, NOTICEABLE_FILES, OutputPacker, PackError, read_up_to};
use crate::access::wall_clock;
use crate::file_stamps::FileRole;
use crate::machine::host_name;
use crate::run::{Console, HOST_VARIABLE, ScratchDir, remove_tree};

const MAX_CHECKPOINT_BYTES: u64 = 1 << 30;
/// Saving checkpoints takes at most the inverse of this share of an attempt's time.
const SAVE_PAUSE_FACTOR: u32 = 4;
/// The time that a task has to rename its first checkpoint into place, before it causes a warning.
const RENAME_WITHIN: Duration = Duration::from_secs(60);
/// A shorter attempt is searched for such a file only at its end.
const FIRST_SEARCH: Duration = Duration::from_secs(1);
/// A disk with less free space counts as full.
const FULL_DISK_BYTES: u64 = 4 << 20;

/// What an attempt has produced so far.
struct AttemptTrace {
    log: ErrorLog,
    stdout: CapturedStdout,
    record: AttemptRecord,
}

/// The progress of a task. Jobs store it.
#[derive(Serialize, Deserialize)]
struct SavedCheckpoint {
    content: ByteBuf,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sources: Option<TaskSources>,
}

/// What the attempts of one process share.
pub struct AttemptRunner {
    plan: Arc<CommandPlan>,
    variables: Vec<(String, String)>,
    console: Console,
    data_dir: PathBuf,
    pub dirs: AttemptDirs,
    packer: OutputPacker,
    /// Has the temporary directories of `--private-tmp`.
    temporary: Option<ScratchDir>,
    failed: FailedAttempts,
    host: String,
    watcher: CheckpointWatcher,
    pub code: Arc<CommandCode>,
    warnings: RunnerWarnings,
}

/// Each is printed once.
struct RunnerWarnings {
    beside_out: Once,
    full_disk: Once,
    in_place: Once,
    lost_output: Once,
    no_watch: Once,
    not_renamed: Once,
}

impl AttemptRunner {
    pub fn new(
        plan: Arc<CommandPlan>,
        variables: Vec<(String, String)>,
        data_dir: &Path,
        dirs: AttemptDirs,
        packer: OutputPacker,
        console: Console,
    ) -> io::Result<Self> {
        error_log::remove_those_of_other_list(data_dir, &plan.digest);
        let warnings = RunnerWarnings {
            beside_out: Once::new(),
            full_disk: Once::new(),
            in_place: Once::new(),
            lost_output: Once::new(),
            no_watch: Once::new(),
            not_renamed: Once::new(),
        };
        Ok(Self {
            code: CommandCode::read(&plan).into(),
            temporary: plan
                .limits
                .has_private_tmp
                .then(|| ScratchDir::create(&env::temp_dir()))
                .transpose()?,
            failed: FailedAttempts::open(data_dir),
            host: env::var(HOST_VARIABLE).unwrap_or_else(|_| host_name().into()),
            plan,
            variables,
            console,
            data_dir: data_dir.into(),
            dirs,
            packer,
            watcher: CheckpointWatcher::default(),
            warnings,
        })
    }

    pub fn run(&self, input: &TaskInput, task: &Task<TaskInput>) -> Result<CommandOutput, TaskError> {
        let index = task.index() as u32;
        let is_valid = |output: &CommandOutput| self.code.check_result(task.index(), output).is_ok();
        if let Some((dir, command)) = self.dirs.take_finished(index, is_valid) {
            return self.complete(dir, command, task);
        }
        let (started, started_ms) = (
            Instant::now(),
            wall_clock().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64),
        );
        let record = AttemptRecord {
            host: self.host.clone(),
            started_ms,
            is_repeated: task.is_repeated(),
            ..Default::default()
        };
        let (dir, stdout) = (self.dirs.next(index, started_ms), CapturedStdout::Memory(vec![]));
        let mut trace = AttemptTrace { log: ErrorLog::of(&self.data_dir, index), stdout, record };
        let outcome = self.run_in(&dir, input, task, &mut trace);
        self.temporary_dir(&dir).inspect(|dir| remove_tree(dir));
        let AttemptTrace { mut log, stdout, mut record } = trace;
        record.took_ms = started.elapsed().as_millis() as u64;
        let error = match outcome {
            Ok(sources) => {
                log.remove();
                let (stdout, has_stdout_file) = match stdout {
                    CapturedStdout::Memory(bytes) => (bytes.into(), false),
                    CapturedStdout::File(_) => (ByteBuf::new(), true),
                };
                let attempt = sources.is_some().then_some(record);
                let output = CommandOutput { stdout, sources, attempt, ..CommandOutput::default() };
                return self.complete(dir, FinishedCommand { index, output, has_stdout_file }, task);
            }
            Err(error) => error,
        };
        let is_late = self.plan.limits.timeout.is_some_and(|limit| started.elapsed() >= limit);
        let why = match task.check() {
            _ if is_late => "it timed out".into(),
            Err(_) => "it was stopped".into(),
            Ok(()) => error.to_string(),
        };
        // The rest of the error quotes the log.
        record.status =
            why.split_once(": ").filter(|_| !log.is_unused()).map_or(&*why, |(cause, _)| cause).into();
        drop(log.append(format!("[attempt {}: {}]\n", task.attempt(), record.status).as_bytes()));
        self.failed.keep(index, task.attempt(), &self.evidence(&dir, index, stdout, record));
        self.warn_of_full_disk();
        self.dirs.abandon(&dir);
        Err(error.context(self.plan.describe(index)))
    }

    /// Adds what a successful command has left in its directory to its result.
    fn complete(
        &self,
        dir: PathBuf,
        mut command: FinishedCommand,
        task: &Task<TaskInput>,
    ) -> Result<CommandOutput, TaskError> {
        let (index, found) = (command.index, self.find_files(&dir, command.index));
        let stdout = command.has_stdout_file.then(|| captured_stdout::path_in(&dir));
        if found.is_empty() && stdout.is_none() {
            self.dirs.recycle(dir);
        } else {
            self.dirs.record_finished(&dir, &command);
            if let files @ NOTICEABLE_FILES.. = found.count() {
                self.console.notify(&format!("storing the {files} files of task {index}"));
            }
            match self.packer.pack(&mut command.output, stdout.as_deref(), &found, task) {
                Ok(()) => self.dirs.hold(dir, &command),
                Err(PackError::Interrupted(error)) => {
                    self.dirs.hold(dir, &command);
                    return Err(TaskError::from(error).context(self.plan.describe(index)));
                }
                Err(PackError::Unusable(why)) => {
                    let place = self.dirs.keep(&dir);
                    let text = format!("{why}. Its files stay in {} on {}", place.display(), self.host);
                    if let Some(record) = command.output.attempt {
                        let (record, nothing) =
                            (AttemptRecord { status: why, ..record }, CapturedStdout::Memory(vec![]));
                        self.failed.keep(
                            index,
                            task.attempt(),
                            &self.evidence(&place, index, nothing, record),
                        );
                    }
                    return Err(TaskError::permanent(text).context(self.plan.describe(index)));
                }
            }
        }
        match &mut command.output.attempt {
            _ if found.omissions.is_empty() => {}
            Some(record) => {
                let is_within_line = record.stderr.last().is_some_and(|byte| *byte != b'\n');
                record.add_errors(
                    [if is_within_line { "\n" } else { "" }, &found.omissions].concat().as_bytes(),
                );
            }
            None => self.console.notify(&format!("task {index}:\n{}", found.omissions.trim_end())),
        }
        Ok(command.output)
    }

    /// The end of a failed attempt's standard output, and those of its files that fit.
    fn evidence(
        &self,
        dir: &Path,
        index: u32,
        stdout: CapturedStdout,
        mut record: AttemptRecord,
    ) -> CommandOutput {
        let limit = if self.failed.has_room_for_output() { ATTEMPT_BYTES } else { 0 };
        let stdout = stdout.into_tail(limit).unwrap_or_default();
        let (files, are_all) = self.find_files(dir, index).fitting(limit - stdout.len() as u64);
        if !are_all && dir.exists() {
            record.add_errors(b"\n[the log omits files that are too large or cannot be read]\n");
        }
        CommandOutput {
            stdout: stdout.into(),
            files,
            sources: Some(TaskSources { index, files: vec![] }),
            attempt: Some(record),
            stored: None,
        }
    }

    fn temporary_dir(&self, dir: &Path) -> Option<PathBuf> {
        Some(self.temporary.as_ref()?.path().join(dir.file_name()?))
    }

    /// Returns the sources of a successful command, except in the job of an earlier release.
    fn run_in(
        &self,
        dir: &Path,
        input: &TaskInput,
        task: &Task<TaskInput>,
        AttemptTrace { log, stdout, record }: &mut AttemptTrace,
    ) -> Result<Option<TaskSources>, TaskError> {
        let paths = AttemptPaths { out: &dir.join(OUT_DIR), checkpoint: &dir.join(checkpoint::FILE_NAME) };
        let unwritable =
            |e: io::Error| TaskError::from(e).context(format_args!("cannot write to {}", dir.display()));
        fs::create_dir_all(if self.plan.has_output { paths.out } else { dir }).map_err(unwritable)?;
        let index = task.index() as u32;
        let (words, mut files) = (self.plan.words(index, &paths), self.code.stamper.for_attempt());
        let named = identity::named_files(&self.plan, index, &words, &paths);
        named.iter().for_each(|(name, role)| files.add(name, *role));
        self.code.shared_data().iter().for_each(|name| files.add(name, FileRole::Shared));
        if self.plan.has_output {
            record_inputs(dir, named.iter().map(|(name, _)| name)).map_err(unwritable)?;
        }
        // An earlier release may have to read the results of its job.
        let has_sources = matches!(input, TaskInput::Values(_));
        let sources =
            |has_finished| has_sources.then(|| TaskSources { index, files: files.stamps(has_finished) });
        if let Some(content) = self.restore(task)? {
            fs::write(paths.checkpoint, content).map_err(unwritable)?;
            // Even a silent attempt may have had output in its own buffer.
            self.warn_of_lost_output(index);
        }
        let mut saver = CheckpointSaver {
            runner: self,
            watch: self.watch(dir),
            paths: &paths,
            sources: &|| sources(false),
            is_due: false,
            has_file: paths.checkpoint.exists(),
            started: Instant::now(),
            stray_since: None,
            next_save: Instant::now(),
        };
        let mut command = self.command(words, task, &paths)?;
        if let Some(temporary) = self.temporary_dir(dir) {
            fs::create_dir(&temporary).map_err(unwritable)?;
            command.env("TMPDIR", temporary);
        }
        let status =
            task.stream_command_accepting(&mut command, &self.plan.limits.ok_statuses, |event| match event {
                CommandEvent::Stdout(bytes) => stdout.append(dir, bytes).map_err(unwritable),
                CommandEvent::Stderr(bytes) => {
                    record.add_errors(bytes);
                    // A full disk costs the log, not the task.
                    log.append(bytes).or(Ok(()))
                }
                CommandEvent::Background([pid, ..]) => Err(left_running(*pid)),
                _ => saver.save(task, task.check().is_err()),
            });
        saver.warn_of_stray_file(Duration::ZERO);
        record.status = match status {
            Ok(status) => status.code().unwrap_or(0).to_string(),
            Err(error) => return saver.save(task, true).and(Err(error)),
        };
        Ok(sources(true))
    }

    fn restore(&self, task: &Task<TaskInput>) -> Result<Option<ByteBuf>, TaskError> {
        let Some(SavedCheckpoint { content, sources }) = task.restore()? else { return Ok(None) };
        let Err(why) = self.code.check(task.index(), sources.as_ref()) else { return Ok(Some(content)) };
        self.console.notify(&format!("task {} starts without its checkpoint, because {why}", task.index()));
        Ok(None)
    }

    /// Many programs append to the path that they get, as in `{out}.npy`. Those files are results too.
    fn find_files(&self, dir: &Path, index: u32) -> FoundFiles {
        let (out, mut collected) = (dir.join(OUT_DIR), FoundFiles::default());
        if !self.plan.has_output {
            return collected;
        } else if !out.is_file() {
            collected.add(&out, &out);
        }
        for entry in WalkDir::new(dir).min_depth(1).max_depth(1).sort_by_file_name() {
            let Ok(entry) = entry.map_err(|e| collected.fail(&crate::walk_error::describe(&e))) else {
                break;
            };
            let name = entry.file_name().to_string_lossy();
            if name.starts_with(OUT_DIR) && (name != OUT_DIR || out.is_file()) {
                self.warnings.beside_out.call_once(|| {
                    self.console.notify(&format!(
                        "task {index} ({}) has used the directory {{out}} as the start of a name, so its output \
                         includes {name}. To choose the name, write to {{out}}/NAME",
                        self.plan.describe(index)
                    ));
                });
                collected.add(entry.path(), dir);
            }
        }
        collected
    }

    fn command(
        &self,
        words: Vec<OsString>,
        task: &Task<TaskInput>,
        paths: &AttemptPaths<'_>,
    ) -> Result<Command, TaskError> {
        let (index, mut words) = (task.index() as u32, words.into_iter());
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).envs(self.variables.iter().cloned()).envs(self.plan.variables(index, paths));
        command.env("TASK_ATTEMPT", task.attempt().to_string());
        if self.plan.limits.cores.is_some() {
            command.env("TASK_CORES", task.cores().to_string());
        }
        if let Some(dir) = self.plan.workdir(index, paths) {
            // Otherwise the error would blame the program.
            if !dir.is_dir() {
                return Err(format!("--workdir {} is not a directory", dir.display()).into());
            }
            command.env("PWD", std::path::absolute(&dir)?).current_dir(dir);
        }
        Ok(command)
    }

    fn watch(&self, dir: &Path) -> Option<CheckpointWatch<'_>> {
        let warn = |e: &io::Error| {
            self.warnings.no_watch.call_once(|| {
                self.console.notify(&format!(
                    "checkpoints are not saved, because their files cannot be watched: {e}. Raise the limits in \
                     /proc/sys/fs/inotify"
                ));
            });
        };
        self.watcher.watch(dir).inspect_err(warn).ok()
    }

    /// The command's own error may not say which disk is full.
    fn warn_of_full_disk(&self) {
        let disk = rustix::fs::statvfs(&self.data_dir);
        if disk.is_ok_and(|it| it.f_blocks > 0 && it.f_bavail.saturating_mul(it.f_frsize) < FULL_DISK_BYTES) {
            self.warnings.full_disk.call_once(|| {
                self.console.notify(&format!(
                    "a task has failed while the disk of {} was full. That directory has {{out}}, so free space \
                     there, or move the job with --dir",
                    self.data_dir.display()
                ));
            });
        }
    }

    fn warn_of_lost_output(&self, index: u32) {
        self.warnings.lost_output.call_once(|| {
            self.console.notify(&format!(
                "task {index} ({}) resumes from its checkpoint, without the output of its earlier attempt. Its result \
                 is incomplete unless the last attempt writes all of it",
                self.plan.describe(index)
            ));
        });
    }
}

/// Saves an attempt's checkpoint file after it has been replaced.
struct CheckpointSaver<'a> {
    runner: &'a AttemptRunner,
    watch: Option<CheckpointWatch<'a>>,
    paths: &'a AttemptPaths<'a>,
    sources: &'a dyn Fn() -> Option<TaskSources>,
    /// Whether the file is complete, and has not been saved.
    is_due: bool,
    /// Whether the file has been restored, replaced or written.
    has_file: bool,
    started: Instant,
    /// When something else with a similar name was first seen, such as a directory or `checkpoint.npy`.
    stray_since: Option<Instant>,
    next_save: Instant,
}

impl CheckpointSaver<'_> {
    /// Returns false if the file was written in place.
    fn note_changes(&mut self) -> bool {
        let Some(change) = self.watch.as_ref().and_then(CheckpointWatch::take_change) else { return true };
        self.has_file = true;
        self.is_due = change == CheckpointChange::Replaced;
        if !self.is_due {
            self.runner.warnings.in_place.call_once(|| {
                self.runner.console.notify(
                    "a task writes its checkpoint in place, so it is not saved: it could be incomplete. Write to \
                     {checkpoint}.new, close that file, and rename it to {checkpoint}",
                );
            });
        }
        self.is_due
    }

    fn warn_of_stray_file(&mut self, after: Duration) {
        let dir = self.paths.checkpoint.parent().filter(|_| !self.has_file && self.watch.is_some());
        let Some(suffix) = dir.and_then(checkpoint::find_suffix) else { return };
        self.note_changes();
        if !self.has_file && self.stray_since.get_or_insert_with(Instant::now).elapsed() >= after {
            self.runner.warnings.not_renamed.call_once(|| {
                self.runner.console.notify(&format!(
                    "a task has created {{checkpoint}}{suffix}, which is not saved. Only a file that is renamed to \
                     {{checkpoint}} is saved; archive a directory with tar"
                ));
            });
        }
    }

    fn save(&mut self, task: &Task<TaskInput>, is_urgent: bool) -> Result<(), TaskError> {
        if self.started.elapsed() >= FIRST_SEARCH {
            self.warn_of_stray_file(RENAME_WITHIN);
        }
        self.note_changes();
        let started = Instant::now();
        if !self.is_due || (started < self.next_save && !is_urgent) {
            return Ok(());
        }
        self.is_due = false;
        let content = match read_up_to(self.paths.checkpoint, MAX_CHECKPOINT_BYTES) {
            Ok(Some(content)) => content.into(),
            Ok(None) => {
                return Err(TaskError::permanent(
                    "its checkpoint exceeds 1 GiB; keep it on shared storage instead",
                ));
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(e) => return Err(TaskError::permanent(format!("cannot read its checkpoint: {e}"))),
        };
        if self.note_changes() {
            // This fails if the task should stop, but saves first. The command keeps its grace period.
            drop(task.force_save(&SavedCheckpoint { content, sources: (self.sources)() }));
        }
        self.next_save = started + started.elapsed() * SAVE_PAUSE_FACTOR;
        Ok(())
    }
}

/// Nothing shows whether the result needs a background process: it may open its file later, or on shared storage.
fn left_running(pid: u32) -> TaskError {
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).map(|name| format!(" ({})", name.trim()));
    format!(
        "the command has exited while a background process still ran{}, so its output may be incomplete; wait for \
         that process, kill it, or start it in --setup. In place of `> >(filter)`, write `| filter`",
        name.unwrap_or_default()
    )
    .into()
}
