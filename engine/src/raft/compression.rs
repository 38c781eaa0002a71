//! Compresses the log entries that a leader sends. It sends each entry to every member, so in a large cluster they are
//! most of its traffic.
//!
//! From log level 7 on, a frame of log entries may be the byte `c1`, a 32-bit length and an LZ4 block.

use std::borrow::Cow;
use std::io;

use crate::limits::MAX_FRAME_BYTES;

/// Starts a compressed frame. No MessagePack value starts with this byte.
const MARKER: u8 = 0xc1;
/// A shorter frame has too few repetitions.
const MIN_BYTES: usize = 512;

/// Compresses a frame if `is_wanted` returns true and that makes it shorter.
pub(super) fn compress(frame: Vec<u8>, is_wanted: impl FnOnce() -> bool) -> Vec<u8> {
    if !(MIN_BYTES..=MAX_FRAME_BYTES).contains(&frame.len()) || !is_wanted() {
        return frame;
    }
    let compressed = [&[MARKER], &lz4_flex::block::compress_prepend_size(&frame)[..]].concat();
    if compressed.len() < frame.len() { compressed } else { frame }
}

/// Accepts both forms of a frame.
pub(super) fn decompress(frame: &[u8]) -> io::Result<Cow<'_, [u8]>> {
    let Some(compressed) = frame.strip_prefix(&[MARKER]) else { return Ok(frame.into()) };
    let (length, block) = lz4_flex::block::uncompressed_size(compressed).map_err(io::Error::other)?;
    if length > MAX_FRAME_BYTES {
        return Err(io::Error::other("the compressed log entries exceed the size limit"));
    }
    Ok(lz4_flex::block::decompress(block, length).map_err(io::Error::other)?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_read_back_in_either_form() {
        let frame = b"\x94standin.value".repeat(100);
        let compressed = compress(frame.clone(), || true);
        assert!(compressed.len() < frame.len() / 4);
        assert_eq!(decompress(&compressed).unwrap(), frame);
        assert_eq!(compress(frame.clone(), || false), frame);
        assert_eq!(decompress(&frame).unwrap(), frame);
    }

    #[test]
    fn a_truncated_or_oversized_frame_is_refused() {
        let compressed = compress(vec![1; 1000], || true);
        for bad in
            [&compressed[..3], &compressed[..compressed.len() - 1], &[MARKER, 0xff, 0xff, 0xff, 0xff, 0]]
        {
            assert!(decompress(bad).is_err(), "{bad:?}");
        }
    }
}
