//! The blockers for actors, links and calls name their cause, and end with it.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Policy};
use standin::job::{self, Job};
use standin::report::BlockerKind;
use standin::testing::{Cluster, World};
use standin::{CallError, Peer, Placement, Reason};
use std::future::{pending, ready};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use super::finishing::{outcome, run};
use crate::support::log::Log;
use crate::support::stable::stable_starts;
use crate::support::*;

/// Waits until the peer's first blocker has this kind and contains this text, or until it has none.
async fn expect_blocker(peer: &Peer, expected: Option<(BlockerKind, &str)>) {
    let is_shown = || match (peer.report().blockers.first(), expected) {
        (Some(first), Some((kind, text))) => first.kind == kind && first.awaited.contains(text),
        (first, expected) => first.is_none() && expected.is_none(),
    };
    let shown = timeout(if expected.is_some() { PATIENCE * 3 } else { PATIENCE / 2 }, async {
        while !is_shown() {
            sleep(Duration::from_millis(250)).await;
        }
    });
    assert!(shown.await.is_ok(), "{:?} instead of {expected:?}", peer.report().blockers);
}

#[test]
fn a_lost_actor_is_logged_and_blocks_until_the_program_stops_it() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let mut cluster = cluster(5).await;
        let name = cluster.peer(4).create("f", Fragile { n: 0 }, Placement::Here).await.unwrap();
        let victims = [4, holders(&cluster, 4, &name).await[0]];
        let peer = cluster.peer(other_than(&cluster, &victims)).clone();
        victims.into_iter().for_each(|at| cluster.kill(at));
        expect_blocker(&peer, Some((BlockerKind::StalledActor, "only copies"))).await;
        for at in victims {
            cluster.replace(at).await.unwrap();
        }
        expect_blocker(&peer, Some((BlockerKind::LostActor, "fragile/f"))).await;
        assert!(
            log.take().iter().any(|line| line.contains("an actor is lost") && line.contains("fragile/f"))
        );
        peer.stop(&name).await.unwrap();
        expect_blocker(&peer, None).await;
    });
}

#[derive(Serialize, Deserialize)]
struct Brittle {
    /// If set, an outdated program cannot read the state.
    #[serde(deserialize_with = "unless_outdated")]
    is_new_format: bool,
}

static IS_OUTDATED: AtomicBool = AtomicBool::new(false);

fn unless_outdated<'de, D: serde::Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    let is_new = bool::deserialize(from)?;
    if is_new && IS_OUTDATED.load(Ordering::Relaxed) {
        Err(serde::de::Error::custom("too new"))
    } else {
        Ok(is_new)
    }
}

impl Actor for Brittle {
    const KIND: &'static str = "brittle";
    fn policy() -> Policy {
        Policy { max_restarts: Some(0), ..Policy::default() }
    }
}

impl Handler<Boom> for Brittle {
    async fn handle(&mut self, Boom: Boom, _: &mut Context<Self>) {
        panic!("as the test wishes");
    }
}

#[test]
fn an_actor_that_has_failed_waits_or_is_unreadable_blocks_until_the_advice_is_followed() {
    on_simulated_ground(async {
        let mut cluster = start(3, |peer| peer.kind(Kind::of::<Brittle>().handles::<Boom>())).await;
        let peer = cluster.peer(0).clone();
        let name =
            cluster.peer(2).create("b", Brittle { is_new_format: true }, Placement::Here).await.unwrap();
        peer.ask(&name, Boom).await.unwrap_err();
        expect_blocker(&peer, Some((BlockerKind::StalledActor, "panicked"))).await;
        peer.revive(&name).await.unwrap();
        expect_blocker(&peer, None).await;

        for is_outdated in [true, false] {
            IS_OUTDATED.store(is_outdated, Ordering::Relaxed);
            cluster.kill(2);
            cluster.restart(2).await.unwrap();
            expect_blocker(&peer, is_outdated.then_some((BlockerKind::StalledActor, "can restore"))).await;
        }

        cluster.kill(2);
        expect_blocker(&peer, Some((BlockerKind::StalledActor, "peer-3 to return"))).await;
        peer.forget(&cluster.node(2)).await.unwrap();
        expect_blocker(&peer, None).await;
    });
}

