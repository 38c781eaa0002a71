//! The directory of a local job. It outlasts the launcher until the job is complete, and contains:
//!
//! - `data-1` and so on: the data directories of the processes
//! - `token`
//! - `run.json`: a [`KeptRunRecord`]
//! - `resumed`: exists if a later run has continued the job
//! - `launcher`: locked while a launcher uses the directory

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::next_command::NextCommand;
use super::origin::JobOrigin;
use super::plan::KeptRun;
use super::program::{DeathWatch, JobProgram, RUN_DIR_PREFIX};
use crate::jobs::directory::{LOCKS, read_json};

/// Other commands hold the lock for an instant in order to test it.
const LOCK_ATTEMPTS: usize = 10;
const LOCK_INTERVAL: Duration = Duration::from_millis(50);
/// Removes a new directory after the launcher was killed, unless a peer has started or another launcher has resumed
/// the job. The delay lets the processes die.
const REMOVE_IF_UNUSED: &str = "sleep 1; for sign in \"$1\"/data-*/lock \"$1/resumed\"; do \
                                [ ! -e \"$sign\" ] || exit; done; rm -rf -- \"$1\"";

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptRunRecord {
    /// The program's file name.
    pub name: String,
    /// Equal arguments can name different inputs in another directory.
    pub working_dir: String,
    /// A [`JobOrigin`].
    pub origin: String,
    /// The command line that continues the job.
    pub resume: String,
    /// The program and its arguments, for messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

impl KeptRunRecord {
    /// The record of a job that starts in the current directory, without its command line.
    pub fn of(program: &JobProgram) -> Self {
        Self {
            name: program.path.file_name().unwrap_or_default().to_string_lossy().into(),
            working_dir: std::env::current_dir().unwrap_or_default().to_string_lossy().into(),
            origin: program.origin().to_line(),
            resume: String::new(),
            command: None,
        }
    }

    /// The record of a job that this machine only watches. `dir` is its directory on the hosts.
    pub fn named(dir: &Path) -> Self {
        Self { name: dir.file_name().unwrap_or_default().to_string_lossy().into(), ..Self::default() }
    }

    /// Adds the command line. `dir` replaces the value of its `--dir`.
    pub fn with_command(self, next: &NextCommand, dir: Option<&Path>) -> Self {
        Self { resume: next.resume_from_anywhere(dir), command: Some(next.program()), ..self }
    }
}

/// The directory for jobs if there is no `--dir`. The temporary directory comes last, because a reboot may empty it.
pub fn default_parent() -> PathBuf {
    let named = |name| std::env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
    let states = [named("XDG_STATE_HOME"), named("HOME").map(|home| home.join(".local/state"))];
    let mut parents = states.into_iter().flatten().map(|state| state.join("standin"));
    parents.find(|dir| create_private(dir).is_ok()).unwrap_or_else(std::env::temp_dir)
}

/// The directory for new files, given the value of `--dir`. It is never inside a job, which may be deleted.
pub fn parent_for(dir: &Path) -> PathBuf {
    let resolved = dir.canonicalize().unwrap_or_else(|_| dir.into());
    resolved.parent().filter(|_| inspect(&resolved).is_some()).unwrap_or(dir).into()
}

pub fn create_private(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

pub fn write_json(dir: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    write_atomically(dir, name, &serde_json::to_vec(value)?)
}

/// Replaces a file atomically and durably.
pub fn write_atomically(dir: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist(dir.join(name)).map(drop).map_err(|e| e.error)
}

pub fn data_dir(run_dir: &Path, slot: usize) -> PathBuf {
    run_dir.join(format!("data-{}", slot + 1))
}

fn slots() -> std::ops::Range<u16> {
    0..super::MAX_PROCESSES
}

/// Returns the job that `dir` is, or else the jobs in it that have the program and working directory of `own`.
pub fn find(dir: &Path, own: &KeptRunRecord) -> Vec<KeptRun> {
    let Ok(dir) = dir.canonicalize() else { return vec![] };
    if let Some((run, record)) = inspect(&dir) {
        let other = record.map(|record| record.working_dir).filter(|dir| *dir != own.working_dir);
        return vec![KeptRun { is_named: true, other_working_dir: other.map(PathBuf::from), ..run }];
    }
    let all = fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|entry| inspect(&entry.path()));
    let is_own = |record: &KeptRunRecord| record.name == own.name && record.working_dir == own.working_dir;
    all.filter(|(_, record)| record.as_ref().is_some_and(is_own)).map(|(run, _)| run).collect()
}

fn inspect(dir: &Path) -> Option<(KeptRun, Option<KeptRunRecord>)> {
    dir.file_name()?.to_str().filter(|name| name.starts_with(RUN_DIR_PREFIX))?;
    // Other users may be able to write to the parent directory.
    let is_owned =
        |found: &fs::Metadata| found.is_dir() && found.uid() == rustix::process::geteuid().as_raw();
    fs::symlink_metadata(dir).ok().filter(is_owned)?;
    let processes = slots().rfind(|slot| data_dir(dir, usize::from(*slot)).exists())? + 1;
    let record: Option<KeptRunRecord> = read_json(&dir.join("run.json"));
    let run = KeptRun {
        dir: dir.into(),
        is_named: false,
        origin: record.as_ref().map(|record| JobOrigin::parse(&record.origin)).unwrap_or_default(),
        other_working_dir: None,
        processes,
        is_in_use: is_locked(&dir.join("launcher")),
    };
    Some((run, record))
}

pub fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Whether a process holds any lock of this data directory. The store's lock is released before the process has ended.
pub fn is_in_use(data_dir: &Path) -> bool {
    let mut locks = LOCKS.iter().flat_map(|name| File::options().write(true).open(data_dir.join(name)));
    locks.any(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
}

/// A job's directory, which no other launcher uses while this value exists.
pub struct LockedRunDir {
    pub path: PathBuf,
    lock: Option<File>,
    /// Exists if this run has created the directory.
    creation: Option<DeathWatch>,
}

impl LockedRunDir {
    pub async fn create(parent: &Path) -> Result<Self, String> {
        let failed = |e: io::Error| {
            format!("cannot create a directory in {}: {e}. Choose another --dir", parent.display())
        };
        let mut builder = tempfile::Builder::new();
        builder.prefix(RUN_DIR_PREFIX).permissions(Permissions::from_mode(0o700));
        let path = builder.tempdir_in(parent).map_err(failed)?.keep();
        let mut this = Self::open(&path).await?;
        this.creation = Some(DeathWatch::start(REMOVE_IF_UNUSED, path.as_os_str()).map_err(failed)?);
        Ok(this)
    }

    pub async fn open(path: &Path) -> Result<Self, String> {
        let failed = |e: io::Error| format!("cannot lock {}: {e}", path.display());
        let lock = File::create(path.join("launcher")).map_err(failed)?;
        for _ in 0..LOCK_ATTEMPTS {
            match lock.try_lock() {
                Ok(()) => return Ok(Self { path: path.into(), lock: Some(lock), creation: None }),
                Err(TryLockError::WouldBlock) => sleep(LOCK_INTERVAL).await,
                Err(TryLockError::Error(e)) => return Err(failed(e)),
            }
        }
        Err(format!("another command is using {}; wait for it, or stop it with Ctrl-C", path.display()))
    }

    pub fn record(&self, record: &KeptRunRecord) -> Result<(), String> {
        write_json(&self.path, "run.json", record)
            .map_err(|e| format!("cannot write to {}: {e}", self.path.display()))
    }

    /// Removes the lock files of earlier peers, so that each exit shows whether this run's program has started one.
    pub fn prepare_resume(&self) -> io::Result<()> {
        File::create(self.path.join("resumed"))?;
        let locks = slots().map(|slot| data_dir(&self.path, slot.into()).join("lock"));
        locks.filter(|lock| !is_locked(lock)).for_each(|lock| drop(fs::remove_file(lock)));
        Ok(())
    }

    pub fn is_new(&self) -> bool {
        self.creation.is_some()
    }

    /// Whether the directory is new, and no peer has opened a data directory in it.
    pub fn is_unused(&self) -> bool {
        self.is_new() && !slots().any(|slot| data_dir(&self.path, slot.into()).join("lock").exists())
    }

    pub fn delete(&mut self) -> Result<(), String> {
        let first = fs::remove_dir_all(&self.path);
        // NFS keeps a deleted file in its directory for as long as it is open.
        self.lock.take();
        first
            .or_else(|_| fs::remove_dir_all(&self.path))
            .map_err(|e| format!("cannot delete {}: {e}", self.path.display()))
    }
}

impl Drop for LockedRunDir {
    fn drop(&mut self) {
        if self.is_unused() {
            drop(self.delete());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases must read this record.
    const GOLDEN: &str =
        r#"{"name":"job","working_dir":"/a","origin":"arguments=1f","resume":"standin run"}"#;

    #[tokio::test]
    async fn a_job_with_the_longest_usual_command_line_is_found() {
        let parent = tempfile::tempdir().unwrap();
        let line = "x".repeat(2 << 20);
        let own = KeptRunRecord {
            resume: line.clone(),
            command: Some(line),
            ..serde_json::from_str(GOLDEN).unwrap()
        };
        let dir = LockedRunDir::create(parent.path()).await.unwrap();
        dir.record(&own).unwrap();
        fs::create_dir(data_dir(&dir.path, 1)).unwrap();
        assert_eq!(find(parent.path(), &own).len(), 1);
    }

    #[tokio::test]
    async fn a_job_is_found_from_its_working_directory_or_by_its_path() {
        let parent = tempfile::tempdir().unwrap();
        let own: KeptRunRecord = serde_json::from_str(GOLDEN).unwrap();
        let dir = LockedRunDir::create(parent.path()).await.unwrap();
        dir.record(&own).unwrap();
        assert_eq!(fs::read_to_string(dir.path.join("run.json")).unwrap(), GOLDEN);
        fs::create_dir(data_dir(&dir.path, 1)).unwrap();
        let found = |dir: &Path, own: &KeptRunRecord| {
            Vec::from_iter(find(dir, own).iter().map(|run| (run.is_named, run.processes, run.is_in_use)))
        };
        assert_eq!(found(parent.path(), &own), [(false, 2, true)]);
        let elsewhere = KeptRunRecord { working_dir: "/b".into(), ..own };
        assert_eq!(found(parent.path(), &elsewhere), []);
        assert_eq!(find(&dir.path, &elsewhere)[0].other_working_dir, Some("/a".into()));
        // An earlier release has written no record.
        fs::remove_file(dir.path.join("run.json")).unwrap();
        assert_eq!(found(&dir.path, &elsewhere), [(true, 2, true)]);
    }
}
