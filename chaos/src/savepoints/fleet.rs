//! The machines of a run, when they restart, the callers of the ledger, and the checks.

use serde_bytes::ByteBuf;
use standin::actor::{ActorRef, Copies};
use standin::id::NodeId;
use standin::job::JobError;
use standin::testing::{IdenticalMachines, Prng, Process, Supervisor, World};
use standin::{Builder, Peer, PhaseStatus, Reason, Standing, Status, Timing};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::program::{self, Append, LEDGER, Ledger, Main, Outcome};
use super::record::Record;
use super::store::{Access, Store};
use crate::liveness::{Failover, Impediment, LivenessMonitor, MachineSample};
use crate::scenario::Checked;
use crate::work::lock;

pub const RECOVER_AFTER: Duration = Duration::from_secs(4);
const SAVEPOINT_EVERY: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(100);
/// How long the cluster may take to reach a state that a run waits for.
const RECOVERY: Duration = Duration::from_secs(120);
pub const CALL_DEADLINE: Duration = Duration::from_secs(20);
/// States of this size are chunked, and savepoints share packs of four times this size.
pub const SMALL_STATE_BYTES: usize = 2000;
/// Machines find the others through so many contacts, or through the store.
const CONTACTS: usize = 2;
/// The high bits of a log index, and so of an incarnation, count the earlier generations.
const GENERATION_SHIFT: u32 = 40;

/// The place of one machine in the group. Its replacement takes the same place.
#[derive(Default)]
struct Slot {
    machine: usize,
    is_running: bool,
    has_notice: bool,
    /// The generation of its process, once that is a member.
    generation: Option<u64>,
    /// Since when a later generation has run while this process could read the store.
    outdated_since: Option<Instant>,
}

/// What the template of all machines reads.
#[derive(Default)]
struct Template {
    /// The machine that is being started.
    machine: usize,
    addresses: Vec<SocketAddr>,
}

pub struct Fleet {
    pub liveness: LivenessMonitor,
    pub store: Store,
    pub record: Record,
    pub random: Prng,
    pub are_named: bool,
    pub ballast: Arc<Mutex<ByteBuf>>,
    /// Whether members run the job, and the ledger gets entries.
    pub runs_job: bool,
    /// The newest generation in which a process has held a lease.
    pub generation: u64,
    supervisor: Supervisor<Result<Outcome, JobError>, IdenticalMachines>,
    template: Arc<Mutex<Template>>,
    slots: Vec<Slot>,
    launched: usize,
    entries: u64,
    /// The savepoints that have had all their files.
    complete: BTreeSet<String>,
    listed_at: Instant,
}

impl Fleet {
    pub fn new(seed: u64, peers: usize, record: Record) -> Checked<Self> {
        let (world, store, template) =
            (World::new(seed), Store::new(seed), Arc::<Mutex<Template>>::default());
        let mut random = Prng::new(seed ^ 0x5a7e_9015);
        // Most of a run's time goes into heartbeats, so most runs have as few as the lease allows.
        let ms = Duration::from_millis;
        let frugal =
            Timing { heartbeat: ms(250), election_min: ms(500), election_max: ms(900), ..Timing::lan() };
        let timing = if random.chance(10) { Timing::lan() } else { frugal };
        // The last digit of the seed selects the story. A single machine has large data anyway.
        let (shares_packs, spreads_values) = (peers > 1 && seed / 10 % 3 < 2, seed / 10 % 4 == 3);
        let (shared, bucket) = (template.clone(), store.clone());
        let setup = move |peer: Builder| {
            let (machine, shared) = (lock(&shared).machine, shared.clone());
            let peer = if shares_packs { peer.cut_from(SMALL_STATE_BYTES) } else { peer };
            program::register(if spreads_values { peer.value_copies(Copies::Count(2)) } else { peer })
                .timing(timing.clone())
                .bootstrap_expect(peers)
                .contact_names(["group:7400"])
                .resolver(move |_| Ok(lock(&shared).addresses.clone()))
                .savepoints(bucket.location_for(machine))
                .savepoint_every(SAVEPOINT_EVERY)
                .recover_after(RECOVER_AFTER)
        };
        let ballast = Arc::<Mutex<ByteBuf>>::default();
        let (notes, data) = (record.clone(), ballast.clone());
        let main = move |machine, peer: Peer| {
            let generation = generation_of(&peer.status()).unwrap_or(1);
            Main { record: notes.clone(), machine, generation, ballast: lock(&data).clone() }.run(peer)
        };
        Ok(Self {
            supervisor: Supervisor::new(IdenticalMachines::new(world.clone(), setup)?, main),
            liveness: LivenessMonitor::new(peers, Failover::NotAllActors, world, record.trace.clone()),
            store,
            record,
            random,
            are_named: false,
            ballast,
            runs_job: false,
            generation: 1,
            template,
            slots: (0..peers).map(|machine| Slot { machine, ..Slot::default() }).collect(),
            launched: peers,
            entries: 0,
            complete: BTreeSet::new(),
            listed_at: Instant::now(),
        })
    }

