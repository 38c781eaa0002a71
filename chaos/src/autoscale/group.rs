//! The machines of a run, when they restart, and the checks.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, CheckpointPolicy, Context, Handler, Kind, Message, Policy};
use standin::id::NodeId;
use standin::limits::DEFAULT_MAX_VOTERS;
use standin::testing::{IdenticalMachines, Prng, Supervisor, World};
use standin::{Builder, Outcome, Peer, PhaseStatus, Placement, Standing};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

use crate::liveness::{Failover, Impediment, LivenessMonitor, MachineSample};
use crate::scenario::{COVERED, Checked};
use crate::trace::Trace;

const POLL: Duration = Duration::from_millis(100);
/// How long the group may take to recover after the last fault.
const RECOVERY: Duration = Duration::from_secs(60);
const CALL_DEADLINE: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Tally(u64);

impl Actor for Tally {
    const KIND: &'static str = "tally";
    fn policy() -> Policy {
        // It waits for its home, so it answers only if a machine has taken that name.
        Policy { checkpoint: CheckpointPolicy::OnRequest, copies: 5, ..Policy::default() }
    }
}

#[derive(Serialize, Deserialize)]
struct Increment;

impl Message for Increment {
    const NAME: &'static str = "increment";
    type Reply = u64;
}

impl Handler<Increment> for Tally {
    async fn handle(&mut self, _: Increment, _: &mut Context<Self>) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// How machines find each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Discovery {
    /// The addresses of the first so many machines, which their replacements keep.
    Addresses(usize),
    /// One name for all machines. Each lookup returns only some of them, and may include machines that are gone.
    Name,
}

pub struct Group {
    /// These machines only host actors, so it starts no `main`.
    pub supervisor: Supervisor<(), IdenticalMachines>,
    pub liveness: LivenessMonitor,
    pub trace: Trace,
    pub peers: usize,
    /// The machines on which a process is meant to run.
    pub running: BTreeSet<usize>,
    /// The machines that the current wave has drained or destroyed.
    pub lost: BTreeSet<usize>,
    /// For how long the injected silences so far may make the cluster wait for a lost machine's return.
    pub grace_period: Duration,
    discovery: Discovery,
    /// The addresses behind the name.
    records: Arc<Mutex<BTreeSet<SocketAddr>>>,
    /// The values that the actor of each of the first names may have.
    tallies: BTreeMap<NodeId, RangeInclusive<u64>>,
}

impl Group {
    pub fn new(seed: u64, peers: usize, discovery: Discovery, trace: Trace) -> Checked<Self> {
        let (world, records) = (World::new(seed), Arc::<Mutex<BTreeSet<SocketAddr>>>::default());
        let (published, random) = (records.clone(), Mutex::new(Prng::new(seed)));
        let resolve = Arc::new(move || {
            let mut random = random.lock().unwrap_or_else(PoisonError::into_inner);
            let published = published.lock().unwrap_or_else(PoisonError::into_inner);
            published.iter().copied().filter(|_| random.chance(75)).collect::<Vec<_>>()
        });
        let setup = move |peer: Builder| {
            let peer = peer.kind(Kind::of::<Tally>().handles::<Increment>()).bootstrap_expect(peers);
            let resolve = resolve.clone();
            match discovery {
                Discovery::Addresses(count) => peer.contacts((0..count).map(IdenticalMachines::addr)),
                Discovery::Name => peer.contact_names(["group:7400"]).resolver(move |_| Ok(resolve())),
            }
        };
        let supervisor = Supervisor::new(IdenticalMachines::new(world.clone(), setup)?, |_, _| async {});
        let (running, lost, grace_period, tallies) = Default::default();
        let liveness = LivenessMonitor::new(peers, Failover::NotAllActors, world, trace.clone());
        Ok(Self {
            supervisor,
            liveness,
            trace,
            peers,
            running,
            lost,
            grace_period,
            discovery,
            records,
            tallies,
        })
    }

    pub fn covers(&self, situation: &str) {
        self.trace.say(format_args!("{COVERED}{situation}"));
    }

    /// Whether other machines are configured with this one's address.
    pub fn is_contact(&self, machine: usize) -> bool {
        matches!(self.discovery, Discovery::Addresses(count) if machine < count)
    }

    pub async fn start(&mut self, machine: usize) -> Checked {
        self.running.insert(machine);
        self.lost.remove(&machine);
        self.liveness.note_start(machine);
        self.records.lock().unwrap_or_else(PoisonError::into_inner).insert(IdenticalMachines::addr(machine));
        self.supervisor.boot(machine, None).await
    }

    /// Removes the records of machines that are gone.
    pub fn update_records(&self) {
        let addrs = self.running.iter().copied().map(IdenticalMachines::addr);
        *self.records.lock().unwrap_or_else(PoisonError::into_inner) = addrs.collect();
    }

