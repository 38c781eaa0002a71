//! Programs outside the cluster that send reliably.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::identity::Role;
use standin::limits::{CLIENT_IDLE_LOOK, CLIENT_IDLE_TIMEOUT, CLIENT_PORTS_KEPT, SESSION_EXPIRY};
use standin::testing::Cluster;
use standin::{Builder, CallError, Client, Outcome, PhaseStatus, Placement, Reason};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

use crate::support::{Add, Counter, Fragile, PATIENCE, on_either_ground, on_simulated_ground, start, until};

/// Peers that accept clients. Kinds called `fragile` are private.
fn open(peer: Builder) -> Builder {
    peer.clients(SocketAddr::from(([127, 0, 0, 1], 0)))
        .kind(Kind::of::<Counter>().handles::<Add>())
        .kind(Kind::of::<Fragile>().handles::<Add>().private())
}

async fn shop(cluster: &Cluster) -> Client {
    cluster.client(Role::Client, "shop").await.unwrap()
}

async fn counter(cluster: &Cluster, at: usize, key: &str) -> ActorRef<Counter> {
    let home = Placement::On(cluster.node(at));
    cluster.peer(0).create(key, Counter { n: 0 }, home).await.unwrap()
}

/// Neither the receiver's peer nor the one that the program talks to may take a message away, or let it count twice.
#[test]
fn each_message_counts_once_whichever_peers_die() {
    on_either_ground(async {
        let mut cluster = start(5, open).await;
        let (apples, pears) = (counter(&cluster, 1, "apples").await, counter(&cluster, 2, "pears").await);
        let client = shop(&cluster).await;
        let asking = tokio::spawn(async move {
            let session = client.session().await.unwrap();
            for n in 1..=300 {
                assert_eq!(session.ask_within(&apples, Add(1), PATIENCE).await, Ok(n), "in order, and once");
                session.ask_within(&pears, Add(1), PATIENCE).await.unwrap();
            }
            (client, session)
        });
        for at in [1, 2, 0, 2, 1, 0] {
            cluster.kill(at);
            cluster.replace(at).await.unwrap();
        }
        let (client, session) = asking.await.unwrap();
        assert_eq!(session.newest(), 600);
        assert_eq!(client.actor::<Counter>("pears").unwrap().ask(Add(0)).await, Ok(300));
        session.close().await.unwrap();
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// Machines come and go while a program is at work, at other addresses each time.
#[test]
fn a_client_outlives_all_peers_that_it_knew() {
    on_simulated_ground(async {
        let mut cluster = start(3, open).await;
        let apples = counter(&cluster, 1, "apples").await;
        let session = shop(&cluster).await.session().await.unwrap();
        for at in [0, 1, 2, 0] {
            let end = Instant::now() + CLIENT_PORTS_KEPT * 2;
            while Instant::now() < end {
                session.ask(&apples, Add(1)).await.unwrap();
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            cluster.kill(at);
            cluster.replace(at).await.unwrap();
        }
        assert_eq!(session.ask(&apples, Add(0)).await, Ok(session.newest() - 1));
    });
}

/// It was replaced while nobody reached it, runs on, and knows what was true then.
#[test]
fn a_peer_that_has_lost_its_place_leads_no_client_astray() {
    on_simulated_ground(async {
        let mut cluster = start(3, open).await;
        let apples = counter(&cluster, 1, "apples").await;
        let session = shop(&cluster).await.session().await.unwrap();
        cluster.isolate(0);
        cluster.usurp(0).await.unwrap();
        cluster.peer(0).joined(PATIENCE).await.unwrap();
        cluster.heal_all();
        let ghost = cluster.ghosts().next().unwrap().0.clone();
        until("it knows", || ghost.status().phase == PhaseStatus::Retired).await;
        for at in [1, 2] {
            for _ in 0..10 {
                session.ask(&apples, Add(1)).await.unwrap();
                tokio::time::sleep(CLIENT_PORTS_KEPT / 4).await;
            }
            cluster.kill(at);
            cluster.replace(at).await.unwrap();
        }
        assert_eq!(session.ask(&apples, Add(1)).await, Ok(21));
        let only = cluster
            .client_at(cluster.outsider(Role::Client, "shop").unwrap(), vec![ghost.client_addr().unwrap()]);
        let why = only.await.err().unwrap().to_string();
        assert!(why.contains("retired"), "{why}");
    });
}

#[test]
fn an_idle_client_outlives_all_peers_that_it_knew() {
    on_simulated_ground(async {
        let mut cluster = start(3, open).await;
        let apples = counter(&cluster, 1, "apples").await;
        let client = shop(&cluster).await;
        for at in 0..3 {
            tokio::time::sleep(CLIENT_IDLE_LOOK * 6 / 5).await;
            cluster.kill(at);
            cluster.replace(at).await.unwrap();
        }
        // It has noticed that the last one is gone.
        tokio::time::sleep(CLIENT_IDLE_TIMEOUT * 2).await;
        assert_eq!(client.ask(&apples, Add(1)).await, Ok(1));
    });
}

#[test]
fn a_session_is_taken_up_by_its_own_program_and_no_other() {
    on_either_ground(async {
        let cluster = start(3, open).await;
        let apples = counter(&cluster, 1, "apples").await;
        let session = shop(&cluster).await.session().await.unwrap();
        for n in 1..=5 {
            assert_eq!(session.ask(&apples, Add(n)).await, Ok(n * (n + 1) / 2));
        }
        let stranger = cluster.client(Role::Client, "thief").await.unwrap();
        let refused = stranger.resume_session(session.id(), 4).await.unwrap_err();
        assert!(matches!(refused.reason, Reason::NotAllowed(_)), "{refused}");
        assert_eq!(session.ask(&apples, Add(0)).await, Ok(15), "it has lost nothing");

        // It knows for sure that three have ended, and begins again.
        let next = shop(&cluster).await.resume_session(session.id(), 4).await.unwrap();
        assert_eq!(next.send(&apples, Add(4)).await, Ok(()), "the fourth again: known");
        assert_eq!(next.ask(&apples, Add(5)).await, Ok(15), "the fifth again: the same reply");
        let late = session.ask(&apples, Add(100)).await.unwrap_err();
        assert_eq!(late.reason, Reason::SessionTaken);
        assert_eq!(next.ask(&apples, Add(0)).await, Ok(15), "the sixth is another one now: that is told");
    });
}

/// Members may go on with any session, and then it is still its program's.
#[test]
fn a_program_takes_its_session_back_from_a_member() {
    on_either_ground(async {
        let cluster = start(3, open).await;
        let apples = counter(&cluster, 1, "apples").await;
        let client = shop(&cluster).await;
        let session = client.session().await.unwrap();
        assert_eq!(session.ask(&apples, Add(1)).await, Ok(1));
        let member = cluster.peer(0).resume_session(session.id(), 2).await.unwrap();
        assert_eq!(member.ask(&apples, Add(1)).await, Ok(2));
        let late = session.ask(&apples, Add(100)).await.unwrap_err();
        assert_eq!(late.reason, Reason::SessionTaken);
        let next = client.resume_session(session.id(), 3).await.unwrap();
        assert_eq!(next.ask(&apples, Add(1)).await, Ok(3));
        let late = member.ask(&apples, Add(100)).await.unwrap_err();
        assert_eq!(late.reason, Reason::SessionTaken);
    });
}

#[derive(Serialize, Deserialize)]
struct Far(u64);

impl Actor for Far {
    const KIND: &'static str = "far";
}

impl Handler<Add> for Far {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        self.0 += n;
        self.0
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Unheard;

impl Message for Unheard {
    const NAME: &'static str = "unheard";
    type Reply = ();
}

impl Handler<Unheard> for Counter {
    async fn handle(&mut self, Unheard: Unheard, _: &mut Context<Self>) {}
}

/// Kinds that only some peers have, and what those say of them.
#[test]
fn a_session_reaches_what_its_program_may_call_and_says_why_it_does_not() {
    on_either_ground(async {
        let peers = AtomicUsize::new(0);
        let cluster = start(3, move |peer| match peers.fetch_add(1, Ordering::Relaxed) {
            2 => open(peer).kind(Kind::of::<Far>().handles::<Add>()),
            _ => open(peer),
        })
        .await;
        let apples = counter(&cluster, 1, "apples").await;
        let far = cluster.peer(2).create("far", Far(0), Placement::Here).await.unwrap();
        let fragile = cluster.peer(0).create("secret", Fragile { n: 0 }, Placement::Here).await.unwrap();
        // It talks to a peer that does not have all kinds.
        let identity = cluster.outsider(Role::Client, "shop").unwrap();
        let client = cluster.client_at(identity, vec![cluster.peer(0).client_addr().unwrap()]).await.unwrap();
        let session = client.session().await.unwrap();
        assert_eq!(session.ask(&far, Add(2)).await, Ok(2));
        let private = session.ask(&fragile, Add(1)).await.unwrap_err();
        assert_eq!(private.outcome, Outcome::NotExecuted);
        assert!(matches!(private.reason, Reason::NotAllowed(_)), "{private}");
        let nobody = ActorRef::<Counter>::new("nobody").unwrap();
        assert_eq!(session.ask(&nobody, Add(1)).await, Err(CallError::not_executed(Reason::NoSuchActor)));
        assert!(session.ask(&apples, Unheard).await.is_err());
        assert_eq!(session.ask(&apples, Add(3)).await, Ok(3), "those behind them arrive");
        let looker = cluster.client(Role::Looker, "grafana").await.unwrap();
        assert!(matches!(looker.session().await.unwrap_err().reason, Reason::NotAllowed(_)));
    });
}

/// A web server opens a session for each request.
#[test]
fn a_session_ends_with_its_last_message_when_its_program_drops_it() {
    on_either_ground(async {
        let cluster = start(3, open).await;
        let apples = counter(&cluster, 1, "apples").await;
        let client = shop(&cluster).await;
        for n in 1..=50 {
            let session = client.session().await.unwrap();
            assert_eq!(session.ask(&apples, Add(1)).await, Ok(n));
        }
        let end = Instant::now() + PATIENCE;
        while cluster.sessions(0) > 0 {
            assert!(Instant::now() < end, "{} are left", cluster.sessions(0));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}

#[test]
#[ignore = "make test-long"]
fn soak_a_session_that_says_nothing_for_hours_is_still_there() {
    on_simulated_ground(async {
        let mut cluster = start(3, open).await;
        let apples = counter(&cluster, 1, "apples").await;
        let session = shop(&cluster).await.session().await.unwrap();
        for at in 0..3 {
            tokio::time::sleep(SESSION_EXPIRY / 3 * 2).await;
            cluster.kill(at);
            cluster.replace(at).await.unwrap();
        }
        tokio::time::sleep(SESSION_EXPIRY * 2).await;
        assert_eq!(session.ask(&apples, Add(1)).await, Ok(1));
    });
}
