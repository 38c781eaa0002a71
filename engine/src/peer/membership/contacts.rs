//! Where a peer looks for its cluster: at addresses that it was told, and at those behind names. Names are looked up
//! again whenever somebody is looked for, because a machine that was replaced may have another address.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use tokio::sync::Notify;

use crate::limits::{
    CONTACT_LOOK_UP, GREET_EVERY, JOIN_DEADLINE, MAX_ASKED_AT_ONCE, MAX_CONTACT_ADDRESSES, MAX_NAMES_AT_ONCE,
};
use crate::peer::rpc::address_hints::some;
use crate::peer::shared::Shared;
use crate::protocol::state::Standing;
use crate::raft::Consensus;
use crate::transport::{Dest, Lane, Refusal, RequestError};
use crate::util::collections::VecMap;
use crate::util::lock::lock;
use crate::wire::Request;

/// Finds the addresses behind a `host:port`.
pub(crate) type Resolver =
    Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync>;

/// Asks the system. That may take half a minute, and keeps a thread for as long, but none on which anything else waits.
pub(crate) fn system() -> Resolver {
    Arc::new(|name: String| async move { Ok(tokio::net::lookup_host(name).await?.collect()) }.boxed())
}

pub(crate) struct Contacts {
    told: Vec<SocketAddr>,
    names: Vec<String>,
    resolver: Resolver,
    /// What was found behind each name, or why nothing ever was.
    found: Mutex<VecMap<String, Result<BTreeSet<SocketAddr>, String>>>,
    wanted: Notify,
}

impl Contacts {
    pub(crate) fn new(told: Vec<SocketAddr>, names: Vec<String>, resolver: Resolver) -> Self {
        Self { told, names, resolver, found: Mutex::default(), wanted: Notify::new() }
    }

    /// The addresses that are known now. Those behind names are looked up again meanwhile, for who asks next.
    pub(crate) fn addrs(&self) -> Vec<SocketAddr> {
        self.wanted.notify_one();
        self.known()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.told.is_empty() && self.names.is_empty()
    }

    fn known(&self) -> Vec<SocketAddr> {
        let found = lock(&self.found);
        let behind_names = found.values().flatten().flatten().take(MAX_CONTACT_ADDRESSES);
        self.told.iter().chain(behind_names).copied().collect()
    }

    /// The number of names behind which no address is known.
    pub(crate) fn unresolved(&self) -> usize {
        let found = lock(&self.found);
        self.names.iter().filter(|name| !found.get(*name).is_some_and(Result::is_ok)).count()
    }

    /// The names behind which no address is known, in words. None if there is no such name.
    pub(crate) fn unknown(&self) -> Option<String> {
        let found = lock(&self.found);
        let unknown = self.names.iter().filter_map(|name| match found.get(name) {
            Some(Ok(_)) => None,
            Some(Err(why)) => Some(format!("{name} ({why})")),
            None => Some(name.clone()),
        });
        let unknown: Vec<String> = unknown.collect();
        (!unknown.is_empty()).then(|| format!("no address is known of {}", unknown.join(", ")))
    }

    /// Looks all names up once. `own` is the address that others are told, and `may_reach` says which ones this peer
    /// can get to.
    async fn look_up(&self, own: SocketAddr, may_reach: impl Fn(SocketAddr) -> bool) {
        let ask = |name: &String| {
            let (name, answer) = (name.clone(), (self.resolver)(name.clone()));
            async move { (name, answer.await) }.boxed()
        };
        let all: Vec<BoxFuture<'static, _>> = self.names.iter().map(ask).collect();
        let mut answers = stream::iter(all).buffer_unordered(MAX_NAMES_AT_ONCE);
        while let Some((name, answer)) = answers.next().await {
            let addrs =
                answer.map(|all| choose(own, all.into_iter().filter(|addr| may_reach(*addr)).collect()));
            let mut found = lock(&self.found);
            match addrs {
                Ok(addrs) if !addrs.is_empty() => drop(found.insert(name, Ok(addrs))),
                // Whoever was there may still be, while it is the one who knows names that is away.
                _ if found.get(&name).is_some_and(Result::is_ok) => {}
                Ok(_) => drop(
                    found.insert(name, Err("none of its addresses is reachable from this machine".into())),
                ),
                Err(e) => drop(found.insert(name, Err(e.to_string()))),
            }
        }
    }
}

/// A machine with addresses of both families is one machine: it is looked for where this one is, if it can be.
fn choose(own: SocketAddr, mut addrs: BTreeSet<SocketAddr>) -> BTreeSet<SocketAddr> {
    let is_alike = |addr: &SocketAddr| addr.is_ipv6() == own.is_ipv6();
    if addrs.iter().any(is_alike) {
        addrs.retain(is_alike);
    }
    addrs.into_iter().take(MAX_CONTACT_ADDRESSES).collect()
}

impl Shared {
    /// Says hello wherever a contact is to be and no living member is. Who comes back there may know nobody's address:
    /// all others may have moved while it was away.
    pub(crate) async fn greet_absent_contacts(self: Arc<Self>) {
        while self.own.pause(GREET_EVERY).await {
            // This is not a blocker: `give-up-after` could then end the cluster that has the work.
            if let Some(addr) = self.greet_absent().await {
                crate::warn!(node = %self.own.node, %addr,
                    "a contact belongs to a second cluster with the same credentials; stop one of the clusters, or \
                     correct `contacts`");
            }
        }
    }

