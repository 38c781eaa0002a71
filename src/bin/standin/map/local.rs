//! Runs `standin map` without a launcher: as a job of its own on this machine, or with the user's job settings.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use standin::job::{JobError, ReusePreview, Settings};

use super::delivery::{Delivery, KEPT_FOR_REDO};
use super::plan::CommandPlan;
use super::process::{self, DataPlace, MapError, MapProcess, OutcomeSink};
use super::related::{self, JobStanding};
use super::{WORK_DIR, keep_only_copies};
use crate::jobs::directory::{OUTCOME, REPORT, is_store};
use crate::jobs::own::{OwnJob, describes_cluster};
use crate::machine::{self, gpu_count};
use crate::reporter::RunSummary;
use crate::run::{
    Console, LaunchArguments, SUPERVISED_VARIABLE, default_parent, find_program, hash_of, quoted,
};
use crate::screen::size;

/// These differ between the attempts of one task.
const ATTEMPT_VARIABLES: [&str; 3] = ["TASK_ATTEMPT", "TASK_CHECKPOINT", "TASK_OUT"];

/// The name of a job that this command manages.
pub fn job_name(plan: &CommandPlan) -> Result<String, String> {
    Ok(format!("map-{:.16}", place_hash(&plan.digest)?))
}

/// Combines a digest with where the command runs. Relative paths mean other files in another working directory.
pub fn place_hash(digest: &str) -> Result<String, String> {
    let dir = std::env::current_dir().map_err(|e| format!("cannot use the working directory: {e}"))?;
    let outer = outer_task_values();
    let values = outer.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
    Ok(hash_of([digest.as_bytes(), dir.as_os_str().as_bytes()].into_iter().chain(values)))
}

/// The values of the task that runs this command, if any. The tasks of this job inherit them, so they are inputs.
fn outer_task_values() -> BTreeMap<OsString, OsString> {
    let is_nested = std::env::var_os("TASK_CHECKPOINT").is_some();
    let is_value = |name: &OsString| {
        let name = name.to_str().unwrap_or_default();
        // The engine finds an attempt's processes by this variable.
        let is_mark = name.strip_prefix("TASK_MARK_").is_some_and(|owner| owner.parse::<u64>().is_ok());
        name.starts_with("TASK_") && !is_mark && !ATTEMPT_VARIABLES.contains(&name)
    };
    std::env::vars_os().filter(|(name, _)| is_nested && is_value(name)).collect()
}

fn describes_job(settings: &Settings) -> bool {
    describes_cluster(settings) || settings.peers.is_some() || settings.data_dir.is_some()
}

fn lock(job: Result<Option<OwnJob>, String>) -> Result<OwnJob, String> {
    job.map_err(|why| format!("{why}. Choose another --dir"))?
        .ok_or_else(|| "the same command is running already; wait for it, or stop it with Ctrl-C".into())
}

/// The directory of this list's job, and that of the kept job which the command would continue.
fn locate(
    plan: &CommandPlan,
    launch: &LaunchArguments,
    resumes: bool,
) -> Result<(PathBuf, Option<PathBuf>), String> {
    let parent = std::path::absolute(launch.parent_dir()).map_err(|e| format!("--dir: {e}"))?;
    let name = job_name(plan)?;
    let find = |parent: &Path| {
        let same = Some(parent.join(&name)).filter(|dir| is_store(dir));
        same.or_else(|| related::edited_job(plan, parent, resumes).map(|job| job.path))
    };
    // A user adds `--dir` when the job has filled the disk of the default directory.
    let kept = find(&parent).or_else(|| launch.has_dir().then(|| find(&default_parent()))?);
    kept.iter().filter(|_| !resumes && !launch.discard).try_for_each(|dir| related::refuse_overtaken(dir))?;
    Ok((parent.join(name), kept))
}

/// Whether the command deletes the kept job instead of continuing it.
fn replaces(kept: &Path, launch: &LaunchArguments, resumes: bool) -> bool {
    launch.discard || (!resumes && related::standing(kept) == JobStanding::Succeeded)
}

fn delete(job: OwnJob, console: &Console) -> Result<(), String> {
    let notices = keep_only_copies(&job.dir, false).map_err(|e| format!("cannot delete the job: {e}"))?;
    notices.iter().for_each(|notice| console.notify(notice));
    job.delete()
}

