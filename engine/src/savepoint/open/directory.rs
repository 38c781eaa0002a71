//! A directory, usually on a shared file system.
//!
//! An object is written to the folder `staging`, flushed, and then renamed or linked to its path. The file system
//! adapter of `object_store` is not used: it re-creates a directory that has vanished, and never removes the temporary
//! files of killed processes.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;

use super::background::{LIST_TIMEOUT, in_background, transfer_timeout, within};
use super::{checked_path, push_listed};
use crate::archive::Bucket;

const STAGING: &str = "staging";

/// A file in `staging` that is this old belongs to a process that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// Limits the threads that a file system can block if it hangs. A peer has far fewer requests in flight.
const MAX_OPERATIONS: usize = 64;

/// How often a write starts again because a concurrent deletion removed its empty folder.
const MAX_FOLDER_RACES: usize = 8;

/// The length of a read is not known in advance, so its time limit assumes at most a pack.
const MAX_TIMED_READ_BYTES: u64 = 16 << 20;

pub(super) struct DirectoryBucket {
    files: Arc<SharedDirectory>,
    operations: Arc<Semaphore>,
}

struct SharedDirectory {
    root: PathBuf,
    /// Whether `staging` has existed. It is never removed, so it distinguishes the directory from an empty mount point
    /// or a replacement of the same name.
    is_marked: AtomicBool,
}

impl DirectoryBucket {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        // Symbolic links are kept if possible, because their targets may differ between machines.
        let mut root: PathBuf = std::path::absolute(path)?.components().collect();
        if root.components().any(|component| component == Component::ParentDir) {
            root = root.canonicalize()?;
        }
        if !fs::metadata(&root)?.is_dir() {
            return Err(ErrorKind::NotADirectory.into());
        }
        let is_marked = AtomicBool::new(root.join(STAGING).is_dir());
        let files = Arc::new(SharedDirectory { root, is_marked });
        Ok(Self { files, operations: Arc::new(Semaphore::new(MAX_OPERATIONS)) })
    }

    pub(super) fn root(&self) -> &Path {
        &self.files.root
    }

    /// Runs an operation on a thread that may block. Once it has started, it cannot be cancelled.
    fn run<T: Send + 'static>(
        &self,
        path: &str,
        limit: Duration,
        operation: impl FnOnce(&SharedDirectory, &Path) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let (files, operations, path) = (self.files.clone(), self.operations.clone(), checked_path(path));
        let blocking = async move {
            let path = files.root.join(path?.as_ref());
            let permit = operations.acquire_owned().await.map_err(io::Error::other)?;
            let task = crate::task::run_blocking(move || {
                let _permit = permit;
                let result = operation(&files, &path);
                // "No such object" only counts if the directory was still there afterwards.
                files.check_presence()?;
                result.map_err(|e| explain(&e))
            });
            task.await?
        };
        Box::pin(in_background(async move { within(limit, blocking).await? }))
    }
}

fn explain(error: &io::Error) -> io::Error {
    let (kind, problem, remedy) = match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            (ErrorKind::StorageFull, "the store is full", "free some space or raise the quota")
        }
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => (
            ErrorKind::PermissionDenied,
            "the store denied access",
            "check that this user may write to the directory, and that its file system has hard links",
        ),
        ErrorKind::Unsupported => (
            ErrorKind::Unsupported,
            "the directory does not support conditional writes",
            "use a file system with hard links",
        ),
        _ => (ErrorKind::Other, "the directory cannot be used", "check its file system"),
    };
    io::Error::new(kind, format!("{problem} ({error}): {remedy}"))
}

/// Turns an error of this kind into `None`.
fn unless<T>(kind: ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if e.kind() == kind => Ok(None),
        other => other.map(Some),
    }
}

impl SharedDirectory {
    fn check_presence(&self) -> io::Result<()> {
        let exists = |path: &Path| path.try_exists().map_err(|e| explain(&e));
        let was_marked = self.is_marked.load(Ordering::Acquire);
        if exists(&self.root.join(STAGING))? {
            self.is_marked.store(true, Ordering::Release);
        } else if was_marked || !exists(&self.root)? {
            let reason = "the directory was removed, emptied or unmounted: mount it again, put its files back, \
                          or run `standin rescue`";
            return Err(io::Error::new(ErrorKind::NotFound, reason));
        }
        Ok(())
    }

