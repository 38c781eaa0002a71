//! The setting `give-up-after`.

use standin::identity::Token;

use super::jobs::Site;
use crate::job_process::{Process, Sandbox, unique_host};

#[test]
fn a_process_without_a_majority_gives_up_and_the_job_resumes() {
    let site = Site::new(2, "give-up-after = '2s'");
    let [survivor, lost] = site.start_all(["waits"; 2]);
    for process in [&survivor, &lost] {
        process.wait_for_text("started as");
    }
    lost.kill();
    survivor.exits(69, "Error: gave up");
    for process in site.start_all(["waits", "finishes"]) {
        let log = process.exits(0, "fresh_disk=false");
        assert!(!log.contains("failed_runs"), "{log}");
    }
}

#[tokio::test]
async fn a_deadlocked_process_is_reported_and_gives_up_without_costing_the_others_their_majority() {
    let site = Site::new(2, "give-up-after = '2s'");
    let [deadlocked, other] = site.start_all(["deadlocks on one thread", "waits"]);
    other.wait_for_text("kind=program why=w0 has waited");
    deadlocked.exits(69, "giving up");
    let report = site.operator(1).await.report().await.unwrap();
    assert!(report.holds_lease && report.members.values().filter(|member| member.votes).count() == 1);
}

#[test]
fn a_process_that_has_given_up_still_counts_towards_the_majority() {
    let site = Site::new(3, "give-up-after = '2s'");
    let [first, second, lost] = site.start_all(["deadlocks on one thread", "waits", "waits"]);
    first.exits(69, "giving up");
    drop((second, lost));
    for process in site.start_all(["waits"; 2]).each_ref() {
        process.wait_for_text("started as");
    }
}

#[test]
fn a_process_that_never_gets_a_name_gives_up() {
    let (mut sandbox, host) = (Sandbox::new(), unique_host());
    sandbox.set([
        (super::jobs::PROGRAM, "waits".to_owned()),
        ("STANDIN_TOKEN", Token::generate().unwrap().expose()),
        ("STANDIN_LISTEN", format!("{host}:17400")),
        ("STANDIN_CONTACTS", format!("{host}:17410")),
        ("STANDIN_PEERS", "3".to_owned()),
        ("STANDIN_GIVE_UP_AFTER", "1s".to_owned()),
    ]);
    Process::spawn(&mut sandbox.child_test("proc::jobs")).exits(69, "kind=startup");
}

#[test]
fn a_process_that_waits_for_its_subprocess_does_not_give_up() {
    let site = Site::new(1, "give-up-after = '1s'");
    site.start(0, "runs a subprocess on one thread").exits_with(0);
}
