//! Tells the user when a new job would repeat the tasks of a kept one that has the same command.

use std::fs;
use std::path::Path;

use super::plan::CommandPlan;
use super::{COMMAND_LINE, WORK_DIR};
use crate::jobs::directory::{REMOTE_PREFIX, subdirectories};
use crate::run::{LaunchArguments, create_private, quoted};

/// Contains the hash of the command, a space, and the digest of the plan.
const FILE_NAME: &str = "command";

/// Only messages depend on the record, so errors are ignored.
pub fn record(plan: &CommandPlan, job_dir: &Path) {
    let (dir, line) = (job_dir.join(WORK_DIR), format!("{} {}", plan.command_hash(), plan.digest));
    drop(create_private(&dir).and_then(|()| fs::write(dir.join(FILE_NAME), line)));
    drop(fs::write(dir.join(COMMAND_LINE), plan.command_text()));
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
    Some(format!(
        "this is a new job, which runs all its tasks. A job of this command with other inputs or options is kept, but \
         its results are not reused; see `standin tasks --job {}`. To repeat nothing, get its output by running it \
         with its original inputs, and list only the new or corrected inputs here",
        quoted(other?.as_ref())
    ))
}
