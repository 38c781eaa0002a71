//! Keeps the buffer of a large checkpoint for the next one.
//!
//! The allocator returns such a buffer to the operating system. Faulting its pages in again takes several times as long
//! as encoding into them, and the actor is paused meanwhile.

use bytes::Bytes;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;

use crate::util::lock::lock;

/// glibc's allocator reuses smaller buffers itself.
const MIN_BYTES: usize = 32 << 20;
/// A buffer is freed if no checkpoint has taken it for this long.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// At most one buffer, and since when it has been unused.
type BufferSlot = Mutex<Option<(Vec<u8>, Instant)>>;

/// The spare buffer of one peer.
#[derive(Default)]
pub(crate) struct SpareBuffer(Arc<BufferSlot>);

/// An encoded state whose buffer becomes the spare one when the last reference to it is dropped.
struct Recycled {
    bytes: Vec<u8>,
    slot: Weak<BufferSlot>,
}

impl AsRef<[u8]> for Recycled {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Recycled {
    fn drop(&mut self) {
        let Some(slot) = self.slot.upgrade() else { return };
        let replaced = lock(&slot).replace((std::mem::take(&mut self.bytes), Instant::now()));
        drop(replaced);
    }
}

impl SpareBuffer {
    /// Shares an encoded state without copying it.
    pub(crate) fn share(&self, bytes: Vec<u8>) -> Bytes {
        if bytes.len() < MIN_BYTES {
            return bytes.into();
        }
        Bytes::from_owner(Recycled { bytes, slot: Arc::downgrade(&self.0) })
    }

    /// Returns an empty buffer for a state of about `expected` bytes. It has no capacity if there is no spare one.
    pub(crate) fn take(&self, expected: usize) -> Vec<u8> {
        if expected < MIN_BYTES {
            return Vec::new();
        }
        let Some((mut bytes, _)) = lock(&self.0).take() else { return Vec::new() };
        bytes.clear();
        bytes.shrink_to(expected);
        bytes
    }

    /// Removes a buffer that has been unused for too long. The caller frees it on a thread that may block.
    pub(super) fn take_expired(&self) -> Option<Vec<u8>> {
        lock(&self.0).take_if(|(_, since)| since.elapsed() >= KEPT_FOR).map(|(bytes, _)| bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_only_after_its_last_slice_is_dropped() {
        let spare = SpareBuffer::default();
        let chunk = spare.share(vec![7; MIN_BYTES]).slice(..10);
        assert_eq!(spare.take(MIN_BYTES).capacity(), 0);
        let address = chunk.as_ptr();
        drop(chunk);
        assert_eq!(spare.take(MIN_BYTES - 1).capacity(), 0, "a small state leaves it to a large one");
        let reused = spare.take(MIN_BYTES);
        assert_eq!((reused.as_ptr(), reused.len(), reused.capacity()), (address, 0, MIN_BYTES));
        assert_eq!(spare.take(MIN_BYTES).capacity(), 0);
    }

    #[test]
    fn a_smaller_state_does_not_keep_the_memory_of_a_larger_one() {
        let spare = SpareBuffer::default();
        drop(spare.share(vec![0; 4 * MIN_BYTES]));
        assert_eq!(spare.take(MIN_BYTES).capacity(), MIN_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unused_buffer_expires() {
        let spare = SpareBuffer::default();
        drop(spare.share(vec![0; MIN_BYTES]));
        assert!(spare.take_expired().is_none());
        tokio::time::advance(KEPT_FOR).await;
        assert!(spare.take_expired().is_some());
        assert_eq!(spare.take(MIN_BYTES).capacity(), 0);
    }
}
