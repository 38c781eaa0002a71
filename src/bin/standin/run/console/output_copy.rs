//! Keeps a copy of the standard output of each run, because a successful run deletes its job.
//!
//! The printed command that continues a job lacks the user's `> FILE`, and a shell that is given one empties the file
//! even if the command is then refused. So neither a terminal nor a file is a safe place for the only result.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::access::{time_prefix, wall_clock};
use crate::run::{create_private, default_parent};
use crate::screen::size;

const LIFETIME: Duration = Duration::from_hours(7 * 24);
/// The limit for all copies together.
const MAX_BYTES: u64 = 2_000_000_000;
/// Ends the name of a copy that is only a precaution. The oldest of these make room for any new copy.
const PRECAUTION_SUFFIX: &str = ".spare";

pub(super) fn directory() -> PathBuf {
    default_parent().with_file_name("standin-output")
}

/// It has no name, so a run that does not succeed leaves nothing behind.
struct UnsavedCopy {
    file: File,
    /// The number of bytes that may still be written.
    room: u64,
}

pub(super) struct OutputCopy {
    dir: PathBuf,
    /// Whether the user may have no other. Otherwise the copy is a precaution, which is made and missed silently.
    is_needed: bool,
    /// It is `None` until there is output.
    unsaved: Option<io::Result<UnsavedCopy>>,
}

impl OutputCopy {
    pub(super) fn of(stdout: &File, is_continuation: bool, dir: PathBuf) -> Self {
        let is_file = stdout.metadata().is_ok_and(|file| file.is_file());
        Self { dir, is_needed: is_continuation && !is_file, unsaved: None }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        let unsaved = self.unsaved.take().unwrap_or_else(|| UnsavedCopy::create(&self.dir));
        self.unsaved = Some(unsaved.and_then(|copy| copy.append(bytes)));
    }

    /// Makes the copy durable, and returns its path if it is needed and there was output.
    pub(super) fn save(self) -> Result<Option<PathBuf>, String> {
        let suffix = if self.is_needed { "" } else { PRECAUTION_SUFFIX };
        let saved = self.unsaved.map(|copy| copy?.save(&self.dir, suffix)).transpose();
        let saved = if self.is_needed { saved } else { Ok(None) };
        saved.map_err(|e| format!("cannot copy the standard output to {}: {e}", self.dir.display()))
    }
}

struct SavedCopy {
    path: PathBuf,
    bytes: u64,
    modified: SystemTime,
    is_precaution: bool,
}

/// Deletes the expired copies, and returns the others, newest first.
fn saved_copies(dir: &Path) -> io::Result<Vec<SavedCopy>> {
    let mut copies = vec![];
    for entry in fs::read_dir(dir)?.flatten() {
        let Ok(file) = entry.metadata() else { continue };
        let (path, modified) = (entry.path(), file.modified()?);
        if wall_clock().duration_since(modified).is_ok_and(|age| age > LIFETIME) {
            drop(fs::remove_file(path));
        } else {
            let is_precaution = path.to_string_lossy().ends_with(PRECAUTION_SUFFIX);
            copies.push(SavedCopy { path, bytes: file.len(), modified, is_precaution });
        }
    }
    copies.sort_by_key(|copy| Reverse(copy.modified));
    Ok(copies)
}

impl UnsavedCopy {
    fn create(dir: &Path) -> io::Result<Self> {
        create_private(dir)?;
        let needed = saved_copies(dir)?.into_iter().filter(|copy| !copy.is_precaution);
        let room = needed.fold(MAX_BYTES, |room, copy| room.saturating_sub(copy.bytes));
        Ok(Self { file: tempfile::tempfile_in(dir)?, room })
    }

    fn append(mut self, bytes: &[u8]) -> io::Result<Self> {
        let is_full = || io::Error::other(format!("the copies there would exceed {}", size(MAX_BYTES)));
        self.room = self.room.checked_sub(bytes.len() as u64).ok_or_else(is_full)?;
        self.file.write_all(bytes).map(|()| self)
    }

