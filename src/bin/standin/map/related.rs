//! Tells the user when a new job would repeat the tasks of a kept one that has the same command.

use std::fs;
use std::path::Path;

use super::plan::CommandPlan;
use super::{COMMAND_LINE, WORK_DIR};
use crate::jobs::directory::subdirectories;
use crate::run::{create_private, quoted};

/// Contains the hash of the command, a space, and the digest of the plan.
const FILE_NAME: &str = "command";

/// Only messages depend on the record, so errors are ignored.
pub fn record(plan: &CommandPlan, job_dir: &Path) {
    let (dir, line) = (job_dir.join(WORK_DIR), format!("{} {}", plan.command_hash(), plan.digest));
    drop(create_private(&dir).and_then(|()| fs::write(dir.join(FILE_NAME), line)));
    drop(fs::write(dir.join(COMMAND_LINE), plan.command_text()));
}

/// Returns `None` if `parent` holds no job with this command, or holds the job of this plan.
pub fn notice(plan: &CommandPlan, parent: &Path) -> Option<String> {
    let (prefix, mut other) = (plan.command_hash() + " ", None);
    for dir in subdirectories(parent) {
        match fs::read_to_string(dir.join(WORK_DIR).join(FILE_NAME)).unwrap_or_default().strip_prefix(&prefix)
        {
            Some(digest) if digest == plan.digest => return None,
            Some(_) => other = Some(dir),
            None => {}
        }
    }
    Some(format!(
        "this is a new job, which runs all its tasks. A job of this command with other inputs or options is kept, but \
         its results are not reused; see `standin tasks --job {}`. To repeat nothing, get its output by running it \
         with its original inputs, and list only the new or corrected inputs here",
        quoted(other?.as_ref())
    ))
}
