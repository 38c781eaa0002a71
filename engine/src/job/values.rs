//! The value store: bytes that are stored once and read by any process.
//!
//! A value is split into parts, and each part is a checkpoint without an actor. It stays on disk, and is replicated,
//! repaired and saved like any other checkpoint. A task's saved progress is a single part with many versions.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use std::ops::Range;
use std::sync::Arc;

use crate::actor::Copies;
use crate::error::{CallError, Reason};
use crate::id::ActorId;
use crate::job::ending::is_missing;
use crate::job::retry::retrying;
use crate::job::scheduler::messages::{Payload, ValueRef};
use crate::job::value_actors;
use crate::limits::MAX_CHECKPOINT_BYTES;
use crate::peer::Peer;
use crate::peer::job_host::VALUE_KIND;

/// The size of a part, in bytes. This is part of the stored format.
pub(super) const PART_BYTES: u64 = 4 << 20;
/// The number of parts of one value that are transferred concurrently.
pub(super) const PARTS_IN_FLIGHT: usize = 3;
/// The maximum size of a value that is written in pieces. Each of its parts is an entry of the directory.
pub(super) const MAX_VALUE_BYTES: u64 = 4 << 40;
/// Precedes the number of such a value among those of its attempt, in its key. This is part of the stored format.
pub(super) const STREAMED: &str = "stored-bytes-";

/// These name the calls in a blocker.
pub(super) const WRITE: &str = "a write of the job's data";
pub(super) const READ: &str = "a read of the job's data";
const DELETION: &str = "the deletion of unused data";

pub(super) fn part_name(key: &str, number: u64) -> String {
    format!("{key}#{number}")
}

/// The key of the value to which a part belongs.
pub(super) fn key_of(part: &str) -> &str {
    part.rsplit_once('#').map_or(part, |(key, _)| key)
}

pub(super) fn part_id(key: &str, number: u64) -> Result<ActorId, CallError> {
    Ok(ActorId::new(VALUE_KIND, part_name(key, number))?)
}

/// The numbers of the parts that a range touches.
pub(super) fn parts(value: &ValueRef) -> Range<u64> {
    let end = value.offset.saturating_add(value.len).min(MAX_VALUE_BYTES);
    value.offset / PART_BYTES..end.div_ceil(PART_BYTES)
}

pub(super) fn part_names(value: &ValueRef) -> impl Iterator<Item = String> {
    parts(value).map(|number| part_name(&value.key, number))
}

/// Stores bytes durably. A key must always be used for the same bytes.
pub(super) fn put(peer: &Peer, key: String, bytes: Bytes) -> BoxFuture<'_, Result<ValueRef, CallError>> {
    put_parts(peer, key, bytes, None)
}

/// Like [`put`], for the job's own records. They have majority copies, as the scheduler does.
pub(super) async fn put_record(peer: &Peer, key: String, bytes: Bytes) -> Result<ValueRef, CallError> {
    put_parts(peer, key, bytes, Some(Copies::Majority)).await
}

/// Like [`put_record`], with a single part of any length.
pub(super) async fn put_single_record(peer: &Peer, key: &str, bytes: Bytes) -> Result<(), CallError> {
    put_part(peer, key, 0, bytes, Some(Copies::Majority)).await
}

fn put_parts(
    peer: &Peer,
    key: String,
    bytes: Bytes,
    copies: Option<Copies>,
) -> BoxFuture<'_, Result<ValueRef, CallError>> {
    async move {
        let value = ValueRef { key, offset: 0, len: bytes.len() as u64 };
        let chunks = bytes.chunks(PART_BYTES as usize).zip(0..);
        let puts = chunks.map(|(chunk, number)| {
            put_part(peer, &value.key, number, bytes.slice_ref(chunk), copies).boxed()
        });
        stream::iter(Vec::from_iter(puts)).buffer_unordered(PARTS_IN_FLIGHT).try_collect::<()>().await?;
        Ok(value)
    }
    .boxed()
}

/// Does nothing if the part exists.
pub(super) async fn put_part(
    peer: &Peer,
    key: &str,
    number: u64,
    bytes: Bytes,
    copies: Option<Copies>,
) -> Result<(), CallError> {
    let (host, part) = (peer.job_host(), part_id(key, number)?);
    if let Some(outcome) = value_actors::if_in_use(peer, || value_actors::put(peer, &part, &bytes)).await {
        return outcome;
    }
    let writer = host.value_writer(part, copies);
    retrying(peer, WRITE, || writer.write(0, bytes.clone(), true).boxed()).await.map(drop)
}

