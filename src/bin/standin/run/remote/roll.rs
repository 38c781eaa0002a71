//! Implements `--roll`: replaces the program of a running job, one host at a time. `roll_plan` has the decisions.
//!
//! A host keeps its previous program until the new one has passed its trial. That record is the only state of a roll,
//! so the next command can continue it or undo it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use standin::Client;
use standin::id::NodeId;
use standin::identity::{Identity, Role};
use standin::report::{MemberReport, MemberState, Report};
use tokio::time::{Instant, sleep, timeout};

use super::install::RunSource;
use super::launcher::{HostLauncher, HostSlot};
use super::session::held_token;
use super::{Fleet, LocalEntry, TRANSFER_PATIENCE};
use crate::run::manifest::RunManifest;
use crate::run::mark::HostMark;
use crate::run::next_command::NextCommand;
use crate::run::plan::{RunIntent, RunRole, RunStart};
use crate::run::program::JobProgram;
use crate::run::roll_plan::{
    ClusterHealth, JOB_HAS_ENDED, PendingHost, ProgramNumbers, ProgramTrial, TrialVerdict, check_admitted,
    check_working, member_at, next_hosts,
};
use crate::run::route::ClusterConnection;
use crate::run::ssh::{HostScript, SshError, SshSession};
use crate::run::survey::HostSurvey;

/// A host leaves the exits of its process to the roll for 15 seconds after each renewal.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// From this level on, the cluster itself drains the members of a replaced run.
const FENCING_LEVEL: u64 = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// After this time without an answer, the command connects to the cluster again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
const CONTINUE: &str = "Run the command again to continue, or with the old program to roll back";

impl Fleet {
    pub async fn roll(
        self,
        mut program: JobProgram,
        within: Duration,
        next: &NextCommand,
    ) -> Result<(), String> {
        let unchanged = |why: String| format!("nothing was rolled: {why}");
        let surveys = self.survey().await;
        let wanted = program.wanted(RunIntent::Roll);
        let (plan, identity) = self.plan(&surveys, &mut program, &wanted).map_err(unchanged)?;
        let (RunStart::Roll(mark), Some(token)) = (plan.start.clone(), held_token(&plan, &surveys)?) else {
            return Err(unchanged("the hosts hold no job with this name".into()));
        };
        surveys
            .iter()
            .flatten()
            .try_for_each(|host| program.check_platform(&host.platform))
            .map_err(unchanged)?;
        let source = RunSource::new(program, identity, &plan, &surveys)?;
        let manifest = source.manifest.clone();
        let mut launcher =
            HostLauncher::new(self, plan, &manifest, RunRole::Guest, token, Some(source), &surveys);
        let report = ClusterLink::new(&launcher)?.report().await;
        let mut numbers = ProgramNumbers::of(surveys.iter().flatten());
        let newest = report.as_ref().and_then(|report| Some(report.upgrade.as_ref()?.newest_program));
        let number = numbers.assign(&manifest.identity.program, newest);
        report.as_ref().map_or(Ok(()), |report| check_admitted(number, report)).map_err(unchanged)?;
        let pending = surveys.iter().flatten().enumerate().filter_map(|(slot, host)| {
            PendingHost::of(slot, SocketAddr::new(host.address?, manifest.port), host, number)
        });
        let pending: Vec<PendingHost> = pending.collect();
        if pending.is_empty() {
            check_working(report.as_ref()).map_err(unchanged)?;
        }
        // An earlier roll that is still running stops at its next request.
        if launcher.request_all(|_| HostScript::of(["raise", &mark.to_string()]).under(mark)).await.is_refused
        {
            return Err(unchanged(SshError::Refused.to_string()));
        }
        launcher.source = launcher.source.map(|it| RunSource {
            numbers,
            manifest: RunManifest { number, ..manifest },
            ..it
        });
        let source = launcher.source.as_ref().ok_or("the roll has no program")?;
        ProgramRoll { launcher: &launcher, source, mark, within }.run(pending, next).await
    }
}

/// A client that reconnects when its peer has stopped.
#[derive(Clone)]
pub(super) struct ClusterLink<'a> {
    launcher: &'a HostLauncher,
    identity: Identity,
    connection: Option<Rc<ClusterConnection>>,
}

