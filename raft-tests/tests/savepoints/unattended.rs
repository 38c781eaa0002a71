//! Savepoints continue without an operator, or the log says why they do not.

use standin::actor::Copies;
use standin::job::{self, Job};
use standin::savepoint::{OldCluster, OutdatedDisks};
use standin::testing::{Cluster, MemoryLocation, World};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

use crate::site::{Faults, RECOVER_AFTER, Site};
use crate::support::bulk::noise;
use crate::support::log::Log;
use crate::support::{PATIENCE, on_simulated_ground};

fn leader_of(site: &Site) -> usize {
    let leader = site.peer(0).status().leader.unwrap();
    (0..3).find(|machine| *site.peer(*machine).node_id() == leader).unwrap()
}

#[test]
fn a_member_without_the_setting_is_named_in_the_log() {
    on_simulated_ground(async {
        let mut site = Site::running(1, 1, None).await;
        let (log, _guard) = Log::begin_at("warn");
        site.configure(|template| template.store = None);
        site.start(1..2).await;
        sleep(Duration::from_secs(70)).await;
        site.peer(0).leave(PATIENCE).await.unwrap();
        let lines = log.take();
        for warning in ["is taking no savepoints", "leaving without a new savepoint"] {
            let is_it = |line: &&String| line.contains(warning) && line.contains("it has no `savepoints`");
            assert_eq!(lines.iter().filter(is_it).count(), 1, "{lines:?}");
        }
    });
}

#[test]
fn a_leader_that_cannot_write_to_the_store_lets_another_voter_lead() {
    on_simulated_ground(async {
        let site = Site::running(2, 3, Some(RECOVER_AFTER)).await;
        let leader = leader_of(&site);
        let faults = Faults { writes: Some(ErrorKind::ReadOnlyFilesystem), ..Faults::default() };
        site.set_faults(leader..leader + 1, faults);
        sleep(Duration::from_secs(130)).await;
        site.peer(0).savepoint(PATIENCE).await.unwrap();
    });
}

#[test]
fn the_first_savepoint_is_taken_whichever_machine_cannot_write_to_the_store() {
    for read_only in 0..3 {
        on_simulated_ground(async move {
            let mut site = Site::new(1, MemoryLocation::new("job"), 3, Some(RECOVER_AFTER));
            let faults = Faults { writes: Some(ErrorKind::ReadOnlyFilesystem), ..Faults::default() };
            site.set_faults(read_only..read_only + 1, faults);
            site.start(0..3).await;
            sleep(Duration::from_secs(200)).await;
            assert!(!site.savepoints().await.is_empty(), "machine {read_only} is read-only");
        });
    }
}

#[test]
fn a_leader_that_can_write_only_small_files_lets_another_voter_lead() {
    on_simulated_ground(async {
        let site = Site::running(2, 3, Some(RECOVER_AFTER)).await;
        let leader = leader_of(&site);
        site.set_faults(
            leader..leader + 1,
            Faults { packs: Some(ErrorKind::ConnectionReset), ..Faults::default() },
        );
        let peer = site.peer(0);
        peer.savepoint(Duration::from_secs(600)).await.unwrap_err();
        sleep(Duration::from_secs(600)).await;
        peer.savepoint(PATIENCE).await.unwrap();
    });
}

#[test]
fn a_leader_stays_during_a_slow_retry_that_succeeds() {
    on_simulated_ground(async {
        let site = Site::running(2, 3, Some(RECOVER_AFTER)).await;
        let (leader, peer) = (leader_of(&site), site.peer(0));
        site.set_faults(0..3, Faults { packs: Some(ErrorKind::PermissionDenied), ..Faults::default() });
        peer.savepoint(PATIENCE).await.unwrap_err();
        site.set_faults(0..3, Faults { upload: Duration::from_secs(130), ..Faults::default() });
        peer.savepoint(Duration::from_secs(600)).await.unwrap();
        assert_eq!(leader_of(&site), leader);
    });
}

#[test]
fn the_leadership_reaches_whichever_voter_alone_can_use_the_store() {
    for healthy in 0..3 {
        on_simulated_ground(async move {
            let site = Site::running(5, 3, Some(RECOVER_AFTER)).await;
            let error = Some(ErrorKind::ConnectionRefused);
            site.set_faults(0..3, Faults { reads: error, writes: error, ..Faults::default() });
            sleep(RECOVER_AFTER * 3).await;
            site.set_faults(healthy..healthy + 1, Faults::default());
            sleep(RECOVER_AFTER * 6).await;
            assert_eq!(leader_of(&site), healthy);
        });
    }
}

#[test]
fn new_leaders_do_not_postpone_the_first_savepoint_after_a_recovery() {
    on_simulated_ground(async {
        let mut site = Site::running(3, 3, Some(RECOVER_AFTER)).await;
        site.destroy(0..3);
        site.configure(|template| template.every = Duration::from_secs(40));
        site.start(0..3).await;
        let restored = site.savepoints().await.remove(0);
        for _ in 0..4 {
            site.formed(0..3).await;
            sleep(Duration::from_secs(15)).await;
            let leader = leader_of(&site);
            site.destroy(leader..leader + 1);
            site.start(leader..leader + 1).await;
        }
        assert_ne!(site.savepoints().await[0], restored);
    });
}

