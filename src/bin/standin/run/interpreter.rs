//! Commands such as `python job.py`. The interpreter stays where it is, because a copy would lose its environment.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// A command whose program is an interpreter of each machine.
#[derive(Debug, PartialEq, Eq)]
pub struct InterpretedCommand<'a> {
    interpreter: &'a OsStr,
    /// The name of the job: the script's file name, the module, or else the interpreter's file name.
    pub name: &'a OsStr,
    /// The script, if hosts need a copy. One with an absolute path must exist there.
    pub script: Option<&'a Path>,
}

impl<'a> InterpretedCommand<'a> {
    pub fn recognize(command: &'a [OsString]) -> Option<Self> {
        let (interpreter, arguments) = command.split_first()?;
        let own_name = Path::new(interpreter).file_name()?;
        let stem = own_name.to_str()?.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
        if !["python", "pypy", "uv"].contains(&stem) {
            return None;
        }
        let is_script =
            |word: &OsString| word.as_bytes().ends_with(b".py") && !word.as_bytes().starts_with(b"-");
        let mut rest = arguments.iter().skip_while(|word| !is_script(word) && *word != "-m" && *word != "-c");
        let (name, script) = match rest.next() {
            Some(option) if option == "-m" => {
                (rest.next().and_then(|module| Path::new(module).file_name()), None)
            }
            Some(script) if is_script(script) => (Path::new(script).file_name(), Some(Path::new(script))),
            _ => (None, None),
        };
        Some(Self {
            interpreter,
            name: name.unwrap_or(own_name),
            script: script.filter(|path| path.is_relative()),
        })
    }

    /// The shell script that takes the place of the program's copy.
    pub fn wrapper(&self) -> Result<Vec<u8>, String> {
        let interpreter = shlex::bytes::try_quote(self.interpreter.as_bytes()).map_err(|e| e.to_string())?;
        // Python would otherwise hold back what it prints, because its output is not a terminal.
        Ok([
            b"#!/bin/sh\nexport PYTHONUNBUFFERED=\"${PYTHONUNBUFFERED-1}\"\nexec ",
            &interpreter[..],
            b" \"$@\"\n",
        ]
        .concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_job_is_named_after_its_script_or_module() {
        for (line, expected) in [
            ("python job.py other.py", Some(("job.py", Some("job.py")))),
            ("env/bin/python3.12 -u -X dev src/job.py", Some(("job.py", Some("src/job.py")))),
            ("uv run --with numpy --script job.py", Some(("job.py", Some("job.py")))),
            ("python3 /shared/job.py", Some(("job.py", None))),
            ("python -m tools.fit data.py", Some(("tools.fit", None))),
            ("python -c code.py", Some(("python", None))),
            ("./job job.py", None),
            ("./python-job job.py", None),
        ] {
            let command = Vec::from_iter(line.split(' ').map(OsString::from));
            let found = InterpretedCommand::recognize(&command).map(|found| (found.name, found.script));
            assert_eq!(
                found,
                expected.map(|(name, script)| (OsStr::new(name), script.map(Path::new))),
                "{line}"
            );
        }
    }
}
