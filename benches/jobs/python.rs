//! Python jobs on one machine, with the wheel of `make dist`, beside Ray, Dask and joblib.

use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use benches::measures::python;
use benches::{Measure, Parameter, Part, STANDIN, Samples};
use tokio::process::Command;

use crate::Fallible;
use crate::contender::{installed_version, python_environment, run_isolated};
use crate::work::Record;

const SYSTEMS: [&str; 4] = [STANDIN, "Ray", "Dask", "joblib"];
const TIMEOUT: Duration = Duration::from_secs(600);
/// What `first_job.py` prints.
const FIRST_RESULT: &str = "328350";

pub struct PythonSizes {
    pub turns: usize,
    pub tiny_tasks: u64,
    /// Each costs five fits.
    pub candidates: u64,
}

async fn output_of(command: &mut Command) -> Fallible<String> {
    let output = tokio::time::timeout(TIMEOUT, command.kill_on_drop(true).output()).await??;
    if !output.status.success() {
        return Err(format!("{command:?} has failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the seconds from `pip install` into a new environment to the result of a job that has lost a process.
async fn first_job(python: &Path, wheel: &Path) -> Fallible<f64> {
    let home = tempfile::tempdir()?;
    let bin = home.path().join("bin");
    output_of(Command::new(python).args(["-m", "venv"]).arg(home.path())).await?;
    let started = Instant::now();
    output_of(Command::new(bin.join("pip")).args(["install", "--no-cache-dir"]).arg(wheel)).await?;
    let mut job = Command::new(bin.join("standin"));
    job.args(["run", "-n", "3", "--", "python", concat!(env!("CARGO_MANIFEST_DIR"), "/jobs/first_job.py")]);
    let printed =
        output_of(job.env_clear().env("PATH", &bin).env("HOME", home.path()).current_dir(&home)).await?;
    if !printed.contains(FIRST_RESULT) || !home.path().join("killed").exists() {
        return Err(format!("the first job has lost no process, or has a wrong result: {printed}").into());
    }
    Ok(started.elapsed().as_secs_f64())
}

async fn run(python: &Path, packages: &Path, system: &str, measure: Measure, size: u64) -> Fallible<Record> {
    let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs_f64().to_string();
    let arguments = ["-m", "contenders.one_machine", system, measure.key, &size.to_string(), &now];
    let program = Vec::from_iter([python.into()].into_iter().chain(arguments.map(OsString::from)));
    let record = run_isolated(&program, Some(packages), TIMEOUT).await;
    Ok(serde_json::from_str(&record.map_err(|error| format!("{system} has failed: {error}"))?)?)
}

pub async fn compare(wheel: &Path, sizes: &PythonSizes) -> Fallible<Samples> {
    let wheel = std::path::absolute(wheel)?;
    let parameters = [(Parameter::TinyTasks, sizes.tiny_tasks), (Parameter::Fits, 5 * sizes.candidates)];
    let mut samples = Samples::new(Part::Python, sizes.turns, &parameters);
    samples.versions.extend(wheel.file_name().map(|name| format!("`{}`", name.display())));
    for system in &SYSTEMS[1..] {
        let version = installed_version(system);
        samples.versions.push(version.ok_or(format!("{system} is not installed; run scripts/ray-and-dask"))?);
    }
    let python = python_environment().ok_or("there is no home directory")?.join("bin/python");
    let packages = tempfile::tempdir()?;
    let install = ["-m", "pip", "install", "--no-index", "--no-deps", "--target"];
    output_of(Command::new(&python).args(install).arg(packages.path()).arg(&wheel)).await?;

    let plan = [
        (python::FIRST_TASK, 1, &SYSTEMS[..]),
        (python::TINY, sizes.tiny_tasks, &SYSTEMS[..]),
        (python::GRID_SEARCH, sizes.candidates, &[STANDIN, "joblib"][..]),
    ];
    for turn in 1..=sizes.turns {
        eprintln!("Python, turn {turn}");
        samples.add(python::FIRST_JOB.key, STANDIN, first_job(&python, &wheel).await?);
        for (measure, size, systems) in plan {
            let mut first = None;
            for system in systems {
                let Record { seconds, result } = run(&python, packages.path(), system, measure, size).await?;
                if *first.get_or_insert(result) != result {
                    return Err(
                        format!("{system} and standin have different results of {}", measure.key).into()
                    );
                }
                samples.add(measure.key, system, seconds);
            }
        }
    }
    Ok(samples)
}
