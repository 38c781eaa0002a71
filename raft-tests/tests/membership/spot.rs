//! Spot capacity: machines that never arrive, that die during the bootstrap, or that are lost one after another.

use standin::id::NodeId;
use standin::job::{self, Job, JobError, TaskError};
use standin::report::BlockerKind;
use standin::testing::{IdenticalMachines, MemoryLocation, World};
use standin::{Builder, Peer, Placement, Standing, Status};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::support::log::Log;
use crate::support::{Add, Counter, PATIENCE, counters, logs, on_simulated_ground, repeated, until};

/// Longer than machines wait for the rest.
const PAST_WAITING: Duration = Duration::from_secs(80);

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// The machines of a job that has only a token, a DNS name and `peers`.
struct SpotGroup {
    world: World,
    machines: IdenticalMachines,
    running: BTreeSet<usize>,
    dns: Arc<Mutex<BTreeSet<usize>>>,
    are_named: bool,
}

impl SpotGroup {
    fn new(world: World, peers: usize) -> Self {
        Self::with(world, peers, |peer| peer)
    }

    fn with(world: World, peers: usize, more: impl Fn(Builder) -> Builder + Send + Sync + 'static) -> Self {
        logs();
        let dns = Arc::<Mutex<BTreeSet<usize>>>::default();
        let records = dns.clone();
        let setup = move |peer: Builder| {
            let records = records.clone();
            let peer = job::kinds(counters(peer)).bootstrap_expect(peers).contact_names(["workers:7400"]);
            more(peer).resolver(move |_| {
                Ok(records.lock().unwrap().iter().copied().map(IdenticalMachines::addr).collect())
            })
        };
        let machines = IdenticalMachines::new(world.clone(), setup).unwrap();
        Self { world, machines, running: BTreeSet::new(), dns, are_named: false }
    }

    async fn formed(seed: u64, peers: usize) -> Self {
        let mut group = Self::new(World::new(seed), peers);
        group.start(0..peers).await;
        group.all_vote(PATIENCE, "at the start").await;
        group
    }

    async fn start(&mut self, machines: Range<usize>) {
        for machine in machines {
            self.running.insert(machine);
            self.dns.lock().unwrap().insert(machine);
            let name = self.are_named.then(|| NodeId::new(format!("w{machine}")).unwrap());
            self.machines.start(machine, name).await.unwrap();
        }
    }

    fn lose(&mut self, machine: usize) {
        self.running.remove(&machine);
        self.dns.lock().unwrap().remove(&machine);
        self.machines.destroy(machine);
    }

    fn partition(&self, some: Range<usize>, others: Range<usize>) {
        for (a, b) in some.flat_map(|a| others.clone().map(move |b| (World::host(a), World::host(b)))) {
            self.world.network().cut(a, b);
            self.world.network().cut(b, a);
        }
    }

    fn peer(&self, machine: usize) -> Peer {
        self.machines.peer(machine).unwrap()
    }

    /// Waits until all running machines are voters of the only cluster that has existed.
    async fn all_vote(&mut self, within: Duration, case: &str) {
        let end = Instant::now() + within;
        let voters =
            |s: &Status| s.members.values().filter(|m| m.votes && m.standing == Standing::Up).count();
        for &machine in &self.running {
            let status = || self.machines.peer(machine).map(|peer| peer.status());
            while !status().is_some_and(|s| s.holds_lease && !s.joint && voters(&s) == self.running.len()) {
                assert!(
                    Instant::now() < end,
                    "{case}: {machine}: {:?} {:?}",
                    status(),
                    self.machines.error(machine)
                );
                sleep(Duration::from_millis(50)).await;
            }
        }
        self.machines.check().unwrap_or_else(|e| panic!("{case}: {e}"));
    }

