//! What an operator is told: which machine may die, how the actors are, and what has happened.

use standin::actor::FailoverPolicy;
use standin::id::NodeId;
use standin::report::{ActorState, MemberState, Report};
use standin::testing::Cluster;
use standin::{Event, Placement};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

use crate::support::*;

/// What a peer tells once that is so.
async fn report(cluster: &Cluster, at: usize, what: &str, is_so: impl Fn(&Report) -> bool) -> Report {
    let mut last = cluster.peer(at).report();
    until(what, || {
        last = cluster.peer(at).report();
        is_so(&last)
    })
    .await;
    last
}

async fn create(cluster: &Cluster, at: usize, keys: &[&str], down: FailoverPolicy) {
    for key in keys {
        let options = Placement::On(cluster.node(at)).down(down);
        cluster.peer(at).create(*key, Counter { n: 1 }, options).await.unwrap();
    }
}

#[test]
fn what_a_death_costs_is_known_before_it() {
    on_either_ground(async {
        let mut cluster = cluster(5).await;
        let nodes: Vec<NodeId> = (0..5).map(|at| cluster.node(at)).collect();
        create(&cluster, 1, &["a", "b", "c"], FailoverPolicy::Wait).await;
        create(&cluster, 1, &["d", "e"], FailoverPolicy::StandIn { after: Duration::from_secs(1) }).await;
        let well = report(&cluster, 0, "all are seen", |r| {
            r.actors.all == 5 && r.actors.short_of_copies == 0 && r.members.values().all(|m| m.votes)
        })
        .await;
        assert_eq!((well.spare_machines, well.actors.running), (Some(2), 5));
        assert_eq!(well.headline(), "Any 2 machines may die now, even at once.");
        let cost = cluster.peer(0).what_if(&nodes[1..2]);
        assert_eq!(well.members[&nodes[1]].if_it_dies, cost);
        assert_eq!((cost.majority, cost.lost, cost.waiting, cost.moving), (false, 0, 3, 2));
        assert_eq!(cost.moved_after_ms, 1_000);
        assert_eq!(cluster.peer(0).what_if(&nodes[3..]).lost, 0);
        assert!(cluster.peer(0).what_if(&nodes[2..]).majority && cluster.peer(0).what_if(&nodes).lost == 5);

        let begun = Instant::now();
        cluster.kill(1);
        report(&cluster, 0, "it is told", |r| r.members[&nodes[1]].state == MemberState::Down).await;
        // The page asks twice a second.
        took_at_most(Duration::from_millis(1_500), begun, "to tell of a death");
        let worse = report(&cluster, 0, "others run two", |r| {
            r.members[&nodes[1]].state == MemberState::Down && r.actors.running == 2
        });
        let worse = worse.await;
        assert_eq!((worse.actors.waiting, worse.actors.lost), (3, 0));
        assert!(worse.members[&nodes[1]].silent_ms.is_some_and(|silent| silent > 0));
        assert!(
            worse.headline().ends_with(&format!("3 actors wait for {}.", nodes[1])),
            "{}",
            worse.headline()
        );
        // Two of the four that are left may be all that a majority needs.
        assert!(cluster.peer(0).what_if(&nodes[2..4]).majority);
        cluster.replace(1).await.unwrap();
        let well =
            report(&cluster, 0, "all run", |r| r.actors.running == 5 && r.actors.short_of_copies == 0).await;
        assert_eq!(well.members[&nodes[1]].state, MemberState::Up);
        cluster.shutdown().await;
    });
}

#[test]
fn who_has_the_only_copies_must_not_die() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        create(&cluster, 1, &["a"], FailoverPolicy::Wait).await;
        // Their copies are on all three: with two machines gone, the third has the last ones.
        report(&cluster, 0, "all copies are made", |r| r.actors.all == 1 && r.actors.short_of_copies == 0)
            .await;
        cluster.kill(2);
        let node = |at| cluster.node(at);
        let one_less =
            report(&cluster, 0, "a death is seen", |r| r.members[&node(2)].state == MemberState::Down);
        let one_less = one_less.await;
        assert_eq!(one_less.spare_machines, Some(0));
        let why = "No machine may die now: without any one of them no majority is left.";
        assert_eq!(one_less.headline(), why);
        let both = cluster.peer(0).what_if(&[node(0), node(1)]);
        assert_eq!((both.majority, both.lost), (true, 1));
        assert_eq!((both.if_restarted().lost, both.if_restarted().waiting), (0, 1));
        cluster.shutdown().await;
    });
}

