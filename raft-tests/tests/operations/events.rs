//! Who listens to events, and is slow.

use standin::limits::EVENT_BACKLOG;
use standin::{Event, Placement};
use tokio::sync::broadcast::error::RecvError;

use crate::support::names::{Hello, Name, namers};
use crate::support::*;

/// More than wait for a listener.
const ACTORS: usize = EVENT_BACKLOG + 1000;

#[test]
fn a_slow_listener_misses_the_oldest_events_is_told_how_many_and_delays_nobody() {
    on_either_ground(async {
        let mut cluster = start(3, namers).await;
        let names = (0..ACTORS).map(|n| (n.to_string(), Name));
        let home = Placement::On(cluster.node(1));
        let names = cluster.peer(1).create_many(names, home).await;
        cluster.stop(1).await;
        cluster.restart_unjoined(1).await.unwrap();
        let mut events = cluster.peer(1).events();
        let peer = cluster.peer(1);
        peer.wait_until(|s| s.actors_here == ACTORS, PATIENCE).await.unwrap();
        for name in &names {
            assert_eq!(peer.ask(name.as_ref().unwrap(), Hello).await, Ok(()));
        }
        // There was one for each of them, and some about the peers.
        let Err(RecvError::Lagged(missed)) = events.recv().await else { panic!("it has missed some") };
        let seen = std::iter::from_fn(|| events.try_recv().ok()).count();
        assert!(seen == EVENT_BACKLOG && missed as usize + seen >= ACTORS, "{missed} and {seen}");
        // It goes on.
        cluster.kill(2);
        event(&mut events, |e| matches!(e, Event::PeerDown { .. })).await;
        cluster.shutdown().await;
    });
}
