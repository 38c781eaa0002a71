//! Remembers that a job's standard output was redirected, which a printed command does not repeat.
//!
//! The redirection cannot be printed, because a shell empties the file even if the command is then refused.

use std::fs;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, fstat};

use super::WORK_DIR;

/// Why a job that has succeeded is kept.
pub const KEPT_FOR_REDIRECTION: &str = "this run has printed the results to the terminal; to complete the earlier \
                                        output, add its `> FILE` or pipe";

fn marker(job_dir: &Path) -> PathBuf {
    job_dir.join(WORK_DIR).join("redirected")
}

/// A file that also has the standard error is only a log.
fn is_redirected() -> bool {
    let (Ok(output), Ok(errors)) = (fstat(io::stdout()), fstat(io::stderr())) else { return false };
    matches!(FileType::from_raw_mode(output.st_mode), FileType::RegularFile | FileType::Fifo)
        && (output.st_dev, output.st_ino) != (errors.st_dev, errors.st_ino)
}

pub fn record(job_dir: &Path) {
    if is_redirected() {
        drop(fs::write(marker(job_dir), ""));
    }
}

/// Whether this run prints to a terminal what an earlier one has redirected. It then forgets the redirection, because
/// the next such run is deliberate.
pub fn take_if_omitted(job_dir: &Path) -> bool {
    io::stdout().is_terminal() && fs::remove_file(marker(job_dir)).is_ok()
}
