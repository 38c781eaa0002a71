//! The faults of one seed, and the waste that they may cause. The bounds depend on nothing but the faults.

use standin::testing::Prng;
use std::time::Duration;

use super::program::{LONG_SLOTS, LONG_STEPS, VALUES, WINDOW};

pub(super) const FAULT_TIME: Duration = Duration::from_secs(70);
pub(super) const EVENT_AT: Duration = Duration::from_secs(15);
pub(super) const LEADER_PAUSE: Duration = Duration::from_secs(2);
pub(super) const REPLACED_AFTER: Duration = Duration::from_secs(5);

pub(super) const RECOVERIES: &str = "a_live_cluster_is_not_rolled_back";
pub(super) const NEW_LEADER: &str = "a_slow_cluster_elects_a_leader";
const RESTARTS: &str = "restarts_are_bounded";
pub(super) const REPEATED_WORK: &str = "repeated_work_is_bounded";
pub(super) const COPIED_BYTES: &str = "copied_bytes_are_bounded";
const ELECTIONS: &str = "elections_are_bounded";
const STANDSTILL: &str = "healthy_machines_do_not_stand_still";
const THROUGHPUT: &str = "healthy_machines_keep_their_pace";

/// How long it takes to find a slow machine.
const MEASURING_TIME: Duration = Duration::from_secs(8);
/// With longer round trips, a machine that is alone in having them cannot keep a lease, and counts as down.
const USABLE_ROUND_TRIP: Duration = Duration::from_millis(600);
/// With longer syncs, a disk may count as hung.
const USABLE_SYNC: Duration = Duration::from_millis(4800);
/// A repair that takes longer is also given to another disk.
const REPAIR_PATIENCE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delay {
    /// The slow machines take turns, so that each pauses once per period.
    Pauses {
        length: Duration,
        period: Duration,
    },
    Syncs(Duration),
    RoundTrips(Duration),
}

/// What happens once while the machines are slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    None,
    /// The leader pauses, and a machine starts that nobody needs.
    MachineAdded,
    /// The leader's machine is destroyed, and replaced a little later.
    LeaderDies,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct SlowPlan {
    pub(super) machines: usize,
    /// How many of them are slow.
    pub(super) slow: usize,
    pub(super) delay: Delay,
    pub(super) event: Event,
}

/// What a run has cost.
#[derive(Debug, Default)]
pub(super) struct Waste {
    pub(super) recoveries: u64,
    /// The time from the leader's death until its successor holds a lease.
    pub(super) leaderless: Duration,
    pub(super) restarts: u64,
    /// Of the long tasks.
    pub(super) repeated_seconds: u64,
    /// The new copies of the job's values, in percent of one copy of each.
    pub(super) copied_percent: u64,
    pub(super) elections: u64,
    /// The throughput of the machines that are not slow, if there are any.
    pub(super) healthy_percent: Option<u64>,
    /// The longest time in which none of those machines has finished a task.
    pub(super) standstill: Duration,
}

impl SlowPlan {
    /// Any 27 consecutive seeds have all combinations of a delay, an extent and an event.
    pub(super) fn draw(seed: u64) -> Self {
        let mut random = Prng::new(seed);
        let event = [Event::None, Event::MachineAdded, Event::LeaderDies]
            [((seed + seed / 3 + seed / 9) % 3) as usize];
        // Three machines do not survive an event while one of them is unusable.
        let machines = *random.pick(&[if event == Event::None { 3 } else { 5 }, 5, 7]);
        let slow = [1, machines / 2, machines][(seed / 3 % 3) as usize];
        let mut between =
            |least: u64, most: u64| Duration::from_millis(least + random.below(most - least + 1));
        let delay = match seed % 3 {
            0 => {
                let length = between(1200, 4000);
                Delay::Pauses { length, period: (length * slow as u32).max(length * 2) + between(0, 10_000) }
            }
            1 => Delay::Syncs(between(300, 1000).max(between(0, 5000).min(between(0, 9000)))),
            _ => Delay::RoundTrips(between(200, 1000)),
        };
        Self { machines, slow, delay, event }
    }

    pub(super) fn situations(&self) -> [String; 3] {
        let delay = match self.delay {
            Delay::Pauses { .. } => "pauses",
            Delay::Syncs(_) => "slow syncs",
            Delay::RoundTrips(_) => "long round trips",
        };
        let extent = match self.slow {
            1 => "one machine",
            slow if slow < self.machines => "some machines",
            _ => "all machines",
        };
        [delay.into(), extent.into(), format!("event {:?}", self.event)]
    }

    pub(super) fn is_paused(&self) -> bool {
        matches!(self.delay, Delay::Pauses { .. })
    }

