//! What ends by itself after hours.

use serde::{Deserialize, Serialize};
use standin::actor::{Context, Handler, Kind, Message};
use standin::limits::{FORGOTTEN_AFTER, IDLE_SWEEP, REPLIES_BEFORE_SWEEP, SESSION_EXPIRY, SESSIONS_LOOK};
use standin::testing::Cluster;
use standin::{Builder, Placement, Reason};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

use crate::support::*;

const MINUTE: Duration = Duration::from_secs(60);

/// Lets time pass, and all go on.
async fn pass(cluster: &Cluster, time: Duration) {
    cluster.suspend_all(time).await;
    cluster.everything_lives_again().await.unwrap();
}

/// Updates the first three, one after the other: nobody has seen for itself what was before.
async fn restart_each(cluster: &mut Cluster) {
    for at in 0..3 {
        cluster.kill(at);
        cluster.restart(at).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
    }
}

/// Who is a member besides the first three.
fn others(cluster: &Cluster) -> BTreeSet<usize> {
    let members = cluster.peer(0).status().members;
    members.keys().map(|node| cluster.index(node)).filter(|at| *at > 2).collect()
}

/// A long reply.
#[derive(Serialize, Deserialize)]
struct Tell(usize);

impl Message for Tell {
    const NAME: &'static str = "tell";
    type Reply = String;
}

impl Handler<Tell> for Counter {
    async fn handle(&mut self, Tell(bytes): Tell, _: &mut Context<Self>) -> String {
        "x".repeat(bytes)
    }
}

#[test]
fn an_actor_that_kept_a_long_reply_writes_nothing_more_once_its_client_has_it() {
    on_simulated_ground(async {
        let kinds = |peer: Builder| peer.kind(Kind::of::<Counter>().handles::<Add>().handles::<Tell>());
        let cluster = start(3, kinds).await;
        let name = counter(&cluster, 0, "apples", 0).await;
        let session = cluster.peer(1).session().await.unwrap();
        assert_eq!(
            session.ask(&name, Tell(2 * REPLIES_BEFORE_SWEEP)).await.unwrap().len(),
            2 * REPLIES_BEFORE_SWEEP
        );
        assert_eq!(session.ask(&name, Add(1)).await, Ok(1));
        sleep(IDLE_SWEEP + MINUTE / 6).await;
        let written = cluster.peer(0).status().applied;
        sleep(MINUTE / 6).await;
        assert_eq!(cluster.peer(0).status().applied, written);
    });
}

#[test]
fn names_that_nobody_needs_are_forgotten_when_they_have_been_away_for_long() {
    on_simulated_ground(async {
        let (left, dead) = FORGOTTEN_AFTER;
        let mut cluster = cluster(6).await;
        cluster.expect_wild_clocks();
        let needed = counter(&cluster, 4, "apples", 1).await;
        cluster.leave(5).await.unwrap();
        lose(&mut cluster, 4, 0).await;
        lose(&mut cluster, 3, 0).await;
        pass(&cluster, left - 5 * MINUTE).await;
        assert_eq!(others(&cluster), [3, 4, 5].into());
        pass(&cluster, 10 * MINUTE).await;
        until("who has left is forgotten", || others(&cluster) == [3, 4].into()).await;
        for _ in 0..2 {
            restart_each(&mut cluster).await;
            pass(&cluster, (dead - left - 10 * MINUTE) / 2).await;
        }
        assert_eq!(others(&cluster), [3, 4].into());
        pass(&cluster, 10 * MINUTE).await;
        until("so is the dead", || others(&cluster) == [4].into()).await;
        // An actor waits for the other one.
        pass(&cluster, 2 * left).await;
        assert_eq!(others(&cluster), [4].into());
        cluster.peer(0).stop(&needed).await.unwrap();
        pass(&cluster, left).await;
        until("so is that, when nobody needs it any more", || others(&cluster).is_empty()).await;
        let name = cluster.peer(0).create("pears", Counter { n: 1 }, Placement::Here).await.unwrap();
        assert_eq!(add(&cluster, 1, &name, 1).await, 2);
        cluster.shutdown().await;
    });
}

/// Each leader would give them an hour more, if it went by what it has seen since it leads.
#[test]
fn sessions_of_lost_processes_end_in_time_though_peers_are_restarted() {
    on_simulated_ground(async {
        sessions_end_in_time(true).await;
        sessions_end_in_time(false).await;
    });
}

async fn sessions_end_in_time(is_replaced: bool) {
    let mut cluster = cluster(4).await;
    cluster.expect_wild_clocks();
    let name = counter(&cluster, 0, "apples", 0).await;
    let mut ids = vec![];
    for _ in 0..2 {
        let session = cluster.peer(3).session().await.unwrap();
        session.ask(&name, Add(1)).await.unwrap();
        ids.push(session.id());
        // Its process is to die with it.
        std::mem::forget(session);
    }
    lose(&mut cluster, 3, 0).await;
    if is_replaced {
        cluster.replace(3).await.unwrap();
    }
    for _ in 0..2 {
        pass(&cluster, SESSION_EXPIRY / 2 - MINUTE).await;
        restart_each(&mut cluster).await;
    }
    let kept = cluster.peer(1).resume_session(ids[0], 2).await.unwrap();
    assert_eq!(kept.ask(&name, Add(1)).await, Ok(3));
    pass(&cluster, 3 * MINUTE).await;
    sleep(2 * SESSIONS_LOOK).await;
    let gone = cluster.peer(1).resume_session(ids[1], 2).await.err().map(|e| e.reason);
    assert_eq!(gone, Some(Reason::NoSuchSession));
    assert_eq!(kept.ask(&name, Add(1)).await, Ok(4));
    cluster.shutdown().await;
}
