use super::*;
use crate::clock::Mono;
use crate::limits::{
    MAX_BATCHES_UNDER_WAY, MAX_MESSAGE_BYTES, MAX_OUTBOX_BYTES, MAX_OUTBOX_MESSAGES, MAX_PARCELS,
    MAX_REPLIES_BYTES, MAX_SESSIONS, MESSAGES_KEPT_PER_SENDER, PARCELS_BYTES, REPLIES_KEPT_BYTES,
};
use crate::util::prng::Prng;
use std::collections::BTreeMap;
use std::time::Duration;

fn name(key: &str) -> ActorId {
    ActorId::new("sink", key).unwrap()
}

fn sender() -> MessageSource {
    MessageSource::Actor { id: name("source"), life: 3 }
}

pub(super) fn saved<T: Serialize + serde::de::DeserializeOwned>(value: &T) -> T {
    crate::msgpack::from_slice(&rmp_serde::to_vec(value).unwrap()).unwrap()
}

fn content(payload: Vec<u8>) -> OutgoingMessage<'static> {
    OutgoingMessage { name: "m", payload, is_ask: false }
}

fn push(outbox: &mut ReliableOutbox, to: &ActorId, stamp: u64) -> u64 {
    outbox.push(to, || Some(7), content(vec![1]), stamp).unwrap()
}

fn delivery(job: Option<OutboxTask>) -> Vec<(u64, u64)> {
    match job {
        Some(OutboxTask::Deliver(batch)) => batch.items.iter().map(|p| (p.seq, p.after)).collect(),
        other => panic!("no delivery but {other:?}"),
    }
}

#[test]
fn a_message_leaves_when_the_checkpoint_that_holds_it_is_durable_and_is_kept_until_it_has_arrived() {
    let (mut outbox, b) = (ReliableOutbox::default(), name("b"));
    push(&mut outbox, &b, 1);
    push(&mut outbox, &b, 2);
    assert_eq!(outbox.next(0), None);
    assert_eq!(delivery(outbox.next(1)), [(1, 0)]);
    outbox.delivered(&b, 1, 0..=1, Mono(1));
    assert_eq!(delivery(outbox.next(2)), [(2, 1)], "the first is named as long as the lane lasts");
    outbox.failed(&b, 1, Mono(10), |failures| Duration::from_nanos(5 << failures));
    outbox.wake(Mono(14));
    assert_eq!(outbox.next(2), None);
    assert_eq!(outbox.wakes_at(), Some(Mono(15)));
    outbox.wake(Mono(15));
    assert_eq!(delivery(outbox.next(2)), [(2, 1)]);
    outbox.delivered(&b, 1, 0..=2, Mono(16));
    assert!(outbox.is_empty());
    push(&mut outbox, &b, 2);
    assert_eq!(delivery(outbox.next(2)), [(3, 0)], "all before it has arrived");
}

#[test]
fn what_a_checkpoint_held_may_leave_at_once_and_lanes_do_not_wait_for_each_other() {
    let mut outbox = ReliableOutbox::default();
    for _ in 0..2 {
        push(&mut outbox, &name("b"), 9);
        push(&mut outbox, &name("c"), 9);
    }
    let mut again = saved(&outbox).restored();
    assert_eq!(again.len(), 4);
    assert_eq!(delivery(again.next(0)), [(1, 0), (3, 1)]);
    assert_eq!(delivery(again.next(0)), [(2, 0), (4, 2)]);
    assert_eq!(again.next(0), None);
    again.delivered(&name("b"), 1, 0..=3, Mono(1));
    again.delivered(&name("c"), 2, 0..=4, Mono(1));
    assert!(again.is_empty());
    assert_eq!(push(&mut again, &name("b"), 1), 5, "no number is given out twice");
}

