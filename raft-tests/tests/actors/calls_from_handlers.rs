//! What a handler asks of its own peer, or of others, that wait for this very handler.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::id::NodeId;
use standin::testing::Cluster;
use standin::{
    Builder, LocalActor, LocalContext, LocalHandler, Outcome, Peer, PhaseStatus, Placement, Reason, Standing,
};
use std::time::Duration;
use tokio::time::Instant;

use crate::support::log::Log;
use crate::support::*;

/// Counts, and asks what it is told to.
#[derive(Serialize, Deserialize)]
struct Insider {
    n: u64,
}

impl Actor for Insider {
    const KIND: &'static str = "insider";
}

impl Handler<Add> for Insider {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        self.n += n;
        self.n
    }
}

/// What a peer may be asked for.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Wish {
    Leave,
    Drain,
    Shutdown,
    /// That the actor itself runs elsewhere.
    Move(NodeId),
}

impl Wish {
    /// What came of it, in words.
    async fn ask(self, peer: &Peer, by: &ActorRef<Insider>) -> String {
        let why = match self {
            Wish::Leave => peer.leave(PATIENCE).await.err().map(|e| e.to_string()),
            Wish::Drain => peer.drain(PATIENCE).await.err().map(|e| e.to_string()),
            Wish::Move(to) => peer.move_to(by, &to).await.err().map(|e| e.to_string()),
            Wish::Shutdown => {
                peer.shutdown().await;
                None
            }
        };
        why.unwrap_or_default()
    }
}

/// Waits for it. Its reply is what came of it.
#[derive(Serialize, Deserialize)]
struct Await(Wish);

impl Message for Await {
    const NAME: &'static str = "await";
    type Reply = String;
}

impl Handler<Await> for Insider {
    async fn handle(&mut self, Await(wish): Await, ctx: &mut Context<Self>) -> String {
        wish.ask(ctx.peer(), ctx.me()).await
    }
}

/// Lets a task of its own ask for it.
#[derive(Serialize, Deserialize)]
struct Begin(Wish);

impl Message for Begin {
    const NAME: &'static str = "begin";
    type Reply = ();
}

impl Handler<Begin> for Insider {
    async fn handle(&mut self, Begin(wish): Begin, ctx: &mut Context<Self>) {
        let (peer, me) = (ctx.peer().clone(), ctx.me().clone());
        tokio::spawn(async move { wish.ask(&peer, &me).await });
    }
}

/// Asks the first of these for the rest, for so many milliseconds, and counts itself if there is none. Its reply is how
/// the last one that asked was answered.
#[derive(Serialize, Deserialize)]
struct Around(Vec<(String, u64)>);

impl Message for Around {
    const NAME: &'static str = "around";
    type Reply = String;
}

impl Handler<Around> for Insider {
    async fn handle(&mut self, Around(mut way): Around, ctx: &mut Context<Self>) -> String {
        if way.is_empty() {
            self.n += 1;
            return "it is here".into();
        }
        let (key, ms) = way.remove(0);
        let next = ActorRef::<Insider>::new(key).unwrap();
        let asked = ctx.peer().ask_within(&next, Around(way), Duration::from_millis(ms)).await;
        asked.unwrap_or_else(|e| e.to_string())
    }
}

fn insiders(builder: Builder) -> Builder {
    let kind = Kind::of::<Insider>().handles::<Add>().handles::<Await>().handles::<Begin>();
    builder.kind(kind.handles::<Around>())
}

async fn insider(cluster: &Cluster, at: usize, key: &str) -> ActorRef<Insider> {
    let home = Placement::On(cluster.node(at));
    cluster.peer(at).create(key, Insider { n: 0 }, home).await.unwrap()
}

