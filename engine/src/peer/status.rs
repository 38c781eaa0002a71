//! What a user can see of a peer and, through it, of the cluster.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

use crate::clock::moment;
use crate::id::{ActorId, Epoch, Incarnation, NodeId, RaftId};
use crate::limits::{CONDITION_POLL, CONDITION_REST};
use crate::peer::Peer;
use crate::peer::missing_majority::obstacle_of;
use crate::peer::own_process::Phase;
use crate::protocol::actor_table::{ActorTable, PackedEntry};
use crate::protocol::copy_rules::{self, CopyRules};
use crate::protocol::state::{Standing, State};
use crate::report::PhaseStatus;
use crate::util::collections::{CollectMap, VecMap};
use crate::util::text::escape;

impl From<Phase> for PhaseStatus {
    fn from(phase: Phase) -> Self {
        match phase {
            Phase::Joining => PhaseStatus::Joining,
            Phase::Member => PhaseStatus::Member,
            Phase::Retired { .. } => PhaseStatus::Retired,
            Phase::Stopped => PhaseStatus::Stopped,
            Phase::Failed(why) => PhaseStatus::Failed(why),
        }
    }
}

/// A snapshot of one peer's state and of its view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// This peer's node id.
    pub node: NodeId,
    /// The address that other peers connect to: the advertised address if one is set, and otherwise the listen address.
    pub addr: Option<SocketAddr>,
    /// The membership phase of this peer.
    pub phase: PhaseStatus,
    /// This peer's incarnation, or `None` until it has been admitted.
    pub incarnation: Option<Incarnation>,
    /// The Raft id of this peer's disk, or `None` until the peer has been admitted.
    pub raft_id: Option<RaftId>,
    /// Whether this peer holds its lease. Its actors run only while it does.
    pub holds_lease: bool,
    /// The current leader, if this peer knows of one.
    pub leader: Option<NodeId>,
    /// Whether this peer considers itself the leader.
    pub leads: bool,
    /// The Raft term.
    pub term: u64,
    /// The index of the last log entry that this peer has applied.
    pub applied: u64,
    /// All members.
    pub members: BTreeMap<NodeId, MemberStatus>,
    /// Whether a change of voters is in progress (Raft's joint consensus).
    pub joint: bool,
    /// The number of actors in the actor directory.
    pub actors: usize,
    /// The number of actors that run on this peer.
    pub actors_here: usize,
    /// The number of actors whose checkpoint has no remaining copy.
    pub actors_lost: usize,
    /// The number of actors whose host is up.
    pub actors_hosted: usize,
    /// The number of under-replicated checkpoints, which have too few copies on other live peers.
    pub short_of_copies: usize,
    /// The number of calls that wait on this peer, either for an unavailable actor or behind other calls in flight to a
    /// busy actor.
    pub calls_held: usize,
}

/// The status of one member, as recorded in the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The member's newest incarnation.
    pub incarnation: Incarnation,
    /// The Raft id of that incarnation's disk.
    pub raft_id: RaftId,
    /// The address on which the member accepts connections from other peers.
    pub addr: SocketAddr,
    /// Whether the member is up, is down or has left.
    pub standing: Standing,
    /// Whether the member is a voter.
    pub votes: bool,
    /// The number of actors whose home is this member, wherever they currently run.
    pub actors: usize,
}

/// One actor's entry in the actor directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActorStatus {
    /// The actor's name.
    pub id: ActorId,
    /// The node that the actor belongs to.
    pub home: NodeId,
    /// The incarnation that currently hosts the actor, if any.
    pub host: Option<Incarnation>,
    /// The epoch of the actor's current activation.
    pub epoch: Epoch,
    /// The epoch and sequence number of the actor's newest committed checkpoint.
    pub checkpoint: Option<(Epoch, u64)>,
    /// The Raft ids of the disks that store that checkpoint.
    pub holders: Vec<RaftId>,
    /// Whether all copies of that checkpoint are lost.
    pub lost: bool,
}

