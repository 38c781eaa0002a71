//! Reads the files that an attempt has written into its directory.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_bytes::ByteBuf;
use standin::job::TaskError;
use walkdir::{DirEntry, WalkDir};

use super::result::TaskFile;

/// The limit for the standard output and the files of one task together.
pub const MAX_OUTPUT_BYTES: u64 = 64 << 20;
/// Each file counts with its name and this many further bytes.
const FILE_OVERHEAD_BYTES: u64 = 16;

pub fn too_much_output() -> TaskError {
    TaskError::permanent(
        "its output exceeds 64 MiB; split the task, compress the output, or write it to shared storage under a \
         temporary name and rename it",
    )
}

/// Returns `None` if the file is longer than `limit`.
pub fn read_up_to(path: &Path, limit: u64) -> io::Result<Option<Vec<u8>>> {
    // Opening a named pipe would block.
    let found = fs::metadata(path)?;
    if !found.is_file() {
        return Err(io::Error::other("it is not a regular file; archive a directory with tar"));
    } else if found.len() > limit {
        return Ok(None);
    }
    let mut content = Vec::with_capacity(found.len() as usize);
    let length = File::open(path)?.take(limit + 1).read_to_end(&mut content)?;
    Ok((length as u64 <= limit).then_some(content))
}

/// The files that can be read and fit into a limit.
pub struct CollectedFiles {
    pub files: Vec<TaskFile>,
    /// Why the first other one is missing.
    pub error: Option<TaskError>,
    room: u64,
}

impl CollectedFiles {
    pub fn with_room(room: u64) -> Self {
        Self { files: vec![], error: None, room }
    }

    /// Adds the files at or below `root`, following links. Their names are relative to `base`.
    pub fn add(&mut self, root: &Path, base: &Path) {
        let entries = WalkDir::new(root).follow_links(true).min_depth(usize::from(root == base));
        for entry in entries.sort_by_file_name() {
            let entry = entry.map_err(|e| format!("cannot read its output: {e}").into());
            let outcome = entry.and_then(|entry| self.add_entry(&entry, base));
            self.error = self.error.take().or(outcome.err());
            if self.room == 0 && self.error.is_some() {
                break;
            }
        }
    }

    fn add_entry(&mut self, entry: &DirEntry, base: &Path) -> Result<(), TaskError> {
        let name = entry.path().strip_prefix(base)?;
        let rest = self.room.checked_sub(name.as_os_str().len() as u64 + FILE_OVERHEAD_BYTES);
        self.room = rest.unwrap_or(0);
        rest.ok_or_else(too_much_output)?;
        if !entry.file_type().is_dir() {
            let unreadable = |e| format!("cannot read its output file {}: {e}", name.display());
            let content =
                read_up_to(entry.path(), self.room).map_err(unreadable)?.ok_or_else(too_much_output)?;
            self.room -= content.len() as u64;
            self.files.push(TaskFile {
                path: ByteBuf::from(name.as_os_str().as_bytes()),
                mode: entry.metadata()?.permissions().mode() & 0o777,
                content: content.into(),
            });
        }
        Ok(())
    }
}