impl<'a> ClusterLink<'a> {
    pub(super) fn new(launcher: &'a HostLauncher) -> Result<Self, String> {
        let name = NodeId::new("standin-run").map_err(|e| e.to_string())?;
        let identity = launcher.token.issue(Role::Operator, &name).map_err(|e| e.to_string())?;
        Ok(Self { launcher, identity, connection: None })
    }

    fn client(&self) -> Option<&Client> {
        self.connection.as_ref().map(|connection| &connection.client)
    }

    /// A report from a peer with a lease. If there is one, the client is connected.
    pub(super) async fn report(&mut self) -> Option<Report> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let route = self.launcher.route();
                let limit = if route.has_relays() { Duration::MAX } else { ANSWER_TIMEOUT };
                Rc::new(timeout(limit, route.connect(self.identity.clone())).await.ok()?.ok()?)
            }
        };
        let report = timeout(ANSWER_TIMEOUT, connection.client.report()).await.ok()?.ok()?;
        self.connection = Some(connection);
        Some(report).filter(|report| report.holds_lease)
    }

    /// Applies the rule of `standin what-if --restart`. Returns the member at this address, if it is live.
    async fn allows_restart(&mut self, addr: SocketAddr) -> Result<(Option<NodeId>, ClusterHealth), String> {
        let silent = || "no peer that holds a lease answers on its client port".to_owned();
        let report = self.report().await.ok_or_else(silent)?;
        let node = member_at(&report, addr).map(|(node, _)| node.clone());
        if let (Some(node), Some(client)) = (&node, self.client()) {
            let cost = timeout(ANSWER_TIMEOUT, client.what_if(std::slice::from_ref(node))).await;
            if cost.map_err(|_| silent())?.map_err(|e| e.to_string())?.if_restarted().is_forbidding() {
                return Err(format!("the cluster would have no majority while {node} restarts"));
            }
        }
        Ok((node, ClusterHealth::of(&report)))
    }
}

impl HostLauncher {
    /// Drains the members that a resume could not stop through ssh, because they would run tasks with the old program.
    /// Only a cluster of an earlier release needs that.
    pub(super) async fn drain_outdated<Never>(&self, mut cluster: ClusterLink<'_>) -> Never {
        let mut announced = BTreeSet::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let Some(report) = cluster.report().await else { continue };
            if report.upgrade.as_ref().is_some_and(|upgrade| upgrade.level >= FENCING_LEVEL) {
                drop(cluster);
                return std::future::pending().await;
            }
            for (node, member) in report.members.iter().filter(|(_, member)| self.has_missed_update(member)) {
                if announced.insert(node.clone()) {
                    self.fleet.console.notify(&format!(
                        "{node} at {} still runs the previous program, and its host is unreachable or not listed; \
                         draining it",
                        member.addr.ip()
                    ));
                }
                if let Some(client) = cluster.client() {
                    // A drain continues after its timeout, and one that has not started is repeated.
                    drop(client.drain(node, ANSWER_TIMEOUT).await);
                }
            }
        }
    }

    fn has_missed_update(&self, member: &MemberReport) -> bool {
        // An unknown number comes from a later command.
        let is_replaced = |program| {
            self.source
                .as_ref()
                .is_some_and(|source| program != source.manifest.number && source.numbers.contains(program))
        };
        let is_reached = |host: &HostSlot| {
            host.address == Some(member.addr.ip()) && (host.is_reachable || host.position.is_some())
        };
        member.state == MemberState::Up
            && member.software.as_ref().is_some_and(|software| is_replaced(software.program))
            && !self.slots.borrow().iter().any(is_reached)
    }
}

struct ProgramRoll<'a> {
    launcher: &'a HostLauncher,
    source: &'a RunSource,
    mark: HostMark,
    /// The time limit of each step.
    within: Duration,
}

/// Returns only when the host no longer accepts the renewals.
async fn renew_trial(mut session: SshSession) -> SshError {
    loop {
        sleep(RENEWAL_INTERVAL).await;
        if let Err(why) = renew(&mut session).await {
            return session.finish().await.err().unwrap_or(why);
        }
    }
}

