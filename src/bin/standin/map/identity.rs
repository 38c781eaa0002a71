//! What identifies the result of a task: its values, the command, and the files that either of them names.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::fmt::Write;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use standin::job::Parameters;

use super::command_files::{CommandFiles, QUOTES, as_path, possible_paths, script_words, source_words};
use super::plan::{AttemptPaths, CommandPlan, CommandTemplate};
use super::result::CommandOutput;
use crate::file_stamps::{FileRole, FileStamp, FileStamper};
use crate::run::quoted;

/// The name of the stage. Earlier releases have added the digest of the plan.
pub const STAGE: &str = "map";
/// Exists in the work directory of a process that has advised `--redo`. `has_doubts` in transfer.sh reads it.
pub const DOUBTS_FILE: &str = "doubts";

/// The input of a task. Jobs store its digest.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub enum TaskInput {
    /// In the job of an earlier release.
    Index(u32),
    Values(String),
}

pub fn values_text(plan: &CommandPlan, index: u32) -> String {
    let mut text = String::new();
    for value in plan.values(index) {
        let _ = write!(text, "{}\t", value.as_bytes().escape_ascii());
    }
    text.pop();
    text
}

/// The device and the inode.
type FileId = (u64, u64);

fn file_id(path: &Path) -> Option<FileId> {
    path.metadata().ok().map(|file| (file.dev(), file.ino()))
}

/// The existing files that the values of more than one task name.
fn files_of_several_tasks(plan: &CommandPlan) -> HashSet<FileId> {
    let paths = AttemptPaths { out: "/{attempt}/out".as_ref(), checkpoint: "/{attempt}/checkpoint".as_ref() };
    let (mut first_tasks, mut files) = (HashMap::new(), HashSet::new());
    for index in 0..plan.count() {
        let named = named_files(plan, index, &plan.words(index, &paths), &paths);
        let ids = named.iter().filter_map(|(name, _)| file_id(name));
        files.extend(ids.filter(|id| *first_tasks.entry(*id).or_insert(index) != index));
    }
    files
}

/// The program and the files that the command names for all tasks, as this machine has them.
pub struct CommandCode {
    plan: Arc<CommandPlan>,
    pub stamper: FileStamper,
    files: CommandFiles,
    /// Computed only once a file has changed that a task has written.
    of_several_tasks: OnceLock<HashSet<FileId>>,
}

impl CommandCode {
    pub fn read(plan: &Arc<CommandPlan>) -> Self {
        let (stamper, files) = (FileStamper::default(), CommandFiles::read(plan));
        Self { plan: plan.clone(), stamper, files, of_several_tasks: OnceLock::new() }
    }

    /// The files other than code that the command names for all tasks.
    pub fn shared_data(&self) -> &[PathBuf] {
        &self.files.data
    }

    /// Says whether the sources of stored work have changed. The work in the job of an earlier release has none.
    pub fn check(&self, index: usize, sources: Option<&TaskSources>) -> Result<(), String> {
        let Some(sources) = sources else { return Ok(()) };
        if self.files.uses_index && sources.index as usize != index {
            return Err("the command uses the index, which has changed".into());
        }
        self.check_files(index as u32, &sources.files)
    }

    /// Says which file of a task has changed.
    pub fn check_files(&self, index: u32, stamps: &[FileStamp]) -> Result<(), String> {
        let absolute = |name: &Path| std::path::absolute(name).ok();
        let is_compared = |stamp: &&FileStamp| {
            let mut ignored = self.plan.limits.ignored_files.iter();
            ignored.all(|name| absolute(as_path(name)) != absolute(stamp.path()))
        };
        let is_own = |stamp: &FileStamp| {
            let others = || self.of_several_tasks.get_or_init(|| files_of_several_tasks(&self.plan));
            let id = file_id(stamp.path());
            stamp.shared_name().is_none()
                && self.shared_data().iter().all(|name| file_id(name) != id)
                && id.is_some_and(|id| !others().contains(&id))
        };
        let redo = |stamp: &FileStamp| match stamp.shared_name() {
            Some(_) => "--discard".into(),
            None => redo_option(&self.plan, index),
        };
        self.stamper.check_with_owner(stamps.iter().filter(is_compared), is_own, redo)
    }

    /// Says why a result is no longer valid.
    pub fn check_result(&self, index: usize, output: &CommandOutput) -> Result<(), String> {
        let mut statuses = [0].iter().chain(&self.plan.limits.ok_statuses);
        match &output.attempt {
            Some(attempt) if !statuses.any(|status| attempt.status == status.to_string()) => {
                Err("--ok-status has changed".into())
            }
            _ => self.check(index, output.sources.as_ref()),
        }
    }

    pub fn parameters(&self) -> Parameters {
        let command = Parameters::new().with("the command", &self.plan.command_digest);
        // Without any code, each version of this executable would count as a change.
        let code = self
            .files
            .code
            .iter()
            .fold(command.code("standin", &()), |all, (name, digest)| all.code(name, digest));
        code.advice_to_ignore("").advice_to_redo("stop, and add --discard")
    }
}

