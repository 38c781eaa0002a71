//! Recognizes the directory of a job, reads what its processes have recorded there, and deletes it.
//!
//! Symbolic links and the directories of other users are never followed. Only files that standin creates are deleted.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use standin::id::NodeId;
use standin::report::JobReport;
use walkdir::WalkDir;

use crate::machine::host_name;
use crate::map;
use crate::screen::plain;

pub const DESCRIPTION: &str = "standin-job.json";
pub const OUTCOME: &str = "standin-outcome";
pub const REPORT: &str = "standin-report.json";
/// The locks of the process and of its store. A new process waits for the first, so it never finds the second taken.
pub const LOCKS: [&str; 2] = ["standin-job.lock", "lock"];
/// In the order of deletion. The files that identify a job come last, so an interrupted deletion can be repeated.
const DATA_FILES: [&str; 10] = [
    "db",
    "packs",
    "snapshots",
    map::WORK_DIR,
    "standin-cluster",
    "standin-program.json",
    REPORT,
    OUTCOME,
    "mark",
    DESCRIPTION,
];
/// The files that only a [`JobLayout::Remote`] directory has.
pub const ACCESS: &str = "access.json";
pub const RECEIPT: &str = "receipt.json";
pub const PROGRAM: &str = "program";
const RUN_FILES: [&str; 9] =
    [PROGRAM, ACCESS, RECEIPT, "settings.toml", "resumed", "superseded", "run.json", "token", "launcher"];
/// The start of the name of a [`JobLayout::Remote`] directory.
pub const REMOTE_PREFIX: &str = "standin-hosts-";
/// The start of a store's file `mark`.
const STORE_MAGIC: &[u8] = b"standin1";
pub const MAX_RECORD_BYTES: u64 = 16 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobLayout {
    /// The directory that the setting `data-dir` names.
    Chosen,
    /// `PROGRAM-HASH`, with a default data directory for each process.
    Default,
    Development,
    /// A job of `standin run -n`.
    LocalRun,
    /// This host's part of a job of `standin run --hosts`.
    Host,
    /// The launcher's entry for a job of `standin run --hosts`, whose data is on the hosts.
    Remote,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalState {
    Running,
    /// Another machine has used the directory, and has recorded no outcome. Its locks may be invisible here.
    Elsewhere,
    Stopped,
    Failed,
    Cancelled,
    /// The job has finished, but the launcher has kept it.
    Undelivered,
    /// The job has finished, but a resume would retry some failed tasks.
    Incomplete,
    Finished,
}

impl LocalState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Elsewhere => "elsewhere",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Undelivered => "undelivered",
            Self::Incomplete => "incomplete",
            Self::Finished => "finished",
        }
    }
}

#[derive(Deserialize)]
pub struct ProcessDescription {
    program: Option<String>,
    host: Option<String>,
    pub clients: Option<SocketAddr>,
    /// The client addresses of a [`JobLayout::Remote`] job.
    #[serde(default)]
    pub hosts: Vec<SocketAddr>,
    pub token_file: Option<PathBuf>,
    pub identity: Option<PathBuf>,
}

/// What a process knew when the job ended.
#[derive(Deserialize)]
pub struct EndReport {
    pub failure: Option<String>,
    pub job: Option<JobReport>,
    pub is_stale: bool,
    #[serde(default)]
    pub addresses: BTreeMap<NodeId, SocketAddr>,
    #[serde(default)]
    pub hosts: BTreeMap<String, String>,
}

/// The part of the launcher's `run.json` that is shown.
#[derive(Default, Deserialize)]
pub struct LaunchSummary {
    name: Option<String>,
    pub resume: Option<String>,
    command: Option<String>,
}

pub struct DataUsage {
    pub bytes: u64,
    pub changed: SystemTime,
}

/// While this exists, no process or launcher uses the job.
pub struct JobLocks(Vec<File>);

