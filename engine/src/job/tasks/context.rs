//! What a task's function can use, and how it reports errors.

use rustix::io::Errno;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::error::Error;
use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use crate::error::CallError;
use crate::job::scheduler::messages::ValueRef;
use crate::job::tasks::attempt::{Cancellation, TaskAttempt};
use crate::job::tasks::fraction::FractionTrend;
use crate::job::tasks::saves;
use crate::job::tasks::stored::{Stored, append_value, collect_handles, why_gone};
use crate::job::{JobError, codec, values};
use crate::limits::MAX_CHECKPOINT_BYTES;
use crate::util::lock::lock;

/// Encoding progress may take this much time, plus the given fraction of the attempt's time.
const ENCODING_BUDGET: (Duration, u32) = (Duration::from_millis(20), 50);
/// A save counts against that budget with at most this duration, or that of the previous save if it is longer. A single
/// slow save may only have stalled, and must not suspend saving for long.
const MAX_OUTLIER_COST: Duration = Duration::from_millis(200);
/// A stored value of up to this many bytes is decoded once, to check that its type accepts it.
const READ_BACK_BYTES: usize = 64 << 10;
/// The maximum total size of the inputs that one task adds, in bytes.
const MAX_SPAWNED_BYTES: usize = 256 << 20;

/// The error of a task. Any error that is `Send` and `Sync` converts to it with `?`, and a string converts with
/// `.into()`.
///
/// The task is retried, on another machine if there is one, unless the error is [permanent](TaskError::permanent).
#[derive(Clone)]
pub struct TaskError {
    pub(super) message: String,
    pub(super) is_permanent: bool,
    pub(super) is_shortage: bool,
    pub(super) detail: String,
}

impl TaskError {
    /// The maximum length of a [detail](TaskError::with_detail), in bytes.
    pub const MAX_DETAIL_BYTES: usize = 4096;

    /// Creates an error for a lack of memory, processes or file descriptors, which an [`std::io::Error`] with such a
    /// cause also becomes. If other tasks of the stage have run beside this one, the attempt does not count, and fewer
    /// of them run together in this process.
    ///
    /// The process then runs only as many as have survived, and half as many after the same task's next shortage. After
    /// twice as many successes as it runs tasks, it tries one more, and waits twice as long each time that this fails.
    /// A shortage of a task that has run alone is an ordinary error, and restores the concurrency.
    pub fn shortage(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self { is_shortage: true, ..Self::from(error) }
    }

    /// Attaches text for the program, such as an encoded error value. If the task fails with this error, every process
    /// gets the text from [`Job::failure_detail`](crate::job::Job::failure_detail). A text that is too long is omitted.
    #[must_use]
    pub fn with_detail(self, detail: String) -> Self {
        if detail.len() <= Self::MAX_DETAIL_BYTES { Self { detail, ..self } } else { self }
    }

    /// Creates an error that a retry cannot fix, such as an invalid input. The task fails immediately.
    pub fn permanent(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self { is_permanent: true, ..Self::from(error) }
    }

    /// Puts a text before the message, such as the name of a file. A permanent error stays permanent.
    #[must_use]
    pub fn context(self, what: impl fmt::Display) -> Self {
        Self { message: format!("{what}: {}", self.message), ..self }
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for TaskError {
    fn from(error: E) -> Self {
        /// The number of causes that a message includes.
        const CAUSES: usize = 8;
        let error = error.into();
        let mut message = error.to_string();
        for cause in std::iter::successors(error.source(), |cause| Error::source(*cause)).take(CAUSES) {
            let cause = cause.to_string();
            if !message.contains(&cause) {
                message = format!("{message}: {cause}");
            }
        }
        let is_permanent = error.downcast_ref::<ContextError>().is_some_and(|error| error.is_permanent);
        let is_shortage = error.downcast_ref::<io::Error>().is_some_and(is_shortage);
        Self { message, is_permanent, is_shortage, detail: String::new() }
    }
}

fn is_shortage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::OutOfMemory
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

impl fmt::Display for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl fmt::Debug for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// The error of a method of [`Task`]: the task should stop, or a value cannot be saved, stored or read. Propagate it
/// with `?`.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct ContextError {
    message: String,
    is_permanent: bool,
}

impl ContextError {
    pub(super) fn permanent(why: impl fmt::Display) -> Self {
        Self { message: why.to_string(), is_permanent: true }
    }

