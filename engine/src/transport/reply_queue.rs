//! The way back of one lane: replies gather here from whichever threads they come, and one writer sends them off.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quinn::SendStream;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep};

#[cfg(test)]
use crate::limits::MAX_REQUESTS_IN_FLIGHT;
use crate::task::{Spawner, at_once};
use crate::transport::accepted_connection::Lanes;
use crate::transport::counters::{Counters, bump};
use crate::transport::deferred::{DeferredRequests, EXPIRY_INTERVAL, RequestGuard};
use crate::transport::endpoint::EndpointState;
use crate::transport::frame::Batch;
use crate::transport::lane::MAX_BODY_BYTES;
use crate::transport::port::Port;
use crate::transport::reply::Reply;
use crate::transport::request::Quota;
use crate::transport::wire::Lane;
use crate::util::lock::lock;
use crate::util::watch;

/// Short replies are copied into one buffer at once, so that a handler's thread frees what it took. There is always
/// room: a request keeps its slot until its reply is written.
pub(super) struct ReplyQueue {
    gathered: Mutex<Gathered>,
    news: Notify,
    slots: Semaphore,
    /// How many there are.
    most: usize,
    /// In replies that wait.
    bytes: Quota,
    /// In those of all connections, where that is counted.
    unread: Option<Arc<AtomicUsize>>,
    /// Those of a lane whose long replies take another one.
    lanes: Option<Arc<Lanes>>,
    counters: Arc<Counters>,
    /// Nothing more is written once nothing is owed.
    is_ending: AtomicBool,
    has_ended: watch::WatchSender<bool>,
    deferred: DeferredRequests,
    /// Deferred requests whose replies have not been written. They occupy no slots.
    deferred_count: AtomicUsize,
    /// The limit on that number, and where the expiry task runs.
    deferral: Option<(usize, Spawner)>,
}

#[derive(Default)]
struct Gathered {
    full: VecDeque<(Vec<Bytes>, Owed)>,
    batch: Batch,
    owed: Owed,
    is_closed: bool,
}

/// What is given back when replies are written.
#[derive(Default)]
pub(super) struct Owed {
    slots: usize,
    bytes: usize,
    /// To another lane, whose replies were long, and for deferred replies.
    loans: Vec<Loan>,
}

impl Owed {
    fn add(&mut self, other: Self) {
        self.slots += other.slots;
        self.bytes += other.bytes;
        self.loans.extend(other.loans);
    }
}

/// One reply's slot and bytes, given back when dropped.
struct Loan {
    of: Arc<ReplyQueue>,
    bytes: usize,
    is_deferred: bool,
}

impl Drop for Loan {
    fn drop(&mut self) {
        if self.is_deferred {
            self.of.deferred_count.fetch_sub(1, Ordering::SeqCst);
        }
        self.of.give_back(usize::from(!self.is_deferred), self.bytes);
    }
}

impl ReplyQueue {
    #[cfg(test)]
    pub(super) fn new(lanes: Option<Arc<Lanes>>, counters: Arc<Counters>) -> Arc<Self> {
        Self::with((lanes, None), counters, MAX_REQUESTS_IN_FLIGHT, None)
    }

    /// For a lane of a connection that was accepted.
    pub(super) fn at_port(shared: &EndpointState, lanes: Option<Arc<Lanes>>) -> Arc<Self> {
        let unread = (shared.port == Port::Clients).then(|| shared.unread.clone());
        let limits = shared.port.limits();
        let deferral = Some((limits.deferred, shared.runtime.clone()));
        Self::with((lanes, unread), shared.counters.clone(), limits.requests, deferral)
    }

    fn with(
        (lanes, unread): (Option<Arc<Lanes>>, Option<Arc<AtomicUsize>>),
        counters: Arc<Counters>,
        most: usize,
        deferral: Option<(usize, Spawner)>,
    ) -> Arc<Self> {
        Arc::new(Self {
            gathered: Mutex::default(),
            news: Notify::new(),
            slots: Semaphore::new(most),
            most,
            bytes: Quota::default(),
            unread,
            lanes,
            counters,
            is_ending: AtomicBool::new(false),
            has_ended: watch::WatchSender::new(false),
            deferred: DeferredRequests::default(),
            deferred_count: AtomicUsize::new(0),
            deferral,
        })
    }

    /// The right to answer a request. A dialer has at most as many in flight as there are slots: one more waits here.
    pub(super) async fn admit(self: &Arc<Self>, id: u64) -> Option<Reply> {
        match self.slots.try_acquire() {
            Ok(slot) => slot.forget(),
            Err(_) => self.slots.acquire().await.ok()?.forget(),
        }
        Some(Reply::new(id, self.clone()))
    }

