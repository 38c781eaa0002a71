//! Jobs that are configured through the environment and their arguments.

use clap::Parser;
use rustix::process::{Pid, Signal, kill_process};
use standin::Client;
use standin::id::NodeId;
use standin::identity::{Authority, Role, Token};
use standin::job::{Job, JobError, Settings, TaskError};
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::jobs::eventually;
use crate::support::PATIENCE;

/// Holds the arguments of a child, because the test harness parses the real ones.
const ARGUMENTS: &str = "JOB_ARGUMENTS";

#[derive(Parser)]
struct Arguments {
    /// Without a result to propose, the process waits for one.
    #[arg(long)]
    result: Option<u32>,
    /// Runs a task that needs a machine in this zone.
    #[arg(long)]
    zone: Option<String>,
    /// Runs a task that succeeds or fails. Handles a failure, and continues once the file `resume` exists.
    #[arg(long)]
    task_succeeds: Option<bool>,
    /// Passes `Settings::default()`, as a program without clap does.
    #[arg(long)]
    default_settings: bool,
    #[arg(long)]
    no_logger: bool,
    #[arg(long, default_value = "info,openraft=off")]
    log_filter: String,
    #[command(flatten)]
    settings: Settings,
}

async fn program(arguments: Arguments) -> Result<(), JobError> {
    let settings = if arguments.default_settings { Settings::default() } else { arguments.settings };
    let job = Job::start_with(settings, |peer| peer).await?;
    eprintln!("started as {}", job.peer().node_id());
    if let Some(succeeds) = arguments.task_succeeds {
        let load = job.run(
            "load",
            [()],
            move |(), _| if succeeds { Ok(()) } else { Err(TaskError::permanent("no")) },
        );
        let is_loaded = load.await.is_ok();
        eprintln!("loaded: {is_loaded}");
        if !is_loaded {
            eventually(async || fs::metadata("resume")).await;
        }
        job.run("use", [()], |(), _| Ok(())).await?;
    }
    if let Some(zone) = arguments.zone {
        job.map([1u32], |n| *n).on_label("zone", &zone).await?;
        eprintln!("the stage has finished");
    }
    let result = match arguments.result {
        Some(result) => job.finish(result).await?,
        None => job.result().await?,
    };
    eprintln!("the result is {result}");
    Ok(())
}

#[test]
#[ignore = "make test: other tests start it as their child process"]
#[expect(clippy::disallowed_methods, reason = "the parent checks the exit status")]
fn child_process() {
    let arguments = std::env::var(ARGUMENTS).expect("this is not a test; other tests start it");
    let arguments = Arguments::parse_from(["job"].into_iter().chain(arguments.split_whitespace()));
    if !arguments.no_logger {
        let log = tracing_subscriber::fmt().with_env_filter(arguments.log_filter.as_str()).with_ansi(false);
        log.with_writer(std::io::stderr).init();
    }
    let ended = tokio::runtime::Runtime::new().unwrap().block_on(program(arguments));
    std::process::exit(ended.inspect_err(|e| eprintln!("Error: {e}")).is_err().into());
}

/// A user's home directory, which all machines share.
pub(super) struct Home {
    pub(super) dir: TempDir,
    pub(super) token: Token,
}

/// A loopback address that no other test uses.
pub(super) fn host() -> Ipv4Addr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, high, low, NEXT.fetch_add(1, Ordering::Relaxed))
}

impl Home {
    pub(super) fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), token: Token::generate().unwrap() }
    }

    fn start(&self, arguments: &str, variables: &[(&str, &str)]) -> Process {
        self.launch(Command::new(std::env::current_exe().unwrap()), arguments, variables)
    }

    /// `command` runs this test binary, by default in the home directory.
    pub(super) fn launch(
        &self,
        mut command: Command,
        arguments: &str,
        variables: &[(&str, &str)],
    ) -> Process {
        let (home, log) = (self.dir.path(), tempfile::NamedTempFile::new_in(&self.dir).unwrap());
        let log = log.keep().unwrap().1;
        if command.as_std().get_current_dir().is_none() {
            command.current_dir(home);
        }
        command.args(["proc::settings::child_process", "--exact", "--ignored", "--nocapture"]);
        let is_inherited = |name: &str| !name.starts_with("STANDIN_") && !name.contains("STATE_");
        command
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited)));
        command
            .env("HOME", home)
            .env("TMPDIR", home)
            .env(ARGUMENTS, arguments)
            .envs(variables.iter().copied());
        let output = File::create(&log).unwrap();
        command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
        Process { child: command.kill_on_drop(true).spawn().unwrap(), log, secret: self.token.expose() }
    }

    pub(super) fn start_with_token(&self, arguments: &str, variables: &[(&str, &str)]) -> Process {
        let token = self.token.expose();
        self.start(arguments, &[&[("STANDIN_TOKEN", token.as_str())], variables].concat())
    }
}

