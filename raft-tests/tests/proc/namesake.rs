//! Two processes under one node id.

use standin::{Event, PhaseStatus};

use super::child::LONG_LEASE;
use super::evidence::Told;
use super::fleet::{ANY_PORT, Fleet};
use super::process::Process;
use crate::support::PATIENCE;

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_of_a_living_node_is_told_so_and_gets_in_when_the_first_dies() {
    // If the first process's lease lapsed, the second would rightly be admitted.
    let settings = &[(LONG_LEASE, "1")][..];
    let mut fleet = Fleet::start_with(3, &[(0, settings), (1, settings), (2, settings)]).await;
    let keys = fleet.create(&[2, 2]).await;
    let first = fleet.process(2).clone();
    let dir = fleet.new_dir(2);
    let second = Process::start(fleet.role(2, dir.clone(), ANY_PORT), settings).await.unwrap();

    let in_use = |e: &Event| matches!(e, Event::NodeIdInUse { addr, .. } if *addr == first.addr());
    second.wait_event("a living namesake", in_use).await;
    // Again and again, and all the while the first is undisturbed.
    for _ in 0..20 {
        for key in &keys {
            assert_eq!(fleet.evidence.note(fleet.process(0), key, true, PATIENCE).await, Told::Durable);
        }
    }
    second.wait_events("a living namesake, again", 3, in_use).await;
    assert_eq!(second.look().await.unwrap().status.phase, PhaseStatus::Joining);
    let status = first.look().await.unwrap().status;
    assert!(status.holds_lease && status.actors_here == 2, "{status:?}");
    let disturbed = |e: &Event| matches!(e, Event::LeasePaused | Event::Retired { .. });
    assert!(!first.events().iter().any(disturbed), "{:?}", first.events());

    fleet.kill(2).await;
    fleet.take_in(2, second, dir);
    fleet.joined().await;
    fleet.process(2).wait("it has its actors", |sight| sight.status.actors_here == 2).await;
    fleet.check(0).await;
}
