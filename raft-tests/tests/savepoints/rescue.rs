//! A cluster that has lost its majority, and has no savepoints, is rebuilt from the disks of its survivors.

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, CheckpointPolicy, Context, Handler, Kind, Message, Policy};
use standin::id::ActorId;
use standin::savepoint::{DiskExport, Location, OutdatedDisks, RescuePlan, SavepointError};
use standin::store::{Store, WriteKind};
use standin::testing::{Cluster, MemoryLocation, World};
use standin::{Builder, Peer, Placement, Reason};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

use crate::support::chain::{self, Link, Run, Show};
use crate::support::large_state::{Heap, Put, heaps};
use crate::support::{
    Add, Counter, PAST_LEASES, PATIENCE, counter, counters, holders, logs, on_simulated_ground, sum, until,
};

/// Sends numbers reliably to the sink, and is kept on one other peer.
#[derive(Serialize, Deserialize)]
struct Source(u64);

impl Actor for Source {
    const KIND: &'static str = "source";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, copies: 1, ..Policy::default() }
    }
}

/// Records the numbers, and is kept on all five peers.
#[derive(Serialize, Deserialize)]
struct Sink(Vec<u64>);

impl Actor for Sink {
    const KIND: &'static str = "sink";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, copies: 4, ..Policy::default() }
    }
}

impl Handler<Add> for Source {
    async fn handle(&mut self, Add(n): Add, ctx: &mut Context<Self>) -> u64 {
        self.0 += 1;
        ctx.send(&ActorRef::<Sink>::new("sink").unwrap(), Record(Some(n))).unwrap();
        self.0
    }
}

#[derive(Serialize, Deserialize)]
struct Record(Option<u64>);

impl Message for Record {
    const NAME: &'static str = "record";
    type Reply = Vec<u64>;
}

impl Handler<Record> for Sink {
    async fn handle(&mut self, Record(n): Record, _: &mut Context<Self>) -> Vec<u64> {
        self.0.extend(n);
        self.0.clone()
    }
}

fn kinds(peer: Builder) -> Builder {
    let peer = heaps(counters(peer.cut_from(1024))).kind(chain::kind());
    peer.kind(Kind::of::<Source>().handles::<Add>()).kind(Kind::of::<Sink>().handles::<Record>())
}

/// A cluster without savepoints, and the folder into which its disks are exported.
struct Wreck {
    cluster: Cluster,
    world: World,
    folder: MemoryLocation,
}

impl Wreck {
    async fn start(seed: u64, peers: usize) -> Self {
        logs();
        let world = World::new(seed);
        let cluster = Cluster::simulated(world.clone(), peers, kinds).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        Self { cluster, world, folder: MemoryLocation::new("rescue") }
    }

    fn kill(&mut self, peers: impl IntoIterator<Item = usize>) {
        peers.into_iter().for_each(|at| self.cluster.kill(at));
    }

    async fn export_dir(&self, dir: &Path) -> Result<DiskExport, SavepointError> {
        self.folder.location().export_store(Arc::new(self.world.disk(dir))).await
    }

    /// Stops a survivor, and exports its disk.
    async fn export(&mut self, at: usize) -> DiskExport {
        self.cluster.stop(at).await;
        self.export_dir(self.cluster.dir(at)).await.unwrap()
    }

    async fn plan(&self) -> Result<RescuePlan, SavepointError> {
        self.folder.location().plan_rescue(OutdatedDisks::Refuse).await
    }

    /// The message of a refusal that has written nothing.
    async fn refusal(&self) -> String {
        let before = self.folder.paths();
        let why = self.plan().await.unwrap_err().to_string();
        assert_eq!(self.folder.paths(), before);
        why
    }
}

/// Starts empty machines on a finished rescue, and forgets the old members that they do not replace.
async fn continue_from(location: Location, peers: usize) -> Cluster {
    let setup = move |peer| kinds(peer).savepoints(location.clone());
    let cluster = Cluster::simulated(World::new(77), peers, setup).await.unwrap();
    let running = BTreeSet::from_iter((0..peers).map(|at| cluster.node(at)));
    for node in cluster.peer(0).status().members.keys().filter(|node| !running.contains(*node)) {
        cluster.peer(0).forget(node).await.unwrap();
    }
    cluster
}

