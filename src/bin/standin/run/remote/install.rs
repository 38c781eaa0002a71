//! Gives a host the run's program and files, and builds the calls that start its process.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt;

use futures_util::future::join_all;

use super::launcher::{HostLauncher, LogPosition};
use super::{LocalEntry, TRANSFER_PATIENCE, Upload};
use crate::run::manifest::RunManifest;
use crate::run::mark::HostMark;
use crate::run::plan::{HostStep, RunStart, may_begin};
use crate::run::program::{JobProgram, OWNED_VARIABLES, RUN_VARIABLE, SETTINGS_FILE, cluster_variables};
use crate::run::roll_plan::ProgramNumbers;
use crate::run::ssh::{HostScript, SshError, shell_line};
use crate::run::supervisor::ProcessExit;
use crate::run::survey::HostSurvey;

const LOST_FILES: &str = "has lost some of the job's files; sending them again";

/// What a command needs in order to install its run on a host.
pub struct RunSource {
    pub program: JobProgram,
    /// Its contacts are the job's hosts that this command may be unable to reach, and it has no environment.
    pub manifest: RunManifest,
    pub numbers: ProgramNumbers,
}

impl HostLauncher {
    fn manifest_for(&self, slot: usize, source: &RunSource) -> RunManifest {
        let reached = self.addresses(self.port).into_iter().map(|addr| addr.ip());
        let contacts = BTreeSet::from_iter(reached.chain(source.manifest.contacts.iter().copied()));
        let environment = source.program.environment(&self.fleet.hosts[slot].variables);
        RunManifest { environment, contacts: contacts.into_iter().collect(), ..source.manifest.clone() }
    }

    pub(super) async fn set_aside(
        &self,
        slot: usize,
        id: &str,
        mark: HostMark,
    ) -> Result<HostSurvey, SshError> {
        let script = HostScript::of(["set_aside"]).under(mark);
        if let Some(name) = self.fleet.perform(slot, id, script, None).await?.first() {
            let text = format!(
                "keeps the results of an earlier run unused. To use them or to delete them, add --resume or --stop \
                 --discard to that run's command, with --name {name}"
            );
            self.fleet.notify(slot, &text);
            // Its command line would refer to the new job.
            LocalEntry::of(id).remove();
        }
        self.fleet.inspect(slot).await
    }

    /// Prepares all hosts of a new job concurrently, and installs the job only when that has succeeded. Of two
    /// concurrent launchers, only one succeeds on the host with the lowest address.
    pub(super) async fn install_new_job(&self, source: &RunSource) -> Result<(), String> {
        let prepare = async |slot: usize| {
            let mut survey = self.slots.borrow()[slot].survey.clone().unwrap_or_default();
            if let HostStep::SetAside(id, mark) = self.followed.next_step(&survey, true) {
                survey = self.set_aside(slot, &id, mark).await?;
                self.note_survey(slot, &survey);
            }
            self.send_files(slot, source, self.followed.started()).await?;
            let receive = HostScript::of(source.program.receive_call()?);
            let upload = Upload::of_program(&source.program.path);
            self.fleet.perform(slot, &self.followed.id, receive, Some(upload)).await.map(drop)
        };
        let mut pending = self.reachable();
        let mut prepared = 0;
        // This machine may be offline, and the hosts keep what they have received.
        while !pending.is_empty() && !may_begin(prepared, self.fleet.hosts.len()) {
            let attempts = pending
                .iter()
                .map(|slot| self.fleet.retrying(*slot, TRANSFER_PATIENCE, async || prepare(*slot).await));
            let results = join_all(attempts).await;
            let is_lost = |(_, result): &(usize, &Result<(), SshError>)| {
                matches!(result, Err(SshError::Unreachable(_)))
            };
            let (lost, answered): (Vec<_>, Vec<_>) = pending.iter().copied().zip(&results).partition(is_lost);
            prepared += answered.len();
            self.fleet.expect_all("nothing was started", answered)?;
            pending = lost.into_iter().map(|(slot, _)| slot).collect();
        }
        pending.into_iter().for_each(|slot| self.slots.borrow_mut()[slot] = Default::default());
        let mut slots = self.reachable();
        slots.sort_by_key(|slot| self.slots.borrow()[*slot].address);
        for group in [&slots[..1], &slots[1..]] {
            let begin = |slot| self.begin_script(slot, source, &HostSurvey::default(), true);
            let script = |slot| begin(slot).under(self.followed.started());
            let results = self.fleet.request(&self.followed.id, group, script).await;
            self.fleet.expect_all("nothing was started", group.iter().copied().zip(&results))?;
        }
        slots.iter().for_each(|slot| self.slots.borrow_mut()[*slot].position = Some(LogPosition::default()));
        Ok(())
    }