    /// See [`Reply::defer`]. Only the lane's reader calls this.
    pub(super) fn defer(self: &Arc<Self>, id: u64, until: Instant, guard: RequestGuard) -> bool {
        let Some((limit, spawner)) = &self.deferral else { return false };
        let has_room = self.deferred_count.fetch_add(1, Ordering::SeqCst) < *limit;
        let Some(needs_task) = has_room.then(|| self.deferred.insert(id, until, guard)).flatten() else {
            self.deferred_count.fetch_sub(1, Ordering::SeqCst);
            return false;
        };
        self.slots.add_permits(1);
        if needs_task {
            spawner.spawn(self.clone().expire_deferred());
        }
        true
    }

    /// Answers deferred requests whose callers have timed out. A handler may keep their [`Reply`] indefinitely.
    async fn expire_deferred(self: Arc<Self>) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let Some(expired) = self.deferred.expired(Instant::now()) else { return };
            expired.into_iter().for_each(|id| Reply::expire(id, self.clone()));
        }
    }

    /// Writes what comes; returns why it cannot go on.
    pub(super) async fn write_to(self: Arc<Self>, mut send: SendStream) -> quinn::WriteError {
        while let Some((mut chunks, owed)) = self.next().await {
            if let Err(e) = send.write_all_chunks(&mut chunks).await {
                return e;
            }
            self.give_back(owed.slots, owed.bytes);
        }
        // Until the other end has all of it.
        let _ = send.finish();
        let _ = send.stopped().await;
        self.has_ended.send_replace(true);
        // The connection is about to be closed.
        std::future::pending().await
    }

    /// Ends the replies once every request that came was answered, and waits until the dialer has them.
    pub(super) async fn end(&self) {
        self.is_ending.store(true, Ordering::SeqCst);
        self.news.notify_one();
        self.ended().await;
    }

    /// Waits until nothing more is written.
    pub(super) async fn ended(&self) {
        let _ = self.has_ended.subscribe().wait_for(|has_ended| *has_ended).await;
    }

    /// Reserves room for the bytes of a reply. False: they are too many, and its caller will not have it.
    pub(super) fn charge(&self, bytes: usize) -> bool {
        let has_room = bytes <= MAX_BODY_BYTES && self.bytes.take(bytes);
        if !has_room {
            bump(&self.counters.replies_lost);
        } else if let Some(unread) = &self.unread {
            unread.fetch_add(bytes, Ordering::Relaxed);
        }
        has_room
    }

    /// How many requests are under way, and the bytes of replies that wait for this dialer.
    pub(super) fn load(&self) -> (usize, usize) {
        (self.most - self.slots.available_permits(), self.bytes.taken())
    }

    /// Sends a reply off, long ones by the other lane. So many bytes were reserved for it.
    pub(super) fn send(self: &Arc<Self>, head: &[u8], body: Vec<u8>, bytes: usize) {
        match self.other_lane(&body) {
            Some(heavy) => {
                let loans = vec![Loan { of: self.clone(), bytes, is_deferred: false }];
                heavy.push(head, body, Owed { loans, ..Owed::default() });
            }
            None => {
                let push = || self.push(head, body, Owed { slots: 1, bytes, loans: vec![] });
                // No other reply could go along.
                let is_alone = self.slots.available_permits() + 1 == self.most;
                if is_alone { at_once(push) } else { push() }
            }
        }
    }

    /// [`ReplyQueue::send`] for a deferred request. Only its first answer is sent.
    pub(super) fn send_deferred(self: &Arc<Self>, id: u64, head: &[u8], body: Vec<u8>, bytes: usize) {
        if !self.deferred.claim(id) {
            return self.give_back(0, bytes);
        }
        let loans = vec![Loan { of: self.clone(), bytes, is_deferred: true }];
        self.other_lane(&body).unwrap_or(self).push(head, body, Owed { loans, ..Owed::default() });
    }

    /// The lane that a long reply takes instead of this one.
    fn other_lane(&self, body: &[u8]) -> Option<&Arc<Self>> {
        let is_heavy = Lane::of_message(body.len()) == Lane::Heavy;
        self.lanes.as_ref().filter(|_| is_heavy)?.heavy.get()
    }

    fn push(&self, head: &[u8], body: Vec<u8>, owed: Owed) {
        let mut gathered = lock(&self.gathered);
        if gathered.is_closed {
            return;
        }
        let is_first = gathered.is_empty();
        gathered.make_room();
        gathered.owed.add(owed);
        let copied = gathered.batch.push_own(head, body);
        drop(gathered);
        if is_first {
            self.news.notify_one();
        }
        drop(copied);
    }

    /// What is to be written; none when that was all.
    pub(super) async fn next(&self) -> Option<(Vec<Bytes>, Owed)> {
        loop {
            if let Some(next) = lock(&self.gathered).take() {
                return Some(next);
            }
            let owes_nothing = || {
                self.slots.available_permits() == self.most && self.deferred_count.load(Ordering::SeqCst) == 0
            };
            if self.is_ending.load(Ordering::SeqCst) && owes_nothing() {
                return None;
            }
            self.news.notified().await;
        }
    }

    fn give_back(&self, slots: usize, bytes: usize) {
        self.bytes.give_back(bytes);
        if let Some(unread) = &self.unread {
            unread.fetch_sub(bytes, Ordering::Relaxed);
        }
        self.slots.add_permits(slots);
        // A long reply, which left by another lane, may have been the last.
        if self.is_ending.load(Ordering::SeqCst) {
            self.news.notify_one();
        }
    }

    /// Takes nothing more once what is returned is dropped: the stream has ended then, and its dialer closes the
    /// connection.
    pub(super) fn closing(self: &Arc<Self>) -> Closing {
        Closing(self.clone())
    }
}

