//! Finds the kept job that a command with an edited list continues, and says when a new job repeats a kept one.
//!
//! A job is named after its whole list, so that one command can run with several lists at a time. It also records a
//! sample of that list. A success deletes the results of the values that a new list lacks, so without `--resume`, that
//! list continues the job only if it lacks one result, or at most a tenth. If it lacks any, it must not be shorter by
//! more than that either, because it may then be a trial with a part of the list.
//!
//! With `--resume`, one common value is enough. The sample, in `list.json`, is the 256 lowest hashes of the tasks'
//! values. A continued local job is renamed, and one on hosts keeps its name. A job of release 0.1.2 has no such file,
//! and keeps its positional stage.
//!
//! The record also says whether the user has moved on since, so that old results never replace newer ones unasked.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::identity::values_text;
use super::local::{job_name, place_hash};
use super::plan::CommandPlan;
use super::{COMMAND_LINE, WORK_DIR};
use crate::jobs::directory::{JobDirectory, LocalState, REMOTE_PREFIX, read_json, subdirectories};
use crate::run::{HostJob, LaunchArguments, create_private, default_parent, quoted, write_atomically};

/// Contains the hash of the command, a space, and the digest of the plan.
const FILE_NAME: &str = "command";
/// Contains a [`ListRecord`]. The jobs of earlier releases have none, because they reuse results only by position.
const LIST_FILE: &str = "list.json";
const SAMPLE_SIZE: usize = 256;
pub const EDITED_NOTICE: &str =
    "continuing an earlier run with an edited list; to start again, add --discard";

/// Later releases must read it.
#[derive(Serialize, Deserialize)]
struct ListRecord {
    /// See [`command_id`].
    command: String,
    digest: String,
    /// The lowest hashes of the tasks' values.
    sample: BTreeSet<u64>,
    /// Those of the sample that had no results when the last run ended.
    #[serde(default)]
    unfinished: BTreeSet<u64>,
    #[serde(default)]
    tasks: u32,
    #[serde(default)]
    standing: JobStanding,
}

/// What a command without `--resume` does with a kept job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobStanding {
    /// The command continues the job.
    #[default]
    Open,
    /// A later run with common values has succeeded, or was given `--discard`. The command is refused.
    Overtaken,
    /// The job is kept only for `--redo`. The command replaces it, as if the success had deleted it.
    Succeeded,
}

fn hash_of_task(plan: &CommandPlan, index: u32) -> u64 {
    let hash = blake3::hash(values_text(plan, index).as_bytes());
    u64::from_le_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default())
}

fn hashes(plan: &CommandPlan) -> impl Iterator<Item = u64> {
    (0..plan.count()).map(|index| hash_of_task(plan, index))
}

impl ListRecord {
    fn of_job(job_dir: &Path) -> Option<Self> {
        read_json(&job_dir.join(WORK_DIR).join(LIST_FILE))
    }

    /// The sample of a long list decides only about the hashes within its range.
    fn may_share_value(&self, plan: &CommandPlan) -> bool {
        let is_partial = self.sample.len() == SAMPLE_SIZE;
        let mut decided =
            hashes(plan).filter(|hash| !is_partial || Some(hash) <= self.sample.last()).peekable();
        decided.peek().is_none() || decided.any(|hash| self.sample.contains(&hash))
    }

    fn write(&self, dir: &Path) {
        drop(write_atomically(dir, LIST_FILE, &serde_json::to_vec(self).unwrap_or_default()));
    }
}

/// No result depends on the records, so errors are ignored.
pub fn record(plan: &CommandPlan, job_dir: &Path, is_new: bool) {
    let (dir, line) = (job_dir.join(WORK_DIR), format!("{} {}", plan.command_hash(), plan.digest));
    drop(create_private(&dir).and_then(|()| fs::write(dir.join(FILE_NAME), line)));
    drop(fs::write(dir.join(COMMAND_LINE), plan.command_text()));
    let earlier = ListRecord::of_job(job_dir);
    if earlier.as_ref().map_or(is_new, |earlier| earlier.digest != plan.digest) {
        let mut sample = BTreeSet::new();
        for hash in hashes(plan) {
            if sample.insert(hash) && sample.len() > SAMPLE_SIZE {
                sample.pop_last();
            }
        }
        ListRecord {
            command: command_id(plan),
            digest: plan.digest.clone(),
            sample,
            unfinished: BTreeSet::new(),
            tasks: plan.count(),
            standing: JobStanding::Open,
        }
        .write(&dir);
    } else if let Some(earlier) = earlier.filter(|earlier| earlier.standing != JobStanding::Open) {
        ListRecord { standing: JobStanding::Open, ..earlier }.write(&dir);
    }
}

