//! The data directory of a script that runs alone, and whose settings name no cluster.
//!
//! The script deletes a default directory when it has succeeded, which is only known after this process has ended. It
//! holds a lock of its own until then. `_kept.py` is the other end.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use standin::job::Settings;

use crate::jobs::own::{OwnJob, describes_cluster};
use crate::map::WORK_DIR;
use crate::run::{default_parent, hash_of, is_locked};

/// The number of equal commands that can run at a time.
const SLOTS: u32 = 1000;
const SCRIPT_LOCK: &str = "script";

pub struct ScriptDirectory {
    pub job: OwnJob,
    /// False if the setting `data-dir` names it.
    pub is_default: bool,
}

impl ScriptDirectory {
    /// Returns `None` if the library needs no help. Without a `key`, a job without settings is temporary.
    pub fn open(settings: &Settings, script: &Path, key: Option<&OsStr>) -> Result<Option<Self>, String> {
        if describes_cluster(settings) || settings.identity.is_some() {
            return Ok(None);
        }
        if let Some(dir) = &settings.data_dir {
            if settings.token_file.is_some()
                || std::env::var_os("STANDIN_TOKEN").is_some_and(|it| !it.is_empty())
            {
                return Ok(None);
            }
            let dir = std::path::absolute(dir).map_err(|e| format!("setting `data-dir`: {e}"))?;
            let in_use = format!("another process uses the data directory {}", dir.display());
            return Ok(Some(Self { job: OwnJob::open(dir)?.ok_or(in_use)?, is_default: false }));
        }
        let Some(key) = key else { return Ok(None) };
        let parent = default_parent();
        for slot in 0..SLOTS {
            let hash =
                hash_of([script.as_os_str().as_bytes(), key.as_bytes(), &slot.to_le_bytes()].into_iter());
            let dir = parent.join(format!("python-{hash:.16}"));
            let lock = dir.join(WORK_DIR).join(SCRIPT_LOCK);
            if !is_locked(&lock)
                && let Some(job) = OwnJob::open(dir)?.filter(|_| !is_locked(&lock))
            {
                return Ok(Some(Self { job, is_default: true }));
            }
        }
        Err(format!("{SLOTS} equal commands are running; set `data-dir` to a directory for this one"))
    }
}