impl Drop for ReplyQueue {
    /// What was never written is not unread any more.
    fn drop(&mut self) {
        if let Some(unread) = &self.unread {
            unread.fetch_sub(self.bytes.taken(), Ordering::Relaxed);
        }
    }
}

/// See [`ReplyQueue::closing`].
#[must_use]
pub(super) struct Closing(Arc<ReplyQueue>);

impl Drop for Closing {
    fn drop(&mut self) {
        let closed = Gathered { is_closed: true, ..Gathered::default() };
        let never_written = std::mem::replace(&mut *lock(&self.0.gathered), closed);
        // Not under the lock.
        drop(never_written);
        self.0.deferred.clear();
        self.0.has_ended.send_replace(true);
    }
}

impl Gathered {
    fn is_empty(&self) -> bool {
        self.full.is_empty() && self.batch.is_empty()
    }

    /// What is written next: no more than one write takes, so that what that owes is given back before the rest goes.
    fn take(&mut self) -> Option<(Vec<Bytes>, Owed)> {
        if let Some(full) = self.full.pop_front() {
            return Some(full);
        }
        (!self.batch.is_empty()).then(|| (self.batch.take(), std::mem::take(&mut self.owed)))
    }

    fn make_room(&mut self) {
        if self.batch.is_full() {
            let full = (self.batch.take(), std::mem::take(&mut self.owed));
            self.full.push_back(full);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Role;
    use crate::limits::{HEAVY_MESSAGE_BYTES, MAX_QUEUED_BYTES};
    use crate::transport::lane::STATUS_OK;

    /// Slots that are taken, and whether no bytes are.
    fn in_use(outlet: &ReplyQueue) -> (usize, bool) {
        let is_empty = outlet.bytes.take(MAX_QUEUED_BYTES);
        if is_empty {
            outlet.bytes.give_back(MAX_QUEUED_BYTES);
        }
        (MAX_REQUESTS_IN_FLIGHT - outlet.slots.available_permits(), is_empty)
    }

    #[tokio::test]
    async fn a_reply_keeps_its_slot_and_its_bytes_until_it_is_written_whichever_way_it_takes() {
        let lanes = Arc::new(Lanes::of(Role::Peer));
        let heavy = ReplyQueue::new(None, Arc::default());
        assert!(lanes.heavy.set(heavy.clone()).is_ok());
        let call = ReplyQueue::new(Some(lanes), Arc::default());
        let closing = heavy.closing();
        for body in [vec![0; HEAVY_MESSAGE_BYTES], vec![0; HEAVY_MESSAGE_BYTES], vec![1]] {
            call.admit(7).await.unwrap().send(body);
        }
        assert_eq!(in_use(&call), (3, false));
        let (short, owed) = call.next().await.unwrap();
        assert_eq!(short.concat(), [&[0, 0, 0, 10][..], &7_u64.to_be_bytes(), &[STATUS_OK, 1]].concat());
        call.give_back(owed.slots, owed.bytes);
        assert_eq!(in_use(&call), (2, false));
        // One write takes no more than the first long one.
        drop(heavy.next().await);
        assert_eq!(in_use(&call), (1, false));
        // The other is never written.
        drop(closing);
        assert_eq!(in_use(&call), (0, true));
        call.admit(8).await.unwrap().send(vec![0; HEAVY_MESSAGE_BYTES]);
        assert_eq!(in_use(&call), (0, true), "nobody writes there any more");
    }
}
