//! Deferred replies when callers retry late or time out, and when the actor is restored in between.

use serde::{Deserialize, Serialize};
use serde_json::json;
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message, ReplyTo};
use standin::identity::Role;
use standin::limits::{LATE_REPLIES_BYTES, MAX_LATE_REPLIES};
use standin::testing::Cluster;
use standin::{CallError, Outcome, Placement, Reason};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::support::*;

const SECOND: Duration = Duration::from_secs(1);

/// Gives each item to one caller, the most recent one first.
#[derive(Default, Serialize, Deserialize)]
struct Shelf {
    items: Vec<String>,
    callers: Vec<ReplyTo<String>>,
    takes: usize,
}

impl Actor for Shelf {
    const KIND: &'static str = "shelf";
}

#[derive(Serialize, Deserialize)]
struct Take(u8);

impl Message for Take {
    const NAME: &'static str = "take";
    type Reply = String;
    const REPLIES_LATER: bool = true;
}

impl Handler<Take> for Shelf {
    async fn handle_later(&mut self, _: Take, caller: ReplyTo<String>, ctx: &mut Context<Self>) {
        self.takes += 1;
        match self.items.pop() {
            Some(item) => self.items.extend(ctx.reply(&caller, item).err()),
            None => self.callers.push(caller),
        }
    }
}

/// Offers an item after a delay, and returns how many takes were handled and how many items are left.
#[derive(Serialize, Deserialize)]
struct Put(Option<String>, Duration);

impl Message for Put {
    const NAME: &'static str = "put";
    type Reply = (usize, usize);
}

impl Handler<Put> for Shelf {
    async fn handle(&mut self, Put(mut item, delay): Put, ctx: &mut Context<Self>) -> (usize, usize) {
        sleep(delay).await;
        while item.is_some()
            && let Some(caller) = self.callers.pop()
        {
            item = item.and_then(|item| ctx.reply(&caller, item).err());
        }
        self.items.extend(item);
        (self.takes, self.items.len())
    }
}

/// Stops the shelf after offering an item.
#[derive(Serialize, Deserialize)]
struct Close(Option<String>);

impl Message for Close {
    const NAME: &'static str = "close";
    type Reply = (usize, usize);
}

impl Handler<Close> for Shelf {
    async fn handle(&mut self, Close(item): Close, ctx: &mut Context<Self>) -> (usize, usize) {
        ctx.stop();
        self.handle(Put(item, Duration::ZERO), ctx).await
    }
}

/// Stops the shelf after sending a reliable message to another one.
#[derive(Serialize, Deserialize)]
struct HandOver(ActorRef<Shelf>);

impl Message for HandOver {
    const NAME: &'static str = "hand_over";
    type Reply = ();
}

impl Handler<HandOver> for Shelf {
    async fn handle(&mut self, HandOver(heir): HandOver, ctx: &mut Context<Self>) {
        ctx.send(&heir, Put(Some("item".into()), Duration::ZERO)).unwrap();
        ctx.stop();
    }
}

/// Four peers, of which the last hosts the shelf.
async fn shelf(state: Shelf) -> (Cluster, ActorRef<Shelf>) {
    let kind = || Kind::of::<Shelf>().handles::<Take>().handles::<Put>().handles::<Close>();
    let kind = move || kind().handles::<HandOver>().created_on_call(|_| Shelf::default());
    let cluster = start(4, move |peer| peer.kind(kind()).clients("127.0.0.1:0".parse().unwrap())).await;
    let shelf = cluster.peer(0).create("s", state, Placement::On(cluster.node(3))).await.unwrap();
    (cluster, shelf)
}

async fn put(cluster: &Cluster, shelf: &ActorRef<Shelf>, item: Option<&str>) -> (usize, usize) {
    cluster.peer(0).ask_durable(shelf, Put(item.map(str::to_owned), Duration::ZERO), PATIENCE).await.unwrap()
}

fn take(
    cluster: &Cluster,
    shelf: &ActorRef<Shelf>,
    timeout: Duration,
) -> JoinHandle<Result<String, CallError>> {
    let (peer, shelf) = (cluster.peer(2).clone(), shelf.clone());
    tokio::spawn(async move { peer.ask_within(&shelf, Take(0), timeout).await })
}

/// Enough calls to evict every earlier reply.
async fn churn(cluster: &Cluster, shelf: &ActorRef<Shelf>) -> usize {
    let calls = MAX_LATE_REPLIES + 100;
    for _ in 0..calls {
        cluster.peer(3).ask(shelf, Put(Some("other".into()), Duration::ZERO)).await.unwrap();
        cluster.peer(3).ask_within(shelf, Take(0), 600 * SECOND).await.unwrap();
    }
    calls
}

