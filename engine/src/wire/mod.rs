//! What peers say to each other, inside the transport's frames.

mod call;
#[cfg(test)]
pub(crate) mod golden;

pub(crate) use call::{CallFrame, ForwardedRequest, LateMessage, Rare, answer, begin_call, read_answer};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use crate::archive::{DeltaBase, SavepointPart, SharedPart};
use crate::error::{CallError, Malformed};
use crate::id::{ActorId, ClusterId, Epoch, Incarnation, NodeId, RaftId};
use crate::protocol::apply_times::ApplyAges;
use crate::protocol::command::{Admission, Checkpoint, HeldCopy, Response};
use crate::protocol::delays::{Delays, SlowMember};
use crate::protocol::lease::{Grant, GrantRefusal};
use crate::protocol::pledge::{Ballot, FounderRequest, FounderStatus, PledgeStatus};
use crate::protocol::proposal::Proposal;
use crate::protocol::state::LastRun;
use crate::report::Blocker;
use crate::store::CopyKey;
use crate::util::extension::extension;
use crate::util::transfer_time::transfer_time;

/// What most frames are longer than what they carry, in bytes.
const FRAME_AROUND: usize = 128;

/// A request on the control lane. Its reply is the [`Answer`] of the same name.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Let me in. An unadmitted peer may send this and [`Request::Hints`].
    Join(Join),
    /// I am alive; may I go on?
    Heartbeat(Heartbeat),
    /// Is your vote still mine, in this term?
    Probe(Probe),
    /// For the other's consensus, if it still runs on that disk.
    Raft { to: ToDisk, body: ByteBuf },
    /// Pass this on to a peer that I cannot reach myself.
    Relay { to: NodeId, request: Box<Request> },
    /// Passed on, for a peer whose link to you is cut.
    Relayed { from: NodeId, incarnation: Incarnation, request: Box<Request> },
    /// Leader, write this.
    Propose(Proposal),
    /// Leader, up to where must I have applied to see all that is decided by now?
    ReadIndex,
    /// Create an actor at your place.
    Create(NewActor),
    /// Fetch copies that have become too few.
    Repair(Vec<RepairOrder>),
    /// Let actors that you run go elsewhere.
    HandOver(HandOverOrder),
    /// Leader, I have left: can the others go on without the vote of my disk?
    MayStop(RaftId),
    /// You know of no leader: what do you know that helps to find one? An unadmitted peer may ask this.
    Hints,
    /// Create actors at your place.
    CreateMany(Vec<NewActor>),
    /// Create an actor at your place that somebody calls, if its kind allows that.
    CreateOnCall(ActorId),
    /// Where do you accept clients?
    ClientPort,
    /// Let your actors go elsewhere, and leave: an operator asks for it.
    Drain { within_ms: u64, by: NodeId },
    /// Like [`Request::CreateOnCall`], but only if the actor's kind handles this message.
    CreateForMessage { actor: ActorId, message: String },
    /// Asks whether only members may use actors of this kind.
    IsKindPrivate(String),
    /// Asks which policy new actors of this kind get.
    KindPolicy(String),
    /// Waits until a departing peer has written its last checkpoints, and asks what it could not save.
    UnsavedChanges { within_ms: u64 },
    /// Like [`Request::Join`], but under a node id that the leader chooses. An unadmitted peer may send this.
    JoinUnnamed(Join, NameRequest),
    /// Asks an empty process about itself, and for its pledge if there is a ballot. An unadmitted peer may send this.
    Pledge(Option<Ballot>),
    /// Asks the leader to finalize an upgrade. The answer is [`Answer::Ordered`] when that is done.
    Finalize,
    /// Asks the leader for a savepoint at this log index or a later one. The log has the outcome.
    Savepoint { index: u64, is_for_departure: bool },
    /// Asks a peer to upload its share of the savepoint that began at this log index, and how far it is.
    SavepointPart(u64),
    /// Asks whether the receiver's tasks can spare the departing sender's actors. The answer is [`Answer::MayStop`].
    MayStopActors,
    /// Like [`Request::Pledge`], for a bootstrap with a charter. An unadmitted peer may send this.
    Founder(FounderRequest),
    /// Asks about a peer's newest upload for the savepoint that began at this log index. If that upload has ended, the
    /// peer starts the order. From level 7 on, this replaces [`Request::SavepointPart`].
    Upload { index: u64, order: Option<Box<UploadOrder>> },
    /// Asks whether the receiver is leaving, too. It is sent only to releases that know level 8.
    DepartureStage,
}

