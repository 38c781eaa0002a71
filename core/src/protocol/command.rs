//! What goes into the Raft log, and what applying it answers.
//!
//! A proposal can be delayed or repeated, so a command that stops, deletes or reassigns something carries its
//! precondition. That is an actor's life (the index of its creation) or epoch, a checkpoint's number, a member's
//! incarnation, a session's generation, or the leader's term.
//!
//! Below log level 6, a late report of a missing copy can remove a holder whose copy has been repaired since. The copy
//! is not deleted, and the disk registers it again.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

use crate::id::{ActorId, ClusterId, Epoch, Incarnation, NodeId, RaftId};
use crate::protocol::constants::{
    MAX_CLIENT_SESSIONS, MAX_DIRECTORY_BYTES, MAX_MEMBERS, MAX_SHORT_COPY_BYTES,
};
use crate::protocol::disk_set::Disks;
use crate::protocol::level::Level;
use crate::protocol::savepoint::TakenSavepoint;

/// A change of the replicated state. `term` fields name the Raft term in which a leader decided;
/// an entry that lands in the log under another term changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// The first entry of a cluster's life.
    Found { cluster_id: ClusterId, settings: ClusterSettings },
    /// A process takes (or takes over) a node id.
    Admit(Admit),
    /// A member's lease has certainly ended.
    MarkDown { node: NodeId, incarnation: Incarnation, term: u64, silent_ms: u64 },
    /// A member that was down, and that nobody replaced, is heard of again.
    MarkUp { node: NodeId, incarnation: Incarnation, term: u64 },
    /// A member leaves in good order.
    Leave { node: NodeId, incarnation: Incarnation },
    /// A member has been away for so long, at least: others run those of its actors that wait no longer.
    TakeOver { node: NodeId, incarnation: Incarnation, term: u64, away_ms: u64 },
    /// `by` has ended activations for good, each with a durable checkpoint, so that other peers may go on with them.
    HandOver { by: Incarnation, items: Vec<HandOver> },
    /// Actors come into being at `by`. Each starts to run with its first committed checkpoint.
    Create { by: Incarnation, items: Vec<Create> },
    /// Checkpoints of actors that `by` hosts become the ones to restore from.
    Commit { by: Incarnation, items: Vec<Commit> },
    /// An actor whose handler panicked goes back to its checkpoint, under a new epoch; or not, after too many panics.
    Restart { by: Incarnation, actor: ActorId, epoch: Epoch, gives_up: bool },
    /// An actor that panicked too often is to run again.
    Revive { actor: ActorId, life: u64 },
    /// An actor ends. `life` guards against ending a namesake that was created since. Its name is free once it surely
    /// runs nowhere: when its host says so, which is `by` then, or holds no lease any more.
    Stop { actor: ActorId, life: u64, by: Option<Incarnation> },
    /// A client at `by` is to send reliably; with a session's number it goes on with that one.
    OpenSession { by: Incarnation, nonce: u128, resume: Option<u64> },
    /// Clients send no more. Receivers forget them.
    CloseSessions { sessions: Vec<u64> },
    /// Disks that hold valid copies of committed checkpoints.
    AddHolders { items: Vec<HeldCopy>, repair: bool },
    /// Disks that answered that they hold no valid copy.
    DropHolders { items: Vec<HeldCopy> },
    /// From here on entries are applied by the rules of the next level, this one.
    Raise { to: Level },
    /// Nodes that are away, each with the process that it had last, are members no more. Those that anybody may still
    /// need stay; `by_hand` a user says that they will not be needed, and their actors get another home.
    Forget { nodes: BTreeMap<NodeId, Incarnation>, by_hand: bool },
    /// A member is about to leave: it is given no more actors.
    Drain { node: NodeId, incarnation: Incarnation },
    /// `by` cannot run actors that it was given: others may.
    Decline { by: Incarnation, items: Vec<Activation> },
    /// An actor that nobody runs begins at a node, because a user wishes so.
    Assign { actor: ActorId, epoch: Epoch, to: NodeId },
    /// A client at `by` goes on with a session in place of the one that had it in that
    /// [generation](super::state::SessionExtension::generation).
    ResumeSession { by: Incarnation, nonce: u128, session: u64, generation: u64 },
    /// Sessions end, each unless a later generation than this has it. Receivers forget them.
    EndSessions { sessions: BTreeMap<u64, u64> },
    /// All members run this program. Older ones may no longer join, and what newer ones have left behind is given up.
    FinalizeProgram { program: u64 },
    /// The state at this entry is to become a savepoint, if all members declare these settings. With `is_fenced`, all
    /// later members must declare them too.
    BeginSavepoint { settings: String, is_fenced: bool },
    /// The leader's attempt to take a savepoint has succeeded, or has failed for this reason. The leader also repeats
    /// the newest success as incomplete, if it has found that no savepoint is usable.
    EndSavepoint { term: u64, outcome: Result<TakenSavepoint, String> },
    /// Frees the name of an actor whose creation has failed. It is refused if the actor has a checkpoint by now.
    CancelCreation { actor: ActorId, life: u64 },
    /// An actor has stopped itself on `by`. It is refused if a later activation has taken over from an earlier state.
    StopActivation { by: Incarnation, actor: ActorId, epoch: Epoch },
    /// Like `DropHolders`, from a peer that knows of other holders. It never removes a checkpoint's last holder.
    DropSpareHolders { items: Vec<HeldCopy> },
    /// Removes a job's values. Their names are never used for other bytes, so repeating this is harmless.
    DeleteValues { values: Vec<ActorId> },
    /// Makes the log refuse further versions of a value.
    SealValue { value: ActorId },
    /// Like `Leave`, for a member that says what its departure is for.
    Depart { node: NodeId, incarnation: Incarnation, intent: Intent },
    /// The leader is going to make these disks the voters. An empty set withdraws the plan.
    PlanVoters { voters: BTreeSet<RaftId> },
    /// Records how often the cluster's original lease is doubled. It has no effect in another term.
    ScaleLease { doublings: u8, term: u64 },
    /// Records which processes are much slower than most. It has no effect in another term.
    MarkOutliers { processes: BTreeSet<Incarnation>, term: u64 },
    /// Removes those of these copies of values that are still surplus.
    TrimCopies { items: Vec<HeldCopy> },
    /// Replaces `AddHolders` once copies have been trimmed. Both are refused after a trim that they do not know.
    AddHoldersAfterTrim { items: Vec<HeldCopy>, repair: bool, trimmed_at: u64 },
}