pub(super) fn get<'a>(peer: &'a Peer, value: &'a ValueRef) -> BoxFuture<'a, Result<Vec<u8>, CallError>> {
    async move {
        let invalid = || CallError::executed(Reason::Codec(format!("{} has no such range", value.key)));
        let end = value.offset.checked_add(value.len).filter(|end| *end <= MAX_VALUE_BYTES);
        let end = end.filter(|_| value.len <= MAX_CHECKPOINT_BYTES as u64).ok_or_else(invalid)?;
        if value.len == 0 {
            return Ok(vec![]);
        }
        let read = |number: u64| {
            let within = |offset: u64| offset.saturating_sub(number * PART_BYTES).min(PART_BYTES);
            read_part(peer, &value.key, number, within(value.offset)..within(end)).boxed()
        };
        let mut parts = stream::iter(Vec::from_iter(parts(value).map(read))).buffered(PARTS_IN_FLIGHT);
        let mut bytes = vec![];
        while let Some(pieces) = parts.try_next().await? {
            bytes.reserve(pieces.iter().map(Bytes::len).sum());
            pieces.iter().for_each(|piece| bytes.extend_from_slice(piece));
        }
        if bytes.len() as u64 == value.len { Ok(bytes) } else { Err(invalid()) }
    }
    .boxed()
}

/// Like [`get`], if the bytes are in this process's memory.
pub(super) fn get_cached(peer: &Peer, value: &ValueRef) -> Option<Vec<u8>> {
    let (part, start) = (part_id(&value.key, value.offset / PART_BYTES).ok()?, value.offset % PART_BYTES);
    let end = start.checked_add(value.len).filter(|end| *end <= PART_BYTES)?;
    Some(peer.job_host().cached_value(&part, &(start..end))?.concat())
        .filter(|it| it.len() as u64 == value.len)
}

/// Reads a value that has a single part, of any length.
pub(super) async fn get_single(peer: &Peer, key: &str) -> Result<Vec<u8>, CallError> {
    Ok(read_part(peer, key, 0, 0..u64::MAX).await?.concat())
}

async fn read_part(
    peer: &Peer,
    key: &str,
    number: u64,
    range: Range<u64>,
) -> Result<Arc<[Bytes]>, CallError> {
    let part = part_id(key, number)?;
    if let Some(outcome) =
        value_actors::if_in_use(peer, || value_actors::get(peer, &part, range.clone())).await
    {
        return outcome.map(|bytes| [bytes].into());
    }
    retrying(peer, READ, || peer.job_host().read_value(&part, range.clone()).boxed()).await
}

/// Reading [versioned](Payload::Versioned) progress keeps the attempt that saved it from replacing it any more.
pub(super) async fn resolve(peer: &Peer, payload: Payload) -> Result<Vec<u8>, CallError> {
    match payload {
        Payload::Inline(bytes) => Ok(bytes.into_vec()),
        Payload::Stored(value) => get(peer, &value).await,
        Payload::Versioned { key, .. } => {
            let part = part_id(&key, 0)?;
            retrying(peer, READ, || peer.job_host().seal_value(&part).boxed()).await?;
            get_single(peer, &key).await
        }
    }
}

/// Whether this peer's directory shows the first part of a value.
pub(super) fn exists(peer: &Peer, key: &str) -> bool {
    part_id(key, 0).is_ok_and(|part| peer.job_host().is_created(&part))
}

/// Whether a value could not be read because it no longer exists.
pub(super) fn is_gone(error: &CallError) -> bool {
    is_missing(error) || error.reason == Reason::Lost
}

pub(super) async fn delete(peer: &Peer, values: &[ValueRef]) -> Result<(), CallError> {
    delete_parts(peer, values.iter().flat_map(part_names).collect()).await
}

pub(super) async fn delete_parts(peer: &Peer, names: Vec<String>) -> Result<(), CallError> {
    let parts: Vec<ActorId> =
        names.into_iter().map(|name| ActorId::new(VALUE_KIND, name)).collect::<Result<_, _>>()?;
    if let Some(outcome) =
        value_actors::if_in_use(peer, || value_actors::delete(peer, &parts, DELETION)).await
    {
        return outcome;
    }
    retrying(peer, DELETION, || peer.job_host().delete_values(&parts).boxed()).await
}