    pub fn machine(&self, slot: usize) -> usize {
        self.slots[slot].machine
    }

    /// Starts a process on the machine, with whatever disk that has.
    pub async fn start(&mut self, slot: usize) -> Checked {
        let machine = self.machine(slot);
        self.slots[slot] = Slot { machine, is_running: true, ..Slot::default() };
        self.record.notes().finishing.remove(&machine);
        self.liveness.note_start(machine);
        let addresses =
            self.slots.iter().take(CONTACTS).map(|slot| IdenticalMachines::addr(slot.machine)).collect();
        *lock(&self.template) = Template { machine, addresses };
        let name = self.are_named.then(|| NodeId::new(format!("worker-{slot}"))).transpose()?;
        self.supervisor.boot(machine, name).await
    }

    pub fn kill(&mut self, slot: usize) {
        let machine = self.machine(slot);
        self.supervisor.kill(machine);
        self.slots[slot] = Slot { machine, ..Slot::default() };
    }

    /// Destroys a machine. Its replacement may have another address.
    pub fn destroy(&mut self, slot: usize) {
        self.kill(slot);
        self.supervisor.cluster.destroy(self.machine(slot));
        if self.random.chance(70) {
            self.slots[slot].machine = self.launched;
            self.launched += 1;
        }
    }

    /// Makes a peer leave, because its machine will be destroyed after this time.
    pub fn give_notice(&mut self, slot: usize, time: Duration) {
        self.slots[slot].has_notice = true;
        let drains = self.random.chance(50);
        if let Some((peer, process)) = self.process(slot) {
            drop(
                process.spawn(
                    async move { if drains { peer.drain(time).await } else { peer.leave(time).await } },
                ),
            );
        }
    }

    fn status(&self, slot: usize) -> Option<Status> {
        self.supervisor.status(self.machine(slot))
    }

    /// Whether all machines are voters that are up.
    pub fn is_complete(&self) -> bool {
        let voters =
            |s: &Status| s.members.values().filter(|m| m.votes && m.standing == Standing::Up).count();
        self.status(0).is_some_and(|status| !status.joint && voters(&status) == self.slots.len())
    }

    pub fn has_ended(&self) -> bool {
        self.slots.iter().all(|slot| !slot.is_running)
    }

    /// Whether a running process has proposed a result, or any process has received one.
    fn has_result(&self) -> bool {
        let notes = self.record.notes();
        notes.result.is_some()
            || self.slots.iter().any(|slot| slot.is_running && notes.finishing.contains(&slot.machine))
    }

    /// Lets time pass, and does what a supervisor would.
    pub async fn supervise(&mut self, until: Instant) -> Checked {
        while self.supervisor.poll(POLL, until).await? {
            self.record.check()?;
            for slot in 0..self.slots.len() {
                self.tend(slot).await?;
            }
            if self.liveness.is_due() {
                self.liveness.saves_result = self.generation > 1 && self.has_result();
                let progress = self.runs_job.then(|| self.record.notes().progress);
                self.liveness.sample(progress, self.slots.iter().map(|slot| self.sample(slot)).collect())?;
            }
            self.check_savepoints().await?;
            if self.runs_job && self.random.chance(25) {
                self.append();
            }
        }
        Ok(())
    }

