//! Panics, moves and departures of actors that must not fail a task, starve it or lose its progress.

use futures_util::TryFutureExt;
use standin::actor::{ActorRef, FailoverPolicy, Kind};
use standin::job::{self, JobError, TaskError};
use standin::testing::Cluster;
use standin::{Builder, Placement};
use std::ops::ControlFlow::Break;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{
    CallStyle, Count, HOST, Insert, SLOW, STYLES, Seen, Subject, UNENCODABLE, WORKER, insert, launch,
    outcome, prepare, tell_boom,
};
use crate::crew::Crew;
use crate::support::log::Log;
use crate::support::*;

/// Runs tasks that get one attempt each.
fn launch_tasks<F>(
    cluster: &Cluster,
    subject: &Subject,
    count: u32,
    task: impl Fn(u32, Subject) -> F + Send + Sync + 'static,
) -> JoinHandle<Result<Vec<()>, JobError>>
where
    F: Future<Output = Result<(), TaskError>> + Send + 'static,
{
    launch(cluster, subject, move |job, subject| async move {
        job.run_async("work", 0..count, move |n, _| task(n, subject.clone())).concurrency(8).attempts(1).await
    })
}

/// Runs `work` as the only step of a loop, or as a task that gets one attempt.
fn launch_task_or_step<F>(
    cluster: &Cluster,
    subject: &Subject,
    is_step: bool,
    work: fn(Subject) -> F,
) -> JoinHandle<Result<(), JobError>>
where
    F: Future<Output = Result<(), JobError>> + Send + 'static,
{
    launch(cluster, subject, move |job, subject| async move {
        let work = move || work(subject.clone());
        match is_step {
            true => job.iterate("tell", (), |_, ()| work().map_ok(Break)).await,
            false => job.run_async("tell", [()], move |(), _| work().err_into()).attempts(1).await.map(drop),
        }
    })
}

#[test]
fn a_task_may_handle_the_panic_of_an_actor() {
    on_simulated_ground(async {
        for (host, style) in [WORKER, HOST].into_iter().flat_map(|host| STYLES.map(|style| (host, style))) {
            let (cluster, subject) = prepare(host).await;
            let main = launch_tasks(&cluster, &subject, 16, move |n, subject| async move {
                insert(&subject, style, n).await?;
                if n % 2 == 0 {
                    subject.peer.ask(&subject.seen, Boom).await.unwrap_err();
                }
                insert(&subject, style, 100 + n).await
            });
            outcome(main).await.unwrap_or_else(|error| panic!("{style:?} on {host}: {error}"));
            assert_eq!(subject.count().await, 32, "{style:?} on {host}");
        }
    });
}

#[test]
fn the_calls_of_a_background_task_do_not_starve_a_task() {
    on_simulated_ground(async {
        for (style, event) in
            [(CallStyle::Ask, "panic"), (CallStyle::Tell, "panic"), (CallStyle::Tell, "move")]
        {
            let (cluster, subject) = prepare(HOST).await;
            let (poller, nodes) = (subject.clone(), [cluster.node(2), cluster.node(HOST)]);
            let polling = cluster.process(WORKER).spawn(async move {
                for node in nodes.iter().cycle() {
                    sleep(Duration::from_secs(3)).await;
                    insert(&poller, style, 0).await.unwrap();
                    match event {
                        "move" => poller.peer.move_to(&poller.seen, node).await.unwrap(),
                        _ => tell_boom(poller.clone()).await.unwrap(),
                    }
                }
            });
            let main = launch_tasks(&cluster, &subject, 1, |_, subject| async move {
                subject.mark();
                sleep(Duration::from_secs(15)).await;
                Ok(())
            });
            outcome(main).await.unwrap();
            assert!(
                subject.marks() <= 2 && !polling.is_finished(),
                "{style:?}, {event}: {}",
                subject.marks()
            );
            polling.abort();
        }
    });
}

#[test]
fn a_call_that_a_task_delegates_to_an_older_worker_is_not_lost() {
    on_simulated_ground(async {
        let (cluster, subject) = prepare(HOST).await;
        let (requests, mut queue) = tokio::sync::mpsc::channel::<(u32, tokio::sync::oneshot::Sender<()>)>(8);
        let worker = subject.clone();
        cluster.process(WORKER).spawn(async move {
            while let Some((n, _done)) = queue.recv().await {
                insert(&worker, CallStyle::Tell, n).await.unwrap();
                worker.peer.ask(&worker.seen, Boom).await.unwrap_err();
            }
        });
        let main = launch_tasks(&cluster, &subject, 4, move |n, _| {
            let requests = requests.clone();
            async move {
                let (done, dropped) = tokio::sync::oneshot::channel();
                requests.send((n, done)).await?;
                dropped.await.unwrap_err();
                Ok(())
            }
        });
        outcome(main).await.unwrap();
        assert_eq!(subject.count().await, 4);
    });
}

#[test]
fn repeated_moves_of_an_actor_do_not_fail_a_task_or_step_that_tells_it() {
    async fn tell_often(subject: Subject) -> Result<(), JobError> {
        for n in 0..50 {
            sleep(Duration::from_millis(200)).await;
            subject.peer.tell(&subject.seen, Insert(n)).await?;
        }
        Ok(())
    }
    on_simulated_ground(async {
        for is_step in [false, true] {
            let (cluster, subject) = prepare(HOST).await;
            let main = launch_task_or_step(&cluster, &subject, is_step, tell_often);
            for host in [2, HOST].into_iter().cycle().take(30).take_while(|_| !main.is_finished()) {
                sleep(Duration::from_secs(3)).await;
                cluster.peer(2).move_to(&subject.seen, &cluster.node(host)).await.unwrap();
            }
            outcome(main).await.unwrap();
            assert_eq!(subject.count().await, 50);
        }
    });
}

