//! Finds this user's jobs on this machine.

use std::env;
use std::path::{Path, PathBuf};

use super::directory::{JobDirectory, JobLayout, LocalState, is_own_directory, is_store, subdirectories};

/// How far a job's directory can be below the directory that is searched.
const DEPTH: usize = 2;

/// The directories in which jobs and the launcher keep their data by default.
fn default_roots() -> Vec<PathBuf> {
    let below = |variable: &str, path: &str| {
        let base = env::split_paths(&env::var_os(variable)?).next().filter(|dir| dir.is_absolute())?;
        Some(base.join(path))
    };
    let own = [
        below("STATE_DIRECTORY", "standin"),
        below("XDG_STATE_HOME", "standin"),
        below("HOME", ".local/state/standin"),
        below("HOME", ".standin"),
    ];
    let name = format!("standin-{}", rustix::process::getuid().as_raw());
    // Another user could have created these.
    let shared = [env::temp_dir().join(&name), Path::new("/var/tmp").join(&name)];
    // The launcher uses the temporary directory if there is no home directory, and earlier releases always did.
    let mut runs = subdirectories(&env::temp_dir());
    runs.retain(|dir| JobDirectory::at(dir).is_some_and(|job| job.layout == JobLayout::LocalRun));
    own.into_iter()
        .flatten()
        .chain(runs)
        .chain(shared.into_iter().filter(|dir| is_own_directory(dir)))
        .collect()
}

/// The jobs in `dir`, or else in the default directories. The most recently used job is last.
pub fn all(dir: Option<&Path>) -> Result<Vec<JobDirectory>, String> {
    let roots = match dir {
        Some(dir) => vec![dir.canonicalize().map_err(|e| format!("cannot open {}: {e}", dir.display()))?],
        None => default_roots().iter().filter_map(|root| root.canonicalize().ok()).collect(),
    };
    let mut jobs = Vec::from_iter(roots.iter().flat_map(|root| search(root, DEPTH)));
    jobs.sort_by(|a, b| a.path.cmp(&b.path));
    jobs.dedup_by(|a, b| a.path == b.path);
    jobs.sort_by_cached_key(|job| job.usage().changed);
    Ok(jobs)
}

fn search(dir: &Path, depth: usize) -> Vec<JobDirectory> {
    match JobDirectory::at(dir) {
        Some(job) => vec![job],
        None if depth == 0 => vec![],
        None => subdirectories(dir).iter().flat_map(|inner| search(inner, depth - 1)).collect(),
    }
}

/// The job that has exactly this directory, or this name among the `known` jobs.
pub fn named(name: &Path, known: &[JobDirectory]) -> Result<JobDirectory, String> {
    let by_path = name.canonicalize().ok().and_then(|path| JobDirectory::at(&path));
    let has_name =
        |job: &&JobDirectory| job.has_name(name) && by_path.as_ref().is_none_or(|it| it.path != job.path);
    let mut jobs = Vec::from_iter(known.iter().filter(has_name).cloned());
    jobs.extend(by_path);
    if jobs.len() > 1 {
        let paths = Vec::from_iter(jobs.iter().map(|job| job.path.display().to_string())).join(", ");
        return Err(format!("several jobs have this name; pass one of their directories: {paths}"));
    }
    jobs.pop().ok_or_else(|| {
        format!("{} is not the name or the directory of one of your jobs; see `standin jobs`", name.display())
    })
}

/// The job that `--job` selects. Any of a job's data directories stands for the job.
pub fn selected(name: &Path) -> Result<JobDirectory, String> {
    let around = || JobDirectory::at(name.canonicalize().ok().filter(|dir| is_store(dir))?.parent()?);
    named(name, &all(None)?).or_else(|why| around().ok_or(why))
}

/// The only running job or, if none is running, the most recently used one.
pub fn current(jobs: Vec<JobDirectory>) -> Result<Option<JobDirectory>, String> {
    let (mut running, mut ended): (Vec<_>, Vec<_>) = jobs.into_iter().partition(JobDirectory::may_be_running);
    // A job on hosts that has no launcher may have ended long ago.
    let is_certain = |job: &JobDirectory| job.state() == LocalState::Running;
    if running.iter().any(is_certain) {
        running.retain(is_certain);
    }
    // The launcher's machine may be one of its hosts.
    let launched = running.iter().filter(|job| job.layout == JobLayout::Remote).map(JobDirectory::program);
    let launched = Vec::from_iter(launched);
    running.retain(|job| job.layout != JobLayout::Host || !launched.contains(&job.program()));
    if running.len() > 1 {
        let line = |job: &JobDirectory| {
            format!("\n  {}  {:.200}", job.name(), job.command().as_deref().unwrap_or("unknown"))
        };
        let lines = String::from_iter(running.iter().map(line));
        return Err(format!("several jobs are running; choose one with --job:{lines}"));
    }
    Ok(running.pop().or_else(|| ended.pop()))
}
