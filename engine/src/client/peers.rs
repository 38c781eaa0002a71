//! Which peers a client knows, and which of them it talks to: any one that answers, and those that run the actors that
//! it calls.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hashbrown::HashMap;
use serde::de::DeserializeOwned;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::client::protocol::{ClientAnswer, PeerPort, Question, decode, question};
use crate::id::{ActorId, Incarnation};
use crate::limits::{
    CLIENT_ANSWER_DEADLINE, CLIENT_CONNECTIONS, CLIENT_FEW_PORTS_KEPT, CLIENT_HOSTS_KNOWN, CLIENT_IDLE_LOOK,
    CLIENT_NAME_DEADLINE, CLIENT_NEXT_PEER, CLIENT_PORTS_DOUBTED, CLIENT_PORTS_FEW, CLIENT_PORTS_KEPT,
    CLIENT_PORTS_TOLD, MAX_MEMBERS,
};
use crate::report::Report;
use crate::task::Spawner;
use crate::transport::{Dest, Lane, Transport, Way};
use crate::util::collections::VecMap;
use crate::util::lock::lock;

/// How long a client waits for the other contacts after a report from a peer without a lease. Some may be dead.
const BETTER_REPORT_DEADLINE: Duration = Duration::from_millis(1500);

/// A peer's port for clients.
pub(super) struct PortConnection {
    pub(super) way: Way,
    addr: SocketAddr,
    /// Who is there, once it has said so.
    process: OnceLock<Incarnation>,
    /// It has answered, and no connection to it has failed since.
    works: AtomicBool,
    /// Whether its release reads the stamps of calls.
    pub(super) reads_stamps: AtomicBool,
}

impl PortConnection {
    fn new(way: Way, addr: SocketAddr) -> Arc<Self> {
        let (process, works, reads_stamps) = <_>::default();
        Arc::new(Self { way, addr, process, works, reads_stamps })
    }

    fn works(&self) -> bool {
        self.works.load(Ordering::Relaxed)
    }

    /// Whether it worked a moment ago. A connection that is not used is closed, and who was there may have gone since.
    fn is_open(&self) -> bool {
        self.works() && self.way.is_connected()
    }
}

/// What a client knows of the cluster.
pub(super) struct Peers {
    pub(super) transport: Transport,
    pub(super) runtime: Spawner,
    contacts: Vec<String>,
    known: Mutex<KnownPorts>,
    /// One caller looks for a peer, and the others wait for what it finds.
    search: tokio::sync::Mutex<()>,
    /// There are new [referrals](KnownPorts::referrals).
    referred: Notify,
    /// The highest log index that a peer has reported.
    pub(super) seen: AtomicU64,
    /// Ends what goes on until this is dropped.
    _is_there: oneshot::Sender<Infallible>,
}

#[derive(Default)]
struct KnownPorts {
    /// Whom to ask what is for no peer in particular.
    any: Option<Arc<PortConnection>>,
    /// Where peers accept clients, as one of them said last.
    told: Vec<SocketAddr>,
    /// When they were asked for that.
    asked_at: Option<Instant>,
    /// The newest of those that others had named before, and the last one did not. It may only have lost touch.
    doubted: Vec<SocketAddr>,
    /// Whom a peer that leaves has named last, until a search asks them.
    referrals: Vec<SocketAddr>,
    /// Those that run actors which were called.
    hosts: VecMap<SocketAddr, Arc<PortConnection>>,
    /// Who runs which actor. It may have moved: then its last host knows where it is.
    places: HashMap<ActorId, Arc<PortConnection>>,
    /// Why each address failed last, since the last successful search. A search that times out reports these.
    failures: VecMap<SocketAddr, String>,
    /// The contact names that the last search could not resolve, and why.
    unresolved: Vec<String>,
}

impl KnownPorts {
    fn hear(&mut self, told: Vec<SocketAddr>) {
        let mut before = std::mem::replace(&mut self.told, told);
        before.append(&mut self.doubted);
        before.retain(|addr| !self.told.contains(addr));
        before.truncate(CLIENT_PORTS_DOUBTED);
        self.doubted = before;
    }

