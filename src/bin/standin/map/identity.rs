//! What identifies the result of a task: its values, the command, and the files that either of them names.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use standin::job::Parameters;

use super::plan::{AttemptPaths, CommandPlan, CommandTemplate, has_word};
use crate::file_stamps::{FileRole, TaskFiles, WHOLE_BYTES, sample};
use crate::run::{find_program, hash_of};

/// The name of the stage. Earlier releases have added the digest of the plan.
pub const STAGE: &str = "map";
/// A command may have thousands of files as arguments.
const MAX_CODE_FILES: usize = 64;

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

/// The words of a script, without the targets of its redirections.
fn script_words(script: &[u8]) -> Vec<&[u8]> {
    let is_separator = |byte: &u8| byte.is_ascii_whitespace() || b"\"'`;|&()<>".contains(byte);
    let (mut words, mut is_target) = (vec![], false);
    for piece in script.split_inclusive(is_separator) {
        let word = piece.split(is_separator).next().unwrap_or_default();
        if !word.is_empty() && !std::mem::take(&mut is_target) {
            words.push(word);
        }
        is_target |= piece.ends_with(b">");
    }
    words
}

/// The program and the files that the command names for all tasks, as this machine has them.
pub struct CommandCode {
    digests: BTreeMap<String, String>,
    uses_index: bool,
}

impl CommandCode {
    pub fn read(plan: &CommandPlan) -> Self {
        let (words, programs) = match plan.template() {
            CommandTemplate::Direct(words) => (Vec::from_iter(words.iter().map(|word| &word[..])), 1),
            CommandTemplate::Shell(script) => (script_words(script), usize::MAX),
        };
        let mentions_index = |text: &[u8]| has_word(text, b"TASK_INDEX");
        let mut uses_index = plan.mentions("index") || words.iter().any(|word| mentions_index(word));
        let mut digests = BTreeMap::new();
        for (at, name) in
            words.iter().enumerate().flat_map(|(at, word)| possible_paths(word).map(move |it| (at, it)))
        {
            let program = (at < programs).then(|| find_program(name).ok()).flatten();
            let path = program.as_deref().unwrap_or(name);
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
        Self { digests, uses_index }
    }

    pub fn input(&self, plan: &CommandPlan, index: u32) -> TaskInput {
        let values = values_text(plan, index);
        TaskInput::Values(if self.uses_index { format!("{values}\n{index}") } else { values })
    }

    pub fn parameters(&self, plan: &CommandPlan) -> Parameters {
        let command = Parameters::new().with("the command", &plan.command_digest);
        // Without any code, each version of this executable would count as a change.
        let code = self
            .digests
            .iter()
            .fold(command.code("standin", &()), |all, (name, digest)| all.code(name, digest));
        code.advice_to_ignore("").advice_to_redo("stop, and add --discard")
    }
}

/// Adds the files that a task's values name, alone or as a part of an argument.
pub fn add_files(
    plan: &CommandPlan,
    index: u32,
    words: &[OsString],
    paths: &AttemptPaths<'_>,
    files: &mut TaskFiles<'_>,
) {
    plan.values(index).into_iter().for_each(|value| files.add(value.as_ref(), FileRole::Input));
    let CommandTemplate::Direct(template) = plan.template() else { return };
    let replaced = words.iter().zip(template).filter(|(word, fixed)| word.as_bytes() != &fixed[..]);
    for name in replaced.flat_map(|(word, _)| possible_paths(word.as_bytes())) {
        if name != paths.checkpoint {
            files.add(name, FileRole::Mentioned);
        }
    }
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
        let words = script_words(b"./a \"b\"<c >>d 2> 'e' | f;g");
        assert_eq!(words, ["./a", "b", "c", "2", "f", "g"].map(str::as_bytes));
    }

    /// Later releases must compute the same inputs.
    #[test]
    fn an_input_has_the_values_and_has_the_index_only_if_the_command_uses_it() {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("script");
        std::fs::write(&script, "echo $TASK_INDEX").unwrap();
        let input = |command: &str| {
            let plan = plan(command, Some("a\tb\n\u{e9}"), &["n=7"]).unwrap();
            [0, 1].map(|index| serde_json::to_value(CommandCode::read(&plan).input(&plan, index)).unwrap())
        };
        assert_eq!(input("true"), ["a\\tb\t7", "\\xc3\\xa9\t7"]);
        assert_eq!(input("true {index}")[0], "a\\tb\t7\n0");
        assert_eq!(input(&format!("sh {}", script.display())), input("true {index}"));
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
