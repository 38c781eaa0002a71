//! Finds the files that the command names for all tasks, and tells its code from its data.
//!
//! An edit of code keeps the results, because that is what a fix needs. A file that is mistaken for code could give a
//! wrong result, so everything is data that is not known to be a program or the script of an interpreter.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::plan::{CommandPlan, CommandTemplate, has_word};
use crate::file_stamps::{WHOLE_BYTES, sample};
use crate::run::{find_program, hash_of};

/// A command may have thousands of files as arguments, and each result has the stamps of the data among them.
const MAX_FILES: usize = 64;
pub const QUOTES: &[u8] = b"\"'";
/// Their names may also have a version number.
const INTERPRETERS: &str = "sh bash dash ksh zsh source python pypy uv perl ruby node deno bun php lua R Rscript julia \
                            java awk gawk octave tclsh";
const SCRIPT_EXTENSIONS: &str = "sh bash py pl rb js mjs ts php lua R r jl jar java awk m tcl";

pub fn as_path(word: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(word))
}

/// The word itself, and the value of `--option=VALUE`.
pub fn possible_paths(word: &[u8]) -> impl Iterator<Item = &Path> {
    let value = word.iter().position(|byte| *byte == b'=').map(|at| &word[at + 1..]);
    [word].into_iter().chain(value).map(as_path)
}

/// The words of a script, which also end at each of `quotes`. Each says whether it is the target of a redirection.
pub fn script_words<'a>(script: &'a [u8], quotes: &[u8]) -> Vec<(&'a [u8], bool)> {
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

/// The words of a script that may name a file which it reads.
pub fn source_words(script: &[u8]) -> impl Iterator<Item = &[u8]> {
    script_words(script, QUOTES).into_iter().filter(|(_, is_target)| !is_target).map(|(word, _)| word)
}

/// An argument that is a script itself, as after `sh -c`, is followed by its words.
fn command_words(template: &CommandTemplate) -> Vec<&[u8]> {
    let arguments = match template {
        CommandTemplate::Direct(arguments) => arguments,
        CommandTemplate::Shell(script) => return source_words(script).collect(),
    };
    let mut words: Vec<&[u8]> = vec![];
    for argument in arguments {
        let is_script = matches!(words.last(), Some([b'-', .., b'c']));
        words.push(&argument[..]);
        words.extend(source_words(argument).filter(|_| is_script));
    }
    words
}

fn is_interpreter(word: &[u8]) -> bool {
    let name = word.rsplit(|byte| *byte == b'/').next().and_then(|name| str::from_utf8(name).ok());
    let stem = name.unwrap_or_default().trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    word == b"." || INTERPRETERS.split(' ').any(|it| it == stem)
}

fn has_script_extension(name: &Path) -> bool {
    name.extension().is_some_and(|extension| SCRIPT_EXTENSIONS.split(' ').any(|it| extension == it))
}

/// The position of the script among the words that follow an interpreter.
fn script_position(words: &[&[u8]]) -> Option<usize> {
    let words = words.iter().take_while(|word| !is_interpreter(word));
    let mut operands = words.enumerate().filter(|(_, word)| !matches!(word, [b'-', _, ..])).peekable();
    let first = operands.peek().copied().filter(|(_, word)| as_path(word).extension().is_none());
    operands.find(|(_, word)| has_script_extension(as_path(word))).or(first).map(|(at, _)| at)
}

/// Some file systems mark every file as executable, so that is not enough.
fn is_program(name: &Path, mode: u32, content: &[u8]) -> bool {
    let may_be_code =
        content.starts_with(b"\x7fELF") || name.extension().is_none() || has_script_extension(name);
    content.starts_with(b"#!") || (mode & 0o111 != 0 && may_be_code)
}

/// The files that the command names for all tasks, as this machine has them at its start.
#[derive(Default)]
pub struct CommandFiles {
    /// The digest of each program and script.
    pub code: BTreeMap<String, String>,
    pub data: Vec<PathBuf>,
    pub uses_index: bool,
}

impl CommandFiles {
    pub fn read(plan: &CommandPlan) -> Self {
        let words = command_words(plan.template());
        let is_shell = matches!(plan.template(), CommandTemplate::Shell(_));
        let interpreters = (0..words.len()).filter(|at| is_interpreter(words[*at]));
        let scripts =
            Vec::from_iter(interpreters.filter_map(|at| Some(at + 1 + script_position(&words[at + 1..])?)));
        let uses_index = plan.mentions("index") || words.iter().any(|word| has_word(word, b"TASK_INDEX"));
        let mut files = Self { uses_index, ..Self::default() };
        for (at, word) in words.iter().enumerate() {
            let is_first = at == 0 && !is_shell;
            for name in possible_paths(word) {
                let is_searched = (is_first || is_shell) && name.parent() == Some("".as_ref());
                if let Some(program) = is_searched.then(|| find_program(name).ok()).flatten() {
                    files.add(name, program, true);
                }
                if !(is_first && is_searched) {
                    files.add(name, plan.shared_workdir().join(name), is_first || scripts.contains(&at));
                }
            }
        }
        files
    }

    fn add(&mut self, name: &Path, path: PathBuf, is_code: bool) {
        if self.code.len() + self.data.len() >= MAX_FILES || self.data.contains(&path) {
            return;
        }
        let Some(file) = path.metadata().ok().filter(|file| file.is_file()) else { return };
        let Ok(content) = sample(&path) else { return };
        self.uses_index |= file.len() <= WHOLE_BYTES && has_word(&content, b"TASK_INDEX");
        if is_code || is_program(name, file.permissions().mode(), &content) {
            let digest = hash_of([&file.len().to_le_bytes()[..], &content].into_iter());
            self.code.insert(name.display().to_string(), digest);
        } else {
            self.data.push(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};

    use super::*;
    use crate::map::plan::TaskLimits;

    #[test]
    fn the_targets_of_redirections_are_no_sources() {
        let words = Vec::from_iter(source_words(b"./a \"b\"<c >>d 2> 'e' | f;g"));
        assert_eq!(words, ["./a", "b", "c", "2", "f", "g"].map(str::as_bytes));
    }

    #[test]
    fn only_programs_and_the_scripts_of_interpreters_are_code() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["fit.py", "params.py", "script", "sort", "keep.txt", "tool.v2"] {
            fs::write(dir.path().join(name), if name == "tool.v2" { "#!/bin/sh" } else { "" }).unwrap();
        }
        fs::set_permissions(dir.path().join("keep.txt"), Permissions::from_mode(0o777)).unwrap();
        let direct = |line: &str| CommandTemplate::direct(&Vec::from_iter(line.split(',').map(Into::into)));
        for (template, data) in [
            (direct("seqtk,subseq,keep.txt"), "keep.txt"),
            (direct("nice,env/bin/python3.12,-X,dev,fit.py,--config=params.py"), "params.py"),
            (direct("uv,run,--with,numpy,fit.py,script"), "script"),
            (direct("python,-m,tool,script"), "script"),
            (direct("timeout,5,./tool.v2,fit.py"), "fit.py"),
            (direct("bash,-ec,. ./script; jq . keep.txt"), "keep.txt"),
            (CommandTemplate::shell("sh -e script <sort | python3 fit.py >keep.txt".as_ref()), "sort"),
        ] {
            let plan = CommandPlan::new(template, vec![], false, None, TaskLimits::default()).unwrap();
            let plan = plan.in_directory(dir.path().as_ref()).unwrap();
            assert_eq!(CommandFiles::read(&plan).data, [dir.path().join(data)], "{}", plan.command_text());
        }
    }
}