#[test]
fn a_link_without_a_relay_blocks_only_while_calls_need_it() {
    on_simulated_ground(async {
        let cluster = cluster(5).await;
        let leader = cluster.leader().await.unwrap();
        let [from, to, left, right] = [1, 2, 3, 4].map(|n| (leader + n) % 5);
        let apples = counter(&cluster, to, "apples", 0).await;
        // Both ends keep their leases, but have no common neighbour.
        cluster.partition(&[from], &[to, left, right]);
        cluster.cut(to, leader);
        let peer = cluster.peer(from);
        let calls = async {
            loop {
                peer.ask(&apples, Add(0)).await.unwrap_err();
            }
        };
        tokio::select! {
            biased;
            () = expect_blocker(peer, Some((BlockerKind::Link, "no other peer can relay"))) => {}
            () = calls => {}
        }
        expect_blocker(peer, None).await;
    });
}

#[test]
fn a_call_that_keeps_failing_blocks_with_its_error() {
    on_simulated_ground(async {
        let cluster = start(1, job::kinds).await;
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        let call = async || Err::<(), _>(CallError::not_executed(Reason::Unavailable("the cause".into())));
        tokio::select! {
            biased;
            () = expect_blocker(job.peer(), Some((BlockerKind::Call, "the cause"))) => {}
            ended = job.retry(call) => panic!("{ended:?}"),
        }
        expect_blocker(job.peer(), None).await;
    });
}

#[test]
fn the_blocker_of_a_member_disappears_when_it_leaves() {
    on_simulated_ground(async {
        let cluster = start(3, job::kinds).await;
        let leader = cluster.leader().await.unwrap();
        let job = Job::on(cluster.peer((leader + 1) % 3).clone()).await.unwrap();
        let call = || ready(Err::<(), _>(CallError::not_executed(Reason::Unavailable("the cause".into()))));
        let blocked = job.clone();
        tokio::spawn(async move { blocked.retry(call).await });
        expect_blocker(cluster.peer(leader), Some((BlockerKind::Call, "the cause"))).await;
        job.peer().leave(PATIENCE).await.unwrap();
        // Blockers are exchanged twice a second, and would expire after three seconds.
        sleep(Duration::from_secs(1)).await;
        assert_eq!(cluster.peer(leader).report().blockers, []);
    });
}

#[test]
fn a_job_is_blocked_while_all_processes_wait_for_a_result_that_nothing_computes() {
    on_simulated_ground(async {
        let cluster = start(2, |peer| counters(job::kinds(peer))).await;
        let peer = cluster.peer(0);
        let _first = run(&cluster, 0, async |job| job.result::<u8>().await);
        sleep(PATIENCE * 3).await;
        expect_blocker(peer, None).await;
        let _second = run(&cluster, 1, async |job| job.result::<u8>().await);
        // This kind never ends the job: a program that selects between the result and its own work looks the same.
        expect_blocker(peer, Some((BlockerKind::SlowTask, "a call of `job.finish`"))).await;

        let name = counter(&cluster, 0, "c", 0).await;
        expect_blocker(peer, None).await;
        sleep(Duration::from_secs(600)).await;
        expect_blocker(peer, Some((BlockerKind::SlowTask, "an actor to finish"))).await;
        add(&cluster, 0, &name, 1).await;
        expect_blocker(peer, None).await;
    });
}

#[test]
fn a_call_behind_a_long_handler_says_that_the_handler_may_be_slow() {
    on_simulated_ground(async {
        let cluster = start(2, |peer| counters(job::kinds(peer))).await;
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        let (peer, name) = (job.peer(), counter(&cluster, 1, "c", 0).await);
        peer.ask(&name, AddSlowly(1, 150_000)).await.unwrap_err();
        let (sum, advice) = tokio::join!(job.retry(|| peer.ask(&name, Add(0))), async {
            expect_blocker(peer, Some((BlockerKind::Call, "Job::retry"))).await;
            peer.report().blockers[0].advice.clone()
        });
        assert_eq!(sum.unwrap(), 1);
        assert!(advice.contains("a handler is slow"), "{advice}");
    });
}

#[test]
fn a_retried_call_ends_when_its_peer_fails() {
    on_simulated_ground(async {
        let world = World::new(1);
        let cluster = Cluster::simulated(world.clone(), 1, |peer| counters(job::kinds(peer))).await.unwrap();
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        world.disk(cluster.dir(0)).fail_next_sync();
        let call = timeout(PATIENCE, job.retry(std::future::pending::<Result<(), CallError>>));
        let (ended, _) = tokio::join!(call, job.peer().create("c", Counter { n: 0 }, Placement::Here));
        assert!(matches!(ended, Ok(Err(job::JobError::Call(_)))), "{ended:?}");
    });
}

#[test]
fn a_finished_job_names_the_process_that_it_waits_for() {
    on_simulated_ground(async {
        let mut cluster = start(2, job::kinds).await;
        let main = run(&cluster, 0, async |job| job.finish(7).await);
        expect_blocker(cluster.peer(0), Some((BlockerKind::Program, "peer-2"))).await;
        cluster.leave(1).await.unwrap();
        assert_eq!(outcome(main).await.unwrap(), 7);
    });
}

