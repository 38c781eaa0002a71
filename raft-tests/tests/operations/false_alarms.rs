//! Warnings name the real cause, and normal operation produces none.

use futures_util::future::join_all;
use standin::identity::Role;
use standin::store::MemoryStore;
use standin::testing::{Cluster, Weather, World};
use standin::{Builder, Placement};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::support::log::Log;
use crate::support::machines::{Machines, addr};
use crate::support::*;

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// The lines since the last call that contain `text`.
fn lines_with(log: &Log, text: &str) -> Vec<String> {
    log.take().into_iter().filter(|line| line.contains(text)).collect()
}

/// Three voters, of which `w00` bootstraps the cluster.
async fn three_voters(seed: u64) -> Machines {
    let mut machines = Machines::new(seed);
    for at in 0..3 {
        machines.start(at, addr(at), [addr(0)], at == 0).await;
    }
    sleep(secs(8)).await;
    assert!(machines.peer(0).status().members.values().filter(|member| member.votes).count() == 3);
    machines
}

#[test]
fn joining_peers_name_the_missing_majority_and_not_each_other_s_old_problems() {
    on_simulated_ground(async {
        let mut machines = three_voters(1).await;
        (1..3).for_each(|at| machines.kill(at));
        // They ask each other before the survivor, and one name never resolves.
        let resolve = |name: &str| match name.split_once(':').and_then(|(host, _)| host.parse().ok()) {
            Some(at) => Ok(vec![addr(at)]),
            None => Err(std::io::Error::other("no such name")),
        };
        for (at, extra) in [(3, "gone:1"), (4, "3:1"), (5, "4:1")] {
            let names = [extra, "3:1", "4:1", "5:1", "0:1"].map(str::to_owned);
            let setup = |peer: Builder| peer.contact_names(names).resolver(resolve);
            machines.start_as(at, addr(at), setup).await;
        }
        sleep(secs(30)).await;
        for at in 3..6 {
            let why = machines.peer(at).report().obstacle.unwrap();
            assert!(why.starts_with("1 of 3 voters answers"), "{at}: {why}");
        }
    });
}

#[test]
fn an_empty_directory_is_not_called_an_older_copy() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        // The slow disk keeps the second cluster from starting before the first one's leader calls.
        for (away_s, sync_ms) in [(2, 1000), (3, 3000), (4, 1000), (6, 700), (6, 2000), (12, 1000)] {
            let mut machines = three_voters(sync_ms).await;
            machines.kill(0);
            sleep(secs(away_s)).await;
            let empty = Arc::new(MemoryStore::new(Duration::from_millis(sync_ms)));
            machines.start_as(0, addr(0), |peer| peer.bootstrap(true).store(empty)).await;
            sleep(secs(15)).await;
        }
        let lines = log.take().join("\n");
        assert!(
            lines.contains("bootstrapped a second cluster") && !lines.contains("outdated copy"),
            "{lines}"
        );
    });
}

#[test]
fn peers_that_leave_together_log_no_missing_majority_and_nothing_of_openraft() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("info");
        // Peers check for a majority every ten seconds.
        for ms in (9_000..10_200).step_by(150) {
            let cluster = Cluster::simulated(World::new(ms), 3, counters).await.unwrap();
            sleep(Duration::from_millis(ms)).await;
            let leave = |at| {
                let peer = cluster.peer(at).clone();
                cluster.process(at).spawn(async move { peer.leave(PATIENCE).await })
            };
            for left in join_all((0..3).map(leave)).await {
                left.unwrap().unwrap();
            }
        }
        let mut lines = log.take();
        lines.retain(|line| line.contains("no majority of voters") || line.contains("openraft"));
        assert_eq!(lines, [""; 0]);
    });
}

#[test]
fn a_checkpoint_that_fails_is_a_warning_only_if_that_persists() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let mut cluster = cluster(3).await;
        let leader = cluster.leader().await.unwrap();
        let apples = cluster.peer(leader).create("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        cluster.kill(other_than(&cluster, &[leader]));
        add(&cluster, leader, &apples, 1).await;
        assert_eq!(lines_with(&log, "a checkpoint failed"), [""; 0]);
        cluster.kill(other_than(&cluster, &[leader]));
        cluster.peer(leader).ask_durable(&apples, Add(1), PATIENCE).await.unwrap_err();
        assert_ne!(lines_with(&log, "a checkpoint failed"), [""; 0]);
        cluster.shutdown().await;
    });
}

#[test]
fn a_client_that_exits_during_its_handshake_causes_no_warning() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let world = World::new(6);
        let with_clients = |peer: Builder| peer.clients(SocketAddr::from(([127, 0, 0, 1], 0)));
        let mut cluster = Cluster::simulated(world.clone(), 1, with_clients).await.unwrap();
        world.network().set_weather(Weather { delay: Duration::from_millis(20), ..Weather::fair() });
        // By then the peer has the client's first packet, and the client has no answer yet.
        let connect = timeout(Duration::from_millis(30), cluster.client(Role::Looker, "ann"));
        assert!(connect.await.is_err());
        cluster.cut_off_clients(0);
        sleep(secs(5)).await;
        assert_eq!(log.take(), [""; 0]);
        cluster.shutdown().await;
    });
}
