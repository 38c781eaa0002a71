//! How long callers wait while a peer is rolled: it drains, restarts on its directory, and gets its actors back.

use futures_util::future::join_all;
use standin::Peer;
use standin::actor::ActorRef;
use standin::testing::Cluster;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::{Add, Counter, PATIENCE, cluster, counter, on_simulated_ground, until};

const PEERS: usize = 5;
/// The time between two calls of one caller.
const INTERVAL: Duration = Duration::from_millis(5);

/// Each is measured by itself, because the log entries of durable calls also wake other waiting calls.
#[derive(Debug, Clone, Copy)]
enum CallStyle {
    Plain,
    Durable,
    Session,
}

#[derive(Debug, Clone, Copy)]
enum Rolled {
    Follower,
    Leader,
}

/// Calls an actor until `is_over`, and returns the duration of the slowest call. Every call must take effect once.
async fn slowest_call(
    from: Peer,
    to: &ActorRef<Counter>,
    style: CallStyle,
    is_over: &Cell<bool>,
) -> Duration {
    let session = from.session().await.unwrap();
    let mut sum = session.ask(to, Add(0)).await.unwrap();
    let mut slowest = Duration::ZERO;
    while !is_over.get() {
        let start = Instant::now();
        let reply = match style {
            CallStyle::Plain => from.ask(to, Add(1)).await,
            CallStyle::Durable => from.ask_durable(to, Add(1), PATIENCE).await,
            CallStyle::Session => session.ask(to, Add(1)).await,
        };
        slowest = slowest.max(start.elapsed());
        sum += 1;
        assert_eq!(reply, Ok(sum), "{to}");
        sleep(INTERVAL).await;
    }
    session.close().await.unwrap();
    slowest
}

/// Rolls a peer while every other peer calls one of its actors, and returns the duration of the slowest call.
async fn roll(cluster: &mut Cluster, at: usize, actors: &[ActorRef<Counter>], style: CallStyle) -> Duration {
    let is_over = Cell::new(false);
    let others = (0..PEERS).filter(|other| *other != at).map(|other| cluster.peer(other).clone());
    let callers = join_all(others.zip(actors).map(|(from, to)| slowest_call(from, to, style, &is_over)));
    let operator = async {
        sleep(20 * INTERVAL).await;
        cluster.drain(at).await.unwrap();
        cluster.restart_at_same_address_unjoined(at).await.unwrap();
        until("the actors are back", || cluster.peer(at).status().actors_here == actors.len()).await;
        cluster.everything_lives_again().await.unwrap();
        is_over.set(true);
    };
    tokio::join!(callers, operator).0.into_iter().max().unwrap()
}

/// Prints the median and the worst pause for each kind of roll, and returns the worst of all.
async fn worst_pause(rolls: usize) -> Duration {
    let mut cluster = cluster(PEERS).await;
    let mut actors = vec![vec![]; PEERS];
    for (at, own) in actors.iter_mut().enumerate() {
        for n in 1..PEERS {
            own.push(counter(&cluster, at, &format!("{at}-{n}"), 0).await);
        }
    }
    let mut worst = Duration::ZERO;
    for rolled in [Rolled::Follower, Rolled::Leader] {
        for style in [CallStyle::Plain, CallStyle::Durable, CallStyle::Session] {
            let mut pauses = vec![];
            for round in 0..rolls {
                let leader = cluster.leader().await.unwrap();
                let at = match rolled {
                    Rolled::Follower => (leader + 1 + round % (PEERS - 1)) % PEERS,
                    Rolled::Leader => leader,
                };
                pauses.push(roll(&mut cluster, at, &actors[at], style).await);
            }
            pauses.sort_unstable();
            let (median, longest) = (pauses[rolls / 2], pauses[rolls - 1]);
            println!("{rolled:?}, {style:?} calls, {rolls} rolls: median {median:.1?}, worst {longest:.1?}");
            worst = worst.max(longest);
        }
    }
    cluster.check_invariants().await.unwrap();
    cluster.shutdown().await;
    worst
}

#[test]
fn rolling_a_peer_pauses_its_callers_for_less_than_a_heartbeat() {
    on_simulated_ground(async {
        let worst = worst_pause(1).await;
        assert!(worst < Duration::from_millis(100), "{worst:?}");
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make measure"]
async fn measure_the_pause_of_a_rolled_peer() {
    println!("the worst pause is {:.1?}; the target is 100 ms", worst_pause(20).await);
}
