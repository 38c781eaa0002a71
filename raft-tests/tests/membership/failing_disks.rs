//! A peer that lives and can save nothing counts as dead.

use futures_util::future::{FutureExt, join_all};
use serde::{Deserialize, Serialize, Serializer};
use standin::actor::{Actor, ActorRef, Context, FailoverPolicy, Handler, Kind};
use standin::id::NodeId;
use standin::identity::Identity;
use standin::limits::RETURN_PATIENCE;
use standin::store::{Slot, Store};
use standin::testing::{Cluster, World};
use standin::{CallError, Event, Outcome, Peer, Placement, Reason, Standing, Status, WaitError};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::support::*;

async fn cluster_in(world: &World, n: usize) -> Cluster {
    logs();
    let cluster = Cluster::simulated(world.clone(), n, counters).await.unwrap();
    cluster.everything_lives_again().await.unwrap();
    cluster
}

/// The disk of one of `n` hangs, of the leader or of another, and answers again.
async fn a_disk_hangs(n: usize, leads: bool) {
    let world = World::new(n as u64);
    let cluster = cluster_in(&world, n).await;
    let leader = cluster.leader().await.unwrap();
    let sick = if leads { leader } else { other_than(&cluster, &[leader]) };
    let well = other_than(&cluster, &[leader, sick]);
    let there = Placement::On(cluster.node(sick)).down(FailoverPolicy::StandIn { after: Duration::ZERO });
    let there = cluster.peer(well).create("there", Counter { n: 1 }, there).await.unwrap();
    let here = counter(&cluster, well, "here", 1).await;
    let mut events = cluster.peer(sick).events();

    let begun = Instant::now();
    world.disk(cluster.dir(sick)).set_stalled(true);
    assert_eq!(add(&cluster, well, &here, 1).await, 2);
    took_at_most(Duration::from_secs(15), begun, "saving what an actor elsewhere did");
    event(&mut events, |e| matches!(e, Event::DiskHangs { .. })).await;
    let standing = || cluster.peer(well).status().members[&cluster.node(sick)].standing;
    until("it counts as dead", || standing() == Standing::Down).await;
    let asked = cluster.peer(well).ask_durable(&there, Add(1), PATIENCE).await;
    assert_eq!(asked, Ok(2), "another peer goes on with it");
    let new = counter(&cluster, well, "new", 1).await;
    assert_eq!(add(&cluster, well, &new, 1).await, 2);
    assert_eq!((standing(), cluster.peer(sick).status().holds_lease), (Standing::Down, false));
    until("another leads", || cluster.peer(well).status().leader != Some(cluster.node(sick))).await;

    world.disk(cluster.dir(sick)).set_stalled(false);
    cluster.everything_lives_again().await.unwrap();
    until("it runs its actor again", || cluster.peer(sick).status().actors_here == 1).await;
    assert_eq!(sum(&cluster, well, &there).await, 2);
    cluster.check_invariants().await.unwrap();
}

#[test]
fn a_peer_whose_disk_hangs_counts_as_dead_until_it_answers() {
    on_simulated_ground(a_disk_hangs(3, false));
    on_simulated_ground(a_disk_hangs(5, false));
}

#[test]
fn a_leader_whose_disk_hangs_lets_another_lead_and_counts_as_dead() {
    on_simulated_ground(a_disk_hangs(3, true));
    on_simulated_ground(a_disk_hangs(5, true));
}

/// Its peer stays up, so every checkpoint needs a copy on it.
#[test]
fn checkpoints_commit_while_a_disk_is_slow_but_not_hung() {
    for sync_ms in [1_000, 2_560, 4_500] {
        on_simulated_ground(async {
            let world = World::new(3);
            let cluster = cluster_in(&world, 3).await;
            let leader = cluster.leader().await.unwrap();
            let slow = other_than(&cluster, &[leader]);
            let name = counter(&cluster, leader, "apples", 1).await;
            world.disk(cluster.dir(slow)).set_sync_delay(Some(Duration::from_millis(sync_ms)));
            for expected in 2..6 {
                let asked = cluster.peer(leader).ask_durable(&name, Add(1), PATIENCE).await;
                assert_eq!(asked, Ok(expected), "syncs take {sync_ms} ms");
            }
        });
    }
}

