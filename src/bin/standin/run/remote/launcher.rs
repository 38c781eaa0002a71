//! Follows one run on each host: takes the host's next step, and prints its logs until its process is gone.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use standin::identity::{Identity, Token};
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};

use super::install::RunSource;
use super::{Fleet, READ_BYTES, RECONNECT_DELAY, Surveys};
use crate::run::console::{PrefixedOutput, StdStream};
use crate::run::driver::{ProcessLauncher, close_outputs};
use crate::run::mark::RunPhase;
use crate::run::plan::{FollowedRun, HostStep, RunRole, RunStart};
use crate::run::route::{ClusterConnection, ClusterRoute};
use crate::run::ssh::{HostScript, SshError, SshSession};
use crate::run::supervisor::{ProcessExit, RunEvent};
use crate::run::survey::{HostSurvey, parse_exit};
use crate::screen::count;

/// A launcher that reattaches shows this much of the earlier standard error, and all of the standard output.
const REPLAYED_STDERR_BYTES: u64 = 16 * 1024;
/// Until a peer offers its relay, an attempt to connect ends this soon, so that the next one can use it.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(2);
const SUPERSEDED: &str =
    "another command has resumed the job, so this one starts no process and delivers no result";

/// How much of a host's logs has been printed.
#[derive(Clone, Copy, Default)]
pub struct LogPosition {
    /// Of the standard output and the standard error.
    pub offsets: [u64; 2],
    restarts: u64,
}

#[derive(Default)]
pub struct HostSlot {
    pub address: Option<IpAddr>,
    /// The last that this command has seen of the host.
    pub survey: Option<HostSurvey>,
    /// `None` until the host has this run.
    pub position: Option<LogPosition>,
    /// Whether this command has followed the host.
    pub has_attached: bool,
    pub is_reachable: bool,
    /// Whether the host has answered without interruption since the command began.
    pub is_fresh: bool,
    /// Whether a launcher had written the output of the host's earlier run.
    pub was_reported: bool,
    /// Whether this command has run the setup, and has not started the process since.
    pub is_set_up: bool,
    pub can_relay: bool,
    /// Whether the logs have been printed up to the end of the last process.
    pub has_exited: bool,
    /// The last crash before this command first followed the host, until the supervisor knows it.
    missed_crash: Option<ProcessExit>,
    /// Ends the wait for a process that this command may not stop.
    released: Rc<Notify>,
}

pub struct HostLauncher {
    pub fleet: Fleet,
    pub followed: FollowedRun,
    pub start: RunStart,
    pub token: Token,
    pub port: u16,
    /// `None` if the command does not have the run's program.
    pub source: Option<RunSource>,
    pub slots: RefCell<Vec<HostSlot>>,
    /// The ids of all disks on which the job may have written output files.
    pub disks: RefCell<BTreeSet<String>>,
    pub is_superseded: Cell<bool>,
    /// Ends the pauses between attempts to reconnect when any host has returned.
    pub returned: Notify,
}

/// The output of the current process of a slot.
struct SlotOutput<'a> {
    slot: usize,
    streams: [PrefixedOutput; 2],
    events: &'a mpsc::Sender<RunEvent>,
}

impl HostSlot {
    pub fn all(surveys: &Surveys, id: &str) -> RefCell<Vec<Self>> {
        let slot = |survey: Option<&HostSurvey>| Self {
            address: survey.and_then(|survey| survey.address),
            survey: survey.cloned(),
            is_reachable: survey.is_some(),
            is_fresh: survey.is_some(),
            was_reported: survey.is_some_and(|survey| survey.mark_of(id).phase >= RunPhase::Reported),
            can_relay: survey.is_some_and(|survey| survey.is_running && survey.cluster.is_some()),
            ..Self::default()
        };
        RefCell::new(surveys.iter().map(|survey| slot(survey.as_ref().ok())).collect())
    }
}

impl HostLauncher {
    pub async fn call(&self, slot: usize, script: HostScript) -> Result<Vec<String>, SshError> {
        self.fleet.perform(slot, &self.followed.id, script, None).await
    }

