//! One run on hosts, from the survey to the point at which its processes are gone.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::ffi::OsStrExt;
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use standin::identity::Token;
use tokio::time::sleep;

use super::finish::{RunDelivery, RunFinish};
use super::install::RunSource;
use super::launcher::{HostLauncher, HostSlot};
use super::roll::ClusterLink;
use super::{Fleet, LocalEntry, RECONNECT_DELAY, Surveys};
use crate::run::console::OUTPUT_REPLACED;
use crate::run::driver::supervise;
use crate::run::hosts::{self, HostEntry};
use crate::run::manifest::{ProgramIdentity, RunManifest, own_name, short_id};
use crate::run::mark::RunPhase;
use crate::run::plan::{
    self, FollowedRun, HostCommand, HostPlan, ListedHost, RunIntent, RunPlan, RunRole, RunStart, WantedJob,
};
use crate::run::program::JobProgram;
use crate::run::roll_plan::ProgramNumbers;
use crate::run::route::HostAccess;
use crate::run::ssh::{HostScript, SshError};
use crate::run::supervisor::{JobSupervisor, RunEnd};
use crate::run::survey::{HostSurvey, awaits_other_contacts, check_addresses, hosts_of_job};
use crate::run::{DEFAULT_PORT, MapLaunch, RunOrder, job_token, new_token};
use crate::screen::count;

pub(super) const RESUMED: &str =
    "another command has resumed the job meanwhile, so this one leaves it on the hosts";
pub(super) const REMOVED: &str = "another command has removed the job meanwhile, as a launcher does when its job \
                                  finishes. To start a new job, run this command again without --resume";
const ANNOUNCEMENT_ATTEMPTS: usize = 3;
const HOSTS_FILE_INTERVAL: Duration = Duration::from_secs(2);

impl Fleet {
    /// Decides what a command with this program does. Adapts the program to a job of an earlier release.
    pub(super) fn plan(
        &self,
        surveys: &Surveys,
        program: &mut JobProgram,
        wanted: &WantedJob,
    ) -> Result<(RunPlan, ProgramIdentity), String> {
        let listed = self.listed(surveys, Some(program));
        check_addresses(&Vec::from_iter(
            listed.iter().filter_map(|host| Some((host.label.clone(), host.survey?))),
        ))?;
        let held = Vec::from_iter(
            surveys.iter().flatten().filter_map(|host| Some(&*host.job.as_ref()?.identity.program)),
        );
        let identity = program.identity_among(&held)?;
        let tie_break = RandomState::new().hash_one(()) as u32;
        let command = HostCommand::Run { wanted, identity: &identity, tie_break };
        let HostPlan::Run(plan) = self.decide(&command, surveys, Some(program))? else {
            return Err("the command has no run".into());
        };
        program.checks_variables = plan.latest.as_ref().is_none_or(|job| job.origin.checks_variables);
        if plan.start == RunStart::Attach && listed.iter().any(ListedHost::has_other_environment) {
            self.console.notify(
                "the running processes keep their old credentials and settings; to restart them with the new ones, \
                 detach and use --resume",
            );
        }
        Ok((*plan, identity))
    }

    /// Refuses hosts that cannot run the program, before anything is sent or stopped.
    fn check_hosts(&self, surveys: &Surveys, program: &JobProgram, is_new: bool) -> Result<(), String> {
        let port = program.port;
        let neighbour = |survey: &HostSurvey, port: u16| {
            survey.neighbours.iter().find(|(_, clients)| clients.port().abs_diff(port + 1) <= 1).cloned()
        };
        let is_taken =
            |survey: &HostSurvey, port| neighbour(survey, port).is_some() || survey.has_ports_in_use(port);
        for (host, survey) in self.hosts.iter().zip(surveys) {
            let Ok(survey) = survey else { continue };
            let label = host.label();
            program.check_platform(&survey.platform).map_err(|why| format!("{label}: {why}"))?;
            if !is_taken(survey, port) {
                continue;
            }
            let free = (port..u16::MAX).find(|port| !surveys.iter().flatten().any(|it| is_taken(it, *port)));
            let options =
                format!("{}--port {}", if is_new { "" } else { "--resume " }, free.unwrap_or(DEFAULT_PORT));
            return Err(match neighbour(survey, port) {
                Some((name, clients)) => format!(
                    "the job {name} uses port {} and the next one on {label}\n  - to run both, use {options}\n  - to \
                     stop it and keep its results, run `standin map --hosts FILE --stop --name {name}`, with your \
                     options for ssh and --dir",
                    clients.port().saturating_sub(1)
                ),
                None => {
                    format!("another program uses UDP port {port} or the next one on {label}; use {options}")
                }
            });
        }
        Ok(())
    }

