//! Reports the actors that do not run, or whose handlers do not return, as blockers.
//!
//! Every peer does so, because any of them may be the one that waits. It follows one example of each kind of blocker
//! until that actor runs again. It searches for examples only after the directory has changed, and at a limited rate.

use std::sync::Arc;
use std::time::Duration;

use crate::id::ActorId;
use crate::limits::MAX_LINES_PER_LOOK;
use crate::peer::own_process::waits::{TrackedWait, WaitCause};
use crate::peer::shared::Shared;
use crate::protocol::actor_table::PackedEntry;
use crate::protocol::stalled_actors::{ActorStall, StallCheck};
use crate::protocol::state::{Standing, State};
use crate::protocol::values::VALUE_KIND;
use crate::report::BlockerKind;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after each part of a search. A search through a million actors takes 25 s.
const SEARCH_PAUSE: Duration = Duration::from_millis(250);
/// A handler that has run for this long is reported.
const SLOW_HANDLER: Duration = Duration::from_secs(600);
const HANDLER_SEARCH_INTERVAL: Duration = Duration::from_secs(60);

/// One kind of blocker, and the actor that it names.
struct StallExample {
    kind: BlockerKind,
    actor: Option<ActorId>,
    wait: TrackedWait,
}

impl StallExample {
    /// Updates the blocker. Returns true if it has just ended, so that another example is needed.
    fn review(&mut self, peer: &Shared, state: &State) -> bool {
        let Some(actor) = &self.actor else { return false };
        let stall = state.actors.line(actor).and_then(|line| {
            stall_check(state).of(&line).filter(|stall| peer.can_confirm(state, &line, stall))
        });
        let stall = stall.filter(|stall| blocker_kind(actor.kind(), stall) == Some(self.kind));
        self.wait.set(stall.as_ref().map(|stall| {
            let (awaited, advice) = describe_stall(actor, stall);
            WaitCause::new(self.kind, awaited, advice)
        }));
        self.actor.take_if(|_| stall.is_none()).is_some()
    }
}

pub(super) fn stall_check(state: &State) -> StallCheck<'_> {
    StallCheck::new(state, |_, member| member.standing != Standing::Up)
}

fn blocker_kind(actor_kind: &str, stall: &ActorStall<'_>) -> Option<BlockerKind> {
    match stall {
        // Nothing waits for a job's lost value: its task starts again, or its reader gets an error.
        ActorStall::Lost if actor_kind == VALUE_KIND => None,
        ActorStall::Lost => Some(BlockerKind::LostActor),
        _ => Some(BlockerKind::StalledActor),
    }
}

/// What is awaited, and what a person can do.
pub(super) fn describe_stall(actor: &ActorId, stall: &ActorStall<'_>) -> (String, String) {
    match stall {
        ActorStall::Lost => {
            let is_internal = actor.kind().starts_with("standin.");
            let repair =
                if is_internal { "" } else { " The program can also stop the actor and create it again." };
            (
                format!("the actor {actor}, which is lost: no member has a copy of its state"),
                format!(
                    "Restart a replaced machine with its old data directory, restore a savepoint, or start \
                     again with empty data directories.{repair}"
                ),
            )
        }
        ActorStall::Failed => (
            format!("the actor {actor}, which has panicked too often"),
            "Its host has logged why. Fix the handler, and make the program revive or stop the actor.".into(),
        ),
        ActorStall::CopiesAway(holders) => (
            format!(
                "the actor {actor}, whose only copies are on absent machines: {}",
                Vec::from_iter(holders.iter().map(|node| node.as_str())).join(", ")
            ),
            "Restart one of them with its data directory. Replacing them all loses the actor.".into(),
        ),
        ActorStall::Unreadable(node) => (
            format!("a program that can restore the actor {actor}"),
            format!(
                "The log of {node} has the error. Restart it with a program that can read the actor's state."
            ),
        ),
        ActorStall::AwaitsMachine(node) => (
            format!("{node} to return, because its actor {actor} does not fail over"),
            format!("Restart or replace {node}, or move its actors with `standin forget {node}`."),
        ),
        ActorStall::NoHost => (
            format!("a machine that can run the actor {actor}"),
            format!("Start a machine whose program registers the kind {}.", actor.kind()),
        ),
    }
}

