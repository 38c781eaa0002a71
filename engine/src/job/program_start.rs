//! Tells whether the program that a wrapper script starts is the one whose results the data directory holds.
//!
//! Each start under `standin run` is recorded in the data directory, and the next one is compared with it, whether that
//! is a retry, a restart or a resume. [`ProgramStart::continues`] has the rule.

use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::job::arguments::ProcessArguments;
use crate::job::record::{RecordFiles, program_name};

const RECORD: &str = "standin-program.json";
/// Changes with the program that `standin run` itself executes, such as a wrapper. Earlier launchers do not set it.
const LAUNCHED_VARIABLE: &str = "_STANDIN_LAUNCHED";
/// Covers a whole script. An executable has its build's id at the start, so a large one need not be read to the end.
const HASHED_BYTES: u64 = 1 << 20;

/// The seconds and nanoseconds of a file's last change. Unlike the modification time, a copy cannot preserve it.
type ChangeTime = (i64, i64);

#[derive(Debug)]
pub(super) struct ProgramStart {
    /// The value of [`LAUNCHED_VARIABLE`].
    launched: String,
    pub(super) path: PathBuf,
    /// A digest, or `None` if the path only names the program, as for `python -m`.
    content: Option<String>,
    arguments: ProcessArguments,
    /// When the program's file was put in place. For an earlier start, when the start was recorded.
    time: ChangeTime,
}

impl ProgramStart {
    /// `program` replaces the executable. Returns `None` under a launcher that does not describe its own program.
    pub(super) fn own(program: Option<&Path>, arguments: ProcessArguments) -> Option<Self> {
        let launched = std::env::var(LAUNCHED_VARIABLE).ok()?;
        let (path, file) = match program {
            Some(program) => std::path::absolute(program).map(|path| (path.clone(), path)).ok()?,
            // The executable's own name changes when it is rebuilt, and is shared by the links to it.
            None => {
                let file = std::env::current_exe().ok()?;
                (file.with_file_name(program_name(None)?), file)
            }
        };
        Some(Self {
            launched,
            path: path.to_string_lossy().into_owned().into(),
            content: content_digest(&file).ok(),
            arguments,
            time: file.ancestors().find_map(change_time)?,
        })
    }

    pub(super) fn recorded(dir: &Path) -> Option<Self> {
        let record: Value = serde_json::from_slice(&fs::read(dir.join(RECORD)).ok()?).ok()?;
        Some(Self {
            launched: record["launched"].as_str()?.into(),
            path: record["path"].as_str()?.into(),
            content: record["content"].as_str().map(Into::into),
            arguments: ProcessArguments { digest: record["arguments"].as_u64()?, is_ignored: false },
            time: change_time(&dir.join(RECORD))?,
        })
    }

    pub(super) fn record(&self, files: &RecordFiles) {
        let Self { launched, path, content, arguments, .. } = self;
        let record =
            json!({ "launched": launched, "path": path, "content": content, "arguments": arguments.digest });
        files.write(RECORD, &record.to_string());
    }

    /// Whether this is the earlier program again: it has that path, or is a copy that was made since the earlier start.
    /// A copy that existed before is another program, because it may read other files beside it.
    ///
    /// A program that has ended without an interruption can only be retried unchanged. After an interruption, it may
    /// have been edited, so a new file needs only the same name. The job then checks the arguments itself, as for a new
    /// machine, and the user can name a successor by changing the launcher's program or with `ignore-arguments`.
    pub(super) fn continues(&self, earlier: &Self, was_interrupted: bool) -> bool {
        let (is_in_place, is_new) = (self.path == earlier.path, self.time > earlier.time);
        let has_name = self.path.file_name() == earlier.path.file_name();
        let is_copy = is_new && self.content == earlier.content && (self.content.is_some() || has_name);
        if was_interrupted {
            let is_successor = self.launched != earlier.launched || self.arguments.is_ignored;
            is_in_place || is_copy || (is_new && has_name) || is_successor
        } else {
            let has_arguments =
                self.arguments.digest == earlier.arguments.digest || self.arguments.is_ignored;
            (is_in_place || is_copy) && has_arguments
        }
    }
}

fn change_time(path: &Path) -> Option<ChangeTime> {
    fs::metadata(path).ok().map(|file| (file.ctime(), file.ctime_nsec()))
}

fn content_digest(path: &Path) -> io::Result<String> {
    // Reading a pipe would block, or take its contents from the program.
    let file = fs::metadata(path)?;
    if !file.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update(&file.len().to_le_bytes()).update_reader(File::open(path)?.take(HASHED_BYTES))?;
    Ok(hasher.finalize().to_string())
}

#[cfg(test)]
impl ProgramStart {
    /// A program with the content `a`, whose file is older than any record.
    pub(super) fn at(path: &str) -> Self {
        Self {
            launched: "wrapper".into(),
            path: path.into(),
            content: Some("a".into()),
            arguments: ProcessArguments { digest: 1, is_ignored: false },
            time: (0, 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_continues_in_its_place_or_as_a_new_copy() {
        let at = ProgramStart::at;
        let new = |path| ProgramStart { time: (0, 1), ..at(path) };
        let edited = |start| ProgramStart { content: Some("b".into()), ..start };
        let with = |digest, is_ignored, start| ProgramStart {
            arguments: ProcessArguments { digest, is_ignored },
            ..start
        };
        // Each case has the answers after the program's own end, and after an interruption.
        for (start, expected) in [
            (edited(at("/one/job")), [true, true]),
            (new("/scratch/x1"), [true, true]),
            (at("/two/job"), [false, false]),
            (edited(new("/one/other")), [false, false]),
            (edited(new("/scratch/job")), [false, true]),
            (with(2, false, at("/one/job")), [false, true]),
            (with(2, true, at("/one/job")), [true, true]),
            (with(1, true, at("/one/other")), [false, true]),
            (ProgramStart { launched: "edited".into(), ..at("/one/other") }, [false, true]),
        ] {
            let answers =
                [false, true].map(|was_interrupted| start.continues(&at("/one/job"), was_interrupted));
            assert_eq!(answers, expected, "{start:?}");
        }
    }

    #[test]
    fn the_name_of_a_program_without_a_file_stands_for_its_content() {
        let module =
            |path, seconds| ProgramStart { content: None, time: (seconds, 0), ..ProgramStart::at(path) };
        let continues = |path| module(path, 1).continues(&module("/one/fit", 0), false);
        assert_eq!(["/scratch/fit", "/one/plot"].map(continues), [true, false]);
    }
}
