//! One run on hosts, from the survey to the clean-up. `plan` has the decisions.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::UNIX_EPOCH;

use futures_util::future::join_all;
use standin::identity::Token;

use super::local_entry::LocalEntry;
use super::roll::ClusterLink;
use super::{Fleet, HostLauncher, HostSlot, Surveys, ended_jobs, is_declined, omits_host};
use crate::map::delivery::Delivery;
use crate::run::driver::{ProcessLauncher, supervise};
use crate::run::hosts::HostEntry;
use crate::run::plan::{self, HostPlan, ListedHost, RunIntent, RunRemedy};
use crate::run::program::JobProgram;
use crate::run::roll_plan::ProgramNumbers;
use crate::run::ssh::SshError;
use crate::run::supervisor::{JobSupervisor, RunEnd};
use crate::run::survey::{InstalledJob, ResumeNumbers, check_addresses, has_unknown_host};
use crate::run::{RunOrder, job_token, new_token};
use crate::screen::count;

const MISSED_OUTPUT: &str = "the job has finished, but no host has sent all of its output";
const RESUMED: &str = "another command has resumed the job meanwhile, so this one leaves it on the hosts";
const REMOVED: &str = "another command has removed the job meanwhile, as a launcher does when its job finishes. To \
                       start a new job, run this command again without --resume";

impl Fleet {
    pub(super) fn plan(
        &self,
        surveys: &Surveys,
        program: &JobProgram,
        fingerprint: &str,
        intent: RunIntent,
    ) -> Result<HostPlan, String> {
        let listed = self.hosts.iter().zip(surveys).map(|(host, survey)| ListedHost {
            label: host.label(),
            survey: survey.as_ref().ok(),
            environment: program.environment(&host.variables),
        });
        let hosts: Vec<_> = listed.collect();
        check_addresses(&Vec::from_iter(
            hosts.iter().filter_map(|host| Some((host.label.clone(), host.survey?))),
        ))?;
        let plan = plan::on_hosts(&hosts, &program.wanted(intent), fingerprint).map_err(|mut refusal| {
            refusal.remedies.retain(|remedy| program.can_roll || *remedy != RunRemedy::Roll);
            let unreachable = self.expect_all("\nThese hosts do not answer", surveys).err();
            let unreachable = unreachable.filter(|_| refusal.remedies.contains(&RunRemedy::ReachHosts));
            format!("{refusal}{}", unreachable.unwrap_or_default())
        })?;
        if plan == HostPlan::Attach && hosts.iter().any(ListedHost::has_other_environment) {
            self.console.notify(
                "the running processes keep their old credentials and settings; to restart them with the new ones, \
                 detach and use --resume",
            );
        }
        Ok(plan)
    }

    fn check_port(&self, surveys: &Surveys, port: u16) -> Result<(), String> {
        for (host, survey) in self.hosts.iter().zip(surveys) {
            let mut neighbours = survey.iter().flat_map(|survey| &survey.neighbours);
            if let Some((name, clients)) =
                neighbours.find(|(_, clients)| clients.port().abs_diff(port + 1) <= 1)
            {
                let (first, free) = (clients.port().saturating_sub(1), clients.port().saturating_add(1));
                return Err(format!(
                    "nothing was started: the job {name} uses port {first} and the next one on {}\n  - to run both, \
                     use --port {free}\n  - to stop it and keep its results, run `standin map --hosts FILE --stop \
                     --name {name}`, with your options for ssh and --dir",
                    host.label()
                ));
            }
        }
        Ok(())
    }

    /// Fails if the hosts seem to be empty only because their names have changed.
    fn check_names(&self, surveys: &Surveys, is_meant: impl Fn(&InstalledJob) -> bool) -> Result<(), String> {
        if surveys.iter().flatten().any(|survey| survey.job.is_some()) {
            return Ok(());
        }
        let advice = surveys.iter().map(|survey| survey.as_ref().ok()?.renaming_advice(&is_meant));
        let results = Vec::from_iter(advice.map(|advice| advice.map(SshError::Failed).map_or(Ok(()), Err)));
        self.expect_all("nothing was started; to start a new job anyway, add --discard", &results)
    }

