//! Frames on a stream: a big-endian u32 length, then so many bytes.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::limits::{
    MAX_CLIENT_BYTES, READ_AHEAD_BYTES, STREAM_IDLE_DEADLINE, WRITE_COALESCE_BYTES, ZERO_COPY_BYTES,
};

const LENGTH_BYTES: usize = 4;
/// So much at least is read at once.
const READ_BYTES: usize = 16 << 10;
/// The buffer of a long frame grows by at most this multiple of what has arrived.
const MAX_GROWTH: usize = 7;

/// Why no further frame can be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("a frame of {0} bytes exceeds the size limit")]
    TooLarge(usize),
    #[error("the stream ended inside a frame")]
    Truncated,
    #[error("invalid frame contents")]
    Malformed,
    #[error("{0}")]
    Io(String),
}

impl FrameError {
    /// Whether the other end broke the rules, as opposed to having gone away.
    pub(crate) fn is_malformed(&self) -> bool {
        !matches!(self, FrameError::Io(_))
    }
}

/// Reads frames of at most `limit` bytes.
#[derive(Debug)]
pub(crate) struct FrameReader<R> {
    inner: R,
    buffer: BytesMut,
    limit: usize,
    /// Where it shares the room for long frames with others.
    shared: Option<LongFrameRoom>,
}

/// See [`FrameReader::sharing`].
#[derive(Debug)]
struct LongFrameRoom {
    room: Arc<Semaphore>,
    /// For the frame that is being read.
    taken: Option<OwnedSemaphorePermit>,
}

/// Room for frames of [`MAX_CLIENT_BYTES`] together.
pub(crate) fn room_for_long_frames() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(MAX_CLIENT_BYTES / READ_BYTES))
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(inner: R, limit: usize) -> Self {
        Self { inner, buffer: BytesMut::new(), limit, shared: None }
    }

    pub(super) fn get_mut(&mut self) -> &mut R {
        &mut self.inner
    }

    /// Begins to read no long frame before there is room for all of it, if that is shared with others. Who does not go
    /// on with one loses the room, and the stream.
    pub(crate) fn sharing(self, room: Option<Arc<Semaphore>>) -> Self {
        Self { shared: room.map(|room| LongFrameRoom { room, taken: None }), ..self }
    }

    pub(crate) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// The next frame, or none if the stream ended between two. Cancelling loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        loop {
            if let Some(frame) = self.take_frame()? {
                return Ok(Some(frame));
            }
            self.make_room();
            let length = self.missing();
            let read = match &mut self.shared {
                Some(shared) if length > READ_BYTES || shared.taken.is_some() => {
                    shared.take(length).await?;
                    let read = timeout(STREAM_IDLE_DEADLINE, self.inner.read_buf(&mut self.buffer)).await;
                    read.map_err(|_| {
                        FrameError::Io("timed out waiting for the rest of a large frame".into())
                    })?
                }
                _ => self.inner.read_buf(&mut self.buffer).await,
            };
            match read.map_err(|e| FrameError::Io(e.to_string()))? {
                0 if self.buffer.is_empty() => return Ok(None),
                0 => return Err(FrameError::Truncated),
                _ => {}
            }
        }
    }

    /// The buffer grows with what has arrived, not with what a length claims will. Each step copies it, so a long frame
    /// takes few steps.
    fn make_room(&mut self) {
        let (missing, arrived) = (self.missing(), self.buffer.len());
        if arrived < READ_AHEAD_BYTES {
            self.buffer.reserve(missing.clamp(READ_BYTES, READ_AHEAD_BYTES));
        } else if arrived == self.buffer.capacity() {
            self.buffer.reserve(missing.min(arrived.saturating_mul(MAX_GROWTH)));
        }
    }

    /// Bytes that have been read and not yet returned in a frame.
    pub(super) fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// What is still to come of the frame that has begun.
    fn missing(&self) -> usize {
        let length =
            self.buffer.first_chunk::<LENGTH_BYTES>().map_or(0, |length| u32::from_be_bytes(*length));
        (length as usize).saturating_add(LENGTH_BYTES).saturating_sub(self.buffer.len())
    }

    /// The next frame, if all of it has been read already.
    pub(crate) fn take_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(length) = self.buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        if length > self.limit {
            return Err(FrameError::TooLarge(length));
        }
        if self.buffer.len() - LENGTH_BYTES < length {
            return Ok(None);
        }
        self.buffer.advance(LENGTH_BYTES);
        if let Some(shared) = &mut self.shared {
            shared.taken = None;
        }
        let frame = self.buffer.split_to(length).freeze();
        // What is left of its buffer would keep all the memory of a long frame until the next one comes.
        if length > if self.shared.is_some() { READ_BYTES } else { READ_AHEAD_BYTES } {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        Ok(Some(frame))
    }
}

impl LongFrameRoom {
    /// Waits for room, unless it has some for the frame that has begun.
    async fn take(&mut self, bytes: usize) -> Result<(), FrameError> {
        if self.taken.is_none() {
            let parts = u32::try_from(bytes.div_ceil(READ_BYTES)).unwrap_or(u32::MAX);
            let taken = self.room.clone().acquire_many_owned(parts).await;
            self.taken = Some(taken.map_err(|e| FrameError::Io(e.to_string()))?);
        }
        Ok(())
    }
}

/// Frames that leave in one write. Small ones are copied together, large ones may be passed on as they are.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    done: Vec<Bytes>,
    tail: BytesMut,
    size: usize,
}

impl Batch {
    /// Adds one frame that consists of `head` and `body`, and copies it. The caller has checked its size.
    pub(crate) fn push(&mut self, head: &[u8], body: &[u8]) {
        self.begin(head, body.len());
        self.tail.put_slice(body);
    }

