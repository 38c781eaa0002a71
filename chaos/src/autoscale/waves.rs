//! What happens to the machines: a bootstrap, and then waves that each strike a minority.

use standin::testing::Prng;
use std::time::Duration;
use tokio::time::Instant;

use super::group::{Discovery, Group};
use crate::fault_length::LongFault;
use crate::scenario::Checked;
use crate::trace::Trace;

const WAVES: u64 = 3;
/// No machine has this number or a higher one.
const MAX_MACHINES: usize = 64;
const LEAVE_DEADLINE: Duration = Duration::from_secs(20);
const MAX_GRACE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
enum Action {
    Start(usize),
    /// The machine stops, and keeps its disk.
    Kill(usize),
    Destroy(usize),
    Freeze(usize),
    Thaw(usize),
    Isolate(usize),
    /// The machine can receive, but not send.
    Mute(usize),
    CutAll,
    HealLinks,
    Drain(usize),
}

/// Draws and carries out the actions.
struct Autoscaler {
    group: Group,
    random: Prng,
    /// How many machines there have been.
    launched: usize,
    /// The actions of the next wave, with their times in milliseconds.
    actions: Vec<(u64, Action)>,
    /// How much later than usual the machines of this wave return or are replaced, in milliseconds.
    delay_ms: u64,
}

pub async fn play(seed: u64, trace: Trace) -> Checked {
    let mut random = Prng::new(seed ^ 0xa570_5ca1);
    let peers = *random.pick(&[3, 3, 3, 3, 3, 5, 5, 5, 5, 5, 5, 7, 7, 11]);
    let some = [Discovery::Addresses(1), Discovery::Addresses(2), Discovery::Addresses(peers)];
    let discovery = if random.chance(40) { Discovery::Name } else { *random.pick(&some) };
    trace.say(format_args!("{peers} machines, found by {discovery:?}"));
    let group = Group::new(seed, peers, discovery, trace)?;
    let mut scaler = Autoscaler { group, random, launched: peers, actions: vec![], delay_ms: 0 };
    if scaler.random.chance(15) {
        return scaler.disturbed_bootstrap().await;
    }
    for machine in 0..peers {
        scaler.at(0, 2000, Action::Start(machine));
    }
    scaler.perform().await?;
    scaler.group.settle().await?;
    scaler.group.create_actors().await?;
    let mut long = LongFault::of(seed);
    let long_wave = long.as_mut().map(|long| long.random.below(WAVES));
    for wave in 0..WAVES {
        scaler.group.check_actors().await?;
        scaler.group.settle().await?;
        scaler.delay_ms = 0;
        if let Some(long) = long.take_if(|_| long_wave == Some(wave)) {
            scaler.prolong_wave(long);
        }
        scaler.wave().await?;
        scaler.scale_in().await?;
    }
    scaler.group.check_actors().await?;
    scaler.group.await_clearance().await
}

fn mute(group: &mut Group, machine: usize) {
    (0..MAX_MACHINES).for_each(|other| group.liveness.cut(machine, other));
}

impl Autoscaler {
    /// Schedules an action for a random time in a range, and returns that time.
    fn at(&mut self, from_ms: u64, within_ms: u64, action: Action) -> u64 {
        let time = from_ms + 1 + self.random.below(within_ms.max(1));
        self.actions.push((time, action));
        time
    }

    /// A random minority of the machines, which often includes the contacts or the leader.
    fn minority(&mut self) -> Vec<usize> {
        let mut all: Vec<usize> = self.group.running.iter().copied().collect();
        all.sort_by_cached_key(|_| self.random.any());
        match self.random.below(3) {
            0 => all.sort_by_key(|machine| !self.group.is_contact(*machine)),
            1 => all.sort_by_key(|machine| {
                !self.group.supervisor.status(*machine).is_some_and(|status| status.leads)
            }),
            _ => {}
        }
        all.truncate(1 + self.random.below(self.group.peers as u64 / 2) as usize);
        all
    }

