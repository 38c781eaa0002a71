//! An actor whose state is large enough to be split into chunks.

use serde::{Deserialize, Serialize};
use standin::Builder;
use standin::actor::{Actor, CheckpointPolicy, Context, Handler, Kind, Message, Policy};
use standin::testing::Prng;

/// Numbers that no compression makes smaller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heap {
    pub words: Vec<u64>,
}

impl Heap {
    pub fn new(bytes: usize) -> Self {
        let mut random = Prng::new(9);
        Self { words: (0..bytes / 9).map(|_| random.any() | 1 << 63).collect() }
    }

    pub fn put(&mut self, Put(at, word): Put) -> u64 {
        let at = at as usize % self.words.len();
        self.words[at] = word;
        self.sum()
    }

    pub fn sum(&self) -> u64 {
        self.words.iter().fold(0, |sum, word| sum.rotate_left(1) ^ word)
    }
}

impl Actor for Heap {
    const KIND: &'static str = "heap";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, copies: 2, ..Policy::default() }
    }
}

/// Sets one word; the reply tells all of them.
#[derive(Serialize, Deserialize)]
pub struct Put(pub u64, pub u64);

impl Message for Put {
    const NAME: &'static str = "put";
    type Reply = u64;
}

impl Handler<Put> for Heap {
    async fn handle(&mut self, put: Put, _: &mut Context<Self>) -> u64 {
        self.put(put)
    }
}

pub fn heaps(peer: Builder) -> Builder {
    peer.kind(Kind::of::<Heap>().handles::<Put>())
}
