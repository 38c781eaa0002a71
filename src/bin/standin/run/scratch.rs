//! A temporary directory that is removed even if this process is killed.

use std::fs::{self, Permissions};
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