    /// No story damages the store, so a savepoint must keep its files for as long as it exists.
    async fn check_savepoints(&mut self) -> Checked {
        if self.listed_at.elapsed() < SAVEPOINT_EVERY / 2 {
            return Ok(());
        }
        self.listed_at = Instant::now();
        if self.store.objects.paths().iter().any(|path| path.starts_with("packs/")) {
            self.record.covers("shared packs");
        }
        for savepoint in self.store.objects.location().list().await? {
            match savepoint.problem {
                None => drop(self.complete.insert(savepoint.name)),
                Some(why) if self.complete.contains(&savepoint.name) => {
                    return Err(format!("savepoints_stay_complete: {}: {why}", savepoint.name).into());
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    pub async fn wait_until(&mut self, invariant: &str, is_met: impl Fn(&Self) -> bool) -> Checked {
        let end = Instant::now() + RECOVERY;
        while !is_met(self) {
            if Instant::now() >= end {
                let mut running = (0..self.slots.len()).filter(|slot| self.slots[*slot].is_running);
                let first = running.next().map(|slot| (self.machine(slot), self.status(slot)));
                return Err(format!("{invariant}: {first:?}, and {} other machines", running.count()).into());
            }
            self.supervise(Instant::now() + POLL).await?;
        }
        Ok(())
    }

    async fn tend(&mut self, slot: usize) -> Checked {
        let machine = self.machine(slot);
        let status = self.supervisor.inspect(machine)?.filter(|_| !self.slots[slot].has_notice);
        let Some(status) = status else { return Ok(()) };
        let ended =
            if self.supervisor.has_ended(machine) { self.supervisor.outcome(machine).await } else { None };
        match (ended.transpose()?, &status.phase) {
            (Some(Ok(outcome)), _) => {
                self.kill(slot);
                self.record.check_result(&outcome)
            }
            // A real process is replaced before `main` sees an error.
            (_, PhaseStatus::Failed(why))
                if self.is_superseded(slot) && why.contains("restored from a savepoint") =>
            {
                self.record.covers("survivors restarted");
                self.start(slot).await
            }
            (_, PhaseStatus::Failed(why)) => Err(format!("no_peer_fails: machine {machine}: {why}").into()),
            // A late machine may take the name of a process that is leaving, and that is about to return the result.
            (None, PhaseStatus::Retired) if self.record.notes().finishing.contains(&machine) => Ok(()),
            (_, PhaseStatus::Retired) => self.start(slot).await,
            (Some(Err(e)), _) => Err(format!("the_job_survives: machine {machine}: {e}").into()),
            (None, _) => self.tend_member(slot, &status),
        }
    }

    /// Whether the store has the record of a later generation than that of a machine's process.
    fn is_superseded(&self, slot: usize) -> bool {
        self.store.records() as u64 > self.slots[slot].generation.unwrap_or(1)
    }

    fn tend_member(&mut self, slot: usize, status: &Status) -> Checked {
        let (machine, Some(generation)) = (self.machine(slot), generation_of(status)) else { return Ok(()) };
        let (peer, process) = self.process(slot).ok_or("a member has no process")?;
        if status.holds_lease && generation > self.generation {
            self.generation = generation;
            self.record.trace.say(format_args!("generation {generation} runs"));
            self.record.covers("recoveries");
            drop(process.spawn(resume_sessions(peer, generation, self.record.clone())));
        }
        let is_outdated = generation < self.generation
            && self.store.conditions().access(machine) == Access::Open
            && !process.is_frozen();
        let own = &mut self.slots[slot];
        own.generation = Some(generation);
        own.outdated_since = is_outdated.then(|| own.outdated_since.unwrap_or_else(Instant::now));
        if own.outdated_since.is_some_and(|since| since.elapsed() >= RECOVER_AFTER * 2) {
            return Err(
                format!("survivors_restart: machine {machine} is still in generation {generation}").into()
            );
        }
        if self.runs_job && !self.supervisor.is_supervised(machine) {
            self.supervisor.start_main(machine);
        }
        Ok(())
    }

    pub fn process(&self, slot: usize) -> Option<(Peer, Process)> {
        self.supervisor.running(self.machine(slot))
    }

    fn sample(&self, slot: &Slot) -> MachineSample {
        let (machine, store) = (slot.machine, self.store.conditions());
        let lacks_store = store.access(machine) != Access::Open || store.is_flaky;
        let mut faults = Vec::from_iter(lacks_store.then_some(Impediment::NoStore));
        faults.extend((!slot.is_running || slot.has_notice).then_some(Impediment::Down));
        MachineSample { machine, running: self.supervisor.running(machine), faults }
    }

    /// Runs a call in the process of a random member.
    fn call<F>(&mut self, call: impl FnOnce(Peer, u64, Record) -> F) -> Option<JoinHandle<Checked>>
    where
        F: Future<Output = Checked> + Send + 'static,
    {
        let members = self.slots.iter().enumerate().filter_map(|(slot, own)| Some((slot, own.generation?)));
        let members = Some(Vec::from_iter(members)).filter(|members| !members.is_empty())?;
        let (slot, generation) = *self.random.pick(&members);
        let (peer, process) = self.process(slot)?;
        Some(process.spawn(call(peer, generation, self.record.clone())))
    }

    /// Starts to add an entry to the ledger, sometimes in a session that stays open.
    pub fn append(&mut self) -> Option<JoinHandle<Checked>> {
        self.entries += 1;
        let (entry, wants_session) = (self.entries, self.random.chance(20));
        self.call(|peer, generation, record| async move {
            let ledger = ActorRef::<Ledger>::new(LEDGER)?;
            let is_added = if wants_session || record.notes().sessions.is_empty() {
                let session = Arc::new(peer.session().await?);
                record.notes().sessions.push((generation, session.id()));
                let held = session.clone();
                Process::current().ok_or("no process")?.spawn(async move {
                    let _open = held;
                    std::future::pending::<()>().await;
                });
                session.ask(&ledger, Append(entry)).await?
            } else {
                peer.ask_durable(&ledger, Append(entry), CALL_DEADLINE).await?
            };
            record.notes().acknowledged.entry(generation).or_default().extend(is_added.then_some(entry));
            Ok(())
        })
    }

    /// Starts to take a savepoint. An acknowledged one must be complete, and all earlier entries must survive.
    pub fn save(&mut self) -> Option<JoinHandle<Checked>> {
        let location = self.store.objects.location();
        self.call(|peer, generation, record| async move {
            let mut entries = record.acknowledged_in(generation);
            let name = peer.savepoint(CALL_DEADLINE).await?;
            record.trace.say(format_args!("savepoint {name} has {} entries", entries.len()));
            record.notes().saved.append(&mut entries);
            if let Err(e) = location.verify(&name).await {
                record.violate(format!("savepoints_are_complete: {e}"));
            }
            Ok(())
        })
    }

    /// Supervises the machines until a call has ended, and returns its outcome.
    pub async fn outcome(&mut self, call: Option<JoinHandle<Checked>>) -> Checked<Checked> {
        let call = call.ok_or("every_machine_joins: there is no member")?;
        self.wait_until("calls_end", |_| call.is_finished()).await?;
        Ok(call.await.unwrap_or_else(|e| Err(e.into())))
    }

    /// The entries that the newest generation has acknowledged.
    pub fn acknowledged(&self) -> BTreeSet<u64> {
        self.record.acknowledged_in(self.generation)
    }
}

fn generation_of(status: &Status) -> Option<u64> {
    Some((status.incarnation?.0 >> GENERATION_SHIFT) + 1)
}

/// A caller that resumed a session of an earlier generation would skip the messages that were rolled back.
async fn resume_sessions(peer: Peer, generation: u64, record: Record) {
    let old = record.notes().sessions.iter().find(|(of, _)| *of < generation).map(|(_, id)| *id);
    let Some(id) = old else { return };
    loop {
        match peer.resume_session(id, 1).await {
            Ok(_) => return record.violate(format!("sessions_end_with_their_generation: {id} was resumed")),
            Err(e) if e.reason == Reason::NoSuchSession => return record.covers("old sessions refused"),
            Err(_) => sleep(POLL).await,
        }
    }
}
