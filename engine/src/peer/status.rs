//! What a user can see of a peer and, through it, of the cluster.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

use crate::clock::moment;
use crate::collections::{CollectMap, VecMap};
use crate::id::{ActorId, Epoch, Incarnation, NodeId, RaftId};
use crate::limits::{CONDITION_POLL, CONDITION_REST};
use crate::peer::Peer;
use crate::peer::missing_majority::obstacle_of;
use crate::peer::own_process::Phase;
use crate::protocol::actor_table::{ActorTable, PackedEntry};
use crate::protocol::state::{Standing, State};
use crate::report::PhaseStatus;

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

/// A snapshot of what one peer knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// This peer's node id.
    pub node: NodeId,
    /// Where others find it: the address that it advertises, or else the one that it listens on.
    pub addr: Option<SocketAddr>,
    /// Whether this process is a member.
    pub phase: PhaseStatus,
    /// Which process of its node this is, once admitted.
    pub incarnation: Option<Incarnation>,
    /// Which disk this is, once admitted.
    pub raft_id: Option<RaftId>,
    /// Whether this peer holds its lease, and so its actors run.
    pub holds_lease: bool,
    /// Who leads, as far as this peer knows.
    pub leader: Option<NodeId>,
    /// Whether this peer believes to lead.
    pub leads: bool,
    /// The Raft term.
    pub term: u64,
    /// The last log index applied here.
    pub applied: u64,
    /// All members.
    pub members: BTreeMap<NodeId, MemberStatus>,
    /// Whether a change of voters is under way.
    pub joint: bool,
    /// Actors in the directory.
    pub actors: usize,
    /// Actors that run on this peer.
    pub actors_here: usize,
    /// Actors of which no copy is left.
    pub actors_lost: usize,
    /// Actors that run on some peer now.
    pub actors_hosted: usize,
    /// Checkpoints with fewer copies on other living peers than they should have.
    pub short_of_copies: usize,
    /// Calls of this peer that wait for an actor that is away, or for others under way to a busy one.
    pub calls_held: usize,
}

/// One member, as the directory has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its newest process.
    pub incarnation: Incarnation,
    /// That one's disk.
    pub raft_id: RaftId,
    /// Where it accepts connections.
    pub addr: SocketAddr,
    /// Up, down or left.
    pub standing: Standing,
    /// Whether it votes.
    pub votes: bool,
    /// Actors that live there.
    pub actors: usize,
}

/// One actor's line in the directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActorStatus {
    /// Its name.
    pub id: ActorId,
    /// Where it belongs.
    pub home: NodeId,
    /// Who runs it now.
    pub host: Option<Incarnation>,
    /// Under which activation.
    pub epoch: Epoch,
    /// The epoch and number of its newest committed checkpoint.
    pub checkpoint: Option<(Epoch, u64)>,
    /// The disks that hold it.
    pub holders: Vec<RaftId>,
    /// Whether none is left.
    pub lost: bool,
}

/// A condition that did not come true.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// Not within the deadline. Nothing else is wrong.
    #[error("not within the deadline{}", .0.shortcoming())]
    Deadline(Box<Status>),
    /// A newer process has this node id.
    #[error("this peer was retired by a newer process of its node id")]
    Retired,
    /// This peer cannot go on.
    #[error("this peer cannot go on: {0}")]
    Failed(String),
    /// This peer is no member.
    #[error("this peer is not a member")]
    NotMember,
    /// The log did not decide in time.
    #[error("{0}")]
    Undecided(String),
    /// One of this peer's actors asked in its own handler, and waits: each would wait for the other. Nothing was done.
    #[error(
        "not done: {0} asks in its own handler, which has to end first; ask in a task of its own, and return"
    )]
    OwnHandler(ActorId),
    /// This peer has left, and what some of its actors did last could not be saved, or not in time: they go on from
    /// their last checkpoints. The text says why for the first of them.
    #[error("left, and what {} did last is undone: {why}", names(.actors))]
    Undone {
        /// Those actors.
        actors: Vec<ActorId>,
        /// Why.
        why: String,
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
                ": it has found no leader that lets it in; its log says whom it waits for".into()
            }
            PhaseStatus::Member if !self.holds_lease => {
                format!(": this peer has no lease; a majority of {} must answer", voters.join(", "))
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
    /// What this peer knows now. Costs a walk over the directory.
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
            let actors = consensus.applied().read(|s| {
                note_members(&mut status, s, &view);
                s.actors.clone()
            });
            // To look at all lines takes a while, and heartbeats would wait for it.
            count_actors(&mut status, &actors);
        }
        status
    }

    /// The directory as applied here, in order of the names.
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

    /// Waits until a condition on this peer's [`Status`] holds. Looks every 10 ms; where a look takes long, because the
    /// directory is large, seldom enough that looks take a sixth of one thread at most.
    ///
    /// # Errors
    /// [`WaitError`] if it does not within `deadline`, or this peer cannot go on.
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

fn count_actors(status: &mut Status, actors: &ActorTable) {
    let living = status.members.values().filter(|m| m.standing == Standing::Up);
    let hosts: VecMap<Incarnation, RaftId> = living.map(|m| (m.incarnation, m.raft_id)).collect_map();
    let disks: std::collections::BTreeSet<RaftId> = hosts.values().copied().collect();
    status.actors = actors.len();
    for actor in actors.iter() {
        if let Some(home) = status.members.get_mut(actor.home) {
            home.actors += 1;
        }
        let own = actor.host.and_then(|host| hosts.get(&host));
        status.actors_hosted += usize::from(own.is_some());
        status.actors_lost += usize::from(actor.lost());
        if !actor.is_unborn() {
            let (copies, mut holders) = actor.copies();
            let others = holders.by_ref().filter(|disk| disks.contains(disk) && Some(disk) != own).count();
            let wanted = usize::from(copies).min(disks.len().saturating_sub(usize::from(own.is_some())));
            status.short_of_copies += usize::from(others < wanted);
        }
    }
}