    /// The folders between the root and a path, from the innermost.
    fn folders_of<'a>(&self, path: &'a Path) -> Vec<&'a Path> {
        path.ancestors()
            .skip(1)
            .take_while(|folder| folder.starts_with(&self.root) && *folder != self.root)
            .collect()
    }

    /// Writes a temporary file, and calls `publish` with its path once the folders of `path` exist.
    fn write<T>(&self, path: &Path, bytes: &[u8], publish: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
        let staging = self.root.join(STAGING);
        if !self.is_marked.load(Ordering::Acquire) {
            unless(ErrorKind::AlreadyExists, fs::create_dir(&staging))?;
        }
        let random = getrandom::u64().map_err(|e| io::Error::other(e.to_string()))?;
        let staged = staging.join(format!("{random:016x}"));
        let mut file = File::create_new(&staged)?;
        let written = file.write_all(bytes).and_then(|()| file.sync_all());
        let result = written.and_then(|()| self.publish(path, || publish(&staged)));
        // This also runs after a failure, because it may free the space that was lacking.
        remove_abandoned(&staging, &file).ok();
        drop(file);
        fs::remove_file(&staged).ok();
        result
    }

    fn publish<T>(&self, path: &Path, publish: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let folders = self.folders_of(path);
        let attempt = || {
            for folder in folders.iter().rev() {
                unless(ErrorKind::AlreadyExists, fs::create_dir(folder))?;
            }
            publish()
        };
        let mut result = attempt();
        for _ in 0..MAX_FOLDER_RACES {
            if result.as_ref().is_err_and(|e| e.kind() == ErrorKind::NotFound)
                && self.check_presence().is_ok()
            {
                result = attempt();
            }
        }
        let published = result?;
        // Another process may have created a folder without flushing it yet.
        for folder in folders.iter().copied().chain([self.root.as_path()]) {
            if let Some(folder) = unless(ErrorKind::NotFound, File::open(folder))? {
                // Some network file systems cannot flush a folder, and do not need to.
                unless(ErrorKind::InvalidInput, folder.sync_all())?;
            }
        }
        Ok(published)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<(String, u64)>> {
        let (mut folders, mut listed, staging) = (vec![folder.to_owned()], vec![], self.root.join(STAGING));
        while let Some(folder) = folders.pop() {
            for entry in unless(ErrorKind::NotFound, fs::read_dir(folder))?.into_iter().flatten() {
                let entry = entry?;
                let path = entry.path();
                let Some(metadata) = unless(ErrorKind::NotFound, entry.metadata())? else { continue };
                if metadata.is_dir() {
                    folders.extend((path != staging).then_some(path));
                } else if let Some(name) = path.strip_prefix(&self.root).ok().and_then(Path::to_str) {
                    push_listed(&mut listed, name.to_owned(), metadata.len())?;
                }
            }
        }
        listed.sort_unstable();
        Ok(listed)
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        unless(ErrorKind::NotFound, fs::remove_file(path))?;
        for folder in self.folders_of(path) {
            // This fails unless the folder is empty.
            if folder.ends_with(STAGING) || fs::remove_dir(folder).is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// Ages are relative to a file that was just written, so only the file system's clock matters.
fn remove_abandoned(staging: &Path, fresh: &File) -> io::Result<()> {
    let now = fresh.metadata()?.modified()?;
    for entry in fs::read_dir(staging)?.flatten() {
        let modified = entry.metadata().and_then(|metadata| metadata.modified()).unwrap_or(now);
        let is_ours = entry
            .file_name()
            .to_str()
            .is_some_and(|name| name.len() == 16 && u64::from_str_radix(name, 16).is_ok());
        if is_ours && now.duration_since(modified).is_ok_and(|age| age > ABANDONED_AFTER) {
            fs::remove_file(entry.path()).ok();
        }
    }
    Ok(())
}

fn read(path: &Path, range: Range<u64>) -> io::Result<Option<Bytes>> {
    let Some(mut file) = unless(ErrorKind::NotFound, File::open(path))? else { return Ok(None) };
    let length = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
    let mut bytes = vec![];
    if length > 0 {
        bytes.try_reserve_exact(usize::try_from(length).unwrap_or(usize::MAX))?;
        file.seek(SeekFrom::Start(range.start))?;
        file.take(length).read_to_end(&mut bytes)?;
    }
    Ok(Some(bytes.into()))
}

/// A link fails if its path exists. NFS can report that for a link that it has just made, which the count reveals.
fn link(staged: &Path, path: &Path) -> io::Result<bool> {
    let is_linked = unless(ErrorKind::AlreadyExists, fs::hard_link(staged, path))?.is_some();
    Ok(is_linked || std::os::unix::fs::MetadataExt::nlink(&fs::metadata(staged)?) > 1)
}

impl Bucket for DirectoryBucket {
    fn get<'a>(&'a self, path: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Option<Bytes>>> {
        let limit = transfer_timeout(range.end.saturating_sub(range.start).min(MAX_TIMED_READ_BYTES));
        self.run(path, limit, move |_, path| read(path, range))
    }

    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> BoxFuture<'a, io::Result<()>> {
        let limit = transfer_timeout(bytes.len() as u64);
        self.run(path, limit, move |files, path| files.write(path, &bytes, |staged| fs::rename(staged, path)))
    }

    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> BoxFuture<'a, io::Result<bool>> {
        let limit = transfer_timeout(bytes.len() as u64);
        self.run(path, limit, move |files, path| files.write(path, &bytes, |staged| link(staged, path)))
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, io::Result<Vec<(String, u64)>>> {
        self.run(folder, LIST_TIMEOUT, SharedDirectory::list)
    }

    fn delete<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<()>> {
        self.run(path, transfer_timeout(0), SharedDirectory::delete)
    }
}