#[test]
fn a_target_that_nobody_knows_is_looked_for_and_its_life_is_saved_before_anything_leaves() {
    let (mut outbox, b) = (ReliableOutbox::default(), name("b"));
    outbox.push(&b, || None, content(vec![]), 1).unwrap();
    assert_eq!(outbox.next(0), None, "the lookup could create a receiver for a message that is rolled back");
    assert_eq!(outbox.next(1), Some(OutboxTask::Resolve { to: b.clone(), lane: 1 }));
    assert_eq!(outbox.next(1), None);
    outbox.bind(&b, 1, 40, 2, Mono(1));
    assert_eq!(outbox.next(1), None, "a restored sender could take another life for the target's");
    let Some(OutboxTask::Deliver(batch)) = outbox.next(2) else { panic!("nothing leaves") };
    assert_eq!(batch.life, 40);
    assert_eq!(outbox.over(&b, 9), 0, "an older lane's job");
    assert_eq!(outbox.over(&b, 1), 1);
    assert!(outbox.is_empty());
}

/// The numbers of the first and the last message of each batch that may leave now.
fn batches(outbox: &mut ReliableOutbox) -> Vec<(u64, u64)> {
    let ends = |job| match job {
        OutboxTask::Deliver(batch) => (batch.items[0].seq, batch.items.last().unwrap().seq),
        OutboxTask::Resolve { .. } => panic!("its life is known"),
    };
    std::iter::from_fn(|| outbox.next(u64::MAX)).map(ends).collect()
}

#[test]
fn some_batches_are_under_way_at_once_and_are_all_brought_again_when_one_comes_to_nothing() {
    let (mut outbox, b, most) = (ReliableOutbox::default(), name("b"), MAX_BATCHES_UNDER_WAY as u64);
    let full = MAX_PARCELS as u64;
    for _ in 0..full * (most + 2) {
        push(&mut outbox, &b, 1);
    }
    let of = |n: u64| (n * full + 1, (n + 1) * full);
    assert_eq!(batches(&mut outbox), (0..most).map(of).collect::<Vec<_>>());
    outbox.delivered(&b, 1, 0..=full, Mono(1));
    assert_eq!(batches(&mut outbox), [of(most)], "one more for one that has arrived");
    let pause = |_| Duration::from_nanos(5);
    outbox.failed(&b, 1, Mono(10), pause);
    outbox.delivered(&b, 1, 0..=full * 2, Mono(11));
    for _ in 0..most - 2 {
        push(&mut outbox, &b, 1);
        assert_eq!(batches(&mut outbox), [], "not before all have ended");
        outbox.failed(&b, 1, Mono(12), pause);
    }
    assert_eq!((outbox.wakes_at(), batches(&mut outbox)), (Some(Mono(17)), vec![]));
    push(&mut outbox, &b, 1);
    assert_eq!(batches(&mut outbox), [], "it rests");
    outbox.wake(Mono(17));
    assert_eq!(batches(&mut outbox)[0], of(2));
}

#[test]
fn pauses_grow_from_failure_to_failure_until_something_arrives() {
    let (mut outbox, b) = (ReliableOutbox::default(), name("b"));
    push(&mut outbox, &b, 1);
    push(&mut outbox, &b, 2);
    let paused = |outbox: &mut ReliableOutbox, durable| {
        assert!(outbox.next(durable).is_some());
        outbox.failed(&b, 1, Mono(0), |failures| Duration::from_nanos(5 << failures));
        let until = outbox.wakes_at();
        outbox.wake(Mono(100));
        until
    };
    assert_eq!([5, 10, 20].map(Mono), [1, 1, 1].map(|durable| paused(&mut outbox, durable).unwrap()));
    assert!(outbox.next(1).is_some());
    outbox.delivered(&name("b"), 1, 0..=1, Mono(0));
    assert_eq!(paused(&mut outbox, 2), Some(Mono(5)));
}

