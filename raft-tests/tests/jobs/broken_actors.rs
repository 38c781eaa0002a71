//! Tasks and loops that call an actor with a bug. They must fail, and not wait or run again without end.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, Context, Handler, Kind, Message};
use standin::job::{self, Task};
use standin::testing::{Cluster, Process, Trial};
use standin::{Builder, Placement};
use std::ops::ControlFlow::Break;
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::support::*;

#[derive(Serialize, Deserialize)]
struct Buggy(u32);

impl Actor for Buggy {
    const KIND: &'static str = "buggy";
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum HandlerBug {
    Absent,
    Hang,
    Panic,
    Abort,
}

impl Message for HandlerBug {
    const NAME: &'static str = "bug";
    type Reply = ();
}

impl Handler<HandlerBug> for Buggy {
    async fn handle(&mut self, bug: HandlerBug, _: &mut Context<Self>) {
        match bug {
            HandlerBug::Absent => self.0 += 1,
            HandlerBug::Hang => std::future::pending().await,
            HandlerBug::Panic => panic!("as the test wishes"),
            HandlerBug::Abort => {
                Process::current().unwrap().kill();
                std::future::pending::<()>().await;
            }
        }
    }
}

fn buggy(peer: Builder) -> Builder {
    peer.kind(Kind::of::<Buggy>().handles::<HandlerBug>())
}

/// Runs a task on machine 0 that calls an actor on machine 1, saves, and then triggers the bug. Returns its error.
fn error_of_task(cluster: &Cluster, bug: HandlerBug) -> impl Future<Output = String> + use<> {
    let (peer, place) = (cluster.peer(0).clone(), Placement::On(cluster.node(1)));
    let main = cluster.process(0).spawn(async move {
        let job = job::Job::on(peer.clone()).await?;
        let actor = peer.create("only", Buggy(0), place).await?;
        let task = move |(), task: Task<()>| {
            let (peer, actor) = (peer.clone(), actor.clone());
            async move {
                peer.ask(&actor, HandlerBug::Absent).await?;
                task.save(&1_u8)?;
                Ok(peer.ask(&actor, bug).await?)
            }
        };
        job.run_async("call", [()], task).attempts(1).await
    });
    async move {
        let ended = timeout(Duration::from_secs(100), main).await.expect("the stage does not end");
        ended.unwrap().unwrap_err().to_string()
    }
}

#[test]
fn progress_that_a_stuck_actor_cannot_confirm_does_not_hold_back_the_error() {
    on_simulated_ground(async {
        let cluster = start(3, |peer| buggy(job::kinds(peer))).await;
        let error = error_of_task(&cluster, HandlerBug::Hang).await;
        assert!(error.contains("the deadline passed"), "{error}");
    });
}

#[test]
fn a_loop_that_gives_up_fails_the_job() {
    logs();
    seed_from_name("a loop that gives up fails the job");
    let program = |job: job::Job| async move {
        let peer = job.peer();
        let actor = &peer.create_if_absent("only", Buggy(0), Placement::Spread).await?;
        let step = |_, ()| async move { Ok(Break(peer.tell(actor, HandlerBug::Panic).await?)) };
        job.iterate("call", (), step).await?;
        job.finish(()).await
    };
    let error = Trial::of(1).run(buggy, program).unwrap_err().to_string();
    assert!(error.contains("the job failed: round 0 of loop"), "{error}");
}

#[test]
fn a_call_that_always_kills_the_actors_host_fails_its_task() {
    on_simulated_ground(async {
        let mut cluster = start(3, |peer| buggy(job::kinds(peer))).await;
        let error = tokio::spawn(error_of_task(&cluster, HandlerBug::Abort));
        let mut deaths = 0;
        while !error.is_finished() {
            sleep(Duration::from_secs(1)).await;
            if cluster.process(1).is_killed() {
                deaths += 1;
                assert!(deaths < 15, "the task keeps running again");
                cluster.kill(1);
                cluster.restart_unjoined(1).await.unwrap();
            }
        }
        let error = error.await.unwrap();
        assert!(error.starts_with("task 0 failed") && deaths >= 10, "after {deaths} deaths: {error}");
    });
}