impl Drop for JobLocks {
    /// Closing is not enough while another thread starts a child process, which inherits the files for a moment.
    fn drop(&mut self) {
        for file in self.0.iter().rev() {
            drop(file.unlock());
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobDirectory {
    pub path: PathBuf,
    pub layout: JobLayout,
    /// The data directories, starting with the one whose outcome was written last.
    data: Vec<PathBuf>,
}

impl JobDirectory {
    /// Returns the job whose directory has this canonical path. A part of a job is not a job.
    pub fn at(path: &Path) -> Option<Self> {
        if file_name(path).starts_with(REMOTE_PREFIX)
            && is_own_directory(path)
            && is_file(&path.join("run.json"))
        {
            return Some(Self { path: path.into(), layout: JobLayout::Remote, data: vec![path.into()] });
        }
        if !is_store(path) {
            return Self::around_stores(path);
        }
        let is_job =
            is_file(&path.join(DESCRIPTION)) && path.parent().and_then(Self::around_stores).is_none();
        is_job.then(|| Self { path: path.into(), layout: JobLayout::Chosen, data: vec![path.into()] })
    }

    fn around_stores(path: &Path) -> Option<Self> {
        let (name, has) = (file_name(path), |file: &str| is_file(&path.join(file)));
        let (layout, prefix) = if name.starts_with("standin-run-") && has("token") {
            (JobLayout::LocalRun, "data-")
        } else if has("job") && has("token") {
            (JobLayout::Host, "data")
        } else if has("ports") && has("slot-1") {
            (JobLayout::Development, "peer-")
        } else {
            program_in(&name).map(|_| (JobLayout::Default, ""))?
        };
        let mut data = subdirectories(path);
        data.retain(|dir| file_name(dir).starts_with(prefix) && is_store(dir));
        data.sort_by_cached_key(|dir| fs::metadata(dir.join(OUTCOME)).and_then(|file| file.modified()).ok());
        data.reverse();
        (is_own_directory(path) && !data.is_empty()).then(|| Self { path: path.into(), layout, data })
    }

    pub fn name(&self) -> String {
        match (self.layout, self.path.parent()) {
            (JobLayout::Development | JobLayout::Host, Some(parent)) => {
                format!("{}/{}", file_name(parent), file_name(&self.path))
            }
            _ => file_name(&self.path),
        }
    }

    /// A job on hosts also has its id as a name.
    pub fn has_name(&self, name: &Path) -> bool {
        let own = self.name();
        name == Path::new(&own) || own.strip_prefix(REMOTE_PREFIX).is_some_and(|id| name == Path::new(id))
    }

    /// How ssh reaches the hosts of a job that has been started or attached here.
    pub fn host_access(&self) -> Option<crate::run::HostAccess> {
        read_json(&self.path.join(ACCESS)).filter(|_| self.layout == JobLayout::Remote)
    }

    /// Earlier releases record no program, but it is a part of most names.
    pub fn program(&self) -> Option<String> {
        let name = self.name();
        let in_name = name.split_once('/').map(|(program, _)| program).or(program_in(&name));
        let recorded = self.launch().name.or_else(|| self.processes().find_map(|process| process.program));
        recorded.or(in_name.map(str::to_owned))
    }

    /// The job's command with its arguments if a launcher has recorded them, and otherwise its program.
    pub fn command(&self) -> Option<String> {
        let of_map = || String::from_utf8(read(&self.path.join(map::WORK_DIR).join(map::COMMAND_LINE))?).ok();
        of_map().or_else(|| self.launch().command).or_else(|| self.program())
    }

    pub fn launch(&self) -> LaunchSummary {
        self.has_run_files().then(|| read_json(&self.path.join("run.json"))).flatten().unwrap_or_default()
    }

    fn has_run_files(&self) -> bool {
        matches!(self.layout, JobLayout::LocalRun | JobLayout::Remote)
    }

    /// Whether the recorded addresses may lead to the job. A job on hosts continues without its launcher.
    pub fn may_be_running(&self) -> bool {
        let state = self.state();
        state == LocalState::Running || (self.layout, state) == (JobLayout::Remote, LocalState::Elsewhere)
    }

    pub fn processes(&self) -> impl Iterator<Item = ProcessDescription> {
        self.data.iter().filter_map(|dir| read_json(&dir.join(DESCRIPTION)))
    }

    /// The most complete report of the last run that has ended.
    pub fn end_report(&self) -> Option<EndReport> {
        let mut reports = self.data.iter().filter_map(|dir| read_json::<EndReport>(&dir.join(REPORT)));
        let newest = reports.next()?;
        let better =
            reports.find(|other| newest.is_stale && !other.is_stale && other.failure == newest.failure);
        Some(better.unwrap_or(newest))
    }

    /// The directory with the log of the last run of `standin map`, if it still exists.
    pub fn run_log(&self) -> Option<PathBuf> {
        fs::read_link(self.path.join(map::WORK_DIR).join(map::run_log::LINK)).ok().filter(|dir| dir.is_dir())
    }

    /// The standard error of a task of `standin map` that has not succeeded.
    pub fn task_log(&self, index: u64) -> Option<Vec<u8>> {
        let paths = self.data.iter().map(|dir| map::error_log::directory(dir).join(index.to_string()));
        let logs = Vec::from_iter(paths.filter_map(|path| map::error_log::read(&path).ok()));
        (!logs.is_empty()).then(|| logs.concat())
    }

    pub fn usage(&self) -> DataUsage {
        let mut usage = DataUsage { bytes: 0, changed: SystemTime::UNIX_EPOCH };
        let roots = self.data.iter().flat_map(|dir| DATA_FILES.map(|name| dir.join(name)));
        let entries = roots.flat_map(|root| WalkDir::new(root).follow_root_links(false)).flatten();
        for file in entries.filter_map(|entry| entry.metadata().ok()).filter(walkdir::Metadata::is_file) {
            usage.bytes = usage.bytes.saturating_add(file.len());
            usage.changed = usage.changed.max(file.modified().unwrap_or(usage.changed));
        }
        usage
    }

    pub fn state(&self) -> LocalState {
        if matches!(self.lock(), Err(TryLockError::WouldBlock)) {
            LocalState::Running
        } else {
            self.recorded_state()
        }
    }

    /// The state, provided that no process on this machine uses the job.
    pub fn recorded_state(&self) -> LocalState {
        let outcome = |dir: &PathBuf| match read(&dir.join(OUTCOME)).unwrap_or_default().trim_ascii() {
            b"" if self.layout == JobLayout::Remote => LocalState::Elsewhere,
            b"finished" if self.has_run_files() || self.layout == JobLayout::Host => LocalState::Undelivered,
            b"finished" => LocalState::Finished,
            b"incomplete" => LocalState::Incomplete,
            b"failed" => LocalState::Failed,
            b"cancelled" => LocalState::Cancelled,
            _ => LocalState::Stopped,
        };
        let is_remote = |process: ProcessDescription| {
            process.host.is_some_and(|host| !host_name().is_empty() && host != host_name())
        };
        match self.data.first().map_or(LocalState::Stopped, outcome) {
            LocalState::Stopped if self.processes().any(is_remote) => LocalState::Elsewhere,
            state => state,
        }
    }

    /// Takes every lock that a process or a launcher of the job would hold.
    pub fn lock(&self) -> Result<JobLocks, TryLockError> {
        let starter = match self.layout {
            JobLayout::LocalRun => Some(self.path.join("launcher")),
            // A process holds this lock while it joins the cluster `PEERS` or `PEERS-NUMBER`.
            JobLayout::Development => file_name(&self.path)
                .split('-')
                .next()
                .map(|peers| self.path.with_file_name(peers).join("lock")),
            JobLayout::Chosen | JobLayout::Default | JobLayout::Host | JobLayout::Remote => None,
        };
        // A process that is starting has no store yet.
        let dirs = if matches!(self.layout, JobLayout::Chosen | JobLayout::Remote) {
            self.data.clone()
        } else {
            subdirectories(&self.path)
        };
        let mut locks = JobLocks(vec![]);
        for path in starter.into_iter().chain(dirs.iter().flat_map(|dir| LOCKS.map(|name| dir.join(name)))) {
            match File::options().read(true).write(true).open(path) {
                Ok(file) => {
                    file.try_lock()?;
                    locks.0.push(file);
                }
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                Err(e) => return Err(TryLockError::Error(e)),
            }
        }
        Ok(locks)
    }

    /// Deletes the job's files, and the directories that become empty.
    pub fn delete(&self, locks: JobLocks) -> io::Result<()> {
        for dir in self.data.iter().rev() {
            map::keep_only_copies(dir, false)?
                .iter()
                .for_each(|notice| eprintln!("standin: {}", plain(notice)));
            DATA_FILES.iter().try_for_each(|name| remove(&dir.join(name)))?;
        }
        if self.has_run_files() {
            RUN_FILES.iter().try_for_each(|name| remove(&self.path.join(name)))?;
        }
        // A new process can start as soon as the lock files are gone, so no other file is deleted after them.
        for dir in &self.data {
            LOCKS.iter().rev().try_for_each(|name| remove(&dir.join(name)))?;
        }
        // NFS keeps a deleted file in its directory for as long as it is open.
        drop(locks);
        for dir in self.data.iter().chain([&self.path]) {
            drop(fs::remove_dir(dir));
        }
        Ok(())
    }
}

/// The program in a name of the form `PROGRAM-HASH`.
fn program_in(name: &str) -> Option<&str> {
    let (program, hash) = name.rsplit_once('-')?;
    (hash.len() == 16 && hash.bytes().all(|digit| digit.is_ascii_hexdigit())).then_some(program)
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

pub fn is_own_directory(path: &Path) -> bool {
    fs::symlink_metadata(path)
        .is_ok_and(|dir| dir.is_dir() && dir.uid() == rustix::process::geteuid().as_raw())
}

pub fn subdirectories(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| is_own_directory(path)).collect()
}

fn is_file(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|file| file.is_file())
}

pub fn is_store(dir: &Path) -> bool {
    is_own_directory(dir) && read(&dir.join("mark")).is_some_and(|mark| mark.starts_with(STORE_MAGIC))
}

fn read(path: &Path) -> Option<Vec<u8>> {
    let mut bytes = vec![];
    is_file(path).then(|| File::open(path))?.ok()?.take(MAX_RECORD_BYTES).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

pub fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&read(path)?).ok()
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        Err(e) => Err(e),
    }
}