/// The error returned when waiting for a condition fails, or when a peer cannot leave cleanly.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// The deadline expired before the condition was met. No other error occurred. Contains the peer's last status.
    #[error("not within the deadline{}", .0.shortcoming())]
    Deadline(Box<Status>),
    /// This peer was retired, because a newer process has taken over its node id.
    #[error("this peer was retired by a newer process with the same node id")]
    Retired,
    /// This peer has failed and cannot continue. The message gives the reason.
    #[error("this peer cannot continue: {0}")]
    Failed(String),
    /// This peer is not a member of the cluster.
    #[error("this peer is not a member")]
    NotMember,
    /// The cluster did not commit the request in time.
    #[error("{0}")]
    Undecided(String),
    /// A handler of this actor awaited an operation that waits for the handler, which would deadlock. The operation was
    /// not started.
    #[error(
        "not done: {0} asks in its own handler, which must return first; make this call from a separate task"
    )]
    OwnHandler(ActorId),
    /// This peer has left, but the latest changes of some actors could not be saved, or could not be saved in time.
    /// Those actors resume from their previous checkpoints.
    #[error("this peer has left, but the latest changes of {} are lost: {}", escape(&names(.actors)), escape(.why))]
    Undone {
        /// The actors whose changes were lost.
        actors: Vec<ActorId>,
        /// The reason why the first of these actors could not be saved.
        why: String,
    },
    /// This peer has been drained, but some actors could not move in time, and wait for it to return.
    #[error("{} could not move in time; restart the drained peer, or forget it", escape(&names(.actors)))]
    Stranded {
        /// The actors that do not run.
        actors: Vec<ActorId>,
    },
}

/// There may be thousands.
fn names(actors: &[ActorId]) -> String {
    match actors {
        [] => String::new(),
        [one] => one.to_string(),
        [first, rest @ ..] => format!("{first} and {} more", rest.len()),
    }
}

impl Status {
    /// What may be the reason why something did not come true, in words.
    fn shortcoming(&self) -> String {
        if let Some(why) = obstacle_of(self) {
            return format!(": {why}");
        }
        let voters: Vec<&str> =
            self.members.iter().filter(|(_, member)| member.votes).map(|(node, _)| node.as_str()).collect();
        match &self.phase {
            PhaseStatus::Joining => {
                ": this peer has not found a leader to admit it; its log shows the peers it waits for".into()
            }
            PhaseStatus::Member if !self.holds_lease => {
                format!(
                    ": this peer has no lease; a majority of the voters ({}) must answer",
                    voters.join(", ")
                )
            }
            phase => format!(
                "; this peer was {phase:?}, with {} members and {} actors",
                self.members.len(),
                self.actors
            ),
        }
    }
}

impl Peer {
    /// Returns this peer's current status. This method scans the whole actor directory.
    pub fn status(&self) -> Status {
        let shared = &self.shared;
        let consensus = shared.own.consensus();
        let view = consensus.as_ref().map(|c| c.view());
        let place = shared.own.admission();
        let mut status = Status {
            node: shared.own.node.clone(),
            addr: shared.rpc.transport().map(|t| t.advertised_addr()),
            phase: PhaseStatus::from(shared.own.phase.borrow().clone()),
            incarnation: place.map(|p| p.incarnation),
            raft_id: place.map(|p| p.raft_id),
            holds_lease: shared.gate.is_open(),
            leader: None,
            leads: view.as_ref().is_some_and(|v| v.leads()),
            term: view.as_ref().map_or(0, |v| v.term),
            applied: consensus.as_ref().map_or(0, |c| c.applied().read_at(|_, index, _| index)),
            members: BTreeMap::new(),
            joint: view.as_ref().is_some_and(|v| v.configuration.voters.len() > 1),
            actors: 0,
            actors_here: shared.hosting.host.count(),
            actors_lost: 0,
            actors_hosted: 0,
            short_of_copies: 0,
            calls_held: shared.calls.held(),
        };
        if let (Some(consensus), Some(view)) = (consensus, view) {
            let (actors, rules) = consensus.applied().read_with_voters(|s, voters| {
                note_members(&mut status, s, &view);
                (s.actors.clone(), CopyRules::of(s, voters))
            });
            // To look at all lines takes a while, and heartbeats would wait for it.
            count_actors(&mut status, &actors, &rules);
        }
        status
    }

