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
/// Three periods give a median, and the first may be incomplete.
const PERIODS_UNTIL_MEASURED: u32 = 4;

/// The values of the last periods. A period has none if there was nothing to measure.
#[derive(Debug, Clone, Default)]
struct Series(VecDeque<Option<Duration>>);

impl Series {
    fn push(&mut self, value: Option<Duration>) {
        self.0.push_back(value);
        self.0.drain(..self.0.len().saturating_sub(PERIODS_KEPT));
    }

    /// The missing predecessors of the first values count as zero.
    fn medians(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flatten().scan([0; 3], |last, value| {
            *last = [last[1], last[2], millis(*value)];
            let mut three = *last;
            three.sort_unstable();
            Some(three[1])
        })
    }

    fn latest(&self) -> u64 {
        self.medians().last().unwrap_or(0)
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
    /// The periods that have ended since this process first had a lease.
    periods_as_member: u32,
    syncs: Series,
    stalls: Series,
    links: Series,
    to_leader: Series,
    delays: Delays,
}

impl DelayMeter {
    pub fn new(heartbeat: Duration) -> Self {
        let (period, syncs, stalls, links, to_leader) = <_>::default();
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
            periods_as_member: 0,
            delays: Delays { is_new: true, ..Delays::default() },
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
        if self.periods_as_member > 0 || period.unleased_ticks < PERIOD_TICKS {
            self.periods_as_member = self.periods_as_member.saturating_add(1);
        }
        self.syncs.push(period.longest_sync);
        self.stalls.push(Some(period.longest_stall));
        self.links.push(period.to_any);
        self.to_leader.push(period.to_leader);
        self.delays = Delays {
            sync_ms: self.syncs.highest(),
            stall_ms: self.stalls.highest(),
            link_ms: self.links.highest(),
            leader_ms: self.to_leader.latest(),
            unleased_percent: (period.unleased_ticks * 100 / PERIOD_TICKS) as u8,
            is_new: self.periods_as_member < PERIODS_UNTIL_MEASURED,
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

    /// Another leader is assumed to be as far away as the nearest member, unless this peer `leads`.
    pub fn change_leader(&mut self, leads: bool) {
        self.delays.leader_ms = if leads { 0 } else { self.links.latest() };
        let assumed = Some(Duration::from_millis(self.delays.leader_ms));
        self.to_leader = Series([assumed; 2].into());
        self.period.to_leader = None;
        self.last_round_trip = None;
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

    /// Whether the last period has had a delay. The figures remember one for much longer.
    pub fn is_still_slow(&self) -> bool {
        let last = |series: &Series| series.0.back().copied().flatten().map_or(0, millis);
        let (sync_ms, stall_ms, link_ms) = (last(&self.syncs), last(&self.stalls), last(&self.links));
        Delays { sync_ms, stall_ms, link_ms, ..Delays::default() }.severity(self.heartbeat) >= SLOW
    }

    /// The newest round trip to the leader.
    pub fn last_round_trip(&self) -> Option<Duration> {
        self.last_round_trip
    }
}