#[test]
fn after_6_of_11_machines_are_lost_exactly_the_announced_actors_are_missing() {
    on_simulated_ground(async {
        let mut old = Wreck::start(1, 11).await;
        let create = async |n: usize| counter(&old.cluster, n % 11, &n.to_string(), 1000 + n as u64).await;
        let all: Vec<ActorRef<Counter>> = join_all((0..66).map(create)).await;
        let large = old.cluster.peer(0).create("heap", Heap::new(100_000), Placement::Here).await.unwrap();
        let heap_sum = old.cluster.peer(0).ask_durable(&large, Put(1, 1), PATIENCE).await.unwrap();
        // All holders of one actor, and enough others.
        let mut dead = BTreeSet::from([10]);
        dead.extend(holders(&old.cluster, 0, &all[10]).await);
        let mut others = (1..11).rev();
        while dead.len() < 6 {
            dead.extend(others.next());
        }
        let survivors = Vec::from_iter((0..11).filter(|at| !dead.contains(at)));
        let disks =
            Vec::from_iter(survivors.iter().map(|at| old.cluster.peer(*at).status().raft_id.unwrap()));
        let lines = old.cluster.peer(0).actors().into_iter();
        let lost = lines.filter(|line| line.holders.iter().all(|disk| !disks.contains(disk)));
        let lost: BTreeSet<ActorId> = lost.map(|line| line.id).collect();
        assert!((1..40).contains(&lost.len()) && !lost.contains(large.id()), "{lost:?}");
        old.kill(dead.iter().copied());
        for at in survivors {
            old.export(at).await;
        }

        let before = old.folder.paths();
        let plan = old.plan().await.unwrap();
        assert_eq!(old.folder.paths(), before, "a plan writes nothing");
        assert_eq!(plan.missing, Vec::from_iter(lost.clone()));
        assert_eq!((plan.recovered, plan.absent.len()), (67 - lost.len() as u64, 6));
        assert!(plan.has_loss() && plan.rolled_back.is_empty());
        assert_eq!(plan.finish().await.unwrap().lost_actors, lost.len() as u64);

        let mut new = continue_from(old.folder.location(), 3).await;
        assert_eq!(new.peer(1).ask_durable(&large, Put(1, 1), PATIENCE).await, Ok(heap_sum));
        for (actor, n) in all.iter().zip(1000..) {
            let found = new.peer(2).ask_within(actor, Add(0), PATIENCE).await.map_err(|e| e.reason);
            assert_eq!(found, if lost.contains(actor.id()) { Err(Reason::Lost) } else { Ok(n) }, "{actor}");
        }
        // Once the missing actors are stopped, their names are free and savepoints resume.
        for actor in all.iter().filter(|actor| lost.contains(actor.id())) {
            new.peer(2).stop(actor).await.unwrap();
        }
        assert_eq!(sum(&new, 0, &counter(&new, 1, "10", 5).await).await, 5);
        new.everything_lives_again().await.unwrap();
        new.peer(0).savepoint(PATIENCE).await.unwrap();
        new.check_invariants().await.unwrap();
        new.shutdown().await;
    });
}

/// Only the first machine has the folder.
#[test]
fn a_cluster_without_a_shared_folder_continues_from_one_machine_and_then_without_savepoints() {
    on_simulated_ground(async {
        let mut old = Wreck::start(2, 5).await;
        let create = async |n: usize| counter(&old.cluster, n % 5, &n.to_string(), 1000 + n as u64).await;
        let all: Vec<ActorRef<Counter>> = join_all((0..10).map(create)).await;
        old.kill(0..5);
        for at in 0..3 {
            old.export(at).await;
        }
        old.plan().await.unwrap().finish().await.unwrap();

        let location = Mutex::new(Some(old.folder.location()));
        let setup =
            move |peer| location.lock().unwrap().take().into_iter().fold(kinds(peer), Builder::savepoints);
        let mut new = Cluster::simulated(World::new(8), 5, setup).await.unwrap();
        for (actor, n) in all.iter().zip(1000..) {
            assert_eq!(new.peer(4).ask_within(actor, Add(0), PATIENCE).await, Ok(n), "{actor}");
        }
        new.stop(0).await;
        old.folder.paths().iter().for_each(|path| old.folder.set(path, None));
        new.restart(0).await.unwrap();
        let is_on_disks_only = |peer: &Peer| {
            let disks = Vec::from_iter(peer.status().members.values().map(|member| member.raft_id));
            let is_safe =
                |holders: &[_]| holders.len() >= 3 && holders.iter().all(|disk| disks.contains(disk));
            peer.actors().iter().all(|line| is_safe(&line.holders))
        };
        until("the savepoint is no longer a holder", || new.peers().all(is_on_disks_only)).await;
        new.kill(0);
        new.replace(0).await.unwrap();
        for (actor, n) in all.iter().zip(1000..) {
            assert_eq!(sum(&new, 1, actor).await, n);
        }
        new.check_invariants().await.unwrap();
        new.shutdown().await;
    });
}

