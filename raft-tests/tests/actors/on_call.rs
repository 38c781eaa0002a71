//! Actors that nobody creates: they come into being when they are called.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::{Builder, Outcome, Placement, Reason};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

use crate::support::*;

/// A name, and what it was given. `AGAIN` says whether there may be another one after it was stopped.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Player<const AGAIN: bool> {
    name: String,
    points: u64,
}

type Once = Player<false>;
type Again = Player<true>;

impl<const AGAIN: bool> Actor for Player<AGAIN> {
    const KIND: &'static str = if AGAIN { "player-again" } else { "player-once" };
}

#[derive(Serialize, Deserialize)]
struct Score(u64);

impl Message for Score {
    const NAME: &'static str = "score";
    type Reply = (String, u64);
}

impl<const AGAIN: bool> Handler<Score> for Player<AGAIN> {
    async fn handle(&mut self, Score(points): Score, _: &mut Context<Self>) -> (String, u64) {
        self.points += points;
        (self.name.clone(), self.points)
    }
}

/// Has others score.
#[derive(Serialize, Deserialize)]
struct Referee;

impl Actor for Referee {
    const KIND: &'static str = "referee";
}

#[derive(Serialize, Deserialize)]
struct Award(ActorRef<Once>, u64);

impl Message for Award {
    const NAME: &'static str = "award";
    type Reply = ();
}

impl Handler<Award> for Referee {
    async fn handle(&mut self, Award(to, points): Award, ctx: &mut Context<Self>) {
        ctx.send(&to, Score(points)).unwrap();
    }
}

fn players(builder: Builder) -> Builder {
    fn new<const AGAIN: bool>(name: &str) -> Player<AGAIN> {
        Player { name: name.to_owned(), points: 100 }
    }
    counters(builder)
        .kind(Kind::of::<Once>().handles::<Score>().created_on_first_call(new))
        .kind(Kind::of::<Again>().handles::<Score>().created_on_call(new))
        .kind(Kind::of::<Referee>().handles::<Award>())
}

#[test]
fn all_who_call_a_name_at_the_same_time_reach_the_same_actor() {
    on_either_ground(async {
        let mut cluster = start(5, players).await;
        let mut calls = vec![];
        for name in 0..20 {
            for peer in cluster.peers() {
                let (peer, player) = (peer.clone(), ActorRef::<Once>::new(format!("p{name}")).unwrap());
                calls.push(tokio::spawn(async move { peer.ask(&player, Score(1)).await.unwrap() }));
            }
        }
        for call in calls {
            call.await.unwrap();
        }
        for name in 0..20 {
            let player = ActorRef::<Once>::new(format!("p{name}")).unwrap();
            assert_eq!(cluster.peer(0).ask(&player, Score(0)).await, Ok((format!("p{name}"), 105)));
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn a_name_that_was_stopped_is_called_into_being_only_if_its_kind_says_so() {
    on_either_ground(async {
        let mut cluster = start(3, players).await;
        let peer = cluster.peer(0).clone();
        let (once, again) = (ActorRef::<Once>::new("ann").unwrap(), ActorRef::<Again>::new("ann").unwrap());
        peer.ask(&once, Score(1)).await.unwrap();
        peer.ask(&again, Score(1)).await.unwrap();
        peer.stop(&once).await.unwrap();
        peer.stop(&again).await.unwrap();
        assert_eq!(peer.ask(&again, Score(1)).await.unwrap().1, 101, "a new one");
        // It stays so, whoever asks, and whoever has died since.
        cluster.kill(1);
        cluster.replace(1).await.unwrap();
        for at in 0..3 {
            let why = cluster.peer(at).ask(&once, Score(1)).await.unwrap_err();
            assert_eq!((why.outcome, why.reason), (Outcome::NotExecuted, Reason::NoSuchActor));
        }
        let created = Once { name: "ann".to_owned(), points: 0 };
        peer.create("ann", created, Placement::Spread).await.unwrap();
        assert_eq!(peer.ask(&once, Score(1)).await.unwrap().1, 1, "a user has said so");
        peer.stop(&once).await.unwrap();
        assert_eq!(peer.ask(&once, Score(1)).await.unwrap_err().reason, Reason::NoSuchActor);

        let counter = ActorRef::<Counter>::new("nobody").unwrap();
        assert_eq!(peer.ask(&counter, Add(1)).await.unwrap_err().reason, Reason::NoSuchActor);
        cluster.shutdown().await;
    });
}

#[test]
fn a_reliable_message_calls_its_receiver_into_being() {
    on_either_ground(async {
        let mut cluster = start(3, players).await;
        let peer = cluster.peer(0).clone();
        let referee = peer.create("r", Referee, Placement::Here).await.unwrap();
        let player = ActorRef::<Once>::new("bob").unwrap();
        peer.ask(&referee, Award(player.clone(), 7)).await.unwrap();
        until("it is there", || peer.actors().iter().any(|line| line.id == *player.id())).await;
        while peer.ask(&player, Score(0)).await.unwrap().1 < 107 {
            // In a simulation time passes only while all wait.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(peer.ask(&player, Score(0)).await.unwrap().1, 107);
        cluster.shutdown().await;
    });
}

#[test]
fn a_first_call_waits_while_every_host_of_its_kind_is_marked_down() {
    on_simulated_ground(async {
        let is_host = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_host);
        let mut cluster =
            start(3, move |peer| if flag.load(Ordering::Relaxed) { players(peer) } else { peer }).await;
        is_host.store(true, Ordering::Relaxed);
        let host = cluster.add().await.unwrap();
        // The host can read the directory again a moment before it is marked up.
        for round in 0..5 {
            cluster.isolate(host);
            sleep(Duration::from_millis(3000 + 30 * round)).await;
            let (peer, name) = (cluster.peer(host).clone(), format!("p{round}"));
            let player = ActorRef::<Once>::new(&name).unwrap();
            let call = tokio::spawn(async move { peer.ask(&player, Score(1)).await });
            cluster.heal_all();
            assert_eq!(call.await.unwrap(), Ok((name, 101)));
        }
    });
}
