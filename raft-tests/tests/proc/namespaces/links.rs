//! Links that are blocked, narrow, slow or lossy.

use std::time::Duration;

use super::network::Machine;
use super::site::{Plan, Site, node};
use crate::support::PATIENCE;

/// Starts a job on five peers, and returns the leader and the followers. The first follower hosts the coordinator.
async fn job_on_a_follower() -> (Site, u8, Vec<u8>) {
    let mut site = Site::new(Plan { longest_stall: 2 * PATIENCE, ..Plan::of(5) }).await;
    site.start_peers(&site.all()).await;
    let leader = site.leader().await;
    let followers = site.all_except(&[leader]);
    site.start_job(followers[0]).await;
    (site, leader, followers)
}

/// Blocks a link that every step needs, until all peers report it.
async fn is_relayed_and_reported(site: &mut Site, from: u8, to: u8) {
    let report = format!("{} cannot connect to {}", node(from), node(to));
    site.machines[&from].block(&site.machines[&to]);
    site.continues("blocked", 0).await;
    for n in site.all() {
        site.wait_for_status(n, &report, true).await;
    }
    site.machines[&from].unblock_all();
    for n in site.all() {
        site.wait_for_status(n, &report, false).await;
    }
    site.continues("healed", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs netns"]
async fn needs_netns_a_blocked_link_between_followers_is_routed_around_and_reported() {
    let (mut site, _, followers) = job_on_a_follower().await;
    is_relayed_and_reported(&mut site, followers[0], followers[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_a_peer_receives_nothing_from_the_leader() {
    let (mut site, leader, followers) = job_on_a_follower().await;
    is_relayed_and_reported(&mut site, leader, followers[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_a_peer_that_receives_nothing_says_so_and_others_run_its_actors() {
    let mut plan = Plan::of(5);
    plan.workload.stand_in = true;
    let mut site = Site::start(plan).await;
    for n in site.all_except(&[1]) {
        site.machines[&n].block(&site.machines[&1]);
    }
    site.continues("receives nothing", 25).await;
    site.wait_for_status(1, "peer-1 holds no lease", true).await;
    site.machines.values().for_each(Machine::unblock_all);
    site.continues("healed", 5).await;
    site.all_are_up().await;
}

/// A job on jumbo frames, whose checkpoints fill packets of any size.
async fn job_on_jumbo_frames() -> Site {
    let mut plan = Plan::of(5);
    (plan.wiring.mtu, plan.workload.state_bytes) = (9000, 64_000);
    let mut site = Site::start(plan).await;
    site.continues("MTU 9000", 5).await;
    site
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_the_path_mtu_of_open_connections_shrinks_without_icmp() {
    let mut site = job_on_jumbo_frames().await;
    let dropped_before = site.machines[&1].sent("dropped");
    for mtu in [1500, 1400, 1280] {
        site.machines.values().for_each(|machine| site.switch.set_path_mtu(machine, mtu));
        site.continues(&format!("path MTU {mtu}"), 10).await;
    }
    assert!(site.machines[&1].sent("dropped") > dropped_before, "no packet was too long");
    site.replace_machine(1, 101).await;
    site.switch.set_path_mtu(&site.machines[&1], 1280);
    site.start_peers(&[1]).await;
    site.continues("replaced at path MTU 1280", 5).await;
    site.all_are_up().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_the_mtu_of_all_interfaces_shrinks() {
    let mut site = job_on_jumbo_frames().await;
    site.machines.values().for_each(|machine| machine.set_interface_mtu(1500));
    site.continues("interface MTU 1500", 10).await;
    site.all_are_up().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_nft_a_job_and_a_replacement_tolerate_packet_loss() {
    let mut site = Site::start(Plan::of(5)).await;
    for percent in [1, 3, 5] {
        site.machines.values().for_each(|machine| machine.lose_packets(percent));
        site.continues(&format!("{percent}% loss"), 15).await;
    }
    site.replace_machine(1, 101).await;
    site.machines[&1].lose_packets(5);
    site.start_peers(&[1]).await;
    site.continues("replaced at 5% loss", 5).await;
    site.all_are_up().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_wirefilter_a_job_outlives_its_leader_on_links_with_long_round_trips() {
    for (millis, wan_timing) in [(36, false), (56, false), (84, false), (160, true)] {
        let mut plan = Plan::of(5);
        (plan.wiring.round_trip, plan.workload.wan_timing) = (Duration::from_millis(millis), wan_timing);
        let mut site = Site::start(plan).await;
        site.continues(&format!("{millis} ms"), 10).await;
        let leader = site.leader().await;
        site.replace_machine(leader, 101).await;
        site.start_peers(&[leader]).await;
        site.continues(&format!("{millis} ms, leader replaced"), 0).await;
        site.all_are_up().await;
    }
}

/// One worker whose whole state must reach two other peers in every step.
fn heavy(state_bytes: usize) -> Plan {
    let mut plan = Plan { workers: 1, longest_stall: 2 * PATIENCE, ..Plan::of(3) };
    plan.workload.state_bytes = state_bytes;
    plan
}

/// Even one copy takes 3.2 s, which is twice `Timing::store`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs netns"]
async fn needs_netns_a_state_is_saved_on_a_slow_link() {
    let mut site = Site::start(heavy(2_000_000)).await;
    site.machines[&1].limit_rate(5);
    site.continues("2 MB at 5 Mbit/s", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_a_large_state_is_sent_once_per_copy_on_slow_links() {
    const STATE_BYTES: u64 = 8_000_000;
    let mut site = Site::start(heavy(STATE_BYTES as usize)).await;
    for megabits in [100, 50, 25] {
        site.machines.values().for_each(|machine| machine.limit_rate(megabits));
        let before = site.machines[&1].sent("bytes");
        let steps = site.continues(&format!("8 MB at {megabits} Mbit/s"), 20).await.steps;
        // Two copies per step, and a margin for headers, retransmissions and the steps at both ends.
        let sent = site.machines[&1].sent("bytes") - before;
        assert!(sent < (steps + 2) * 3 * STATE_BYTES, "{sent} bytes were sent for {steps} steps");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_wirefilter_a_large_state_is_saved_despite_delay_and_loss() {
    let mut plan = heavy(8_000_000);
    plan.wiring.round_trip = Duration::from_millis(40);
    let mut site = Site::start(plan).await;
    site.machines.values().for_each(|machine| machine.lose_packets(1));
    site.continues("8 MB, 40 ms, 1% loss", 0).await;
}
