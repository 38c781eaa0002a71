//! An empty machine that is frozen during its start must not act on what it has read before.

use standin::testing::World;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::sleep;

use crate::site::{Faults, RECOVER_AFTER, Site, add_to_all};
use crate::support::{PATIENCE, on_simulated_ground};

/// Freezes machine 1 while it lists the savepoints for a claim. Machine 0 then starts, and replaces all savepoints.
async fn join_after_outdated_claim(site: &mut Site, listing: (Duration, Duration)) {
    let old = site.savepoints().await;
    site.set_faults(1..2, Faults { listing: Some(listing), ..Faults::default() });
    site.start(1..2).await;
    sleep(RECOVER_AFTER * 2).await;
    let claimant = site.machines.process(1).unwrap();
    claimant.freeze();
    site.set_faults(1..2, Faults::default());
    site.start(0..1).await;
    let peer = site.formed(0..1).await;
    for sum in 2..=6 {
        add_to_all(&peer, 1, sum).await;
        peer.savepoint(PATIENCE).await.unwrap();
    }
    sleep(PATIENCE).await;
    assert!(site.savepoints().await.iter().all(|name| !old.contains(name)));
    claimant.thaw();
    add_to_all(&site.formed(0..2).await, 0, 6).await;
}

#[test]
fn a_claimant_joins_a_generation_that_began_while_it_was_frozen() {
    on_simulated_ground(async {
        let mut site = Site::running(1, 1, Some(RECOVER_AFTER)).await;
        site.destroy(0..1);
        join_after_outdated_claim(&mut site, (PATIENCE, Duration::ZERO)).await;
        assert_eq!(site.generations(), 2);
    });
}

#[test]
fn a_claimant_joins_a_cluster_that_has_replaced_the_listed_savepoints() {
    on_simulated_ground(async {
        let mut site = Site::running(2, 1, Some(RECOVER_AFTER)).await;
        site.machines.kill(0);
        join_after_outdated_claim(&mut site, (Duration::ZERO, PATIENCE)).await;
        assert_eq!(site.generations(), 1);
    });
}

#[test]
fn a_freeze_during_a_reading_does_not_count_as_silence_of_the_leader() {
    on_simulated_ground(async {
        let mut site = Site::running(3, 1, Some(RECOVER_AFTER)).await;
        site.world.network().cut(World::host(1), World::host(0));
        site.set_faults(1..2, Faults { latency: Duration::from_millis(80), ..Faults::default() });
        site.start(1..2).await;
        let claimant = site.machines.process(1).unwrap();
        sleep(RECOVER_AFTER).await;
        // The leader misses a few signs of life, and the freeze interrupts a different request each time.
        for silent_ms in (1500..2000).step_by(50) {
            site.set_faults(0..1, Faults { writes: Some(ErrorKind::TimedOut), ..Faults::default() });
            sleep(Duration::from_millis(silent_ms)).await;
            claimant.freeze();
            site.set_faults(0..1, Faults::default());
            sleep(RECOVER_AFTER * 2).await;
            claimant.thaw();
            sleep(RECOVER_AFTER).await;
            assert_eq!(site.generations(), 1, "after a silence of {silent_ms} ms");
        }
    });
}
