//! Numbers an eager actor's messages separately for each receiver.
//!
//! A replay may interleave the messages for different receivers in another way, so their positions in the outbox cannot
//! identify duplicates. The outbox still uses positions internally, and translates them when a batch leaves.

use super::{OutboxBatch, ReliableOutbox};
use crate::id::ActorId;
use crate::protocol::reliable::Receipt;

/// Further receivers get positions as numbers. A counter is never removed, because a replay must find the same ones.
const MAX_RECEIVER_COUNTERS: usize = 16_384;

/// The positions of a batch's messages, whose numbers are consecutive from `first`.
pub struct Renumbering {
    first: u64,
    positions: Vec<u64>,
}

impl Renumbering {
    /// Translates the number in a partial receipt to a position. Actors ignore the replies.
    pub fn translate(&self, receipt: Receipt) -> Receipt {
        let Receipt::Partly { up_to, replies } = receipt else { return receipt };
        let index = up_to.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        match index.and_then(|index| self.positions.get(index)) {
            Some(&up_to) => Receipt::Partly { up_to, replies },
            None => Receipt::Later,
        }
    }
}

impl ReliableOutbox {
    /// The outbox of a new eager actor. An existing actor cannot change to this numbering, because it may have sent
    /// more than its checkpoint records.
    pub fn with_receiver_counters() -> Self {
        let mut outbox = Self::default();
        outbox.extension.sent_to = Some(Default::default());
        outbox
    }

    pub fn has_receiver_counters(&self) -> bool {
        self.extension.sent_to.is_some()
    }

    /// Whether there is no counter left for a new receiver.
    pub fn is_out_of_counters(&self) -> bool {
        self.extension.sent_to.as_ref().is_some_and(|counters| counters.len() >= MAX_RECEIVER_COUNTERS)
    }

    #[inline]
    pub(super) fn count_message(&mut self, to: &ActorId) {
        let Some(counters) = &mut self.extension.sent_to else { return };
        if let Some(sent) = counters.get_mut(to) {
            *sent = sent.saturating_add(1);
        } else if counters.len() < MAX_RECEIVER_COUNTERS {
            counters.insert(to.clone(), 1);
        }
    }

