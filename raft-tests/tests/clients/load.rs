//! What programs outside the cluster may cost it, and what a call costs them.

use futures_util::future::join_all;
use standin::client::ConnectError;
use standin::identity::{Identity, Role};
use standin::limits::{CLIENT_HANDSHAKES, CLIENT_REQUESTS, MAX_MESSAGE_BYTES};
use standin::testing::{Cluster, Weather, World};
use standin::{ActorChange, CallError, Client, Event, Outcome, Peer, Placement, Reason};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::calls::{RESTED, Rest, open, shop};
use crate::support::bulk::Fill;
use crate::support::{Add, AddSlowly, Counter, PATIENCE, on_either_ground, on_simulated_ground, start};

#[test]
fn who_is_past_a_limit_of_all_clients_hears_which() {
    on_simulated_ground(async {
        let mut cluster = start(1, open).await;
        cluster.peer(0).create("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        let busy = shop(&cluster).await.actor::<Counter>("apples").unwrap();
        busy.tell(AddSlowly(1, 60_000)).await.unwrap();
        let past = busy.ask(Fill(vec![7; MAX_MESSAGE_BYTES].into())).await.unwrap_err();
        let Reason::Codec(why) = &past.reason else { panic!("{past:?}") };
        assert!(past.outcome == Outcome::NotExecuted && why.contains("send it in parts"), "{why}");
        let long = || busy.ask_within(Fill(vec![7; 15 << 20].into()), PATIENCE);
        let answers = join_all((0..5).map(|_| long())).await;
        let told = answers.into_iter().filter_map(|answer| match answer {
            Err(CallError { outcome: Outcome::NotExecuted, reason: Reason::Busy(why) }) => Some(why),
            _ => None,
        });
        let told: Vec<_> = told.collect();
        assert!(!told.is_empty() && told.iter().all(|why| why.contains("64 MiB")), "{told:?}");
        cluster.shutdown().await;
    });
}

/// A client that tries again while the port has too many others to greet.
async fn connected(identity: &Identity, port: SocketAddr) -> Client {
    let end = Instant::now() + PATIENCE;
    loop {
        match Client::connect(identity.clone(), [port]).await {
            Err(ConnectError::NoPeer(_)) if Instant::now() < end => {}
            client => return client.unwrap(),
        }
    }
}

/// Sends a client's first packet from somewhere else, where nobody answers. The port cannot know that.
async fn begin_and_say_nothing(identity: Identity, port: SocketAddr) -> UdpSocket {
    let [near, far] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0"));
    let (near, far) = (near.await.unwrap(), far.await.unwrap());
    let contact = near.local_addr().unwrap();
    let client = tokio::spawn(async move { Client::connect(identity, [contact]).await });
    let mut packet = [0; 2048];
    let (length, _) = near.recv_from(&mut packet).await.unwrap();
    client.abort();
    far.send_to(&packet[..length], port).await.unwrap();
    far
}

/// Whoever cannot be told from a fault of the network: clients that connect, ask and vanish, others that open
/// connections and say nothing, strangers who send noise, and calls past each limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_flood_a_peer_are_refused_and_no_lease_lapses() {
    let cluster = Cluster::start(3, open).await.unwrap();
    let home = Placement::On(cluster.node(1));
    cluster.peer(0).create("apples", Counter { n: 0 }, home.clone()).await.unwrap();
    cluster.peer(0).create("slow", Counter { n: 0 }, home).await.unwrap();
    let mut events: Vec<_> = cluster.peers().map(Peer::events).collect();
    let port = cluster.peer(1).client_addr().unwrap();

    let identity = cluster.outsider(Role::Client, "shop").unwrap();
    // They take all places for handshakes that a careless port would give them.
    let silent =
        join_all((0..CLIENT_HANDSHAKES).map(|_| begin_and_say_nothing(identity.clone(), port))).await;
    for socket in &silent {
        socket.send_to(&[0xc0; 1200], port).await.unwrap();
    }

    let (mut visits, at_once) = (tokio::task::JoinSet::new(), Arc::new(Semaphore::new(200)));
    for _ in 0..1000 {
        let (identity, at_once) = (identity.clone(), at_once.clone());
        visits.spawn(async move {
            let _turn = at_once.acquire().await.unwrap();
            let client = connected(&identity, port).await;
            client.actor::<Counter>("apples").unwrap().ask_within(Add(1), PATIENCE).await.unwrap();
            Cluster::kill_client(&client);
        });
    }
    visits.join_all().await;
    let client = Client::connect(identity, [port]).await.unwrap();
    assert_eq!(client.actor::<Counter>("apples").unwrap().ask(Add(0)).await, Ok(1000));

    // The mailbox is not full when this client hears that it is: a quarter is left for the cluster.
    let slow = client.actor::<Counter>("slow").unwrap();
    slow.tell(Rest).await.unwrap();
    let mut told = 0;
    let refused = loop {
        match slow.tell_within(Add(1), Duration::from_secs(1)).await {
            Ok(()) => told += 1,
            Err(why) => break why,
        }
    };
    assert_eq!(refused, CallError::not_executed(Reason::Full));
    assert!(told < 800, "{told} were taken");
    let inside = cluster.peer(1).actor::<Counter>("slow").unwrap();
    inside.tell_within(Add(1), PATIENCE).await.unwrap();
    RESTED.add_permits(1);
    assert_eq!(inside.ask(Add(0)).await, Ok(told + 1));

    for events in &mut events {
        while let Ok(event) = events.try_recv() {
            assert!(!matches!(event, Event::LeasePaused | Event::PeerDown { .. }), "{event:?}");
        }
    }
}