    /// Renames the job on every host. All hosts are marked first, so the next run completes an interrupted renaming.
    async fn set_aside(&self, surveys: &Surveys) -> Result<(), String> {
        let Some(job) = surveys.iter().flatten().find_map(|host| host.job.as_ref()) else { return Ok(()) };
        let mut replies = vec![];
        let known = ResumeNumbers::of(surveys.iter().flatten(), None).current.to_string();
        for words in [&["keep_finished", "0"][..], &["set_aside"]] {
            let words = &[&["unless_resumed", &known], words].concat();
            replies = join_all(self.hosts.iter().map(|host| self.ssh.call(host, &job.id, words))).await;
            self.expect_all(
                "nothing was started, because the job of an earlier run cannot be renamed",
                &replies,
            )?;
            if is_declined(&replies) {
                return Err(format!("nothing was started: {RESUMED}"));
            }
        }
        // Its command line would refer to the new job.
        LocalEntry::remove(&job.id);
        if let Some(name) = replies.iter().flatten().flatten().next() {
            self.console.notify(&format!(
                "the results of an earlier run stay unused on the hosts. To use them or to delete them, add --resume \
                 or --stop --discard to that run's command, with --name {name}"
            ));
        }
        Ok(())
    }

    pub async fn run(
        self,
        mut program: JobProgram,
        port: u16,
        order: &RunOrder<'_>,
        mut delivery: Option<&mut Delivery>,
    ) -> Result<RunEnd, String> {
        if order.discards {
            let (wanted, surveys) = (program.wanted(order.intent), self.survey(false).await);
            self.expect_all("nothing was started or deleted, because a new job needs every host", &surveys)?;
            for host in surveys.iter().flatten().filter(|_| program.has_savepoints()) {
                plan::check_discard(&host.origin, &wanted)
                    .map_err(|why| format!("nothing was started: {why}"))?;
            }
        }
        let (fingerprint, mut surveys) = (program.fingerprint(port)?, self.survey(order.discards).await);
        if !order.discards && !program.has_savepoints() {
            self.check_names(&surveys, |job| {
                job.fingerprint == fingerprint || order.intent == RunIntent::Resume
            })?;
        }
        let intent = match order.intent {
            RunIntent::Run if order.continues => plan::continuing(surveys.iter().flatten()),
            intent => intent,
        };
        let decide = |surveys: &Surveys| {
            let plan = self.plan(surveys, &program, &fingerprint, intent);
            plan.map_err(|why| format!("nothing was started: {why}"))
        };
        let mut plan = decide(&surveys)?;
        // Each command has a name of its own, so the survey of that name does not show the conflict.
        if order.continues && matches!(plan, HostPlan::StartNew | HostPlan::SetAside | HostPlan::Resume) {
            self.check_port(&surveys, port)?;
        }
        if plan == HostPlan::SetAside {
            self.set_aside(&surveys).await?;
            surveys = self.survey(false).await;
            plan = decide(&surveys)?;
        }
        let (job, token) = job_for(&surveys, fingerprint, order.token_file, &mut program)?;
        let outcome = if let HostPlan::Collect(outcome) = &plan { Some(outcome.clone()) } else { None };
        let labels = self.hosts.iter().map(HostEntry::label).collect();
        let mut numbers = ProgramNumbers::of(surveys.iter().flatten());
        let launcher = Rc::new(HostLauncher {
            fleet: self,
            program,
            number: numbers.assign(&job.fingerprint, None),
            numbers,
            job,
            port,
            ended: ended_jobs(&surveys),
            has_ended: outcome.is_some(),
            updates_hosts: intent == RunIntent::Resume && outcome.is_none(),
            resumes: ResumeNumbers::of(
                surveys.iter().flatten(),
                matches!(plan, HostPlan::Resume | HostPlan::Restart)
                    .then(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()),
            ),
            disks: RefCell::default(),
            slots: RefCell::new(surveys.iter().map(|survey| HostSlot::new(survey.as_ref().ok())).collect()),
        });
        launcher.begin(&plan, &surveys, &token).await?;
        launcher.share_disks().await;
        let entry = launcher.create_entry(&token, &order.next);
        if let (Some(delivery), Some(entry)) = (&delivery, &entry) {
            delivery.record_command(entry.dir());
        }
        let mut supervisor = JobSupervisor::new(labels, plan != HostPlan::StartNew, outcome);
        let console = &launcher.fleet.console;
        let follow = async {
            let Some(delivery) = &mut delivery else { return std::future::pending().await };
            launcher.follow_records(delivery).await
        };
        let cluster = ClusterLink::new(&token, launcher.client_addresses())?;
        let end = tokio::select! {
            end = supervise(&mut supervisor, &launcher, &token, console, std::future::pending) => end,
            why = follow => RunEnd::Aborted(why),
            never = launcher.drain_outdated(cluster), if launcher.updates_hosts => never,
        };
        let collected = match delivery {
            Some(delivery) => {
                launcher.collect_records(delivery, &end, entry.as_ref().map(LocalEntry::dir)).await
            }
            None if supervisor.has_missed_output() => Err(MISSED_OUTPUT.to_owned()),
            None => Ok(()),
        };
        let written = console.flush_output().await;
        let printed = if end.has_output() { written.clone() } else { Ok(()) };
        let delivered = collected.and(printed).and(launcher.fetch_output(&end, &supervisor).await);
        let reason_to_keep = match supervisor.reason_to_keep(delivered == Ok(true)) {
            _ if end == RunEnd::Stopped && launcher.is_removed(&surveys).await => {
                let is_resume = order.intent == RunIntent::Resume;
                console.notify(if is_resume { REMOVED } else { "the hosts no longer hold the job" });
                None
            }
            Some(why) if plan != HostPlan::StartNew || launcher.may_have_data().await => Some(why),
            _ => None,
        };
        let delete_command =
            (end == RunEnd::Finished && delivered == Ok(true)).then(|| order.next.delete(order.name));
        let owns_job = match end {
            _ if reason_to_keep.is_none() => launcher.discard_unless_resumed(delete_command.as_deref()).await,
            // The other command may have resumed the job already.
            RunEnd::Stopped => true,
            RunEnd::Finished | RunEnd::FailedAfterFinish if delivered.is_ok() => {
                launcher
                    .record_end(&["keep_finished", &end.exit_status().to_string()], delete_command.as_deref())
                    .await
            }
            _ => launcher.on_reachable_hosts(&["stop", "TERM"]).await,
        };
        let has_fetched =
            end.has_output() && launcher.program.files.iter().any(|files| files.output().is_some());
        match reason_to_keep {
            _ if !owns_job && has_fetched => {
                return Err(format!(
                    "{RESUMED}. The fetched files may be incomplete; use those of that command"
                ));
            }
            _ if !owns_job => console.notify(RESUMED),
            Some(why) => {
                if written.is_ok() {
                    launcher.note_followed().await;
                }
                if let Some(entry) = entry.filter(|_| end != RunEnd::Stopped) {
                    launcher.complete_entry(entry, &end).await;
                }
                let next = if let Some(command) = delete_command {
                    format!("The run has succeeded. To delete that data, run:\n  {command}")
                } else if let Some(advice) = supervisor.advice_against_resume() {
                    advice
                } else {
                    format!("To continue, run:\n  {}", order.next.resume(None))
                };
                console.notify(&format!("the job's data stays on the hosts, because {why}. {next}"));
            }
            None => {
                // NFS cannot remove a directory with an open file.
                drop(entry);
                LocalEntry::remove(&launcher.job.id);
            }
        }
        delivered.map(|_| end)
    }
}

