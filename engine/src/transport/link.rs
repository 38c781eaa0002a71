//! The way to one peer: dialed when somebody wants something, forgotten when nobody does.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::id::{Incarnation, NodeId};
use crate::limits::MAX_QUEUED_FRAMES;
use crate::transport::dial;
use crate::transport::dialed_connection::{DialedSession, Fit};
use crate::transport::endpoint::EndpointState;
use crate::transport::request::{Dest, QueuedRequest, Quota, RequestError};
use crate::transport::wire::Lane;
use crate::util::backoff::backoff;
use crate::util::lock::lock;

/// Two expectations of one address are two links: who answers must not depend on who asked first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkKey {
    pub(super) addr: SocketAddr,
    pub(super) node_id: Option<NodeId>,
}

impl LinkKey {
    pub(super) fn of(dest: &Dest) -> Self {
        Self { addr: dest.addr, node_id: dest.node_id.clone() }
    }
}

/// The way to one peer.
pub(super) struct PeerLink {
    pub(super) key: LinkKey,
    inner: Mutex<LinkState>,
    /// The peer was heard of: a pause between two attempts can end.
    wake: Notify,
    queued_bytes: Arc<Quota>,
    /// Held by the attempt that continues after its timeout. It guards no data that a panic could leave inconsistent.
    pub(super) late_dial: AssertUnwindSafe<tokio::sync::Mutex<()>>,
}

struct LinkState {
    state: LinkPhase,
    failures: u32,
    not_before: Option<Instant>,
    /// The last dial timed out, and the peer has not connected to this one since.
    is_silent: bool,
    /// Why the last dial failed, if it did.
    dial_error: Option<RequestError>,
}

enum LinkPhase {
    Idle,
    Dialing(Vec<LinkJob>),
    Up(Arc<DialedSession>),
}

/// What waits for a session.
pub(super) enum LinkJob {
    Request(Lane, QueuedRequest),
    Stream(Option<Incarnation>, oneshot::Sender<Result<Arc<DialedSession>, RequestError>>),
}

impl LinkJob {
    fn expects(&self) -> Option<Incarnation> {
        match self {
            LinkJob::Request(_, item) => item.expects,
            LinkJob::Stream(expects, _) => *expects,
        }
    }

    pub(super) fn fail(self, error: RequestError) {
        match self {
            LinkJob::Request(_, item) => item.fail(error),
            LinkJob::Stream(_, waiting) => drop(waiting.send(Err(error))),
        }
    }

    /// Gives the job back if the session has ended.
    fn hand_to(self, session: &Arc<DialedSession>) -> Option<LinkJob> {
        match self {
            LinkJob::Request(lane, item) => {
                session.queue(lane, item).map(|item| LinkJob::Request(lane, item))
            }
            LinkJob::Stream(..) if session.connection.close_reason().is_some() => Some(self),
            LinkJob::Stream(_, waiting) => {
                let _ = waiting.send(Ok(session.clone()));
                None
            }
        }
    }
}

fn older() -> RequestError {
    RequestError::NotSent("an older process of that node is at that address".into())
}

impl PeerLink {
    pub(super) fn new(key: LinkKey) -> Self {
        let inner = LinkState {
            state: LinkPhase::Idle,
            failures: 0,
            not_before: None,
            is_silent: false,
            dial_error: None,
        };
        let (wake, queued_bytes, late_dial) = <_>::default();
        Self { key, inner: Mutex::new(inner), wake, queued_bytes, late_dial }
    }

    /// Hands the job to the session, or keeps it for the next one. Never waits, so jobs keep the callers' order.
    pub(super) fn submit(self: &Arc<Self>, shared: &Arc<EndpointState>, mut job: LinkJob) {
        if let LinkJob::Request(_, item) = &mut job
            && !item.charge(&self.queued_bytes)
        {
            return job.fail(RequestError::NotSent("too many bytes are waiting for this peer".into()));
        }
        let inner = &mut *lock(&self.inner);
        if let LinkPhase::Up(session) = &inner.state {
            match session.fit(job.expects()) {
                Fit::No => return job.fail(older()),
                Fit::Yes => match job.hand_to(session) {
                    None => return,
                    Some(returned) => job = returned,
                },
                // What is under way on the old session ends there; without that it would only pile up.
                Fit::AskAgain if session.is_unused() => session.close(),
                Fit::AskAgain => {}
            }
            inner.state = LinkPhase::Idle;
        }
        match &mut inner.state {
            LinkPhase::Dialing(waiting) if waiting.len() >= MAX_QUEUED_FRAMES => {
                job.fail(RequestError::NotSent("too many requests are waiting for this peer".into()));
            }
            LinkPhase::Dialing(waiting) => waiting.push(job),
            LinkPhase::Idle | LinkPhase::Up(_) => {
                inner.state = LinkPhase::Dialing(vec![job]);
                shared.runtime.spawn(dial::run(shared.clone(), self.clone()));
            }
        }
    }

