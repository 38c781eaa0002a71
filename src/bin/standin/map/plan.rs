//! The tasks of a job: the command line and the variables of each. This module decides, and runs nothing.

mod warnings;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::inputs::{INPUT, TaskParameter};
use crate::run::{hash_of, quoted, quoted_line};

/// The limit of a stage.
const MAX_TASKS: usize = 100_000_000;
const SHELL: [&str; 5] = ["bash", "-e", "-o", "pipefail", "-c"];
/// How much of a task's values a message quotes, in characters.
const SHOWN_CHARACTERS: usize = 300;

#[derive(Debug, Serialize, Deserialize)]
pub enum CommandTemplate {
    Direct(Vec<ByteBuf>),
    Shell(ByteBuf),
}

impl CommandTemplate {
    pub fn direct(words: &[OsString]) -> Self {
        Self::Direct(words.iter().map(|word| ByteBuf::from(word.as_bytes())).collect())
    }

    pub fn shell(script: &OsStr) -> Self {
        Self::Shell(ByteBuf::from(script.as_bytes()))
    }
}

/// The options that may change between the runs of a job.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TaskLimits {
    pub jobs: Option<u16>,
    pub attempts: u32,
    pub timeout: Option<Duration>,
    pub grace: Duration,
    pub gpus: u16,
    pub keep_going: bool,
    pub cores: Option<u16>,
    pub memory_bytes: u64,
    /// The exit statuses that count as success, besides 0.
    pub ok_statuses: Vec<u8>,
    pub has_private_tmp: bool,
    #[serde(default)]
    pub save_interval: Option<Duration>,
    /// The values of `--ignore-changes`.
    #[serde(default)]
    pub ignored_files: Vec<ByteBuf>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CommandPlan {
    template: CommandTemplate,
    /// The last one changes fastest.
    parameters: Vec<TaskParameter>,
    pub has_output: bool,
    /// Identifies everything on which the results depend.
    pub digest: String,
    /// Identifies all of that except for the values.
    pub command_digest: String,
    pub limits: TaskLimits,
    workdir: Option<ByteBuf>,
    /// The value of `--log-dir`.
    pub log_dir: Option<ByteBuf>,
}

/// The places of one attempt.
pub struct AttemptPaths<'a> {
    pub out: &'a Path,
    pub checkpoint: &'a Path,
}

/// Splits the text between braces into a name, and the function that selects a part of its value.
fn split_name(text: &str) -> (&str, fn(&OsStr) -> &OsStr) {
    fn dir(value: &OsStr) -> &OsStr {
        let parent = Path::new(value).parent().map_or(value, Path::as_os_str);
        if parent.is_empty() { ".".as_ref() } else { parent }
    }
    match text.rsplit_once(':') {
        Some((name, "dir")) => (name, dir),
        Some((name, "base")) => (name, |value| Path::new(value).file_name().unwrap_or(value)),
        Some((name, "stem")) => (name, |value| Path::new(value).file_stem().unwrap_or(value)),
        _ => (text, |value| value),
    }
}

/// Replaces each `{NAME}` for which `lookup` has a value, in one pass. `${NAME}` belongs to a shell.
fn replace<'a>(word: &[u8], mut lookup: impl FnMut(&str) -> Option<&'a OsStr>) -> OsString {
    let mut lookup = |text: &str| {
        let (name, select) = split_name(text);
        lookup(name).map(select)
    };
    let (mut replaced, mut rest) = (Vec::with_capacity(word.len()), word);
    let mut previous = 0;
    while let [first, after @ ..] = rest {
        let close = (*first == b'{' && previous != b'$').then(|| after.iter().position(|byte| *byte == b'}'));
        let found = close.flatten().and_then(|at| Some((lookup(str::from_utf8(&after[..at]).ok()?)?, at)));
        replaced.extend_from_slice(found.map_or(&rest[..1], |(value, _)| value.as_bytes()));
        (previous, rest) = (*first, found.map_or(after, |(_, at)| &after[at + 1..]));
    }
    OsString::from_vec(replaced)
}