async fn renew(session: &mut SshSession) -> Result<(), SshError> {
    session.send(&b"\n"[..]).await?;
    session
        .next_reply()
        .await?
        .map(drop)
        .ok_or_else(|| SshError::Unreachable("the connection was closed".into()))
}

impl ProgramRoll<'_> {
    async fn run(&self, mut pending: Vec<PendingHost>, next: &NextCommand) -> Result<(), String> {
        let (fleet, number) = (&self.launcher.fleet, self.source.manifest.number);
        let cluster = &mut ClusterLink::new(self.launcher)?;
        while !pending.is_empty() {
            let hosts = next_hosts(&pending, cluster.report().await.as_ref());
            let roll = async |host: &PendingHost| {
                let rolled = self.roll_host(*host, &mut cluster.clone()).await;
                rolled.map_err(|why| {
                    format!("the roll has stopped at {}: {why}", fleet.hosts[host.slot].label())
                })
            };
            let failures: Vec<String> =
                join_all(hosts.iter().map(roll)).await.into_iter().filter_map(Result::err).collect();
            if !failures.is_empty() {
                return Err(failures.join("\n"));
            }
            pending.retain(|host| !hosts.contains(host));
        }
        let entry = LocalEntry::of(&self.launcher.followed.id);
        if entry.receipt().owned == Some(self.mark.run)
            && let Err(e) = self.launcher.save_command(&entry, next)
        {
            fleet.console.notify(&format!("cannot keep the program for --attach: {e}"));
        }
        fleet.console.notify(&format!(
            "every host has program {number}. Until you run `standin upgrade finalize`, you can roll back with --roll \
             and the previous program. Run the command without --roll to attach and to see how to reach the job"
        ));
        Ok(())
    }

    fn notify(&self, host: PendingHost, text: &str) {
        self.launcher.fleet.notify(host.slot, text);
    }

    async fn request(&self, host: PendingHost, script: HostScript) -> Result<Vec<String>, SshError> {
        self.launcher.call(host.slot, script.under(self.mark)).await
    }

    async fn roll_host(&self, host: PendingHost, cluster: &mut ClusterLink<'_>) -> Result<(), String> {
        let (launcher, fleet) = (self.launcher, &self.launcher.fleet);
        let interrupted = |why: SshError| format!("{why}. {CONTINUE}");
        let store = async || launcher.store_program(host.slot, self.source, self.mark).await;
        fleet.retrying(host.slot, TRANSFER_PATIENCE, store).await.map_err(interrupted)?;
        let (node, before) =
            if host.needs_restart { self.wait_for_turn(host, cluster).await? } else { Default::default() };
        let hold = HostScript::of(["hold_trial", &self.mark.to_string()]);
        let mut session = fleet
            .ssh
            .open(&fleet.hosts[host.slot], &launcher.followed.id, hold)
            .await
            .map_err(interrupted)?;
        if let Err(why) = renew(&mut session).await {
            return Err(interrupted(session.finish().await.err().unwrap_or(why)));
        }
        let tried = tokio::select! {
            tried = self.try_program(host, node, before, cluster) => tried,
            why = renew_trial(session) => return Err(interrupted(why)),
        };
        drop(self.request(host, HostScript::of(["release_trial"])).await);
        tried
    }

    async fn try_program(
        &self,
        host: PendingHost,
        node: Option<NodeId>,
        before: ClusterHealth,
        cluster: &mut ClusterLink<'_>,
    ) -> Result<(), String> {
        let (number, interrupted) =
            (self.source.manifest.number, |why: SshError| format!("{why}. {CONTINUE}"));
        if let (Some(node), Some(client)) = (node, cluster.client()) {
            self.notify(host, &format!("draining {node}"));
            if let Err(e) = client.drain(&node, self.within).await {
                // The member may have left although the answer was lost. If not, SIGTERM makes it leave.
                self.notify(host, &format!("the drain did not succeed, so the process gets SIGTERM: {e}"));
            }
        }
        self.notify(host, &format!("starting program {number}"));
        let held =
            self.launcher.slots.borrow()[host.slot].survey.as_ref().and_then(|survey| survey.job.clone());
        let RunManifest { identity, origin, .. } = self.source.manifest.clone();
        let manifest =
            RunManifest { identity, origin, number, ..held.unwrap_or_else(|| self.source.manifest.clone()) };
        let started =
            self.restart(host, HostScript::of(["switch", &manifest.to_line()])).await.map_err(interrupted)?;
        match self.watch_trial(host, &started, before, cluster).await {
            TrialVerdict::Failed(why) => {
                let outcome = self.restore(host, started.stderr_bytes, before, cluster).await;
                Err(format!("program {number} {why}. {}", outcome.unwrap_or_else(interrupted)))
            }
            TrialVerdict::Undecided(why) => Err(format!("{why}. {CONTINUE}")),
            TrialVerdict::Passed | TrialVerdict::Waits => {
                self.request(host, HostScript::of(["confirm"])).await.map_err(interrupted)?;
                self.notify(host, &format!("has program {number}"));
                Ok(())
            }
        }
    }

    async fn wait_for_turn(
        &self,
        host: PendingHost,
        cluster: &mut ClusterLink<'_>,
    ) -> Result<(Option<NodeId>, ClusterHealth), String> {
        let (started, mut noted) = (Instant::now(), String::new());
        loop {
            let why = match cluster.allows_restart(host.addr).await {
                Ok(allowed) => return Ok(allowed),
                Err(why) => why,
            };
            if self.launcher.fleet.inspect(host.slot).await.is_ok_and(|survey| survey.outcome().is_some()) {
                return Err(JOB_HAS_ENDED.into());
            } else if started.elapsed() >= self.within {
                return Err(format!(
                    "it was not restarted, because {why}. {CONTINUE}. To restart all processes together, use --resume"
                ));
            } else if why != noted {
                self.notify(host, &format!("is waiting, because {why}"));
                noted = why;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Changes the host's program and starts it. Returns the host's state between the two steps. One script does both,
    /// so the process starts even if this command ends.
    async fn restart(&self, host: PendingHost, change: HostScript) -> Result<HostSurvey, SshError> {
        let mut script = change.isolated().call(["allow_start"]).then(HostScript::of(["inspect"]).isolated());
        if !host.is_drained {
            script =
                script.call(["forget_exit"]).then(self.launcher.start_script(host.slot, self.source, "")?);
        }
        Ok(HostSurvey::parse(&self.request(host, script).await?))
    }

    /// Returns any verdict but `Waits`.
    async fn watch_trial(
        &self,
        host: PendingHost,
        started: &HostSurvey,
        before: ClusterHealth,
        cluster: &mut ClusterLink<'_>,
    ) -> TrialVerdict {
        let (program, restarts) = (started.program(), started.restarts);
        let mut trial =
            ProgramTrial { addr: host.addr, program, before, timeout: self.within, restarts, joined: None };
        let started = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let report = cluster.report().await;
            match self.launcher.fleet.inspect(host.slot).await {
                Ok(survey) => match trial.judge(&survey, report.as_ref(), started.elapsed()) {
                    TrialVerdict::Waits => {}
                    verdict => return verdict,
                },
                Err(why) if started.elapsed() >= self.within => {
                    return TrialVerdict::Undecided(why.to_string());
                }
                Err(_) => {}
            }
        }
    }

    /// Restores the host's previous program, and describes the result. The failed program's standard error starts at
    /// `offset`.
    async fn restore(
        &self,
        host: PendingHost,
        offset: u64,
        before: ClusterHealth,
        cluster: &mut ClusterLink<'_>,
    ) -> Result<String, SshError> {
        let errors =
            self.launcher.call(host.slot, HostScript::of(["last_errors", &offset.to_string()])).await;
        errors.iter().flatten().for_each(|line| self.notify(host, line));
        self.notify(host, "restoring the previous program");
        let started = self.restart(host, HostScript::of(["revert"])).await?;
        let old = started.program();
        Ok(match self.watch_trial(host, &started, before, cluster).await {
            TrialVerdict::Failed(why) => format!("Program {old} was restored on that host, but it {why}"),
            TrialVerdict::Undecided(why) => format!("Program {old} was restored on that host, but {why}"),
            TrialVerdict::Passed | TrialVerdict::Waits => {
                format!("Program {old} is running on that host again, and the job continues")
            }
        })
    }
}
