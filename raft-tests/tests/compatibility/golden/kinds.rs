//! The actors of golden directories.
//!
//! Directories that are written are never written again: what is here may be added to, and not changed.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::Builder;
use standin::actor::{
    Actor, CheckpointPolicy, CodecError, Context, Handler, Kind, Message, MigrateError, Policy,
};

use super::post::Post;
use super::shapes::Shapes;

/// All that an actor is, as it would be in a checkpoint.
#[derive(Serialize, Deserialize)]
pub struct Show;
impl Message for Show {
    const NAME: &'static str = "show";
    type Reply = ByteBuf;
}

/// Tells that a handler panicked, and nothing else.
#[derive(Serialize, Deserialize)]
pub struct Boom;
impl Message for Boom {
    const NAME: &'static str = "boom";
    type Reply = ();
}

macro_rules! shown {
    ($($kind:ty),*) => {
        $(impl Handler<Show> for $kind {
            async fn handle(&mut self, Show: Show, _: &mut Context<Self>) -> ByteBuf {
                ByteBuf::from(self.encode().expect("it was encoded before"))
            }
        })*
    };
}
shown!(Leaf, Slab, Fussy, Aged, Shapes, Post);

fn on_request() -> Policy {
    Policy { checkpoint: CheckpointPolicy::OnRequest, copies: 2, ..Policy::default() }
}

/// A state of a few bytes or a few thousand.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Leaf {
    pub numbers: Vec<u64>,
    pub text: String,
}
impl Actor for Leaf {
    const KIND: &'static str = "leaf";
    fn policy() -> Policy {
        on_request()
    }
}

/// One number more; the reply tells how many there are.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Grow(pub u64);
impl Message for Grow {
    const NAME: &'static str = "grow";
    type Reply = u64;
}
impl Leaf {
    pub fn grow(&mut self, Grow(n): Grow) -> u64 {
        self.numbers.push(n);
        self.numbers.len() as u64
    }
}
impl Handler<Grow> for Leaf {
    async fn handle(&mut self, grow: Grow, _: &mut Context<Self>) -> u64 {
        self.grow(grow)
    }
}

/// Another text.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Write(pub String);
impl Message for Write {
    const NAME: &'static str = "write";
    type Reply = ();
}
impl Handler<Write> for Leaf {
    async fn handle(&mut self, Write(text): Write, _: &mut Context<Self>) {
        self.text = text;
    }
}

/// A large state, which is its own encoding.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Slab(#[serde(with = "serde_bytes")] pub Vec<u8>);
impl Actor for Slab {
    const KIND: &'static str = "slab";
    fn policy() -> Policy {
        on_request()
    }
    fn encode(&self) -> Result<Vec<u8>, CodecError> {
        Ok(self.0.clone())
    }
    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(Self(bytes.to_vec()))
    }
}

/// Puts some bytes in at a place.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Insert(pub usize, pub String);
impl Message for Insert {
    const NAME: &'static str = "insert";
    type Reply = ();
}
impl Slab {
    pub fn insert(&mut self, Insert(at, text): Insert) {
        self.0.splice(at..at, text.into_bytes());
    }
}
impl Handler<Insert> for Slab {
    async fn handle(&mut self, insert: Insert, _: &mut Context<Self>) {
        self.insert(insert);
    }
}

/// Fails after its second panic.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Fussy {
    pub text: String,
}
impl Actor for Fussy {
    const KIND: &'static str = "fussy";
    fn policy() -> Policy {
        Policy { max_restarts: Some(1), ..on_request() }
    }
}
impl Handler<Boom> for Fussy {
    async fn handle(&mut self, Boom: Boom, _: &mut Context<Self>) {
        panic!("as the golden data wishes");
    }
}

/// Begins as it was created, always.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Sieve {
    pub numbers: Vec<u64>,
}
impl Actor for Sieve {
    const KIND: &'static str = "sieve";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::Never, ..Policy::default() }
    }
}
impl Handler<Grow> for Sieve {
    async fn handle(&mut self, Grow(n): Grow, _: &mut Context<Self>) -> u64 {
        self.numbers.push(n);
        self.numbers.len() as u64
    }
}

/// Written by a program that knew version 3 of its state.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Aged(pub u32, pub String);
impl Actor for Aged {
    const KIND: &'static str = "aged";
    const VERSION: u32 = 3;
    fn policy() -> Policy {
        on_request()
    }
}

/// The same in a program that knows version 4, too.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Renewed {
    pub was: u32,
    pub bytes: ByteBuf,
}
impl Actor for Renewed {
    const KIND: &'static str = Aged::KIND;
    const VERSION: u32 = 4;
    fn policy() -> Policy {
        on_request()
    }
    fn migrate(was: u32, bytes: &[u8]) -> Result<Self, MigrateError> {
        Ok(Self { was, bytes: ByteBuf::from(bytes) })
    }
}

/// From which version it was read, and what that was.
#[derive(Serialize, Deserialize)]
pub struct Origin;
impl Message for Origin {
    const NAME: &'static str = "origin";
    type Reply = (u32, ByteBuf);
}
impl Handler<Origin> for Renewed {
    async fn handle(&mut self, Origin: Origin, _: &mut Context<Self>) -> (u32, ByteBuf) {
        (self.was, self.bytes.clone())
    }
}

/// What all programs know.
fn common(builder: Builder) -> Builder {
    builder
        .kind(Kind::of::<Leaf>().handles::<Show>().handles::<Grow>().handles::<Write>())
        .kind(Kind::of::<Slab>().handles::<Show>().handles::<Insert>())
        .kind(Kind::of::<Fussy>().handles::<Show>().handles::<Boom>())
        .kind(Kind::of::<Sieve>().handles::<Grow>())
        .kind(Kind::of::<Shapes>().handles::<Show>())
        .kind(super::post::kind())
}

/// The program that writes directories.
pub fn writers(builder: Builder) -> Builder {
    common(builder).kind(Kind::of::<Aged>().handles::<Show>())
}

/// The program that opens them.
pub fn readers(builder: Builder) -> Builder {
    common(builder).kind(Kind::of::<Renewed>().handles::<Origin>())
}