/// Opens the job of an earlier run, or a new one.
fn prepare(
    plan: &CommandPlan,
    launch: &LaunchArguments,
    resumes: bool,
    console: &Console,
) -> Result<OwnJob, String> {
    if launch.discard {
        related::record_discard(plan, &launch.parent_dir());
    }
    match locate(plan, launch, resumes)? {
        (_, None) if resumes => Err(
            "no job of this command and working directory is kept that has these options, these columns and one of \
             these inputs; to start one, omit --resume and --redo"
                .into(),
        ),
        (dir, None) => {
            let job = lock(OwnJob::open(dir))?;
            if launch.discard {
                console.notify("--discard has deleted nothing, because no job with this list or a similar one is kept");
            }
            related::notice(plan, &launch.parent_dir(), launch).inspect(|notice| console.notify(notice));
            Ok(job)
        }
        (dir, Some(kept)) if replaces(&kept, launch, resumes) => {
            delete(lock(OwnJob::open(kept.clone()))?, console)?;
            console.notify(&format!("deleted the job in {}, with all its results", kept.display()));
            lock(OwnJob::open(dir))
        }
        (dir, Some(kept)) if kept == dir => {
            let job = lock(OwnJob::open(dir))?;
            console
                .notify("continuing an earlier run with its stored results; to start again, add --discard");
            Ok(job)
        }
        (dir, Some(kept)) => {
            // A concurrent command with another list may have taken it.
            let Ok(Some(job)) = OwnJob::open_existing(kept) else { return lock(OwnJob::open(dir)) };
            lock(OwnJob::open(dir.clone()))?.delete()?;
            if job.dir.parent() != dir.parent() {
                console
                    .notify(&format!("moving the job of an earlier run from {} to --dir", job.dir.display()));
            }
            if job.dir.file_name() != dir.file_name() {
                console.notify(related::EDITED_NOTICE);
            }
            job.move_to(&dir)
        }
    }
}

fn own_settings(job: &OwnJob, plan: &CommandPlan, resolved: &Settings) -> Result<Settings, String> {
    let mut settings = job.settings()?;
    // The directory's name and its records have selected the job.
    settings.ignore_arguments = Some(true);
    // A shutdown gives a task 45% of its deadline.
    let for_grace = plan.limits.grace.min(Duration::from_hours(1)) * 5 / 2;
    settings.leave_within = resolved.leave_within.or(Some(machine::leave_within(resolved).max(for_grace)));
    Ok(settings)
}

/// What the command would do with the kept job on this machine. Returns `None` if it would run all tasks.
pub fn preview(
    plan: &Arc<CommandPlan>,
    launch: &LaunchArguments,
    output: Option<&Path>,
    resumes: bool,
) -> Result<Option<ReusePreview>, String> {
    let resolved = Settings::default().resolved().map_err(|e| e.to_string())?;
    if describes_job(&resolved) {
        eprintln!(
            "standin: all commands are listed, because a dry run does not join the job of the settings"
        );
        return Ok(None);
    }
    let Some(kept) = locate(plan, launch, resumes)?.1.filter(|kept| !replaces(kept, launch, resumes)) else {
        return Ok(None);
    };
    let (job, console) = (lock(OwnJob::open_existing(kept))?, super::start_console(false)?);
    let settings = own_settings(&job, plan, &resolved)?;
    // A process replaces them, and `standin tasks` still needs those of the last run.
    let records = [OUTCOME, REPORT].map(|name| (job.dir.join(name), fs::read(job.dir.join(name))));
    let runtime = machine::runtime()?;
    let preview = runtime.block_on(process::preview(
        plan,
        settings,
        DataPlace::Own { output, has_dir: launch.has_dir() },
    ));
    let preview = preview.map_err(|error| error.report(&console));
    runtime.block_on(console.flush_briefly());
    drop(runtime);
    for (path, content) in records {
        drop(content.map_or_else(|_| fs::remove_file(&path), |content| fs::write(&path, content)));
    }
    preview.map_err(|_| "cannot read the kept job".into())
}

/// Refuses what could only fail or wait on a machine that works alone.
fn check_machine(plan: &CommandPlan, resolved: &Settings, launch: &LaunchArguments) -> Result<(), String> {
    if let Some(program) =
        plan.program().filter(|_| launch.variables().iter().all(|(name, _)| name != "PATH"))
    {
        let hint = if program.as_bytes().contains(&b' ') {
            ". To run a line of shell code, use --shell"
        } else {
            ""
        };
        find_program(program.as_ref()).map_err(|why| why + hint)?;
    }
    let (needed, found) = (plan.limits.gpus, gpu_count(resolved));
    if needed > found {
        return Err(format!(
            "--gpus {needed}: this machine has {found}. If it has more, set STANDIN_RESOURCES=gpu=NUMBER"
        ));
    }
    Ok(())
}

