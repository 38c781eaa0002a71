//! Snapshots: the state as one piece of bytes, taken of a view of it, written to the disk, and taken over from others.

use openraft::storage::RaftSnapshotBuilder;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};

use crate::id::RaftId;
use crate::protocol::state::State;
use crate::raft::codec::{decode, encode, encode_state};
use crate::raft::types::{LogId, RaftSnapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::store::{Durable, Store, durably};
use crate::task::run_blocking;
use crate::util::lock::lock;

/// A state as it is written and sent.
#[derive(Clone)]
pub(super) struct EncodedState {
    pub(super) bytes: Vec<u8>,
    /// What they say, if they were read already. A clone of a state costs little.
    state: Option<State>,
}

impl EncodedState {
    /// Bytes from another peer: an error if they are no state at all. openraft takes an install error for a broken
    /// disk, so that this is found out before. A long one takes a while, in which this thread has heartbeats to answer.
    pub(super) async fn received(bytes: Vec<u8>) -> io::Result<Self> {
        run_blocking(move || {
            let state = Some(decode(&bytes)?);
            Ok(Self { bytes, state })
        })
        .await?
    }

    /// The state, and its bytes again.
    pub(super) fn read(self) -> io::Result<(State, Vec<u8>)> {
        let state = self.state.map_or_else(|| decode(&self.bytes), Ok)?;
        Ok((state, self.bytes))
    }
}

impl From<Vec<u8>> for EncodedState {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, state: None }
    }
}

/// The snapshot on disk. Clones share it.
#[derive(Clone)]
pub(super) struct SnapshotSlot {
    store: Arc<dyn Store>,
    /// What the newest one covers, written or on its way.
    newest: Arc<Mutex<Option<LogId>>>,
}

impl SnapshotSlot {
    pub(super) fn new(store: Arc<dyn Store>, covers: Option<LogId>) -> Self {
        Self { store, newest: Arc::new(Mutex::new(covers)) }
    }

    /// Writes one, unless there is a newer one: the log that would be needed from the older one on may
    /// be purged already. openraft builds one while another is installed.
    pub(super) async fn write(&self, meta: &SnapshotMeta, bytes: Vec<u8>) -> io::Result<()> {
        let (encoded, covers, this) = (encode(meta)?, meta.last_log_id, self.clone());
        let write = move |done: Durable| {
            let mut newest = lock(&this.newest);
            if *newest > covers {
                return done(Ok(()));
            }
            *newest = covers;
            // Within the lock, so that the store sees the same order.
            this.store.put_snapshot(encoded, bytes, done);
        };
        // It may be long: to hand it over takes a while, in which this thread has heartbeats to answer.
        run_blocking(move || durably(write)).await?.await
    }

    pub(super) async fn read(&self) -> io::Result<Option<RaftSnapshot>> {
        let store = self.store.clone();
        let Some((meta, bytes)) = run_blocking(move || store.snapshot()).await?? else { return Ok(None) };
        Ok(Some(RaftSnapshot { meta: decode(&meta)?, snapshot: bytes.into() }))
    }
}

/// Starts a log from a state. The first entry follows `index`.
pub(crate) async fn write_first_snapshot(
    store: Arc<dyn Store>,
    state: &State,
    index: u64,
    voters: &BTreeSet<RaftId>,
) -> io::Result<()> {
    let last_log_id = Some(LogId { leader_id: 0.into(), index });
    let membership =
        openraft::Membership::new_with_defaults(vec![voters.iter().map(|id| id.0).collect()], []);
    let meta = SnapshotMeta { last_log_id, last_membership: StoredMembership::new(last_log_id, membership) };
    SnapshotSlot::new(store, None).write(&meta, encode_state(state).await?).await
}

/// A view of the state, to be written as a snapshot while more is applied.
pub(super) struct StateView {
    pub(super) state: State,
    pub(super) meta: SnapshotMeta,
    pub(super) snapshots: SnapshotSlot,
}

impl RaftSnapshotBuilder<TypeConfig> for StateView {
    type SnapshotData = EncodedState;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let bytes = encode_state(&self.state).await?;
        self.snapshots.write(&self.meta, bytes.clone()).await?;
        Ok(RaftSnapshot { meta: self.meta.clone(), snapshot: bytes.into() })
    }
}
