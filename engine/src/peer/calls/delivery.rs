//! Brings reliable messages to their receivers, and tells what became of them.

use futures_util::future::{BoxFuture, FutureExt};
use std::sync::Weak;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::actor::{ReliableLink, Resolved, WireReceipt};
use crate::error::Reason;
use crate::id::ActorId;
use crate::limits::{DELIVERY_DEADLINE, MAX_PANICS_PER_MESSAGE, MAX_PARCELS, RESTART_BACKOFF};
use crate::peer::calls::Calls;
use crate::peer::calls::stalled_receivers::are_all_hosts_unavailable;
use crate::protocol::actor_watch::ObservedActor;
use crate::protocol::event::Event;
use crate::protocol::level::Level;
use crate::protocol::reliable::{MessageSource, Receipt, ReliableBatch, SenderStanding};
use crate::protocol::savepoint::SETTINGS_LABEL;
use crate::protocol::state::State;
use crate::transport::{Dest, Lane, Refusal, Reply};
use crate::util::backoff::backoff;
use crate::wire::{decode, encode};

/// What the actor runtime sees of this module.
pub(crate) struct ReliableDelivery(pub(crate) Weak<Calls>);

impl ReliableDelivery {
    fn deliver_through(&self, batch: ReliableBatch, may_wait: bool) -> BoxFuture<'static, Receipt> {
        let calls = self.0.upgrade();
        async move {
            match calls {
                Some(calls) => calls.deliver(batch, may_wait).await,
                None => Receipt::Later,
            }
        }
        .boxed()
    }
}

impl ReliableLink for ReliableDelivery {
    fn life_of(&self, actor: &ActorId) -> Option<u64> {
        self.0.upgrade()?.born_life(actor)
    }

    fn standing(&self, sender: &MessageSource) -> SenderStanding {
        self.0.upgrade().map_or(SenderStanding::NotYet, |calls| calls.standing(sender))
    }

    fn resolve(&self, actor: ActorId) -> BoxFuture<'static, Resolved> {
        let calls = self.0.upgrade();
        async move {
            match calls {
                Some(calls) => calls.resolve(&actor).await,
                None => Resolved::Later,
            }
        }
        .boxed()
    }

    fn resolve_receiver(&self, actor: ActorId) -> BoxFuture<'static, Resolved> {
        let (calls, resolved) = (self.0.upgrade(), self.resolve(actor.clone()));
        async move {
            let calls = match (calls, resolved.await) {
                (Some(calls), Resolved::NoSuchActor) => calls,
                (_, resolved) => return resolved,
            };
            let resolved = match calls.create_receiver(&actor).await {
                Err(Reason::Panicked(_) | Reason::Codec(_)) => return Resolved::NoSuchActor,
                Ok(()) => calls.resolve(&actor).await,
                Err(Reason::NoSuchActor) => Resolved::NoSuchActor,
                Err(_) => Resolved::Later,
            };
            calls.note_uncreated_receiver(&actor);
            if resolved == Resolved::NoSuchActor
                && (calls.may_exist_soon(&actor) || calls.awaits_kind(&actor))
            {
                Resolved::Later
            } else {
                resolved
            }
        }
        .boxed()
    }

    fn look(&self, actor: &ActorId) -> Option<ObservedActor> {
        self.0.upgrade()?.own.look(actor)
    }

    fn look_since(&self, actor: &ActorId, before: Option<&ObservedActor>) -> Option<ObservedActor> {
        self.0.upgrade()?.own.look_since(actor, before)
    }

    fn watch(&self, actor: &ActorId, subscriber: mpsc::Sender<()>) {
        if let Some(calls) = self.0.upgrade() {
            calls.hosting.actor_watchers.subscribe(actor, subscriber);
        }
    }

    fn deliver(&self, batch: ReliableBatch) -> BoxFuture<'static, Receipt> {
        self.deliver_through(batch, true)
    }

    fn deliver_at_once(&self, batch: ReliableBatch) -> BoxFuture<'static, Receipt> {
        self.deliver_through(batch, false)
    }

    fn emit(&self, event: Event) {
        let Some(calls) = self.0.upgrade() else { return };
        match &event {
            Event::DeadLetter { actor, from, message, why } => {
                crate::error!(
                    %actor, %from, message, why,
                    advice = "later messages are handled, but a timer that sent this one is cancelled; fix \
                     the handler, inspect `Context::dead_letters`, and resend if necessary",
                    "a reliable message became a dead letter"
                );
            }
            Event::Undelivered { from, to, messages } => {
                crate::warn!(
                    %from, %to, messages,
                    advice = "no action is needed if this was intended; `Actor::on_undelivered` notifies a \
                     sender whose receiver was stopped or never existed",
                    "reliable messages were not delivered; the receiver or the sender was stopped"
                );
            }
            Event::Postponed { actor, why } => return calls.report_postponed(actor.clone(), why.clone()),
            _ => {}
        }
        calls.own.emit(event);
    }

    fn report_wait(&self, awaited: String, advice: &str) {
        if let Some(calls) = self.0.upgrade() {
            calls.note_postponed(awaited, advice);
        }
    }

    fn is_outdated(&self) -> bool {
        // A peer that is gone must not discard anything.
        self.0.upgrade().is_none_or(|calls| calls.is_outdated())
    }

    fn allows_receiver_counters(&self) -> bool {
        self.0.upgrade().and_then(|calls| calls.own.state(|s| s.extension.level)) >= Some(Level::LARGE_DATA)
    }

    fn has_savepoints(&self) -> bool {
        let Some(calls) = self.0.upgrade() else { return true };
        let is_declared =
            |s: &State| Some(s.members.get(&calls.own.node)?.labels.contains_key(SETTINGS_LABEL));
        calls.own.state(is_declared).flatten().unwrap_or(true)
    }

    fn catch_up(&self) -> BoxFuture<'static, bool> {
        let calls = self.0.upgrade();
        async move {
            let Some(calls) = calls else { return false };
            calls.reads.catch_up(Instant::now() + calls.own.lease()).await.is_ok()
        }
        .boxed()
    }
}

