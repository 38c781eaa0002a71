//! A kind of actor whose state has another version in a newer program.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, FailoverPolicy, Handler, Kind, Message};
use standin::{Builder, CallError, Peer, Placement};
use std::time::Duration;

/// Holds the number that it was created with.
#[derive(Serialize, Deserialize)]
struct Versioned<const VERSION: u32>(u64);

type Newer = Versioned<2>;

impl<const VERSION: u32> Actor for Versioned<VERSION> {
    const KIND: &'static str = "versioned";
    const VERSION: u32 = VERSION;
}

#[derive(Serialize, Deserialize)]
struct GetNumber;

impl Message for GetNumber {
    const NAME: &'static str = "get-number";
    type Reply = u64;
}

impl<const VERSION: u32> Handler<GetNumber> for Versioned<VERSION> {
    async fn handle(&mut self, GetNumber: GetNumber, _: &mut Context<Self>) -> u64 {
        self.0
    }
}

/// A peer that hosts them, as the older or the newer program does.
pub fn hosted_by(builder: Builder, is_newer: bool) -> Builder {
    match is_newer {
        true => builder.kind(Kind::of::<Newer>().handles::<GetNumber>()),
        false => builder.kind(Kind::of::<Versioned<1>>().handles::<GetNumber>()),
    }
}

pub fn key(number: u64) -> String {
    format!("v{number}")
}

/// Creates one at a peer with the newer program. All others are asked to stand in for it at once.
pub async fn create(peer: &Peer, number: u64) -> Result<(), CallError> {
    let place = Placement::Here.down(FailoverPolicy::StandIn { after: Duration::ZERO });
    let state: Newer = Versioned(number);
    peer.create_if_absent(&key(number), state, place).await.map(drop)
}

/// Whether it answers a peer with the newer program, and still has its number.
pub async fn answers(peer: &Peer, number: u64, deadline: Duration) -> Result<(), String> {
    let actor = ActorRef::<Newer>::new(key(number)).map_err(|e| e.to_string())?;
    let held = peer.ask_durable(&actor, GetNumber, deadline).await.map_err(|e| e.to_string())?;
    if held == number { Ok(()) } else { Err(format!("it holds {held}")) }
}
