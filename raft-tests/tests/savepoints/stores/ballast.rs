//! An actor that makes a savepoint large.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::{Actor, CheckpointPolicy, Context, Handler, Kind, Message, Policy};

#[derive(Serialize, Deserialize)]
pub struct Ballast(ByteBuf);

impl Actor for Ballast {
    const KIND: &'static str = "ballast";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, copies: 1, ..Policy::default() }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Length;

impl Message for Length {
    const NAME: &'static str = "length";
    type Reply = usize;
}

impl Handler<Length> for Ballast {
    async fn handle(&mut self, Length: Length, _: &mut Context<Self>) -> usize {
        self.0.len()
    }
}

impl Ballast {
    /// Bytes that can neither be compressed nor deduplicated. The length is a multiple of 8.
    pub fn new(seed: u64, length: usize) -> Self {
        let (mut state, mut bytes) =
            ((seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15), Vec::with_capacity(length));
        while bytes.len() < length {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            bytes.extend_from_slice(&state.to_le_bytes());
        }
        Self(bytes.into())
    }
}

pub fn kind() -> Kind {
    Kind::of::<Ballast>().handles::<Length>().into()
}