impl CommandPlan {
    /// `variables` identifies the values of `--env`.
    pub fn new(
        template: CommandTemplate,
        parameters: Vec<TaskParameter>,
        has_output: bool,
        variables: Option<String>,
        limits: TaskLimits,
    ) -> Result<Self, String> {
        // It names the directory of a kept job, so later releases must compute the same one.
        let mut hasher = blake3::Hasher::new_derive_key("standin map 1");
        let identity = (&template, &parameters, has_output, &variables);
        rmp_serde::encode::write(&mut hasher, &identity).map_err(|e| e.to_string())?;
        let digest = format!("{:.32}", hasher.finalize().to_hex());
        let names = Vec::from_iter(parameters.iter().map(|it| &it.name));
        let command =
            rmp_serde::to_vec(&(&template, names, has_output, variables)).map_err(|e| e.to_string())?;
        let command_digest = hash_of([&command[..]].into_iter());
        let plan = Self {
            template,
            parameters,
            has_output,
            digest,
            command_digest,
            limits,
            workdir: None,
            log_dir: None,
        };
        plan.check().map(|()| plan)
    }

    /// Makes the tasks run in this directory, which may have replacements.
    pub fn in_directory(mut self, dir: &OsStr) -> Result<Self, String> {
        for digest in [&mut self.digest, &mut self.command_digest] {
            *digest = format!("{:.32}", hash_of([digest.as_bytes(), dir.as_bytes()].into_iter()));
        }
        self.workdir = Some(ByteBuf::from(dir.as_bytes()));
        self.check().map(|()| self)
    }

    /// Identifies the command and the working directory, whatever the inputs are.
    pub fn command_hash(&self) -> String {
        let template = rmp_serde::to_vec(&self.template).unwrap_or_default();
        let dir = std::env::current_dir().unwrap_or_default();
        format!("{:.32}", hash_of([&template[..], dir.as_os_str().as_bytes()].into_iter()))
    }

    /// The command or script as the user typed it. The options are omitted, because `--env` may hold a secret.
    pub fn command_text(&self) -> String {
        let words = match &self.template {
            CommandTemplate::Direct(words) => words,
            CommandTemplate::Shell(script) => std::slice::from_ref(script),
        };
        quoted_line(words.iter().map(|word| OsStr::from_bytes(word)))
    }

    fn check(&self) -> Result<(), String> {
        for (at, TaskParameter { name, .. }) in self.parameters.iter().enumerate() {
            if self.parameters[..at].iter().any(|other| other.name.eq_ignore_ascii_case(name)) {
                return Err(format!("the name {name} is given twice; list all its values in one --each"));
            }
        }
        if self.combinations() > MAX_TASKS {
            Err(format!("there are more than {MAX_TASKS} tasks; give each task several inputs"))
        } else if matches!(self.template, CommandTemplate::Shell(_)) && !self.limits.ok_statuses.is_empty() {
            Err("--ok-status would accept a script that has stopped at its first error; accept the status in the \
                 script instead, as in `grep x \"$1\" || [ $? = 1 ]`"
                .into())
        } else if let Some(word) = self.process_substitution() {
            Err(format!("{word} is a pipe, which only one task could read; use a file in place of <(...)"))
        } else if self.mentions("out") && !self.has_output {
            Err("the command uses {out}; add --output DIR to receive its files".into())
        } else if self.input_position().is_none() && ["", "stem"].iter().any(|name| self.mentions(name)) {
            Err("{} and {stem} need --inputs or a single --each; use the names of the values instead".into())
        } else {
            Ok(())
        }
    }

    /// An argument that a shell has substituted for `<(...)`, alone or as the value of an option.
    fn process_substitution(&self) -> Option<&str> {
        let CommandTemplate::Direct(words) = &self.template else { return None };
        let mut values = words.iter().filter_map(|word| str::from_utf8(word).ok()?.rsplit('=').next());
        // The link of a descriptor has the permissions with which that was opened.
        values.find(|path| {
            std::fs::metadata(path).is_ok_and(|file| file.file_type().is_fifo())
                && std::fs::symlink_metadata(path).is_ok_and(|link| link.permissions().readonly())
        })
    }

    pub fn mentions(&self, name: &str) -> bool {
        let words = if let CommandTemplate::Direct(words) = &self.template { &words[..] } else { &[] };
        words.iter().chain(&self.workdir).any(|word| has_replacement(word, name))
    }

