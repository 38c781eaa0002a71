//! `standin chaos`, on a job and on a program that embeds a peer.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, Context, Copies, Handler, Kind, Message};
use standin::job::Settings;
use standin::{Placement, Reason};
use std::fs;
use std::time::Duration;

use super::{Desk, GATES, Launcher, PROGRAM};

/// Selects a bug of the program below.
const BUG: &str = "TEST_BUG";
/// With three processes, the faults of this seed begin with one of each kind.
const SEED: &str = "11";

#[derive(Serialize, Deserialize)]
struct Tally(u64);

impl Actor for Tally {
    const KIND: &'static str = "tally";
}

#[derive(Serialize, Deserialize)]
struct Raise(u64);

impl Message for Raise {
    const NAME: &'static str = "raise";
    type Reply = u64;
}

impl Handler<Raise> for Tally {
    async fn handle(&mut self, Raise(step): Raise, _: &mut Context<Self>) -> u64 {
        self.0 += step;
        self.0
    }
}

/// Not a test: a peer that raises the tally of every node, and panics if one falls.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test: other tests start it as their child process"]
async fn child_process() {
    super::die_with(std::env::var_os(GATES).expect("this is not a test; other tests start it").into());
    let bug = std::env::var(BUG).unwrap();
    let copies = if bug == "no-copies" { Copies::Count(0) } else { Copies::Majority };
    let mut settings = Settings::default();
    settings.data_dir = Some("real-data".into());
    let builder = settings.peer_builder().await.unwrap();
    let peer = builder.kind(Kind::of::<Tally>().handles::<Raise>().copies(copies)).start().await.unwrap();
    let (mut highest, deadline) = ([0; 3], Duration::from_secs(30));
    peer.wait_until(|status| status.members.len() == highest.len(), deadline).await.unwrap();
    for at in (0..highest.len()).cycle().take(if bug == "ends" { 3 } else { usize::MAX }) {
        tokio::time::sleep(Duration::from_millis(30)).await;
        let node = format!("node-{}", at + 1);
        let home = Placement::On(node.parse().unwrap());
        let Ok(tally) = peer.create_if_absent(node, Tally(0), home).await else { continue };
        let raised = match bug.as_str() {
            "not-durable" => peer.ask(&tally, Raise(1)).await,
            _ => peer.ask_durable(&tally, Raise(1), deadline).await,
        };
        match raised {
            Ok(count) => assert!(count > std::mem::replace(&mut highest[at], count), "{tally} went back"),
            Err(error) => assert!(error.reason != Reason::Stopped, "{error}"),
        }
    }
    peer.shutdown().await;
}

fn chaos(desk: &Desk, options: &[&str]) -> Launcher {
    let mut command = desk.0.command(env!("CARGO_BIN_EXE_standin"));
    command.args(["chaos", "--seed", SEED, "--env", &format!("{GATES}={}", desk.0.root().display())]);
    Launcher::start(command.args(options).args(["--", PROGRAM]))
}

fn embedded(bug: &str, options: &[&str]) -> (Desk, Launcher) {
    let desk = Desk::new();
    desk.write_program(&desk.read(PROGRAM).replace("run::child_process", "run::chaos::child_process"));
    let run = chaos(&desk, &[&["--env", &format!("{BUG}={bug}")], options].concat());
    (desk, run)
}

#[test]
fn a_correct_peer_survives_each_kind_of_fault_and_the_check_reaches_its_actors() {
    let check = format!(
        "{} ask tally/node-1 raise 0 > count",
        shlex::try_quote(env!("CARGO_BIN_EXE_standin")).unwrap()
    );
    let (desk, run) = embedded("none", &["--faults", "3", "--pause", "500ms", "--check", &check]);
    let output =
        run.exits(0, &[": kill node-", ": freeze node-", ": destroy node-", "passed: 3 faults with --seed"]);
    assert_eq!(output.matches("standin: recovered after").count(), 3, "{output}");
    assert!(desk.read("count").trim().parse::<u64>().unwrap() > 0);
    assert!(desk.kept_jobs().is_empty() && !desk.path("real-data").exists());
}

#[test]
fn a_rollback_that_the_program_notices_fails_the_run() {
    let (_desk, run) = embedded("not-durable", &["--faults", "20", "--pause", "700ms"]);
    let output = run.exits(70, &["went back", "FAILED: node-", "exited with status 101"]);
    assert!(!output.contains("restarting it"), "{output}");
}

#[test]
fn a_peer_that_exits_by_itself_does_not_pass() {
    let (_desk, run) = embedded("ends", &["--pause", "1h"]);
    run.exits(70, &["a program without a job must run until it is stopped"]);
}

#[test]
fn a_lost_actor_fails_the_run() {
    let (_desk, run) = embedded("no-copies", &["--faults", "3"]);
    run.exits(70, &["FAILED: 1 actor is lost"]);
}

#[test]
fn a_job_runs_to_its_end_and_is_then_checked() {
    let desk = Desk::new();
    let run = chaos(&desk, &["--faults", "3", "--pause", "500ms", "--check", "touch checked; exit 3"]);
    run.expect("no more faults", 1);
    assert!(!desk.path("checked").exists());
    desk.write("go", "");
    let output = run.exits(70, &["FAILED: the check has failed (exit status: 3)"]);
    assert_eq!(output.matches("] sum 285\n").count(), 3);
}

#[test]
fn a_job_does_not_pass_while_a_process_hangs_in_its_restart() {
    let desk = Desk::new();
    desk.prepend_to_program(&format!("mkdir \"${GATES}/ran-$STANDIN_NODE\" || exec sleep 600"));
    // If the killed process had the last task, that task waits for a spare machine for 20 s.
    let run = chaos(&desk, &["--faults", "3", "--pause", "500ms", "--within", "30s"]);
    run.expect(": kill node-", 1);
    desk.write("go", "");
    run.exits(70, &["has not started its job again"]);
}

#[test]
fn a_program_that_tests_nothing_does_not_pass() {
    let desk = Desk::new();
    desk.write("go", "");
    chaos(&desk, &["--pause", "1h"]).exits(1, &["the program ended before the first fault"]);
    desk.write_program("sleep 600");
    chaos(&desk, &["--within", "1s"]).exits(70, &["no peer answers. Does the program call Job::start"]);
    assert_eq!(fs::read_dir(desk.path(".local/state/standin")).unwrap().count(), 0);
}