    /// A peer that has left names one that stays. Whether that is news.
    fn hear_of_one(&mut self, addr: SocketAddr) -> bool {
        let is_news = !self.told.contains(&addr) && !self.doubted.contains(&addr);
        if is_news {
            self.doubted.insert(0, addr);
            self.doubted.truncate(CLIENT_PORTS_DOUBTED);
        }
        is_news
    }
}

impl Peers {
    pub(super) fn new(transport: Transport, runtime: Spawner, contacts: Vec<String>) -> Arc<Self> {
        let (_is_there, gone) = oneshot::channel();
        let (known, search, referred, seen) = <_>::default();
        let peers = Arc::new(Self { transport, runtime, contacts, known, search, referred, seen, _is_there });
        peers.runtime.spawn(refresh_when_idle(Arc::downgrade(&peers), gone));
        peers
    }

    /// Whom to ask about an actor, or anything else; none if there is no peer to which a connection stands.
    pub(super) fn known(self: &Arc<Self>, actor: Option<&ActorId>) -> Option<Arc<PortConnection>> {
        let mut known = lock(&self.known);
        let host = actor.and_then(|actor| known.places.get(actor)).filter(|port| port.is_open());
        let port = host.or(known.any.as_ref().filter(|port| port.is_open())).cloned()?;
        let is_few = known.told.len() < CLIENT_PORTS_FEW;
        let kept = if is_few { CLIENT_FEW_PORTS_KEPT } else { CLIENT_PORTS_KEPT };
        if known.asked_at.is_none_or(|at| at.elapsed() >= kept) {
            known.asked_at = Some(Instant::now());
            self.runtime.spawn(self.clone().hear_of_others(port.clone()));
        }
        Some(port)
    }

    /// One peer after the other may be replaced while this client is at work, until none is left that it knew.
    async fn hear_of_others(self: Arc<Self>, port: Arc<PortConnection>) {
        match self.greet(&port).await {
            Ok(told) => lock(&self.known).hear(told),
            // It may be no member any more, and answer all the same.
            Err(_) => self.lost(&port),
        }
    }

    /// Looks for a peer that answers.
    ///
    /// # Errors
    /// Why each of those that were tried does not.
    pub(super) async fn find(self: &Arc<Self>, end: Instant) -> Result<Arc<PortConnection>, String> {
        timeout_at(end, self.search()).await.unwrap_or_else(|_| {
            let known = lock(&self.known);
            let causes: Vec<&str> =
                known.unresolved.iter().chain(known.failures.values()).map(String::as_str).collect();
            Err(match causes.as_slice() {
                [] => "none answered in time".into(),
                causes => format!("{}; no other answer came in time", causes.join("; ")),
            })
        })
    }

    /// Greets one address for a search, and records why that failed.
    async fn try_place(&self, addr: SocketAddr) -> Result<(Arc<PortConnection>, Vec<SocketAddr>), String> {
        self.greet_first(self.way_to(addr), addr).await.inspect_err(|why| {
            let failures = &mut lock(&self.known).failures;
            if failures.len() < CLIENT_PORTS_TOLD || failures.contains_key(&addr) {
                failures.insert(addr, why.clone());
            }
        })
    }

    /// Asks all contacts for a more reliable report than `best`, whose peer holds no lease. Later requests go to the
    /// peer whose report is returned.
    pub(super) async fn better_report(&self, mut best: Report) -> Report {
        let contacts = self.resolve_contacts(&mut Vec::new()).await;
        let ask = |addr: SocketAddr| async move {
            let (port, _) = self.greet_first(self.way_to(addr), addr).await.ok()?;
            let report: Report = self.ask(&port, &Question::Report).await.ok()?;
            Some((port, report))
        };
        let mut asked: FuturesUnordered<_> = contacts.into_iter().take(CLIENT_PORTS_TOLD).map(ask).collect();
        let rank = |report: &Report| (report.holds_lease, !report.members.is_empty());
        let end = Instant::now() + BETTER_REPORT_DEADLINE;
        while !best.holds_lease
            && let Ok(Some(answer)) = timeout_at(end, asked.next()).await
        {
            if let Some((port, report)) = answer.filter(|(_, report)| rank(report) > rank(&best)) {
                lock(&self.known).any = Some(port);
                best = report;
            }
        }
        best
    }