#[test]
fn what_becomes_of_the_jobs_of_an_older_lane_changes_nothing() {
    let (mut outbox, b) = (ReliableOutbox::default(), name("b"));
    push(&mut outbox, &b, 1);
    outbox.next(1);
    assert_eq!(outbox.over(&b, 1), 1);
    push(&mut outbox, &b, 1);
    outbox.next(1);
    outbox.failed(&b, 2, Mono(1), |_| Duration::from_nanos(1));
    outbox.wake(Mono(9));
    outbox.next(1);
    let before = outbox.clone();
    outbox.delivered(&b, 1, 0..=1, Mono(10));
    outbox.failed(&b, 1, Mono(10), |_| Duration::from_nanos(1));
    outbox.bind(&b, 1, 77, 1, Mono(10));
    assert_eq!((outbox.over(&b, 1), &outbox), (0, &before));
}

#[test]
fn a_target_stays_in_the_life_that_it_was_found_in() {
    let (mut outbox, b) = (ReliableOutbox::default(), name("b"));
    outbox.push(&b, || None, content(vec![]), 1).unwrap();
    outbox.next(1);
    outbox.bind(&b, 1, 40, 1, Mono(1));
    outbox.bind(&b, 1, 41, 1, Mono(1));
    let mut again = saved(&outbox).restored();
    for outbox in [&mut outbox, &mut again] {
        let Some(OutboxTask::Deliver(batch)) = outbox.next(1) else { panic!("nothing leaves") };
        assert_eq!(batch.life, 40, "what was meant for one life is not for another");
    }
}

#[test]
fn a_session_goes_on_at_its_number() {
    assert_eq!([1, 5].map(|first| push(&mut ReliableOutbox::beginning_at(first), &name("b"), 1)), [1, 5]);
}

#[test]
fn messages_whose_replies_are_wanted_are_under_way_alone() {
    let (mut outbox, b) = (ReliableOutbox::default(), name("b"));
    let ask = |outbox: &mut ReliableOutbox| {
        let content = OutgoingMessage { name: "m", payload: vec![], is_ask: true };
        outbox.push(&b, || Some(7), content, 1).unwrap();
    };
    push(&mut outbox, &b, 1);
    assert_eq!(batches(&mut outbox), [(1, 1)]);
    ask(&mut outbox);
    assert_eq!(batches(&mut outbox), []);
    outbox.delivered(&b, 1, 0..=1, Mono(1));
    assert_eq!(batches(&mut outbox), [(2, 2)]);
    push(&mut outbox, &b, 1);
    assert_eq!(batches(&mut outbox), []);
    outbox.delivered(&b, 1, 0..=2, Mono(2));
    assert_eq!(batches(&mut outbox), [(3, 3)]);
}

#[test]
fn an_outbox_is_bounded() {
    let (mut outbox, b) = (ReliableOutbox::default(), name("b"));
    for n in 0..MAX_OUTBOX_MESSAGES {
        assert_eq!(outbox.is_heavy(), n >= MAX_OUTBOX_MESSAGES / 2);
        push(&mut outbox, &b, 1);
    }
    assert_eq!(outbox.push(&b, || Some(7), content(vec![]), 1), None);
    outbox.next(1);
    outbox.delivered(&b, 1, 0..=1, Mono(1));
    assert!(outbox.push(&b, || Some(7), content(vec![]), 1).is_some());
}

