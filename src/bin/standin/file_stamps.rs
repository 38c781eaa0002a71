//! Tells whether the files that a task has used have changed since it ran.
//!
//! The stamps are stored with the task's result or progress. They are taken afterwards, because a task may rewrite its
//! input. Each stamp of an existing file has its location and its final version, and at that location any other version
//! is a change. On another machine, a copy may have another time, or lack the task's edit.
//!
//! Repeating a task repeats its side effects, so only a changed input causes that. Any weaker sign causes a notice.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use serde_bytes::{ByteArray, ByteBuf};

use crate::machine::host_name;
use crate::screen::plain;

/// The content of a file is compared up to this size. Of a larger one, only both ends and the times are.
pub const WHOLE_BYTES: u64 = 4 << 20;
const END_BYTES: u64 = 64 << 10;
const DIGESTS_KEPT: usize = 1024;
/// The number of files that are named for each kind of doubt.
const DOUBTS_SHOWN: usize = 10;
/// File systems round their times, and use a coarse clock. In nanoseconds.
const TIME_PRECISION: i64 = 20_000_000;

/// Jobs store it, so later releases must read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileStamp {
    name: ByteBuf,
    role: FileRole,
    /// When the stamp was taken, in nanoseconds since 1970.
    taken: i64,
    state: StampedState,
}

impl FileStamp {
    /// For a scope or round that has handled the failure of a task.
    pub fn of_failed_task() -> Self {
        Self { name: ByteBuf::new(), role: FileRole::Possible, taken: now(), state: StampedState::FailedTask }
    }

    /// The name of a file that all tasks have.
    pub fn shared_name(&self) -> Option<&Path> {
        (self.role >= FileRole::Shared).then(|| self.path())
    }

    pub fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.name))
    }

    /// Whether a repetition of the task would find another file than its first run, because of that run.
    pub fn is_altered_by_task(&self) -> bool {
        self.effect() == Some(TaskEffect::Rewritten) || self.state == StampedState::Deleted
    }

    fn effect(&self) -> Option<TaskEffect> {
        if let StampedState::Existing(file) = &self.state { Some(file.effect) } else { None }
    }

    /// Combines this stamp with an earlier one of the same scope or loop. If the file has changed between them, the
    /// program writes it, so a later change is only a doubt.
    pub fn following(mut self, earlier: &Self) -> Self {
        let content = |state: &StampedState| match *state {
            StampedState::Existing(file) if file.effect == TaskEffect::Unchanged => Some(file.content()),
            _ => None,
        };
        let is_same = content(&self.state) == content(&earlier.state);
        if matches!(self.state, StampedState::Listing(_)) {
            // A loop that lists a changing directory usually writes to it.
            self.role = if self.state == earlier.state { earlier.role } else { FileRole::Possible };
            return self;
        }
        self.role = self.role.min(earlier.role);
        if let StampedState::Existing(file) = &mut self.state
            && (file.effect == TaskEffect::Rewritten || (file.effect == TaskEffect::Unchanged && !is_same))
        {
            (self.role, file.effect) = (FileRole::Possible, TaskEffect::Rewritten);
        }
        self
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum StampedState {
    Existing(StampedFile),
    /// The task has deleted its input, so a later file with this name is another one.
    Deleted,
    /// A directory that a scope has listed, with a digest of the names in it.
    Listing(ByteArray<16>),
    /// No file, but another reason to doubt the result of a scope or round.
    FailedTask,
}

/// A file as its task has left it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct StampedFile {
    /// A digest of the machine and the path.
    location: ByteArray<16>,
    version: FileVersion,
    digest: ByteArray<16>,
    effect: TaskEffect,
    /// The content before the task has rewritten it, which the copies of other machines still have.
    original: Option<FileContent>,
}

impl StampedFile {
    fn content(&self) -> FileContent {
        FileContent { size: self.version.size, digest: self.digest }
    }
}

/// What has happened to a file while its task ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum TaskEffect {
    Unchanged,
    /// The user may have done that instead of the task.
    Rewritten,
    Created,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct FileContent {
    size: u64,
    /// That of its [`sample`].
    digest: ByteArray<16>,
}

/// How a file differs from its stamp.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FileDifference {
    Changed,
    /// The task has written it here.
    Missing,
    /// A large file at another location has another time. It may be an equal copy, or a replacement on shared storage.
    OtherTime,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct FileVersion {
    inode: u64,
    size: u64,
    modified: i64,
    /// Unlike `modified`, no program can choose this time.
    touched: i64,
}

