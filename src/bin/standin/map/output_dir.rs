//! Puts the files of tasks into the directory of `--output`. A file appears there only when it is complete.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};

use super::result::TaskFile;
use crate::run::{ScratchDir, move_into_place, sync_file_system};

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
    /// The names of files from an earlier run that only their own tasks may replace.
    reserved: HashMap<[u8; 16], u32>,
    /// The first existing file that a task's file has replaced with other content.
    pub first_replaced: Option<PathBuf>,
}

/// The files of one task, while their contents arrive.
#[derive(Default)]
pub struct StagedFiles {
    complete: usize,
    /// The next file, and the number of bytes that it lacks.
    open: Option<(File, u64)>,
}

pub fn short_hash(bytes: &[u8]) -> [u8; 16] {
    let mut hash = [0; 16];
    blake3::Hasher::new().update(bytes).finalize_xof().fill(&mut hash);
    hash
}

fn hash(name: &Path) -> [u8; 16] {
    short_hash(name.as_os_str().as_bytes())
}

/// Whether a name from another machine stays within a directory.
pub fn is_relative_name(name: &Path) -> bool {
    name.file_name().is_some() && name.components().all(|part| matches!(part, Component::Normal(_)))
}

/// A resumed job delivers its files again, so a file with the same content is not worth a notice.
fn has_other_content(target: &Path, staged: &Path) -> io::Result<bool> {
    let (old, new) = (target.metadata()?, staged.metadata()?);
    if !old.is_file() || old.len() != new.len() || old.modified()? == new.modified()? {
        return Ok(old.is_file() && old.len() != new.len());
    }
    let (mut old, mut new) = (File::open(target)?, BufReader::with_capacity(1 << 16, File::open(staged)?));
    let mut buffer = vec![];
    while let piece @ [_, ..] = new.fill_buf()? {
        buffer.resize(piece.len(), 0);
        old.read_exact(&mut buffer)?;
        if buffer != piece {
            return Ok(true);
        }
        new.consume(buffer.len());
    }
    Ok(false)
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
            reserved: HashMap::new(),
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

    pub fn reserve(&mut self, index: u32, name: &Path) {
        self.reserved.insert(hash(name), index);
    }

    /// A place for a file that [`Self::publish`] later moves into the directory.
    pub fn staged(&self, name: &str) -> PathBuf {
        self.staging.path().join(name)
    }

    pub fn publish(&self, staged: &Path, name: &Path) -> Result<(), String> {
        let target = self.path.join(name);
        move_into_place(staged, &target).map_err(|e| format!("cannot write {}: {e}", target.display()))
    }

    /// Writes the next stored bytes of these files, and all files up to there that need none.
    pub fn stage(
        &self,
        staged: &mut StagedFiles,
        files: &[TaskFile],
        mut bytes: &[u8],
    ) -> Result<(), String> {
        let mut write = || {
            while let Some(file) = files.get(staged.complete) {
                let (mut open, lacking) = match staged.open.take() {
                    Some(open) => open,
                    None => (
                        self.create_staged(staged.complete, file)?,
                        file.details.map_or(0, |it| it.stored_bytes),
                    ),
                };
                let own;
                (own, bytes) = bytes.split_at(lacking.min(bytes.len() as u64) as usize);
                open.write_all(own)?;
                if let rest @ 1.. = lacking - own.len() as u64 {
                    staged.open = Some((open, rest));
                    break;
                }
                // Some file systems do not let a user set times, which must not cost the content.
                drop(file.modified().map(|time| open.set_modified(time)));
                staged.complete += 1;
            }
            Ok(())
        };
        write().map_err(|e: io::Error| format!("cannot write to {}: {e}", self.path.display()))
    }

    fn create_staged(&self, number: usize, file: &TaskFile) -> io::Result<File> {
        let path = self.staged(&number.to_string());
        let mut open = File::options().write(true).create_new(true).mode(file.mode & 0o777).open(path)?;
        open.write_all(&file.content).map(|()| open)
    }

    pub fn discard(&self, staged: &StagedFiles) {
        (0..=staged.complete).for_each(|number| drop(fs::remove_file(self.staged(&number.to_string()))));
    }

    /// Publishes the staged file with this number. Returns false if its name is taken, so that it is in [`DUPLICATES`].
    pub fn store(
        &mut self,
        index: u32,
        staged: &StagedFiles,
        number: usize,
        name: &Path,
    ) -> Result<bool, String> {
        if !is_relative_name(name) || number >= staged.complete {
            return Err(format!("task {index} has returned an invalid name or size for {}", name.display()));
        }
        let is_free = self.reserved.get(&hash(name)).is_none_or(|owner| *owner == index) && self.claim(name);
        let parent = if is_free { PathBuf::new() } else { Path::new(DUPLICATES).join(index.to_string()) };
        let (target, staged) = (self.path.join(&parent).join(name), self.staged(&number.to_string()));
        if self.first_replaced.is_none() && has_other_content(&target, &staged).unwrap_or(false) {
            self.first_replaced = Some(target);
        }
        self.publish(&staged, &parent.join(name)).map(|()| is_free)
    }

    /// Makes the files durable, because the job's copies are deleted next.
    pub fn sync(&self) -> Result<(), String> {
        sync_file_system(&self.path).map_err(|e| format!("cannot write to {}: {e}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::result::FileDetails;

    #[test]
    fn no_file_replaces_that_of_another_task_or_leaves_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let mut output = OutputDirectory::create(dir.path()).unwrap();
        let mut store = |index: u32, path: &str| {
            let file = TaskFile {
                path: path.as_bytes().to_vec().into(),
                mode: 0o600,
                content: vec![index as u8].into(),
                details: None,
            };
            let mut staged = StagedFiles::default();
            output.stage(&mut staged, &[file], &[]).unwrap();
            let is_free = output.store(index, &staged, 0, path.as_ref());
            output.discard(&staged);
            is_free.map(|is_free| !is_free)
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

    #[test]
    fn stored_bytes_are_split_into_their_files_wherever_the_pieces_end() {
        let contents = [("a", ""), ("b", "123"), ("c", ""), ("d", "45"), ("e", "")];
        let files = contents.map(|(name, content)| TaskFile {
            path: name.as_bytes().to_vec().into(),
            mode: 0o400,
            content: vec![].into(),
            details: Some(FileDetails { stored_bytes: content.len() as u64, modified: (-2, 5) }),
        });
        for piece_bytes in 1..=5 {
            let dir = tempfile::tempdir().unwrap();
            let (mut output, mut staged) =
                (OutputDirectory::create(dir.path()).unwrap(), StagedFiles::default());
            output.reserve(1, "d".as_ref());
            for piece in b"12345".chunks(piece_bytes) {
                assert!(output.store(0, &staged, 4, "e".as_ref()).is_err());
                output.stage(&mut staged, &files, piece).unwrap();
            }
            for (number, (name, content)) in contents.into_iter().enumerate() {
                assert_eq!(output.store(0, &staged, number, name.as_ref()), Ok(name != "d"));
                let path = dir.path().join(if name == "d" { "standin-duplicates/0/d" } else { name });
                assert_eq!(fs::read_to_string(&path).unwrap(), content);
                assert_eq!(path.metadata().unwrap().modified().ok(), files[number].modified());
            }
        }
    }
}
