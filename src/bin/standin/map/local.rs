//! Runs `standin map` without a launcher: as a job of its own on this machine, or with the user's job settings.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use standin::identity::Token;
use standin::job::{JobError, Settings};

use super::delivery::Delivery;
use super::plan::CommandPlan;
use super::process::{MapError, MapProcess, OutcomeSink};
use super::{WORK_DIR, related};
use crate::jobs::directory::is_store;
use crate::machine::{self, gpu_count};
use crate::run::{Console, LaunchArguments, ScratchDir, create_private, find_program, hash_of};

/// The default deadline of a shutdown, which gives a task 45% of it.
const LEAVE_WITHIN: Duration = Duration::from_secs(15);
/// These differ between the attempts of one task.
const ATTEMPT_VARIABLES: [&str; 3] = ["TASK_ATTEMPT", "TASK_CHECKPOINT", "TASK_OUT"];

/// The name of a job that this command manages. Relative paths mean other files in another working directory.
pub fn job_name(plan: &CommandPlan) -> Result<String, String> {
    let dir = std::env::current_dir().map_err(|e| format!("cannot use the working directory: {e}"))?;
    let outer = outer_task_values();
    let values = outer.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
    let parts = [plan.digest.as_bytes(), dir.as_os_str().as_bytes()].into_iter().chain(values);
    Ok(format!("map-{:.16}", hash_of(parts)))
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

/// Whether the settings describe a job. A token alone does not: the other commands use it too.
fn describes_job(settings: &Settings) -> bool {
    let Settings { contacts, peers, data_dir, listen, advertise, node, savepoints, .. } = settings;
    let has_text = [listen, advertise, node, savepoints].into_iter().any(Option::is_some);
    !contacts.is_empty() || peers.is_some() || data_dir.is_some() || has_text
}

/// The data directory of a job on this machine. No other command uses it while this value exists.
struct OwnJob {
    dir: PathBuf,
    lock: File,
}

impl OwnJob {
    fn open(dir: PathBuf) -> Result<Self, String> {
        let work = dir.join(WORK_DIR);
        let lock = create_private(&work).and_then(|()| File::create(work.join("lock")));
        let lock =
            lock.map_err(|e| format!("cannot write to {}: {e}. Choose another --dir", dir.display()))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { dir, lock }),
            Err(fs::TryLockError::WouldBlock) => {
                Err("the same command is running already; wait for it, or stop it with Ctrl-C".into())
            }
            Err(fs::TryLockError::Error(e)) => Err(format!("cannot lock {}: {e}", dir.display())),
        }
    }

    /// Opens the job of an earlier run, or a new one.
    fn prepare(plan: &CommandPlan, launch: &LaunchArguments, console: &Console) -> Result<Self, String> {
        let parent = std::path::absolute(launch.parent_dir()).map_err(|e| format!("--dir: {e}"))?;
        let dir = parent.join(job_name(plan)?);
        if launch.resume && !is_store(&dir) {
            return Err(
                "no job of this command and working directory is kept; to start one, omit --resume".into()
            );
        }
        let job = Self::open(dir.clone())?;
        if !is_store(&dir) {
            related::notice(plan, &parent, launch).inspect(|notice| console.notify(notice));
            return Ok(job);
        } else if !launch.discard {
            console
                .notify("continuing an earlier run with its stored results; to start again, add --discard");
            return Ok(job);
        }
        job.delete()?;
        console.notify(&format!("deleted the job in {}, with all its results", dir.display()));
        Self::open(dir)
    }

    fn settings(&self, plan: &CommandPlan, resolved: &Settings) -> Result<Settings, String> {
        let token_file = self.dir.join(WORK_DIR).join("token");
        if Token::load(&token_file).is_err() {
            drop(fs::remove_file(&token_file));
            let token = Token::generate().map_err(|e| format!("cannot create a token: {e}"))?;
            token.save(&token_file).map_err(|e| e.to_string())?;
        }
        let mut settings = Settings::default();
        settings.data_dir = Some(self.dir.clone());
        settings.token_file = Some(token_file);
        settings.node = Some("local".into());
        settings.listen = Some("127.0.0.1:0".into());
        settings.job_exit_status = Some(false);
        let for_grace = plan.limits.grace.min(Duration::from_hours(1)) * 5 / 2;
        settings.leave_within = resolved.leave_within.or(Some(LEAVE_WITHIN.max(for_grace)));
        Ok(settings)
    }

    /// The directory is moved first, so that an interruption leaves no half of a job under its name.
    fn delete(self) -> Result<(), String> {
        let Self { dir, lock } = self;
        let delete = || {
            let trash = ScratchDir::create(dir.parent().ok_or(io::ErrorKind::NotFound)?)?;
            // NFS keeps a deleted file in its directory for as long as it is open.
            fs::rename(&dir, trash.path().join("job")).map(|()| drop(lock))
        };
        delete().map_err(|e: io::Error| format!("cannot delete {}: {e}", dir.display()))
    }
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
    let (mut own_job, mut names) = (None, Ok(()));
    let work = async {
        let _setup = launch.set_up_locally(console).await?;
        let mut settings = Settings::default();
        if !is_shared {
            check_machine(plan, &resolved, launch)?;
        }
        if is_own {
            settings = own_job.insert(OwnJob::prepare(plan, launch, console)?).settings(plan, &resolved)?;
        }
        let process = MapProcess::start(plan, settings, launch.variables(), console).await?;
        if !is_own {
            process.check_agreement(resolved.ignore_arguments == Some(true)).await?;
        }
        let work_dir = process.data_dir().join(WORK_DIR);
        let mut delivery = Delivery::to_stdout(plan.clone(), output, &work_dir, console)?;
        delivery.record_command(process.data_dir());
        if is_shared {
            delivery.redirect_stdout()?;
        } else if resolved.savepoints.is_some() {
            delivery.refuse_repeated_output(&work_dir)?;
        }
        let outcome = process.run(OutcomeSink::User(&mut delivery)).await;
        if matches!(outcome, Err(MapError::Job(JobError::Failed(_)))) {
            delivery.advise_on_failures(process.data_dir());
        }
        names = delivery.check_names();
        outcome
    };
    let runtime = machine::runtime()?;
    let status = runtime.block_on(work).map_or_else(|error| error.report(console), |()| 0);
    if let Some(job) = own_job.as_ref().filter(|job| status != 0 && is_store(&job.dir)) {
        let dir = job.dir.display();
        let change = if launch.discard { " without --discard" } else { "" };
        console.notify(&format!(
            "the results are kept in {dir}; the same command{change} runs only the remaining tasks"
        ));
    }
    runtime.block_on(console.flush_briefly());
    // This stops the peer.
    drop(runtime);
    own_job.filter(|job| status == 0 || !is_store(&job.dir)).map_or(Ok(()), OwnJob::delete)?;
    if status == 0 { names.map(|()| 0) } else { Ok(status) }
}
