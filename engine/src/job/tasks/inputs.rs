//! The inputs of a stage's tasks. Every process has all of them, so the scheduler needs only their numbers.

use serde::Serialize;
use serde_bytes::ByteBuf;
use standin_core::reuse::Digest;
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use crate::job::scheduler::messages::ValueRef;
use crate::job::tasks::stored::collect_handles;
use crate::job::{JobError, codec};
use crate::task::drop_caught;
use crate::util::lock::lock;

/// The maximum number of tasks in a stage.
const MAX_TASKS: usize = 100_000_000;

pub(super) type DecodeInput<T> = fn(&[u8]) -> Result<T, JobError>;

pub(super) struct StageInputs<T> {
    initial: Vec<T>,
    added: Mutex<AddedInputs<T>>,
    /// Absent for a stage whose tasks cannot add tasks.
    decode: Option<DecodeInput<T>>,
    has_handles: AtomicBool,
}

impl<T> Drop for StageInputs<T> {
    /// A library task may be the last owner of the inputs.
    fn drop(&mut self) {
        self.initial.drain(..).for_each(drop_caught);
        lock(&self.added).inputs.drain(..).for_each(drop_caught);
    }
}

struct AddedInputs<T> {
    inputs: Vec<Arc<T>>,
    /// The digests of all inputs, including the initial ones. Empty until a task adds a task.
    seen: HashSet<Digest>,
}

/// [`StageInputs`] without their type.
pub(super) trait AnyInputs: Send + Sync {
    fn count(&self) -> u32;
    fn encoded(&self, task: u32) -> Option<Vec<u8>>;
    fn has_handles(&self) -> bool;
    /// The digest of each initial input.
    fn digests(&self) -> Result<Vec<Digest>, JobError>;
    /// Numbers the inputs that are new, in the given order.
    fn add(&self, encoded: &[ByteBuf]) -> Result<(), JobError>;
    /// The digest that release 2a3b924 stored.
    fn old_digest(&self) -> Option<blake3::Hash>;
}

impl dyn AnyInputs {
    pub(super) fn describe(&self, task: u32) -> String {
        self.encoded(task).map_or_else(|| "?".into(), |bytes| codec::describe(&bytes))
    }

    pub(super) fn handles(&self, task: u32) -> Vec<ValueRef> {
        if self.has_handles() { collect_handles(|| self.encoded(task)).1 } else { vec![] }
    }
}

fn check_count(count: usize) -> Result<(), JobError> {
    let refusal = || format!("a stage has more than {MAX_TASKS} tasks; give each task several items");
    if count <= MAX_TASKS { Ok(()) } else { Err(JobError::Stage(refusal())) }
}

/// Refuses too many inputs as early as the iterator allows. It may be endless.
pub(super) fn collect_inputs<T>(mut inputs: impl Iterator<Item = T>) -> Result<Vec<T>, JobError> {
    if inputs.size_hint().1.is_some_and(|most| most <= MAX_TASKS) {
        // This reuses the memory of a `Vec`.
        let all = Vec::from_iter(inputs);
        return check_count(all.len()).map(|()| all);
    }
    let mut all = vec![];
    loop {
        // The hint of a nested iterator can grow.
        check_count(all.len().saturating_add(inputs.size_hint().0))?;
        let Some(input) = inputs.next() else { return Ok(all) };
        all.try_reserve(1).map_err(|_| {
            JobError::Stage("a stage's inputs do not fit into memory; give each task a range of items".into())
        })?;
        all.push(input);
    }
}

impl<T: Serialize> StageInputs<T> {
    /// Also returns the digest of the inputs, which does not depend on the order within maps.
    pub(super) fn new(initial: Vec<T>, decode: Option<DecodeInput<T>>) -> (Self, Result<ByteBuf, JobError>) {
        let (digest, handles) = collect_handles(|| {
            let (mut digest, mut canonical) = (blake3::Hasher::new(), vec![]);
            for input in &initial {
                canonical.clear();
                codec::append_canonical(&codec::encode_unchecked(input)?, &mut canonical)?;
                digest.update(&canonical);
            }
            Ok(ByteBuf::from(*digest.finalize().as_bytes()))
        });
        let added = Mutex::new(AddedInputs { inputs: vec![], seen: HashSet::new() });
        (Self { initial, added, decode, has_handles: AtomicBool::new(!handles.is_empty()) }, digest)
    }

    pub(super) fn with<R>(&self, task: u32, read: impl FnOnce(&T) -> R) -> Option<R> {
        if let Some(input) = self.initial.get(task as usize) {
            return Some(read(input));
        }
        let input = lock(&self.added).inputs.get(task as usize - self.initial.len()).cloned()?;
        Some(read(&input))
    }
}

impl<T: Serialize + Send + Sync> AnyInputs for StageInputs<T> {
    fn count(&self) -> u32 {
        (self.initial.len() + lock(&self.added).inputs.len()) as u32
    }

    fn encoded(&self, task: u32) -> Option<Vec<u8>> {
        self.with(task, codec::encode_unchecked)?.ok()
    }

    fn has_handles(&self) -> bool {
        self.has_handles.load(Ordering::Acquire)
    }

    fn digests(&self) -> Result<Vec<Digest>, JobError> {
        self.initial.iter().map(|input| codec::digest_of_value(&codec::encode_unchecked(input)?)).collect()
    }

    fn add(&self, encoded: &[ByteBuf]) -> Result<(), JobError> {
        let other_kind = || JobError::Stage("this stage uses `Task::spawn` only in another process".into());
        let decode = self.decode.ok_or_else(other_kind)?;
        let mut added = lock(&self.added);
        if added.seen.is_empty() {
            added.seen.extend(self.digests()?);
        }
        for bytes in encoded {
            if added.seen.insert(codec::digest_of_value(bytes)?) {
                check_count(self.initial.len() + added.inputs.len() + 1)?;
                let input = decode(bytes)?;
                let has_handles = !collect_handles(|| codec::encode_unchecked(&input)).1.is_empty();
                self.has_handles.fetch_or(has_handles, Ordering::AcqRel);
                added.inputs.push(Arc::new(input));
            }
        }
        Ok(())
    }

    fn old_digest(&self) -> Option<blake3::Hash> {
        let mut digest = blake3::Hasher::new();
        self.initial.iter().try_for_each(|input| rmp_serde::encode::write(&mut digest, input)).ok()?;
        Some(digest.finalize())
    }
}
