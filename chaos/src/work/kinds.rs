//! The actors.

use serde::{Deserialize, Serialize, Serializer};
use standin::actor::{Actor, CheckpointPolicy, Context, Handler, Kind, Message, Policy};
use standin::id::NodeId;
use standin::limits::DEFAULT_CALL_DEADLINE;
use standin::{Builder, CallError, Peer, Placement, Reason};
use std::time::Duration;
use tokio::time::Instant;

use super::bank::{Account, Book, Statement};
use super::bulk::Recite;
use super::caller::Caller;
use super::guise::Guise;
use super::names::{Name, WhoMadeYou};
use super::purse::{Count, Give, Pay, Purse};
use super::ranks::{Go, Hurry, Part, Share};

/// Between two attempts.
const MOMENT: Duration = Duration::from_millis(50);

/// Holds one value.
#[derive(Serialize, Deserialize, Default)]
pub struct Register {
    #[serde(serialize_with = "unless_unwritable")]
    value: u64,
    #[serde(default, with = "serde_bytes", skip_serializing_if = "Vec::is_empty")]
    ballast: Vec<u8>,
}

impl Register {
    /// One whose state is longer by these bytes.
    pub(super) fn with(ballast: Vec<u8>) -> Self {
        Self { value: 0, ballast }
    }
}

/// While a register holds this value, its state cannot be encoded.
const UNWRITABLE: u64 = u64::MAX;

fn unless_unwritable<S: Serializer>(value: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    match *value {
        UNWRITABLE => Err(serde::ser::Error::custom("as the plan wants it")),
        value => serializer.serialize_u64(value),
    }
}

impl Actor for Register {
    const KIND: &'static str = "register";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, copies: 2, ..Policy::default() }
    }
}

/// What can be done to a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Access {
    Read,
    Write(u64),
    /// Writes the second if the first is there.
    CompareAndSet(u64, u64),
}

impl Message for Access {
    const NAME: &'static str = "access";
    /// The value before.
    type Reply = u64;
}

impl Access {
    /// The value after.
    pub fn apply(self, before: u64) -> u64 {
        match self {
            Access::Read => before,
            Access::Write(new) => new,
            Access::CompareAndSet(expected, new) => {
                if before == expected {
                    new
                } else {
                    before
                }
            }
        }
    }
}

impl Handler<Access> for Register {
    async fn handle(&mut self, access: Access, _: &mut Context<Self>) -> u64 {
        let before = self.value;
        self.value = access.apply(before);
        before
    }
}

/// Writes down every order that it executes, each in another way.
#[derive(Serialize, Deserialize, Default)]
pub struct Ledger {
    entries: Vec<Guise>,
}

impl Actor for Ledger {
    const KIND: &'static str = "ledger";
    fn policy() -> Policy {
        Policy {
            checkpoint: CheckpointPolicy::Every(Duration::from_millis(700)),
            copies: 2,
            ..Policy::default()
        }
    }
}

/// An order, each with a number of its own.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Enter(pub u64);

impl Message for Enter {
    const NAME: &'static str = "enter";
    type Reply = ();
}

impl Handler<Enter> for Ledger {
    async fn handle(&mut self, Enter(number): Enter, _: &mut Context<Self>) {
        self.entries.push(Guise::of(number));
    }
}

/// All that was written down, in order.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Entries;

impl Message for Entries {
    const NAME: &'static str = "entries";
    type Reply = Vec<u64>;
}

impl Handler<Entries> for Ledger {
    async fn handle(&mut self, Entries: Entries, _: &mut Context<Self>) -> Vec<u64> {
        self.entries.iter().filter_map(Guise::number).collect()
    }
}

/// Panics.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Panic;

impl Message for Panic {
    const NAME: &'static str = "panic";
    type Reply = ();
}

impl Handler<Panic> for Register {
    async fn handle(&mut self, Panic: Panic, _: &mut Context<Self>) {
        std::panic::resume_unwind(Box::new("as the plan wants it"));
    }
}

/// Takes so many milliseconds.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Doze(pub u64);

impl Message for Doze {
    const NAME: &'static str = "doze";
    type Reply = ();
}

impl Handler<Doze> for Register {
    async fn handle(&mut self, Doze(ms): Doze, _: &mut Context<Self>) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
}

/// Makes a register, and lets it be at a message for so long.
pub async fn keep_busy(peer: &Peer, key: &str, ms: u64) -> Result<(), CallError> {
    let register = peer.create_if_absent(key, Register::default(), Placement::Here).await?;
    peer.tell(&register, Doze(ms)).await
}