impl FileVersion {
    /// Returns `None` unless this is a regular file.
    fn of(path: &Path) -> Option<Self> {
        let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        let time = |seconds: i64, rest: i64| seconds.saturating_mul(1_000_000_000).saturating_add(rest);
        let (modified, touched) =
            (time(file.mtime(), file.mtime_nsec()), time(file.ctime(), file.ctime_nsec()));
        Some(Self { inode: file.ino(), size: file.len(), modified, touched })
    }
}

fn now() -> i64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_nanos() as i64)
}

fn short_digest(bytes: &[u8]) -> ByteArray<16> {
    ByteArray::new(blake3::hash(bytes).as_bytes().first_chunk().copied().unwrap_or_default())
}

fn location_of(path: &Path) -> ByteArray<16> {
    let path = std::path::absolute(path).unwrap_or_default();
    short_digest(&[host_name().as_bytes(), b"\n", path.as_os_str().as_bytes()].concat())
}

/// Whether a name fits a pattern whose only special character is `*`.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let pieces = Vec::from_iter(pattern.split(|byte| *byte == b'*'));
    let [first, middle @ .., last] = &pieces[..] else { return pattern == name };
    let rest = name.strip_prefix(*first).and_then(|rest| rest.strip_suffix(*last));
    let after = |rest: &'_ [u8], piece: &[u8]| (0..=rest.len()).find(|at| rest[*at..].starts_with(piece));
    let mut pieces = middle.iter();
    rest.and_then(|rest| {
        pieces.try_fold(rest, |rest, piece| Some(&rest[after(rest, piece)? + piece.len()..]))
    })
    .is_some()
}

/// Takes a directory, or a pattern in one. Hidden names and Python's caches come and go, so they are omitted.
fn listing_digest(path: &Path) -> Option<ByteArray<16>> {
    let pattern = path.file_name().map(OsStr::as_bytes).filter(|name| name.contains(&b'*'));
    let dir = if pattern.is_some() { path.parent()? } else { path };
    let names = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.file_name().into_encoded_bytes());
    let is_listed = |name: &Vec<u8>| {
        !name.starts_with(b".") && name != b"__pycache__" && pattern.is_none_or(|it| matches(it, name))
    };
    Some(short_digest(&Vec::from_iter(BTreeSet::from_iter(names.filter(is_listed))).join(&0)))
}

/// The content of a file, or both ends of a large one.
pub fn sample(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?, vec![]);
    if file.metadata()?.len() <= WHOLE_BYTES {
        return file.take(WHOLE_BYTES).read_to_end(&mut bytes).map(|_| bytes);
    }
    (&file).take(END_BYTES).read_to_end(&mut bytes)?;
    file.seek(SeekFrom::End(-END_BYTES.cast_signed()))?;
    file.take(END_BYTES).read_to_end(&mut bytes).map(|_| bytes)
}

/// Stamps and checks the files whose names are relative to one directory.
#[derive(Default)]
pub struct FileStamper {
    directory: PathBuf,
    /// Many tasks may name the same file.
    digests: Mutex<HashMap<FileVersion, ByteArray<16>>>,
    /// The files that have been reported for each kind of doubt.
    reported: Mutex<HashMap<&'static str, HashSet<PathBuf>>>,
}

impl FileStamper {
    pub fn in_directory(directory: PathBuf) -> Self {
        Self { directory, ..Self::default() }
    }

    fn digest(&self, path: &Path, version: FileVersion) -> Option<ByteArray<16>> {
        let digests = || self.digests.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(digest) = digests().get(&version) {
            return Some(*digest);
        }
        // Another write could still get the same times.
        let is_settled = now() > version.touched.saturating_add(TIME_PRECISION);
        let digest = short_digest(&sample(path).ok()?);
        let mut digests = digests();
        if digests.len() >= DIGESTS_KEPT {
            digests.clear();
        }
        digests.extend(is_settled.then_some((version, digest)));
        Some(digest)
    }