    pub fn reachable(&self) -> Vec<usize> {
        (0..self.fleet.hosts.len()).filter(|slot| self.slots.borrow()[*slot].is_reachable).collect()
    }

    pub async fn inspect_reachable(&self) -> Vec<HostSurvey> {
        let surveys = join_all(self.reachable().into_iter().map(|slot| self.fleet.inspect(slot))).await;
        surveys.into_iter().flatten().collect()
    }

    pub fn addresses(&self, port: u16) -> Vec<SocketAddr> {
        self.slots.borrow().iter().filter_map(|slot| Some(SocketAddr::new(slot.address?, port))).collect()
    }

    pub fn route(&self) -> ClusterRoute {
        let slots = self.reachable().into_iter().filter(|slot| self.slots.borrow()[*slot].can_relay);
        let hosts = slots.map(|slot| self.fleet.hosts[slot].clone()).collect();
        ClusterRoute::direct(&self.client_addresses()).or_through(
            self.fleet.ssh.clone(),
            &self.followed.id,
            hosts,
        )
    }

    pub fn note_survey(&self, slot: usize, survey: &HostSurvey) {
        let mut slots = self.slots.borrow_mut();
        slots[slot].address = survey.address.or(slots[slot].address);
        slots[slot].survey = Some(survey.clone());
        if self.followed.is_superseded_on(survey) && !self.is_superseded.replace(true) {
            self.fleet.console.notify(SUPERSEDED);
            slots.iter().for_each(|slot| slot.released.notify_one());
        }
    }

    /// Takes the host's steps up to the start of its process. Returns the calls that start it, or why there is none.
    pub async fn prepare(&self, slot: usize) -> Result<Result<HostScript, ProcessExit>, SshError> {
        let mut survey = self.fleet.inspect(slot).await?;
        loop {
            self.note_survey(slot, &survey);
            let is_first = !self.slots.borrow()[slot].has_attached;
            let step = self.followed.next_step(&survey, is_first);
            survey = match (step, &self.source) {
                (HostStep::Exit(exit), _) => return Ok(Err(exit)),
                (HostStep::SetAside(id, mark), _) => self.set_aside(slot, &id, mark).await?,
                (HostStep::Stop, _) => {
                    let stop = HostScript::of(["stop", "TERM"]).under(self.followed.started());
                    self.fleet.survey_from(slot, &self.call(slot, stop.call(["inspect"])).await?)
                }
                (HostStep::Install, Some(source)) => {
                    if let Err(exit) = self.check_install(slot, source, &survey).await? {
                        return Ok(Err(exit));
                    }
                    self.install(slot, source, &survey, HostScript::empty()).await?
                }
                (HostStep::Start, Some(source)) => {
                    self.begin_printing(slot, &survey);
                    return self.prepare_start(slot, source, &survey).await.map(Ok);
                }
                (_, source) => {
                    self.begin_printing(slot, &survey);
                    if let Some(source) = source.as_ref().filter(|_| is_first && self.followed.starts)
                        && let Err(why) = self.add_boot_entry(slot, source).await
                    {
                        self.fleet
                            .notify(slot, &format!("does not restart its process after a reboot: {why}"));
                    }
                    return Ok(Ok(HostScript::empty()));
                }
            };
        }
    }

    fn begin_printing(&self, slot: usize, survey: &HostSurvey) {
        if self.slots.borrow()[slot].position.is_some() {
            return;
        }
        // The errors of processes that have given up would only be printed again by their successors.
        let replayed = if self.start == RunStart::Continue { 0 } else { REPLAYED_STDERR_BYTES };
        let offsets = [0, survey.stderr_bytes.saturating_sub(replayed)];
        self.slots.borrow_mut()[slot].position = Some(LogPosition { offsets, restarts: survey.restarts });
        self.report_restarts(slot, survey.crashes, survey.last_crash.as_ref());
        self.slots.borrow_mut()[slot].missed_crash.clone_from(&survey.last_crash);
    }

