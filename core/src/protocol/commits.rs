//! Applies the command that commits checkpoints.

use std::collections::BTreeSet;

use crate::canary::{Mistake, made};
use crate::id::{Epoch, Incarnation, RaftId};
use crate::limits::LINES_AT_ONCE;
use crate::protocol::apply::{At, Changes, SavedActor};
use crate::protocol::command::{Checkpoint, CommandRefused, Commit, Response};
use crate::protocol::constants::MAX_BATCH_ITEMS;
use crate::protocol::copies::Living;
use crate::protocol::copy_rules::MAJORITY;
use crate::protocol::packed_entry::{NameHash, PackedEntry};
use crate::protocol::state::State;
use crate::protocol::values::VALUE_KIND;

impl State {
    pub(super) fn commit(
        &mut self,
        at: At,
        by: Incarnation,
        items: &[Commit],
        voters: &[BTreeSet<RaftId>],
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let (_, host) = self.member_of(by).ok_or(CommandRefused::NewerIncarnation)?;
        let host = CommittingHost {
            by,
            own_disk: host.raft_id,
            current: self.members.values().map(|m| m.raft_id).collect(),
            living: Living::with_voters(self, voters),
            is_alone: self.is_alone(by),
            is_sole_voter: self.is_sole_voter(host.raft_id, voters),
            awaits_voters: self.awaits_voters(voters),
        };
        let many = items.len().min(MAX_BATCH_ITEMS);
        let mut answers = Vec::with_capacity(many);
        changes.saved.reserve(many);
        for some in items.chunks(LINES_AT_ONCE) {
            let places = self.actors.find(some.iter().map(|item| &item.actor));
            for (item, place) in some.iter().zip(places) {
                answers.push(self.commit_one(at, &host, (item, place), changes));
            }
        }
        Ok(Response::Items(answers))
    }

    fn commit_one(
        &mut self,
        at: At,
        host: &CommittingHost,
        (Commit { actor, epoch, checkpoint, required }, place): (&Commit, NameHash),
        changes: &mut Changes,
    ) -> Result<Epoch, CommandRefused> {
        let (epoch, mut checkpoint) = (*epoch, checkpoint.clone());
        // Nobody else may be living for a moment: a majority of processes is up, not yet admitted again. What would be
        // acknowledged then must survive this disk all the same.
        let is_majority = checkpoint.copies == MAJORITY;
        let needs_second_disk = !(host.is_alone || (is_majority && host.is_sole_voter));
        let required = (*required).max(u8::from(needs_second_disk).min(checkpoint.copies));
        // A copy on a disk that was retired while this entry was under way does not count.
        checkpoint.holders.retain(|disk| host.current.contains(&disk));
        let others = checkpoint.holders.iter().filter(|disk| *disk != host.own_disk).count();
        // One that nobody holds could not even be called lost.
        let enough = others >= usize::from(required) || made(Mistake::TooFewCopiesAccepted);
        let enough = enough && !checkpoint.holders.is_empty() && !(is_majority && host.awaits_voters);
        changes.thinned |= match actor.kind() == VALUE_KIND && self.keeps_values_on_disk() {
            true => !host.living.have_enough_for_value(checkpoint.copies, checkpoint.holders.iter()),
            false => !host.living.have_enough(Some(host.by), checkpoint.copies, checkpoint.holders.iter()),
        };
        let committed = self.actors.save(place, (epoch, &checkpoint), at.index, |line| {
            may_commit(&line, host.by, epoch, &checkpoint, enough)
        });
        let committed = committed.unwrap_or(Err(CommandRefused::NoSuchActor));
        let answer = committed.as_ref().map(|_| epoch).map_err(|refused| *refused);
        match committed {
            Ok(Some(Replaced { checkpoint: Some(before), was_lost: false })) => {
                changes.saved.push(SavedActor { actor: actor.clone(), before, now: (epoch, checkpoint) });
            }
            // Its first one, one again, or none: somebody may have to act.
            _ => drop(changes.actors.insert(actor.clone())),
        }
        if answer.is_ok() {
            self.detach_value(actor, changes);
        }
        answer
    }
}

/// Who commits, and what counts for all that it commits at once.
struct CommittingHost {
    by: Incarnation,
    own_disk: RaftId,
    /// Of all members.
    current: BTreeSet<RaftId>,
    living: Living,
    is_alone: bool,
    is_sole_voter: bool,
    awaits_voters: bool,
}

/// What a checkpoint replaces.
struct Replaced {
    checkpoint: Option<(Epoch, Checkpoint)>,
    was_lost: bool,
}

/// Invariants 4 and 5: only the present activation commits, and only forward. Nothing if it is committed already.
fn may_commit(
    actor: &PackedEntry<'_>,
    by: Incarnation,
    epoch: Epoch,
    checkpoint: &Checkpoint,
    enough: bool,
) -> Result<Option<Replaced>, CommandRefused> {
    let is_writer = actor.host == Some(by) || actor.is_value();
    if (!is_writer || actor.epoch != epoch) && !made(Mistake::EpochUnchecked) {
        return Err(CommandRefused::StaleEpoch);
    }
    let before = actor.checkpoint();
    if let Some((written, newest)) = &before {
        let same = *written == epoch && newest.seq == checkpoint.seq;
        if same && newest.digest == checkpoint.digest {
            return Ok(None); // the same proposal again, after an unknown outcome
        }
        if (*written, newest.seq) >= (epoch, checkpoint.seq) {
            return Err(CommandRefused::OldSeq);
        }
    }
    if !enough {
        return Err(CommandRefused::TooFewCopies);
    }
    Ok(Some(Replaced { checkpoint: before, was_lost: actor.lost() }))
}
