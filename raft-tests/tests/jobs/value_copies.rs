//! The copies of values: the order of their repair, how they spread, and how surplus ones are removed.

use standin::actor::Copies;
use standin::testing::World;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

use super::crew::{Crew, cluster_in};
use super::large_values::{VALUES, assert_intact, store};
use crate::support::*;

/// The old checkpoints of the scheduler are deleted within this time.
const COLLECTION: Duration = Duration::from_secs(5);

fn stored_bytes<R>(world: &World, crew: &Crew<R>, machines: usize) -> Vec<u64> {
    Vec::from_iter((0..machines).map(|at| world.disk(crew.cluster.dir(at)).stored_bytes()))
}

fn assert_even(bytes: &[u64], percent: u64) {
    assert!(bytes.iter().max().unwrap() * 100 <= bytes.iter().min().unwrap() * percent, "{bytes:?}");
}

#[test]
fn a_drain_that_has_time_only_for_the_sole_copies_loses_nothing() {
    const LENGTH: usize = 50_000;
    on_simulated_ground(async {
        let world = World::new(1);
        let cluster = cluster_in(&world, 5, |peer| peer).await;
        let mut crew = Crew::start_on(cluster, |job, _| async move { store(&job, 200, LENGTH).await });
        let handles = crew.result().await;
        let mut counts = BTreeMap::<_, u64>::new();
        for value in crew.cluster.peer(0).actors().iter().filter(|it| it.id.key().contains("stored")) {
            *counts.entry(BTreeSet::from_iter(value.holders.iter().copied())).or_default() += 1;
        }
        let (disks, sole) = counts.into_iter().max_by_key(|(_, count)| *count).unwrap();
        let (leavers, others): (Vec<_>, Vec<_>) =
            (0..5).partition(|at| disks.contains(&crew.cluster.peer(*at).status().raft_id.unwrap()));
        assert!(leavers.len() == 3 && sole < 50, "{leavers:?} alone have {sole} values");
        // Any one of the remaining machines can fetch the sole copies in seven seconds, but far from all others.
        let set_rates = |crew: &Crew<_>, rate| {
            for (from, to) in (0..5).flat_map(|from| others.iter().map(move |to| (from, *to))) {
                world.network().set_rate(crew.cluster.host(from), crew.cluster.host(to), rate);
            }
        };
        set_rates(&crew, Some(sole * LENGTH as u64 / 20));
        let drains = leavers.iter().map(|at| {
            let peer = crew.cluster.peer(*at).clone();
            crew.cluster.process(*at).spawn(async move { peer.drain(Duration::from_secs(15)).await })
        });
        futures_util::future::join_all(drains).await;
        leavers.iter().for_each(|at| crew.kill(*at));
        set_rates(&crew, None);
        let job = standin::job::Job::on(crew.cluster.peer(others[0]).clone());
        let check = async { assert_intact(&job.await.unwrap(), &handles, LENGTH).await };
        tokio::time::timeout(Duration::from_mins(2), check).await.expect("some values are lost");
    });
}

#[test]
fn majority_copies_fill_all_disks_evenly_and_so_does_their_repair() {
    const MACHINES: usize = 11;
    on_simulated_ground(async {
        let world = World::new(2);
        let cluster = cluster_in(&world, MACHINES, |peer| peer).await;
        let mut crew = Crew::start_on(cluster, |job, _| async move { store(&job, 220, 20_000).await });
        crew.result().await;
        sleep(COLLECTION).await;
        assert_even(&stored_bytes(&world, &crew, MACHINES), 120);
        crew.kill(3);
        sleep(Duration::from_secs(40)).await;
        let mut others = stored_bytes(&world, &crew, MACHINES);
        let lost = others.remove(3);
        assert_even(&others, 110);
        assert!(others.iter().all(|bytes| *bytes > lost), "{others:?}");
    });
}

#[test]
fn surplus_copies_are_deleted_after_a_member_has_returned() {
    const MACHINES: usize = 5;
    const LENGTH: usize = 30_000;
    on_simulated_ground(async {
        let world = World::new(3);
        let cluster = cluster_in(&world, MACHINES, |peer| peer.value_copies(Copies::Count(1))).await;
        let mut crew = Crew::start_on(cluster, |job, _| async move { store(&job, 100, LENGTH).await });
        let handles = crew.result().await;
        sleep(COLLECTION).await;
        let total = |crew: &Crew<_>| stored_bytes(&world, crew, MACHINES).iter().sum::<u64>();
        let before = total(&crew);
        crew.kill(1);
        sleep(Duration::from_secs(60)).await;
        crew.cluster.restart(1).await.unwrap();
        assert!(total(&crew) > before * 11 / 10, "its copies were not replaced");
        sleep(Duration::from_secs(100)).await;
        assert!(total(&crew) < before * 103 / 100, "{} bytes, and {before} before", total(&crew));
        assert_even(&stored_bytes(&world, &crew, MACHINES), 130);
        let stored = crew.actors(0, VALUES).into_iter().filter(|value| value.id.key().contains("stored"));
        assert!(stored.map(|value| value.copies).eq([2; 100]));
        for at in 0..MACHINES {
            assert_eq!(crew.cluster.scrub(at).await, (0, 0), "a listed copy is missing on {at}");
        }
        let job = standin::job::Job::on(crew.cluster.peer(0).clone()).await.unwrap();
        assert_intact(&job, &handles, LENGTH).await;
    });
}
