//! One call, whichever peers it takes, within its deadline.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use standin_core::ActorIdExt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::actor::call_stamps::{CallStamps, UnsettledCall, append_stamp};
use crate::actor::{Message, Mode, append_message};
use crate::client::peers::{Peers, PortConnection};
use crate::client::protocol::{
    ClientAnswer, Question, begin_call, decode, is_question, question, set_attempt,
};
use crate::client::recreation::SeenActors;
use crate::client::session::SessionCheck;
use crate::error::{CallError, Outcome, Reason};
use crate::id::ActorId;
use crate::limits::{CLIENT_LAST_ATTEMPT, CLIENT_REQUESTS, CLIENT_RETRY};
use crate::protocol::call_order::{CLIENT, STAMP_BYTES, outdated};
use crate::task::at_once;
use crate::transport::{Lane, RequestError, RequestGuard};
use crate::util::backoff::backoff;

/// The random low bits in the id of a deferred call. They make collisions unlikely between clones of a process.
const RANDOM_BITS: u32 = 24;

type LaneFrame = (Lane, Vec<u8>);

/// What all clones of a client share.
pub(super) struct ClientCore {
    pub(super) peers: Arc<Peers>,
    under_way: AtomicUsize,
    /// Sessions leave room for calls: their messages may wait for receivers that are away.
    pub(super) deliveries: Semaphore,
    /// Set once a peer has counted a long poll as a call, as earlier releases do. This client then does the same.
    pub(super) counts_long_polls: AtomicBool,
    /// Identifies this client in stamps, and is the first half of the ids of its deferred calls.
    id: OnceLock<u64>,
    deferred_calls: AtomicU64,
    stamps: CallStamps,
    pub(super) seen_actors: SeenActors,
}

/// What is sent to a peer, perhaps more than once.
pub(super) struct Outgoing<'a> {
    /// Whom it is for, if it is for an actor: then the peer that runs it is the best one to ask.
    pub(super) actor: Option<&'a ActorId>,
    pub(super) frame: Vec<u8>,
    /// Whether it may take effect twice, or the other end knows it again.
    pub(super) is_repeatable: bool,
    /// Whether the reply may come after the handler has returned.
    pub(super) is_deferred: bool,
    /// See [`Question::long_poll`].
    pub(super) is_long_poll: bool,
    /// The session that must still be open before each retry.
    pub(super) session: Option<&'a SessionCheck>,
}

impl<'a> Outgoing<'a> {
    /// A message to an actor.
    pub(super) fn call<M: Message>(
        client: &ClientCore,
        actor: &'a ActorId,
        message: &M,
        mode: Mode,
    ) -> Result<Self, CallError> {
        let late = if M::REPLIES_LATER && mode != Mode::Tell { Some(client.next_call_id()?) } else { None };
        let too_long = || CallError::not_executed(Reason::Codec("the message name is too long".into()));
        let head = begin_call(actor.name(), M::NAME, mode, late).ok_or_else(too_long)?;
        let is_repeatable = M::READS || late.is_some();
        Ok(Self {
            actor: Some(actor),
            frame: append_message(head, message)?,
            is_repeatable,
            is_deferred: late.is_some(),
            is_long_poll: false,
            session: None,
        })
    }
}

/// A number that no other call draws.
pub(super) fn random() -> Result<(u64, u64), CallError> {
    let unavailable =
        |e| CallError::not_executed(Reason::Unavailable(format!("cannot generate random numbers: {e}")));
    let both = crate::util::random::u64().and_then(|high| Ok((high, crate::util::random::u64()?)));
    both.map_err(unavailable)
}

struct CallUnderWay<'a>(&'a AtomicUsize);

impl Drop for CallUnderWay<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ClientCore {
    pub(super) fn new(peers: Arc<Peers>) -> Self {
        Self {
            peers,
            under_way: AtomicUsize::new(0),
            deliveries: Semaphore::new(CLIENT_REQUESTS / 2),
            counts_long_polls: AtomicBool::new(false),
            id: OnceLock::new(),
            deferred_calls: AtomicU64::new(0),
            stamps: CallStamps::default(),
            seen_actors: SeenActors::default(),
        }
    }

    /// It is above every log index, and below `u64::MAX`, which marks a call that is never retried.
    fn id(&self) -> Result<u64, CallError> {
        if let Some(id) = self.id.get() {
            return Ok(*id);
        }
        let (random, _) = random()?;
        Ok(*self.id.get_or_init(|| CLIENT | (random >> 2)))
    }

