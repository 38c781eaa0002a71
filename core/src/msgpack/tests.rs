use serde::de::IgnoredAny;
use std::collections::BTreeMap;

use super::*;

#[test]
fn a_length_is_not_believed_before_its_bytes_are_there() {
    assert!(from_slice::<Vec<u64>>(&[0xdd, 0xff, 0xff, 0xff, 0xff, 1]).is_err());
    assert!(from_slice::<BTreeMap<u8, u8>>(&[0xdf, 0x7f, 0xff, 0xff, 0xff, 1, 1]).is_err());
    assert!(from_slice::<serde_bytes::ByteBuf>(&[0xc6, 0xff, 0xff, 0xff, 0xff, 1]).is_err());
}

#[test]
fn deep_nesting_is_rejected_before_it_overflows_the_stack() {
    let nested = |depth: usize| [vec![0x91; depth], vec![1]].concat();
    for (depth, is_read) in [(MAX_ENGINE_DEPTH - 1, true), (MAX_ENGINE_DEPTH, false), (1 << 20, false)] {
        assert_eq!(from_slice::<IgnoredAny>(&nested(depth)).is_ok(), is_read, "{depth}");
        assert_eq!(from_readable_slice::<IgnoredAny>(&nested(depth)).is_ok(), is_read, "{depth}");
    }
}
