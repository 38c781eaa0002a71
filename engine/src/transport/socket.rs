//! The socket under everything, and what makes one endpoint's packets its own.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, ConnectionId, ConnectionIdGenerator, Runtime, UdpPoller};
use rustix::net::sockopt::{
    set_socket_recv_buffer_size, set_socket_send_buffer_size, socket_send_buffer_size,
};
use tokio::runtime::Handle;

use crate::limits::{MAX_PACKET_BYTES, SOCKET_BUFFER_BYTES};
use crate::transport::counters::{Counters, bump};
use crate::transport::runtime::InlineRuntime;
#[cfg(unix)]
use crate::transport::udp::Udp;

/// Bits of a packet's first byte (RFC 9000, section 17).
const LONG_HEADER: u8 = 0x80;
const FIXED_BIT: u8 = 0x40;
const QUIC_V1: [u8; 4] = [0, 0, 0, 1];

/// Packets that came one after the other may be joined when they are read: to no more than so many bytes.
const JOINED_BYTES: usize = 1 << 16;

/// The send buffer to ask for. Linux doubles it, and by default grants 416 KiB. That leaves room beside the packets for
/// dead machines; much more would let bulk data queue in front of heartbeats on a slow interface.
const SEND_BUFFER_BYTES: usize = 256 << 10;

/// What an Ethernet takes. To try longer ones is to fill them up, which costs a simulation a tenth of its time.
const SIMULATED_PACKET_BYTES: u16 = 1452;

/// The outside world of a transport: a socket, timers, and where its random numbers come from.
#[derive(Clone)]
pub struct Network {
    pub(super) socket: Arc<dyn AsyncUdpSocket>,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) seed: Option<[u8; 32]>,
    /// The length of its longest packets, where that needs no trying.
    pub(super) packet_bytes: Option<u16>,
    /// The same socket, if it is a real one.
    #[cfg(unix)]
    pub(super) udp: Option<Arc<Udp>>,
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").field("socket", &self.socket).field("seeded", &self.seed.is_some()).finish()
    }
}

impl Network {
    /// A real UDP socket on tokio.
    ///
    /// # Errors
    /// If the address cannot be bound, or this is not called on a tokio runtime.
    pub fn udp(listen: SocketAddr) -> io::Result<Self> {
        let handle = Handle::try_current().map_err(io::Error::other)?;
        let socket = bind(listen)?;
        // As far as the system lets it (net.core.rmem_max): what comes while the thread that reads is not running is
        // lost otherwise, and its sender takes that for a full network.
        let _ = set_socket_recv_buffer_size(&socket, SOCKET_BUFFER_BYTES);
        if socket_send_buffer_size(&socket).is_ok_and(|bytes| bytes < SEND_BUFFER_BYTES) {
            let _ = set_socket_send_buffer_size(&socket, SEND_BUFFER_BYTES);
        }
        Self::on_socket(socket, handle)
    }

    #[cfg(unix)]
    fn on_socket(socket: UdpSocket, handle: Handle) -> io::Result<Self> {
        let udp = Arc::new(Udp::new(socket, handle.clone())?);
        let runtime = Arc::new(InlineRuntime::new(handle));
        Ok(Self { socket: udp.clone(), runtime, seed: None, packet_bytes: None, udp: Some(udp) })
    }

    /// Uses quinn's own socket, which keeps its port until the last connection is dropped. Only clients run on Windows,
    /// and they never need the same port again.
    #[cfg(windows)]
    fn on_socket(socket: UdpSocket, handle: Handle) -> io::Result<Self> {
        let runtime = Arc::new(InlineRuntime::new(handle));
        Ok(Self { socket: runtime.wrap_udp_socket(socket)?, runtime, seed: None, packet_bytes: None })
    }

    /// Parts of a simulation. With a seed, connection ids and packet numbers repeat.
    pub fn simulated(
        socket: Arc<dyn AsyncUdpSocket>,
        runtime: Arc<dyn Runtime>,
        seed: Option<[u8; 32]>,
    ) -> Self {
        Self {
            socket,
            runtime,
            seed,
            packet_bytes: Some(SIMULATED_PACKET_BYTES),
            #[cfg(unix)]
            udp: None,
        }
    }

    /// The same socket for the next transport of this process, which must not repeat its predecessor's random numbers.
    #[cfg(feature = "peer")]
    pub(crate) fn for_successor(self) -> Self {
        Self { seed: self.seed.map(|seed| *blake3::hash(&seed).as_bytes()), ..self }
    }
}

