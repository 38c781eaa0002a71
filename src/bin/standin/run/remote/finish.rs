//! The end of a run on hosts: delivers its output, and then keeps or deletes the job.

use std::path::PathBuf;

use super::launcher::HostLauncher;
use super::local_entry::{LocalEntry, OpenEntry};
use super::session::{REMOVED, RESUMED};
use crate::map::delivery::{Delivery, KEPT_FOR_REDO};
use crate::run::RunOrder;
use crate::run::files::FetchOrder;
use crate::run::manifest::short_id;
use crate::run::mark::RunPhase;
use crate::run::plan::{RunCleanup, RunIntent, RunRole, RunStart};
use crate::run::ssh::{HostScript, SshError};
use crate::run::supervisor::{JobSupervisor, RunEnd};
use crate::run::survey::hosts_of_job;

const MISSED_OUTPUT: &str = "the job has finished, but no host has sent all of its output";

/// Where the output of a run goes, besides the console.
pub struct RunDelivery<'a> {
    /// The directory on this machine for the output files.
    pub output: Option<PathBuf>,
    /// Whether `output` also names the directory on the hosts. Otherwise they send the one with which the job has run.
    pub selects_output: bool,
    pub map: Option<&'a mut Delivery>,
    /// Whether an input has changed. The job is then kept, so that a resume repeats only the affected tasks.
    pub is_outdated: bool,
}

pub struct RunFinish<'a> {
    pub launcher: &'a HostLauncher,
    pub supervisor: JobSupervisor,
    pub end: RunEnd,
    pub order: &'a RunOrder<'a>,
    pub entry: Option<OpenEntry>,
}

/// What the hosts have answered to a request.
#[derive(Clone, Copy)]
pub struct Confirmation {
    pub is_refused: bool,
    by_any: bool,
    by_all: bool,
}

