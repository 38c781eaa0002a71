//! Reports, metrics and health checks claim no more than a peer knows, and name what is wrong.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, Context, Handler, Kind};
use standin::report::MemberState;
use standin::testing::{Cluster, World};
use standin::{Builder, Outcome, Peer, Placement};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime;

use crate::support::machines::{Machines, addr};
use crate::support::*;

const ALL_IS_WELL: &str = "Any one machine may die now, but not two at the same time.";

async fn until_headline_has(peer: &Peer, text: &str) {
    until(text, || peer.report().headline().contains(text)).await;
}

fn with_http(peer: Builder) -> Builder {
    counters(peer).http(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
}

#[test]
fn a_peer_without_a_majority_promises_nothing() {
    on_either_ground(async {
        let mut cluster = cluster(5).await;
        cluster.partition(&[0, 1], &[2, 3, 4]);
        let peer = cluster.peer(0);
        until("the lease ends", || !peer.report().holds_lease).await;
        let report = peer.report();
        assert_eq!(report.spare_machines, None);
        assert!(!report.headline().contains("may die"), "{}", report.headline());
        assert!(report.members.values().all(|member| member.if_it_dies.majority));
        assert!(peer.what_if(&[cluster.node(1)]).if_restarted().is_forbidding());

        until("the cause is known", || peer.report().obstacle.is_some()).await;
        cluster.heal_all();
        until("the lease is back", || peer.report().holds_lease).await;
        assert_eq!(peer.report().obstacle, None);
        until_headline_has(peer, "Any 2 machines may die now").await;
        cluster.shutdown().await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_of_a_peer_without_a_majority_count_nothing_as_working() {
    let mut cluster = Cluster::start(3, with_http).await.unwrap();
    counter(&cluster, 0, "apples", 0).await;
    let addr = cluster.peer(0).http_addr().unwrap();
    http::until(addr, "/metrics", |_, body| body.contains("standin_actors{state=\"running\"} 1")).await;
    cluster.kill(1);
    cluster.kill(2);
    let metrics = http::until(addr, "/metrics", |_, body| body.contains("standin_lease_held 0")).await;
    for line in [
        "standin_spare_machines 0",
        "standin_members{state=\"up\"} 0",
        "standin_actors{state=\"running\"} 0",
        "standin_actors{state=\"unknown\"} 1",
    ] {
        assert!(metrics.lines().any(|found| found == line), "no {line} in\n{metrics}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_a_blocked_link() {
    let mut cluster = Cluster::start(3, with_http).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let addr = cluster.peer(leader).http_addr().unwrap();
    let is_zero = |body: &str| body.lines().any(|line| line == "standin_links_blocked 0");
    http::until(addr, "/metrics", |_, body| is_zero(body)).await;
    let from = other_than(&cluster, &[leader]);
    let to = other_than(&cluster, &[leader, from]);
    let apples = counter(&cluster, to, "apples", 0).await;
    cluster.cut(from, to);
    // Only links that are in use are checked.
    let peer = cluster.peer(from).clone();
    let calls = tokio::spawn(async move {
        loop {
            drop(peer.ask(&apples, Add(0)).await);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    http::until(addr, "/metrics", |status, body| status == 200 && !is_zero(body)).await;
    calls.abort();
    cluster.heal_all();
    http::until(addr, "/metrics", |_, body| is_zero(body)).await;
    cluster.shutdown().await;
}

#[test]
fn blocked_actor_threads_show_in_readiness_and_in_the_report() {
    static UNBLOCKED: Latch = Latch::new(false);
    let actors = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let mut cluster = actors.block_on(Cluster::start(1, with_http)).unwrap();
    let (peer, addr) = (cluster.peer(0), cluster.peer(0).http_addr().unwrap());
    // The checks need timers and sockets that work while the actors' runtime is blocked.
    runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        http::until(addr, "/health/ready", |status, _| status == 200).await;
        actors.spawn(async { UNBLOCKED.wait() });
        http::until(addr, "/health/ready", |status, body| status == 503 && body.contains("blocked")).await;
        until_headline_has(peer, "peer-1 runs no actors").await;
        // Only a probe that sets a limit takes a busy peer for dead.
        let limited = |seconds: &str| format!("/health/live?max_blocked_seconds={seconds}");
        http::until(addr, &limited("10"), |status, body| status == 503 && body.contains("blocked")).await;
        http::until(addr, &limited("600"), |status, _| status == 200).await;
        http::until(addr, &limited("soon"), |status, _| status == 400).await;
        http::until(addr, "/health/live", |status, _| status == 200).await;
        UNBLOCKED.set(true);
        http::until(addr, "/health/ready", |status, _| status == 200).await;
        until("the report is clear", || !peer.report().headline().contains("blocked")).await;
    });
    actors.block_on(cluster.shutdown());
}

/// One kind before and after it gained a field without a default.
#[derive(Serialize, Deserialize)]
struct Stock {
    n: u64,
}

#[derive(Serialize, Deserialize)]
struct PricedStock {
    n: u64,
    price: u64,
}

impl Actor for Stock {
    const KIND: &'static str = "stock";
}

impl Actor for PricedStock {
    const KIND: &'static str = "stock";
}

impl Handler<Add> for Stock {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        self.n + n
    }
}

#[test]
fn a_state_that_cannot_be_read_is_named_by_calls_and_reports() {
    on_either_ground(async {
        let is_upgraded = Arc::new(AtomicBool::new(false));
        let upgraded = is_upgraded.clone();
        let mut cluster = start(3, move |peer| match upgraded.load(Ordering::Relaxed) {
            true => peer.kind(Kind::of::<PricedStock>()),
            false => peer.kind(Kind::of::<Stock>().handles::<Add>()),
        })
        .await;
        let home = Placement::On(cluster.node(2)).down(standin::actor::FailoverPolicy::Wait);
        let stock = cluster.peer(0).create("nails", Stock { n: 7 }, home).await.unwrap();
        is_upgraded.store(true, Ordering::Relaxed);
        cluster.stop(2).await;
        cluster.restart(2).await.unwrap();

        let error = cluster.peer(0).ask_within(&stock, Add(0), Duration::from_secs(5)).await.unwrap_err();
        assert_eq!(error.outcome, Outcome::NotExecuted);
        assert!(error.to_string().contains("missing field `price`"), "{error}");
        let headline = cluster.peer(1).report().headline();
        assert!(
            headline.contains("1 actor waits for a program") && !headline.contains("a machine"),
            "{headline}"
        );
        assert!(headline.contains("peer-3 cannot restore actors of kind stock"), "{headline}");

        is_upgraded.store(false, Ordering::Relaxed);
        cluster.stop(2).await;
        cluster.restart(2).await.unwrap();
        assert_eq!(cluster.peer(0).ask(&stock, Add(0)).await, Ok(7));
        until("the report is clear", || cluster.peer(1).report().headline() == ALL_IS_WELL).await;
        cluster.shutdown().await;
    });
}

#[test]
fn a_member_that_the_leader_cannot_reach_is_reported_by_all() {
    on_simulated_ground(async {
        let mut machines = Machines::new(3);
        for at in 0..3 {
            machines.start(at, addr(at), [addr(0)], at == 0).await;
            machines.peer(at).joined(PATIENCE).await.unwrap();
        }
        machines.start_as(3, addr(3), |peer| peer.contacts([addr(0)]).advertise(addr(9))).await;
        for peer in machines.peers() {
            until_headline_has(peer, &format!("cannot reach it at {}", addr(9))).await;
        }
        machines.kill(3);
        machines.start(3, addr(3), [addr(0)], false).await;
        until("the report is clear", || machines.peer(1).report().headline() == ALL_IS_WELL).await;
    });
}

#[test]
fn a_peer_that_cannot_join_reports_why() {
    on_simulated_ground(async {
        let mut machines = Machines::new(4);
        machines.start(0, addr(0), [addr(1)], true).await;
        until_headline_has(machines.peer(0), &format!("no answer from {}", addr(1))).await;
    });
}

#[test]
fn a_member_that_keeps_losing_its_lease_is_reported_for_a_while() {
    on_simulated_ground(async {
        let mut cluster = Cluster::simulated(World::new(5), 3, counters).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        let leader = cluster.leader().await.unwrap();
        let (peer, flaky) = (cluster.peer(leader), other_than(&cluster, &[leader]));
        let state = || peer.report().members[&cluster.node(flaky)].state;
        for _ in 0..2 {
            assert!(!peer.report().headline().contains("lost its lease"));
            cluster.isolate(flaky);
            until("it is down", || state() == MemberState::Down).await;
            cluster.heal_all();
            until("it is up", || state() == MemberState::Up).await;
        }
        until_headline_has(peer, &format!("{} lost its lease 2 times", cluster.node(flaky))).await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(peer.report().headline(), ALL_IS_WELL);
        cluster.shutdown().await;
    });
}