    /// A missing input is no change, because only some machines may have it.
    fn compare(&self, stamp: &FileStamp) -> Option<FileDifference> {
        let path = self.directory.join(stamp.path());
        let found = FileVersion::of(&path);
        let is_touched = found.is_some_and(|it| it.touched.saturating_add(TIME_PRECISION) > stamp.taken);
        let file = match stamp.state {
            StampedState::Existing(file) => file,
            StampedState::Deleted => return is_touched.then_some(FileDifference::Changed),
            StampedState::Listing(digest) => {
                return (listing_digest(&path)? != digest).then_some(FileDifference::Changed);
            }
            StampedState::FailedTask => return None,
        };
        if found == Some(file.version) && !is_touched {
            return None;
        }
        let is_here = file.location == location_of(&path);
        let Some(version) = found else {
            return (is_here && file.effect != TaskEffect::Unchanged).then_some(FileDifference::Missing);
        };
        let is_later_version = is_here || is_touched;
        let may_have = |content: FileContent| {
            content.size == version.size && self.digest(&path, version).is_none_or(|it| it == content.digest)
        };
        let is_unedited_copy = !is_here && file.original.is_some_and(may_have);
        if is_unedited_copy || (file.effect == TaskEffect::Created && !is_later_version) {
            None
        } else if !may_have(file.content()) {
            Some(FileDifference::Changed)
        } else if version.size > WHOLE_BYTES && version.modified != file.version.modified {
            Some(if is_later_version { FileDifference::Changed } else { FileDifference::OtherTime })
        } else {
            None
        }
    }

    /// Says which input has changed. Otherwise reports its doubts, with the option that would `redo` the task.
    ///
    /// Other tasks may write the same files as this one, except for an input that it has rewritten.
    pub fn check(&self, stamps: &[FileStamp], redo: &dyn Fn() -> String) -> Result<(), String> {
        let is_own = |stamp: &FileStamp| stamp.role == FileRole::Input && stamp.is_altered_by_task();
        self.check_with_owner(stamps.iter(), is_own, |_| redo())
    }

    /// Like [`Self::check`]. `is_own` says that no other task writes a file that this task has written. Any other such
    /// file is expected to change, like a common log.
    pub fn check_with_owner<'a>(
        &self,
        stamps: impl Iterator<Item = &'a FileStamp>,
        is_own: impl Fn(&FileStamp) -> bool,
        redo: impl Fn(&FileStamp) -> String,
    ) -> Result<(), String> {
        let mut doubts = vec![];
        for stamp in stamps {
            let is_written = matches!(stamp.effect(), Some(TaskEffect::Rewritten | TaskEffect::Created));
            let may_change = is_written && stamp.role != FileRole::Possible && !is_own(stamp);
            let difference = self.compare(stamp).filter(|it| *it == FileDifference::Missing || !may_change);
            let doubt = match difference {
                Some(FileDifference::Missing) => {
                    "is missing, but the task that has written it is not repeated"
                }
                Some(FileDifference::OtherTime) => {
                    "has another time than on the machine of its task, which is not repeated"
                }
                Some(FileDifference::Changed) if stamp.role == FileRole::Possible => {
                    "has changed, but the tasks that may read it are not repeated"
                }
                Some(FileDifference::Changed) => {
                    return Err(format!("{} has changed", stamp.path().display()));
                }
                None if stamp.effect() == Some(TaskEffect::Rewritten) => {
                    "changed while its task ran, which is not repeated because it may have done that itself"
                }
                None if stamp.state == StampedState::FailedTask => {
                    "has failed in a finished scope or round, and is not retried"
                }
                None => continue,
            };
            doubts.push((stamp, doubt));
        }
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        for (stamp, doubt) in doubts {
            let name = if stamp.state == StampedState::FailedTask { "a task".as_ref() } else { stamp.path() };
            let names = reported.entry(doubt).or_default();
            if names.len() < DOUBTS_SHOWN && names.insert(name.to_owned()) {
                let end =
                    if names.len() == DOUBTS_SHOWN { ". Further such files are not listed" } else { "" };
                let text = format!(
                    "{} {doubt}; if that is wrong, run again with {}{end}",
                    name.display(),
                    redo(stamp)
                );
                drop(writeln!(io::stderr(), "standin: {}", plain(&text)));
            }
        }
        Ok(())
    }

    /// Whether a check has advised an option that repeats a task.
    pub fn has_reported_doubts(&self) -> bool {
        !self.reported.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    pub fn for_attempt(&self) -> TaskFiles<'_> {
        TaskFiles { stamper: self, files: BTreeMap::new(), lists_directories: false }
    }

    /// For the function of a scope or loop, which also depends on the names in the directories that it lists.
    pub fn for_step(&self) -> TaskFiles<'_> {
        TaskFiles { lists_directories: true, ..self.for_attempt() }
    }
}