    fn report_restarts(&self, slot: usize, restarts: u64, last: Option<&ProcessExit>) {
        if let Some(exit) = last.filter(|_| restarts > 0) {
            let times = count(restarts, "time", "times");
            self.fleet
                .notify(slot, &format!("has restarted its process {times} meanwhile; the last one {exit}"));
        }
    }

    fn streams(&self, slot: usize) -> [PrefixedOutput; 2] {
        let label = self.fleet.hosts[slot].label();
        [StdStream::Out, StdStream::Err].map(|stream| self.fleet.console.output(&label, stream))
    }

    /// Follows the process over one connection. Returns `None` if the host has a process again.
    async fn attach(
        &self,
        has_started: &mut bool,
        output: &mut SlotOutput<'_>,
    ) -> Result<Option<ProcessExit>, SshError> {
        let (slot, is_reconnection) = (output.slot, *has_started);
        let start = match if is_reconnection { Ok(HostScript::empty()) } else { self.prepare(slot).await? } {
            Ok(start) => start,
            Err(exit) => return Ok(Some(exit)),
        };
        let LogPosition { offsets: [out, err], restarts } =
            self.slots.borrow()[slot].position.unwrap_or_default();
        let arguments =
            [self.followed.run.to_string(), out.to_string(), err.to_string(), restarts.to_string()];
        let script = start.call(["follow".to_owned()].into_iter().chain(arguments));
        let mut session = self.fleet.ssh.open(&self.fleet.hosts[slot], &self.followed.id, script).await?;
        if !std::mem::replace(&mut self.slots.borrow_mut()[slot].is_reachable, true) {
            self.returned.notify_waiters();
        }
        drop(output.events.send(RunEvent::Reached(slot)).await);
        let missed_crash = self.slots.borrow_mut()[slot].missed_crash.take();
        if let Some(exit) = missed_crash {
            drop(output.events.send(RunEvent::MissedRestart(slot, exit)).await);
        }
        // The restarts during an outage may have been hours apart, so they must not count as a series of crashes.
        let mut missed = 0;
        while let Some(reply) = session.next_reply().await? {
            match reply.split_once(' ').unwrap_or((&reply, "")) {
                ("following", total) => {
                    *has_started = true;
                    missed = total.parse().ok().filter(|_| is_reconnection).unwrap_or(0);
                    self.note_attached(slot);
                }
                ("stdout", range) => self.print(StdStream::Out, range, &mut session, output).await?,
                ("stderr", range) => self.print(StdStream::Err, range, &mut session, output).await?,
                ("notice", text) => self.fleet.notify(slot, text),
                ("relay", _) => self.slots.borrow_mut()[slot].can_relay = true,
                ("restarted", text) => self.restarted(text, restarts..missed, output).await,
                ("ended", _) => {
                    let survey = self.fleet.survey_from(slot, &session.finish().await?);
                    self.note_survey(slot, &survey);
                    return Ok(self.followed.exit_on(&survey));
                }
                _ => {}
            }
        }
        session.finish().await?;
        Err(SshError::Unreachable("the connection was closed".into()))
    }

    fn note_attached(&self, slot: usize) {
        let own = &mut self.slots.borrow_mut()[slot];
        (own.has_attached, own.is_set_up, own.is_fresh) = (true, false, false);
        self.fleet.attachment.borrow_mut().unstarted.remove(&self.fleet.hosts[slot].label());
    }

    /// `missed` are the positions of the restarts that have happened while the host was unreachable.
    async fn restarted(&self, text: &str, missed: std::ops::Range<u64>, output: &mut SlotOutput<'_>) {
        let slot = output.slot;
        let seen = {
            let mut slots = self.slots.borrow_mut();
            let position = slots[slot].position.get_or_insert_default();
            position.restarts += 1;
            position.restarts
        };
        let Some(exit) = text.strip_prefix("crash ").and_then(parse_exit) else { return };
        let streams = std::mem::replace(&mut output.streams, self.streams(slot));
        close_outputs(slot, streams, &exit, output.events).await;
        if seen == missed.end {
            self.report_restarts(slot, missed.end - missed.start, Some(&exit));
        }
        let event = if seen > missed.end { RunEvent::Restarted } else { RunEvent::MissedRestart };
        drop(output.events.send(event(slot, exit)).await);
    }

