//! The settings of a job's process, from the command line, the environment and a file.
//!
//! `values` parses single values, `environment` reads the variables, and `sources` merges the three sources. `paths`
//! expands paths and chooses the default data directory. `addresses` parses addresses, and `network` resolves them.
//! `savepoints` opens the location of savepoints. `identity` replaces the command line, and `describe` configures the
//! peer.

mod addresses;
mod describe;
mod environment;
mod identity;
mod network;
mod paths;
mod savepoints;
mod sources;
mod values;

use clap::Parser;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::actor::Copies;
use crate::identity::Token;
use crate::job::JobError;
use crate::peer::Timing;
pub(super) use describe::Described;
pub(super) use paths::host_name;
use sources::{or_variable, unless_blank};

const ABOUT: &str = "Runs one process of a job. Start the same program on every machine, with the same secret in \
    STANDIN_TOKEN\n(from `standin token new`) and the same --contacts and --peers.\n\n\
    Flags override environment variables, which override standin.toml. If only --peers is set, the process joins a\n\
    development cluster on this machine.";

/// The settings that a process needs to join a job's cluster. All machines can use the same settings, because each
/// process obtains its own node id and detects its own address.
///
/// ```console
/// $ export STANDIN_TOKEN=$(standin token new)                  # once; copy it to every machine
/// $ STANDIN_CONTACTS=workers.internal STANDIN_PEERS=11 ./job   # on every machine
/// ```
///
/// Each setting is taken from the first of these sources that defines it: the command line (`--data-dir DIR`), the
/// environment (`STANDIN_DATA_DIR`), and a TOML file (`data-dir = "DIR"`). The [token](crate::identity::Token) is a
/// secret, so it has no field, flag or key. It is read from `STANDIN_TOKEN` or from a file when the job starts.
///
/// A program can also pass `Settings::default()`, or set fields itself. The fields then take the place of the command
/// line: the environment and the file supply those that are not set.
///
/// `STANDIN_TOKEN` overrides `token-file` and `STANDIN_TOKEN_FILE`, but not `--job-token-file`. Setting both a token
/// and `identity` is an error, except that `--identity` overrides a token in the environment. Whitespace and quotes
/// around a value are ignored. An empty value counts as unset, but an empty `STANDIN_TOKEN` is an error unless
/// `token-file` or `identity` is set.
///
/// Contacts are resolved repeatedly, and other addresses once. Startup waits until one contact resolves: indefinitely
/// if `peers` is above 1, and otherwise for 10 seconds. If `peers` is above 1, a host name other than `localhost` that
/// results in an advertised loopback address is an error with a token, and a warning with `identity`.
///
/// A machine with another `timing` than its cluster is rejected, unless it sets `node` or `identity` but not `timing`.
/// The default of `leave-within` grows in proportion to the lease and the heartbeat interval.
///
/// A leading `~` or `$HOME` in a path is expanded, and any other variable is an error, unless the path exists as
/// written. A variable in a `savepoints` URL is an error too, unless that exact URL has savepoints. Paths are resolved
/// once, so the program may change its working directory later. A recovery runs `main` again in the directory in which
/// `Job::start` was called.
///
/// The file is the one that `--settings` or `STANDIN_SETTINGS` names, and by default `standin.toml` in the working
/// directory. It may be encoded in UTF-8 or UTF-16, with or without a byte-order mark, and with any line endings.
/// Relative paths in the file are resolved against the file's directory.
///
/// ```toml
/// token-file = "/etc/standin/token"          # or `identity`, for a certificate per machine
/// data-dir = "/var/lib/standin"
/// contacts = ["worker-1", "worker-2:7400"]   # the default port is 7400
/// peers = 11                                 # the number of machines that a new job waits for
/// ```
///
/// If there is no token, and none of `identity`, `data-dir`, `contacts`, `listen`, `advertise`, `node`, `clients` and
/// `savepoints` is set, the process joins a development cluster. That cluster consists of `peers` processes of the same
/// program that the same user runs on this machine with the same arguments.
///
/// A rebuilt program can replace one of those processes. Until the cluster is first full, a process with other
/// arguments joins with a warning. Later, it starts a separate cluster, unless `ignore-arguments` is set. The name of a
/// symbolic link to the executable counts as an argument. A process with another working directory joins with a
/// warning. The processes use consecutive ports for `http`, and free loopback ports for clients, unless `clients` is
/// `off`. If `--settings` names a file that sets nothing, startup fails instead of using a development cluster.
///
/// A program that has its own arguments can embed these settings with clap:
///
/// ```no_run
/// use clap::Parser;
/// # use standin_engine as standin;
/// use standin::job::{Job, JobError, Settings};
///
/// #[derive(Parser)]
/// struct Args {
///     #[arg(long)]
///     steps: u64,
///     #[command(flatten)]
///     settings: Settings,
/// }
///
/// #[tokio::main]
/// async fn main() -> Result<(), JobError> {
///     let args = Args::parse();
///     let job = Job::start_with(args.settings, |peer| peer).await?;
///     println!("{}", job.finish(args.steps).await?);
///     Ok(())
/// }
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
// Otherwise clap would show the documentation above in the help of every program that embeds these settings.
#[command(about = None, long_about = None)]
#[non_exhaustive]
pub struct Settings {
    /// Settings file; by default standin.toml in the working directory
    #[arg(long, env = unless_blank("STANDIN_SETTINGS"), hide_env_values = true, value_name = "FILE")]
    #[serde(skip)]
    pub settings: Option<PathBuf>,
    /// Directory with this machine's certificate and key, instead of a token
    #[arg(long, env = unless_blank("STANDIN_IDENTITY"), hide_env_values = true, value_name = "DIR")]
    pub identity: Option<PathBuf>,
    /// Directory for this machine's part of the cluster's data; optional with a token
    #[arg(long, env = unless_blank("STANDIN_DATA_DIR"), value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Host names or addresses of the machines; a name may have many addresses
    #[arg(long, env = unless_blank("STANDIN_CONTACTS"), value_name = "HOST[:PORT],...", value_delimiter = ',')]
    #[serde(deserialize_with = "values::list_in_file")]
    pub contacts: Vec<String>,
    /// Number of machines that a new job waits for; by default 1
    #[arg(long, env = unless_blank("STANDIN_PEERS"), value_name = "N", allow_negative_numbers = true)]
    #[arg(value_parser = or_variable::<usize>("STANDIN_PEERS"))]
    #[serde(deserialize_with = "values::in_file")]
    pub peers: Option<usize>,
    /// UDP address for other peers; by default port 7400 on all interfaces
    #[arg(long, env = unless_blank("STANDIN_LISTEN"), value_name = "HOST[:PORT]")]
    #[serde(deserialize_with = "values::in_file")]
    pub listen: Option<String>,
    /// Address that other peers connect to; detected by default
    #[arg(long, env = unless_blank("STANDIN_ADVERTISE"), value_name = "HOST[:PORT]")]
    #[serde(deserialize_with = "values::in_file")]
    pub advertise: Option<String>,
    /// Node id of this machine; by default assigned by the cluster, or taken from the certificate
    #[arg(long, env = unless_blank("STANDIN_NODE"), value_name = "NODE_ID")]
    #[serde(deserialize_with = "values::in_file")]
    pub node: Option<String>,
    /// UDP address for clients and the `standin` command, or "off"; by default port 7401 with a token, or else off
    #[arg(long, env = unless_blank("STANDIN_CLIENTS"), value_name = "HOST[:PORT]")]
    #[serde(deserialize_with = "values::in_file")]
    pub clients: Option<String>,
    /// TCP address for metrics and the live page, without authentication; off by default
    #[arg(long, env = unless_blank("STANDIN_HTTP"), value_name = "HOST[:PORT]")]
    #[serde(deserialize_with = "values::in_file")]
    pub http: Option<String>,
    /// Exit with status 70 if the job failed, 75 after a drain and 128+N after signal N, whatever `main` returns
    #[arg(long, env = unless_blank("STANDIN_JOB_EXIT_STATUS"), value_name = "true|false")]
    #[arg(value_parser = or_variable::<bool>("STANDIN_JOB_EXIT_STATUS"))]
    #[serde(deserialize_with = "values::in_file")]
    pub job_exit_status: Option<bool>,
    /// Resources of this machine that tasks can reserve, such as gpu=2; none by default
    // A program that embeds these settings may have its own `--resources`, `--zone` and so on. Hence the prefixes.
    #[arg(id = "task_resources", long = "task-resources", env = unless_blank("STANDIN_RESOURCES"))]
    #[arg(value_name = "NAME=COUNT,...", value_parser = or_variable::<BTreeMap<String, u16>>("STANDIN_RESOURCES"))]
    pub resources: Option<BTreeMap<String, u16>>,
    /// Show a progress bar on a terminal, or else log the progress every minute; true by default
    #[arg(long, env = unless_blank("STANDIN_JOB_PROGRESS"), value_name = "true|false")]
    #[arg(value_parser = or_variable::<bool>("STANDIN_JOB_PROGRESS"))]
    #[serde(deserialize_with = "values::in_file")]
    pub job_progress: Option<bool>,
    /// File that contains the token, instead of the variable STANDIN_TOKEN
    #[arg(id = "job_token_file", long = "job-token-file", env = unless_blank("STANDIN_TOKEN_FILE"))]
    #[arg(hide_env_values = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Failure zone of this machine; copies and voters are spread across zones
    #[arg(id = "job_zone", long = "job-zone", env = unless_blank("STANDIN_ZONE"), value_name = "NAME")]
    #[serde(deserialize_with = "values::in_file")]
    pub zone: Option<String>,
    /// Timeouts for round trips of up to 50 ms (lan) or 250 ms (wan); by default lan
    #[arg(id = "job_timing", long = "job-timing", env = unless_blank("STANDIN_TIMING"))]
    #[arg(value_name = "lan|wan", value_parser = or_variable::<Timing>("STANDIN_TIMING"))]
    #[serde(deserialize_with = "values::in_file")]
    pub timing: Option<Timing>,
    /// Number of other machines that store each checkpoint; by default a majority
    #[arg(id = "job_copies", long = "job-copies", env = unless_blank("STANDIN_COPIES"))]
    #[arg(value_name = "N|majority", allow_negative_numbers = true)]
    #[arg(value_parser = or_variable::<Copies>("STANDIN_COPIES"))]
    #[serde(deserialize_with = "values::in_file")]
    pub copies: Option<Copies>,
    /// Time after which a dead machine's actors resume elsewhere; by default 10s, or never with fixed node ids
    #[arg(id = "job_failover_after", long = "job-failover-after", env = unless_blank("STANDIN_FAILOVER_AFTER"))]
    #[arg(value_name = "TIME", allow_hyphen_values = true)]
    #[arg(value_parser = or_variable::<Duration>("STANDIN_FAILOVER_AFTER"))]
    #[serde(deserialize_with = "values::in_file")]
    pub failover_after: Option<Duration>,
    /// Deadline of the graceful shutdown after SIGTERM or SIGINT; by default 15s, or 75s with wan timing
    #[arg(id = "job_leave_within", long = "job-leave-within", env = unless_blank("STANDIN_LEAVE_WITHIN"))]
    #[arg(value_name = "TIME", allow_hyphen_values = true)]
    #[arg(value_parser = or_variable::<Duration>("STANDIN_LEAVE_WITHIN"))]
    #[serde(deserialize_with = "values::in_file")]
    pub leave_within: Option<Duration>,
    /// Mark this machine as stable: stable machines hold the votes and a copy of everything; false by default
    #[arg(id = "job_stable", long = "job-stable", env = unless_blank("STANDIN_STABLE"))]
    #[arg(value_name = "true|false", value_parser = or_variable::<bool>("STANDIN_STABLE"))]
    #[serde(deserialize_with = "values::in_file")]
    pub stable: Option<bool>,
    /// Version number of the program, such as a build number, for rolling upgrades; by default 0
    #[arg(id = "job_program", long = "job-program", env = unless_blank("STANDIN_PROGRAM"))]
    #[arg(value_name = "N", allow_negative_numbers = true, value_parser = or_variable::<u64>("STANDIN_PROGRAM"))]
    #[serde(deserialize_with = "values::in_file")]
    pub program: Option<u64>,
    /// Where savepoints are kept: s3://BUCKET/PATH, gs://, az:// or a shared directory; none by default
    #[arg(id = "job_savepoints", long = "job-savepoints", env = unless_blank("STANDIN_SAVEPOINTS"))]
    #[arg(hide_env_values = true, value_name = "LOCATION")]
    #[serde(deserialize_with = "values::in_file")]
    pub savepoints: Option<String>,
    /// Interval between savepoints; by default 2m
    #[arg(id = "job_savepoint_every", long = "job-savepoint-every", env = unless_blank("STANDIN_SAVEPOINT_EVERY"))]
    #[arg(value_name = "TIME", allow_hyphen_values = true)]
    #[arg(value_parser = or_variable::<Duration>("STANDIN_SAVEPOINT_EVERY"))]
    #[serde(deserialize_with = "values::in_file")]
    pub savepoint_every: Option<Duration>,
    /// Time after which a lost cluster is recovered from its newest savepoint; by default 1 minute. [`Duration::MAX`]
    /// stands for `never`.
    #[arg(help = "Time after which a lost cluster is recovered from its newest savepoint; by default 1m")]
    #[arg(id = "job_recover_after", long = "job-recover-after", env = unless_blank("STANDIN_RECOVER_AFTER"))]
    #[arg(value_name = "TIME|never", allow_hyphen_values = true)]
    #[arg(value_parser = savepoints::delay_in_flag("STANDIN_RECOVER_AFTER"))]
    #[serde(deserialize_with = "savepoints::delay_in_file")]
    pub recover_after: Option<Duration>,
    /// Continue a job, and reuse its results, even if it was started with other arguments; false by default
    #[arg(id = "job_ignore_arguments", long = "job-ignore-arguments", env = unless_blank("STANDIN_IGNORE_ARGUMENTS"))]
    #[arg(value_name = "true|false", value_parser = or_variable::<bool>("STANDIN_IGNORE_ARGUMENTS"))]
    #[serde(deserialize_with = "values::in_file")]
    pub ignore_arguments: Option<bool>,
    /// Time after which a process exits with status 69 if it is [blocked](crate::report::Blocker) and the job makes no
    /// progress. The default is never, which [`Duration::MAX`] also stands for.
    #[arg(help = "Exit with status 69 after being blocked without progress for this long; by default never")]
    #[arg(id = "job_give_up_after", long = "job-give-up-after", env = unless_blank("STANDIN_GIVE_UP_AFTER"))]
    #[arg(value_name = "TIME|never", allow_hyphen_values = true)]
    #[arg(value_parser = savepoints::delay_in_flag("STANDIN_GIVE_UP_AFTER"))]
    #[serde(deserialize_with = "savepoints::delay_in_file")]
    pub give_up_after: Option<Duration>,
    /// Spread a job's values over all machines, so that they survive the loss of any N; by default as `copies`
    #[arg(id = "job_value_copies", long = "job-value-copies", env = unless_blank("STANDIN_VALUE_COPIES"))]
    #[arg(value_name = "N|majority", allow_negative_numbers = true)]
    #[arg(value_parser = or_variable::<Copies>("STANDIN_VALUE_COPIES"))]
    #[serde(deserialize_with = "values::in_file")]
    pub value_copies: Option<Copies>,
    /// Never give up the vote on SIGTERM or SIGINT, so that machines can be stopped one by one; false by default
    #[arg(id = "job_keep_vote", long = "job-keep-vote", env = unless_blank("STANDIN_KEEP_VOTE"))]
    #[arg(value_name = "true|false", value_parser = or_variable::<bool>("STANDIN_KEEP_VOTE"))]
    #[serde(deserialize_with = "values::in_file")]
    pub keep_vote: Option<bool>,
    /// Run tasks at a lower CPU priority than the process that coordinates them; true by default
    #[arg(id = "job_nice_tasks", long = "job-nice-tasks", env = unless_blank("STANDIN_NICE_TASKS"))]
    #[arg(value_name = "true|false", value_parser = or_variable::<bool>("STANDIN_NICE_TASKS"))]
    #[serde(deserialize_with = "values::in_file")]
    pub nice_tasks: Option<bool>,
    /// Keep the results of changed code, and continue a finished job; true under `standin run --resume`
    #[arg(id = "job_resume", long = "job-resume", env = unless_blank("STANDIN_RESUME"))]
    #[arg(value_name = "true|false", value_parser = or_variable::<bool>("STANDIN_RESUME"))]
    #[serde(deserialize_with = "values::in_file")]
    pub resume: Option<bool>,
    /// Resume, and also keep the results of this run that a later one has rejected; a message names the run
    #[arg(id = "job_resume_from", long = "job-resume-from", env = unless_blank("STANDIN_RESUME_FROM"))]
    #[arg(value_name = "RUN", allow_negative_numbers = true)]
    #[arg(value_parser = or_variable::<u64>("STANDIN_RESUME_FROM"))]
    #[serde(deserialize_with = "values::in_file")]
    pub resume_from: Option<u64>,
    /// Stages to compute again, or the indexes of their tasks, as in "score;fit=3,7..9"; none by default
    #[arg(id = "job_redo", long = "job-redo", env = unless_blank("STANDIN_REDO"), value_name = "STAGES")]
    #[serde(deserialize_with = "values::in_file")]
    pub redo: Option<String>,
    /// Delete the results that a stage no longer uses after an edit, a redo or a revision; false by default
    #[arg(id = "job_drop_superseded", long = "job-drop-superseded", env = unless_blank("STANDIN_DROP_SUPERSEDED"))]
    #[arg(value_name = "true|false", value_parser = or_variable::<bool>("STANDIN_DROP_SUPERSEDED"))]
    #[serde(deserialize_with = "values::in_file")]
    pub drop_superseded: Option<bool>,
    #[arg(skip)]
    #[serde(skip)]
    program_identity: Option<identity::ProgramIdentity>,
}

// The whole command line of a program that has no other arguments. (A doc comment would be shown to users.)
#[derive(Parser)]
#[command(about = ABOUT)]
struct CommandLine {
    #[command(flatten)]
    settings: Settings,
}

impl Settings {
    /// The value of `give-up-after`, unless it is `never`.
    fn give_up_limit(&self) -> Option<Duration> {
        self.give_up_after.filter(|limit| *limit != Duration::MAX)
    }

    /// Parses the settings from the command line and the environment. If an argument is invalid or `--help` is given,
    /// prints a message and exits the process, as clap does.
    pub fn parse() -> Self {
        CommandLine::try_parse()
            .unwrap_or_else(|e| sources::without_tokens(sources::with_hint(e)).exit())
            .settings
    }

    /// Returns these settings with the values that the environment and the settings file add, so that a program can
    /// inspect them before it starts its job. The token is not read.
    ///
    /// # Errors
    /// Returns [`JobError::Settings`] if a variable or the file is invalid.
    pub fn resolved(&self) -> Result<Self, JobError> {
        let resolved = self.clone().with_sources().map(|(given, file)| given.or(file));
        resolved.map_err(|why| JobError::Settings(Token::redact(&why)))
    }
}

#[cfg(test)]
mod tests;
