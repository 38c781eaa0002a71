//! MessagePack extensions in values that rmp-serde cannot read by itself.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::Actor;

/// rmp-serde writes a newtype with this name as an extension.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename = "_ExtStruct")]
struct Extension((i8, ByteBuf));

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Stamped {
    stamp: Option<Extension>,
    /// `Some(None)` requires the marked form.
    nested: Option<Option<u8>>,
}

impl Actor for Stamped {
    const KIND: &'static str = "stamped";
}

/// A version without the extension, which has to skip it.
#[derive(Serialize, Deserialize)]
struct Unstamped {
    nested: Option<Option<u8>>,
}

impl Actor for Unstamped {
    const KIND: &'static str = "stamped";
}

#[test]
fn extensions_of_every_length_are_read_in_both_forms() {
    for length in [0, 1, 2, 3, 4, 8, 12, 16, 255, 256, 70_000] {
        for nested in [None, Some(None)] {
            let state = Stamped { stamp: Some(Extension((-1, ByteBuf::from(vec![0xc1; length])))), nested };
            let bytes = state.encode().unwrap();
            assert_eq!(Stamped::decode(&bytes).unwrap(), state);
            assert_eq!(Unstamped::decode(&bytes).unwrap().nested, nested);
            assert!(Stamped::decode(&bytes[..bytes.len() / 2]).is_err());
        }
    }
}
