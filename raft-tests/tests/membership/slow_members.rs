//! Members that pause or are slow: they keep their node ids, and the reports say what is slow.

use standin::report::BlockerKind;
use standin::testing::{IdenticalMachines, Weather, World};
use standin::{Peer, Placement, Timing};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use super::unnamed::{cluster, joined, machines};
use crate::support::log::Log;
use crate::support::{Counter, PATIENCE, on_simulated_ground, until};

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A cluster whose members have had the time to measure themselves.
async fn cluster_in(world: &World, size: usize) -> (IdenticalMachines, Vec<Peer>) {
    let (mut machines, mut peers) = (machines(world, size, move |peer| peer.bootstrap_expect(size)), vec![]);
    for machine in 0..size {
        machines.start(machine, None).await.unwrap();
    }
    for machine in 0..size {
        peers.push(joined(&machines, machine).await);
    }
    sleep(secs(10)).await;
    (machines, peers)
}

async fn pause(machines: &IdenticalMachines, machine: usize, time: Duration) {
    let process = machines.process(machine).unwrap();
    process.freeze();
    sleep(time).await;
    process.thaw();
}

#[test]
fn an_added_machine_does_not_take_the_id_of_a_member_that_has_paused_before() {
    on_simulated_ground(async {
        let (mut machines, peers) = cluster(1, 5).await;
        let paused = peers.iter().position(|peer| !peer.status().leads).unwrap();
        pause(&machines, paused, secs(4)).await;
        sleep(secs(5)).await;
        machines.start(5, None).await.unwrap();
        pause(&machines, paused, secs(5)).await;
        assert_eq!(joined(&machines, 5).await.node_id().as_str(), "node-6");
        peers[paused].wait_until(|status| status.holds_lease, PATIENCE).await.unwrap();
        machines.check().unwrap();
    });
}

#[test]
fn a_displaced_member_does_not_take_the_id_of_the_next_one_that_pauses() {
    on_simulated_ground(async {
        let (mut machines, peers) = cluster(2, 5).await;
        let followers = Vec::from_iter((0..5).filter(|at| !peers[*at].status().leads));
        let (first, second) = (followers[0], followers[1]);
        let (first_id, second_peer) = (peers[first].node_id().clone(), peers[second].clone());
        drop(peers);
        machines.start(5, None).await.unwrap();
        pause(&machines, first, secs(3)).await;
        assert_eq!(*joined(&machines, 5).await.node_id(), first_id, "nobody has returned from a pause yet");
        machines.start(first, None).await.unwrap();
        pause(&machines, second, secs(3)).await;
        assert_eq!(joined(&machines, first).await.node_id().as_str(), "node-6");
        second_peer.wait_until(|status| status.holds_lease, PATIENCE).await.unwrap();
        machines.check().unwrap();
    });
}

#[test]
fn a_replacement_waits_for_the_grace_period_and_says_so() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let (mut machines, peers) = cluster(3, 5).await;
        let lost = peers.iter().position(|peer| !peer.status().leads).unwrap();
        pause(&machines, lost, secs(10)).await;
        sleep(secs(5)).await;
        machines.destroy(lost);
        let began = Instant::now();
        machines.start(5, None).await.unwrap();
        assert_eq!(joined(&machines, 5).await.node_id(), peers[lost].node_id());
        assert!((secs(18)..secs(24)).contains(&began.elapsed()), "{:?}", began.elapsed());
        assert_eq!(log.take().iter().filter(|line| line.contains("may only be paused")).count(), 1);
    });
}

#[test]
fn a_replacement_that_the_majority_needs_does_not_wait_for_the_grace_period() {
    on_simulated_ground(async {
        let (mut machines, peers) = cluster(8, 3).await;
        let lost = peers.iter().position(|peer| !peer.status().leads).unwrap();
        pause(&machines, lost, secs(15)).await;
        sleep(secs(5)).await;
        machines.destroy(lost);
        let began = Instant::now();
        machines.start(3, None).await.unwrap();
        assert_eq!(joined(&machines, 3).await.node_id(), peers[lost].node_id());
        assert!(began.elapsed() < secs(4), "{:?}", began.elapsed());
    });
}

#[test]
fn a_distant_member_does_not_delay_the_replacement_of_a_dead_leader() {
    on_simulated_ground(async {
        let world = World::new(7);
        let (mut machines, peers) = cluster_in(&world, 5).await;
        let leader = peers.iter().position(|peer| peer.status().leads).unwrap();
        let distant = (leader + 1) % 5;
        let set_weather = |weather| {
            for other in (0..6).filter(|other| *other != distant) {
                world.network().set_link(World::host(distant), World::host(other), weather);
                world.network().set_link(World::host(other), World::host(distant), weather);
            }
        };
        set_weather(Some(Weather { delay: Duration::from_millis(450), ..Weather::fair() }));
        sleep(secs(28)).await;
        machines.destroy(leader);
        sleep(secs(5)).await;
        let began = Instant::now();
        machines.start(5, None).await.unwrap();
        assert_eq!(joined(&machines, 5).await.node_id(), peers[leader].node_id());
        assert!(began.elapsed() < secs(5), "{:?}", began.elapsed());
    });
}

