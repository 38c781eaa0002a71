//! Implements `--roll`: replaces the program of a running job, one host at a time. `roll_plan` has the decisions.
//!
//! A host keeps its previous program until the new one has passed its trial. That record is the only state of a roll,
//! so the next command can continue it or undo it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use standin::Client;
use standin::id::NodeId;
use standin::identity::{Identity, Role, Token};
use standin::report::{MemberReport, MemberState, Report};
use tokio::time::{Instant, sleep, timeout};

use super::session::job_for;
use super::{Fleet, HostLauncher, HostSlot};
use crate::run::hosts::HostEntry;
use crate::run::plan::RunIntent;
use crate::run::program::JobProgram;
use crate::run::roll_plan::{
    ClusterHealth, JOB_HAS_ENDED, PendingHost, ProgramNumbers, ProgramTrial, TrialVerdict, check_admitted,
    check_working, member_at, next_hosts,
};
use crate::run::ssh::{SshError, SshSession, shell_line};
use crate::run::survey::{HostSurvey, ResumeNumbers};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// After this time without an answer, the command connects to the cluster again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
const CONTINUE: &str = "Run the command again to continue, or with the old program to roll back";

impl Fleet {
    /// Takes one of a host's locks, until the session is dropped.
    async fn hold(&self, slot: usize, function: &str) -> Result<SshSession, SshError> {
        let mut session = self.ssh.open(&self.hosts[slot], "", &shell_line([function])?).await?;
        if session.next_reply().await?.is_some() {
            return Ok(session);
        }
        session.finish().await?;
        Err(SshError::Unreachable("the connection was closed".into()))
    }

    pub async fn roll(self, mut program: JobProgram, port: u16, within: Duration) -> Result<(), String> {
        let unchanged = |why: String| format!("nothing was rolled: {why}");
        let labels: Vec<String> = self.hosts.iter().map(HostEntry::label).collect();
        let first = (0..labels.len()).min_by_key(|slot| &labels[*slot]).unwrap_or(0);
        let only_roll = self.hold(first, "hold_roll").await;
        let _only_roll = only_roll.map_err(|why| unchanged(format!("{}: {why}", labels[first])))?;
        let (fingerprint, surveys) = (program.fingerprint(port)?, self.survey(false).await);
        self.plan(&surveys, &program, &fingerprint, RunIntent::Roll).map_err(unchanged)?;
        let hosts: Vec<_> = labels.into_iter().zip(surveys.iter().flatten()).collect();
        let (job, token) = job_for(&surveys, fingerprint, None, &mut program)?;
        let ports = hosts.iter().filter_map(|(_, host)| Some(SocketAddr::new(host.address?, port + 1)));
        let mut cluster = ClusterLink::new(&token, ports.collect())?;
        let report = cluster.report().await;
        let mut numbers = ProgramNumbers::of(surveys.iter().flatten());
        let newest = report.as_ref().and_then(|report| Some(report.upgrade.as_ref()?.newest_program));
        let number = numbers.assign(&job.fingerprint, newest);
        report.as_ref().map_or(Ok(()), |report| check_admitted(number, report)).map_err(unchanged)?;
        let pending = hosts.iter().enumerate().filter_map(|(slot, (_, host))| {
            PendingHost::of(slot, SocketAddr::new(host.address?, port), host, number)
        });
        let pending: Vec<PendingHost> = pending.collect();
        if pending.is_empty() {
            check_working(report.as_ref()).map_err(unchanged)?;
        }
        let launcher = HostLauncher {
            fleet: self,
            program,
            job,
            port,
            ended: vec![],
            has_ended: false,
            updates_hosts: false,
            resumes: ResumeNumbers::default(),
            disks: RefCell::default(),
            slots: RefCell::new(hosts.iter().map(|(_, host)| HostSlot::new(Some(host))).collect()),
            number,
            numbers,
        };
        ProgramRoll { launcher, within }.run(pending, &mut cluster).await
    }
}

/// A client that reconnects when its peer has stopped.
#[derive(Clone)]
pub(super) struct ClusterLink {
    identity: Identity,
    ports: Vec<SocketAddr>,
    client: Option<Client>,
}

impl ClusterLink {
    pub(super) fn new(token: &Token, ports: Vec<SocketAddr>) -> Result<Self, String> {
        let name = NodeId::new("standin-run").map_err(|e| e.to_string())?;
        let identity = token.issue(Role::Operator, &name).map_err(|e| e.to_string())?;
        Ok(Self { identity, ports, client: None })
    }

    /// A report from a peer with a lease. If there is one, `client` is connected.
    pub(super) async fn report(&mut self) -> Option<Report> {
        let ask = async {
            let client = match self.client.take() {
                Some(client) => client,
                None => Client::connect(self.identity.clone(), self.ports.clone()).await.ok()?,
            };
            let report = client.report().await.ok()?;
            self.client = Some(client);
            Some(report).filter(|report| report.holds_lease)
        };
        timeout(ANSWER_TIMEOUT, ask).await.ok().flatten()
    }

