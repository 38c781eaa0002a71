//! A session's messages, from their client's hand until it has their replies. The client may be a program at a peer, or
//! one outside the cluster: what differs is behind [`ReliableLink`] and [`Ownership`].

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::actor::reliable::link::ReliableLink;
use crate::actor::reliable::sender::{Follow, ReliableSender};
use crate::clock::Mono;
use crate::error::{CallError, Reason};
use crate::id::ActorId;
use crate::limits::{FAREWELL_BYTES, MAX_FAREWELLS, MAX_PARCELS};
use crate::protocol::reliable::{
    BatchExtension, MessageSource, OutgoingMessage, ReliableBatch, ReliableOutbox, Replied,
};
use crate::task::join_all;
use crate::util::blob::Blob;

/// A message for a session to bring.
pub(crate) struct SessionMessage {
    pub(crate) to: ActorId,
    pub(crate) name: &'static str,
    pub(crate) payload: Vec<u8>,
    pub(crate) is_ask: bool,
}

/// Where a client hands in its messages.
pub(crate) struct SessionQueue {
    queue: mpsc::Sender<(SessionMessage, oneshot::Sender<Replied>)>,
    newest: Arc<AtomicU64>,
}

impl SessionQueue {
    /// The number of the newest message.
    pub(crate) fn newest(&self) -> u64 {
        self.newest.load(Ordering::Acquire)
    }

    /// Hands a message in, and waits for what becomes of it.
    pub(crate) async fn send(&self, message: SessionMessage, end: Instant) -> Replied {
        let (done, answer) = oneshot::channel();
        match timeout_at(end, self.queue.send((message, done))).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(CallError::not_executed(Reason::Shutdown)),
            Err(_) => return Err(CallError::not_executed(Reason::Full)),
        }
        match timeout_at(end, answer).await {
            Ok(Ok(replied)) => replied,
            Ok(Err(_)) => Err(CallError::unknown(Reason::Shutdown)),
            Err(_) => Err(CallError::unknown(Reason::Deadline)),
        }
    }
}

/// Whose a session is.
pub(crate) trait Ownership: Send {
    /// The generation of its client; or why that one cannot send any more.
    fn generation(&self) -> Result<u64, Reason>;

    /// Waits until that may have changed.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;
}

/// Makes a call that takes no number in the session, but only for as long as the caller owns the session.
pub(crate) async fn while_owned<T>(
    mut ownership: impl Ownership,
    call: impl Future<Output = Result<T, CallError>>,
) -> Result<T, CallError> {
    ownership.generation().map_err(CallError::not_executed)?;
    let lost = async {
        loop {
            ownership.changed().await;
            if let Err(why) = ownership.generation() {
                return why;
            }
        }
    };
    tokio::select! {
        biased;
        why = lost => Err(CallError::unknown(why)),
        reply = call => reply,
    }
}

/// A session at work.
pub(crate) struct SessionTask {
    begin: Instant,
    sender: ReliableSender,
    /// None once the client has dropped the session.
    queue: Option<mpsc::Receiver<(SessionMessage, oneshot::Sender<Replied>)>>,
    waiting: BTreeMap<u64, WaitingSender>,
    newest: Arc<AtomicU64>,
    /// Receivers that keep long replies, because this client might ask for them again.
    keepers: BTreeSet<ActorId>,
    /// An earlier owner may have delivered the same messages.
    is_resumed: bool,
}

/// Who waits for what becomes of a message.
struct WaitingSender {
    to: ActorId,
    is_ask: bool,
    done: oneshot::Sender<Replied>,
}

enum SessionEvent {
    Message(Option<(SessionMessage, oneshot::Sender<Replied>)>),
    Returned(Follow),
    /// The session may have ended, or be somebody else's.
    Changed,
    Woken,
}

impl SessionTask {
    /// A session whose next message has the number `next`.
    pub(crate) fn new(
        id: u64,
        link: Arc<dyn ReliableLink>,
        next: u64,
        is_resumed: bool,
    ) -> (SessionQueue, Self) {
        let (sender, queue) = mpsc::channel(MAX_PARCELS);
        let newest = Arc::new(AtomicU64::new(next.saturating_sub(1)));
        let task = Self {
            begin: Instant::now(),
            sender: ReliableSender::new(MessageSource::Client(id), link, ReliableOutbox::beginning_at(next)),
            queue: Some(queue),
            waiting: BTreeMap::new(),
            newest: newest.clone(),
            keepers: BTreeSet::new(),
            is_resumed,
        };
        (SessionQueue { queue: sender, newest }, task)
    }

