//! Processes that wait for the store, or for machines that never arrive.

use standin::actor::{FailoverPolicy, Kind};
use standin::job::{self, Job, JobError};
use standin::report::BlockerKind;
use standin::savepoint::Location;
use standin::testing::{IdenticalMachines, MemoryLocation, RequestFate, World};
use standin::{Builder, Peer, Placement};
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::site::{Faults, RECOVER_AFTER, Site, add_to_all};
use crate::support::bulk::noise;
use crate::support::log::Log;
use crate::support::{Add, Counter, PATIENCE, on_simulated_ground, until};

#[test]
fn the_time_in_which_a_store_rejects_writes_does_not_count_towards_a_recovery() {
    on_simulated_ground(async {
        let mut site = Site::running(1, 3, Some(RECOVER_AFTER)).await;
        (0..3).for_each(|machine| site.world.network().cut(World::host(3), World::host(machine)));
        site.start(3..4).await;
        sleep(RECOVER_AFTER).await;
        site.set_faults(0..4, Faults { writes: Some(ErrorKind::StorageFull), ..Faults::default() });
        sleep(RECOVER_AFTER * 4 / 5).await;
        // The empty machine's write is the first to succeed.
        site.set_faults(3..4, Faults::default());
        sleep(RECOVER_AFTER * 2 / 5).await;
        site.set_faults(0..3, Faults::default());
        sleep(RECOVER_AFTER).await;
        assert_eq!(site.generations(), 1);
    });
}

#[test]
fn a_store_that_denies_access_is_a_blocker_only_while_it_pauses_the_actors() {
    for recover_after in [Some(RECOVER_AFTER), None] {
        on_simulated_ground(async {
            let site = Site::running(2, 3, recover_after).await;
            let denied = Some(ErrorKind::PermissionDenied);
            site.set_faults(0..3, Faults { reads: denied, writes: denied, ..Faults::default() });
            sleep(Duration::from_secs(20)).await;
            for machine in 0..3 {
                let blockers = site.peer(machine).report().blockers;
                let expected = recover_after.map(|_| BlockerKind::SavepointStore);
                assert!(blockers.iter().map(|it| it.kind).eq(expected), "{blockers:?}");
                assert!(blockers.iter().all(|it| it.awaited.contains("memory://job: permission denied")));
            }
            site.set_faults(0..3, Faults::default());
            add_to_all(&site.peer(0), 1, 2).await;
            until("the blocker has ended", || site.peer(0).report().blockers.is_empty()).await;
        });
    }
}

#[test]
fn a_refusal_shows_the_settings_of_the_cluster_and_of_the_process() {
    on_simulated_ground(async {
        let mut site = Site::running(3, 1, Some(RECOVER_AFTER)).await;
        site.configure(|template| template.recover_after = None);
        site.start(1..2).await;
        let why = site.failure(1).await;
        assert!(why.contains("= 5s, and this peer has `recover-after` = never"), "{why}");
        site.configure(|template| template.store = Some(MemoryLocation::new("typo")));
        site.start(1..2).await;
        let why = site.failure(1).await;
        assert!(why.contains("cluster has `savepoints` = memory://job and `recover-after` = 5s"), "{why}");
        assert!(
            why.contains("process has `savepoints` = memory://typo and `recover-after` = never"),
            "{why}"
        );
    });
}

async fn sum_of_counters(peer: Peer) -> Result<u64, JobError> {
    let (job, mut sum) = (Job::on(peer).await?, 0);
    // Longer than it takes the machines to join, and than the interval of the savepoints.
    sleep(PATIENCE * 2).await;
    for n in 1..=9 {
        let counter = job.peer().create_if_absent(n.to_string(), Counter { n }, Placement::Spread).await?;
        sum += job.peer().ask(&counter, Add(0)).await?;
    }
    job.finish(sum).await
}

