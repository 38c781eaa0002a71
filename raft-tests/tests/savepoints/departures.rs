//! What the savepoints of departing peers hold.

use futures_util::future::join_all;
use standin::actor::ActorRef;
use standin::job::{self, Job, JobError, Task};
use standin::testing::{IdenticalMachines, MemoryLocation, World};
use standin::{Builder, Peer, Placement};
use std::io::ErrorKind;
use std::sync::mpsc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::site::{COUNTERS, Faults, RECOVER_AFTER, Site, add_to_all};
use crate::support::log::Log;
use crate::support::{Add, AddSlowly, Counter, PATIENCE, on_simulated_ground, until};

#[test]
fn the_last_savepoint_of_a_cluster_has_the_calls_that_were_answered_during_its_departure() {
    // The delay between the notices, and whether the peers drain.
    for (seed, (peers, delay_ms, drains)) in (30..).zip([
        (1, 0, false),
        (5, 0, false),
        (5, 0, true),
        (5, 300, false),
        (3, 1500, true),
        (3, 4000, false),
    ]) {
        on_simulated_ground(async {
            let mut site = Site::running(seed, peers, Some(RECOVER_AFTER)).await;
            site.set_faults(0..peers, Faults { upload: Duration::from_secs(1), ..Faults::default() });
            let (log, _guard) = Log::begin_at("warn");
            let leave = |(peer, turn): (Peer, u64)| async move {
                sleep(Duration::from_millis(turn * delay_ms)).await;
                if drains { peer.drain(PATIENCE).await } else { peer.leave(PATIENCE).await }
            };
            let departures = join_all((0..peers).map(|machine| site.peer(machine)).zip(0..).map(leave));
            let counter = |key: usize| ActorRef::<Counter>::new(key.to_string()).unwrap();
            let last = site.peer(peers - 1);
            let add = async |key| {
                let mut answered = 1;
                while let Ok(sum) = last.ask(&counter(key), Add(1)).await {
                    answered = sum;
                    sleep(Duration::from_millis(100)).await;
                }
                answered
            };
            let (left, answered) = tokio::join!(departures, join_all((0..COUNTERS).map(add)));
            left.into_iter().for_each(Result::unwrap);
            drop(last);
            assert_eq!(log.take().iter().find(|line| line.contains("without a new savepoint")), None);
            site.destroy(0..peers);
            site.start(0..peers).await;
            let peer = site.formed(0..peers).await;
            for (key, answered) in answered.into_iter().enumerate() {
                let sum = peer.ask(&counter(key), Add(0)).await.unwrap();
                assert!(
                    answered > 1 && sum >= answered,
                    "seed {seed}: counter {key} has {sum} of {answered}"
                );
            }
        });
    }
}

#[test]
fn the_last_savepoint_follows_a_slow_store_an_outage_and_a_long_message() {
    let slow = Faults { upload: Duration::from_secs(5), ..Faults::default() };
    let outage = Faults { writes: Some(ErrorKind::WouldBlock), ..Faults::default() };
    // The outage must not fence the cluster.
    let recover_after = Duration::from_secs(30);
    for (faults, message_ms) in [(slow, 0), (outage, 0), (Faults::default(), 3000)] {
        on_simulated_ground(async {
            let mut site = Site::running(38, 3, Some(recover_after)).await;
            let peer = site.peer(0);
            let counter = peer.create("busy", Counter { n: 0 }, Placement::Here).await.unwrap();
            site.set_faults(0..3, faults);
            let drain = async |machine: usize| {
                sleep(Duration::from_millis(100) * (1 + machine as u32)).await;
                site.peer(machine).drain(Duration::from_secs(15)).await.unwrap();
            };
            let call = async {
                let answer = peer.ask(&counter, AddSlowly(1, message_ms)).await.unwrap();
                sleep(Duration::from_millis(8500 - message_ms)).await;
                site.set_faults(0..3, Faults { writes: None, ..faults });
                answer
            };
            let (_, answer) = tokio::join!(join_all((0..3).map(drain)), call);
            drop(peer);
            site.destroy(0..3);
            site.set_faults(0..3, Faults::default());
            site.start(0..3).await;
            sleep(recover_after * 2).await;
            assert_eq!(site.formed(0..3).await.ask(&counter, Add(0)).await.unwrap(), answer, "{faults:?}");
        });
    }
}