    /// Runs two tasks that each take `steps` times five seconds, and save after each step.
    async fn run_job(&self, machine: usize, steps: u64) -> JoinHandle<Result<Vec<u64>, JobError>> {
        until("the machine joins", || self.machines.peer(machine).is_some()).await;
        let peer = self.peer(machine);
        self.machines.process(machine).unwrap().spawn(async move {
            peer.joined(PATIENCE).await?;
            let job = Job::on(peer).await?;
            let stage = job.run_async("count", 0..2, move |_, task| async move {
                let mut step: u64 = task.restore()?.unwrap_or(0);
                while step < steps {
                    sleep(secs(5)).await;
                    step += 1;
                    task.save(&step)?;
                }
                Ok::<_, TaskError>(step)
            });
            stage.await
        })
    }
}

#[test]
fn a_job_with_savepoints_starts_short_after_a_minute_and_only_on_the_larger_side_of_a_partition() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let mut group = SpotGroup::with(World::new(1), 3, move |peer| peer.savepoints(store.location()));
        group.partition(0..2, 2..3);
        group.start(0..3).await;
        sleep(secs(55)).await;
        assert_eq!(group.machines.clusters(), 0);
        sleep(PAST_WAITING - secs(55)).await;
        assert_eq!(group.machines.clusters(), 1);
        group.world.network().heal_all();
        group.all_vote(PATIENCE, "healed").await;
    });
}

#[test]
fn a_machine_that_finds_no_cluster_has_a_blocker_until_it_joins() {
    on_simulated_ground(async {
        let mut group = SpotGroup::new(World::new(9), 3);
        group.are_named = true;
        group.start(0..1).await;
        sleep(PAST_WAITING).await;
        let peer = group.peer(0);
        let blocker = peer.report().blockers.remove(0);
        assert_eq!(blocker.kind, BlockerKind::Startup);
        assert!(blocker.awaited.ends_with("expects 3 empty machines, and it has found 1"), "{blocker:?}");
        assert!(blocker.advice.ends_with("exited with its result, stop this process."), "{blocker:?}");
        group.start(1..3).await;
        until("three members are listed", || peer.status().members.len() == 3).await;
        assert!(peer.status().members.values().all(|member| member.standing == Standing::Up));
        group.all_vote(PATIENCE, "complete").await;
        until("the blocker is gone", || peer.report().blockers.is_empty()).await;
    });
}

#[test]
fn dead_addresses_delay_the_bootstrap_but_do_not_prevent_it() {
    on_simulated_ground(async {
        let mut group = SpotGroup::new(World::new(2), 3);
        group.dns.lock().unwrap().extend([98, 99]);
        group.start(0..3).await;
        group.all_vote(secs(40), "dead addresses").await;
    });
}

#[test]
fn a_majority_of_replacements_that_is_cut_off_from_a_shrunken_cluster_waits() {
    on_simulated_ground(async {
        let mut group = SpotGroup::formed(3, 5).await;
        for machine in 2..5 {
            group.lose(machine);
            sleep(secs(10)).await;
        }
        group.partition(0..2, 5..8);
        group.start(5..8).await;
        sleep(PAST_WAITING).await;
        group.world.network().heal_all();
        group.all_vote(PATIENCE, "healed").await;
    });
}

#[test]
fn a_short_start_waits_until_a_silent_contact_is_removed() {
    on_simulated_ground(async {
        let mut group = SpotGroup::new(World::new(1), 3);
        group.are_named = true;
        group.dns.lock().unwrap().insert(2);
        group.start(0..2).await;
        sleep(PAST_WAITING).await;
        assert_eq!(group.machines.clusters(), 0);
        let blocker = group.peer(0).report().blockers.remove(0);
        assert!(blocker.awaited.contains(&IdenticalMachines::addr(2).to_string()), "{blocker:?}");
        group.dns.lock().unwrap().remove(&2);
        group.all_vote(PATIENCE, "removed").await;
    });
}

#[test]
fn listed_machines_that_die_before_the_bootstrap_do_not_block_it() {
    on_simulated_ground(async {
        let mut group = SpotGroup::new(World::new(1), 5);
        group.dns.lock().unwrap().extend(0..5);
        group.start(0..5).await;
        sleep(secs(3)).await;
        (3..5).for_each(|machine| group.lose(machine));
        group.dns.lock().unwrap().extend(3..5);
        group.all_vote(PAST_WAITING, "without two machines").await;
    });
}

