//! Lines on standard error, including the warnings of a job that has no subscriber.

use std::fmt;
use std::io::Write;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use tracing::callsite::DefaultCallsite;
use tracing::field::Field;
use tracing::metadata::Kind;
use tracing::{Level, Metadata, Value};

use crate::log::STDERR;
use crate::log::forward::has_subscriber;
use crate::util::lock::lock;
use crate::util::text::escape;

/// The rate limit of each logging statement.
const LINES_PER_WINDOW: u32 = 10;
const WINDOW: Duration = Duration::from_secs(60);

/// Set once the process has started a job.
static ERASE_PROGRESS: OnceLock<fn()> = OnceLock::new();

type MessageFilter = dyn Fn(&str) -> String + Send + Sync;

static FILTER: OnceLock<Box<MessageFilter>> = OnceLock::new();

/// Passes each line that the library would print on standard error to `filter`, and prints what that returns instead.
/// Both include their line ends. Only the first call in a process has an effect.
///
/// This is for a tool that reports a job in its own words, so the filter also gets the line `the run has ended`, with
/// the numbers of tasks. It is called on a dedicated thread. To record events, install a `tracing` subscriber instead.
#[cfg(feature = "job")]
pub fn filter_messages(filter: impl Fn(&str) -> String + Send + Sync + 'static) {
    FILTER.get_or_init(|| Box::new(filter));
}

#[cfg(feature = "job")]
pub(crate) fn has_filter() -> bool {
    FILTER.get().is_some()
}

/// Prints warnings and errors from now on, whenever there is no subscriber. `erase_progress` runs before each line.
#[cfg(feature = "job")]
pub(crate) fn print_warnings(erase_progress: fn()) {
    ERASE_PROGRESS.get_or_init(|| erase_progress);
}

pub(crate) fn prints_warnings() -> bool {
    ERASE_PROGRESS.get().is_some() && !has_subscriber()
}

/// Writes one escaped line to standard error.
pub(crate) fn print(text: impl fmt::Display) {
    let line = format!("{}\n", escape(&text.to_string()));
    let bytes = line.len();
    let write = move || {
        let text = FILTER.get().map(|filter| filter(&line)).unwrap_or(line);
        if !text.is_empty() {
            ERASE_PROGRESS.get().inspect(|erase| erase());
            drop(std::io::stderr().write_all(text.as_bytes()));
        }
    };
    STDERR.submit(bytes, Box::new(write));
}

/// Tells the user what a resume does with a stage. A process that has started its job always prints that.
#[cfg(feature = "peer")]
pub(crate) fn report_reuse(stage: &str, summary: &str) {
    crate::info!(stage, summary, "a resumed job has started a stage");
    if ERASE_PROGRESS.get().is_some() {
        print(format_args!("standin: {stage}: {summary}"));
    }
}

/// Limits the rate of one logging statement, so that a frequent warning cannot hide a rare one.
pub(crate) struct WarningSite(Mutex<WarningWindow>);

struct WarningWindow {
    start: Option<Instant>,
    printed: u32,
    suppressed: u64,
}

impl WarningSite {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(WarningWindow { start: None, printed: 0, suppressed: 0 }))
    }

    /// If a line may be printed, returns how many were suppressed since the previous one.
    pub(super) fn admit(&self, now: Instant) -> Option<u64> {
        let mut window = lock(&self.0);
        if window.start.is_none_or(|start| now.saturating_duration_since(start) >= WINDOW) {
            window.start = Some(now);
            window.printed = 0;
        }
        if window.printed >= LINES_PER_WINDOW {
            window.suppressed += 1;
            return None;
        }
        window.printed += 1;
        Some(std::mem::take(&mut window.suppressed))
    }
}

/// Formats an event as `standin: message (name=value, ...)`.
pub(crate) struct WarningLine {
    site: &'static WarningSite,
    fields: Vec<String>,
}

impl WarningLine {
    pub(crate) fn at(site: &'static WarningSite) -> Self {
        Self { site, fields: Vec::new() }
    }

    pub(crate) fn field(mut self, name: &str, value: &dyn Value) -> Self {
        // A value can be recorded only for a field, but any field will do.
        if let Some(field) = any_field() {
            value.record(&field, &mut |_: &Field, value: &dyn fmt::Debug| {
                self.fields.push(format!("{name}={value:?}"))
            });
        }
        self
    }

    pub(crate) fn print(self, message: fmt::Arguments<'_>) {
        let Some(suppressed) = self.site.admit(Instant::now()) else { return };
        match self.field("suppressed", &(suppressed > 0).then_some(suppressed)).fields.as_slice() {
            [] => print(format_args!("standin: {message}")),
            fields => print(format_args!("standin: {message} ({})", fields.join(", "))),
        }
    }
}

fn any_field() -> Option<Field> {
    static CALLSITE: DefaultCallsite = DefaultCallsite::new(&METADATA);
    static METADATA: Metadata<'static> = tracing::metadata! {
        name: "",
        target: "",
        level: Level::WARN,
        fields: &["value"],
        callsite: &CALLSITE,
        kind: Kind::HINT,
    };
    METADATA.fields().iter().next()
}
