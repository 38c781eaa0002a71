//! Checkpoints in a rescue: finds the valid copies on a disk without changing it, and lets a cluster continue from
//! a savepoint that only one of its members can read.

use std::collections::HashSet;
use std::io;

use crate::archive::SavepointReader;
use crate::checkpoint::local_copies::{read_copy, turns};
use crate::checkpoint::manifest::Manifest;
use crate::checkpoint::{Checkpoints, invalid};
use crate::limits::{MAX_REPAIRS_PER_ORDER, SAVE_DEADLINE};
use crate::protocol::command::HeldCopy;
use crate::protocol::savepoint::{SETTINGS_LABEL, STORE};
use crate::protocol::state::{Standing, State};
use crate::store::{CopyKey, Store};

/// Returns one valid copy for each digest, small ones first, and the number of corrupt or unreadable copies.
pub(crate) fn valid_copies(store: &dyn Store, keys: Vec<CopyKey>) -> (Vec<CopyKey>, u64) {
    let (mut valid, mut seen, mut unreadable) = (vec![], HashSet::new(), 0);
    for key in keys {
        if seen.contains(&key.digest) {
            continue;
        }
        match verified_length(store, &key) {
            Ok(Some(length)) => {
                seen.insert(key.digest);
                valid.push((length as u64 > SavepointReader::SMALL_BYTES, key));
            }
            Ok(None) => {}
            Err(_) => unreadable += 1,
        }
    }
    valid.sort_unstable();
    (valid.into_iter().map(|(_, key)| key).collect(), unreadable)
}

/// Returns `None` if a chunk is absent, which is normal for a superseded copy.
fn verified_length(store: &dyn Store, key: &CopyKey) -> io::Result<Option<usize>> {
    let bytes = read_copy(store, key)?.ok_or_else(|| invalid("the manifest is corrupt"))?;
    let manifest = Manifest::read(&bytes).map_err(invalid)?;
    for turn in turns(manifest.distinct().into_iter().enumerate().collect()) {
        let digests = Vec::from_iter(turn.iter().map(|(_, chunk)| chunk.digest));
        for (stored, (_, chunk)) in store.chunks_get(&key.actor, &digests)?.into_iter().zip(turn) {
            let Some(stored) = stored else { return Ok(None) };
            chunk.check(stored).ok_or_else(|| invalid("a chunk is corrupt"))?;
        }
    }
    Ok(Some(manifest.state.len() + manifest.sessions.len()))
}

/// Whether the cluster was restored from a savepoint, and continues without savepoints.
fn has_left_origin(state: &State) -> bool {
    let mut staying = state.members.values().filter(|m| m.standing != Standing::Left);
    state.extension.savepoints.origin.is_some() && staying.all(|m| !m.labels.contains_key(SETTINGS_LABEL))
}

impl Checkpoints {
    /// Stops counting the savepoint as a holder once no member can read it. Otherwise, an actor whose real copies are
    /// lost would wait forever. A checkpoint that no disk has yet keeps it, so that the setting can be added again.
    pub(super) async fn release_origin(&self) {
        let mut after = None;
        loop {
            let step = |state: &State| {
                let (mut items, mut last) = (vec![], None);
                for line in state.actors.after(after.as_ref()).take(MAX_REPAIRS_PER_ORDER) {
                    if let Some((epoch, c)) = line.checkpoint()
                        && c.holders.contains(STORE)
                        && c.holders.len() > 1
                    {
                        items.push(HeldCopy { actor: line.id(), epoch, seq: c.seq, holder: STORE });
                    }
                    last = Some(line);
                }
                Some(((!items.is_empty()).then(|| state.removal_of_spare_holders(items)), last?.id()))
            };
            let step = self.state(|state| has_left_origin(state).then(|| step(state))).flatten().flatten();
            let Some((removal, last)) = step else { return };
            if let Some(removal) = removal
                && self.cluster.propose(removal, SAVE_DEADLINE).await.is_err()
            {
                return;
            }
            after = Some(last);
            tokio::task::yield_now().await;
        }
    }
}