    fn save(mut self, dir: &Path, suffix: &str) -> io::Result<PathBuf> {
        let earlier = saved_copies(dir)?;
        let mut named =
            tempfile::Builder::new().prefix(&time_prefix()).rand_bytes(4).suffix(suffix).tempfile_in(dir)?;
        self.file.rewind()?;
        io::copy(&mut self.file, named.as_file_mut())?;
        named.as_file().sync_all()?;
        File::open(dir)?.sync_all()?;
        let (_, path) = named.keep()?;
        for older in earlier.into_iter().filter(|copy| copy.is_precaution) {
            match self.room.checked_sub(older.bytes) {
                Some(room) => self.room = room,
                None => drop(fs::remove_file(older.path)),
            }
        }
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy_of(pieces: &[&str], dir: &Path) -> OutputCopy {
        let mut copy = OutputCopy::of(&File::open("/dev/null").unwrap(), true, dir.into());
        pieces.iter().for_each(|piece| copy.write(piece.as_bytes()));
        copy
    }

    #[test]
    fn only_a_saved_copy_with_output_leaves_a_file() {
        let dir = tempfile::tempdir().unwrap();
        drop(copy_of(&["ab"], dir.path()));
        assert_eq!(copy_of(&[], dir.path()).save(), Ok(None));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        let path = copy_of(&["ab", "cd"], dir.path()).save().unwrap().unwrap();
        assert_eq!(fs::read(path).unwrap(), b"abcd");
    }

    fn save_precaution(dir: &Path) {
        let mut copy = OutputCopy::of(&tempfile::tempfile().unwrap(), true, dir.into());
        copy.write(b"ab");
        assert_eq!(copy.save(), Ok(None));
    }

    #[test]
    fn a_precaution_neither_fails_nor_takes_the_room_of_a_needed_copy() {
        let dir = tempfile::tempdir().unwrap();
        File::create(dir.path().join("needed")).unwrap().set_len(MAX_BYTES - 3).unwrap();
        save_precaution(dir.path());
        let needed = copy_of(&["ab"], dir.path()).save().unwrap().unwrap();
        save_precaution(dir.path());
        let left = Vec::from_iter(saved_copies(dir.path()).unwrap().into_iter().map(|copy| copy.path));
        assert!(left.len() == 2 && left.contains(&needed) && left.contains(&dir.path().join("needed")));
    }

    #[test]
    fn the_oldest_precaution_makes_room_for_a_new_one() {
        let dir = tempfile::tempdir().unwrap();
        let [old, recent] = [2, 1].map(|hours| {
            let path = dir.path().join(format!("{hours}{PRECAUTION_SUFFIX}"));
            let file = File::create(&path).unwrap();
            file.set_len(MAX_BYTES / 2).unwrap();
            file.set_modified(wall_clock() - Duration::from_hours(hours)).unwrap();
            path
        });
        drop(copy_of(&["of a run that fails"], dir.path()));
        assert!(old.exists());
        save_precaution(dir.path());
        let left = saved_copies(dir.path()).unwrap();
        assert_eq!((left.len(), left[0].bytes, &left[1].path), (2, 2, &recent));
    }

    #[test]
    fn a_needed_copy_makes_room_only_when_it_expires() {
        let dir = tempfile::tempdir().unwrap();
        let older = File::create(dir.path().join("older")).unwrap();
        older.set_len(MAX_BYTES - 3).unwrap();
        assert!(copy_of(&["ab", "cd", "e"], dir.path()).save().unwrap_err().contains("would exceed"));
        older.set_modified(wall_clock() - LIFETIME * 2).unwrap();
        assert!(copy_of(&["ab", "cd"], dir.path()).save().is_ok());
        assert!(!dir.path().join("older").exists());
    }
}