    /// The id of a deferred call. Ids increase, so that an actor can tell this call from those whose replies it has
    /// evicted. See `actor/evictions`.
    fn next_call_id(&self) -> Result<(u64, u64), CallError> {
        let (client, (_, low)) = (self.id()?, random()?);
        let count = self.deferred_calls.fetch_add(1, Ordering::Relaxed);
        Ok((client, (count << RANDOM_BITS) | (low >> (u64::BITS - RANDOM_BITS))))
    }

    /// Asks a question, which may be asked twice: any peer, or the one that runs an actor.
    pub(super) async fn look<T: DeserializeOwned>(
        &self,
        actor: Option<&ActorId>,
        asked: &Question,
        end: Instant,
    ) -> Result<T, CallError> {
        let what = Outgoing {
            actor,
            frame: question(asked),
            is_repeatable: true,
            is_deferred: false,
            is_long_poll: asked.long_poll().is_some(),
            session: None,
        };
        let answer = self.ask(what, end).await?;
        decode(&answer).map_err(|e| CallError::executed(Reason::Codec(e.to_string())))
    }

    /// Asks until there is an answer, the deadline has passed, or trying again might do something twice.
    pub(super) async fn ask(&self, mut what: Outgoing<'_>, end: Instant) -> Result<Bytes, CallError> {
        let (mut may_have_run, mut failures) = (false, 0);
        let mut target = match what.actor.filter(|_| what.is_deferred && what.is_repeatable) {
            Some(actor) => Some(self.find_target(actor, end).await?),
            None => None,
        };
        loop {
            if let Some(session) = what.session.filter(|_| failures > 0) {
                let failed = if may_have_run { CallError::unknown } else { CallError::not_executed };
                session.confirm(end).await.map_err(failed)?;
            }
            let seen = self.peers.seen.load(Ordering::Relaxed);
            if let Some(target) = &target {
                self.check_target(target, seen, end).await?;
            }
            let begin = Instant::now();
            set_attempt(&mut what.frame, end.saturating_duration_since(begin), may_have_run);
            let why = match self.ask_once(&what, target.as_ref().map(|_| seen), end).await {
                Ok(answer) => return Ok(answer),
                Err(AttemptError { why, is_passing: true }) => why,
                Err(AttemptError { why, .. }) if what.is_repeatable && is_peer_gone(&why) => {
                    may_have_run = true;
                    target.iter_mut().for_each(|target| target.note_unknown_outcome(seen));
                    why
                }
                Err(AttemptError { why, .. }) if may_have_run => return Err(CallError::unknown(why.reason)),
                Err(AttemptError { why, .. }) => return Err(why),
            };
            // The first call to a new activation is refused, and the answer has what the next attempt needs.
            let is_new_activation = failures == 0 && why == outdated();
            let pause = if is_new_activation { Duration::ZERO } else { backoff(CLIENT_RETRY, failures) };
            failures += 1;
            // What is sent just before the deadline is not answered by then: it would only make unknown what is known.
            let needed = (begin.elapsed() * 2).min(CLIENT_LAST_ATTEMPT);
            if Instant::now() + pause + needed >= end {
                return Err(if may_have_run { CallError::unknown(why.reason) } else { why });
            }
            sleep(pause).await;
        }
    }

    /// `seen` fixes the log index in the attempt's stamp.
    async fn ask_once(
        &self,
        what: &Outgoing<'_>,
        seen: Option<u64>,
        end: Instant,
    ) -> Result<Bytes, AttemptError> {
        let port = match self.peers.known(what.actor) {
            Some(port) => port,
            None => {
                let why =
                    |why| CallError::not_executed(Reason::Unavailable(format!("no peer answers: {why}")));
                let unfound = |e| AttemptError { why: why(e), is_passing: true };
                self.peers.find(end).await.map_err(unfound)?
            }
        };
        let (request, unsettled) = self.request(&port, what, seen)?;
        let answer = self.send(&port, what, request, end).await;
        let read =
            |frame| ClientAnswer::read(frame).map_err(|e| CallError::unknown(Reason::Codec(e.to_string())));
        let ClientAnswer { outcome, mut host } =
            answer.and_then(read).unwrap_or_else(|why| ClientAnswer { outcome: Err(why), host: None });
        // After a rollback, the port's address belongs to a process that has not been greeted.
        let outcome = outcome.map_err(|why| match unsettled.is_some() && is_stamp_unknown(&why) {
            true => CallError::not_executed(Reason::HostGone),
            false => why,
        });
        if !outcome.as_ref().is_err_and(|why| why.outcome == Outcome::Unknown) {
            unsettled.into_iter().for_each(UnsettledCall::settle);
        }
        if let Some(applied) = host.take_if(|named| named.applied.is_some()).and_then(|asked| asked.applied) {
            self.peers.seen.fetch_max(applied, Ordering::Relaxed);
        }
        let outcome = outcome.map_err(crate::error::for_remote_caller);
        if let (Some(actor), Some(host)) = (what.actor, host) {
            let is_referral = outcome.as_ref().is_err_and(|why| why.reason == Reason::NotHere);
            self.peers.runs_at(actor, host.addr, is_referral);
        }
        if what.is_long_poll
            && let Err(CallError { reason: Reason::Busy(limit), .. }) = &outcome
            && limit.contains(&format!("more than {CLIENT_REQUESTS} calls"))
        {
            self.counts_long_polls.store(true, Ordering::Relaxed);
        }
        let is_unfit = |why: &CallError| why.is_retry_safe() && why.reason == Reason::HostGone;
        if outcome.as_ref().is_err_and(is_unfit) {
            // It has no lease, or comes to its end: others may do better.
            self.peers.lost(&port);
        }
        Ok(outcome?)
    }

