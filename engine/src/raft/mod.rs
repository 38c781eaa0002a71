//! Consensus: the only folder that names openraft.
//!
//! [`Consensus`] is all that the rest of the crate sees: propose a [`Command`](crate::protocol::command::Command),
//! read the applied [`State`](crate::protocol::state::State), watch who leads, step the membership. It
//! reaches other peers through [`RaftLink`] and the disk through [`Store`](crate::store::Store).

mod admissions;
#[cfg(feature = "testing")]
mod apply_trace;
mod codec;
mod commit_guard;
mod compression;
mod consensus;
mod elections;
mod entry_cache;
#[cfg(test)]
pub(crate) mod golden;
mod group_view;
mod hand_overs;
mod heartbeats;
mod link;
mod log;
mod log_filter;
mod membership;
mod messages;
mod network;
mod runtime;
mod serve;
mod snapshot;
mod snapshot_pace;
#[cfg(feature = "testing")]
mod standalone;
mod state_machine;
mod stored_log;
#[cfg(test)]
mod tests;
mod types;
mod write_batcher;

pub(crate) use codec::encode_state;
pub(crate) use consensus::{Consensus, ConsensusConfig, ProposeError, SnapshotSchedule};
pub(crate) use group_view::View;
pub(crate) use link::{FrameSink, FrameSource, LinkError, RaftLink};
pub(crate) use network::SLOWEST_REPLY;
pub(crate) use snapshot::write_first_snapshot;
#[cfg(feature = "testing")]
pub(crate) use standalone::{Standalone, TakenSnapshot};
pub(crate) use state_machine::{Applied, Saves};
pub(crate) use stored_log::StoredLog;