pub(super) struct Process {
    pub(super) child: Child,
    log: PathBuf,
    secret: String,
}

impl Process {
    fn log(&self) -> String {
        let log = String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned();
        assert!(!log.contains(&self.secret[20..40]), "the output contains the token:\n{log}");
        log
    }

    pub(super) async fn logs(&self, text: &str) -> String {
        let check = async || {
            let log = self.log();
            if log.contains(text) { Ok(log) } else { Err(format!("{text:?} is not in the log:\n{log}")) }
        };
        eventually(check).await
    }

    fn terminate(&self) {
        let pid = Pid::from_raw(self.child.id().unwrap().try_into().unwrap()).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
    }

    pub(super) async fn exits(mut self, status: i32, text: &str) -> String {
        let (actual, log) = (timeout(PATIENCE * 4, self.child.wait()).await, self.log());
        assert_eq!(actual.ok().and_then(|actual| actual.unwrap().code()), Some(status), "{log}");
        assert!(log.contains(text), "{text:?} is not in the log:\n{log}");
        log
    }
}

#[tokio::test]
async fn a_token_contacts_and_a_number_of_peers_are_a_complete_configuration() {
    let (home, hosts) = (Home::new(), [host(), host(), host()]);
    let contacts = hosts.map(|host| format!("{host}:17500")).join(" ");
    let start = |at: usize, arguments: &str| {
        // The machines share one network stack. An address without a port gets the port of `listen`.
        let arguments = format!("--listen {0}:17500 --advertise {0} {arguments}", hosts[at]);
        home.start_with_token(&arguments, &[("STANDIN_CONTACTS", &contacts), ("STANDIN_PEERS", "3")])
    };
    let [first, second, mut third] = [0, 1, 2].map(|at| start(at, ""));
    for process in [&first, &second, &third] {
        assert!(process.logs("started as node-").await.contains("using a new directory"));
    }
    let operator = home.token.issue(Role::Operator, &NodeId::new("ann").unwrap()).unwrap();
    let client =
        eventually(async || Client::connect(operator.clone(), [format!("{}:17501", hosts[0])]).await).await;
    eventually(async || client.report().await).await;

    third.child.kill().await.unwrap();
    let restarted = start(2, "--result 7").exits(0, "the result is 7").await;
    assert!(restarted.contains("using the existing directory"), "{restarted}");
    for process in [first, second] {
        process.exits(0, "the result is 7").await;
    }
}

#[tokio::test]
async fn a_process_whose_failure_was_retried_does_not_fail_the_job() {
    let (home, hosts) = (Home::new(), [host(), host()].map(|host| format!("{host}:17500")));
    let start = |at: usize, program: &str, options: &str| {
        let options = format!("--listen {} --data-dir data-{at} --job-exit-status true {options}", hosts[at]);
        home.start_with_token(&options, &[("STANDIN_PROGRAM", program)])
    };
    let old = start(0, "1", "--task-succeeds false");
    old.logs("loaded: false").await;
    let new = start(1, "2", &format!("--peers 2 --contacts {} --task-succeeds true", hosts[0]));
    new.logs("loaded: true").await;
    fs::write(home.dir.path().join("resume"), "").unwrap();
    old.exits(1, "restart this process").await;
    assert!(!new.log().contains("the job has failed"));
}

#[tokio::test]
async fn settings_that_clap_has_not_parsed_are_read_from_the_environment() {
    let (home, hosts) = (Home::new(), [host(), host()].map(|host| format!("{host}:17500")));
    let contacts = hosts.join(",");
    // A named file must not override the variables either.
    fs::write(home.dir.path().join("named.toml"), "peers = 1\nzone = 'a'").unwrap();
    let start = |at: usize, arguments: &str| {
        let variables = [
            ("STANDIN_LISTEN", hosts[at].as_str()),
            ("STANDIN_CONTACTS", &contacts),
            ("STANDIN_PEERS", "2"),
            ("STANDIN_SETTINGS", "named.toml"),
        ];
        home.start_with_token(&format!("--default-settings --zone a {arguments}"), &variables)
    };
    for process in [start(0, "--result 7"), start(1, "")] {
        process.exits(0, "the result is 7").await;
    }
}

#[tokio::test]
async fn a_job_resumes_in_its_default_directory_and_another_token_starts_another_job() {
    let (home, other) = (Home::new(), Token::generate().unwrap());
    let listen = format!("{}:17500", host());
    let variables = [("STANDIN_LISTEN", listen.as_str()), ("STANDIN_NODE", "w1")];
    let log = home.start_with_token("--result 1", &variables).exits(0, "the result is 1").await;
    assert!(log.contains(home.dir.path().join(".local/state/standin").to_str().unwrap()), "{log}");
    home.start_with_token("--result 2", &variables).exits(0, "the result is 1").await;
    other.save(home.dir.path().join("token")).unwrap();
    home.start_with_token("--result 3 --job-token-file ~/token", &variables)
        .exits(0, "the result is 3")
        .await;
}

