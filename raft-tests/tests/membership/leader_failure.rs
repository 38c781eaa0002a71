//! A leader dies: who is healthy goes on as if nothing had happened.

use standin::testing::{Cluster, World};
use standin::{Builder, Event, Timing};
use std::collections::BTreeSet;
use tokio::time::Instant;

use crate::support::*;

/// Kills leaders at different moments: others must lead as soon as the timing promises, and nobody else may pause.
/// Votes are split now and then, and another election follows; that is as rare as not to happen twice here.
async fn successions(peers: usize, timing: Timing) {
    logs();
    let (mut took, mut disturbed) = (Vec::new(), BTreeSet::new());
    let promised = timing.election_max + timing.heartbeat / 2;
    for seed in 0..12 {
        let timing = timing.clone();
        let pace = timing.heartbeat;
        let setup = move |builder: Builder| counters(builder).timing(timing.clone());
        let mut cluster = Cluster::simulated(World::new(700 + seed), peers, setup).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        // Each death comes at another moment between two heartbeats.
        tokio::time::sleep(pace * 10 + pace * seed as u32 * 3 / 5).await;
        let leader = cluster.leader().await.unwrap();
        let mut events: Vec<_> =
            cluster.peers().map(|peer| (peer.node_id().clone(), peer.events())).collect();
        events.retain(|(node, _)| *node != cluster.node(leader));
        let begin = Instant::now();
        cluster.kill(leader);
        let next = cluster.leader().await.unwrap();
        assert_ne!(next, leader);
        took.push(begin.elapsed());
        tokio::time::sleep((pace * 20).saturating_sub(begin.elapsed())).await;
        for (node, events) in &mut events {
            while let Ok(event) = events.try_recv() {
                if event == Event::LeasePaused {
                    println!("{node} paused, seed {seed}: {took:?}");
                    disturbed.insert(seed);
                }
            }
        }
    }
    took.sort_unstable();
    println!("{peers} peers, from a leader's death to the next leader: {took:?}");
    assert!(disturbed.len() <= 1, "{disturbed:?}");
    assert!(took[took.len() * 3 / 4] < promised, "{took:?}");
}

#[test]
fn simulated_peers_keep_their_leases_when_their_leader_dies() {
    on_simulated_ground(async {
        for peers in [3, 5] {
            successions(peers, Timing::lan()).await;
        }
    });
}

#[test]
fn simulated_peers_far_apart_keep_theirs_too() {
    on_simulated_ground(async {
        successions(5, Timing::wan()).await;
    });
}
