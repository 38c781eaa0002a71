//! How long callers wait when a peer is killed and an empty replacement starts immediately.

use standin::testing::Cluster;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::{Add, PATIENCE, cluster, counter, on_simulated_ground, until};

const PEERS: usize = 3;

/// The phases of a recovery. Failure detection ends when the replacement is admitted.
#[derive(Debug)]
struct Pauses {
    /// From the kill to the admission.
    admission: Duration,
    /// From the admission until the killed peer's actor answers.
    restored: Duration,
    /// From the admission until a survivor's checkpoint, which was sent to the killed peer, is committed.
    survivor: Duration,
}

async fn kill_and_replace(cluster: &mut Cluster, victim: usize, round: usize) -> Pauses {
    let survivor = (victim + 1) % PEERS;
    let lost = counter(cluster, victim, &format!("lost-{round}"), 0).await;
    let kept = counter(cluster, survivor, &format!("kept-{round}"), 0).await;
    let (caller, node) = (cluster.peer(survivor).clone(), cluster.node(victim));
    let incarnation = || caller.status().members.get(&node).map(|member| member.incarnation);
    let (before, killed) = (incarnation(), Instant::now());
    cluster.kill(victim);
    cluster.replace_unjoined(victim).await.unwrap();
    let admitted = async {
        while incarnation() == before {
            assert!(killed.elapsed() < PATIENCE, "the replacement was not admitted");
            sleep(Duration::from_millis(1)).await;
        }
        Instant::now()
    };
    let restored = async {
        // A call that was sent to the killed process has an unknown outcome.
        while caller.ask_durable(&lost, Add(1), PATIENCE).await.is_err() {
            assert!(killed.elapsed() < PATIENCE, "the actor did not recover");
        }
        Instant::now()
    };
    let committed = async {
        assert_eq!(caller.ask_durable(&kept, Add(1), PATIENCE).await, Ok(1));
        Instant::now()
    };
    let (admitted, restored, committed) = tokio::join!(admitted, restored, committed);
    cluster.everything_lives_again().await.unwrap();
    until("the replacement knows the leader", || cluster.peer(victim).status().leader.is_some()).await;
    Pauses { admission: admitted - killed, restored: restored - admitted, survivor: committed - admitted }
}

#[test]
fn a_recovery_adds_little_to_the_failure_detection() {
    on_simulated_ground(async {
        let mut cluster = cluster(PEERS).await;
        for round in 0..12 {
            let leader = cluster.leader().await.unwrap();
            let victim = (leader + round % PEERS) % PEERS;
            let pauses = kill_and_replace(&mut cluster, victim, round).await;
            // A new leader must be elected, and must wait for the leases that its predecessor granted.
            let detection = Duration::from_millis(if victim == leader { 1900 } else { 1100 });
            assert!(pauses.admission < detection, "round {round}: {pauses:?}");
            assert!(pauses.restored < Duration::from_millis(250), "round {round}: {pauses:?}");
            assert!(pauses.survivor < Duration::from_millis(100), "round {round}: {pauses:?}");
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}
