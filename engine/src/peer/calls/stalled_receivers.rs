//! Explains why reliable messages wait for a receiver whose problem the actor directory does not show.
//!
//! Such an actor is a blocker only while messages wait for it, because a program may not need it. Senders keep
//! retrying, so one recent example is enough.

use std::sync::Mutex;
use std::time::Duration;

use crate::clock::Mono;
use crate::id::ActorId;
use crate::peer::calls::Calls;
use crate::peer::own_process::waits::WaitCause;
use crate::protocol::reliable::ReliableBatch;
use crate::protocol::state::State;
use crate::report::BlockerKind;
use crate::util::lock::lock;

/// After this time without a retry, no sender is assumed to wait.
const RETRY_LIFETIME: Duration = Duration::from_secs(60);

/// The last stalled receiver that a sender has tried to reach, and when that attempt ends at the latest.
#[derive(Default)]
pub(crate) struct StalledReceiver(Mutex<Option<(ActorId, Mono)>>);

/// Whether members register the actor's kind, but none of them can run it now.
pub(super) fn are_all_hosts_unavailable(state: &State, actor: &ActorId) -> bool {
    let hosts = || state.members.iter().filter(|(_, member)| member.kinds.contains(actor.kind()));
    hosts().next().is_some() && hosts().all(|(node, _)| state.able_host(actor, node).is_none())
}

impl Calls {
    /// Called for every batch that this peer sends or receives.
    pub(super) fn note_stalled_receiver(&self, batch: &ReliableBatch) {
        // The barrier of plain calls has the number 0, and does not wait for a defective actor.
        if batch.items.last().is_some_and(|last| last.seq > 0) && self.host.defect_of(&batch.to).is_some() {
            self.remember_receiver(&batch.to, batch.timeout());
        }
    }

    /// Called after an attempt to create a receiver on demand.
    pub(crate) fn note_uncreated_receiver(&self, actor: &ActorId) {
        if self.awaits_creator(actor) {
            self.remember_receiver(actor, Duration::ZERO);
        }
    }

    fn remember_receiver(&self, actor: &ActorId, timeout: Duration) {
        *lock(&self.stalled_receiver.0) = Some((actor.clone(), self.own.now() + timeout));
    }

    fn awaits_creator(&self, actor: &ActorId) -> bool {
        self.born_life(actor).is_none()
            && self.own.state(|s| are_all_hosts_unavailable(s, actor)) == Some(true)
    }

    pub(crate) fn stalled_receiver_cause(&self) -> Option<WaitCause> {
        let recent = lock(&self.stalled_receiver.0).clone();
        let (actor, _) = recent.filter(|(_, at)| self.own.now().since(*at) < RETRY_LIFETIME)?;
        if self.awaits_creator(&actor) {
            return Some(WaitCause::new(
                BlockerKind::StalledActor,
                format!("a machine that can create the actor {actor}"),
                format!("Start a machine whose program registers the kind {}.", actor.kind()),
            ));
        }
        Some(WaitCause::new(
            BlockerKind::StalledActor,
            format!("the actor {actor}, {}", self.host.defect_of(&actor)?),
            "Reliable messages wait for it. Fix the program and restart it, or stop the actor.",
        ))
    }
}
