//! Starts a contender in namespaces of its own, and checks its results.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{env, fmt};

use clap::ValueEnum;
use tokio::process::Command;

use crate::Fallible;
use crate::work::{Record, Step};

/// The network namespace has only loopback. The end of the PID namespace kills every process of the contender.
const UNSHARE: [&str; 7] =
    ["--user", "--map-root-user", "--net", "--pid", "--mount-proc", "--fork", "--kill-child"];
/// The shell stays as process 1, so that the contender is an ordinary process.
const INIT: &str = r#"PATH=$PATH:/usr/sbin:/sbin ip link set lo up && "$@"; exit"#;
const LOG_LINES_SHOWN: usize = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Contender {
    Standin,
    Ray,
    Dask,
}

impl fmt::Display for Contender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Standin => "standin",
            Self::Ray => "Ray",
            Self::Dask => "Dask",
        })
    }
}

/// The virtual environment that `scripts/ray-and-dask` creates.
pub fn python_environment() -> Option<PathBuf> {
    Some(benches::cache_directory()?.join("tools/ray-and-dask"))
}

/// The name of a package in that environment, with its version.
pub fn installed_version(name: &str) -> Option<String> {
    let packages = fs::read_to_string(python_environment()?.join("installed")).ok()?;
    let version =
        packages.lines().find_map(|line| line.strip_prefix(&name.to_lowercase())?.strip_prefix("=="))?;
    Some(format!("{name} {version}"))
}

impl Contender {
    fn package(self) -> String {
        self.to_string().to_lowercase()
    }

    /// Its name with its version, or `None` if it is not installed.
    pub fn installed(self) -> Option<String> {
        if self == Self::Standin {
            return Some(self.to_string());
        }
        installed_version(&self.to_string())
    }

    fn program(self) -> Fallible<Vec<OsString>> {
        if self == Self::Standin {
            return Ok(vec![env::current_exe()?.into(), "drive".into()]);
        }
        let python = python_environment().ok_or("there is no home directory")?.join("bin/python");
        Ok(vec![python.into(), "-m".into(), format!("contenders.on_{}", self.package()).into()])
    }

    /// Runs the steps on a new cluster, and returns a record for each.
    pub async fn run(self, steps: &[Step], timeout: Duration) -> Fallible<Vec<Record>> {
        let program = [self.program()?, vec![serde_json::to_string(steps)?.into()]].concat();
        checked(steps, &run_isolated(&program, None, timeout).await?)
    }
}

/// Runs a program with the path of a file for its records as the last argument, and returns that file's text.
pub async fn run_isolated(
    program: &[OsString],
    packages: Option<&Path>,
    timeout: Duration,
) -> Fallible<String> {
    // The name is short because Ray puts Unix sockets below it, whose paths are limited to 107 bytes.
    let home = tempfile::Builder::new().prefix("j").tempdir()?;
    let (records, log) = (home.path().join("records"), home.path().join("log"));
    let output = File::create(&log)?;
    let modules = Path::new(env!("CARGO_MANIFEST_DIR")).join("jobs");
    let mut process = Command::new("unshare")
        .args(UNSHARE)
        .args(["sh", "-c", INIT, "sh"])
        .args(program)
        .arg(&records)
        // No setting of the user's, such as a proxy or a cluster address, reaches a contender.
        .env_clear()
        .envs(env::var_os("PATH").map(|path| ("PATH", path)))
        .envs([("HOME", home.path()), ("TMPDIR", home.path())])
        .env("PYTHONPATH", env::join_paths([&*modules].into_iter().chain(packages))?)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .current_dir(home.path())
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output)
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("unshare did not start: {error}"))?;
    let problem = match tokio::time::timeout(timeout, process.wait()).await {
        Ok(Ok(status)) if status.success() => return Ok(fs::read_to_string(records)?),
        Ok(status) => format!("it ended with {}", status?),
        Err(_) => {
            process.kill().await?;
            format!("it did not finish within {timeout:?}")
        }
    };
    let done = fs::read_to_string(records).unwrap_or_default().lines().count();
    let log = String::from_utf8_lossy(&fs::read(log)?).into_owned();
    let lines: Vec<&str> = log.lines().collect();
    let tail = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
    Err(format!("{problem}, after {done} steps. Its log ends with:\n{tail}").into())
}

/// Parses the records. The only wrong result that is not an error is that of a counter which is gone or has restarted.
fn checked(steps: &[Step], records: &str) -> Fallible<Vec<Record>> {
    let records: Vec<Record> = records.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    if records.len() != steps.len() {
        return Err(format!("it reported {} of {} steps", records.len(), steps.len()).into());
    }
    for (step, &Record { result, .. }) in steps.iter().zip(&records) {
        let (expected, lost_state) =
            (step.expected(), step.work.is_recovery() && matches!(result, None | Some(0)));
        if result != Some(expected) && !lost_state {
            return Err(format!("the result of {step:?} is {result:?} instead of {expected}").into());
        }
    }
    Ok(records)
}

/// Fails unless this process is in a network namespace that has only loopback.
pub fn require_isolation() -> Fallible<()> {
    let devices = fs::read_to_string("/proc/self/net/dev")?;
    if devices.lines().filter_map(|line| line.split_once(':')).all(|(name, _)| name.trim() == "lo") {
        return Ok(());
    }
    Err("refusing to run outside a network namespace that has only loopback; use `make bench-jobs`".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work::Work;

    #[test]
    fn wrong_and_missing_results_are_errors_but_a_lost_state_is_a_finding() {
        let check = |work, result: u64| {
            checked(&[Step { work, size: 3 }], &format!(r#"{{"seconds": 1, "result": {result}}}"#)).is_ok()
        };
        assert!(check(Work::Tiny, 14) && !check(Work::Tiny, 13) && !check(Work::Tiny, 0));
        assert!(check(Work::RecoverWorker, 7) && check(Work::RecoverWorker, 0));
        assert!(!check(Work::RecoverWorker, 14));
        assert!(checked(&[Step { work: Work::Tiny, size: 3 }], "").is_err());
    }
}