/// Returns the median times of a peer's ask and of a client's, whose only contact is that peer.
async fn ask_times(cluster: &Cluster, asks: usize) -> [Duration; 2] {
    let home = Placement::On(cluster.node(1));
    let apples = cluster.peer(0).create("apples", Counter { n: 0 }, home).await.unwrap();
    let client = cluster.client_at(
        cluster.outsider(Role::Client, "shop").unwrap(),
        vec![cluster.peer(0).client_addr().unwrap()],
    );
    let client = client.await.unwrap();
    let (peer, mut took) = (cluster.peer(0), [vec![], vec![]]);
    for _ in 0..asks {
        let begin = Instant::now();
        peer.ask(&apples, Add(1)).await.unwrap();
        let half = Instant::now();
        client.ask(&apples, Add(1)).await.unwrap();
        took[0].push(half - begin);
        took[1].push(half.elapsed());
    }
    took.map(|mut took| {
        took.sort_unstable();
        took[took.len() / 2]
    })
}

/// A client talks to the peer that runs its actor. Through its contact, an ask would take two round trips.
#[test]
fn a_clients_ask_takes_about_as_long_as_a_peers() {
    on_simulated_ground(async {
        let (world, delay) = (World::new(1), Duration::from_millis(10));
        world.network().set_weather(Weather { delay, ..Weather::fair() });
        let [peer, client] = ask_times(&Cluster::simulated(world, 2, open).await.unwrap(), 50).await;
        assert!(
            peer >= delay * 2 && client < peer * 5 / 4,
            "a peer's ask takes {peer:?}, a client's {client:?}"
        );
    });
}

/// On a busy machine, both times depend mostly on which threads have to wait for a core.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make measure"]
async fn measure_a_clients_ask_beside_a_peers() {
    let [peer, client] = ask_times(&Cluster::start(2, open).await.unwrap(), 4000).await;
    println!("a peer's ask takes {peer:?}, a client's {client:?}");
    assert!(client < peer * 2, "a peer's ask takes {peer:?}, a client's {client:?}");
}

#[test]
fn more_calls_than_may_be_under_way_wait_in_their_client() {
    on_either_ground(async {
        let cluster = start(2, open).await;
        let home = Placement::On(cluster.node(1));
        cluster.peer(0).create("apples", Counter { n: 0 }, home).await.unwrap();
        let client = shop(&cluster).await;
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..700 {
            let apples = client.actor::<Counter>("apples").unwrap();
            calls.spawn(async move { apples.ask_within(AddSlowly(1, 1), PATIENCE).await.unwrap() });
        }
        assert_eq!(calls.join_all().await.into_iter().max(), Some(700));
    });
}

#[test]
fn waiting_watchers_leave_room_for_calls() {
    on_simulated_ground(async {
        let cluster = start(1, open).await;
        let apples = cluster.peer(0).create("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        let (client, mut changes) = (shop(&cluster).await, vec![]);
        let watchers = join_all((0..2 * CLIENT_REQUESTS).map(|_| client.watch(&apples))).await;
        for watcher in watchers {
            changes.push(tokio::spawn(async move { watcher?.next().await }));
        }
        tokio::time::sleep(PATIENCE).await;
        assert_eq!(client.ask_within(&apples, Add(1), Duration::from_secs(1)).await, Ok(1));
        client.stop(&apples).await.unwrap();
        for change in changes {
            assert_eq!(change.await.unwrap(), Ok(Some(ActorChange::Stopped)));
        }
    });
}

#[test]
fn deliveries_to_many_busy_actors_do_not_delay_others_more_and_more() {
    on_simulated_ground(async {
        let cluster = start(1, open).await;
        let (session, mut actors) = (shop(&cluster).await.session().await.unwrap(), vec![]);
        for key in 0..=CLIENT_REQUESTS / 2 {
            actors.push(
                cluster.peer(0).create(key.to_string(), Counter { n: 0 }, Placement::Here).await.unwrap(),
            );
        }
        let idle = actors.pop().unwrap();
        join_all(actors.iter().map(|actor| session.send(actor, AddSlowly(1, 3_600_000)))).await;
        tokio::time::sleep(Duration::from_secs(200)).await;
        assert_eq!(session.ask_within(&idle, Add(1), 2 * PATIENCE).await, Ok(1));
        // An actor that is always 50 seconds behind needs an extended timeout too.
        let load = (0..10).map(|_| async {
            while cluster.peer(0).ask_within(&idle, AddSlowly(0, 5000), 10 * PATIENCE).await.is_ok() {}
        });
        tokio::select! {
            biased;
            _ = join_all(load) => panic!("the load has ended"),
            sum = session.ask_within(&idle, Add(1), 10 * PATIENCE) => assert_eq!(sum, Ok(2)),
        }
    });
}
