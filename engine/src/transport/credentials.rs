//! What a transport proves itself with, and by which it judges others. It may be changed while connections stand.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::id::NodeId;
use crate::identity::{Identity, Validity, is_renewed_automatically};
use crate::limits::HANDSHAKE_DEADLINE;
use crate::limits::MAX_MEMBERS;
use crate::transport::TransportError;
use crate::transport::config::TransportConfig;
use crate::transport::judge::Judge;
use crate::transport::port::Port;
use crate::transport::socket::Network;
use crate::transport::tls;
use crate::util::collections::VecMap;
use crate::util::lock::lock;

/// The wall clock may jump, so a wait for a date checks it this often.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Credentials {
    port: Port,
    /// For connections that are accepted, and for those that are dialed.
    quic: [Arc<quinn::TransportConfig>; 2],
    /// For dials that send their first packet only once.
    single_packet: Arc<quinn::TransportConfig>,
    current: Mutex<Current>,
    /// When the certificates of others end, in seconds since 1970, as they showed them last.
    ends: Mutex<VecMap<NodeId, u64>>,
}

struct Current {
    dialing: quinn::ClientConfig,
    judge: Arc<Judge>,
    /// How many there were before.
    number: u64,
}

impl Credentials {
    /// With what new connections are accepted.
    pub(super) fn new(
        config: &TransportConfig,
        network: &Network,
    ) -> Result<(Self, quinn::ServerConfig), TransportError> {
        let quic = [None, Some(config.keep_alive)].map(|keep_alive| tls::quic(config, network, keep_alive));
        let [accepting, dialing] = quic;
        let quic = [Arc::new(accepting?), Arc::new(dialing?)];
        let mut single_packet = tls::quic(config, network, Some(config.keep_alive))?;
        // QUIC retransmits after three times this estimate, when even a late dial has ended. A reply replaces it.
        single_packet.initial_rtt(config.initial_rtt.max((config.dial_timeout + HANDSHAKE_DEADLINE) * 2 / 5));
        let single_packet = Arc::new(single_packet);
        let (accepting, current) = read(config.port, &config.identity, &quic, 0)?;
        Ok((
            Self {
                port: config.port,
                quic,
                single_packet,
                current: Mutex::new(current),
                ends: Mutex::default(),
            },
            accepting,
        ))
    }

    /// Takes others, and hands out with what new connections are to be accepted.
    pub(super) fn replace(
        &self,
        identity: &Identity,
        accept_with: impl FnOnce(quinn::ServerConfig),
    ) -> Result<(), TransportError> {
        let mut current = lock(&self.current);
        let (accepting, next) = read(self.port, identity, &self.quic, current.number + 1)?;
        // First this: whoever finds the new number is judged by the new ones.
        accept_with(accepting);
        *current = next;
        Ok(())
    }

    /// With what a connection is dialed.
    pub(super) fn dialing(&self, retransmits: bool) -> quinn::ClientConfig {
        let mut dialing = lock(&self.current).dialing.clone();
        if !retransmits {
            dialing.transport_config(self.single_packet.clone());
        }
        dialing
    }

    /// Which credentials these are, counted from 0.
    pub(super) fn number(&self) -> u64 {
        lock(&self.current).number
    }

    /// Whether the other end of a connection that stands would be accepted today.
    pub(super) fn accept_still(&self, connection: &quinn::Connection) -> bool {
        let judge = lock(&self.current).judge.clone();
        let chain = tls::peer_chain(connection).unwrap_or_default();
        chain
            .split_first()
            .is_some_and(|(first, rest)| judge.verify_client_cert(first, rest, UnixTime::now()).is_ok())
    }

    /// Completes when the connection's other end is no longer accepted, because a certificate has expired. The holder
    /// of a cluster token is exempt, because it can issue itself a new certificate.
    pub(super) async fn until_expired(&self, connection: &quinn::Connection) {
        let chain =
            tls::peer_chain(connection).filter(|chain| !chain.first().is_some_and(is_renewed_automatically));
        let ends = chain.into_iter().flatten().filter_map(|it| Validity::of_certificate(&it)?.end());
        // The chain may have certificates that its verification does not need.
        for end in BTreeSet::from_iter(ends) {
            while let Some(left) = end.checked_sub(UnixTime::now().as_secs()) {
                tokio::time::sleep(Duration::from_secs(left.max(1)).min(EXPIRY_CHECK_INTERVAL)).await;
            }
            if !self.accept_still(connection) {
                return;
            }
        }
        std::future::pending().await
    }

    /// Remembers until when a node's certificate is valid.
    pub(super) fn note_end(&self, node: &NodeId, connection: &quinn::Connection) {
        let chain = tls::peer_chain(connection).unwrap_or_default();
        let end = chain.first().and_then(|c: &CertificateDer<'_>| Validity::of_certificate(c)?.end());
        let mut ends = lock(&self.ends);
        if chain.first().is_some_and(is_renewed_automatically) {
            ends.remove(node);
        } else if let Some(end) = end
            && (ends.len() < MAX_MEMBERS || ends.contains_key(node))
        {
            ends.insert(node.clone(), end);
        }
    }

    pub(super) fn end_of(&self, node: &NodeId) -> Option<u64> {
        lock(&self.ends).get(node).copied()
    }
}

fn read(
    port: Port,
    identity: &Identity,
    [accepting, dialing]: &[Arc<quinn::TransportConfig>; 2],
    number: u64,
) -> Result<(quinn::ServerConfig, Current), TransportError> {
    let dialing = tls::client_config(port, identity, dialing.clone())?;
    let current = Current { dialing, judge: tls::judge(identity)?, number };
    Ok((tls::server_config(port, identity, accepting.clone())?, current))
}
