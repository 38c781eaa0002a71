//! What callers hear when the actor that they ask panics, moves or ends before it comes to their message.

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message, Restored};
use standin::identity::Role;
use standin::testing::Cluster;
use standin::{Builder, CallError, Placement, Reason};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::support::{
    PAST_LEASES, PATIENCE, is_simulated, on_either_ground, on_simulated_ground, start, took_at_most, until,
};

/// Adds, and is now and then at a message that ends badly.
#[derive(Serialize, Deserialize)]
struct Touchy {
    n: u64,
}

/// By test, because tests share a process: how many long messages have begun, and whether actors may begin anew.
static BEGUN: LazyLock<Mutex<BTreeMap<String, usize>>> = LazyLock::new(Mutex::default);
static DATABASE_IS_UP: AtomicBool = AtomicBool::new(true);
static REFUSED: AtomicUsize = AtomicUsize::new(0);

impl Actor for Touchy {
    const KIND: &'static str = "touchy";

    async fn on_restored(&mut self, _: Restored, ctx: &mut Context<Self>) {
        if ctx.me().key() == "needs a database" && !DATABASE_IS_UP.load(Ordering::Relaxed) {
            REFUSED.fetch_add(1, Ordering::Relaxed);
            panic!("the database does not answer");
        }
        let other = match ctx.me().key() {
            "left" => "right",
            "right" => "left",
            _ => return,
        };
        // Neither takes a message before this has ended.
        let other: ActorRef<Touchy> = ActorRef::new(other).unwrap();
        drop(ctx.peer().ask_within(&other, Add(0), CIRCLE).await);
    }
}

/// How long two wait for each other.
const CIRCLE: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Add(u64);
impl Message for Add {
    const NAME: &'static str = "add";
    type Reply = u64;
}
impl Handler<Add> for Touchy {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        self.n += n;
        self.n
    }
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq)]
enum End {
    Well,
    Panic,
    Stop,
}

/// Takes a while.
#[derive(Serialize, Deserialize)]
struct Work(Duration, End);
impl Message for Work {
    const NAME: &'static str = "work";
    type Reply = u64;
}
impl Handler<Work> for Touchy {
    async fn handle(&mut self, Work(takes, end): Work, ctx: &mut Context<Self>) -> u64 {
        *BEGUN.lock().unwrap().entry(ctx.me().key().into()).or_default() += 1;
        tokio::time::sleep(takes).await;
        match end {
            End::Well => self.n,
            End::Panic => panic!("as the test wishes"),
            End::Stop => {
                ctx.peer().stop(ctx.me()).await.unwrap();
                unreachable!("it is over");
            }
        }
    }
}

fn kinds(builder: Builder) -> Builder {
    builder.kind(Kind::of::<Touchy>().handles::<Add>().handles::<Work>())
}

async fn touchy(cluster: &Cluster, at: usize, key: &str) -> ActorRef<Touchy> {
    let home = Placement::On(cluster.node(at));
    cluster.peer(at).create(key, Touchy { n: 0 }, home).await.unwrap()
}

type Asked<T> = JoinHandle<Result<T, CallError>>;

fn ask<M: Message>(cluster: &Cluster, from: usize, to: &ActorRef<Touchy>, message: M) -> Asked<M::Reply>
where
    Touchy: Handler<M>,
{
    let (peer, to) = (cluster.peer(from).clone(), to.clone());
    tokio::spawn(async move { peer.ask(&to, message).await })
}

/// Lets the actor begin something long, and then callers on all peers ask for something. They wait behind it.
async fn wait_behind(
    cluster: &Cluster,
    to: &ActorRef<Touchy>,
    from: usize,
    end: End,
) -> (Asked<u64>, Vec<Asked<u64>>) {
    let begun = || BEGUN.lock().unwrap().get(to.key()).copied().unwrap_or(0);
    let before = begun();
    let first = ask(cluster, from, to, Work(Duration::from_millis(300), end));
    until("it is at work", || begun() > before).await;
    (first, (0..9).map(|n| ask(cluster, n % 3, to, Add(1))).collect())
}

async fn all<T>(asked: Vec<Asked<T>>) -> Vec<Result<T, CallError>> {
    join_all(asked).await.into_iter().map(Result::unwrap).collect()
}

async fn all_are_answered(cluster: &Cluster, asked: Vec<Asked<u64>>, to: &ActorRef<Touchy>) {
    let answers = all(asked).await;
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    // What was before a panic may be undone.
    assert!(cluster.peer(0).ask(to, Add(0)).await.unwrap() >= answers.len() as u64);
}

