//! Turns the options of `standin run --hosts` into a call of `remote`.

use std::cell::RefCell;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use clap::Args;

use super::console::Console;
use super::hosts::{self, HostEntry};
use super::interpreter::InterpretedCommand;
use super::manifest::SHORT_ID;
use super::next_command::NextCommand;
use super::program::JobProgram;
use super::remote::{Attachment, Fleet, LocalEntry};
use super::route::HostAccess;
use super::ssh::{SshClient, SshSettings};
use super::supervisor::RunEnd;
use super::{DEFAULT_PORT, LauncherSignals, MapLaunch, RunArguments, RunOrder, is_name_character, job_name};

/// The directory for jobs on hosts, under the home directory.
const DEFAULT_HOST_DIR: &str = ".standin";

#[derive(Debug, Args)]
#[group(conflicts_with = "processes")]
pub struct HostArguments {
    /// Name of the job on the hosts; by default the program's file name
    #[arg(long, value_parser = job_name)]
    pub name: Option<String>,
    /// Follow the job with this id, without its program. On the computer that has started it, also collect it
    #[arg(long, value_name = "ID", value_parser = job_id, conflicts_with_all = [
        "command", "resume", "roll", "rescue", "restart_on_boot", "name", "env", "port", "token_file", "send", "setup",
        "boot_setup",
    ])]
    pub attach: Option<String>,
    /// Stop the job on the hosts, and keep its data
    #[arg(long)]
    pub stop: bool,
    /// Configuration file for ssh, instead of ~/.ssh/config
    #[arg(long, short = 'F', value_name = "FILE")]
    pub ssh_config: Option<PathBuf>,
    /// Option for ssh, such as IdentityFile=key; can be repeated
    #[arg(long, short = 'o', value_name = "OPTION")]
    pub ssh_option: Vec<OsString>,
    /// Replace the program of the running job, one host at a time, and exit
    #[arg(long, conflicts_with_all = ["stop", "discard"])]
    pub roll: bool,
    /// Time limit for each step of --roll on a host
    #[arg(long, value_name = "TIME", default_value = "2m", requires = "roll", value_parser = humantime::parse_duration)]
    pub roll_within: Duration,
    /// Let cron restart a host's process after a reboot. The host then stores the values of --env, including secrets
    #[arg(long)]
    pub restart_on_boot: bool,
    /// Rebuild a job that has lost its majority from the disks of the listed hosts, and continue it
    #[arg(long, conflicts_with_all = ["stop", "discard", "roll"])]
    pub rescue: bool,
    /// Rescue the job even if actors or results are missing or rolled back
    #[arg(long, requires = "rescue")]
    pub accept_loss: bool,
}

fn job_id(text: &str) -> Result<String, String> {
    let id = text.strip_prefix(crate::jobs::directory::REMOTE_PREFIX).unwrap_or(text).to_ascii_lowercase();
    if (SHORT_ID..=32).contains(&id.len()) && id.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        Ok(id)
    } else {
        Err(format!("expected the {SHORT_ID} hexadecimal digits that the job's command has printed"))
    }
}

/// Says what a signal leaves behind on the hosts.
fn detach_notice(attachment: &Attachment, host_count: usize, next: &NextCommand) -> String {
    let Some(id) = attachment.id.as_ref().filter(|_| attachment.unstarted.len() < host_count) else {
        return "interrupted before this command had started or found any process of the job; run it again to \
                continue. The processes of an earlier command, if any, continue until you use --stop"
            .into();
    };
    let missing = match Vec::from_iter(attachment.unstarted.iter().map(String::as_str)).join(", ") {
        labels if labels.is_empty() => labels,
        labels => {
            format!(" This command has started none on {labels}, and the job may wait for those hosts.")
        }
    };
    format!(
        "detached; the job's processes continue, and their hosts restart them after a crash.{missing} To stop them, \
         add --stop to this command. To reattach, run:\n  {}",
        next.attach(id)
    )
}

impl RunArguments {
    /// The options with which any later command reaches the same hosts.
    pub(super) fn host_options(&self) -> Vec<OsString> {
        let paths = [("--hosts", &self.hosts), ("-F", &self.remote.ssh_config), ("--dir", &self.dir)];
        let paths = paths.into_iter().filter_map(|(name, path)| Some([name.into(), path.clone()?.into()]));
        paths
            .chain(self.remote.ssh_option.iter().map(|option| ["-o".into(), option.clone()]))
            .flatten()
            .collect()
    }

