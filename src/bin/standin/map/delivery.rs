//! Gives the user the results of the tasks: each once, and the standard output in the order of the inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::WORK_DIR;
use super::output_dir::{DUPLICATES, OutputDirectory, StagedFiles};
use super::plan::CommandPlan;
use super::print_mark::PrintMark;
use super::released::ReleasedFiles;
use super::result::{AttemptRecord, CommandOutput, StoredOutput};
use super::run_log::{self, RunLog};
use super::task_files::NOTICEABLE_FILES;
use crate::run::{Console, create_private, labelled_lines, quoted, remove_tree};
use crate::screen::{count, size};

/// The file in `--output` that receives the standard output of a job with several processes.
const STDOUT_FILE: &str = "stdout";
/// The console queues a fixed number of pieces.
const PIECE_BYTES: u64 = 1 << 20;
/// The time between the notices about one transfer.
const TRANSFER_NOTICE: Duration = Duration::from_secs(5);
/// Why a job that has succeeded is kept.
pub const KEPT_FOR_REDO: &str = "this run has reported a doubt, and --redo needs the stored results";
/// The least time between two syncs that only let the directories of attempts go.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
const SHOWN_DUPLICATES: u64 = 10;
const SHOWN_REPETITIONS: usize = 20;
const LINES_PER_NOTICE: usize = 1000;

/// One bit for each task.
#[derive(Default)]
pub struct TaskBitmap(pub Vec<u8>);

impl TaskBitmap {
    pub fn contains(&self, index: u32) -> bool {
        self.0.get(index as usize / 8).is_some_and(|byte| byte >> (index % 8) & 1 == 1)
    }

    pub fn insert(&mut self, index: u32) {
        self.0.resize(self.0.len().max(index as usize / 8 + 1), 0);
        self.0[index as usize / 8] |= 1 << (index % 8);
    }
}

/// Keeps output on disk until that of all earlier tasks has been printed.
struct OutputSpool {
    dir: PathBuf,
    file: File,
    end: u64,
    held: BTreeMap<u32, Range<u64>>,
}

impl OutputSpool {
    /// Returns the empty range at which the output of the next task starts.
    fn begin(&self) -> Range<u64> {
        if self.held.is_empty() { 0..0 } else { self.end..self.end }
    }

    fn append(&self, range: &mut Range<u64>, bytes: &[u8]) -> Result<(), String> {
        let written = self.file.write_all_at(bytes, range.end);
        range.end += bytes.len() as u64;
        written.map_err(|e| format!("cannot keep output in {} until it is printed: {e}", self.dir.display()))
    }

    fn hold(&mut self, index: u32, range: Range<u64>) {
        if !range.is_empty() {
            self.end = range.end;
            self.held.insert(index, range);
        }
    }

    /// Takes the next piece of the output of the lowest task.
    fn take_first(&mut self) -> io::Result<Vec<u8>> {
        let (index, whole) = self.held.pop_first().unwrap_or_default();
        let range = whole.start..whole.end.min(whole.start + PIECE_BYTES);
        self.held.extend((range.end < whole.end).then_some((index, range.end..whole.end)));
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.file.read_exact_at(&mut bytes, range.start).map(|()| bytes)
    }
}

/// The result whose stored output is arriving. Nothing of it is visible until all of it has arrived.
struct IncomingResult {
    index: u32,
    output: CommandOutput,
    /// The number of stored bytes so far.
    offset: u64,
    /// Its place in the spool.
    stdout: Range<u64>,
    files: StagedFiles,
    notice_due: Instant,
}