#[test]
fn a_caller_that_was_disconnected_gets_its_reply_and_is_handled_once() {
    on_simulated_ground(async {
        for caller in ["peer", "session", "client"] {
            let (mut cluster, shelf) = shelf(Shelf::default()).await;
            let (session, to) = (cluster.peer(2).session().await.unwrap(), shelf.clone());
            let client = cluster.client(Role::Client, "worker").await.unwrap();
            let call = match caller {
                "peer" => take(&cluster, &shelf, PATIENCE),
                "session" => tokio::spawn(async move { session.ask(&to, Take(0)).await }),
                _ => tokio::spawn(async move { client.ask(&to, Take(0)).await }),
            };
            sleep(SECOND).await;
            cluster.isolate(2);
            (0..4).for_each(|at| cluster.cut_off_clients(at));
            put(&cluster, &shelf, Some("first")).await;
            sleep(3 * SECOND).await;
            put(&cluster, &shelf, Some("second")).await;
            sleep(12 * SECOND).await;
            cluster.heal_all();
            assert_eq!(call.await.unwrap().as_deref(), Ok("first"), "{caller}");
            assert_eq!(put(&cluster, &shelf, None).await, (1, 1), "{caller}");
            cluster.shutdown().await;
        }
    });
}

#[test]
fn a_retry_whose_reply_was_evicted_fails_and_is_not_handled_again() {
    on_simulated_ground(async {
        for is_large in [true, false] {
            let (mut cluster, shelf) = shelf(Shelf::default()).await;
            let call = take(&cluster, &shelf, 120 * SECOND);
            sleep(SECOND).await;
            cluster.isolate(2);
            put(&cluster, &shelf, Some(&"x".repeat(if is_large { LATE_REPLIES_BYTES } else { 1 }))).await;
            let others = if is_large { 0 } else { churn(&cluster, &shelf).await };
            sleep(15 * SECOND).await;
            put(&cluster, &shelf, Some("second")).await;
            cluster.peer(0).move_to(&shelf, &cluster.node(1)).await.unwrap();
            cluster.heal_all();
            assert_eq!(call.await.unwrap().map_err(|why| why.reason), Err(Reason::ReplyGone));
            assert_eq!(put(&cluster, &shelf, None).await, (1 + others, 1));
            cluster.shutdown().await;
        }
    });
}

#[test]
fn a_recent_call_that_a_crash_undid_is_handled_although_older_replies_were_evicted() {
    on_simulated_ground(async {
        let (mut cluster, shelf) = shelf(Shelf::default()).await;
        let others = churn(&cluster, &shelf).await;
        put(&cluster, &shelf, None).await;
        sleep(SECOND / 2).await;
        let call = take(&cluster, &shelf, PATIENCE);
        sleep(SECOND / 20).await;
        cluster.kill(3);
        cluster.replace(3).await.unwrap();
        put(&cluster, &shelf, Some("item")).await;
        assert_eq!(call.await.unwrap().as_deref(), Ok("item"));
        assert_eq!(put(&cluster, &shelf, None).await, (others + 1, 0));
        cluster.shutdown().await;
    });
}

#[test]
fn evicted_replies_to_a_client_do_not_fail_recent_calls_that_a_crash_undid() {
    on_simulated_ground(async {
        // More replies are evicted than the actor has watermarks.
        let others = 2 * MAX_LATE_REPLIES + 200;
        let (mut cluster, shelf) =
            shelf(Shelf { items: vec!["other".into(); others], ..Shelf::default() }).await;
        let busy = cluster.client(Role::Client, "busy").await.unwrap();
        let idle = cluster.client(Role::Client, "idle").await.unwrap();
        for _ in 0..others {
            busy.ask_within(&shelf, Take(0), 600 * SECOND).await.unwrap();
        }
        idle.ask(&shelf, Put(None, Duration::ZERO)).await.unwrap();
        put(&cluster, &shelf, None).await;
        sleep(SECOND / 2).await;
        let mut calls = vec![take(&cluster, &shelf, 120 * SECOND)];
        for client in [&busy, &idle] {
            let (client, to) = (client.clone(), shelf.clone());
            calls.push(tokio::spawn(async move { client.ask_within(&to, Take(0), 120 * SECOND).await }));
        }
        sleep(SECOND / 20).await;
        cluster.kill(3);
        cluster.replace(3).await.unwrap();
        for _ in 0..calls.len() {
            put(&cluster, &shelf, Some("item")).await;
        }
        for call in calls {
            assert_eq!(call.await.unwrap().as_deref(), Ok("item"));
        }
        assert_eq!(put(&cluster, &shelf, None).await, (others + 3, 0));
        cluster.shutdown().await;
    });
}

