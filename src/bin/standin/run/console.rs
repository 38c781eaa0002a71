//! Everything that a run prints. One thread does the writing, so that a blocked output does not stop the supervision.

mod repeats;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::mem;
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use standin::identity::Token;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::screen::{plain, plain_lines};
use repeats::{ErrorSource, RepeatFilter};

/// A longer line of a process continues on the next line.
const MAX_LINE_BYTES: usize = 64 * 1024;
/// Processes wait while this many of their writes are queued. The rest of the queue is reserved for notices.
const QUEUED_WRITES: usize = 16;
const QUEUE_CAPACITY: usize = 4096;
/// Without a terminal, the progress is printed at most this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// A line of standard error that a process redraws is printed at most this often.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);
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
}

impl Console {
    pub fn start() -> io::Result<Self> {
        let (queue, requests) = mpsc::channel(QUEUE_CAPACITY);
        let output_loss = Arc::<OnceLock<String>>::default();
        let printer = Printer {
            stdout: stdout_file()?,
            bar: None,
            printed: None,
            repeats: RepeatFilter::default(),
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
        let text = format!("standin: {}\n", plain_lines(&Token::redact(text)));
        drop(self.queue.try_send(PrintRequest::Text(StdStream::Err, text, None)));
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
        if !self.lines.pending.is_empty() || !self.lines.skipped.is_empty() {
            self.write(b"\n").await;
        }
        drop(self.console.queue.send(PrintRequest::Exited { source: self.source, is_error }).await);
        self.last_line
    }
}

/// Turns the bytes of a process into prefixed lines that a terminal shows and does not interpret.
///
/// A progress bar redraws its line after a carriage return. Each of its states becomes a line.
struct LineSplitter {
    prefix: String,
    stream: StdStream,
    pending: Vec<u8>,
    /// When a state of the current line was last printed. `None` until the line has a carriage return.
    redrawn: Option<Instant>,
    /// The latest state of the current line, unless it has been printed.
    skipped: String,
}

impl LineSplitter {
    fn new(label: &str, stream: StdStream) -> Self {
        Self {
            prefix: format!("[{}] ", plain(label)),
            stream,
            pending: vec![],
            redrawn: None,
            skipped: String::new(),
        }
    }

    fn push(&mut self, bytes: &[u8], now: Instant) -> String {
        let mut text = String::new();
        for &byte in bytes {
            // A UTF-8 character has up to three continuation bytes, which stay on its line.
            let limit = if byte & 0xc0 == 0x80 { MAX_LINE_BYTES + 3 } else { MAX_LINE_BYTES };
            match byte {
                b'\r' => text += &self.redraw(now),
                // The inner one of two progress bars has its own line, and moves the cursor back up after each state.
                b'\n' if self.stream == StdStream::Err && self.pending.ends_with(b"\x1b[A") => {
                    text += &self.redraw(now);
                }
                b'\n' => text += &self.end_line(),
                // A host pads a log with zeros if it is rotated while it is being sent.
                0 if self.stream == StdStream::Err => {}
                _ => {
                    if self.pending.len() >= limit {
                        text += &self.end_line();
                    }
                    self.pending.push(byte);
                }
            }
        }
        text
    }

    fn redraw(&mut self, now: Instant) -> String {
        self.take_state();
        // Standard output may be the job's result, so none of it is skipped.
        let is_due =
            self.stream == StdStream::Out || self.redrawn.is_none_or(|at| now >= at + REDRAW_INTERVAL);
        if !is_due || self.skipped.is_empty() {
            return String::new();
        }
        self.redrawn = Some(now);
        mem::take(&mut self.skipped)
    }

    fn end_line(&mut self) -> String {
        if self.redrawn.take().is_some() {
            self.take_state();
            return mem::take(&mut self.skipped);
        }
        let line = mem::take(&mut self.pending);
        self.prefixed(&String::from_utf8_lossy(&line))
    }

    fn take_state(&mut self) {
        let state = without_control_sequences(&String::from_utf8_lossy(&self.pending));
        self.pending.clear();
        if !state.is_empty() {
            self.skipped = self.prefixed(&state);
        }
    }

