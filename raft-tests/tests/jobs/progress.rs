//! The progress of a job, as programs and clients get it.

use standin::identity::Role;
use standin::job::{self, Job};
use standin::report::Report;
use standin::testing::{Cluster, World};
use standin::{Builder, Client};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::bulk::noise;
use crate::support::stages::start_hanging_stage;
use crate::support::{PATIENCE, on_simulated_ground, start};

fn with_port(peer: Builder) -> Builder {
    peer.clients("127.0.0.1:0".parse().unwrap())
}

/// Asks until a report meets the condition. Every answer must be quick.
async fn report_where(client: &Client, holds: impl Fn(&Report) -> bool) -> Report {
    let end = Instant::now() + PATIENCE;
    loop {
        let asked = Instant::now();
        let report = client.report().await.unwrap();
        assert!(asked.elapsed() < Duration::from_secs(3), "{:?}", asked.elapsed());
        if holds(&report) {
            return report;
        }
        assert!(Instant::now() < end, "{report:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

fn has_hung(report: &Report) -> bool {
    let mut stages = report.job.iter().flat_map(|job| &job.stages);
    stages.any(|stage| stage.oldest.as_ref().is_some_and(|task| task.age_ms > 5000))
}

#[test]
fn asking_for_progress_creates_no_scheduler() {
    on_simulated_ground(async {
        let cluster = start(3, |peer| with_port(job::kinds(peer))).await;
        let client = cluster.client(Role::Looker, "bob").await.unwrap();
        let report = client.report().await.unwrap();
        assert_eq!((report.job, report.job_is_stale), (None, false));
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        assert_eq!(job.progress().await.unwrap().stages, []);
        let report = report_where(&client, |report| report.job.is_some()).await;
        assert_eq!((report.job.unwrap().stages, report.job_is_stale), (vec![], false));
        assert_eq!(cluster.peer(0).actor_reports("standin.scheduler/*", None, 1), []);
    });
}

#[test]
fn a_gateway_without_the_jobs_kinds_reports_progress_to_a_looker() {
    on_simulated_ground(async {
        let is_gateway = Arc::new(AtomicBool::new(false));
        let flag = is_gateway.clone();
        let setup = move |peer| if flag.load(Ordering::Relaxed) { with_port(peer) } else { job::kinds(peer) };
        let mut cluster = start(2, setup).await;
        is_gateway.store(true, Ordering::Relaxed);
        cluster.add().await.unwrap();
        let job = Job::on(cluster.peer(1).clone()).await.unwrap();
        let _stage = start_hanging_stage(&job, "fit", "bad input");

        let client = cluster.client(Role::Looker, "bob").await.unwrap();
        let report = report_where(&client, has_hung).await;
        assert_eq!((report.node, report.job_is_stale, report.job_age_ms), (cluster.node(2), false, None));
        for progress in [report.job.unwrap(), job.progress().await.unwrap()] {
            let stage = &progress.stages[0];
            assert_eq!((stage.done, stage.running, stage.waiting, stage.failed), (3, 1, 1, 1), "{stage:?}");
            assert!(stage.to_string().starts_with("3/6 done, 1 failed, 1 running, "), "{stage}");
            assert_eq!((stage.name.as_str(), stage.errors[0].error.as_str()), ("fit", "bad input"));
            assert!(progress.unsaved_ms[&cluster.node(1)] >= 3000, "{progress:?}");
        }
    });
}

#[test]
fn progress_is_marked_as_stale_while_the_scheduler_is_unreachable() {
    on_simulated_ground(async {
        let cluster = start(5, |peer| with_port(job::kinds(peer))).await;
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        let _stage = start_hanging_stage(&job, "fit", "bad input");
        report_where(&cluster.client(Role::Looker, "ann").await.unwrap(), has_hung).await;
        let scheduler = cluster.peer(0).actor_reports("standin.scheduler/*", None, 1).remove(0);
        let host = cluster.index(&scheduler.host.unwrap());
        let leader = cluster.leader().await.unwrap();
        let asked = (1..5).find(|at| ![host, leader].contains(at)).unwrap();
        let identity = cluster.outsider(Role::Looker, "bob").unwrap();
        let contacts = vec![cluster.peer(asked).client_addr().unwrap()];
        let client = cluster.client_at(identity, contacts).await.unwrap();
        assert_eq!(report_where(&client, has_hung).await.node, cluster.node(asked));

        cluster.cut(asked, host);
        let report = report_where(&client, |report| report.job_is_stale).await;
        assert!(has_hung(&report) && report.job_age_ms.is_some(), "{report:?}");
        cluster.isolate(asked);
        let is_old = |report: &Report| report.job_age_ms.is_some_and(|ms| ms > 10_000);
        let report = report_where(&client, is_old).await;
        assert!(report.job_is_stale && !report.holds_lease && has_hung(&report), "{report:?}");
        cluster.heal_all();
        assert_eq!(report_where(&client, |report| !report.job_is_stale).await.job_age_ms, None);
    });
}

#[test]
fn a_finished_task_counts_as_unsaved_until_its_result_is_replicated() {
    on_simulated_ground(async {
        let world = World::new(1);
        let cluster = Cluster::simulated(world.clone(), 3, job::kinds).await.unwrap();
        let job = Job::on(cluster.peer(1).clone()).await.unwrap();
        for to in [0, 2] {
            world.network().set_rate(cluster.host(1), cluster.host(to), Some(1_000_000));
        }
        let stage = job.run_async("large", [1], |n, task| async move {
            sleep(Duration::from_secs(3)).await;
            Ok(task.store(&noise(n, 8_000_000))?)
        });
        let unsaved = async || job.progress().await.unwrap().unsaved_ms.into_values().sum::<u64>();
        let while_storing = async {
            sleep(Duration::from_secs(7)).await;
            unsaved().await
        };
        let (results, while_storing) = tokio::join!(stage.into_future(), while_storing);
        results.unwrap();
        assert!((3000..3500).contains(&while_storing), "{while_storing}");
        assert_eq!(unsaved().await, 0);
    });
}
