//! Checks the project's promise: any surviving majority hands the actors back.
//!
//! The peers have default settings. Each round disturbs the cluster in an ordinary way, and destroys a minority of its
//! disks meanwhile. The victims are chosen at random, and the checker asks the product nothing about votes or copies,
//! except to learn when a new or repaired cluster is ready. Every acknowledged write must come back.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::canary::Mistake;
use standin::testing::{Cluster, PATIENCE, Prng, World};
use standin::{Builder, Placement, job};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::scenario::{COVERED, Checked, Scenario};
use crate::trace::Trace;
use crate::work::lock;

pub const SCENARIO: Scenario =
    Scenario { command: "majority", play: |seed, trace| Box::pin(play(seed, trace)) };

const COMES_BACK: &str = "acknowledged_writes_come_back";
const SIZES: [usize; 3] = [3, 5, 11];
const ROUNDS: usize = 3;
/// The longest reboot that costs no vote, without and with a further voter that may fail.
const REBOOT_MS: [u64; 2] = [45_000, 240_000];
/// A growing cluster has states and links for which copying takes seconds.
const LARGE_STATE: usize = 400_000;
const SLOW_LINK: u64 = 200_000;

pub fn detector_of(mistake: Mistake) -> Option<&'static str> {
    let own = [Mistake::CopiesOfThreeDisks, Mistake::RestartCostsVote, Mistake::VotesBeforeCopies];
    own.contains(&mistake).then_some(COMES_BACK)
}

#[derive(Serialize, Deserialize)]
struct Ledger {
    entries: BTreeSet<u64>,
    padding: ByteBuf,
}

impl Actor for Ledger {
    const KIND: &'static str = "ledger";
}

/// Adds an entry, and returns all of them.
#[derive(Serialize, Deserialize)]
struct Record(u64);

impl Message for Record {
    const NAME: &'static str = "record";
    type Reply = BTreeSet<u64>;
}

impl Handler<Record> for Ledger {
    async fn handle(&mut self, Record(entry): Record, _: &mut Context<Self>) -> BTreeSet<u64> {
        self.entries.insert(entry);
        self.entries.clone()
    }
}

/// What the cluster is going through when the disks are destroyed.
#[derive(Debug, Clone, Copy)]
enum Disturbance {
    Nothing,
    /// A minority has left gracefully in order to restart.
    Restart,
    /// One peer has been drained, as in a rolling upgrade.
    Drain,
    /// A minority is rebooting.
    Reboot,
    PowerFailure,
    /// All peers have been suspended, one after another.
    StopInTurn,
}

const DISTURBANCES: [Disturbance; 6] = [
    Disturbance::Nothing,
    Disturbance::Restart,
    Disturbance::Drain,
    Disturbance::Reboot,
    Disturbance::PowerFailure,
    Disturbance::StopInTurn,
];

struct Run {
    cluster: Cluster,
    peers: usize,
    random: Prng,
    trace: Trace,
    ledgers: Vec<ActorRef<Ledger>>,
    /// The acknowledged entries, each with the index of its ledger.
    acknowledged: Arc<Mutex<Vec<(usize, u64)>>>,
    next_entry: u64,
}

async fn play(seed: u64, trace: Trace) -> Checked {
    let (world, mut random) = (World::new(seed), Prng::new(seed));
    let (peers, is_job) = (SIZES[seed as usize % SIZES.len()], random.chance(30));
    let setup = move |peer: Builder| {
        let peer = peer.kind(Kind::of::<Ledger>().handles::<Record>());
        if is_job { job::kinds(peer) } else { peer }
    };
    let grows = peers == 11 && seed.is_multiple_of(2);
    let first = if grows { 3 } else { peers };
    trace.say(format_args!("{COVERED}{peers} peers"));
    let cluster = Cluster::simulated(world.clone(), first, setup).await?;
    let mut run =
        Run { cluster, peers, random, trace, ledgers: vec![], acknowledged: Arc::default(), next_entry: 0 };
    for at in 0..first {
        let padding = (0..if grows { LARGE_STATE } else { 0 }).map(|_| run.random.any() as u8);
        let ledger = Ledger { entries: BTreeSet::new(), padding: ByteBuf::from(Vec::from_iter(padding)) };
        run.ledgers.push(run.cluster.peer(at).create(at.to_string(), ledger, Placement::Here).await?);
    }
    if grows {
        run.grow_and_lose_founders(&world).await?;
    }
    for _ in 0..ROUNDS {
        run.round().await?;
    }
    Ok(run.cluster.check_invariants().await?)
}

impl Run {
    /// Random peers, fewer than half of all. The largest number is the likeliest.
    fn minority(&mut self) -> BTreeSet<usize> {
        let most = (self.peers as u64 - 1) / 2;
        let wanted = if self.random.chance(60) { most } else { 1 + self.random.below(most) };
        let mut chosen = BTreeSet::new();
        while (chosen.len() as u64) < wanted {
            chosen.insert(self.random.below(self.peers as u64) as usize);
        }
        chosen
    }