#[test]
fn an_actor_that_waits_for_its_own_end_is_refused_at_once() {
    on_either_ground(async {
        let mut cluster = start(3, insiders).await;
        let actor = insider(&cluster, 1, "apples").await;
        for from in [0, 1] {
            let asks = cluster.peer(from);
            for wish in [Wish::Leave, Wish::Drain, Wish::Move(cluster.node(2))] {
                let begun = Instant::now();
                let told = asks.ask(&actor, Await(wish.clone())).await.unwrap();
                took_at_most(Duration::from_millis(100), begun, "the refusal");
                assert!(told.contains("insider/apples asks in its own handler"), "{wish:?}: {told}");
                assert_eq!(cluster.peer(1).status().phase, PhaseStatus::Member);
                assert!(asks.ask(&actor, Add(1)).await.is_ok());
            }
        }
        assert_eq!(cluster.peer(0).ask(&actor, Add(0)).await, Ok(6));
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// A caller that finds an actor idle runs its handler on the way: the actor's own task is not at work then.
#[tokio::test(flavor = "multi_thread")]
async fn it_is_refused_too_if_its_caller_runs_the_handler() {
    let mut cluster = Cluster::start(1, insiders).await.unwrap();
    let (peer, actor) = (cluster.peer(0).clone(), insider(&cluster, 0, "apples").await);
    let asked = tokio::spawn(async move {
        for _ in 0..1000 {
            peer.ask(&actor, Add(1)).await.unwrap();
        }
        peer.ask_within(&actor, Await(Wish::Leave), PATIENCE / 3).await
    });
    let told = asked.await.unwrap().unwrap();
    assert!(told.contains("insider/apples asks in its own handler"), "{told}");
    cluster.shutdown().await;
}

#[test]
fn a_peer_leaves_in_order_when_a_task_of_its_actor_says_so() {
    on_either_ground(async {
        for wish in [Wish::Leave, Wish::Drain] {
            let mut cluster = start(4, insiders).await;
            let at = other_than(&cluster, &[cluster.leader().await.unwrap()]);
            let from = other_than(&cluster, &[at]);
            let (actor, peer) = (insider(&cluster, at, "apples").await, cluster.peer(at).clone());
            assert_eq!(cluster.peer(from).ask(&actor, Add(3)).await, Ok(3));
            let begun = Instant::now();
            cluster.peer(from).ask(&actor, Begin(wish.clone())).await.unwrap();
            peer.wait_until(|s| s.phase == PhaseStatus::Stopped, PATIENCE).await.unwrap();
            took_at_most(Duration::from_secs(5), begun, "leaving");
            cluster.kill(at);
            let left = |s: &standin::Status| s.members[peer.node_id()].standing == Standing::Left;
            cluster.peer(from).wait_until(left, PATIENCE).await.unwrap();
            cluster.restart(at).await.unwrap();
            assert_eq!(cluster.peer(from).ask(&actor, Add(0)).await, Ok(3), "{wish:?}: nothing is undone");
            cluster.shutdown().await;
        }
    });
}

/// Ends with its peer.
struct Janitor;
impl LocalActor for Janitor {}

impl LocalHandler<Wish> for Janitor {
    type Reply = String;
    async fn handle(&mut self, wish: Wish, ctx: &mut LocalContext<Self>) -> String {
        wish.ask(ctx.peer(), &ActorRef::new("nobody").unwrap()).await
    }
}

/// No departure waits for local actors, and no shutdown for any.
#[test]
fn a_peer_ends_although_who_asked_for_it_ends_with_it() {
    on_either_ground(async {
        for wish in [Wish::Leave, Wish::Drain, Wish::Shutdown] {
            let mut cluster = start(3, insiders).await;
            let at = other_than(&cluster, &[cluster.leader().await.unwrap()]);
            let (actor, peer) = (insider(&cluster, at, "apples").await, cluster.peer(at).clone());
            let begun = Instant::now();
            if matches!(wish, Wish::Shutdown) {
                let ended = peer.ask(&actor, Await(wish)).await.unwrap_err();
                assert_eq!(ended.outcome, Outcome::Unknown, "{ended}");
            } else {
                let janitor = peer.spawn(Janitor).unwrap();
                let ended = janitor.ask(wish).await;
                assert!(ended.is_err() || ended == Ok(String::new()), "{ended:?}");
            }
            peer.wait_until(|s| s.phase == PhaseStatus::Stopped, PATIENCE).await.unwrap();
            took_at_most(Duration::from_secs(5), begun, "the end");
            cluster.kill(at);
            cluster.restart(at).await.unwrap();
            assert_eq!(cluster.peer(at).ask(&actor, Add(1)).await, Ok(1));
            cluster.shutdown().await;
        }
    });
}

/// How long the last question of a circle may take, and those around it.
const INNER_MS: u64 = 500;
const OUTER_MS: u64 = 10_000;

#[test]
fn questions_in_a_circle_end_at_the_innermost_deadline_and_all_go_on() {
    on_either_ground(async {
        let mut cluster = start(3, insiders).await;
        let late = standin::CallError::unknown(Reason::Deadline).to_string();
        for (round, homes) in [[0, 0, 0], [0, 1, 2]].into_iter().enumerate() {
            let mut actors = vec![];
            for (n, at) in homes.into_iter().enumerate() {
                actors.push(insider(&cluster, at, &format!("{round}-{n}")).await);
            }
            let key = |n: usize| actors[n].key().to_owned();
            for (turn, others) in [vec![], vec![1], vec![1, 2]].into_iter().enumerate() {
                let outer = others.into_iter().map(|n| (key(n), OUTER_MS));
                let circle = outer.chain([(key(0), INNER_MS)]).collect();
                let begun = Instant::now();
                let told = cluster.peer(2).ask(&actors[0], Around(circle)).await;
                assert_eq!(told, Ok(late.clone()));
                took_at_most(Duration::from_millis(INNER_MS + 200), begun, "the circle");
                // The message that came too late was handled then, as its error allows.
                assert_eq!(cluster.peer(1).ask(&actors[0], Add(0)).await, Ok(1 + turn as u64));
                for actor in &actors[1..] {
                    assert_eq!(cluster.peer(1).ask(actor, Add(0)).await, Ok(0));
                }
            }
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn the_log_says_which_actor_waited_in_vain_for_which() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("standin=debug");
        let mut cluster = start(2, insiders).await;
        let (one, other) = (insider(&cluster, 0, "one").await, insider(&cluster, 1, "other").await);
        for (asked, way) in
            [(&one, vec!["one"]), (&one, vec!["other", "one"]), (&other, vec!["one", "other"])]
        {
            log.take();
            let last = way.len() - 1;
            let ms = |n| if n == last { INNER_MS } else { OUTER_MS };
            let circle = way.iter().enumerate().map(|(n, key)| ((*key).to_owned(), ms(n))).collect();
            cluster.peer(0).ask(asked, Around(circle)).await.unwrap();
            let told = log.take().into_iter().filter(|line| line.contains("until the deadline"));
            let told: Vec<String> = told.collect();
            assert_eq!(told.len(), 1, "{told:#?}");
            let names: &[&str] = match last {
                0 => &["WARN", "actor=insider/one"],
                _ => &["DEBUG", &format!("by=insider/{}", way[0]), &format!("to=insider/{}", way[1])],
            };
            assert!(names.iter().all(|name| told[0].contains(name)), "{told:?}");
        }
        cluster.shutdown().await;
    });
}