    fn new_machine(&mut self) -> usize {
        self.launched += 1;
        self.launched - 1
    }

    /// Replaces and isolates a minority around the time of the bootstrap. That can leave the cluster without a majority
    /// before all machines vote, so the run checks only that there is no second cluster.
    async fn disturbed_bootstrap(&mut self) -> Checked {
        for machine in 0..self.group.peers {
            self.group.start(machine).await?;
        }
        for machine in self.minority() {
            if self.random.chance(50) {
                let lost = self.at(3900, 600, Action::Destroy(machine));
                self.replace(machine, lost);
            } else {
                // The machine is presumed dead, but runs on.
                let (lost, extra) = (self.at(3900, 600, Action::Isolate(machine)), self.new_machine());
                self.at(lost, 1000, Action::Start(extra));
            }
        }
        self.perform().await?;
        self.group.supervise(Instant::now() + Duration::from_secs(6)).await?;
        self.group.liveness.heal_links();
        self.group.supervise(Instant::now() + Duration::from_secs(3)).await?;
        self.group.covers("bootstraps disturbed");
        Ok(())
    }

    /// Schedules the replacement of a machine that is destroyed at the given time.
    fn replace(&mut self, machine: usize, lost_ms: u64) -> (usize, u64) {
        if self.group.is_contact(machine) || self.random.chance(30) {
            return (machine, self.at(lost_ms + self.delay_ms, 2000, Action::Start(machine)));
        }
        // It may start before its predecessor is lost.
        let new = self.new_machine();
        (new, self.at(lost_ms.saturating_sub(500) + self.delay_ms, 2500, Action::Start(new)))
    }

    /// Gives the next wave a fault of any length: it delays the machines, or cuts links while they are replaced.
    fn prolong_wave(&mut self, LongFault { ms, mut random }: LongFault) {
        let machine = *random.pick(&Vec::from_iter(self.group.running.iter().copied()));
        self.group.grace_period = (Duration::from_millis(ms) * 2).min(MAX_GRACE);
        let cut = match random.below(4) {
            0 => Action::CutAll,
            1 => Action::Mute(machine),
            _ => {
                self.delay_ms = ms;
                return self.group.covers("machines delayed");
            }
        };
        self.group.covers("links cut during a wave");
        let from_ms = random.below(3000);
        self.actions.extend([(from_ms, cut), (from_ms + ms, Action::HealLinks)]);
    }

    async fn wave(&mut self) -> Checked {
        let (victims, mut cut_off) = (self.minority(), vec![]);
        let before: Vec<_> = victims.iter().map(|machine| self.group.name(*machine)).collect();
        let is_power_cut = self.random.chance(10);
        for &machine in &victims {
            let (kind, situation) = match if is_power_cut { 0 } else { self.random.below(8) } {
                kind @ 0..4 => (kind, "machines replaced"),
                4 => (4, "machines drained"),
                5 => (5, "machines rebooted and replaced"),
                kind => (kind, "machines presumed dead"),
            };
            self.group.covers(situation);
            self.strike(machine, kind, &mut cut_off);
        }
        if is_power_cut {
            self.group.covers("power cuts");
            for machine in self.group.running.clone().into_iter().filter(|other| !victims.contains(other)) {
                let lost = self.at(500, 1, Action::Kill(machine));
                self.at(lost, 1000, Action::Start(machine));
            }
        }
        // The newcomers meet only each other, for longer than they listen for a cluster.
        for (&new, old) in
            cut_off.iter().flat_map(|new| self.group.running.iter().map(move |old| (new, *old)))
        {
            if !victims.contains(&old) {
                self.group.liveness.cut(new, old);
            }
        }
        self.perform().await?;
        if !cut_off.is_empty() {
            self.group.covers("replacements cut off");
            self.group.supervise(Instant::now() + Duration::from_secs(5)).await?;
        }
        self.group.liveness.heal_links();
        self.group.settle().await?;
        for (machine, name) in victims.into_iter().zip(before) {
            if self.group.name(machine).is_some_and(|now| Some(now) != name) {
                self.group.covers("machines renamed");
            }
        }
        Ok(())
    }

