//! The standard output of an attempt. It moves from memory to a file when it is too large to be part of the result.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::task_files::INLINE_BYTES;

/// The file in the directory of an attempt.
pub fn path_in(dir: &Path) -> PathBuf {
    dir.join("stdout")
}

pub enum CapturedStdout {
    Memory(Vec<u8>),
    File(File),
}

impl CapturedStdout {
    pub fn append(&mut self, dir: &Path, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Memory(held) if (held.len() + bytes.len()) as u64 <= INLINE_BYTES => held.write_all(bytes),
            Self::Memory(held) => {
                let mut file = File::create_new(path_in(dir))?;
                file.write_all(held).and_then(|()| file.write_all(bytes))?;
                *self = Self::File(file);
                Ok(())
            }
            Self::File(file) => file.write_all(bytes),
        }
    }

    /// At most `limit` bytes from the end.
    pub fn into_tail(self, limit: u64) -> io::Result<Vec<u8>> {
        match self {
            Self::Memory(mut held) => Ok(held.split_off(held.len().saturating_sub(limit as usize))),
            Self::File(file) => {
                let length = file.metadata()?.len();
                let mut tail = vec![0; length.min(limit) as usize];
                file.read_exact_at(&mut tail, length.saturating_sub(limit)).map(|()| tail)
            }
        }
    }
}