    /// The replacements that tell the tasks apart.
    fn value_names(&self) -> impl Iterator<Item = &str> {
        let own = self.parameters.iter().map(|it| it.name.as_str()).filter(|name| *name != INPUT);
        ["", "stem", "index"].into_iter().chain(own)
    }

    fn appends_values(&self) -> bool {
        matches!(self.template, CommandTemplate::Shell(_))
            || !self.value_names().any(|name| self.mentions(name))
    }

    /// The parameter that `{}` stands for.
    fn input_position(&self) -> Option<usize> {
        let first = self.parameters.first()?;
        (first.name == INPUT || self.parameters.len() == 1).then_some(0)
    }

    fn combinations(&self) -> usize {
        self.parameters
            .iter()
            .filter(|it| !it.is_further_column)
            .fold(1, |count, it| it.values.len().saturating_mul(count))
    }

    pub fn count(&self) -> u32 {
        self.combinations() as u32
    }

    /// The program, if it is the same for all tasks.
    pub fn program(&self) -> Option<&OsStr> {
        match &self.template {
            CommandTemplate::Shell(_) => Some(SHELL[0].as_ref()),
            CommandTemplate::Direct(words) => words
                .first()
                .filter(|word| !word.contains(&b'{') && (self.workdir.is_none() || !word.contains(&b'/')))
                .map(|word| OsStr::from_bytes(word)),
        }
    }

    pub fn template(&self) -> &CommandTemplate {
        &self.template
    }

    /// Whether the task has this value, which may be written as `NAME=VALUE`.
    pub fn has_value(&self, index: u32, wanted: &[u8]) -> bool {
        self.parameters.iter().zip(self.values(index)).any(|(parameter, value)| {
            let named =
                wanted.strip_prefix(parameter.name.as_bytes()).and_then(|rest| rest.strip_prefix(b"="));
            [Some(wanted), named].contains(&Some(value.as_bytes()))
        })
    }

