//! The socket to the script, which is this process's standard input. It has no name, so no other process can connect.

use std::io::{self, BufReader, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recv, recvmsg};
use rustix::process::{Signal, getpid, getppid, kill_process};
use standin::job::JobError;
use tokio::sync::mpsc;

use super::directory::ScriptDirectory;
use super::requests::ScriptRequest;
use super::{advice, frames};

/// Each command is one byte. The script sends this one before it starts this process.
const GREETING: u8 = b'H';
/// It has two attachments: a socket for the answers, and a file that is positioned at the frame of the call.
const REQUEST: u8 = b'Q';
const INTERRUPT: u8 = b'I';
const TERMINATE: u8 = b'T';
const QUIT: u8 = b'Z';
const PARENT_POLL: Duration = Duration::from_millis(50);

pub enum ScriptCommand {
    Request(ScriptRequest),
    /// The script has received this signal.
    Stop(Signal),
}

pub struct ScriptLink(UnixStream);

impl ScriptLink {
    pub fn accept_greeting() -> Option<Self> {
        let (socket, mut byte) = (io::stdin().as_fd().try_clone_to_owned().ok()?, [0]);
        recv(&socket, &mut byte, RecvFlags::DONTWAIT).ok()?;
        (byte == [GREETING]).then(|| Self(socket.into()))
    }

    /// Says whether the job has one process, and gives the directory that the script should delete after a success.
    pub fn report_start(&self, start: Result<Option<&ScriptDirectory>, &JobError>) -> io::Result<()> {
        let (kind, number, body) = match start {
            Err(error) => (frames::ERROR, error.exit_status(), advice::describe(error).into_bytes()),
            Ok(Some(own)) if own.is_default => {
                (frames::DONE, 1, own.job.dir.as_os_str().as_encoded_bytes().into())
            }
            Ok(own) => (frames::DONE, own.is_some().into(), vec![]),
        };
        (&self.0).write_all(&[frames::header(kind, number.into(), &body), body].concat())
    }

    /// Returns the commands, which end when the script quits. If the script dies, so does this process.
    pub fn listen(&self) -> io::Result<mpsc::Receiver<ScriptCommand>> {
        let (socket, parent) = (self.0.try_clone()?, getppid());
        socket.set_read_timeout(Some(PARENT_POLL))?;
        let (sender, commands) = mpsc::channel(1);
        let work = move || {
            let mut sender = Some(sender);
            // A fork of the script can keep the socket open.
            while getppid() == parent {
                let command = match receive(&socket) {
                    Err(Errno::AGAIN | Errno::INTR) => continue,
                    Ok((Some(REQUEST), files)) => read_request(files).map(ScriptCommand::Request),
                    Ok((Some(INTERRUPT), _)) => Some(ScriptCommand::Stop(Signal::INT)),
                    Ok((Some(TERMINATE), _)) => Some(ScriptCommand::Stop(Signal::TERM)),
                    Ok((Some(QUIT), _)) => sender.take().and(None),
                    Ok(_) | Err(_) => break,
                };
                command.zip(sender.as_ref()).map(|(command, sender)| sender.blocking_send(command));
            }
            let _ = kill_process(getpid(), Signal::KILL);
        };
        std::thread::Builder::new().name("script".into()).spawn(work)?;
        Ok(commands)
    }
}

/// Returns the next command, or `None` at the end, with its files.
fn receive(socket: &UnixStream) -> Result<(Option<u8>, Vec<OwnedFd>), Errno> {
    let (mut space, mut byte) = ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))], [0]);
    let mut attached = RecvAncillaryBuffer::new(&mut space);
    #[cfg(target_os = "linux")]
    let flags = RecvFlags::CMSG_CLOEXEC;
    #[cfg(not(target_os = "linux"))]
    let flags = RecvFlags::empty();
    let length = recvmsg(socket, &mut [IoSliceMut::new(&mut byte)], &mut attached, flags)?.bytes;
    let mut files = vec![];
    for message in attached.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            files.extend(received);
        }
    }
    files.iter().try_for_each(|file| fcntl_setfd(file, FdFlags::CLOEXEC))?;
    Ok(((length == 1).then_some(byte[0]), files))
}

/// The script has written the whole request into a file, so this never waits for it.
fn read_request(files: Vec<OwnedFd>) -> Option<ScriptRequest> {
    let [answers, file] = <[OwnedFd; 2]>::try_from(files).ok()?;
    let file = std::fs::File::from(file);
    let mut source = BufReader::new(&file);
    let call = frames::read(&mut source);
    Some(ScriptRequest::new(call, answers.into(), file))
}
