//! Puts large sets of actors together while others wait for the lock around one of them, or for the thread.

use std::collections::BTreeSet;
use std::ops::DerefMut;

use crate::id::ActorId;
use crate::limits::LINES_PER_TURN;

/// Adds actors to a set that `lock` gives, some at a time.
pub(crate) async fn merge_in_turns<L>(mut actors: BTreeSet<ActorId>, lock: impl Fn() -> L)
where
    L: DerefMut<Target = BTreeSet<ActorId>>,
{
    while merge_some(&mut actors, &mut lock()) {
        tokio::task::yield_now().await;
    }
}

/// Whether there are more to come.
pub(crate) fn merge_some(from: &mut BTreeSet<ActorId>, to: &mut BTreeSet<ActorId>) -> bool {
    // The fewer go to the more: after a machine has died, or with a snapshot, one set may have them all.
    if to.len() < from.len() {
        std::mem::swap(from, to);
    }
    to.extend(std::iter::from_fn(|| from.pop_first()).take(LINES_PER_TURN));
    !from.is_empty()
}
