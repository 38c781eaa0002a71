//! Registers with large states, and with long replies.

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use standin::actor::{ActorRef, Context, Handler, Message};
use standin::testing::Prng;
use standin::{CallError, Peer, Placement};
use std::time::Duration;

use super::kinds::{Access, Register};

/// Asks for a text of so many bytes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Recite(usize);

impl Message for Recite {
    const NAME: &'static str = "recite";
    type Reply = String;
}

impl Handler<Recite> for Register {
    async fn handle(&mut self, Recite(bytes): Recite, _: &mut Context<Self>) -> String {
        "x".repeat(bytes)
    }
}

/// Makes a register with so many bytes more, which no other one has and which cannot be compressed.
pub async fn make_large_register(
    peer: &Peer,
    key: &str,
    home: Placement,
    bytes: usize,
    random: &mut Prng,
) -> Result<(), CallError> {
    let ballast = std::iter::repeat_with(|| random.any().to_le_bytes()).flatten().take(bytes).collect();
    peer.create(key, Register::with(ballast), home).await.map(drop)
}

/// Changes a register, and waits for a checkpoint of that.
pub async fn write_durably(peer: &Peer, key: &str, deadline: Duration) -> Result<(), String> {
    let register = ActorRef::<Register>::new(key).map_err(|e| e.to_string())?;
    peer.ask_durable(&register, Access::Write(1), deadline).await.map(drop).map_err(|e| e.to_string())
}

/// Opens a session, asks for texts of these lengths all at once, and closes it.
pub async fn ask_for_long_replies(
    peer: &Peer,
    key: &str,
    lengths: &[usize],
    deadline: Duration,
) -> Result<(), String> {
    let register = ActorRef::<Register>::new(key).map_err(|e| e.to_string())?;
    let session = peer.session().await.map_err(|e| e.to_string())?;
    let asks = lengths.iter().map(|bytes| session.ask_within(&register, Recite(*bytes), deadline));
    for (answer, bytes) in join_all(asks).await.into_iter().zip(lengths) {
        match answer.map(|text| text.len()) {
            Ok(length) if length == *bytes => {}
            other => return Err(format!("of {bytes} bytes came {other:?}")),
        }
    }
    session.close().await.map_err(|e| e.to_string())
}