#[tokio::test]
async fn invalid_variables_are_refused_by_name_and_the_token_is_never_shown() {
    let home = Home::new();
    let token = home.token.expose();
    for (variable, value, status, text) in [
        ("STANDIN_PEERS", "three", 2, "comes from STANDIN_PEERS"),
        ("STANDIN_LEAVE_WITHIN", "25", 2, "with a unit"),
        ("STANDIN_PEERS", "0", 1, "`peers`: 0"),
        ("STANDIN_PEERS", "\"3\"\r", 1, "`contacts` is missing"),
        ("STANDIN_DATA_DIR", "$SCRATCH/job", 1, "contains a variable"),
        ("STANDIN_IDENTITY", "identity", 1, "both STANDIN_TOKEN and `identity`"),
        ("STANDIN_TOKEN", "", 1, "STANDIN_TOKEN is empty"),
        ("STANDIN_TOKEN", &token[..60], 1, "truncated"),
        ("STANDIN_TOKEN_FILE", &token, 1, "`token-file` contains a token"),
    ] {
        home.start_with_token("", &[(variable, value)]).exits(status, text).await;
    }
    home.start_with_token("--help", &[("STANDIN_TOKEN_FILE", &token)]).exits(0, "--job-token-file").await;
}

#[tokio::test]
async fn empty_variables_are_unset_and_misspelled_ones_cause_a_warning() {
    let home = Home::new();
    fs::write(home.dir.path().join("standin.toml"), "peers = 0").unwrap();
    let empty =
        ["STANDIN_SETTINGS", "STANDIN_PEERS", "STANDIN_DATA_DIR", "STANDIN_TIMING"].map(|name| (name, ""));
    let misspelled = [("STANDIN_CONTACT", "a"), ("standin_peers", "3"), ("STANDIN_LISTEN_PORT", "9000")];
    let of_kubernetes = [
        ("STANDIN_HTTP_PORT", "tcp://127.0.0.1:7402"),
        ("STANDIN_HTTP_SERVICE_HOST", "127.0.0.1"),
        ("STANDIN_SERVICE_PORT_PEERS", "7400"),
        ("STANDIN_PORT_7400_UDP_PORT", "7400"),
    ];
    let log =
        home.start("", &[&empty[..], &misspelled, &of_kubernetes].concat()).exits(1, "`peers`: 0").await;
    assert_eq!(log.matches("ignoring an unknown environment variable").count(), misspelled.len(), "{log}");
    assert!(misspelled.iter().all(|(name, _)| log.contains(name)), "{log}");
}

#[tokio::test]
async fn a_program_with_a_certificate_ignores_an_inherited_token_and_may_listen_on_a_name() {
    let home = Home::new();
    let identity = Authority::create("jobs").unwrap().issue(&NodeId::new("w1").unwrap()).unwrap();
    identity.save(home.dir.path().join("identity")).unwrap();
    let arguments =
        "--identity identity --data-dir ~/data --listen localhost:0 --http localhost:0 --result 1";
    home.start_with_token(arguments, &[]).exits(0, "started as w1").await;
    assert!(home.dir.path().join("data").is_dir() && !home.dir.path().join("~").exists());
}

#[tokio::test]
async fn two_runs_without_settings_are_independent() {
    let home = Home::new();
    let mut first = home.start("", &[]);
    first.logs("started as").await;
    home.start("--result 2", &[]).exits(0, "the result is 2").await;
    assert!(first.child.try_wait().unwrap().is_none(), "{}", first.log());
}

#[tokio::test]
async fn the_zone_becomes_a_label_and_the_program_keeps_its_own_flag() {
    Home::new().start("--zone a --result 1", &[("STANDIN_ZONE", "a")]).exits(0, "the result is 1").await;
}

#[tokio::test]
async fn a_process_waits_for_its_contacts_to_resolve_until_it_is_stopped() {
    let home = Home::new();
    // No DNS name has such a long label, so the resolver fails without a query.
    let process = home.start_with_token("--peers 3", &[("STANDIN_CONTACTS", &"x".repeat(64))]);
    process.logs("waiting for a contact to resolve").await;
    process.terminate();
    process.exits(143, "xxx:7400").await;
}

#[tokio::test]
async fn leave_within_limits_a_departure_that_cannot_complete() {
    let home = Home::new();
    let start = || home.start("--peers 2", &[("STANDIN_TIMING", "wan"), ("STANDIN_LEAVE_WITHIN", "1s")]);
    let [mut leaves, mut dies] = [start(), start()];
    leaves.logs("started as").await;
    dies.logs("started as").await;
    dies.child.kill().await.unwrap();
    leaves.terminate();
    // Without a majority, the departure takes until its deadline, whose default is 75 s with this timing.
    assert!(timeout(Duration::from_secs(40), leaves.child.wait()).await.is_ok(), "{}", leaves.log());
    leaves.exits(1, "could not leave gracefully").await;
}
