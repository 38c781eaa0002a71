//! Notices when another command's `>` has replaced the content of the file to which a run writes.
//!
//! The run would continue at its old offset, and report success for a file that starts with NUL bytes. The file
//! of a pipe is out of sight, so only the copy of the output protects every result.

use std::fs::{File, Metadata};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use rustix::fs::{OFlags, fcntl_getfl};

fn regular(file: &File) -> Option<Metadata> {
    file.metadata().ok().filter(Metadata::is_file)
}

fn appends(file: &File) -> bool {
    fcntl_getfl(file).is_ok_and(|flags| flags.contains(OFlags::APPEND))
}

/// Whether this appends to a file that may have an earlier run's output.
pub(super) fn appends_to_earlier_output(stdout: &File) -> bool {
    appends(stdout) && regular(stdout).is_some_and(|file| file.len() > 0)
}

/// Whether the redirection of this output may have emptied a file. A pipe may lead to `tee`.
pub(super) fn may_have_erased(stdout: &File) -> bool {
    stdout.metadata().is_ok_and(|file| file.file_type().is_fifo() || (file.is_file() && file.len() == 0))
}

pub(super) struct OutputWatch {
    length: u64,
    /// Whether only writes through this descriptor should extend the file.
    is_sole_writer: bool,
    pub(super) has_shrunk: bool,
    pub(super) has_foreign_bytes: bool,
}

impl OutputWatch {
    /// A file that is opened for appending needs none, and may be a log that is rotated.
    pub(super) fn of(mut stdout: &File) -> Option<Self> {
        let file = regular(stdout).filter(|_| !appends(stdout))?;
        let is_same = |other: Metadata| (other.dev(), other.ino()) == (file.dev(), file.ino());
        let stderr = io::stderr().as_fd().try_clone_to_owned().ok().map(File::from);
        let stderr = stderr.filter(|stderr| regular(stderr).is_some_and(is_same));
        let is_at_end = stdout.stream_position().is_ok_and(|offset| offset >= file.len());
        Some(Self {
            length: file.len(),
            is_sole_writer: is_at_end && !stderr.as_ref().is_some_and(appends),
            has_shrunk: false,
            has_foreign_bytes: false,
        })
    }

    /// After a change, it moves the offset to the end of the file, because the standard error may share it.
    pub(super) fn check(&mut self, mut stdout: &File) {
        let Some(length) = regular(stdout).map(|file| file.len()) else { return };
        self.has_shrunk |= length < std::mem::replace(&mut self.length, length);
        if self.is_sole_writer && stdout.stream_position().is_ok_and(|offset| offset < length) {
            self.has_foreign_bytes = true;
        }
        if self.has_shrunk || self.has_foreign_bytes {
            drop(stdout.seek(SeekFrom::End(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn only_another_descriptor_disturbs_the_file() {
        for (replacement, expected) in
            [(None, [false; 2]), (Some(""), [true, false]), (Some("xyz"), [false, true])]
        {
            let (mut file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
            let mut watch = OutputWatch::of(&file).unwrap();
            file.write_all(b"a").unwrap();
            file.try_clone().unwrap().write_all(b"b").unwrap();
            watch.check(&file);
            replacement.inspect(|text| std::fs::write(&path, text).unwrap());
            watch.check(&file);
            assert_eq!([watch.has_shrunk, watch.has_foreign_bytes], expected);
            assert_eq!(file.stream_position().unwrap(), file.metadata().unwrap().len());
        }
    }
}
