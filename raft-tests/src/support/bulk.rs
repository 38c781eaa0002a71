//! An actor that holds many bytes.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::Builder;
use standin::actor::{Actor, Context, Handler, Kind, Message};
use standin::testing::Prng;

use crate::support::Counter;

#[derive(Serialize, Deserialize)]
pub struct Bulk {
    pub bytes: ByteBuf,
}

impl Actor for Bulk {
    const KIND: &'static str = "bulk";
}

/// Replaces them. Its reply is how many there are.
#[derive(Serialize, Deserialize)]
pub struct Fill(pub ByteBuf);

impl Message for Fill {
    const NAME: &'static str = "fill";
    type Reply = usize;
}

impl Handler<Fill> for Counter {
    async fn handle(&mut self, Fill(bytes): Fill, _: &mut Context<Self>) -> usize {
        bytes.len()
    }
}

impl Handler<Fill> for Bulk {
    async fn handle(&mut self, Fill(bytes): Fill, _: &mut Context<Self>) -> usize {
        self.bytes = bytes;
        self.bytes.len()
    }
}

/// Asks whether it has these bytes.
#[derive(Serialize, Deserialize)]
pub struct Holds(pub ByteBuf);

impl Message for Holds {
    const NAME: &'static str = "holds";
    type Reply = bool;
    const READS: bool = true;
}

impl Handler<Holds> for Bulk {
    async fn read(&self, Holds(bytes): Holds, _: &Context<Self>) -> bool {
        self.bytes == bytes
    }
}

/// Lets it send them to itself. Its reply is why that is not possible.
#[derive(Serialize, Deserialize)]
pub struct Pass;

impl Message for Pass {
    const NAME: &'static str = "pass";
    type Reply = String;
}

impl Handler<Pass> for Bulk {
    async fn handle(&mut self, Pass: Pass, ctx: &mut Context<Self>) -> String {
        let (me, bytes) = (ctx.me().clone(), self.bytes.clone());
        ctx.send(&me, Fill(bytes)).map_or_else(|e| e.to_string(), |()| String::new())
    }
}

pub fn kinds(builder: Builder) -> Builder {
    builder.kind(Kind::of::<Bulk>().handles::<Fill>().handles::<Pass>().handles::<Holds>())
}

/// Bytes that do not compress, and that differ with the seed.
pub fn noise(seed: u64, length: usize) -> ByteBuf {
    let (mut random, mut bytes) = (Prng::new(seed), vec![0; length]);
    bytes.as_chunks_mut().0.iter_mut().for_each(|word| *word = random.any().to_le_bytes());
    bytes.into()
}