    /// On the leader, greets absent contacts often enough that an empty machine at one of their addresses hears of
    /// this cluster while it listens for one.
    pub(crate) async fn announce_cluster(self: Arc<Self>, consensus: Consensus) {
        while self.own.pause(self.own.timing.lease / 2).await {
            if !consensus.leads() {
                continue;
            }
            if !self.addrs_of(|member| member.standing == Standing::Down).is_empty() {
                // The replacement may appear under a contact's name at any time.
                self.contacts.wanted.notify_one();
            }
            self.greet_absent().await;
        }
    }

    /// Returns the address of a contact that belongs to another cluster, if any.
    pub(super) async fn greet_absent(&self) -> Option<SocketAddr> {
        let present: BTreeSet<SocketAddr> =
            self.addrs_of(|member| member.standing == Standing::Up).into_iter().collect();
        let is_absent = |addr: &SocketAddr| !present.contains(addr) && *addr != self.own_addr();
        if !self.contacts.known().iter().any(is_absent) {
            return None;
        }
        self.greet(self.contacts.addrs().into_iter().filter(is_absent).collect()).await
    }

    /// On the leader, says hello to members that are down and are sent no log, to a few at a time. One that was only
    /// cut off may know nobody who is left.
    pub(crate) async fn greet_voted_out(self: Arc<Self>, consensus: Consensus) {
        for from in (0..).step_by(MAX_ASKED_AT_ONCE) {
            if !self.own.pause(GREET_EVERY).await {
                return;
            }
            let view = consensus.view();
            if view.leads() {
                let out =
                    self.addrs_of(|m| m.standing == Standing::Down && !view.configuration.has(m.raft_id));
                self.greet(some(out, MAX_ASKED_AT_ONCE, from)).await;
            }
        }
    }

    /// Whoever is at these addresses learns this peer's. Returns an address that belongs to another cluster, if any.
    async fn greet(&self, addrs: Vec<SocketAddr>) -> Option<SocketAddr> {
        let foreign = OnceLock::new();
        let greet = async |addr| {
            let dest = Dest { node_id: None, addr, incarnation: None };
            let answer = self.rpc.ask(&dest, &Request::Hints, Lane::Control, JOIN_DEADLINE).await;
            if matches!(answer, Err(RequestError::Refused(Refusal::WrongCluster))) {
                foreign.get_or_init(|| addr);
            }
        };
        stream::iter(addrs).for_each_concurrent(MAX_ASKED_AT_ONCE, greet).await;
        foreign.get().copied()
    }

    /// Looks names up when somebody wants to know the addresses behind them, and not more often than need be.
    pub(crate) async fn look_up_contacts(self: Arc<Self>) {
        while !self.contacts.names.is_empty() {
            let may_reach = |addr| self.rpc.transport().is_none_or(|transport| transport.may_reach(addr));
            self.contacts.look_up(self.own_addr(), may_reach).await;
            if !self.own.pause(CONTACT_LOOK_UP).await {
                return;
            }
            self.contacts.wanted.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    /// Contacts that find what the test says.
    /// What a name service knows.
    type Known = Arc<Mutex<BTreeMap<String, Vec<SocketAddr>>>>;

    fn contacts(names: &[&str]) -> (Contacts, Known) {
        let known = Known::default();
        let table = known.clone();
        let resolver: Resolver = Arc::new(move |name: String| {
            let answer = lock(&table).get(&name).cloned().ok_or_else(|| io::Error::other("no such name"));
            async move { answer }.boxed()
        });
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        (Contacts::new(vec![addr("10.0.0.1:1")], names, resolver), known)
    }

    #[tokio::test]
    async fn a_name_leads_to_where_it_led_last() {
        let (contacts, known) = contacts(&["a:1", "b:1"]);
        let look = || contacts.look_up(addr("10.0.0.9:1"), |_| true);
        assert_eq!(contacts.unknown().unwrap(), "no address is known of a:1, b:1");
        lock(&known).insert("a:1".into(), vec![addr("10.0.0.2:1")]);
        look().await;
        assert_eq!(contacts.unknown().unwrap(), "no address is known of b:1 (no such name)");
        assert_eq!(contacts.addrs(), [addr("10.0.0.1:1"), addr("10.0.0.2:1")]);
        lock(&known).insert("a:1".into(), vec![addr("10.0.0.3:1")]);
        lock(&known).insert("b:1".into(), vec![addr("10.0.0.4:1"), addr("10.0.0.5:1")]);
        look().await;
        assert_eq!(contacts.unknown(), None);
        let moved = ["10.0.0.1:1", "10.0.0.3:1", "10.0.0.4:1", "10.0.0.5:1"].map(addr);
        assert_eq!(contacts.addrs(), moved);
        lock(&known).clear();
        look().await;
        assert_eq!((contacts.addrs(), contacts.unknown()), (moved.to_vec(), None), "who knows names is away");
    }

    #[tokio::test]
    async fn a_machine_with_two_addresses_is_one_and_there_are_never_too_many() {
        let (contacts, known) = contacts(&["a:1"]);
        lock(&known).insert("a:1".into(), vec![addr("[::2]:1"), addr("10.0.0.2:1")]);
        contacts.look_up(addr("[::9]:1"), |_| true).await;
        assert_eq!(contacts.addrs(), [addr("10.0.0.1:1"), addr("[::2]:1")]);
        contacts.look_up(addr("[::9]:1"), |addr| addr.is_ipv4()).await;
        assert_eq!(
            contacts.addrs(),
            [addr("10.0.0.1:1"), addr("10.0.0.2:1")],
            "the other one is out of reach"
        );
        let many = (1..=u16::MAX).map(|port| SocketAddr::from(([10, 0, 0, 2], port)));
        lock(&known).insert("a:1".into(), many.collect());
        contacts.look_up(addr("10.0.0.9:1"), |_| true).await;
        assert_eq!(contacts.addrs().len(), 1 + MAX_CONTACT_ADDRESSES);
    }
}