#[test]
fn actors_are_listed_by_pattern_and_page_after_page() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        let keys: Vec<String> = (0..12).map(|n| format!("a-{n}")).collect();
        create(&cluster, 1, &keys.iter().map(String::as_str).collect::<Vec<_>>(), FailoverPolicy::Wait).await;
        create(&cluster, 1, &["b"], FailoverPolicy::Wait).await;
        report(&cluster, 0, "all are seen", |r| r.actors.running == 13).await;
        let (peer, mut found, mut after) = (cluster.peer(0), BTreeSet::new(), None);
        loop {
            let page = peer.actor_reports("counter/a-*", after.as_ref(), 5);
            after = page.last().map(|last| last.id.clone());
            let is_last = page.len() < 5;
            for actor in page {
                assert_eq!((actor.state, actor.copies), (ActorState::Running, 3));
                assert_eq!(actor.host, Some(cluster.node(1)));
                assert!(found.insert(actor.id.key().to_owned()), "{} is told twice", actor.id);
            }
            if is_last {
                break;
            }
        }
        assert_eq!(found, keys.into_iter().collect());
        assert!(peer.actor_reports("*", None, 0).is_empty() && peer.actor_reports("b", None, 9).is_empty());
        cluster.shutdown().await;
    });
}

#[test]
fn who_comes_later_learns_what_has_happened() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        let gone = cluster.node(2);
        let seen = cluster.peer(0).past_events(0).last().map_or(0, |past| past.number);
        cluster.kill(2);
        let down = |event: &Event| matches!(event, Event::PeerDown { node, .. } if *node == gone);
        until("it is told", || cluster.peer(0).past_events(seen).iter().any(|past| down(&past.event))).await;
        let told = cluster.peer(0).past_events(seen);
        assert!(told[0].number == seen + 1 && told.windows(2).all(|two| two[1].number == two[0].number + 1));
        let last = told.last().unwrap().number;
        assert!(cluster.peer(0).past_events(last).iter().all(|past| past.number > last));
        cluster.shutdown().await;
    });
}

#[test]
fn a_process_counts_what_its_actors_do() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        let counter = counter(&cluster, 1, "busy", 0).await;
        for from in [0, 1] {
            for _ in 0..10 {
                cluster.peer(from).ask(&counter, Add(1)).await.unwrap();
            }
        }
        add(&cluster, 0, &counter, 1).await;
        let counts = |r: &Report| r.process.kinds["counter"];
        let busy = report(&cluster, 1, "all are counted", |r| counts(r).checkpoints >= 2).await;
        assert_eq!((counts(&busy).messages, counts(&busy).actors, counts(&busy).panics), (21, 1, 0));
        assert!(counts(&busy).checkpoint_bytes > 0 && busy.process.commits.count > 0);
        assert_eq!((counts(&busy).fullest_mailbox, counts(&busy).mailbox_room), (0, 1024));
        assert!(busy.process.connections.values().sum::<u64>() >= 2, "{:?}", busy.process.connections);
        let listed = &cluster.peer(1).actor_reports("counter/busy", None, 1)[0];
        assert_eq!((listed.messages, listed.mailbox), (Some(21), Some(0)));

        let panicked = cluster.peer(0).ask(&counter, Boom).await;
        panicked.unwrap_err();
        let after =
            report(&cluster, 1, "it runs again", |r| r.process.restores.count > 0 && counts(r).actors == 1);
        let after = after.await;
        assert_eq!((counts(&after).messages, counts(&after).panics), (22, 1), "none is forgotten");
        assert_eq!(cluster.peer(0).report().process.kinds["counter"].messages, 0, "each process has its own");
        cluster.shutdown().await;
    });
}

#[test]
fn a_replacement_that_leaves_is_not_charged_with_the_silence_of_its_predecessor() {
    on_simulated_ground(async {
        let mut cluster = cluster(3).await;
        cluster.kill(2);
        tokio::time::sleep(Duration::from_secs(40)).await;
        cluster.replace(2).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        let (node, began) = (cluster.node(2), Instant::now());
        cluster.leave(2).await.unwrap();
        let left = report(&cluster, 0, "it has left", |it| it.members[&node].silent_ms.is_some()).await;
        assert!(Duration::from_millis(left.members[&node].silent_ms.unwrap()) <= began.elapsed());
    });
}