/// Where the receiver of reliable messages is.
enum ReceiverHost {
    Here,
    There(Dest),
    /// Its home is away, or this peer is behind.
    Away,
    Over,
}

impl Calls {
    pub(crate) fn standing(&self, sender: &MessageSource) -> SenderStanding {
        let Some(consensus) = self.own.consensus() else { return SenderStanding::NotYet };
        consensus.applied().read_at(|s, applied, _| {
            let (begun, generation) = match sender {
                MessageSource::Actor { id, life } => {
                    (*life, s.actors.line(id).filter(|a| a.life == *life).map(|_| 0))
                }
                MessageSource::Client(session) => {
                    (*session, s.sessions.get(session).map(|session| session.extension.generation))
                }
            };
            match generation {
                Some(generation) => SenderStanding::Current(generation),
                None if begun > applied => SenderStanding::NotYet,
                None => SenderStanding::Over,
            }
        })
    }

    async fn resolve(&self, actor: &ActorId) -> Resolved {
        if self.reads.catch_up(Instant::now() + DELIVERY_DEADLINE).await.is_err() {
            return Resolved::Later;
        }
        self.born_life(actor).map_or(Resolved::NoSuchActor, Resolved::Life)
    }

    /// Creates the receiver of reliable messages on call. Like a handler, the user's code for that may fail
    /// [`MAX_PANICS_PER_MESSAGE`] times before its error is returned.
    async fn create_receiver(&self, actor: &ActorId) -> Result<(), Reason> {
        let (end, mut failures) = (Instant::now() + DELIVERY_DEADLINE, 0);
        loop {
            match self.on_call.create(actor, None, end).await.map_err(|why| why.reason) {
                Err(Reason::Panicked(_) | Reason::Codec(_)) if failures + 1 < MAX_PANICS_PER_MESSAGE => {
                    failures += 1
                }
                // The directory may still list the previous attempt.
                Err(Reason::Stopped) if failures > 0 && Instant::now() < end => {}
                created => return created,
            }
            tokio::time::sleep(backoff(RESTART_BACKOFF, failures)).await;
        }
    }

    /// The life of an actor whose creation is complete. An incomplete creation may be repeated under another life.
    pub(in crate::peer) fn born_life(&self, actor: &ActorId) -> Option<u64> {
        self.own.state(|s| s.actors.line(actor).filter(|a| !a.is_unborn()).map(|a| a.life)).flatten()
    }

    /// Whether it is too early to say that an actor does not exist: it is being created, or all peers that could create
    /// it on call are unavailable.
    fn may_exist_soon(&self, actor: &ActorId) -> bool {
        let may_exist = |s: &State| match s.actors.line(actor) {
            Some(line) if !line.is_unborn() || line.host.is_some_and(|host| s.is_up(host)) => true,
            _ => are_all_hosts_unavailable(s, actor),
        };
        self.own.state(may_exist) == Some(true)
    }