    /// Returns all entries of this peer's copy of the actor directory, sorted by name.
    pub fn actors(&self) -> Vec<ActorStatus> {
        let line = |line: PackedEntry<'_>| {
            let a = line.actor();
            ActorStatus {
                id: line.id(),
                home: a.home,
                host: a.host,
                epoch: a.epoch,
                checkpoint: a.checkpoint.as_ref().map(|(epoch, c)| (*epoch, c.seq)),
                holders: a.checkpoint.into_iter().flat_map(|(_, c)| c.holders).collect(),
                lost: a.lost,
            }
        };
        let actors = self.shared.own.state(|s| s.actors.clone()).unwrap_or_default();
        let mut all: Vec<_> = actors.iter().map(line).collect();
        all.sort_unstable_by(|a: &ActorStatus, b| a.id.cmp(&b.id));
        all
    }

    /// Waits until `condition` returns `true` for this peer's [`Status`].
    ///
    /// The status is polled every 10 ms. If a large actor directory makes polling slow, the interval grows so that
    /// polling uses at most one sixth of a thread.
    ///
    /// # Errors
    /// Returns [`WaitError`] if the condition is not met within `deadline`, or if this peer stops, fails or is retired.
    pub async fn wait_until(
        &self,
        mut condition: impl FnMut(&Status) -> bool,
        deadline: Duration,
    ) -> Result<(), WaitError> {
        let (end, mut has_ended) = (moment(deadline), false);
        loop {
            let looked_at = Instant::now();
            let status = self.status();
            if condition(&status) {
                return Ok(());
            }
            match &status.phase {
                PhaseStatus::Retired => return Err(WaitError::Retired),
                PhaseStatus::Failed(why) => return Err(WaitError::Failed(why.clone())),
                _ if has_ended => return Err(WaitError::NotMember),
                _ if Instant::now() >= end => return Err(WaitError::Deadline(Box::new(status))),
                _ => {}
            }
            let rest = looked_at.elapsed().saturating_mul(CONDITION_REST);
            let until = end.min(Instant::now() + rest.max(CONDITION_POLL));
            let rest = pin!(async { tokio::time::sleep_until(until).await });
            has_ended = self.shared.own.timed(rest).await.is_none();
        }
    }
}

fn note_members(status: &mut Status, state: &State, view: &crate::raft::View) {
    status.leader = view.leader.and_then(|id| state.disk(id)).map(|(node, _)| node.clone());
    status.members = state
        .members
        .iter()
        // Programs count the members to learn how many machines have joined.
        .filter(|(_, m)| !m.is_unclaimed_seat())
        .map(|(node, m)| {
            let member = MemberStatus {
                incarnation: m.incarnation,
                raft_id: m.raft_id,
                addr: m.addr,
                standing: m.standing,
                votes: view.configuration.votes(m.raft_id),
                actors: 0,
            };
            (node.clone(), member)
        })
        .collect_map();
}

fn count_actors(status: &mut Status, actors: &ActorTable, rules: &CopyRules) {
    let living = status.members.values().filter(|m| m.standing == Standing::Up);
    let hosts: VecMap<Incarnation, RaftId> = living.map(|m| (m.incarnation, m.raft_id)).collect_map();
    let disks: std::collections::BTreeSet<RaftId> = hosts.values().copied().collect();
    status.actors = actors.len();
    for actor in actors.iter() {
        if let Some(home) = status.members.get_mut(actor.home) {
            home.actors += 1;
        }
        let own = actor.host.and_then(|host| hosts.get(&host));
        status.actors_hosted += usize::from(own.is_some() || (actor.is_value() && !actor.lost()));
        status.actors_lost += usize::from(actor.lost());
        if !actor.is_unborn() {
            let (copies, holders) = actor.copies();
            let others = holders.clone().filter(|disk| disks.contains(disk) && Some(disk) != own).count();
            let wanted = (copy_rules::count(copies) + usize::from(actor.is_value()))
                .min(disks.len().saturating_sub(usize::from(own.is_some())));
            status.short_of_copies += usize::from(others < wanted || rules.shortfall(copies, holders) > 0);
        }
    }
}