    fn prefixed(&self, line: &str) -> String {
        let columns: Vec<String> = Token::redact(line).split('\t').map(plain).collect();
        format!("{}{}\n", self.prefix, columns.join("\t"))
    }
}

/// Removes the sequences with which a progress bar sets colors, erases its line and moves the cursor.
fn without_control_sequences(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next();
    let rest = parts.map(|part| {
        let command = part.trim_start_matches(|c: char| c.is_ascii_digit() || ";?".contains(c));
        command.strip_prefix(|c: char| c.is_ascii_alphabetic()).unwrap_or(part)
    });
    first.into_iter().chain(rest).collect()
}

struct Printer {
    stdout: File,
    bar: Option<ProgressBar>,
    /// The last progress that was printed as a line, and when.
    printed: Option<(String, Instant)>,
    repeats: RepeatFilter,
    output_loss: Arc<OnceLock<String>>,
}

impl Printer {
    fn serve(mut self, mut requests: mpsc::Receiver<PrintRequest>) {
        let is_terminal = !ProgressDrawTarget::stderr().is_hidden();
        let (shares_terminal, mut is_within_line) = (io::stdout().is_terminal(), false);
        while let Some(request) = requests.blocking_recv() {
            match request {
                PrintRequest::Text(stream, text, _permit) => self.write_above_bar(stream, &text),
                PrintRequest::Errors(source, text, _permit) => {
                    self.write_errors(|repeats| repeats.push(source, &text, Instant::now()));
                }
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
        let console = Console { queue, ..Console::start().unwrap() };
        assert!(timeout(BLOCKED_NOTICE * 2, console.flush()).await.is_err());
        assert!(console.blocked_notice.is_completed());
    }

    #[test]
    fn output_is_prefixed_by_line_and_stays_text() {
        let mut lines = LineSplitter::new("a\x1b", StdStream::Out);
        assert_eq!(
            lines.push(b"one\tcolumn\r\n\ntw\xc3", Instant::now()),
            "[a\\u{1b}] one\tcolumn\n[a\\u{1b}] \n"
        );
        assert_eq!(
            lines.push(b"\xb6 \x1b[2J\x08\xff\n", Instant::now()),
            "[a\\u{1b}] twö \\u{1b}[2J\\u{8}\u{fffd}\n"
        );
    }

    #[test]
    fn a_progress_bar_is_shown_before_its_line_ends_and_without_escapes() {
        let now = Instant::now();
        let later = now + REDRAW_INTERVAL;
        let mut lines = LineSplitter::new("1", StdStream::Err);
        assert_eq!(lines.push(b"\r\x1b[2K1%\r2%\r3%", now), "[1] 1%\n");
        assert_eq!(lines.push(b"\r\x1b[1;32m4%\r", later), "[1] 3%\n");
        assert_eq!(lines.push(b"\na\r\n\r\nb\r\n", later), "[1] 4%\n[1] a\n[1] \n[1] b\n");
        assert_eq!(LineSplitter::new("1", StdStream::Out).push(b"a\rb\rc\n", now), "[1] a\n[1] b\n[1] c\n");
    }

    #[test]
    fn a_nested_progress_bar_is_throttled_and_padding_is_dropped() {
        let mut lines = LineSplitter::new("1", StdStream::Err);
        let bars = "\n\r5%\x1b[A".repeat(100);
        assert_eq!(lines.push(format!("\r1%{bars}").as_bytes(), Instant::now()), "[1] 1%\n[1] 5%\n");
        assert_eq!(LineSplitter::new("1", StdStream::Err).push(b"a\0\0b\n", Instant::now()), "[1] ab\n");
    }

    #[test]
    fn a_long_line_is_split_between_characters_and_loses_nothing() {
        let long = "漢".repeat(MAX_LINE_BYTES);
        let text =
            LineSplitter::new("1", StdStream::Out).push(format!("{long}\n").as_bytes(), Instant::now());
        assert!(text.lines().all(|line| line.len() < MAX_LINE_BYTES + 8));
        assert_eq!(text.replace("[1] ", "").replace('\n', ""), long);
        let mut lines = LineSplitter::new("1", StdStream::Out);
        lines.push(&vec![0x80; 3 * MAX_LINE_BYTES], Instant::now());
        assert!(lines.pending.len() <= MAX_LINE_BYTES + 3);
    }
}
