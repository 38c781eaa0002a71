//! Takes an actor away from a peer that is much slower than most.
//!
//! A graceful move needs this peer's lease, log and disk, which are what is slow. Ending the activation without a final
//! checkpoint needs none of them, so this is only for actors that lose nothing in a failover.

use std::sync::Arc;

use crate::id::{ActorId, Epoch, NodeId};
use crate::peer::hosting::Hosting;
use crate::protocol::command::{Command, HandOver};
use crate::protocol::delays::healthier;
use crate::protocol::state::{Member, State};

impl Hosting {
    /// Runs for as long as the actor's current activation does.
    pub(crate) async fn abandon_when_slow(self: Arc<Self>, actor: ActorId) {
        let Some((by, epoch)) = self.own.incarnation().zip(self.host.running(&actor)) else { return };
        while self.own.pause(self.own.timing.heartbeat).await && self.host.running(&actor) == Some(epoch) {
            let Some(to) = self.healthier_host(&actor) else { continue };
            crate::info!(%actor, %to, "this machine is slow; moving an actor away");
            self.host.supersede(&actor, Epoch(epoch.0 + 1));
            let items = vec![HandOver { actor, epoch, to, by_hand: true }];
            return self.rpc.propose_until_moot(Command::HandOver { by, items }).await;
        }
    }

    /// A clearly healthier member that can run an actor, if this one is an outlier. The leader comes first, because the
    /// log here may be too old to show who else is up.
    fn healthier_host(&self, actor: &ActorId) -> Option<NodeId> {
        let own = &self.own;
        let slow = own.slowness.is_outlier(&own.node).then(|| own.slowness.slow_members())?;
        let leader = own.consensus()?.newest_leader();
        let choose = |s: &State| {
            let program = s.members.get(&own.node)?.software().program;
            let is_able = |(node, member): &(&NodeId, &Member)| {
                s.able_host(actor, node).is_some() && member.software().program >= program
            };
            let mut able = Vec::from_iter(s.living().filter(is_able));
            able.sort_by_key(|(_, member)| Some(member.raft_id) != leader);
            healthier(&slow, &own.node, able.into_iter().map(|(node, _)| node), own.timing.heartbeat).cloned()
        };
        own.state(choose)?
    }
}
