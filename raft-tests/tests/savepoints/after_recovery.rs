//! The time between a recovery and the first savepoint of the new generation.

use futures_util::future::join_all;
use standin::job::Job;
use standin::report::BlockerKind;
use standin::testing::{IdenticalMachines, MemoryLocation, RequestFate, World};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::site::{RECOVER_AFTER, Site, add_to_all};
use crate::support::bulk::noise;
use crate::support::log::Log;
use crate::support::{PATIENCE, on_simulated_ground, until};
use crate::waits::{single_machine, start_job};

const VALUES: u32 = 32;
const READ_LATENCY: Duration = Duration::from_secs(5);

/// A job with values that no actor needs, so that a recovery downloads them in the background.
async fn job_with_values(store: &MemoryLocation) -> (IdenticalMachines, Job) {
    let location = store.with_faults(|path, writes| {
        let mut fate = RequestFate::default();
        if !writes && path.starts_with("packs/") && path.ends_with(".0") {
            fate.reply_delay = READ_LATENCY;
        }
        fate
    });
    let mut machines = single_machine(&World::new(1), location);
    let job = start_job(&mut machines).await;
    job.run_async("store", 0..VALUES, |n, task| async move { Ok(task.store(&noise(n.into(), 50_000))?) })
        .await
        .unwrap();
    (machines, job)
}

/// Also lets the job's background tasks end, which hold the machine's address.
async fn destroy(machines: &mut IdenticalMachines, job: Job) {
    machines.destroy(0);
    drop(job);
    sleep(Duration::from_secs(1)).await;
}

async fn downloading_job(store: &MemoryLocation) -> (IdenticalMachines, Job) {
    let (mut machines, job) = job_with_values(store).await;
    job.peer().savepoint(PATIENCE).await.unwrap();
    destroy(&mut machines, job).await;
    let job = start_job(&mut machines).await;
    (machines, job)
}

fn count(log: &Log, text: &str) -> usize {
    log.take().iter().filter(|line| line.contains(text)).count()
}

#[test]
fn a_departure_quietly_waits_for_the_download_and_keeps_the_finished_work() {
    on_simulated_ground(async {
        let (mut machines, job) = downloading_job(&MemoryLocation::new("job")).await;
        job.once("work", || Ok(1)).await.unwrap();
        let (log, _guard) = Log::begin_at("warn");
        job.peer().leave(PATIENCE * 20).await.unwrap();
        destroy(&mut machines, job).await;
        assert_eq!(start_job(&mut machines).await.once("work", || Ok(2)).await.unwrap(), 1);
        assert_eq!(count(&log, "could not take a savepoint"), 0);
    });
}

#[test]
fn a_wait_for_the_download_has_a_blocker() {
    for finishes in [true, false] {
        on_simulated_ground(async {
            let (_machines, job) = downloading_job(&MemoryLocation::new("job")).await;
            let wait = async {
                if finishes {
                    job.finish(()).await.unwrap();
                } else {
                    job.peer().savepoint(PATIENCE * 20).await.unwrap();
                }
            };
            let is_reported = || {
                let blockers = job.peer().report().blockers;
                blockers.iter().any(|it| it.kind == BlockerKind::SlowTask && it.awaited.contains("download"))
            };
            tokio::join!(wait, until("the download is a blocker", is_reported));
        });
    }
}

#[test]
fn values_are_downloaded_concurrently() {
    on_simulated_ground(async {
        let (_machines, job) = downloading_job(&MemoryLocation::new("job")).await;
        let began = Instant::now();
        job.peer().savepoint(PATIENCE * 20).await.unwrap();
        assert!(began.elapsed() < READ_LATENCY * VALUES / 2, "{:?}", began.elapsed());
    });
}

#[test]
fn a_late_savepoint_of_the_old_generation_does_not_replace_the_one_that_is_being_downloaded() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let (mut machines, job) = job_with_values(&store).await;
        let origin = job.peer().savepoint(PATIENCE).await.unwrap();
        let late = format!("savepoints/{}/head", job.peer().savepoint(PATIENCE).await.unwrap());
        destroy(&mut machines, job).await;
        store.set(&format!("savepoints/{origin}/departure"), Some(vec![]));
        let head = store.get(&late);
        store.set(&late, None);
        let job = start_job(&mut machines).await;
        store.set(&late, head);
        let (log, _guard) = Log::begin_at("warn");
        // The leader deletes old savepoints after a failed attempt too.
        job.peer().savepoint(Duration::from_secs(1)).await.unwrap_err();
        sleep(Duration::from_secs(2)).await;
        assert!(store.get(&format!("savepoints/{origin}/head")).is_some());
        job.peer().savepoint(PATIENCE * 20).await.unwrap();
        assert_eq!(count(&log, "damaged"), 0);
    });
}

#[test]
fn repeated_recoveries_from_one_savepoint_cause_a_warning_and_earlier_savepoints() {
    on_simulated_ground(async {
        let mut site = Site::running(1, 1, Some(RECOVER_AFTER)).await;
        let (log, _guard) = Log::begin_at("warn");
        for (sum, warnings) in [(2, 0), (2, 0), (2, 1), (3, 0)] {
            site.destroy(0..1);
            site.start(0..1).await;
            add_to_all(&site.formed(0..1).await, 1, sum).await;
            assert_eq!(count(&log, "keeps being lost"), warnings);
            sleep(PATIENCE).await;
        }
    });
}

#[test]
fn all_calls_that_fail_a_job_share_one_savepoint() {
    on_simulated_ground(async {
        let mut machines = single_machine(&World::new(1), MemoryLocation::new("job").location());
        let job = &start_job(&mut machines).await;
        job.peer().savepoint(PATIENCE).await.unwrap();
        let (log, _guard) = Log::begin_at("info");
        join_all((0..20).map(|n| async move {
            sleep(Duration::from_millis(10) * n).await;
            job.fail("a bug").await
        }))
        .await;
        let lines = Vec::from_iter(log.take().into_iter().filter(|line| line.contains("savepoint ")));
        assert!(matches!(&lines[..], [line] if line.contains("took a savepoint")), "{lines:#?}");
    });
}

#[test]
fn a_clone_knows_the_arguments_of_its_job() {
    on_simulated_ground(async {
        let (site, clone) = (Site::running(1, 1, None).await, MemoryLocation::new("clone"));
        let marker = "arguments/0123456789abcdef";
        site.store.set(marker, Some(vec![]));
        site.store.location().copy_to(&site.savepoints().await[0], &clone.location()).await.unwrap();
        assert!(clone.get(marker).is_some());
    });
}