#[test]
fn an_outbox_is_bounded_in_bytes_also_when_it_was_restored_and_what_is_gone_makes_room() {
    const MIB: usize = 1 << 20;
    let b = name("b");
    // How many large ones an outbox takes, and whether it was heavy from the half on.
    let fill = |outbox: &mut ReliableOutbox| {
        let mut heavy = vec![];
        while outbox.push(&b, || Some(7), content(vec![0; MIB]), 1).is_some() {
            heavy.push(outbox.is_heavy());
        }
        (heavy.len(), heavy.iter().position(|is| *is))
    };
    let (most, half) = (MAX_OUTBOX_BYTES / MIB, MAX_OUTBOX_BYTES / MIB / 2);
    let mut outbox = ReliableOutbox::default();
    assert_eq!(fill(&mut outbox), (most, Some(half - 1)));
    let mut outbox = saved(&outbox).restored();
    assert_eq!((fill(&mut outbox), outbox.len()), ((0, None), most));
    outbox.next(1);
    outbox.delivered(&b, 1, 0..=3, Mono(1));
    assert_eq!((fill(&mut outbox).0, outbox.len()), (3, most));
    assert_eq!((outbox.over(&b, 1), outbox.len()), (most as u64, 0));
    assert_eq!(fill(&mut outbox), (most, Some(half - 1)));
}

#[test]
fn a_batch_is_bounded_in_bytes_but_for_a_message_that_is_larger_by_itself() {
    let (mut outbox, b) = (ReliableOutbox::default(), name("b"));
    for bytes in [PARCELS_BYTES / 3, PARCELS_BYTES / 3, PARCELS_BYTES / 2, 2 * PARCELS_BYTES, 1] {
        outbox.push(&b, || Some(7), content(vec![0; bytes]), 1).unwrap();
    }
    assert_eq!(batches(&mut outbox), [(1, 2), (3, 3), (4, 4), (5, 5)]);
}

#[test]
fn a_message_is_taken_once_and_none_before_the_one_that_it_follows() {
    let mut inbox = Inbox::default();
    let reliable = |seq, after| ReliableMessage {
        seq,
        after,
        message: "m".into(),
        payload: Blob::default(),
        is_ask: false,
    };
    assert_eq!(inbox.judge(&sender(), &reliable(4, 2)), InboxVerdict::Early);
    assert_eq!(inbox.judge(&sender(), &reliable(4, 0)), InboxVerdict::Next);
    inbox.take(&sender(), 4);
    assert_eq!(inbox.judge(&sender(), &reliable(4, 0)), InboxVerdict::Known);
    assert_eq!(inbox.judge(&sender(), &reliable(3, 0)), InboxVerdict::Known);
    assert_eq!(inbox.judge(&sender(), &reliable(9, 4)), InboxVerdict::Next);
    inbox.take(&sender(), 2);
    assert_eq!(inbox.judge(&sender(), &reliable(4, 0)), InboxVerdict::Known, "nothing makes it forget");
    let another = MessageSource::Actor { id: name("source"), life: 8 };
    assert_eq!(inbox.judge(&another, &reliable(1, 0)), InboxVerdict::Next);
    inbox.take(&another, 1);
    inbox.sweep(|s| *s == sender());
    assert!(inbox.knows(&another) && !inbox.knows(&sender()));
}

#[test]
fn a_reply_is_there_for_who_asks_again_until_its_sender_has_it() {
    let mut inbox = Inbox::default();
    let reply = |n: u64| Ok(vec![n as u8].into());
    for n in 1..=4 {
        inbox.take(&sender(), n);
        inbox.remember(&sender(), n, reply(n));
    }
    inbox.answered(&sender(), 2);
    let again = saved(&inbox);
    assert_eq!(again.replies(&sender(), 0, 9), (9, BTreeMap::from([(3, reply(3)), (4, reply(4))])));
    assert_eq!(again.replies(&sender(), 4, 4), (4, BTreeMap::from([(4, reply(4))])));
    assert_eq!(again.replies(&sender(), 0, 3), (3, BTreeMap::from([(3, reply(3))])));
}

pub(super) fn reliable(seq: u64, payload: &[u8]) -> ReliableMessage {
    ReliableMessage { seq, after: 0, message: "m".into(), payload: payload.to_vec().into(), is_ask: true }
}