/// What a member's departure is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Intent {
    /// It is expected to return with its disk, so it keeps its vote like a member that is down.
    Restart,
    /// Its machine may be removed, so neither its actors nor a change of voters wait for it.
    Removal,
    /// All members may be stopping in turn. It does not leave, but goes down, and keeps its vote until it returns.
    Suspension,
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Found { .. } => f.write_str("found"),
            Command::Admit(a) => write!(f, "admit {}", a.node),
            Command::MarkDown { node, .. } => write!(f, "mark {node} down"),
            Command::MarkUp { node, .. } => write!(f, "mark {node} up"),
            Command::Leave { node, .. } => write!(f, "{node} leaves"),
            Command::TakeOver { node, .. } => write!(f, "take over from {node}"),
            Command::HandOver { items, .. } => write!(f, "hand over {}", items.len()),
            Command::Create { items, .. } => write!(f, "create {}", items.len()),
            Command::Commit { items, .. } => write!(f, "commit {}", items.len()),
            Command::Restart { actor, .. } => write!(f, "restart {actor}"),
            Command::Revive { actor, .. } => write!(f, "revive {actor}"),
            Command::Stop { actor, .. } => write!(f, "stop {actor}"),
            Command::OpenSession { by, .. } => write!(f, "open a session at {by}"),
            Command::CloseSessions { sessions } => write!(f, "close {} sessions", sessions.len()),
            Command::ResumeSession { by, session, .. } => write!(f, "resume session {session} at {by}"),
            Command::EndSessions { sessions } => write!(f, "end {} sessions", sessions.len()),
            Command::AddHolders { items, .. } | Command::AddHoldersAfterTrim { items, .. } => {
                write!(f, "add {} holders", items.len())
            }
            Command::TrimCopies { items } => write!(f, "trim {} copies", items.len()),
            Command::DropHolders { items } => write!(f, "drop {} holders", items.len()),
            Command::Raise { to } => write!(f, "raise to {to:?}"),
            Command::Forget { nodes, .. } => write!(f, "forget {} nodes", nodes.len()),
            Command::Drain { node, .. } => write!(f, "drain {node}"),
            Command::Decline { items, .. } => write!(f, "decline {}", items.len()),
            Command::Assign { actor, to, .. } => write!(f, "assign {actor} to {to}"),
            Command::FinalizeProgram { program } => write!(f, "finalize program {program}"),
            Command::BeginSavepoint { .. } => f.write_str("begin a savepoint"),
            Command::EndSavepoint { .. } => f.write_str("end a savepoint"),
            Command::CancelCreation { actor, .. } => write!(f, "cancel the creation of {actor}"),
            Command::StopActivation { actor, .. } => write!(f, "{actor} stops itself"),
            Command::DropSpareHolders { items } => write!(f, "drop {} spare holders", items.len()),
            Command::DeleteValues { values } => write!(f, "delete {} values", values.len()),
            Command::SealValue { value } => write!(f, "seal {value}"),
            Command::Depart { node, intent, .. } => write!(f, "{node} leaves ({intent:?})"),
            Command::PlanVoters { voters } => write!(f, "plan {} voters", voters.len()),
            Command::ScaleLease { doublings, .. } => write!(f, "double the lease {doublings} times"),
            Command::MarkOutliers { processes, .. } => write!(f, "mark {} outliers", processes.len()),
        }
    }
}

