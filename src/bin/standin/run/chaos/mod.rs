//! `standin chaos`: a local run whose processes are killed, frozen and replaced. docs/operate/chaos.md describes the
//! behavior.
//!
//! `plan` chooses the faults and judges the reports, and `faults` injects them below the supervisor of `standin run`.

mod faults;
mod plan;

use std::cell::RefCell;
use std::ffi::OsString;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use clap::{Args, value_parser};
use standin::Client;
use standin::id::NodeId;
use standin::identity::{Role, Token};
use standin::report::Report;
use tokio::process::Command;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use super::driver::{ProcessLauncher, supervise};
use super::local::{self, LocalLauncher, node_id};
use super::program::{self, DeathWatch, JobProgram, OWNED_VARIABLES, ProgramVariable};
use super::settings_file::FileSettings;
use super::supervisor::{JobSupervisor, RunEnd, RunEvent};
use super::{Console, LauncherSignals, MAX_PROCESSES, ScratchDir, new_token};
use faults::FaultyLauncher;
use plan::{ChaosAction, ChaosOptions, ChaosPlan};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);
/// The exit status of a run that has found a failure.
const FAILED: u8 = 70;

const EXIT_STATUS: &str = "\
Exit status:
  0         the program has survived all faults
  1         the run could not start, or the program ended before the first fault
  2         the arguments are invalid
  70        an actor was lost, the cluster did not recover, or the program or the check failed
  130, 143  SIGINT or SIGTERM";

#[derive(Debug, Args)]
#[command(after_help = EXIT_STATUS)]
pub struct ChaosArguments {
    /// Run this many processes, from 3 to 64; a fault affects fewer than half of them
    #[arg(short = 'n', long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = value_parser!(u16).range(3..=i64::from(MAX_PROCESSES)))]
    processes: u16,
    /// Determines the faults; by default a random number
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Number of faults. A job then runs to its end, and any other program is stopped
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = value_parser!(u32).range(1..=1_000_000))]
    faults: u32,
    /// Time between a recovery and the next fault
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = bounded_time)]
    pause: Duration,
    /// Longest time for which a fault keeps a process away
    #[arg(long, value_name = "TIME", default_value = "4s", value_parser = bounded_time)]
    outage: Duration,
    /// Time that the cluster may take to start or to recover
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = bounded_time)]
    within: Duration,
    /// Shell command that must succeed after the program has ended, or before it is stopped
    #[arg(long, value_name = "COMMAND")]
    check: Option<OsString>,
    /// Set an environment variable for the program; NAME alone forwards its value. Can be repeated
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = program::variable)]
    env: Vec<ProgramVariable>,
    /// First UDP port; each process uses two. By default any free ports
    #[arg(long, value_parser = value_parser!(u16).range(1..65535))]
    port: Option<u16>,
    /// Directory for the run's temporary files; by default ~/.local/state/standin
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "PROGRAM")]
    command: Vec<OsString>,
}

fn bounded_time(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|e| e.to_string())?;
    if time <= Duration::from_secs(86_400) { Ok(time) } else { Err("expected at most one day".into()) }
}

/// One run of the command.
struct ChaosRun<'a> {
    launcher: Rc<FaultyLauncher>,
    plan: RefCell<ChaosPlan>,
    token: Token,
    check: Option<&'a OsString>,
    console: &'a Console,
}

impl ChaosArguments {
    /// Returns the exit status.
    pub fn run(self) -> Result<u8, String> {
        let failed = |e: io::Error| format!("cannot start: {e}");
        let console = Console::start(true).map_err(failed)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        LocalSet::new().block_on(&runtime, async {
            let mut signals = LauncherSignals::listen().map_err(failed)?;
            let status = self.launch(&console, &mut signals).await;
            console.flush_briefly().await;
            status
        })
    }

    async fn launch(&self, console: &Console, signals: &mut LauncherSignals) -> Result<u8, String> {
        let slots = local::reserve_ports(self.processes, self.port)?;
        let parent = self.dir.clone().unwrap_or_else(super::kept::default_parent);
        let dir =
            ScratchDir::create(&parent).map_err(|e| format!("cannot write to {}: {e}", parent.display()))?;
        let (program, token) = (self.program(&dir, console)?, new_token()?);
        let mut local = LocalLauncher::new(program, dir.path(), &token, slots, self.port.is_some(), console)?;
        local.has_fixed_ids = true;
        let options = ChaosOptions {
            processes: self.processes.into(),
            seed: self.seed.unwrap_or_else(|| RandomState::new().hash_one(()) % 1_000_000),
            faults: self.faults,
            pause: self.pause,
            outage: self.outage,
            within: self.within,
        };
        let (launcher, plan) = (Rc::new(FaultyLauncher::new(local)), RefCell::new(ChaosPlan::new(options)));
        ChaosRun { launcher, plan, token, check: self.check.as_ref(), console }
            .run(options.processes, signals)
            .await
    }

    fn program(&self, dir: &ScratchDir, console: &Console) -> Result<JobProgram, String> {
        const SAVEPOINTS: &str = "STANDIN_SAVEPOINTS";
        let mut program = JobProgram::prepare(&self.command, &self.env, dir.path())?;
        let settings = FileSettings::read()?;
        settings.notice().iter().chain(&settings.unknown).for_each(|notice| console.notify(notice));
        program.add_settings(settings.variables);
        // A rehearsal must not occupy the location of a real job.
        if self.env.iter().all(|variable| variable.assignment().0 != SAVEPOINTS) {
            if program.has_savepoints() {
                console.notify(&format!(
                    "ignoring the savepoint location; to use one, pass --env {SAVEPOINTS}=LOCATION"
                ));
            }
            program.variables.insert(SAVEPOINTS.into(), "off".into());
        }
        // The library then prefers the environment's places for data to those of flags and fields.
        program.variables.insert("_STANDIN_CHAOS".into(), "1".into());
        program.copy(&self.command).map(|()| program)
    }
}