    /// Prints the part of a log that follows in the session. `range` is its offset and its length.
    async fn print(
        &self,
        stream: StdStream,
        range: &str,
        session: &mut SshSession,
        output: &mut SlotOutput<'_>,
    ) -> Result<(), SshError> {
        let numbers = |(offset, length): (&str, &str)| Some((offset.parse().ok()?, length.parse().ok()?));
        let (mut offset, mut left): (u64, usize) =
            range.split_once(' ').and_then(numbers).unwrap_or_default();
        let mut buffer = vec![0; left.min(READ_BYTES)];
        while left > 0 {
            let length @ 1.. = session.read(&mut buffer[..left.min(READ_BYTES)]).await? else { break };
            output.streams[stream as usize].write(&buffer[..length]).await;
            (offset, left) = (offset.saturating_add(length as u64), left - length);
            self.slots.borrow_mut()[output.slot].position.get_or_insert_default().offsets[stream as usize] =
                offset;
        }
        Ok(())
    }
}

impl ProcessLauncher for HostLauncher {
    async fn run(&self, slot: usize, events: &mpsc::Sender<RunEvent>) -> ProcessExit {
        let mut output = SlotOutput { slot, streams: self.streams(slot), events };
        let (mut has_started, mut delay) = (false, RECONNECT_DELAY.0);
        let released = self.slots.borrow()[slot].released.clone();
        self.slots.borrow_mut()[slot].has_exited = false;
        let exit = loop {
            let attached = tokio::select! {
                attached = self.attach(&mut has_started, &mut output) => attached,
                () = released.notified() => break ProcessExit::Stopped,
            };
            match attached {
                Ok(Some(exit)) => {
                    self.slots.borrow_mut()[slot].has_exited = has_started;
                    break exit;
                }
                // The next survey shows the higher mark.
                Ok(None) | Err(SshError::Refused) => sleep(RECONNECT_DELAY.0).await,
                Err(SshError::Failed(why)) => break ProcessExit::Unstartable(why),
                Err(SshError::Unreachable(why)) => {
                    self.slots.borrow_mut()[slot].is_fresh = false;
                    if std::mem::take(&mut self.slots.borrow_mut()[slot].is_reachable) {
                        delay = RECONNECT_DELAY.0;
                    }
                    drop(events.send(RunEvent::Unreachable(slot, why)).await);
                    drop(timeout(delay, self.returned.notified()).await);
                    delay = (delay * 2).min(RECONNECT_DELAY.1);
                }
            }
        };
        close_outputs(slot, output.streams, &exit, events).await;
        exit
    }

    async fn stop(&self, slot: usize, is_forced: bool) {
        // The supervisor repeats the signal if the process does not exit.
        let signal = HostScript::of(["signal", if is_forced { "KILL" } else { "TERM" }])
            .under(self.followed.any_phase());
        let (ssh, host) = (&self.fleet.ssh, &self.fleet.hosts[slot]);
        if self.followed.role == RunRole::Watcher
            || ssh.call_simultaneously(host, &self.followed.id, signal).await == Err(SshError::Refused)
        {
            self.slots.borrow()[slot].released.notify_one();
        }
    }

    async fn has_peer(&self, slot: usize) -> bool {
        self.call(slot, HostScript::of(["probe"]))
            .await
            .is_ok_and(|replies| replies.iter().any(|it| it == "peer"))
    }

    fn client_addresses(&self) -> Vec<SocketAddr> {
        self.addresses(self.port.saturating_add(1))
    }

    async fn connect(&self, identity: Identity) -> Option<ClusterConnection> {
        let route = self.route();
        let limit = if route.has_relays() { Duration::MAX } else { DIRECT_TIMEOUT };
        timeout(limit, route.connect(identity)).await.ok()?.ok()
    }
}
