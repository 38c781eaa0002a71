//! Finds the files that an attempt has written into its directory, and makes them part of its result.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_bytes::ByteBuf;
use standin::actor::Copies;
use standin::job::{BytesWriter, ContextError, StoredBytes, Task};
use tokio::runtime::Handle;
use walkdir::WalkDir;

use super::identity::TaskInput;
use super::result::{CommandOutput, FileDetails, StoredOutput, TaskFile};
use crate::walk_error;

/// Every machine reads a whole result, so only this much standard output, and as much of files, is part of it.
pub const INLINE_BYTES: u64 = 64 << 10;
/// Storing or delivering this many files takes long enough to need a notice.
pub const NOTICEABLE_FILES: usize = 20_000;
/// The limit for the whole output of a task in the job of an earlier release, which has no stored values.
const RELEASED_LIMIT_BYTES: u64 = 64 << 20;
/// Against the limit of a failed attempt's evidence, each file counts with its name and this many further bytes.
const FILE_OVERHEAD_BYTES: u64 = 16;
const READ_BYTES: u64 = 1 << 20;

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

/// Why the output of a successful command has not become a result.
pub enum PackError {
    /// The attempt must stop. Another one can store the same files.
    Interrupted(ContextError),
    Unusable(String),
}

impl From<ContextError> for PackError {
    fn from(error: ContextError) -> Self {
        Self::Interrupted(error)
    }
}

struct FoundFile {
    path: PathBuf,
    /// Relative to `--output`.
    name: ByteBuf,
    bytes: u64,
    mode: u32,
    modified: (i64, u32),
}

impl FoundFile {
    fn new(path: PathBuf, base: &Path, found: &Metadata) -> Self {
        let name = ByteBuf::from(path.strip_prefix(base).unwrap_or(&path).as_os_str().as_bytes());
        let modified = (found.mtime(), found.mtime_nsec() as u32);
        Self { path, name, bytes: found.len(), mode: found.mode() & 0o777, modified }
    }

    fn unreadable(&self, why: impl std::fmt::Display) -> PackError {
        PackError::Unusable(format!(
            "cannot read its output file {}: {why}",
            String::from_utf8_lossy(&self.name)
        ))
    }

    fn read(&self) -> Result<ByteBuf, PackError> {
        let content = read_up_to(&self.path, self.bytes).map_err(|e| self.unreadable(e))?;
        content.map(ByteBuf::from).ok_or_else(|| self.unreadable("it is still being written"))
    }

    async fn copy_to(&self, writer: &mut BytesWriter) -> Result<(), PackError> {
        let mut file = File::open(&self.path).map_err(|e| self.unreadable(e))?;
        let (mut left, mut buffer) = (self.bytes, vec![0; self.bytes.min(READ_BYTES) as usize]);
        while left > 0 {
            let piece = &mut buffer[..left.min(READ_BYTES) as usize];
            file.read_exact(piece).map_err(|e| self.unreadable(e))?;
            writer.write(piece).await?;
            left -= piece.len() as u64;
        }
        match file.read(&mut [0]).map_err(|e| self.unreadable(e))? {
            0 => Ok(()),
            _ => Err(self.unreadable("it is still being written")),
        }
    }

    fn entry(&self, content: ByteBuf, details: Option<FileDetails>) -> TaskFile {
        TaskFile { path: self.name.clone(), mode: self.mode, content, details }
    }
}

#[derive(Default)]
pub struct FoundFiles {
    files: Vec<FoundFile>,
    /// A line for each entry that has no content.
    pub omissions: String,
    /// Why the list is incomplete.
    pub error: Option<String>,
}