#[cfg(unix)]
fn bind(listen: SocketAddr) -> io::Result<UdpSocket> {
    UdpSocket::bind(listen)
}

/// By default, an IPv6 socket on Windows cannot reach IPv4 addresses, which [`may_lead`] and the client rely on.
#[cfg(windows)]
fn bind(listen: SocketAddr) -> io::Result<UdpSocket> {
    use socket2::{Domain, Protocol, Socket, Type};
    let socket = Socket::new(Domain::for_address(listen), Type::DGRAM, Some(Protocol::UDP))?;
    if listen.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&listen.into())?;
    Ok(socket.into())
}

/// Whether packets can go from one address to another at all. An IPv6 socket sends to IPv4 addresses only if it is
/// bound to all addresses.
pub(crate) fn may_lead(from: IpAddr, to: IpAddr) -> bool {
    match (from.to_canonical(), to.to_canonical()) {
        (IpAddr::V4(_), IpAddr::V4(_)) | (IpAddr::V6(_), IpAddr::V6(_)) => true,
        (IpAddr::V4(_), IpAddr::V6(_)) => false,
        (IpAddr::V6(from), IpAddr::V4(_)) => from.is_unspecified(),
    }
}

/// Counts what cannot be QUIC, and in tests loses what a cut link loses.
pub(super) struct WatchedSocket {
    pub(super) inner: Arc<dyn AsyncUdpSocket>,
    pub(super) counters: Arc<Counters>,
    /// Set when the socket may belong to another transport.
    pub(super) is_vacated: AtomicBool,
    #[cfg(any(test, feature = "testing"))]
    pub(super) faults: crate::transport::faults::Faults,
}

impl fmt::Debug for WatchedSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl AsyncUdpSocket for WatchedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        #[cfg(any(test, feature = "testing"))]
        if self.faults.loses(transmit.destination) {
            return Ok(());
        }
        self.inner.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        if self.is_vacated.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        let count = ready!(self.inner.poll_recv(cx, buffers, meta))?;
        for (buffer, meta) in buffers.iter().zip(meta.iter()).take(count) {
            let received = buffer.get(..meta.len).unwrap_or_default();
            let noise = received.chunks(meta.stride.max(1)).filter(|packet| !may_be_quic(packet));
            noise.for_each(|_| bump(&self.counters.noise));
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        // quinn keeps room for 32 times so many of the longest packets, and clears it: by the kernel's own figure that
        // would be 13 MB for each socket, most of it never used.
        self.inner.max_receive_segments().min(JOINED_BYTES.div_ceil(MAX_PACKET_BYTES.into()))
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}

/// Says no only to what quinn drops as well; it relies on peers that leave the fixed bit alone.
fn may_be_quic(packet: &[u8]) -> bool {
    match packet.split_first() {
        None => false,
        Some((first, _)) if first & FIXED_BIT == 0 => false,
        Some((first, rest)) if first & LONG_HEADER != 0 => rest.starts_with(&QUIC_V1),
        Some(_) => true,
    }
}

/// Signs stateless resets with a key that a restarted process has again, so that the peers of a process that was
/// killed learn at once, from the next one on its port, that their connections are gone.
pub(super) struct ResetKey(pub(super) [u8; blake3::KEY_LEN]);

impl quinn::crypto::HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature: &mut [u8]) {
        blake3::Hasher::new_keyed(&self.0).update(data).finalize_xof().fill(signature);
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), quinn::crypto::CryptoError> {
        let expected = blake3::keyed_hash(&self.0, data);
        // Compared as hashes: that takes the same time wherever the first difference is.
        match signature.try_into().map(blake3::Hash::from_bytes) {
            Ok(given) if given == expected => Ok(()),
            _ => Err(quinn::crypto::CryptoError),
        }
    }
}

/// Connection ids without a checksum: quinn's own would not recognise those of the process before, and so would not
/// reset them.
pub(super) struct ConnectionIds {
    pub(super) key: [u8; blake3::KEY_LEN],
    pub(super) count: Arc<AtomicU64>,
}

const CONNECTION_ID_BYTES: usize = 8;

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let count = self.count.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        let hash = blake3::keyed_hash(&self.key, &count);
        ConnectionId::new(hash.as_bytes().first_chunk::<CONNECTION_ID_BYTES>().unwrap_or(&count))
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<std::time::Duration> {
        None
    }
}
