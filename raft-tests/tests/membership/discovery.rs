//! Peers find each other, or say whom they miss.

use standin::testing::Prng;
use standin::{Builder, Event};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::machines::{Machines, addr, moved};
use crate::support::{PATIENCE, event, logs, on_simulated_ground, repeated};

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Machines that all have the first two as contacts, and have all got their votes.
async fn cluster(n: usize, seed: u64) -> Machines {
    logs();
    let mut machines = Machines::new(seed);
    for at in 0..n {
        machines.start(at, addr(at), [addr(0), addr(1)], at == 0).await;
        if at == 1 {
            // The first one waits for it.
            machines.peer(0).joined(PATIENCE).await.unwrap();
        }
        if at > 0 {
            machines.peer(at).joined(PATIENCE).await.unwrap();
        }
    }
    all_vote(&machines, n).await;
    machines
}

async fn all_vote(machines: &Machines, n: usize) {
    for peer in machines.peers() {
        let all_vote = |s: &standin::Status| s.members.values().filter(|m| m.votes).count() == n && !s.joint;
        peer.wait_until(all_vote, PATIENCE).await.unwrap();
    }
}

#[test]
fn after_a_power_cut_nobody_waits_for_names_that_are_gone() {
    on_simulated_ground(async {
        let mut took = vec![];
        for gone in [0, 30] {
            let mut machines = cluster(3, 1).await;
            for at in 3..3 + gone {
                machines.start(at, addr(at), [addr(0), addr(1)], false).await;
                machines.peer(at).joined(PATIENCE).await.unwrap();
                all_vote(&machines, 4).await;
                machines.leave(at).await;
                all_vote(&machines, 3).await;
            }
            (0..3).for_each(|at| machines.kill(at));
            sleep(secs(1)).await;
            let begun = Instant::now();
            for at in 0..3 {
                machines.start(at, addr(at), [addr(0), addr(1)], false).await;
            }
            for peer in machines.peers() {
                peer.joined(secs(600)).await.unwrap();
            }
            took.push(begun.elapsed());
        }
        println!("without and with names that are gone: {took:?}");
        assert!(took[1] < took[0].max(secs(4)) + secs(2), "{took:?}");
    });
}

#[test]
fn all_find_each_other_through_two_contacts_after_all_addresses_have_changed() {
    on_simulated_ground(async {
        for seed in 0..3 {
            let mut machines = cluster(7, seed).await;
            // The contacts are stopped first, so that their logs are older than the others'.
            for at in 0..7 {
                machines.kill(at);
                if at < 2 {
                    sleep(secs(3)).await;
                }
            }
            let begun = Instant::now();
            for at in 0..7 {
                machines.start(at, moved(at, 1), [moved(0, 1), moved(1, 1)], false).await;
            }
            for peer in machines.peers() {
                peer.joined(secs(90)).await.unwrap();
            }
            println!("back after {:?}", begun.elapsed());
            assert!(begun.elapsed() < secs(15), "{:?}", begun.elapsed());
        }
    });
}

/// It knows where the others were, and they know where it is.
#[test]
fn who_knows_nobodys_new_address_is_greeted_although_the_others_need_nobody() {
    on_simulated_ground(async {
        for starts_last in [false, true] {
            let mut machines = cluster(3, 1).await;
            machines.leave(0).await;
            machines.leave(1).await;
            machines.kill(2);
            if !starts_last {
                machines.start(0, moved(0, 1), [addr(1)], false).await;
            }
            machines.start(2, moved(2, 1), [moved(0, 1)], false).await;
            machines.peer(2).joined(PATIENCE).await.unwrap();
            if starts_last {
                machines.start(0, moved(0, 1), [addr(1)], false).await;
            }
            machines.peer(0).joined(if starts_last { secs(15) } else { secs(3) }).await.unwrap();
        }
    });
}

/// Lists of contacts as operators write them, for machines that would all found a cluster.
fn lists(n: usize, random: &mut Prng) -> [Vec<Vec<usize>>; 3] {
    let mut circle: Vec<usize> = (0..n).collect();
    (1..n).for_each(|at| circle.swap(at, random.below(at as u64 + 1) as usize));
    let mut neighbours = vec![vec![]; n];
    for at in 0..n {
        neighbours[circle[at]] = vec![circle[(at + 1) % n], circle[(at + n - 1) % n]];
    }
    [vec![(0..n).collect(); n], vec![vec![0, 1]; n], neighbours]
}

