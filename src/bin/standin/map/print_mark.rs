//! Keeps a process from printing results twice.
//!
//! After a restore from a savepoint, the library executes the command again in the same process, with the same standard
//! output. Only a file can tell the second run that the first has printed something.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const FILE_NAME: &str = "printing-process";
/// The position of the start time in `/proc/self/stat`, among the fields after the program's name.
const START_TIME_FIELD: usize = 19;

/// A record that this process has printed results. It is removed when the run ends without a restart.
pub struct PrintMark {
    path: PathBuf,
    is_set: bool,
}

/// The start time distinguishes containers, whose processes have the same ids.
fn process_identity() -> String {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let started = stat.rsplit(')').next().and_then(|fields| fields.split_whitespace().nth(START_TIME_FIELD));
    format!("{} {}", std::process::id(), started.unwrap_or_default())
}

impl PrintMark {
    /// Fails if this process has printed results before its restart.
    pub fn open(dir: &Path) -> Result<Self, String> {
        let mark = Self { path: dir.join(FILE_NAME), is_set: false };
        match fs::read(&mark.path) {
            Ok(process) if process == process_identity().as_bytes() => Err(
                "the job was restored from a savepoint, and output that has been printed cannot be rolled back. \
                 Discard it, and run the same command again, which continues the job and prints the complete output"
                    .into(),
            ),
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                Err(format!("cannot read {}: {e}", mark.path.display()))
            }
            _ => Ok(mark),
        }
    }

    /// Must precede the first output.
    pub fn set(&mut self) -> Result<(), String> {
        if !self.is_set {
            let written = fs::write(&self.path, process_identity());
            written.map_err(|e| format!("cannot write {}: {e}", self.path.display()))?;
            self.is_set = true;
        }
        Ok(())
    }
}

impl Drop for PrintMark {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.path));
    }
}
