//! Values of any size, which are written and read in pieces.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use tokio::task::JoinHandle;

use crate::actor::Copies;
use crate::error::{CallError, Reason};
use crate::job::scheduler::messages::ValueRef;
use crate::job::tasks::attempt::TaskAttempt;
use crate::job::tasks::context::{ContextError, Task};
use crate::job::tasks::stored::Stored;
use crate::job::values::{self, MAX_VALUE_BYTES, PART_BYTES, PARTS_IN_FLIGHT, STREAMED};
use crate::job::{Job, JobError};
use crate::util::lock::lock;

/// A handle to bytes that a task has stored with a [`BytesWriter`]. It is passed on and kept like a [`Stored`].
///
/// Read it in pieces, with [`Task::read_range`] or [`Job::read_range`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StoredBytes(pub(in crate::job) Stored<()>);

impl StoredBytes {
    /// Returns the number of bytes.
    pub fn bytes(&self) -> u64 {
        self.0.bytes()
    }

    fn range(&self, range: Range<u64>) -> ValueRef {
        let whole = &self.0.location;
        let (start, end) = (range.start.min(whole.len), range.end.min(whole.len));
        ValueRef {
            key: whole.key.clone(),
            offset: whole.offset.saturating_add(start),
            len: end.saturating_sub(start),
        }
    }
}

impl fmt::Debug for StoredBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoredBytes({} bytes)", self.bytes())
    }
}

/// Stores bytes in the cluster while a task produces them. It keeps at most 16 MiB in memory. See [`Task::writer`].
pub struct BytesWriter {
    attempt: Arc<TaskAttempt>,
    /// Its position among the attempt's writers.
    number: usize,
    /// The parts whose writes have started.
    value: ValueRef,
    copies: Option<Copies>,
    buffer: Vec<u8>,
    writes: VecDeque<JoinHandle<Result<(), CallError>>>,
    /// Set while a call is in progress, and after it has failed or was dropped.
    is_broken: bool,
}

impl fmt::Debug for BytesWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BytesWriter({} bytes)", self.value.len + self.buffer.len() as u64)
    }
}

impl Drop for BytesWriter {
    fn drop(&mut self) {
        self.writes.iter().for_each(JoinHandle::abort);
    }
}

impl BytesWriter {
    /// Sets how many other machines store these bytes. The default is the setting `value-copies`.
    #[must_use]
    pub fn copies(mut self, copies: Copies) -> Self {
        self.copies = Some(copies);
        self
    }

    /// Appends bytes. It waits while earlier ones are replicated, which does not count towards the task's timeout.
    ///
    /// # Errors
    /// Fails if the task should stop, if the value exceeds 4 TiB, or if an earlier call has failed or was dropped.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), ContextError> {
        self.begin_call()?;
        while !bytes.is_empty() {
            let room = PART_BYTES as usize - self.buffer.len();
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.buffer.extend_from_slice(now);
            bytes = later;
            if now.len() == room {
                self.write_part().await?;
                self.buffer.reserve_exact(PART_BYTES as usize);
            }
        }
        self.is_broken = false;
        Ok(())
    }

    /// Waits until all bytes are durable, and returns their handle, for use in the task's result.
    ///
    /// # Errors
    /// Fails for the same reasons as [`BytesWriter::write`].
    pub async fn finish(mut self) -> Result<StoredBytes, ContextError> {
        self.begin_call()?;
        if !self.buffer.is_empty() {
            self.write_part().await?;
        }
        self.until_in_flight(0).await?;
        Ok(StoredBytes(Stored::at(self.value.clone())))
    }

    fn begin_call(&mut self) -> Result<(), ContextError> {
        if !self.attempt.peer.job_host().keeps_values_on_disk() {
            return Err(ContextError::permanent(
                "a writer needs log level 7; run `standin upgrade finalize`",
            ));
        }
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(ContextError::permanent(
                "an earlier write has failed or was dropped; use a new writer",
            ));
        }
        Ok(())
    }

    async fn write_part(&mut self) -> Result<(), ContextError> {
        self.until_in_flight(PARTS_IN_FLIGHT - 1).await?;
        ContextError::unless_cancelled(&self.attempt)?;
        if self.value.len >= MAX_VALUE_BYTES {
            return Err(ContextError::permanent(format!("a value is limited to {MAX_VALUE_BYTES} bytes")));
        }
        let (number, bytes) = (self.value.len / PART_BYTES, Bytes::from(std::mem::take(&mut self.buffer)));
        self.value.len += bytes.len() as u64;
        if let Some(written) = lock(&self.attempt.data).written.get_mut(self.number) {
            written.len = self.value.len;
        }
        let (key, copies) = (self.value.key.clone(), self.copies);
        let attempt = self.attempt.clone();
        let write = async move {
            let _waiting = attempt.pause_timeout();
            values::put_part(&attempt.peer, &key, number, bytes, copies).await
        };
        self.writes.push_back(self.attempt.peer.job_host().spawn(write));
        Ok(())
    }

    async fn until_in_flight(&mut self, most: usize) -> Result<(), ContextError> {
        while self.writes.len() > most
            && let Some(oldest) = self.writes.front_mut()
        {
            let outcome = oldest.await.unwrap_or_else(|_| Err(CallError::unknown(Reason::Shutdown)));
            self.writes.pop_front();
            outcome.map_err(ContextError::of_value)?;
        }
        Ok(())
    }
}

