//! Remembers calls to actors that are lost or have failed, because they may be why a job's program has ended.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::id::{ActorId, Incarnation};
use crate::protocol::event::Event;
use crate::util::lock::lock;
use crate::util::watch::WatchSender;

#[derive(Default)]
struct NeededActors {
    /// For each actor, the applied log index at its last call. `None` if it only had reliable messages.
    called_at: BTreeMap<ActorId, Option<u64>>,
    /// The number of entries at which the repaired actors are removed.
    prune_at: usize,
}

#[derive(Default)]
pub(crate) struct DeadActors {
    needed: Mutex<NeededActors>,
    /// The log index up to which events have been noted.
    noted: WatchSender<u64>,
    /// Whether an actor was lost or has failed since this process joined.
    has_seen_death: AtomicBool,
}

impl DeadActors {
    pub(super) fn note_call(&self, actor: &ActorId, applied: u64) {
        lock(&self.needed).called_at.insert(actor.clone(), Some(applied));
    }

    pub(super) fn note_need(&self, actor: &ActorId, is_dead: impl Fn(&ActorId) -> bool) {
        let needed = &mut *lock(&self.needed);
        if needed.called_at.len() >= needed.prune_at {
            needed.called_at.retain(|actor, _| is_dead(actor));
            needed.prune_at = needed.called_at.len() * 2;
        }
        needed.called_at.entry(actor.clone()).or_default();
    }

    /// The actors that were dead when this process had a call or a reliable message for them.
    pub(crate) fn needed(&self) -> Vec<ActorId> {
        lock(&self.needed).called_at.keys().cloned().collect()
    }

    /// Takes the events of newly applied log entries, each with its index, and logs the losses among them.
    pub(crate) fn note_events(&self, events: &VecDeque<(u64, Event)>, applied: u64, me: Incarnation) {
        let is_death = |event: &Event| matches!(event, Event::ActorLost { .. } | Event::ActorFailed { .. });
        if events.iter().any(|(at, event)| *at > me.0 && is_death(event)) {
            self.has_seen_death.store(true, Ordering::Relaxed);
        }
        self.noted.send_replace(applied);
        let mut lost = events.iter().filter_map(|(at, event)| match event {
            Event::ActorLost { actor } if *at >= me.0 => Some(actor),
            _ => None,
        });
        if let Some(actor) = lost.next() {
            let others = lost.count();
            crate::warn!(
                %actor, others,
                advice = "restart a replaced machine with its old data directory, restore a savepoint, or \
                 let the program stop its actor and create it again",
                "an actor is lost: no member has a copy of its state"
            );
        }
    }

    /// The actors that were dead when this process called them.
    pub(crate) fn called(&self) -> Vec<ActorId> {
        let needed = lock(&self.needed);
        needed.called_at.iter().filter(|(_, at)| at.is_some()).map(|(actor, _)| actor.clone()).collect()
    }

    /// [`DeadActors::called`], if they were already dead when the process started.
    pub(crate) async fn called_after_restart(&self) -> Option<Vec<ActorId>> {
        let called = self.called();
        let applied = lock(&self.needed).called_at.values().flatten().copied().max()?;
        // A call can see the death before its event is noted.
        let mut noted = self.noted.subscribe();
        let is_noted = noted.wait_for(|noted| *noted >= applied).await.is_ok();
        (is_noted && !self.has_seen_death.load(Ordering::Relaxed)).then_some(called)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_actor_is_remembered_while_others_are_repaired() {
        let (dead, lost) = (DeadActors::default(), ActorId::new("counter", "lost").unwrap());
        dead.note_call(&lost, 1);
        for key in 0..100 {
            let repaired = ActorId::new("counter", key.to_string()).unwrap();
            dead.note_need(&repaired, |actor| *actor == lost);
            dead.note_call(&repaired, 2);
        }
        assert!(dead.called().contains(&lost) && dead.needed().contains(&lost));
        assert_eq!(dead.needed().len(), 2);
    }
}