impl Command {
    /// Whether it may leave actors with fewer copies than they should have. Of a commit, applying it tells.
    pub fn may_thin(&self) -> bool {
        use Command as C;
        match self {
            C::Create { .. } | C::Commit { .. } | C::Restart { .. } | C::Revive { .. } => false,
            C::Stop { .. } | C::OpenSession { .. } | C::CloseSessions { .. } | C::Raise { .. } => false,
            C::ResumeSession { .. } | C::EndSessions { .. } | C::FinalizeProgram { .. } => false,
            C::BeginSavepoint { .. } | C::CancelCreation { .. } | C::StopActivation { .. } => false,
            C::DeleteValues { .. } | C::SealValue { .. } | C::ScaleLease { .. } => false,
            C::MarkOutliers { .. } | C::TrimCopies { .. } => false,
            C::AddHoldersAfterTrim { .. } => true,
            C::EndSavepoint { outcome, .. } => outcome.is_ok(),
            C::Found { .. } | C::Admit(_) | C::MarkDown { .. } | C::MarkUp { .. } | C::Leave { .. } => true,
            C::TakeOver { .. } | C::HandOver { .. } | C::AddHolders { .. } | C::DropHolders { .. } => true,
            C::DropSpareHolders { .. } | C::Depart { .. } | C::PlanVoters { .. } => true,
            C::Forget { .. } | C::Drain { .. } | C::Decline { .. } | C::Assign { .. } => true,
        }
    }