    /// Starts a write to each ledger, from random peers that are running, and waits for a while.
    async fn write(&mut self, absent: &BTreeSet<usize>, time: Duration) {
        let running = Vec::from_iter((0..self.peers).filter(|at| !absent.contains(at)));
        for (number, ledger) in self.ledgers.iter().cloned().enumerate().filter(|_| !running.is_empty()) {
            self.next_entry += 1;
            let (at, entry, acknowledged) =
                (*self.random.pick(&running), self.next_entry, self.acknowledged.clone());
            let peer = self.cluster.peer(at).clone();
            drop(self.cluster.process(at).spawn(async move {
                if peer.ask_durable(&ledger, Record(entry), PATIENCE).await.is_ok() {
                    lock(&acknowledged).push((number, entry));
                }
            }));
        }
        sleep(time).await;
    }

    /// Returns the peers that are stopped.
    async fn disturb(&mut self, disturbance: Disturbance) -> Checked<BTreeSet<usize>> {
        let chosen = match disturbance {
            Disturbance::Nothing => BTreeSet::new(),
            Disturbance::Restart | Disturbance::Reboot => self.minority(),
            Disturbance::Drain => [self.random.below(self.peers as u64) as usize].into(),
            Disturbance::PowerFailure | Disturbance::StopInTurn => (0..self.peers).collect(),
        };
        self.trace.say(format_args!("{COVERED}{disturbance:?}"));
        let mut absent = BTreeSet::new();
        for at in chosen {
            match disturbance {
                Disturbance::Restart => self.cluster.leave(at).await?,
                Disturbance::Drain => self.cluster.drain(at).await?,
                // The last ones have no majority, and cannot save.
                Disturbance::StopInTurn => drop(self.cluster.suspend(at).await),
                _ => {}
            }
            self.cluster.kill(at);
            absent.insert(at);
        }
        Ok(absent)
    }

    async fn round(&mut self) -> Checked {
        let before_disturbance = Duration::from_millis(self.random.below(100));
        self.write(&BTreeSet::new(), before_disturbance).await;
        let disturbance = *self.random.pick(&DISTURBANCES);
        let absent = self.disturb(disturbance).await?;
        let has_margin = absent.len() < (self.peers - 1) / 2;
        let outage = self.random.below(REBOOT_MS[usize::from(has_margin)]) >> self.random.below(8);
        self.trace.say(format_args!("{absent:?} are away for {outage} ms"));
        sleep(Duration::from_millis(outage)).await;
        let before_loss = Duration::from_millis(1 << self.random.below(9));
        self.write(&absent, before_loss).await;
        let destroyed = self.minority();
        self.destroy_and_recover(&destroyed, &absent).await
    }

    /// Adds eight peers, and destroys five disks, including the first three, as soon as all are voters.
    async fn grow_and_lose_founders(&mut self, world: &World) -> Checked {
        self.trace.say(format_args!("{COVERED}Growth"));
        let links =
            (0..3).flat_map(|from| (3..self.peers).map(move |to| (World::host(from), World::host(to))));
        links.clone().for_each(|(from, to)| world.network().set_rate(from, to, Some(SLOW_LINK)));
        for _ in 3..self.peers {
            self.cluster.add_unjoined().await?;
        }
        let end = Instant::now() + PATIENCE * 4;
        let all_vote =
            |at| matches!(&self.cluster.configuration(at).0[..], [voters] if voters.len() == self.peers);
        while !(0..self.peers).all(all_vote) {
            if Instant::now() >= end {
                return Err("new_peers_get_votes: some are still learners".into());
            }
            sleep(Duration::from_millis(10)).await;
        }
        links.for_each(|(from, to)| world.network().set_rate(from, to, None));
        self.destroy_and_recover(&(0..5).collect(), &BTreeSet::new()).await
    }

    async fn destroy_and_recover(
        &mut self,
        destroyed: &BTreeSet<usize>,
        absent: &BTreeSet<usize>,
    ) -> Checked {
        self.trace.say(format_args!("the disks of {destroyed:?} are destroyed"));
        destroyed.iter().for_each(|at| self.cluster.kill(*at));
        self.cluster.set_contacts(0..self.peers);
        for at in absent.difference(destroyed) {
            self.cluster.restart_at_same_address_unjoined(*at).await?;
        }
        for at in destroyed {
            self.cluster.replace_at_same_address_unjoined(*at).await?;
        }
        for at in 0..self.peers {
            let joined = self.cluster.peer(at).joined(PATIENCE * 2).await;
            joined.map_err(|why| format!("{COMES_BACK}: peer {at} has not joined: {why}"))?;
        }
        for (number, ledger) in self.ledgers.iter().enumerate() {
            let expected = lock(&self.acknowledged).clone();
            let entries = self.cluster.peer(0).ask_durable(ledger, Record(0), PATIENCE).await;
            let entries = entries.map_err(|why| format!("{COMES_BACK}: {ledger}: {why}"))?;
            if let Some((_, entry)) =
                expected.iter().find(|(of, entry)| *of == number && !entries.contains(entry))
            {
                return Err(format!("{COMES_BACK}: {ledger} has lost the entry {entry}").into());
            }
        }
        Ok(self.cluster.everything_lives_again().await?)
    }
}