#[test]
fn a_tell_with_a_slow_handler_does_not_fail_its_task_or_step_after_a_departure() {
    on_simulated_ground(async {
        for is_step in [false, true] {
            let (mut cluster, subject) = prepare(HOST).await;
            let main = launch_task_or_step(&cluster, &subject, is_step, |subject| async move {
                subject.insert(1).await?;
                subject.mark();
                sleep(Duration::from_secs(5)).await;
                Ok(subject.peer.tell(&subject.seen, Insert(SLOW)).await?)
            });
            until("the actor has been called", || subject.marks() > 0).await;
            cluster.leave(HOST).await.unwrap();
            tokio::time::timeout(Duration::from_secs(120), main).await.unwrap().unwrap().unwrap();
            assert_eq!(subject.count().await, 2);
        }
    });
}

#[test]
fn the_timeout_of_a_background_tell_restarts_no_task() {
    on_simulated_ground(async {
        let (mut cluster, subject) = prepare(HOST).await;
        let main = launch_tasks(&cluster, &subject, 1, |_, subject| async move {
            subject.mark();
            sleep(Duration::from_secs(50)).await;
            Ok(())
        });
        until("the task has started", || subject.marks() > 0).await;
        subject.insert(1).await.unwrap();
        cluster.leave(HOST).await.unwrap();
        subject.peer.tell(&subject.seen, Insert(SLOW)).await.unwrap_err();
        outcome(main).await.unwrap();
        assert_eq!(subject.marks(), 1);
    });
}

#[test]
fn the_departure_of_an_actors_host_restarts_no_task() {
    on_simulated_ground(async {
        let (mut cluster, subject) = prepare(HOST).await;
        let main = launch_tasks(&cluster, &subject, 1, |_, subject| async move {
            for n in 0..100 {
                subject.insert(n).await?;
                subject.mark();
                sleep(Duration::from_millis(20)).await;
            }
            Ok(())
        });
        until("some calls have returned", || subject.marks() >= 5).await;
        cluster.leave(HOST).await.unwrap();
        outcome(main).await.unwrap();
        assert_eq!((subject.count().await, subject.marks()), (100, 100));
    });
}

#[test]
fn the_last_save_survives_if_the_actors_host_leaves_at_the_same_time() {
    on_simulated_ground(async {
        let seen = Arc::new(std::sync::OnceLock::<ActorRef<Seen>>::new());
        let shared = seen.clone();
        let setup = |peer: Builder| peer.kind(Kind::of::<Seen>().handles::<Insert>().handles::<Count>());
        let mut crew = Crew::start_with(3, setup, move |job, diary| {
            let (peer, seen) = (job.peer().clone(), shared.clone());
            let train = move |(), task: job::Task<()>| {
                let (peer, seen, diary) = (peer.clone(), seen.clone(), diary.clone());
                async move {
                    for step in task.restore()?.unwrap_or(0_u32)..3 {
                        diary.note(0, step.into());
                        sleep(Duration::from_secs(3)).await;
                        peer.ask(seen.get().unwrap(), Insert(step)).await?;
                        task.save(&(step + 1))?;
                    }
                    Ok(peer.ask(seen.get().unwrap(), Count).await?)
                }
            };
            async move { job.run_async("train", [()], train).grace_period(Duration::from_secs(5)).await }
        })
        .await;
        let host = crew.cluster.peer((crew.machine_of(0).await + 1) % 3);
        let options = Placement::Here.down(FailoverPolicy::Wait);
        seen.set(host.create("all", Seen::default(), options).await.unwrap()).unwrap();
        crew.leave_together(3).await;
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, [3]);
        assert_eq!(Vec::from_iter(crew.diary().iter().map(|entry| entry.step)), [0, 1, 2]);
    });
}

#[test]
fn an_actor_that_cannot_be_encoded_delays_a_stage_and_causes_a_warning() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let (cluster, subject) = prepare(HOST).await;
        let main = launch_tasks(&cluster, &subject, 20, |_, subject| async move {
            Ok(subject.insert(UNENCODABLE).await?)
        });
        outcome(main).await.unwrap();
        let lines = log.take();
        assert!(lines.iter().any(|line| line.contains("an actor cannot be saved")), "{lines:?}");
    });
}

#[test]
fn the_warning_about_a_wait_does_not_suppress_the_one_about_an_unsaved_actor() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let (cluster, subject) = prepare(HOST).await;
        let main = launch_tasks(&cluster, &subject, 1, |_, subject| async move {
            insert(&subject, CallStyle::Tell, SLOW).await?;
            insert(&subject, CallStyle::Tell, UNENCODABLE).await
        });
        tokio::time::timeout(Duration::from_secs(120), main).await.unwrap().unwrap().unwrap();
        let lines = log.take();
        for warning in ["tasks are waiting for a checkpoint", "an actor cannot be saved"] {
            assert!(lines.iter().any(|line| line.contains(warning)), "{warning}: {lines:?}");
        }
    });
}
