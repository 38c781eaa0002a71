//! How the processes of a job end: failures, signals, drains and exit statuses.

use standin::Client;
use standin::id::NodeId;
use standin::identity::{Authority, Role};
use standin::job::{Job, JobError, Settings};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep};

use crate::job_process::{Process, Sandbox, Signal, child_test_arguments, eventually, unique_host};
use crate::support::{Add, Counter, PATIENCE, counters};

/// Names the program that a child runs.
pub(super) const PROGRAM: &str = "STANDIN_TEST_PROGRAM";
pub(super) const JOB_EXIT_STATUS: &str = "job-exit-status = true";
/// The suffix of a program's name that marks its machine as stable.
pub(super) const ON_STABLE_MACHINE: &str = " on a stable machine";

type AnyError = Box<dyn std::error::Error>;

async fn broken_map(job: &Job) -> Result<Vec<u32>, JobError> {
    job.map(0..6u32, |n| if *n == 3 { panic!("a bug") } else { *n }).attempts(1).await
}

/// The body of `main`.
async fn program(name: &str) -> Result<(), AnyError> {
    let (name, is_stable) = name.strip_suffix(ON_STABLE_MACHINE).map_or((name, false), |name| (name, true));
    let setup = |peer: standin::Builder| counters(if is_stable { peer.stable(true) } else { peer });
    let job = Job::start_with(Settings::default(), setup).await?;
    eprintln!("started as process {}", std::process::id());
    match name {
        "propagates" | "propagates on one thread" => drop(broken_map(&job).await?),
        "propagates with a clone in a task" => {
            let clone = job.clone();
            tokio::spawn(async move {
                std::future::pending::<()>().await;
                drop(clone);
            });
            broken_map(&job).await?;
        }
        "handles, then fails locally" => {
            broken_map(&job).await.unwrap_err();
            fs::read("missing")?;
        }
        "handles" => {
            broken_map(&job).await.unwrap_err();
            job.result::<()>().await?;
        }
        "waits" | "waits, then hangs" => job.result::<()>().await?,
        "finishes" | "finishes, then hangs" => job.finish(()).await?,
        "runs a stage until told" | "runs a stage for a while" => {
            let end = (name == "runs a stage for a while").then(|| Instant::now() + Duration::from_secs(4));
            let stage = job.run_async("fit", 0..3u32, move |n, _| async move {
                while n == 2 && !Path::new("end").exists() && end.is_none_or(|end| Instant::now() < end) {
                    sleep(Duration::from_millis(20)).await;
                }
                Ok(n)
            });
            stage.await?;
            job.finish(()).await?;
        }
        "deadlocks on one thread" => loop {
            std::thread::park()
        },
        "runs a subprocess on one thread" => {
            assert!(Command::new("sleep").arg("16").status()?.success());
            job.finish(()).await?;
        }
        "calls an actor" => {
            let home = standin::Placement::On(node(2));
            let actor = job.peer().create_if_absent("c", Counter { n: 0 }, home).await?;
            eprintln!("the actor exists");
            loop {
                job.retry(|| job.peer().ask(&actor, Add(0))).await?;
                sleep(Duration::from_millis(100)).await;
            }
        }
        "outlives an actor" => {
            let home = standin::Placement::On(node(2));
            let actor = job.peer().create_if_absent("c", Counter { n: 0 }, home).await?;
            eprintln!("the actor exists");
            while job.retry(|| job.peer().ask(&actor, Add(0))).await.is_ok() {
                sleep(Duration::from_millis(100)).await;
            }
            eprintln!("continuing without the actor");
            job.result::<()>().await?;
        }
        "leaves an actor unused" => {
            job.peer().create_if_absent("c", Counter { n: 0 }, standin::Placement::On(node(2))).await?;
            eprintln!("the actor exists");
            while !job.peer().report().blockers.iter().any(|blocker| blocker.awaited.contains("is lost")) {
                sleep(Duration::from_millis(100)).await;
            }
            // This exceeds `give-up-after` by several samples.
            sleep(Duration::from_secs(5)).await;
            eprintln!("only an actor can finish the job now");
            job.result::<()>().await?;
        }
        "ignores the job" => std::future::pending().await,
        _ => super::tasks::program(&job, name).await?,
    }
    Ok(())
}

