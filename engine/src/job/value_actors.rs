//! Values below log level 7, where the cluster may include earlier releases. Each part is then the state of an actor.

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::ops::Range;
use std::time::Duration;

use crate::Placement;
use crate::actor::{
    Actor, ActorRef, CheckpointPolicy, Context, FailoverPolicy, Handler, Kind, KindOf, Message, Policy,
};
use crate::error::CallError;
use crate::id::ActorId;
use crate::job::ending::is_missing;
use crate::job::retry::retrying;
use crate::job::values::{READ, WRITE};
use crate::peer::Peer;
use crate::peer::job_host::VALUE_KIND;

/// The number of parts that are deleted concurrently.
const DELETIONS_IN_FLIGHT: usize = 32;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ValuePart(pub(super) ByteBuf);

impl Actor for ValuePart {
    const KIND: &'static str = VALUE_KIND;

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

/// Runs an operation on actors. Returns nothing if values are on disk, or have moved there before it succeeded.
pub(super) async fn if_in_use<T, F>(
    peer: &Peer,
    operation: impl FnOnce() -> F,
) -> Option<Result<T, CallError>>
where
    F: Future<Output = Result<T, CallError>>,
{
    let host = peer.job_host();
    if host.keeps_values_on_disk() {
        return None;
    }
    tokio::select! {
        biased;
        outcome = Box::pin(operation()) => Some(outcome).filter(|it| it.is_ok() || !host.keeps_values_on_disk()),
        () = host.until_values_on_disk() => None,
    }
}

pub(super) async fn put(peer: &Peer, part: &ActorId, bytes: &[u8]) -> Result<(), CallError> {
    let mut is_first = true;
    retrying(peer, WRITE, || {
        // Keeping the part here saves a transfer. If that fails, another peer may do better, unless its disk is full.
        let stays = std::mem::take(&mut is_first) || !peer.job_host().has_space_elsewhere();
        let placement = if stays { Placement::Here } else { Placement::Spread };
        peer.create_if_absent(part.key(), ValuePart(ByteBuf::from(bytes)), placement).boxed()
    })
    .await
    .map(drop)
}

pub(super) async fn get(peer: &Peer, part: &ActorId, range: Range<u64>) -> Result<Bytes, CallError> {
    let name = ActorRef::<ValuePart>::new(part.key())?;
    let [from, to] = [range.start, range.end].map(|at| usize::try_from(at).unwrap_or(usize::MAX));
    let bytes = retrying(peer, READ, || peer.ask(&name, ReadPart(from, to)).boxed()).await?;
    Ok(bytes.into_vec().into())
}

/// `what` names the operation in a blocker.
pub(super) async fn delete(peer: &Peer, parts: &[ActorId], what: &str) -> Result<(), CallError> {
    let stop = |part: &ActorId| {
        let name = ActorRef::<ValuePart>::new(part.key());
        async move {
            let name = name?;
            match retrying(peer, what, || peer.stop(&name).boxed()).await {
                Err(error) if !is_missing(&error) => Err(error),
                _ => Ok(()),
            }
        }
        .boxed()
    };
    stream::iter(Vec::from_iter(parts.iter().map(stop)))
        .buffer_unordered(DELETIONS_IN_FLIGHT)
        .try_collect()
        .await
}
