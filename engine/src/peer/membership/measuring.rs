//! Takes this peer's measurements of its own delays, once per heartbeat.

use std::sync::Arc;

use crate::id::NodeId;
use crate::peer::own_process::disk_health::DiskWatch;
use crate::peer::shared::Shared;
use crate::transport::Lane;
use crate::util::lock::lock;
use crate::wire::Request;

/// The number of members with which a slow round trip to the leader is compared. One of them may be slow itself.
const COMPARED: usize = 2;

impl Shared {
    pub(super) fn measure(self: &Arc<Self>, disk: &DiskWatch) {
        let (slowness, has_lease) = (&self.own.slowness, self.gate.is_open());
        let (passed, needs_comparison) = {
            let mut meter = lock(&slowness.meter);
            (meter.tick(self.own.now(), disk.sync_time(), has_lease), meter.needs_comparison())
        };
        if has_lease {
            lock(&slowness.silences).advance(passed, |node| self.own.is_member_distant(node));
        }
        if needs_comparison {
            self.neighbors()
                .into_iter()
                .for_each(|node| self.own.spawn(self.clone().measure_round_trip(node)));
        }
    }

    /// The next members by name, without the leader.
    fn neighbors(&self) -> Vec<NodeId> {
        let leader = self.own.consensus().and_then(|consensus| consensus.leader());
        let mut others: Vec<NodeId> = self
            .own
            .state(|s| {
                let others =
                    s.living().filter(|(node, m)| **node != self.own.node && Some(m.raft_id) != leader);
                others.map(|(node, _)| node.clone()).collect()
            })
            .unwrap_or_default();
        let before = others.partition_point(|node| *node < self.own.node);
        others.rotate_left(before);
        others.truncate(COMPARED);
        others
    }

    async fn measure_round_trip(self: Arc<Self>, node: NodeId) {
        let (Some(dest), sent) = (self.rpc.dest_of(&node), self.own.now()) else { return };
        if self.rpc.ask(&dest, &Request::ClientPort, Lane::Control, self.own.lease()).await.is_ok() {
            lock(&self.own.slowness.meter).note_round_trip(self.own.now().since(sent), false);
        }
    }
}
