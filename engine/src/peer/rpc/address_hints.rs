//! Where processes are of which the member table cannot tell yet: after a power cut nobody is admitted before enough
//! have voted, and they may all have other addresses than before.

use std::net::SocketAddr;
use std::sync::Mutex;

use crate::id::{NodeId, RaftId};
use crate::limits::{MAX_MEMBERS, MAX_PLACES_TOLD};
use crate::util::collections::VecMap;
use crate::util::lock::lock;
use crate::wire::ProcessAddress;

/// Where processes accept connections, and on which disks they run. Addresses to try, and no more: who is there shows
/// its certificate.
#[derive(Default)]
pub(crate) struct AddressHints(Mutex<VecMap<NodeId, KnownAddress>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KnownAddress {
    disk: RaftId,
    addr: SocketAddr,
    /// Whether the process has said so itself.
    first_hand: bool,
}

impl AddressHints {
    /// A process has said hello.
    pub(crate) fn learn(&self, node: &NodeId, disk: RaftId, addr: SocketAddr) {
        self.insert(node, KnownAddress { disk, addr, first_hand: true });
    }

    /// Others have told where it is. What it has said itself counts more.
    pub(crate) fn hear_of(&self, places: Vec<ProcessAddress>) {
        for ProcessAddress { node, disk, addr } in places.into_iter().take(MAX_PLACES_TOLD) {
            if lock(&self.0).get(&node).is_none_or(|known| !known.first_hand) {
                self.insert(&node, KnownAddress { disk, addr, first_hand: false });
            }
        }
    }

    fn insert(&self, node: &NodeId, known: KnownAddress) {
        let mut all = lock(&self.0);
        if all.len() >= MAX_MEMBERS && !all.contains_key(node) {
            // Only what a process has said itself takes the place of hearsay.
            if !known.first_hand {
                return;
            }
            let hearsay = all.iter().find(|(_, other)| !other.first_hand);
            let Some(hearsay) = hearsay.map(|(node, _)| node.clone()) else { return };
            all.remove(&hearsay);
        }
        all.insert(node.clone(), known);
    }

    /// A node's disk and address.
    pub(crate) fn get(&self, node: &NodeId) -> Option<(RaftId, SocketAddr)> {
        lock(&self.0).get(node).map(|known| (known.disk, known.addr))
    }

    /// All addresses; first those of which the processes themselves have told.
    pub(crate) fn addrs(&self) -> Vec<SocketAddr> {
        let all = lock(&self.0);
        let of = |first_hand| move |known: &&KnownAddress| known.first_hand == first_hand;
        all.values().filter(of(true)).chain(all.values().filter(of(false))).map(|known| known.addr).collect()
    }

    /// Some of those that have told themselves where they are, beginning anywhere: who asks often hears of all.
    pub(crate) fn tell(&self, from: u64) -> Vec<ProcessAddress> {
        let all = lock(&self.0);
        let place = |(node, known): (&NodeId, &KnownAddress)| ProcessAddress {
            node: node.clone(),
            disk: known.disk,
            addr: known.addr,
        };
        let told: Vec<ProcessAddress> = all.iter().filter(|(_, known)| known.first_hand).map(place).collect();
        some(told, MAX_PLACES_TOLD, from)
    }

    /// Forgets a node that the member table knows to be on this disk, at this address, or on a newer disk.
    pub(crate) fn forget(&self, node: &NodeId, disk: RaftId, addr: SocketAddr) {
        let mut all = lock(&self.0);
        if all.get(node).is_some_and(|known| known.disk < disk || known.addr == addr) {
            all.remove(node);
        }
    }
}

/// So many of them, from any on.
pub(crate) fn some<T>(mut all: Vec<T>, most: usize, from: u64) -> Vec<T> {
    if all.len() > most {
        let from = from.checked_rem(u64::try_from(all.len()).unwrap_or(u64::MAX)).unwrap_or(0);
        all.rotate_left(usize::try_from(from).unwrap_or(0));
        all.truncate(most);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn place(n: u16, port: u16) -> ProcessAddress {
        ProcessAddress {
            node: NodeId::new(format!("w{n}")).unwrap(),
            disk: RaftId(n.into()),
            addr: ([10, 0, 0, 1], port).into(),
        }
    }

    #[test]
    fn hearsay_is_bounded_and_never_stands_against_what_a_process_said_itself() {
        let learned = AddressHints::default();
        let own = place(0, 1);
        learned.learn(&own.node, own.disk, own.addr);
        learned.hear_of((0..u16::MAX).map(|n| place(n, 2)).collect());
        assert_eq!(learned.get(&own.node), Some((own.disk, own.addr)));
        assert_eq!(learned.addrs().len(), MAX_PLACES_TOLD, "of one answer only so many count");
        for n in 0..u16::MAX {
            learned.hear_of(vec![place(n, 3)]);
        }
        assert_eq!(learned.addrs().len(), MAX_MEMBERS);
        let late = place(u16::MAX, 4);
        learned.learn(&late.node, late.disk, late.addr);
        assert_eq!(learned.addrs().len(), MAX_MEMBERS);
        assert_eq!(learned.tell(0), [own, late], "only what is known at first hand goes on");
    }

    #[test]
    fn who_asks_often_hears_of_all() {
        let learned = AddressHints::default();
        let all: Vec<ProcessAddress> = (0..300).map(|n| place(n, n)).collect();
        all.iter().for_each(|place| learned.learn(&place.node, place.disk, place.addr));
        let told: BTreeSet<u16> = (0..300)
            .step_by(MAX_PLACES_TOLD)
            .flat_map(|from| learned.tell(from))
            .map(|p| p.addr.port())
            .collect();
        assert_eq!(told.len(), all.len());
    }
}
