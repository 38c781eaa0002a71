//! What the leader does besides Raft.

pub(crate) mod failover;
pub(crate) mod leadership;
pub(crate) mod linearizable_read;
mod reminders;
mod slow_members;
pub(crate) mod tasks;
pub(crate) mod term;
pub(crate) mod voters;

use std::sync::Arc;
use tokio::sync::Notify;

use crate::checkpoint::Checkpoints;
use crate::peer::leader::leadership::Leadership;
use crate::peer::leader::voters::ReleasedVoters;
use crate::peer::own_process::OwnProcess;
use crate::peer::own_process::disk_health::DiskHealth;
use crate::peer::own_process::downtime::Downtime;
use crate::peer::rpc::client::RpcClient;

/// What this peer needs when it leads, or may come to lead.
pub(crate) struct Leader {
    pub(crate) own: Arc<OwnProcess>,
    pub(crate) rpc: Arc<RpcClient>,
    pub(crate) leadership: Leadership,
    pub(crate) downtime: Arc<Downtime>,
    pub(crate) disks: Arc<DiskHealth>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    /// There is a new leader, which has granted nothing yet.
    pub(crate) succession: Notify,
    pub(crate) released_voters: ReleasedVoters,
}

/// Leadership could not be confirmed in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NotLeading;
