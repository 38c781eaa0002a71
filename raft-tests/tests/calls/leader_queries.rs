//! Thousands of questions that only the leader can answer, all at once: they must not cost anybody its lease.

use futures_util::future::join_all;
use standin::actor::ActorRef;
use standin::testing::Cluster;
use standin::{Event, Placement, Reason};
use std::time::Duration;
use tokio::sync::broadcast::Receiver;
use tokio::time::Instant;

use crate::support::names::{Hello, Name, namers};
use crate::support::*;

/// So many at once.
const MANY: usize = 10_000;

async fn names() -> Cluster {
    start(3, namers).await
}

fn nobody_paused(cluster: &Cluster, events: &mut [Receiver<Event>]) {
    for (at, events) in events.iter_mut().enumerate() {
        while let Ok(event) = events.try_recv() {
            assert!(!matches!(event, Event::LeasePaused | Event::PeerDown { .. }), "{at}: {event:?}");
        }
    }
    assert!(cluster.peers().all(|peer| peer.status().holds_lease));
}

#[test]
fn thousands_that_ask_for_names_that_nobody_has_cost_no_lease() {
    on_either_ground(async {
        let mut cluster = names().await;
        let leader = cluster.leader().await.unwrap();
        let mut events: Vec<_> = cluster.peers().map(|peer| peer.events()).collect();
        for from in [other_than(&cluster, &[leader]), leader] {
            let (peer, begin) = (cluster.peer(from), Instant::now());
            let ask = async |n: usize| {
                let nobody = ActorRef::<Name>::new(format!("nobody-{n}")).unwrap();
                peer.ask(&nobody, Hello).await.unwrap_err().reason
            };
            let answers = join_all((0..MANY).map(ask)).await;
            took_at_most(Duration::from_millis(100), begin, "asking");
            assert!(answers.iter().all(|why| *why == Reason::NoSuchActor));
        }
        nobody_paused(&cluster, &mut events);
        cluster.shutdown().await;
    });
}

#[test]
fn thousands_that_are_stopped_at_once_cost_no_lease() {
    on_either_ground(async {
        let mut cluster = names().await;
        let peer = cluster.peer(other_than(&cluster, &[cluster.leader().await.unwrap()])).clone();
        let mut made = Vec::new();
        for some in 0..MANY / 500 {
            let create = async |n: usize| {
                let home = Placement::On(cluster.node(n % 3));
                peer.create(format!("{some}-{n}"), Name, home).await.unwrap()
            };
            made.extend(join_all((0..500).map(create)).await);
        }
        let mut events: Vec<_> = cluster.peers().map(|peer| peer.events()).collect();
        let begin = Instant::now();
        let stopped = join_all(made.iter().map(|name| peer.stop(name))).await;
        took_at_most(Duration::from_secs(1), begin, "stopping");
        assert_eq!(stopped.into_iter().find(Result::is_err), None);
        nobody_paused(&cluster, &mut events);
        cluster.shutdown().await;
    });
}
