//! The `standin` command: for whoever runs a cluster.
//!
//! - `cert`: certificates, which say who is who
//! - `token`: the secret that all machines share
//! - `access`: how the others reach a running cluster
//! - `status`, `top`, `tasks`, `actors`, `events`, `what_if`: what it looks like; each makes its text from what a peer
//!   reports
//! - `steer`: what changes it
//! - `upgrade`: shows and finalizes a rolling upgrade
//! - `savepoint`: takes, lists, verifies and restores savepoints
//! - `rescue`: rebuilds a cluster from surviving disks
//! - `run`: starts and supervises a job, also under injected faults
//! - `map`: runs a command for each of many inputs
//! - `python`: the peer of a Python job
//! - `jobs`: finds, lists and deletes the jobs on this machine
//! - `reporter`: what the user sees of a job's log
//! - `screen`: what reaches a terminal
#![forbid(unsafe_code)]

mod access;
mod actors;
mod cert;
mod events;
mod file_stamps;
#[cfg(test)]
mod fixtures;
mod jobs;
mod machine;
mod map;
mod python;
mod quantities;
#[cfg(test)]
mod reference_tests;
mod reporter;
mod rescue;
mod run;
mod savepoint;
mod screen;
mod status;
mod steer;
mod task_record;
mod tasks;
mod token;
mod top;
mod upgrade;
mod walk_error;
mod watch;
mod what_if;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use standin::id::NodeId;
use standin::identity::Token;

use access::Access;

/// Run jobs that survive the loss of machines, and inspect and operate their clusters.
#[derive(Parser)]
#[command(name = "standin", version, after_help = EXIT_STATUS)]
struct Cli {
    #[command(subcommand)]
    command: Subcommands,
}

const EXIT_STATUS: &str = "\
Exit status:
  0  the cluster is healthy, or the command succeeded
  1  no peer answered, or the request failed
  2  invalid arguments
  3  losing a machine now could lose data or the majority
  4  a process or an upgrade is blocked, actors are waiting, failed or lost, a peer is impaired, a savepoint
     has a problem, or the state is unknown";

