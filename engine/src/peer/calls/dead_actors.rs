//! Remembers calls to actors that are lost or have failed, because they may be why a job's program has ended.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::id::{ActorId, Incarnation};
use crate::lock::lock;
use crate::protocol::event::Event;
use crate::watch::WatchSender;

#[derive(Default)]
pub(crate) struct DeadActors {
    /// The actor, and the applied log index at the time of the call.
    last_called: Mutex<Option<(ActorId, u64)>>,
    /// The last such actor for which this process had a call or a reliable message.
    last_needed: Mutex<Option<ActorId>>,
    /// The log index up to which events have been noted.
    noted: WatchSender<u64>,
    /// Whether an actor was lost or has failed since this process joined.
    has_seen_death: AtomicBool,
}

impl DeadActors {
    pub(super) fn note_call(&self, actor: &ActorId, applied: u64) {
        *lock(&self.last_called) = Some((actor.clone(), applied));
    }

    pub(super) fn note_need(&self, actor: &ActorId) {
        *lock(&self.last_needed) = Some(actor.clone());
    }

    pub(crate) fn last_needed(&self) -> Option<ActorId> {
        lock(&self.last_needed).clone()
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
            crate::warn!(%actor, others, "an actor is lost: no member has a copy of its state");
        }
    }

    pub(crate) fn last_called(&self) -> Option<ActorId> {
        lock(&self.last_called).as_ref().map(|(actor, _)| actor.clone())
    }

    /// The last such actor that this process has called, if it was already dead when the process started.
    pub(crate) async fn called_after_restart(&self) -> Option<ActorId> {
        let (actor, applied) = lock(&self.last_called).clone()?;
        // A call can see the death before its event is noted.
        let mut noted = self.noted.subscribe();
        let is_noted = noted.wait_for(|noted| *noted >= applied).await.is_ok();
        (is_noted && !self.has_seen_death.load(Ordering::Relaxed)).then_some(actor)
    }
}
