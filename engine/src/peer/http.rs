//! What a peer tells over HTTP.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rustix::fs::statvfs;
use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use crate::http::{Health, HttpServer, LocalFigures, ProcessPhase, StatusSource, listen};
use crate::id::NodeId;
use crate::peer::health::ACTORS_BLOCKED;
use crate::peer::own_process::Phase;
use crate::peer::{Builder, Peer, Shared, StartError};
use crate::protocol::state::{Standing, State};
use crate::report::{ActorReport, PastEvent, Report};

/// A port that nobody is answered at yet, and what else the answers are about.
pub(super) struct HttpPort {
    listener: TcpListener,
    data_dir: Option<PathBuf>,
}

impl Builder {
    /// Serves a status page, Prometheus metrics and health probes over HTTP at this address. Disabled by default.
    ///
    /// The server uses neither encryption nor authentication. Anyone who can connect can read names, events, counts
    /// and the errors of tasks, but cannot read actor states or messages and cannot change anything. Simulated peers do
    /// not open this port.
    ///
    /// - `/` shows the live status of the cluster.
    /// - `/metrics` returns metrics in the Prometheus format.
    /// - `/health/live` and `/health/ready` return status 200 or 503 with a one-sentence explanation.
    /// - `/status.json?after=17` returns a [`Report`] and the events after event 17.
    #[must_use]
    pub fn http(mut self, addr: SocketAddr) -> Self {
        self.http = Some(addr);
        self
    }

    /// Takes the port before anything else is done that somebody would have to clean up.
    pub(super) fn bind_http(&self) -> Result<Option<HttpPort>, StartError> {
        let Some(addr) = self.http.filter(|_| self.network.is_none()) else { return Ok(None) };
        let listener = listen(addr).map_err(|e| {
            StartError::Config(format!("cannot listen on {addr} for HTTP: {e}; choose another address"))
        })?;
        let data_dir = self.data_dir.as_ref().and_then(|dir| std::path::absolute(dir).ok());
        Ok(Some(HttpPort { listener, data_dir }))
    }
}

impl Peer {
    /// Returns the address of this peer's [HTTP server](Builder::http), or `None` if it has none.
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.shared.http.get().map(HttpServer::addr)
    }
}

impl Shared {
    /// Answers who connects there, until this peer ends.
    pub(super) fn answer_http(self: &Arc<Self>, port: Option<HttpPort>) -> Result<(), StartError> {
        let Some(HttpPort { listener, data_dir }) = port else { return Ok(()) };
        let source = Knows { node: self.own.node.clone(), shared: Arc::downgrade(self), data_dir };
        let server = HttpServer::start(listener, Arc::new(source));
        drop(self.http.set(server.map_err(|e| StartError::Machine(e.to_string()))?));
        Ok(())
    }
}

/// The peer as the thread that answers sees it.
struct Knows {
    node: NodeId,
    shared: Weak<Shared>,
    data_dir: Option<PathBuf>,
}

impl Knows {
    fn peer(&self) -> Option<Peer> {
        Some(Peer { shared: self.shared.upgrade()? })
    }
}

impl StatusSource for Knows {
    fn node(&self) -> &NodeId {
        &self.node
    }

    fn report(&self) -> Option<Report> {
        Some(self.peer()?.report())
    }

    fn report_with_job(&self) -> BoxFuture<'_, Option<Report>> {
        async move {
            let peer = self.peer()?;
            Some(peer.job_host().known_progress().await.add_to(peer.report()))
        }
        .boxed()
    }

    fn past_events(&self, after: u64) -> Vec<PastEvent> {
        self.peer().map(|peer| peer.past_events(after)).unwrap_or_default()
    }

    fn actors(&self, pattern: &str, most: usize) -> Vec<ActorReport> {
        self.peer().map(|peer| peer.actor_reports(pattern, None, most)).unwrap_or_default()
    }

    fn machine(&self) -> LocalFigures {
        let Some(shared) = self.shared.upgrade() else { return LocalFigures::default() };
        // The kernel knows it without a look at the disk.
        let disk = self.data_dir.as_ref().and_then(|dir| statvfs(dir).ok());
        LocalFigures {
            calls_held: shared.calls.held() as u64,
            disk_free_bytes: disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
            clients: shared.client_port.get().map(|port| port.counts()),
            certificate_expires: shared.certificate_end(&shared.own.node),
        }
    }

    fn health(&self) -> Health {
        let Some(shared) = self.shared.upgrade() else {
            return Health { standing: ProcessPhase::Over("it has stopped".into()), ..Health::default() };
        };
        Health {
            standing: match &*shared.own.phase.borrow() {
                Phase::Joining => ProcessPhase::Joining,
                Phase::Member => ProcessPhase::Member,
                Phase::Retired { .. } => ProcessPhase::Over("a newer process took over its node id".into()),
                Phase::Stopped => ProcessPhase::Over("it was shut down, or has left".into()),
                Phase::Failed(why) => ProcessPhase::Over(why.clone()),
            },
            holds_lease: shared.gate.is_open(),
            lacks_vote: shared.lacks_vote(),
            is_draining: shared.is_draining(),
            obstacle: shared.obstacle(),
            actors_blocked: Some(shared.own.problems.actors_blocked()).filter(|time| *time >= ACTORS_BLOCKED),
        }
    }

    fn pulse(&self) -> BoxFuture<'static, ()> {
        let beat = self.shared.upgrade().map(|shared| shared.own.control.spawn(async {}));
        async move {
            if let Some(beat) = beat {
                drop(beat.await);
            }
        }
        .boxed()
    }
}

impl Shared {
    fn is_draining(&self) -> bool {
        let own = self.own.incarnation();
        own.is_some_and(|own| self.own.state(|s| s.extension.draining.contains(&own)).unwrap_or(false))
    }

    /// Whether this peer does not vote, and the leader is going to let it: all vote, up to a number of them, or
    /// only the stable ones.
    fn lacks_vote(&self) -> bool {
        let (Some(consensus), Some(place)) = (self.own.consensus(), self.own.admission()) else {
            return false;
        };
        let configuration = consensus.view().configuration;
        let all_voters: usize = configuration.voters.first().map_or(0, BTreeSet::len);
        let may_be_more = |state: &State| {
            let up = state.members.values().filter(|member| member.standing == Standing::Up).count();
            let most = state.cluster.as_ref().map_or(0, |(_, settings)| settings.max_voters);
            if state.has_stable_member() {
                let stable = state.stable_disks();
                let stable_voters = stable.iter().filter(|disk| configuration.votes(**disk)).count();
                return stable.contains(&place.raft_id) && stable_voters < most;
            }
            all_voters < up.min(most)
        };
        !configuration.votes(place.raft_id) && consensus.applied().read(may_be_more)
    }
}