/// Whether it is known if there is such a register.
pub async fn is_decided(peer: &Peer, key: &str, deadline: Duration) -> Result<(), String> {
    let register = standin::actor::ActorRef::<Register>::new(key).map_err(|e| e.to_string())?;
    match peer.ask_durable(&register, Access::Read, deadline).await {
        Err(e) if e.reason != Reason::NoSuchActor => Err(e.to_string()),
        _ => Ok(()),
    }
}

/// Makes a register, unless it is there.
pub async fn make_register(peer: &Peer, key: &str) -> Result<(), CallError> {
    peer.create_if_absent(key, Register::default(), Placement::Spread).await.map(drop)
}

/// Makes a register, whether somebody began that before or not, sees that it answers, and stops it.
pub async fn make_and_stop_register(peer: &Peer, key: &str) -> Result<(), String> {
    is_decided(peer, key, DEFAULT_CALL_DEADLINE).await?;
    let made = peer.create_if_absent(key, Register::default(), Placement::Spread).await;
    let register = made.map_err(|e| e.to_string())?;
    probe(peer, key, DEFAULT_CALL_DEADLINE).await?;
    peer.stop(&register).await.map_err(|e| e.to_string())
}

/// Lets a register go on at the peer that is asked.
pub async fn adopt_register(peer: &Peer, key: &str) -> Result<(), CallError> {
    let register = standin::actor::ActorRef::<Register>::new(key);
    let register = register.map_err(|e| CallError::not_executed(Reason::InvalidName(e.to_string())))?;
    peer.move_to(&register, peer.node_id()).await
}

/// Gives a new register a value that no checkpoint has, and moves it. Whether it has the value then. A state that
/// cannot be written may stay where it is.
pub async fn survives_a_move(peer: &Peer, to: &NodeId, is_writable: bool) -> Result<bool, CallError> {
    let value = if is_writable { 1 } else { UNWRITABLE };
    let register = peer.create_if_absent("moved", Register::default(), Placement::Here).await?;
    peer.ask(&register, Access::Write(value)).await?;
    let moved = peer.move_to(&register, to).await;
    if is_writable {
        moved?;
    }
    let found = peer.ask(&register, Access::Write(0)).await?;
    peer.stop(&register).await?;
    Ok(found == value)
}

/// A peer that hosts all of these.
pub fn register(builder: Builder) -> Builder {
    builder
        .kind(
            Kind::of::<Register>()
                .handles::<Access>()
                .handles::<Panic>()
                .handles::<Doze>()
                .handles::<Recite>(),
        )
        .kind(Kind::of::<Ledger>().handles::<Enter>().handles::<Entries>())
        .kind(Kind::of::<Account>().handles::<Book>().handles::<Statement>())
        .kind(Kind::of::<Name>().handles::<WhoMadeYou>())
        .kind(Kind::of::<Purse>().handles::<Pay>().handles::<Give>().handles::<Count>().handles::<Panic>())
        .kind(Kind::of::<Part>().handles::<Go>().handles::<Share>().handles::<Hurry>().handles::<Panic>())
}

/// Asks a ledger, durably.
pub async fn entries(peer: &Peer, key: &str, deadline: Duration) -> Result<Vec<u64>, String> {
    let ledger = standin::actor::ActorRef::<Ledger>::new(key).map_err(|e| e.to_string())?;
    peer.ask_durable(&ledger, Entries, deadline).await.map_err(|e| e.to_string())
}

/// Whether an actor answers, and writes.
pub async fn probe(peer: &Peer, key: &str, deadline: Duration) -> Result<u64, String> {
    let register = standin::actor::ActorRef::<Register>::new(key).map_err(|e| e.to_string())?;
    peer.ask_durable(&register, Access::Read, deadline).await.map_err(|e| e.to_string())
}

/// Whether a register answers somebody, within so long.
pub async fn is_answered(caller: &Caller, key: &str, within: Duration) -> Result<(), String> {
    let register = standin::actor::ActorRef::<Register>::new(key).map_err(|e| e.to_string())?;
    let end = Instant::now() + within;
    loop {
        let left = end.saturating_duration_since(Instant::now());
        match caller.ask_durable(&register, Access::Read, left).await {
            Ok(_) => return Ok(()),
            Err(e) if Instant::now() >= end => return Err(e.to_string()),
            // What is under way to a machine that was restarted just now ends as unknown.
            Err(_) => tokio::time::sleep(MOMENT).await,
        }
    }
}