#[test]
fn a_job_that_was_rescued_without_some_values_takes_savepoints_that_undo_a_second_loss() {
    on_simulated_ground(async {
        let (world, location) = (World::new(4), MemoryLocation::new("job").location());
        let setup = |peer| job::kinds(peer).value_copies(Copies::Count(1));
        let mut old = Cluster::simulated(world.clone(), 3, setup).await.unwrap();
        let job = Job::on(old.peer(0).clone()).await.unwrap();
        job.run_async("store", 0..12, async |n, task| Ok(task.store(&noise(n, 1000))?)).await.unwrap();
        old.everything_lives_again().await.unwrap();
        (0..3).for_each(|at| old.kill(at));
        location.export_store(Arc::new(world.disk(old.dir(2)))).await.unwrap();
        let rescued = location.plan_rescue(OutdatedDisks::Refuse).await.unwrap().finish().await.unwrap();
        assert!(rescued.lost_actors > 0);

        let shared = location.clone();
        let setup = move |peer| setup(peer).savepoints(shared.clone()).savepoint_every(PATIENCE / 4);
        let mut new = Cluster::simulated(World::new(5), 5, setup).await.unwrap();
        sleep(PATIENCE).await;
        let name = new.peer(0).savepoint(PATIENCE).await.unwrap();
        location.verify(&name).await.unwrap();
        assert_eq!(location.list().await.unwrap()[0].lost_actors, rescued.lost_actors);

        let job = Job::on(new.peer(0).clone()).await.unwrap();
        let more =
            job.run_async("more", 0..40, async |n, task| Ok(task.store(&noise(n, 1000))?)).await.unwrap();
        sleep(PATIENCE).await;
        let disk = new.peer(0).status().raft_id.unwrap();
        let mut pairs = new.peer(0).actors().into_iter().map(|line| line.holders);
        let pair = pairs.find(|holders| holders.len() == 2 && !holders.contains(&disk)).unwrap();
        let victims =
            Vec::from_iter((1..5).filter(|at| pair.contains(&new.peer(*at).status().raft_id.unwrap())));
        victims.iter().for_each(|at| new.kill(*at));
        for at in victims {
            new.replace(at).await.unwrap();
        }
        sleep(PATIENCE * 3).await;
        (0..5).for_each(|at| new.kill(at));
        let all = location.list().await.unwrap();
        assert!(all[0].lost_actors > rescued.lost_actors);
        let kept = all.iter().find(|it| it.lost_actors == rescued.lost_actors).unwrap();
        assert!(kept.is_kept && kept.name != name);
        location.restore(&kept.name, OldCluster::IsStopped).await.unwrap();
        for at in 0..5 {
            new.replace_unjoined(at).await.unwrap();
        }
        new.peer(0).joined(PATIENCE).await.unwrap();
        let job = Job::on(new.peer(0).clone()).await.unwrap();
        for (handle, n) in more.iter().zip(0..) {
            assert_eq!(job.fetch(handle).await.unwrap(), noise(n, 1000));
        }
    });
}

#[test]
fn a_lone_machine_loads_no_value_after_a_recovery() {
    on_simulated_ground(async {
        let location = MemoryLocation::new("job").location();
        let setup = move |peer| job::kinds(peer).savepoints(location.clone()).recover_after(RECOVER_AFTER);
        let mut cluster = Cluster::simulated(World::new(6), 3, setup).await.unwrap();
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        let handles =
            job.run_async("store", 0..30, async |n, task| Ok(task.store(&noise(n, 200_000))?)).await.unwrap();
        job.peer().savepoint(PATIENCE).await.unwrap();
        (0..3).for_each(|at| cluster.kill(at));
        cluster.replace_unjoined(0).await.unwrap();
        sleep(Duration::from_secs(90)).await;
        let running = cluster.peer(0).status().actors_here;
        assert!(running <= 2, "{running} actors run, and only the job's own two should");
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        for (handle, n) in handles.iter().zip(0..) {
            assert!(job.fetch(handle).await.unwrap() == noise(n, 200_000), "value {n} differs");
        }
    });
}

#[test]
fn the_leadership_settles_while_no_voter_can_write_to_the_store_and_moves_once_others_can() {
    on_simulated_ground(async {
        let site = Site::running(5, 3, Some(RECOVER_AFTER)).await;
        site.set_faults(0..3, Faults { writes: Some(ErrorKind::StorageFull), ..Faults::default() });
        sleep(Duration::from_secs(400)).await;
        let leader = leader_of(&site);
        sleep(Duration::from_secs(130)).await;
        assert_eq!(leader_of(&site), leader);
        site.set_faults(0..leader, Faults::default());
        site.set_faults(leader + 1..3, Faults::default());
        sleep(Duration::from_secs(1200)).await;
        site.peer(0).savepoint(PATIENCE).await.unwrap();
    });
}
