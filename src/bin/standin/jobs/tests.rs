//! The directories here are written by hand, so they also pin the format that processes record.

use std::fs::{self, File};
use std::os::unix::fs::symlink;

use super::*;

const DEFAULT: &str = "fit-0123456789abcdef";
const DAY: Duration = Duration::from_secs(24 * 3600);

struct JobShelf(tempfile::TempDir);

impl JobShelf {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes a file that is two days old.
    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        File::open(path).unwrap().set_modified(wall_clock() - 2 * DAY).unwrap();
    }

    fn store(&self, dir: &str) {
        for (name, text) in [("mark", "standin1"), ("db/CURRENT", "1"), ("lock", "")] {
            self.write(&format!("{dir}/{name}"), text);
        }
    }

    fn job(&self, dir: &str, outcome: &str) {
        self.store(dir);
        for (name, text) in [("job.json", r#"{"program":"fit"}"#), ("outcome", outcome), ("job.lock", "")] {
            self.write(&format!("{dir}/standin-{name}"), text);
        }
    }

    fn hold(&self, name: &str) -> File {
        self.write(name, "");
        let file = File::open(self.path(name)).unwrap();
        file.lock_shared().unwrap();
        file
    }

    fn jobs(&self) -> Vec<JobDirectory> {
        find::all(Some(self.0.path())).unwrap()
    }

    fn states(&self) -> Vec<&'static str> {
        let mut states = Vec::from_iter(self.jobs().iter().map(|job| job.state().as_str()));
        states.sort_unstable();
        states
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries = walkdir::WalkDir::new(self.0.path()).min_depth(1).sort_by_file_name();
        entries.into_iter().map(|entry| entry.unwrap().into_path()).collect()
    }

    fn delete_old(&self, unfinished: bool) {
        let deletion = JobDeletion { older_than: Some(DAY), unfinished, ..JobDeletion::default() };
        deletion.run(Some(self.0.path()), false).unwrap();
    }

    fn delete(&self, name: &str) -> Result<(), String> {
        let deletion =
            JobDeletion { names: vec![self.path(name)], unfinished: true, ..JobDeletion::default() };
        deletion.run(Some(self.0.path()), false)
    }
}

#[test]
fn only_old_finished_jobs_are_deleted_unless_the_user_asks_for_more() {
    let shelf = JobShelf::new();
    for outcome in ["finished", "failed", "cancelled", "running"] {
        shelf.job(outcome, &format!("{outcome}\n"));
    }
    shelf.store(&format!("{DEFAULT}/of-an-earlier-release"));
    shelf.job("standin-run-a/data-1", "finished");
    shelf.write("standin-run-a/token", "");
    shelf.write("standin-run-a/resumed", "");
    let before = shelf.files();
    let dry_run = JobDeletion { older_than: Some(DAY), dry_run: true, ..JobDeletion::default() };
    dry_run.run(Some(shelf.0.path()), false).unwrap();
    assert_eq!(shelf.files(), before);
    shelf.delete_old(false);
    assert_eq!(shelf.states(), ["cancelled", "failed", "stopped", "stopped", "undelivered"]);
    assert!(shelf.jobs().iter().all(|job| job.program().unwrap() == "fit"));
    fs::write(shelf.path("failed/db/recent"), "").unwrap();
    shelf.delete_old(true);
    assert_eq!(shelf.states(), ["failed"]);
    shelf.delete("failed").unwrap();
    assert!(shelf.files().is_empty());
}

#[test]
fn any_lock_protects_the_whole_job_whatever_it_has_recorded() {
    for lock in ["launcher", "data-1/lock", "data-2/standin-job.lock", "data-3/standin-job.lock"] {
        let shelf = JobShelf::new();
        shelf.write("standin-run-a/token", "");
        shelf.job("standin-run-a/data-1", "finished");
        shelf.job("standin-run-a/data-2", "finished");
        let _held = shelf.hold(&format!("standin-run-a/{lock}"));
        let before = shelf.files();
        shelf.delete_old(true);
        assert!(shelf.delete("standin-run-a").unwrap_err().contains("is running"), "{lock}");
        assert!(shelf.delete("standin-run-a/data-1").is_err());
        assert_eq!(shelf.files(), before, "{lock}");
    }
}

#[test]
fn a_job_that_has_run_since_it_was_found_is_kept() {
    let shelf = JobShelf::new();
    shelf.job("a", "finished");
    let found = shelf.jobs().remove(0);
    fs::write(shelf.path("a/db/recent"), "").unwrap();
    assert!(JobDeletion { older_than: Some(DAY), ..JobDeletion::default() }.delete(&found).is_err());
    shelf.write("a/standin-outcome", "running");
    assert!(JobDeletion::default().delete(&found).is_err());
}

#[test]
#[cfg(target_os = "linux")]
fn a_job_that_other_machines_may_use_is_kept() {
    let shelf = JobShelf::new();
    shelf.job("shared", "running");
    shelf.write("shared/standin-job.json", r#"{"host":"another machine"}"#);
    shelf.job("fit/host/data", "failed");
    shelf.write("fit/host/job", "");
    shelf.write("fit/host/token", "");
    shelf.delete_old(true);
    assert_eq!(shelf.states(), ["elsewhere", "failed"]);
}

#[test]
fn nothing_but_the_files_of_a_job_is_deleted() {
    let (shelf, outside) = (JobShelf::new(), JobShelf::new());
    outside.job("job", "finished");
    shelf.store("service");
    for name in
        ["standin-run-notes/token", "photos/mark", "photos/db/1", "photos/standin-job.json", "mixed/notes"]
    {
        shelf.write(name, "mine");
    }
    shelf.write(&format!("{DEFAULT}/notes/db/1"), "mine");
    for link in ["link", &format!("{DEFAULT}/link")] {
        symlink(outside.path("job"), shelf.path(link)).unwrap();
    }
    let before = [shelf.files(), outside.files()];
    for name in ["", "..", "service", "standin-run-notes", "photos", "missing", DEFAULT] {
        assert!(shelf.delete(name).unwrap_err().contains("is not the name"), "{name}");
    }
    shelf.job("mixed", "finished");
    shelf.job(&format!("{DEFAULT}/host-7400"), "finished");
    symlink(outside.path("job"), shelf.path("mixed/packs")).unwrap();
    shelf.delete_old(true);
    assert_eq!([shelf.files(), outside.files()], before);
}

#[test]
fn a_command_never_guesses_between_jobs_that_run_or_have_one_name() {
    let shelf = JobShelf::new();
    for dir in ["a", "b", "more/b"] {
        shelf.job(dir, "running");
    }
    assert!(find::named(Path::new("b"), &shelf.jobs()).unwrap_err().contains("several jobs"));
    let _first = shelf.hold("a/lock");
    assert_eq!(find::current(shelf.jobs()).unwrap().unwrap().name(), "a");
    let _second = shelf.hold("b/lock");
    assert!(find::current(shelf.jobs()).unwrap_err().contains("--job"));
}