pub struct Delivery {
    plan: Arc<CommandPlan>,
    console: Console,
    received: TaskBitmap,
    succeeded: u32,
    failed: BTreeSet<u32>,
    /// The lowest task without an outcome.
    next: u32,
    spool: OutputSpool,
    files: Option<OutputDirectory>,
    incoming: Option<IncomingResult>,
    released: Option<Arc<ReleasedFiles>>,
    /// The directories that have the only durable copies of delivered files.
    originals: Vec<PathBuf>,
    originals_deleted_at: Instant,
    has_received_file: bool,
    /// Receives the standard output of the tasks in place of the console.
    stdout_file: Option<File>,
    print_mark: Option<PrintMark>,
    duplicates: u64,
    /// The standard error of delivered tasks that has yet to be printed.
    errors: String,
    /// The tasks that have started more than once.
    repeated: BTreeSet<u32>,
    log: LogState,
}

enum LogState {
    /// A command that delivers nothing leaves no log.
    Unopened,
    Open(RunLog),
    Unwritable,
}

impl Delivery {
    /// Output that arrives early waits in `spool_dir`.
    pub fn to_stdout(
        plan: Arc<CommandPlan>,
        output: Option<&Path>,
        spool_dir: &Path,
        console: &Console,
    ) -> Result<Self, String> {
        let file = create_private(spool_dir).and_then(|()| tempfile::tempfile_in(spool_dir));
        let file = file.map_err(|e| format!("cannot write to {}: {e}", spool_dir.display()))?;
        Ok(Self {
            plan,
            console: console.clone(),
            received: TaskBitmap::default(),
            succeeded: 0,
            failed: BTreeSet::new(),
            next: 0,
            spool: OutputSpool { dir: spool_dir.into(), file, end: 0, held: BTreeMap::new() },
            files: output.map(OutputDirectory::create).transpose()?,
            incoming: None,
            released: None,
            originals: vec![],
            originals_deleted_at: Instant::now(),
            has_received_file: false,
            stdout_file: None,
            print_mark: None,
            duplicates: 0,
            errors: String::new(),
            repeated: BTreeSet::new(),
            log: LogState::Unopened,
        })
    }

    /// Writes the standard output to a file in the output directory instead.
    pub fn redirect_stdout(&mut self) -> Result<(), String> {
        let Some(files) = &mut self.files else { return Ok(()) };
        files.claim(STDOUT_FILE.as_ref());
        let file = File::create(files.staged(STDOUT_FILE));
        self.stdout_file = Some(file.map_err(|e| format!("cannot write to {}: {e}", files.path.display()))?);
        Ok(())
    }

    /// For a process that a restore can restart. Fails if it has printed output before that.
    pub fn refuse_repeated_output(&mut self, work_dir: &Path) -> Result<(), String> {
        PrintMark::open(work_dir).map(|mark| self.print_mark = Some(mark))
    }

    /// Skips the files that an earlier run has released, and notes those that this one can release.
    pub fn track_releases(&mut self, released: Option<Arc<ReleasedFiles>>) {
        self.released = released;
    }

    /// Lets a later run with other inputs find the job in this directory.
    pub fn record_command(&self, job_dir: &Path, is_new: bool) {
        super::related::record(&self.plan, job_dir, is_new);
    }

    /// For a failure that may belong to an earlier run with this list.
    pub fn record_failure(&self, job_dir: &Path, index: u32) {
        if index < self.plan.count() && !self.received.contains(index) {
            super::related::record_failure(&self.plan, job_dir, index);
        }
    }

    pub fn record_success(&self, job_dir: &Path) {
        super::related::record_success(&self.plan, job_dir);
    }

    pub fn received(&self) -> &TaskBitmap {
        &self.received
    }

    pub fn is_complete(&self) -> bool {
        self.succeeded == self.plan.count()
    }

    pub fn has_repeated_tasks(&self) -> bool {
        !self.repeated.is_empty()
    }