/// It counts as dead, but the cluster must not end while it lives.
#[test]
fn those_who_leave_last_wait_for_a_peer_whose_disk_hangs_or_say_that_they_are_needed() {
    for hangs_for in [RETURN_PATIENCE * 2, PATIENCE * 2] {
        on_simulated_ground(async {
            let world = World::new(3);
            let mut cluster = cluster_in(&world, 3).await;
            let name = counter(&cluster, 0, "apples", 1).await;
            let (disk, sick) = (world.disk(cluster.dir(0)), cluster.node(0));
            disk.set_stalled(true);
            counter(&cluster, 1, "pears", 1).await;
            let is_down = |status: &Status| status.members[&sick].standing == Standing::Down;
            cluster.peer(1).wait_until(is_down, PATIENCE).await.unwrap();

            let leaves = [1, 2].map(|at| cluster.peer(at).leave(PATIENCE));
            let (left, ()) =
                tokio::join!(join_all(leaves), tokio::time::sleep(hangs_for).map(|()| disk.mend()));
            for (at, left) in (1..).zip(left) {
                cluster.kill(at);
                if hangs_for < PATIENCE {
                    left.unwrap();
                } else {
                    assert!(matches!(left, Err(WaitError::Undecided(_))), "{left:?}");
                    cluster.restart_unjoined(at).await.unwrap();
                }
            }
            assert_eq!(add(&cluster, 0, &name, 1).await, 2);
            cluster.check_invariants().await.unwrap();
        });
    }
}

/// It applies entries that are not on its disk yet, so a snapshot of them is nothing new to it.
#[test]
fn a_peer_that_was_sent_a_snapshot_while_its_disk_hung_catches_up_after_a_crash() {
    const SNAPSHOT: u64 = 300;
    // What a crash leaves of writes that were not synced differs.
    for seed in 0..3 {
        on_simulated_ground(async {
            let world = World::new(seed);
            let setup = |peer| counters(peer).snapshots(SNAPSHOT, 0);
            let mut cluster = Cluster::simulated(world.clone(), 3, setup).await.unwrap();
            cluster.everything_lives_again().await.unwrap();
            let leader = cluster.leader().await.unwrap();
            let sick = other_than(&cluster, &[leader]);
            let name = counter(&cluster, sick, "apples", 1).await;
            let mut events = cluster.peer(sick).events();
            let write_up_to = async |end: u64| {
                for index in cluster.peer(leader).status().applied..end {
                    cluster.write_nothing(leader);
                    cluster.peer(sick).wait_until(|status| status.applied > index, PATIENCE).await.unwrap();
                }
            };

            write_up_to(SNAPSHOT - 20).await;
            world.disk(cluster.dir(sick)).set_stalled(true);
            write_up_to(SNAPSHOT + 2).await;
            event(&mut events, |e| matches!(e, Event::DiskHangs { .. })).await;
            // Meanwhile the leader gives up on those entries, purges them, and sends the snapshot.
            tokio::time::sleep(PAST_LEASES).await;
            cluster.kill(sick);
            cluster.restart(sick).await.unwrap();
            assert_eq!(add(&cluster, leader, &name, 1).await, 2);
            cluster.check_invariants().await.unwrap();
        });
    }
}

