//! Peers talk here: QUIC with mutual TLS, and the only folder that names quinn and rustls.
//!
//! Each peer dials every other peer that it wants something from, and the acceptor answers on the dialer's
//! streams; so a pair of peers has up to two connections, and no rule about who calls whom. What happens to
//! one request:
//!
//! 1. [`Transport::request`] finds the `link` to its destination and queues the frame there, in the call
//!    itself, so that one caller's order is kept. A link without a session dials first (`dial`).
//! 2. The session's writer for that [`Lane`] (`lane`) takes all that waits (`request_queue`), claims each request,
//!    which from then on counts as sent, and writes them in one go. That writer, and quinn's task which sends, are
//!    inline tasks (`runtime`): a caller may do them on the spot.
//! 3. The other end (`accept`, `accepted_connection`) hands it to the [`RequestHandler`] with a [`Reply`] that never
//!    blocks; replies gather (`reply_queue`) and are written in one go, too.
//! 4. The answer resolves the caller's future. If the connection breaks instead, a request that was never claimed is
//!    *not sent*, and any other one is *unknown*.
//!
//! Nothing that a stranger sends gets past TLS, and nothing gets past the hello (`wire`) but a peer whose
//! certificate names the node that it claims to be, in this cluster.

mod accept;
mod accepted_connection;
mod config;
mod congestion;
mod counters;
mod credentials;
mod deferred;
mod dial;
mod dial_budget;
mod dialed_connection;
mod distrust;
mod endpoint;
#[cfg(any(test, feature = "testing"))]
mod faults;
mod frame;
#[cfg(test)]
pub(crate) mod golden;
mod judge;
mod lane;
mod link;
mod links;
mod log_limit;
mod port;
mod reply;
mod reply_queue;
mod request;
mod request_queue;
mod runtime;
mod silence;
#[cfg(feature = "testing")]
mod simulated;
mod socket;
mod stream;
mod tls;
#[cfg(unix)]
mod udp;
mod vacate;
mod wire;

pub use config::TransportConfig;
pub use counters::CountersSnapshot;
pub(crate) use deferred::RequestGuard;
pub use endpoint::{Transport, TransportError, Way};
#[cfg(any(test, feature = "testing"))]
pub use faults::LinkTable;
#[cfg(feature = "testing")]
pub(crate) use frame::{Batch, FrameReader};
pub use port::Port;
pub use reply::Reply;
pub use request::{Dest, Remote, RequestError, RequestHandler, Waiting};
// Names of earlier releases.
pub use request::RequestHandler as Handler;
#[cfg(feature = "testing")]
pub use simulated::{HostTraffic, SimNetwork, Traffic, Weather};
pub use socket::Network;
pub(crate) use socket::may_lead;
pub(crate) use stream::ResetReason;
pub use stream::{FramedRecv, FramedSend, FramedStream, StreamError};
pub use wire::{Hello, Lane, PROTOCOL_VERSION, Refusal};

#[cfg(test)]
mod tests;