/// A launcher that detaches does not learn how the run ends, so it records each failure when it sees that.
pub fn record_failure(plan: &CommandPlan, job_dir: &Path, index: u32) {
    let Some(mut record) = ListRecord::of_job(job_dir).filter(|it| it.digest == plan.digest) else { return };
    let hash = hash_of_task(plan, index);
    if record.sample.contains(&hash) && record.unfinished.insert(hash) {
        record.write(&job_dir.join(WORK_DIR));
    }
}

/// Marks the job, in case it is kept, and the older ones that this run has overtaken.
pub fn record_success(plan: &CommandPlan, job_dir: &Path) {
    let Some(record) = ListRecord::of_job(job_dir) else { return };
    let command = record.command.clone();
    ListRecord { standing: JobStanding::Succeeded, ..record }.write(&job_dir.join(WORK_DIR));
    job_dir.parent().inspect(|parent| overtake(plan, parent, &command));
}

/// Marks the jobs that `--discard` does not delete.
pub fn record_discard(plan: &CommandPlan, parent: &Path) {
    overtake(plan, parent, &command_id(plan));
}

/// Marks the jobs of this command that have a value of the plan and do not run, also in the default directory.
fn overtake(plan: &CommandPlan, parent: &Path, command: &str) {
    for parent in BTreeSet::from([parent, &default_parent()]) {
        for (job, record) in with_command(command, parent) {
            let is_idle = record.standing == JobStanding::Open && job.state() != LocalState::Running;
            if is_idle && record.may_share_value(plan) {
                ListRecord { standing: JobStanding::Overtaken, ..record }.write(&job.path.join(WORK_DIR));
            }
        }
    }
}

pub fn standing(job_dir: &Path) -> JobStanding {
    ListRecord::of_job(job_dir).map(|record| record.standing).unwrap_or_default()
}

/// For a command without `--resume` or `--discard` that would continue this job.
pub fn refuse_overtaken(job_dir: &Path) -> Result<(), String> {
    if standing(job_dir) != JobStanding::Overtaken {
        return Ok(());
    }
    Err(format!(
        "nothing was started: the job in {} is kept, but its results may be outdated, because a later run of this \
         command has succeeded or was given --discard. To use them, add --resume. To delete them, add --discard",
        job_dir.display()
    ))
}

/// A corrected list may lack the tasks that have no results to lose.
pub fn record_results(plan: &CommandPlan, job_dir: &Path, has_result: impl Fn(u32) -> bool) {
    let Some(record) = ListRecord::of_job(job_dir) else { return };
    let hashes = (0..plan.count()).filter(|index| !has_result(*index)).map(|index| hash_of_task(plan, index));
    let unfinished = hashes.filter(|hash| record.sample.contains(hash)).collect();
    if record.digest == plan.digest && record.unfinished != unfinished {
        ListRecord { unfinished, ..record }.write(&job_dir.join(WORK_DIR));
    }
}

/// Identifies the command, its options and its directory.
fn command_id(plan: &CommandPlan) -> String {
    place_hash(&plan.command_digest).unwrap_or_default()
}

/// The jobs in `parent` that have this [`command_id`].
fn with_command(command: &str, parent: &Path) -> Vec<(JobDirectory, ListRecord)> {
    let read = |dir: &Path| {
        let record = ListRecord::of_job(dir).filter(|record| record.command == command)?;
        Some((JobDirectory::at(dir)?, record))
    };
    subdirectories(parent).iter().filter_map(|dir| read(dir)).collect()
}

/// Whether another command follows this job on hosts, which has not been stopped. It may have its own list on purpose.
fn is_followed(job: &JobDirectory) -> bool {
    job.state() == LocalState::Running && job.recorded_state() == LocalState::Elsewhere
}