#[test]
fn who_waits_behind_a_message_that_panics_is_answered_wherever_it_asks() {
    on_either_ground(async {
        let mut cluster = start(3, kinds).await;
        let name = touchy(&cluster, 2, "panics").await;
        for from in [0, 2] {
            let (first, others) = wait_behind(&cluster, &name, from, End::Panic).await;
            all_are_answered(&cluster, others, &name).await;
            let panicked = first.await.unwrap().unwrap_err();
            assert!(matches!(panicked.reason, Reason::Panicked(_)), "{panicked}");
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn who_asks_an_actor_that_cannot_begin_anew_yet_is_answered_when_it_can() {
    on_either_ground(async {
        let mut cluster = start(3, kinds).await;
        let name = touchy(&cluster, 2, "needs a database").await;
        DATABASE_IS_UP.store(false, Ordering::Relaxed);
        let (first, mut others) = wait_behind(&cluster, &name, 0, End::Panic).await;
        for round in 1..4 {
            until("it tries again", || REFUSED.load(Ordering::Relaxed) >= round).await;
            others.extend((0..3).map(|from| ask(&cluster, from, &name, Add(1))));
        }
        DATABASE_IS_UP.store(true, Ordering::Relaxed);
        all_are_answered(&cluster, others, &name).await;
        assert!(first.await.unwrap().is_err());
        cluster.shutdown().await;
    });
}

#[test]
fn who_waits_for_an_actor_that_moves_away_and_back_is_answered() {
    on_either_ground(async {
        let mut cluster = start(3, kinds).await;
        let name = touchy(&cluster, 1, "moves").await;
        let (first, others) = wait_behind(&cluster, &name, 0, End::Well).await;
        for at in [2, 1, 0, 1] {
            cluster.peer(0).move_to(&name, &cluster.node(at)).await.unwrap();
        }
        assert!(first.await.unwrap().is_ok());
        all_are_answered(&cluster, others, &name).await;
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// Its own callers end with it.
#[test]
fn who_waits_for_an_actor_whose_host_restarts_in_good_order_is_answered() {
    on_either_ground(async {
        let mut cluster = start(4, kinds).await;
        let name = touchy(&cluster, 3, "restarts").await;
        for leaves in [false, true] {
            let (first, others) = wait_behind(&cluster, &name, 0, End::Well).await;
            // They are in its mailbox.
            let heard = Duration::from_millis(if is_simulated() { 50 } else { 100 });
            tokio::time::sleep(heard).await;
            if leaves {
                cluster.leave(3).await.unwrap();
            } else {
                cluster.stop(3).await;
            }
            cluster.restart(3).await.unwrap();
            let answers = all(others).await;
            assert!(answers.iter().all(Result::is_ok), "{leaves}: {answers:?}");
            let first = first.await.unwrap();
            assert_eq!(first.is_ok(), leaves, "who leaves finishes what it is at: {first:?}");
            assert!(cluster.peer(0).ask(&name, Add(0)).await.unwrap() >= 9);
        }
        cluster.shutdown().await;
    });
}

#[test]
fn callers_of_an_actor_that_is_stopped_hear_that_it_was() {
    on_either_ground(async {
        let mut cluster = start(3, kinds).await;
        for (at, end) in [(0, End::Well), (1, End::Well), (0, End::Stop), (1, End::Stop)] {
            let name = touchy(&cluster, at, "stops").await;
            for from in 0..3 {
                cluster.peer(from).ask_within(&name, Add(0), PATIENCE).await.unwrap();
            }
            let (first, others) = wait_behind(&cluster, &name, 0, end).await;
            if end == End::Well {
                cluster.peer(2).stop(&name).await.unwrap();
            }
            assert_eq!(first.await.unwrap(), Err(CallError::unknown(Reason::Stopped)));
            for answer in all(others).await {
                assert_eq!(answer, Err(CallError::not_executed(Reason::Stopped)));
            }
            until("the name is free", || cluster.peer(at).status().actors == 0).await;
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn two_that_wait_for_each_other_when_they_are_restored_are_back_after_their_own_deadline() {
    on_either_ground(async {
        let mut cluster = start(3, kinds).await;
        let mut both: Vec<ActorRef<Touchy>> = vec![];
        for key in ["left", "right"] {
            let home = Placement::On(cluster.node(1));
            both.push(cluster.peer(0).create(key, Touchy { n: 1 }, home).await.unwrap());
        }
        cluster.kill(1);
        cluster.replace(1).await.unwrap();
        let begun = Instant::now();
        for name in &both {
            assert_eq!(cluster.peer(0).ask_within(name, Add(1), PATIENCE).await, Ok(2));
        }
        took_at_most(CIRCLE + Duration::from_secs(4), begun, "their return");
        cluster.shutdown().await;
    });
}

/// `Retired` would tell the caller that its own peer has ended, and a job does not retry after that.
#[test]
fn a_host_that_leaves_without_a_last_checkpoint_is_reported_as_gone() {
    on_simulated_ground(async {
        let mut cluster = start(5, |peer| kinds(peer).clients(([127, 0, 0, 1], 0).into())).await;
        let actor = touchy(&cluster, 0, "unsaved").await;
        let contacts = Vec::from_iter(cluster.peer(0).client_addr());
        let identity = cluster.outsider(Role::Client, "shop").unwrap();
        let client = cluster.client_at(identity, contacts).await.unwrap();
        cluster.peer(1).ask(&actor, Add(0)).await.unwrap();
        // Without a majority, no checkpoint is committed and the host's lease expires.
        (2..5).for_each(|at| cluster.kill(at));

        let work = || Work(Duration::ZERO, End::Well);
        let from_peer = cluster.peer(1).ask_durable(&actor, work(), PATIENCE);
        let from_client = client.ask_durable(&actor, work(), PATIENCE);
        let departure = async {
            let started = || BEGUN.lock().unwrap().get(actor.key()).copied();
            until("both replies wait for a checkpoint", || started() == Some(2)).await;
            let _waits_for_lease = ask(&cluster, 0, &actor, Work(PAST_LEASES, End::Well));
            until("the long handler has started", || started() == Some(3)).await;
            cluster.peer(0).leave(PAST_LEASES * 3).await.unwrap_err();
        };
        let (from_peer, from_client, ()) = tokio::join!(biased; from_peer, from_client, departure);
        let gone = Err(CallError::unknown(Reason::HostGone));
        assert_eq!([&from_peer, &from_client], [&gone; 2]);
        cluster.shutdown().await;
    });
}
