//! Peers that get their node id from the cluster, and clusters that are bootstrapped by a known number of machines.
//!
//! A peer's node id is fixed when it starts. A process without one therefore first runs a peer with a provisional id,
//! which can only ask for admission or take part in a bootstrap. It then starts the real peer on the same address.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use standin_core::NodeIdExt;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use crate::disk_identity::DiskRecord;
use crate::id::NodeId;
use crate::identity::Token;
use crate::peer::access::ClientPort;
use crate::peer::membership::joining::{NameSource, Rename};
use crate::peer::own_process::Phase;
use crate::peer::own_process::waits::{BLOCKED_AFTER, WaitCause};
use crate::peer::{Builder, Peer, Shared, StartError};
use crate::report::BlockerKind;
use crate::transport::TransportConfig;
use crate::util::lock::lock;

/// The number of peers that a process starts if it loses its name three times.
const USUAL_ATTEMPTS: u64 = 8;

impl Peer {
    /// Returns a [`Builder`] for a peer that gets its node id from the cluster, so that all machines can run with the
    /// same configuration. The peer takes the first of these ids that is available:
    ///
    /// 1. The id in its data directory, unless another machine has taken it in the meantime.
    /// 2. The id of a member that is down or has left. The peer then takes over that member's actors.
    /// 3. A new id, such as `node-4`.
    ///
    /// For such a peer, [`Builder::start`] returns only when the peer is a member, and it waits without a timeout. Drop
    /// the future to cancel it.
    ///
    /// ```no_run
    /// # use standin_engine as standin;
    /// use standin::Peer;
    /// use standin::identity::Token;
    ///
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// let peer = Peer::unnamed(Token::load("/etc/standin/token")?)
    ///     .listen("10.0.0.7:7400".parse()?)
    ///     .contact_names(["workers.internal:7400"])
    ///     .bootstrap_expect(11)
    ///     .data_dir("/var/lib/standin")
    ///     .start()
    ///     .await?;
    /// println!("this machine is {}", peer.node_id());
    /// # Ok(()) }
    /// ```
    pub fn unnamed(token: Token) -> Builder {
        let mut builder = Self::builder(NodeId::provisional(0)).token(token);
        builder.joining.name = NameSource::Provisional;
        builder.joining.requires_same_lease = true;
        builder
    }
}

impl Builder {
    /// Allows this peer to bootstrap a cluster, but only once `peers` machines with empty data directories have found
    /// each other, including this one.
    ///
    /// Unlike [`Builder::bootstrap`], this setting is safe to use on every machine, including replacements. Set `peers`
    /// to the number of machines: as long as only some of them are replaced, the replacements cannot bootstrap a second
    /// cluster.
    ///
    /// In addition, the machines must have seen no sign of an existing cluster for four lease durations. If contacts do
    /// not answer, they wait for 20, must outnumber those contacts, and must never have heard from a cluster. A single
    /// peer without contacts does not wait.
    ///
    /// For the peers of a [job](crate::job), more than half of `peers` suffice after a minute, if none has heard from a
    /// cluster. Every contact must then answer, unless the job has savepoints, or more than half of `peers` have seen
    /// that contact empty. The contacts should include all machines, because replacements that list no machine of a
    /// cluster can otherwise create a second one while they are cut off from it.
    #[must_use]
    pub fn bootstrap_expect(mut self, peers: usize) -> Self {
        self.joining.peers = Some(peers);
        self.bootstrap(true)
    }

    /// Starts peers until one of them is a member.
    pub(super) fn start_unnamed(mut self) -> BoxFuture<'static, Result<Peer, StartError>> {
        async move {
            self.check()?;
            // All attempts share the store, so that it is opened only once.
            let store = self.open_store()?;
            let record = DiskRecord::read(store.as_ref()).map_err(|e| StartError::Join(e.to_string()))?;
            let mut next = record.map_or(Rename::Taken, |record| Rename::To(record.node, NameSource::Disk));
            self.store = Some(store);
            let (started, mut attempts) = (self.clock.now(), 0_u64);
            loop {
                let peer = self.renamed(next)?.begin()?;
                // The waits of one peer end with it, so they cannot show that there are too many peers.
                let wait = peer.shared.own.waits.track();
                attempts += 1;
                if attempts > USUAL_ATTEMPTS {
                    let awaited = "a node id: other machines keep taking the one that it is given";
                    let advice =
                        "Check the machine's load and disk, and that the members can reach its address.";
                    wait.set_since(WaitCause::new(BlockerKind::Startup, awaited, advice), started);
                }
                if self.listen.port() == 0 && self.advertise.is_none() {
                    // The cluster is told this port.
                    self.listen.set_port(peer.shared.own_addr().port());
                }
                let clients = self.client_port(&peer.shared.identity.borrow());
                let clients = clients.filter(|_| peer.client_addr().is_none());
                let Some(rename) = next_name(&peer.shared, clients).await? else { return Ok(peer) };
                next = rename;
                self.joining.pledger = Some(Box::new(lock(&peer.shared.joining.pledger).clone()));
                self.network = self.network.map(|network| network.for_successor());
                self.client_network = self.client_network.map(|network| network.for_successor());
            }
        }
        .boxed()
    }

    fn renamed(&self, rename: Rename) -> Result<Self, StartError> {
        let mut builder = self.clone();
        match rename {
            Rename::To(node, source) => (builder.node, builder.joining.name) = (node, source),
            Rename::Taken => {
                let random = crate::util::random::u64().map_err(|e| StartError::Machine(e.to_string()))?;
                (builder.node, builder.clients) = (NodeId::provisional(random), None);
            }
        }
        Ok(builder)
    }
}

/// Waits until a peer is a member, or else shuts it down and returns its next name. If this future is dropped, the peer
/// is shut down as well.
///
/// A provisional peer is of no use to clients until it has a blocker to report, so its port for `clients` opens then.
async fn next_name(
    shared: &Arc<Shared>,
    mut clients: Option<TransportConfig>,
) -> Result<Option<Rename>, StartError> {
    let ((keep, is_kept), abandoned) = (oneshot::channel(), shared.clone());
    shared.own.spawn(async move {
        if is_kept.await.is_err() {
            abandoned.begin_shutdown();
        }
    });
    let (mut phases, mut renames) = (shared.own.phase.subscribe(), shared.joining.rename.subscribe());
    let blocked_at = Instant::now() + BLOCKED_AFTER;
    let outcome = loop {
        if let Some(rename) = renames.borrow_and_update().clone() {
            break Ok(Some(rename));
        }
        match phases.borrow_and_update().clone() {
            Phase::Joining => {}
            Phase::Member => {
                let _ = keep.send(());
                return Ok(None);
            }
            Phase::Retired { .. } => break Ok(Some(Rename::Taken)),
            Phase::Stopped => break Err(StartError::Join("the peer was stopped".into())),
            Phase::Failed(why) => break Err(StartError::Join(why)),
        }
        tokio::select! {
            biased;
            _ = renames.changed() => {}
            _ = phases.changed() => {}
            () = sleep_until(blocked_at), if clients.is_some() => {
                // The peer that gets a name reports a port that cannot be opened.
                if let Some(Ok(port)) = clients.take().map(|config| ClientPort::open(shared, config)) {
                    drop(shared.client_port.set(port));
                }
            }
        }
    };
    shared.shutdown().await;
    outcome
}
