//! The receiver's half.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::structure;
use crate::limits::{
    MAX_MESSAGE_BYTES, MAX_MESSAGES_KEPT, MAX_REPLIES_BYTES, MAX_SESSIONS, MESSAGES_KEPT_PER_SENDER,
    REPLIES_BEFORE_SWEEP, REPLIES_KEPT_BYTES, SESSIONS_BEFORE_SWEEP,
};
use crate::protocol::reliable::{MessageSource, ReliableMessage, Replied};
use crate::util::blob::Blob;
use crate::util::extension::extension;

/// What each reply weighs besides its bytes, about.
const REPLY_OVERHEAD_BYTES: usize = 32;

/// Whether a message is to be taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InboxVerdict {
    /// It is the next one.
    Next,
    /// Its effect is in the state already.
    Known,
    /// Another message had its number, and was taken.
    Other,
    /// One before it is missing: it must not be taken yet.
    Early,
}

/// The newest message taken of each sender: the session table. It changes with the state that these messages
/// change, and is saved and restored with it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inbox {
    known: BTreeMap<MessageSource, SenderRecord>,
    /// What all replies in it weigh.
    #[serde(skip)]
    weight: usize,
    /// Rises with each reply that is remembered.
    #[serde(skip)]
    replied: u64,
}

/// What is remembered of one sender.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SenderRecord {
    newest: u64,
    /// Replies that it may not have yet, and some that its successor may ask for: who asks again gets the same.
    replies: BTreeMap<u64, Replied>,
    #[serde(default, skip_serializing_if = "KnownExtension::is_empty")]
    extension: KnownExtension,
    /// When a reply to it was remembered last.
    #[serde(skip)]
    replied: u64,
}

extension! {
    /// What has come to it since c205d37.
    struct KnownExtension {
        /// The [prints](ReliableMessage::print) of a client's newest messages, and of those whose replies are here.
        prints: BTreeMap<u64, u64>,
        /// The [structures](structure) of the same messages. An earlier release knows only their prints, which are
        /// equal for the same bytes in any order.
        structures: BTreeMap<u64, u64>,
    }
}

impl KnownExtension {
    fn has_other_message(&self, message: &ReliableMessage) -> bool {
        let is_other_structure = |known: &u64| Some(*known) != structure::of_payload(&message.payload);
        self.prints.get(&message.seq).is_some_and(|print| *print != message.print())
            || self.structures.get(&message.seq).is_some_and(is_other_structure)
    }
}

fn weigh(reply: &Replied) -> usize {
    let bytes = match reply {
        Ok(reply) => reply.len(),
        Err(error) => error.reason.to_string().len(),
    };
    bytes + REPLY_OVERHEAD_BYTES
}

impl SenderRecord {
    /// Forgets what comes before a number: what the replies weighed.
    fn forget_before(&mut self, first: u64) -> usize {
        let mut freed = 0;
        while let Some(reply) = self.replies.first_entry().filter(|reply| *reply.key() < first) {
            freed += weigh(&reply.remove());
        }
        let KnownExtension { prints, structures } = &mut self.extension;
        while let Some(print) = prints.first_entry().filter(|print| *print.key() < first) {
            structures.remove(&print.remove_entry().0);
        }
        freed
    }

    /// From which number on to remember messages whose sender has the replies up to another one: a few of them, if the
    /// replies are short.
    fn first_kept(&self, up_to: u64, most: usize) -> u64 {
        let mut bytes = 0;
        let fits = |number: &u64| {
            bytes += self.replies.get(number).map_or(0, weigh);
            bytes <= REPLIES_KEPT_BYTES
        };
        let answered = self.extension.prints.range(..=up_to).rev().map(|(number, _)| *number);
        answered.take(most).take_while(fits).last().unwrap_or_else(|| up_to.saturating_add(1))
    }
}

impl Inbox {
    /// A session table as a checkpoint held it.
    #[must_use]
    pub fn restored(mut self) -> Self {
        self.weight = self.known.values().flat_map(|known| known.replies.values()).map(weigh).sum();
        self
    }

    /// What to do with a message.
    pub fn judge(&self, from: &MessageSource, message: &ReliableMessage) -> InboxVerdict {
        let known = self.known.get(from);
        let newest = known.map_or(0, |known| known.newest);
        match message {
            p if p.seq <= newest => {
                if known.is_some_and(|known| known.extension.has_other_message(p)) {
                    InboxVerdict::Other
                } else {
                    InboxVerdict::Known
                }
            }
            p if p.after <= newest => InboxVerdict::Next,
            _ => InboxVerdict::Early,
        }
    }

    /// Whether a message was taken between this one and its stated predecessor. That proves that the sending actor
    /// has numbered its messages differently in a replay. Not every such replay leaves this evidence.
    pub fn contradicts(&self, from: &MessageSource, message: &ReliableMessage) -> bool {
        let between = message.after.saturating_add(1)..message.seq;
        message.after > 0
            && !between.is_empty()
            && matches!(from, MessageSource::Actor { .. })
            && self.known.get(from).is_some_and(|known| between.contains(&known.newest))
    }

    /// Notes that a message was taken.
    pub fn take(&mut self, from: &MessageSource, seq: u64) {
        match self.known.get_mut(from) {
            Some(known) => known.newest = seq.max(known.newest),
            None => {
                drop(self.known.insert(from.clone(), SenderRecord { newest: seq, ..SenderRecord::default() }))
            }
        }
    }

