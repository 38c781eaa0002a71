//! Finds the kept job that a command with an edited list continues, and says when a new job repeats a kept one.
//!
//! A job is named after its whole list, so that one command can run with several lists at a time. It also records a
//! sample of that list. A success deletes the results of the values that a new list lacks, so without `--resume`, that
//! list continues the job only if it lacks one value, or at most a tenth. Values without results do not count, unless
//! the list is shorter and also lacks a result: it may then be a trial with a part of the list.
//!
//! With `--resume`, one common value is enough. The sample, in `list.json`, is the 256 lowest hashes of the tasks'
//! values. A continued local job is renamed, and one on hosts keeps its name. A job of release 0.1.2 has no such file,
//! and keeps its positional stage.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::identity::values_text;
use super::local::{job_name, place_hash};
use super::plan::CommandPlan;
use super::{COMMAND_LINE, WORK_DIR};
use crate::jobs::directory::{JobDirectory, LocalState, REMOTE_PREFIX, read_json, subdirectories};
use crate::run::{HostJob, LaunchArguments, create_private, quoted, write_atomically};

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
    /// Identifies the command, its options and its directory.
    command: String,
    digest: String,
    /// The lowest hashes of the tasks' values.
    sample: BTreeSet<u64>,
    /// Those of the sample that had no results when the last run ended.
    #[serde(default)]
    unfinished: BTreeSet<u64>,
    #[serde(default)]
    tasks: u32,
}

fn hash_of_task(plan: &CommandPlan, index: u32) -> u64 {
    let hash = blake3::hash(values_text(plan, index).as_bytes());
    u64::from_le_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default())
}

fn hashes(plan: &CommandPlan) -> impl Iterator<Item = u64> {
    (0..plan.count()).map(|index| hash_of_task(plan, index))
}

impl ListRecord {
    fn write(&self, dir: &Path) {
        drop(write_atomically(dir, LIST_FILE, &serde_json::to_vec(self).unwrap_or_default()));
    }
}

/// No result depends on the records, so errors are ignored.
pub fn record(plan: &CommandPlan, job_dir: &Path, is_new: bool) {
    let (dir, line) = (job_dir.join(WORK_DIR), format!("{} {}", plan.command_hash(), plan.digest));
    drop(create_private(&dir).and_then(|()| fs::write(dir.join(FILE_NAME), line)));
    drop(fs::write(dir.join(COMMAND_LINE), plan.command_text()));
    if read_json::<ListRecord>(&dir.join(LIST_FILE)).map_or(is_new, |earlier| earlier.digest != plan.digest) {
        let mut sample = BTreeSet::new();
        for hash in hashes(plan) {
            if sample.insert(hash) && sample.len() > SAMPLE_SIZE {
                sample.pop_last();
            }
        }
        let command = place_hash(&plan.command_digest).unwrap_or_default();
        ListRecord {
            command,
            digest: plan.digest.clone(),
            sample,
            unfinished: BTreeSet::new(),
            tasks: plan.count(),
        }
        .write(&dir);
    }
}

/// A corrected list may lack the tasks that have no results to lose.
pub fn record_results(plan: &CommandPlan, job_dir: &Path, has_result: impl Fn(u32) -> bool) {
    let dir = job_dir.join(WORK_DIR);
    let Some(record) = read_json::<ListRecord>(&dir.join(LIST_FILE)) else { return };
    let hashes = (0..plan.count()).filter(|index| !has_result(*index)).map(|index| hash_of_task(plan, index));
    let unfinished = hashes.filter(|hash| record.sample.contains(hash)).collect();
    if record.digest == plan.digest && record.unfinished != unfinished {
        ListRecord { unfinished, ..record }.write(&dir);
    }
}

/// The jobs in `parent` that have this command and these options.
fn with_same_command(plan: &CommandPlan, parent: &Path) -> Vec<(JobDirectory, ListRecord)> {
    let command = place_hash(&plan.command_digest).ok();
    let read = |dir: &Path| {
        let record = read_json::<ListRecord>(&dir.join(WORK_DIR).join(LIST_FILE))?;
        (Some(&record.command) == command.as_ref()).then(|| Some((JobDirectory::at(dir)?, record)))?
    };
    subdirectories(parent).iter().filter_map(|dir| read(dir)).collect()
}

/// The job whose list is closest to this one. A resume accepts any list with a common value.
fn closest(plan: &CommandPlan, jobs: Vec<(JobDirectory, ListRecord)>, resumes: bool) -> Option<JobDirectory> {
    let wanted = HashSet::<u64>::from_iter(jobs.iter().flat_map(|(_, record)| record.sample.iter().copied()));
    if wanted.is_empty() {
        return None;
    }
    let listed = HashSet::<u64>::from_iter(hashes(plan).filter(|hash| wanted.contains(hash)));
    let candidates = jobs.into_iter().filter_map(|(job, ListRecord { sample, unfinished, tasks, .. })| {
        let common = sample.iter().filter(|hash| listed.contains(hash)).count();
        let dropped = sample.difference(&unfinished).filter(|hash| !listed.contains(hash)).count();
        let missing = if dropped > 0 && plan.count() < tasks { sample.len() - common } else { dropped };
        let is_close = missing <= (sample.len() / 10).max(1);
        (common > 0 && (resumes || is_close))
            .then(|| ((100 * common / sample.len(), job.usage().changed), job))
    });
    candidates.max_by_key(|(rank, _)| *rank).map(|(_, job)| job)
}

/// The job on this machine that is not running, and has an earlier version of this list.
pub fn edited_job(plan: &CommandPlan, parent: &Path, resumes: bool) -> Option<JobDirectory> {
    let mut jobs = with_same_command(plan, parent);
    jobs.retain(|(job, _)| {
        job.host_access().is_none() && !job.may_be_running() && job.state() != LocalState::Elsewhere
    });
    closest(plan, jobs, resumes)
}

/// The job on the hosts that has this list, or an earlier version of it. It keeps the name of its first list.
pub fn job_on_hosts(
    plan: &CommandPlan,
    launch: &LaunchArguments,
    own_name: &str,
    resumes: bool,
) -> Option<HostJob> {
    let mut jobs = with_same_command(plan, &launch.parent_dir());
    jobs.retain(|(job, _)| launch.name_on_hosts(job).is_some());
    if let Some((job, _)) = jobs.iter().find(|(_, record)| record.digest == plan.digest) {
        return launch.name_on_hosts(job).map(|name| HostJob {
            is_edited: name != own_name,
            name,
            access: job.host_access(),
        });
    }
    // Another command follows such a job.
    jobs.retain(|(job, _)| job.state() != LocalState::Running);
    let job = closest(plan, jobs, resumes)?;
    launch.name_on_hosts(&job).map(|name| HostJob { name, is_edited: true, access: job.host_access() })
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
        true => job_on_hosts(plan, launch, "", true)
            .map(|job| format!("run this command with --stop, and then with --resume --name {}", job.name)),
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