/// What a name says about a file. The first role that applies counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FileRole {
    /// It is a value of the task.
    Input,
    /// The name is made from such a value. The file is an output if the task writes to it.
    Derived,
    /// All tasks have the name. The file is an input unless the task writes to it.
    Shared,
    /// The code has this text, which may also be the name of a log.
    Possible,
    /// The user has said that it affects no result. It gets no stamp.
    Ignored,
}

struct NamedFile {
    role: FileRole,
    /// Its version at the start of the attempt.
    first: Option<FileVersion>,
    /// Only a file of this task has one, in case the task rewrites it.
    first_digest: Option<ByteArray<16>>,
}

/// The files of one attempt.
pub struct TaskFiles<'a> {
    stamper: &'a FileStamper,
    files: BTreeMap<PathBuf, NamedFile>,
    lists_directories: bool,
}

impl TaskFiles<'_> {
    pub fn add(&mut self, name: &Path, role: FileRole) {
        let examine = || {
            let path = self.stamper.directory.join(name);
            let first = FileVersion::of(&path);
            let first_digest =
                first.filter(|_| role < FileRole::Shared).and_then(|it| self.stamper.digest(&path, it));
            NamedFile { role, first, first_digest }
        };
        let known = self.files.entry(name.to_owned()).or_insert_with(examine);
        known.role = role.min(known.role);
    }

    /// For a file that has been read. It may be known already, also under another spelling of its name.
    pub fn add_opened(&mut self, name: &Path) {
        let spellings = [name.to_owned(), self.stamper.directory.join(name), Path::new(".").join(name)];
        match spellings.iter().find(|it| self.files.contains_key(*it)) {
            Some(known) if self.files[known].role == FileRole::Ignored => {}
            Some(known) => self.add(known, FileRole::Shared),
            None => self.add(name, FileRole::Derived),
        }
    }

    /// Progress gets no stamp of a file that the task is writing.
    pub fn stamps(&self, has_finished: bool) -> Vec<FileStamp> {
        let stamp = |(name, NamedFile { role, first, first_digest }): (&PathBuf, &NamedFile)| {
            let (path, taken) = (self.stamper.directory.join(name), now());
            let name = ByteBuf::from(name.as_os_str().as_bytes());
            if self.lists_directories && (path.is_dir() || (first.is_none() && name.contains(&b'*'))) {
                // Scripts write logs and results into their working directory.
                let role = if name == b"." { FileRole::Possible } else { *role };
                return Some(FileStamp {
                    name,
                    role,
                    taken,
                    state: StampedState::Listing(listing_digest(&path)?),
                });
            }
            let last = FileVersion::of(&path);
            let was_rewritten = last != *first;
            if was_rewritten && (!has_finished || *role == FileRole::Possible) {
                return None;
            }
            let state = match last {
                None => first.filter(|_| *role < FileRole::Shared).map(|_| StampedState::Deleted)?,
                Some(version) => {
                    let effect = match first {
                        None => TaskEffect::Created,
                        Some(_) if was_rewritten => TaskEffect::Rewritten,
                        Some(_) => TaskEffect::Unchanged,
                    };
                    let original = first.zip(*first_digest).filter(|_| was_rewritten);
                    StampedState::Existing(StampedFile {
                        location: location_of(&path),
                        version,
                        digest: self.stamper.digest(&path, version)?,
                        effect,
                        original: original.map(|(first, digest)| FileContent { size: first.size, digest }),
                    })
                }
            };
            Some(FileStamp { name, role: *role, taken, state })
        };
        self.files.iter().filter(|(_, file)| file.role != FileRole::Ignored).filter_map(stamp).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;
    use std::time::Duration;

    use super::*;

    /// Stamps a file of this size after `task` has run, and checks it after `edit`.
    fn has_changed(size: u64, role: FileRole, task: fn(&Path), edit: fn(&Path)) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let (stamper, path) = (FileStamper::in_directory(dir.path().into()), dir.path().join("a"));
        let file = File::create(&path).unwrap();
        file.set_len(size).and_then(|()| file.set_modified(UNIX_EPOCH + Duration::from_secs(9))).unwrap();
        let mut files = stamper.for_attempt();
        files.add("a".as_ref(), role);
        files.add("missing".as_ref(), role);
        task(&path);
        let stamps = files.stamps(true);
        edit(&path);
        stamper.check(&stamps, &String::new).inspect_err(|why| assert_eq!(why, "a has changed")).is_err()
    }

    fn write(path: &Path, byte: u8) {
        let file = File::options().write(true).open(path).unwrap();
        file.write_all_at(&[byte], file.metadata().unwrap().len() / 2).unwrap();
    }

    #[test]
    fn an_edit_is_a_change_but_a_new_time_or_a_deletion_is_not() {
        let touch = |path: &Path| File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        for size in [10, WHOLE_BYTES + 1] {
            let after = |edit| has_changed(size, FileRole::Input, |_| (), edit);
            assert!(after(|path| write(path, 1)) && after(|path| fs::write(path, "").unwrap()));
            assert!(!after(|_| ()) && !after(|path| fs::remove_file(path).unwrap()));
            assert_eq!(after(touch), size > WHOLE_BYTES, "only a small file is compared whole");
        }
    }

    #[test]
    fn a_task_may_rewrite_its_input_and_any_other_file_that_it_writes_is_an_output() {
        let (task, edit) = (|path: &Path| write(path, 1), |path: &Path| write(path, 2));
        assert!(
            !has_changed(10, FileRole::Input, task, |_| ()) && has_changed(10, FileRole::Input, task, edit)
        );
        assert!(!has_changed(10, FileRole::Derived, task, edit));
        assert!(has_changed(10, FileRole::Derived, |_| (), edit));
    }

    #[test]
    fn the_unedited_copy_of_a_rewritten_input_is_a_change_only_where_the_task_has_run() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let stampers = dirs.each_ref().map(|dir| FileStamper::in_directory(dir.path().into()));
        let write = |at: usize, text| fs::write(dirs[at].path().join("a"), text).unwrap();
        write(0, "old");
        let mut files = stampers[0].for_attempt();
        files.add("a".as_ref(), FileRole::Input);
        write(0, "edited");
        let stored = rmp_serde::to_vec(&files.stamps(true)).unwrap();
        let stamps: Vec<FileStamp> = rmp_serde::from_slice(&stored).unwrap();
        for (at, text, has_changed) in [(1, "old", false), (1, "new", true), (0, "old", true)] {
            write(at, text);
            assert_eq!(stampers[at].check(&stamps, &String::new).is_err(), has_changed, "{text} at {at}");
        }
    }

    #[test]
    fn every_file_that_changes_during_its_task_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let stamper = FileStamper::in_directory(dir.path().into());
        for (name, role) in [("a", FileRole::Input), ("b", FileRole::Derived), ("c", FileRole::Shared)] {
            let mut files = stamper.for_attempt();
            fs::write(dir.path().join(name), "old").unwrap();
            files.add(name.as_ref(), role);
            fs::write(dir.path().join(name), "edited").unwrap();
            assert_eq!(stamper.check(&files.stamps(true), &String::new), Ok(()));
        }
        assert_eq!(stamper.reported.lock().unwrap().values().flatten().count(), 3);
    }

    #[test]
    fn an_older_large_file_with_another_time_is_a_change_where_the_task_has_run_and_a_doubt_elsewhere() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        for (dir, seconds) in dirs.iter().zip([5, 9]) {
            let file = File::create(dir.path().join("a")).unwrap();
            file.set_len(WHOLE_BYTES + 1).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
        }
        let [here, elsewhere] = dirs.each_ref().map(|dir| FileStamper::in_directory(dir.path().into()));
        let mut files = here.for_attempt();
        files.add("a".as_ref(), FileRole::Input);
        let mut stamps = files.stamps(true);
        stamps[0].taken += 60_000_000_000;
        assert_eq!((elsewhere.check(&stamps, &String::new), elsewhere.has_reported_doubts()), (Ok(()), true));
        assert_eq!((here.check(&stamps, &String::new), here.has_reported_doubts()), (Ok(()), false));
        fs::rename(dirs[1].path(), dirs[0].path().join("b")).unwrap();
        fs::rename(dirs[0].path().join("b/a"), dirs[0].path().join("a")).unwrap();
        assert_eq!(here.check(&stamps, &String::new), Err("a has changed".into()));
    }
}
