//! Deletes the copies of values that the log does not list: trimmed ones, and those of transfers that were not needed.
//!
//! A copy is deleted only if no report can list it any more. `protocol/trimming` has the rules of the log.

use std::collections::BTreeSet;
use std::io;

use crate::checkpoint::{Checkpoints, newest_copy};
use crate::id::ActorId;
use crate::limits::{MAX_BATCH_ITEMS, SAVE_DEADLINE};
use crate::protocol::command::Command;
use crate::protocol::copies::Living;
use crate::protocol::level::Level;
use crate::protocol::state::State;
use crate::protocol::values::VALUE_KIND;
use crate::store::CopyKey;
use crate::task::run_blocking;
use crate::util::lock::lock;

/// The values whose copies this process may have reported since the trim at a log index.
#[derive(Default)]
pub(super) struct ReportedCopies {
    trimmed_at: u64,
    values: BTreeSet<ActorId>,
}

impl Checkpoints {
    /// Removes surplus copies from the log, on the leader. Returns whether it has found none.
    pub(crate) async fn trim_copies(&self) -> bool {
        let Some(applied) = self.cluster.applied() else { return false };
        let (state, voters) = applied.read_with_voters(|state, voters| (state.clone(), voters.clone()));
        if state.extension.level < Level::MAJORITIES {
            return false;
        }
        let Ok(items) = run_blocking(move || state.plan_trim(&voters)).await else { return false };
        for some in items.chunks(MAX_BATCH_ITEMS) {
            if self
                .cluster
                .propose(Command::TrimCopies { items: some.to_vec() }, SAVE_DEADLINE)
                .await
                .is_err()
            {
                return false;
            }
        }
        if !items.is_empty() {
            crate::info!(copies = items.len(), "removed surplus copies");
        }
        items.is_empty()
    }

    /// Protects copies that are about to be verified and reported. Returns the trim that the report may name.
    pub(super) fn keep_reported<'a>(&self, actors: impl Iterator<Item = &'a ActorId>) -> u64 {
        let mut reported = lock(&self.reported);
        self.expire_reports(&mut reported);
        reported.values.extend(actors.filter(|actor| actor.kind() == VALUE_KIND).cloned());
        reported.trimmed_at
    }

    fn expire_reports(&self, reported: &mut ReportedCopies) {
        let trimmed_at = self.state(|s| s.extension.trimmed_at).unwrap_or_default();
        if trimmed_at > reported.trimmed_at {
            let expired = std::mem::replace(reported, ReportedCopies { trimmed_at, values: BTreeSet::new() });
            lock(&self.collectable).extend(expired.values);
        }
    }

    /// Forgets the reports of those of these values that have been deleted.
    pub(super) fn forget_reports(&self, actors: &[&ActorId]) {
        let mut reported = lock(&self.reported);
        for actor in actors {
            if reported.values.contains(*actor) && self.state(|s| s.actors.contains(actor)) == Some(false) {
                reported.values.remove(*actor);
            }
        }
    }

    /// Deletes those of these copies that are surplus.
    pub(super) fn delete_surplus(&self, mut keys: Vec<CopyKey>) -> io::Result<()> {
        let (Some(applied), Some(place), false) =
            (self.cluster.applied(), self.cluster.admission(), keys.is_empty())
        else {
            return Ok(());
        };
        // No report may begin between the decision and the deletion.
        let mut reported = lock(&self.reported);
        self.expire_reports(&mut reported);
        let is_surplus = |state: &State, living: &Living, key: &CopyKey| {
            let line = state.actors.line(&key.actor).filter(|line| line.is_immutable())?;
            let (_, checkpoint) =
                line.checkpoint().filter(|_| newest_copy(&line).is_some_and(|it| it.0 == *key))?;
            // An earlier process on this disk may have reported it.
            let is_known = line.actor().life.max(reported.trimmed_at) > place.incarnation.0;
            let is_unlisted =
                !checkpoint.holders.contains(place.raft_id) && !reported.values.contains(&key.actor);
            Some(is_known && is_unlisted && state.is_surplus(living, &checkpoint, place.raft_id))
        };
        applied.read_with_voters(|state, voters| {
            let living = Living::with_voters(state, voters);
            keys.retain(|key| is_surplus(state, &living, key) == Some(true));
        });
        keys.iter().for_each(|key| lock(&self.superseded).forget(key));
        self.delete_unpinned(keys)
    }
}