impl FoundFiles {
    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.error.is_none()
    }

    pub fn count(&self) -> usize {
        self.files.len()
    }

    /// Adds the files at or below `root`, following links. Their names are relative to `base`.
    pub fn add(&mut self, root: &Path, base: &Path) {
        let entries = WalkDir::new(root).follow_links(true).min_depth(usize::from(root == base));
        // Directories get the default permissions, so a file loses those that one around it has withheld.
        let mut masks: Vec<(usize, u32)> = vec![];
        for entry in entries.sort_by_file_name() {
            let depth = entry.as_ref().map_or(usize::MAX, walkdir::DirEntry::depth);
            masks.retain(|(other, _)| *other < depth);
            match entry.map(|entry| (fs::metadata(entry.path()), entry.into_path())) {
                Ok((Ok(found), _)) if found.is_dir() => {
                    let withheld =
                        [0o070, 0o007].into_iter().filter(|class| found.mode() & class & 0o111 == 0);
                    masks.push((depth, !withheld.sum::<u32>()));
                }
                Ok((Ok(found), path)) if found.is_file() => {
                    let file = FoundFile::new(path, base, &found);
                    let mode = masks.iter().fold(file.mode, |mode, (_, mask)| mode & mask);
                    self.files.push(FoundFile { mode, ..file });
                }
                Ok((Ok(_), path)) => self.omit(&path, base, "is no regular file"),
                Ok((Err(error), path)) => self.fail(&format!("{}: {error}", path.display())),
                Err(error) => self.note_error(&error, base),
            }
        }
    }

    fn note_error(&mut self, error: &walkdir::Error, base: &Path) {
        let is_denied = error.io_error().is_some_and(|e| e.kind() == io::ErrorKind::PermissionDenied);
        match error.path().filter(|_| !is_denied).and_then(|path| Some((path, fs::read_link(path).ok()?))) {
            Some((link, target)) => {
                self.omit(link, base, &format!("is a broken or circular link to {}", target.display()));
            }
            None => self.fail(&walk_error::describe(error)),
        }
    }

    /// Records that the list is incomplete. The first reason is kept.
    pub fn fail(&mut self, why: &str) {
        self.error.get_or_insert_with(|| format!("cannot read its output: {why}"));
    }

    fn omit(&mut self, path: &Path, base: &Path, why: &str) {
        let name = path.strip_prefix(base).unwrap_or(path).display();
        self.omissions +=
            &format!("standin: {name} is not delivered, because it {why}; write a file instead\n");
    }

    /// The files that can be read and fit into `room`, and whether those are all.
    pub fn fitting(&self, mut room: u64) -> (Vec<TaskFile>, bool) {
        let mut read = |file: &FoundFile| {
            room =
                room.checked_sub(file.bytes.saturating_add(file.name.len() as u64 + FILE_OVERHEAD_BYTES))?;
            Some(file.entry(file.read().ok()?, None))
        };
        let files = Vec::from_iter(self.files.iter().filter_map(&mut read));
        let are_all = files.len() == self.files.len() && self.error.is_none();
        (files, are_all)
    }

    fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).fold(0, u64::saturating_add)
    }
}

/// Puts the output of successful commands into their results.
pub struct OutputPacker {
    pub runtime: Handle,
    /// `None` leaves the number to the job's settings.
    pub copies: Option<Copies>,
}

impl OutputPacker {
    /// `stdout` is the file with the standard output, if `output` does not have that.
    pub fn pack(
        &self,
        output: &mut CommandOutput,
        stdout: Option<&Path>,
        found: &FoundFiles,
        task: &Task<TaskInput>,
    ) -> Result<(), PackError> {
        found.error.clone().map_or(Ok(()), |why| Err(PackError::Unusable(why)))?;
        let stdout = stdout.map(|path| {
            let file =
                fs::metadata(path).map(|it| FoundFile::new(path.into(), path.parent().unwrap_or(path), &it));
            file.map_err(|e| PackError::Unusable(format!("cannot read its standard output: {e}")))
        });
        let stdout = stdout.transpose()?;
        if output.sources.is_none() {
            return pack_for_earlier_release(output, stdout.as_ref(), found);
        }
        let is_inline = found.bytes() <= INLINE_BYTES;
        let entry = |file: &FoundFile| {
            let (content, stored_bytes) =
                if is_inline { (file.read()?, 0) } else { (ByteBuf::new(), file.bytes) };
            Ok(file.entry(content, Some(FileDetails { stored_bytes, modified: file.modified })))
        };
        output.files = found.files.iter().map(entry).collect::<Result<_, PackError>>()?;
        let stored = StoredOutput {
            stdout: stdout.map(|file| self.store(&[file], task)).transpose()?,
            files: (!is_inline).then(|| self.store(&found.files, task)).transpose()?,
        };
        output.stored = (stored.bytes() > 0).then_some(stored);
        Ok(())
    }

    /// One value has all files, because each value costs entries of the cluster's log.
    fn store(&self, files: &[FoundFile], task: &Task<TaskInput>) -> Result<StoredBytes, PackError> {
        self.runtime.block_on(async {
            let mut writer = self.copies.into_iter().fold(task.writer(), BytesWriter::copies);
            for file in files {
                file.copy_to(&mut writer).await?;
            }
            Ok(writer.finish().await?)
        })
    }
}

/// That release may still have to read the result.
fn pack_for_earlier_release(
    output: &mut CommandOutput,
    stdout: Option<&FoundFile>,
    found: &FoundFiles,
) -> Result<(), PackError> {
    let stdout_bytes = stdout.map_or(output.stdout.len() as u64, |file| file.bytes);
    if stdout_bytes.saturating_add(found.bytes()) > RELEASED_LIMIT_BYTES {
        let why = "its output exceeds 64 MiB, which is the limit in a job that an earlier release has started; run \
                   this input in a new job";
        return Err(PackError::Unusable(why.into()));
    }
    if let Some(file) = stdout {
        output.stdout = file.read()?;
    }
    let entries = found.files.iter().map(|file| Ok(file.entry(file.read()?, None)));
    entries.collect::<Result<_, _>>().map(|files| output.files = files)
}
