//! The messages between this process, its script and its workers. `_frames.py` is the other end.

use std::io::{self, IoSlice, Read};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::os::unix::net::UnixStream;

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

pub const HEADER_BYTES: usize = 17;
/// The library's limit for a result or for progress.
const MAX_BODY_BYTES: u64 = 2 << 30;

/// To the script: the index and the pickle of a result. From a worker: the pickle. To a worker: the
/// pickle of a stored value.
pub const RESULT: u8 = b'R';
/// To the script: the index and the description of a failed task. From a worker: the error of an attempt. A null byte
/// and the encoded exception may follow either.
pub const FAILURE: u8 = b'F';
/// To the script: an exit status, and why the request has failed.
pub const ERROR: u8 = b'E';
/// To the script: the request is complete, or the job has started.
pub const DONE: u8 = b'D';
/// To a worker: later tasks belong to the stage in the attached file.
pub const STAGE: u8 = b'S';
/// To a worker: the stage has ended.
pub const RELEASE: u8 = b'U';
/// To a worker: the index of a task, and its saved progress, if any.
pub const TASK: u8 = b'T';
/// From a worker: the pickle of the task's progress.
pub const PROGRESS: u8 = b'P';
/// From a worker: the names of the files in the task's input, each followed by a null byte.
pub const FILES: u8 = b'N';
/// From a worker: the same, for the files that the task has opened only to read them.
pub const OPENED: u8 = b'O';
/// From a worker: the bits of the fraction that is done, in place of the number.
pub const FRACTION: u8 = b'%';
/// From a worker: an error that no retry can correct.
pub const PERMANENT: u8 = b'X';
/// From a worker: an error that is a lack of memory.
pub const SHORTAGE: u8 = b'M';
/// From a worker, before its answer: it must get no further task.
pub const RETIRING: u8 = b'Y';
/// From a worker: a signal has stopped the task.
pub const CANCELLED: u8 = b'C';
/// From a worker: the length of a pickle, that pickle and the locations of its handles. To a worker: the size and the
/// location of the value that was stored.
pub const STORE: u8 = b'W';
/// From a worker: the locations of the values that it needs.
pub const FETCH: u8 = b'G';
/// To the script: the number of a step that it should run, the round as eight bytes, and the pickle of the state.
pub const STEP: u8 = b'L';

pub struct PythonFrame {
    pub kind: u8,
    pub number: u64,
    pub body: Vec<u8>,
}

pub fn header(kind: u8, number: u64, body: &[u8]) -> Vec<u8> {
    [&[kind][..], &number.to_le_bytes(), &(body.len() as u64).to_le_bytes()].concat()
}

/// Allocates only for the bytes that arrive.
pub fn read(source: &mut impl Read) -> io::Result<PythonFrame> {
    let (mut kind, mut number, mut length) = ([0], [0; 8], [0; 8]);
    for field in [&mut kind[..], &mut number, &mut length] {
        source.read_exact(field)?;
    }
    let (length, mut body) = (u64::from_le_bytes(length), vec![]);
    if length > MAX_BODY_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a value exceeds 2 GiB"));
    }
    if (source.take(length).read_to_end(&mut body)? as u64) < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(PythonFrame { kind: kind[0], number: u64::from_le_bytes(number), body })
}

/// Sends a frame without a body to a socket whose buffer is empty.
pub fn send_with_file(socket: &UnixStream, kind: u8, file: BorrowedFd<'_>) -> io::Result<()> {
    let (mut space, files) = ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], [file]);
    let mut attachment = SendAncillaryBuffer::new(&mut space);
    attachment.push(SendAncillaryMessage::ScmRights(&files));
    let sent = sendmsg(socket, &[IoSlice::new(&header(kind, 0, &[]))], &mut attachment, SendFlags::empty())?;
    if sent == HEADER_BYTES { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_or_oversized_frame_is_an_error() {
        let whole = [header(RESULT, 7, b"abc"), b"abc".to_vec()].concat();
        let frame = read(&mut &whole[..]).unwrap();
        assert_eq!((frame.kind, frame.number, &frame.body[..]), (RESULT, 7, &b"abc"[..]));
        for length in 0..whole.len() {
            assert!(read(&mut &whole[..length]).is_err(), "{length}");
        }
        assert!(read(&mut io::repeat(0xff)).is_err_and(|e| e.kind() == io::ErrorKind::InvalidData));
    }
}
