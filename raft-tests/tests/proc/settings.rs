//! Jobs that are configured through the environment and their arguments.

use clap::Parser;
use standin::Client;
use standin::id::NodeId;
use standin::identity::{Authority, Role, Token};
use standin::job::{Job, JobError, Settings, TaskError};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::job_process::{Process, Sandbox, Signal, child_test_arguments, eventually, unique_host};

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
    pub(super) sandbox: Sandbox,
    pub(super) token: Token,
}

impl Home {
    pub(super) fn new() -> Self {
        Self { sandbox: Sandbox::new(), token: Token::generate().unwrap() }
    }

    fn start(&self, arguments: &str, variables: &[(&str, &str)]) -> Process {
        self.launch(self.sandbox.child_test(module_path!()), arguments, variables)
    }

    /// `executable` is this test binary. The test runner takes `argument` for the name of a test that does not exist.
    pub(super) fn command(&self, executable: &Path, argument: &str) -> Command {
        let mut command = self.sandbox.command(executable);
        command.arg(argument).args(child_test_arguments(module_path!()));
        command
    }

    pub(super) fn launch(
        &self,
        mut command: Command,
        arguments: &str,
        variables: &[(&str, &str)],
    ) -> Process {
        command.env(ARGUMENTS, arguments).envs(variables.iter().copied());
        Process::spawn(&mut command).forbid(&self.token.expose()[20..40])
    }

    pub(super) fn start_with_token(&self, arguments: &str, variables: &[(&str, &str)]) -> Process {
        let token = self.token.expose();
        self.start(arguments, &[&[("STANDIN_TOKEN", token.as_str())], variables].concat())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_contacts_and_a_number_of_peers_are_a_complete_configuration() {
    let (home, hosts) = (Home::new(), [unique_host(), unique_host(), unique_host()]);
    let contacts = hosts.map(|host| format!("{host}:17500")).join(" ");
    let start = |at: usize, arguments: &str| {
        // The machines share one network stack. An address without a port gets the port of `listen`.
        let arguments = format!("--listen {0}:17500 --advertise {0} {arguments}", hosts[at]);
        home.start_with_token(&arguments, &[("STANDIN_CONTACTS", &contacts), ("STANDIN_PEERS", "3")])
    };
    let [first, second, third] = [0, 1, 2].map(|at| start(at, ""));
    for process in [&first, &second, &third] {
        assert!(process.wait_for_text("started as node-").contains("using a new directory"));
    }
    let operator = home.token.issue(Role::Operator, &NodeId::new("ann").unwrap()).unwrap();
    let client =
        eventually(async || Client::connect(operator.clone(), [format!("{}:17501", hosts[0])]).await).await;
    eventually(async || client.report().await).await;

    third.kill();
    let restarted = start(2, "--result 7").exits(0, "the result is 7");
    assert!(restarted.contains("using the existing directory"), "{restarted}");
    for process in [first, second] {
        process.exits(0, "the result is 7");
    }
}

#[test]
fn a_process_whose_failure_was_retried_does_not_fail_the_job() {
    let (home, hosts) = (Home::new(), [unique_host(), unique_host()].map(|host| format!("{host}:17500")));
    let start = |at: usize, program: &str, options: &str| {
        let options = format!("--listen {} --data-dir data-{at} --job-exit-status true {options}", hosts[at]);
        home.start_with_token(&options, &[("STANDIN_PROGRAM", program)])
    };
    let old = start(0, "1", "--task-succeeds false");
    old.wait_for_text("loaded: false");
    let new = start(1, "2", &format!("--peers 2 --contacts {} --task-succeeds true", hosts[0]));
    new.wait_for_text("loaded: true");
    fs::write(home.sandbox.path("resume"), "").unwrap();
    old.exits(1, "restart this process");
    assert!(!new.output().contains("the job has failed"));
}

#[test]
fn settings_that_clap_has_not_parsed_are_read_from_the_environment() {
    let (home, hosts) = (Home::new(), [unique_host(), unique_host()].map(|host| format!("{host}:17500")));
    let contacts = hosts.join(",");
    // A named file must not override the variables either.
    fs::write(home.sandbox.path("named.toml"), "peers = 1\nzone = 'a'").unwrap();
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
        process.exits(0, "the result is 7");
    }
}

#[test]
fn a_job_resumes_in_its_default_directory_and_another_token_starts_another_job() {
    let (home, other) = (Home::new(), Token::generate().unwrap());
    let listen = format!("{}:17500", unique_host());
    let variables = [("STANDIN_LISTEN", listen.as_str()), ("STANDIN_NODE", "w1")];
    let log = home.start_with_token("--result 1", &variables).exits(0, "the result is 1");
    assert!(log.contains(home.sandbox.path(".local/state/standin").to_str().unwrap()), "{log}");
    home.start_with_token("--result 2", &variables).exits(0, "the result is 1");
    other.save(home.sandbox.path("token")).unwrap();
    home.start_with_token("--result 3 --job-token-file ~/token", &variables).exits(0, "the result is 3");
}

#[test]
fn invalid_variables_are_refused_by_name_and_the_token_is_never_shown() {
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
        home.start_with_token("", &[(variable, value)]).exits(status, text);
    }
    home.start_with_token("--help", &[("STANDIN_TOKEN_FILE", &token)]).exits(0, "--job-token-file");
}