    /// Fails if the hosts seem to be empty only because their names have changed.
    fn check_names(&self, surveys: &Surveys, is_meant: impl Fn(&RunManifest) -> bool) -> Result<(), String> {
        if surveys.iter().flatten().any(|survey| survey.job.is_some()) {
            return Ok(());
        }
        let advice = surveys.iter().map(|survey| survey.as_ref().ok()?.renaming_advice(&is_meant));
        let results = Vec::from_iter(advice.map(|advice| advice.map(SshError::Failed).map_or(Ok(()), Err)));
        self.expect_all(
            "nothing was started; to start a new job anyway, add --discard",
            results.iter().enumerate(),
        )
    }

    /// Implements `--discard` before a new job.
    async fn discard_for(&self, program: &JobProgram, surveys: &mut Surveys) -> Result<(), String> {
        if !plan::may_begin(surveys.iter().flatten().count(), surveys.len()) {
            let why = "nothing was started or deleted, because a new job needs every host, or at least three and more \
                       than half of them";
            self.expect_all(why, surveys.iter().enumerate())?;
        }
        for job in surveys.iter().flatten().filter_map(|host| host.job.as_ref()) {
            plan::check_discard(&job.origin, &program.wanted(RunIntent::Run))
                .map_err(|why| format!("nothing was started: {why}"))?;
        }
        let has_job = surveys.iter().flatten().any(|host| host.job.is_some());
        let endings = self.end_jobs(&HostCommand::Discard { starts_job: true }, None, surveys).await;
        let results = endings.iter().flat_map(|ending| &ending.slots).map(|slot| (*slot, &surveys[*slot]));
        self.expect_all("nothing was started, because the old job cannot be deleted", results)?;
        if !endings.is_empty() {
            *surveys = self.survey().await;
        }
        if program.is_map && !has_job {
            self.console.notify(
                "--discard has deleted nothing, because no job with this list or a similar one is kept",
            );
        }
        Ok(())
    }

    /// Moves a job into the directory of this command. A host that missed that would seem to have lost its disk.
    async fn move_from(&self, earlier: &HostAccess) -> Result<(), String> {
        if earlier.ssh.base == self.ssh.settings.base {
            return Ok(());
        }
        let script = HostScript::of([b"move_from", earlier.ssh.base.as_bytes()]);
        let moves = (0..self.hosts.len()).map(|slot| self.perform(slot, &earlier.id, script.clone(), None));
        let why = "nothing was started, because these hosts have not moved the job to the new --dir; correct that, and \
                   run this command again";
        self.expect_all(why, join_all(moves).await.iter().enumerate())
    }

