//! Everything that a run prints. One thread does the writing, so that a blocked output does not stop the supervision.

mod lines;
mod repeats;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use standin::identity::Token;
use standin::report::Report;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::reporter::{ClusterFacts, Reporter, RunSummary};
use crate::screen::plain_lines;
use lines::LineSplitter;
use repeats::{ErrorSource, RepeatFilter};

/// Processes wait while this many of their writes are queued. The rest of the queue is reserved for notices.
const QUEUED_WRITES: usize = 16;
const QUEUE_CAPACITY: usize = 4096;
/// Without a terminal, the progress is printed at most this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The user is notified when the output has been blocked for this long.
const BLOCKED_NOTICE: Duration = Duration::from_secs(30);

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
        let printer = Printer {
            stdout: stdout_file()?,
            bar: None,
            printed: None,
            repeats: RepeatFilter::default(),
            reporter: Reporter::new(is_verbose),
            output_loss: output_loss.clone(),
        };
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
    pub fn take_own_log(&self) {
        let queue = self.queue.clone();
        standin::job::filter_messages(move |line| {
            let (printed, wait) = oneshot::channel();
            // The library may end the process next.
            drop(queue.blocking_send(PrintRequest::OwnLog(Token::redact(line).to_string(), printed)));
            drop(wait.blocking_recv());
            String::new()
        });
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

struct Printer {
    stdout: File,
    bar: Option<ProgressBar>,
    /// The last progress that was printed as a line, and when.
    printed: Option<(String, Instant)>,
    repeats: RepeatFilter,
    reporter: Reporter,
    output_loss: Arc<OnceLock<String>>,
}

impl Printer {
    fn serve(mut self, mut requests: mpsc::Receiver<PrintRequest>) {
        let is_terminal = !ProgressDrawTarget::stderr().is_hidden();
        let (shares_terminal, mut is_within_line) = (io::stdout().is_terminal(), false);
        while let Some(request) = requests.blocking_recv() {
            match request {
                PrintRequest::Text(stream, text, _permit) => self.write_above_bar(stream, &text),
                PrintRequest::Notice(text) => {
                    let text = self.reporter.notice(&text, Instant::now());
                    self.write_errors(|_| text);
                }
                PrintRequest::OwnLog(line, _printed) => {
                    let text = self.reporter.log_line("", &line, Instant::now()).unwrap_or(line);
                    self.write_errors(|_| text);
                }
                PrintRequest::Facts(facts) => self.reporter.observe(facts),
                PrintRequest::Summary(summary, reason) => {
                    self.erase();
                    reason.inspect(|why| self.reporter.note_failure(why));
                    let text = self.reporter.summarize(summary);
                    self.write_errors(|repeats| repeats.take_due(None) + &text);
                }
                PrintRequest::Errors(source, text, _permit) => self.report_errors(source, &text),
                PrintRequest::Exited { source, is_error } => {
                    self.write_errors(|repeats| repeats.end(source, is_error))
                }
                PrintRequest::Tick => self.write_errors(|repeats| repeats.take_due(Some(Instant::now()))),
                PrintRequest::Output(bytes, _permit) => {
                    if shares_terminal {
                        self.erase();
                        is_within_line = !bytes.ends_with(b"\n");
                    }
                    // Nothing follows a loss, so that the output has no gap.
                    if self.output_loss.get().is_none() {
                        self.write_output(&bytes);
                    }
                }
                PrintRequest::Progress(Some(_)) if is_within_line => {}
                PrintRequest::Progress(Some(stage)) if is_terminal => self.draw(stage),
                PrintRequest::Progress(Some(stage)) => self.print_progress(stage.text),
                PrintRequest::Progress(None) => self.erase(),
                PrintRequest::Flush(done) => {
                    self.erase();
                    self.write_errors(|repeats| repeats.take_due(None));
                    let _ = done.send(());
                }
            }
        }
    }

    fn report_errors(&mut self, source: ErrorSource, text: &str) {
        let (mut shown, now) = (String::new(), Instant::now());
        for line in text.split_inclusive('\n') {
            let (label, line) = line.split_at_checked(source.prefix_bytes).unwrap_or(("", line));
            shown += &match self.reporter.log_line(label, line, now) {
                Some(event) => event,
                None => self.repeats.push(source, &self.reporter.program_line(label, line), now),
            };
        }
        self.write_errors(|_| shown);
    }

    fn write_errors(&mut self, take: impl FnOnce(&mut RepeatFilter) -> String) {
        let text = take(&mut self.repeats);
        if !text.is_empty() {
            self.write_above_bar(StdStream::Err, &text);
        }
    }

    fn write_above_bar(&mut self, stream: StdStream, text: &str) {
        match self.bar.clone() {
            Some(bar) => bar.suspend(|| self.write(stream, text)),
            None => self.write(stream, text),
        }
    }

    fn write(&mut self, stream: StdStream, text: &str) {
        match stream {
            // Later lines are still written after a loss, because they may be a log that the user follows.
            StdStream::Out => self.write_output(text.as_bytes()),
            StdStream::Err => drop(io::stderr().write_all(text.as_bytes())),
        }
    }

    fn write_output(&mut self, bytes: &[u8]) {
        if let Err(error) = self.stdout.write_all(bytes) {
            self.output_loss.get_or_init(|| describe_loss(&error));
        }
    }

    fn draw(&mut self, stage: StageProgress) {
        let bar = self.bar.get_or_insert_with(|| {
            let style = ProgressStyle::with_template("[{bar:15}] {wide_msg}");
            let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
            ProgressBar::new(stage.total).with_style(style.progress_chars("=> "))
        });
        bar.set_length(stage.total);
        bar.set_position(stage.ended);
        bar.set_message(stage.text);
    }

    fn erase(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }

    fn print_progress(&mut self, text: String) {
        if self.printed.as_ref().is_none_or(|(last, at)| *last != text && at.elapsed() >= PROGRESS_INTERVAL) {
            self.write(StdStream::Err, &format!("standin: {text}\n"));
            self.printed = Some((text, Instant::now()));
        }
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
