//! The launcher as `standin map` uses it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, value_parser};

use super::console::Console;
use super::files::{FileArguments, relative_path};
use super::on_hosts::HostArguments;
use super::program::{self, DeathWatch, ProgramVariable};
use super::route::HostAccess;
use super::{RunArguments, job_name, kept};
use crate::jobs::directory::JobDirectory;
use crate::map::delivery::Delivery;

#[derive(Debug, Args)]
#[command(next_help_heading = "Where it runs")]
pub struct LaunchArguments {
    /// Run the tasks on the hosts in this file, through ssh
    #[arg(long, value_name = "FILE")]
    hosts: Option<PathBuf>,
    /// Copy this file or directory to the same relative path on each host. Can be repeated
    #[arg(long, value_name = "PATH", value_parser = PathBufValueParser::new().try_map(relative_path))]
    send: Vec<PathBuf>,
    /// Run this shell command on each machine before its first task, and again after a reboot
    #[arg(long, value_name = "COMMAND")]
    setup: Option<String>,
    /// Run this shell command after --setup, and after a reboot in place of it
    #[arg(long, value_name = "COMMAND")]
    boot_setup: Option<String>,
    /// Let cron restart a host's process after a reboot. The host then stores the values of --env, including secrets
    #[arg(long, requires = "hosts")]
    restart_on_boot: bool,
    /// Rebuild a job that has lost its majority from the disks of the listed hosts, and continue it
    #[arg(long, requires = "hosts", conflicts_with_all = ["stop", "discard"])]
    rescue: bool,
    /// Rescue the job even if results are missing or rolled back
    #[arg(long, requires = "rescue")]
    accept_loss: bool,
    /// Set an environment variable for the tasks; NAME alone forwards its value, for secrets. Can be repeated
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = program::variable)]
    env: Vec<ProgramVariable>,
    /// Directory for the job's files. By default ~/.local/state/standin, or ~/.standin on hosts.
    ///
    /// It also holds the output until that is delivered. Adding this option moves a kept job, with its results.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Fail unless there is an earlier run to continue.
    ///
    /// That run may have had any other list of inputs.
    #[arg(long, conflicts_with_all = ["stop", "discard"])]
    pub resume: bool,
    /// First delete the results of an earlier run.
    ///
    /// On hosts, this kills the job's processes.
    #[arg(long)]
    pub discard: bool,
    /// Stop the job on the hosts, and keep its results
    #[arg(long, requires = "hosts")]
    stop: bool,
    /// Name of the job on the hosts; by default it follows from the command, the inputs and the working directory
    #[arg(long, requires = "hosts", value_parser = job_name)]
    name: Option<String>,
    /// First of two UDP ports on the hosts; by default 7400
    #[arg(long, requires = "hosts", value_parser = value_parser!(u16).range(1..65535))]
    port: Option<u16>,
    /// Keep the job's token in this file, so that a later run can continue from its savepoints.
    ///
    /// The file is created if necessary. Without this option, a new job gets a new token.
    #[arg(long, requires = "hosts", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Configuration file for ssh, instead of ~/.ssh/config
    #[arg(long, short = 'F', requires = "hosts", value_name = "FILE")]
    ssh_config: Option<PathBuf>,
    /// Option for ssh, such as IdentityFile=key; can be repeated
    #[arg(long, short = 'o', requires = "hosts", value_name = "OPTION")]
    ssh_option: Vec<OsString>,
}

/// The job on the hosts to which a command refers.
pub struct HostJob {
    pub name: String,
    /// Whether the job has had another list of inputs.
    pub is_edited: bool,
    /// Where an earlier run has put the job. It moves if the command has another `--dir`.
    pub access: Option<HostAccess>,
}

/// A job whose program is this executable, and whose results come back as records.
pub struct MapLaunch {
    pub job: HostJob,
    /// The value of the setting `redo`.
    pub redo: Option<String>,
    pub arguments: Vec<OsString>,
    /// Appended to the hosts' copy of the executable.
    pub trailer: Vec<u8>,
    /// The end of the launcher's own command line.
    pub typed_command: Vec<OsString>,
    /// A local directory that is not sent.
    pub output: Option<PathBuf>,
    pub delivery: Delivery,
}

