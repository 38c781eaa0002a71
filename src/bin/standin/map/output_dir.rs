//! Puts the files of tasks into the directory of `--output`. A file appears there only when it is complete.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};

use super::result::TaskFile;
use crate::run::{ScratchDir, move_into_place};

/// Receives the files whose names other tasks have used, in a directory for each task.
pub const DUPLICATES: &str = "standin-duplicates";

#[derive(Clone, Copy, PartialEq, Eq)]
enum NameUse {
    File,
    Directory,
}

pub struct OutputDirectory {
    pub path: PathBuf,
    /// Holds files until they are complete.
    staging: ScratchDir,
    /// The names that this job has used, by their hashes.
    names: HashMap<[u8; 16], NameUse>,
    /// The first existing file that a task's file has replaced with other content.
    pub first_replaced: Option<PathBuf>,
}

fn hash(name: &Path) -> [u8; 16] {
    let mut hash = [0; 16];
    blake3::Hasher::new().update(name.as_os_str().as_bytes()).finalize_xof().fill(&mut hash);
    hash
}

/// Whether a name from another machine stays within a directory.
pub fn is_relative_name(name: &Path) -> bool {
    name.file_name().is_some() && name.components().all(|part| matches!(part, Component::Normal(_)))
}

/// A resumed job delivers its files again, so a file with the same content is not worth a notice.
fn has_other_content(path: &Path, content: &[u8]) -> bool {
    let Some(found) = path.metadata().ok().filter(|found| found.is_file()) else { return false };
    found.len() != content.len() as u64 || std::fs::read(path).is_ok_and(|old| old != content)
}

impl OutputDirectory {
    pub fn create(path: &Path) -> Result<Self, String> {
        let staging = ScratchDir::create(path);
        let staging =
            staging.map_err(|e| format!("--output {} is not a writable directory: {e}", path.display()))?;
        Ok(Self {
            path: path.into(),
            staging,
            names: [(hash(DUPLICATES.as_ref()), NameUse::File)].into(),
            first_replaced: None,
        })
    }

    /// Reserves a name for a file. Returns false if it is taken, also as that of a directory, or lies below a file.
    pub fn claim(&mut self, name: &Path) -> bool {
        let parents = Vec::from_iter(name.ancestors().skip(1).map(hash));
        let is_free = !self.names.contains_key(&hash(name))
            && parents.iter().all(|parent| self.names.get(parent) != Some(&NameUse::File));
        if is_free {
            self.names.extend(parents.into_iter().map(|parent| (parent, NameUse::Directory)));
            self.names.insert(hash(name), NameUse::File);
        }
        is_free
    }

    /// A place for a file that [`Self::publish`] later moves into the directory.
    pub fn staged(&self, name: &str) -> PathBuf {
        self.staging.path().join(name)
    }

    pub fn publish(&self, staged: &Path, name: &Path) -> Result<(), String> {
        let target = self.path.join(name);
        move_into_place(staged, &target).map_err(|e| format!("cannot write {}: {e}", target.display()))
    }

    /// Stores a file of the task `index`. Returns its name if that was taken, so that the file is in [`DUPLICATES`].
    pub fn store<'a>(&mut self, index: u32, file: &'a TaskFile) -> Result<Option<&'a Path>, String> {
        let name = Path::new(OsStr::from_bytes(&file.path));
        if !is_relative_name(name) {
            return Err(format!("task {index} has returned the invalid file name {}", name.display()));
        }
        let (is_free, staged) = (self.claim(name), self.staged("file"));
        let created = File::options().write(true).create_new(true).mode(file.mode & 0o777).open(&staged);
        let written = created.and_then(|mut staged| staged.write_all(&file.content));
        written.map_err(|e| format!("cannot write to {}: {e}", self.path.display()))?;
        let parent = if is_free { PathBuf::new() } else { Path::new(DUPLICATES).join(index.to_string()) };
        let target = self.path.join(&parent).join(name);
        if self.first_replaced.is_none() && has_other_content(&target, &file.content) {
            self.first_replaced = Some(target);
        }
        self.publish(&staged, &parent.join(name)).map(|()| (!is_free).then_some(name))
    }

    /// Makes the files durable, because the job's copies are deleted next.
    pub fn sync(&self) -> Result<(), String> {
        sync_file_system(&self.path).map_err(|e| format!("cannot write to {}: {e}", self.path.display()))
    }
}

/// One call is much faster than one for each of many small files.
#[cfg(target_os = "linux")]
fn sync_file_system(dir: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(dir)?)?)
}

#[cfg(not(target_os = "linux"))]
fn sync_file_system(dir: &Path) -> io::Result<()> {
    rustix::fs::sync();
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_file_replaces_that_of_another_task_or_leaves_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let mut output = OutputDirectory::create(dir.path()).unwrap();
        let mut store = |index: u32, path: &str| {
            let file = TaskFile {
                path: path.as_bytes().to_vec().into(),
                mode: 0o600,
                content: vec![index as u8].into(),
            };
            output.store(index, &file).map(|taken| taken.is_some())
        };
        let names = ["d/a", "d/b", "d/a", "d", "d/a/x", "standin-duplicates/2/d/a"];
        let are_taken =
            Vec::from_iter(names.iter().zip(0..).map(|(name, index)| store(index, name).unwrap()));
        assert_eq!(are_taken, [false, false, true, true, true, true]);
        for name in ["", "../a", "/a", "d/../../a"] {
            assert!(store(9, name).is_err(), "{name}");
        }
        let read = |name: &str| std::fs::read(dir.path().join(name)).unwrap();
        assert_eq!(
            [read("d/a"), read("standin-duplicates/2/d/a"), read("standin-duplicates/3/d")],
            [[0], [2], [3]]
        );
    }
}