/// `standin run` does this when a host that was lost just after the launch is replaced in the hosts file.
#[test]
fn machines_that_have_not_bootstrapped_accept_new_contacts_after_a_restart() {
    on_simulated_ground(async {
        let mut group = SpotGroup::new(World::new(1), 3);
        group.dns.lock().unwrap().insert(3);
        group.start(0..2).await;
        sleep(secs(10)).await;
        assert_eq!(group.machines.clusters(), 0);
        (0..2).for_each(|machine| group.machines.kill(machine));
        group.dns.lock().unwrap().remove(&3);
        group.start(0..3).await;
        group.all_vote(PATIENCE, "with new contacts").await;
    });
}

#[test]
fn a_job_with_savepoints_starts_although_several_listed_machines_never_boot() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let mut group = SpotGroup::with(World::new(1), 5, move |peer| peer.savepoints(store.location()));
        group.dns.lock().unwrap().extend(0..5);
        group.start(0..3).await;
        group.all_vote(PAST_WAITING, "without two machines").await;
    });
}

#[test]
fn replacements_that_are_cut_off_from_a_cluster_of_one_wait() {
    on_simulated_ground(async {
        let mut group = SpotGroup::formed(3, 3).await;
        for machine in 1..3 {
            group.peer(machine).drain(PATIENCE).await.unwrap();
            group.lose(machine);
        }
        group.all_vote(PATIENCE, "alone").await;
        group.partition(0..1, 3..5);
        group.start(3..5).await;
        sleep(PAST_WAITING).await;
        assert_eq!(group.machines.clusters(), 1);
        group.world.network().heal_all();
        group.all_vote(PATIENCE, "healed").await;
    });
}

#[test]
fn two_clusters_that_meet_through_their_contacts_say_so() {
    on_simulated_ground(async {
        let mut group = SpotGroup::formed(3, 2).await;
        group.partition(0..2, 2..5);
        group.start(2..5).await;
        sleep(secs(40)).await;
        assert_eq!(group.machines.clusters(), 2);
        let (log, _guard) = Log::begin_at("warn");
        group.world.network().heal_all();
        until("a warning", || log.take().iter().any(|line| line.contains("belongs to a second cluster")))
            .await;
    });
}

#[derive(Debug, Clone, Copy)]
enum Fate {
    Replaced,
    NotReplaced,
    RestartedSoon,
    /// It returns with its disk after the others have continued with a replacement.
    RestartedLate,
}

/// Starts machines whose disks are slow enough for a death to fall between any two writes.
async fn booting(peers: usize, are_named: bool) -> SpotGroup {
    let mut group = SpotGroup::new(World::new(4).with_sync(Duration::from_millis(10)), peers);
    group.are_named = are_named;
    group.start(0..peers).await;
    group
}

/// Strikes the machine that signs first, or the next one, at this time after the first write of the bootstrap began.
async fn strike_bootstrap(peers: usize, are_named: bool, offset: usize, after_ms: u64, fate: Fate) {
    let case = format!("{peers} peers, named: {are_named}, founder + {offset} {fate:?} after {after_ms} ms");
    let mut group = booting(peers, are_named).await;
    let writer = || (0..peers).find(|n| group.world.disk(format!("machine-{n}/0").as_ref()).unsynced() > 0);
    until("the bootstrap begins", || writer().is_some()).await;
    let victim = (writer().unwrap() + offset) % peers;
    sleep(Duration::from_millis(after_ms)).await;
    group.machines.kill(victim);
    group.running.remove(&victim);
    if matches!(fate, Fate::Replaced | Fate::RestartedLate) {
        group.start(peers..peers + 1).await;
    }
    if !matches!(fate, Fate::RestartedSoon) {
        // Its address stays in the DNS name.
        group.all_vote(PAST_WAITING, &case).await;
    }
    if matches!(fate, Fate::RestartedSoon | Fate::RestartedLate) {
        group.start(victim..victim + 1).await;
        group.all_vote(PAST_WAITING, &case).await;
    }
}

