//! A fingerprint of an encoded message that tells which value is in which field.
//!
//! It ignores the order within maps and lists, because a `HashMap` or a `HashSet` is written in another order in each
//! process. Checkpoints store it, so it must not change.

use crate::codec::msgpack::MARK;
use crate::msgpack::{Input, MAX_DEPTH, MsgpackToken};

/// The finalizer of `SplitMix64`.
pub(super) const fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

fn of_bytes(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let words = words.iter().copied().map(u64::from_le_bytes).chain(rest.iter().copied().map(u64::from));
    words.fold(mix(bytes.len() as u64), |hash, word| mix(hash ^ word))
}

fn of_next(input: &mut Input<'_>, depth: usize) -> Option<u64> {
    let before = input.0;
    let token = match before {
        _ if depth >= MAX_DEPTH => return None,
        [MARK, _, rest @ ..] => {
            input.0 = rest;
            MsgpackToken::Nil
        }
        _ if input.extension().ok()?.is_some() => MsgpackToken::Nil,
        _ => input.token().ok()?,
    };
    let head = of_bytes(before.split_at(before.len() - input.0.len()).0);
    let (count, values_per_entry) = match token {
        MsgpackToken::List(count) => (count, 1),
        MsgpackToken::Map(count) => (count, 2),
        _ => return Some(head),
    };
    let mut entry =
        || (0..values_per_entry).try_fold(head, |hash, _| Some(mix(hash ^ of_next(input, depth + 1)?)));
    (0..count).try_fold(head, |sum, _| Some(sum.wrapping_add(entry()?)))
}

/// Returns `None` unless the payload is one encoded value.
pub(super) fn of_payload(payload: &[u8]) -> Option<u64> {
    let mut input = Input(if let [MARK, _, rest @ ..] = payload { rest } else { payload });
    of_next(&mut input, 0).filter(|_| input.0.is_empty())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{reliable, saved};
    use super::super::{Inbox, InboxVerdict, MessageSource};

    #[test]
    fn a_repeated_message_may_reorder_its_collections_but_not_its_fields_or_texts() {
        let encoded = |from: &str, to: &str, tags: [u8; 2], is_reversed: bool| {
            let (from, to) =
                ([&b"\xa1f\xa2"[..], from.as_bytes()].concat(), [&b"\xa1t\xa2"[..], to.as_bytes()].concat());
            let mut fields = [from, to, [&b"\xa1s\x92"[..], &tags].concat()];
            fields.rotate_left(is_reversed.into());
            reliable(1, &[vec![0x83], fields.concat()].concat())
        };
        let (mut inbox, client) = (Inbox::default(), MessageSource::Client(9));
        inbox.take(&client, 1);
        inbox.mark(&client, &encoded("ab", "cd", [1, 2], false));
        let inbox = saved(&inbox).restored();
        assert_eq!(inbox.judge(&client, &encoded("ab", "cd", [2, 1], true)), InboxVerdict::Known);
        for (from, to) in [("cd", "ab"), ("ba", "cd")] {
            assert_eq!(inbox.judge(&client, &encoded(from, to, [1, 2], false)), InboxVerdict::Other);
        }
    }
}
