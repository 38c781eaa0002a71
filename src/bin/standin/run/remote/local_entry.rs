//! This machine's record of a job on hosts. It holds none of the job's data.
//!
//! The directory has the files of a process that docs/operate/managing-jobs.md specifies, `run.json`, the token until
//! the run ends, and:
//!
//! - `receipt.json`: a [`LocalReceipt`]
//! - `access.json`: a [`HostAccess`], through which the other commands reach the job
//! - `program/`: the owner's copy of the run's program and files, for `--attach`

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::launcher::HostLauncher;
use crate::jobs::directory::{
    ACCESS, DESCRIPTION, LOCKS, MAX_RECORD_BYTES, OUTCOME, PROGRAM, RECEIPT, REMOTE_PREFIX, REPORT, read_json,
};
use crate::run::driver::ProcessLauncher;
use crate::run::files::receive;
use crate::run::kept::{KeptRunRecord, create_private, default_parent, write_json};
use crate::run::manifest::SHORT_ID;
use crate::run::mark::{HostMark, RunPhase};
use crate::run::next_command::NextCommand;
use crate::run::plan::{LocalReceipt, RunRole};
use crate::run::route::HostAccess;
use crate::run::ssh::HostScript;

pub struct LocalEntry {
    pub dir: PathBuf,
}

/// An entry whose job has a launcher on this machine.
pub struct OpenEntry {
    dir: PathBuf,
    _lock: File,
}

impl OpenEntry {
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

impl LocalEntry {
    /// The entry need not exist.
    pub fn of(id: &str) -> Self {
        let id = String::from_iter(id.chars().filter(char::is_ascii_hexdigit).take(SHORT_ID));
        Self { dir: default_parent().join(format!("{REMOTE_PREFIX}{id}")) }
    }

    pub fn receipt(&self) -> LocalReceipt {
        read_json(&self.dir.join(RECEIPT)).unwrap_or_default()
    }

    pub fn access(&self) -> Option<HostAccess> {
        read_json(&self.dir.join(ACCESS))
    }

    pub fn record(&self) -> Option<KeptRunRecord> {
        read_json(&self.dir.join("run.json"))
    }

    pub fn program_dir(&self) -> PathBuf {
        self.dir.join(PROGRAM)
    }

    pub(super) fn remove(&self) {
        drop(fs::remove_dir_all(&self.dir));
    }

    /// A watcher's entry has no use after its command, unless the job has also been run on this machine.
    pub(super) fn remove_unless_needed(&self, is_job_gone: bool) {
        if is_job_gone || self.record().is_none_or(|record| record.resume.is_empty()) {
            self.remove();
        }
    }

    /// Records the end of a run before the hosts learn of it, because all of them may miss it.
    pub(super) fn note_end(&self, mark: HostMark) {
        let receipt = self.receipt();
        drop(write_json(&self.dir, RECEIPT, &LocalReceipt { mark: mark.max(receipt.mark), ..receipt }));
        if !self.dir.join(OUTCOME).exists() {
            drop(fs::write(self.dir.join(OUTCOME), "stopped\n"));
        }
        drop(fs::remove_file(self.dir.join("token")));
        if mark.phase == RunPhase::Closed {
            for name in [PROGRAM, crate::map::WORK_DIR] {
                drop(fs::remove_dir_all(self.dir.join(name)));
            }
        }
    }
}

impl HostLauncher {
    /// The run does not depend on the entry, so a failure is only reported.
    pub(super) fn open_entry(&self, next: &NextCommand) -> Option<OpenEntry> {
        let entry = LocalEntry::of(&self.followed.id);
        let unlisted = |e: &io::Error| {
            self.fleet.console.notify(&format!(
                "cannot write to {}: {e}. `standin status` may not find this job, and --attach only watches it",
                entry.dir.display()
            ));
        };
        self.write_entry(&entry, next)
            .inspect_err(unlisted)
            .ok()
            .map(|lock| OpenEntry { dir: entry.dir, _lock: lock })
    }

    fn write_entry(&self, entry: &LocalEntry, next: &NextCommand) -> io::Result<File> {
        let dir = &entry.dir;
        create_private(dir)?;
        let lock = File::options().append(true).read(true).create(true).open(dir.join(LOCKS[0]))?;
        lock.lock_shared()?;
        for name in [OUTCOME, REPORT, "token"] {
            drop(fs::remove_file(dir.join(name)));
        }
        drop(fs::remove_dir_all(crate::map::error_log::directory(dir)));
        let token_file = dir.join("token");
        self.token.save(&token_file).map_err(io::Error::other)?;
        if entry.record().is_none() {
            write_json(dir, "run.json", &KeptRunRecord::named(self.fleet.ssh.settings.base.as_ref()))?;
        }
        write_json(
            dir,
            DESCRIPTION,
            &json!({ "hosts": self.client_addresses(), "token_file": token_file.to_str() }),
        )?;
        let access = HostAccess {
            id: self.followed.id.clone(),
            ssh: self.fleet.ssh.settings.clone(),
            hosts: self.fleet.hosts.clone(),
            hosts_file: self.fleet.hosts_file.clone().into(),
        };
        write_json(dir, ACCESS, &access)?;
        if self.followed.role == RunRole::Owner {
            write_json(dir, RECEIPT, &LocalReceipt { owned: Some(self.followed.run), ..entry.receipt() })?;
        }
        self.save_command(entry, next).map(|()| lock)
    }

    /// Records how to resume the job. The owner also keeps the program.
    pub(super) fn save_command(&self, entry: &LocalEntry, next: &NextCommand) -> io::Result<()> {
        let Some(source) = self.source.as_ref().filter(|_| !next.is_attachment()) else { return Ok(()) };
        write_json(&entry.dir, "run.json", &KeptRunRecord::of(&source.program).with_command(next, None))?;
        let is_owner = entry.receipt().owned == Some(self.followed.run);
        if is_owner { source.program.save(&entry.program_dir(), &source.manifest) } else { Ok(()) }
    }

    /// Stores the outcome of a job that stays on the hosts, and the records of its tasks.
    pub(super) async fn complete_entry(&self, entry: &OpenEntry) {
        let mut best = None;
        for slot in self.reachable() {
            let Some((outcome, report)) = self.fetch_report(slot).await else { continue };
            let is_current = report.get("is_stale") == Some(&Value::Bool(false));
            best = Some((outcome, report));
            if is_current {
                break;
            }
        }
        let Some((outcome, report)) = best else { return };
        drop(
            write_json(&entry.dir, REPORT, &report)
                .and_then(|()| fs::write(entry.dir.join(OUTCOME), outcome)),
        );
    }

    /// The outcome that the host's process has recorded, and its report.
    async fn fetch_report(&self, slot: usize) -> Option<(String, Value)> {
        let script = HostScript::of(["send_report"]);
        let mut session =
            self.fleet.ssh.open(&self.fleet.hosts[slot], &self.followed.id, script).await.ok()?;
        let reply = session.next_reply().await.ok()??;
        let (outcome, length) = reply.strip_prefix("report ")?.split_once(' ')?;
        let length = length.parse().ok().filter(|length| *length <= MAX_RECORD_BYTES)?;
        let mut bytes = vec![];
        receive(&mut session, length, &mut bytes).await.ok()?;
        Some((outcome.to_owned(), serde_json::from_slice(&bytes).ok()?))
    }
}
