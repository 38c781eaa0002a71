//! Changes that no message has made: those of `on_restored`, and those of timers between two panics.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, Cause, Context, Kind, Restored};
use standin::{Builder, Outcome, Placement};
use std::time::Duration;
use tokio::time::sleep;

use crate::support::*;

const BLOCK: u64 = 1000;

#[derive(Default, Serialize, Deserialize)]
struct Allocator {
    next: u64,
    ticks: u64,
}

impl Actor for Allocator {
    const KIND: &'static str = "allocator";

    /// Skips the numbers that may have been issued before a rollback.
    async fn on_restored(&mut self, what: Restored, _: &mut Context<Self>) {
        self.next += if what.cause == Cause::Moved { 0 } else { BLOCK };
    }
}

#[standin::actor]
impl Allocator {
    pub async fn peek(&self) -> (u64, u64) {
        (self.next, self.ticks)
    }

    pub async fn crash(&mut self) {
        panic!("as requested");
    }

    pub async fn begin_ticking(&mut self, ctx: &mut Context<Self>) {
        ctx.schedule_every_durable(Duration::from_millis(100), AllocatorTick {}).unwrap();
    }

    pub async fn tick(&mut self) {
        self.ticks += 1;
    }

    pub async fn close(&mut self, ctx: &mut Context<Self>) {
        ctx.stop();
    }
}

fn allocators(peer: Builder) -> Builder {
    peer.kind(Kind::of::<Allocator>().methods())
}

#[test]
fn a_change_of_the_hook_survives_a_move_and_is_durable_once_a_durable_read_has_seen_it() {
    on_simulated_ground(async {
        let cluster = start(3, allocators).await;
        let peer = cluster.peer(0);
        let actor = peer.create("a", Allocator::default(), Placement::Here).await.unwrap();
        let handle = peer.actor::<Allocator>("a").unwrap();
        handle.crash().await.unwrap_err();
        assert_eq!(handle.peek().await.unwrap().0, BLOCK);
        peer.move_to(&actor, &cluster.node(1)).await.unwrap();
        assert_eq!(handle.peek().await.unwrap().0, BLOCK);
        handle.crash().await.unwrap_err();
        assert_eq!(handle.peek().durable(PATIENCE).await.unwrap().0, 2 * BLOCK);
        handle.crash().await.unwrap_err();
        assert_eq!(handle.peek().await.unwrap().0, 3 * BLOCK);
    });
}

#[test]
fn a_timer_makes_progress_although_a_call_panics_before_each_checkpoint() {
    on_simulated_ground(async {
        let cluster = start(3, allocators).await;
        cluster.peer(0).create("a", Allocator::default(), Placement::Here).await.unwrap();
        let handle = cluster.peer(0).actor::<Allocator>("a").unwrap();
        handle.begin_ticking().durable(PATIENCE).await.unwrap();
        for _ in 0..20 {
            sleep(Duration::from_millis(500)).await;
            handle.crash().await.unwrap_err();
        }
        let (_, ticks) = handle.peek().await.unwrap();
        assert!(ticks >= 50, "{ticks}");
    });
}

#[test]
fn a_resumed_session_does_not_deny_that_a_stopped_receiver_has_handled_a_message() {
    on_simulated_ground(async {
        let cluster = start(3, allocators).await;
        let actor = cluster.peer(0).create("a", Allocator::default(), Placement::Here).await.unwrap();
        let first = cluster.peer(0).session().await.unwrap();
        let (id, next) = (first.id(), first.newest() + 1);
        first.ask(&actor, AllocatorClose {}).await.unwrap();
        until("the actor has stopped", || cluster.peer(1).actors().is_empty()).await;
        let resumed = cluster.peer(1).resume_session(id, next).await.unwrap();
        assert_eq!(resumed.ask(&actor, AllocatorClose {}).await.unwrap_err().outcome, Outcome::Unknown);
    });
}
