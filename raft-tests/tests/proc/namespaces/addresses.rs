//! Machines whose addresses change, are translated, or are ambiguous.

use std::net::{Ipv4Addr, SocketAddr};

use super::network::{PEER_PORT, address};
use super::site::{Plan, Site};

/// A follower and then the leader continue on new machines, on which their own names resolve to a loopback address.
async fn peers_move_to_new_addresses(keep_disks: bool) {
    let mut site = Site::start(Plan { own_name_is_loopback: true, ..Plan::of(3) }).await;
    for (role, host) in [("follower", 101), ("leader", 102)] {
        site.wait_until_redundant().await;
        let leader = site.leader().await;
        let n = if role == "leader" { leader } else { site.all_except(&[leader])[0] };
        match keep_disks {
            true => site.power_off(&[n]).await,
            false => site.destroy(&[n]).await,
        }
        site.add_machine(n, host).await;
        site.start_peers(&[n]).await;
        assert_eq!(site.process(n).addr(), SocketAddr::from((address(host), PEER_PORT)));
        site.continues(&format!("{role} moved"), 0).await;
        site.all_are_up().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs netns"]
async fn needs_netns_a_follower_and_the_leader_restart_at_new_addresses() {
    peers_move_to_new_addresses(true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_a_follower_and_the_leader_are_replaced_at_new_addresses() {
    peers_move_to_new_addresses(false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_two_replacements_swap_their_addresses_while_their_names_are_stale() {
    let mut site = Site::start(Plan::of(5)).await;
    let stale = site.names.clone();
    site.destroy(&[1, 2]).await;
    site.add_machine(1, 2).await;
    site.add_machine(2, 1).await;
    site.names = stale;
    site.start_peers(&[1, 2]).await;
    assert_eq!([1, 2].map(|n| site.process(n).addr().ip()), [address(2), address(1)]);
    site.continues("swapped", 10).await;
    site.all_are_up().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_nft_peers_behind_nat_advertise_the_published_port() {
    for port in [PEER_PORT, 17_400] {
        let mut site = Site::start(Plan { published_port: Some(port), ..Plan::of(5) }).await;
        site.continues(&format!("port {port}"), 5).await;
        site.replace_machine(1, 101).await;
        site.start_peers(&[1]).await;
        site.continues(&format!("port {port}, replaced"), 5).await;
        site.all_are_up().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_machines_have_two_interfaces_on_one_or_two_subnets() {
    for subnets in [1, 2] {
        let mut site = Site::new(Plan::of(5)).await;
        for n in site.all() {
            // With one subnet, names resolve to the interface that the routes do not prefer.
            let (second, names) = match subnets {
                1 => (address(50 + n), vec![]),
                _ => (Ipv4Addr::new(10, 78, 0, n), vec![address(n)]),
            };
            site.switch.add_second_interface(&site.machines[&n], second);
            site.names.insert(n, [names, vec![second]].concat());
        }
        site.start_peers(&site.all()).await;
        site.start_job(1).await;
        site.continues(&format!("{subnets} subnets"), 10).await;
        site.all_are_up().await;
    }
}
