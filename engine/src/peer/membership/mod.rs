//! From an empty or used disk to a member of the cluster, and out of it.

pub(crate) mod admission;
mod bootstrap;
pub(crate) mod closing;
pub(crate) mod contacts;
mod dismissal;
mod founders;
pub(crate) mod heartbeat;
mod join_blockers;
pub(crate) mod join_client;
pub(crate) mod joining;
pub(crate) mod leave;
pub(crate) mod lifecycle;
mod measuring;
mod naming;
pub(crate) mod needed_copies;
pub(crate) mod stale_disk;
