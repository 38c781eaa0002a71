//! The operator, who rolls versions forward and back and finalizes them, and the faults that interfere.

use standin::testing::{Prng, Weather, World};
use standin::{CallError, Status};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::machines::{Machines, ORIGINAL, RECOVERY, Version};
use crate::fault_length::LongFault;
use crate::scenario::Checked;
use crate::trace::Trace;

/// The first level at which a program can be finalized.
const NEW_LEVEL: u64 = 4;

/// The levels and programs that follow the original version. No route skips program 2, which reads both states.
const ROUTES: [&[(u64, u64)]; 5] =
    [&[(4, 1), (4, 2)], &[(5, 1), (5, 2)], &[(4, 2), (5, 3)], &[(3, 2), (5, 3)], &[(4, 1), (5, 2), (5, 3)]];

#[derive(Debug, Clone, Copy)]
enum Outage {
    AllLinks,
    Isolation,
    OneWayCut,
    Freeze,
    Crash,
}

const OUTAGES: [Outage; 5] =
    [Outage::AllLinks, Outage::Isolation, Outage::OneWayCut, Outage::Freeze, Outage::Crash];

struct Rollout {
    machines: Machines,
    random: Prng,
    old: Version,
    new: Version,
    /// The run's fault of any length, until it has struck.
    long: Option<LongFault>,
}

pub async fn play(seed: u64, trace: Trace) -> Checked {
    let mut random = Prng::new(seed ^ 0x0b9d_a7e5);
    let (count, route) = (*random.pick(&[3, 4]), *random.pick(&ROUTES));
    trace.say(format_args!("{count} machines; levels and programs: {route:?}"));
    let machines = Machines::new(seed, count, &mut random, trace).await?;
    let mut rollout = Rollout { machines, random, old: ORIGINAL, new: ORIGINAL, long: LongFault::of(seed) };
    if rollout.random.chance(30) {
        // There is nothing to finalize, and the old release must be able to read whatever this writes.
        rollout.finalize().await?;
    }
    for &(level, program) in route {
        (rollout.old, rollout.new) = (rollout.new, Version { level, program });
        rollout.upgrade().await?;
    }
    if let Some(long) = rollout.long.take() {
        rollout.long_fault(long).await?;
    }
    rollout.machines.check_all().await
}

impl Rollout {
    fn millis(&mut self, below: u64) -> Duration {
        Duration::from_millis(self.random.below(below))
    }

    /// The machines with this version, in random order.
    fn with(&mut self, version: Version) -> Vec<usize> {
        let mut found = self.machines.running();
        found.retain(|at| self.machines.versions[*at] == version);
        found.sort_by_cached_key(|_| self.random.any());
        found
    }

    fn any_machine(&mut self) -> usize {
        *self.random.pick(&self.machines.running())
    }

    async fn upgrade(&mut self) -> Checked {
        let (old, new, count) = (self.old, self.new, self.machines.versions.len());
        if self.random.chance(60) {
            let forward = *self.random.pick(&[1, 1, 2, count]);
            self.roll(old, new, forward).await?;
            let back = if self.random.chance(60) { forward } else { 1 };
            self.roll(new, old, back).await?;
            self.machines.covers(if back == forward { "full rollbacks" } else { "partial rollbacks" });
            sleep(self.millis(1500)).await;
        }
        self.roll(old, new, count).await?;
        if new.level < NEW_LEVEL {
            return Ok(());
        }
        match self.random.below(4) {
            0 => self.finalize_while_down().await?,
            1 | 2 => self.finalize_during_rollback().await?,
            _ => self.finalize_during_election().await?,
        }
        self.finalize().await?;
        if self.random.chance(40) {
            self.start_outdated().await?;
        }
        Ok(())
    }

    /// Replaces a version with another on up to `count` machines, one at a time.
    async fn roll(&mut self, from: Version, to: Version, count: usize) -> Checked {
        for at in self.with(from).into_iter().take(count) {
            self.stop(at).await;
            self.start_amid_faults(at, to).await?;
            if self.machines.versions.contains(&from) && self.random.chance(25) {
                if self.attempt(Duration::ZERO).await?.is_ok() {
                    let versions = &self.machines.versions;
                    return Err(format!("old_members_prevent_finalizing: finalized with {versions:?}").into());
                }
                self.machines.covers("finalizations refused for old members");
            }
            sleep(self.millis(400)).await;
        }
        Ok(())
    }