    /// Gives a batch that [`ReliableOutbox::next`] has just returned the numbers that its receiver sees. Returns
    /// `None`, and changes nothing, if the receiver has no counter.
    pub fn number_for_receiver(&self, batch: &mut OutboxBatch) -> Option<Renumbering> {
        let sent = self.extension.sent_to.as_ref()?.get(&batch.to)?;
        let (lane, first) = (self.lanes.get(&batch.to)?, batch.items.first()?.seq);
        // An actor's messages leave the outbox oldest first, so the waiting ones are the last that were counted.
        batch.answered = sent.saturating_sub(self.backlog_of(&batch.to, lane) as u64);
        let in_flight = lane.waiting.partition_point(|kept| kept.reliable.seq < first);
        let mut previous = batch.answered.saturating_add(in_flight as u64);
        let positions = batch.items.iter().map(|message| message.seq).collect();
        let renumbering = Renumbering { first: previous.saturating_add(1), positions };
        for message in &mut batch.items {
            message.after = if message.after == 0 { 0 } else { previous };
            previous = previous.saturating_add(1);
            message.seq = previous;
        }
        Some(renumbering)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Mono;
    use crate::protocol::reliable::{OutboxTask, OutgoingMessage};

    fn receiver(key: usize) -> ActorId {
        ActorId::new("sink", key.to_string()).unwrap()
    }

    fn send(outbox: &mut ReliableOutbox, keys: impl IntoIterator<Item = usize>, life: u64) {
        for key in keys {
            let message = OutgoingMessage { name: "m", payload: vec![], is_ask: false };
            outbox.push_to_current_life(&receiver(key), || Some(life), |old| old < life, message, 0).unwrap();
        }
    }

    /// The predecessor and the number of each message that may leave, ordered by receiver.
    fn leaving(outbox: &mut ReliableOutbox) -> Vec<(u64, u64)> {
        let mut numbers = vec![];
        while let Some(OutboxTask::Deliver(mut batch)) = outbox.next(0) {
            outbox.number_for_receiver(&mut batch);
            numbers.extend(batch.items.iter().map(|message| (message.after, message.seq)));
        }
        numbers
    }

    #[test]
    fn numbers_do_not_depend_on_the_order_between_receivers() {
        for order in [[1, 2, 1], [2, 1, 1], [1, 1, 2]] {
            let mut outbox = ReliableOutbox::with_receiver_counters();
            send(&mut outbox, order, 1);
            assert_eq!(leaving(&mut outbox), [(0, 1), (1, 2), (0, 1)]);
        }
    }

    #[test]
    fn numbers_continue_across_batches_receipts_restores_and_lives() {
        let mut outbox = ReliableOutbox::with_receiver_counters();
        send(&mut outbox, [2, 1], 1);
        assert_eq!(leaving(&mut outbox), [(0, 1), (0, 1)]);
        send(&mut outbox, [1], 1);
        send(&mut outbox, [1], 2);
        assert_eq!(leaving(&mut outbox), [(1, 2)]);
        outbox.delivered(&receiver(2), 1, 0..=1, Mono(0));
        outbox.delivered(&receiver(1), 2, 0..=2, Mono(0));

        let saved = rmp_serde::to_vec(&outbox).unwrap();
        let mut outbox = crate::msgpack::from_slice::<ReliableOutbox>(&saved).unwrap().restored();
        assert_eq!(leaving(&mut outbox), [(1, 2)]);
        assert_eq!(outbox.over(&receiver(1), 3), 1);
        send(&mut outbox, [2], 1);
        assert_eq!(leaving(&mut outbox), [(0, 3), (0, 2)]);
    }

    #[test]
    fn a_partial_receipt_covers_only_the_messages_that_the_receiver_means() {
        let mut outbox = ReliableOutbox::with_receiver_counters();
        send(&mut outbox, [2, 1, 2, 1, 1], 1);
        let Some(OutboxTask::Deliver(mut batch)) = outbox.next(0) else { panic!("nothing leaves") };
        let renumbering = outbox.number_for_receiver(&mut batch).unwrap();
        let partly = |up_to| Receipt::Partly { up_to, replies: Default::default() };
        let translated = [0, 1, 2, 4].map(|up_to| renumbering.translate(partly(up_to)));
        assert_eq!(translated, [Receipt::Later, partly(2), partly(4), Receipt::Later]);
    }

    /// A receiver without checkpoints refuses a batch until its predecessor is answered.
    #[test]
    fn a_batch_reports_as_answered_exactly_the_messages_that_have_receipts() {
        let mut outbox = ReliableOutbox::with_receiver_counters();
        let send_next = |outbox: &mut ReliableOutbox| {
            send(outbox, [2, 1], 1);
            let Some(OutboxTask::Deliver(mut batch)) = outbox.next(0) else { panic!("nothing leaves") };
            outbox.number_for_receiver(&mut batch);
            batch.answered
        };
        assert_eq!([send_next(&mut outbox), send_next(&mut outbox)], [0, 0]);
        outbox.delivered(&receiver(1), 2, 0..=2, Mono(0));
        assert_eq!(send_next(&mut outbox), 1);
    }

    #[test]
    fn receivers_past_the_limit_get_positions() {
        let mut outbox = ReliableOutbox::with_receiver_counters();
        send(&mut outbox, 1..=MAX_RECEIVER_COUNTERS, 1);
        assert!(outbox.is_out_of_counters());
        assert_eq!(leaving(&mut outbox), [(0, 1); MAX_RECEIVER_COUNTERS]);
        send(&mut outbox, [0, 1], 1);
        assert_eq!(leaving(&mut outbox), [(0, MAX_RECEIVER_COUNTERS as u64 + 1), (1, 2)]);
    }
}