    /// Whether it may change the lines of all actors of a machine.
    pub fn may_change_many(&self) -> bool {
        use Command as C;
        match self {
            C::Admit(_) | C::MarkDown { .. } | C::MarkUp { .. } | C::Leave { .. } => true,
            C::TakeOver { .. } | C::Forget { .. } | C::Depart { .. } => true,
            C::Found { .. } | C::Create { .. } | C::Commit { .. } | C::Restart { .. } | C::Revive { .. } => {
                false
            }
            C::Stop { .. } | C::OpenSession { .. } | C::CloseSessions { .. } => false,
            C::Raise { to } => *to == Level::LARGE_DATA,
            C::ResumeSession { .. } | C::EndSessions { .. } | C::HandOver { .. } => false,
            C::AddHolders { .. } | C::DropHolders { .. } | C::Drain { .. } => false,
            C::DropSpareHolders { .. } | C::PlanVoters { .. } | C::ScaleLease { .. } => false,
            C::MarkOutliers { .. } | C::TrimCopies { .. } | C::AddHoldersAfterTrim { .. } => false,
            C::Decline { .. } | C::Assign { .. } | C::FinalizeProgram { .. } => false,
            C::BeginSavepoint { .. } | C::CancelCreation { .. } | C::StopActivation { .. } => false,
            C::DeleteValues { .. } | C::SealValue { .. } => false,
            C::EndSavepoint { outcome, .. } => outcome.is_ok(),
        }
    }

    /// Whether it may change which process runs which actor, or which processes are up.
    pub fn may_place(&self) -> bool {
        use Command as C;
        match self {
            C::Commit { .. } | C::AddHolders { .. } | C::DropHolders { .. } => false,
            C::DropSpareHolders { .. } | C::PlanVoters { .. } | C::ScaleLease { .. } => false,
            C::MarkOutliers { .. } | C::TrimCopies { .. } | C::AddHoldersAfterTrim { .. } => false,
            C::OpenSession { .. } | C::CloseSessions { .. } => false,
            C::Raise { to } => *to == Level::LARGE_DATA,
            C::ResumeSession { .. } | C::EndSessions { .. } | C::FinalizeProgram { .. } => false,
            C::BeginSavepoint { .. } => false,
            C::DeleteValues { .. } | C::SealValue { .. } => false,
            C::EndSavepoint { outcome, .. } => outcome.is_ok(),
            C::Found { .. } | C::Admit(_) | C::MarkDown { .. } | C::MarkUp { .. } | C::Leave { .. } => true,
            C::TakeOver { .. } | C::HandOver { .. } | C::Create { .. } | C::Restart { .. } => true,
            C::Depart { .. } => true,
            C::Revive { .. } | C::Stop { .. } | C::CancelCreation { .. } | C::StopActivation { .. } => true,
            C::Forget { .. } | C::Drain { .. } | C::Decline { .. } | C::Assign { .. } => true,
        }
    }
}

/// Values that all peers of a cluster share.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// How long a granted lease lasts, in milliseconds.
    pub lease_ms: u64,
    /// How many peers vote at most.
    pub max_voters: usize,
}

/// See [`Command::Admit`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admit {
    pub node: NodeId,
    pub addr: SocketAddr,
    /// The disk the process brings, if the leader found it to be the node's current one.
    pub raft_id: Option<RaftId>,
    /// Drawn once per process: the same nonce gets the first answer again.
    pub nonce: u128,
    pub kinds: BTreeSet<String>,
    pub labels: BTreeMap<String, String>,
    /// The incarnation whose lease the leader saw end; none for a node id never seen.
    pub replaces: Option<Incarnation>,
    pub term: u64,
    /// For how long, at least, nothing was heard of the incarnation that this one replaces.
    pub silent_ms: u64,
}

/// One actor of [`Command::Create`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Create {
    pub actor: ActorId,
    /// Drawn once per call of `create`: the same nonce gets the first answer again.
    pub nonce: u128,
    /// See [`ActorRecord::stand_in_ms`](super::state::ActorRecord::stand_in_ms).
    pub stand_in_ms: Option<u32>,
}

