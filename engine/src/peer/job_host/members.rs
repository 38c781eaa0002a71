//! The members and actors of the cluster, as far as this peer has applied the log.

use std::sync::Arc;
use std::time::Duration;

use crate::actor::ReliableLink;
use crate::clock::moment;
use crate::id::{ActorId, Incarnation, NodeId, RaftId};
use crate::limits::MAX_LINES_PER_LOOK;
use crate::peer::calls::delivery::ReliableDelivery;
use crate::peer::job_host::JobHost;
use crate::protocol::state::{Member, Standing, State};
use crate::transport::Lane;
use crate::wire::{Answer, Request};

/// The newest process of a member.
pub(crate) struct JobMember {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) disk: RaftId,
    pub(crate) standing: Standing,
    pub(crate) is_draining: bool,
    pub(crate) is_worker: bool,
    pub(crate) votes: bool,
    pub(crate) program: u64,
    /// The highest log level that its release supports.
    #[cfg_attr(not(feature = "job"), allow(dead_code, reason = "only `Job::start` compares releases"))]
    pub(crate) level: u64,
}

/// Empty until this peer follows the log.
#[derive(Default)]
pub(crate) struct MemberSnapshot {
    /// The log index of this snapshot.
    pub(crate) index: u64,
    /// The log index at which the cluster was last restored from a savepoint, or 0.
    pub(crate) restored_at: u64,
    pub(crate) members: Vec<JobMember>,
}

impl JobHost<'_> {
    /// All members, or only those that have registered an actor kind.
    pub(crate) fn members(self, kind: Option<&str>) -> MemberSnapshot {
        let Some(consensus) = self.shared.own.consensus() else { return MemberSnapshot::default() };
        let configuration = consensus.view().configuration;
        consensus.applied().read_at(|state, index, _| {
            let members = state
                .members
                .iter()
                .filter(|(_, member)| kind.is_none_or(|kind| member.kinds.contains(kind)));
            let members = members.map(|(node, member)| {
                let software = member.software();
                JobMember {
                    node: node.clone(),
                    incarnation: member.incarnation,
                    disk: member.raft_id,
                    standing: member.standing,
                    is_draining: state.extension.draining.contains(&member.incarnation),
                    is_worker: member.is_worker(),
                    votes: configuration.votes(member.raft_id),
                    program: software.program,
                    level: software.level,
                }
            });
            MemberSnapshot {
                index,
                restored_at: state.extension.savepoints.restored_at,
                members: members.collect(),
            }
        })
    }

    /// Whether a process of the job is still up that was a member at this log index. `None` without a log.
    pub(crate) fn has_survivor_of(self, index: u64) -> Option<bool> {
        self.is_any_up(|member| member.is_worker() && member.incarnation.0 <= index)
    }

    /// Whether a process is up, and has the same program number as this one.
    pub(crate) fn runs_same_program(self, process: Incarnation) -> bool {
        self.is_any_up(|member| member.incarnation == process && member.software().program == self.program())
            == Some(true)
    }

    fn is_any_up(self, which: impl Fn(&Member) -> bool) -> Option<bool> {
        self.shared.own.state(|state| state.living().any(|(_, member)| which(member)))
    }

    /// Whether any process of this node answers within a lease.
    pub(crate) async fn ping(self, node: &NodeId) -> bool {
        let Some(dest) = self.shared.rpc.dest_of(node) else { return false };
        // Any request without an effect would do.
        let answer = self.shared.rpc.ask(&dest, &Request::ClientPort, Lane::Control, self.lease()).await;
        matches!(answer, Ok(Answer::ClientPort(_)))
    }

    /// `None` for a member that is up.
    pub(crate) fn downtime(self, node: &NodeId) -> Option<Duration> {
        self.shared.downtime.away_for(node, self.now())
    }

    pub(crate) fn member_count(self) -> usize {
        self.shared.own.state(|state| state.members.len()).unwrap_or_default()
    }

    /// Whether an actor exists and has its first checkpoint.
    pub(crate) fn is_created(self, actor: &ActorId) -> bool {
        self.shared.calls.born_life(actor).is_some()
    }

    /// Creates an actor if it does not exist and its kind is created on call, as a reliable message to it would.
    pub(crate) async fn create_on_call(self, actor: &ActorId) {
        let directory = ReliableDelivery(Arc::downgrade(&self.shared.calls));
        if directory.life_of(actor).is_none() {
            self.shared.own.timed(directory.resolve_receiver(actor.clone())).await;
        }
    }

    /// `None` if this peer follows no log.
    pub(crate) fn actor_count(self) -> Option<usize> {
        self.shared.own.state(|state| state.actors.len())
    }

    /// The log index of the newest checkpoint of the program's own actors. Scans the actor directory.
    pub(crate) fn newest_checkpoint(self) -> u64 {
        let (mut newest, mut cursor) = (0, None);
        let mut scan = |state: &State| {
            let page = Vec::from_iter(state.actors.after(cursor.as_ref()).take(MAX_LINES_PER_LOOK));
            let own = page.iter().filter(|line| !line.name.kind.starts_with("standin."));
            newest = own.map(|line| line.actor().saved_at).fold(newest, u64::max);
            cursor = page.last().map(|line| line.id());
            cursor.is_some()
        };
        while self.shared.own.state(&mut scan) == Some(true) {}
        newest
    }

    /// Waits for up to a lease until this peer has applied everything that is committed. Returns whether it has.
    pub(crate) async fn catch_up(self) -> bool {
        self.shared.reads.catch_up(moment(self.lease())).await.is_ok()
    }
}