/// Whose consensus is meant, and which process ran there last as far as the sender knows: an older copy of
/// that disk has forgotten what it voted for, and what it had promised to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ToDisk {
    pub(crate) id: RaftId,
    pub(crate) last_run: Option<LastRun>,
}

/// The reply to a [`Request`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Answer {
    Join(JoinAnswer),
    Heartbeat(HeartbeatAnswer),
    Probe(bool),
    Raft(ByteBuf),
    Proposed(Response),
    ReadIndex(u64),
    Created(Result<(), CallError>),
    Repaired(Vec<HeldCopy>),
    /// See [`Request::HandOver`]: it will be done, if it can be.
    Ordered,
    MayStop(bool),
    /// Ask the leader instead. Nothing was done.
    NotLeader,
    /// The leader changed meanwhile; it may be done or not.
    Unknown,
    /// Not done, and asking again does not help.
    Refused(String),
    /// See [`Request::HandOver`]: the actor goes on where it is, and why.
    Stays(String),
    Hints(Hints),
    /// One result for each.
    CreatedMany(Vec<Result<(), CallError>>),
    ClientPort(Option<SocketAddr>),
    /// `None` if the peer does not register the kind.
    IsKindPrivate(Option<bool>),
    /// [`NewActor::copies`] and [`NewActor::stand_in_ms`], or `None` if the peer does not register the kind.
    KindPolicy(Option<(u8, Option<u32>)>),
    /// A description of the lost changes, if any are known.
    UnsavedChanges(Option<String>),
    Pledge(PledgeStatus),
    SavepointPart(PartProgress),
    /// `None` if the peer cannot read its disk.
    Founder(Option<FounderStatus>),
    Upload(UploadStatus),
    DepartureStage(DepartureStage),
}

/// See [`Request::DepartureStage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DepartureStage {
    /// It is not leaving, or its tasks may still need the sender's actors to fail over to it.
    Staying,
    /// It is leaving, and may still write checkpoints.
    Saving,
    /// Its final checkpoints are in the log up to this index.
    Saved(u64),
}

/// See [`Request::Upload`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadOrder {
    /// The part's number. Later orders have higher numbers, even those of a new leader.
    pub(crate) number: u64,
    /// The positions of the actors in the savepoint's directory, in ascending order.
    pub(crate) positions: Vec<u32>,
    pub(crate) is_shared: bool,
    /// See [`SharedPart::owner`].
    pub(crate) owner: Option<u64>,
    pub(crate) base: Option<DeltaBase>,
}

/// The state of an upload, with the number of its part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum UploadStatus {
    Idle,
    Pending(u64),
    /// The part lacks the checkpoints that the peer could not read.
    Done {
        part: SharedPart,
        is_shared: bool,
    },
    Failed(u64, String),
}

/// See [`Request::SavepointPart`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PartProgress {
    Pending,
    Done(SavepointPart),
    Failed(String),
}

/// See [`Request::Join`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Join {
    pub(crate) node: NodeId,
    pub(crate) addr: SocketAddr,
    pub(crate) disk: Option<DiskClaim>,
    pub(crate) nonce: u128,
    pub(crate) kinds: BTreeSet<String>,
    pub(crate) labels: BTreeMap<String, String>,
    /// Whether a contact has passed it on; it is passed on once.
    pub(crate) forwarded: bool,
}

/// See [`Request::JoinUnnamed`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct NameRequest {
    /// The number of members that the cluster is meant to have.
    pub(crate) peers: u64,
    /// How long ago the process started.
    pub(crate) waited_ms: u64,
}

impl Join {
    /// The request that carries this.
    pub(crate) fn into_request(self, unnamed: Option<NameRequest>) -> Request {
        match unnamed {
            Some(request) => Request::JoinUnnamed(self, request),
            None => Request::Join(self),
        }
    }
}

/// What a disk knows of the process that ran on it last: its incarnation, or, if it died before it
/// could write that down, the nonces under which it and those after it had asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskClaim {
    pub(crate) cluster_id: ClusterId,
    pub(crate) raft_id: RaftId,
    pub(crate) incarnation: Incarnation,
    pub(crate) asked: Vec<u128>,
}

