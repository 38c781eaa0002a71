//! The command line that continues or deletes a job.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use super::manifest::short_id;
use super::program::inherited_settings;
use super::settings_file::FILE_VARIABLE;
use crate::screen::plain;

/// Quotes one word for a shell. Characters that the console would escape are written as bytes.
pub fn quoted(word: &OsStr) -> String {
    match word.to_str().filter(|text| plain(text) == *text) {
        Some(text) => shlex::try_quote(text).unwrap_or_default().into_owned(),
        None => format!("$'{}'", word.as_encoded_bytes().escape_ascii()),
    }
}

/// Quotes the words of a command for a shell.
pub fn quoted_line(words: impl IntoIterator<Item = impl AsRef<OsStr>>) -> String {
    Vec::from_iter(words.into_iter().map(|word| quoted(word.as_ref()))).join(" ")
}

/// The launcher's own command line, without the options that say what to do with an existing job.
#[derive(Clone)]
pub struct NextCommand {
    /// Assignments of the settings from the environment, which another shell would lack.
    settings: Vec<String>,
    /// The words before the program.
    launcher: Vec<OsString>,
    program: Vec<OsString>,
    /// The options that reach the job's hosts.
    host_options: Vec<OsString>,
    /// Set if this command is `--attach`, and holds the command that resumes the job if this machine knows it.
    followed: Option<String>,
}

impl NextCommand {
    /// `program` is the end of this process's command line.
    pub fn of_this_process(program: &[OsString], host_options: Vec<OsString>) -> Self {
        // A URL can contain a secret in these two places.
        let settings = inherited_settings().filter(|(_, value)| !value.contains(['@', '?']));
        let file = std::env::var_os(FILE_VARIABLE).map(|path| (FILE_VARIABLE.to_owned(), path));
        let settings = settings.map(|(name, value)| (name, OsString::from(value))).chain(file);
        let settings = settings.map(|(name, value)| format!("{name}={}", quoted(&value)));
        Self { host_options, ..Self::new(settings.collect(), std::env::args_os().collect(), program.len()) }
    }

    fn new(settings: Vec<String>, mut launcher: Vec<OsString>, program_words: usize) -> Self {
        let program = launcher.split_off(launcher.len().saturating_sub(program_words));
        for option in ["--roll-within", "--redo"] {
            while let Some(at) = launcher.iter().position(|word| word == option) {
                launcher.drain(at..(at + 2).min(launcher.len()));
            }
            launcher.retain(|word| !word.as_encoded_bytes().starts_with(format!("{option}=").as_bytes()));
        }
        launcher.retain(|word| {
            !matches!(
                word.to_str(),
                Some("--" | "--resume" | "--discard" | "--roll" | "--rescue" | "--accept-loss")
            )
        });
        Self { settings, launcher, program, host_options: vec![], followed: None }
    }

    /// `dir` replaces the value of `--dir`.
    pub fn resume(&self, dir: Option<&Path>) -> String {
        let mut options = self.launcher.clone();
        options.push("--resume".into());
        if let Some(dir) = dir {
            if let Some(at) = options.iter().position(|word| word == "--dir") {
                options.drain(at..at + 2);
            }
            options.retain(|word| !word.as_encoded_bytes().starts_with(b"--dir="));
            options.extend(["--dir".into(), dir.into()]);
        }
        self.line(options)
    }

    /// Like [`Self::resume`], for a shell that may be in another directory.
    pub fn resume_from_anywhere(&self, dir: Option<&Path>) -> String {
        let working_dir = std::env::current_dir().unwrap_or_default();
        format!("cd {} && {}", quoted(working_dir.as_ref()), self.resume(dir))
    }

    /// Marks this command as `--attach`. `resume` is the recorded command that resumes its job.
    pub fn follow(&mut self, resume: Option<String>) {
        self.followed = Some(resume.unwrap_or_default());
    }

    pub fn is_attachment(&self) -> bool {
        self.followed.is_some()
    }

    /// How to continue a job on hosts.
    pub fn resume_advice(&self) -> String {
        match self.followed.as_deref() {
            Some("") => "To continue, run its command with --resume".into(),
            Some(line) => format!("To continue, run:\n  {line}"),
            None => format!("To continue, run:\n  {}", self.resume(None)),
        }
    }

    /// Unlike the job's own command, this one does not depend on files that may change.
    pub fn attach(&self, id: &str) -> String {
        let options = self.host_options.iter().cloned().chain(["--attach", short_id(id)].map(Into::into));
        quoted_line(self.launcher.iter().take(1).cloned().chain(["run".into()]).chain(options))
    }

    /// The command that deletes this job on hosts, and no later one with its name.
    pub fn delete(&self, id: &str) -> String {
        self.attach(id) + " --stop --discard"
    }

    /// The program and its arguments, without the launcher's options, which may hold a secret.
    pub fn program(&self) -> String {
        quoted_line(&self.program)
    }

    fn line(&self, mut options: Vec<OsString>) -> String {
        options.push("--".into());
        let words = options.iter().chain(&self.program).map(|word| quoted(word));
        Vec::from_iter(self.settings.iter().cloned().chain(words)).join(" ")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_reads_any_quoted_word_unchanged() {
        for word in [&b"a b's"[..], b"\t\\n\n'\"$x", b"\xff0"] {
            let line = format!("printf %s {}", plain(&quoted(OsStr::from_bytes(word))));
            assert_eq!(Command::new("bash").args(["-c", &line]).output().unwrap().stdout, word);
        }
    }

    #[test]
    fn the_command_that_deletes_a_job_names_it_once() {
        let line = "standin map --name a --resume wc".split(' ').map(OsString::from).collect();
        let next = NextCommand {
            host_options: vec!["--hosts".into(), "a b".into()],
            ..NextCommand::new(vec![], line, 1)
        };
        assert_eq!(
            next.delete("0123456789abcdef"),
            "standin run --hosts 'a b' --attach 0123456789ab --stop --discard"
        );
    }

    #[test]
    fn the_next_command_never_discards_and_leaves_the_programs_arguments_alone() {
        let next = |options: &str, dir: Option<&str>| {
            let line = format!("standin run {options} ./job --discard --dir");
            let words = line.split(' ').map(OsString::from).collect();
            NextCommand::new(vec!["A=1".into()], words, 3).resume(dir.map(Path::new))
        };
        for options in [
            "-n 2",
            "--discard -n 2 --dir x --",
            "--dir=x --resume -n 2",
            "--roll -n 2 --roll-within 1s",
            "--redo a -n 2 --redo=b=1 --redo c",
        ] {
            let expected = "A=1 standin run -n 2 --resume --dir 'a b' -- ./job --discard --dir";
            assert_eq!(next(options, Some("a b")), expected);
        }
        assert_eq!(next("--dir x", None), "A=1 standin run --dir x --resume -- ./job --discard --dir");
    }
}
