//! Handles to large values, which pass between stages in place of the values.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cell::RefCell;
use std::fmt;
use std::marker::PhantomData;

use crate::error::{CallError, Reason};
use crate::job::scheduler::messages::ValueRef;
use crate::job::{Job, JobError, codec, values};
use crate::util::lock::lock;

/// A task's buffer of values grows to at least [`MAPPED_BUFFER_BYTES`] when a further value takes it past this length.
const SMALL_BUFFER_BYTES: usize = 4 << 20;
/// glibc maps a buffer of this size separately, and unmaps it when it is freed. Only the part in use takes memory.
const MAPPED_BUFFER_BYTES: usize = 64 << 20;

/// A handle to a value that a task has stored in the cluster with [`Task::store`](super::Task::store).
///
/// A handle is small. Return it from the task and put it into the input of a later task, which reads the value with
/// [`Task::read`](super::Task::read). Only the machine that runs that task fetches the value. The program itself can
/// call [`Job::fetch`].
pub struct Stored<T> {
    pub(crate) location: ValueRef,
    pub(crate) value: PhantomData<fn() -> T>,
}

impl<T> Stored<T> {
    pub(super) fn at(location: ValueRef) -> Self {
        Self { location, value: PhantomData }
    }

    /// Returns the size of the encoded value, in bytes.
    pub fn bytes(&self) -> u64 {
        self.location.len
    }
}

impl<T> Clone for Stored<T> {
    fn clone(&self) -> Self {
        Self { location: self.location.clone(), value: PhantomData }
    }
}

impl<T> PartialEq for Stored<T> {
    fn eq(&self, other: &Self) -> bool {
        self.location == other.location
    }
}

impl<T> Eq for Stored<T> {}

impl<T> fmt::Debug for Stored<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Stored({} bytes)", self.location.len)
    }
}

thread_local! {
    /// The handles that this thread has serialized within [`collect_handles`].
    static HANDLES: RefCell<Option<Vec<ValueRef>>> = const { RefCell::new(None) };
}

/// Finds the handles in whatever `serialize` serializes.
pub(super) fn collect_handles<R>(serialize: impl FnOnce() -> R) -> (R, Vec<ValueRef>) {
    let outer = HANDLES.replace(Some(vec![]));
    let outcome = serialize();
    (outcome, HANDLES.replace(outer).unwrap_or_default())
}

impl<T> Serialize for Stored<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        HANDLES.with_borrow_mut(|handles| handles.iter_mut().for_each(|all| all.push(self.location.clone())));
        (&self.location.key, self.location.offset, self.location.len).serialize(serializer)
    }
}

impl<'de, T> Deserialize<'de> for Stored<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (key, offset, len) = Deserialize::deserialize(deserializer)?;
        Ok(Self { location: ValueRef { key, offset, len }, value: PhantomData })
    }
}

/// Adds an encoded value to those that a task has stored.
///
/// A buffer that doubled would pass through the sizes that glibc keeps in a thread's arena after they are freed.
/// Successive tasks run on new threads, so each arena would come to keep up to 64 MiB, and there are eight per core.
pub(super) fn append_value(buffer: &mut Vec<u8>, value: Vec<u8>) {
    if buffer.is_empty() {
        *buffer = value;
        return;
    }
    if buffer.len() + value.len() > SMALL_BUFFER_BYTES {
        buffer.reserve(MAPPED_BUFFER_BYTES.saturating_sub(buffer.len()).max(value.len()));
    }
    buffer.extend_from_slice(&value);
}

/// Explains an error for which [`values::is_gone`] holds.
pub(super) fn why_gone(error: &CallError) -> &'static str {
    if error.reason == Reason::Lost {
        "a stored value no longer exists, because all its copies are lost; restore an earlier savepoint, or call \
         `Job::revise` before the stage that has stored it, outside any loop or scope"
    } else {
        "a stored value no longer exists. If it was released, or `drop-superseded` has deleted it, compute it again \
         with `--redo NAME` or STANDIN_REDO=NAME, where NAME is the stage that has stored it, its outermost scope, or \
         the first stage of a released chain. Otherwise its attempt did not succeed, or it belongs to a scope or to an \
         earlier round of a loop, and was not part of their result or state"
    }
}