#[derive(Subcommand)]
enum Subcommands {
    /// Run a command for each of many inputs, on this machine or on many.
    Map(Box<map::MapArguments>),
    /// Run a job on this machine or over SSH, and supervise its processes.
    Run(run::RunArguments),
    /// Run a program on this machine while its processes are killed, frozen and replaced.
    Chaos(run::ChaosArguments),
    #[command(hide = true)]
    MapHost(map::MapHostArguments),
    #[command(hide = true)]
    MapRecords(map::records::RecordsArguments),
    /// Precedes the deletion of a job on a host.
    #[command(hide = true)]
    MapKeep {
        data_dir: std::path::PathBuf,
        #[arg(long)]
        delivered: bool,
    },
    #[command(hide = true)]
    PythonPeer(python::PythonArguments),
    /// List or delete the jobs that have data on this machine.
    ///
    /// With --json, the output has `jobs`, each with `name`, `program`, `state`, `age_ms`, `bytes`, `directory` and
    /// `resume`.
    Jobs(jobs::JobsArguments),
    /// Stop a job on all machines. It keeps its finished work, and can be resumed.
    ///
    /// With --json, the output has `cancelled`, which is true.
    Cancel {
        #[command(flatten)]
        access: Access,
    },
    /// Show each machine's state and the effect of losing it.
    ///
    /// The exit status is 4 if an actor waits, has failed or is lost, a member or link is impaired, a process is
    /// blocked, savepoints fail, the cluster has no majority, or the peer holds no lease. Otherwise it is 3 if the
    /// loss of some machine would cost an actor or the majority.
    ///
    /// With --json, the output has the fields of `standin::report::Report`, and `headline`. `job` and `savepoints` are
    /// absent if the peer has no job or no savepoint location. If `job_is_stale`, `job` is absent or `job_age_ms` old.
    Status {
        #[command(flatten)]
        access: Access,
    },
    /// Show live cluster status and recent events. Prints once if the output is not a terminal.
    ///
    /// When it prints once, it exits like `standin status`. With --json, it keeps printing even without a terminal,
    /// and each line has the fields of that command.
    Top {
        #[command(flatten)]
        access: Access,
        /// Refresh interval.
        #[arg(long, value_name = "TIME", default_value = "1s", value_parser = humantime::parse_duration)]
        every: Duration,
    },
    /// Show the progress of a job's stages, why they are blocked, and their last errors, or show one task.
    ///
    /// The rate is the stage's average so far, so the time left is inaccurate if tasks differ in length or machines
    /// join.
    ///
    /// If the task scheduler does not reply within a second, as during a failover, the last known figures appear with
    /// their age.
    ///
    /// A task has a record of its last eight attempts while it runs for more than a second, and keeps it if an attempt
    /// has failed, lost its process, or taken at least 10 seconds. The oldest records are dropped first.
    ///
    /// The exit status is 4 if the job's progress is unknown.
    ///
    /// With --json, the output has the fields of `standin::report::JobReport`; `is_stale`, which is true if they are
    /// outdated or missing; and `age_ms`, or `failure` for a job that has ended. With an index, it has `tasks`, a list
    /// of `TaskReport`, and `is_stale`.
    Tasks {
        #[command(flatten)]
        query: task_record::TaskQuery,
        #[command(flatten)]
        access: Access,
    },
    /// List actors with their state and location.
    ///
    /// The exit status is 4 if a listed actor is not running or is on an impaired member, or if the peer holds no
    /// lease.
    ///
    /// With --json, the output has `actors`, a list of `standin::report::ActorReport`; `more`, which is true if the
    /// list is truncated; and `stale`, which is true if the peer holds no lease.
    Actors {
        /// Kind and key, where * matches any text, as in 'segment/*'.
        #[arg(default_value = "*")]
        pattern: String,
        /// Maximum number of actors to list.
        #[arg(long, value_name = "N", default_value_t = 1000)]
        most: usize,
        #[command(flatten)]
        access: Access,
    },
    /// Print the events that one peer has recorded.
    ///
    /// With --json, the output has `events`, a list of `standin::report::PastEvent`, each with `time` and `text`. With
    /// --follow too, each line is one object.
    Events {
        /// Omit events that are older than this, such as 1h or 10min.
        #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
        last: Option<Duration>,
        /// Keep printing new events.
        #[arg(long, short)]
        follow: bool,
        #[command(flatten)]
        access: Access,
    },
    /// Predict the effect of losing or restarting several machines together. Changes nothing.
    ///
    /// The exit status is 3 if losing these machines would cost an actor or the majority (with --restart, the
    /// majority), or if the peer holds no lease. Otherwise, without --restart, it is 4 if actors would wait for these
    /// machines.
    ///
    /// With --json, the output has `nodes`; `if_they_die` and `if_they_restart`, each a `standin::report::DeathCost`;
    /// and `unsaved_task_ms`, which is null if it is unknown.
    WhatIf {
        /// The node ids of the machines.
        #[arg(required = true, value_name = "NODE_ID")]
        nodes: Vec<NodeId>,
        /// Base the exit status on a restart with intact disks, not on a permanent loss.
        #[arg(long)]
        restart: bool,
        #[command(flatten)]
        access: Access,
    },
    /// Move a machine's actors to other peers and stop its peer.
    ///
    /// The exit status is also 1 if the peer has left, but an actor's latest changes are lost.
    ///
    /// With --json, the output has `drained`, with the node id.
    Drain {
        /// The machine's node id. Defaults to the node id in your peer certificate or, with a token, to the local peer.
        node: Option<NodeId>,
        /// Deadline for the drain, such as 30s or 2m.
        #[arg(long, value_name = "TIME", default_value = "2m", value_parser = humantime::parse_duration)]
        within: Duration,
        #[command(flatten)]
        access: Access,
    },
    /// Remove a machine permanently, and give its actors a new home.
    ///
    /// With --json, the output has `forgotten`, with the node id.
    Forget {
        /// The machine's node id.
        node: NodeId,
        #[command(flatten)]
        access: Access,
    },
    /// Show each member's release and program, and the next step of a rolling upgrade.
    ///
    /// The exit status is 4 if a member blocks an upgrade that has begun, or if the upgrade's state is unknown.
    ///
    /// With --json, the output has the fields of `standin::report::UpgradeReport`; `step`; `headline`; `advice`, a
    /// list of sentences; and `members`, which maps each node id to `state` and the fields of `SoftwareReport`.
    ///
    /// The `step` is `settled` (nothing to finalize), `blocked` (members are down, leaving or older), `ready` (to
    /// finalize), `rolled_back` (postponed messages are kept) or `unknown` (the peer has no lease, or no rolling
    /// upgrades).
    Upgrade(upgrade::UpgradeArguments),
    /// Take, list, verify and restore savepoints of the whole cluster.
    #[command(subcommand)]
    Savepoint(savepoint::SavepointCommand),
    /// Use the surviving disks to rebuild a cluster that has lost its majority.
    #[command(subcommand)]
    Rescue(rescue::RescueCommand),
    /// Create the secret that all machines of a cluster share.
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Create, inspect and revoke certificates.
    #[command(subcommand)]
    Cert(cert::Cert),
    /// Send one message to one actor, and print its reply.
    ///
    /// With --json, the output is the reply.
    Ask {
        /// The actor's kind and key, such as counter/apples.
        actor: String,
        /// The message's name.
        message: String,
        /// The message as JSON: 2, '"text"' or '{"n": 2}'.
        ///
        /// A method generated by the actor macro takes an object with its parameters. Put -- before a number such as
        /// -1e-3.
        #[arg(default_value = "null", value_parser = steer::argument, allow_negative_numbers = true)]
        argument: serde_json::Value,
        /// How long to wait for the reply.
        #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
        within: Duration,
        #[command(flatten)]
        access: Access,
    },
}