    /// The lane and the frame of one attempt. On a peer that reads no stamps, only a single lane keeps calls in order.
    fn request(
        &self,
        port: &PortConnection,
        what: &Outgoing<'_>,
        seen: Option<u64>,
    ) -> Result<(LaneFrame, Option<UnsettledCall<'_>>), CallError> {
        let lane = Lane::of_message(what.frame.len());
        let Some(actor) = what.actor.filter(|_| !is_question(&what.frame)) else {
            return Ok(((lane, what.frame.clone()), None));
        };
        if !port.reads_stamps.load(Ordering::Relaxed) {
            return Ok(((Lane::Call, what.frame.clone()), None));
        }
        let unsettled = self.stamps.next(
            self.id()?,
            seen.unwrap_or_else(|| self.peers.seen.load(Ordering::Relaxed)),
            actor.name(),
            lane == Lane::Heavy,
        );
        let mut frame = Vec::with_capacity(what.frame.len() + STAMP_BYTES);
        frame.extend_from_slice(&what.frame);
        append_stamp(&mut frame, &unsettled.stamp);
        Ok(((lane, frame), Some(unsettled)))
    }

    async fn send(
        &self,
        port: &Arc<PortConnection>,
        what: &Outgoing<'_>,
        (lane, frame): LaneFrame,
        end: Instant,
    ) -> Result<Bytes, CallError> {
        let is_alone = self.under_way.fetch_add(1, Ordering::Relaxed) == 0;
        let _under_way = CallUnderWay(&self.under_way);
        let needs_no_slot =
            what.is_deferred || (what.is_long_poll && !self.counts_long_polls.load(Ordering::Relaxed));
        let guard = needs_no_slot.then(|| Box::new(()) as RequestGuard);
        let request = (lane, frame, guard);
        let queue = || self.peers.transport.queue_call(&port.way, request, end);
        // Nothing else could go along: so it leaves from here, and no other thread is woken for it.
        let waiting = if is_alone { at_once(queue) } else { queue() };
        waiting.in_time().await.map_err(|e| match e {
            RequestError::TooLarge => CallError::not_executed(Reason::Codec(e.to_string())),
            RequestError::Deadline { sent: true } => CallError::unknown(Reason::Deadline),
            RequestError::Deadline { sent: false } => CallError::not_executed(Reason::Deadline),
            RequestError::Unknown(_) => {
                self.peers.lost(port);
                CallError::unknown(Reason::HostGone)
            }
            RequestError::NotSent(_) | RequestError::Refused(_) => {
                self.peers.lost(port);
                CallError::not_executed(Reason::HostGone)
            }
        })
    }
}

/// Why one attempt brought no answer.
struct AttemptError {
    why: CallError,
    /// Not executed, and another peer may do better, or the same one in a while.
    is_passing: bool,
}

impl From<CallError> for AttemptError {
    fn from(why: CallError) -> Self {
        let passes =
            matches!(why.reason, Reason::HostGone | Reason::NotHere | Reason::Full | Reason::Busy(_));
        Self { is_passing: why.is_retry_safe() && passes, why }
    }
}

/// Whether there is no answer only because whoever had the message went away.
fn is_peer_gone(why: &CallError) -> bool {
    let is_undone = matches!(why.reason, Reason::HostGone | Reason::Panicked(_));
    is_undone && why.outcome == Outcome::Unknown
}

/// Whether this is how 0.1.2 and earlier releases refuse a call with a stamp.
fn is_stamp_unknown(why: &CallError) -> bool {
    why.is_retry_safe() && matches!(&why.reason, Reason::Codec(text) if text.starts_with("malformed frame: "))
}