    /// A value could not be read or written.
    pub(super) fn of_value(error: CallError) -> Self {
        if values::is_gone(&error) {
            Self::permanent(why_gone(&error))
        } else {
            Self::cancelled(&error.to_string())
        }
    }

    pub(super) fn unless_cancelled(attempt: &TaskAttempt) -> Result<(), Self> {
        match attempt.observe_cancellation() {
            None => Ok(()),
            Some(Cancellation::TimedOut) => Err(Self::cancelled("the attempt has timed out")),
            Some(Cancellation::Revoked | Cancellation::Closing | Cancellation::CallsLost) => {
                Err(Self::cancelled("the attempt was cancelled"))
            }
        }
    }

    fn cancelled(why: &str) -> Self {
        Self { message: why.to_owned(), is_permanent: false }
    }
}

/// The context of one attempt of a task, for a stage with inputs of type `T`. See [`Job::run`](crate::job::Job::run).
///
/// # Calling actors
///
/// A task can call actors with a plain `ask` or `tell`. Its result and its saved progress are committed only after the
/// effects of those calls are durable. The calls themselves do not wait for a checkpoint, so many calls share one. The
/// same holds for the step of a loop: its state is committed, and its later stages start, only after its calls are
/// durable. A task's error waits for its calls too, for up to 30 seconds, and does not count if their host is lost.
/// Progress whose calls are not durable by then is discarded.
///
/// If the actor's host dies or a handler panics before that, the attempt is cancelled, and the task runs again from its
/// saved progress. Some calls then arrive twice, so make them idempotent, for example by including the task's input.
/// This counts as a failed attempt only if one of the task's own `tell`s causes the panic again, or if failures have
/// already restarted the task 10 times in this process without new progress. A task may handle a panic that an `ask`
/// returns. The library confirms a running task's calls about once a second, so a later failure does not affect the
/// task. This takes a checkpoint, regardless of the actor's policy.
///
/// To keep the same cause from restarting a task again, the library temporarily sends the calls to that actor as
/// durable calls. Each call then waits for its handler and a checkpoint, even a `tell`. This lasts 10 seconds, plus
/// four times the duration of the work that was lost. It applies after a panic, when the actor's host starts to leave,
/// and to background tokio tasks whose calls have restarted a task. It does not apply to `try_tell`, or to a `tell`
/// with a deferred reply. A move of the actor can restart a task that has just sent it a `tell`, and starts such a
/// period the second time. A `tell` whose handler outlasts its deadline ends the period and restarts its task. A
/// background caller gets the error.
///
/// If an actor's state cannot be encoded for 10 seconds, tasks stop waiting for it, and the process prints a warning. A
/// failure of that actor then undoes their calls.
///
/// What waits for the effect of a call depends on the caller:
///
/// - A task's or step's own future or thread, also with `block_on`: that task or step waits.
/// - Any other tokio task or thread, such as one from `tokio::spawn`: all tasks and steps that are running in this
///   process wait, because the library cannot tell which of them started it.
/// - The program's main flow, which is the tokio task or thread that called `Job::start`: nothing waits.
/// - A handler: nothing waits, so use [`Context::send`](crate::actor::Context::send).
///
/// Nothing waits for a call that is read-only, is made through a `Client`, or goes to an actor with the checkpoint
/// policy `Never`.
///
/// Short tasks cause more frequent checkpoints. A busy actor pauses between them for four times as long as its state
/// takes to encode, and for a second at most.
pub struct Task<T> {
    attempt: Arc<TaskAttempt>,
    input: PhantomData<fn(T)>,
}

impl<T> Clone for Task<T> {
    fn clone(&self) -> Self {
        Self::new(&self.attempt)
    }
}

impl<T> fmt::Debug for Task<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Task({}, attempt {})", self.index(), self.attempt())
    }
}

impl<T> Task<T> {
    pub(super) fn new(attempt: &Arc<TaskAttempt>) -> Self {
        Self { attempt: attempt.clone(), input: PhantomData }
    }

    pub(super) fn execution(&self) -> &Arc<TaskAttempt> {
        &self.attempt
    }