/// What the exit status says when all went as it should.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    Fine,
    MustNotDie,
    SomethingWaits,
}

impl From<Finding> for ExitCode {
    fn from(verdict: Finding) -> Self {
        match verdict {
            Finding::Fine => Self::SUCCESS,
            Finding::MustNotDie => 3.into(),
            Finding::SomethingWaits => 4.into(),
        }
    }
}

fn main() -> ExitCode {
    if let Err(why) = token::check_arguments(std::env::args_os()) {
        eprintln!("standin: {why}");
        return 2.into();
    }
    match run(Cli::parse().command) {
        Ok(status) => status,
        Err(text) => {
            eprintln!("standin: {}", screen::plain_lines(&Token::redact(&text)));
            ExitCode::FAILURE
        }
    }
}

fn run(command: Subcommands) -> Result<ExitCode, String> {
    let finding = match command {
        Subcommands::Run(arguments) => return arguments.run().map(ExitCode::from),
        Subcommands::Chaos(arguments) => return arguments.run().map(ExitCode::from),
        Subcommands::Map(arguments) => return arguments.run().map(ExitCode::from),
        Subcommands::MapHost(arguments) => return arguments.run().map(ExitCode::from),
        Subcommands::MapRecords(arguments) => return arguments.run().map(ExitCode::from),
        Subcommands::MapKeep { data_dir, delivered } => {
            for notice in map::keep_only_copies(&data_dir, delivered).map_err(|e| e.to_string())? {
                screen::write(&(screen::plain(&notice) + "\n"))?;
            }
            Ok(Finding::Fine)
        }
        Subcommands::PythonPeer(arguments) => return arguments.run().map(ExitCode::from),
        Subcommands::Token(command) => {
            screen::write(&(token::run(command)? + "\n"))?;
            Ok(Finding::Fine)
        }
        Subcommands::Cert(command) => {
            screen::write(&(cert::run(command)? + "\n"))?;
            Ok(Finding::Fine)
        }
        Subcommands::Status { access } => access.run(watch::status),
        Subcommands::Top { access, every } => access.run(async |visit| watch::top(visit, every).await),
        Subcommands::Tasks { query, access } => query.run(access),
        Subcommands::Jobs(arguments) => arguments.run().map(|()| Finding::Fine),
        Subcommands::Cancel { access } => access.run(steer::cancel),
        Subcommands::Actors { pattern, most, access } => {
            access.run(async |visit| watch::actors(visit, &pattern, most).await)
        }
        Subcommands::Events { last, follow, access } => {
            access.run(async |visit| watch::events(visit, last, follow).await)
        }
        Subcommands::WhatIf { nodes, restart, access } => {
            access.run(async |visit| watch::what_if(visit, &nodes, restart).await)
        }
        Subcommands::Drain { node: None, within, access } if access.uses_token() => {
            steer::drain_local(access, within)
        }
        Subcommands::Drain { node, within, access } => {
            access.run(async |visit| steer::drain(visit, node, within).await)
        }
        Subcommands::Forget { node, access } => access.run(async |visit| steer::forget(visit, &node).await),
        Subcommands::Rescue(command) => command.run().map(|()| Finding::Fine),
        Subcommands::Upgrade(arguments) => arguments.run(),
        Subcommands::Savepoint(command) => command.run(),
        Subcommands::Ask { actor, message, argument, within, access } => {
            access.run(async |visit| steer::ask(visit, &actor, &message, argument, within).await)
        }
    };
    finding.map(ExitCode::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn a_negative_number_is_a_message_and_not_a_flag() {
        let cli = Cli::try_parse_from(["standin", "ask", "counter/apples", "add", "-2"]).unwrap();
        assert!(matches!(cli.command, Subcommands::Ask { argument, .. } if argument == -2));
    }

    #[test]
    fn arguments_are_described_without_a_contradiction() {
        Cli::command().debug_assert();
        let help = Cli::command().render_help().to_string();
        assert!(help.contains("3  losing a machine now could lose data or the majority"), "{help}");
    }
}