    /// A report from one of the contacts themselves, never from a peer that they refer to.
    pub(super) async fn contact_report(&self) -> Result<Report, String> {
        let mut faults = Vec::new();
        let contacts = self.resolve_contacts(&mut faults).await;
        match first_answer(contacts, |addr| self.greet_first(self.way_to(addr), addr)).await {
            Ok((port, _)) => self.ask(&port, &Question::Report).await,
            Err(why) => Err([faults, why].concat().join("; ")),
        }
    }

    async fn search(self: &Arc<Self>) -> Result<Arc<PortConnection>, String> {
        let _search = self.search.lock().await;
        if let Some(port) = self.known(None) {
            return Ok(port);
        }
        let mut faults = Vec::new();
        let places = self.places(&mut faults).await;
        lock(&self.known).unresolved.clone_from(&faults);
        let ask = |places| first_answer(places, |addr| self.try_place(addr));
        let mut rounds = FuturesUnordered::from_iter([ask(places)]);
        loop {
            tokio::select! {
                biased;
                // Those that are being asked may be dead, and these may be gone as well when a deadline has told so.
                () = self.referred.notified() => rounds.push(ask(std::mem::take(&mut lock(&self.known).referrals))),
                round = rounds.next() => match round {
                    Some(Ok((port, told))) => {
                        let mut known = lock(&self.known);
                        known.any = Some(port.clone());
                        known.failures.clear();
                        known.hear(told);
                        known.asked_at = Some(Instant::now());
                        return Ok(port);
                    }
                    Some(Err(why)) => faults.extend(why),
                    None => return Err(faults.join("; ")),
                },
            }
        }
    }

    /// Has these asked at once, by the search that is under way or by the next one.
    fn refer_to(&self, mut others: Vec<SocketAddr>) {
        shuffle(&mut others);
        lock(&self.known).referrals = others;
        self.referred.notify_one();
    }

    /// A peer that has ended named others.
    pub(super) fn hear_farewell(self: &Arc<Self>, told: Vec<SocketAddr>) {
        if !told.is_empty() {
            crate::debug!(?told, "a peer has stopped and referred this client to other peers");
            self.refer_to(told.clone());
            let mut known = lock(&self.known);
            known.hear(told);
            known.asked_at = None;
            // Those may leave next, and tell only clients that are connected.
            let peers = self.clone();
            self.runtime
                .spawn(async move { drop(peers.find(Instant::now() + CLIENT_ANSWER_DEADLINE).await) });
        }
    }

    /// Whether the peer at an address has ended, of which nothing has come for a while: others know it, or another
    /// process answers there. It may only be busy, and then its answers are on their way.
    pub(super) async fn has_ended(&self, silent: SocketAddr) -> bool {
        let process = {
            let known = lock(&self.known);
            let mut ports = known.any.iter().chain(known.hosts.values());
            ports.find(|port| port.addr == silent).and_then(|port| port.process.get().copied())
        };
        let mut places = self.places(&mut Vec::new()).await;
        places.retain(|addr| *addr != silent);
        // Whoever is there by now may know nothing of the connection that there is.
        places.push(silent);
        let greet = |addr| {
            let is_silent = addr == silent;
            let way =
                if is_silent { self.transport.separate_way(Dest::contact(addr)) } else { self.way_to(addr) };
            self.greet_first(way, addr)
        };
        let Ok((port, told)) = first_answer(places, greet).await else { return false };
        // More of them may have been replaced meanwhile.
        lock(&self.known).hear(told);
        let Some(process) = process else { return false };
        if port.addr == silent {
            return port.process.get().is_some_and(|there| *there != process);
        }
        self.ask(&port, &Question::HasEnded { process }).await.unwrap_or(false)
    }

    /// Where peers may be, in no particular order: all clients would ask the same one otherwise.
    async fn places(&self, faults: &mut Vec<String>) -> Vec<SocketAddr> {
        let (mut told, doubted) = {
            let known = lock(&self.known);
            (known.told.clone(), known.doubted.clone())
        };
        shuffle(&mut told);
        told.extend(doubted);
        let named = self.resolve_contacts(faults).await;
        told.retain(|addr| !named.contains(addr));
        in_turns(named, told)
    }