    fn strike(&mut self, machine: usize, kind: u64, cut_off: &mut Vec<usize>) {
        if kind >= 5 {
            let (away, back) = match kind {
                5 => (Action::Kill(machine), Action::Start(machine)),
                6 => (Action::Freeze(machine), Action::Thaw(machine)),
                // All links are healed after the last action.
                _ => (Action::Isolate(machine), Action::Thaw(machine)),
            };
            let (lost, extra) = (self.at(500, 1000, away), self.new_machine());
            self.at(lost, 2000, Action::Start(extra));
            self.at(lost + self.delay_ms, 4000, back);
            return;
        }
        let notice = if kind == 4 { self.at(500, 500, Action::Drain(machine)) } else { 500 };
        let lost = self.at(notice, 1000, Action::Destroy(machine));
        let (new, started) = self.replace(machine, lost);
        if kind == 2 && new != machine {
            cut_off.push(new);
        } else if kind == 3 {
            // It dies around the time of its admission.
            let end = if self.random.chance(50) { Action::Kill(new) } else { Action::Destroy(new) };
            let died = self.at(started.max(lost + 900), 300, end);
            self.at(died, 500, Action::Start(new));
        }
    }

    async fn perform(&mut self) -> Checked {
        let (begin, mut actions) = (Instant::now(), std::mem::take(&mut self.actions));
        actions.sort_by_key(|(time, _)| *time);
        for (time, action) in actions {
            self.group.supervise(begin + Duration::from_millis(time)).await?;
            self.act(action).await?;
        }
        self.group.update_records();
        Ok(())
    }

    async fn act(&mut self, action: Action) -> Checked {
        let group = &mut self.group;
        group.trace.say(format_args!("{action:?}"));
        match action {
            Action::Start(machine) => group.start(machine).await?,
            Action::Kill(machine) => group.supervisor.kill(machine),
            Action::Destroy(machine) => {
                group.running.remove(&machine);
                group.lost.insert(machine);
                group.supervisor.cluster.destroy(machine);
            }
            Action::Freeze(machine) => {
                group.supervisor.cluster.process(machine).iter().for_each(|process| process.freeze())
            }
            Action::Thaw(machine) => {
                group.supervisor.cluster.process(machine).iter().for_each(|process| process.thaw())
            }
            Action::Isolate(machine) => {
                for other in 0..MAX_MACHINES {
                    group.liveness.cut(machine, other);
                    group.liveness.cut(other, machine);
                }
            }
            Action::Mute(machine) => mute(group, machine),
            Action::CutAll => (0..MAX_MACHINES).for_each(|machine| mute(group, machine)),
            Action::HealLinks => group.liveness.heal_links(),
            Action::Drain(machine) => {
                group.lost.insert(machine);
                if let Some((peer, process)) = group.supervisor.running(machine) {
                    drop(process.spawn(async move { peer.drain(LEAVE_DEADLINE).await }));
                }
            }
        }
        Ok(())
    }

    /// Removes the surplus machines. Some of their names are left for later newcomers, which must prefer those of the
    /// dead.
    async fn scale_in(&mut self) -> Checked {
        for machine in self.group.running.clone() {
            let is_surplus = !self.group.has_actor(machine) && !self.group.is_contact(machine);
            let Some(peer) = self.group.supervisor.cluster.peer(machine).filter(|_| is_surplus) else {
                continue;
            };
            // A peer that only leaves keeps its vote, and would count among the losses of the next wave.
            peer.drain(LEAVE_DEADLINE).await?;
            self.act(Action::Destroy(machine)).await?;
            if self.random.chance(50) {
                self.group.any_peer()?.forget(peer.node_id()).await?;
            }
        }
        self.group.update_records();
        Ok(())
    }
}