/// The job that the hosts hold, or else a new one, with this command's fingerprint. Adapts `program` to the former.
pub(super) fn job_for(
    surveys: &Surveys,
    fingerprint: String,
    token_file: Option<&Path>,
    program: &mut JobProgram,
) -> Result<(InstalledJob, Token), String> {
    program.checks_variables =
        surveys.iter().flatten().all(|host| host.job.is_none() || host.origin.checks_variables);
    let mut held = surveys.iter().flatten().filter_map(|host| host.job.as_ref()).peekable();
    let (id, token) = match held.peek() {
        Some(job) => {
            let id = job.id.clone();
            let token = held.find_map(|job| job.token.parse::<Token>().ok());
            (id, Some(token.ok_or("the job's token is unusable on every host; use --discard")?))
        }
        // Hosts refuse the id of a job that has ended, and a kept token may have belonged to one.
        None => (blake3::hash(new_token()?.expose().as_bytes()).to_hex()[..32].into(), program.token.clone()),
    };
    let token = job_token(token_file, token)?;
    Ok((InstalledJob { id, fingerprint, token: token.expose() }, token))
}

impl HostLauncher {
    /// Announces the plan, and takes the steps that must precede the start of any process.
    async fn begin(&self, plan: &HostPlan, surveys: &Surveys, token: &Token) -> Result<(), String> {
        let console = &self.fleet.console;
        let hosts = count(self.fleet.hosts.len() as u64, "host", "hosts");
        let (_, hint) = self.program.save_token(token, &self.client_addresses())?;
        let differs = surveys.iter().flatten().any(|host| host.job.is_some() && host.program != self.number);
        match plan {
            HostPlan::StartNew => {
                console.notify(&format!("starting a new job on {hosts}; {hint}"));
                return self.install_everywhere().await;
            }
            HostPlan::SetAside => {
                return Err("another command has changed the hosts; run this one again".into());
            }
            HostPlan::Collect(_) => {
                let origin = if differs { ", which comes from another build of the program" } else { "" };
                console.notify(&format!(
                    "the job of an earlier run has ended while no launcher was attached, or was not cleaned up; this \
                     is its output{origin}"
                ));
                return Ok(());
            }
            HostPlan::Attach | HostPlan::Roll => {
                console.notify(&format!("reattaching to the job on {hosts}; {hint}"))
            }
            HostPlan::Resume | HostPlan::Restart => console.notify(&format!(
                "resuming the job of an earlier run on {hosts}, with its stored results; {hint}"
            )),
        }
        if matches!(plan, HostPlan::Resume | HostPlan::Restart) {
            self.announce_resume(surveys).await.map_err(|why| format!("nothing was started: {why}"))?;
        }
        let origin = self.program.origin();
        if self.updates_hosts && surveys.iter().flatten().any(|host| host.origin.has_other_files(&origin)) {
            console.notify(
                "the files of --send have changed; finished tasks have used the old ones, and are not repeated",
            );
        }
        if differs && !self.updates_hosts {
            console.notify(
                "the hosts have different programs, and each keeps its own; add --roll to update them",
            );
        }
        // A new host can join a working cluster, but processes that have yet to form one wait for their old contacts.
        let needs_contacts = has_unknown_host(&Vec::from_iter(surveys.iter().flatten()))
            && ClusterLink::new(token, self.client_addresses())?.report().await.is_none();
        if *plan == HostPlan::Restart || needs_contacts {
            console.notify("restarting the processes, so that they match this command");
            self.on_reachable_hosts(&["stop", "TERM"]).await;
        }
        Ok(())
    }

