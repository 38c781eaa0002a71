//! TLS 1.3, both sides with certificates, and the QUIC settings around it.

use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{IdleTimeout, MtuDiscoveryConfig, VarInt};
use rustls::RootCertStore;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls_pki_types::CertificateDer;

use crate::identity::{CertificateName, Identity};
use crate::limits::MAX_PACKET_BYTES;
use crate::transport::TransportError;
use crate::transport::config::TransportConfig;
use crate::transport::congestion::CubicUntilClosed;
use crate::transport::judge::Judge;
use crate::transport::port::Port;
use crate::transport::socket::Network;
use crate::transport::wire::ALPN;

/// Later releases of rustls advise against ring, which has no post-quantum key exchange yet. It stays the only one
/// here: the other one takes minutes to build.
#[allow(deprecated)]
pub(super) fn provider() -> Arc<CryptoProvider> {
    use rustls::crypto::ring::{default_provider, kx_group};
    // The default starts with P-384, which makes a handshake several times as expensive.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..default_provider() })
}

pub(super) fn unusable(e: impl std::fmt::Display) -> TransportError {
    TransportError::Identity(e.to_string())
}

fn roots(identity: &Identity) -> Result<Arc<RootCertStore>, TransportError> {
    let mut store = RootCertStore::empty();
    identity.roots().iter().try_for_each(|root| store.add(root.clone())).map_err(unusable)?;
    Ok(Arc::new(store))
}

/// Who decides whether the other end's certificate is good, on either side.
pub(super) fn judge(identity: &Identity) -> Result<Arc<Judge>, TransportError> {
    let clients = WebPkiClientVerifier::builder_with_provider(roots(identity)?, provider()).build();
    let servers = WebPkiServerVerifier::builder_with_provider(roots(identity)?, provider()).build();
    let revocations = identity.revocations().clone();
    Ok(Arc::new(Judge {
        clients: clients.map_err(unusable)?,
        servers: servers.map_err(unusable)?,
        revocations,
    }))
}

/// No tickets, no resumption: every connection checks both certificates anew, so an expired one ends.
pub(super) fn server_tls(identity: &Identity) -> Result<rustls::ServerConfig, TransportError> {
    let mut config = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .with_client_cert_verifier(judge(identity)?)
        .with_single_cert(identity.chain().to_vec(), identity.key().map_err(unusable)?)
        .map_err(unusable)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

pub(super) fn client_tls(identity: &Identity) -> Result<rustls::ClientConfig, TransportError> {
    let mut config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .dangerous() // it checks all that the standard one does, and whether the certificate was revoked
        .with_custom_certificate_verifier(judge(identity)?)
        .with_client_auth_cert(identity.chain().to_vec(), identity.key().map_err(unusable)?)
        .map_err(unusable)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

pub(super) fn server_config(
    port: Port,
    identity: &Identity,
    quic: Arc<quinn::TransportConfig>,
) -> Result<quinn::ServerConfig, TransportError> {
    let mut tls = server_tls(identity)?;
    tls.alpn_protocols = vec![port.alpn().to_vec()];
    let crypto = QuicServerConfig::try_from(tls).map_err(unusable)?;
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    server.transport_config(quic);
    // A peer that changes its address dials again: its node id is not bound to a path.
    server.migration(false);
    server.max_incoming(port.limits().waiting);
    Ok(server)
}

pub(super) fn client_config(
    port: Port,
    identity: &Identity,
    quic: Arc<quinn::TransportConfig>,
) -> Result<quinn::ClientConfig, TransportError> {
    let mut tls = client_tls(identity)?;
    tls.alpn_protocols = vec![port.alpn().to_vec()];
    let crypto = QuicClientConfig::try_from(tls).map_err(unusable)?;
    let mut client = quinn::ClientConfig::new(Arc::new(crypto));
    client.transport_config(quic);
    Ok(client)
}

/// Only dialers keep connections alive, and they close idle ones; so a connection that costs packets is in use.
pub(super) fn quic(
    config: &TransportConfig,
    network: &Network,
    keep_alive: Option<Duration>,
) -> Result<quinn::TransportConfig, TransportError> {
    let limits = config.port.limits();
    // Room for every stream: bulk streams that nobody reads, or that a slow link has not taken yet, must not keep the
    // heartbeats beside them out of the connection. What is not under way takes no memory.
    let of_all = u64::from(config.stream_window) * u64::from(limits.streams);
    let window = limits.window.map_or(of_all, u64::from);
    let stream_window = limits.window.unwrap_or(config.stream_window);
    let mut quic = quinn::TransportConfig::default();
    match network.packet_bytes {
        Some(known) => quic.initial_mtu(known).mtu_discovery_config(None),
        None => {
            let mut packets = MtuDiscoveryConfig::default();
            packets.upper_bound(MAX_PACKET_BYTES);
            quic.mtu_discovery_config(Some(packets))
        }
    };
    quic.max_concurrent_bidi_streams(VarInt::from_u32(limits.streams))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .max_idle_timeout(Some(IdleTimeout::try_from(config.idle_timeout).map_err(unusable)?))
        .keep_alive_interval(keep_alive)
        .congestion_controller_factory(Arc::new(CubicUntilClosed::default()))
        .initial_rtt(config.initial_rtt)
        .stream_receive_window(VarInt::from_u32(stream_window))
        .receive_window(VarInt::from_u64(window).map_err(unusable)?)
        .send_window(window);
    Ok(quic)
}

/// The verified certificates of the other end.
pub(super) fn peer_chain(connection: &quinn::Connection) -> Option<Vec<CertificateDer<'static>>> {
    connection.peer_identity()?.downcast().ok().map(|chain| *chain)
}

/// Whom the verified certificate at the other end names. None if it names no node.
pub(super) fn peer_name(connection: &quinn::Connection) -> Option<CertificateName> {
    holder_name(connection).filter(|name| name.node_id().is_some())
}

/// Whom the verified certificate at the other end names, whatever its role.
pub(super) fn holder_name(connection: &quinn::Connection) -> Option<CertificateName> {
    CertificateName::of_certificate(peer_chain(connection)?.first()?)
        .ok()
        .filter(|name| name.holder().is_some())
}