impl Job {
    /// Fetches a value that a task has stored.
    ///
    /// # Errors
    /// Returns [`JobError::Stage`] if the value no longer exists, or another error if this process has left the job,
    /// as it does in [`Job::finish`]. If all copies of the value are lost, a program that then ends without a result
    /// fails the job, as after a task's failure.
    pub async fn fetch<T: DeserializeOwned>(&self, handle: &Stored<T>) -> Result<T, JobError> {
        self.note_fetch(&handle.location);
        codec::decode(&self.fetch_bytes(&handle.location).await?)
    }

    /// A replay of the main flow reads this value again, so it must not be released.
    pub(super) fn note_fetch(&self, value: &ValueRef) {
        if self.is_in_main_flow() {
            lock(&self.inner.stages.fetched_keys).insert(value.key.clone());
        }
    }

    pub(in crate::job) async fn fetch_bytes(&self, value: &ValueRef) -> Result<Vec<u8>, JobError> {
        values::get(self.peer(), value).await.map_err(|error| self.explain_read(error))
    }

    pub(super) fn explain_read(&self, error: CallError) -> JobError {
        if !values::is_gone(&error) {
            return self.explain(error.into());
        }
        let failure = JobError::Stage(why_gone(&error).into());
        // A restart cannot bring it back. A value that was only deleted may be of a round that is over.
        if error.reason == Reason::Lost {
            self.note_failure(&failure);
        }
        failure
    }
}

#[cfg(feature = "testing")]
#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::{MAPPED_BUFFER_BYTES, SMALL_BUFFER_BYTES, append_value};
    use crate::actor::Copies;
    use crate::job::{Job, JobError, VOTE_LEASES, kinds};
    use crate::testing::{Cluster, World};

    #[test]
    fn the_buffer_of_values_skips_the_sizes_that_the_allocator_keeps() {
        let (mut buffer, values) = (vec![], (0..80).map(|number| vec![number; 1_100_000]));
        for value in values.clone() {
            append_value(&mut buffer, value);
            assert!(!(2 * SMALL_BUFFER_BYTES..MAPPED_BUFFER_BYTES).contains(&buffer.capacity()));
        }
        assert!(buffer.chunks(1_100_000).eq(values));
    }

    #[tokio::test(start_paused = true)]
    async fn programs_that_end_with_a_lost_value_fail_the_job() {
        assert_loss_fails_the_job(0).await;
    }

    #[tokio::test(start_paused = true)]
    async fn programs_that_end_with_a_lost_result_fail_the_job() {
        assert_loss_fails_the_job(30_000).await;
    }

    /// With enough padding, the result is itself a value.
    async fn store_and_fetch(job: &Job, padding: usize) -> Result<u8, JobError> {
        let stage = job.run_async("store", [padding], |padding, task| async move {
            Ok((task.store(&7_u8)?, "x".repeat(padding)))
        });
        let (handle, _) = stage.await?.remove(0);
        job.fetch(&handle).await
    }

    async fn assert_loss_fails_the_job(padding: usize) {
        let setup = |peer| kinds(peer).value_copies(Copies::Count(0));
        let mut cluster = Cluster::simulated(World::new(1), 3, setup).await.unwrap();
        let writer = Job::on(cluster.peer(2).clone()).await.unwrap();
        store_and_fetch(&writer, padding).await.unwrap();
        cluster.kill(2);
        cluster.replace(2).await.unwrap();
        let jobs = join_all(cluster.peers().map(|peer| Job::on(peer.clone()))).await;
        let end = async |job: Result<Job, JobError>| {
            let job = job.unwrap();
            store_and_fetch(&job, padding).await.unwrap_err();
            job.quit(VOTE_LEASES).await;
            job.ended_by()
        };
        for cause in join_all(jobs.into_iter().map(end)).await {
            assert!(matches!(&cause, Some(JobError::Failed(why)) if why.contains("are lost")), "{cause:?}");
        }
    }
}