    /// The same, but a long body is passed on as it is. Returns what was copied, to be dropped where that is best.
    pub(crate) fn push_own<B: AsRef<[u8]> + Into<Bytes>>(&mut self, head: &[u8], body: B) -> Option<B> {
        let length = body.as_ref().len();
        if length < ZERO_COPY_BYTES {
            self.push(head, body.as_ref());
            return Some(body);
        }
        self.begin(head, length);
        self.done.push(self.tail.split().freeze());
        self.done.push(body.into());
        None
    }

    fn begin(&mut self, head: &[u8], body: usize) {
        let length = head.len() + body;
        self.tail.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
        self.tail.put_slice(head);
        self.size += LENGTH_BYTES + length;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.size == 0
    }

    pub(crate) fn is_full(&self) -> bool {
        self.size >= WRITE_COALESCE_BYTES
    }

    /// Everything pushed so far, in order.
    pub(crate) fn take(&mut self) -> Vec<Bytes> {
        if !self.tail.is_empty() {
            self.done.push(self.tail.split().freeze());
        }
        self.size = 0;
        std::mem::take(&mut self.done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    async fn read_all(wire: &[u8], limit: usize) -> (Vec<Bytes>, Result<(), FrameError>) {
        let (mut reader, mut frames) = (FrameReader::new(wire, limit), Vec::new());
        loop {
            match reader.next().await {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => return (frames, Ok(())),
                Err(e) => return (frames, Err(e)),
            }
        }
    }

    fn wire(bodies: &[Bytes]) -> Vec<u8> {
        let mut batch = Batch::default();
        bodies.iter().for_each(|body| drop(batch.push_own(b"head", body.clone())));
        batch.take().concat()
    }

    #[tokio::test]
    async fn what_a_batch_writes_a_reader_reads_whatever_the_sizes() {
        let bodies: Vec<Bytes> = [0, 1, 5, ZERO_COPY_BYTES - 1, ZERO_COPY_BYTES, 3 * READ_BYTES, 2]
            .map(|n| Bytes::from(vec![n as u8; n]))
            .to_vec();
        let (frames, end) = read_all(&wire(&bodies), 1 << 20).await;
        assert_eq!(end, Ok(()));
        let heads = frames.iter().map(|f| &f[..4]).collect::<Vec<_>>();
        assert_eq!(heads, vec![b"head"; bodies.len()]);
        assert_eq!(frames.iter().map(|f| f.slice(4..)).collect::<Vec<_>>(), bodies);
    }

    #[tokio::test(start_paused = true)]
    async fn long_frames_share_their_room_and_who_does_not_go_on_loses_it() {
        let room = Arc::new(Semaphore::new(4));
        let (short, long) = (Bytes::from(vec![1; 9]), Bytes::from(vec![2; 3 * READ_BYTES]));
        let frames = wire(&[short.clone(), long.clone()]);
        let reader = |stream| FrameReader::new(stream, 1 << 20).sharing(Some(room.clone()));
        // One begins, and stops in the middle.
        let (mut slow, stream) = tokio::io::duplex(1 << 20);
        slow.write_all(&frames[..frames.len() - 1]).await.unwrap();
        let mut stalled = reader(stream);
        assert_eq!(stalled.next().await.unwrap().unwrap().slice(4..), short);
        let (mut quick, stream) = tokio::io::duplex(1 << 20);
        quick.write_all(&frames).await.unwrap();
        let mut other = reader(stream);
        assert_eq!(other.next().await.unwrap().unwrap().slice(4..), short, "short ones need no room");
        let begin = tokio::time::Instant::now();
        let (stalled, read) = tokio::join!(
            async {
                let ended = stalled.next().await;
                drop(stalled);
                ended
            },
            other.next()
        );
        assert!(matches!(stalled, Err(FrameError::Io(_))), "{stalled:?}");
        assert_eq!(read.unwrap().unwrap().slice(4..), long);
        assert!(begin.elapsed() >= STREAM_IDLE_DEADLINE && room.available_permits() == 4);
    }

    #[tokio::test]
    async fn the_memory_of_a_long_frame_is_nobody_elses() {
        let frames = wire(&[vec![1; 2 * READ_AHEAD_BYTES].into(), Bytes::from_static(b"more")]);
        for cut in [frames.len(), frames.len() - 1, frames.len() - 12] {
            let (stream, mut sender) = tokio::io::duplex(1 << 20);
            sender.write_all(&frames[..cut]).await.unwrap();
            let mut reader = FrameReader::new(stream, 1 << 20);
            let long = reader.next().await.unwrap().unwrap();
            assert!(long.is_unique(), "its reader keeps it");
            sender.write_all(&frames[cut..]).await.unwrap();
            assert_eq!(reader.next().await.unwrap().unwrap(), "headmore");
        }
    }

    #[tokio::test]
    async fn a_cut_stream_is_truncated_and_an_oversized_length_is_refused_before_its_bytes_come() {
        let whole = wire(&[Bytes::from_static(b"abc"), Bytes::from_static(b"def")]);
        for cut in 1..whole.len() {
            let (frames, end) = read_all(&whole[..cut], 1 << 20).await;
            let clean = cut == whole.len() / 2;
            assert_eq!(end, if clean { Ok(()) } else { Err(FrameError::Truncated) }, "{cut}");
            assert_eq!(frames.len(), usize::from(cut >= whole.len() / 2));
        }
        let (_, end) = read_all(&u32::MAX.to_be_bytes(), 1 << 20).await;
        assert_eq!(end, Err(FrameError::TooLarge(u32::MAX as usize)));
        assert!(end.is_err_and(|e| e.is_malformed()));
    }
}