    /// Waits for as long as the last failures ask for.
    pub(super) async fn pause(&self) {
        let not_before = lock(&self.inner).not_before;
        if let Some(not_before) = not_before.filter(|&t| t > Instant::now()) {
            tokio::select! {
                biased;
                () = sleep_until(not_before) => {}
                () = self.wake.notified() => {}
            }
        }
    }

    /// Completes immediately, unless the last dial timed out: then when the peer connects to this one.
    pub(super) async fn until_not_silent(&self) {
        // Created before the check, so that it sees a notification that comes in between.
        let heard = self.wake.notified();
        if lock(&self.inner).is_silent {
            heard.await;
        }
    }

    /// Its peer was heard of at this address: it is worth trying now.
    pub(super) fn hope(&self) {
        let inner = &mut *lock(&self.inner);
        inner.failures = 0;
        inner.not_before = None;
        inner.is_silent = false;
        if matches!(inner.state, LinkPhase::Dialing(_)) {
            self.wake.notify_waiters();
        }
    }

    /// Dialing succeeded. Gives the session back if it was made with a hello that is out of date.
    pub(super) fn up(
        self: &Arc<Self>,
        shared: &Arc<EndpointState>,
        session: Arc<DialedSession>,
        hello_version: u64,
    ) -> Result<(), Arc<DialedSession>> {
        let inner = &mut *lock(&self.inner);
        // Under the lock: `set_hello` changes the version first and then visits every link.
        if shared.hello_version() != hello_version {
            return Err(session);
        }
        if matches!(inner.state, LinkPhase::Up(_)) {
            // A late attempt and a newer one have both succeeded.
            session.close();
            return Ok(());
        }
        inner.failures = 0;
        inner.not_before = None;
        inner.is_silent = false;
        inner.dial_error = None;
        let before = std::mem::replace(&mut inner.state, LinkPhase::Up(session.clone()));
        crate::transport::dialed_connection::start(shared, self, &session);
        let LinkPhase::Dialing(waiting) = before else { return Ok(()) };
        for job in waiting {
            if session.fit(job.expects()) == Fit::Yes {
                let gone = || RequestError::NotSent("the connection is closed".into());
                if let Some(job) = job.hand_to(&session) {
                    job.fail(gone());
                }
            } else {
                job.fail(older());
            }
        }
        Ok(())
    }

    /// Dialing failed: so did everything that waited for it.
    pub(super) fn down(&self, shared: &EndpointState, error: &RequestError, timed_out: bool) {
        let waiting = {
            let inner = &mut *lock(&self.inner);
            if matches!(inner.state, LinkPhase::Up(_)) {
                return;
            }
            let pause = backoff((shared.first_backoff, shared.longest_backoff), inner.failures);
            inner.failures = inner.failures.saturating_add(1);
            inner.not_before = Some(Instant::now() + pause);
            inner.is_silent = timed_out;
            inner.dial_error = Some(error.clone());
            std::mem::replace(&mut inner.state, LinkPhase::Idle)
        };
        if let LinkPhase::Dialing(waiting) = waiting {
            waiting.into_iter().for_each(|job| job.fail(error.clone()));
        }
    }

    /// Nothing new goes to the present session; what is under way on it ends there.
    pub(super) fn retire_session(&self) -> Option<Arc<DialedSession>> {
        let inner = &mut *lock(&self.inner);
        match std::mem::replace(&mut inner.state, LinkPhase::Idle) {
            LinkPhase::Up(session) => Some(session),
            other => {
                inner.state = other;
                None
            }
        }
    }

    pub(super) fn session(&self) -> Option<Arc<DialedSession>> {
        match &lock(&self.inner).state {
            LinkPhase::Up(session) => Some(session.clone()),
            LinkPhase::Idle | LinkPhase::Dialing(_) => None,
        }
    }

    pub(super) fn dial_error(&self) -> Option<RequestError> {
        lock(&self.inner).dial_error.clone()
    }

    pub(super) fn forget(&self, session: &Arc<DialedSession>) {
        Self::forget_in(&mut lock(&self.inner), session);
    }

    fn forget_in(inner: &mut LinkState, session: &Arc<DialedSession>) {
        if matches!(&inner.state, LinkPhase::Up(current) if Arc::ptr_eq(current, session)) {
            inner.state = LinkPhase::Idle;
        }
    }

    /// Under the lock, so that no request can slip in between the question and the close.
    pub(super) fn close_if_idle(&self, session: &Arc<DialedSession>) {
        let inner = &mut *lock(&self.inner);
        if session.is_idle() {
            Self::forget_in(inner, session);
            session.close();
        }
    }

    pub(super) fn is_unused(&self) -> bool {
        matches!(lock(&self.inner).state, LinkPhase::Idle) && self.late_dial.try_lock().is_ok()
    }
}