#[test]
fn a_peer_that_leaves_alone_does_not_keep_its_actors_waiting_for_a_second_savepoint() {
    on_simulated_ground(async {
        let site = Site::running(36, 3, Some(RECOVER_AFTER)).await;
        let upload = Duration::from_secs(4);
        site.set_faults(0..3, Faults { upload, ..Faults::default() });
        let began = Instant::now();
        site.peer(1).savepoint(PATIENCE).await.unwrap();
        let (one_savepoint, began) = (began.elapsed(), Instant::now());
        site.peer(0).leave(PATIENCE).await.unwrap();
        assert!(began.elapsed() < one_savepoint + upload / 2, "{:?}, {one_savepoint:?}", began.elapsed());
    });
}

/// A cluster of three whose counters have changed since its last savepoint, and how long a savepoint takes.
async fn with_slow_store(seed: u64) -> (Site, Duration) {
    let site = Site::running(seed, 3, Some(RECOVER_AFTER)).await;
    site.set_faults(0..3, Faults { upload: Duration::from_secs(10), ..Faults::default() });
    let began = Instant::now();
    site.peer(0).savepoint(PATIENCE * 4).await.unwrap();
    let one_savepoint = began.elapsed();
    add_to_all(&site.peer(0), 1, 2).await;
    (site, one_savepoint)
}

#[test]
fn peers_with_time_for_one_savepoint_take_it_after_their_final_checkpoints() {
    for delay_ms in [0, 300, 1000] {
        on_simulated_ground(async {
            let (mut site, one_savepoint) = with_slow_store(40).await;
            let (log, _guard) = Log::begin_at("warn");
            let leave = async |machine: usize| {
                sleep(Duration::from_millis(delay_ms * machine as u64)).await;
                site.peer(machine).leave(one_savepoint * 2).await.unwrap();
            };
            let add = async {
                let (peer, counter) = (site.peer(2), ActorRef::<Counter>::new("0").unwrap());
                let mut confirmed = 2;
                while let Ok(sum) = peer.ask_durable(&counter, Add(1), PATIENCE).await {
                    confirmed = sum;
                    sleep(Duration::from_millis(50)).await;
                }
                (counter, confirmed)
            };
            let (_, (counter, confirmed)) = tokio::join!(join_all((0..3).map(leave)), add);
            assert_eq!(log.take().iter().find(|line| line.contains("without a new savepoint")), None);
            site.destroy(0..3);
            site.set_faults(0..3, Faults::default());
            site.start(0..3).await;
            assert!(site.formed(0..3).await.ask(&counter, Add(0)).await.unwrap() >= confirmed);
        });
    }
}

#[test]
fn a_savepoint_that_is_nearly_complete_does_not_give_way_to_the_last_one() {
    on_simulated_ground(async {
        let (site, one_savepoint) = with_slow_store(41).await;
        let (before, end) = (site.savepoints().await, Instant::now() + one_savepoint.mul_f64(1.6));
        let leave = async |machine: usize| {
            sleep(one_savepoint.mul_f64(if machine == 0 { 0.0 } else { 0.7 })).await;
            drop(site.peer(machine).leave(end - Instant::now()).await);
        };
        let check = async {
            sleep(one_savepoint.mul_f64(1.3)).await;
            assert_ne!(site.savepoints().await[0], before[0]);
        };
        tokio::join!(join_all((0..3).map(leave)), check);
    });
}

#[test]
fn a_message_that_outlasts_the_final_checkpoints_is_not_confirmed_behind_the_last_savepoint() {
    on_simulated_ground(async {
        let mut site = Site::running(42, 1, Some(RECOVER_AFTER)).await;
        site.set_faults(0..1, Faults { upload: Duration::from_secs(4), ..Faults::default() });
        let (peer, counter) = (site.peer(0), ActorRef::<Counter>::new("0").unwrap());
        let leave = async {
            sleep(Duration::from_millis(100)).await;
            peer.leave(Duration::from_secs(60)).await.unwrap();
        };
        let (answer, ()) =
            tokio::join!(peer.ask_durable(&counter, AddSlowly(1, 32_000), PATIENCE * 4), leave);
        drop(peer);
        site.destroy(0..1);
        site.set_faults(0..1, Faults::default());
        site.start(0..1).await;
        assert!(site.formed(0..1).await.ask(&counter, Add(0)).await.unwrap() >= answer.unwrap_or(1));
    });
}