/// The leader survives, so the best log ends with entries that were never committed.
#[test]
fn reliable_messages_in_flight_take_effect_exactly_once() {
    const LAST: u64 = 400;
    on_simulated_ground(async {
        for seed in 0..3 {
            let mut old = Wreck::start(seed, 5).await;
            let leader = old.cluster.leader().await.unwrap();
            let survivors = [leader, (leader + 1) % 5];
            let mut links = vec![];
            for (n, at) in survivors.iter().cycle().take(3).enumerate() {
                let link = Link::passing_on((n > 0).then(|| (n - 1).to_string()));
                links.push(old.cluster.peer(*at).create(n.to_string(), link, Placement::Here).await.unwrap());
            }
            let run = Run { to: LAST, at_once: 1 };
            old.cluster.peer(leader).ask_durable(&links[2], run, PATIENCE).await.unwrap();
            sleep(Duration::from_millis(50 + 37 * seed)).await;
            old.kill((0..5).filter(|at| !survivors.contains(at)));
            sleep(PAST_LEASES).await;
            for at in survivors {
                old.export(at).await;
            }
            let plan = old.plan().await.unwrap();
            assert!(!plan.has_loss(), "{plan:?}");
            plan.finish().await.unwrap();
            let mut new = continue_from(old.folder.location(), 5).await;
            for link in &links {
                let show = async || new.peer(0).ask_durable(link, Show, PATIENCE).await.unwrap();
                for _ in 0..100 {
                    if show().await.newest < LAST {
                        sleep(Duration::from_millis(100)).await;
                    }
                }
                let shown = show().await;
                assert!(shown.newest == LAST && shown.is_exact(), "{link}: {shown:?}");
            }
            new.shutdown().await;
        }
    });
}

/// The source's holder stops early and survives. The two disks with its newer checkpoint are lost.
async fn with_only_an_earlier_checkpoint(has_newer_actor: bool) -> (Wreck, ActorRef<Source>, ActorRef<Sink>) {
    let mut old = Wreck::start(3, 5).await;
    let host = old.cluster.peer(0).clone();
    let source = host.create("source", Source(0), Placement::Here).await.unwrap();
    let sink = host.create("sink", Sink(vec![]), Placement::Here).await.unwrap();
    let early = holders(&old.cluster, 0, &source).await[0];
    for n in [1, 2] {
        host.ask_durable(&source, Add(n), PATIENCE).await.unwrap();
        sleep(PAST_LEASES).await;
        assert_eq!(host.ask_within(&sink, Record(None), PATIENCE).await.unwrap().len() as u64, n);
        old.cluster.stop(early).await;
        sleep(PAST_LEASES).await;
    }
    let late = holders(&old.cluster, 0, &source).await[0];
    let witness = (1..5).find(|at| ![early, late].contains(at)).unwrap();
    if has_newer_actor {
        counter(&old.cluster, witness, "newer", 1).await;
    }
    old.kill((0..5).filter(|at| *at != witness));
    old.export(early).await;
    old.export(witness).await;
    (old, source, sink)
}

#[test]
fn an_actor_of_which_only_an_earlier_checkpoint_survives_is_rolled_back_with_its_receivers() {
    on_simulated_ground(async {
        let (old, source, sink) = with_only_an_earlier_checkpoint(false).await;
        let plan = old.plan().await.unwrap();
        assert_eq!(plan.rolled_back, [sink.id().clone(), source.id().clone()]);
        assert!(plan.missing.is_empty() && plan.has_loss());
        plan.finish().await.unwrap();
        let mut new = continue_from(old.folder.location(), 5).await;
        assert_eq!(new.peer(1).ask_durable(&source, Add(3), PATIENCE).await, Ok(2));
        sleep(PAST_LEASES).await;
        assert_eq!(new.peer(1).ask_within(&sink, Record(None), PATIENCE).await, Ok(vec![1, 3]));
        new.shutdown().await;
    });
}

#[test]
fn a_rollback_never_gives_up_one_actor_for_another() {
    on_simulated_ground(async {
        let (old, source, _) = with_only_an_earlier_checkpoint(true).await;
        let plan = old.plan().await.unwrap();
        assert_eq!((plan.missing, plan.rolled_back), (vec![source.id().clone()], vec![]));
    });
}