    /// `known` is this machine's record of the job of `--attach`, which fills in the options that are omitted.
    fn fleet(&self, name: &str, known: Option<HostAccess>, console: &Console) -> Result<Fleet, String> {
        let config = self.remote.ssh_config.iter().flat_map(|file| ["-F".into(), file.into()]);
        let options = self.remote.ssh_option.iter().flat_map(|option| ["-o".into(), option.clone()]);
        let dir = self.dir.as_deref().unwrap_or(DEFAULT_HOST_DIR.as_ref());
        let mut ssh = SshSettings {
            arguments: config.chain(options).collect(),
            working_dir: std::env::current_dir().unwrap_or_default().into(),
            base: dir.strip_prefix("~").unwrap_or(dir).join(name).into(),
        };
        if let Some(known) = &known {
            if ssh.arguments.is_empty() {
                ssh = SshSettings { base: ssh.base, ..known.ssh.clone() };
            }
            if self.dir.is_none() {
                ssh.base.clone_from(&known.ssh.base);
            }
        }
        let (hosts, hosts_file) = match (&self.hosts, known) {
            (Some(file), _) => {
                (hosts::read(file)?, std::path::absolute(file).unwrap_or_else(|_| file.clone()))
            }
            (None, Some(known)) if Path::new(&known.hosts_file).is_file() => {
                (hosts::read(known.hosts_file.as_ref())?, known.hosts_file.into())
            }
            (None, Some(known)) => (known.hosts, known.hosts_file.into()),
            (None, None) => return Err("this computer has no record of that job; add --hosts FILE".into()),
        };
        let attachment =
            Attachment { unstarted: hosts.iter().map(HostEntry::label).collect(), ..Attachment::default() };
        let (ssh, attachment) = (Rc::new(SshClient::new(ssh)), Rc::new(RefCell::new(attachment)));
        Ok(Fleet { hosts, hosts_file, ssh, console: console.clone(), attachment })
    }

    fn job_name(&self) -> Result<String, String> {
        let first = self.command.first().map(|path| &**path).unwrap_or_default();
        let program =
            Path::new(InterpretedCommand::recognize(&self.command).map_or(first, |command| command.name));
        let file_name = program.file_name().unwrap_or_default().to_string_lossy();
        let name =
            self.remote.name.clone().unwrap_or_else(|| file_name.replace(|c| !is_name_character(c), "_"));
        job_name(&name).map_err(|_| format!("{} does not name a program", program.display()))
    }

    /// Copies the program and packs its files.
    async fn snapshot(&self, map: Option<&MapLaunch>, console: &Console) -> Result<JobProgram, String> {
        let mut program = self.prepare(&std::env::temp_dir(), console)?;
        program.unknown_variables().iter().for_each(|notice| console.notify(notice));
        program.copy(&self.command)?;
        map.map_or(Ok(()), |map| program.append(&map.trailer))?;
        program.seal()?;
        program.is_map = map.is_some();
        program.port = self.port.unwrap_or(DEFAULT_PORT);
        program.restarts_on_boot = self.remote.restart_on_boot;
        let output = map.and_then(|map| map.output.as_deref());
        program.local_output = output.or(self.files.output()).and_then(|dir| std::path::absolute(dir).ok());
        let own_logs = ["/dev/stdout", "/dev/stderr"].map(Path::new);
        let omitted = Vec::from_iter(self.token_file.as_deref().into_iter().chain(output).chain(own_logs));
        let script = InterpretedCommand::recognize(&self.command).and_then(|command| command.script);
        program.files = self.files.with_script(script)?.pack(program.dir(), &omitted, console).await?;
        Ok(program)
    }

    pub(super) async fn launch_on_hosts(
        &self,
        order: &RunOrder<'_>,
        console: &Console,
        signals: &mut LauncherSignals,
        map: Option<&mut MapLaunch>,
    ) -> Result<RunEnd, String> {
        let HostArguments { stop, roll, roll_within, ref attach, .. } = self.remote;
        let mut fleet = match attach {
            Some(_) if self.discard && !stop => return Err("with --attach, --discard needs --stop".into()),
            Some(id) => self.fleet(id, LocalEntry::of(id).access(), console)?,
            None => self.fleet(&self.job_name()?, None, console)?,
        };
        let program = tokio::select! {
            biased;
            signal = signals.next(), if !stop && attach.is_none() => return Ok(RunEnd::Interrupted(signal)),
            program = self.snapshot(map.as_deref(), console), if !stop && attach.is_none() => Some(program?),
            else => None,
        };
        let interrupted = fleet.clone();
        let work = async {
            let id = match attach {
                Some(prefix) => Some(fleet.locate(prefix).await?),
                None => None,
            };
            match (program, id) {
                (Some(program), _) if roll => {
                    fleet.roll(program, roll_within, &order.next).await.map(|()| RunEnd::Finished)
                }
                (Some(program), _) => fleet.run(program, order, map).await,
                (None, Some(id)) if !stop => {
                    fleet.attach(&id, self.files.output().map(Into::into), order).await
                }
                (None, id) => fleet.stop(self.discard, id.as_deref()).await.map(|()| RunEnd::Finished),
            }
        };
        tokio::select! {
            // Ctrl-C also ends the ssh processes, which must not be reported as lost connections.
            biased;
            signal = signals.next() => {
                console.show_progress(None);
                let detached = detach_notice(&interrupted.attachment.borrow(), interrupted.hosts.len(), &order.next);
                console.notify(if stop {
                    "interrupted; the job may still be running"
                } else if roll {
                    "interrupted; run the command again to continue the roll, or with the old program to roll back"
                } else {
                    &detached
                });
                interrupted.cancel_setups().await;
                Ok(RunEnd::Interrupted(signal))
            }
            end = work => end,
        }
    }
}
