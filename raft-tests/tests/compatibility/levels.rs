//! Peers that support different log levels, or run different programs, and the finalizing of an upgrade.

use standin::testing::{Cluster, PATIENCE};
use standin::transport::PROTOCOL_VERSION;
use standin::{Outcome, PhaseStatus, WaitError};
use std::sync::{Arc, Mutex};
use tokio::time::sleep;

use crate::support::{PAST_LEASES, add, counter, counters, lose, on_either_ground, start};

/// The level and the program number of a process.
type Version = (u64, u64);

const OLD: Version = (3, 0);
const NEW: Version = (6, 0);

struct Roll {
    cluster: Cluster,
    next: Arc<Mutex<Version>>,
}

impl Roll {
    async fn start(version: Version) -> Self {
        let next = Arc::new(Mutex::new(version));
        let chosen = next.clone();
        let setup = move |peer| {
            let (level, program) = *chosen.lock().unwrap();
            counters(peer).newest_level(level).program(program)
        };
        Self { cluster: start(3, setup).await, next }
    }

    async fn restart(&mut self, at: usize, version: Version) -> Result<(), WaitError> {
        self.cluster.stop(at).await;
        *self.next.lock().unwrap() = version;
        self.cluster.restart_unjoined(at).await.unwrap();
        self.cluster.peer(at).joined(PATIENCE).await
    }

    async fn restart_all(&mut self, version: Version) {
        for at in 0..3 {
            self.restart(at, version).await.unwrap();
        }
    }

    /// Finalizes, and retries while a lease has lapsed on a loaded machine.
    async fn finalize(&self) {
        let end = tokio::time::Instant::now() + PATIENCE;
        while let Err(e) = self.cluster.peer(0).finalize_upgrade().await {
            assert!(tokio::time::Instant::now() < end, "{e}");
            sleep(PAST_LEASES / 10).await;
        }
    }

    async fn refusal(&self) -> String {
        let error = self.cluster.peer(0).finalize_upgrade().await.unwrap_err();
        assert_eq!(error.outcome, Outcome::NotExecuted, "{error}");
        error.to_string()
    }
}

#[test]
fn an_old_release_may_return_until_the_upgrade_is_finalized_and_then_loses_nothing_by_being_refused() {
    on_either_ground(async {
        let mut roll = Roll::start(OLD).await;
        let actor = counter(&roll.cluster, 2, "a", 7).await;
        roll.restart_all(NEW).await;
        sleep(PAST_LEASES).await;
        roll.restart(2, OLD).await.unwrap();
        let why = roll.refusal().await;
        assert!(why.contains("peer-3 supports level 3, not 6") || why.contains("peer-3 is down"), "{why}");
        roll.restart(2, NEW).await.unwrap();
        roll.finalize().await;
        let Err(WaitError::Failed(why)) = roll.restart(2, OLD).await else { panic!("it was admitted") };
        assert!(why.contains("uses level 6, but this program supports only up to 3"), "{why}");
        roll.restart(2, NEW).await.unwrap();
        assert_eq!(add(&roll.cluster, 0, &actor, 0).await, 7);
        roll.cluster.check_invariants().await.unwrap();
    });
}

#[test]
fn an_upgrade_is_not_finalized_while_a_member_is_down() {
    on_either_ground(async {
        let mut roll = Roll::start(OLD).await;
        roll.restart_all(NEW).await;
        roll.cluster.kill(2);
        // Its last heartbeat has arrived after this, but nobody has noticed its death yet.
        sleep(PAST_LEASES / 30).await;
        let why = roll.refusal().await;
        assert!(why.contains("peer-3 is down"), "{why}");
        roll.restart(2, OLD).await.unwrap();
    });
}

#[test]
fn finalizing_can_be_repeated_while_a_member_is_down() {
    on_either_ground(async {
        let mut roll = Roll::start((4, 1)).await;
        roll.finalize().await;
        lose(&mut roll.cluster, 2, 0).await;
        roll.finalize().await;
    });
}

#[test]
fn a_new_cluster_starts_at_the_newest_level() {
    on_either_ground(async {
        let mut roll = Roll::start(NEW).await;
        assert!(matches!(roll.restart(1, (NEW.0 - 1, 0)).await, Err(WaitError::Failed(_))));
    });
}

#[test]
fn finalizing_a_program_keeps_older_ones_out() {
    on_either_ground(async {
        let mut roll = Roll::start((4, 1)).await;
        roll.restart(1, (4, 2)).await.unwrap();
        assert_eq!(roll.cluster.peer(1).programs(), 1..=2);
        let why = roll.refusal().await;
        assert!(why.contains("peer-1 runs program 1, not 2") || why.contains("peer-1 is down"), "{why}");
        roll.cluster.leave(1).await.unwrap();
        sleep(PAST_LEASES).await;
        let why = roll.refusal().await;
        assert!(why.contains("peer-2 has left with program 2"), "{why}");
        roll.restart_all((4, 2)).await;
        roll.finalize().await;
        let Err(WaitError::Failed(why)) = roll.restart(1, (4, 1)).await else { panic!("it was admitted") };
        assert!(why.contains("program 2 has been finalized, and this is program 1"), "{why}");
        roll.restart(1, (4, 3)).await.unwrap();
    });
}

#[test]
fn a_peer_of_another_wire_protocol_waits_and_says_what_to_do() {
    on_either_ground(async {
        let mut roll = Roll::start(NEW).await;
        roll.cluster.stop(2).await;
        roll.cluster.next_speaks(2, PROTOCOL_VERSION + 1);
        roll.cluster.restart_unjoined(2).await.unwrap();
        let peer = roll.cluster.peer(2).clone();
        let says_why =
            |_: &_| peer.report().obstacle.is_some_and(|why| why.contains("stop all peers of the older"));
        peer.wait_until(says_why, PATIENCE).await.unwrap();
        assert_eq!(peer.status().phase, PhaseStatus::Joining);
        drop(peer);
        roll.restart(2, NEW).await.unwrap();
        roll.cluster.check_invariants().await.unwrap();
    });
}
