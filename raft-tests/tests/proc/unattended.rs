//! Jobs whose log is missing, closed or blocked, and panics inside the library.

use standin::clock::{BootClock, Clock, Mono};
use standin::job::{Job, JobError, Settings, TaskError};
use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::job_process::{Process, Sandbox, poll};

const TIMEOUT: Duration = Duration::from_secs(60);
const FORGERY: &str = "\x1b[2J\nforged\u{202e}";

/// Panics once on a thread of the peer, after it has been armed.
#[derive(Default)]
struct FaultyClock(AtomicBool);

impl Clock for FaultyClock {
    fn now(&self) -> Mono {
        let is_peer_thread = std::thread::current().name().is_some_and(|name| name == "standin-only");
        assert!(!(is_peer_thread && self.0.swap(false, Ordering::Relaxed)), "on purpose");
        BootClock.now()
    }
}

#[derive(serde::Serialize)]
struct PanicsOnDrop(u32);

impl Drop for PanicsOnDrop {
    fn drop(&mut self) {
        panic!("on purpose");
    }
}

async fn program(scenario: &str) -> Result<u32, JobError> {
    let clock = Arc::new(FaultyClock::default());
    let job = Job::start_with(Settings::default(), |peer| peer.clock(clock.clone())).await?;
    let squares = job.map(0..4_u32, |n| n * n).await?;
    match scenario {
        "panic" => {
            clock.0.store(true, Ordering::Relaxed);
            std::future::pending().await
        }
        "forge" => drop(job.run("forge", [()], |(), _| Err::<(), _>(TaskError::permanent(FORGERY))).await?),
        "destructors" => {
            let captured = Arc::new(PanicsOnDrop(1));
            job.map([PanicsOnDrop(2)], move |input| input.0 + captured.0).await?;
            let hang = async |(), _| {
                let _held = PanicsOnDrop(3);
                std::future::pending::<Result<(), TaskError>>().await
            };
            job.run_async("hang", [()], hang)
                .timeout(Duration::from_millis(50))
                .attempts(1)
                .await
                .unwrap_err();
        }
        _ => {}
    }
    job.finish(squares.iter().sum()).await
}

#[test]
#[ignore = "make test: other tests start it as their child process"]
fn child_process() -> Result<(), JobError> {
    let scenario = std::env::var("SCENARIO").expect("this is not a test; other tests start it");
    if let Ok(filter) = std::env::var("LOG_FILTER") {
        // This subscriber panics if it cannot write.
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(false)
            .with_writer(std::io::stderr)
            .init();
    }
    println!("the result is {}", tokio::runtime::Runtime::new().unwrap().block_on(program(&scenario))?);
    Ok(())
}

fn command(sandbox: &Sandbox, scenario: &str) -> Command {
    let mut command = sandbox.child_test(module_path!());
    command.env("SCENARIO", scenario).env_remove("RUST_BACKTRACE");
    command
}

fn start(command: &mut Command) -> Process {
    Process::spawn(command).with_timeout(TIMEOUT)
}

/// Runs a job on two processes, of which one has no subscriber and the other logs the dependencies too.
fn finishes_with_stderr(stderr: &std::io::PipeWriter) {
    let sandbox = Sandbox::new();
    let mut children = [None, Some(("LOG_FILTER", "debug"))].map(|filter| {
        let mut command = command(&sandbox, "");
        command.envs([("STANDIN_PEERS", "2"), ("STANDIN_MISSPELLED", "1")]).envs(filter);
        command.stdout(Stdio::null()).stderr(stderr.try_clone().unwrap()).spawn().unwrap()
    });
    let statuses = poll(TIMEOUT, Duration::from_millis(10), || {
        children.iter_mut().map(|child| child.try_wait().unwrap().map(|status| status.code())).collect()
    });
    for mut child in children {
        child.kill().unwrap();
        child.wait().unwrap();
    }
    assert_eq!(statuses, Some(vec![Some(0); 2]));
}

#[test]
fn a_job_finishes_if_its_log_is_closed() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    finishes_with_stderr(&writer);
}

#[test]
fn a_job_finishes_if_its_log_is_never_read() {
    let (_reader, writer) = std::io::pipe().unwrap();
    let mut filler = writer.try_clone().unwrap();
    std::thread::spawn(move || while filler.write_all(&[0; 4096]).is_ok() {});
    finishes_with_stderr(&writer);
}

#[test]
fn a_healthy_job_prints_only_the_warning_about_a_setting_unless_a_subscriber_hides_it() {
    let (sandbox, misspelled) = (Sandbox::new(), ("STANDIN_SAVEPOINT", "saved"));
    // An overloaded test machine lets shorter leases expire, which is a valid warning.
    let settings = [("STANDIN_PEERS", "3"), ("STANDIN_TIMING", "wan")];
    let processes = [vec![], vec![misspelled], vec![misspelled, ("LOG_FILTER", "off")]]
        .map(|variables| start(command(&sandbox, "").envs(settings).envs(variables)));
    let printed = processes.map(|process| {
        process.exits(0, "the result is 14");
        process.stderr()
    });
    let warning = "standin: ignoring an unknown environment variable (variable=STANDIN_SAVEPOINT)\n";
    assert_eq!(printed, ["", warning, ""]);
}

#[test]
fn a_panic_in_the_library_ends_the_process_and_a_restart_finishes_the_job() {
    let mut sandbox = Sandbox::new();
    let token = standin::identity::Token::generate().unwrap().expose();
    sandbox
        .set([("STANDIN_TOKEN", token), ("STANDIN_LISTEN", crate::job_process::unique_host().to_string())]);
    sandbox.set([("STANDIN_NODE", "only"), ("STANDIN_DATA_DIR", "data"), ("LOG_FILTER", "info")]);
    start(&mut command(&sandbox, "panic"))
        .exits(1, "Error: an internal task of standin panicked: on purpose");
    start(&mut command(&sandbox, "")).forbid("run of this job failed").exits(0, "the result is 14");
}

#[test]
fn a_panic_in_a_destructor_of_the_program_does_not_end_the_process() {
    let sandbox = Sandbox::new();
    start(&mut command(&sandbox, "destructors")).forbid("internal task").exits(0, "the result is 14");
}

#[test]
fn the_error_of_a_task_stays_text() {
    for filter in [None, Some(("LOG_FILTER", "info"))] {
        let sandbox = Sandbox::new();
        let process = start(command(&sandbox, "forge").envs(filter)).only_stderr();
        let process = process.forbid("\x1b").forbid("\nforged").forbid("\u{202e}");
        assert!(!process.wait_for_exit().success());
        process.wait_for_text(r"\u{1b}[2J\nforged\u{202e}");
    }
}