    /// A log that cannot be written does not fail the run.
    fn write_log(&mut self, write: impl FnOnce(&mut RunLog) -> io::Result<()>) {
        let log = match std::mem::replace(&mut self.log, LogState::Unwritable) {
            LogState::Unopened => {
                RunLog::create(self.plan.log_dir.as_ref().map(|dir| OsStr::from_bytes(dir).as_ref()))
            }
            LogState::Open(log) => Ok(log),
            LogState::Unwritable => return,
        };
        match log.and_then(|mut log| write(&mut log).map(|()| log)) {
            Ok(log) => self.log = LogState::Open(log),
            Err(e) => self
                .console
                .notify(&format!("cannot write the log of this run: {e}. Choose another --log-dir")),
        }
    }

    /// Returns the lines of the attempt's standard error.
    fn log_attempt(&mut self, index: u32, attempt: &AttemptRecord) -> String {
        let input = self.plan.describe(index);
        let is_silent = attempt.stderr.is_empty();
        let errors =
            if is_silent { String::new() } else { labelled_lines(&self.plan.label(index), &attempt.stderr) };
        self.write_log(|log| log.add(index, &input, attempt, &errors));
        errors
    }

    /// Keeps the evidence of an attempt without a result.
    pub fn note_attempt(&mut self, index: u32, output: &CommandOutput) {
        if let Some(attempt) = output.attempt.as_ref().filter(|_| index < self.plan.count()) {
            self.log_attempt(index, attempt);
            self.write_log(|log| log.add_output(index, attempt, output));
        }
    }

    /// Delivers a result, unless the task has one. If it has stored output, [`Self::add_piece`] must provide what is
    /// [awaited](Self::awaited). This is cancel safe.
    pub async fn deliver(&mut self, index: u32, output: CommandOutput) -> Result<(), String> {
        let is_begun = self.incoming.as_ref().is_some_and(|it| it.index == index && it.output == output);
        if index < self.plan.count() && !self.received.contains(index) && !is_begun {
            self.begin(index, output)?;
            self.write_piece(&[])?;
        }
        self.print_ready().await
    }

    /// The task whose stored output is incomplete, and the offset of its next piece.
    pub fn awaited(&self) -> Option<(u32, u64)> {
        self.incoming.as_ref().map(|incoming| (incoming.index, incoming.offset))
    }

    /// Takes the next bytes of the output that is awaited. This is cancel safe.
    pub async fn add_piece(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.write_piece(bytes)?;
        self.print_ready().await
    }

    fn discard_incoming(&mut self) {
        if let Some((incoming, dir)) = self.incoming.take().zip(self.files.as_ref()) {
            dir.discard(&incoming.files);
        }
    }

    fn begin(&mut self, index: u32, mut output: CommandOutput) -> Result<(), String> {
        self.discard_incoming();
        self.has_received_file |= !output.files.is_empty();
        if let Some((released, dir)) = self.released.as_ref().zip(self.files.as_mut()) {
            released.take_reused().iter().for_each(|(owner, name)| dir.reserve(*owner, name));
            if released.is_in_output(&output) == Some(true) {
                // The earlier run may have stopped between the receipt and the release.
                released.note_delivered(&output);
                output.files.drain(..).for_each(|file| _ = dir.claim(file.name()));
                output.stored.iter_mut().for_each(|stored| stored.files = None);
            }
        }
        if let files @ NOTICEABLE_FILES.. = output.files.len() {
            self.console.notify(&format!("delivering the {files} files of task {index}"));
        }
        let mut stdout = self.spool.begin();
        self.spool.append(&mut stdout, &output.stdout)?;
        let (files, notice_due) = (StagedFiles::default(), Instant::now() + TRANSFER_NOTICE);
        self.incoming = Some(IncomingResult { index, output, offset: 0, stdout, files, notice_due });
        Ok(())
    }

