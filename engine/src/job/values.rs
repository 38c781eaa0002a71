//! The value store: immutable bytes, stored once and read by any process.
//!
//! A value is split into parts, and each part is the state of an actor that never changes. Its first checkpoint
//! replicates it, and it is repaired and restored like any other checkpoint.

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::time::Duration;

use crate::Placement;
use crate::actor::{
    Actor, ActorRef, CheckpointPolicy, Context, FailoverPolicy, Handler, Kind, KindOf, Message, Policy,
};
use crate::error::{CallError, Reason};
use crate::job::ending::is_missing;
use crate::job::retry::retrying;
use crate::job::scheduler::messages::{Payload, ValueRef};
use crate::limits::MAX_CHECKPOINT_BYTES;
use crate::peer::Peer;

/// The size of a part, in bytes. This is part of the stored format.
const PART_BYTES: u64 = 4 << 20;
/// The number of parts of one value that are transferred concurrently.
const PARTS_IN_FLIGHT: usize = 3;
/// The number of parts that are deleted concurrently.
const DELETIONS_IN_FLIGHT: usize = 32;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ValuePart(pub(super) ByteBuf);

impl Actor for ValuePart {
    const KIND: &'static str = "standin.value";

    fn policy() -> Policy {
        let down = FailoverPolicy::StandIn { after: Duration::ZERO };
        Policy { checkpoint: CheckpointPolicy::OnRequest, down, ..Policy::default() }
    }
}

pub(super) fn kind() -> KindOf<ValuePart> {
    Kind::of::<ValuePart>().handles::<ReadPart>()
}

/// Reads the bytes from the first offset to the second, or to the end of the part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReadPart(pub(super) usize, pub(super) usize);

impl Message for ReadPart {
    const NAME: &'static str = "read";
    type Reply = ByteBuf;
    const READS: bool = true;
}

impl Handler<ReadPart> for ValuePart {
    async fn read(&self, ReadPart(from, to): ReadPart, _: &Context<Self>) -> ByteBuf {
        ByteBuf::from(self.0.get(from..to.min(self.0.len())).unwrap_or_default())
    }
}

fn part(key: &str, number: u64) -> Result<ActorRef<ValuePart>, CallError> {
    Ok(ActorRef::new(format!("{key}#{number}"))?)
}

/// The numbers of the parts that a range touches.
fn parts(value: &ValueRef) -> std::ops::Range<u64> {
    value.offset / PART_BYTES..value.offset.saturating_add(value.len).div_ceil(PART_BYTES)
}

/// Stores bytes durably. A key must always be used for the same bytes.
pub(super) fn put<'a>(
    peer: &'a Peer,
    key: String,
    bytes: &'a [u8],
) -> BoxFuture<'a, Result<ValueRef, CallError>> {
    async move {
        let value = ValueRef { key, offset: 0, len: bytes.len() as u64 };
        let chunks = bytes.chunks(PART_BYTES as usize).zip(0..);
        let puts: Vec<_> =
            chunks.map(|(chunk, number)| put_part(peer, &value.key, number, chunk).boxed()).collect();
        stream::iter(puts).buffer_unordered(PARTS_IN_FLIGHT).try_collect::<()>().await?;
        Ok(value)
    }
    .boxed()
}

pub(super) async fn put_part(peer: &Peer, key: &str, number: u64, bytes: &[u8]) -> Result<(), CallError> {
    let name = part(key, number)?;
    let mut is_first = true;
    retrying(peer, "a write of the job's data", || {
        // Keeping the part here saves a transfer. If that fails, another peer may do better, unless its disk is full.
        let stays = std::mem::take(&mut is_first) || !peer.job_host().has_space_elsewhere();
        let placement = if stays { Placement::Here } else { Placement::Spread };
        peer.create_if_absent(name.key(), ValuePart(ByteBuf::from(bytes)), placement).boxed()
    })
    .await
    .map(drop)
}

pub(super) fn get<'a>(peer: &'a Peer, value: &'a ValueRef) -> BoxFuture<'a, Result<Vec<u8>, CallError>> {
    async move {
        let invalid = || CallError::executed(Reason::Codec(format!("{} has no such range", value.key)));
        let end = value.offset.checked_add(value.len).filter(|end| *end <= MAX_CHECKPOINT_BYTES as u64);
        let end = end.ok_or_else(invalid)?;
        let read = |number: u64| {
            let within = |offset: u64| offset.saturating_sub(number * PART_BYTES).min(PART_BYTES) as usize;
            get_part(peer, &value.key, number, ReadPart(within(value.offset), within(end))).boxed()
        };
        let mut parts = stream::iter(Vec::from_iter(parts(value).map(read))).buffered(PARTS_IN_FLIGHT);
        let mut bytes = parts.try_next().await?.unwrap_or_default();
        while let Some(part) = parts.try_next().await? {
            bytes.extend_from_slice(&part);
        }
        if bytes.len() as u64 == value.len { Ok(bytes) } else { Err(invalid()) }
    }
    .boxed()
}

pub(super) async fn get_part(
    peer: &Peer,
    key: &str,
    number: u64,
    range: ReadPart,
) -> Result<Vec<u8>, CallError> {
    let name = part(key, number)?;
    retrying(peer, "a read of the job's data", || peer.ask(&name, range).boxed()).await.map(ByteBuf::into_vec)
}

pub(super) async fn resolve(peer: &Peer, payload: Payload) -> Result<Vec<u8>, CallError> {
    match payload {
        Payload::Inline(bytes) => Ok(bytes.into_vec()),
        Payload::Stored(value) => get(peer, &value).await,
    }
}

/// Whether this peer's directory shows the first part of a value.
pub(super) fn exists(peer: &Peer, key: &str) -> bool {
    part(key, 0).is_ok_and(|name| peer.job_host().is_created(name.id()))
}

/// Whether a value could not be read because it no longer exists.
pub(super) fn is_gone(error: &CallError) -> bool {
    is_missing(error) || error.reason == Reason::Lost
}

pub(super) async fn delete(peer: &Peer, values: &[ValueRef]) -> Result<(), CallError> {
    let names = values.iter().flat_map(|value| parts(value).map(|number| part(&value.key, number)));
    let names = names.collect::<Result<_, _>>()?;
    delete_parts(peer, names).await
}

pub(super) async fn delete_parts(peer: &Peer, names: Vec<ActorRef<ValuePart>>) -> Result<(), CallError> {
    let stop = |name: ActorRef<ValuePart>| {
        async move {
            match retrying(peer, "the deletion of unused data", || peer.stop(&name).boxed()).await {
                Err(error) if !is_missing(&error) => Err(error),
                _ => Ok(()),
            }
        }
        .boxed()
    };
    let stops = Vec::from_iter(names.into_iter().map(stop));
    stream::iter(stops).buffer_unordered(DELETIONS_IN_FLIGHT).try_collect().await
}
