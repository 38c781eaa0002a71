//! The receiver's side of `protocol::call_order`.

use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use crate::canary::{Mistake, made};
use crate::error::{CallError, Reason};
use crate::id::{ActorName, Epoch};
use crate::peer::calls::Calls;
use crate::protocol::call_order::{CallFences, Stamp, outdated};

/// A large message is decoded under its caller's lock, which must not hold up other callers.
const SHARDS: usize = 61;

pub(crate) struct CallOrder([RwLock<CallFences>; SHARDS]);

impl Default for CallOrder {
    fn default() -> Self {
        Self(std::array::from_fn(|_| RwLock::default()))
    }
}

/// Keeps a later call from passing an admitted one. Hold it until the message is in the mailbox.
pub(crate) type AdmittedCall<'a> = Option<RwLockReadGuard<'a, CallFences>>;

impl Calls {
    /// Decides whether a call may enter the mailbox of an actor on this peer. Calls of earlier releases have no stamp.
    pub(crate) fn admit(
        &self,
        stamp: Option<Stamp>,
        to: ActorName<'_>,
    ) -> Result<AdmittedCall<'_>, CallError> {
        let Some(stamp) = stamp.filter(|_| !made(Mistake::AbandonedCallOvertaken)) else { return Ok(None) };
        let shard = &self.order.0[(stamp.caller % SHARDS as u64) as usize];
        let read = || shard.read().unwrap_or_else(PoisonError::into_inner);
        let mut fences = read();
        if fences.has_news(&stamp) {
            drop(fences);
            if !shard.write().unwrap_or_else(PoisonError::into_inner).record(&stamp, self.own.applied_index())
            {
                return Err(CallError::not_executed(Reason::Full));
            }
            fences = read();
        }
        let epoch = self.host.epoch_above(to, stamp.seen).unwrap_or(Epoch(0));
        if fences.admits(&stamp, epoch) { Ok(Some(fences)) } else { Err(outdated()) }
    }
}