#[test]
fn a_missing_last_savepoint_is_printed_if_no_subscriber_records_it() {
    let (sender, printed) = mpsc::channel();
    job::filter_messages(move |line| {
        drop(sender.send(line.to_owned()));
        line.to_owned()
    });
    let read_only = Faults { writes: Some(ErrorKind::ReadOnlyFilesystem), ..Faults::default() };
    let hanging = Faults { upload: Duration::from_secs(600), ..Faults::default() };
    for faults in [read_only, hanging] {
        on_simulated_ground(async {
            let site = Site::running(43, 3, None).await;
            let (_log, _guard) = Log::begin_at("off");
            site.set_faults(0..3, faults);
            join_all((0..3).map(async |machine| site.peer(machine).leave(PATIENCE).await.unwrap())).await;
            let lines = std::iter::from_fn(|| printed.recv_timeout(PATIENCE).ok());
            assert_eq!(lines.filter(|line| line.contains("without a new savepoint")).take(3).count(), 3);
        });
    }
}

#[test]
fn the_last_peers_name_the_absent_member_for_which_they_wait() {
    for has_crashed in [true, false] {
        on_simulated_ground(async {
            let mut site = Site::running(44, 3, None).await;
            let absent = site.peer(2).node_id().to_string();
            if !has_crashed {
                site.peer(2).leave(PATIENCE).await.unwrap();
            }
            site.destroy(2..3);
            sleep(Duration::from_secs(2)).await;
            let (log, _guard) = Log::begin_at("warn");
            join_all((0..2).map(async |machine| site.peer(machine).leave(PATIENCE).await.unwrap())).await;
            let lines = log.take();
            let is_notice = |line: &String| line.contains("waiting briefly") && line.contains(&absent);
            assert!(lines.iter().any(is_notice), "{lines:#?}");
        });
    }
}

/// Saves its input when it has been told to stop and has then worked for that many seconds. Returns what it restores.
async fn stop_slowly(seconds: u64, task: Task<u64>) -> Result<u64, job::TaskError> {
    if let Some(saved) = task.restore()? {
        return Ok(saved);
    }
    while task.check().is_ok() {
        sleep(Duration::from_millis(100)).await;
    }
    sleep(Duration::from_secs(seconds)).await;
    task.save(&seconds)?;
    task.check()?;
    Ok(0)
}

#[test]
fn a_peer_that_is_ready_to_leave_does_not_keep_the_scheduler_from_tasks_that_are_still_stopping() {
    for inputs in [[0, 2, 4], [2, 4, 0], [4, 0, 2]] {
        on_simulated_ground(async {
            let location = MemoryLocation::new("job").location();
            let setup = move |peer: Builder| {
                let peer = job::kinds(peer).contacts((0..3).map(IdenticalMachines::addr)).bootstrap_expect(3);
                peer.savepoints(location.clone()).recover_after(RECOVER_AFTER)
            };
            let mut machines = IdenticalMachines::new(World::new(37), setup).unwrap();
            for generation in 0..2 {
                for machine in 0..3 {
                    machines.start(machine, None).await.unwrap();
                }
                until("all have started", || (0..3).all(|machine| machines.peer(machine).is_some())).await;
                let peers = [0, 1, 2].map(|machine| machines.peer(machine).unwrap());
                let run = async |peer: &Peer| -> Result<Vec<u64>, JobError> {
                    peer.joined(PATIENCE).await?;
                    let job = Job::on(peer.clone()).await?;
                    job.run_async("work", inputs, stop_slowly).concurrency(1).grace_period(PATIENCE / 4).await
                };
                let leave = async |peer: &Peer| {
                    sleep(PATIENCE).await;
                    peer.leave(PATIENCE).await.unwrap();
                };
                let (results, _) =
                    tokio::join!(join_all(peers.iter().map(run)), join_all(peers.iter().map(leave)));
                if generation == 1 {
                    results.into_iter().for_each(|result| assert_eq!(result.unwrap(), inputs));
                }
                drop(peers);
                (0..3).for_each(|machine| machines.destroy(machine));
                sleep(Duration::from_secs(1)).await;
            }
        });
    }
}
