//! The directories of the attempts on this machine.
//!
//! After `mv {} {out}/`, such a directory has the only copy of a file outside the job, and an edited list or a deletion
//! can drop the job's. It is therefore deleted only once its files are durable in `--output`. In every other case, it
//! moves to a place that is never deleted.
//!
//! The directory of any successful command stays until the job has its result. Until then, the task's next attempt on
//! this machine stores its files instead of running the command again.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::WORK_DIR;
use super::only_copies::{INPUTS_FILE, may_have_only_copy};
use super::result::CommandOutput;
use crate::run::{Console, create_private, remove_tree};

/// The name of `{out}` in the directory of an attempt.
pub const OUT_DIR: &str = "out";
/// In [`WORK_DIR`].
const ATTEMPTS_DIR: &str = "scratch";
/// The name of the place that is never deleted.
pub const KEPT_DIR: &str = "kept";
/// Contains a [`FinishedRecord`].
const FINISHED_FILE: &str = "finished";
/// Exists once the job has the result of this attempt.
const ACCEPTED_FILE: &str = "accepted";

/// A command that has succeeded.
#[derive(Serialize, Deserialize)]
pub struct FinishedCommand {
    pub index: u32,
    /// The result without the files.
    pub output: CommandOutput,
    /// Whether the standard output is in a file, and not in `output`.
    pub has_stdout_file: bool,
}

impl FinishedCommand {
    pub fn started_ms(&self) -> Option<u64> {
        self.output.attempt.as_ref().map(|attempt| attempt.started_ms)
    }
}

#[derive(Serialize, Deserialize)]
struct FinishedRecord<C> {
    /// See [`AttemptDirs::validity`].
    validity: String,
    command: C,
}

struct HeldDir {
    path: PathBuf,
    started_ms: Option<u64>,
}

pub struct AttemptDirs {
    parent: PathBuf,
    kept: PathBuf,
    console: Console,
    /// Identifies the list, which gives an index its meaning, and the boot, because nothing here is synced.
    validity: Option<String>,
    started: AtomicU64,
    empty: Mutex<Vec<PathBuf>>,
    /// Those of successful commands whose tasks have no result yet.
    held: Mutex<HashMap<u32, HeldDir>>,
}

pub fn read_record<T: DeserializeOwned>(path: &Path) -> Option<T> {
    rmp_serde::from_slice(&fs::read(path).ok()?).ok()
}

pub fn write_record(path: &Path, record: &impl Serialize) -> io::Result<()> {
    fs::write(path, rmp_serde::to_vec(record).map_err(io::Error::other)?)
}

fn move_attempt(dir: &Path, kept: &Path) -> io::Result<PathBuf> {
    let place = kept.join(dir.file_name().unwrap_or_default());
    create_private(kept).and_then(|()| fs::rename(dir, &place))?;
    for name in [INPUTS_FILE, FINISHED_FILE, ACCEPTED_FILE] {
        drop(fs::remove_file(place.join(name)));
    }
    Ok(place)
}

fn describe_kept(place: &Path) -> String {
    let name = place.file_name().unwrap_or_default().to_string_lossy();
    format!(
        "an attempt of task {} may have moved or deleted an input, and its files may not have been delivered. They \
         stay in {}; move them back, or delete them",
        name.split('-').next().unwrap_or_default(),
        place.display()
    )
}

/// Must precede the deletion of a data directory. Moves what may be the only copies beside it, and returns the notices.
/// `is_delivered` says that all results of the job are in `--output`.
pub fn keep_only_copies(data_dir: &Path, is_delivered: bool) -> io::Result<Vec<String>> {
    let attempts = fs::read_dir(data_dir.join(WORK_DIR).join(ATTEMPTS_DIR)).into_iter().flatten().flatten();
    let is_needed =
        |dir: &PathBuf| !(is_delivered && dir.join(ACCEPTED_FILE).exists()) && may_have_only_copy(dir);
    let dirs = Vec::from_iter(attempts.map(|entry| entry.path()).filter(is_needed));
    let keep = |dir: &PathBuf| {
        let place = move_attempt(dir, &data_dir.with_file_name(KEPT_DIR)).map_err(|error| {
            io::Error::other(format!(
                "{} may have the only copy of an input ({error}); move it",
                dir.display()
            ))
        })?;
        Ok(describe_kept(&place))
    };
    dirs.iter().map(keep).collect()
}

