//! What identifies the result of a task: its values, the command, and the files that either of them names.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt::Write;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use standin::job::Parameters;

use super::plan::{AttemptPaths, CommandPlan, CommandTemplate, has_word};
use super::result::CommandOutput;
use crate::file_stamps::{FileRole, FileStamp, FileStamper, WHOLE_BYTES, sample};
use crate::run::{find_program, hash_of, quoted};

/// The name of the stage. Earlier releases have added the digest of the plan.
pub const STAGE: &str = "map";
/// A command may have thousands of files as arguments.
const MAX_CODE_FILES: usize = 64;
const QUOTES: &[u8] = b"\"'";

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

/// The word itself, and the value of `--option=VALUE`.
fn possible_paths(word: &[u8]) -> impl Iterator<Item = &Path> {
    let value = word.iter().position(|byte| *byte == b'=').map(|at| &word[at + 1..]);
    [word].into_iter().chain(value).map(|name| Path::new(OsStr::from_bytes(name)))
}

/// The words of a script, which also end at each of `quotes`. Each says whether it is the target of a redirection.
fn script_words<'a>(script: &'a [u8], quotes: &[u8]) -> Vec<(&'a [u8], bool)> {
    let is_separator =
        |byte: &u8| byte.is_ascii_whitespace() || b"`;|&()<>".contains(byte) || quotes.contains(byte);
    let (mut words, mut is_target) = (vec![], false);
    for piece in script.split_inclusive(is_separator) {
        let word = piece.split(is_separator).next().unwrap_or_default();
        if !word.is_empty() {
            words.push((word, std::mem::take(&mut is_target)));
        }
        is_target |= piece.ends_with(b">");
    }
    words
}

fn code_words(script: &[u8]) -> Vec<&[u8]> {
    script_words(script, QUOTES)
        .into_iter()
        .filter(|(_, is_target)| !is_target)
        .map(|(word, _)| word)
        .collect()
}

/// The program and the files that the command names for all tasks, as this machine has them.
pub struct CommandCode {
    plan: Arc<CommandPlan>,
    pub stamper: FileStamper,
    digests: BTreeMap<String, String>,
    uses_index: bool,
}

impl CommandCode {
    pub fn read(plan: &Arc<CommandPlan>) -> Self {
        let (words, programs) = match plan.template() {
            CommandTemplate::Direct(words) => (Vec::from_iter(words.iter().map(|word| &word[..])), 1),
            CommandTemplate::Shell(script) => (code_words(script), usize::MAX),
        };
        let mentions_index = |text: &[u8]| has_word(text, b"TASK_INDEX");
        let mut uses_index = plan.mentions("index") || words.iter().any(|word| mentions_index(word));
        let mut digests = BTreeMap::new();
        for (at, name) in
            words.iter().enumerate().flat_map(|(at, word)| possible_paths(word).map(move |it| (at, it)))
        {
            let own = plan.shared_workdir().join(name);
            let is_searched = at < programs && name.parent() == Some("".as_ref());
            let program = is_searched.then(|| find_program(name).ok()).flatten();
            let path = program.as_deref().unwrap_or(&own);
            let Some(size) = path.metadata().ok().filter(|file| file.is_file()).map(|file| file.len()) else {
                continue;
            };
            let Ok(content) = sample(path) else { continue };
            uses_index |= size <= WHOLE_BYTES && mentions_index(&content);
            digests
                .insert(name.display().to_string(), hash_of([&size.to_le_bytes()[..], &content].into_iter()));
            if digests.len() == MAX_CODE_FILES {
                break;
            }
        }
        Self { plan: plan.clone(), stamper: FileStamper::default(), digests, uses_index }
    }

    /// Says whether the sources of stored work have changed. The work in the job of an earlier release has none.
    pub fn check(&self, index: usize, sources: Option<&TaskSources>) -> Result<(), String> {
        let Some(sources) = sources else { return Ok(()) };
        if self.uses_index && sources.index as usize != index {
            return Err("the command uses the index, which has changed".into());
        }
        self.stamper.check(&sources.files, &|| redo_option(&self.plan, index as u32))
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
            .digests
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
    let derived = match plan.template() {
        CommandTemplate::Direct(template) => {
            let replaced = words.iter().zip(template).filter(|(word, fixed)| word.as_bytes() != &fixed[..]);
            // In a directory of its own, any word can name a file of the task.
            let has_own_dir = dir != plan.shared_workdir();
            if has_own_dir { words.to_vec() } else { replaced.map(|(word, _)| word.clone()).collect() }
        }
        CommandTemplate::Shell(script) => {
            let mut variables = plan.variables(index, paths);
            variables.extend(values.iter().zip(1..).map(|(value, at)| (format!("{at}"), value.into())));
            expanded_words(script, &variables)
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
    fn the_targets_of_redirections_are_no_code() {
        let words = code_words(b"./a \"b\"<c >>d 2> 'e' | f;g");
        assert_eq!(words, ["./a", "b", "c", "2", "f", "g"].map(str::as_bytes));
    }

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
