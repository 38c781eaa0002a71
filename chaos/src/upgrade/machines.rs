//! The machines of a run, and the versions that are installed on them.

use standin::actor::FailoverPolicy;
use standin::testing::{Cluster, Prng, World, leads};
use standin::{Builder, Event, PhaseStatus, Placement, Standing, Status, WaitError};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep};

use super::actors::{First, Trader, register};
use super::interruptions::Interruptions;
use super::program::{self, Findings};
use crate::scenario::{COVERED, Checked};
use crate::trace::Trace;
use crate::work::lock;

/// How long the cluster may take to recover after a fault.
pub const RECOVERY: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// A binary: the newest log level of its library, and its program number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    pub level: u64,
    pub program: u64,
}

pub const ORIGINAL: Version = Version { level: 3, program: 1 };

pub struct Machines {
    pub cluster: Cluster,
    pub world: World,
    pub trace: Trace,
    /// The version that each machine runs, or ran last.
    pub versions: Vec<Version>,
    /// The version of the next process.
    next: Arc<Mutex<Version>>,
    /// The findings of every process so far, with its machine.
    findings: Vec<(usize, Arc<Findings>)>,
    interruptions: Interruptions,
    /// The newest version that the operator may have finalized.
    finalized: Version,
}

impl Machines {
    pub async fn new(seed: u64, count: usize, random: &mut Prng, trace: Trace) -> Checked<Self> {
        let (world, next) = (World::new(seed), Arc::new(Mutex::new(ORIGINAL)));
        let chosen = next.clone();
        let setup = move |peer: Builder| {
            let Version { level, program } = *lock(&chosen);
            register(standin::job::kinds(peer), program).newest_level(level).program(program)
        };
        let cluster = Cluster::simulated(world.clone(), count, setup).await?;
        let mut machines = Self {
            cluster,
            world,
            trace,
            versions: vec![ORIGINAL; count],
            next,
            findings: vec![],
            interruptions: Interruptions::default(),
            finalized: ORIGINAL,
        };
        for at in 0..count {
            let stand_in = FailoverPolicy::StandIn { after: Duration::from_millis(random.below(300)) };
            let place = Placement::Here.down(if random.chance(70) { stand_in } else { FailoverPolicy::Wait });
            machines.cluster.peer(at).create(at.to_string(), Trader::<First>::new(at, count), place).await?;
            machines.run_program(at);
        }
        sleep(Duration::from_secs(1)).await;
        machines.cluster.everything_lives_again().await?;
        Ok(machines)
    }

    pub fn covers(&self, situation: &str) {
        self.trace.say(format_args!("{COVERED}{situation}"));
    }

    /// The machines on which a process runs.
    pub fn running(&self) -> Vec<usize> {
        self.cluster.peers().map(|peer| self.cluster.index(peer.node_id())).collect()
    }

    pub fn leader(&self) -> Option<usize> {
        self.running().into_iter().find(|at| leads(self.cluster.peer(*at)))
    }

    pub fn kill(&mut self, at: usize) {
        self.trace.say(format_args!("peer-{} is killed", at + 1));
        self.interruptions.strike(at);
        self.cluster.kill(at);
    }

    pub fn isolate(&self, at: usize) {
        self.trace.say(format_args!("peer-{} is isolated", at + 1));
        self.interruptions.strike(at);
        self.cluster.isolate(at);
    }

    /// Cuts the links from a machine, but not those to it.
    pub fn mute(&self, at: usize) {
        self.interruptions.strike(at);
        for other in (0..self.versions.len()).filter(|other| *other != at) {
            self.world.network().cut(World::host(at), World::host(other));
        }
    }

    pub fn freeze(&self, at: usize) {
        self.interruptions.strike(at);
        self.cluster.process(at).freeze();
    }

    /// Records an attempt to finalize. It cannot raise the cluster above the oldest version that is installed.
    pub fn note_finalizing(&mut self) {
        let oldest = self.versions.iter().copied().min_by_key(|version| (version.level, version.program));
        self.finalized = oldest.unwrap_or(ORIGINAL);
    }

    fn may_be_outdated(&self, at: usize) -> bool {
        self.versions[at].level < self.finalized.level || self.versions[at].program < self.finalized.program
    }

