//! Who a disk belongs to, written before Raft starts on it.

use serde::{Deserialize, Serialize};
use std::io;

use crate::id::{ClusterId, Incarnation, NodeId, RaftId};
use crate::limits::MAX_ASKED;
use crate::protocol::command::Admission;
use crate::store::{Slot, Store, durably};
use crate::wire::DiskClaim;

/// The identity record of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskRecord {
    pub(crate) cluster_id: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) raft_id: RaftId,
    /// The newest incarnation that ran on it; 0 before the founder's first.
    pub(crate) incarnation: Incarnation,
    /// Under which nonces later processes on it have asked to be admitted, newest last. One of them may
    /// have been admitted and died before it could write that down.
    pub(crate) asked: Vec<u128>,
    /// Whether it was found to be an older copy; it never votes again under this id.
    pub(crate) is_old: bool,
}

impl DiskRecord {
    pub(crate) fn read(store: &dyn Store) -> io::Result<Option<Self>> {
        let Some(bytes) = store.get(Slot::Identity)? else { return Ok(None) };
        let disk: Self =
            crate::msgpack::from_slice(&bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        // Such a signature is incomplete, or has been withdrawn.
        Ok(Some(disk).filter(|disk| !(disk.is_old && disk.is_unclaimed_seat())))
    }

    /// Whether the disk has signed a charter, and no process is known to have been admitted on it.
    pub(crate) fn is_unclaimed_seat(&self) -> bool {
        self.incarnation.0 == 0 && self.raft_id.0 > 0
    }

    fn bytes(&self) -> io::Result<Vec<u8>> {
        rmp_serde::to_vec(self).map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, e))
    }

    /// Durable when it returns.
    pub(crate) async fn write(&self, store: &dyn Store) -> io::Result<()> {
        let bytes = self.bytes()?;
        durably(|done| store.put(Slot::Identity, bytes, done)).await
    }

    /// Empties the Raft half of a disk and gives it a new identity, in one step.
    pub(crate) async fn renew(&self, store: &dyn Store) -> io::Result<()> {
        let bytes = self.bytes()?;
        durably(|done| store.reset_raft(bytes, done)).await
    }

    /// Notes, durably and before the first question, that a process asks to be admitted on it. If too many before it
    /// have heard nothing, it asks in the name of the last one: to forget one that was admitted would make this disk an
    /// older copy of itself.
    pub(crate) async fn note_asking(&mut self, nonce: u128, store: &dyn Store) -> io::Result<()> {
        if self.asked.len() < MAX_ASKED {
            self.asked.push(nonce);
            self.write(store).await?;
        }
        Ok(())
    }

    /// Notes that the process in whose name another one has asked was admitted: that one asks for itself from now on.
    pub(crate) async fn note_earlier(
        &mut self,
        admission: Admission,
        nonce: u128,
        store: &dyn Store,
    ) -> io::Result<()> {
        if admission.raft_id == self.raft_id {
            self.incarnation = admission.incarnation;
        }
        self.asked = vec![nonce];
        self.write(store).await
    }

    /// The nonce under which the process on it asks.
    pub(crate) fn asks_as(&self) -> Option<u128> {
        self.asked.last().copied()
    }

    pub(crate) fn claim(&self) -> DiskClaim {
        DiskClaim {
            cluster_id: self.cluster_id,
            raft_id: self.raft_id,
            incarnation: self.incarnation,
            asked: self.asked.clone(),
        }
    }
}