async fn run_to_the_end(machines: &mut IdenticalMachines, which: Range<usize>) {
    let mut programs = vec![];
    for machine in which.clone() {
        machines.start(machine, None).await.unwrap();
    }
    for machine in which.clone() {
        until("the machine has joined", || machines.peer(machine).is_some()).await;
        let peer = machines.peer(machine).unwrap();
        peer.joined(PATIENCE).await.unwrap();
        programs.push(machines.process(machine).unwrap().spawn(sum_of_counters(peer)));
    }
    for program in programs {
        assert_eq!(timeout(PATIENCE * 5, program).await.unwrap().unwrap().unwrap(), 45);
    }
    which.for_each(|machine| machines.destroy(machine));
}

#[test]
fn late_machines_run_the_actors_of_a_finished_job_and_take_no_periodic_savepoints() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let location = store.location();
        let setup = move |peer: Builder| {
            job::kinds(peer)
                .kind(Kind::of::<Counter>().handles::<Add>().failover(FailoverPolicy::Wait))
                .contacts((0..3).map(IdenticalMachines::addr))
                .bootstrap_expect(3)
                .savepoints(location.clone())
                .savepoint_every(Duration::from_secs(25))
                .recover_after(RECOVER_AFTER)
        };
        let mut machines = IdenticalMachines::new(World::new(4), setup).unwrap();
        let newest = async || store.location().list().await.unwrap().remove(0).name;
        run_to_the_end(&mut machines, 0..3).await;
        for late in [0..1, 0..2] {
            let restored = newest().await;
            let before_finish = async {
                sleep(PATIENCE * 2).await;
                assert_eq!(newest().await, restored);
            };
            tokio::join!(run_to_the_end(&mut machines, late), before_finish);
        }
    });
}

pub(super) fn single_machine(world: &World, location: Location) -> IdenticalMachines {
    let setup = move |peer: Builder| {
        job::kinds(peer)
            .contacts([IdenticalMachines::addr(0)])
            .bootstrap_expect(1)
            .savepoints(location.clone())
            .recover_after(RECOVER_AFTER)
    };
    IdenticalMachines::new(world.clone(), setup).unwrap()
}

pub(super) async fn start_job(machines: &mut IdenticalMachines) -> Job {
    machines.start(0, None).await.unwrap();
    until("the machine has joined", || machines.peer(0).is_some()).await;
    let peer = machines.peer(0).unwrap();
    peer.joined(PATIENCE).await.unwrap();
    timeout(PATIENCE, machines.process(0).unwrap().spawn(Job::on(peer))).await.unwrap().unwrap().unwrap()
}

#[test]
fn a_result_is_returned_only_once_a_savepoint_contains_it() {
    on_simulated_ground(async {
        let is_full = Arc::new(AtomicBool::new(false));
        let rejects = is_full.clone();
        let location = MemoryLocation::new("job").with_faults(move |_, writes| {
            let mut fate = RequestFate::default();
            fate.error = (writes && rejects.load(Ordering::Relaxed)).then_some(ErrorKind::StorageFull);
            fate
        });
        let mut machines = single_machine(&World::new(1), location);
        let job = start_job(&mut machines).await;
        job.peer().savepoint(PATIENCE).await.unwrap();

        is_full.store(true, Ordering::Relaxed);
        let other = job.clone();
        let first = machines.process(0).unwrap().spawn(async move { job.finish(1_u64).await });
        sleep(PATIENCE).await;
        // This call also learns of the result, and must not end the wait.
        drop(machines.process(0).unwrap().spawn(async move { other.fail("late").await }));
        sleep(PATIENCE * 3).await;
        assert!(!first.is_finished(), "a recovery could still compute another result");
        let blockers = machines.peer(0).unwrap().report().blockers;
        assert!(blockers.iter().any(|it| it.kind == BlockerKind::SavepointStore), "{blockers:?}");
        is_full.store(false, Ordering::Relaxed);
        assert_eq!(timeout(PATIENCE, first).await.unwrap().unwrap().unwrap(), 1);

        // A late machine needs no further savepoint.
        machines.destroy(0);
        let job = start_job(&mut machines).await;
        is_full.store(true, Ordering::Relaxed);
        let late = machines.process(0).unwrap().spawn(async move { job.finish(2_u64).await });
        assert_eq!(timeout(PATIENCE * 2, late).await.unwrap().unwrap().unwrap(), 1);
    });
}