/// The third still answers the leader, which so has a majority, and can commit nothing without the one that asks.
#[test]
fn who_restarts_while_the_disk_of_another_hangs_lends_its_log_and_gets_in() {
    for led in [true, false] {
        on_simulated_ground(async {
            // Slow enough to hang between a vote and the first entry of that term.
            let world = World::new(3).with_sync(Duration::from_millis(40));
            let mut cluster = cluster_in(&world, 3).await;
            let leader = cluster.leader().await.unwrap();
            let restarted = if led { leader } else { other_than(&cluster, &[leader]) };
            let there = counter(&cluster, restarted, "there", 1).await;
            cluster.kill(restarted);
            let leader = cluster.leader().await.unwrap();
            let disk = world.disk(cluster.dir(other_than(&cluster, &[leader, restarted])));
            disk.set_stalled(true);

            let begun = Instant::now();
            cluster.restart(restarted).await.unwrap();
            took_at_most(Duration::from_secs(10), begun, "its admission");
            assert_eq!(add(&cluster, leader, &there, 1).await, 2);
            disk.set_stalled(false);
            cluster.check_invariants().await.unwrap();
        });
    }
}

#[test]
fn a_peer_whose_store_is_shut_ends_although_nobody_writes() {
    on_simulated_ground(async {
        let world = World::new(2);
        let cluster = cluster_in(&world, 3).await;
        let disk = world.disk(cluster.dir(1));
        disk.set_full(true);
        // Any write but one of the log, which would notice by itself.
        assert!(disk.put_unsynced(Slot::Committed, vec![]).is_err());
        let ended = cluster.peer(1).wait_until(|_| false, Duration::from_secs(2)).await;
        assert!(matches!(&ended, Err(WaitError::Failed(why)) if why.contains("no space left")), "{ended:?}");
        until("the others know", || {
            cluster.peer(0).status().members[&cluster.node(1)].standing == Standing::Down
        })
        .await;
    });
}

/// Cannot be written while it is 13.
#[derive(Serialize, Deserialize)]
struct Shy {
    #[serde(serialize_with = "not_13")]
    n: u64,
}

fn not_13<S: Serializer>(n: &u64, to: S) -> Result<S::Ok, S::Error> {
    if *n == 13 { Err(serde::ser::Error::custom("not 13")) } else { to.serialize_u64(*n) }
}

impl Actor for Shy {
    const KIND: &'static str = "shy";
}

impl Handler<Add> for Shy {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        self.n += n;
        self.n
    }
}

#[test]
fn an_actor_that_cannot_be_written_stays_where_it_is_and_who_moves_it_hears_why() {
    on_either_ground(async {
        let cluster = start(4, |peer| peer.kind(Kind::of::<Shy>().handles::<Add>())).await;
        let (me, home) = (cluster.peer(0), cluster.node(1));
        let shy = me.create("shy", Shy { n: 10 }, Placement::On(home)).await.unwrap();
        assert_eq!(me.ask(&shy, Add(3)).await, Ok(13));
        for _ in 0..2 {
            let refused = me.move_to(&shy, &cluster.node(2)).await.unwrap_err();
            assert_eq!(refused.outcome, Outcome::NotExecuted);
            assert!(matches!(&refused.reason, Reason::Codec(why) if why.contains("not 13")), "{refused}");
            assert_eq!(me.ask(&shy, Add(0)).await, Ok(13), "nothing is undone");
        }
        assert_eq!(me.ask(&shy, Add(1)).await, Ok(14));
        me.move_to(&shy, &cluster.node(2)).await.unwrap();
        assert_eq!(me.ask(&shy, Add(0)).await, Ok(14));
        assert_eq!(cluster.peer(2).status().actors_here, 1);
        cluster.check_invariants().await.unwrap();
    });
}

/// Its home is 1, and it is 10 there.
async fn shy(cluster: &Cluster) -> ActorRef<Shy> {
    let home = Placement::On(cluster.node(1)).down(FailoverPolicy::StandIn { after: Duration::ZERO });
    cluster.peer(0).create("shy", Shy { n: 10 }, home).await.unwrap()
}

