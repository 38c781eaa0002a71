//! Tells whether the directory of an attempt may have the only copy of a file.
//!
//! A script can move any file, so this does not depend on the command. A moved file keeps its time, also on another
//! file system or after `gzip`. So does one from `tar`, which is therefore kept without need. A new file with the time
//! of an input that still exists is no such sign: `zstd` and `cp -p` copy that time.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use serde_bytes::ByteBuf;
use walkdir::WalkDir;
use walkdir::os::unix::MetadataExt;

use super::attempt_dirs::{OUT_DIR, read_record, write_record};

/// Lists the paths that the task names, and that existed at the start of the attempt. Its time is that start.
pub const INPUTS_FILE: &str = "inputs";

/// Must precede the command. `names` are the paths that the task may use.
pub fn record_inputs<'a>(dir: &Path, names: impl Iterator<Item = &'a PathBuf>) -> io::Result<()> {
    let existing = names.filter(|name| name.symlink_metadata().is_ok()).flat_map(std::path::absolute);
    let inputs = Vec::from_iter(existing.map(|path| ByteBuf::from(path.as_os_str().as_bytes())));
    write_record(&dir.join(INPUTS_FILE), &inputs)
}

/// Whether the command may have moved a file into its output, or deleted an input after it has written that.
pub fn may_have_only_copy(dir: &Path) -> bool {
    let record = dir.join(INPUTS_FILE);
    let started = record.metadata().and_then(|found| found.modified()).ok();
    let Some((inputs, started)) = read_record::<Vec<ByteBuf>>(&record).zip(started) else { return false };
    let paths = inputs.iter().map(|input| Path::new(OsStr::from_bytes(input)));
    let has_vanished = paths.clone().any(|input| input.symlink_metadata().is_err());
    let input_times = Vec::from_iter(paths.filter_map(|input| input.metadata().ok()?.modified().ok()));
    let may_be_moved = |file: walkdir::Metadata| {
        let is_new = file.created().is_ok_and(|time| time >= started);
        let is_old = |time| time < started && !(is_new && input_times.contains(&time));
        file.nlink() == 1 && file.modified().is_ok_and(is_old)
    };
    let is_output = |entry: &walkdir::DirEntry| {
        entry.depth() != 1 || entry.file_name().as_bytes().starts_with(OUT_DIR.as_bytes())
    };
    let entries = WalkDir::new(dir).into_iter().filter_entry(is_output).flatten();
    let mut files = entries.filter_map(|entry| entry.metadata().ok()).filter(|it| !it.is_dir());
    files.any(|file| has_vanished || may_be_moved(file))
}
