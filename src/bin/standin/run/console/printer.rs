//! The thread that writes what a run prints, and draws its progress bar.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::FileTypeExt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::output_copy::{self, OutputCopy};
use super::output_file::{OutputWatch, appends_to_earlier_output, may_have_erased};
use super::repeats::{ErrorSource, RepeatFilter};
use super::{OUTPUT_REPLACED, PrintRequest, StageProgress, StdStream, describe_loss, stdout_file};
use crate::reporter::Reporter;
use crate::screen::plain;

/// Without a terminal, the progress is printed at most this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Printer {
    stdout: File,
    /// Whether the standard output was a file with content, opened for appending, when the command started.
    appends: bool,
    may_have_erased: bool,
    watch: Option<OutputWatch>,
    copy: Option<OutputCopy>,
    bar: Option<ProgressBar>,
    /// The last progress that was printed as a line, and when.
    printed: Option<(String, Instant)>,
    repeats: RepeatFilter,
    reporter: Reporter,
    output_loss: Arc<OnceLock<String>>,
}

impl Printer {
    pub(super) fn new(is_verbose: bool, output_loss: Arc<OnceLock<String>>) -> io::Result<Self> {
        let (repeats, reporter) = (RepeatFilter::default(), Reporter::new(is_verbose));
        let stdout = stdout_file()?;
        let (appends, watch) = (appends_to_earlier_output(&stdout), OutputWatch::of(&stdout));
        Ok(Self {
            may_have_erased: may_have_erased(&stdout),
            stdout,
            appends,
            watch,
            copy: None,
            bar: None,
            printed: None,
            repeats,
            reporter,
            output_loss,
        })
    }

    pub(super) fn serve(mut self, mut requests: mpsc::Receiver<PrintRequest>) {
        let is_terminal = !ProgressDrawTarget::stderr().is_hidden();
        let (shares_terminal, mut is_within_line) = (io::stdout().is_terminal(), false);
        // A program such as `tee` may copy the output to the terminal.
        let is_piped = self.stdout.metadata().is_ok_and(|file| file.file_type().is_fifo());
        while let Some(request) = requests.blocking_recv() {
            // Even a notice would conceal the change, if the standard error goes to the same file.
            self.check_file(matches!(request, PrintRequest::Output(..)));
            match request {
                PrintRequest::Text(stream, text, _permit) => self.write_above_bar(stream, &text),
                PrintRequest::Notice(text) => self.notify(&text),
                PrintRequest::BeginCopy { is_continuation } => self.begin_copy(is_continuation),
                PrintRequest::MentionCopies => self.mention_copies(),
                PrintRequest::SaveCopy(answer) => _ = answer.send(self.save_copy()),
                PrintRequest::OwnLog(line, _printed) => {
                    let text = self.reporter.log_line("", &line, Instant::now()).unwrap_or(line);
                    self.write_errors(|_| text);
                }
                PrintRequest::Facts(facts) => self.reporter.observe(facts),
                PrintRequest::Summary(summary, reason) => {
                    self.erase();
                    // The job is kept, but what its tasks have printed is not part of it.
                    if self.is_file_replaced() {
                        self.save_copy();
                    }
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
                    if shares_terminal || is_piped {
                        self.erase();
                        is_within_line = shares_terminal && !bytes.ends_with(b"\n");
                    }
                    // Nothing follows a loss, so that the output has no gap.
                    if self.output_loss.get().is_none() {
                        self.write_output(&bytes);
                    }
                }
                PrintRequest::Progress(Some(_)) if is_within_line => {}
                PrintRequest::Progress(Some(stage)) if is_terminal => self.draw(&stage),
                PrintRequest::Progress(Some(stage)) => self.print_progress(&stage.text),
                PrintRequest::Progress(None) => self.erase(),
                PrintRequest::Flush(done) => {
                    self.erase();
                    self.write_errors(|repeats| repeats.take_due(None));
                    let _ = done.send(());
                }
            }
        }
    }

    /// Other writers are tolerated in a log of lines, but not among the unlabelled bytes of a result.
    fn check_file(&mut self, writes_result: bool) {
        let Some(watch) = &mut self.watch else { return };
        watch.check(&self.stdout);
        if watch.has_shrunk || (writes_result && watch.has_foreign_bytes) {
            self.output_loss.get_or_init(|| OUTPUT_REPLACED.into());
        }
    }

    fn is_file_replaced(&self) -> bool {
        self.output_loss.get().is_some_and(|why| why == OUTPUT_REPLACED)
    }

    fn notify(&mut self, text: &str) {
        let text = self.reporter.notice(text, Instant::now());
        self.write_errors(|_| text);
    }

    fn begin_copy(&mut self, is_continuation: bool) {
        let is_device = self.stdout.metadata().is_ok_and(|file| file.file_type().is_char_device());
        self.copy = (is_continuation || !is_device)
            .then(|| OutputCopy::of(&self.stdout, is_continuation, output_copy::directory()));
        if is_continuation && self.appends {
            self.notify(
                "this run appends to a file that is not empty. It may repeat the output of an earlier run, so check \
                 that file for duplicates",
            );
        }
    }

    fn mention_copies(&mut self) {
        if let Some(dir) = self.may_have_erased.then(output_copy::directory).filter(|dir| dir.is_dir()) {
            self.notify(&plain(&format!(
                "if this command's redirection has erased a run's output, wait for that run, and look for its copy in \
                 {}",
                dir.display()
            )));
        }
    }

    fn save_copy(&mut self) -> bool {
        let saved = self.copy.take().map_or(Ok(None), OutputCopy::save);
        match &saved {
            Ok(None) => {}
            Ok(Some(path)) => self.notify(&plain(&format!(
                "in case you meant to redirect it, what this run has printed is kept for a week in {}",
                path.display()
            ))),
            Err(why) => self.notify(&plain(why)),
        }
        saved.is_ok()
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
        self.copy.iter_mut().for_each(|copy| copy.write(bytes));
        if self.is_file_replaced() {
            return;
        }
        if let Err(error) = self.stdout.write_all(bytes) {
            self.output_loss.get_or_init(|| describe_loss(&error));
        }
        self.check_file(false);
    }

    fn draw(&mut self, stage: &StageProgress) {
        let bar = self.bar.get_or_insert_with(|| {
            let style = ProgressStyle::with_template("[{bar:15}] {wide_msg}");
            let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
            ProgressBar::new(stage.total).with_style(style.progress_chars("=> "))
        });
        bar.set_length(stage.total);
        bar.set_position(stage.ended);
        bar.set_message(self.reporter.with_host_names(&stage.text));
    }

    fn erase(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }

    fn print_progress(&mut self, text: &str) {
        let text = self.reporter.with_host_names(text);
        if self.printed.as_ref().is_none_or(|(last, at)| *last != text && at.elapsed() >= PROGRESS_INTERVAL) {
            self.write(StdStream::Err, &format!("standin: {text}\n"));
            self.printed = Some((text, Instant::now()));
        }
    }
}
