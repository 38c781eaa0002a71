//! Keeps the command of one `standin run` from starting a second job, which would receive the results of the first.

use std::fs;
use std::path::Path;

use crate::job::JobError;
use crate::job::program_start::ProgramStart;
use crate::job::record::{LOCK, OUTCOME, RecordFiles, RecordedOutcome};

const SECOND_JOB: &str = "`standin run` runs one job, and this command has already finished one. A second job would \
                          receive the results of the first, so it was not started. Use one `standin run` for each job";

fn other_program(earlier: Option<&ProgramStart>) -> String {
    let path = earlier.map(|earlier| format!(" ({})", earlier.path.display())).unwrap_or_default();
    format!(
        "`standin run` runs one job, and has started this one with another program or other arguments{path}. This \
         program would receive that one's results, so it was not started. Use one `standin run` for each job"
    )
}

/// Fails if the command has already finished a job in this directory, or if the job belongs to another program than
/// `own`. Otherwise returns the outcome of the command's earlier job, if there is one.
///
/// Any other outcome may precede a retry, which must not be refused. That includes `returned`, because the library
/// does not see whether `main` has returned an error.
pub(super) fn refuse_second_job(
    dir: &Path,
    own: Option<&ProgramStart>,
    has_started_before: bool,
) -> Result<Option<String>, JobError> {
    let read = |name| fs::read_to_string(dir.join(name)).unwrap_or_default();
    // A process keeps its id when a recovery restarts it. The peer of a Python script does not, so it writes this word.
    let owner = read(LOCK);
    let is_restarted =
        !has_started_before && (owner == std::process::id().to_string() || owner == "restarting");
    let (outcome, earlier) = (read(OUTCOME), ProgramStart::recorded(dir));
    // The launcher removes the outcome before a restart or a resume.
    let was_interrupted = matches!(outcome.trim(), "" | "running");
    let is_other_program =
        own.zip(earlier.as_ref()).is_some_and(|(own, earlier)| !own.continues(earlier, was_interrupted));
    let (refusal, why) = match outcome.trim() {
        "repeated" => (RecordedOutcome::Repeated, SECOND_JOB.into()),
        "finished" | "incomplete" if is_other_program || !is_restarted => {
            (RecordedOutcome::Repeated, SECOND_JOB.into())
        }
        // These outcomes end the run anyway, and say more about it.
        "failed" | "cancelled" | "disagrees" | "refused" if is_other_program => {
            return Err(JobError::Settings(other_program(earlier.as_ref())));
        }
        outcome if is_other_program || outcome == "other-program" => {
            (RecordedOutcome::OtherProgram, other_program(earlier.as_ref()))
        }
        outcome => return Ok((!outcome.is_empty() && !is_restarted).then(|| outcome.to_owned())),
    };
    // A script may ignore this process's exit status.
    if let Ok(record) = RecordFiles::open(dir) {
        record.set_outcome(refusal);
    }
    Err(JobError::Settings(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_that_has_restarted_itself_may_open_a_finished_job() {
        let dir = tempfile::tempdir().unwrap();
        assert!(refuse_second_job(dir.path(), None, false).is_ok());
        RecordFiles::open(dir.path()).unwrap().set_outcome(RecordedOutcome::Finished);
        assert!(refuse_second_job(dir.path(), None, false).is_ok());
        assert!(refuse_second_job(dir.path(), None, true).is_err());
        RecordFiles::open(dir.path()).unwrap().set_outcome(RecordedOutcome::Finished);
        fs::write(dir.path().join(LOCK), "0").unwrap();
        for _ in 0..2 {
            assert!(refuse_second_job(dir.path(), None, false).is_err());
            assert_eq!(fs::read_to_string(dir.path().join(OUTCOME)).unwrap(), "repeated\n");
        }
    }

    #[test]
    fn an_unfinished_job_is_reported_unless_the_process_has_restarted_itself() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(refuse_second_job(dir.path(), None, true).unwrap(), None);
        drop(RecordFiles::open(dir.path()).unwrap());
        assert_eq!(refuse_second_job(dir.path(), None, false).unwrap(), None);
        fs::write(dir.path().join(LOCK), "0").unwrap();
        assert_eq!(refuse_second_job(dir.path(), None, false).unwrap().as_deref(), Some("running"));
    }

    #[test]
    fn another_program_is_neither_a_retry_nor_a_restart() {
        for (outcome, owner, left) in [
            ("returned", "0", "other-program"),
            ("finished", "restarting", "repeated"),
            ("failed", "0", "failed"),
            ("running", "0", "other-program"),
            ("", "0", "other-program"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let is_refused =
                |path| refuse_second_job(dir.path(), Some(&ProgramStart::at(path)), false).is_err();
            assert!(!is_refused("/a/job"));
            ProgramStart::at("/a/job").record(&RecordFiles::open(dir.path()).unwrap());
            for (name, text) in [(OUTCOME, outcome), (LOCK, owner)] {
                fs::write(dir.path().join(name), text).unwrap();
            }
            assert_eq!([is_refused("/a/./job"), is_refused("/b/job")], [false, true], "{outcome}");
            assert_eq!(fs::read_to_string(dir.path().join(OUTCOME)).unwrap().trim(), left);
            assert_eq!(is_refused("/a/job"), left != "failed", "a retry must not hide the refusal");
        }
    }
}