impl ChaosRun<'_> {
    async fn run(&self, processes: usize, signals: &mut LauncherSignals) -> Result<u8, String> {
        let mut supervisor = JobSupervisor::new((0..processes).map(local::label).collect(), false, None);
        let (mut verdict, mut judge) = (None, pin!(self.inject_and_judge()));
        let next_order = async || {
            tokio::select! {
                biased;
                signal = signals.next() => RunEvent::Signal(signal),
                () = self.launcher.until_failure(), if verdict.is_none() => {
                    verdict = self.launcher.failure().map(Err);
                    RunEvent::Abort("the program has failed".into())
                }
                judged = &mut judge, if verdict.is_none() => {
                    verdict = Some(judged);
                    RunEvent::Abort("the faults have ended".into())
                }
            }
        };
        let end = supervise(&mut supervisor, &self.launcher, &self.token, self.console, next_order).await;
        let has_faults = self.plan.borrow().injected() > 0;
        let verdict = match (end, verdict.or_else(|| self.launcher.failure().map(Err))) {
            (end @ RunEnd::Interrupted(_), _) => return Ok(end.exit_status()),
            (_, Some(verdict)) => verdict,
            (RunEnd::Finished, None) if !has_faults => {
                return Err(
                    "the program ended before the first fault; give it more work, or lower --pause".into()
                );
            }
            (RunEnd::Finished, None) => tokio::select! {
                biased;
                signal = signals.next() => return Ok(RunEnd::Interrupted(signal).exit_status()),
                checked = self.run_check() => checked,
            },
            (_, None) => Err("the program did not finish its job".into()),
        };
        let summary = self.plan.borrow().summary();
        self.console.notify(&match &verdict {
            Ok(()) => format!("passed: {summary}"),
            Err(why) => format!("FAILED: {why}\nafter {summary}"),
        });
        Ok(if verdict.is_ok() { 0 } else { FAILED })
    }

    /// Completes when the processes should be stopped. It never does if a job ends without a failure.
    async fn inject_and_judge(&self) -> Result<(), String> {
        let (started, mut client) = (Instant::now(), None);
        // A frozen peer would not answer, so the reports come from those that the last fault has spared.
        let mut affected = vec![];
        loop {
            sleep(POLL_INTERVAL).await;
            let report = self.report(&mut client, &affected).await;
            if self.launcher.is_ending() {
                let is_overdue = self.plan.borrow().is_overdue(started.elapsed());
                match affected.iter().find(|slot| is_overdue && self.launcher.is_starting(**slot)) {
                    Some(slot) => return Err(format!("{} has not started its job again", node_id(*slot))),
                    None => continue,
                }
            }
            let actions = self.plan.borrow_mut().step(report.as_ref(), started.elapsed());
            for action in actions {
                match action {
                    ChaosAction::Notify(text) => self.console.notify(&text),
                    ChaosAction::Inject(fault) => {
                        self.launcher.check_data_dirs().await?;
                        (client, affected) = (None, fault.slots.clone());
                        let launcher = self.launcher.clone();
                        spawn_local(async move { launcher.inject(fault).await });
                    }
                    ChaosAction::Complete if self.launcher.is_job() => {
                        self.console.notify("no more faults; waiting for the end of the job");
                    }
                    ChaosAction::Complete => return self.run_check().await,
                    ChaosAction::Fail(why) => return Err(why),
                }
            }
        }
    }

    async fn report(&self, client: &mut Option<Client>, affected: &[usize]) -> Option<Report> {
        let ask = async {
            let connected = match client.take() {
                Some(connected) => connected,
                None => {
                    let identity =
                        self.token.issue(Role::Looker, &NodeId::new("standin-chaos").ok()?).ok()?;
                    let peers = self.launcher.client_addresses().into_iter().enumerate();
                    let spared = peers.filter(|(slot, _)| !affected.contains(slot)).map(|(_, addr)| addr);
                    Client::connect(identity, spared).await.ok()?
                }
            };
            let report = connected.report().await.ok()?;
            *client = Some(connected);
            Some(report)
        };
        timeout(REPORT_TIMEOUT, ask).await.ok()?
    }

    /// The check can reach the cluster with other `standin` commands, while that still runs.
    async fn run_check(&self) -> Result<(), String> {
        let Some(check) = self.check else { return Ok(()) };
        let failed = |e: io::Error| format!("cannot run the check: {e}");
        self.console.notify("running the check");
        self.console.flush_briefly().await;
        let peers = Vec::from_iter(self.launcher.client_addresses().iter().map(SocketAddr::to_string));
        let watch = DeathWatch::start("kill -s KILL 0", "".as_ref()).map_err(failed)?;
        let mut shell = Command::new("/bin/sh");
        for name in OWNED_VARIABLES {
            shell.env_remove(name);
        }
        shell.arg("-c").arg(check).stdin(Stdio::null()).process_group(watch.group().as_raw_pid());
        shell
            .env("STANDIN_TOKEN_FILE", self.launcher.local.token_file())
            .env("STANDIN_PEER_ADDRESSES", peers.join(","));
        let status = shell.status().await.map_err(failed)?;
        if status.success() { Ok(()) } else { Err(format!("the check has failed ({status})")) }
    }
}