#[test]
fn a_caller_that_timed_out_does_not_wait_again_after_a_restore() {
    on_simulated_ground(async {
        for way in ["move", "drain", "replacement", "timeout while down", "restart of all"] {
            let (mut cluster, shelf) = shelf(Shelf::default()).await;
            let call = take(&cluster, &shelf, 10 * SECOND);
            sleep(3 * SECOND).await;
            match way {
                "timeout while down" => cluster.kill(3),
                "restart of all" => (0..4).for_each(|at| cluster.kill(at)),
                _ => {}
            }
            sleep(8 * SECOND).await;
            call.abort();
            match way {
                "move" => cluster.peer(0).move_to(&shelf, &cluster.node(1)).await.unwrap(),
                "drain" => cluster.drain(3).await.unwrap(),
                "restart of all" => {
                    for at in 0..4 {
                        cluster.restart_unjoined(at).await.unwrap();
                    }
                    cluster.everything_lives_again().await.unwrap();
                }
                _ => {
                    cluster.kill(3);
                    cluster.replace(3).await.unwrap();
                }
            }
            assert_eq!(put(&cluster, &shelf, Some("item")).await, (1, 1), "{way}");
            cluster.shutdown().await;
        }
    });
}

#[test]
fn a_disconnected_caller_keeps_its_long_deadline_across_a_move() {
    on_simulated_ground(async {
        let (mut cluster, shelf) = shelf(Shelf::default()).await;
        let call = take(&cluster, &shelf, 120 * SECOND);
        sleep(SECOND).await;
        cluster.isolate(2);
        cluster.peer(0).move_to(&shelf, &cluster.node(1)).await.unwrap();
        sleep(40 * SECOND).await;
        assert_eq!(put(&cluster, &shelf, Some("item")).await, (1, 0));
        cluster.heal_all();
        assert_eq!(call.await.unwrap().as_deref(), Ok("item"));
        cluster.shutdown().await;
    });
}

#[test]
fn time_in_the_mailbox_counts_against_the_deadline() {
    on_simulated_ground(async {
        let (mut cluster, shelf) = shelf(Shelf::default()).await;
        cluster.peer(3).tell(&shelf, Put(Some("item".into()), 5 * SECOND)).await.unwrap();
        assert_eq!(take(&cluster, &shelf, SECOND).await.unwrap().unwrap_err().reason, Reason::Deadline);
        assert_eq!(put(&cluster, &shelf, None).await, (1, 1));
        cluster.shutdown().await;
    });
}

#[test]
fn an_untyped_call_has_its_own_number_and_deadline() {
    on_simulated_ground(async {
        // Release 2a3b924 counted such calls from zero in each process, and states still hold those numbers.
        let stale = (0..1000).map(|n| serde_json::from_value(json!([u64::MAX, n])).unwrap()).collect();
        let (mut cluster, shelf) = shelf(Shelf { callers: stale, ..Shelf::default() }).await;
        let client = cluster.client(Role::Client, "shell").await.unwrap();
        let timed_out = client.ask_raw("shelf", "s", "take", &json!(0), SECOND).await;
        assert_eq!(timed_out.unwrap_err().reason, Reason::Deadline);
        sleep(SECOND).await;
        assert_eq!(put(&cluster, &shelf, Some("item")).await, (1, 1));
        assert_eq!(client.ask_raw("shelf", "s", "take", &json!(0), SECOND).await, Ok(json!("item")));
        cluster.shutdown().await;
    });
}

#[test]
fn a_waiting_call_does_not_recreate_an_actor_that_stops_itself() {
    on_simulated_ground(async {
        let (mut cluster, shelf) = shelf(Shelf::default()).await;
        let (client, to) = (cluster.client(Role::Client, "worker").await.unwrap(), shelf.clone());
        let calls =
            [take(&cluster, &shelf, PATIENCE), tokio::spawn(async move { client.ask(&to, Take(0)).await })];
        sleep(SECOND).await;
        assert_eq!(cluster.peer(0).ask(&shelf, Close(None)).await, Ok((2, 0)));
        for call in calls {
            assert_eq!(call.await.unwrap().map_err(|why| why.reason), Err(Reason::Stopped));
        }
        sleep(SECOND).await;
        assert!(cluster.peer(0).actors().is_empty());
        cluster.shutdown().await;
    });
}

