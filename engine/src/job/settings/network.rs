//! Resolves host names, and detects the address at which other peers can reach this machine.

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::addresses::HostPort;
use crate::limits::{JOB_POLL, JOB_RESOLVE_DEADLINE, JOB_WAIT_TOLD};

/// How long the remaining lookups may take once this machine's address is known. They can only refine the choice.
const LOOKUP_GRACE: Duration = Duration::from_millis(200);

/// This machine's resolver and routing table.
pub(super) struct HostNetwork {
    resolve: fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>,
    /// Returns the local address of the route to a destination.
    route: fn(SocketAddr) -> io::Result<IpAddr>,
}

/// The result of looking up all contacts once.
#[derive(Default)]
struct ContactRoutes {
    /// The position of a contact in the list, one of its addresses, and the local address that routes to it.
    routes: Vec<(usize, IpAddr, IpAddr)>,
    /// The contacts that have no address or no route, with the reasons.
    failures: Vec<String>,
}

impl ContactRoutes {
    /// This machine's address as the contacts see it. A loopback address is the last choice, because Debian and Ubuntu
    /// map a machine's own name to 127.0.1.1.
    fn own_address(&self) -> Option<IpAddr> {
        // A machine that is a contact is known by that address.
        let best =
            self.routes.iter().min_by_key(|(at, contact, own)| (own.is_loopback(), contact != own, *at));
        best.map(|(.., own)| *own)
    }
}

impl HostNetwork {
    pub(super) fn system() -> Self {
        Self {
            resolve: |name| async move { Ok(tokio::net::lookup_host(name).await?.collect()) }.boxed(),
            // Connecting a UDP socket sends no packet.
            route: |to| {
                let socket = UdpSocket::bind((wildcard(to.is_ipv6()), 0))?;
                socket.connect(to)?;
                Ok(socket.local_addr()?.ip())
            },
        }
    }

    fn addresses(&self, host: &HostPort) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        match host {
            HostPort::Ip(addr) => std::future::ready(Ok(vec![*addr])).boxed(),
            HostPort::Name(..) => (self.resolve)(host.to_string()),
        }
    }

    /// Resolves an address of this machine, preferably in the given family. A new machine's name may need a few seconds
    /// to appear in the DNS.
    pub(super) async fn local(&self, setting: &str, host: &HostPort, v6: bool) -> Result<SocketAddr, String> {
        let end = Instant::now() + JOB_RESOLVE_DEADLINE;
        loop {
            let best = self.addresses(host).await.and_then(|all| {
                let best = all.into_iter().min_by_key(|addr| (addr.ip().is_loopback(), addr.is_ipv6() != v6));
                best.ok_or_else(|| io::Error::other("the name has no address"))
            });
            match best {
                Ok(addr) => return Ok(addr),
                Err(e) if Instant::now() >= end => {
                    return Err(format!("setting `{setting}`: cannot resolve {host}: {e}"));
                }
                Err(_) => sleep(JOB_POLL.1).await,
            }
        }
    }

    /// Looks up all contacts concurrently. `listen` limits the address families.
    async fn survey(&self, contacts: &[HostPort], listen: Option<IpAddr>) -> ContactRoutes {
        let look_up =
            |(at, contact): (usize, &HostPort)| self.addresses(contact).map(move |found| (at, found));
        let mut lookups: FuturesUnordered<_> = contacts.iter().enumerate().map(look_up).collect();
        let (mut survey, mut end) = (ContactRoutes::default(), None);
        loop {
            let next = match end {
                Some(end) => timeout_at(end, lookups.next()).await.unwrap_or(None),
                None => lookups.next().await,
            };
            let Some((at, found)) = next else { return survey };
            match found.and_then(|all| self.routes(all, listen)) {
                Ok(routes) => survey.routes.extend(routes.into_iter().map(|(to, own)| (at, to, own))),
                Err(e) => survey.failures.extend(contacts.get(at).map(|contact| format!("{contact} ({e})"))),
            }
            if end.is_none() && survey.own_address().is_some_and(|own| !own.is_loopback()) {
                end = Some(Instant::now() + LOOKUP_GRACE);
            }
        }
    }

    /// Pairs the reachable addresses of one contact with the local addresses that route to them.
    fn routes(&self, all: Vec<SocketAddr>, listen: Option<IpAddr>) -> io::Result<Vec<(IpAddr, IpAddr)>> {
        let (mut routes, mut failure) = (vec![], io::Error::other("no address in the family of `listen`"));
        for to in all.into_iter().filter(|to| to.is_ipv4() || listen.is_none_or(|listen| listen.is_ipv6())) {
            match (self.route)(to) {
                Ok(own) => routes.push((to.ip(), own)),
                Err(e) => failure = e,
            }
        }
        if routes.is_empty() { Err(failure) } else { Ok(routes) }
    }

    /// Whether this machine reaches the contacts through IPv6, as far as that can be found out quickly.
    pub(super) async fn uses_ipv6(&self, contacts: &[HostPort]) -> bool {
        let survey = timeout(LOOKUP_GRACE * 5, self.survey(contacts, None)).await.unwrap_or_default();
        survey.own_address().is_some_and(|own| own.is_ipv6())
    }

    /// Detects this machine's address from the route to a contact. One usable contact suffices: the peer resolves the
    /// others later. While there is none, a process with `waits` retries indefinitely, and any other for 10 seconds.
    pub(super) async fn own_address(
        &self,
        contacts: &[HostPort],
        listen: Option<IpAddr>,
        waits: bool,
    ) -> Result<IpAddr, String> {
        let (start, mut next_log) = (Instant::now(), Instant::now());
        loop {
            let survey = self.survey(contacts, listen).await;
            let gives_up = !waits && start.elapsed() >= JOB_RESOLVE_DEADLINE;
            let is_final =
                gives_up || survey.failures.is_empty() || contacts.iter().any(HostPort::is_loopback);
            let why = survey.failures.join(", ");
            match survey.own_address() {
                Some(own) if is_final || !own.is_loopback() => return Ok(own),
                None if contacts.is_empty() => return Ok(Ipv4Addr::LOCALHOST.into()),
                None if gives_up => {
                    return Err(format!(
                        "setting `contacts`: cannot resolve or reach {why}. Correct the contacts, or set `advertise` \
                         to make this process wait for them"
                    ));
                }
                _ => {}
            }
            if Instant::now() >= next_log {
                next_log = Instant::now() + JOB_WAIT_TOLD;
                crate::warn!(
                    %why,
                    advice = "no action is needed while machines are starting; otherwise correct `contacts` \
                     or the DNS",
                    "waiting for a contact to resolve"
                );
            }
            sleep(JOB_POLL.1).await;
        }
    }
}

/// The address that stands for all interfaces. The IPv6 one also accepts IPv4.
pub(super) fn wildcard(v6: bool) -> IpAddr {
    if v6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

#[cfg(test)]
pub(super) mod tests;