impl RunFinish<'_> {
    pub async fn run(mut self, mut delivery: RunDelivery<'_>) -> Result<RunEnd, String> {
        let (launcher, console) = (self.launcher, &self.launcher.fleet.console);
        let omitted = launcher.hosts_without_part();
        omitted.iter().for_each(|slot| self.supervisor.omit(*slot));
        if launcher.is_superseded.get() {
            self.end = RunEnd::Stopped;
        }
        let id = short_id(&launcher.followed.id);
        let has_failures = self.end == RunEnd::Failed || self.supervisor.has_failed_tasks();
        let mut advice = has_failures.then(|| format!("to see the tasks: standin tasks --job {id}"));
        let mut flaw = delivery.is_outdated.then_some("an input has changed");
        let collected = match &mut delivery.map {
            Some(map) => {
                let collected =
                    launcher.collect_records(map, &self.end, self.entry.as_ref().map(OpenEntry::dir)).await;
                advice = map.advice(id.as_ref());
                flaw = flaw.or(map.check_names().is_err().then_some("some files have the same name"));
                collected
            }
            None if self.supervisor.has_missed_output() && self.end.has_output() => {
                Err(MISSED_OUTPUT.to_owned())
            }
            None => Ok(()),
        };
        let written = console.flush_output().await;
        let printed = if self.end.has_output() { written.clone() } else { Ok(()) };
        let order = FetchOrder {
            dir: delivery.output.as_deref(),
            selects_dir: delivery.selects_output,
            has_savepoints: launcher.source.as_ref().is_some_and(|source| source.program.has_savepoints()),
            slots: Vec::from_iter((0..launcher.fleet.hosts.len()).filter(|slot| !omitted.contains(slot))),
            reachable: launcher.reachable(),
            disks: launcher.disks.take(),
        };
        let is_wanted =
            self.end.has_output() && (order.dir.is_some() || launcher.followed.role != RunRole::Watcher);
        let fetched = if is_wanted {
            launcher.fleet.fetch_output(&launcher.followed, order, &self.supervisor).await
        } else {
            Ok(false)
        };
        let delivered = collected.and(printed).and(fetched);
        console.summarize(self.supervisor.summary(&self.end, advice), None);
        let (is_delivered, mut has_doubts) = (delivered.is_ok() && written.is_ok(), false);
        if let Some(map) =
            delivery.map.filter(|_| self.end == RunEnd::Finished && is_delivered && flaw.is_none())
        {
            self.entry.as_ref().inspect(|entry| map.record_success(entry.dir()));
            has_doubts = launcher.has_doubts().await;
        }
        self.clean_up(is_delivered, delivered == Ok(true), flaw, has_doubts).await;
        delivered.map(|_| self.end)
    }

    /// `has_all_files` says that every host has delivered its output files. A `flaw` of the output keeps the job
    /// open for a correction. With `has_doubts`, the run has succeeded, and the job stays only for a resume.
    async fn clean_up(
        &mut self,
        is_delivered: bool,
        has_all_files: bool,
        flaw: Option<&str>,
        has_doubts: bool,
    ) {
        let (launcher, console) = (self.launcher, &self.launcher.fleet.console);
        let needs_copy = self.end == RunEnd::Finished && is_delivered;
        let unsaved = if needs_copy { console.save_output_copy().await } else { None };
        let reason_to_keep = unsaved
            .map(Into::into)
            .or_else(|| self.supervisor.reason_to_keep(has_all_files))
            .or_else(|| flaw.or(has_doubts.then_some(KEPT_FOR_REDO)).map(Into::into));
        let cleanup = match launcher.followed.cleanup(&self.end, is_delivered, reason_to_keep.is_none()) {
            RunCleanup::Keep(_) if launcher.start == RunStart::NewJob && !launcher.may_have_data().await => {
                RunCleanup::Delete
            }
            RunCleanup::Keep(RunPhase::Delivered) if flaw.is_some() => RunCleanup::Keep(RunPhase::Reported),
            cleanup => cleanup,
        };
        let phase = match cleanup {
            RunCleanup::Leave => return self.leave().await,
            RunCleanup::Keep(phase) => phase,
            RunCleanup::Delete => RunPhase::Delivered,
        };
        // One host may have missed a later resume, so every host is asked before any deletes the job.
        let mut confirmation = launcher.keep(phase).await;
        if cleanup == RunCleanup::Delete && !confirmation.is_refused && confirmation.by_any {
            // NFS cannot remove a directory with an open file.
            self.entry = None;
            confirmation = launcher.delete().await;
        }
        let delete_command = self.order.next.delete(&launcher.followed.id);
        if confirmation.is_refused {
            return self.leave().await;
        } else if phase == RunPhase::Delivered && !confirmation.by_any {
            return console.notify(&format!(
                "no host has confirmed the end of this run, so the job stays there, and another computer may deliver \
                 the same result. To delete the job, run:\n  {delete_command}"
            ));
        } else if cleanup == RunCleanup::Delete {
            return;
        }
        if let Some(entry) = &self.entry {
            launcher.complete_entry(entry).await;
        }
        let why = reason_to_keep.unwrap_or_else(|| {
            "it was started on another computer or by another command, which may collect it".into()
        });
        let next = if phase == RunPhase::Delivered && has_all_files && !self.supervisor.has_failed_tasks() {
            format!("The run has succeeded. To delete that data, run:\n  {delete_command}")
        } else {
            self.supervisor.advice_against_resume().unwrap_or_else(|| self.resume_advice())
        };
        console.notify(&format!("the job's data stays on the hosts, because {why}. {next}"));
    }

    /// This command's own program would undo a roll.
    fn resume_advice(&self) -> String {
        let (launcher, slots) = (self.launcher, self.launcher.slots.borrow());
        let hosts = slots.iter().filter_map(|slot| slot.survey.as_ref());
        match &launcher.source {
            Some(source) if launcher.followed.is_rolled_past(source.manifest.number, hosts) => {
                "To continue, run the command of its last roll with --resume in place of --roll".into()
            }
            _ => self.order.next.resume_advice(),
        }
    }

    /// Says what has become of a job that this command does not change.
    async fn leave(&mut self) {
        let (launcher, followed) = (self.launcher, &self.launcher.followed);
        let hosts = launcher.inspect_reachable().await;
        let is_removed = hosts.iter().any(|host| host.mark_of(&followed.id).phase == RunPhase::Closed);
        let text = if hosts.iter().any(|host| followed.is_superseded_on(host)) {
            RESUMED.into()
        } else if is_removed && self.order.intent == RunIntent::Resume && !self.end.has_output() {
            REMOVED.into()
        } else if is_removed {
            "the hosts no longer hold the job".into()
        } else if followed.role == RunRole::Watcher {
            "this command has only watched the job, so it stays on the hosts for its owner".into()
        } else {
            format!(
                "the job's data stays on the hosts, because the run has not succeeded. {}",
                self.resume_advice()
            )
        };
        launcher.fleet.console.notify(&text);
        self.entry = None;
        let is_gone = is_removed
            && hosts.len() == launcher.fleet.hosts.len()
            && hosts.iter().all(|host| host.manifest_of(&followed.id).is_none());
        if is_gone || followed.role == RunRole::Watcher {
            LocalEntry::of(&followed.id).remove_unless_needed(is_gone);
        }
    }
}