#[test]
fn who_drains_a_peer_hears_which_actor_could_not_be_written_and_finds_its_last_checkpoint() {
    on_either_ground(async {
        for drains in [true, false] {
            let shys = |peer: standin::Builder| counters(peer).kind(Kind::of::<Shy>().handles::<Add>());
            let mut cluster = start(4, shys).await;
            let (shy, other) = (shy(&cluster).await, counter(&cluster, 1, "apples", 1).await);
            assert_eq!(cluster.peer(0).ask(&shy, Add(3)).await, Ok(13));
            assert_eq!(cluster.peer(0).ask(&other, Add(1)).await, Ok(2));
            let begun = Instant::now();
            let left = if drains { cluster.drain(1).await } else { cluster.leave(1).await };
            took_at_most(Duration::from_secs(5), begun, "leaving");
            let Err(WaitError::Undone { actors, why }) = left else { panic!("{left:?}") };
            assert!(actors == [shy.id().clone()] && why.contains("not 13"), "{actors:?}: {why}");
            if !drains {
                cluster.restart(1).await.unwrap();
            }
            assert_eq!(cluster.peer(0).ask(&shy, Add(0)).await, Ok(10));
            assert_eq!(cluster.peer(0).ask(&other, Add(0)).await, Ok(2));
            cluster.check_invariants().await.unwrap();
            cluster.shutdown().await;
        }
    });
}

