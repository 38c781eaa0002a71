//! What a watcher of an actor is told, from two looks at the directory.

use serde::{Deserialize, Serialize};
use std::time::Duration;

use crate::clock::Mono;
use crate::id::{ActorId, Epoch, Incarnation, NodeId};
use crate::protocol::constants::INDEXES_PER_GENERATION;
use crate::protocol::state::State;

/// A change in the lifecycle of a watched actor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(alias = "Change")]
pub enum ActorChange {
    /// The actor was stopped, or was never created. No further changes are reported.
    Stopped,
    /// The actor's host is unavailable, so the actor is not running.
    Recovering,
    /// The actor restarted from a checkpoint. Its changes after that checkpoint were rolled back.
    ///
    /// A watcher that has missed a move gets this too, if its peer can no longer rule out a rollback before the move.
    Recovered {
        /// The node that now runs the actor.
        node: NodeId,
        /// The epoch of the new activation.
        epoch: Epoch,
        /// The sequence number of that checkpoint, or of a later one if the actor has written one since.
        from_seq: u64,
        /// A lower bound on how long the actor was unavailable, as observed by this peer.
        away: Duration,
    },
    /// The actor's host has returned after an outage, and the actor continues without losing any state.
    Resumed {
        /// A lower bound on how long the actor was unavailable, as observed by this peer.
        away: Duration,
    },
    /// The actor moved to another node without losing any state.
    Moved {
        /// The node that now runs the actor.
        node: NodeId,
        /// The epoch of the new activation.
        epoch: Epoch,
    },
    /// All copies of the actor's checkpoint are lost.
    Lost,
    /// The actor panicked too many times, and does not run until it is revived.
    Failed,
}

/// What one look at the directory shows of an actor that is there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedActor {
    life: u64,
    epoch: Epoch,
    /// Whether that began with all that the one before had done.
    whole: bool,
    from_seq: u64,
    how: How,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum How {
    Runs {
        node: NodeId,
        /// For how long its host's node had been silent, if this activation came with that host.
        silent_ms: u64,
    },
    Away,
    Lost,
    Failed,
}

impl ObservedActor {
    /// A look; none if there is no such actor, or not yet.
    pub fn look(state: &State, id: &ActorId) -> Option<Self> {
        let actor = state.actors.get(id)?;
        let from_seq = actor.checkpoint.as_ref()?.1.seq;
        let host = actor.host.filter(|host| state.is_up(*host)).and_then(|host| state.member_of(host));
        let how = match host {
            _ if actor.lost && state.actors.line(id).is_some_and(|line| state.awaits_recovery(&line)) => {
                How::Away
            }
            _ if actor.lost => How::Lost,
            _ if actor.failed => How::Failed,
            None => How::Away,
            Some((node, m)) => {
                let came_with_it = Incarnation(actor.epoch.0) == m.incarnation;
                How::Runs { node: node.clone(), silent_ms: if came_with_it { m.silent_ms } else { 0 } }
            }
        };
        Some(Self { life: actor.life, epoch: actor.epoch, whole: actor.whole, from_seq, how })
    }

    /// Limits the claim that no state was lost to what is known about all activations since `before`. `follow` returns
    /// the newest epoch that descends from a given one through hand-overs alone.
    pub fn since(mut self, before: &Self, follow: impl FnOnce(Epoch) -> Epoch) -> Self {
        // A rollback is reported only once the actor runs.
        let may_owe_rollback = !before.is_running() && !before.whole;
        self.whole = self.whole
            && !may_owe_rollback
            && (self.epoch == before.epoch || follow(before.epoch) == self.epoch);
        self
    }

    /// Whether a live peer hosts the actor.
    pub fn is_running(&self) -> bool {
        matches!(self.how, How::Runs { .. })
    }
}

/// One actor under the eyes of one watcher.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watching {
    seen: Option<ObservedActor>,
    /// Since when it is away, as far as this watcher knows.
    #[serde(skip)]
    since: Option<Mono>,
}

impl Watching {
    /// A watch that reports the changes after `baseline`.
    pub fn since(baseline: ObservedActor) -> Self {
        Self { seen: Some(baseline), since: None }
    }

    pub fn last_seen(&self) -> Option<&ObservedActor> {
        self.seen.as_ref()
    }

    /// Whether it was ever there.
    pub fn has_seen(&self) -> bool {
        self.seen.is_some()
    }