    fn write_piece(&mut self, bytes: &[u8]) -> Result<(), String> {
        let Some(mut incoming) = self.incoming.take() else { return Ok(()) };
        let stored = incoming.output.stored.as_ref();
        let unprinted = stored.map_or(0, StoredOutput::stdout_bytes).saturating_sub(incoming.offset);
        let (stdout, contents) = bytes.split_at(unprinted.min(bytes.len() as u64) as usize);
        self.spool.append(&mut incoming.stdout, stdout)?;
        if let Some(dir) = &self.files {
            dir.stage(&mut incoming.files, &incoming.output.files, contents)?;
        }
        incoming.offset += bytes.len() as u64;
        if let Some(total) = stored.map(StoredOutput::bytes).filter(|total| incoming.offset < *total) {
            if Instant::now() >= incoming.notice_due {
                incoming.notice_due = Instant::now() + TRANSFER_NOTICE;
                let (index, arrived) = (incoming.index, size(incoming.offset));
                self.console
                    .notify(&format!("delivering the output of task {index}: {arrived} of {}", size(total)));
            }
            self.incoming = Some(incoming);
            return Ok(());
        }
        self.publish_files(&incoming)?;
        self.accept(incoming);
        Ok(())
    }

    fn publish_files(
        &mut self,
        IncomingResult { index, output, files, .. }: &IncomingResult,
    ) -> Result<(), String> {
        let Some(dir) = &mut self.files else { return Ok(()) };
        let earlier_duplicates = self.duplicates;
        for (number, file) in output.files.iter().enumerate() {
            let has_warned = dir.first_replaced.is_some();
            let is_free = dir.store(*index, files, number, file.name())?;
            if let Some(path) = dir.first_replaced.as_ref().filter(|_| !has_warned) {
                self.console.notify(&format!(
                    "replaced {}, which had other content, and may replace more files. To keep the files of an \
                     earlier run, choose another --output",
                    path.display()
                ));
            }
            self.duplicates += u64::from(!is_free);
            if !is_free && self.duplicates <= SHOWN_DUPLICATES {
                let (task, name) = (self.plan.describe(*index), file.name().display());
                let place = dir.path.join(DUPLICATES).join(index.to_string());
                let text = format!(
                    "task {index} ({task}) wrote {name}, whose name is taken; it is in {}",
                    place.display()
                );
                self.console.notify(&text);
            }
        }
        if let Some(released) = self.released.as_ref().filter(|_| self.duplicates == earlier_duplicates) {
            released.note_delivered(output);
        }
        Ok(())
    }

    fn accept(&mut self, IncomingResult { index, output, stdout, .. }: IncomingResult) {
        self.spool.hold(index, stdout);
        if let Some(attempt) = &output.attempt {
            let errors = self.log_attempt(index, attempt);
            self.errors += &errors;
            self.repeated.extend(attempt.is_repeated.then_some(index));
        }
        self.received.insert(index);
        self.succeeded += 1;
        self.failed.remove(&index);
    }

    /// Deletes the directory of an attempt once its delivered files are durable.
    pub fn delete_when_durable(&mut self, dir: PathBuf) -> Result<(), String> {
        self.originals.push(dir);
        if self.originals_deleted_at.elapsed() < SYNC_INTERVAL { Ok(()) } else { self.delete_originals() }
    }

    pub fn delete_originals(&mut self) -> Result<(), String> {
        if let Some(files) = self.files.as_ref().filter(|_| !self.originals.is_empty()) {
            files.sync()?;
            self.originals.drain(..).for_each(|dir| remove_tree(&dir));
            self.originals_deleted_at = Instant::now();
        }
        Ok(())
    }

    /// The output continues without this task's, so no result for it may follow once something has been printed.
    pub fn note_failure(&mut self, index: u32) {
        if index < self.plan.count() && !self.received.contains(index) {
            self.failed.insert(index);
        }
    }

    /// Prints the output that no earlier task can precede any more. This is cancel safe.
    pub async fn print_ready(&mut self) -> Result<(), String> {
        while self.received.contains(self.next) || self.failed.contains(&self.next) {
            self.next += 1;
        }
        self.print_below(self.next).await
    }