    async fn stop(&mut self, at: usize) {
        // As `what-if` would tell the operator, the machine before this one must have its vote back.
        let count = self.machines.versions.len();
        let all_vote = |s: &Status| !s.joint && s.members.values().filter(|m| m.votes).count() == count;
        drop(self.machines.cluster.wait_all(all_vote, RECOVERY).await);
        if self.random.chance(35) {
            return self.machines.kill(at);
        }
        let within = if self.random.chance(15) { self.millis(60) } else { Duration::from_secs(10) };
        self.machines.drain(at, within).await;
    }

    async fn start_amid_faults(&mut self, at: usize, version: Version) -> Checked {
        // A stale member table matters most when the first process of a program joins.
        let is_first = self.machines.versions.iter().all(|other| other.program < version.program);
        let fault = if is_first && self.random.chance(60) { 0 } else { self.random.below(10) };
        let other = self.any_machine();
        if fault < 2 {
            // The admission must not wait for the old lease, or the follower would lose its own meanwhile.
            self.machines.marked_down(at).await?;
            self.delay_log();
        }
        self.machines.start(at, version).await?;
        if let Some(long) = self.long.take_if(|long| fault >= 2 && long.random.chance(25)) {
            self.long_fault(long).await?;
            return self.machines.expect_admitted(at).await;
        }
        match fault {
            0 | 1 => {
                sleep(Duration::from_millis(600)).await;
                self.machines.cluster.heal_all();
            }
            2 | 3 => {
                sleep(self.millis(100)).await;
                let victim = if self.random.chance(30) { at } else { other };
                self.crash(victim).await?;
                self.machines.expect_admitted(victim).await?;
            }
            4 => {
                sleep(self.millis(30)).await;
                self.depose_leader().await?;
            }
            5 => self.isolate(other).await,
            _ => {}
        }
        self.machines.expect_admitted(at).await
    }

    /// Strikes while a machine is being admitted, or else after the last upgrade.
    async fn long_fault(&mut self, LongFault { ms, mut random }: LongFault) -> Checked {
        sleep(Duration::from_millis(random.below(100))).await;
        let all = self.machines.running();
        let (at, kind) = (*random.pick(&all), *random.pick(&OUTAGES));
        self.machines.covers("long faults");
        self.machines.trace.say(format_args!("{kind:?} for {ms} ms, at peer-{}", at + 1));
        match kind {
            Outage::AllLinks => all.iter().for_each(|at| self.machines.isolate(*at)),
            Outage::Isolation => self.machines.isolate(at),
            Outage::OneWayCut => self.machines.mute(at),
            Outage::Freeze => self.machines.freeze(at),
            Outage::Crash => self.machines.kill(at),
        }
        sleep(Duration::from_millis(ms)).await;
        self.machines.cluster.heal_all();
        self.machines.cluster.process(at).thaw();
        if !self.machines.running().contains(&at) {
            self.machines.start(at, self.machines.versions[at]).await?;
        }
        self.machines.expect_admitted(at).await
    }

    /// Makes a follower's member table fall behind.
    fn delay_log(&mut self) {
        let Some(leader) = self.machines.leader() else { return };
        let mut followers = self.machines.running();
        followers.retain(|at| *at != leader);
        let (follower, delay) =
            (*self.random.pick(&followers), Duration::from_millis(200) + self.millis(300));
        self.machines.trace.say(format_args!("peer-{} hears the leader {delay:?} late", follower + 1));
        let weather = Weather { delay, ..Weather::fair() };
        self.machines.world.network().set_link(World::host(leader), World::host(follower), Some(weather));
    }

    /// Kills a process, and starts the same version again.
    async fn crash(&mut self, at: usize) -> Checked {
        self.machines.covers("crashes");
        self.machines.kill(at);
        sleep(self.millis(500)).await;
        self.machines.start(at, self.machines.versions[at]).await
    }

