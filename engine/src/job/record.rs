//! The files in which a process describes its job, so that the `standin` command needs no running cluster.
//!
//! docs/operate/managing-jobs.md specifies them. The job does not need them, so a failed write only causes a warning.
//! Their names have a prefix, because a data directory may also hold the user's files.

use serde_json::json;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use crate::error::{CallError, Reason};
use crate::job::cancel::is_cancellation;
use crate::job::settings::host_name;
use crate::job::{Job, JobError};
use crate::peer::job_host::JobHost;
use crate::peer::{Peer, StartError, WaitError};
use crate::report::JobReport;
use crate::util::lock::lock;

pub(super) const LOCK: &str = "standin-job.lock";
const DESCRIPTION: &str = "standin-job.json";
pub(super) const OUTCOME: &str = "standin-outcome";
const REPORT: &str = "standin-report.json";

/// Set by `standin run`. Earlier releases would warn about a name that starts with `STANDIN_`.
const SUPERVISED_VARIABLE: &str = "RUN_BY_STANDIN";

/// How long a process that knows the outcome waits for the scheduler's last report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Where this process has its credentials. The secrets themselves are never recorded.
pub(super) struct CredentialPaths {
    pub(super) token_file: Option<PathBuf>,
    pub(super) identity: Option<PathBuf>,
}

#[derive(Clone, Copy)]
pub(super) enum RecordedOutcome {
    Running,
    Finished,
    /// The job has finished, but a resume would retry some failed tasks.
    Incomplete,
    /// The process has other parameters or inputs than the others.
    Disagrees,
    Failed,
    Cancelled,
    /// The savepoint location does not accept this process.
    Refused,
    /// `main` has returned without an outcome, as opposed to a task that has exited the process.
    Returned,
    /// The job has finished, and the command of `standin run` has then tried to start another one.
    Repeated,
    /// The command of `standin run` has tried to continue the job with another program.
    OtherProgram,
    /// The peer could not open its ports.
    Unbound,
}

/// Whether `standin run` has chosen this directory, and has therefore removed the outcome before it ran the command.
pub(super) fn is_launcher_dir(dir: &Path) -> bool {
    std::env::var_os(SUPERVISED_VARIABLE).is_some()
        && std::env::var_os("STANDIN_DATA_DIR").is_some_and(|chosen| Path::new(&chosen) == dir)
}

/// The id of the `standin run` command that has started this process locally, and whether it resumes the job.
pub(super) fn local_command() -> Option<(u64, bool)> {
    let value = std::env::var(SUPERVISED_VARIABLE).ok()?;
    let (intent, id) = value.split_once('-')?;
    Some((u64::from_str_radix(id, 16).ok()?, intent == "resume"))
}

pub(super) fn program_name(program: Option<&Path>) -> Option<String> {
    let program =
        program.map_or_else(|| std::env::args_os().next().unwrap_or_default().into(), PathBuf::from);
    program.file_name().map(|name| name.to_string_lossy().into_owned())
}

/// Whether the savepoint location has made the peer fail. An outage only pauses it, but errors may mention that too.
pub(super) fn is_refusal(error: &JobError) -> bool {
    match error {
        JobError::Start(error) => {
            matches!(&**error, StartError::Join(why) if JobHost::is_location_error(why))
        }
        JobError::Wait(WaitError::Failed(why))
        | JobError::Call(CallError { reason: Reason::Unavailable(why), .. }) => {
            JobHost::is_location_error(why)
        }
        _ => false,
    }
}

pub(super) struct RecordFiles {
    dir: PathBuf,
    /// Keeps the command from deleting the job, also while the store is closed. The mutex serializes writes.
    in_use: Mutex<File>,
    has_outcome: AtomicBool,
    has_ended: OnceCell<()>,
}