/// Returns the exit status.
pub fn run(
    plan: &Arc<CommandPlan>,
    launch: &LaunchArguments,
    output: Option<&Path>,
    redo: Option<String>,
    console: &Console,
) -> Result<u8, String> {
    let resolved = Settings::default().resolved().map_err(|e| e.to_string())?;
    let is_shared = resolved.peers.is_some_and(|peers| peers > 1) || !resolved.contacts.is_empty();
    if is_shared && output.is_none() {
        return Err(
            "the job settings describe several processes, so add --output DIR, which also receives the \
                    standard output. To run on this machine alone, unset `peers` and `contacts`"
                .into(),
        );
    }
    let is_own = !describes_job(&resolved);
    launch.check_without_hosts(is_own)?;
    console.print_own_log();
    let (mut own_job, mut names, mut advice, mut has_doubts) = (None, Ok(()), None, false);
    let work = async {
        let _setup = launch.set_up_locally(console).await?;
        let mut settings = Settings::default();
        if !is_shared {
            check_machine(plan, &resolved, launch)?;
        }
        if is_own {
            let job = own_job.insert(prepare(plan, launch, launch.resume || redo.is_some(), console)?);
            settings = own_settings(job, plan, &resolved)?;
            related::record(plan, &job.dir, !is_store(&job.dir));
            console.begin_output_copy(is_store(&job.dir));
        }
        settings.redo.clone_from(&redo);
        let place =
            if is_own { DataPlace::Own { output, has_dir: launch.has_dir() } } else { DataPlace::Settings };
        let process = MapProcess::start(plan, settings, place, launch.variables(), console).await?;
        let (needed, found) = (plan.limits.memory_bytes, process.job.task_memory());
        if !is_shared && needed > found {
            return Err(format!("--memory {}: this machine has {}", size(needed), size(found)).into());
        }
        if !is_own {
            process.check_agreement(resolved.ignore_arguments == Some(true)).await?;
            related::record(plan, process.data_dir(), false);
        }
        let work_dir = process.data_dir().join(WORK_DIR);
        let mut delivery = Delivery::to_stdout(plan.clone(), output, &work_dir, console)?;
        delivery.track_releases(process.released.clone());
        if is_shared {
            delivery.redirect_stdout()?;
        } else if resolved.savepoints.is_some() {
            delivery.refuse_repeated_output(&work_dir)?;
        }
        let outcome = process.run(OutcomeSink::User(&mut delivery)).await;
        delivery.record_end(process.data_dir());
        advice = delivery.advice(process.data_dir().as_ref());
        names = delivery.check_names();
        has_doubts = process.has_doubts();
        outcome
    };
    let runtime = machine::runtime()?;
    let result = runtime.block_on(work);
    let status = result.as_ref().map_or_else(|error| error.report(console), |()| 0);
    if is_own && own_job.is_none() && status != 0 {
        console.mention_output_copies();
    }
    let (outcome, reason) = match result {
        Ok(()) => (Some("the job has finished"), None),
        Err(MapError::Job(JobError::Failed(why))) => (Some("the job has failed"), Some(why)),
        Err(_) => (None, None),
    };
    // A launcher prints its own summary.
    if std::env::var_os(SUPERVISED_VARIABLE).is_none()
        && (status != 0 || resolved.job_progress != Some(false))
    {
        console.summarize(RunSummary { outcome, lost: vec![], advice }, reason);
    }
    let has_succeeded = status == 0 && names.is_ok();
    if let Some(job) = own_job.as_ref().filter(|job| !has_succeeded && is_store(&job.dir)) {
        let dir = job.dir.display();
        let change = match redo {
            Some(_) => " without --redo",
            None if launch.discard => " without --discard",
            None => "",
        };
        console.notify(&format!(
            "the results are kept in {dir}; the same command{change} runs only the remaining tasks, even if you \
             correct the list"
        ));
    }
    let mut reason_to_keep = has_doubts.then_some(KEPT_FOR_REDO);
    if let Some(job) = own_job.as_ref().filter(|_| has_succeeded) {
        related::record_success(plan, &job.dir);
        reason_to_keep = runtime.block_on(console.save_output_copy()).or(reason_to_keep);
        if let Some(why) = reason_to_keep {
            console.notify(&format!(
                "the job is kept, because {why}. The same command without --redo or --resume starts a new job. \
                 To delete this one, run:\n  standin jobs delete {}",
                quoted(job.dir.as_ref())
            ));
        }
    }
    runtime.block_on(console.flush_briefly());
    // This stops the peer.
    drop(runtime);
    own_job
        .filter(|job| (has_succeeded && reason_to_keep.is_none()) || !is_store(&job.dir))
        .map_or(Ok(()), OwnJob::delete)?;
    if status == 0 { names.map(|()| 0) } else { Ok(status) }
}