#[test]
fn a_waiting_call_fails_while_its_stopping_actor_still_delivers_messages() {
    on_simulated_ground(async {
        let (mut cluster, shelf) = shelf(Shelf::default()).await;
        let peer = cluster.peer(0).clone();
        let heir = peer.create("heir", Shelf::default(), Placement::On(cluster.node(1))).await.unwrap();
        cluster.leave(1).await.unwrap();
        let call = take(&cluster, &shelf, PATIENCE);
        sleep(SECOND).await;
        peer.ask_durable(&shelf, HandOver(heir.clone()), PATIENCE).await.unwrap();
        assert_eq!(call.await.unwrap(), Err(CallError::unknown(Reason::Stopped)));
        assert!(peer.actors().iter().any(|line| line.id == *shelf.id()), "it waits for the receiver");
        cluster.restart(1).await.unwrap();
        assert_eq!(take(&cluster, &heir, PATIENCE).await.unwrap().as_deref(), Ok("item"));
        cluster.shutdown().await;
    });
}

#[test]
fn a_new_actor_does_not_handle_the_retry_of_a_call_to_its_predecessor() {
    on_simulated_ground(async {
        let (mut cluster, shelf) = shelf(Shelf::default()).await;
        let call = take(&cluster, &shelf, 60 * SECOND);
        sleep(SECOND).await;
        cluster.isolate(2);
        assert_eq!(put(&cluster, &shelf, Some("item")).await, (1, 0));
        cluster.peer(0).stop(&shelf).await.unwrap();
        cluster.peer(3).create("s", Shelf::default(), Placement::Here).await.unwrap();
        sleep(15 * SECOND).await;
        cluster.heal_all();
        assert_eq!(call.await.unwrap().map_err(|why| why.reason), Err(Reason::Stopped));
        assert_eq!(put(&cluster, &shelf, None).await, (0, 0));
        cluster.shutdown().await;
    });
}

#[test]
fn a_clients_retry_reaches_only_the_actor_that_it_was_meant_for() {
    on_simulated_ground(async {
        for is_recreated in [true, false] {
            let (mut cluster, _) = shelf(Shelf::default()).await;
            let client = cluster.client(Role::Client, "worker").await.unwrap();
            let (peer, home) = (cluster.peer(0).clone(), Placement::On(cluster.node(3)));
            // It is newer than all that the client knows.
            let shelf = peer.create("new", Shelf::default(), home.clone()).await.unwrap();
            let cut_off = |cluster: &Cluster| (0..4).for_each(|at| cluster.cut_off_clients(at));
            if !is_recreated {
                cut_off(&cluster);
            }
            let to = shelf.clone();
            let call = tokio::spawn(async move { client.ask_within(&to, Take(0), 120 * SECOND).await });
            sleep(SECOND).await;
            cut_off(&cluster);
            assert_eq!(put(&cluster, &shelf, Some("item")).await.0, usize::from(is_recreated));
            if is_recreated {
                peer.stop(&shelf).await.unwrap();
                peer.create("new", Shelf { items: vec!["other".into()], ..Shelf::default() }, home)
                    .await
                    .unwrap();
            }
            sleep(40 * SECOND).await;
            cluster.heal_all();
            let expected =
                if is_recreated { Err(CallError::unknown(Reason::Stopped)) } else { Ok("item".into()) };
            assert_eq!(call.await.unwrap(), expected);
            assert_eq!(put(&cluster, &shelf, None).await.0, usize::from(!is_recreated));
            cluster.shutdown().await;
        }
    });
}

#[test]
fn the_retry_of_a_call_does_not_recreate_its_stopped_actor() {
    on_simulated_ground(async {
        let (mut cluster, shelf) = shelf(Shelf::default()).await;
        let call = take(&cluster, &shelf, 60 * SECOND);
        sleep(SECOND).await;
        cluster.isolate(2);
        cluster.peer(0).stop(&shelf).await.unwrap();
        sleep(15 * SECOND).await;
        cluster.heal_all();
        assert_eq!(call.await.unwrap(), Err(CallError::unknown(Reason::Stopped)));
        sleep(SECOND).await;
        assert!(cluster.peer(0).actors().is_empty());
        cluster.shutdown().await;
    });
}

#[test]
fn a_call_that_created_its_actor_is_handled_again_after_a_rollback() {
    on_simulated_ground(async {
        let (mut cluster, _) = shelf(Shelf::default()).await;
        // The first name whose home is neither the caller's peer nor the producer's.
        for n in 0.. {
            let shelf = ActorRef::<Shelf>::new(format!("new-{n}")).unwrap();
            let call = take(&cluster, &shelf, PATIENCE);
            sleep(SECOND / 4).await;
            let line = cluster.peer(0).actors().into_iter().find(|line| line.id == *shelf.id()).unwrap();
            let home = cluster.index(&line.home);
            if home == 0 || home == 2 {
                continue;
            }
            cluster.kill(home);
            cluster.replace(home).await.unwrap();
            put(&cluster, &shelf, Some("item")).await;
            assert_eq!(call.await.unwrap().as_deref(), Ok("item"));
            break;
        }
        cluster.shutdown().await;
    });
}