    /// Fails if another command has resumed or removed the job since the survey.
    async fn announce_resume(&self, surveys: &Surveys) -> Result<(), &'static str> {
        let results = self.call_reachable_hosts(&["announce", &self.resumes.current.to_string()]).await;
        if is_declined(&results) {
            return Err(RESUMED);
        }
        let is_removed = surveys.iter().zip(&results).any(|(survey, replies)| {
            survey.as_ref().is_ok_and(|host| host.job.is_some())
                && replies.iter().flatten().any(|reply| reply == "absent")
        });
        if is_removed { Err(REMOVED) } else { Ok(()) }
    }

    /// Returns whether every host has delivered its files.
    async fn fetch_output(&self, end: &RunEnd, supervisor: &JobSupervisor) -> Result<bool, String> {
        if !end.has_output() {
            return Ok(false);
        }
        let is_reachable = |slot: usize| self.slots.borrow()[slot].is_reachable;
        self.fleet
            .fetch_output(
                &self.job.id,
                &self.program,
                self.disks.take(),
                is_reachable,
                supervisor,
                self.has_ended,
            )
            .await
    }

    /// Lets a resume drop the standard output that has been written. A host that misses this only repeats it.
    async fn note_followed(&self) {
        let note = async |slot: usize| {
            let HostSlot { offsets, is_reachable, .. } = self.slots.borrow()[slot];
            if let Some([bytes, _]) = offsets.filter(|_| is_reachable) {
                drop(self.call(slot, &["note_followed", &bytes.to_string()]).await);
            }
        };
        join_all((0..self.fleet.hosts.len()).map(note)).await;
    }

    /// Whether every host shows that it has deleted the job, and that no other host may hold it.
    async fn is_removed(&self, surveys: &Surveys) -> bool {
        if omits_host(surveys) || self.slots.borrow().iter().any(|slot| !slot.is_reachable) {
            return false;
        }
        let hosts = join_all((0..self.fleet.hosts.len()).map(|slot| self.fleet.inspect(slot))).await;
        hosts.iter().all(|host| host.as_ref().is_ok_and(|host| host.ended.contains(&self.job.id)))
    }

    /// False only if every host shows that no peer has opened its data directory.
    async fn may_have_data(&self) -> bool {
        for slot in 0..self.fleet.hosts.len() {
            if !self.fleet.inspect(slot).await.is_ok_and(|host| !host.has_data) {
                return true;
            }
        }
        false
    }
}