impl HostLauncher {
    /// The job's hosts that this command has not reached in the end.
    fn has_unreached_host(&self) -> bool {
        let slots = self.slots.borrow();
        let hosts = hosts_of_job(&self.followed.id, slots.iter().filter_map(|slot| slot.survey.as_ref()));
        hosts
            .iter()
            .any(|address| !slots.iter().any(|slot| slot.is_reachable && slot.address == Some(*address)))
    }

    /// The hosts that have never answered, if the others are all that the job has.
    fn hosts_without_part(&self) -> Vec<usize> {
        let never_reached = |slot: &usize| self.slots.borrow()[*slot].survey.is_none();
        (0..self.fleet.hosts.len()).filter(|slot| never_reached(slot) && !self.has_unreached_host()).collect()
    }

    /// Sends a request to all reachable hosts, and reports any errors.
    pub(super) async fn request_all(&self, script: impl Fn(usize) -> HostScript) -> Confirmation {
        let slots = self.reachable();
        let results = self.fleet.request(&self.followed.id, &slots, script).await;
        let failures =
            slots.iter().copied().zip(&results).filter(|(_, result)| **result != Err(SshError::Refused));
        if let Err(text) = self.fleet.expect_all("cannot update the job on these hosts", failures) {
            self.fleet.console.notify(&text);
        }
        Confirmation {
            is_refused: results.contains(&Err(SshError::Refused)),
            by_any: results.iter().any(Result::is_ok),
            by_all: results.iter().all(Result::is_ok),
        }
    }

    /// Stops what is left of the run, and records how far it has come.
    async fn keep(&self, phase: RunPhase) -> Confirmation {
        LocalEntry::of(&self.followed.id).note_end(self.followed.run.at(phase));
        let script = |slot: usize| {
            // A resume drops the standard output that has been reported.
            let is_unseen = phase == RunPhase::Reported && !self.slots.borrow()[slot].has_exited;
            let mark = self.followed.run.at(if is_unseen { RunPhase::Stopped } else { phase });
            HostScript::of(["stop", "TERM"])
                .call(["raise", &mark.to_string()])
                .under(self.followed.any_phase())
        };
        self.request_all(script).await
    }

    /// Closes this run, and no later one.
    pub(super) async fn delete(&self) -> Confirmation {
        let (mark, entry) = (self.followed.any_phase(), LocalEntry::of(&self.followed.id));
        entry.note_end(mark);
        let confirmation = self
            .request_all(|_| HostScript::of(["discard", &mark.to_string(), "--delivered"]).under(mark))
            .await;
        if confirmation.by_all && !self.has_unreached_host() {
            entry.remove();
        }
        confirmation
    }

    /// False only if every host that has had the job shows that no peer has opened its data directory.
    async fn may_have_data(&self) -> bool {
        let installed = self.slots.borrow().iter().filter(|slot| slot.survey.is_some()).count();
        let hosts = self.inspect_reachable().await;
        hosts.len() < installed || hosts.iter().any(|host| host.has_data)
    }
}