impl Shared {
    /// Keeps the blockers about actors up to date, for as long as this peer is a member.
    pub(super) async fn watch_stalled_actors(self: Arc<Self>) {
        let example = |kind| StallExample { kind, actor: None, wait: self.own.waits.track() };
        let mut examples = [BlockerKind::LostActor, BlockerKind::StalledActor].map(example);
        self.own.spawn(self.clone().watch_slow_handlers());
        self.own.spawn(self.clone().watch_defective_senders());
        let local_wait = self.own.waits.track();
        let postponed_wait = self.own.waits.track();
        // The version of the directory at the start of the last search, and where that search continues.
        let (mut searched, mut cursor) = (None, None);
        while self.own.pause(if cursor.is_some() { SEARCH_PAUSE } else { CHECK_INTERVAL }).await
            && !self.own.phase.borrow().is_over()
        {
            postponed_wait.set(self.calls.postponed_cause());
            // Without a lease, this peer's directory may be outdated.
            let Some(applied) = self.own.applied().filter(|_| self.gate.is_open()) else {
                examples.iter().for_each(|example| example.wait.set(None));
                local_wait.set(None);
                continue;
            };
            let version = Some((applied.changed(), applied.thinned()));
            let must_search = cursor.is_some() || std::mem::replace(&mut searched, version) != version;
            applied.read(|state| {
                if must_search {
                    cursor = find_examples(&self, state, cursor.as_ref(), &mut examples);
                }
                for example in &mut examples {
                    if example.review(&self, state) {
                        searched = None;
                    }
                }
            });
            let is_explained = examples.iter().any(|example| example.actor.is_some());
            let cause = self.failing_restore().or_else(|| self.calls.stalled_receiver_cause());
            local_wait.set(cause.filter(|_| !is_explained));
        }
    }

    /// A hung handler looks like a long one, so its blocker has the kind that never makes a process give up.
    async fn watch_slow_handlers(self: Arc<Self>) {
        let host = &self.hosting.host;
        while self.own.pause(HANDLER_SEARCH_INTERVAL).await && self.own.over().is_none() {
            let Some(actor) = host.longest_handler().await else { continue };
            let wait = self.own.waits.track();
            while let Some(since) = host.handling_since(&actor)
                && self.own.now().since(since) >= SLOW_HANDLER
                && self.gate.is_open()
            {
                let cause = WaitCause::new(
                    BlockerKind::SlowTask,
                    format!("a handler of the actor {actor} to return"),
                    "If it hangs, restart that process. Otherwise split its work into several messages.",
                );
                wait.set_since(cause, since);
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    }

    /// The receivers of such a sender do not know that they wait for it.
    async fn watch_defective_senders(self: Arc<Self>) {
        let host = &self.hosting.host;
        while self.own.pause(HANDLER_SEARCH_INTERVAL).await && self.own.over().is_none() {
            let Some(actor) = host.defective_sender().await else { continue };
            let wait = self.own.waits.track();
            while let Some(defect) = host.sender_defect_of(&actor)
                && self.gate.is_open()
            {
                wait.set(WaitCause::new(
                    BlockerKind::StalledActor,
                    format!("the actor {actor}, {defect}"),
                    "It cannot send its reliable messages. Fix the program and restart it, or stop the actor.",
                ));
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    }

    /// A host with a full disk runs actors of which it has no copy. Only the host knows whether it waits for one.
    fn can_confirm(&self, state: &State, line: &PackedEntry<'_>, stall: &ActorStall<'_>) -> bool {
        let is_hosted = || line.host.is_some_and(|host| state.is_up(host));
        !(matches!(stall, ActorStall::CopiesAway(_)) && is_hosted())
            || (line.host == self.own.incarnation() && self.hosting.host.running(&line.id()).is_none())
    }

    fn failing_restore(&self) -> Option<WaitCause> {
        let (actor, why) = self.hosting.restores.recent_failure(self.own.now())?;
        Some(WaitCause::new(
            BlockerKind::StalledActor,
            format!("the state of the actor {actor}, which {} cannot fetch: {why}", self.own.node),
            "Check the network and the disks of that machine and of those that have the copies.",
        ))
    }
}

/// Searches one part of the directory, and returns where to continue.
fn find_examples(
    peer: &Shared,
    state: &State,
    after: Option<&ActorId>,
    examples: &mut [StallExample],
) -> Option<ActorId> {
    stall_check(state).scan(after, MAX_LINES_PER_LOOK, |line, stall| {
        let kind = blocker_kind(line.name.kind, &stall).filter(|_| peer.can_confirm(state, line, &stall));
        if let Some(example) = examples.iter_mut().find(|example| Some(example.kind) == kind) {
            example.actor.get_or_insert_with(|| line.id());
        }
    })
}
