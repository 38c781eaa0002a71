//! Bounds the share of the socket's send buffer that dials to dead machines can occupy.
//!
//! A packet for an address on the local subnet that gets no ARP reply stays in the kernel for about 3 s, and counts
//! against the send buffer that all connections share. A dial that times out sends about eight packets of 2.3 KB of
//! buffer each, or two without retransmissions. Unbounded, the dials to five dead peers fill a default buffer.

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::transport::link::PeerLink;
use crate::transport::port::Port;

/// Concurrent dials on links whose last dial timed out. With LAN timing they hold about 100 KB of the buffer.
const REDIALS: usize = 4;
/// Concurrent dials on other links that retransmit. Further ones do not wait, because their peers are probably alive.
const RETRANSMITTING_DIALS: usize = 8;
/// Concurrent redials that continue after their timeout. Only one that retransmits sends more packets.
const LATE_DIALS: usize = 8;

pub(super) struct DialBudget {
    /// A client dials a few peers in turn, with a timeout that is too long to do without retransmissions.
    is_enforced: bool,
    /// Fair, so every silent link is tried in turn.
    redials: Semaphore,
    retransmitting: Semaphore,
    late: Semaphore,
}

/// Held for the duration of one dial.
pub(super) struct DialPermit<'a> {
    /// Whether the first packet is sent again if no reply comes.
    pub(super) retransmits: bool,
    /// Whether the link's previous dial has timed out.
    pub(super) is_redial: bool,
    _held: Option<SemaphorePermit<'a>>,
}

impl DialBudget {
    pub(super) fn new(port: Port) -> Self {
        Self {
            is_enforced: port == Port::Peers,
            redials: Semaphore::new(REDIALS),
            retransmitting: Semaphore::new(RETRANSMITTING_DIALS),
            late: Semaphore::new(LATE_DIALS),
        }
    }

    /// Permits a dial to continue after its timeout, unless too many do.
    pub(super) fn try_continue(&self) -> Option<SemaphorePermit<'_>> {
        self.late.try_acquire().ok()
    }

    /// Waits until `link` may dial. Only a silent link waits, and only until its peer connects to this one.
    pub(super) async fn acquire(&self, link: &PeerLink) -> DialPermit<'_> {
        if !self.is_enforced {
            return DialPermit { retransmits: true, is_redial: false, _held: None };
        }
        tokio::select! {
            biased;
            () = link.until_not_silent() => {
                let held = self.retransmitting.try_acquire().ok();
                DialPermit { retransmits: held.is_some(), is_redial: false, _held: held }
            }
            held = self.redials.acquire() => {
                let is_alone = self.redials.available_permits() == REDIALS - 1;
                DialPermit { retransmits: is_alone, is_redial: true, _held: held.ok() }
            }
        }
    }
}