impl AttemptDirs {
    /// `kept` receives the files that may be the only copies. With `redoes`, no earlier command counts as finished.
    pub fn open(
        data_dir: &Path,
        kept: PathBuf,
        list: &str,
        redoes: bool,
        console: Console,
    ) -> io::Result<Self> {
        let parent = data_dir.join(WORK_DIR).join(ATTEMPTS_DIR);
        create_private(&parent)?;
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
        let (validity, (started, empty, held)) =
            (boot.map(|boot| format!("{list} {boot}")), Default::default());
        let this = Self { parent, kept, console, validity, started, empty, held };
        // No other process uses this data directory, so these are left from one that has stopped.
        for dir in Vec::from_iter(fs::read_dir(&this.parent)?.flatten().map(|entry| entry.path())) {
            match this.read_finished(&dir).filter(|_| !redoes) {
                Some(command) => this.hold(dir, &command),
                None => this.abandon(&dir),
            }
        }
        Ok(this)
    }

    fn held(&self) -> MutexGuard<'_, HashMap<u32, HeldDir>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Renames an empty directory of an earlier attempt, which is cheaper than deleting one and creating another.
    pub fn next(&self, index: u32, started_ms: u64) -> PathBuf {
        let dir = self
            .parent
            .join(format!("{index}-{started_ms}-{}", self.started.fetch_add(1, Ordering::Relaxed)));
        if let Some(empty) = self.empty.lock().ok().and_then(|mut dirs| dirs.pop()) {
            drop(fs::rename(empty, &dir));
        }
        dir
    }

    /// For a successful command that has left no output in its directory.
    pub fn recycle(&self, dir: PathBuf) {
        if fs::read_dir(&dir).is_ok_and(|mut files| files.next().is_none())
            && let Ok(mut dirs) = self.empty.lock()
        {
            dirs.push(dir);
        } else {
            remove_tree(&dir);
        }
    }

    /// Without the record, as on a full disk, the directory later counts as that of an unfinished command.
    pub fn record_finished(&self, dir: &Path, command: &FinishedCommand) {
        if let Some(validity) = self.validity.clone() {
            drop(write_record(&dir.join(FINISHED_FILE), &FinishedRecord { validity, command }));
        }
    }

    fn read_finished(&self, dir: &Path) -> Option<FinishedCommand> {
        let record: FinishedRecord<FinishedCommand> = read_record(&dir.join(FINISHED_FILE))?;
        (Some(record.validity) == self.validity).then_some(record.command)
    }

    /// Keeps the directory until its task has a result.
    pub fn hold(&self, path: PathBuf, command: &FinishedCommand) {
        let earlier = self.held().insert(command.index, HeldDir { path, started_ms: command.started_ms() });
        earlier.inspect(|earlier| self.abandon(&earlier.path));
    }

    /// Returns the directory in which the task's command has succeeded before, if its result is still valid.
    pub fn take_finished(
        &self,
        index: u32,
        is_valid: impl FnOnce(&CommandOutput) -> bool,
    ) -> Option<(PathBuf, FinishedCommand)> {
        let dir = self.held().remove(&index)?.path;
        let command = self.read_finished(&dir).filter(|command| is_valid(&command.output));
        if command.is_none() {
            self.abandon(&dir);
        }
        command.map(|command| (dir, command))
    }

