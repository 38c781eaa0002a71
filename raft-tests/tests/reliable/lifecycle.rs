//! Reliable messages whose sender stops, or whose receiver is being created or recreated.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, KindOf, Message};
use standin::testing::Cluster;
use standin::{CallError, Event, Placement, Reason};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::*;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
struct Wallet {
    balance: u64,
}

impl Actor for Wallet {
    const KIND: &'static str = "wallet";

    /// Leaves time to send to an actor whose creation is incomplete.
    async fn on_created(&mut self, ctx: &mut Context<Self>) {
        if ctx.me().key().starts_with("slow") {
            sleep(SECOND).await;
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Step {
    Deposit(u64),
    Pay(String, u64),
    Work(Duration),
    Stop,
    Remove(String),
    Create(String),
    /// Sends the receiver a message that makes it stop this wallet.
    Resign(String),
}

/// Runs the steps in one handler, and returns the balance.
#[derive(Serialize, Deserialize)]
struct Run(Vec<Step>);

impl Message for Run {
    const NAME: &'static str = "run";
    type Reply = u64;
}

impl Handler<Run> for Wallet {
    async fn handle(&mut self, Run(steps): Run, ctx: &mut Context<Self>) -> u64 {
        for step in steps {
            match step {
                Step::Deposit(amount) => self.balance += amount,
                Step::Pay(to, amount) => ctx.send(&named(&to), Run(vec![Step::Deposit(amount)])).unwrap(),
                Step::Work(time) => sleep(time).await,
                Step::Stop => ctx.stop(),
                Step::Resign(to) => {
                    let steps =
                        vec![Step::Work(SECOND), Step::Remove(ctx.me().key().to_owned()), Step::Deposit(1)];
                    ctx.send(&named(&to), Run(steps)).unwrap();
                }
                Step::Remove(key) => ctx.peer().stop(&named(&key)).await.unwrap(),
                Step::Create(key) => {
                    drop(ctx.peer().create(key, Wallet::default(), Placement::Spread).await.unwrap())
                }
            }
        }
        self.balance
    }
}

fn named(key: &str) -> ActorRef<Wallet> {
    ActorRef::new(key).unwrap()
}

fn pay(to: &str, amount: u64) -> Step {
    Step::Pay(to.to_owned(), amount)
}

fn wallets() -> KindOf<Wallet> {
    Kind::of::<Wallet>().handles::<Run>()
}

/// Five peers, with "payer" on peer 3 and "payee" on peer 4.
async fn payer_and_payee(kind: fn() -> KindOf<Wallet>) -> Cluster {
    let cluster = start(5, move |peer| peer.kind(kind())).await;
    for (key, at) in [("payer", 3), ("payee", 4)] {
        cluster.peer(0).create(key, Wallet::default(), Placement::On(cluster.node(at))).await.unwrap();
    }
    cluster
}

async fn run(cluster: &Cluster, key: &str, steps: Vec<Step>) -> Result<u64, CallError> {
    cluster.peer(0).ask_durable(&named(key), Run(steps), PATIENCE).await
}

/// The balance once all retries have had their time.
async fn settled(cluster: &Cluster, key: &str) -> Result<u64, Reason> {
    sleep(5 * SECOND).await;
    run(cluster, key, vec![]).await.map_err(|why| why.reason)
}

fn undelivered(cluster: &Cluster) -> u64 {
    let events = cluster.peers().flat_map(|peer| peer.past_events(0));
    events.map(|past| if let Event::Undelivered { messages, .. } = past.event { messages } else { 0 }).sum()
}

#[test]
fn a_confirmed_stop_survives_a_drain_and_a_crash() {
    on_simulated_ground(async {
        for crashes in [false, true] {
            let mut cluster = payer_and_payee(wallets).await;
            cluster.leave(4).await.unwrap();
            run(&cluster, "payer", vec![pay("payee", 100), Step::Stop]).await.unwrap();
            if crashes {
                cluster.kill(3);
                cluster.replace(3).await.unwrap();
            } else {
                cluster.drain(3).await.unwrap();
            }
            assert_eq!(settled(&cluster, "payer").await, Err(Reason::Stopped));
            cluster.kill(4);
            cluster.restart(4).await.unwrap();
            assert_eq!(settled(&cluster, "payee").await, Ok(100));
            assert_eq!(settled(&cluster, "payer").await, Err(Reason::NoSuchActor));
            cluster.check_invariants().await.unwrap();
            cluster.shutdown().await;
        }
    });
}

#[test]
fn an_actor_that_stops_itself_answers_its_session_and_waits_for_its_receiver() {
    on_simulated_ground(async {
        let mut cluster = payer_and_payee(wallets).await;
        let session = cluster.peer(0).session().await.unwrap();
        cluster.kill(4);
        assert_eq!(session.ask(&named("payer"), Run(vec![pay("payee", 100), Step::Stop])).await, Ok(0));
        sleep(60 * SECOND).await;
        cluster.replace(4).await.unwrap();
        assert_eq!(settled(&cluster, "payee").await, Ok(100));
        assert_eq!(settled(&cluster, "payer").await, Err(Reason::NoSuchActor));
        cluster.shutdown().await;
    });
}

#[test]
fn two_stopping_actors_do_not_wait_for_each_other() {
    on_simulated_ground(async {
        let mut cluster = payer_and_payee(wallets).await;
        let last = |from, to| run(&cluster, from, vec![Step::Work(SECOND), pay(to, 1), Step::Stop]);
        assert_eq!(tokio::join!(last("payer", "payee"), last("payee", "payer")), (Ok(0), Ok(0)));
        assert_eq!(settled(&cluster, "payer").await, Err(Reason::NoSuchActor));
        assert_eq!(settled(&cluster, "payee").await, Err(Reason::NoSuchActor));
        assert_eq!(undelivered(&cluster), 2);
        cluster.shutdown().await;
    });
}

#[test]
fn a_stop_from_outside_delivers_confirmed_messages_first() {
    on_simulated_ground(async {
        for host in ["alive", "just killed", "down"] {
            let mut cluster = payer_and_payee(wallets).await;
            cluster.peer(0).tell(&named("payee"), Run(vec![Step::Work(6 * SECOND)])).await.unwrap();
            run(&cluster, "payer", vec![pay("payee", 100)]).await.unwrap();
            match host {
                "just killed" => cluster.kill(3),
                "down" => lose(&mut cluster, 3, 0).await,
                _ => {}
            }
            cluster.peer(0).stop(&named("payer")).await.unwrap();
            assert_eq!(settled(&cluster, "payee").await, Ok(100), "{host}");
            assert_eq!(undelivered(&cluster), 0, "{host}");
            cluster.shutdown().await;
        }
    });
}

#[test]
fn a_stop_from_outside_reports_the_messages_that_it_drops() {
    on_simulated_ground(async {
        for is_hosted in [true, false] {
            let mut cluster = payer_and_payee(wallets).await;
            lose(&mut cluster, 4, 0).await;
            run(&cluster, "payer", vec![pay("payee", 1), pay("payee", 2)]).await.unwrap();
            if !is_hosted {
                lose(&mut cluster, 3, 0).await;
            }
            cluster.peer(0).stop(&named("payer")).await.unwrap();
            assert_eq!(undelivered(&cluster), 2);
            cluster.shutdown().await;
        }
    });
}

#[test]
fn each_message_goes_to_the_life_that_its_receiver_was_in() {
    on_simulated_ground(async {
        let mut cluster = payer_and_payee(wallets).await;
        let recreate = || [Step::Remove("payee".into()), Step::Create("payee".into())];
        let steps =
            [1, 10, 100].into_iter().flat_map(|amount| recreate().into_iter().chain([pay("payee", amount)]));
        let steps = [pay("payee", 1000)].into_iter().chain(steps).collect();
        // The lanes are restored from the checkpoint that confirmed them.
        cluster.peer(3).ask_durable(&named("payer"), Run(steps), PATIENCE).await.unwrap();
        cluster.kill(3);
        cluster.replace(3).await.unwrap();
        assert_eq!(settled(&cluster, "payee").await, Ok(100));
        assert_eq!(undelivered(&cluster), 3);
        cluster.shutdown().await;
    });
}

#[test]
fn a_message_waits_for_a_creation_that_is_repeated() {
    on_simulated_ground(async {
        let mut cluster = payer_and_payee(|| wallets().created_on_call(|_| Wallet::default())).await;
        // The first name whose home is neither the caller's peer nor the sender's.
        for n in 0.. {
            let key = format!("slow-{n}");
            let (peer, to) = (cluster.peer(0).clone(), named(&key));
            let call = tokio::spawn(async move { peer.ask(&to, Run(vec![])).await });
            sleep(SECOND / 4).await;
            let line =
                cluster.peer(3).actors().into_iter().find(|line| line.id == *named(&key).id()).unwrap();
            let home = cluster.index(&line.home);
            if home == 0 || home == 3 {
                continue;
            }
            run(&cluster, "payer", vec![pay(&key, 10)]).await.unwrap();
            cluster.kill(home);
            cluster.replace(home).await.unwrap();
            call.await.unwrap().unwrap();
            sleep(PATIENCE).await;
            assert_eq!(settled(&cluster, &key).await, Ok(10));
            break;
        }
        cluster.shutdown().await;
    });
}

#[test]
fn a_message_waits_for_a_creation_that_is_in_progress() {
    on_simulated_ground(async {
        let mut cluster = payer_and_payee(wallets).await;
        let paid = async {
            sleep(SECOND / 4).await;
            run(&cluster, "payer", vec![pay("slow", 10)]).await
        };
        let (created, paid) =
            tokio::join!(cluster.peer(0).create("slow", Wallet::default(), Placement::Here), paid);
        assert!(created.is_ok() && paid.is_ok());
        assert_eq!(settled(&cluster, "slow").await, Ok(10));
        cluster.shutdown().await;
    });
}

#[test]
fn a_departure_waits_for_the_messages_of_an_actor_that_is_being_stopped() {
    on_simulated_ground(async {
        for drains in [true, false] {
            let mut cluster = payer_and_payee(wallets).await;
            let peer = cluster.peer(0).clone();
            peer.tell(&named("payee"), Run(vec![Step::Work(3 * SECOND)])).await.unwrap();
            run(&cluster, "payer", vec![pay("payee", 100)]).await.unwrap();
            let stopped = tokio::spawn(async move { peer.stop(&named("payer")).await });
            sleep(SECOND / 4).await;
            if drains { cluster.drain(3).await } else { cluster.leave(3).await }.unwrap();
            stopped.await.unwrap().unwrap();
            assert_eq!(settled(&cluster, "payee").await, Ok(100));
            cluster.shutdown().await;
        }
    });
}

#[test]
fn a_handler_that_stops_the_sender_of_its_message_does_not_wait_for_itself() {
    on_simulated_ground(async {
        for host in ["another peer", "the same peer", "dead"] {
            let mut cluster = payer_and_payee(wallets).await;
            if host == "the same peer" {
                cluster.peer(0).move_to(&named("payer"), &cluster.node(4)).await.unwrap();
            }
            let begun = Instant::now();
            run(&cluster, "payer", vec![Step::Resign("payee".into())]).await.unwrap();
            sleep(SECOND / 4).await;
            if host == "dead" {
                cluster.kill(3);
            }
            assert_eq!(run(&cluster, "payee", vec![]).await, Ok(1), "{host}");
            took_at_most(9 * SECOND, begun, host);
            assert_eq!(settled(&cluster, "payer").await, Err(Reason::NoSuchActor), "{host}");
            assert_eq!(settled(&cluster, "payee").await, Ok(1), "{host}");
            cluster.shutdown().await;
        }
    });
}

#[test]
fn an_actor_that_is_stopped_while_its_first_call_creates_it_stays_stopped() {
    on_simulated_ground(async {
        let mut cluster = payer_and_payee(|| wallets().created_on_first_call(|_| Wallet::default())).await;
        let stopped = async {
            sleep(SECOND / 4).await;
            cluster.peer(0).stop(&named("slow")).await
        };
        let (called, stopped) = tokio::join!(run(&cluster, "slow", vec![]), stopped);
        assert!(called.is_err() && stopped.is_ok(), "{called:?}, {stopped:?}");
        assert_eq!(settled(&cluster, "slow").await, Err(Reason::NoSuchActor));
        cluster.shutdown().await;
    });
}
