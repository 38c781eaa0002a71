//! Keeps the command of one `standin run` from starting a second job, which would receive the results of the first.

use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use crate::job::JobError;
use crate::job::record::{LOCK, OUTCOME, RecordFiles, RecordedOutcome, private_file, program_name};

/// Names a file that outlasts the restarts of a process, but not the command. Earlier launchers do not set it.
const FIRST_PROGRAM_VARIABLE: &str = "_STANDIN_FIRST_PROGRAM";
const SECOND_JOB: &str = "`standin run` runs one job, and this command has already finished one. A second job would \
                          receive the results of the first, so it was not started. Use one `standin run` for each job";
const OTHER_PROGRAM: &str = "`standin run` runs one job, and this command has already started one with another \
                             program. This program would receive that one's results, so it was not started. Use one \
                             `standin run` for each job";

/// Tells programs apart, but not the builds of one program.
fn program_path(program: Option<&Path>) -> Option<PathBuf> {
    match program {
        Some(program) => std::path::absolute(program).ok(),
        // The executable's own name changes when it is rebuilt, and is shared by the links to it.
        None => Some(std::env::current_exe().ok()?.with_file_name(program_name(None)?)),
    }
}

/// Records this program unless the command has started another, and returns whether it has.
pub(super) fn claim_command(dir: &Path, program: Option<&Path>) -> bool {
    let claim = std::env::var_os(FIRST_PROGRAM_VARIABLE).zip(program_path(program));
    claim.is_some_and(|(file, own)| claim_in(dir, file.as_ref(), &own))
}

fn claim_in(dir: &Path, file: &Path, program: &Path) -> bool {
    let first = PathBuf::from(OsString::from_vec(fs::read(file).unwrap_or_default()));
    // The launcher removes the outcome before a restart, for which a wrapper may use another scratch directory.
    let is_restart = !dir.join(OUTCOME).exists() && first.file_name() == program.file_name();
    let is_new = is_restart || first.as_os_str().is_empty();
    if is_new {
        let file = private_file().truncate(true).open(file);
        drop(file.and_then(|mut file| file.write_all(program.as_os_str().as_bytes())));
    }
    !is_new && first != program
}

/// Fails if the command has already finished a job in this directory, or has started another program. Otherwise returns
/// the outcome of the command's earlier job, if there is one.
///
/// Any other outcome may precede a retry, which must not be refused. That includes `returned`, because the library
/// does not see whether `main` has returned an error.
pub(super) fn refuse_second_job(
    dir: &Path,
    is_other_program: bool,
    has_started_before: bool,
) -> Result<Option<String>, JobError> {
    let read = |name| fs::read_to_string(dir.join(name)).unwrap_or_default();
    // A process keeps its id when a recovery restarts it. The peer of a Python script does not, so it writes this word.
    let owner = read(LOCK);
    let is_restarted =
        !has_started_before && (owner == std::process::id().to_string() || owner == "restarting");
    let why = match read(OUTCOME).trim() {
        "repeated" => SECOND_JOB,
        "finished" | "incomplete" if is_other_program || !is_restarted => SECOND_JOB,
        // These outcomes end the run anyway, and say more about it.
        "failed" | "cancelled" | "disagrees" | "refused" if is_other_program => {
            return Err(JobError::Settings(OTHER_PROGRAM.into()));
        }
        _ if is_other_program => OTHER_PROGRAM,
        outcome => return Ok((!outcome.is_empty() && !is_restarted).then(|| outcome.to_owned())),
    };
    // A script may ignore this process's exit status.
    if let Ok(record) = RecordFiles::open(dir) {
        record.set_outcome(RecordedOutcome::Repeated);
    }
    Err(JobError::Settings(why.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_that_has_restarted_itself_may_open_a_finished_job() {
        let dir = tempfile::tempdir().unwrap();
        assert!(refuse_second_job(dir.path(), false, false).is_ok());
        RecordFiles::open(dir.path()).unwrap().set_outcome(RecordedOutcome::Finished);
        assert!(refuse_second_job(dir.path(), false, false).is_ok());
        assert!(refuse_second_job(dir.path(), false, true).is_err());
        RecordFiles::open(dir.path()).unwrap().set_outcome(RecordedOutcome::Finished);
        fs::write(dir.path().join(LOCK), "0").unwrap();
        for _ in 0..2 {
            assert!(refuse_second_job(dir.path(), false, false).is_err());
            assert_eq!(fs::read_to_string(dir.path().join(OUTCOME)).unwrap(), "repeated\n");
        }
    }

    #[test]
    fn an_unfinished_job_is_reported_unless_the_process_has_restarted_itself() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(refuse_second_job(dir.path(), false, true).unwrap(), None);
        drop(RecordFiles::open(dir.path()).unwrap());
        assert_eq!(refuse_second_job(dir.path(), false, false).unwrap(), None);
        fs::write(dir.path().join(LOCK), "0").unwrap();
        assert_eq!(refuse_second_job(dir.path(), false, false).unwrap().as_deref(), Some("running"));
    }

    #[test]
    fn another_program_is_neither_a_retry_nor_a_restart() {
        let cases = [("returned", "0"), ("finished", "restarting"), ("failed", "0"), ("running", "0")];
        for (outcome, owner) in cases {
            let dir = tempfile::tempdir().unwrap();
            let is_refused = |program: &str| {
                let path = program_path(Some(program.as_ref())).unwrap();
                refuse_second_job(dir.path(), claim_in(dir.path(), &dir.path().join("first"), &path), false)
                    .is_err()
            };
            assert!(!is_refused("a/job"));
            for (name, text) in [(OUTCOME, outcome), (LOCK, owner)] {
                fs::write(dir.path().join(name), text).unwrap();
            }
            assert_eq!([is_refused("./a/job"), is_refused("b/job")], [false, true], "{outcome}");
            let left = if outcome == "failed" { "failed" } else { "repeated" };
            assert_eq!(fs::read_to_string(dir.path().join(OUTCOME)).unwrap().trim(), left);
        }
    }

    #[test]
    fn a_restart_may_have_another_directory_but_no_other_file_name() {
        let dir = tempfile::tempdir().unwrap();
        let is_other = |program: &str| claim_in(dir.path(), &dir.path().join("first"), program.as_ref());
        assert_eq!(["/a/job", "/b/job", "/b/other"].map(is_other), [false, false, true]);
        fs::write(dir.path().join(OUTCOME), "running").unwrap();
        assert_eq!(["/a/job", "/b/job"].map(is_other), [true, false]);
    }
}