/// The job whose list is closest to this one. A resume accepts any list with a common value, unless it is followed.
fn closest(plan: &CommandPlan, jobs: Vec<(JobDirectory, ListRecord)>, resumes: bool) -> Option<JobDirectory> {
    let wanted = HashSet::<u64>::from_iter(jobs.iter().flat_map(|(_, record)| record.sample.iter().copied()));
    if wanted.is_empty() {
        return None;
    }
    let listed = HashSet::<u64>::from_iter(hashes(plan).filter(|hash| wanted.contains(hash)));
    let candidates = jobs.into_iter().filter_map(|(job, ListRecord { sample, unfinished, tasks, .. })| {
        let common = sample.iter().filter(|hash| listed.contains(hash)).count();
        let dropped = sample.difference(&unfinished).filter(|hash| !listed.contains(hash)).count();
        let is_shorter = tasks.saturating_sub(plan.count()) > (tasks / 10).max(1);
        let is_close = dropped == 0 || (dropped <= (sample.len() / 10).max(1) && !is_shorter);
        (common > 0 && (is_close || (resumes && !is_followed(&job))))
            .then(|| ((100 * common / sample.len(), job.usage().changed), job))
    });
    candidates.max_by_key(|(rank, _)| *rank).map(|(_, job)| job)
}

/// The job on this machine that is not running, and has an earlier version of this list.
pub fn edited_job(plan: &CommandPlan, parent: &Path, resumes: bool) -> Option<JobDirectory> {
    let mut jobs = with_command(&command_id(plan), parent);
    jobs.retain(|(job, _)| {
        job.host_access().is_none() && !job.may_be_running() && job.state() != LocalState::Elsewhere
    });
    closest(plan, jobs, resumes)
}

/// The job on the hosts that has this list, or an earlier version of it. It keeps the name of its first list.
/// Also returns its entry on this machine.
pub fn job_on_hosts(
    plan: &CommandPlan,
    launch: &LaunchArguments,
    own_name: &str,
    resumes: bool,
) -> Option<(HostJob, PathBuf)> {
    let mut jobs = with_command(&command_id(plan), &launch.parent_dir());
    jobs.retain(|(job, _)| launch.name_on_hosts(job).is_some());
    if let Some((job, _)) = jobs.iter().find(|(_, record)| record.digest == plan.digest) {
        let name = launch.name_on_hosts(job)?;
        return Some((
            HostJob { is_edited: name != own_name, name, access: job.host_access() },
            job.path.clone(),
        ));
    }
    jobs.retain(|(job, _)| resumes || !is_followed(job));
    let job = closest(plan, jobs, resumes)?;
    Some((
        HostJob { name: launch.name_on_hosts(&job)?, is_edited: true, access: job.host_access() },
        job.path,
    ))
}

/// Returns `None` if `parent` holds no job with this command, or holds the job that this launch continues.
pub fn notice(plan: &CommandPlan, parent: &Path, launch: &LaunchArguments) -> Option<String> {
    let (prefix, mut other) = (plan.command_hash() + " ", None);
    let mut elsewhere = None;
    for dir in subdirectories(parent) {
        let has_hosts = dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(REMOTE_PREFIX));
        match fs::read_to_string(dir.join(WORK_DIR).join(FILE_NAME)).unwrap_or_default().strip_prefix(&prefix)
        {
            Some(digest) if digest != plan.digest => other = Some(dir),
            Some(_) if has_hosts == launch.has_hosts() => return None,
            Some(_) => elsewhere = Some(dir),
            None => {}
        }
    }
    if let Some(dir) = elsewhere {
        let options = if launch.has_hosts() { "without --hosts" } else { "with --hosts" };
        return Some(format!(
            "this is a new job, which runs all its tasks. The job of an earlier run {options} is kept, but its \
             results are not reused; see `standin tasks --job {}`. To repeat nothing, continue that job {options}",
            quoted(dir.as_ref())
        ));
    }
    // This run creates a job for its own list, which a plain `--resume` would select.
    let steps = match launch.has_hosts() {
        true => job_on_hosts(plan, launch, "", true).map(|(job, _)| {
            format!("run this command with --stop, and then with --resume --name {}", job.name)
        }),
        false => edited_job(plan, parent, true).and(job_name(plan).ok()).map(|own| {
            let own = quoted(parent.join(own).as_ref());
            format!("run `standin jobs delete --unfinished {own}`, and then add --resume to this command")
        }),
    };
    let advice = steps.map(|steps| {
        format!(
            ". To continue that job with this list, press Ctrl-C, {steps}; its success then deletes the results of the \
             other inputs"
        )
    });
    Some(format!(
        "this is a new job, which runs all its tasks. A job of this command with other inputs or options is kept, but \
         its results are not reused; see `standin tasks --job {}`{}",
        quoted(other?.as_ref()),
        advice.unwrap_or_default()
    ))
}
