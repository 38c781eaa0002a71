//! Clusters in which some machines are stable.

use standin::Builder;
use standin::testing::Cluster;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Marks the processes with these numbers as stable, counting them in the order in which they start.
pub fn stable_starts(numbers: Range<usize>) -> impl Fn(Builder) -> Builder + Send + Sync + 'static {
    let started = AtomicUsize::new(0);
    move |peer| peer.stable(numbers.contains(&started.fetch_add(1, Ordering::Relaxed)))
}

/// The members that vote, as the peer `seen_by` knows them, in ascending order.
pub fn voters(cluster: &Cluster, seen_by: usize) -> Vec<usize> {
    let members = cluster.peer(seen_by).status().members;
    let mut voters: Vec<usize> =
        members.iter().filter(|(_, member)| member.votes).map(|(node, _)| cluster.index(node)).collect();
    voters.sort_unstable();
    voters
}

/// The members that hold the newest checkpoint of each actor, as the peer `seen_by` knows them.
pub fn all_holders(cluster: &Cluster, seen_by: usize) -> Vec<Vec<usize>> {
    let members = cluster.peer(seen_by).status().members;
    let holders = |actor: standin::ActorStatus| {
        let holding = members.iter().filter(|(_, member)| actor.holders.contains(&member.raft_id));
        holding.map(|(node, _)| cluster.index(node)).collect()
    };
    cluster.peer(seen_by).actors().into_iter().map(holders).collect()
}
