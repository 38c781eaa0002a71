//! Protects the standard output of a run that continues a job.
//!
//! The printed command that continues a job lacks the user's `> FILE`, and its success deletes the job. It cannot have
//! the redirection, because a shell empties the file even if the command is then refused. So output that goes to no
//! file is also copied to one.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{OFlags, fcntl_getfl};

use crate::access::wall_clock;
use crate::run::{create_private, is_locked};
use crate::screen::size;

const COPIES_KEPT: usize = 10;
const MAX_BYTES: u64 = 1 << 30;
const SUFFIX: &str = ".stdout";

/// Whether this appends to a file that may have an earlier run's output.
pub(super) fn appends_to_earlier_output(stdout: &File) -> bool {
    fcntl_getfl(stdout).is_ok_and(|flags| flags.contains(OFlags::APPEND))
        && stdout.metadata().is_ok_and(|file| file.is_file() && file.len() > 0)
}

enum CopyState {
    /// A run without output leaves no file.
    Unopened,
    /// The file is locked, so that other runs keep it.
    Open(File, PathBuf),
    Failed(io::Error),
}

pub(super) struct OutputCopy {
    dir: PathBuf,
    /// The number of bytes that may still be written.
    room: u64,
    state: CopyState,
}

impl OutputCopy {
    /// A regular file needs no copy.
    pub(super) fn of(stdout: &File, dir: PathBuf) -> Option<Self> {
        let is_file = stdout.metadata().is_ok_and(|file| file.is_file());
        (!is_file).then_some(Self { dir, room: MAX_BYTES, state: CopyState::Unopened })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        if matches!(self.state, CopyState::Unopened) && !bytes.is_empty() {
            self.state = create(&self.dir).unwrap_or_else(CopyState::Failed);
        }
        let room = self.room.checked_sub(bytes.len() as u64);
        self.room = room.unwrap_or(0);
        self.update(|file| match room {
            Some(_) => file.write_all(bytes),
            None => Err(io::Error::other(format!("it exceeds {}", size(MAX_BYTES)))),
        });
    }

    pub(super) fn sync(&mut self) {
        self.update(|file| file.sync_data());
    }

    /// Deletes a copy that would be incomplete.
    fn update(&mut self, change: impl FnOnce(&mut File) -> io::Result<()>) {
        if let CopyState::Open(file, path) = &mut self.state
            && let Err(error) = change(file)
        {
            drop(fs::remove_file(path));
            self.state = CopyState::Failed(error);
        }
    }

    pub(super) fn notice(&self) -> Option<String> {
        match &self.state {
            CopyState::Unopened => None,
            CopyState::Open(_, path) => Some(format!(
                "in case an earlier run was redirected, this run's whole standard output is also in {}",
                path.display()
            )),
            CopyState::Failed(error) => {
                Some(format!("no copy of this run's standard output is kept: {error}"))
            }
        }
    }
}

fn create(dir: &Path) -> io::Result<CopyState> {
    create_private(dir)?;
    let mut older = Vec::from_iter(fs::read_dir(dir)?.flatten().map(|entry| entry.path()));
    older.retain(|path| path.to_string_lossy().ends_with(SUFFIX));
    older.sort();
    for path in older.iter().rev().skip(COPIES_KEPT - 1).filter(|path| !is_locked(path)) {
        drop(fs::remove_file(path));
    }
    let time = humantime::format_rfc3339_seconds(wall_clock()).to_string().replace(':', "") + "-";
    let (file, path) =
        tempfile::Builder::new().prefix(&time).rand_bytes(4).suffix(SUFFIX).tempfile_in(dir)?.keep()?;
    drop(file.try_lock());
    Ok(CopyState::Open(file, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy_in(dir: &Path) -> OutputCopy {
        OutputCopy::of(&File::open("/dev/null").unwrap(), dir.into()).unwrap()
    }

    #[test]
    fn a_copy_is_whole_or_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let mut copy = OutputCopy { room: 4, ..copy_in(dir.path()) };
        assert_eq!(copy.notice(), None);
        copy.write(b"ab");
        copy.write(b"cd");
        let path = copy.notice().unwrap().split_once(" also in ").unwrap().1.to_owned();
        assert_eq!(fs::read(&path).unwrap(), b"abcd");
        copy.write(b"e");
        assert!(copy.notice().unwrap().contains("it exceeds") && !Path::new(&path).exists());
    }

    #[test]
    fn old_copies_are_deleted_unless_a_run_still_writes_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = |number: usize| dir.path().join(format!("1970-{number:02}{SUFFIX}"));
        let files = Vec::from_iter((0..COPIES_KEPT + 2).map(|number| File::create(path(number)).unwrap()));
        files[0].lock().unwrap();
        copy_in(dir.path()).write(b"a");
        assert_eq!(Vec::from_iter((0..files.len()).filter(|number| !path(*number).exists())), [1, 2]);
    }
}