#[test]
fn a_replacement_is_not_marked_down_because_commits_are_slow() {
    // Only some timings make the replacement repeat its request while a further commit is pending.
    (1..=6).for_each(replace_beside_a_slow_disk);
}

fn replace_beside_a_slow_disk(seed: u64) {
    on_simulated_ground(async move {
        let world = World::new(seed);
        let (mut machines, peers) = cluster_in(&world, 3).await;
        let leader = peers.iter().position(|peer| peer.status().leads).unwrap();
        let (slow, lost) = ((leader + 1) % 3, (leader + 2) % 3);
        world.disk(format!("machine-{slow}/0").as_ref()).set_sync_delay(Some(secs(3)));
        machines.destroy(lost);
        sleep(secs(15)).await;
        let (log, _guard) = Log::begin_at("warn");
        machines.start(3, None).await.unwrap();
        assert_eq!(joined(&machines, 3).await.node_id(), peers[lost].node_id());
        sleep(secs(15)).await;
        let lines = log.take();
        assert!(lines.iter().all(|line| !line.contains("marking it down")), "{lines:#?}");
    });
}

#[test]
fn reports_and_blockers_name_a_slow_disk_until_it_is_fast_again() {
    on_simulated_ground(async {
        let world = World::new(4);
        let mut machines = machines(&world, 3, |peer| peer.bootstrap_expect(3));
        for machine in 0..3 {
            machines.start(machine, None).await.unwrap();
        }
        let (slow, other) = (joined(&machines, 0).await, joined(&machines, 1).await);
        let writer = slow.clone();
        machines.process(0).unwrap().spawn(async move {
            for key in 0..u32::MAX {
                let counter = Counter { n: 0 };
                drop(writer.create(key.to_string(), counter, Placement::Here).await);
                sleep(secs(1)).await;
            }
        });
        let (disk, member) =
            (world.disk("machine-0/0".as_ref()), || other.report().members[slow.node_id()].clone());
        disk.set_sync_delay(Some(secs(1)));
        until("it is an outlier", || member().slowness.is_some_and(|it| it.is_outlier)).await;
        assert!((800..=2200).contains(&member().slowness.unwrap().sync_ms), "{:?}", member());
        assert!(member().problem.unwrap().contains("much slower than the others: its disk takes"));
        until("another member leads", || !slow.status().leads && other.status().holds_lease).await;

        disk.set_sync_delay(None);
        sleep(secs(45)).await;
        assert_eq!((member().slowness, member().problem), (None, None));

        disk.set_sync_delay(Some(secs(1)));
        until("it is slow again", || member().slowness.is_some()).await;
        let third = joined(&machines, 2).await;
        third.create("stalled", Counter { n: 0 }, Placement::Here).await.unwrap();
        machines.kill(2);
        until("a blocker", || !other.report().blockers.is_empty()).await;
        let blocker = other.report().blockers.remove(0);
        assert_eq!(blocker.kind, BlockerKind::StalledActor);
        assert!(blocker.advice.contains(&format!("{} is slow: its disk", slow.node_id())), "{blocker}");
    });
}

#[test]
fn a_leader_with_a_very_slow_disk_is_named_once_by_each_leader_and_says_why_it_has_no_lease() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let world = World::new(6);
        let (mut machines, peers) = cluster_in(&world, 5).await;
        let leader = |except| (0..5).find(|at| Some(*at) != except && peers[*at].status().leads).unwrap();
        let slow = leader(None);
        world.disk(format!("machine-{slow}/0").as_ref()).set_sync_delay(Some(secs(4)));
        let mut reasons = BTreeSet::new();
        for second in 0..60 {
            if second == 20 {
                machines.kill(leader(Some(slow)));
            }
            let writer = peers[slow].clone();
            machines.process(slow).unwrap().spawn(async move {
                drop(writer.create(second.to_string(), Counter { n: 0 }, Placement::Here).await);
            });
            sleep(secs(1)).await;
            let blockers = peers[slow].report().blockers;
            reasons.extend(blockers.iter().filter(|it| it.to_string().contains("a lease")).map(|it| it.kind));
        }
        assert_eq!(reasons, BTreeSet::from([BlockerKind::Disk]));
        let lines = log.take();
        let count = |text| lines.iter().filter(|line| line.contains(text)).count();
        assert!((1..=3).contains(&count("a member is much slower")), "{lines:#?}");
        assert_eq!(count("marking it down"), 1, "{lines:#?}");
    });
}

#[test]
fn a_healthy_start_with_wan_timing_logs_no_warning() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let mut machines = machines(&World::new(5), 3, |peer| peer.bootstrap_expect(3).timing(Timing::wan()));
        for machine in 0..3 {
            machines.start(machine, None).await.unwrap();
        }
        sleep(secs(60)).await;
        assert!((0..3).all(|machine| machines.peer(machine).is_some_and(|peer| peer.status().holds_lease)));
        assert_eq!(log.take(), [""; 0]);
    });
}
