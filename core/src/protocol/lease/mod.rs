//! Leases: a node that is presumed dead cannot act.
//!
//! A peer runs actors only while it holds a lease. [`PeerLease`] is its own view of how long that
//! is; [`Granter`] is the leader's: whom it grants, and from when on a silent peer certainly holds
//! nothing. Why the two never disagree, all in real time, with both clocks within 1% of it:
//!
//! 1. A heartbeat is sent at `s`, and granted at `g >= s` by a leader whose newest probe round with a
//!    quorum was sent at `p`. The grant says `age = g - p`. The peer counts 99% of the lease, less
//!    `age`, from `s`: it ends by `s + lease - (g - p) <= p + lease`.
//! 2. The same leader counts 101% of the lease from `p`: it ends later than 1.
//! 3. A leader of a later term was elected after `p` (see [`quorum_probe`](super::quorum_probe)). It counts 101% of
//!    the lease from its election: later than 1, whatever any earlier leader granted. It takes the length from the
//!    log, which covers all grants in force (see `length`).
//!
//! What follows from a lapse (`MarkDown`, and the `Admit` of a namesake) is decided only then, carries
//! its term, and stops grants to the node from the decision until its outcome is applied. A leader
//! grants only after it applied an entry of its own term, so it knows what earlier leaders decided.
//!
//! A grant names an index of the log, and counts only once the peer has applied that. Nothing is taken from a member
//! that is up, so it is enough to name what the leader had applied after the last gap between the member's leases. An
//! entry that takes long to apply thus pauses nobody. So that no peer runs without the log for good, the index also
//! follows the leader's at a distance of some leases.

mod granter;
mod in_flight;
mod length;
mod messages;
mod peer;

pub use granter::Granter;
pub use in_flight::Flight;
pub use length::{MAX_LEASE_DOUBLINGS, doubled};
pub use messages::{AdmissionDecision, Effect, GrantRefusal, LeaseInput, MemberView, Standing};
pub use peer::{PeerInput, PeerLease};

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A leader's answer to a heartbeat: the right to run actors for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// The term of the leader that grants.
    pub term: u64,
    /// How old the leader's newest proof of its own leadership is. A codec may round it up only.
    pub quorum_age: Duration,
    /// The length of the lease.
    pub lease: Duration,
    /// The grant counts once the peer has applied this log index.
    pub applied: u64,
}