#[test]
fn a_stopping_actor_waits_briefly_for_the_retry_of_a_caller_that_it_has_answered() {
    on_simulated_ground(async {
        for returns in [true, false] {
            let (mut cluster, shelf) = shelf(Shelf::default()).await;
            let call = take(&cluster, &shelf, PATIENCE);
            sleep(SECOND).await;
            if !returns {
                call.abort();
                cluster.kill(2);
            }
            cluster.peer(1).move_to(&shelf, &cluster.node(1)).await.unwrap();
            let closed = cluster.peer(1).ask_durable(&shelf, Close(Some("item".into())), PATIENCE).await;
            assert_eq!(closed, Ok((1, 0)));
            if returns {
                assert_eq!(call.await.unwrap().as_deref(), Ok("item"));
            }
            until("the shelf has ended", || cluster.peer(1).actors().is_empty()).await;
            cluster.shutdown().await;
        }
    });
}

#[test]
fn a_reply_given_by_a_durable_call_is_not_rolled_back() {
    on_simulated_ground(async {
        let (mut cluster, shelf) = shelf(Shelf::default()).await;
        let call = take(&cluster, &shelf, PATIENCE);
        sleep(3 * SECOND).await;
        let (peer, to) = (cluster.peer(0).clone(), shelf.clone());
        let item = Put(Some("item".into()), Duration::ZERO);
        tokio::spawn(async move { peer.ask_durable(&to, item, PATIENCE).await });
        assert_eq!(call.await.unwrap().as_deref(), Ok("item"));
        cluster.kill(3);
        cluster.replace(3).await.unwrap();
        assert_eq!(put(&cluster, &shelf, Some("second")).await, (1, 1));
        cluster.shutdown().await;
    });
}

#[test]
fn the_previous_owner_of_a_session_makes_no_deferred_calls() {
    on_simulated_ground(async {
        let (mut cluster, shelf) = shelf(Shelf::default()).await;
        let client = cluster.client(Role::Client, "worker").await.unwrap();
        let (inside, outside) = (cluster.peer(2).session().await.unwrap(), client.session().await.unwrap());
        let ids = [inside.id(), outside.id()];
        put(&cluster, &shelf, Some("item")).await;
        assert_eq!(outside.ask(&shelf, Take(0)).await.as_deref(), Ok("item"));
        let resumed = async {
            sleep(SECOND).await;
            let resume = |id| cluster.peer(0).resume_session(id, 1);
            (resume(ids[0]).await.unwrap(), resume(ids[1]).await.unwrap())
        };
        let (waiting, _owners) = tokio::join!(inside.ask(&shelf, Take(0)), resumed);
        assert_eq!(waiting.map_err(|why| why.reason), Err(Reason::SessionTaken));
        for answer in [inside.ask(&shelf, Take(0)).await, outside.ask(&shelf, Take(0)).await] {
            assert_eq!(answer, Err(CallError::not_executed(Reason::SessionTaken)));
        }
        assert_eq!(put(&cluster, &shelf, None).await, (2, 0));
        cluster.shutdown().await;
    });
}

#[test]
fn a_handled_call_that_times_out_during_a_move_is_not_reported_as_not_executed() {
    on_simulated_ground(async {
        let (cluster, shelf) = shelf(Shelf::default()).await;
        // Each deadline falls at another point of the move, or of the retries that follow it.
        let margins = (0..120).map(Duration::from_millis);
        let calls = margins.flat_map(|margin| cluster.peers().map(move |peer| (peer.clone(), margin)));
        let calls = calls.map(|(peer, margin)| {
            let shelf = shelf.clone();
            tokio::spawn(async move { peer.ask_within(&shelf, Take(0), SECOND + margin).await })
        });
        let calls: Vec<_> = calls.collect();
        sleep(SECOND).await;
        assert_eq!(put(&cluster, &shelf, None).await, (calls.len(), 0));
        cluster.peer(0).move_to(&shelf, &cluster.node(1)).await.unwrap();
        for call in calls {
            let error = call.await.unwrap().unwrap_err();
            assert_eq!(error.outcome, Outcome::Unknown, "{error}");
        }
    });
}