impl LaunchArguments {
    pub fn has_hosts(&self) -> bool {
        self.hosts.is_some()
    }

    pub fn has_dir(&self) -> bool {
        self.dir.is_some()
    }

    pub fn stops(&self) -> bool {
        self.stop
    }

    /// Whether the command stops a job that it can find without its inputs.
    pub fn stops_by_name(&self) -> bool {
        self.stop && self.name.is_some()
    }

    pub fn name_or(&self, default: String) -> String {
        self.name.clone().unwrap_or(default)
    }

    /// The name of a job that has been launched here, if this command could mean it.
    pub fn name_on_hosts(&self, job: &JobDirectory) -> Option<String> {
        let (access, hosts) = (job.host_access()?, std::path::absolute(self.hosts.as_ref()?).ok()?);
        let name = Path::new(&access.ssh.base).file_name()?.to_str()?.to_owned();
        (hosts == access.hosts_file && self.name.as_ref().is_none_or(|own| *own == name)).then_some(name)
    }

    /// The directory for files on this machine.
    pub fn parent_dir(&self) -> PathBuf {
        self.dir.clone().filter(|_| !self.has_hosts()).unwrap_or_else(kept::default_parent)
    }

    pub fn variables(&self) -> Vec<(String, String)> {
        self.env.iter().map(ProgramVariable::assignment).collect()
    }

    pub fn digest_of_variables(&self) -> Option<String> {
        program::digest_of(&self.env)
    }

    /// Refuses options that would have no effect. `is_own` is false if job settings choose the data directory.
    pub fn check_without_hosts(&self, is_own: bool) -> Result<(), String> {
        if let Some((name, _)) = self.variables().iter().find(|(name, _)| name.starts_with("STANDIN_")) {
            Err(format!("--env {name} is a setting, so it needs --hosts; export it instead"))
        } else if !is_own && (self.discard || self.resume || self.dir.is_some()) {
            Err("--discard, --resume and --dir do not apply with job settings, whose job continues from its data \
                 directories. To start again, use empty data directories and a new savepoint location"
                .into())
        } else {
            Ok(())
        }
    }

    fn files(&self) -> FileArguments {
        FileArguments::without_output(self.send.clone(), self.setup.clone(), self.boot_setup.clone())
    }

    /// See [`FileArguments::set_up_locally`].
    pub async fn set_up_locally(&self, console: &Console) -> Result<Option<DeathWatch>, String> {
        self.files().set_up_locally(&BTreeMap::from_iter(self.variables()), console).await
    }

    /// Returns the exit status.
    pub fn run_on_hosts(self, mut map: MapLaunch, console: &Console) -> Result<u8, String> {
        let executable = std::env::current_exe().map_err(|e| format!("cannot find this executable: {e}"))?;
        let files = self.files();
        let Self { restart_on_boot, rescue, accept_loss, .. } = self;
        let Self {
            hosts, mut env, dir, resume, discard, stop, port, token_file, ssh_config, ssh_option, ..
        } = self;
        // A command that omits `--dir` must not fill the home directories again.
        map.job.access.take_if(|_| dir.is_none() || discard);
        if map.job.is_edited {
            env.push(program::variable(&format!("{}=true", program::IGNORE_VARIABLE))?);
        }
        let name = Some(map.job.name.clone());
        let remote = HostArguments {
            name,
            stop,
            ssh_config,
            ssh_option,
            roll: false,
            roll_within: Duration::ZERO,
            attach: None,
            restart_on_boot,
            rescue,
            accept_loss,
        };
        let command = [executable.into()].into_iter().chain(map.arguments.clone()).collect();
        let arguments = RunArguments {
            processes: None,
            hosts,
            env,
            port,
            dir,
            token_file,
            resume,
            redo: Vec::from_iter(map.redo.clone()),
            discard,
            // The console has the option.
            verbose: false,
            files,
            remote,
            command,
        };
        let status = arguments.run_with(console, Some(&mut map))?;
        if status == 0 { map.delivery.check_names().map(|()| 0) } else { Ok(status) }
    }
}
