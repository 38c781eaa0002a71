//! A leader's heartbeats to one follower.
//!
//! openraft sends a heartbeat only after the previous one has been answered, and refuses writes unless a quorum has
//! answered one that was sent within the shortest election timeout. Neither works with long round trips. Heartbeats
//! therefore overlap here, and a late answer counts for the current one. No safety rule depends on these answers:
//! leases and reads use probes (`protocol::quorum_probe`).

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

use crate::raft::link::LinkError;
use crate::raft::messages::AppendReply;

type HeartbeatOutcome = Result<AppendReply, LinkError>;

#[derive(Default)]
pub(super) struct Heartbeats {
    /// Each with its number. The mutex only makes this `Sync`.
    in_flight: tokio::sync::Mutex<FuturesUnordered<BoxFuture<'static, (u64, HeartbeatOutcome)>>>,
    sent: u64,
    answered_at: Option<Instant>,
}

impl Heartbeats {
    /// Sends a heartbeat, and returns within `wait`. The last answer counts for its `lifetime`.
    pub(super) async fn send(
        &mut self,
        heartbeat: BoxFuture<'static, HeartbeatOutcome>,
        wait: Duration,
        lifetime: Duration,
    ) -> HeartbeatOutcome {
        self.sent += 1;
        let (number, end, in_flight) = (self.sent, Instant::now() + wait, self.in_flight.get_mut());
        in_flight.push(heartbeat.map(move |reply| (number, reply)).boxed());
        while let Ok(Some((of, reply))) = timeout_at(end, in_flight.next()).await {
            if reply.is_ok() {
                self.answered_at = Some(Instant::now());
            }
            // An earlier conflict is about another entry.
            if of == number || matches!(reply, Ok(AppendReply::HigherVote(_))) {
                return reply;
            }
        }
        match self.answered_at {
            Some(at) if at.elapsed() < lifetime => Ok(AppendReply::Success),
            _ => Err(LinkError::Unreachable("no answer to heartbeats".into())),
        }
    }
}
