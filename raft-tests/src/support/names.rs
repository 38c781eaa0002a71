//! An actor without state, of which a test can create thousands.

use serde::{Deserialize, Serialize};
use standin::Builder;
use standin::actor::{Actor, CheckpointPolicy, Context, Handler, Kind, Message, Policy};

/// Nothing but a name.
#[derive(Serialize, Deserialize)]
pub struct Name;

impl Actor for Name {
    const KIND: &'static str = "name";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::Never, copies: 0, ..Policy::default() }
    }
}

#[derive(Serialize, Deserialize)]
pub struct Hello;
impl Message for Hello {
    const NAME: &'static str = "hello";
    type Reply = ();
}
impl Handler<Hello> for Name {
    async fn handle(&mut self, _: Hello, _: &mut Context<Self>) {}
}

/// A peer that hosts names.
pub fn namers(builder: Builder) -> Builder {
    builder.kind(Kind::of::<Name>().handles::<Hello>())
}