#[test]
fn the_bootstrap_survives_the_death_of_any_machine_at_any_time() {
    let fates = [Fate::Replaced, Fate::NotReplaced, Fate::RestartedSoon, Fate::RestartedLate];
    let times = (0..60).step_by(10).chain((60..1500).step_by(60));
    // An odd stride visits every combination of the other choices.
    let cases = times.flat_map(|ms| (0..32).map(move |n| (ms, n))).step_by(repeated(19, 7) as usize);
    for (ms, n) in cases {
        on_simulated_ground(strike_bootstrap([3, 6][n / 16], n & 8 > 0, n / 4 % 2, ms, fates[n % 4]));
    }
}

/// Forms a cluster without the machine that it returns, which died as the only one that had signed an earlier charter.
async fn outlive_first_signer(group: &mut SpotGroup) -> usize {
    group.start(0..3).await;
    let writer = || (0..3).find(|n| group.world.disk(format!("machine-{n}/0").as_ref()).unsynced() > 0);
    until("the bootstrap begins", || writer().is_some()).await;
    let signer = writer().unwrap();
    group.partition(signer..signer + 1, 0..3);
    sleep(secs(1)).await;
    group.machines.kill(signer);
    group.running.remove(&signer);
    group.world.network().heal_all();
    group.start(3..4).await;
    group.all_vote(PAST_WAITING, "without the signer").await;
    signer
}

#[test]
fn the_signer_of_a_failed_charter_joins_a_cluster_with_savepoints() {
    on_simulated_ground(async {
        let (world, store) = (World::new(4).with_sync(Duration::from_millis(10)), MemoryLocation::new("job"));
        let mut group = SpotGroup::with(world, 3, move |peer| peer.savepoints(store.location()));
        let signer = outlive_first_signer(&mut group).await;
        sleep(secs(5)).await;
        group.start(signer..signer + 1).await;
        group.all_vote(secs(40), "with the signer").await;
    });
}

#[test]
fn the_signer_of_a_failed_charter_does_not_fail_members_that_restart() {
    on_simulated_ground(async {
        let mut group = SpotGroup::new(World::new(4).with_sync(Duration::from_millis(10)), 3);
        outlive_first_signer(&mut group).await;
        (0..4).for_each(|machine| group.machines.kill(machine));
        group.start(0..4).await;
        group.all_vote(secs(40), "restarted").await;
    });
}

#[test]
fn the_signer_of_a_failed_charter_joins_after_the_other_founders_were_replaced() {
    on_simulated_ground(async {
        let mut group = SpotGroup::new(World::new(4).with_sync(Duration::from_millis(10)), 3);
        let signer = outlive_first_signer(&mut group).await;
        for founder in (0..3).filter(|machine| *machine != signer) {
            group.lose(founder);
            group.start(founder + 4..founder + 5).await;
            group.all_vote(PATIENCE, "replaced").await;
        }
        group.start(signer..signer + 1).await;
        group.all_vote(secs(40), "with the signer").await;
    });
}

/// Destroys the leader at each interval until two machines are left. Each is replaced after `boot`, and the job runs
/// until all replacements have arrived.
async fn attrition(peers: usize, interval: u64, boot: u64) {
    let mut group = SpotGroup::formed(5, peers).await;
    let (losses, mut mains) = (peers as u64 - 2, vec![]);
    let steps = (boot + interval * losses) / 5;
    for machine in 0..peers {
        mains.push(group.run_job(machine, steps).await);
    }
    sleep(secs(3)).await;
    let begin = Instant::now();
    for _ in 0..losses {
        let leader = group.running.iter().copied().find(|machine| group.peer(*machine).status().leads);
        group.lose(leader.expect("the cluster has a leader"));
        sleep(secs(interval)).await;
    }
    for (machine, loss) in (peers..).zip(0..losses) {
        tokio::time::sleep_until(begin + secs(boot + interval * loss)).await;
        group.start(machine..machine + 1).await;
        mains.push(group.run_job(machine, steps).await);
    }
    for &machine in &group.running {
        assert_eq!(timeout(secs(120), &mut mains[machine]).await.unwrap().unwrap().unwrap(), [steps; 2]);
    }
    group.all_vote(PATIENCE, "at the end").await;
}