    async fn isolate(&mut self, at: usize) {
        self.machines.covers("partitions");
        self.machines.isolate(at);
        sleep(Duration::from_millis(300) + self.millis(1500)).await;
        self.machines.cluster.heal_all();
    }

    async fn depose_leader(&mut self) -> Checked {
        let Some(leader) = self.machines.leader() else { return Ok(()) };
        self.machines.covers("leaders deposed");
        match self.random.below(3) {
            0 => {
                self.crash(leader).await?;
                self.machines.is_admitted(leader).await?;
            }
            1 => self.isolate(leader).await,
            _ => {
                let successor = self.any_machine();
                self.machines.cluster.hand_over(leader, successor);
            }
        }
        Ok(())
    }

    /// Asks a random peer to finalize. The task is cancelled if that process is killed.
    fn attempt(&mut self, after: Duration) -> JoinHandle<Result<(), CallError>> {
        let at = self.any_machine();
        self.machines.note_finalizing();
        let (peer, trace) = (self.machines.cluster.peer(at).clone(), self.machines.trace.clone());
        self.machines.cluster.process(at).spawn(async move {
            sleep(after).await;
            let outcome = peer.finalize_upgrade().await;
            trace.say(format_args!("peer-{} finalizes: {outcome:?}", at + 1));
            outcome
        })
    }

    /// Retries while members recover from earlier faults.
    async fn finalize(&mut self) -> Checked {
        let end = Instant::now() + RECOVERY;
        while let Err(e) = self.attempt(Duration::ZERO).await? {
            if Instant::now() >= end {
                return Err(format!("upgrades_are_finalized: {e}").into());
            }
            sleep(Duration::from_millis(300)).await;
        }
        self.machines.covers("finalizations");
        self.machines.check()
    }

    /// The operator has stopped a machine to roll it back, which must remain possible.
    async fn finalize_while_down(&mut self) -> Checked {
        self.machines.cluster.everything_lives_again().await?;
        let at = self.any_machine();
        self.machines.kill(at);
        self.machines.marked_down(at).await?;
        if self.attempt(Duration::ZERO).await?.is_ok() {
            return Err(format!("down_members_prevent_finalizing: peer-{} is down", at + 1).into());
        }
        self.machines.covers("finalizations refused for down members");
        let version = if self.random.chance(40) { self.old } else { self.new };
        self.start_amid_faults(at, version).await?;
        self.roll(self.old, self.new, 1).await
    }

    /// Either the old version is admitted or the upgrade is finalized, but never both.
    async fn finalize_during_rollback(&mut self) -> Checked {
        let at = self.any_machine();
        self.stop(at).await;
        let (after, start_after) = (self.millis(30), self.millis(10));
        let attempt = self.attempt(after);
        sleep(start_after).await;
        self.machines.start(at, self.old).await?;
        if self.random.chance(35) {
            sleep(self.millis(30)).await;
            self.depose_leader().await?;
        }
        let is_final = matches!(attempt.await, Ok(Ok(())));
        if !self.machines.is_admitted(at).await? {
            self.machines.covers("races won by finalizing");
            return self.upgrade_refused(at).await;
        }
        if is_final {
            return Err(format!("outdated_joiners_are_refused: peer-{} has won the race too", at + 1).into());
        }
        self.machines.covers("races won by an old version");
        self.roll(self.old, self.new, 1).await
    }

    async fn finalize_during_election(&mut self) -> Checked {
        let attempt = self.attempt(Duration::ZERO);
        sleep(self.millis(12)).await;
        self.depose_leader().await?;
        drop(attempt.await);
        self.machines.covers("finalizations during elections");
        Ok(())
    }

    async fn start_outdated(&mut self) -> Checked {
        let at = self.any_machine();
        self.stop(at).await;
        self.machines.start(at, self.old).await?;
        if self.machines.is_admitted(at).await? {
            return Err(format!("outdated_joiners_are_refused: peer-{} runs {:?}", at + 1, self.old).into());
        }
        self.upgrade_refused(at).await
    }

    /// Starts the new version on the disk of a refused process.
    async fn upgrade_refused(&mut self, at: usize) -> Checked {
        self.machines.covers("outdated joiners refused");
        self.machines.kill(at);
        self.machines.start(at, self.new).await?;
        self.machines.expect_admitted(at).await
    }
}
