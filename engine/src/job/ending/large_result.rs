//! A job's result that does not fit into a message is a value, and the job's outcome refers to it.

use serde_bytes::ByteBuf;
use tokio::time::sleep;

use crate::Standing;
use crate::actor::MARK;
use crate::job::ending::workers;
use crate::job::scheduler::messages::ValueRef;
use crate::job::{Job, JobError, codec, values};
use crate::limits::MAX_MESSAGE_BYTES;
use crate::task::run_blocking;

/// A result travels in one message, together with a few other fields.
const MAX_INLINE_BYTES: usize = MAX_MESSAGE_BYTES - 1024;
/// Precedes the location of a result, from log level 8 on. No encoded value starts like this.
const HEADER: [u8; 2] = [MARK, 0x82];

pub(in crate::job) fn reference_to(value: &ValueRef) -> Result<ByteBuf, JobError> {
    Ok([&HEADER[..], &codec::encode(value)?].concat().into())
}

impl Job {
    /// Returns what this process proposes for an encoded result.
    pub(super) async fn proposal_for(&self, result: Vec<u8>) -> Result<ByteBuf, JobError> {
        let host = self.host();
        if result.len() <= MAX_INLINE_BYTES || self.is_finished() {
            return Ok(result.into());
        }
        if !host.has_declared_stages() {
            // The host of the ending would accept it, and no other process could ever receive it.
            return match host.member_count() {
                1 => Ok(result.into()),
                _ => Err(JobError::Codec(format!(
                    "the job is not finished, because its result has {} bytes, and the limit is {MAX_INLINE_BYTES} \
                     during an upgrade; run `standin upgrade finalize`, and resume the job",
                    result.len()
                ))),
            };
        }
        let hashed = run_blocking(move || (blake3::hash(&result), result)).await;
        let (digest, result) = hashed.map_err(|error| JobError::Codec(error.to_string()))?;
        let value = ValueRef { key: format!("result-{digest}"), offset: 0, len: result.len() as u64 };
        self.yield_to_other_writers(&value).await;
        let stored = values::put_record(self.peer(), value.key.clone(), result.into()).await;
        stored.map_err(|error| self.why(error))?;
        reference_to(&value)
    }

    /// All processes usually have the same result, and would take its parts from each other. Each waits longer than the
    /// one before it, and for as long as further parts appear.
    async fn yield_to_other_writers(&self, value: &ValueRef) {
        let (host, own) = (self.host(), self.host().incarnation());
        let earlier =
            workers(self.peer(), |member| member.standing == Standing::Up && Some(member.incarnation) < own);
        let is_missing =
            |number: &u64| values::part_id(&value.key, *number).is_ok_and(|it| !host.is_created(&it));
        let count_missing = || values::parts(value).filter(is_missing).count();
        let (timeout, step) = (host.lease() * earlier.len() as u32, host.timing().heartbeat);
        let (mut missing, mut since) = (count_missing(), host.now());
        while missing > 0 && host.now().since(since) < timeout && host.is_usable() {
            sleep(step).await;
            if std::mem::replace(&mut missing, count_missing()) > missing {
                since = host.now();
            }
        }
    }

    /// The inverse of [`Job::proposal_for`].
    pub(super) async fn resolve_result(&self, agreed: ByteBuf) -> Result<ByteBuf, JobError> {
        match agreed.strip_prefix(&HEADER) {
            Some(location) => Ok(self.fetch_bytes(&codec::decode(location)?).await?.into()),
            None => Ok(agreed),
        }
    }
}
