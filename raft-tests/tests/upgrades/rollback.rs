//! What a program that was rolled back leaves behind.

use standin::actor::ActorRef;
use std::time::Duration;
use tokio::time::sleep;

use crate::ledgers::{Order, Rollout, Stamp, Vault};
use crate::support::*;

/// No peer runs program 2 any more. The sender has a timer and messages of it, one of them for a kind that is gone.
async fn rolled_back() -> Rollout {
    let mut rollout = Rollout::start(3, 1).await;
    rollout.create::<1>(0, "receiver").await;
    rollout.roll(1, 2).await;
    let sender = rollout.create::<2>(1, "sender").await;
    let peer = rollout.cluster.peer(1);
    peer.ask(&sender, Order::Write("receiver".to_owned())).await.unwrap();
    peer.ask(&sender, Order::Remind(Duration::from_secs(10))).await.unwrap();
    // The peer is leaving, so it cannot create the vault any more.
    let (ordered, left) = tokio::join!(peer.ask(&sender, Order::Deposit), peer.drain(PATIENCE));
    ordered.unwrap();
    left.unwrap();
    rollout.cluster.kill(1);
    rollout.restart(1, 1).await;
    sleep(PATIENCE).await;
    assert_eq!(rollout.cluster.peer(0).programs(), 1..=1);
    rollout.expect("receiver", &["before"]).await;
    rollout.expect("sender", &[]).await;
    let reasons = rollout.postponed(1);
    assert!(reasons.iter().any(|why| why == "no peer hosts the kind vault"), "{reasons:?}");
    rollout
}

#[test]
fn messages_and_timers_survive_a_rollback_and_take_effect_after_the_next_upgrade() {
    on_simulated_ground(async {
        let mut rollout = rolled_back().await;
        for at in 0..3 {
            rollout.roll(at, 2).await;
        }
        sleep(PAST_LEASES).await;
        rollout.expect("receiver", &["before", "stamp", "7", "after"]).await;
        rollout.expect("sender", &["stamp"]).await;
        let vault = ActorRef::<Vault>::new("vault").unwrap();
        assert_eq!(rollout.cluster.peer(0).ask(&vault, Stamp).await, Ok(2));
        rollout.finish().await;
    });
}

#[test]
fn finalizing_a_rollback_discards_what_was_postponed_and_unblocks_later_messages() {
    on_simulated_ground(async {
        let rollout = rolled_back().await;
        rollout.cluster.peer(0).finalize_upgrade().await.unwrap();
        rollout.expect("receiver", &["before", "after", "dead stamp", "dead post"]).await;
        rollout.expect("sender", &["undelivered", "dead stamp"]).await;
        rollout.finish().await;
    });
}
