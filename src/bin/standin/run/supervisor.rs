//! Decides which processes to start, restart and stop, and how the run ends. It has no I/O and no clock: each call gets
//! the time since the run started. A *slot* is a place for one process: a host, or a number on this machine.

mod crashes;
mod end;
mod exit;

use std::time::Duration;

use crashes::CrashHistory;
pub use end::RunEnd;
pub use exit::ProcessExit;

/// The time between SIGTERM and SIGKILL.
const KILL_AFTER: Duration = Duration::from_secs(30);
/// After the job has ended, the run waits this long for a peer without a cluster, or for an unreachable host.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(10);
/// SSH notices the loss of a host within this time. The cluster is faster, and may complete the job meanwhile.
const LOSS_DETECTION_TIME: Duration = Duration::from_secs(30);
/// A cluster may still answer for this long after it has lost its majority.
const STALE_ANSWER_TIME: Duration = Duration::from_secs(5);
/// How often the remaining processes are checked for a running peer after the job has ended.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The user is notified when the cluster has not answered for this long.
const SILENCE_NOTICE: Duration = Duration::from_secs(30);
/// While the run waits for hosts, or for a process without a peer, the user is reminded at this interval.
const REMINDER_INTERVAL: Duration = Duration::from_secs(600);

const GAVE_UP: i32 = 69;
const FAILED: i32 = 70;
pub const DRAINED: i32 = 75;
const OTHER_ARGUMENTS: i32 = 78;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunEvent {
    Tick,
    Exited(usize, ProcessExit),
    /// The slot's process has exited, and its host is starting it again.
    Restarted(usize, ProcessExit),
    /// The same, but it has happened while this command was not following the host.
    MissedRestart(usize, ProcessExit),
    /// The last line that the slot's process has written to its standard error. It precedes the exit.
    LastError(usize, String),
    /// The slot's host cannot be reached, for this reason. The launcher keeps trying.
    Unreachable(usize, String),
    Reached(usize),
    /// The answer to [`RunAction::Probe`].
    Probed {
        slot: usize,
        has_peer: bool,
    },
    /// A peer with a lease has reported this number of members.
    ClusterAnswered(usize),
    /// A current report shows whether the job may be advancing.
    JobObserved {
        is_working: bool,
    },
    /// A peer without a lease has reported why it waits, so the user needs no guess.
    SilenceExplained,
    Signal(u8),
    /// The command has no more use for the processes, for this reason.
    Abort(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunAction {
    /// Start the slot's process unless it is running, and report its exit.
    Start(usize),
    Terminate(usize),
    Kill(usize),
    /// Report whether the process's peer is running.
    Probe(usize),
    Notify(String),
}

#[derive(Debug, Default)]
struct LiveProcess {
    started: Duration,
    /// Whether any report since the start has shown the job working. `None` without a report.
    has_seen_work: Option<bool>,
    /// Since when the host has been unreachable, and the latest reason.
    outage: Option<(Duration, String)>,
    /// When another host has last returned. This machine's network may have been the cause, so the wait starts again.
    other_returned: Duration,
    /// Whether the host has been unreachable at any time.
    had_outage: bool,
    signalled: Option<Duration>,
    /// The time of the next probe. `None` while a probe is in flight.
    probe_at: Option<Duration>,
    /// Since when all probes have found a running peer.
    peer_since: Option<Duration>,
    /// When the user is next told that it still runs after the end of the job.
    reminder_at: Option<Duration>,
}

impl LiveProcess {
    fn is_long_unreachable(&self, now: Duration) -> bool {
        self.outage
            .as_ref()
            .is_some_and(|(since, _)| now >= self.other_returned.max(*since) + STRAGGLER_TIMEOUT)
    }
}

#[derive(Debug)]
enum SlotPhase {
    StartsAt(Duration),
    Running(LiveProcess),
    Drained,
    AbandonedAt(Duration),
    GaveUp,
    Done,
}

impl SlotPhase {
    fn is_active(&self, now: Duration) -> bool {
        match self {
            Self::Running(process) => !process.is_long_unreachable(now),
            phase => matches!(phase, Self::StartsAt(_)),
        }
    }

    fn unreachable_since(&self) -> Option<Duration> {
        let Self::Running(process) = self else { return None };
        process.outage.as_ref().map(|(since, _)| *since)
    }
}

#[derive(Debug)]
struct SupervisedSlot {
    label: String,
    phase: SlotPhase,
    crashes: CrashHistory,
    last_exit: Option<ProcessExit>,
    /// Whether a process has failed after it had received the result, and no later one has succeeded.
    has_failed_after_finish: bool,
}

#[derive(Debug)]
pub struct JobSupervisor {
    slots: Vec<SupervisedSlot>,
    end: Option<RunEnd>,
    /// Until the job has begun it needs every process, and afterwards only a majority.
    has_begun: bool,
    /// The number of members with which the job begins.
    expected: usize,
    /// Whether this command starts and stops no process.
    only_watches: bool,
    answered: Option<Duration>,
    has_noted_silence: bool,
    /// Whether a peer has reported that it has no cluster, and none with a cluster has answered since.
    is_cluster_down: bool,
    /// When a process has last returned without `job.finish`.
    last_return: Duration,
    /// Whether the job has finished without `job.finish`, although some processes were lost.
    have_survivors_returned: bool,
    /// When a host was last reachable, or the user was last notified that none is.
    outage_noted: Duration,
    actions: Vec<RunAction>,
}

impl JobSupervisor {
    /// The first event starts all processes. `outcome` is that of a job which ended before this run.
    pub fn new(labels: Vec<String>, has_begun: bool, outcome: Option<RunEnd>) -> Self {
        let actions = (0..labels.len()).map(RunAction::Start).collect();
        let slot = |label| SupervisedSlot {
            label,
            phase: running(Duration::ZERO),
            crashes: CrashHistory::default(),
            last_exit: None,
            has_failed_after_finish: false,
        };
        let slots = Vec::from_iter(labels.into_iter().map(slot));
        Self {
            expected: slots.len(),
            only_watches: false,
            slots,
            end: outcome,
            has_begun,
            answered: None,
            has_noted_silence: false,
            is_cluster_down: false,
            last_return: Duration::ZERO,
            have_survivors_returned: false,
            outage_noted: Duration::ZERO,
            actions,
        }
    }

    /// Lets a new job begin without the hosts that are unreachable.
    pub fn expect_members(&mut self, members: usize) {
        self.expected = members;
    }

    pub fn only_watch(&mut self) {
        self.only_watches = true;
    }

    /// Records that the slot's host has taken no part in the job, so that nothing is missing without it.
    pub fn omit(&mut self, slot: usize) {
        self.slots[slot].last_exit = Some(ProcessExit::Status { code: DRAINED, had_peer: true });
    }

    /// Why the job must not be deleted after the run. An exit status alone never allows the deletion.
    pub fn reason_to_keep(&self, is_delivered: bool) -> Option<String> {
        if self.end != Some(RunEnd::Finished) {
            return Some("the run has not succeeded".into());
        }
        if self.has_failed_tasks() {
            return Some("some tasks have failed, and a resume retries them".into());
        }
        let fault = |slot: &SupervisedSlot| match &slot.last_exit {
            Some(exit) if exit.is_success() => None,
            Some(exit) => Some(format!("[{}] {exit}", slot.label)),
            None => Some(format!("[{}] is unreachable", slot.label)),
        };
        self.slots
            .iter()
            .find_map(fault)
            .or_else(|| (!is_delivered).then(|| "its output was not delivered".into()))
    }

    /// Whether the job has finished although tasks have failed.
    pub fn has_failed_tasks(&self) -> bool {
        self.slots.iter().any(|slot| slot.last_exit == Some(ProcessExit::Incomplete))
    }

    /// Whether the slot's process has received the job's result, and has then exited with status 0.
    pub fn has_completed(&self, slot: usize) -> bool {
        let exit = self.slots.get(slot).and_then(|slot| slot.last_exit.as_ref());
        matches!(
            exit,
            Some(
                ProcessExit::Status { code: 0, had_peer: true }
                    | ProcessExit::Incomplete
                    | ProcessExit::Unconfirmed
            )
        ) || (exit == Some(&ProcessExit::Returned)
            && (self.have_survivors_returned || self.have_all_returned()))
    }

    /// Whether nothing shows that the slot's process has written all that it would.
    pub fn was_interrupted(&self, slot: usize) -> bool {
        !self.has_completed(slot) && !self.slots[slot].last_exit.as_ref().is_some_and(ProcessExit::has_left)
    }

    fn have_all_returned(&self) -> bool {
        ProcessExit::have_all_returned(self.slots.iter().map(|slot| slot.last_exit.as_ref()))
    }

    /// Whether the job has finished, but no process that has its result was followed to its exit.
    pub fn has_missed_output(&self) -> bool {
        self.end() == Some(RunEnd::Finished) && !(0..self.slots.len()).any(|slot| self.has_completed(slot))
    }

    /// Whether the savepoint location has refused a process before any cluster had formed.
    pub fn was_refused(&self) -> bool {
        let is_refused = |slot: &SupervisedSlot| slot.last_exit == Some(ProcessExit::Refused);
        !self.has_begun && self.answered.is_none() && self.slots.iter().any(is_refused)
    }

    /// What to do instead, if a resume of the same command would end in the same way.
    pub fn advice_against_resume(&self) -> Option<String> {
        self.slots.iter().find_map(|slot| slot.last_exit.as_ref()?.advice_against_resume())
    }

    fn has_given_up(&self) -> bool {
        self.count(|phase| matches!(phase, SlotPhase::GaveUp)) > 0
    }

    /// How the run has ended, once there is no process left to wait for.
    pub fn end(&self) -> Option<RunEnd> {
        let is_over =
            self.count(|phase| matches!(phase, SlotPhase::StartsAt(_) | SlotPhase::Running(_))) == 0;
        is_over.then(|| match &self.end {
            Some(RunEnd::Finished) if self.slots.iter().any(|slot| slot.has_failed_after_finish) => {
                RunEnd::FailedAfterFinish
            }
            end => end.clone().unwrap_or(RunEnd::Drained),
        })
    }

    pub fn handle(&mut self, event: RunEvent, now: Duration) -> Vec<RunAction> {
        match event {
            RunEvent::Tick => self.note_silence(now),
            RunEvent::Exited(slot, exit) => self.exited(slot, &exit, now),
            RunEvent::Restarted(slot, exit) => self.restarted(slot, &exit, now),
            RunEvent::MissedRestart(slot, exit) => {
                self.slots[slot].has_failed_after_finish |= exit.is_failure_after_finish();
            }
            RunEvent::LastError(slot, line) => self.slots[slot].crashes.last_line = line,
            RunEvent::Unreachable(slot, why) => self.unreachable(slot, why, now),
            RunEvent::Reached(slot) => {
                if self.process(slot).and_then(|process| process.outage.take()).is_some() {
                    self.notify(slot, "is reachable again");
                    for other in 0..self.slots.len() {
                        self.process(other).into_iter().for_each(|process| process.other_returned = now);
                    }
                }
            }
            RunEvent::Probed { slot, has_peer } => self.probed(slot, has_peer, now),
            RunEvent::ClusterAnswered(members) => {
                (self.answered, self.has_noted_silence) = (Some(now), false);
                self.is_cluster_down = false;
                self.has_begun |= members >= self.expected;
            }
            RunEvent::JobObserved { is_working } => {
                for slot in &mut self.slots {
                    if let SlotPhase::Running(process) = &mut slot.phase {
                        *process.has_seen_work.get_or_insert(false) |= is_working;
                    }
                }
            }
            RunEvent::SilenceExplained => {
                self.has_noted_silence = true;
                self.is_cluster_down = true;
            }
            RunEvent::Signal(signal) => self.interrupt(signal),
            RunEvent::Abort(why) if !self.end.as_ref().is_some_and(RunEnd::stops_processes) => {
                self.end = Some(RunEnd::Aborted(why));
            }
            RunEvent::Abort(_) => {}
        }
        self.check_given_up(now);
        self.check_returned(now);
        self.note_outage(now);
        (0..self.slots.len()).for_each(|slot| self.advance(slot, now));
        std::mem::take(&mut self.actions)
    }

    fn count(&self, which: impl Fn(&SlotPhase) -> bool) -> usize {
        self.slots.iter().filter(|slot| which(&slot.phase)).count()
    }

    fn process(&mut self, slot: usize) -> Option<&mut LiveProcess> {
        match &mut self.slots.get_mut(slot)?.phase {
            SlotPhase::Running(process) => Some(process),
            _ => None,
        }
    }

    fn notify(&mut self, slot: usize, text: &str) {
        self.actions.push(RunAction::Notify(format!("[{}] {text}", self.slots[slot].label)));
    }

    fn note_silence(&mut self, now: Duration) {
        let is_silent = now >= self.answered.unwrap_or_default() + SILENCE_NOTICE;
        if is_silent && self.end.is_none() && !std::mem::replace(&mut self.has_noted_silence, true) {
            let causes = match self.answered {
                _ if !self.has_active_slot(now) => "this machine reaches no host, and the job may be running",
                Some(_) => {
                    "this machine may be offline; if not, the processes' own warnings state what they wait for"
                }
                None => {
                    "the processes may not have reached Job::start yet, or their UDP ports may be blocked"
                }
            };
            let text = format!("the cluster does not answer, so the job's progress is unknown: {causes}");
            self.actions.push(RunAction::Notify(text));
        }
    }

    /// The run continues, because the fault may be in this machine's network, and the hosts may return.
    fn note_outage(&mut self, now: Duration) {
        if self.end.is_some() || self.has_active_slot(now) {
            self.outage_noted = now;
        } else if now >= self.outage_noted + REMINDER_INTERVAL {
            self.outage_noted = now;
            let text = "still waiting for any host to be reachable; the job may be running. Check the network and \
                        the hosts, or detach with Ctrl-C";
            self.actions.push(RunAction::Notify(text.into()));
        }
    }

    fn has_active_slot(&self, now: Duration) -> bool {
        self.slots.iter().any(|slot| slot.phase.is_active(now))
    }

    /// A new reason is reported too: a replaced host first does not answer, and then has an unknown host key.
    fn unreachable(&mut self, slot: usize, why: String, now: Duration) {
        let Some(process) = self.process(slot) else { return };
        process.had_outage = true;
        let (_, reported) = process.outage.get_or_insert((now, String::new()));
        if *reported != why {
            let text = format!("is unreachable, retrying: {why}");
            *reported = why;
            self.notify(slot, &text);
        }
    }

    fn interrupt(&mut self, signal: u8) {
        if self.end.as_ref().is_some_and(RunEnd::stops_processes) {
            let running =
                (0..self.slots.len()).filter(|at| matches!(self.slots[*at].phase, SlotPhase::Running(_)));
            self.actions.extend(running.map(RunAction::Kill));
        } else {
            self.end = Some(RunEnd::Interrupted(signal));
            self.actions
                .push(RunAction::Notify("stopping the job; a second signal kills its processes".into()));
        }
    }

    fn exited(&mut self, slot: usize, exit: &ProcessExit, now: Duration) {
        let Some(process) = self.process(slot) else { return };
        let (stability, had_outage) = (process.stability(exit, now), process.had_outage);
        let was_signalled = process.signalled.is_some();
        self.slots[slot].phase = SlotPhase::Done;
        self.slots[slot].last_exit = Some(exit.clone());
        self.slots[slot].has_failed_after_finish &= !exit.is_success() && *exit != ProcessExit::Incomplete;
        self.slots[slot].has_failed_after_finish |= exit.is_failure_after_finish();
        let outcome = exit.outcome().or_else(|| self.have_all_returned().then_some(RunEnd::Finished));
        match (outcome, &self.end) {
            (Some(outcome), None | Some(RunEnd::Stopped | RunEnd::PartlyReturned)) => {
                self.end = Some(outcome)
            }
            // A failure that any process reports must not be hidden by another's success.
            (Some(outcome), Some(RunEnd::Finished)) => self.end = Some(outcome),
            (None, _) if *exit == ProcessExit::Returned => {
                self.has_begun = true;
                self.last_return = now;
            }
            (None, Some(RunEnd::Finished | RunEnd::Failed | RunEnd::OtherProgram)) if !was_signalled => {
                self.notify(slot, &format!("{exit}, and is not restarted because the job has ended"));
            }
            (_, Some(_)) => {}
            (None, None) => match exit {
                ProcessExit::Stopped | ProcessExit::InterruptedAfterFinish { was_stopped: true } => {
                    self.end = Some(RunEnd::Stopped);
                    let text = "was stopped by another command, so this one restarts no more processes. If the job \
                                continues on other hosts, detach with Ctrl-C, and reattach";
                    self.notify(slot, text);
                }
                ProcessExit::Status { code: DRAINED, had_peer: true } => {
                    self.slots[slot].phase = SlotPhase::Drained;
                    self.notify(slot, "was drained, and is not restarted");
                    self.check_majority();
                }
                // The cause may have been a process that this launcher could not restart meanwhile.
                ProcessExit::Status { code: GAVE_UP, had_peer: true } if had_outage && !self.only_watches => {
                    self.slots[slot].phase = SlotPhase::StartsAt(now);
                    self.notify(slot, "gave up while this command could not reach it; restarting it");
                }
                // The others may be advancing, so each decides for itself.
                ProcessExit::Status { code: GAVE_UP, had_peer: true } => {
                    self.slots[slot].phase = SlotPhase::GaveUp;
                    self.has_begun = true;
                    self.notify(slot, "gave up because it was blocked, and is not restarted");
                }
                ProcessExit::Status { code: OTHER_ARGUMENTS, had_peer: true } => {
                    let why =
                        "the stored job was started with other arguments or --env values, or Python bindings";
                    self.end = Some(RunEnd::Aborted(why.into()));
                }
                _ => self.crashed(slot, exit, stability, now),
            },
        }
    }

    /// Once a process has given up, the run does not wait for unreachable hosts alone: they are the likely cause.
    fn check_given_up(&mut self, now: Duration) {
        if !self.has_active_slot(now) && self.has_given_up() {
            self.end.get_or_insert(RunEnd::GaveUp);
        }
    }

    /// After a return, the run waits neither for unreachable hosts alone, nor for a few peers without a cluster.
    fn check_returned(&mut self, now: Duration) {
        let returned = self.slots.iter().filter(|slot| slot.last_exit == Some(ProcessExit::Returned)).count();
        let remaining = self.count(|phase| matches!(phase, SlotPhase::StartsAt(_) | SlotPhase::Running(_)));
        let active = self.count(|phase| phase.is_active(now));
        // A cluster that answers is still running, even if SSH reaches none of its hosts.
        let is_silent = now >= self.answered.unwrap_or_default() + STRAGGLER_TIMEOUT;
        let is_over = remaining == 0 || (is_silent && (active == 0 || self.is_cluster_down));
        // A recent outage may still end, or turn out to be a loss.
        let is_undecided = |phase: &SlotPhase| phase.is_active(now) && phase.unreachable_since().is_some();
        if self.end.is_none() && returned > active && is_over && self.count(is_undecided) == 0 {
            self.have_survivors_returned = self.were_losses_survived(returned);
            self.end =
                Some(if self.have_survivors_returned { RunEnd::Finished } else { RunEnd::PartlyReturned });
        }
    }

    /// Whether every process that has not left was lost before the last return. One that has outlived that return may
    /// have had work left. Losses that are noticed just after it count as earlier, if more processes have returned.
    fn were_losses_survived(&self, returned: usize) -> bool {
        let is_accounted_for = |slot: &SupervisedSlot| match (&slot.phase, slot.phase.unreachable_since()) {
            (SlotPhase::AbandonedAt(at), _) => *at < self.last_return,
            (_, Some(since)) => since <= self.last_return + LOSS_DETECTION_TIME,
            _ => slot.last_exit.as_ref().is_some_and(ProcessExit::has_left),
        };
        let noticed_late = self.count(|phase| phase.unreachable_since() >= Some(self.last_return));
        // A minority may have returned early from a cluster that the losses have stopped.
        let losses = self.slots.iter().filter_map(|slot| slot.phase.unreachable_since());
        let last_loss = losses.filter(|since| *since < self.last_return).max();
        let has_continued =
            returned * 2 > self.members() || self.answered >= last_loss.map(|at| at + STALE_ANSWER_TIME);
        has_continued && returned > noticed_late && self.slots.iter().all(is_accounted_for)
    }

    /// Drained members have left the cluster, but abandoned ones may still count as voters.
    fn members(&self) -> usize {
        self.count(|phase| !matches!(phase, SlotPhase::Drained))
    }

    fn check_majority(&mut self) {
        let abandoned = self.count(|phase| matches!(phase, SlotPhase::AbandonedAt(_)));
        let members = self.members();
        if abandoned > 0 && abandoned * 2 >= members {
            let why = if self.slots.iter().any(|slot| slot.last_exit == Some(ProcessExit::Disagreed)) {
                "its processes have different parameters or inputs. Correct the program as the error above says".into()
            } else {
                format!("{abandoned} of {members} processes keep crashing, so no majority is left")
            };
            self.end = Some(RunEnd::Aborted(why));
        }
    }

    /// A program may continue for any time after its peer has stopped, for example to save the result. But a peer that
    /// is still running when the cluster is gone has missed the outcome, and would wait indefinitely.
    fn probed(&mut self, slot: usize, has_peer: bool, now: Duration) {
        let answered = self.answered.unwrap_or_default();
        let Some(process) = self.process(slot) else { return };
        process.probe_at = Some(now + PROBE_INTERVAL);
        process.peer_since = has_peer.then(|| process.peer_since.unwrap_or(now));
        if !has_peer && now >= *process.reminder_at.get_or_insert(now + SILENCE_NOTICE) {
            process.reminder_at = Some(now + REMINDER_INTERVAL);
            let text = "is still running after the end of the job, and the run waits for it; if its program hangs, \
                        kill that process";
            self.notify(slot, text);
        } else if process.peer_since.is_some_and(|since| now >= since.max(answered) + STRAGGLER_TIMEOUT) {
            if process.signalled.is_none() {
                self.notify(slot, "is still waiting for the cluster although the job has ended; stopping it");
            }
            self.stop(slot, now);
        }
    }

    fn stop(&mut self, slot: usize, now: Duration) {
        let Some(process) = self.process(slot) else { return };
        let action = match process.signalled {
            None => RunAction::Terminate(slot),
            Some(at) if now >= at + KILL_AFTER => RunAction::Kill(slot),
            Some(_) => return,
        };
        process.signalled = Some(now);
        if action == RunAction::Kill(slot) {
            self.notify(slot, "has not exited yet; sending SIGKILL");
        }
        self.actions.push(action);
    }

    /// Takes the slot's steps that are due.
    fn advance(&mut self, slot: usize, now: Duration) {
        // The owner may have started the process since the watcher last asked, and its output belongs to the run.
        let looks_again = self.only_watches && !self.end.as_ref().is_some_and(RunEnd::stops_processes);
        let phase = &mut self.slots[slot].phase;
        match (&mut *phase, &self.end) {
            (SlotPhase::StartsAt(_), Some(_)) if !looks_again => *phase = SlotPhase::Done,
            (SlotPhase::StartsAt(at), end) if now >= *at || end.is_some() => {
                *phase = running(now);
                self.slots[slot].last_exit = None;
                self.actions.push(RunAction::Start(slot));
            }
            (SlotPhase::Running(process), Some(end)) => {
                if process.is_long_unreachable(now) {
                    *phase = SlotPhase::Done;
                    self.notify(
                        slot,
                        "is still unreachable; its process may be running until the next run or --stop",
                    );
                } else if end.stops_processes() {
                    self.stop(slot, now);
                } else if *end != RunEnd::Stopped && process.probe_at.take_if(|at| now >= *at).is_some() {
                    self.actions.push(RunAction::Probe(slot));
                }
            }
            _ => {}
        }
    }
}

fn running(now: Duration) -> SlotPhase {
    SlotPhase::Running(LiveProcess {
        started: now,
        probe_at: Some(now + PROBE_INTERVAL),
        ..LiveProcess::default()
    })
}

#[cfg(test)]
mod tests;