impl RecordFiles {
    /// Marks the directory as in use. If that fails, the store is about to report the cause.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        // The program may change its working directory.
        let dir = std::path::absolute(dir)?;
        let take_lock = || {
            fs::create_dir_all(&dir)?;
            let file = private_file().read(true).open(dir.join(LOCK))?;
            let is_alone = file.try_lock().is_ok();
            if is_alone {
                file.unlock()?;
            }
            file.lock_shared().map(|()| (file, is_alone))
        };
        let (mut file, mut is_alone) = take_lock()?;
        // The command held the lock, and has deleted the job.
        if file.metadata()?.nlink() == 0 {
            (file, is_alone) = take_lock()?;
        }
        let record = Self {
            dir,
            in_use: Mutex::new(file),
            has_outcome: AtomicBool::new(false),
            has_ended: OnceCell::new(),
        };
        // Otherwise the outcome may belong to a running process, and the store is about to refuse this one.
        if is_alone {
            drop(fs::write(record.dir.join(LOCK), std::process::id().to_string()));
            record.set_outcome(RecordedOutcome::Running);
        }
        Ok(record)
    }

    /// Called once the peer has opened its store, which proves that no other process uses the directory.
    pub(super) fn describe(&self, peer: &Peer, program: Option<PathBuf>, credentials: &CredentialPaths) {
        let absolute = |path: Option<&Path>| std::path::absolute(path?).ok()?.to_str().map(str::to_owned);
        let description = json!({
            "program": program_name(program.as_deref()),
            "host": host_name(),
            "clients": peer.client_addr(),
            "token_file": absolute(credentials.token_file.as_deref()),
            "identity": absolute(credentials.identity.as_deref()),
        });
        self.set_outcome(RecordedOutcome::Running);
        self.write(DESCRIPTION, &description.to_string());
        drop(fs::remove_file(self.dir.join(REPORT)));
    }

    /// The first outcome of a process is final.
    pub(super) fn set_outcome(&self, outcome: RecordedOutcome) {
        if self.has_outcome.fetch_or(!matches!(outcome, RecordedOutcome::Running), Ordering::AcqRel) {
            return;
        }
        let word = match outcome {
            RecordedOutcome::Running => "running",
            RecordedOutcome::Finished => "finished",
            RecordedOutcome::Incomplete => "incomplete",
            RecordedOutcome::Disagrees => "disagrees",
            RecordedOutcome::Failed => "failed",
            RecordedOutcome::Cancelled => "cancelled",
            RecordedOutcome::Refused => "refused",
            RecordedOutcome::Returned => "returned",
            RecordedOutcome::Repeated => "repeated",
            RecordedOutcome::OtherProgram => "other-program",
            RecordedOutcome::Unbound => "unbound",
        };
        self.write(OUTCOME, word);
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn write(&self, name: &str, line: &str) {
        let _writing = lock(&self.in_use);
        let (path, staged) = (self.dir.join(name), self.dir.join(format!("{name}.new")));
        let text = format!("{line}\n");
        let overwrite = |path: &Path| {
            let mut file = private_file().open(path)?;
            file.write_all(text.as_bytes())?;
            file.set_len(text.len() as u64)
        };
        let Err(error) = overwrite(&staged).and_then(|()| fs::rename(&staged, &path)) else { return };
        drop(fs::remove_file(&staged));
        // On a full disk, the block that the file already has can still be written.
        if !path.exists() || overwrite(&path).is_err() {
            crate::warn!(
                path = %path.display(), %error,
                advice = "the job is not affected, but the `standin` command may show an outdated state; \
                 check the free space and the directory's permissions",
                "cannot record the state of the job"
            );
        }
    }
}

/// Only a launcher or a filter wants this line, for its summary.
fn print_totals(job: &JobReport, dir: &Path) {
    if is_launcher_dir(dir) || crate::log::has_filter() {
        let (done, reused) = (job.done_tasks(), job.reused_tasks.saturating_add(job.inherited_tasks));
        let (repeated, failed) = (job.repeated_tasks, job.failed_tasks());
        crate::log::print(format_args!(
            "standin: the run has ended (done={done}, reused={reused}, repeated={repeated}, failed={failed})"
        ));
    }
}

fn private_file() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    options
}

impl Job {
    /// Returns the absolute path of this process's data directory, which the settings may have chosen. It is `None` for
    /// a job from [`Job::on`].
    pub fn data_dir(&self) -> Option<&Path> {
        self.inner.record.as_ref().map(|record| record.dir.as_path())
    }

    /// Records the outcome and the tasks. The other processes wait for this one, so the scheduler can still answer.
    pub(super) async fn record_end(&self, failure: Option<&str>) {
        let Some(record) = &self.inner.record else { return };
        let write = async {
            record.set_outcome(match failure {
                None if self.has_failed_tasks() => RecordedOutcome::Incomplete,
                None => RecordedOutcome::Finished,
                Some(why) if is_cancellation(why) => RecordedOutcome::Cancelled,
                Some(_) => RecordedOutcome::Failed,
            });
            let (job, is_stale) = match timeout(REPORT_TIMEOUT, self.progress()).await {
                Ok(Ok(job)) => (Some(job), false),
                _ => {
                    let known = self.host().known_progress().await;
                    (known.job, known.is_stale)
                }
            };
            if let Some(job) = job.as_ref().filter(|_| !is_stale) {
                print_totals(job, &record.dir);
            }
            let members = self.peer().report().members;
            let addresses = BTreeMap::from_iter(members.iter().map(|(node, member)| (node, member.addr)));
            let hosts =
                BTreeMap::from_iter(members.iter().filter_map(|(node, it)| Some((node, it.host.as_ref()?))));
            let report = json!({
                "failure": failure, "job": job, "is_stale": is_stale, "addresses": addresses, "hosts": hosts,
            });
            record.write(REPORT, &report.to_string());
        };
        // Another caller may be writing, in a task whose runtime no longer polls it.
        let _ = timeout(REPORT_TIMEOUT * 2, record.has_ended.get_or_init(|| write)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_of_the_savepoint_location_is_not_a_refusal() {
        let foreign = "savepoint location /saved: it belongs to another cluster";
        assert!(is_refusal(&StartError::Join(foreign.into()).into()));
        let outage = "this peer runs no actors until it can read the savepoint location /saved: timed out";
        assert!(!is_refusal(&JobError::Call(crate::error::unavailable(outage))));
    }

    #[test]
    fn the_outcome_is_private_and_a_second_process_does_not_reset_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(OUTCOME);
        let first = RecordFiles::open(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "running\n");
        first.set_outcome(RecordedOutcome::Finished);
        let _second = RecordFiles::open(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "finished\n");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o077, 0);
    }
}