    /// Only the other hosts know of a roll, or of a resume while this launcher was offline.
    pub(super) async fn check_install(
        &self,
        slot: usize,
        source: &RunSource,
        survey: &HostSurvey,
    ) -> Result<Result<(), ProcessExit>, SshError> {
        source.program.check_platform(&survey.platform).map_err(SshError::Failed)?;
        let advice = survey.renaming_advice(|job| job.id == self.followed.id);
        let has_begun_run = self.start == RunStart::Resume && self.slots.borrow()[slot].is_fresh;
        if !has_begun_run || advice.is_some() {
            let others = self.inspect_reachable().await;
            if let Err(exit) = self.followed.check_install(source.manifest.number, others.iter()) {
                return Ok(Err(exit));
            }
            // The job would start from scratch. The run waits, because the other hosts may return with their names.
            let has_state = source.program.has_savepoints() || others.iter().any(|host| host.has_data);
            advice.filter(|_| !has_state).map_or(Ok(()), |advice| Err(SshError::Unreachable(advice)))?;
        }
        if survey.job.is_none() {
            self.fleet.notify(slot, "does not hold the job; installing it there");
        }
        Ok(Ok(()))
    }

    /// Replaces the host's run, and returns its new state. The calls `first` precede the replacement, under its lock.
    pub(super) async fn install(
        &self,
        slot: usize,
        source: &RunSource,
        survey: &HostSurvey,
        first: HostScript,
    ) -> Result<HostSurvey, SshError> {
        self.send_files(slot, source, self.followed.started()).await?;
        if survey.is_incomplete {
            self.fleet.notify(slot, LOST_FILES);
        }
        let uploads = !source.is_held_by(survey) || survey.is_incomplete;
        let begin =
            first.then(self.begin_script(slot, source, survey, uploads)).under(self.followed.started());
        let replies = self.perform_with_program(slot, source, uploads, begin.call(["inspect"])).await?;
        self.slots.borrow_mut()[slot].position = Some(LogPosition::default());
        Ok(self.fleet.survey_from(slot, &replies))
    }

    fn begin_script(
        &self,
        slot: usize,
        source: &RunSource,
        survey: &HostSurvey,
        uploads: bool,
    ) -> HostScript {
        // Finished tasks will not print again, so output that nobody has seen stays, unless it has an outdated result.
        let has_result = ["finished", "incomplete", "repeated", "other-program"].contains(&&*survey.record)
            || survey.exit() == Some(ProcessExit::Returned);
        let output = match self.slots.borrow()[slot].was_reported {
            true => "move",
            false if has_result => "move-unseen",
            false => "replay",
        };
        let is_same_cluster = survey.job.as_ref().is_none_or(|job| job.rescued == source.manifest.rescued);
        let data = if is_same_cluster { "keep" } else { "set-aside" };
        let (run, line) = (self.followed.run.to_string(), self.manifest_for(slot, source).to_line());
        let begin = ["begin", &run, &line, output, data].map(str::to_owned);
        HostScript::of(["raise", &self.followed.started().to_string()])
            .call(begin.into_iter().chain(self.store_arguments(source, uploads)))
    }

    fn store_arguments(&self, source: &RunSource, uploads: bool) -> [String; 6] {
        let name = source.program.path.file_name().unwrap_or_default().to_string_lossy();
        [
            self.token.expose(),
            SETTINGS_FILE.trim_end().into(),
            source.numbers.to_text(),
            source.manifest.number.to_string(),
            name.trim_start_matches('.').into(),
            if uploads { source.program.digest.clone() } else { String::new() },
        ]
    }

    async fn perform_with_program(
        &self,
        slot: usize,
        source: &RunSource,
        uploads: bool,
        script: HostScript,
    ) -> Result<Vec<String>, SshError> {
        let receive =
            if uploads { HostScript::of(source.program.receive_call()?) } else { HostScript::empty() };
        let upload = Upload::of_program(&source.program.path);
        self.fleet.perform(slot, &self.followed.id, receive.then(script), Some(upload)).await
    }

    /// Adds the program to the host's job without changing its run.
    pub(super) async fn store_program(
        &self,
        slot: usize,
        source: &RunSource,
        mark: HostMark,
    ) -> Result<(), SshError> {
        self.send_files(slot, source, mark).await?;
        let store = HostScript::of(["is_ours"])
            .call(["store".into()].into_iter().chain(self.store_arguments(source, true)));
        self.perform_with_program(slot, source, true, store.under(mark)).await.map(drop)
    }