/// A client's message is taken, and answered with so many bytes.
fn exchange(inbox: &mut Inbox, client: &MessageSource, seq: u64, bytes: usize) {
    assert_eq!(inbox.judge(client, &reliable(seq, &seq.to_le_bytes())), InboxVerdict::Next);
    inbox.take(client, seq);
    inbox.mark(client, &reliable(seq, &seq.to_le_bytes()));
    inbox.remember(client, seq, Ok(vec![seq as u8; bytes].into()));
}

/// For which messages, from the first to this one, there is a reply.
fn answered(inbox: &Inbox, client: &MessageSource, last: u64) -> Vec<u64> {
    inbox.replies(client, 1, last).1.into_keys().collect()
}

#[test]
fn short_replies_are_there_for_a_successor_and_no_other_message_gets_them() {
    let (mut inbox, client) = (Inbox::default(), MessageSource::Client(9));
    let kept = MESSAGES_KEPT_PER_SENDER as u64;
    for seq in 1..=kept + 5 {
        inbox.answered(&client, seq - 1);
        exchange(&mut inbox, &client, seq, 3);
    }
    let mut inbox = saved(&inbox).restored();
    // The last one is not confirmed yet, and comes on top.
    assert_eq!(answered(&inbox, &client, kept + 5), (5..=kept + 5).collect::<Vec<_>>());
    assert_eq!(inbox.judge(&client, &reliable(6, &6_u64.to_le_bytes())), InboxVerdict::Known);
    assert_eq!(inbox.judge(&client, &reliable(6, &7_u64.to_le_bytes())), InboxVerdict::Other);
    assert_eq!(
        inbox.judge(&client, &reliable(6, &6_u64.to_be_bytes())),
        InboxVerdict::Known,
        "a map in another order"
    );
    let last = kept + 6;
    exchange(&mut inbox, &client, last, REPLIES_KEPT_BYTES);
    assert_eq!(
        answered(&inbox, &client, last).last(),
        Some(&last),
        "a long one is kept, too, while it is the last"
    );
    inbox.answered(&client, last);
    assert_eq!(inbox.size(), (1, 0), "and nothing of what is before it when it goes");
}

#[test]
fn what_many_clients_may_ask_for_again_is_bounded() {
    let (mut inbox, client) = (Inbox::default(), MessageSource::Client);
    let long = MAX_REPLIES_BYTES / 8;
    for n in 1..=9 {
        exchange(&mut inbox, &client(n), 1, long);
    }
    assert!(inbox.size().1 <= MAX_REPLIES_BYTES);
    let left: Vec<u64> = (1..=9).filter(|n| !answered(&inbox, &client(*n), 1).is_empty()).collect();
    assert_eq!(left, [6, 7, 8, 9], "the oldest go");
    inbox.remember(&client(1), 1, Err(CallError::executed(crate::error::Reason::Failed)));
    inbox.forget_replies(0, None);
    assert_eq!(answered(&inbox, &client(1), 1), [1], "an error tells whether it was executed");

    let mut inbox = Inbox::default();
    for n in 0..MAX_SESSIONS as u64 {
        exchange(&mut inbox, &client(n), 1, 0);
        exchange(&mut inbox, &client(n), 2, 0);
        inbox.answered(&client(n), 2);
    }
    let bytes = rmp_serde::to_vec(&inbox).unwrap().len();
    assert!(bytes < 64 * MAX_SESSIONS, "{bytes} bytes for nothing but short replies");
}