/// Finishes a job, which must report a blocker until it is repaired.
async fn finish_after(machines: &IdenticalMachines, job: Job, kind: BlockerKind, repair: impl FnOnce()) {
    let result = machines.process(0).unwrap().spawn(async move { job.finish(1_u64).await });
    sleep(Duration::from_secs(50)).await;
    let blockers = machines.peer(0).unwrap().report().blockers;
    assert!(blockers.iter().any(|it| it.kind == kind), "{blockers:?}");
    repair();
    assert_eq!(timeout(PATIENCE * 4, result).await.unwrap().unwrap().unwrap(), 1);
}

#[test]
fn a_result_whose_upload_keeps_timing_out_has_a_blocker() {
    assert_stalled_upload_is_reported(20, Some(ErrorKind::TimedOut), BlockerKind::SavepointStore);
}

#[test]
fn a_result_whose_upload_is_slow_without_a_known_error_has_a_blocker() {
    assert_stalled_upload_is_reported(60, None, BlockerKind::SlowTask);
}

fn assert_stalled_upload_is_reported(seconds: u64, error: Option<ErrorKind>, kind: BlockerKind) {
    on_simulated_ground(async {
        let is_stalled = Arc::new(AtomicBool::new(false));
        let stalls = is_stalled.clone();
        let location = MemoryLocation::new("job").with_faults(move |path, writes| {
            let mut fate = RequestFate::default();
            if writes && path.ends_with(".0") && stalls.load(Ordering::Relaxed) {
                fate.request_delay = Duration::from_secs(seconds);
                fate.error = error;
            }
            fate
        });
        let mut machines = single_machine(&World::new(2), location);
        let job = start_job(&mut machines).await;
        job.peer().savepoint(PATIENCE).await.unwrap();
        is_stalled.store(true, Ordering::Relaxed);
        finish_after(&machines, job, kind, || is_stalled.store(false, Ordering::Relaxed)).await;
    });
}

#[test]
fn a_result_has_a_blocker_while_the_recovered_data_fits_on_no_disk() {
    on_simulated_ground(async {
        let world = World::new(3);
        let mut machines = single_machine(&world, MemoryLocation::new("job").location());
        let job = start_job(&mut machines).await;
        let program = machines.process(0).unwrap().spawn(async move {
            job.run_async("store", [1], |n, task| async move { Ok(task.store(&noise(n, 600_000))?) })
                .await
                .unwrap();
            job.peer().savepoint(PATIENCE).await.unwrap();
        });
        program.await.unwrap();
        machines.destroy(0);
        let disk = world.disk("machine-0/1".as_ref());
        disk.set_capacity(Some(500_000));
        let job = start_job(&mut machines).await;
        finish_after(&machines, job, BlockerKind::Disk, || disk.set_capacity(None)).await;
    });
}

#[test]
fn a_failed_poll_does_not_cancel_the_savepoint_of_a_departure() {
    on_simulated_ground(async {
        let site = Site::running(21, 1, Some(Duration::from_secs(60))).await;
        site.set_faults(0..1, Faults { reads: Some(ErrorKind::WouldBlock), ..Faults::default() });
        until("a poll has failed", || site.peer(0).report().savepoints.unwrap().problem.is_some()).await;
        site.set_faults(0..1, Faults { upload: Duration::from_secs(20), ..Faults::default() });
        let before = site.savepoints().await;
        site.peer(0).create("new", Counter { n: 1 }, Placement::Here).await.unwrap();
        let (log, _guard) = Log::begin_at("warn");
        site.peer(0).leave(10 * PATIENCE).await.unwrap();
        assert_eq!(log.take().iter().find(|line| line.contains("without a new savepoint")), None);
        assert_ne!(site.savepoints().await[0], before[0]);
    });
}