#[test]
fn exports_of_another_cluster_and_of_outdated_disks_are_refused() {
    on_simulated_ground(async {
        let mut old = Wreck::start(4, 3).await;
        assert!(old.refusal().await.contains("has no exports"));
        let empty = old.export_dir(Path::new("unused")).await.unwrap_err();
        assert!(empty.to_string().contains("never belonged to a cluster"), "{empty}");
        counter(&old.cluster, 0, "apples", 7).await;
        old.kill([1]);
        let backup = old.cluster.copy_of_dir(1).await.unwrap();
        old.cluster.restart(1).await.unwrap();
        old.kill([2]);
        let replaced = old.cluster.dir(2).to_owned();
        old.cluster.replace(2).await.unwrap();
        old.export(0).await;
        let remove = |export: DiskExport| {
            let files = old.folder.paths().into_iter().filter(|path| path.starts_with(&export.path));
            files.for_each(|path| old.folder.set(&path, None));
        };
        for dir in [backup, replaced] {
            let export = old.export_dir(&dir).await.unwrap();
            assert!(old.refusal().await.contains(&format!("{} is outdated", export.path)));
            let plan = old.folder.location().plan_rescue(OutdatedDisks::Include).await.unwrap();
            assert_eq!((plan.exports.len(), plan.recovered), (2, 1));
            remove(export);
        }
        let mut other = Wreck { folder: old.folder.clone(), ..Wreck::start(5, 1).await };
        let export = other.export(0).await;
        assert!(old.refusal().await.contains("different clusters"));
        remove(export);
        assert!(!old.plan().await.unwrap().has_loss());
    });
}

#[test]
fn a_damaged_export_is_refused_or_its_corrupt_copies_are_announced() {
    on_simulated_ground(async {
        let mut old = Wreck::start(6, 3).await;
        let apples = counter(&old.cluster, 0, "apples", 7).await;
        old.kill([1, 2]);
        let first = old.export(0).await;
        let files = old.folder.paths();
        assert_eq!(files.len(), 3);
        for path in &files {
            let bytes = old.folder.get(path).unwrap();
            let flipped = |at: usize| [&bytes[..at], &[!bytes[at]], &bytes[at + 1..]].concat();
            for damage in [None, Some(bytes[..bytes.len() - 1].to_vec()), Some(flipped(bytes.len() - 1))] {
                old.folder.set(path, damage);
                assert!(old.refusal().await.contains(&format!("{} in", first.path)), "{path}");
            }
            old.folder.set(path, Some(flipped(10)));
            match old.plan().await {
                Ok(plan) => {
                    assert!(path.ends_with("/1.0"), "{path}");
                    assert_eq!(
                        (plan.exports[0].corrupt_copies, plan.missing),
                        (1, vec![apples.id().clone()])
                    );
                }
                Err(e) => assert!(matches!(e, SavepointError::Damaged(_)), "{e}"),
            }
            assert_eq!(old.export(0).await, first, "a repeated export replaces the damaged one");
            assert_eq!(old.folder.paths(), files);
        }
        let [plan, second] = [old.plan().await.unwrap(), old.plan().await.unwrap()];
        assert!(!plan.has_loss());
        plan.finish().await.unwrap();
        assert!(old.refusal().await.contains("has a finished rescue"));
        assert!(matches!(second.finish().await, Err(SavepointError::Refused(_))));
        assert!(matches!(old.export_dir(old.cluster.dir(0)).await, Err(SavepointError::Refused(_))));
    });
}

#[test]
fn a_disk_with_a_corrupt_log_and_a_corrupt_chunk_is_not_changed_and_contributes_its_other_copies() {
    on_simulated_ground(async {
        let mut old = Wreck::start(7, 5).await;
        counter(&old.cluster, 0, "apples", 7).await;
        let large = old.cluster.peer(0).create("heap", Heap::new(100_000), Placement::Here).await.unwrap();
        old.cluster.spoil_chunk(0, large.id(), 2).await.unwrap();
        let holders = holders(&old.cluster, 0, &large).await;
        let witness = (1..5).find(|at| !holders.contains(at)).unwrap();
        sleep(PAST_LEASES).await;
        old.kill(0..5);
        let disk = old.world.disk(old.cluster.dir(0));
        let chunks = disk.chunks_of(large.id()).unwrap();
        assert!(disk.flip_bits(WriteKind::Append, 3));
        let export = old.export(0).await;
        assert_eq!((export.last_log_index.is_err(), export.copies, export.corrupt_copies), (true, 1, 1));
        assert_eq!(disk.chunks_of(large.id()).unwrap(), chunks);
        assert!(old.refusal().await.contains("has a usable log"));
        old.export(witness).await;
        let plan = old.plan().await.unwrap();
        assert_eq!((plan.recovered, plan.missing), (1, vec![large.id().clone()]));
    });
}