#[test]
fn a_member_that_misses_the_end_says_that_the_job_may_have_finished() {
    on_simulated_ground(async {
        let cluster = start(3, job::kinds).await;
        let _cut_off = run(&cluster, 2, async |job| job.result::<u8>().await);
        sleep(PAST_LEASES).await;
        cluster.isolate(2);
        for main in [0, 1].map(|at| run(&cluster, at, async |job| job.finish(7).await)) {
            assert_eq!(outcome(main).await.unwrap(), 7);
        }
        cluster.heal_all();
        expect_blocker(cluster.peer(2), Some((BlockerKind::Majority, ""))).await;
        let blockers = cluster.peer(2).report().blockers;
        assert!(
            matches!(&blockers[..], [only] if only.advice.contains("result, stop this process")),
            "{blockers:?}"
        );
    });
}

#[test]
fn an_actor_that_runs_without_a_local_copy_does_not_wait_for_absent_ones() {
    on_simulated_ground(async {
        let world = World::new(1);
        // A majority must outlive the three holders.
        let setup = |peer| counters(peer).default_copies(standin::actor::Copies::Count(2));
        let mut cluster = Cluster::simulated(world.clone(), 7, setup).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        let name = counter(&cluster, 0, "c", 1).await;
        world.disk(cluster.dir(0)).set_short_of_room(true);
        add(&cluster, 0, &name, 1).await;
        holders(&cluster, 0, &name).await.into_iter().for_each(|at| cluster.kill(at));
        sleep(Duration::from_secs(60)).await;
        let blockers = cluster.peer(0).report().blockers;
        assert!(blockers.is_empty(), "{blockers:?}");
    });
}

#[test]
fn a_handler_that_does_not_return_is_reported_as_a_slow_task() {
    on_simulated_ground(async {
        let cluster = cluster(1).await;
        let (peer, name) = (cluster.peer(0), counter(&cluster, 0, "c", 0).await);
        peer.tell(&name, AddSlowly(1, 700_000)).await.unwrap();
        let returned = sleep(Duration::from_secs(700));
        sleep(Duration::from_secs(590)).await;
        assert!(peer.report().blockers.is_empty());
        expect_blocker(peer, Some((BlockerKind::SlowTask, "a handler of the actor counter/c"))).await;
        returned.await;
        expect_blocker(peer, None).await;
    });
}

#[derive(Serialize, Deserialize)]
struct HangsWhenCreated;

impl Actor for HangsWhenCreated {
    const KIND: &'static str = "hangs";
    async fn on_created(&mut self, _: &mut Context<Self>) {
        pending().await
    }
}

impl Handler<Add> for HangsWhenCreated {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        n
    }
}

#[test]
fn a_creation_on_demand_that_does_not_return_is_reported_as_a_slow_task() {
    on_simulated_ground(async {
        let kind = || Kind::of::<HangsWhenCreated>().handles::<Add>().created_on_call(|_| HangsWhenCreated);
        let cluster = start(1, move |peer| peer.kind(kind())).await;
        let (peer, name) = (cluster.peer(0), ActorRef::<HangsWhenCreated>::new("h").unwrap());
        peer.ask_within(&name, Add(1), Duration::from_secs(590)).await.unwrap_err();
        expect_blocker(peer, Some((BlockerKind::SlowTask, "a handler of the actor hangs/h"))).await;
    });
}

#[test]
fn a_sole_survivor_at_level_7_says_that_it_needs_a_second_disk_and_both_remedies_work() {
    on_simulated_ground(async {
        for adds_machine in [true, false] {
            let stable = stable_starts(0..1);
            let mut cluster = start(2, move |peer| stable(job::kinds(peer)).newest_level(7)).await;
            let job = Job::on(cluster.peer(0).clone()).await.unwrap();
            cluster.kill(1);
            let main = cluster.process(0).spawn(async move { job.finish(7).await });
            expect_blocker(cluster.peer(0), Some((BlockerKind::Call, "keeps failing"))).await;
            assert!(cluster.peer(0).report().blockers[0].advice.contains("second disk"));
            if adds_machine {
                cluster.replace(1).await.unwrap();
                assert_eq!(outcome(run(&cluster, 1, async |job| job.finish(7).await)).await.unwrap(), 7);
            } else {
                cluster.peer(0).forget(&cluster.node(1)).await.unwrap();
            }
            assert_eq!(outcome(main).await.unwrap(), 7);
        }
    });
}