    /// Compares a look with the one before. The first that shows the actor is no news.
    pub fn step(&mut self, look: Option<ObservedActor>, now: Mono) -> Option<ActorChange> {
        let Some(before) = self.seen.clone() else {
            self.seen = look;
            return None;
        };
        let Some(mut after) = look.filter(|after| after.life == before.life) else {
            return Some(ActorChange::Stopped);
        };
        let change = match (&before.how, &after.how) {
            (How::Lost, How::Lost) | (How::Failed, How::Failed) | (How::Away, How::Away) => None,
            (_, How::Lost) => Some(ActorChange::Lost),
            (_, How::Failed) => Some(ActorChange::Failed),
            (_, How::Away) => {
                self.since = Some(now);
                Some(ActorChange::Recovering)
            }
            (how, How::Runs { node, silent_ms }) => {
                let (node, epoch) = (node.clone(), after.epoch);
                let away = self.since.map_or(Duration::ZERO, |since| now.since(since));
                let away = away + Duration::from_millis(*silent_ms);
                // A recovery from a savepoint rolls the actor back, whatever has happened to it since.
                let is_restored = before.epoch.0 / INDEXES_PER_GENERATION != epoch.0 / INDEXES_PER_GENERATION;
                match how {
                    How::Runs { .. } if before.epoch == epoch => None,
                    _ if before.epoch == epoch => Some(ActorChange::Resumed { away }),
                    _ if after.whole && !is_restored => Some(ActorChange::Moved { node, epoch }),
                    _ => Some(ActorChange::Recovered { node, epoch, from_seq: after.from_seq, away }),
                }
            }
        };
        if !matches!(after.how, How::Away) {
            self.since = None;
        }
        if !after.is_running() {
            // A new activation is reported only once it runs, so it must still count as new then.
            after.epoch = before.epoch;
        }
        self.seen = Some(after);
        change
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(epoch: u64, whole: bool, how: How) -> Option<ObservedActor> {
        Some(ObservedActor { life: 5, epoch: Epoch(epoch), whole, from_seq: 3, how })
    }

    fn runs(node: &str) -> How {
        How::Runs { node: NodeId::new(node).unwrap(), silent_ms: 0 }
    }

    fn told(looks: &[Option<ObservedActor>]) -> Vec<ActorChange> {
        let mut watching = Watching::default();
        let at = |n: u64| Mono(n * 1_000_000_000);
        (0..).zip(looks).filter_map(|(n, look)| watching.step(look.clone(), at(n))).collect()
    }

    #[test]
    fn a_watcher_is_told_what_differs_between_two_looks_and_nothing_twice() {
        let a = NodeId::new("a").unwrap();
        let b = NodeId::new("b").unwrap();
        assert_eq!(told(&[None, seen(5, true, runs("a")), seen(5, true, runs("a"))]), []);
        let away = Duration::from_secs(2);
        assert_eq!(
            told(&[
                seen(5, true, runs("a")),
                seen(5, true, How::Away),
                seen(5, true, How::Away),
                seen(9, false, runs("b"))
            ]),
            [
                ActorChange::Recovering,
                ActorChange::Recovered { node: b.clone(), epoch: Epoch(9), from_seq: 3, away }
            ]
        );
        let away = Duration::from_secs(1);
        assert_eq!(
            told(&[seen(5, true, runs("a")), seen(5, true, How::Away), seen(5, true, runs("a"))]),
            [ActorChange::Recovering, ActorChange::Resumed { away }]
        );
        assert_eq!(
            told(&[seen(5, true, runs("a")), seen(8, true, runs("b"))]),
            [ActorChange::Moved { node: b, epoch: Epoch(8) }]
        );
        let away = Duration::from_millis(700);
        let replaced = How::Runs { node: a.clone(), silent_ms: 700 };
        assert_eq!(
            told(&[seen(5, true, runs("a")), seen(8, false, replaced)]),
            [ActorChange::Recovered { node: a, epoch: Epoch(8), from_seq: 3, away }]
        );
        assert_eq!(
            told(&[seen(5, true, runs("a")), seen(5, true, How::Lost), seen(5, true, How::Lost), None]),
            [ActorChange::Lost, ActorChange::Stopped]
        );
        let other_life = seen(9, true, runs("a")).map(|seen| ObservedActor { life: 9, ..seen });
        assert_eq!(told(&[seen(5, true, runs("a")), other_life]), [ActorChange::Stopped]);
    }

    #[test]
    fn a_rollback_is_reported_even_if_the_watcher_has_missed_the_activation_that_followed_it() {
        let recovered = |epoch, seconds| ActorChange::Recovered {
            node: NodeId::new("b").unwrap(),
            epoch: Epoch(epoch),
            from_seq: 3,
            away: Duration::from_secs(seconds),
        };
        let (first, restored) = (|| seen(5, true, runs("a")), INDEXES_PER_GENERATION + 9);
        assert_eq!(told(&[first(), seen(restored, true, runs("b"))]), [recovered(restored, 0)]);
        assert_eq!(
            told(&[first(), seen(9, false, How::Away), seen(9, false, runs("b"))]),
            [ActorChange::Recovering, recovered(9, 1)]
        );
    }
}
