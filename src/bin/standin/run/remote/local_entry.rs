//! The directory through which the other commands on this machine find a job on hosts. It holds none of the job's data.
//!
//! It has the files of a process that docs/operate/managing-jobs.md specifies, `run.json`, and the token until the run
//! ends.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use standin::identity::Token;

use super::HostLauncher;
use crate::jobs::directory::{DESCRIPTION, LOCKS, MAX_RECORD_BYTES, OUTCOME, REMOTE_PREFIX, REPORT};
use crate::run::driver::ProcessLauncher;
use crate::run::files::receive;
use crate::run::kept::{KeptRunRecord, create_private, default_parent, write_json};
use crate::run::next_command::{NextCommand, quoted};
use crate::run::supervisor::RunEnd;

pub struct LocalEntry {
    dir: PathBuf,
    /// Shows that a launcher is attached.
    _lock: File,
}

fn dir_of(id: &str) -> PathBuf {
    let id = String::from_iter(id.chars().filter(char::is_ascii_hexdigit).take(12));
    default_parent().join(format!("{REMOTE_PREFIX}{id}"))
}

impl LocalEntry {
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn remove(id: &str) {
        drop(fs::remove_dir_all(dir_of(id)));
    }

    /// Records that `--stop` has ended the run, unless the run has an outcome already.
    pub fn note_stop(id: &str) {
        let dir = dir_of(id);
        if !dir.join(OUTCOME).exists() {
            drop(fs::write(dir.join(OUTCOME), "stopped\n"));
        }
        drop(fs::remove_file(dir.join("token")));
    }
}

impl HostLauncher {
    /// The run does not depend on the entry, so a failure is only reported.
    pub(super) fn create_entry(&self, token: &Token, next: &NextCommand) -> Option<LocalEntry> {
        let dir = dir_of(&self.job.id);
        let create = || {
            create_private(&dir)?;
            let lock = File::options().append(true).read(true).create(true).open(dir.join(LOCKS[0]))?;
            lock.lock_shared()?;
            for name in [OUTCOME, REPORT, "token"] {
                drop(fs::remove_file(dir.join(name)));
            }
            drop(fs::remove_dir_all(dir.join(crate::map::WORK_DIR)));
            let token_file = dir.join("token");
            token.save(&token_file).map_err(io::Error::other)?;
            let record = KeptRunRecord::of(&self.program).with_command(next, None);
            write_json(&dir, "run.json", &record)?;
            let description = json!({ "hosts": self.client_addresses(), "token_file": token_file.to_str() });
            write_json(&dir, DESCRIPTION, &description).map(|()| lock)
        };
        let unlisted = |e: &io::Error| {
            let text =
                format!("`standin jobs` will not list this job: cannot write to {}: {e}", dir.display());
            self.fleet.console.notify(&text);
        };
        create().inspect_err(unlisted).ok().map(|lock| LocalEntry { dir, _lock: lock })
    }

    /// Stores the outcome of a job that stays on the hosts, and the records of its tasks.
    pub(super) async fn complete_entry(&self, entry: LocalEntry, end: &RunEnd) {
        LocalEntry::note_stop(&self.job.id);
        let mut best = None;
        for slot in (0..self.fleet.hosts.len()).filter(|slot| self.slots.borrow()[*slot].is_reachable) {
            let Some((outcome, report)) = self.fetch_report(slot).await else { continue };
            let is_current = report.get("is_stale") == Some(&Value::Bool(false));
            best = Some((outcome, report));
            if is_current {
                break;
            }
        }
        let Some((outcome, report)) = best else { return };
        let stored = write_json(&entry.dir, REPORT, &report)
            .and_then(|()| fs::write(entry.dir.join(OUTCOME), outcome));
        if stored.is_ok() && *end == RunEnd::Failed {
            let text = format!("to see the tasks: standin tasks --job {}", quoted(entry.dir.as_ref()));
            self.fleet.console.notify(&text);
        }
    }

    /// The outcome that the host's process has recorded, and its report.
    async fn fetch_report(&self, slot: usize) -> Option<(String, Value)> {
        let mut session =
            self.fleet.ssh.open(&self.fleet.hosts[slot], &self.job.id, b"send_report\n").await.ok()?;
        let reply = session.next_reply().await.ok()??;
        let (outcome, length) = reply.strip_prefix("report ")?.split_once(' ')?;
        let length = length.parse().ok().filter(|length| *length <= MAX_RECORD_BYTES)?;
        let mut bytes = vec![];
        receive(&mut session, length, &mut bytes).await.ok()?;
        Some((outcome.to_owned(), serde_json::from_slice(&bytes).ok()?))
    }
}
