//! Decides when the plain calls that scopes depend on are *escalated*: sent as durable calls.
//!
//! Work whose calls are lost runs again, and would never finish if the cause recurred. No scope has to record an
//! escalated call that succeeds. It costs a checkpoint, so an escalation is limited to one actor, and expires.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

use crate::id::ActorId;
use crate::task::SpawnMark;
use crate::util::lock::lock;

/// Longer than an actor's restart backoff.
const SHORTEST_ESCALATION: Duration = Duration::from_secs(10);
/// An escalation is extended by this multiple of the work that has to be repeated, so that it covers the repetition.
const LOST_WORK_FACTOR: u32 = 4;

/// Why a call is escalated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EscalationCause {
    /// The actor has panicked or keeps moving, or its host is leaving.
    UnstableActor,
    /// Unattributed calls were lost, and the caller has outlived the work that they were charged to.
    BackgroundCaller,
}

struct ActorEscalation {
    unstable_until: Instant,
    background_until: Instant,
    /// When unattributed calls were last lost.
    last_loss: Option<SpawnMark>,
}

#[derive(Default)]
pub(super) struct Escalations(Mutex<BTreeMap<ActorId, ActorEscalation>>);

impl Escalations {
    pub(super) fn start(&self, actor: &ActorId, cause: EscalationCause, lost_work: Duration) {
        let now = Instant::now();
        let mark = (cause == EscalationCause::BackgroundCaller).then(SpawnMark::now);
        let mut actors = lock(&self.0);
        if actors.len().is_power_of_two() {
            actors.retain(|_, entry| now < entry.unstable_until.max(entry.background_until));
        }
        let expired = ActorEscalation { unstable_until: now, background_until: now, last_loss: None };
        let entry = actors.entry(actor.clone()).or_insert(expired);
        entry.last_loss = mark.or(entry.last_loss);
        let until = match cause {
            EscalationCause::UnstableActor => &mut entry.unstable_until,
            EscalationCause::BackgroundCaller => &mut entry.background_until,
        };
        *until = (now + SHORTEST_ESCALATION + lost_work * LOST_WORK_FACTOR).max(*until);
    }

    pub(super) fn end(&self, actor: &ActorId) {
        lock(&self.0).remove(actor);
    }

    /// Why the caller's next call to this actor is escalated, if it is.
    pub(super) fn cause(&self, actor: &ActorId, is_unattributed: bool) -> Option<EscalationCause> {
        let actors = lock(&self.0);
        let entry = actors.get(actor)?;
        let now = Instant::now();
        if is_unattributed
            && now < entry.background_until
            && !entry.last_loss.is_some_and(SpawnMark::precedes_caller)
        {
            return Some(EscalationCause::BackgroundCaller);
        }
        (now < entry.unstable_until).then_some(EscalationCause::UnstableActor)
    }
}
