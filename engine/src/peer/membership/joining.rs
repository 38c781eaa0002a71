//! The settings and the state of a process that is not a member yet.

use std::net::SocketAddr;
use std::sync::Mutex;
use tokio::sync::Notify;

use crate::clock::Mono;
use crate::id::{ClusterId, NodeId};
use crate::limits::LOG_EVERY;
use crate::peer::own_process::OwnProcess;
use crate::protocol::pledge::{Objection, Pledger};
use crate::util::collections::VecMap;
use crate::util::lock::lock;
use crate::util::watch;
use crate::wire::DiskClaim;

/// The reserved label with the lease duration that a process requires, in milliseconds.
pub(super) const LEASE_LABEL: &str = "standin.lease-ms";

/// Where a peer's node id comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum NameSource {
    /// The program chose it.
    #[default]
    Program,
    /// It is random, and serves only to ask for a real one.
    Provisional,
    /// The data directory has it.
    Disk,
    /// The leader at this address has admitted this process under it. Only a savepoint location tells its cluster.
    Leader { addr: SocketAddr, nonce: u128, cluster: Option<ClusterId> },
}

/// How a peer enters its cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct JoinOptions {
    /// Whether it may bootstrap a cluster.
    pub(crate) bootstrap: bool,
    /// The number of empty processes that a new cluster expects.
    pub(crate) peers: Option<usize>,
    /// Whether a majority of them suffices after a while, as it does for a job.
    pub(crate) may_start_short: bool,
    /// The pledges of the peer that this process ran under its previous name.
    pub(crate) pledger: Option<Box<Pledger>>,
    pub(crate) name: NameSource,
    /// Whether a cluster with another lease duration must refuse it. Programs of earlier releases may differ.
    pub(crate) requires_same_lease: bool,
}

/// Why a peer with an automatic name must be started again under another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Rename {
    /// It has been given this name.
    To(NodeId, NameSource),
    /// Another machine has its name.
    Taken,
}

impl JoinOptions {
    /// The nonce of this process: the one under which it has been admitted already, or else a new one.
    pub(crate) fn nonce(&self) -> Result<u128, getrandom::Error> {
        if let NameSource::Leader { nonce, .. } = self.name {
            return Ok(nonce);
        }
        let mut nonce = [0; 16];
        crate::util::random::fill(&mut nonce)?;
        Ok(u128::from_le_bytes(nonce))
    }
}

pub(crate) struct JoinState {
    pub(crate) options: JoinOptions,
    pub(crate) started: Mono,
    /// When it last found no leader. Its wait for a name counts from then: only a leader can notice who is dead.
    pub(crate) leaderless_at: Mutex<Mono>,
    pub(crate) pledger: Mutex<Pledger>,
    /// Where the last decision came from. An unnamed process asks often, so it starts there and skips dead contacts.
    pub(crate) last_decider: Mutex<Option<SocketAddr>>,
    /// The last contact that refused this process's wire protocol, and when.
    pub(crate) other_protocol: Mutex<Option<(SocketAddr, Mono)>>,
    /// The last contact that belonged to another cluster, and when.
    pub(crate) foreign_contact: Mutex<Option<(SocketAddr, Mono)>>,
    /// A disk of an earlier generation. It counts as empty, but requests name it, because a process without a disk
    /// would take its node id from a replacement that is still starting.
    pub(crate) superseded_disk: Mutex<Option<DiskClaim>>,
    /// Why no cluster is bootstrapped.
    pub(crate) objection: Mutex<Option<Objection>>,
    pub(crate) seat_offered: Notify,
    pub(crate) rename: watch::WatchSender<Option<Rename>>,
    /// Until when the leader reserves the names of members that are restarting on their disks, and the nonces
    /// of the new processes.
    pub(crate) restarts: Mutex<VecMap<NodeId, (Mono, u128)>>,
    /// The addresses of the processes that have returned after their names were given away, and when that happened.
    pub(crate) displaced: Mutex<VecMap<SocketAddr, Mono>>,
    /// The leader assigns one name at a time, so that a process that asks through two contacts gets only one.
    pub(crate) assigning: tokio::sync::Mutex<()>,
    /// Each admission that the leader decides shares this lock, and finalizing an upgrade takes it exclusively.
    pub(crate) admissions: tokio::sync::RwLock<()>,
}

impl JoinState {
    pub(crate) fn new(mut options: JoinOptions, own: &OwnProcess, nonce: u128) -> Self {
        let started = own.now();
        let leader = match options.name {
            NameSource::Leader { addr, .. } => Some(addr),
            _ => None,
        };
        let pledger =
            options.pledger.take().map_or_else(|| Pledger::new(nonce, started, own.timing.lease), |it| *it);
        Self {
            options,
            last_decider: Mutex::new(leader),
            started,
            leaderless_at: Mutex::new(started),
            pledger: Mutex::new(pledger),
            other_protocol: Mutex::default(),
            foreign_contact: Mutex::default(),
            superseded_disk: Mutex::default(),
            objection: Mutex::default(),
            seat_offered: Notify::new(),
            rename: watch::WatchSender::new(None),
            restarts: Mutex::default(),
            displaced: Mutex::default(),
            assigning: tokio::sync::Mutex::default(),
            admissions: tokio::sync::RwLock::default(),
        }
    }

    pub(crate) fn note_decider(&self, addr: SocketAddr) {
        if self.options.name != NameSource::Program {
            *lock(&self.last_decider) = Some(addr);
        }
    }

    /// Explains that a contact runs an incompatible release, if one has recently said so.
    pub(crate) fn incompatible_contact(&self, now: Mono) -> Option<String> {
        let (addr, _) = lock(&self.other_protocol).filter(|(_, refused)| now.since(*refused) < LOG_EVERY)?;
        Some(format!(
            "the peer at {addr} runs a release that cannot share a cluster with this one: stop all peers of the older \
             release, and then start the newer one on their data directories"
        ))
    }

    /// Adds to the reason for a wait that a contact belongs to another cluster, if one has recently said so. That
    /// contact may be the one that is wrong, so it is no reason to stop.
    pub(crate) fn with_foreign_contact(&self, why: Option<String>, now: Mono) -> Option<String> {
        const FOREIGN: &str = "belongs to another cluster";
        let recent = lock(&self.foreign_contact).filter(|(_, refused)| now.since(*refused) < LOG_EVERY);
        let is_said = why.as_ref().is_some_and(|why| why.contains(FOREIGN));
        let Some((addr, _)) = recent.filter(|_| !is_said) else { return why };
        let foreign = format!("the contact at {addr} {FOREIGN}");
        Some(why.map_or(foreign.clone(), |why| format!("{foreign}, and {why}")))
    }

    pub(crate) fn is_provisional(&self) -> bool {
        self.options.name == NameSource::Provisional
    }

    /// Whether the identity record of the disk, if there is one, belongs to a name that this machine has lost.
    pub(crate) fn has_new_name(&self) -> bool {
        matches!(self.options.name, NameSource::Provisional | NameSource::Leader { .. })
    }
}
