//! The log of a run, which outlasts its job: a table of the attempts, their standard error, and what failed ones have
//! written. docs/reference/map.md describes the files.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use super::output_dir::is_relative_name;
use super::result::{AttemptRecord, CommandOutput};
use crate::access::time_prefix;
use crate::run::{create_private, default_parent, is_locked, remove_tree};
use crate::screen::plain;

/// The name of a link from a kept job to the log of its last run.
pub const LINK: &str = "run-log";
const TABLE: &str = "tasks.tsv";
/// The number of logs that the default directory keeps.
const RUNS_KEPT: usize = 10;
const STDERR_BYTES: usize = 256 << 20;
/// The last time that RFC 3339 can express, in milliseconds.
const LATEST_MS: u64 = 253_402_300_799_000;

pub struct RunLog {
    pub dir: PathBuf,
    /// It is locked while the run writes it.
    table: BufWriter<File>,
    stderr: BufWriter<File>,
    stderr_bytes: usize,
}

fn remove_old_logs(parent: &Path) {
    let mut dirs =
        Vec::from_iter(fs::read_dir(parent).into_iter().flatten().flatten().map(|entry| entry.path()));
    dirs.retain(|dir| dir.join(TABLE).exists());
    dirs.sort();
    dirs.iter()
        .rev()
        .skip(RUNS_KEPT)
        .filter(|dir| !is_locked(&dir.join(TABLE)))
        .for_each(|dir| remove_tree(dir));
}

impl RunLog {
    /// Creates a new directory in `chosen`, or in the default place.
    pub fn create(chosen: Option<&Path>) -> io::Result<Self> {
        let parent = chosen.map_or_else(|| default_parent().with_file_name("standin-logs"), Path::to_owned);
        create_private(&parent)?;
        let dir = tempfile::Builder::new().prefix(&time_prefix()).rand_bytes(4).tempdir_in(&parent)?.keep();
        let mut table = File::create(dir.join(TABLE))?;
        drop(table.try_lock());
        table.write_all(b"index\tinput\thost\tstart\tseconds\tstatus\trepeated\n")?;
        if chosen.is_none() {
            remove_old_logs(&parent);
        }
        let stderr = BufWriter::new(File::create(dir.join("stderr"))?);
        Ok(Self { dir: std::path::absolute(dir)?, table: BufWriter::new(table), stderr, stderr_bytes: 0 })
    }

    /// `errors` are the lines of the attempt's standard error.
    pub fn add(&mut self, index: u32, input: &str, attempt: &AttemptRecord, errors: &str) -> io::Result<()> {
        let AttemptRecord { host, started_ms, took_ms, status, is_repeated, .. } = attempt;
        let start =
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(LATEST_MS.min(*started_ms)));
        let (seconds, repeated) = (*took_ms as f64 / 1000.0, if *is_repeated { "yes" } else { "no" });
        // A spreadsheet would take such a cell for a formula.
        let quote = if input.starts_with(['=', '+', '-', '@']) { "'" } else { "" };
        let (host, status) = (plain(host), plain(status));
        writeln!(
            self.table,
            "{index}\t{quote}{input}{quote}\t{host}\t{start}\t{seconds:.3}\t{status}\t{repeated}"
        )?;
        let before = self.stderr_bytes;
        self.stderr_bytes = before.saturating_add(errors.len());
        match (before, self.stderr_bytes) {
            (_, ..=STDERR_BYTES) => self.stderr.write_all(errors.as_bytes()),
            (..=STDERR_BYTES, _) => self.stderr.write_all(b"[the rest is omitted]\n"),
            _ => Ok(()),
        }
    }

    /// Writes the standard output and the files of a failed attempt.
    pub fn add_output(&self, index: u32, attempt: &AttemptRecord, output: &CommandOutput) -> io::Result<()> {
        let dir = self.dir.join("failed").join(format!("{index}-{}", attempt.started_ms));
        let files = output.files.iter().map(|file| (file.name(), &file.content));
        let files = files
            .filter(|(name, _)| is_relative_name(name))
            .map(|(name, it)| (dir.join("out").join(name), it));
        let streams = [("stdout", &output.stdout), ("stderr", &attempt.stderr)].into_iter();
        for (path, content) in
            streams.filter(|(_, it)| !it.is_empty()).map(|(name, it)| (dir.join(name), it)).chain(files)
        {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(path, content)?;
        }
        Ok(())
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.table.flush().and_then(|()| self.stderr.flush())
    }
}