    async fn print_below(&mut self, end: u32) -> Result<(), String> {
        if !self.errors.is_empty() {
            self.console.reserve_output().await?.write_errors(std::mem::take(&mut self.errors));
        }
        while self.spool.held.first_key_value().is_some_and(|(index, _)| *index < end) {
            let unreadable = |e| format!("cannot read output that was kept on disk: {e}");
            if let Some(file) = &mut self.stdout_file {
                let bytes = self.spool.take_first().map_err(unreadable)?;
                file.write_all(&bytes).map_err(|e| format!("cannot write to the output directory: {e}"))?;
            } else {
                self.print_mark.as_mut().map_or(Ok(()), PrintMark::set)?;
                let permit = self.console.reserve_output().await?;
                permit.write(self.spool.take_first().map_err(unreadable)?);
            }
        }
        Ok(())
    }

    /// Prints the remaining output, makes everything durable, and lists the failed tasks.
    pub async fn finish(&mut self) -> Result<(), String> {
        self.discard_incoming();
        self.print_below(u32::MAX).await?;
        self.console.flush_output().await?;
        if let Some(files) = &self.files {
            if self.stdout_file.take().is_some() {
                files.publish(&files.staged(STDOUT_FILE), STDOUT_FILE.as_ref())?;
            } else if self.succeeded > 0 && !self.has_received_file {
                self.console.notify(&format!(
                    "no file was delivered to {}: --output receives only what successful tasks write into the \
                     directory {{out}}, which is also $TASK_OUT",
                    files.path.display()
                ));
            }
            let leftover = files.path.join(DUPLICATES);
            if self.duplicates == 0 && leftover.exists() {
                self.console.notify(&format!("{} is left from an earlier run", leftover.display()));
            }
            files.sync()?;
        }
        if matches!(self.log, LogState::Open(_)) {
            self.write_log(RunLog::flush);
        }
        self.list_repetitions();
        self.list_failures().await
    }

    /// A second attempt may accept the incomplete file of the first.
    fn list_repetitions(&self) {
        let lines = self.repeated.iter().map(|index| format!("\n  {index}: {}", self.plan.describe(*index)));
        let mut lines = String::from_iter(lines.take(SHOWN_REPETITIONS));
        if let more @ 1.. = self.repeated.len().saturating_sub(SHOWN_REPETITIONS) {
            lines += &format!("\n  and {more} more, which the log lists");
        }
        if self.has_repeated_tasks() {
            let tasks = count(self.repeated.len() as u64, "task has", "tasks have");
            self.console
                .notify(&format!("{tasks} started more than once; check any files outside {{out}}:{lines}"));
        }
    }

    async fn list_failures(&self) -> Result<(), String> {
        let (total, failed) = (self.plan.count(), Vec::from_iter(&self.failed));
        for (some, at) in failed.chunks(LINES_PER_NOTICE).zip(0..) {
            let heading = match at {
                0 => format!("{} of {} failed:", failed.len(), count(total.into(), "task", "tasks")),
                _ => "further failed tasks:".to_owned(),
            };
            let lines = some.iter().map(|index| format!("\n  {index}: {}", self.plan.describe(**index)));
            self.console.notify(&(heading + &String::from_iter(lines)));
            self.console.flush().await?;
        }
        if let missing @ 1.. = total - self.succeeded - failed.len() as u32 {
            self.console.notify(&format!(
                "the output also lacks {}",
                count(missing.into(), "unfinished task", "unfinished tasks")
            ));
        }
        Ok(())
    }

    /// Says where to find more. `job` is the value for `--job`.
    pub fn advice(&self, job: &OsStr) -> Option<String> {
        match (self.failed.first(), &self.log) {
            (Some(first), _) => {
                Some(format!("to see a task's standard error: standin tasks {first} --job {}", quoted(job)))
            }
            (None, LogState::Open(log)) => Some(format!("the log is in {}", log.dir.display())),
            (None, _) => None,
        }
    }

