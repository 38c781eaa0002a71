//! Notices when another command's `>` has replaced the content of the file to which a run writes.
//!
//! The run would continue at its old offset, and report success for a file that starts with NUL bytes.

use std::fs::{File, Metadata};
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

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

pub(super) struct OutputWatch {
    length: u64,
    /// Whether only writes through this descriptor should extend the file.
    is_sole_writer: bool,
}

impl OutputWatch {
    /// A file that is opened for appending needs none, and may be a log that is rotated.
    pub(super) fn of(mut stdout: &File) -> Option<Self> {
        let file = regular(stdout).filter(|_| !appends(stdout))?;
        let stderr = io::stderr().as_fd().try_clone_to_owned().ok().and_then(|it| regular(&it.into()));
        let has_errors = stderr.is_some_and(|other| (other.dev(), other.ino()) == (file.dev(), file.ino()));
        let is_at_end = stdout.stream_position().is_ok_and(|offset| offset >= file.len());
        Some(Self { length: file.len(), is_sole_writer: is_at_end && !has_errors })
    }

    pub(super) fn has_shrunk(&mut self, stdout: &File) -> bool {
        regular(stdout).is_some_and(|file| file.len() < std::mem::replace(&mut self.length, file.len()))
    }

    /// Whether the next write would overwrite what another command has written, as it may during a laptop's sleep.
    pub(super) fn is_overtaken(&self, mut stdout: &File) -> bool {
        self.is_sole_writer && stdout.stream_position().is_ok_and(|offset| offset < self.length)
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
            assert!(!watch.has_shrunk(&file));
            replacement.inspect(|text| std::fs::write(&path, text).unwrap());
            assert_eq!([watch.has_shrunk(&file), watch.is_overtaken(&file)], expected);
        }
    }
}