impl DiskClaim {
    /// Whether a process that ran on this disk, or on the one that this is a copy of, is not news to it.
    pub(crate) fn knows(&self, run: &LastRun) -> bool {
        self.incarnation >= run.incarnation || self.asked.contains(&run.nonce)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum JoinAnswer {
    Admitted {
        admission: Admission,
        cluster_id: ClusterId,
        /// When what was decided before was decided.
        history: ApplyAges,
        #[serde(default, skip_serializing_if = "AdmittedExtension::is_empty")]
        extension: AdmittedExtension,
    },
    InUse {
        addr: SocketAddr,
        incarnation: Incarnation,
        last_heard_ms: Option<u64>,
        retry_after_ms: u64,
    },
    Wait {
        retry_after_ms: u64,
    },
    /// No leader that a quorum follows is known here; `founded` tells whether a cluster is, and `last_run`
    /// which process ran last on the disk that the asker has.
    NoLeader {
        founded: bool,
        last_run: Option<LastRun>,
    },
    Refused(String),
    /// The answer to [`Request::JoinUnnamed`]: the process has been admitted under this id.
    Named {
        node: NodeId,
        leader: SocketAddr,
    },
}

impl JoinAnswer {
    /// Without what was before. Who leads adds that.
    pub(crate) fn admitted(admission: Admission, cluster_id: ClusterId) -> Self {
        Self::Admitted { admission, cluster_id, history: vec![], extension: AdmittedExtension::default() }
    }
}

extension! {
    /// What has come to it since c205d37. Older releases do not read it: so only a cluster without them writes it.
    pub(crate) struct AdmittedExtension {
        /// For how many milliseconds processes have been gone that are missed, or have left sessions.
        pub(crate) gone: BTreeMap<Incarnation, u64>,
    }
}

/// See [`Request::Hints`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Hints {
    /// Who says so.
    pub(crate) node: NodeId,
    /// Whether a cluster is known there.
    pub(crate) founded: bool,
    /// Whom it asks before it founds a cluster; none if it would not found any. Together with `founded`, it means that
    /// the cluster is only a charter so far.
    pub(crate) founds_after: Option<Vec<SocketAddr>>,
    /// Some of the processes that it has heard from, and itself.
    pub(crate) places: Vec<ProcessAddress>,
    /// What keeps it from its work, in words.
    pub(crate) obstacle: Option<String>,
}

/// Where a process accepts connections, and on which disk it runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessAddress {
    pub(crate) node: NodeId,
    pub(crate) disk: RaftId,
    pub(crate) addr: SocketAddr,
}

/// See [`Request::Heartbeat`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) raft_id: RaftId,
    pub(crate) seq: u64,
    pub(crate) applied: u64,
    /// The newest probe that this voter saw and still stands by.
    pub(crate) ack: Option<(u64, u64)>,
    /// Actors that run here.
    pub(crate) load: u32,
    #[serde(default, skip_serializing_if = "HeartbeatExtension::is_empty")]
    pub(crate) extension: HeartbeatExtension,
}

extension! {
    /// What has come to it since c205d37. Older releases do not read it: so only a cluster without them writes it.
    pub(crate) struct HeartbeatExtension {
        /// Whether this peer's disk takes no more copies.
        pub(crate) disk_is_full: bool,
        /// Members that are up and that this peer cannot connect to.
        pub(crate) unreachable: Vec<NodeId>,
        /// Why this peer does not work properly.
        pub(crate) problem: Option<String>,
        /// This peer's blockers, in the heartbeats that carry any.
        pub(crate) blockers: Vec<Blocker>,
        /// What this peer has measured, unless that is far from slow.
        pub(crate) delays: Delays,
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HeartbeatAnswer {
    pub(crate) lease: Result<Grant, GrantRefusal>,
    /// To be answered with the next heartbeat: saves a round trip per voter and round.
    pub(crate) probe: Option<Probe>,
    #[serde(default, skip_serializing_if = "HeartbeatAnswerExtension::is_empty")]
    pub(crate) extension: HeartbeatAnswerExtension,
}

extension! {
    /// What has come to it since c205d37. Older releases do not read it: so only a cluster without them writes it.
    pub(crate) struct HeartbeatAnswerExtension {
        /// Members whose disks take no more copies.
        pub(crate) full_disks: BTreeSet<NodeId>,
        /// Pairs of members that are up, of which the first cannot connect to the second.
        pub(crate) blocked_links: Vec<(NodeId, NodeId)>,
        /// Members that are up but do not work properly, and why.
        pub(crate) problems: BTreeMap<NodeId, String>,
        /// The cluster's level, if the member that asks has not declared it and so cannot read the log.
        pub(crate) unsupported_level: Option<u64>,
        /// With automatic recovery, whether the leader has recently read the savepoint location.
        pub(crate) reaches_store: bool,
        /// The blockers of the other members, if the heartbeat is one that carries blockers.
        pub(crate) blockers: Vec<Blocker>,
        /// The slowest members.
        pub(crate) slow: Vec<SlowMember>,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(crate) term: u64,
    pub(crate) n: u64,
    pub(crate) leader: RaftId,
}

/// See [`Request::Create`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct NewActor {
    pub(crate) actor: ActorId,
    pub(crate) nonce: u128,
    pub(crate) copies: u8,
    pub(crate) stand_in_ms: Option<u32>,
    /// The first state, and the version of its kind.
    pub(crate) state: ByteBuf,
    pub(crate) kind_version: u32,
}

/// See [`Request::HandOver`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandOverOrder {
    pub(crate) actors: Vec<ActorId>,
    pub(crate) to: NodeId,
    /// Whether they stay there although their homes are up.
    pub(crate) by_hand: bool,
}

/// See [`Request::Repair`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RepairOrder {
    pub(crate) actor: ActorId,
    pub(crate) epoch: Epoch,
    pub(crate) checkpoint: Checkpoint,
    /// The last trim that the disk must have applied. It is 0 below log level 8.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) trimmed_at: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl RepairOrder {
    /// How long fetching the copies may take while it makes progress.
    pub(crate) fn transfer_time(orders: &[Self]) -> Duration {
        transfer_time(orders.iter().fold(0, |bytes, order| order.checkpoint.length.saturating_add(bytes)))
    }
}