#[test]
fn a_receipt_covers_as_many_messages_as_their_replies_fit_into_it_and_the_rest_is_brought_again() {
    let (mut inbox, mut outbox, b) = (Inbox::default(), ReliableOutbox::beginning_at(1), name("b"));
    let client = MessageSource::Client(9);
    for seq in 1..=5 {
        exchange(&mut inbox, &client, seq, MAX_MESSAGE_BYTES / 2 - 100);
        let content = OutgoingMessage { name: "m", payload: vec![], is_ask: true };
        assert_eq!(outbox.push(&b, || Some(7), content, 0), Some(seq));
    }
    let mut covered = vec![];
    while !outbox.is_empty() {
        let Some(OutboxTask::Deliver(batch)) = outbox.next(0) else { panic!("nothing leaves") };
        let (first, last) = (batch.items[0].seq, batch.items.last().unwrap().seq);
        assert_eq!((batch.answered + 1, last), (first, 5), "the rest, at once");
        inbox.answered(&client, batch.answered);
        let (up_to, replies) = inbox.replies(&client, first, last);
        assert!(replies.into_keys().eq(first..=up_to));
        outbox.partly_delivered(&b, batch.lane, 0..=up_to, Mono(1));
        covered.push(up_to);
    }
    assert_eq!(covered, [2, 4, 5]);
}

#[test]
fn one_reply_always_fits_and_one_that_is_gone_covers_its_message_all_the_same() {
    let (mut inbox, client) = (Inbox::default(), MessageSource::Client(9));
    exchange(&mut inbox, &client, 1, MAX_MESSAGE_BYTES);
    exchange(&mut inbox, &client, 2, 1);
    assert_eq!(inbox.replies(&client, 1, 2).0, 1);
    inbox.answered(&client, 1);
    assert_eq!(inbox.replies(&client, 1, 2).0, 2);
}

#[test]
fn those_that_have_ended_are_looked_for_at_the_limit_at_the_latest() {
    let mut inbox = Inbox::default();
    let living = MAX_SESSIONS as u64 / 4 * 3;
    for n in 0..MAX_SESSIONS as u64 {
        inbox.take(&MessageSource::Client(n), 1);
    }
    let (again_at, _) = inbox.sweep(|sender| *sender >= MessageSource::Client(living));
    assert_eq!((inbox.size().0, again_at), (living as usize, MAX_SESSIONS));
}

#[test]
fn a_session_table_is_bounded() {
    let mut inbox = Inbox::default();
    for session in 0..MAX_SESSIONS as u64 {
        assert!(!inbox.is_full());
        inbox.take(&MessageSource::Client(session), 1);
    }
    assert!(inbox.is_full());
}

/// One sender and one receiver, each with its checkpoints, and a network that loses, repeats and delays.
struct World {
    draw: Prng,
    now: Mono,
    outbox: ReliableOutbox,
    handled: u64,
    durable: u64,
    saved_sender: ReliableOutbox,
    /// What was sent, by number: as the sender's present history, and its durable one, have it.
    sent: Vec<(u64, u64)>,
    saved_sent: Vec<(u64, u64)>,
    inbox: Inbox,
    taken: Vec<u64>,
    saved_receiver: (Inbox, Vec<u64>),
    network: Vec<(u64, OutboxBatch)>,
    /// Jobs that have not ended for the sender: each does once, whatever becomes of its batch. And their lanes.
    open: BTreeMap<u64, u64>,
    jobs: u64,
    /// Batches that were taken, and are not durable yet: whose job, up to which message.
    owed: Vec<(u64, u64)>,
}

impl World {
    fn new(seed: u64) -> Self {
        World {
            draw: Prng::new(seed),
            now: Mono(0),
            outbox: ReliableOutbox::default(),
            handled: 0,
            durable: 0,
            saved_sender: ReliableOutbox::default(),
            sent: vec![],
            saved_sent: vec![],
            inbox: Inbox::default(),
            taken: vec![],
            saved_receiver: (Inbox::default(), vec![]),
            network: vec![],
            open: BTreeMap::new(),
            jobs: 0,
            owed: vec![],
        }
    }

    fn produce(&mut self) {
        self.handled += 1;
        for _ in 0..self.draw.below(3) {
            // Never the same after a restore: only what is durable may have left.
            let value = self.draw.any();
            let payload = value.to_le_bytes().to_vec();
            let seq = self.outbox.push(&name("b"), || Some(7), content(payload), self.handled).unwrap();
            self.sent.push((seq, value));
        }
    }