    /// Whether a newer program may create the actor on call. It may have added the kind, or only that ability.
    fn awaits_kind(&self, actor: &ActorId) -> bool {
        if !self.is_outdated() {
            return false;
        }
        let is_unknown = |s: &State| s.members.values().all(|member| !member.kinds.contains(actor.kind()));
        let why = match self.own.state(is_unknown) {
            Some(true) => format!("no peer hosts the kind {}", actor.kind()),
            _ => format!("this program does not create actors of kind {} on demand", actor.kind()),
        };
        self.report_postponed(actor.clone(), why);
        true
    }

    /// Brings messages to their receiver, once it is somewhere: one attempt, within the deadline.
    pub(crate) async fn deliver(&self, batch: ReliableBatch, may_wait: bool) -> Receipt {
        let started = Instant::now();
        let end = started + batch.timeout();
        self.note_stalled_receiver(&batch);
        loop {
            match self.receiver(&batch) {
                ReceiverHost::Over => return Receipt::Over,
                ReceiverHost::Here => return self.deliver_here(batch, end).await,
                ReceiverHost::There(dest) => return self.deliver_there(&dest, batch, end).await,
                ReceiverHost::Away => {}
            }
            let left = DELIVERY_DEADLINE.saturating_sub(started.elapsed());
            if !may_wait || left.is_zero() || self.own.phase.borrow().is_over() {
                return Receipt::Later;
            }
            self.own.wait_for_change(left).await;
        }
    }

    fn receiver(&self, batch: &ReliableBatch) -> ReceiverHost {
        if self.host.running(&batch.to).is_some() {
            return ReceiverHost::Here;
        }
        match self.locate(&batch.to) {
            Some((Some(found), _)) if found.life > batch.life => ReceiverHost::Over,
            Some((Some(found), _)) if found.life == batch.life && found.is_stopping => ReceiverHost::Over,
            Some((None, applied)) if applied >= batch.life => ReceiverHost::Over,
            Some((Some(found), _)) if found.life == batch.life => {
                found.host.map_or(ReceiverHost::Away, |(dest, _)| ReceiverHost::There(dest))
            }
            _ => ReceiverHost::Away,
        }
    }

    async fn deliver_here(&self, batch: ReliableBatch, end: Instant) -> Receipt {
        let (done, wait) = oneshot::channel();
        let receipt: WireReceipt = Box::new(move |receipt| {
            // Nobody waits any more: it is brought again.
            let _ = done.send(receipt);
        });
        if self.hosting.accept_batch(batch, true, receipt).is_err() {
            return Receipt::Later;
        }
        match tokio::time::timeout_at(end, wait).await {
            Ok(Ok(receipt)) => receipt,
            _ => Receipt::Later,
        }
    }

    async fn deliver_there(&self, dest: &Dest, batch: ReliableBatch, end: Instant) -> Receipt {
        let to = batch.to.clone();
        let Some(host) = dest.incarnation else { return Receipt::Later };
        let Some(_credit) = self.credit(&self.flow_control.to(host), &to, end).await else {
            return Receipt::Later;
        };
        let left = end.saturating_duration_since(Instant::now());
        // Long batches of short messages among them: one batch must not overtake another.
        let longest = batch.items.iter().map(|reliable| reliable.payload.len()).max();
        let lane = Lane::of_message(longest.unwrap_or(0));
        let (relay, parcels) = self.rpc.route_parcels(dest, batch);
        let sent = self.rpc.send(relay.as_ref().unwrap_or(dest), lane, parcels.frame(), left);
        drop(parcels);
        let reply = tokio::select! {
            biased;
            reply = sent => reply,
            // The answer of a host that is gone can never come, or not soon.
            () = self.until_line(&to, |s, a| a.host != Some(host) || !s.is_up(host)) => return Receipt::Later,
        };
        reply.ok().and_then(|frame| decode(&frame).ok()).unwrap_or(Receipt::Later)
    }

    /// Reliable messages from another peer.
    pub(crate) fn on_reliable_batch(&self, batch: ReliableBatch, reply: Reply) {
        if batch.items.len() > MAX_PARCELS {
            return reply.refuse(&Refusal::Malformed);
        }
        let receipt: WireReceipt = Box::new(move |receipt| reply.send(encode(&receipt)));
        self.note_stalled_receiver(&batch);
        self.hosting.restores.prioritize(&batch.to);
        if let Err(receipt) = self.hosting.accept_batch(batch, false, receipt) {
            receipt(Receipt::Later);
        }
    }
}