    /// Drains a machine, and kills its process if that takes too long.
    pub async fn drain(&mut self, at: usize, within: Duration) {
        self.trace.say(format_args!("peer-{} is drained", at + 1));
        let peer = self.cluster.peer(at).clone();
        let drained = self.cluster.process(at).spawn(async move { peer.drain(RECOVERY).await });
        let is_complete = matches!(tokio::time::timeout(within, drained).await, Ok(Ok(Ok(()))));
        self.covers(if is_complete { "drains completed" } else { "drains interrupted" });
        if !is_complete {
            self.interruptions.strike(at);
        }
        self.cluster.kill(at);
    }

    /// Waits until every running peer knows that a stopped machine is down or has left.
    pub async fn marked_down(&self, at: usize) -> Checked {
        let node = self.cluster.node(at);
        let is_away = |status: &Status| status.members.get(&node).is_none_or(|m| m.standing != Standing::Up);
        let marked = self.cluster.wait_all(is_away, RECOVERY).await;
        Ok(marked.map_err(|e| format!("dead_members_are_marked_down: {node}: {e}"))?)
    }

    /// Starts a version on a machine's existing disk, without waiting for it to join.
    pub async fn start(&mut self, at: usize, version: Version) -> Checked {
        self.trace.say(format_args!("peer-{} starts with {version:?}", at + 1));
        (*lock(&self.next), self.versions[at]) = (version, version);
        self.cluster.restart_unjoined(at).await?;
        self.run_program(at);
        Ok(())
    }

    fn run_program(&mut self, at: usize) {
        let (peer, process) = (self.cluster.peer(at).clone(), self.cluster.process(at));
        let findings = Arc::<Findings>::default();
        drop(process.spawn(listen(peer.events(), findings.clone(), self.trace.clone())));
        self.findings.push((at, findings.clone()));
        let own = self.interruptions.new_process(at);
        drop(process.spawn(program::main(peer, at, self.versions[at].program, findings, own)));
    }

    /// Waits until a process holds a lease, or has failed because its version is outdated. Returns whether it is in.
    pub async fn is_admitted(&self, at: usize) -> Checked<bool> {
        let joined = self.cluster.peer(at).joined(RECOVERY).await;
        self.check()?;
        match joined {
            Ok(()) => Ok(true),
            // The refusal must also tell the operator that the disk is still usable.
            Err(WaitError::Failed(why))
                if self.may_be_outdated(at) && why.contains("on the same data directory") =>
            {
                Ok(false)
            }
            Err(e) => Err(format!("every_machine_joins: peer-{}: {e}", at + 1).into()),
        }
    }

    pub async fn expect_admitted(&self, at: usize) -> Checked {
        if !self.is_admitted(at).await? {
            return Err(format!("every_machine_joins: {:?}", self.cluster.peer(at).status().phase).into());
        }
        Ok(())
    }

    /// Reports what the cluster's watch and the programs have found so far.
    pub fn check(&self) -> Checked {
        self.cluster.levels_are_respected()?;
        self.cluster.nothing_was_violated()?;
        let violation = self.findings.iter().find_map(|(_, findings)| findings.violation.get());
        violation.map_or(Ok(()), |what| Err(what.clone().into()))
    }

    /// Checks the outcome, after every machine has been upgraded.
    pub async fn check_all(&self) -> Checked {
        self.cluster.heal_all();
        let (peer, program) = (self.cluster.peer(0), self.versions[0].program);
        program::close_books(peer, program, self.versions.len(), || None).await?;
        // The scheduler delays tasks whose processes were killed.
        let end = Instant::now() + RECOVERY * 4;
        let newest: BTreeMap<_, _> = self.findings.iter().cloned().collect();
        for (at, findings) in newest {
            while findings.job.get().is_none() && Instant::now() < end {
                sleep(POLL).await;
            }
            if let PhaseStatus::Failed(why) = self.cluster.peer(at).status().phase {
                return Err(format!("no_peer_fails: peer-{}: {why}", at + 1).into());
            }
            if !matches!(findings.job.get(), Some(Ok(()))) {
                return Err(format!("the_job_completes: peer-{}: {:?}", at + 1, findings.job.get()).into());
            }
        }
        self.check()?;
        Ok(self.cluster.check_invariants().await?)
    }
}

async fn listen(mut events: Receiver<Event>, findings: Arc<Findings>, trace: Trace) {
    loop {
        match events.recv().await {
            Ok(Event::Postponed { .. }) => trace.say(format_args!("{COVERED}postponements")),
            Ok(event @ Event::DeadLetter { .. }) => {
                drop(findings.violation.set(format!("no_dead_letters: {event:?}")))
            }
            Err(RecvError::Closed) => return,
            _ => {}
        }
    }
}
