//! Keeps a copy of the standard output of each run, because a successful run deletes its job.
//!
//! The printed command that continues a job lacks the user's `> FILE`, and a shell that is given one empties the file
//! even if the command is then refused. So neither a terminal nor a file is a safe place for the only result.

use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::access::{time_prefix, wall_clock};
use crate::run::{create_private, default_parent};
use crate::screen::size;

const LIFETIME: Duration = Duration::from_hours(7 * 24);
/// The limit for all copies together. Those that are only a precaution leave half of it to the others.
const MAX_BYTES: u64 = 2_000_000_000;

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
        let limit = if self.is_needed { MAX_BYTES } else { MAX_BYTES / 2 };
        let unsaved = self.unsaved.take().unwrap_or_else(|| UnsavedCopy::create(&self.dir, limit));
        self.unsaved = Some(unsaved.and_then(|copy| copy.append(bytes)));
    }

    /// Makes the copy durable, and returns its path if it is needed and there was output.
    pub(super) fn save(self) -> Result<Option<PathBuf>, String> {
        let saved = self.unsaved.map(|copy| copy?.save(&self.dir)).transpose();
        let saved = if self.is_needed { saved } else { Ok(None) };
        saved.map_err(|e| format!("cannot copy the standard output to {}: {e}", self.dir.display()))
    }
}

impl UnsavedCopy {
    /// Also deletes the expired copies.
    fn create(dir: &Path, mut room: u64) -> io::Result<Self> {
        create_private(dir)?;
        for entry in fs::read_dir(dir)?.flatten() {
            let Ok(older) = entry.metadata() else { continue };
            if wall_clock().duration_since(older.modified()?).is_ok_and(|age| age > LIFETIME) {
                drop(fs::remove_file(entry.path()));
            } else {
                room = room.saturating_sub(older.len());
            }
        }
        Ok(Self { file: tempfile::tempfile_in(dir)?, room })
    }

    fn append(mut self, bytes: &[u8]) -> io::Result<Self> {
        let is_full = || io::Error::other(format!("the copies there would exceed {}", size(MAX_BYTES)));
        self.room = self.room.checked_sub(bytes.len() as u64).ok_or_else(is_full)?;
        self.file.write_all(bytes).map(|()| self)
    }

    fn save(mut self, dir: &Path) -> io::Result<PathBuf> {
        let mut named = tempfile::Builder::new().prefix(&time_prefix()).rand_bytes(4).tempfile_in(dir)?;
        self.file.rewind()?;
        io::copy(&mut self.file, named.as_file_mut())?;
        named.as_file().sync_all()?;
        File::open(dir)?.sync_all()?;
        Ok(named.keep()?.1)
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

    #[test]
    fn a_precaution_neither_fails_nor_takes_the_room_of_a_needed_copy() {
        let dir = tempfile::tempdir().unwrap();
        File::create(dir.path().join("older")).unwrap().set_len(MAX_BYTES / 2 - 3).unwrap();
        for _ in 0..2 {
            let mut copy = OutputCopy::of(&tempfile::tempfile().unwrap(), true, dir.path().into());
            copy.write(b"ab");
            assert_eq!(copy.save(), Ok(None));
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
        }
        assert!(copy_of(&["ab"], dir.path()).save().unwrap().is_some());
    }

    #[test]
    fn only_an_expired_copy_makes_room_for_another() {
        let dir = tempfile::tempdir().unwrap();
        let older = File::create(dir.path().join("older")).unwrap();
        older.set_len(MAX_BYTES - 3).unwrap();
        assert!(copy_of(&["ab", "cd", "e"], dir.path()).save().unwrap_err().contains("would exceed"));
        older.set_modified(wall_clock() - LIFETIME * 2).unwrap();
        assert!(copy_of(&["ab", "cd"], dir.path()).save().is_ok());
        assert!(!dir.path().join("older").exists());
    }
}