    /// `result` is durable, or `None` if the task has failed. Returns the directory if it must outlast the delivery.
    pub fn note_outcome(&self, index: u32, result: Option<&CommandOutput>) -> Option<PathBuf> {
        let Some(result) = result else {
            let dir = self.held().get(&index)?.path.join(OUT_DIR);
            self.console.notify(&format!(
                "task {index} has failed, but its command has succeeded on this machine before. To use those files, \
                 take them from {} before the job is deleted",
                dir.display()
            ));
            return None;
        };
        let held = self.held().remove(&index)?;
        if held.started_ms != result.attempt.as_ref().map(|attempt| attempt.started_ms) {
            self.abandon(&held.path);
        } else if may_have_only_copy(&held.path) {
            drop(fs::write(held.path.join(ACCEPTED_FILE), ""));
            return Some(held.path);
        } else {
            remove_tree(&held.path);
        }
        None
    }

    /// For a directory whose files will not be delivered.
    pub fn abandon(&self, dir: &Path) {
        if !may_have_only_copy(dir) {
            return remove_tree(dir);
        }
        self.console.notify(&describe_kept(&self.keep(dir)));
    }

    /// Moves the directory to where nothing deletes it, and returns its path.
    pub fn keep(&self, dir: &Path) -> PathBuf {
        move_attempt(dir, &self.kept).unwrap_or_else(|_| dir.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::only_copies::record_inputs;
    use crate::map::result::AttemptRecord;
    use std::time::SystemTime;

    fn open(root: &Path, list: &str, redoes: bool) -> AttemptDirs {
        AttemptDirs::open(root, root.join("kept"), list, redoes, Console::start(false).unwrap()).unwrap()
    }

    fn result(started_ms: u64) -> CommandOutput {
        let attempt = Some(AttemptRecord { started_ms, ..AttemptRecord::default() });
        let sources = Some(crate::map::identity::TaskSources { index: 0, files: vec![] });
        CommandOutput { sources, attempt, ..CommandOutput::default() }
    }

    /// Starts an attempt of task 0 that names `input`.
    fn start(dirs: &AttemptDirs, input: PathBuf) -> PathBuf {
        let dir = dirs.next(0, 7);
        fs::create_dir_all(dir.join(OUT_DIR)).unwrap();
        record_inputs(&dir, [input].iter()).unwrap();
        dir
    }

    #[test]
    fn an_unfinished_attempt_is_kept_only_if_it_has_taken_an_input() {
        for (input, moves) in [("d/a", false), ("d/a", true), ("d", false), ("d", true)] {
            let root = tempfile::tempdir().unwrap();
            let path = |name: &str| root.path().join(name);
            fs::create_dir(path("d")).unwrap();
            fs::write(path("d/a"), "only").unwrap();
            fs::File::open(path("d/a")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            let dir = start(&open(root.path(), "list", false), path(input));
            fs::write(dir.join("out/partial"), "").unwrap();
            if moves {
                fs::rename(path("d/a"), dir.join("out/a")).unwrap();
            }
            open(root.path(), "list", false);
            assert_eq!((dir.exists(), path("kept/0-7-0/out/a").exists()), (false, moves), "{input}");
            assert_eq!(path("kept").exists(), moves);
        }
    }

    #[test]
    fn a_finished_command_counts_only_for_its_list_and_awaits_the_delivery_only_of_its_own_result() {
        let cases = [("list", false, 7), ("list", false, 8), ("other", false, 7), ("list", true, 7)];
        for ((list, redoes, started_ms), is_kept) in cases.into_iter().zip([false, true, true, true]) {
            let root = tempfile::tempdir().unwrap();
            let (first, input) = (open(root.path(), "list", false), root.path().join("a"));
            fs::write(&input, "only").unwrap();
            let dir = start(&first, input.clone());
            fs::rename(input, dir.join("out/a")).unwrap();
            first.record_finished(
                &dir,
                &FinishedCommand { index: 0, output: result(7), has_stdout_file: false },
            );
            let second = open(root.path(), list, redoes);
            second.note_outcome(0, None);
            assert_eq!(dir.exists(), list == "list" && !redoes);
            let awaits_delivery = second.note_outcome(0, Some(&result(started_ms))).is_some();
            assert_eq!((dir.exists(), awaits_delivery), (!is_kept, !is_kept));
            assert!(keep_only_copies(root.path(), true).unwrap().is_empty());
            assert_eq!(root.path().join("kept/0-7-0/out/a").exists(), is_kept);
        }
    }
}