    /// The addresses of the contacts, in random order.
    async fn resolve_contacts(&self, faults: &mut Vec<String>) -> Vec<SocketAddr> {
        let mut named = Vec::new();
        for contact in &self.contacts {
            // Anew each time: names outlive addresses.
            match (contact.parse::<SocketAddr>(), tokio::net::lookup_host(contact.as_str())) {
                (Ok(addr), _) => named.push(addr),
                (Err(_), found) => match timeout(CLIENT_NAME_DEADLINE, found).await {
                    Ok(Ok(addrs)) => named.extend(addrs),
                    Ok(Err(e)) => faults.push(format!("{contact}: {e}")),
                    Err(_) => faults.push(format!("{contact}: name resolution timed out")),
                },
            }
        }
        shuffle(&mut named);
        named
    }

    fn way_to(&self, addr: SocketAddr) -> Way {
        self.transport.way(Dest::contact(addr))
    }

    async fn greet_first(
        &self,
        way: Way,
        addr: SocketAddr,
    ) -> Result<(Arc<PortConnection>, Vec<SocketAddr>), String> {
        let port = PortConnection::new(way, addr);
        self.greet(&port).await.map(|told| (port, told))
    }

    /// Asks whoever listens there who else does.
    async fn greet(&self, port: &PortConnection) -> Result<Vec<SocketAddr>, String> {
        let ports: Vec<PeerPort> = self.ask(port, &Question::Ports).await?;
        if let Some(process) = ports.first().and_then(|own| own.process) {
            port.process.get_or_init(|| process);
        }
        let applied = ports.first().and_then(|own| own.applied);
        self.seen.fetch_max(applied.unwrap_or(0), Ordering::Relaxed);
        port.reads_stamps.store(applied.is_some(), Ordering::Relaxed);
        port.works.store(true, Ordering::Relaxed);
        Ok(ports.into_iter().take(CLIENT_PORTS_TOLD).map(|port| port.addr).collect())
    }

    /// One attempt at one peer, which need not be known to work.
    async fn ask<T: DeserializeOwned>(&self, port: &PortConnection, asked: &Question) -> Result<T, String> {
        let until = Instant::now() + CLIENT_ANSWER_DEADLINE;
        let answered = self.transport.queue_on(&port.way, Lane::Call, question(asked), until).in_time().await;
        let answer = answered.map_err(|e| format!("{}: {e}", port.addr))?;
        let nonsense = || format!("{}: malformed response", port.addr);
        let ClientAnswer { outcome, host } = ClientAnswer::read(answer).map_err(|_| nonsense())?;
        if let Some(instead) = host.filter(|instead| lock(&self.known).hear_of_one(instead.addr)) {
            self.refer_to(vec![instead.addr]);
        }
        decode(&outcome.map_err(|e| format!("{}: {e}", port.addr))?).map_err(|_| nonsense())
    }

    /// The connection to a peer has failed.
    pub(super) fn lost(&self, port: &Arc<PortConnection>) {
        port.works.store(false, Ordering::Relaxed);
        let mut known = lock(&self.known);
        known.hosts.retain(|_, host| !Arc::ptr_eq(host, port));
        if known.any.as_ref().is_some_and(|any| Arc::ptr_eq(any, port)) {
            known.any = known.hosts.values().find(|host| host.is_open()).cloned();
        }
    }

    /// Another peer than the one that was asked runs an actor: the next message goes there, once a connection stands.
    /// That peer may be out of reach from here, and then the others go on passing messages on.
    ///
    /// After a referral, the asked peer forwards nothing, so the usual limit on connections does not apply.
    pub(super) fn runs_at(self: &Arc<Self>, actor: &ActorId, host: SocketAddr, is_referral: bool) {
        let mut known = lock(&self.known);
        let port = known.hosts.get(&host).cloned();
        if let Some(port) = port.as_ref().filter(|port| port.is_open()) {
            if known.places.len() >= CLIENT_HOSTS_KNOWN {
                known.places.clear();
            }
            known.places.insert(actor.clone(), port.clone());
            return;
        }
        if port.is_some_and(|port| !port.works()) {
            return; // It is being asked.
        }
        if known.hosts.len() >= CLIENT_CONNECTIONS {
            let is_idle = |addr: &SocketAddr| !self.transport.is_connected(&Dest::contact(*addr));
            known.hosts.retain(|addr, port| !port.works() || !is_idle(addr));
            if known.hosts.len() >= if is_referral { MAX_MEMBERS } else { CLIENT_CONNECTIONS } {
                return;
            }
        }
        let port = PortConnection::new(self.way_to(host), host);
        known.hosts.insert(host, port.clone());
        let peers = self.clone();
        self.runtime.spawn(async move {
            if peers.greet(&port).await.is_err() {
                // Not again with the next message.
                sleep(CLIENT_ANSWER_DEADLINE).await;
                lock(&peers.known).hosts.retain(|_, known| !Arc::ptr_eq(known, &port));
            }
        });
    }
}

