//! The inputs that a task adds with `Task::spawn`.
//!
//! A task that resumes from saved progress does not repeat its earlier calls, so the progress includes their inputs.
//! The exception is the calls before `Task::restore`, which every attempt makes, possibly with other inputs.
//!
//! The added inputs are part of the task's entry in the stage's log. Every reader numbers them in the order of that
//! log, so all readers agree.

use bytes::Bytes;
use serde_bytes::ByteBuf;
use std::collections::BTreeSet;

use crate::actor::MARK;
use crate::job::JobError;
use crate::limits::MAX_CHECKPOINT_BYTES;

/// Starts progress that includes inputs, from log level 7 on. No encoded value starts like this. The inputs and then
/// the task's own progress follow, each after its length as a big-endian `u32`.
const HEADER: [u8; 2] = [MARK, 0x80];
/// Replaces [`HEADER`] if the inputs may include repeated ones.
const AMBIGUOUS_HEADER: [u8; 2] = [MARK, 0x81];
const LENGTH_BYTES: usize = size_of::<u32>();

#[derive(Default)]
pub(in crate::job) struct AddedInputs {
    has_read_progress: bool,
    /// The inputs that this attempt has added before it read its progress, and their total size.
    repeated: Vec<ByteBuf>,
    repeated_bytes: usize,
    /// All other inputs, and their total size.
    inputs: Vec<ByteBuf>,
    bytes: usize,
    /// Whether an input in `repeated`, or in `inputs`, has a handle to a value that ends with this attempt.
    repeated_have_handle: bool,
    inputs_have_handle: bool,
    /// Whether `inputs` may include repeated ones, because an attempt has saved without having read its progress.
    is_ambiguous: bool,
    /// The number and total size of the inputs that precede the newest progress.
    saved: usize,
    saved_bytes: usize,
    /// The hashes of the inputs from earlier attempts, which must not accumulate if every attempt adds them.
    restored: BTreeSet<[u8; 32]>,
}

fn stored_size(inputs: usize, bytes: usize) -> usize {
    if inputs == 0 { 0 } else { HEADER.len() + (inputs + 1) * LENGTH_BYTES + bytes }
}

impl AddedInputs {
    /// Returns whether this attempt may resume. It must start from the beginning if it has added inputs that may be
    /// meant to replace some of those in the progress.
    pub(in crate::job) fn note_progress_read(&mut self) -> bool {
        let is_new = |input: &ByteBuf| !self.restored.contains(blake3::hash(input).as_bytes());
        let must_restart = !self.has_read_progress && self.is_ambiguous && self.repeated.iter().any(is_new);
        if must_restart {
            *self = Self {
                repeated: std::mem::take(&mut self.repeated),
                repeated_bytes: self.repeated_bytes,
                ..Self::default()
            };
        }
        self.has_read_progress = true;
        !must_restart
    }

    pub(in crate::job) fn add(&mut self, input: Vec<u8>, has_own_handle: bool) {
        if !self.has_read_progress {
            self.repeated_have_handle |= has_own_handle;
            self.repeated_bytes += input.len();
            self.repeated.push(input.into());
        } else if self.restored.is_empty() || !self.restored.contains(blake3::hash(&input).as_bytes()) {
            self.inputs_have_handle |= has_own_handle;
            self.bytes += input.len();
            self.inputs.push(input.into());
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.repeated_bytes + self.bytes
    }

    pub(super) fn into_inputs(self) -> Vec<ByteBuf> {
        // An attempt that has ignored the progress has started from the beginning.
        self.repeated.into_iter().chain(self.inputs.into_iter().filter(|_| self.has_read_progress)).collect()
    }

    /// An attempt that saves without having read its progress has started from the beginning. A later attempt may
    /// read it, and then skips this one's calls.
    pub(in crate::job) fn prepare_save(&mut self) {
        if !self.has_read_progress {
            *self = Self {
                has_read_progress: true,
                is_ambiguous: !self.repeated.is_empty(),
                inputs: std::mem::take(&mut self.repeated),
                bytes: self.repeated_bytes,
                inputs_have_handle: self.repeated_have_handle,
                ..Self::default()
            };
        }
    }

    /// Whether a later attempt could use all inputs of progress that is saved now.
    pub(super) fn are_restorable(&self) -> bool {
        !self.inputs_have_handle
    }

    /// Makes all inputs so far part of the progress, and returns whether any of them is new.
    pub(in crate::job) fn mark_saved(&mut self) -> bool {
        self.saved_bytes = self.bytes;
        std::mem::replace(&mut self.saved, self.inputs.len()) < self.saved
    }

    /// The number of bytes that [`AddedInputs::attach_to`] adds.
    pub(super) fn attached_bytes(&self) -> usize {
        stored_size(self.saved, self.saved_bytes)
    }

    /// The maximum size of progress that is saved now.
    pub(super) fn room_for_progress(&self) -> usize {
        MAX_CHECKPOINT_BYTES.saturating_sub(stored_size(self.inputs.len(), self.bytes))
    }

    /// Returns the progress in its stored form.
    pub(in crate::job) fn attach_to(&self, progress: Bytes) -> Bytes {
        if self.saved == 0 {
            return progress;
        }
        let mut stored = Vec::with_capacity(progress.len() + self.attached_bytes());
        stored.extend(if self.is_ambiguous { AMBIGUOUS_HEADER } else { HEADER });
        for part in self.inputs.iter().take(self.saved).map(|input| &input[..]).chain([&progress[..]]) {
            // The codec limits a value to 2 GiB.
            stored.extend((part.len() as u32).to_be_bytes());
            stored.extend_from_slice(part);
        }
        stored.into()
    }

    /// The inverse of [`AddedInputs::attach_to`].
    pub(in crate::job) fn detach_from(stored: Bytes) -> Result<(Self, Bytes), JobError> {
        let ambiguous = stored.strip_prefix(&AMBIGUOUS_HEADER);
        let mut added = Self { is_ambiguous: ambiguous.is_some(), ..Self::default() };
        let Some(mut rest) = ambiguous.or_else(|| stored.strip_prefix(&HEADER)) else {
            return Ok((added, stored));
        };
        while let Some((length, tail)) = rest.split_first_chunk()
            && let Some((part, tail)) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)
        {
            if tail.is_empty() {
                added.restored.extend(added.inputs.iter().map(|input| *blake3::hash(input).as_bytes()));
                added.mark_saved();
                return Ok((added, stored.slice_ref(part)));
            }
            added.bytes += part.len();
            added.inputs.push(part.to_vec().into());
            rest = tail;
        }
        Err(JobError::Codec("the saved progress is truncated".into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_includes_the_inputs_before_it_and_repeated_inputs_do_not_accumulate() {
        let (mut added, progress) = (AddedInputs::default(), Bytes::from_static(&[7, 8]));
        added.note_progress_read();
        added.add(vec![1], false);
        assert_eq!(added.attach_to(progress.clone()), progress);
        assert!(added.mark_saved());
        added.add(vec![2], false);
        let stored = added.attach_to(progress.clone());
        assert_eq!(stored.len(), progress.len() + added.attached_bytes());
        assert!(AddedInputs::detach_from(stored.slice(..stored.len() - 1)).is_err());

        let (mut added, restored) = AddedInputs::detach_from(stored).unwrap();
        added.note_progress_read();
        added.add(vec![1], false);
        assert!(!added.mark_saved());
        added.add(vec![3], false);
        assert_eq!((added.into_inputs(), restored), (vec![vec![1].into(), vec![3].into()], progress));
    }
}
