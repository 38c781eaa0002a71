//! The blockers that this peer knows of, and when it logs them.

use std::time::Duration;

use crate::clock::Mono;
use crate::peer::own_process::shared_blockers::merged;
use crate::peer::shared::Shared;
use crate::report::{Blocker, BlockerKind};
use crate::util::lock::lock;

/// A blocker is logged again after this time, or after [`REPEAT_CHANGED`] if its cause has changed.
const REPEAT: Duration = Duration::from_secs(600);
const REPEAT_CHANGED: Duration = Duration::from_secs(60);
/// The blockers of other members disappear briefly when the leader changes.
const CLEARED_AFTER: Duration = Duration::from_secs(5);

struct LoggedBlocker {
    blocker: Blocker,
    logged: Mono,
    seen: Mono,
}

#[derive(Default)]
pub(super) struct BlockerLog(Vec<LoggedBlocker>);

impl BlockerLog {
    /// Records that a blocker exists, and returns whether to log it.
    fn is_due(&mut self, blocker: &Blocker, now: Mono) -> bool {
        let fresh = LoggedBlocker { blocker: blocker.clone(), logged: now, seen: now };
        let Some(known) = self.0.iter_mut().find(|known| known.blocker.kind == blocker.kind) else {
            self.0.push(fresh);
            return true;
        };
        known.seen = now;
        let interval = if known.blocker.awaited == blocker.awaited { REPEAT } else { REPEAT_CHANGED };
        let is_due = now.since(known.logged) >= interval;
        if is_due {
            *known = fresh;
        }
        is_due
    }

    fn take_cleared(&mut self, now: Mono) -> impl Iterator<Item = BlockerKind> {
        self.0
            .extract_if(.., move |known| now.since(known.seen) >= CLEARED_AFTER)
            .map(|known| known.blocker.kind)
    }
}

impl Shared {
    /// A peer whose membership has ended waits for nothing.
    pub(super) fn own_blockers(&self) -> Vec<Blocker> {
        if self.own.over().is_some() {
            return vec![];
        }
        let mut own = self.own.waits.blockers(&self.own.node);
        // That wait is reviewed only once a second, and a lease proves that it has ended.
        own.retain(|blocker| blocker.kind != BlockerKind::Majority || !self.gate.is_open());
        own
    }

    /// The blockers of all members. This peer's own take precedence.
    pub(super) fn blockers(&self) -> Vec<Blocker> {
        let mut all = self.own_blockers();
        if self.gate.is_open() {
            all.extend_from_slice(lock(&self.own.shared_blockers).of_others(self.own.now()));
            // A returning member sends this before it regains its lease. This peer's lease proves a majority.
            all.retain(|blocker| blocker.kind != BlockerKind::Majority);
        }
        let mut all = merged(all);
        if !all.is_empty() {
            let slow = self.own.describe_slow_members();
            all.iter_mut().for_each(|blocker| blocker.advice.push_str(&slow));
        }
        all
    }

    pub(super) fn log_blockers(&self, log: &mut BlockerLog) {
        let (node, now) = (&self.own.node, self.own.now());
        for blocker in self.blockers().iter().filter(|blocker| log.is_due(blocker, now)) {
            crate::warn!(%node, kind = %blocker.kind, why = %blocker, "blocked");
        }
        for kind in log.take_cleared(now).filter(|_| self.own.over().is_none()) {
            crate::info!(%node, %kind, "a blocker has cleared");
        }
    }
}
