//! A peer's measurements of its own delays.
//!
//! Each figure has one value per period. The median of three consecutive periods ignores a single event, and the
//! highest of the recent medians is reported, so that a machine must stay healthy for a while to count as healthy.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Delays, SLOW, SLOW_LINK, percent_of};
use crate::clock::{Mono, millis};

/// The number of heartbeats in a period.
const PERIOD_TICKS: u32 = 20;
const PERIODS_KEPT: usize = 15;

#[derive(Debug, Clone, Default)]
struct Series(VecDeque<Duration>);

impl Series {
    /// A period without a value changes nothing, so an idle disk keeps its figure.
    fn push(&mut self, value: Option<Duration>) {
        if self.0.is_empty() {
            self.0.extend([Duration::ZERO; 2]);
        }
        self.0.extend(value);
        self.0.drain(..self.0.len().saturating_sub(PERIODS_KEPT));
    }

    fn medians(&self) -> impl DoubleEndedIterator<Item = u64> {
        (2..self.0.len()).map(|last| {
            let mut three = [self.0[last - 2], self.0[last - 1], self.0[last]];
            three.sort_unstable();
            millis(three[1])
        })
    }

    fn highest(&self) -> u64 {
        self.medians().max().unwrap_or(0)
    }
}

#[derive(Debug, Clone, Default)]
struct Period {
    ticks: u32,
    unleased_ticks: u32,
    longest_sync: Option<Duration>,
    longest_stall: Duration,
    /// The shortest round trips, because a pause at either end lengthens some.
    to_leader: Option<Duration>,
    to_any: Option<Duration>,
}

fn lower(shortest: &mut Option<Duration>, sample: Duration) {
    *shortest = Some(shortest.map_or(sample, |shortest| shortest.min(sample)));
}

#[derive(Debug, Clone)]
pub struct DelayMeter {
    heartbeat: Duration,
    ticked_at: Option<Mono>,
    stalled: Duration,
    current_sync: Duration,
    last_round_trip: Option<Duration>,
    period: Period,
    syncs: Series,
    stalls: Series,
    links: Series,
    to_leader: Series,
    delays: Delays,
}

impl DelayMeter {
    pub fn new(heartbeat: Duration) -> Self {
        let (period, syncs, stalls, links, to_leader, delays) = <_>::default();
        let (ticked_at, stalled, current_sync, last_round_trip) = <_>::default();
        Self {
            heartbeat,
            ticked_at,
            stalled,
            current_sync,
            last_round_trip,
            period,
            syncs,
            stalls,
            links,
            to_leader,
            delays,
        }
    }

    /// The part of the time since the last tick in which this process cannot have run.
    fn current_stall(&self, now: Mono) -> Duration {
        let gap = self.ticked_at.map_or(Duration::ZERO, |at| now.since(at));
        if gap > self.heartbeat * 2 { gap - self.heartbeat } else { Duration::ZERO }
    }

    /// The total time for which this process has been paused.
    pub fn stalled(&self, now: Mono) -> Duration {
        self.stalled + self.current_stall(now)
    }

    /// To be called once per heartbeat interval. `sync` is how long the disk has kept others waiting, unless it is
    /// idle. Returns how long this process has run since the last call.
    pub fn tick(&mut self, now: Mono, sync: Option<Duration>, has_lease: bool) -> Duration {
        let stall = self.current_stall(now);
        let passed = self.ticked_at.replace(now).map_or(Duration::ZERO, |before| now.since(before));
        self.stalled += stall;
        self.current_sync = sync.unwrap_or_default();
        self.period.ticks += 1;
        self.period.unleased_ticks += u32::from(!has_lease);
        self.period.longest_sync = self.period.longest_sync.max(sync);
        self.period.longest_stall = self.period.longest_stall.max(stall);
        if self.period.ticks == PERIOD_TICKS {
            self.end_period();
        }
        passed - stall
    }

    fn end_period(&mut self) {
        let period = std::mem::take(&mut self.period);
        self.syncs.push(period.longest_sync);
        self.stalls.push(Some(period.longest_stall));
        self.links.push(period.to_any);
        self.to_leader.push(period.to_leader);
        self.delays = Delays {
            sync_ms: self.syncs.highest(),
            stall_ms: self.stalls.highest(),
            link_ms: self.links.highest(),
            leader_ms: self.to_leader.medians().next_back().unwrap_or(0),
            unleased_percent: (period.unleased_ticks * 100 / PERIOD_TICKS) as u8,
        };
    }

    /// A member has answered after this time.
    pub fn note_round_trip(&mut self, took: Duration, is_leader: bool) {
        lower(&mut self.period.to_any, took);
        if is_leader {
            lower(&mut self.period.to_leader, took);
            self.last_round_trip = Some(took);
        }
    }

    /// The round trips to the former leader say nothing about the new one.
    pub fn forget_leader(&mut self) {
        self.to_leader = Series::default();
        self.period.to_leader = None;
        self.last_round_trip = None;
        self.delays.leader_ms = 0;
    }

    /// Whether to ask other members now, in order to tell a slow link here from one at the leader.
    pub fn needs_comparison(&self) -> bool {
        let is_slow = |took| percent_of(millis(took), SLOW_LINK, self.heartbeat) >= SLOW;
        self.period.ticks.is_multiple_of(PERIOD_TICKS / 4) && self.period.to_any.is_some_and(is_slow)
    }

    /// A sync that never ends does not repeat, so it counts while it lasts.
    pub fn delays(&self) -> Delays {
        Delays { sync_ms: self.delays.sync_ms.max(millis(self.current_sync)), ..self.delays }
    }

    /// The newest round trip to the leader.
    pub fn last_round_trip(&self) -> Option<Duration> {
        self.last_round_trip
    }
}
