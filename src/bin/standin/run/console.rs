//! Everything that a run prints. One thread does the writing, so that a blocked output does not stop the supervision.

mod lines;
mod output_copy;
mod output_file;
mod printer;
mod repeats;

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use standin::identity::Token;
use standin::report::Report;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::reporter::{ClusterFacts, RunSummary};
use crate::screen::plain_lines;
use lines::LineSplitter;
use printer::Printer;
use repeats::ErrorSource;

/// Processes wait while this many of their writes are queued. The rest of the queue is reserved for notices.
const QUEUED_WRITES: usize = 16;
const QUEUE_CAPACITY: usize = 4096;
/// The user is notified when the output has been blocked for this long.
const BLOCKED_NOTICE: Duration = Duration::from_secs(30);
/// The error of a run whose standard output has lost its content.
pub const OUTPUT_REPLACED: &str = "another command has emptied or changed the file that receives the output";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StdStream {
    Out = 0,
    Err = 1,
}

pub struct StageProgress {
    pub ended: u64,
    pub total: u64,
    pub text: String,
}

enum PrintRequest {
    Text(StdStream, String, Option<OwnedSemaphorePermit>),
    Notice(String),
    /// A line of this process's own log. The sender is dropped once it has been printed.
    OwnLog(String, oneshot::Sender<()>),
    Facts(ClusterFacts),
    BeginCopy {
        is_continuation: bool,
    },
    MentionCopies,
    /// The answer says whether all standard output is in a file, if it has to be.
    SaveCopy(oneshot::Sender<bool>),
    /// It may have the reason why the job has failed.
    Summary(RunSummary, Option<String>),
    /// Lines from the standard error of a process.
    Errors(ErrorSource, String, Option<OwnedSemaphorePermit>),
    Exited {
        source: ErrorSource,
        is_error: bool,
    },
    /// Lets the printer write the lines that it has held back for long enough.
    Tick,
    /// Bytes for standard output, which are written unchanged.
    Output(Vec<u8>, OwnedSemaphorePermit),
    Progress(Option<StageProgress>),
    Flush(oneshot::Sender<()>),
}

#[derive(Clone)]
pub struct Console {
    queue: mpsc::Sender<PrintRequest>,
    writes: Arc<Semaphore>,
    blocked_notice: Arc<Once>,
    /// Why the standard output is incomplete.
    output_loss: Arc<OnceLock<String>>,
}

/// Room in the printer's queue for bytes that are written to standard output unchanged.
pub struct OutputPermit(mpsc::OwnedPermit<PrintRequest>, OwnedSemaphorePermit);

impl OutputPermit {
    pub fn write(self, bytes: Vec<u8>) {
        let Self(place, write) = self;
        place.send(PrintRequest::Output(bytes, write));
    }

    /// Takes [`labelled_lines`].
    pub fn write_errors(self, text: String) {
        let Self(place, write) = self;
        place.send(PrintRequest::Text(StdStream::Err, text, Some(write)));
    }
}

/// The standard error of a task, as whole lines that start with a label.
pub fn labelled_lines(label: &str, bytes: &[u8]) -> String {
    let (mut lines, now) = (LineSplitter::new(label, StdStream::Err), Instant::now());
    let text = lines.push(bytes, now);
    if lines.is_within_line() { text + &lines.push(b"\n", now) } else { text }
}

impl Console {
    /// A verbose console shows the log of each process as it is.
    pub fn start(is_verbose: bool) -> io::Result<Self> {
        let (queue, requests) = mpsc::channel(QUEUE_CAPACITY);
        let output_loss = Arc::<OnceLock<String>>::default();
        let printer = Printer::new(is_verbose, output_loss.clone())?;
        std::thread::Builder::new().name("console".into()).spawn(|| printer.serve(requests))?;
        Ok(Self {
            queue,
            writes: Arc::new(Semaphore::new(QUEUED_WRITES)),
            blocked_notice: Arc::new(Once::new()),
            output_loss,
        })
    }

    /// Prints a message of the launcher on standard error.
    pub fn notify(&self, text: &str) {
        drop(self.queue.try_send(PrintRequest::Notice(plain_lines(&Token::redact(text)))));
    }

    /// Prints the log of this process's own job too.
    pub fn print_own_log(&self) {
        let queue = self.queue.clone();
        standin::job::filter_messages(move |line| {
            let (printed, wait) = oneshot::channel();
            // The library may end the process next.
            drop(queue.blocking_send(PrintRequest::OwnLog(Token::redact(line).to_string(), printed)));
            drop(wait.blocking_recv());
            String::new()
        });
    }

    /// Must precede the output of a run.
    pub fn begin_output_copy(&self, is_continuation: bool) {
        drop(self.queue.try_send(PrintRequest::BeginCopy { is_continuation }));
    }

    /// For a command that has failed, possibly after its shell has emptied an earlier result.
    pub fn mention_output_copies(&self) {
        drop(self.queue.try_send(PrintRequest::MentionCopies));
    }