    /// Brings messages until the client has dropped the session and all have arrived, or until it cannot send any more:
    /// then this says why.
    pub(crate) async fn run(&mut self, ownership: &mut impl Ownership) -> Option<Reason> {
        loop {
            match ownership.generation() {
                Ok(generation) => self.sender.generation = generation,
                Err(why) => return Some(why),
            }
            if self.queue.is_none() && self.sender.outbox.is_empty() {
                return None;
            }
            self.sender.wake(self.now());
            if self.sender.has_pending_work {
                self.sender.run_jobs(u64::MAX);
            }
            match self.next(ownership).await {
                SessionEvent::Message(Some((order, done))) => self.take(order, done),
                SessionEvent::Message(None) => self.queue = None,
                SessionEvent::Returned(follow) => self.follow(follow),
                SessionEvent::Changed | SessionEvent::Woken => {}
            }
        }
    }

    fn now(&self) -> Mono {
        Mono(0) + self.begin.elapsed()
    }

    /// Says to receivers that nobody will ask for their last replies again: they need not be in the next checkpoint.
    pub(crate) async fn say_goodbye(&mut self) {
        let (link, generation) = (&self.sender.link, self.sender.generation);
        let known = std::mem::take(&mut self.keepers).into_iter();
        let goodbyes = known.filter_map(|to| {
            let (life, from) = (link.life_of(&to)?, self.sender.me.clone());
            let extension = BatchExtension { generation, ..BatchExtension::default() };
            let answered = u64::MAX;
            Some(link.deliver_at_once(ReliableBatch { from, to, life, answered, items: vec![], extension }))
        });
        // One that is lost does no harm: they ask the directory about all who sent them something, later.
        join_all(goodbyes).await;
    }

    /// Answers all that still comes.
    pub(crate) async fn refuse(mut self, why: Reason) {
        for waiting in std::mem::take(&mut self.waiting).into_values() {
            drop(waiting.done.send(Err(CallError::unknown(why.clone()))));
        }
        let Some(mut queue) = self.queue.take() else { return };
        drop(self);
        while let Some((_, done)) = queue.recv().await {
            drop(done.send(Err(CallError::not_executed(why.clone()))));
        }
    }

    async fn next(&mut self, ownership: &mut impl Ownership) -> SessionEvent {
        let now = self.now();
        let wait = self.sender.outbox.wakes_at().map(|at| at.since(now));
        let has_room = self.waiting.len() < MAX_PARCELS && !self.sender.outbox.is_heavy();
        let order = async {
            match self.queue.as_mut().filter(|_| has_room) {
                Some(queue) => queue.recv().await,
                None => std::future::pending().await,
            }
        };
        let woken = async {
            match wait {
                Some(wait) => tokio::time::sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = ownership.changed() => SessionEvent::Changed,
            returned = poll_fn(|task| self.sender.poll_returned(task)) => {
                // A client has no checkpoints: what it sends may leave at once.
                SessionEvent::Returned(self.sender.returned(returned, Mono(0) + self.begin.elapsed(), 0))
            }
            () = woken => SessionEvent::Woken,
            order = order => SessionEvent::Message(order),
        }
    }

    fn take(
        &mut self,
        SessionMessage { to, name, payload, is_ask }: SessionMessage,
        done: oneshot::Sender<Replied>,
    ) {
        let content = OutgoingMessage { name, payload, is_ask };
        match self.sender.push(&to, content, 0) {
            Some(number) => {
                self.newest.store(number, Ordering::Release);
                self.waiting.insert(number, WaitingSender { to, is_ask, done });
                self.sender.has_pending_work = true;
            }
            // Who has given up by now wants no answer. So below.
            None => drop(done.send(Err(CallError::not_executed(Reason::Full)))),
        }
    }

    fn follow(&mut self, follow: Follow) {
        match follow {
            Follow::Arrived(to, numbers, mut replies) => {
                let bytes: usize = replies.values().flatten().map(|reply| reply.len()).sum();
                for (number, WaitingSender { is_ask, done, .. }) in
                    self.extract(|n, target| *target == to && numbers.contains(&n))
                {
                    let reply = replies.remove(&number).unwrap_or_else(|| match is_ask {
                        true => Err(CallError::executed(Reason::ReplyGone)),
                        false => Ok(Blob::default()),
                    });
                    drop(done.send(reply));
                }
                if bytes < FAREWELL_BYTES {
                    self.keepers.remove(&to);
                } else if self.keepers.len() < MAX_FAREWELLS {
                    self.keepers.insert(to);
                }
            }
            Follow::Over { to, was_known, .. } => {
                let error = match was_known {
                    true => CallError::unknown(Reason::Stopped),
                    false if self.is_resumed => CallError::unknown(Reason::NoSuchActor),
                    false => CallError::not_executed(Reason::NoSuchActor),
                };
                // Messages for a later life of the receiver stay.
                let kept = self.sender.outbox.oldest(&to).unwrap_or(u64::MAX);
                for (_, waiting) in self.extract(|n, target| *target == to && n < kept) {
                    drop(waiting.done.send(Err(error.clone())));
                }
            }
            Follow::Bound | Follow::Nothing => {}
        }
    }

    fn extract(&mut self, which: impl Fn(u64, &ActorId) -> bool) -> Vec<(u64, WaitingSender)> {
        self.waiting.extract_if(.., |number, waiting| which(*number, &waiting.to)).collect()
    }
}