/// Does what `#[tokio::main]` and the standard library do around `main`.
#[test]
#[ignore = "make test: other tests start it as their child process"]
#[expect(clippy::disallowed_methods, reason = "the parent checks the exit status")]
fn child_process() {
    let name = std::env::var(PROGRAM).expect("this is not a test; other tests start it");
    tracing_subscriber::fmt()
        .with_env_filter("info,openraft=off")
        .with_ansi(false)
        .with_writer(std::io::stderr)
        .init();
    // In a PID namespace, this is still the id that the parent sees.
    fs::write("pid", fs::read_link("/proc/self").unwrap().to_str().unwrap()).unwrap();
    let one_thread = name.ends_with("on one thread");
    let mut runtime = if one_thread { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    let ended = runtime.enable_all().build().unwrap().block_on(program(&name));
    while name.ends_with("then hangs") {
        eprintln!("the runtime has been dropped");
        std::thread::park();
    }
    std::process::exit(ended.inspect_err(|e| eprintln!("Error: {e:?}")).is_err().into());
}

/// Machines `w0`, `w1` and so on, each with an identity, a settings file and a loopback address.
pub(super) struct Site {
    sandbox: Sandbox,
    authority: Authority,
    hosts: Vec<Ipv4Addr>,
}

fn node(at: usize) -> NodeId {
    NodeId::new(format!("w{at}")).unwrap()
}

impl Site {
    pub(super) fn new(peers: usize, more_settings: &str) -> Self {
        let hosts: Vec<Ipv4Addr> = (0..peers).map(|_| unique_host()).collect();
        let contacts: Vec<String> = hosts.iter().map(|host| format!("{host}:17400")).collect();
        let (sandbox, authority) = (Sandbox::new(), Authority::create("jobs").unwrap());
        for (at, host) in hosts.iter().enumerate() {
            let own = sandbox.path(node(at).as_str());
            authority.issue(&node(at)).unwrap().save(own.join("identity")).unwrap();
            let settings = format!(
                "identity = 'identity'\ndata-dir = 'data'\npeers = {peers}\ncontacts = {contacts:?}\n\
                 listen = '{host}:17400'\nclients = '{host}:17401'\n{more_settings}"
            );
            fs::write(own.join("standin.toml"), settings).unwrap();
        }
        Self { sandbox, authority, hosts }
    }

    fn dir(&self, at: usize) -> PathBuf {
        self.sandbox.path(node(at).as_str())
    }

    pub(super) fn start(&self, at: usize, program: &str) -> Process {
        self.launch(self.sandbox.command(std::env::current_exe().unwrap()), at, program)
    }

    fn start_as_pid_1(&self, program: &str) -> Process {
        let mut unshare = self.sandbox.command("unshare");
        unshare.args(["--map-root-user", "--pid", "--kill-child"]).arg(std::env::current_exe().unwrap());
        self.launch(unshare, 0, program)
    }

    /// The log is what the process writes to its terminal.
    fn start_on_terminal(&self, program: &str) -> Process {
        let mut shell = self.sandbox.command("sh");
        shell.args(["-c", r#"exec script -qefc "exec '$0' $*" /dev/null >&2"#]);
        shell.arg(std::env::current_exe().unwrap()).env("TERM", "xterm").env("SHELL", "/bin/sh");
        self.launch(shell, 0, program)
    }

    pub(super) fn start_all<const N: usize>(&self, programs: [&str; N]) -> [Process; N] {
        std::array::from_fn(|at| self.start(at, programs[at]))
    }

    fn launch(&self, mut command: Command, at: usize, program: &str) -> Process {
        command.args(child_test_arguments(module_path!())).env(PROGRAM, program).current_dir(self.dir(at));
        Process::spawn(&mut command).only_stderr().forbid("this peer cannot continue")
    }

    pub(super) async fn operator(&self, at: usize) -> Client {
        let (name, until) = (NodeId::new("ann").unwrap(), UNIX_EPOCH + Duration::from_secs(1 << 33));
        let identity = self.authority.issue_as(Role::Operator, &name, UNIX_EPOCH, until).unwrap();
        let connect = async || Client::connect(identity.clone(), [format!("{}:17401", self.hosts[at])]).await;
        eventually(connect).await
    }
}

/// The error that the process printed last.
fn error_in(log: &str) -> &str {
    log.lines().rev().find_map(|line| line.strip_prefix("Error: ")).unwrap_or_default()
}

#[test]
fn a_program_that_ends_on_a_lost_actor_is_restarted_once_and_then_fails_the_job() {
    let site = Site::new(3, &format!("{JOB_EXIT_STATUS}\ncopies = 0"));
    let [caller, waiter, home] = site.start_all(["calls an actor", "waits", "waits"]);
    caller.wait_for_text("the actor exists");
    drop(home);
    fs::remove_dir_all(site.dir(2).join("data")).unwrap();
    let replacement = site.start(2, "waits");
    caller.exits(1, "the actor is lost");
    for process in [site.start(0, "calls an actor"), waiter, replacement] {
        process.exits(70, "it needs the actor counter/c, which is lost");
    }
}

#[test]
fn one_process_cannot_fail_a_job_whose_other_processes_have_handled_a_lost_actor() {
    let site = Site::new(3, &format!("{JOB_EXIT_STATUS}\ncopies = 0"));
    let [first, second, home] = site.start_all(["outlives an actor", "outlives an actor", "waits"]);
    first.wait_for_text("the actor exists");
    second.wait_for_text("the actor exists");
    drop(home);
    fs::remove_dir_all(site.dir(2).join("data")).unwrap();
    let replacement = site.start(2, "waits");
    first.wait_for_text("continuing without the actor");
    second.wait_for_text("continuing without the actor");
    drop(replacement);
    site.start(2, "calls an actor").exits(1, "the actor is lost");
}

#[test]
fn an_unused_lost_actor_makes_a_job_give_up_only_when_all_processes_wait_for_the_result() {
    let site = Site::new(3, "give-up-after = '1s'\ncopies = 0");
    let [driver, _waiter, home] = site.start_all(["leaves an actor unused", "waits", "waits"]);
    driver.wait_for_text("the actor exists");
    drop(home);
    fs::remove_dir_all(site.dir(2).join("data")).unwrap();
    let _replacement = site.start(2, "waits");
    driver.wait_for_text("only an actor can finish");
    let log = driver.exits(69, "giving up, because");
    assert!(log.find("only an actor can finish") < log.find("giving up, because"), "{log}");
}

fn fails_everywhere_and_is_retried(settings: &str, programs: [&str; 3], status: i32) {
    let site = Site::new(3, settings);
    for process in site.start_all(programs) {
        let log = process.exits_with(status);
        assert!(error_in(&log).contains("task 3 failed") && error_in(&log).contains("a bug"), "{log}");
    }
    let [first, second, third] = site.start_all(["waits"; 3]);
    for process in [&first, &second, &third] {
        process.wait_for_text("failed_runs=1");
    }
    third.kill();
    let replacement = site.start(2, "finishes");
    replacement.wait_for_text("failed_runs=1");
    for process in [first, second, replacement] {
        process.exits_with(0);
    }
}

#[test]
fn a_failed_task_ends_the_job_on_every_machine_and_a_restart_retries_it() {
    fails_everywhere_and_is_retried(JOB_EXIT_STATUS, ["propagates", "propagates", "waits"], 70);
}

#[test]
fn a_job_also_fails_everywhere_if_the_program_cannot_be_blocked_before_its_runtime_ends() {
    let programs =
        ["propagates on one thread", "propagates with a clone in a task", "propagates on one thread"];
    fails_everywhere_and_is_retried("", programs, 1);
}

#[test]
fn a_handled_failure_and_a_local_error_do_not_end_the_job() {
    let site = Site::new(3, JOB_EXIT_STATUS);
    let [first, second, unlucky] = site.start_all(["handles", "handles", "handles, then fails locally"]);
    let log = unlucky.exits_with(1);
    assert!(error_in(&log).contains("NotFound"), "{log}");
    for process in [site.start(2, "finishes"), first, second] {
        let log = process.exits_with(0);
        assert!(!log.contains("the job has failed") && !log.contains("failed_runs"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_process_says_so_and_a_restart_does_not_wait_for_it_once_it_is_forgotten() {
    let site = Site::new(3, JOB_EXIT_STATUS);
    let [stays, restarts, drained] = site.start_all(["waits"; 3]);
    for process in [&stays, &restarts, &drained] {
        process.wait_for_text("started as");
    }
    let operator = site.operator(0).await;
    eventually(async || operator.drain(&node(2), PATIENCE).await).await;
    let log = drained.exits_with(75);
    assert!(error_in(&log).contains("was drained"), "{log}");
    eventually(async || operator.forget(&node(2)).await).await;

    restarts.signal(Signal::TERM);
    let log = restarts.exits_with(143);
    assert_eq!(error_in(&log), "stopped by SIGTERM");
    for process in [site.start(1, "finishes"), stays] {
        process.exits_with(0);
    }
}

#[test]
fn a_job_that_keeps_its_votes_is_stopped_host_by_host_and_resumes_without_the_last_disk() {
    let site = Site::new(3, &format!("{JOB_EXIT_STATUS}\nkeep-vote = true\nleave-within = '5s'"));
    let processes = site.start_all(["waits"; 3]);
    for process in &processes {
        process.wait_for_text("started as");
    }
    for process in processes {
        process.signal(Signal::TERM);
        process.exits_with(143);
    }
    fs::remove_dir_all(site.dir(2).join("data")).unwrap();
    for process in site.start_all(["finishes"; 3]) {
        process.exits_with(0);
    }
}

#[test]
fn main_decides_the_exit_status_by_default() {
    let site = Site::new(1, "");
    let process = site.start(0, "waits");
    process.wait_for_text("started as");
    process.signal(Signal::INT);
    assert_eq!(error_in(&process.exits_with(1)), "stopped by SIGINT");
}

#[test]
fn a_signal_after_the_job_has_finished_ends_the_process() {
    let site = Site::new(1, "");
    let process = site.start(0, "finishes, then hangs");
    process.wait_for_text("the runtime has been dropped");
    process.signal(Signal::INT);
    process.exits_with(130);
}

#[test]
fn a_second_signal_ends_the_process_after_its_runtime_has_ended() {
    let site = Site::new(1, "");
    let process = site.start(0, "waits, then hangs");
    process.wait_for_text("started as");
    process.signal(Signal::INT);
    process.wait_for_text("the runtime has been dropped");
    process.signal(Signal::TERM);
    process.exits_with(143);
}

#[tokio::test]
#[ignore = "make test-all: needs unshare"]
async fn needs_unshare_a_second_signal_ends_pid_1() {
    let site = Site::new(1, "");
    let process = site.start_as_pid_1("ignores the job");
    process.wait_for_text("started as process 1\n");
    let pid = fs::read_to_string(site.dir(0).join("pid")).unwrap().parse().unwrap();
    Signal::TERM.send_to(pid);
    process.wait_for_text("leaving the cluster");
    // An earlier one would count as a duplicate of the first.
    sleep(Duration::from_secs(1)).await;
    Signal::TERM.send_to(pid);
    process.exits_with(143);
}

const ERASE_LINE: &str = "\x1b[2K";

#[test]
fn a_progress_bar_is_drawn_on_a_terminal_and_erased_at_the_end() {
    let site = Site::new(1, "");
    let process = site.start_on_terminal("runs a stage until told");
    process.wait_for_text("[==========>    ] fit: 2/3 done, 1 running, ");
    fs::write(site.dir(0).join("end"), "").unwrap();
    let log = process.exits_with(0);
    assert!(log.rsplit("] fit: ").next().unwrap().contains(ERASE_LINE), "{log:?}");
}

#[test]
fn a_setting_turns_the_progress_bar_off() {
    let site = Site::new(1, "job-progress = false");
    let log = site.start_on_terminal("runs a stage for a while").exits_with(0);
    assert!(log.contains("the job begins") && !log.contains("fit: ") && !log.contains(ERASE_LINE), "{log:?}");
}

#[test]
fn progress_is_logged_without_a_terminal() {
    let site = Site::new(1, "");
    let process = site.start(0, "runs a stage until told");
    process.wait_for_text("progress: 2/3 done, 1 running, ");
    fs::write(site.dir(0).join("end"), "").unwrap();
    let log = process.exits_with(0);
    assert!(!log.contains('\x1b'), "{log:?}");
}
