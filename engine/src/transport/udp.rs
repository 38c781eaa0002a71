//! A real UDP socket on tokio that wakes a thread only for what has come.
//!
//! Whoever waits for a socket to be readable and writable is woken by each packet that leaves, too, because that makes
//! room. Hardly anybody ever waits for room; who does asks for it apart.

use std::fmt;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit, UdpSockRef, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::time::{Sleep, sleep};

use crate::limits::FULL_SOCKET_NAP;

pub(super) struct Udp {
    /// None once it is closed: its port is free then, however long connections that have ended are kept.
    readable: RwLock<Option<AsyncFd<UdpSocket>>>,
    addr: SocketAddr,
    state: UdpSocketState,
    /// The last packet found no room.
    is_full: AtomicBool,
    runtime: Handle,
}

/// Must be called on a tokio runtime.
#[expect(
    deprecated,
    reason = "its successor is unsafe, for what may give its file away; a socket that is owned cannot"
)]
fn watched(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

impl Udp {
    pub(super) fn new(socket: UdpSocket, runtime: Handle) -> io::Result<Self> {
        let _here = runtime.enter();
        // This makes it one that does not block, as tokio needs it.
        let state = UdpSocketState::new(UdpSockRef::from(&socket))?;
        let addr = socket.local_addr()?;
        let readable = RwLock::new(Some(watched(socket, Interest::READABLE)?));
        Ok(Self { readable, addr, state, is_full: AtomicBool::new(false), runtime })
    }

    fn open(&self) -> RwLockReadGuard<'_, Option<AsyncFd<UdpSocket>>> {
        self.readable.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends and receives nothing more.
    pub(super) fn close(&self) {
        let socket = self.readable.write().unwrap_or_else(PoisonError::into_inner).take();
        drop(socket);
    }
}

impl fmt::Debug for Udp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Udp({})", self.addr)
    }
}

impl AsyncUdpSocket for Udp {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Room { socket: self, writable: None, nap: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let open = self.open();
        // What cannot leave any more is lost, as on any network.
        let Some(socket) = &*open else { return Ok(()) };
        match self.state.try_send(socket.get_ref().into(), transmit) {
            Err(e) if e.kind() == ErrorKind::WouldBlock => {
                self.is_full.store(true, Ordering::Release);
                Err(e)
            }
            // The same: no way leads there now, or the packet was longer than any takes, to find that out. For as long
            // as a machine is away this may come again and again.
            Err(e) => {
                crate::debug!(to = %transmit.destination, %e, "a packet could not be sent");
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    fn poll_recv(
        &self,
        task: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let open = self.open();
        let Some(socket) = &*open else { return Poll::Pending };
        loop {
            let mut readable = ready!(socket.poll_read_ready(task))?;
            let received = readable.try_io(|socket| self.state.recv(socket.get_ref().into(), buffers, meta));
            if let Ok(received) = received {
                return Poll::Ready(received);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }
}

/// Says when a full socket has room again.
struct Room {
    socket: Arc<Udp>,
    /// The same socket under another number, while it is waited for.
    writable: Option<AsyncFd<UdpSocket>>,
    /// The wait of one who got no other number.
    nap: Option<Pin<Box<Sleep>>>,
}

impl Room {
    fn watch(&self) -> io::Result<AsyncFd<UdpSocket>> {
        match &*self.socket.open() {
            Some(socket) => watched(socket.get_ref().try_clone()?, Interest::WRITABLE),
            None => Err(ErrorKind::NotConnected.into()),
        }
    }
}

impl fmt::Debug for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket.fmt(f)
    }
}

impl UdpPoller for Room {
    fn poll_writable(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.writable.is_none() {
            if !self.socket.is_full.load(Ordering::Acquire) {
                return Poll::Ready(Ok(()));
            }
            // Whoever sends may be on another runtime.
            let socket = self.socket.clone();
            let _here = socket.runtime.enter();
            self.writable = self.watch().ok();
        }
        match &self.writable {
            Some(waits) => drop(ready!(waits.poll_write_ready(task))?),
            // An error would end the connection, and this process may only have too many files open for a moment.
            None => {
                let socket = self.socket.clone();
                let _here = socket.runtime.enter();
                ready!(self.nap.get_or_insert_with(|| Box::pin(sleep(FULL_SOCKET_NAP))).as_mut().poll(task));
            }
        }
        (self.writable, self.nap) = (None, None);
        self.socket.is_full.store(false, Ordering::Release);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    use std::fs::File;
    use std::future::poll_fn;

    #[tokio::test]
    async fn a_socket_that_was_full_is_waited_for_once() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let socket = Arc::new(Udp::new(socket, Handle::current()).unwrap());
        let mut room = socket.clone().create_io_poller();
        for is_full in [false, true, false] {
            socket.is_full.store(is_full, Ordering::Release);
            let mut polls = 0;
            let waited = poll_fn(|task| {
                polls += 1;
                room.as_mut().poll_writable(task)
            });
            waited.await.unwrap();
            assert_eq!((polls > 1, socket.is_full.load(Ordering::Acquire)), (is_full, false));
        }
    }

    #[test]
    fn a_full_socket_is_waited_for_without_another_number() {
        crate::util::isolated::in_own_process(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            setrlimit(Resource::Nofile, Rlimit { current: Some(50), ..getrlimit(Resource::Nofile) }).unwrap();
            runtime.block_on(wait_without_a_free_descriptor());
        });
    }

    async fn wait_without_a_free_descriptor() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let socket = Arc::new(Udp::new(socket, Handle::current()).unwrap());
        let mut room = socket.clone().create_io_poller();
        let taken: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
        assert!(!taken.is_empty() && socket.open().as_ref().unwrap().get_ref().try_clone().is_err());
        socket.is_full.store(true, Ordering::Release);
        poll_fn(|task| room.as_mut().poll_writable(task)).await.unwrap();
        assert!(!socket.is_full.load(Ordering::Acquire));
    }
}