#[test]
fn attrition_of_three_of_five_machines_does_not_end_a_job() {
    on_simulated_ground(attrition(5, 20, 60));
}

#[test]
fn attrition_of_nine_of_eleven_machines_does_not_end_a_job() {
    on_simulated_ground(attrition(11, 15, 180));
}

/// The last machine is lost before the first replacement arrives, so only a savepoint can carry the work over.
#[test]
fn attrition_of_all_eleven_machines_does_not_end_a_job_with_savepoints() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let mut group = SpotGroup::with(World::new(5), 11, move |peer| {
            peer.savepoints(store.location()).recover_after(secs(60))
        });
        group.start(0..11).await;
        group.all_vote(PATIENCE, "at the start").await;
        for machine in 0..11 {
            drop(group.run_job(machine, 36).await);
        }
        for tick in 0..23 {
            sleep(secs(15)).await;
            if tick < 11 {
                group.lose(tick);
            } else if tick >= 12 {
                group.start(tick..tick + 1).await;
            }
        }
        let mut mains = vec![];
        for machine in 12..23 {
            mains.push(group.run_job(machine, 36).await);
        }
        for main in mains {
            // A start from the beginning would take 180 s.
            assert_eq!(timeout(secs(150), main).await.unwrap().unwrap().unwrap(), [36; 2]);
        }
        group.all_vote(PATIENCE, "at the end").await;
    });
}

#[test]
fn replacements_that_met_a_cluster_start_over_only_as_a_full_set_and_say_so() {
    on_simulated_ground(async {
        let mut group = SpotGroup::formed(6, 3).await;
        let (log, _guard) = Log::begin_at("warn");
        (0..2).for_each(|machine| group.lose(machine));
        group.start(3..5).await;
        sleep(secs(5)).await;
        group.lose(2);
        sleep(PAST_WAITING).await;
        assert_eq!(group.machines.clusters(), 1);
        group.start(5..6).await;
        until("a warning", || log.take().iter().any(|line| line.contains("starts from the beginning"))).await;
    });
}

#[test]
fn slow_replacements_do_not_take_each_others_names() {
    on_simulated_ground(async {
        let mut group = SpotGroup::formed(7, 5).await;
        let home = Placement::On(group.peer(4).node_id().clone());
        group.peer(0).create("a", Counter { n: 7 }, home).await.unwrap();
        (3..5).for_each(|machine| group.lose(machine));
        sleep(secs(3)).await;
        let slow = group.world.disk("machine-5/0".as_ref());
        slow.set_stalled(true);
        group.start(5..6).await;
        sleep(secs(2)).await;
        group.start(6..7).await;
        sleep(secs(2)).await;
        slow.set_stalled(false);
        group.all_vote(PATIENCE, "replaced").await;
    });
}

#[test]
fn a_replacement_prefers_the_dead_host_of_an_actor_to_its_drained_home() {
    on_simulated_ground(async {
        let mut group = SpotGroup::formed(8, 5).await;
        let actor = group.peer(4).create("a", Counter { n: 7 }, Placement::Here).await.unwrap();
        group.peer(4).drain(PATIENCE).await.unwrap();
        group.lose(4);
        sleep(secs(3)).await;
        let host = (0..4).find(|machine| group.peer(*machine).status().actors_here > 0).unwrap();
        let name = group.peer(host).node_id().clone();
        group.lose(host);
        group.start(5..6).await;
        group.all_vote(PATIENCE, "replaced").await;
        assert_eq!(*group.peer(5).node_id(), name);
        assert_eq!(group.peer(5).ask(&actor, Add(0)).await.unwrap(), 7);
    });
}
