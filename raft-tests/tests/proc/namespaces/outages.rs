//! Many machines fail, are cut off or leave.

use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::sleep;

use super::site::{Plan, Site, node};
use super::workload::StepWant;

/// The send buffer that Linux grants a peer without tuning. Comparing the queue with it keeps the tests meaningful on a
/// machine that grants more.
const SEND_BUFFER: u64 = 416 * 1024;

/// The leader and the first other peers, which usually include the coordinator's home.
async fn victims(site: &Site, count: usize) -> Vec<u8> {
    site.wait_until_redundant().await;
    let leader = site.leader().await;
    [leader].into_iter().chain(site.all_except(&[leader])).take(count).collect()
}

/// Packets for the dead machines wait in the survivors' send buffers once their ARP entries have expired.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_a_job_continues_for_ten_minutes_with_five_of_eleven_machines_dead() {
    let mut site = Site::start(Plan::resilient()).await;
    site.continues("all alive", 20).await;
    let dead = victims(&site, 5).await;
    site.destroy(&dead).await;
    for minute in 1..=10 {
        let figures = site.continues(&format!("five dead, minute {minute}"), 60).await;
        assert!(figures.send_queue < SEND_BUFFER / 2, "{} bytes wait to be sent", figures.send_queue);
        assert!(figures.steps >= 20, "only {} steps in a minute", figures.steps);
    }
    for n in &dead {
        site.add_machine(*n, 100 + n).await;
    }
    site.start_peers(&dead).await;
    site.continues("replaced", 10).await;
    site.all_are_up().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_a_job_continues_while_the_zone_of_the_leader_is_cut_off() {
    let mut site = Site::start(Plan::resilient()).await;
    let zone = victims(&site, 4).await;
    for inside in &zone {
        for outside in &site.all_except(&zone) {
            site.machines[inside].block(&site.machines[outside]);
            site.machines[outside].block(&site.machines[inside]);
        }
    }
    site.continues("four of eleven cut off", 70).await;
    for n in &zone {
        site.wait_for_status(*n, "do not stop any machine", true).await;
    }
    site.machines.values().for_each(|machine| machine.unblock_all());
    site.continues("healed", 15).await;
    site.all_are_up().await;
}

/// Each loss is followed by a machine with a new name, a little over a minute later.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_a_job_outlives_six_of_eleven_machines_that_are_lost_over_two_minutes() {
    let mut site = Site::start(Plan::resilient()).await;
    let lost = victims(&site, 6).await;
    for round in 0..9 {
        if let Some(n) = lost.get(usize::from(round)) {
            site.destroy(&[*n]).await;
        }
        if round >= 3 {
            let new = 9 + round;
            site.add_machine(new, new).await;
            site.start_peers(&[new]).await;
        }
        let figures = site.continues(&format!("round {round}"), 24).await;
        // A new peer's first dials to the dead machines take more than the later ones.
        assert!(figures.send_queue < SEND_BUFFER, "{} bytes wait to be sent", figures.send_queue);
    }
    let survivor = site.all()[0];
    for n in lost {
        site.retry(survivor, || StepWant::Forget(node(n))).await;
    }
    site.continues("forgotten", 5).await;
    site.process(survivor).wait("one of eleven members", |sight| sight.status.members.len() == 11).await;
    site.all_are_up().await;
}

/// The actors have the default policy, so only the drain can keep them running.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_six_of_eleven_machines_are_drained_concurrently_and_replaced() {
    let mut site = Site::start(Plan::of(11)).await;
    let drained = victims(&site, 6).await;
    for result in join_all(drained.iter().map(|n| site.request(*n, StepWant::Drain))).await {
        result.unwrap();
    }
    site.destroy(&drained).await;
    site.continues("drained", 15).await;
    for n in &drained {
        site.add_machine(*n, 100 + n).await;
    }
    site.start_peers(&drained).await;
    site.continues("replaced", 10).await;
    site.all_are_up().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_a_job_resumes_when_six_of_eleven_machines_return_with_their_disks() {
    let mut site = Site::start(Plan::resilient()).await;
    let dead = site.all_except(&[site.leader().await]).split_off(4);
    site.power_off(&dead).await;
    for n in site.all() {
        site.wait_for_status(n, "do not stop any machine", true).await;
    }
    site.start_phase();
    // Long enough for the ARP entries to expire.
    sleep(Duration::from_secs(50)).await;
    assert_eq!(site.advances(), [0; 0], "the job ran without a majority");
    site.start_phase();
    for n in &dead {
        site.add_machine(*n, *n).await;
    }
    site.start_peers(&dead).await;
    site.continues("returned", 10).await;
    site.all_are_up().await;
}