#[test]
fn empty_variables_are_unset_and_misspelled_ones_cause_a_warning() {
    let home = Home::new();
    fs::write(home.sandbox.path("standin.toml"), "peers = 0").unwrap();
    let empty =
        ["STANDIN_SETTINGS", "STANDIN_PEERS", "STANDIN_DATA_DIR", "STANDIN_TIMING"].map(|name| (name, ""));
    let misspelled = [("STANDIN_CONTACT", "a"), ("standin_peers", "3"), ("STANDIN_LISTEN_PORT", "9000")];
    let of_kubernetes = [
        ("STANDIN_HTTP_PORT", "tcp://127.0.0.1:7402"),
        ("STANDIN_HTTP_SERVICE_HOST", "127.0.0.1"),
        ("STANDIN_SERVICE_PORT_PEERS", "7400"),
        ("STANDIN_PORT_7400_UDP_PORT", "7400"),
    ];
    let log = home.start("", &[&empty[..], &misspelled, &of_kubernetes].concat()).exits(1, "`peers`: 0");
    assert_eq!(log.matches("ignoring an unknown environment variable").count(), misspelled.len(), "{log}");
    assert!(misspelled.iter().all(|(name, _)| log.contains(name)), "{log}");
}

#[test]
fn a_program_with_a_certificate_ignores_an_inherited_token_and_may_listen_on_a_name() {
    let home = Home::new();
    let identity = Authority::create("jobs").unwrap().issue(&NodeId::new("w1").unwrap()).unwrap();
    identity.save(home.sandbox.path("identity")).unwrap();
    let arguments =
        "--identity identity --data-dir ~/data --listen localhost:0 --http localhost:0 --result 1";
    home.start_with_token(arguments, &[]).exits(0, "started as w1");
    assert!(home.sandbox.path("data").is_dir() && !home.sandbox.path("~").exists());
}

#[test]
fn two_runs_without_settings_are_independent() {
    let home = Home::new();
    let first = home.start("", &[]);
    first.wait_for_text("started as");
    home.start("--result 2", &[]).exits(0, "the result is 2");
    assert!(first.is_running());
}

#[test]
fn the_zone_becomes_a_label_and_the_program_keeps_its_own_flag() {
    Home::new().start("--zone a --result 1", &[("STANDIN_ZONE", "a")]).exits(0, "the result is 1");
}

#[test]
fn a_process_waits_for_its_contacts_to_resolve_until_it_is_stopped() {
    let home = Home::new();
    // No DNS name has such a long label, so the resolver fails without a query.
    let process = home.start_with_token("--peers 3", &[("STANDIN_CONTACTS", &"x".repeat(64))]);
    process.wait_for_text("waiting for a contact to resolve");
    process.signal(Signal::TERM);
    process.exits(143, "xxx:7400");
}

#[test]
fn leave_within_limits_a_departure_that_cannot_complete() {
    let home = Home::new();
    let start = || home.start("--peers 2", &[("STANDIN_TIMING", "wan"), ("STANDIN_LEAVE_WITHIN", "1s")]);
    let [leaves, dies] = [start(), start()];
    leaves.wait_for_text("started as");
    dies.wait_for_text("started as");
    dies.kill();
    leaves.signal(Signal::TERM);
    // Without a majority, the departure takes until its deadline, whose default is 75 s with this timing.
    leaves.with_timeout(Duration::from_secs(40)).exits(1, "could not leave gracefully");
}