    /// Returns the index of this task's input, counted from 0. Tasks added with [`Task::spawn`] follow the initial
    /// ones.
    pub fn index(&self) -> usize {
        self.attempt.task() as usize
    }

    /// Returns the number of this attempt, counted from 1. Only errors, panics and timeouts increase it.
    pub fn attempt(&self) -> u32 {
        self.attempt.assignment.errors.saturating_add(1)
    }

    /// Returns whether the task may have started before, and may find what that attempt has left. Unlike
    /// [`Task::attempt`], this includes lost machines, shutdowns, and an earlier run that has not finished this input.
    pub fn is_repeated(&self) -> bool {
        self.attempt.assignment.fence > 0
    }

    /// Returns the number of cores that are [reserved](crate::job::Map::cores) for this task. It is at least 1.
    pub fn cores(&self) -> u16 {
        self.attempt.cores.max(1)
    }

    /// Returns the units of a resource that are reserved for this task, such as the indexes of its GPUs. Units are
    /// numbered from 0. The slice is empty unless the stage [needs](crate::job::Map::needs) the resource.
    pub fn slots(&self, resource: &str) -> &[u16] {
        self.attempt.slots.get(resource).map_or(&[], Vec::as_slice)
    }

    /// Checks whether the task should stop: it has timed out, its process is shutting down, its result is no longer
    /// needed from this process, or the effects of its calls to actors may have been rolled back. [`Task::save`] makes
    /// the same check.
    ///
    /// # Errors
    /// Fails if the task should stop. Propagate the error with `?`. Any value that the task returns afterwards is
    /// discarded.
    pub fn check(&self) -> Result<(), ContextError> {
        ContextError::unless_cancelled(&self.attempt)
    }

    /// Reports which fraction of the whole task is done, from 0 to 1, for the progress bar and the time left. Other
    /// numbers are clamped, and NaN is ignored.
    ///
    /// This is cheap enough for an inner loop: the newest value is sent once a second. It [saves](Task::save) nothing.
    pub fn report_progress(&self, fraction: f64) {
        let mut data = lock(&self.attempt.data);
        data.fraction = FractionTrend::after(data.fraction, fraction, self.attempt.now());
    }

    /// Returns the progress that this task saved last, in this attempt or an earlier one on any machine.
    ///
    /// # Errors
    /// Fails if the saved progress cannot be decoded as an `S`, for example because the program has changed.
    pub fn restore<S: DeserializeOwned>(&self) -> Result<Option<S>, ContextError> {
        let progress = {
            let mut data = lock(&self.attempt.data);
            data.restored_at.get_or_insert_with(|| self.attempt.now());
            if !data.spawned.note_progress_read() {
                data.progress = None;
                crate::warn!(
                    task = self.attempt.task(),
                    advice = "call `task.restore()` in every attempt",
                    "a task has added other inputs than its earlier attempt, so it starts from the beginning"
                );
            }
            data.local_progress.as_ref().or(data.progress.as_ref()).cloned()
        };
        let unreadable = |error| {
            ContextError::permanent(format!(
                "the saved progress cannot be read: {error}; if its type has changed, call `Job::revise` before \
                 the stage"
            ))
        };
        progress.map(|bytes| codec::decode(&bytes)).transpose().map_err(unreadable)
    }

    /// Saves the task's progress, so that a later attempt can [restore](Task::restore) it.
    ///
    /// This is cheap enough for an inner loop. It does not wait for the network: the newest progress is replicated in
    /// the background up to twice a second, and when the attempt fails or its process shuts down. If encoding would
    /// take more than 2% of the task's time, some calls are skipped: after a call that took 0.2 seconds, those of the
    /// next 10 seconds. No call is skipped once the task should stop. [`Task::force_save`] never skips.
    ///
    /// Replication sends only the changed chunks of large progress, and takes at most about 25% of the time. Its budget
    /// is 64 KiB per second and task, for all copies together. To stay within that, its interval grows to a tenth of
    /// the attempt's age, and to five minutes at most. [`Map::save_interval`](crate::job::Map::save_interval) replaces
    /// this budget. With more than 33 machines, the shortest interval grows to at most 1.5 seconds.
    ///
    /// A machine's death costs the work of one such interval, or at most about two seconds with small progress. Add the
    /// time between two calls, five times the duration of one replication, and, unless you use `force_save`, 50 times
    /// that of one encoding.
    ///
    /// Progress must own its data. To save several variables without cloning them for a skipped call, use `save_with`.
    ///
    /// # Errors
    /// Fails if the task should stop, as [`Task::check`] does; the progress is saved first. Also fails if `progress`
    /// cannot be encoded, or contains a handle from this attempt's [`Task::store`].
    pub fn save<S: Serialize + DeserializeOwned>(&self, progress: &S) -> Result<(), ContextError> {
        if self.skips_save() { Ok(()) } else { self.force_save(progress) }
    }