    /// Applies the rule of `standin what-if --restart`. Returns the member at this address, if it is live.
    async fn allows_restart(&mut self, addr: SocketAddr) -> Result<(Option<NodeId>, ClusterHealth), String> {
        let silent = || "no peer that holds a lease answers on its client port".to_owned();
        let report = self.report().await.ok_or_else(silent)?;
        let node = member_at(&report, addr).map(|(node, _)| node.clone());
        if let (Some(node), Some(client)) = (&node, &self.client) {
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
    pub(super) async fn drain_outdated<Never>(&self, mut cluster: ClusterLink) -> Never {
        let mut announced = BTreeSet::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let Some(report) = cluster.report().await else { continue };
            for (node, member) in report.members.iter().filter(|(_, member)| self.has_missed_update(member)) {
                if announced.insert(node.clone()) {
                    self.fleet.console.notify(&format!(
                        "{node} at {} still runs the previous program, and its host is unreachable or not listed; \
                         draining it",
                        member.addr.ip()
                    ));
                }
                if let Some(client) = &cluster.client {
                    // A drain continues after its timeout, and one that has not started is repeated.
                    drop(client.drain(node, ANSWER_TIMEOUT).await);
                }
            }
        }
    }

    fn has_missed_update(&self, member: &MemberReport) -> bool {
        // An unknown number comes from a later command.
        let is_replaced = |program| program != self.number && self.numbers.contains(program);
        let is_reached = |host: &HostSlot| {
            host.address == Some(member.addr.ip()) && (host.is_reachable || host.offsets.is_some())
        };
        member.state == MemberState::Up
            && member.software.as_ref().is_some_and(|software| is_replaced(software.program))
            && !self.slots.borrow().iter().any(is_reached)
    }
}

struct ProgramRoll {
    launcher: HostLauncher,
    /// The time limit of each step.
    within: Duration,
}

impl ProgramRoll {
    async fn run(&self, mut pending: Vec<PendingHost>, cluster: &mut ClusterLink) -> Result<(), String> {
        let (fleet, number) = (&self.launcher.fleet, self.launcher.number);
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
        fleet.console.notify(&format!(
            "every host has program {number}. Until you run `standin upgrade finalize`, you can roll back with --roll \
             and the previous program. Run the command without --roll to attach and to see how to reach the job"
        ));
        Ok(())
    }

    fn notify(&self, host: PendingHost, text: &str) {
        let fleet = &self.launcher.fleet;
        fleet.console.notify(&format!("[{}] {text}", fleet.hosts[host.slot].label()));
    }

    async fn roll_host(&self, host: PendingHost, cluster: &mut ClusterLink) -> Result<(), String> {
        let (launcher, number) = (&self.launcher, self.launcher.number);
        let interrupted = |why: SshError| format!("{why}. {CONTINUE}");
        launcher.upload(host.slot, &["stage"]).await.map_err(interrupted)?;
        let (node, before) =
            if host.needs_restart { self.wait_for_turn(host, cluster).await? } else { Default::default() };
        let _trial = launcher.fleet.hold(host.slot, "hold_trial").await.map_err(interrupted)?;
        if let (Some(node), Some(client)) = (node, &cluster.client) {
            launcher.call(host.slot, &["expect_drain"]).await.map_err(interrupted)?;
            self.notify(host, &format!("draining {node}"));
            if let Err(e) = client.drain(&node, self.within).await {
                // The member may have left although the answer was lost. If not, SIGTERM makes it leave.
                self.notify(host, &format!("the drain did not succeed, so the process gets SIGTERM: {e}"));
            }
        }
        self.notify(host, &format!("starting program {number}"));
        let switch = ["switch", &launcher.job.fingerprint, &number.to_string()];
        let started = self.restart(host, &switch).await.map_err(interrupted)?;
        match self.watch_trial(host, number, before, cluster).await {
            TrialVerdict::Failed(why) => {
                let outcome = self.restore(host, started.stderr_bytes, before, cluster).await;
                Err(format!("program {number} {why}. {}", outcome.unwrap_or_else(interrupted)))
            }
            TrialVerdict::Undecided(why) => Err(format!("{why}. {CONTINUE}")),
            TrialVerdict::Passed | TrialVerdict::Waits => {
                launcher.call(host.slot, &["confirm"]).await.map_err(interrupted)?;
                self.notify(host, &format!("has program {number}"));
                Ok(())
            }
        }
    }

    async fn wait_for_turn(
        &self,
        host: PendingHost,
        cluster: &mut ClusterLink,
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
    async fn restart(&self, host: PendingHost, change: &[&str]) -> Result<HostSurvey, SshError> {
        let (launcher, fleet) = (&self.launcher, &self.launcher.fleet);
        let start = launcher.start_call(host.slot, host.addr.ip())?;
        let calls = [
            b"(\n",
            &shell_line(change)?[..],
            b") || exit\nstate=$(inspect)\n(\n",
            &start,
            b") && echo \"$state\"\n",
        ];
        let session = fleet.ssh.open(&fleet.hosts[host.slot], &launcher.job.id, &calls.concat()).await?;
        Ok(HostSurvey::parse(&session.finish().await?))
    }

    /// Returns any verdict but `Waits`.
    async fn watch_trial(
        &self,
        host: PendingHost,
        program: u64,
        before: ClusterHealth,
        cluster: &mut ClusterLink,
    ) -> TrialVerdict {
        let mut trial = ProgramTrial { addr: host.addr, program, before, timeout: self.within, joined: None };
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
        cluster: &mut ClusterLink,
    ) -> Result<String, SshError> {
        let errors = self.launcher.call(host.slot, &["last_errors", &offset.to_string()]).await;
        errors.iter().flatten().for_each(|line| self.notify(host, line));
        self.notify(host, "restoring the previous program");
        let old = self.restart(host, &["revert"]).await?.program;
        Ok(match self.watch_trial(host, old, before, cluster).await {
            TrialVerdict::Failed(why) => format!("Program {old} was restored on that host, but it {why}"),
            TrialVerdict::Undecided(why) => format!("Program {old} was restored on that host, but {why}"),
            TrialVerdict::Passed | TrialVerdict::Waits => {
                format!("Program {old} is running on that host again, and the job continues")
            }
        })
    }
}
