//! Implements `--send`, `--setup` and `--output`. docs/operate/run.md describes the behavior.
//!
//! On a host, the program runs in a working directory that has the same relative paths as the launcher's current
//! directory. `send` creates it, `download` copies the output back, and `fetch` merges it. `files.sh` and `carry.sh`
//! run on the hosts.

#[cfg(test)]
mod carry_tests;
mod download;
mod fetch;
mod send;

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};
use std::process::Stdio;
use std::{fs, io};

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::console::Console;
use super::program::DeathWatch;
pub use download::receive;
pub use fetch::FetchOrder;
pub use send::PackedFiles;

#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
pub struct FileArguments {
    /// Copy this file or directory to the same relative path on each host. Can be repeated
    #[arg(long, value_name = "PATH", value_parser = PathBufValueParser::new().try_map(relative_path))]
    #[serde(skip)]
    send: Vec<PathBuf>,
    /// Run this shell command on each machine before the program starts there, and again after a reboot
    #[arg(long, value_name = "COMMAND")]
    setup: Option<String>,
    /// Run this shell command after --setup, and after a reboot in place of it
    #[arg(long, value_name = "COMMAND")]
    boot_setup: Option<String>,
    /// Create this directory on each host, and fetch its files when the job has finished
    #[arg(long, value_name = "DIR", value_parser = PathBufValueParser::new().try_map(output_path))]
    output: Option<PathBuf>,
}

/// Normalizes a path that stays within its directory. That directory itself becomes the empty path.
pub fn relative_path(path: impl AsRef<Path>) -> Result<PathBuf, &'static str> {
    let parts = path.as_ref().components().filter(|part| *part != Component::CurDir);
    if parts.clone().all(|part| matches!(part, Component::Normal(_))) {
        return Ok(parts.collect());
    }
    Err(
        "expected a relative path without `..`, because the program uses the same path on every machine. For a \
         location elsewhere, create a link to it with `ln -s`, and use the name of the link",
    )
}

fn output_path(path: PathBuf) -> Result<PathBuf, &'static str> {
    let path = relative_path(path)?;
    if path.as_os_str().is_empty() { Err("expected a subdirectory, such as results") } else { Ok(path) }
}

impl FileArguments {
    pub fn without_output(send: Vec<PathBuf>, setup: Option<String>, boot_setup: Option<String>) -> Self {
        Self { send, setup, boot_setup, output: None }
    }

    pub fn output(&self) -> Option<&Path> {
        self.output.as_deref()
    }

    /// Also sends the script of an interpreter.
    pub fn with_script(&self, script: Option<&Path>) -> Result<Self, String> {
        let checked = |path: &Path| {
            let failed = |why: &dyn std::fmt::Display| format!("cannot send {}: {why}", path.display());
            fs::metadata(path).map_err(|e| failed(&e))?;
            relative_path(path).map_err(|why| failed(&why))
        };
        let mut files = self.clone();
        files.send.extend(script.map(checked).transpose()?);
        Ok(files)
    }

    /// Creates the output directory, so that a wrong path is found before the job starts.
    fn check(&self) -> Result<(), String> {
        for path in &self.send {
            fs::metadata(Path::new(".").join(path)).map_err(|e| format!("--send {}: {e}", path.display()))?;
            if self.output.as_ref().is_some_and(|output| path.starts_with(output)) {
                return Err(format!(
                    "--send {} is in the output directory; choose another --output",
                    path.display()
                ));
            }
        }
        let Some(dir) = &self.output else { return Ok(()) };
        let written = fs::create_dir_all(dir).and_then(|()| tempfile::tempfile_in(dir));
        written.map(drop).map_err(|e| format!("--output {} is not a writable directory: {e}", dir.display()))
    }

    /// Prepares a run on this machine, whose processes use the files in place. Cancelling it kills the setup command.
    /// Its background processes last as long as the returned value.
    pub async fn set_up_locally(
        &self,
        variables: &BTreeMap<String, String>,
        console: &Console,
    ) -> Result<Option<DeathWatch>, String> {
        self.check()?;
        if self.setup.is_none() && self.boot_setup.is_none() {
            return Ok(None);
        }
        let failed = |e: io::Error| format!("cannot run the setup command: {e}");
        let watch = DeathWatch::start("kill -s KILL 0", "".as_ref()).map_err(failed)?;
        for (name, command) in [("setup", &self.setup), ("boot-setup", &self.boot_setup)] {
            let Some(command) = command else { continue };
            let what = name.replace('-', " ");
            console.notify(&format!("running the {what} command"));
            console.flush().await?;
            let mut shell = Command::new("/bin/sh");
            shell.args(["-e", "-c", command]).envs(variables).process_group(watch.group().as_raw_pid());
            // Standard output is reserved for the job's result.
            shell.stdin(Stdio::null()).stdout(io::stderr().as_fd().try_clone_to_owned().map_err(failed)?);
            let status = shell.status().await.map_err(failed)?;
            if !status.success() {
                return Err(format!(
                    "the {what} command failed ({status}); correct --{name}, and run the command again"
                ));
            }
        }
        Ok(Some(watch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_cannot_leave_its_directory() {
        assert_eq!(relative_path("./a//b/./").unwrap().as_os_str(), "a/b");
        for path in ["/a", "../a", "a/../../b", ".", "./"] {
            assert!(output_path(path.into()).is_err(), "{path}");
        }
    }
}