/// The words of a script that have one of these variables and no other, with the values in their place.
fn expanded_words(script: &[u8], variables: &[(String, OsString)]) -> Vec<OsString> {
    let expand = |word: &[u8]| {
        let word = Vec::from_iter(word.iter().copied().filter(|byte| !QUOTES.contains(byte)));
        let mut pieces = word.split(|byte| *byte == b'$');
        let mut expanded = pieces.next()?.to_vec();
        for piece in pieces {
            let (name, closing) = piece.strip_prefix(b"{").map_or((piece, ""), |rest| (rest, "}"));
            let length =
                name.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
            let (_, value) = variables.iter().find(|(other, _)| other.as_bytes() == &name[..length])?;
            expanded.extend([value.as_bytes(), name[length..].strip_prefix(closing.as_bytes())?].concat());
        }
        Some(OsString::from_vec(expanded))
    };
    script_words(script, b"")
        .into_iter()
        .map(|(word, _)| word)
        .filter(|word| word.contains(&b'$'))
        .filter_map(expand)
        .collect()
}

/// The paths that a task's values name, alone or as a part of an argument.
pub fn named_files(
    plan: &CommandPlan,
    index: u32,
    words: &[OsString],
    paths: &AttemptPaths<'_>,
) -> Vec<(PathBuf, FileRole)> {
    let values = plan.values(index);
    let dir = plan.workdir(index, paths).unwrap_or_default();
    let inputs = values.iter().flat_map(|value| [PathBuf::from(value), dir.join(value)]);
    let mut files = Vec::from_iter(inputs.map(|name| (name, FileRole::Input)));
    // In a directory of its own, any word can name a file of the task.
    let has_own_dir = dir != plan.shared_workdir();
    let derived = match plan.template() {
        CommandTemplate::Direct(template) => {
            let replaced = words.iter().zip(template).filter(|(word, fixed)| word.as_bytes() != &fixed[..]);
            if has_own_dir { words.to_vec() } else { replaced.map(|(word, _)| word.clone()).collect() }
        }
        CommandTemplate::Shell(script) => {
            let mut variables = plan.variables(index, paths);
            variables.extend(values.iter().zip(1..).map(|(value, at)| (format!("{at}"), value.into())));
            let fixed = source_words(script).filter(|_| has_own_dir).map(|word| as_path(word).into());
            expanded_words(script, &variables).into_iter().chain(fixed).collect()
        }
    };
    let is_scratch = |name: &Path| paths.out.parent().is_some_and(|scratch| name.starts_with(scratch));
    let names = derived.iter().flat_map(|word| possible_paths(word.as_bytes())).map(|name| dir.join(name));
    files.extend(names.filter(|it| !is_scratch(it)).map(|name| (name, FileRole::Derived)));
    files
}

/// What a result or a checkpoint depends on, apart from the task's values. Jobs store it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSources {
    pub index: u32,
    pub files: Vec<FileStamp>,
}

/// The tasks that the values of `--redo` select, in ascending order.
pub fn chosen_tasks(plan: &CommandPlan, values: &[OsString]) -> Result<Vec<u32>, String> {
    let mut tasks = vec![];
    for value in values {
        let before = tasks.len();
        tasks.extend((0..plan.count()).filter(|index| plan.has_value(*index, value.as_bytes())));
        if tasks.len() == before {
            return Err(format!(
                "--redo {}: no task has this value; to repeat all tasks, use --discard",
                value.display()
            ));
        }
    }
    tasks.sort_unstable();
    tasks.dedup();
    Ok(tasks)
}

/// The option that repeats a task.
pub fn redo_option(plan: &CommandPlan, index: u32) -> String {
    format!("--redo {}", plan.values(index).first().map(|value| quoted(value)).unwrap_or_default())
}

/// The value of the setting `redo` for these tasks.
pub fn redo_setting(tasks: &[u32]) -> Option<String> {
    let ranges = tasks.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
        [first, .., last] => format!("{first}..{last}"),
        _ => run[0].to_string(),
    });
    (!tasks.is_empty()).then(|| format!("{STAGE}={}", Vec::from_iter(ranges).join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::plan::tests::plan;

    #[test]
    fn a_word_of_a_script_is_a_name_if_all_its_variables_are_known() {
        let variables = [("1".into(), "a b".into()), ("TASK_N".into(), "7".into())];
        let words = expanded_words(
            b"cat d/\"$1\".x $HOME/$1 ${1%.x} $TASK_NN <o/${TASK_N}_$TASK_N 2>> $1",
            &variables,
        );
        assert_eq!(words, ["d/a b.x", "o/7_7", "a b"]);
    }

    /// Later releases must compute the same inputs.
    #[test]
    fn an_input_has_the_values() {
        let plan = plan("true", Some("a\tb\n\u{e9}"), &["n=7"]).unwrap();
        assert_eq!([0, 1].map(|index| values_text(&plan, index)), ["a\\tb\t7", "\\xc3\\xa9\t7"]);
    }

    #[test]
    fn redo_selects_tasks_by_any_of_their_values() {
        let plan = plan("x", Some("a\n2"), &["n=1..3"]).unwrap();
        let setting = |values: &str| {
            chosen_tasks(&plan, &Vec::from_iter(values.split(' ').map(OsString::from)))
                .map(|it| redo_setting(&it))
        };
        assert_eq!(setting("2"), Ok(Some("map=1,3..5".into())));
        assert_eq!(setting("n=2 n=1"), Ok(Some("map=0..1,3..4".into())));
        assert!(setting("a b").unwrap_err().starts_with("--redo b:"));
    }
}