    fn save_sender(&mut self) {
        self.saved_sender = saved(&self.outbox);
        self.saved_sent = self.sent.clone();
        self.durable = self.handled;
    }

    fn crash_sender(&mut self) {
        self.outbox = saved(&self.saved_sender).restored();
        self.sent = self.saved_sent.clone();
        self.handled = self.durable;
        self.open.clear();
    }

    fn pump(&mut self) {
        self.outbox.wake(self.now);
        while let Some(OutboxTask::Deliver(batch)) = self.outbox.next(self.durable) {
            self.jobs += 1;
            self.open.insert(self.jobs, batch.lane);
            let lost = self.draw.chance(20);
            if lost || self.draw.chance(20) {
                self.fail(self.jobs);
            }
            if !lost {
                self.network.push((self.jobs, batch));
            }
        }
    }

    /// Any batch that is under way arrives, and may arrive again.
    fn arrive(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.draw.below(self.network.len() as u64) as usize;
        let (job, batch) =
            if self.draw.chance(30) { self.network[at].clone() } else { self.network.remove(at) };
        let mut last = 0;
        for reliable in &batch.items {
            match self.inbox.judge(&sender(), reliable) {
                InboxVerdict::Known => {}
                InboxVerdict::Early | InboxVerdict::Other => return self.fail(job),
                InboxVerdict::Next => {
                    self.inbox.take(&sender(), reliable.seq);
                    self.taken.push(u64::from_le_bytes(reliable.payload[..].try_into().unwrap()));
                }
            }
            last = reliable.seq;
        }
        self.owed.push((job, last));
    }

    fn save_receiver(&mut self) {
        self.saved_receiver = (saved(&self.inbox), self.taken.clone());
        for (job, up_to) in std::mem::take(&mut self.owed) {
            if self.draw.chance(20) {
                self.fail(job);
            } else if let Some(lane) = self.open.remove(&job) {
                self.outbox.delivered(&name("b"), lane, 0..=up_to, self.now);
            }
        }
    }

    /// The sender does not hear of a batch in time.
    fn fail(&mut self, job: u64) {
        if let Some(lane) = self.open.remove(&job) {
            self.outbox.failed(&name("b"), lane, self.now, |_| Duration::from_nanos(3));
        }
    }

    fn crash_receiver(&mut self) {
        (self.inbox, self.taken) = self.saved_receiver.clone();
        for (job, _) in std::mem::take(&mut self.owed) {
            self.fail(job);
        }
    }

    fn step(&mut self) {
        self.now = Mono(self.now.0 + 1);
        match self.draw.below(100) {
            0..30 => self.produce(),
            30..45 => self.save_sender(),
            45..65 => self.pump(),
            65..85 => self.arrive(),
            85..93 => self.save_receiver(),
            93..96 => self.crash_sender(),
            _ => self.crash_receiver(),
        }
    }

    /// Nothing is lost any more.
    fn heal(&mut self) {
        self.save_sender();
        self.crash_sender();
        for _ in 0..1000 {
            self.now = Mono(self.now.0 + 10);
            self.pump();
            self.arrive();
            self.save_receiver();
            if self.outbox.is_empty() {
                return;
            }
        }
        panic!("the outbox is not empty after all that");
    }
}

#[test]
fn every_durable_message_takes_effect_once_and_in_order_across_crashes_of_both() {
    for seed in 0..400 {
        let mut world = World::new(seed);
        for _ in 0..300 {
            world.step();
            assert!(world.taken.len() <= world.saved_sent.len(), "seed {seed}: more than was durable");
        }
        world.heal();
        let sent: Vec<u64> = world.saved_sent.iter().map(|(_, value)| *value).collect();
        assert_eq!(world.saved_receiver.1, sent, "seed {seed}");
    }
}