    pub(super) fn are_all_disks_slow(&self, event: Event) -> bool {
        matches!(self.delay, Delay::Syncs(_)) && self.slow == self.machines && self.event == event
    }

    /// Whether the slow machine with this turn is paused at a time after the start of the faults.
    pub(super) fn is_paused_at(&self, turn: usize, time: Duration) -> bool {
        let Delay::Pauses { length, period } = self.delay else { return false };
        let since_first = time.checked_sub(period * turn as u32 / self.slow as u32);
        time < FAULT_TIME
            && since_first.is_some_and(|it| it.as_millis() % period.as_millis() < length.as_millis())
    }

    /// The number of pauses, and their total length.
    fn pauses(&self) -> (u64, Duration) {
        let (cycles, length) = match self.delay {
            Delay::Pauses { length, period } => {
                (FAULT_TIME.div_duration_f64(period).ceil() as u32 * self.slow as u32, length)
            }
            _ => (0, Duration::ZERO),
        };
        let once = u32::from(self.event == Event::MachineAdded);
        ((cycles + once).into(), length * cycles + LEADER_PAUSE * once)
    }

    /// The machines that are so slow that they may count as down for as long as the fault lasts.
    fn unusable(&self) -> u64 {
        let is_unusable = match self.delay {
            Delay::Pauses { .. } => false,
            Delay::Syncs(time) => time > USABLE_SYNC,
            Delay::RoundTrips(time) => time > USABLE_ROUND_TRIP && self.slow < self.machines,
        };
        if is_unusable { self.slow as u64 } else { 0 }
    }

    /// How long an election may take, including the first commit.
    fn election_time(&self) -> Duration {
        let steps = match self.delay {
            Delay::Pauses { length, .. } => length * 2,
            Delay::Syncs(time) => time * 8,
            Delay::RoundTrips(time) => time * 16,
        };
        Duration::from_secs(4) + steps
    }

    /// For how long every commit needs a slow disk after the leader's death: an election, and then four commits that
    /// admit the replacement and give it its vote.
    fn time_without_healthy_majority(&self) -> Duration {
        let is_lost = self.event == Event::LeaderDies && self.machines - self.slow <= self.machines / 2 + 1;
        match self.delay {
            Delay::Syncs(time) if is_lost => self.election_time() + time * 4,
            _ => Duration::ZERO,
        }
    }

    pub(super) fn judge(&self, waste: &Waste) -> Result<(), String> {
        let at_most = |invariant: &str, found: u64, most: u64| match found <= most {
            true => Ok(()),
            false => Err(format!("{invariant}: {found}, but the faults allow {most}; {self:?}, {waste:?}")),
        };
        let ((pauses, paused), deaths) = (self.pauses(), u64::from(self.event == Event::LeaderDies));
        let (events, unusable) = (u64::from(self.event != Event::None), self.unusable());
        at_most(RECOVERIES, waste.recoveries, 0)?;
        at_most(NEW_LEADER, waste.leaderless.as_millis() as u64, self.election_time().as_millis() as u64)?;
        // A new machine may once take the id of one that is only silent.
        at_most(RESTARTS, waste.restarts, events)?;
        // A process that ends loses its tasks. A second attempt runs for as long as the first is silent, which a slow
        // member can be while it learns of a new leader.
        let ended = deaths + waste.restarts + unusable;
        let silent = paused.as_secs() + pauses + events * self.election_time().as_secs();
        at_most(REPEATED_WORK, waste.repeated_seconds, (ended * LONG_STEPS + silent) * LONG_SLOTS)?;
        // A disk that is added, lost or unusable can need a copy of everything. So can one that pauses during a loss,
        // because repair does not wait if only one live copy remains, and so can a repair that is overdue.
        let is_overdue = matches!(self.delay, Delay::Syncs(time) if time * VALUES as u32 > REPAIR_PATIENCE);
        let copies =
            events + waste.restarts + unusable + u64::from((self.is_paused() || is_overdue) && ended > 0);
        at_most(COPIED_BYTES, waste.copied_percent, copies * 100)?;
        // A slow leader hands over, and the onset of long round trips silences every leader.
        at_most(ELECTIONS, waste.elections, pauses + (events + 1) * 4)?;
        if self.is_paused() {
            return Ok(());
        }
        // The scheduler must first leave a slow machine. That takes about as many steps as an election, and an event
        // can interrupt it once.
        let moving = MEASURING_TIME + self.election_time() * (1 + events as u32);
        at_most(STANDSTILL, waste.standstill.as_millis() as u64, moving.as_millis() as u64)?;
        if EVENT_AT + self.time_without_healthy_majority() > FAULT_TIME - WINDOW {
            return Ok(());
        }
        at_most(THROUGHPUT, 100_u64.saturating_sub(waste.healthy_percent.unwrap_or(100)), 10)
    }
}