#[test]
fn late_answers_of_the_followers_do_not_fail_a_savepoint() {
    on_simulated_ground(async {
        let site = Site::running(22, 3, None).await;
        let is_leader = |peer: Peer| peer.status().leader.as_ref() == Some(peer.node_id());
        let leader = (0..3).find(|machine| is_leader(site.peer(*machine))).unwrap();
        let (peer, network) = (site.peer(leader), site.world.network());
        site.set_faults(0..3, Faults { upload: Duration::from_millis(70), ..Faults::default() });
        let (log, _guard) = Log::begin_at("warn");
        // Each delay is long enough for Raft to refuse proposals, but too short for a member to lose its lease.
        let delays = async {
            loop {
                for follower in (0..3).filter(|machine| *machine != leader) {
                    network.cut(World::host(follower), World::host(leader));
                }
                sleep(Duration::from_millis(400)).await;
                network.heal_all();
                sleep(Duration::from_millis(400)).await;
            }
        };
        let savepoints = async {
            for _ in 0..40 {
                peer.savepoint(PATIENCE).await.unwrap();
            }
        };
        tokio::select! {
            () = savepoints => {}
            () = delays => {}
        }
        assert_eq!(log.take().iter().find(|line| line.contains("could not take a savepoint")), None);
    });
}

#[test]
fn the_retry_of_a_failed_job_on_an_empty_machine_has_its_finished_work() {
    on_simulated_ground(async {
        let location = MemoryLocation::new("job").location();
        let setup = move |peer: Builder| {
            let peer = job::kinds(peer).contacts([IdenticalMachines::addr(0)]).bootstrap_expect(1);
            peer.savepoints(location.clone()).recover_after(RECOVER_AFTER)
        };
        let mut machines = IdenticalMachines::new(World::new(22), setup).unwrap();
        for run in 0..2_u32 {
            machines.start(0, None).await.unwrap();
            until("the peer has started", || machines.peer(0).is_some()).await;
            let peer = machines.peer(0).unwrap();
            peer.joined(PATIENCE).await.unwrap();
            sleep(RECOVER_AFTER).await;
            let job = Job::on(peer).await.unwrap();
            assert_eq!(job.once("work", move || Ok(run)).await.unwrap(), 0);
            drop(job.fail("a bug").await);
            machines.destroy(0);
        }
    });
}

#[test]
fn a_departing_peer_that_cannot_reach_the_store_gets_its_savepoint_from_the_others() {
    on_simulated_ground(async {
        let mut site = Site::running(23, 3, Some(Duration::from_secs(120))).await;
        site.start(3..4).await;
        until("the peer has started", || site.machines.peer(3).is_some()).await;
        site.peer(3).joined(PATIENCE).await.unwrap();
        let (log, _guard) = Log::begin_at("warn");
        site.set_faults(3..4, Faults { reads: Some(ErrorKind::PermissionDenied), ..Faults::default() });
        until("a poll has failed", || site.peer(3).report().savepoints.unwrap().problem.is_some()).await;
        site.peer(3).leave(PATIENCE).await.unwrap();
        assert_eq!(log.take().iter().find(|line| line.contains("without a new savepoint")), None);
    });
}

#[test]
fn a_departure_gets_its_savepoint_after_a_short_outage_of_the_store() {
    let error = Some(ErrorKind::WouldBlock);
    let failing = Faults { reads: error, writes: error, ..Faults::default() };
    let hanging = Faults { latency: Duration::from_secs(600), ..Faults::default() };
    for (faults, seconds) in [(failing, 15), (hanging, 1)] {
        on_simulated_ground(async {
            let site = Site::running(24, 1, None).await;
            let (peer, before) = (site.peer(0), site.savepoints().await);
            site.set_faults(0..1, faults);
            let repair = async {
                sleep(Duration::from_secs(seconds)).await;
                site.set_faults(0..1, Faults::default());
            };
            tokio::join!(peer.leave(Duration::from_secs(60)), repair).0.unwrap();
            assert_ne!(site.savepoints().await[0], before[0], "{faults:?}");
        });
    }
}