/// One actor of [`Command::HandOver`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOver {
    pub actor: ActorId,
    /// The activation that has ended.
    pub epoch: Epoch,
    /// Who is to run it. If that one cannot, it begins anew where it was.
    pub to: NodeId,
    /// Whether it stays there although its home is up.
    pub by_hand: bool,
}

/// An actor, and since which entry it is to run where it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activation {
    pub actor: ActorId,
    pub epoch: Epoch,
}

/// One checkpoint of [`Command::Commit`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    pub actor: ActorId,
    pub epoch: Epoch,
    pub checkpoint: Checkpoint,
    /// How many holders other than the host's own disk it must have. At least one, whatever stands here, where the
    /// cluster has other members and the kind wants copies at all, except for majority copies on a sole voter.
    pub required: u8,
}

/// A durable checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Checkpoint {
    pub seq: u64,
    #[serde(with = "serde_bytes")]
    pub digest: [u8; 32],
    pub length: u64,
    /// How many other peers should hold a copy. 254 means half of the voters: see `copy_rules`.
    pub copies: u8,
    /// Disks that have acknowledged a durable copy.
    pub holders: Disks,
}

impl Checkpoint {
    /// Whether a copy of it is worth asking for all at once.
    pub fn is_short(&self) -> bool {
        self.length <= MAX_SHORT_COPY_BYTES as u64
    }
}

/// One copy of one checkpoint, in [`Command::AddHolders`] and [`Command::DropHolders`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldCopy {
    pub actor: ActorId,
    pub epoch: Epoch,
    pub seq: u64,
    pub holder: RaftId,
}

/// What applying a command answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// Done; nothing more to say.
    Done,
    /// Nothing changed, for this reason.
    Refused(CommandRefused),
    /// See [`Command::Admit`].
    Admitted(Admission),
    /// Its number ([`Command::OpenSession`]), or its generation ([`Command::ResumeSession`]).
    Session(u64),
    /// One answer per item of [`Command::Create`], [`Command::Commit`] or [`Command::HandOver`].
    Items(Vec<Result<Epoch, CommandRefused>>),
}

/// A process's place in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Admission {
    pub incarnation: Incarnation,
    pub raft_id: RaftId,
}

/// Why applying a command changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandRefused {
    #[error("the decision was made in another term")]
    OtherTerm,
    #[error("a newer incarnation was admitted")]
    NewerIncarnation,
    #[error("no such member, or it has a different incarnation")]
    NoSuchMember,
    #[error(
        "the cluster has reached its limit of {MAX_MEMBERS} members: forget members that will not return"
    )]
    TooManyMembers,
    #[error("the cluster already exists")]
    Founded,
    #[error("the bootstrapping peer is not a member yet")]
    NotFounded,
    #[error("there is no such actor")]
    NoSuchActor,
    #[error("an actor with that name already exists")]
    AlreadyExists,
    #[error("the epoch is older than the actor's current epoch")]
    StaleEpoch,
    #[error("not newer than the committed checkpoint")]
    OldSeq,
    #[error("there is no such session, or it was closed")]
    NoSuchSession,
    #[error("the cluster has reached its limit of {MAX_CLIENT_SESSIONS} open sessions: close some")]
    TooManySessions,
    #[error("too few copies are on disks of current members")]
    TooFewCopies,
    #[error(
        "the actor directory has reached its limit of {MAX_DIRECTORY_BYTES} bytes: stop some actors first"
    )]
    TooManyActors,
    #[error("it is up; let it leave first")]
    StillUp,
    #[error("actors have their only copy on its disk: restart it, or stop those actors")]
    OnlyCopy,
    #[error("no other live peer hosts the kinds of all its actors")]
    NoOtherHost,
    #[error("another client has taken over the session")]
    SessionTaken,
    #[error("the node id differs from a member's only in letter case")]
    AlmostSameName,
    #[error("the members do not have the same settings for savepoints")]
    OtherSavepointSettings,
}
