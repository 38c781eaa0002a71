//! When a process that has crashed is started again, and when the run gives up on it.

use std::time::Duration;

use super::exit::{MAX_CRASHES, MAX_FAILED_STARTS};
use super::{
    JobSupervisor, LiveProcess, ProcessExit, RunAction, RunEnd, STRAGGLER_TIMEOUT, SlotPhase, running,
};

/// The delay before the first restart, and the limit up to which it doubles.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));
/// Replaces that limit for a host that cannot be prepared. Each attempt may repeat its setup.
const SETUP_BACKOFF: Duration = Duration::from_secs(60);
/// A process that has run this long is not in a crash loop, unless the job was idle all the time.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// The run ends when every process has had the same error this often in a row.
const MAX_SAME_ERRORS: u32 = 2;

/// Whether a process has advanced the job before it crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stability {
    Unstable,
    /// It has run for long enough, but there was no report. It may have spent that time before it started its peer.
    Presumed,
    Observed,
}

#[derive(Debug, Default)]
pub(super) struct CrashHistory {
    consecutive: u32,
    /// The end of the standard error of the last process.
    pub(super) last_line: String,
    /// The last crash with its last line, and how often in a row it has occurred.
    last: Option<(ProcessExit, String)>,
    repetitions: u32,
}

impl CrashHistory {
    fn add(&mut self, exit: &ProcessExit, stability: Stability) {
        let crash = Some((exit.clone(), std::mem::take(&mut self.last_line)));
        let is_repetition = stability != Stability::Observed && crash == self.last;
        self.consecutive =
            if stability == Stability::Unstable { self.consecutive.saturating_add(1) } else { 1 };
        self.repetitions = if is_repetition { self.repetitions.saturating_add(1) } else { 1 };
        self.last = crash;
    }

    /// An error of the program is no loss of a machine.
    pub(super) fn has_loss(&self) -> bool {
        self.last
            .as_ref()
            .is_some_and(|(exit, _)| !matches!(exit, ProcessExit::Errored(_) | ProcessExit::Disagreed))
    }

    fn repeated_error(&self) -> Option<&(ProcessExit, String)> {
        let is_error = |(exit, line): &&(ProcessExit, String)| {
            matches!(exit, ProcessExit::Errored(_)) && !line.is_empty()
        };
        self.last.as_ref().filter(is_error).filter(|_| self.repetitions >= MAX_SAME_ERRORS)
    }
}

impl LiveProcess {
    pub(super) fn stability(&self, exit: &ProcessExit, now: Duration) -> Stability {
        // A slow program that never starts its peer is not making progress, however long it runs.
        if now < self.started + STABLE_AFTER || matches!(exit, ProcessExit::Status { had_peer: false, .. }) {
            return Stability::Unstable;
        }
        match self.has_seen_work {
            Some(true) => Stability::Observed,
            // The loss of a host says nothing about the program.
            Some(false) if *exit != ProcessExit::Vanished => Stability::Unstable,
            _ => Stability::Presumed,
        }
    }
}

impl JobSupervisor {
    /// The host knows less than the launcher, so the launcher stops a process that it would not have restarted.
    pub(super) fn restarted(&mut self, slot: usize, exit: &ProcessExit, now: Duration) {
        let Some(stability) = self.process(slot).map(|process| process.stability(exit, now)) else { return };
        self.slots[slot].has_failed_after_finish |= exit.is_failure_after_finish();
        if self.end.as_ref().is_some_and(RunEnd::stops_processes) {
            return;
        } else if self.end.is_some() || self.only_watches {
            return self.notify(slot, &format!("{exit}; its host is restarting it"));
        }
        self.crashed(slot, exit, stability, now);
        if self.end.is_none() && matches!(self.slots[slot].phase, SlotPhase::AbandonedAt(_)) {
            self.slots[slot].last_exit = Some(exit.clone());
            self.actions.push(RunAction::Terminate(slot));
        } else {
            self.slots[slot].phase = running(now);
        }
    }

    pub(super) fn crashed(&mut self, slot: usize, exit: &ProcessExit, stability: Stability, now: Duration) {
        self.slots[slot].crashes.add(exit, stability);
        if self.only_watches {
            return self.await_other_command(slot, exit, now);
        } else if self.has_one_error_everywhere(slot, now) {
            let why = format!(
                "every process has {exit} and the same error twice. Correct the error, which is shown above"
            );
            self.end = Some(RunEnd::Aborted(why));
            return;
        }
        let is_job_running = self.answered.is_some_and(|at| now < at + STRAGGLER_TIMEOUT) && self.has_begun;
        let (limit, longest_delay) = match exit {
            ProcessExit::Unbound(_) if !self.has_begun => (MAX_FAILED_STARTS, BACKOFF.1),
            // The same setup has worked on the other hosts, so the cause is likely to pass, as a package lock does.
            ProcessExit::Unstartable(_) if is_job_running => (u32::MAX, SETUP_BACKOFF),
            _ => (exit.attempts(), BACKOFF.1),
        };
        let crashes = self.slots[slot].crashes.consecutive;
        // The launcher may be unable to reach the cluster, so it cannot rely on reports alone.
        self.has_begun |= stability != Stability::Unstable;
        self.has_begun |= now >= STABLE_AFTER && crashes == 1 && limit == MAX_CRASHES;
        self.has_begun |= *exit == ProcessExit::Disagreed;
        if crashes < limit {
            let delay = BACKOFF.0.saturating_mul(2_u32.saturating_pow(crashes - 1)).min(longest_delay);
            self.slots[slot].phase = SlotPhase::StartsAt(now + delay);
            return self.notify(slot, &format!("{exit}; restarting it in {delay:?}"));
        }
        self.slots[slot].phase = SlotPhase::AbandonedAt(now);
        let text = if crashes > 1 { format!("{exit} (attempt {crashes})") } else { exit.to_string() };
        if self.has_begun {
            self.notify(slot, &format!("{text}, and is not restarted again"));
            self.check_majority();
        } else {
            self.end = Some(RunEnd::Aborted(format!("[{}] {text}", self.slots[slot].label)));
        }
    }

    fn has_one_error_everywhere(&self, slot: usize, now: Duration) -> bool {
        let error = self.slots[slot].crashes.repeated_error();
        let mut active = self.slots.iter().filter(|slot| slot.phase.is_active(now));
        error.is_some() && active.all(|slot| slot.crashes.repeated_error() == error)
    }

    /// Looks at the host again later.
    fn await_other_command(&mut self, slot: usize, exit: &ProcessExit, now: Duration) {
        self.slots[slot].phase = SlotPhase::StartsAt(now + BACKOFF.1);
        if self.slots[slot].crashes.repetitions == 1 {
            self.notify(
                slot,
                &format!("{exit}; waiting for the job's owner, because this command starts no process"),
            );
        }
    }
}