    /// Notes the tasks without results in the job's directory, and lets `standin tasks` find the log there.
    pub fn record_end(&self, job_dir: &Path) {
        // A run that has ended before its first result may not have read those of earlier runs.
        if self.succeeded > 0 {
            super::related::record_results(&self.plan, job_dir, |index| self.received.contains(index));
        }
        if let LogState::Open(log) = &self.log {
            let link = job_dir.join(WORK_DIR).join(run_log::LINK);
            drop(std::fs::remove_file(&link));
            drop(std::os::unix::fs::symlink(&log.dir, link));
        }
    }

    /// Fails if files are not where the user expects them. The job is then kept for a corrected list.
    pub fn check_names(&self) -> Result<(), String> {
        let Some(files) = self.files.as_ref().filter(|_| self.duplicates > 0) else { return Ok(()) };
        Err(format!(
            "{} a name that another task has used; see {}. To make the names unique, correct the list, or include \
             {{index}} in them, which starts a new job",
            count(self.duplicates, "file has", "files have"),
            files.path.join(DUPLICATES).display()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::plan::tests::plan;
    use crate::map::result::{FileDetails, TaskFile};

    #[tokio::test]
    async fn output_is_in_input_order_and_appears_once_whatever_the_order_of_arrival() {
        let (dir, plan) = (tempfile::tempdir().unwrap(), Arc::new(plan("x", None, &["n=0..6"]).unwrap()));
        let console = Console::start(false).unwrap();
        let mut delivery = Delivery::to_stdout(plan, Some(dir.path()), dir.path(), &console).unwrap();
        delivery.redirect_stdout().unwrap();
        let staged = delivery.files.as_ref().unwrap().staged(STDOUT_FILE);
        delivery.note_failure(2);
        let arrivals = [
            (3, "d", ""),
            (0, "a", "a"),
            (3, "x", "a"),
            (9, "x", "a"),
            (6, "gg", "a"),
            (1, "", "ad"),
            (4, "e", "ade"),
        ];
        for (index, text, printed) in arrivals {
            let output =
                CommandOutput { stdout: text.as_bytes().to_vec().into(), ..CommandOutput::default() };
            delivery.deliver(index, output).await.unwrap();
            assert_eq!(std::fs::read_to_string(&staged).unwrap(), printed);
        }
        delivery.finish().await.unwrap();
        assert_eq!(std::fs::read_to_string(dir.path().join(STDOUT_FILE)).unwrap(), "adegg");
        assert!(!delivery.is_complete());
    }

    #[tokio::test]
    async fn an_interrupted_transfer_continues_only_for_the_same_result() {
        let (dir, plan) = (tempfile::tempdir().unwrap(), Arc::new(plan("x", None, &["n=0"]).unwrap()));
        let console = Console::start(false).unwrap();
        let mut delivery = Delivery::to_stdout(plan, Some(dir.path()), dir.path(), &console).unwrap();
        delivery.redirect_stdout().unwrap();
        let result = |key: &str| {
            let handle = |bytes: u64| serde_json::from_value(serde_json::json!([key, 0, bytes])).unwrap();
            let details = Some(FileDetails { stored_bytes: 3, modified: (0, 0) });
            let file = TaskFile { path: b"f".to_vec().into(), mode: 0o600, content: vec![].into(), details };
            let stored = Some(StoredOutput { stdout: handle(2), files: handle(3) });
            CommandOutput { files: vec![file], stored, ..CommandOutput::default() }
        };
        for (key, offset, piece) in [("old", 0, "xxx"), ("new", 0, "ab1"), ("new", 3, "23")] {
            assert!(!dir.path().join("f").exists());
            delivery.deliver(0, result(key)).await.unwrap();
            assert_eq!(delivery.awaited(), Some((0, offset)));
            delivery.add_piece(piece.as_bytes()).await.unwrap();
        }
        delivery.finish().await.unwrap();
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!([read(STDOUT_FILE), read("f")], ["ab", "123"]);
    }
}