impl<T> Task<T> {
    /// Starts a value that need not fit into memory, such as the content of a file.
    ///
    /// Like one of [`Task::store`], it is kept only if the attempt succeeds, so saved progress cannot contain its
    /// handle. A blocking task can run the writer's methods with [`tokio::runtime::Handle::block_on`].
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use standin::job::{self, Job};
    /// # use standin::testing::Cluster;
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// # let mut cluster = Cluster::start(1, job::kinds).await?;
    /// # let job = Job::on(cluster.peer(0).clone()).await?;
    /// let files = job.run_async("write", [3], |lines, task| async move {
    ///     let mut writer = task.writer();
    ///     for line in 0..lines {
    ///         writer.write(format!("line {line}\n").as_bytes()).await?;
    ///     }
    ///     Ok(writer.finish().await?)
    /// });
    /// assert_eq!(job.read_range(&files.await?[0], 7..14).await?, b"line 1\n");
    /// # cluster.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn writer(&self) -> BytesWriter {
        let attempt = self.execution().clone();
        let mut data = lock(&attempt.data);
        let number = data.written.len();
        let value = ValueRef { key: attempt.key(&format!("{STREAMED}{number}")), offset: 0, len: 0 };
        data.written.push(value.clone());
        drop(data);
        BytesWriter {
            attempt,
            number,
            value,
            copies: None,
            buffer: vec![],
            writes: VecDeque::new(),
            is_broken: false,
        }
    }

    /// Reads those bytes of a value that lie in a range of up to 2 GiB. Only these are transferred.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Task::fetch`].
    pub async fn read_range(&self, handle: &StoredBytes, range: Range<u64>) -> Result<Vec<u8>, ContextError> {
        self.execution().fetch(&handle.range(range)).await
    }
}

impl Job {
    /// Reads those bytes of a value that lie in a range of up to 2 GiB. Only these are transferred.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Job::fetch`].
    pub async fn read_range(&self, handle: &StoredBytes, range: Range<u64>) -> Result<Vec<u8>, JobError> {
        self.note_fetch(&handle.0.location);
        self.fetch_bytes(&handle.range(range)).await
    }

    /// Like [`Job::read_range`], for a value that the program [releases](Job::release) after reading it. Returns `None`
    /// if another process or an earlier run has done that.
    ///
    /// # Errors
    /// Fails if all copies of the value are lost, or if this process has left the job.
    pub async fn read_range_if_kept(
        &self,
        handle: &StoredBytes,
        range: Range<u64>,
    ) -> Result<Option<Vec<u8>>, JobError> {
        match values::get(self.peer(), &handle.range(range)).await {
            Err(error) if values::is_gone(&error) && error.reason != Reason::Lost => Ok(None),
            outcome => outcome.map(Some).map_err(|error| self.explain_read(error)),
        }
    }
}