    pub async fn run(
        self,
        mut program: JobProgram,
        order: &RunOrder<'_>,
        map: Option<&mut MapLaunch>,
    ) -> Result<RunEnd, String> {
        let unchanged = |why: String| format!("nothing was started: {why}");
        if let Some(earlier) = map.as_ref().and_then(|map| map.job.access.as_ref()) {
            self.move_from(earlier).await?;
        }
        let mut surveys = self.survey().await;
        if order.discards {
            self.discard_for(&program, &mut surveys).await?;
        } else if !program.has_savepoints() {
            let identity = program.identity_among(&[])?;
            self.check_names(&surveys, |job| {
                job.identity.is_same(&identity) || order.intent == RunIntent::Resume
            })?;
        }
        // The first host of an interrupted rescue has the savepoint, and no longer has the data.
        let is_rescued = surveys.iter().flatten().any(|host| host.has_rescue && !host.has_data);
        let order = &match order.intent {
            RunIntent::Rescue if is_rescued => RunOrder { intent: RunIntent::Resume, ..order.clone() },
            _ => order.clone(),
        };
        let wanted = program.wanted(order.intent);
        let (mut plan, mut identity) = self.plan(&surveys, &mut program, &wanted).map_err(unchanged)?;
        if let Some(change) = self.find_changed_input(&plan, &surveys).await {
            // Only a new run repeats the task.
            plan::check_restart(&plan, order.intent, &change).map_err(|why| unchanged(why.to_string()))?;
            let wanted = WantedJob { intent: RunIntent::Resume, redoes: true, ..wanted };
            (plan, identity) = self.plan(&surveys, &mut program, &wanted).map_err(unchanged)?;
        }
        if matches!(plan.start, RunStart::NewJob | RunStart::Continue | RunStart::Resume) {
            self.check_hosts(&surveys, &program, plan.start == RunStart::NewJob).map_err(unchanged)?;
        }
        let token = job_token(
            order.token_file,
            held_token(&plan, &surveys)?.or_else(|| program.token.clone().filter(|_| plan.latest.is_none())),
        )?;
        let mut source = RunSource::new(program, identity, &plan, &surveys)?;
        if order.intent == RunIntent::Rescue {
            source.manifest.rescued = Some(plan.run);
        }
        let is_owner = matches!(plan.start, RunStart::NewJob | RunStart::Resume)
            || source.manifest.owner.is_none()
            || LocalEntry::of(&source.manifest.id).receipt().owned == Some(plan.run);
        let role = if is_owner { RunRole::Owner } else { RunRole::Guest };
        let delivery = RunDelivery {
            output: source.program.output().map(Into::into),
            selects_output: matches!(plan.start, RunStart::Collect(_)),
            map: map.map(|map| &mut map.delivery),
            is_outdated: false,
        };
        let manifest = source.manifest.clone();
        let launcher = Rc::new(HostLauncher::new(self, plan, &manifest, role, token, Some(source), &surveys));
        launcher.begin(&surveys, order).await?;
        launcher.follow(&surveys, order, delivery).await
    }

    /// Says when the file no longer lists these hosts.
    async fn watch_hosts_file<Never>(&self) -> Never {
        let mut noted = self.hosts.clone();
        loop {
            sleep(HOSTS_FILE_INTERVAL).await;
            // A pipe cannot be read again.
            let listed = self.hosts_file.is_file().then(|| hosts::read(&self.hosts_file).ok()).flatten();
            if let Some(listed) = listed.filter(|listed| *listed != noted) {
                noted = listed;
                self.console.notify(&format!(
                    "{} has changed, but this command keeps its hosts. To use the new list, detach with Ctrl-C and \
                     reattach; the running processes continue",
                    self.hosts_file.display()
                ));
            }
        }
    }
}

/// The token of the job that the hosts hold, unless the job is new.
pub(super) fn held_token(plan: &RunPlan, surveys: &Surveys) -> Result<Option<Token>, String> {
    let Some(job) = &plan.latest else { return Ok(None) };
    let mut holders = surveys.iter().flatten().filter(|host| host.manifest_of(&job.id).is_some());
    let token = holders.find_map(|host| host.token.parse().ok());
    token.map(Some).ok_or_else(|| "the job's token is unusable on every host; use --discard".into())
}

impl RunSource {
    pub(super) fn new(
        program: JobProgram,
        identity: ProgramIdentity,
        plan: &RunPlan,
        surveys: &Surveys,
    ) -> Result<Self, String> {
        let mut manifest = plan.latest.clone().unwrap_or_default();
        if plan.latest.is_none() {
            // Hosts refuse the id of a job that has ended, and a kept token may have belonged to one.
            manifest.id = blake3::hash(new_token()?.expose().as_bytes()).to_hex()[..32].into();
        }
        if matches!(plan.start, RunStart::NewJob | RunStart::Resume) {
            manifest.owner = Some(own_name());
            manifest.time = UNIX_EPOCH.elapsed().ok().map(|time| time.as_secs());
        }
        let holders = surveys.iter().flatten().filter(|host| host.manifest_of(&manifest.id).is_some());
        let mut numbers = ProgramNumbers::of(holders.clone());
        let is_complete = surveys.iter().all(Result::is_ok);
        let manifest = RunManifest {
            run: plan.run,
            number: numbers.assign(&identity.program, None),
            identity,
            origin: program.origin(),
            contacts: if is_complete { vec![] } else { hosts_of_job(&manifest.id, holders) },
            port: program.port,
            is_map: program.is_map,
            ..manifest.clone()
        };
        Ok(Self { program, manifest, numbers })
    }
}