    /// Lets time pass, and restarts each process that was replaced while it could not answer, as a supervisor would.
    pub async fn supervise(&mut self, until: Instant) -> Checked {
        while self.supervisor.poll(POLL, until).await? {
            for machine in self.running.clone() {
                match self.supervisor.inspect(machine)?.map(|status| status.phase) {
                    Some(PhaseStatus::Failed(why)) => return Err(format!("no_peer_fails: {why}").into()),
                    Some(PhaseStatus::Retired) => {
                        self.covers("retired processes restarted");
                        self.start(machine).await?;
                    }
                    _ => {}
                }
            }
            if self.liveness.is_due() {
                let samples = self.running.union(&self.lost).map(|machine| self.sample(*machine)).collect();
                self.liveness.sample(None, samples)?;
            }
        }
        Ok(())
    }

    fn sample(&self, machine: usize) -> MachineSample {
        let is_down = self.lost.contains(&machine) || self.supervisor.cluster.process(machine).is_none();
        let faults = Vec::from_iter(is_down.then_some(Impediment::Down));
        MachineSample { machine, running: self.supervisor.running(machine), faults }
    }

    /// Waits until no process has a blocker. The liveness checker limits that time.
    pub async fn await_clearance(&mut self) -> Checked {
        self.lost.clear();
        while !self.liveness.blocked().is_empty() {
            self.supervise(Instant::now() + POLL).await?;
        }
        Ok(())
    }

    pub fn name(&self, machine: usize) -> Option<NodeId> {
        Some(self.supervisor.cluster.peer(machine)?.node_id().clone())
    }

    /// Whether a machine has one of the names with which the cluster began.
    pub fn has_actor(&self, machine: usize) -> bool {
        self.name(machine).is_some_and(|name| self.tallies.contains_key(&name))
    }

    /// Waits until every machine is a member, every actor runs, and a minority may be lost again.
    pub async fn settle(&mut self) -> Checked {
        let replaceable_at = Instant::now() + self.grace_period;
        while let Some(shortfall) = self.running.iter().find_map(|machine| self.shortfall(*machine)) {
            if Instant::now() >= replaceable_at + RECOVERY {
                return Err(format!("the_group_recovers: {shortfall}").into());
            }
            self.lost.retain(|_| Instant::now() < replaceable_at);
            self.supervise(Instant::now() + POLL).await?;
        }
        self.lost.clear();
        Ok(())
    }

    fn shortfall(&self, machine: usize) -> Option<String> {
        let Some(status) = self.supervisor.status(machine) else {
            return Some(format!("machine {machine} has no name"));
        };
        let is_up = |node: &NodeId| status.members.get(node).is_some_and(|m| m.standing == Standing::Up);
        let up = status.members.keys().filter(|node| is_up(node)).count();
        let voters = status.members.values().filter(|m| m.standing == Standing::Up && m.votes).count();
        let is_current = |machine: &usize| {
            let other = self.supervisor.status(*machine);
            other.is_some_and(|other| {
                status.members.get(&other.node).map(|m| m.incarnation) == other.incarnation
            })
        };
        let is_well = status.holds_lease && !status.joint && status.short_of_copies == 0;
        let is_complete = up == self.running.len()
            && voters == up.min(DEFAULT_MAX_VOTERS)
            && self.tallies.keys().all(is_up);
        (!is_well || !is_complete || !self.running.iter().all(is_current)).then(|| format!("{status:?}"))
    }

    pub fn any_peer(&self) -> Checked<Peer> {
        Ok(self
            .running
            .iter()
            .find_map(|machine| self.supervisor.cluster.peer(*machine))
            .ok_or("no peer runs")?)
    }

    /// Gives every member an actor.
    pub async fn create_actors(&mut self) -> Checked {
        let peer = self.any_peer()?;
        for node in self.running.iter().filter_map(|machine| self.name(*machine)).collect::<Vec<_>>() {
            peer.create(node.as_str(), Tally(0), Placement::On(node.clone())).await?;
            self.tallies.insert(node, 0..=0);
        }
        Ok(())
    }

    /// Changes every actor, and checks that it has kept all acknowledged changes.
    pub async fn check_actors(&mut self) -> Checked {
        let peer = self.any_peer()?;
        for (node, possible) in &mut self.tallies {
            let actor = ActorRef::<Tally>::new(node.as_str())?;
            *possible = match peer.ask_durable(&actor, Increment, CALL_DEADLINE).await {
                Ok(value) if possible.contains(&value.wrapping_sub(1)) => value..=value,
                Ok(value) => {
                    return Err(format!("acknowledged_is_kept: {node}: {value} after {possible:?}").into());
                }
                Err(e) if e.outcome == Outcome::Unknown => *possible.start()..=possible.end() + 1,
                Err(e) => return Err(format!("acknowledged_is_kept: {node}: {e}").into()),
            };
        }
        Ok(self.supervisor.cluster.check()?)
    }
}