/// While a client says nothing for hours, all peers that it knew may be replaced, one after the other.
async fn refresh_when_idle(peers: Weak<Peers>, mut gone: oneshot::Receiver<Infallible>) {
    while timeout(CLIENT_IDLE_LOOK, &mut gone).await.is_err() {
        let Some(peers) = peers.upgrade() else { return };
        let is_idle = lock(&peers.known).asked_at.is_none_or(|at| at.elapsed() >= CLIENT_IDLE_LOOK / 2);
        if is_idle {
            drop(peers.find(Instant::now() + CLIENT_ANSWER_DEADLINE).await);
        }
    }
}

/// The first answer that any of these peers gives, or why none does. Each is asked a moment after the one before: that
/// one may be dead, and only a deadline tells so.
async fn first_answer<T, Asked: Future<Output = Result<T, String>>>(
    places: Vec<SocketAddr>,
    ask: impl Fn(SocketAddr) -> Asked,
) -> Result<T, Vec<String>> {
    let (mut places, mut asked, mut faults) = (places.into_iter(), FuturesUnordered::new(), Vec::new());
    loop {
        let next = places.next();
        let is_last = next.is_none();
        asked.extend(next.map(&ask));
        tokio::select! {
            biased;
            answered = asked.next() => match answered {
                Some(Ok(answer)) => return Ok(answer),
                Some(Err(why)) => faults.push(why),
                None if is_last => return Err(faults),
                None => {}
            },
            () = sleep(CLIENT_NEXT_PEER), if !is_last => {}
        }
    }
}

/// One of each kind after the other: what peers tell may be out of reach from here, and what contacts name may be old.
fn in_turns<T>(ones: Vec<T>, others: Vec<T>) -> Vec<T> {
    let (mut ones, mut others, mut all) = (ones.into_iter(), others.into_iter(), Vec::new());
    loop {
        let before = all.len();
        all.extend(ones.next());
        all.extend(others.next());
        if all.len() == before {
            return all;
        }
    }
}

fn shuffle<T>(all: &mut [T]) {
    let mut draws = [0; 64];
    // Without random numbers they stay in their order.
    if crate::util::random::fill(&mut draws).is_ok() {
        for (at, draw) in (1..all.len()).zip(draws.into_iter().cycle()) {
            all.swap(at, usize::from(draw) % (at + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_not_named_any_more_is_not_forgotten_at_once() {
        let addr = |host: u8| SocketAddr::from(([10, 0, 0, host], 7401));
        let mut known = KnownPorts::default();
        let mut hears = |hosts: &[u8]| {
            known.hear(hosts.iter().copied().map(addr).collect());
            known.doubted.clone()
        };
        assert!(hears(&[1, 2, 3]).is_empty());
        assert_eq!(hears(&[1]), [2, 3].map(addr));
        assert_eq!(hears(&[3]), [1, 2].map(addr));
        (10..100).for_each(|host| assert!(hears(&[host]).len() <= CLIENT_PORTS_DOUBTED));
    }

    #[test]
    fn all_places_are_tried_and_each_kind_early() {
        assert_eq!(in_turns(vec![1, 2], vec![7, 8, 9, 10]), [1, 7, 2, 8, 9, 10]);
        assert_eq!(in_turns(vec![1, 2], vec![]), [1, 2]);
        let mut all: Vec<u32> = (0..200).collect();
        shuffle(&mut all);
        assert!(!all.is_sorted(), "all clients would ask the same peer");
        all.sort_unstable();
        assert!(all.into_iter().eq(0..200));
    }
}
