//! Shows the progress of a job while this process takes part in a stage: as a bar on a terminal, or else in the log.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::log::STDERR;
use crate::peer::Peer;
use crate::peer::job_host::KnownProgress;
use crate::report::StageReport;
use crate::util::lock::lock;
use crate::util::text::escape;

/// How often the process checks whether it still takes part in a stage.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const DRAW_INTERVAL: Duration = Duration::from_millis(500);
/// Shorter stages get no bar.
const BAR_DELAY: Duration = Duration::from_secs(1);
/// The time until the first log line, and between later ones.
const LOG_INTERVAL: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(60));
/// The maximum number of stages that are logged together.
const STAGES_LOGGED: usize = 8;
/// It must fit one line, because the program's output moves the cursor between two draws.
const TEMPLATE: &str = "[{bar:15}] {wide_msg}";
/// The resolution of the bar's position.
const BAR_STEPS: u64 = 1_000_000;

/// A process has one standard error, so it has one bar. Only the thread of [`STDERR`] uses it, because writes to a
/// terminal block while the user has suspended its output.
static TERMINAL: Mutex<TerminalLine> = Mutex::new(TerminalLine { bar: None, busy_since: None });

/// Whether a draw was requested after the bar was last cleared.
static IS_DRAWN: AtomicBool = AtomicBool::new(false);

struct TerminalLine {
    bar: Option<ProgressBar>,
    /// When a stage was first noticed after the bar was last cleared.
    busy_since: Option<Instant>,
}

impl TerminalLine {
    fn erase(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }
}

/// Removes the bar, so that the program's next output starts on an empty line. It stays away for [`BAR_DELAY`].
pub(super) fn clear() {
    if IS_DRAWN.swap(false, Ordering::AcqRel) {
        STDERR.submit(0, Box::new(erase));
    }
}

/// The part of [`clear`] that runs on the thread of [`STDERR`].
pub(super) fn erase() {
    let mut terminal = lock(&TERMINAL);
    terminal.busy_since = None;
    terminal.erase();
}

/// Runs until the peer stops.
pub(super) async fn show(peer: Peer) {
    let is_terminal = !ProgressDrawTarget::stderr().is_hidden();
    let (mut draw_at, mut log_at) = (Instant::now(), Instant::now() + LOG_INTERVAL.0);
    let mut is_shown = false;
    while peer.job_host().is_usable() {
        sleep(CHECK_INTERVAL).await;
        let (now, is_busy) = (Instant::now(), is_in_stage(&peer));
        let wants_bar = is_busy && is_terminal && is_in_foreground();
        if wants_bar && now >= draw_at && STDERR.is_idle() {
            let progress = peer.job_host().known_progress().await;
            IS_DRAWN.store(true, Ordering::Release);
            STDERR.submit(0, Box::new(move || draw(&progress)));
            (draw_at, is_shown) = (now + DRAW_INTERVAL, true);
        } else if !wants_bar && std::mem::take(&mut is_shown) {
            clear();
        }
        if is_busy && !wants_bar && now >= log_at {
            log(&peer.job_host().known_progress().await);
            log_at = now + LOG_INTERVAL.1;
        }
    }
    if is_shown {
        clear();
    }
}

/// Each stage of this process delays the peer's departure.
fn is_in_stage(peer: &Peer) -> bool {
    peer.job_host().is_departure_delayed() && !peer.job_host().is_leaving()
}

/// False if a shell runs this process in the background, where a bar would overwrite the prompt.
#[cfg(target_os = "linux")]
fn is_in_foreground() -> bool {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The command's name is followed by: state, parent, process group, session, terminal, foreground process group.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().take(6).collect();
    !matches!(fields[..], [_, _, own, _, _, foreground] if foreground != own && foreground != "-1")
}

/// Other systems have no `/proc`. Linux cannot use these calls, because inside a PID namespace a process group may have
/// the id 0, which rustix cannot represent.
#[cfg(not(target_os = "linux"))]
fn is_in_foreground() -> bool {
    let foreground = rustix::termios::tcgetpgrp(std::io::stderr()).ok();
    foreground.is_none_or(|group| group == rustix::process::getpgrp())
}

fn unfinished(progress: &KnownProgress) -> impl Iterator<Item = &StageReport> {
    progress.job.iter().flat_map(|job| &job.stages).filter(|stage| !stage.is_finished)
}

fn draw(progress: &KnownProgress) {
    // A concurrent `clear` may have overtaken this draw.
    if !IS_DRAWN.load(Ordering::Acquire) {
        return;
    }
    let mut terminal = lock(&TERMINAL);
    let is_due = terminal.busy_since.get_or_insert_with(Instant::now).elapsed() >= BAR_DELAY;
    let is_long = |stage: &&StageReport| {
        Duration::from_millis(stage.elapsed_ms) >= BAR_DELAY || stage.blocked.is_some()
    };
    // Of several stages, this is the newest that has running tasks.
    let stage = unfinished(progress).max_by_key(|stage| stage.running > 0).filter(is_long);
    let Some(stage) = stage.filter(|_| is_due) else {
        terminal.erase();
        return;
    };
    let mut text = if progress.is_stale {
        format!("{}: progress is unknown; it was {}/{} done", stage.name, stage.done, stage.total)
    } else {
        format!("{}: {stage}", stage.name)
    };
    if let others @ 1.. = unfinished(progress).count() - 1 {
        text += &format!(" (and {others} more)");
    }
    let ended = (stage.fraction_done() * BAR_STEPS as f64).ceil() as u64;
    let bar = terminal.bar.get_or_insert_with(|| {
        let style = ProgressStyle::with_template(TEMPLATE).unwrap_or_else(|_| ProgressStyle::default_bar());
        ProgressBar::new(BAR_STEPS).with_style(style.progress_chars("=> ")).with_position(ended)
    });
    bar.set_message(escape(&text).into_owned());
    bar.update(|state| state.set_pos(ended));
}

fn log(progress: &KnownProgress) {
    if progress.is_stale {
        crate::info!("the job's progress is unknown: the task scheduler does not answer");
        return;
    }
    for stage in unfinished(progress).take(STAGES_LOGGED) {
        crate::info!(stage = stage.name, "progress: {stage}");
    }
}