    /// Like [`Task::save`], but builds the progress only if the call is not skipped. Use it for progress that consists
    /// of several variables: `task.save_with(|| (step, weights.clone()))`. Building counts as encoding time.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Task::save`].
    pub fn save_with<S: Serialize + DeserializeOwned>(
        &self,
        progress: impl FnOnce() -> S,
    ) -> Result<(), ContextError> {
        if self.skips_save() { Ok(()) } else { self.save_encoded(|| codec::encode(&progress())) }
    }

    fn skips_save(&self) -> bool {
        let attempt = &self.attempt;
        let budget = ENCODING_BUDGET.0 + attempt.now().since(attempt.started) / ENCODING_BUDGET.1;
        let mut data = lock(&attempt.data);
        let skips = attempt.cancellation().is_none() && data.encoding > budget;
        data.has_skipped |= skips;
        skips
    }

    /// Like [`Task::save`], but never skips the call, however long encoding takes. Use it for progress that is
    /// expensive to repeat, such as the end of an epoch. It does not wait for the network either.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Task::save`].
    pub fn force_save<S: Serialize + DeserializeOwned>(&self, progress: &S) -> Result<(), ContextError> {
        self.save_encoded(|| codec::encode(progress))
    }

    fn save_encoded(&self, encode: impl FnOnce() -> Result<Vec<u8>, JobError>) -> Result<(), ContextError> {
        lock(&self.attempt.data).encoders += 1;
        let encoded = self.encode_progress(encode);
        let mut data = lock(&self.attempt.data);
        // An attempt that has ended has been reset.
        data.encoders = data.encoders.saturating_sub(1);
        drop(data);
        encoded.and_then(|()| self.check())
    }

    fn encode_progress(
        &self,
        encode: impl FnOnce() -> Result<Vec<u8>, JobError>,
    ) -> Result<(), ContextError> {
        let (attempt, begun) = (&self.attempt, self.attempt.now());
        let (bytes, handles) = collect_handles(encode);
        if attempt.has_stored_any(&handles) {
            return Err(ContextError::permanent(
                "saved progress cannot contain a handle from `store`, whose value exists only after the task has \
                 succeeded; save the value itself",
            ));
        }
        let bytes = bytes.map_err(ContextError::permanent)?;
        let mut data = lock(&attempt.data);
        data.spawned.prepare_save();
        if bytes.len() > data.spawned.room_for_progress() {
            let why =
                format!("a task's progress and added inputs are limited to {MAX_CHECKPOINT_BYTES} bytes");
            return Err(ContextError::permanent(why));
        }
        if !data.spawned.are_restorable() {
            if data.local_progress.replace(bytes.into()).is_none() {
                crate::warn!(
                    task = attempt.task(),
                    advice = "store and spawn the value before `task.restore()`, or keep the data in the \
                     progress until the end of the task",
                    "a task has passed a new stored value to spawn, so its later progress is not kept"
                );
            }
        } else {
            saves::record(&mut data, bytes.into(), begun);
        }
        let took = attempt.now().since(begun);
        let previous = std::mem::replace(&mut data.last_encoding, took);
        data.encoding += took.min(previous.max(MAX_OUTLIER_COST));
        data.has_skipped = false;
        Ok(())
    }

