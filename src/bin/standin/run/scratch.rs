//! A temporary directory that is removed even if this process is killed, and the move of files out of one.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use walkdir::WalkDir;

use super::program::DeathWatch;

/// The start of the name of such a directory.
const SCRATCH_PREFIX: &str = ".standin-scratch-";

pub struct ScratchDir {
    path: PathBuf,
    _cleanup: DeathWatch,
}

impl ScratchDir {
    pub fn create(parent: &Path) -> io::Result<Self> {
        fs::create_dir_all(parent)?;
        let mut builder = tempfile::Builder::new();
        let dir =
            builder.prefix(SCRATCH_PREFIX).permissions(Permissions::from_mode(0o700)).tempdir_in(parent)?;
        Ok(Self { _cleanup: DeathWatch::removing(dir.path())?, path: dir.keep() })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        remove_tree(&self.path);
    }
}

/// Moves a file so that it appears only when it is complete. A link or a mount point may put `target` on another file
/// system. The file is then copied and synced, because the caller knows only the first file system.
pub fn move_into_place(source: &Path, target: &Path) -> io::Result<()> {
    let parent = target.parent().ok_or(io::ErrorKind::InvalidInput)?;
    fs::create_dir_all(parent)?;
    match fs::rename(source, target) {
        Err(e) if e.kind() == io::ErrorKind::CrossesDevices => {}
        renamed => return renamed,
    }
    let copy = tempfile::NamedTempFile::with_prefix_in(SCRATCH_PREFIX, parent)?;
    fs::copy(source, &copy)?;
    drop(source.metadata()?.modified().and_then(|time| copy.as_file().set_modified(time)));
    copy.as_file().sync_all()?;
    copy.persist(target)?;
    // Some file systems cannot sync a directory.
    drop(File::open(parent).and_then(|parent| parent.sync_all()));
    fs::remove_file(source)
}

/// One call is much faster than one for each of many small files.
#[cfg(target_os = "linux")]
pub fn sync_file_system(dir: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(dir)?)?)
}

#[cfg(not(target_os = "linux"))]
pub fn sync_file_system(dir: &Path) -> io::Result<()> {
    rustix::fs::sync();
    File::open(dir)?.sync_all()
}

/// Removes a directory as far as possible. Some programs create read-only directories.
pub fn remove_tree(dir: &Path) {
    if fs::remove_dir(dir).is_ok() || fs::remove_dir_all(dir).is_ok() {
        return;
    }
    let entries = WalkDir::new(dir).follow_root_links(false).into_iter().flatten();
    for entry in entries.filter(|entry| entry.file_type().is_dir()) {
        drop(fs::set_permissions(entry.path(), Permissions::from_mode(0o700)));
    }
    drop(fs::remove_dir_all(dir));
}
