//! Where actors are created and moved while peers run different programs.

use standin::{Event, Outcome, Placement, Reason};

use crate::ledgers::{Ledger, Order, Post, Rollout, Stamp, named};
use crate::support::*;

fn keys() -> impl Iterator<Item = String> {
    (0..8).map(|key| key.to_string())
}

#[test]
fn a_state_version_changes_in_two_steps_that_can_each_be_rolled_back() {
    on_either_ground(async {
        let mut rollout = Rollout::start(3, 1).await;
        let ledger = rollout.create::<1>(0, "ledger").await;
        let session = rollout.cluster.peer(1).session().await.unwrap();
        for program in [2, 3, 2, 1] {
            rollout.roll(0, program).await;
            session.send(&ledger, Post::Text(program.to_string())).await.unwrap();
        }
        rollout.expect("ledger", &["2", "3", "2", "1"]).await;
        rollout.finish().await;
    });
}

#[test]
fn an_actor_that_is_created_with_another_state_version_can_be_restored() {
    on_either_ground(async {
        let mut rollout = Rollout::start(3, 2).await;
        rollout.roll(1, 3).await;
        let cluster = &rollout.cluster;
        cluster
            .peer(0)
            .create("older", Ledger::<2>::default(), Placement::On(cluster.node(1)))
            .await
            .unwrap();
        cluster
            .peer(1)
            .create("newer", Ledger::<3>::default(), Placement::On(cluster.node(0)))
            .await
            .unwrap();
        for (at, program, key) in [(1, 3, "older"), (0, 2, "newer")] {
            rollout.cluster.kill(at);
            rollout.restart(at, program).await;
            rollout.expect(key, &[]).await;
        }
        rollout.finish().await;
    });
}

#[test]
fn a_new_state_is_not_spread_to_old_homes_and_an_old_home_refuses_it() {
    on_either_ground(async {
        let mut rollout = Rollout::start(3, 1).await;
        rollout.roll(1, 3).await;
        let (cluster, new) = (&rollout.cluster, Ledger::<3>::default);
        for key in keys() {
            cluster.peer(1).create(key, new(), Placement::Spread).await.unwrap();
        }
        // A new client may be connected to an old peer.
        let client = rollout.client_of(0).await;
        for key in keys() {
            client.create(format!("client {key}"), new(), Placement::Spread).await.unwrap();
        }
        assert_eq!(cluster.peer(1).status().actors_here, 16);
        let refused = cluster.peer(1).create("x", new(), Placement::On(cluster.node(0))).await.unwrap_err();
        assert!(matches!(&refused.reason, Reason::Codec(why) if why.contains("version 2")), "{refused}");
        assert_eq!(refused.outcome, Outcome::NotExecuted);
        assert_eq!(cluster.peer(1).ask(&named::<3>("x"), Stamp).await, Ok(1), "the name is unused");
        rollout.finish().await;
    });
}

#[test]
fn calls_through_old_and_new_peers_create_actors_where_the_new_program_runs() {
    on_either_ground(async {
        let mut rollout = Rollout::start(3, 1).await;
        rollout.roll(1, 2).await;
        for at in [0, 1] {
            let session = rollout.cluster.peer(at).session().await.unwrap();
            for key in keys() {
                assert_eq!(session.ask(&named::<2>(&format!("{at}/{key}")), Stamp).await, Ok(1));
            }
        }
        rollout.finish().await;
    });
}

#[test]
fn a_drain_prefers_peers_that_can_read_the_state() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(5, 1).await;
        for at in [0, 1] {
            rollout.roll(at, 3).await;
        }
        for key in keys() {
            rollout.create::<3>(0, &key).await;
        }
        rollout.cluster.drain(0).await.unwrap();
        until("all run in the new program", || rollout.cluster.peer(1).status().actors_here == 8).await;
        let events = rollout.cluster.peer(1).past_events(0);
        let moved = events.iter().filter(|past| matches!(past.event, Event::ActorMoved { .. }));
        assert_eq!(moved.count(), 8, "none was first declined by an old peer: {events:?}");
        rollout.restart(0, 3).await;
        rollout.finish().await;
    });
}

#[test]
fn an_actor_that_is_moved_to_an_old_peer_returns_with_its_state() {
    on_either_ground(async {
        let mut rollout = Rollout::start(3, 1).await;
        rollout.roll(0, 3).await;
        let ledger = rollout.create::<3>(0, "ledger").await;
        let peer = rollout.cluster.peer(0);
        peer.ask(&ledger, Order::Write("ledger".to_owned())).await.unwrap();
        // The move may count as complete before the old peer declines the actor.
        let _ = peer.move_to(&ledger, &rollout.cluster.node(1)).await;
        rollout.expect("ledger", &["before", "stamp", "7", "after"]).await;
        assert_eq!(peer.status().actors_here, 1);
        rollout.finish().await;
    });
}