#[test]
fn an_actor_that_cannot_be_written_goes_home_when_it_can() {
    on_either_ground(async {
        let mut cluster = start(4, |peer| peer.kind(Kind::of::<Shy>().handles::<Add>())).await;
        let shy = shy(&cluster).await;
        lose(&mut cluster, 1, 0).await;
        assert_eq!(cluster.peer(0).ask(&shy, Add(3)).await, Ok(13));
        cluster.restart(1).await.unwrap();
        // Its home asks for it, again and again.
        let end = Instant::now() + PAST_LEASES;
        while Instant::now() < end {
            assert_eq!(cluster.peer(0).ask(&shy, Add(0)).await, Ok(13));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(cluster.peer(1).status().actors_here, 0);
        assert_eq!(cluster.peer(0).ask(&shy, Add(1)).await, Ok(14));
        until("it is home", || cluster.peer(1).status().actors_here == 1).await;
        assert_eq!(cluster.peer(0).ask(&shy, Add(0)).await, Ok(14));
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn actors_save_what_they_do_on_a_full_disk_and_leave_it_with_all_of_it() {
    on_simulated_ground(async {
        let world = World::new(9);
        let mut cluster = cluster_in(&world, 4).await;
        let full = other_than(&cluster, &[cluster.leader().await.unwrap()]);
        let from = other_than(&cluster, &[full]);
        let apples = counter(&cluster, full, "apples", 1).await;
        let disk = world.disk(cluster.dir(full));
        disk.set_short_of_room(true);
        assert_eq!(cluster.peer(from).ask_durable(&apples, Add(1), PATIENCE).await, Ok(2));
        assert_eq!(cluster.peer(from).ask(&apples, Add(1)).await, Ok(3));
        let begun = Instant::now();
        cluster.drain(full).await.unwrap();
        took_at_most(Duration::from_secs(5), begun, "leaving");
        assert_eq!(cluster.peer(from).ask(&apples, Add(1)).await, Ok(4));
        cluster.restart(full).await.unwrap();
        until("it is home", || cluster.peer(full).status().actors_here == 1).await;
        assert_eq!(cluster.peer(from).ask_durable(&apples, Add(1), PATIENCE).await, Ok(5));
        cluster.kill(full);
        cluster.replace(full).await.unwrap();
        assert_eq!(cluster.peer(from).ask(&apples, Add(0)).await, Ok(5));
        cluster.check_invariants().await.unwrap();
    });
}

#[test]
fn of_three_disks_one_may_be_full() {
    on_simulated_ground(async {
        let world = World::new(10);
        let cluster = cluster_in(&world, 3).await;
        let full = world.disk(cluster.dir(1));
        full.set_short_of_room(true);
        for at in 0..3 {
            let begun = Instant::now();
            let name = counter(&cluster, at, &format!("apples-{at}"), 1).await;
            assert_eq!(cluster.peer(0).ask_durable(&name, Add(1), PATIENCE).await, Ok(2));
            took_at_most(Duration::from_secs(5), begun, "saving it");
            assert!(holders(&cluster, 0, &name).await.iter().all(|holder| *holder != 1));
        }
        full.set_short_of_room(false);
        cluster.everything_lives_again().await.unwrap();
        cluster.check_invariants().await.unwrap();
    });
}

#[test]
fn a_creation_that_failed_leaves_nothing_for_which_anybody_waits() {
    on_simulated_ground(async {
        let world = World::new(6);
        let cluster = cluster_in(&world, 3).await;
        let leader = cluster.leader().await.unwrap();
        let sick = other_than(&cluster, &[leader]);
        let disk = world.disk(cluster.dir(sick));
        disk.set_stalled(true);
        let peer = cluster.peer(sick).clone();
        let create = async move { peer.create("new", Counter { n: 1 }, Placement::Here).await };
        let creation = cluster.process(sick).spawn(create);
        until("its name is in the directory", || cluster.peer(leader).status().actors == 1).await;
        let name = ActorRef::<Counter>::new("new").unwrap();
        let asked = cluster.peer(leader).ask(&name, Add(1)).await;
        assert_eq!(asked, Err(CallError::not_executed(Reason::NoSuchActor)));
        let failed = creation.await.unwrap().unwrap_err();
        assert_eq!(failed.outcome, Outcome::Unknown, "{failed}");
        until("nothing is left", || cluster.peer(leader).status().actors == 0).await;
        disk.set_stalled(false);
        cluster.check_invariants().await.unwrap();
        assert_eq!(cluster.peer(leader).status().actors, 0);
    });
}

#[test]
fn a_peer_ends_with_the_runtime_on_which_its_actors_run() {
    logs();
    let (theirs, mine) = (Runtime::new().unwrap(), Runtime::new().unwrap());
    let (dir, node) = (tempfile::tempdir().unwrap(), NodeId::new("worker-1").unwrap());
    let identity = Identity::development("test", &node).unwrap();
    let peer = counters(Peer::builder(node)).identity(identity).data_dir(dir.path()).bootstrap(true);
    let peer = theirs.block_on(peer.start()).unwrap();
    mine.block_on(peer.joined(PATIENCE)).unwrap();
    theirs.shutdown_background();
    let ended = mine.block_on(peer.wait_until(|_| false, PATIENCE));
    assert!(matches!(&ended, Err(WaitError::Failed(why)) if why.contains("runtime")), "{ended:?}");
    assert!(!peer.status().holds_lease);
    mine.block_on(peer.shutdown());
}

#[test]
fn a_machine_that_was_paused_with_its_clock_stops_at_the_first_word_of_the_leader() {
    on_simulated_ground(async {
        let cluster = cluster_in(&World::new(8), 4).await;
        let paused = other_than(&cluster, &[cluster.leader().await.unwrap()]);
        cluster.expect_wild_clocks();
        let mut events = cluster.peer(paused).events();
        cluster.process(paused).freeze();
        cluster.clock(paused).drift(-1_000_000);
        tokio::time::sleep(PAST_LEASES).await;
        cluster.clock(paused).drift(0);
        cluster.process(paused).thaw();
        let begun = Instant::now();
        assert!(cluster.peer(paused).status().holds_lease, "its clock has not moved");
        event(&mut events, |e| matches!(e, Event::LeasePaused)).await;
        took_at_most(Duration::from_millis(200), begun, "hearing of it");
        event(&mut events, |e| matches!(e, Event::LeaseResumed)).await;
        cluster.check_invariants().await.unwrap();
    });
}