impl HostLauncher {
    pub(super) fn new(
        fleet: Fleet,
        plan: RunPlan,
        manifest: &RunManifest,
        role: RunRole,
        token: Token,
        source: Option<RunSource>,
        surveys: &Surveys,
    ) -> Self {
        let RunPlan { start, run, retired, .. } = plan;
        let starts = source.as_ref().is_some_and(|it| it.program.missing_secrets.is_empty())
            && !matches!(start, RunStart::Collect(_));
        fleet.attachment.borrow_mut().id = Some(manifest.id.clone());
        Self {
            fleet,
            followed: FollowedRun { id: manifest.id.clone(), run, role, starts, retired },
            start,
            token,
            port: manifest.port,
            source,
            slots: HostSlot::all(surveys, &manifest.id),
            disks: Default::default(),
            is_superseded: Cell::new(false),
            returned: Default::default(),
        }
    }

    /// Says what the command does, and takes the steps that must precede the start of any process.
    pub(super) async fn begin(&self, surveys: &Surveys, order: &RunOrder<'_>) -> Result<(), String> {
        let (console, id) = (&self.fleet.console, short_id(&self.followed.id));
        let hosts = count(self.fleet.hosts.len() as u64, "host", "hosts");
        let hint = format!("its id is {id}; to inspect it: standin status --job {id}");
        console.notify(&match &self.start {
            RunStart::NewJob => format!("starting a new job on {hosts}; {hint}"),
            RunStart::Collect(_) => format!(
                "the job of an earlier run has ended while no launcher was attached, or was not cleaned up; this is \
                 the output of {id}"
            ),
            _ if self.followed.role == RunRole::Watcher => format!("watching the job on {hosts}; {hint}"),
            RunStart::Attach | RunStart::Roll(_) => format!("reattaching to the job on {hosts}; {hint}"),
            RunStart::Continue | RunStart::Resume => {
                format!("resuming the job of an earlier run on {hosts}, with its stored results; {hint}")
            }
        });
        let Some(source) = self.source.as_ref().filter(|_| self.followed.starts) else { return Ok(()) };
        let mut held = surveys.iter().flatten().filter_map(|host| host.manifest_of(&self.followed.id));
        match self.start {
            RunStart::NewJob => {
                if source.program.files.as_ref().is_some_and(|files| files.has_setup()) {
                    console.notify(
                        "this command starts the processes after the setup, so stay connected until then",
                    );
                }
                let installed = self.install_new_job(source).await;
                if installed.is_err() {
                    self.delete().await;
                }
                installed
            }
            RunStart::Resume => {
                // A map checks the files of its tasks itself.
                if held.any(|job| !job.is_map && job.origin.has_other_files(&source.manifest.origin)) {
                    console.notify(
                        "the files of --send have changed; finished tasks have used the old ones, and are repeated \
                         only if a stage says so",
                    );
                }
                let unchanged = |why| format!("nothing was started: {why}");
                if order.intent == RunIntent::Rescue {
                    self.check_rescue(source, surveys, order.accepts_loss).await.map_err(unchanged)?;
                    self.announce(surveys).await.map_err(unchanged)?;
                    return self.rescue(source, order.accepts_loss).await;
                }
                self.check_replaceable(source, surveys).await.map_err(unchanged)?;
                self.announce(surveys).await.map_err(unchanged)
            }
            _ => {
                if held.any(|job| job.run == self.followed.run && job.number != source.manifest.number) {
                    console.notify(
"the hosts have different programs, and each keeps its own; add --roll to update them",
);
                }
                // A new host can join a cluster, but processes that have yet to form one wait for their old contacts.
                if awaits_other_contacts(&Vec::from_iter(surveys.iter().flatten())) {
                    console.notify(
                        "restarting the processes, because they have no cluster yet and lack the new hosts",
                    );
                    self.request_all(|_| HostScript::of(["stop", "TERM"]).under(self.followed.started()))
                        .await;
                }
                Ok(())
            }
        }
    }

    /// A program with the library of an earlier release does not leave when a later run joins. It must be drained.
    async fn check_replaceable(&self, source: &RunSource, surveys: &Surveys) -> Result<(), String> {
        let hosts = surveys.iter().flatten();
        let mut unreached = hosts_of_job(&self.followed.id, hosts.clone());
        unreached.retain(|address| !hosts.clone().any(|host| host.address == Some(*address)));
        let is_affected = hosts.clone().any(|host| {
            host.is_running
                && host.has_data
                && host.cluster.is_none()
                && host.program() != source.manifest.number
        });
        if unreached.is_empty() || !is_affected || ClusterLink::new(self)?.report().await.is_some() {
            return Ok(());
        }
        let unreached = Vec::from_iter(unreached.iter().map(ToString::to_string)).join(", ");
        Err(format!(
            "the previous program may still run on {unreached}, which is unreachable or not listed, and its library \
             is too old to be stopped through ssh on another host. List and reach that host. If it is off, use --stop \
             before --resume"
        ))
    }

