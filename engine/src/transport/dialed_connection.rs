//! One connection that this peer dialed, and its lanes, from the accepted hello to its end.

use quinn::ConnectionError;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::canary::{Mistake, made};
use crate::id::Incarnation;
use crate::limits::{LINK_IDLE, STALE_REDIAL};
use crate::transport::congestion;
use crate::transport::counters::bump;
use crate::transport::endpoint::EndpointState;
use crate::transport::lane::{self, InFlight};
use crate::transport::link::PeerLink;
use crate::transport::request::{QueuedRequest, RequestError};
use crate::transport::request_queue::{NoRoom, RequestQueue};
use crate::transport::stream::Hold;
use crate::transport::wire::{CLOSE_DONE, Hello, Lane, Refusal};

/// A connection to a peer that welcomed this one.
pub(super) struct DialedSession {
    pub(super) connection: quinn::Connection,
    pub(super) remote: Hello,
    lanes: [LaneEnd; 3],
    streams: Hold,
    touched: AtomicBool,
    born: Instant,
}

struct LaneEnd {
    queue: Arc<RequestQueue>,
    flight: Arc<InFlight>,
}

/// Whether a session leads to the life that is expected there.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fit {
    Yes,
    /// It leads to an older life, or to one that had no incarnation yet; asking again may tell more.
    AskAgain,
    /// The same, and it was asked only just now.
    No,
}

impl DialedSession {
    /// At most so many urgent requests may be under way, and so many others.
    pub(super) fn new(connection: quinn::Connection, remote: Hello, requests: usize) -> Arc<Self> {
        let lane = |flight: &Arc<InFlight>| LaneEnd { queue: Arc::default(), flight: flight.clone() };
        // A long reply to a short call comes on the other lane: the two share their numbers.
        let (urgent, calls) = (Arc::new(InFlight::at_most(requests)), Arc::new(InFlight::at_most(requests)));
        Arc::new(Self {
            connection,
            remote,
            lanes: [lane(&urgent), lane(&calls), lane(&calls)],
            streams: Hold::default(),
            touched: AtomicBool::new(true),
            born: Instant::now(),
        })
    }

    pub(super) fn fit(&self, expected: Option<Incarnation>) -> Fit {
        match (expected, self.remote.incarnation) {
            (None, _) => Fit::Yes,
            (Some(expected), Some(found)) if found >= expected => Fit::Yes,
            _ if self.born.elapsed() < STALE_REDIAL => Fit::No,
            _ => Fit::AskAgain,
        }
    }

    fn lane(&self, lane: Lane) -> &LaneEnd {
        let [control, call, heavy] = &self.lanes;
        match lane {
            Lane::Control => control,
            Lane::Call => call,
            Lane::Heavy => heavy,
        }
    }

    /// Queues the request; gives it back if this session has ended.
    pub(super) fn queue(&self, lane: Lane, item: QueuedRequest) -> Option<QueuedRequest> {
        self.touched.store(true, Ordering::Relaxed);
        match self.lane(lane).queue.push(item) {
            Ok(()) => None,
            Err(NoRoom::Closed(item)) => Some(item),
            Err(NoRoom::Full(item)) => {
                item.fail(RequestError::NotSent("too many requests are waiting for this peer".into()));
                None
            }
        }
    }

    /// Marks the session as in use by a stream, until the hold is dropped.
    pub(super) fn hold(&self) -> Hold {
        self.touched.store(true, Ordering::Relaxed);
        self.streams.clone()
    }

    /// Whether nothing is under way.
    pub(super) fn is_unused(&self) -> bool {
        // In this order: a request leaves the queue once it is in flight.
        let quiet = |end: &LaneEnd| end.queue.is_empty() && end.flight.is_empty();
        self.streams.is_alone() && self.lanes.iter().all(quiet)
    }

    /// Whether nothing is under way, and nothing was asked since this question was put the last time.
    pub(super) fn is_idle(&self) -> bool {
        !self.touched.swap(false, Ordering::Relaxed) && self.is_unused()
    }