    async fn send_files(&self, slot: usize, source: &RunSource, mark: HostMark) -> Result<(), SshError> {
        self.fleet.send_files(slot, &source.manifest, &source.program, mark).await?;
        self.slots.borrow_mut()[slot].is_set_up = true;
        Ok(())
    }

    /// Restores deleted files and an outdated setup, and returns the calls that start the process.
    pub(super) async fn prepare_start(
        &self,
        slot: usize,
        source: &RunSource,
        survey: &HostSurvey,
    ) -> Result<HostScript, SshError> {
        let mark = self.followed.started();
        let lacks_work = source.program.files.is_some() && !survey.has_working_directory;
        let mut calls = HostScript::empty();
        if !source.is_held_by(survey) {
            // After a roll, only the host has the files of its program.
            calls = HostScript::of([
                &b"refresh_work"[..],
                mark.to_string().as_bytes(),
                &source.program.exports()?,
            ])
            .isolated();
        } else if survey.is_incomplete || lacks_work {
            self.fleet.notify(slot, LOST_FILES);
            if lacks_work {
                self.call(slot, HostScript::of(["abandon_work"]).under(mark)).await?;
            }
            self.store_program(slot, source, mark).await?;
        } else if !self.slots.borrow()[slot].is_set_up {
            self.send_files(slot, source, mark).await?;
        }
        self.register_disk(slot).await?;
        let mut start = HostScript::of(["raise", &mark.to_string()]);
        if !self.slots.borrow()[slot].has_attached {
            start = start.call(["allow_start"]);
        }
        self.add_boot_entry(slot, source).await?;
        Ok(calls.then(start.then(self.start_script(slot, source, &survey.status)?).under(mark)))
    }

    /// Starts the process if its last exit is still `status`.
    pub(super) fn start_script(
        &self,
        slot: usize,
        source: &RunSource,
        status: &str,
    ) -> Result<HostScript, SshError> {
        let start =
            [b"start".to_vec(), status.into()].into_iter().chain(self.process_arguments(slot, source)?);
        Ok(HostScript::of(start))
    }

    /// The code that exports the variables of the slot's process, followed by its arguments.
    fn process_arguments(&self, slot: usize, source: &RunSource) -> Result<Vec<Vec<u8>>, SshError> {
        let unknown = || SshError::Failed("its address is unknown; add address=IP to the hosts file".into());
        let (host, address) =
            (&self.fleet.hosts[slot], self.slots.borrow()[slot].address.ok_or_else(unknown)?);
        // An address from the hosts file may be that of a NAT, which the host cannot bind.
        let listen = match host.address.filter(|address| !address.is_loopback()) {
            Some(IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
            Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            None => address,
        };
        let contacts = self.addresses(self.port);
        let cluster = cluster_variables(
            SocketAddr::new(listen, self.port),
            SocketAddr::new(address, self.port),
            SocketAddr::new(listen, self.port + 1),
            &contacts,
            if self.start == RunStart::NewJob { contacts.len() } else { self.fleet.hosts.len() },
        );
        let run = (RUN_VARIABLE, format!("{:.16}.{}", self.followed.id, self.followed.run));
        let launcher = cluster
            .into_iter()
            .chain([run, (crate::run::HOST_VARIABLE, host.label())])
            .map(|(name, value)| format!("{name}={value}"));
        let own = host.variables.iter().map(|(name, value)| format!("{name}={value}"));
        let exports =
            ["export".to_owned()].into_iter().chain(source.program.assignments()).chain(own).chain(launcher);
        let unset = ["unset"].into_iter().chain(OWNED_VARIABLES);
        let arguments = source.program.arguments.iter().map(|argument| argument.as_bytes().to_vec());
        Ok([[shell_line(unset)?, shell_line(exports)?].concat()].into_iter().chain(arguments).collect())
    }

    /// Does nothing without `--restart-on-boot`.
    pub(super) async fn add_boot_entry(&self, slot: usize, source: &RunSource) -> Result<(), SshError> {
        if !source.program.restarts_on_boot {
            return Ok(());
        }
        let mark = self.followed.started();
        let restart = [b"restart_after_boot".to_vec(), mark.to_string().into(), source.program.exports()?];
        let restart = HostScript::of(restart.into_iter().chain(self.process_arguments(slot, source)?));
        let program = self.fleet.ssh.program(&self.followed.id, restart)?;
        self.call(slot, HostScript::of([&b"add_boot_entry"[..], &program]).under(mark)).await.map(drop)
    }
}

impl RunSource {
    /// Whether the host's job has this program.
    fn is_held_by(&self, survey: &HostSurvey) -> bool {
        let own = &self.manifest;
        survey
            .manifest_of(&own.id)
            .is_some_and(|job| (job.number, &job.identity.program) == (own.number, &own.identity.program))
    }
}
