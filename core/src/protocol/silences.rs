//! When a member that is down counts as gone.
//!
//! Being down only fences a member, which its return undoes. Giving its node id away or copying its data cannot be
//! undone, so those wait for the *grace period*: twice the longest silence from which a member has recently returned.
//! A cluster in which nobody has returned has none.
//!
//! Every peer derives this from the log and its own clock. Time counts only while the peer itself holds a lease, which
//! shows that a leader could have heard the others.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clock::Mono;
use crate::id::{Incarnation, NodeId};
use crate::protocol::state::{Standing, State};
use crate::util::collections::{CollectMap, VecMap};

/// A return after a longer silence is ignored, because no grace period would have covered it.
pub const MAX_GRACE: Duration = Duration::from_secs(60);
/// For how long a return counts.
const MEMORY: Duration = Duration::from_secs(600);
/// Copying a member's data is expensive, so it also waits this long without a grace period.
const REPAIR_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
struct Silence {
    process: Incarnation,
    length: Duration,
    /// Whether its heartbeats have been arriving too late for a lease. It was then not paused.
    is_distant: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Silences {
    down: VecMap<NodeId, Silence>,
    /// When members returned, and after how long. Each silence is shorter than those before it.
    returns: VecDeque<(Mono, Duration)>,
}

impl Silences {
    /// This much time has passed in which a leader granted leases.
    pub fn advance(&mut self, passed: Duration, is_distant: impl Fn(&NodeId) -> bool) {
        for (node, silence) in self.down.iter_mut() {
            silence.length += passed;
            silence.is_distant |= is_distant(node);
        }
    }

    /// The members have changed. `down_for` says how long ago a member was marked down. A peer that is catching up
    /// with the log has no `now`, because it cannot tell how long a silence was.
    pub fn note_members(&mut self, state: &State, down_for: impl Fn(&NodeId) -> Duration, now: Option<Mono>) {
        let before = std::mem::take(&mut self.down);
        for (_, silence) in
            before.iter().filter(|(_, silence)| state.is_up(silence.process) && !silence.is_distant)
        {
            now.inspect(|now| self.note_return(silence.length, *now));
        }
        let down = state.members.iter().filter(|(_, member)| member.standing == Standing::Down);
        self.down = down
            .map(|(node, member)| {
                let length = Duration::from_millis(member.silent_ms).saturating_add(down_for(node));
                let known = before.get(node).filter(|known| known.process == member.incarnation);
                (
                    node.clone(),
                    known.copied().unwrap_or(Silence {
                        process: member.incarnation,
                        length,
                        is_distant: false,
                    }),
                )
            })
            .collect_map();
    }

    /// A process has turned out to be alive after this silence.
    pub fn note_return(&mut self, silence: Duration, now: Mono) {
        if silence <= MAX_GRACE {
            self.returns.retain(|(at, longer)| *longer > silence && now.since(*at) < MEMORY);
            self.returns.push_back((now, silence));
        }
    }

    pub fn grace_period(&self, now: Mono) -> Duration {
        let longest = self.returns.iter().find(|(at, _)| now.since(*at) < MEMORY);
        longest.map_or(Duration::ZERO, |(_, silence)| (*silence * 2).min(MAX_GRACE))
    }

    /// For how long a member that is down has been silent.
    pub fn of(&self, node: &NodeId) -> Option<Duration> {
        self.down.get(node).map(|silence| silence.length)
    }

    /// Whether a member has been down for so long that its copies are replaced.
    pub fn needs_repair(&self, node: &NodeId, now: Mono) -> bool {
        self.of(node).is_some_and(|silence| silence >= self.grace_period(now).max(REPAIR_DELAY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    #[test]
    fn the_grace_period_follows_the_longest_recent_return() {
        let (mut silences, at) = (Silences::default(), |time| Mono(0) + seconds(time));
        assert_eq!(silences.grace_period(at(0)), Duration::ZERO);
        for (time, silence) in [(0, 3), (10, 40), (100, 8), (200, 2), (300, 61)] {
            silences.note_return(seconds(silence), at(time));
        }
        let periods = [609, 610, 700, 800].map(|time| silences.grace_period(at(time)).as_secs());
        assert_eq!(periods, [60, 16, 4, 0]);
    }
}