    /// Remembers what a client's message said: whoever goes on with the session may take another one for it.
    pub fn mark(&mut self, from: &MessageSource, message: &ReliableMessage) {
        let most = self.kept_per_sender();
        let Some(SenderRecord { replies, extension: KnownExtension { prints, structures }, .. }) =
            self.known.get_mut(from)
        else {
            return;
        };
        prints.insert(message.seq, message.print());
        structures.extend(structure::of_payload(&message.payload).map(|it| (message.seq, it)));
        while prints.len() > most + replies.len()
            && let Some(oldest) = prints.keys().find(|number| !replies.contains_key(number)).copied()
        {
            prints.remove(&oldest);
            structures.remove(&oldest);
        }
    }

    /// Remembers the reply to a message that was taken. Past a bound the oldest replies are forgotten.
    pub fn remember(&mut self, from: &MessageSource, seq: u64, reply: Replied) {
        let Some(known) = self.known.get_mut(from) else { return };
        self.replied += 1;
        known.replied = self.replied;
        self.weight += weigh(&reply);
        if let Some(before) = known.replies.insert(seq, reply) {
            self.weight = self.weight.saturating_sub(weigh(&before));
        }
        if self.weight > MAX_REPLIES_BYTES {
            self.forget_replies(MAX_REPLIES_BYTES / 2, Some(from));
        }
    }

    /// Forgets replies until the rest weighs no more than that: those of who was answered longest ago first, and none
    /// of a sender who is just being answered. Who asks for one is told that it is gone.
    pub fn forget_replies(&mut self, most: usize, but_of: Option<&MessageSource>) {
        let others = self.known.iter_mut().filter(|(sender, _)| Some(*sender) != but_of);
        let mut others: Vec<&mut SenderRecord> = others.map(|(_, known)| known).collect();
        others.sort_unstable_by_key(|known| known.replied);
        for known in others {
            if self.weight <= most {
                return;
            }
            // Errors stay: they say whether it was executed at all.
            known.replies.retain(|_, reply| {
                let is_error = reply.is_err();
                self.weight = self.weight.saturating_sub(if is_error { 0 } else { weigh(reply) });
                is_error
            });
        }
    }

    /// The replies to messages that were taken, from one number to another: as many as one receipt may hold, and up to
    /// which number that is.
    pub fn replies(&self, from: &MessageSource, first: u64, last: u64) -> (u64, BTreeMap<u64, Replied>) {
        let (mut bytes, mut replies) = (0, BTreeMap::new());
        let known = self.known.get(from).filter(|_| first <= last);
        for (number, reply) in known.iter().flat_map(|known| known.replies.range(first..=last)) {
            bytes += weigh(reply);
            if bytes > MAX_MESSAGE_BYTES + REPLY_OVERHEAD_BYTES {
                return (number.saturating_sub(1), replies);
            }
            replies.insert(*number, reply.clone());
        }
        (last, replies)
    }

    /// Forgets the replies that a sender has, but for a few: it may have died before it could use them.
    pub fn answered(&mut self, from: &MessageSource, up_to: u64) {
        let most = self.kept_per_sender();
        let Some(known) = self.known.get_mut(from) else { return };
        if !known.replies.is_empty() || !known.extension.prints.is_empty() {
            let freed = known.forget_before(known.first_kept(up_to, most));
            self.weight = self.weight.saturating_sub(freed);
        }
    }

    fn kept_per_sender(&self) -> usize {
        (MAX_MESSAGES_KEPT / self.known.len().max(1)).clamp(1, MESSAGES_KEPT_PER_SENDER)
    }

    /// Whether this sender was heard before. One that was not may be one that was forgotten: only the directory
    /// knows whether it still lives.
    pub fn knows(&self, from: &MessageSource) -> bool {
        self.known.contains_key(from)
    }

    /// Whether no further sender has room.
    pub fn is_full(&self) -> bool {
        self.known.len() >= MAX_SESSIONS
    }

    /// How many senders are remembered, and what the replies weigh.
    pub fn size(&self) -> (usize, usize) {
        (self.known.len(), self.weight)
    }

    /// All replies in it but errors, in the order in which it is written.
    pub fn replies_to_all(&self) -> impl Iterator<Item = &Blob> {
        self.known.values().flat_map(|known| known.replies.values().flatten())
    }

    /// Whether there is nothing to remember.
    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Forgets a sender that has ended. See [`Inbox::sweep`].
    pub fn forget(&mut self, from: &MessageSource) {
        if let Some(mut known) = self.known.remove(from) {
            self.weight = self.weight.saturating_sub(known.forget_before(u64::MAX));
        }
    }

    /// Forgets senders that have ended, and says from which size on it should be asked again: at the limits at the
    /// latest, so that none of those takes the place of one that lives.
    ///
    /// An activation restored from what is saved next has applied their end too, so it asks the directory about
    /// what still comes of them, and takes none of it.
    pub fn sweep(&mut self, is_over: impl Fn(&MessageSource) -> bool) -> (usize, usize) {
        let over: Vec<MessageSource> = self.known.keys().filter(|sender| is_over(sender)).cloned().collect();
        over.iter().for_each(|sender| self.forget(sender));
        let (senders, weight) = self.size();
        (
            senders.saturating_mul(2).clamp(SESSIONS_BEFORE_SWEEP, MAX_SESSIONS),
            weight.saturating_mul(2).clamp(REPLIES_BEFORE_SWEEP, MAX_REPLIES_BYTES / 2),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ActorId;

    #[test]
    fn a_message_that_skips_over_a_taken_one_reveals_a_different_replay() {
        let from = MessageSource::Actor { id: ActorId::new("router", "r").unwrap(), life: 1 };
        let mut inbox = Inbox::default();
        inbox.take(&from, 3);
        let message = |after| ReliableMessage {
            seq: 5,
            after,
            message: String::new(),
            payload: vec![].into(),
            is_ask: false,
        };
        assert_eq!([0, 2, 3].map(|after| inbox.contradicts(&from, &message(after))), [false, true, false]);
    }
}
