//! The hand-overs that this peer has applied most recently. The actor directory only shows an actor's current epoch,
//! not whether the earlier activations ended with a final checkpoint.

use std::collections::VecDeque;

use crate::id::{ActorId, Epoch};
use crate::protocol::command::{Command, Response};

/// The number of hand-overs that are remembered.
const KEPT: usize = 4096;

#[derive(Debug, Clone)]
struct AppliedHandOver {
    actor: ActorId,
    from: Epoch,
    to: Epoch,
}

/// In the order of the log.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentHandOvers(VecDeque<AppliedHandOver>);

impl RecentHandOvers {
    pub(super) fn note(&mut self, command: &Command, response: &Response) {
        let (Command::HandOver { items, .. }, Response::Items(answers)) = (command, response) else { return };
        for (item, answer) in items.iter().zip(answers) {
            if let Ok(to) = answer {
                self.0.push_back(AppliedHandOver { actor: item.actor.clone(), from: item.epoch, to: *to });
            }
        }
        self.0.drain(..self.0.len().saturating_sub(KEPT));
    }

    /// The newest epoch that is known to descend from this one through hand-overs alone.
    pub(crate) fn follow(&self, actor: &ActorId, epoch: Epoch) -> Epoch {
        let step = |epoch, one: &AppliedHandOver| {
            if one.from == epoch && one.actor == *actor { one.to } else { epoch }
        };
        self.0.iter().fold(epoch, step)
    }
}