/// Whoever is started when, and dies once on the way.
#[test]
fn machines_that_would_all_found_a_cluster_found_one() {
    on_simulated_ground(async {
        logs();
        for seed in 0..repeated(4, 10) {
            let mut random = Prng::new(seed);
            let n = 2 + seed as usize * 3 % 10;
            for contacts in lists(n, &mut random) {
                let contacts: Vec<Vec<SocketAddr>> =
                    contacts.iter().map(|list| list.iter().map(|at| addr(*at)).collect()).collect();
                let mut machines = Machines::new(seed);
                let most = [1, 300, 3000][random.below(3) as usize];
                let dies = random.below(n as u64 * 2) as usize;
                let mut starts: Vec<(u64, usize)> = (0..n).map(|at| (random.below(most), at)).collect();
                let again = (random.below(most + 1000), dies);
                starts.extend((dies < n).then_some(again));
                starts.sort_unstable();
                let begun = Instant::now();
                for (ms, at) in starts {
                    tokio::time::sleep_until(begun + Duration::from_millis(ms)).await;
                    machines.kill(at);
                    machines.start(at, addr(at), contacts[at].clone(), true).await;
                }
                for peer in machines.peers() {
                    let joined = peer.wait_until(|s| s.holds_lease && s.members.len() == n, PATIENCE).await;
                    joined
                        .unwrap_or_else(|e| panic!("seed {seed}, {n} machines, contacts {contacts:?}: {e}"));
                }
            }
        }
    });
}

#[test]
fn who_waits_for_a_contact_says_for_which() {
    on_simulated_ground(async {
        logs();
        let mut machines = Machines::new(1);
        let mut told = vec![];
        for at in 0..3 {
            told.push(machines.start(at, addr(at), (0..4).map(addr), at == 0).await);
        }
        for _ in 0..2 {
            let begun = Instant::now();
            for events in &mut told {
                let alone = event(events, |e| matches!(e, Event::NoLeaderFound { .. })).await;
                assert_eq!(alone, Event::NoLeaderFound { silent: vec![addr(3)] });
            }
            assert!(begun.elapsed() < secs(14), "{:?}", begun.elapsed());
        }
        machines.start(3, addr(3), (0..4).map(addr), false).await;
        for peer in machines.peers() {
            peer.joined(PATIENCE).await.unwrap();
        }
        told.iter_mut().for_each(|events| while events.try_recv().is_ok() {});
        sleep(secs(30)).await;
        for events in &mut told {
            assert!(events.try_recv().is_err(), "all is well");
        }
    });
}

/// In a circle, where one also asks somebody who is not there.
#[test]
fn who_would_found_a_cluster_waits_for_the_contacts_of_its_contacts_and_says_so() {
    on_simulated_ground(async {
        logs();
        let mut machines = Machines::new(1);
        let contacts = [vec![addr(1), addr(9)], vec![addr(2)], vec![addr(0)]];
        let mut told = vec![];
        for (at, contacts) in contacts.into_iter().enumerate() {
            told.push(machines.start(at, addr(at), contacts, true).await);
        }
        for events in &mut told {
            let alone = event(events, |e| matches!(e, Event::NoLeaderFound { .. })).await;
            assert_eq!(alone, Event::NoLeaderFound { silent: vec![addr(9)] });
        }
        machines.start(9, addr(9), [addr(0)], false).await;
        for peer in machines.peers() {
            peer.wait_until(|s| s.holds_lease && s.members.len() == 4, PATIENCE).await.unwrap();
        }
    });
}

#[test]
fn who_tells_others_a_wrong_address_hears_of_it() {
    on_simulated_ground(async {
        let mut machines = cluster(3, 2).await;
        let wrong = |peer: Builder| peer.contacts([addr(0), addr(1)]).advertise(addr(9));
        let mut told = machines.start_as(3, addr(3), wrong).await;
        for _ in 0..2 {
            let unreached = event(&mut told, |e| matches!(e, Event::Unreached { .. })).await;
            assert_eq!(unreached, Event::Unreached { addr: addr(9) });
        }
        assert!(!machines.peer(3).status().holds_lease);
        machines.kill(3);
        let mut told = machines.start(3, addr(3), [addr(0), addr(1)], false).await;
        machines.peer(3).joined(PATIENCE).await.unwrap();
        sleep(secs(30)).await;
        while let Ok(event) = told.try_recv() {
            assert!(!matches!(event, Event::Unreached { .. }));
        }
    });
}

#[test]
fn who_has_lost_its_leader_does_not_doubt_its_own_address() {
    on_simulated_ground(async {
        let mut machines = cluster(3, 2).await;
        let mut told = machines.start(3, addr(3), [addr(0), addr(1)], false).await;
        all_vote(&machines, 4).await;
        machines.kill(0);
        event(&mut told, |e| matches!(e, Event::LeaderChanged { leader: None, term: 2.. })).await;
        (1..3).for_each(|at| machines.kill(at));
        sleep(secs(30)).await;
        assert_eq!(machines.peer(3).status().leader, None);
        while let Ok(event) = told.try_recv() {
            assert!(!matches!(event, Event::Unreached { .. }));
        }
    });
}