    /// Must follow every run that has delivered a finished job, because the user may delete even a kept one. Returns a
    /// reason to keep the job, which takes precedence over any other.
    pub async fn save_output_copy(&self) -> Option<&'static str> {
        let (answer, is_saved) = oneshot::channel();
        drop(self.wait_for_printer(self.queue.send(PrintRequest::SaveCopy(answer))).await);
        (self.wait_for_printer(is_saved).await != Ok(true))
            .then_some("its output is in no file; if you need one, resume the job with `> FILE`")
    }

    pub fn observe(&self, report: &Report) {
        self.send_unless_busy(PrintRequest::Facts(ClusterFacts::of(report)));
    }

    /// Prints the closing line. `reason` says why the job has failed, if its log has not.
    pub fn summarize(&self, summary: RunSummary, reason: Option<String>) {
        drop(self.queue.try_send(PrintRequest::Summary(summary, reason)));
    }

    pub fn show_progress(&self, progress: Option<StageProgress>) {
        self.send_unless_busy(PrintRequest::Progress(progress));
    }

    /// Must be called regularly while processes are running.
    pub fn tick(&self) {
        self.send_unless_busy(PrintRequest::Tick);
    }

    fn send_unless_busy(&self, request: PrintRequest) {
        if self.queue.capacity() > QUEUE_CAPACITY / 2 {
            drop(self.queue.try_send(request));
        }
    }

    /// Waits until the printer has handled everything. Only [`Self::flush_output`] reports a loss.
    pub async fn flush(&self) -> Result<(), String> {
        let (done, result) = oneshot::channel();
        drop(self.wait_for_printer(self.queue.send(PrintRequest::Flush(done))).await);
        self.wait_for_printer(result).await.map_err(|_| "cannot write the output".to_owned())
    }

    /// Like [`Self::flush`], but gives up on an output that is blocked.
    pub async fn flush_briefly(&self) {
        drop(timeout(super::FLUSH_TIMEOUT, self.flush()).await);
    }

    /// Waits until there is room for more output. Fails if earlier output was not written.
    pub async fn reserve_output(&self) -> Result<OutputPermit, String> {
        let write = self.wait_for_printer(self.writes.clone().acquire_owned()).await.ok();
        let place = self.wait_for_printer(self.queue.clone().reserve_owned()).await.ok();
        self.check_output()?;
        place
            .zip(write)
            .map(|(place, write)| OutputPermit(place, write))
            .ok_or_else(|| "cannot write the output".into())
    }

    /// Waits until the whole standard output has been written, and makes it durable, because the job is deleted next.
    pub async fn flush_output(&self) -> Result<(), String> {
        self.flush().await?;
        self.check_output()?;
        let regular = stdout_file().ok().filter(|file| file.metadata().is_ok_and(|found| found.is_file()));
        regular.map_or(Ok(()), |file| file.sync_data()).map_err(|e| describe_loss(&e))
    }

    fn check_output(&self) -> Result<(), String> {
        self.output_loss.get().cloned().map_or(Ok(()), Err)
    }

    /// Has no time limit, which would lose the job's output. The notice bypasses the printer, and may block too.
    async fn wait_for_printer<T>(&self, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        if let Ok(done) = timeout(BLOCKED_NOTICE, &mut step).await {
            return done;
        }
        self.blocked_notice.call_once(|| {
            let text =
                b"standin: waiting for this command's output to be read; check the program that reads it\n";
            drop(std::thread::Builder::new().spawn(move || io::stderr().write_all(text)));
        });
        step.await
    }

    /// A writer for one output stream of the process with this label.
    pub fn output(&self, label: &str, stream: StdStream) -> PrefixedOutput {
        static ATTEMPTS: AtomicU64 = AtomicU64::new(0);
        let lines = LineSplitter::new(label, stream);
        let source = ErrorSource {
            attempt: ATTEMPTS.fetch_add(1, Ordering::Relaxed),
            prefix_bytes: lines.prefix.len(),
        };
        PrefixedOutput { console: self.clone(), lines, source, last_line: String::new() }
    }
}

/// Unlike [`io::Stdout`], a file reports that its descriptor is not open for writing.
fn stdout_file() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

fn describe_loss(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::BrokenPipe => "the program that reads the output has exited".into(),
        _ => format!("cannot write the output: {error}"),
    }
}

pub struct PrefixedOutput {
    console: Console,
    lines: LineSplitter,
    source: ErrorSource,
    last_line: String,
}

impl PrefixedOutput {
    pub async fn write(&mut self, bytes: &[u8]) {
        let text = self.lines.push(bytes, Instant::now());
        if !text.is_empty() {
            let permit =
                self.console.wait_for_printer(self.console.writes.clone().acquire_owned()).await.ok();
            let request = if self.lines.stream == StdStream::Err {
                let mut lines = text.lines().map(|line| self.source.content(line));
                if let Some(line) = lines.rfind(|line| !line.trim().is_empty()) {
                    self.last_line = line;
                }
                PrintRequest::Errors(self.source, text, permit)
            } else {
                PrintRequest::Text(StdStream::Out, text, permit)
            };
            drop(self.console.queue.send(request).await);
        }
    }

    /// Prints the last line, if it has no line end. `is_error` omits the end of a standard error that only repeats what
    /// another process or attempt has written. Returns the last line of a standard error.
    pub async fn close(mut self, is_error: bool) -> String {
        if self.lines.is_within_line() {
            self.write(b"\n").await;
        }
        drop(self.console.queue.send(PrintRequest::Exited { source: self.source, is_error }).await);
        self.last_line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_blocked_output_is_reported_and_waited_for() {
        let (queue, _unread) = mpsc::channel(1);
        let console = Console { queue, ..Console::start(false).unwrap() };
        assert!(timeout(BLOCKED_NOTICE * 2, console.flush()).await.is_err());
        assert!(console.blocked_notice.is_completed());
    }
}
