//! What a job does about actors that do not run.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::id::ActorId;
use crate::limits::MAX_LINES_PER_LOOK;
use crate::peer::actor_blockers::{describe_stall, stall_check};
use crate::peer::job_host::JobHost;
use crate::protocol::command::Command;
use crate::protocol::stalled_actors::{ActorStall, StallCheck};
use crate::protocol::state::Standing;
use crate::protocol::values::VALUE_KIND;
use crate::task::join_all;

/// The number of actors that are examined, and moved concurrently.
const ADOPTIONS_IN_FLIGHT: usize = 256;

impl JobHost<'_> {
    /// Explains why a job cannot continue without this actor, if it is lost or has failed.
    pub(crate) fn describe_dead_actor(self, actor: &ActorId) -> Option<String> {
        self.shared.own.state(|state| {
            let stall = stall_check(state).of(&state.actors.line(actor)?)?;
            let (awaited, advice) = describe_stall(actor, &stall);
            matches!(stall, ActorStall::Lost | ActorStall::Failed)
                .then(|| format!("it needs {awaited}. {advice}"))
        })?
    }

    fn describe_first_dead(self, actors: &[ActorId]) -> Option<String> {
        actors.iter().find_map(|actor| self.describe_dead_actor(actor))
    }

    /// Describes an actor that a call of this process has found lost or failed, if it still is.
    pub(crate) fn called_dead_actor(self) -> Option<String> {
        self.describe_first_dead(&self.shared.calls.dead_actors.called())
    }

    /// Describes an actor that this process has called, and that has been lost or failed since before it started. A
    /// program that repairs its actors when it starts thus gets one restart to do so.
    #[cfg_attr(not(feature = "job"), allow(dead_code, reason = "only `Job::start` ends its process"))]
    pub(crate) async fn unrepaired_actor(self) -> Option<String> {
        let called = self.shared.calls.dead_actors.called_after_restart();
        self.describe_first_dead(&tokio::time::timeout(self.lease(), called).await.ok()??)
    }

    /// Whether the only actors that do not run are lost or failed ones of the program, and this process has sent them
    /// nothing. Scans the actor directory.
    #[cfg_attr(not(feature = "job"), allow(dead_code, reason = "only `Job::start` ends its process"))]
    pub(crate) fn has_only_unused_dead_actors(self) -> bool {
        let needed = self.shared.calls.dead_actors.needed();
        let mut may_wait = self.describe_first_dead(&needed).is_some()
            || self.shared.hosting.restores.is_busy()
            || self.shared.calls.stalled_receiver_cause().is_some();
        let (mut cursor, mut has_more, mut has_unused) = (None, true, false);
        while has_more && !may_wait {
            let next = self.shared.own.state(|state| {
                stall_check(state).scan(cursor.as_ref(), MAX_LINES_PER_LOOK, |line, stall| match stall {
                    ActorStall::Lost if line.name.kind == VALUE_KIND => {}
                    ActorStall::Lost | ActorStall::Failed if !line.name.kind.starts_with("standin.") => {
                        has_unused = true;
                    }
                    _ => may_wait = true,
                })
            });
            cursor = next.flatten();
            has_more = cursor.is_some();
        }
        has_unused && !may_wait
    }

    /// Starts the actors here that wait for a member that left at least `away` ago.
    pub(crate) async fn adopt_actors_of_departed(self, away: Duration) {
        let own = &self.shared.own;
        let left = self.members(None).members.into_iter().filter(|member| member.standing == Standing::Left);
        let departed: BTreeSet<_> =
            left.map(|member| member.node).filter(|node| self.downtime(node) >= Some(away)).collect();
        let (mut cursor, mut has_more) = (None, !departed.is_empty());
        while has_more && self.holds_lease() {
            let mut moves = vec![];
            let next = own.state(|state| {
                let check = StallCheck::new(state, |node, _| departed.contains(node));
                check.scan(cursor.as_ref(), ADOPTIONS_IN_FLIGHT, |line, stall| {
                    let actor = line.id();
                    if matches!(stall, ActorStall::AwaitsMachine(_))
                        && state.able_host(&actor, &own.node).is_some()
                    {
                        moves.push(Command::Assign { actor, epoch: line.epoch, to: own.node.clone() });
                    }
                })
            });
            cursor = next.flatten();
            has_more = cursor.is_some();
            // The caller repeats this, so a failed proposal needs no handling.
            join_all(moves.into_iter().map(|assign| self.shared.rpc.propose(assign, own.lease()))).await;
            tokio::task::yield_now().await;
        }
    }
}