    /// Ends the earlier runs on all reachable hosts. Fails if another command has resumed or removed the job.
    async fn announce(&self, surveys: &Surveys) -> Result<(), String> {
        let (id, mark) = (&self.followed.id, self.followed.run.at(RunPhase::Known));
        let holds_job =
            |slot: &usize| surveys[*slot].as_ref().is_ok_and(|host| host.manifest_of(id).is_some());
        let slots = Vec::from_iter((0..surveys.len()).filter(holds_job));
        if surveys.iter().flatten().any(|host| host.is_running) {
            self.fleet.console.notify("restarting the processes, so that they match this command");
        }
        let script = HostScript::of(["announce", &mark.to_string()]).under(mark);
        let mut results = vec![];
        for _ in 0..ANNOUNCEMENT_ATTEMPTS {
            results = self.fleet.request(id, &slots, |_| script.clone()).await;
            if !results.iter().any(|result| matches!(result, Err(SshError::Failed(_)))) {
                break;
            }
            sleep(RECONNECT_DELAY.0).await;
        }
        if results.contains(&Err(SshError::Refused))
            || results.iter().flatten().flatten().any(|it| it == "absent")
        {
            let hosts = self.inspect_reachable().await;
            return Err(if hosts.iter().any(|host| self.followed.is_superseded_on(host)) {
                RESUMED
            } else {
                REMOVED
            }
            .into());
        }
        let reported =
            self.fleet.expect_all("cannot stop the job on these hosts", slots.into_iter().zip(&results));
        if results.iter().all(Result::is_err) {
            return reported;
        }
        reported.unwrap_or_else(|why| self.fleet.console.notify(&why));
        Ok(())
    }

    /// Supervises the run, delivers its output, and cleans up.
    pub(super) async fn follow(
        self: &Rc<Self>,
        surveys: &Surveys,
        order: &RunOrder<'_>,
        mut delivery: RunDelivery<'_>,
    ) -> Result<RunEnd, String> {
        self.fleet.console.begin_output_copy(self.start != RunStart::NewJob);
        self.share_disks().await;
        let entry = self.open_entry(&order.next);
        if let (Some(map), Some(entry)) = (&delivery.map, &entry) {
            map.record_command(entry.dir(), self.start == RunStart::NewJob);
        }
        let outcome = if let RunStart::Collect(outcome) = &self.start { Some(outcome.clone()) } else { None };
        let labels = self.fleet.hosts.iter().map(HostEntry::label).collect();
        let mut supervisor = JobSupervisor::new(labels, self.start != RunStart::NewJob, outcome);
        supervisor.expect_members(self.reachable().len());
        if !self.followed.starts {
            supervisor.only_watch();
        }
        let records = async {
            let Some(map) = &mut delivery.map else { return std::future::pending().await };
            self.follow_records(map, entry.as_ref().map(|entry| entry.dir())).await
        };
        let has_rescue =
            order.intent == RunIntent::Rescue || surveys.iter().flatten().any(|host| host.has_rescue);
        let (starts, cluster) = (self.followed.starts, ClusterLink::new(self)?);
        let end = tokio::select! {
            end = supervise(&mut supervisor, self, &self.token, &self.fleet.console, std::future::pending) => end,
            why = records => {
                // Another command may await the output, while this one has only taken a look with `| head`.
                let may_have_rival = self.start == RunStart::Attach || why == OUTPUT_REPLACED;
                if may_have_rival && self.followed.role != RunRole::Watcher {
                    return Err(format!(
                        "{why}, so this command has detached; the job continues on the hosts, unless another command \
                         has collected it. To collect it, repeat its command"
                    ));
                }
                RunEnd::Aborted(why)
            }
            never = self.drain_outdated(cluster.clone()), if starts && self.start == RunStart::Resume => never,
            never = self.complete_rescue(cluster), if starts && has_rescue => never,
            never = self.fleet.watch_hosts_file() => never,
        };
        RunFinish { launcher: self, supervisor, end, order, entry }.run(delivery).await
    }
}