    /// Stores a large value in the cluster and returns a handle, for use in the task's result. The value is stored
    /// together with that result, so an attempt that fails stores nothing. It stays on disk until the job ends, unless
    /// the task belongs to a [scope](crate::job::Job::scope) or a [loop](crate::job::Job::iterate).
    ///
    /// The task holds its values in memory until it returns. After values of several megabytes, glibc may keep up to 64
    /// MiB of freed memory in each of its eight arenas per core; the variable `MALLOC_ARENA_MAX` sets their number.
    ///
    /// # Errors
    /// Fails if the value cannot be encoded, or if this task's values exceed 2 GiB in total.
    pub fn store<V: Serialize + DeserializeOwned>(&self, value: &V) -> Result<Stored<V>, ContextError> {
        let (bytes, handles) = collect_handles(|| codec::encode(value));
        let bytes =
            bytes.and_then(|it| if it.len() <= READ_BACK_BYTES { codec::read_back::<V>(it) } else { Ok(it) });
        let (bytes, key) = (bytes.map_err(ContextError::permanent)?, self.attempt.key("stored"));
        let mut data = lock(&self.attempt.data);
        let (offset, len) = (data.stored.len() as u64, bytes.len() as u64);
        if offset + len > MAX_CHECKPOINT_BYTES as u64 {
            let why = format!("a task can store at most {MAX_CHECKPOINT_BYTES} bytes; split the task");
            return Err(ContextError::permanent(why));
        }
        append_value(&mut data.stored, bytes);
        data.references.add(&key, offset, &handles);
        Ok(Stored { location: ValueRef { key, offset, len }, value: PhantomData })
    }

    /// Reads the value of a handle in this task's input.
    ///
    /// A blocking task fetches the value now, which does not count towards its timeout, and the following ones too if
    /// it reads its handles in order. An async task cannot wait here, and neither can one in a simulation, so all
    /// values of its input are fetched before it starts. [`Map::fetch_on_demand`](crate::job::Map::fetch_on_demand)
    /// avoids that.
    ///
    /// Each process caches 64 MiB of values, and machines that have just read a large one pass it on to others.
    ///
    /// # Errors
    /// Fails if the handle is not part of the input, or if the result is no longer needed. If the value no longer
    /// exists, the task fails even if it ignores the error.
    pub fn read<V: DeserializeOwned>(&self, handle: &Stored<V>) -> Result<V, ContextError> {
        codec::decode(&self.attempt.read_input(&handle.location)?).map_err(ContextError::permanent)
    }

    /// Fetches the value of any handle. The wait does not count towards the task's timeout.
    ///
    /// # Errors
    /// Fails if the value no longer exists, or if this process has left the job. The task then fails even if it ignores
    /// the error.
    pub async fn fetch<V: DeserializeOwned>(&self, handle: &Stored<V>) -> Result<V, ContextError> {
        codec::decode(&self.attempt.fetch(&handle.location).await?).map_err(ContextError::permanent)
    }
}

impl<T: Serialize + DeserializeOwned> Task<T> {
    /// Adds a task to this stage, unless the stage already has one with an equal input. This takes effect together
    /// with this task's result, so a task that fails adds nothing.
    ///
    /// The results of added tasks follow the initial ones, in an order that differs between runs.
    ///
    /// [Saved progress](Task::save) includes the inputs that were added since [`Task::restore`], so a resumed attempt
    /// must skip those calls or pass equal inputs. Once such an input has a handle from [`Task::store`], later progress
    /// does not survive the attempt, because that value does not. Add such inputs before `restore` or at the end.
    ///
    /// Call `restore` in every attempt, including the first.
    ///
    /// # Errors
    /// Fails if the input cannot be encoded, or if the inputs that this task adds exceed 256 MiB in total.
    pub fn spawn(&self, input: T) -> Result<(), ContextError> {
        // Inputs are compared in this form, so it is the one to check.
        let (bytes, handles) = collect_handles(|| codec::encode_unchecked(&input));
        let bytes = bytes.map_err(ContextError::permanent)?;
        let has_own_handle = self.attempt.has_stored_any(&handles);
        codec::decode::<T>(&bytes).map_err(ContextError::permanent)?;
        let mut data = lock(&self.attempt.data);
        if data.spawned.bytes() + bytes.len() > MAX_SPAWNED_BYTES {
            let why =
                format!("the inputs that one task adds are limited to {MAX_SPAWNED_BYTES} bytes in total");
            return Err(ContextError::permanent(why));
        }
        data.spawned.add(bytes, has_own_handle);
        Ok(())
    }
}