/// The header of a stream.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum StreamHeader {
    /// For the other's consensus, if it still runs on that disk.
    Raft { to: ToDisk, header: ByteBuf },
    /// Copies follow: their names and manifests, and, once the other end has said which it lacks, the
    /// chunks of a large one; then one [`CopiesStored`] back.
    PutCopies,
    /// One copy, please: a [`CopyHead`] or nothing, then its manifest, and those of its chunks that are asked for.
    GetCopy(CopyKey),
    /// A stream with this header, for a process that the sender cannot reach.
    Forward { to: Incarnation, header: ByteBuf },
    /// Asks for bytes of a value. A [`ValueReply`] follows.
    GetValue(ValueRequest),
}

/// See [`StreamHeader::GetValue`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ValueRequest {
    pub(crate) key: CopyKey,
    /// It may extend beyond the end of the value.
    pub(crate) range: Range<u64>,
    /// The sender's disk, if it accepts a redirection, and will serve the bytes to later readers.
    pub(crate) reader: Option<RaftId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ValueReply {
    /// The remaining frames of the stream are the bytes, which the sender has verified.
    Found,
    Missing,
    /// The process on this disk has recently asked for the same bytes.
    Redirect(RaftId),
}

/// Stands in front of a copy's manifest.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CopyHead {
    pub(crate) key: CopyKey,
}

/// All copies of a stream are durable, on this disk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CopiesStored {
    pub(crate) by: RaftId,
}

/// Writes a frame. Our own types always encode; a failure would be an empty frame, which no one decodes.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    encode_around(value, 0)
}

/// [`encode`] of something that carries so many bytes: its frame does not grow on the way.
pub(crate) fn encode_around(value: &impl Serialize, bytes: usize) -> Vec<u8> {
    let mut frame = Vec::with_capacity(bytes.saturating_add(FRAME_AROUND));
    match rmp_serde::encode::write(&mut frame, value) {
        Ok(()) => frame,
        Err(_) => Vec::new(),
    }
}

/// Reads a frame that may be anything.
pub(crate) fn decode<'a, T: Deserialize<'a>>(frame: &'a [u8]) -> Result<T, Malformed> {
    crate::msgpack::from_slice(frame).map_err(|e| Malformed(e.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_knows_who_ran_on_it_by_number_or_by_nonce() {
        let disk = DiskClaim {
            cluster_id: ClusterId([1; 16]),
            raft_id: RaftId(3),
            incarnation: Incarnation(7),
            asked: vec![40, 41],
        };
        let knows =
            |incarnation, nonce| disk.knows(&LastRun { incarnation: Incarnation(incarnation), nonce });
        assert!(knows(7, 1), "its own");
        assert!(knows(6, 1), "one before it");
        assert!(knows(9, 41), "one that could not note its admission");
        assert!(!knows(9, 42), "one that ran on a newer copy");
    }
}