    pub fn values(&self, index: u32) -> Vec<&OsStr> {
        let mut rest = index as usize;
        let take = |parameter: &'_ TaskParameter| {
            let count = parameter.values.len().max(1);
            let at = rest % count;
            rest /= if parameter.is_further_column { 1 } else { count };
            at
        };
        let positions = Vec::from_iter(self.parameters.iter().rev().map(take));
        self.parameters.iter().zip(positions.into_iter().rev()).map(|(it, at)| it.values.get(at)).collect()
    }

    /// The value of each replacement. That of `{}` is named [`INPUT`].
    fn replacements(&self, index: u32, paths: &AttemptPaths<'_>) -> Vec<(&str, OsString)> {
        let values = self.values(index);
        let mut all = vec![("index", index.to_string().into()), ("checkpoint", paths.checkpoint.into())];
        all.extend(self.has_output.then(|| ("out", paths.out.into())));
        if let Some(input) = self.input_position().map(|at| values[at]) {
            all.extend([
                (INPUT, input.into()),
                ("stem", Path::new(input).file_stem().unwrap_or(input).into()),
            ]);
        }
        let named = self.parameters.iter().zip(values).filter(|(parameter, _)| parameter.name != INPUT);
        all.extend(named.map(|(parameter, value)| (parameter.name.as_str(), value.into())));
        all
    }

    pub fn variables(&self, index: u32, paths: &AttemptPaths<'_>) -> Vec<(String, OsString)> {
        self.replacements(index, paths).into_iter().map(|(name, value)| (variable(name), value)).collect()
    }

    fn replaced(&self, words: &[ByteBuf], index: u32, paths: &AttemptPaths<'_>) -> Vec<OsString> {
        let replacements = self.replacements(index, paths);
        let lookup = |name: &str| {
            let name = if name.is_empty() { INPUT } else { Some(name).filter(|name| *name != INPUT)? };
            replacements.iter().find(|(other, _)| *other == name).map(|(_, value)| value.as_os_str())
        };
        words.iter().map(|word| replace(word, lookup)).collect()
    }

    /// The working directory of a task, if `--workdir` gives one.
    pub fn workdir(&self, index: u32, paths: &AttemptPaths<'_>) -> Option<PathBuf> {
        self.replaced(std::slice::from_ref(self.workdir.as_ref()?), index, paths).pop().map(PathBuf::from)
    }

    /// The directory in which the command finds the files that it names for all tasks.
    pub fn shared_workdir(&self) -> &Path {
        let fixed = self.workdir.as_ref().filter(|dir| !dir.contains(&b'{'));
        Path::new(fixed.map_or("".as_ref(), |dir| OsStr::from_bytes(dir)))
    }

    /// The program and its arguments.
    pub fn words(&self, index: u32, paths: &AttemptPaths<'_>) -> Vec<OsString> {
        let mut words = match &self.template {
            CommandTemplate::Shell(script) => {
                let script = [OsStr::from_bytes(script), SHELL[0].as_ref()];
                SHELL.map(OsStr::new).into_iter().chain(script).map(OsString::from).collect()
            }
            CommandTemplate::Direct(words) => self.replaced(words, index, paths),
        };
        if self.appends_values() {
            words.extend(self.values(index).into_iter().map(OsString::from));
        }
        words
    }

    /// A task's command as a shell would read it.
    pub fn command_line(&self, index: u32) -> String {
        let paths = AttemptPaths { out: "{out}".as_ref(), checkpoint: "{checkpoint}".as_ref() };
        let dir = self.workdir(index, &paths).map(|dir| format!("cd {} && ", quoted(dir.as_ref())));
        dir.unwrap_or_default() + &quoted_line(self.words(index, &paths))
    }

    /// A task's values, for the start of each line of its standard error.
    pub fn label(&self, index: u32) -> String {
        const LABEL_CHARACTERS: usize = 80;
        let text = self.describe(index);
        text.char_indices()
            .nth(LABEL_CHARACTERS)
            .map_or(text.clone(), |(at, _)| format!("{index}: {}...", &text[..at]))
    }

    /// A task's values, for a message.
    pub fn describe(&self, index: u32) -> String {
        let word = |(parameter, value): (&TaskParameter, &OsStr)| match parameter.name.as_str() {
            INPUT => quoted(value),
            name => format!("{name}={}", quoted(value)),
        };
        let text = Vec::from_iter(self.parameters.iter().zip(self.values(index)).map(word)).join(" ");
        match text.char_indices().nth(SHOWN_CHARACTERS) {
            Some((at, _)) => format!("{} [...]", &text[..at]),
            None => text,
        }
    }

    /// The bytes to append to a copy of this executable, so that a host gets both together.
    pub fn to_trailer(&self) -> io::Result<Vec<u8>> {
        let mut bytes = rmp_serde::to_vec(self).map_err(io::Error::other)?;
        bytes.extend((bytes.len() as u64).to_le_bytes());
        Ok(bytes)
    }

    pub fn of_this_executable() -> io::Result<Self> {
        // The link also leads to a file that has been replaced.
        let file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))?;
        Self::of_trailer(&file)
    }

    /// Reads the plan that is appended to a copy of the executable.
    pub fn of_program(path: &std::path::Path) -> io::Result<Self> {
        Self::of_trailer(&File::open(path)?)
    }

    fn of_trailer(file: &File) -> io::Result<Self> {
        let (end, mut length) = (file.metadata()?.len().saturating_sub(8), [0; 8]);
        file.read_exact_at(&mut length, end)?;
        let start = end.checked_sub(u64::from_le_bytes(length)).ok_or(io::ErrorKind::InvalidData)?;
        let mut bytes = vec![0; (end - start) as usize];
        file.read_exact_at(&mut bytes, start)?;
        rmp_serde::from_slice(&bytes).map_err(io::Error::other)
    }
}

fn has_replacement(word: &[u8], name: &str) -> bool {
    let mut is_found = false;
    replace(word, |other| {
        is_found |= other == name;
        None
    });
    is_found
}

pub fn has_word(script: &[u8], word: &[u8]) -> bool {
    script.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').any(|other| other == word)
}

fn variable(name: &str) -> String {
    format!("TASK_{}", name.to_ascii_uppercase())
}

#[cfg(test)]
pub mod tests;