    /// How many datagrams came from the other end.
    pub(super) fn heard(&self) -> u64 {
        self.connection.stats().udp_rx.datagrams
    }

    pub(super) fn close(&self) {
        // One that has ended keeps its reason, which may be a refusal: closing it again would hide that.
        if self.connection.close_reason().is_none() {
            congestion::close(&self.connection, CLOSE_DONE, b"");
        }
    }
}

/// Starts the tasks of a new session.
pub(super) fn start(shared: &Arc<EndpointState>, link: &Arc<PeerLink>, session: &Arc<DialedSession>) {
    for lane in Lane::ALL {
        let ending = EndGuard { session: session.clone(), lane, why: "the connection is closed".into() };
        shared.runtime.spawn(run_lane(shared.clone(), ending));
    }
    shared.runtime.spawn(watch(shared.clone(), link.clone(), session.clone()));
}

/// Ends a lane's requests and its session when dropped, a panic or the end of the runtime included: what ended alone
/// would leave its requests to their deadlines.
struct EndGuard {
    session: Arc<DialedSession>,
    lane: Lane,
    why: String,
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        let LaneEnd { queue, flight } = self.session.lane(self.lane);
        flight.fail_all(&self.why);
        queue.close(&self.why);
        self.session.close();
    }
}

async fn run_lane(shared: Arc<EndpointState>, mut ending: EndGuard) {
    let (session, lane) = (ending.session.clone(), ending.lane);
    let LaneEnd { queue, flight } = session.lane(lane);
    let stream = match session.connection.open_bi().await {
        Ok(stream) => stream,
        Err(e) => {
            ending.why = e.to_string();
            return;
        }
    };
    let _ = stream.0.set_priority(lane.priority());
    let (why, is_malformed) = lane::run(&session.connection, stream, lane, queue, flight).await;
    ending.why = why;
    if is_malformed {
        bump(&shared.counters.bad_frames);
        shared.complain_of(&session.connection, "malformed reply");
        shared.refuse(&session.connection, &Refusal::Malformed);
    }
}

/// Ticks first after one period, and never twice at once.
fn every(period: Duration) -> Interval {
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Closes the connection when it is idle or its other end is silent, and makes the link forget it when it ends.
///
/// QUIC's own idle timer may not end for minutes: a process that was frozen takes the freeze for a round trip, and
/// the timer allows for three. The dialer asks for signs of life, so no news is bad news.
async fn watch(shared: Arc<EndpointState>, link: Arc<PeerLink>, session: Arc<DialedSession>) {
    let (mut idle, mut silent) =
        (every(LINK_IDLE), every(shared.port.silence().unwrap_or(shared.idle_timeout)));
    let (mut heard, mut heard_at) = (session.heard(), Instant::now());
    loop {
        tokio::select! {
            biased;
            ended = session.connection.closed() => {
                link.forget(&session);
                if let Some(refusal) = crate::transport::dial::refusal_in(&ended) {
                    shared.handler.on_refused(session.connection.remote_address(), &refusal);
                }
                if let ConnectionError::ApplicationClosed(closed) = &ended
                    && closed.error_code == CLOSE_DONE.into()
                {
                    shared.handler.on_farewell(&closed.reason);
                }
                return;
            }
            _ = idle.tick() => link.close_if_idle(&session),
            _ = silent.tick(), if !made(Mistake::SilentConnectionKept) => {
                let before = std::mem::replace(&mut heard, session.heard());
                if heard != before {
                    heard_at = Instant::now();
                    continue;
                }
                tokio::select! {
                    biased;
                    has_ended = shared.handler.has_ended(link.key.addr) => {
                        if has_ended || heard_at.elapsed() >= shared.idle_timeout {
                            session.close();
                        }
                    }
                    _ = session.connection.closed() => {}
                }
            }
        }
    }
}
