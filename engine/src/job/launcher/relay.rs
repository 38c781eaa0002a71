//! Carries a client's datagrams between two named pipes and this peer's client port.
//!
//! A shell on the host connects the pipes to an ssh session, and announces them on the pipe `requests`. The client
//! still authenticates itself to the peer, so the relay grants no access. Each datagram follows its 16-bit length, and
//! the length 0 ends the session.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UdpSocket;
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Further sessions get no answer, so their clients try another host.
const MAX_SESSIONS: usize = 64;
/// The shell of a dead ssh connection keeps its pipes open until TCP gives up.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_REQUEST_BYTES: u64 = 32;

/// With both ends open, neither the call nor a later read depends on whether the shell has opened the pipe.
fn open_both_ends(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}

/// Does nothing if the launcher has created no pipes in `dir`.
pub(super) async fn serve(dir: PathBuf, clients: SocketAddr) {
    let Ok(requests) = open_both_ends(&dir.join("requests")).and_then(Receiver::from_file) else { return };
    let (mut requests, mut sessions) = (BufReader::new(requests), JoinSet::new());
    loop {
        let mut line = vec![];
        let Ok(1..) = (&mut requests).take(MAX_REQUEST_BYTES).read_until(b'\n', &mut line).await else {
            return;
        };
        while sessions.try_join_next().is_some() {}
        let number = String::from_utf8_lossy(&line).trim().parse::<u32>();
        if let Some(number) = number.ok().filter(|_| sessions.len() < MAX_SESSIONS) {
            sessions.spawn(carry(dir.join(number.to_string()), clients));
        }
    }
}

async fn carry(pipes: PathBuf, mut clients: SocketAddr) -> io::Result<()> {
    if clients.ip().is_unspecified() {
        clients.set_ip(if clients.is_ipv4() {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    let mut output = Sender::from_file(open_both_ends(&pipes.with_extension("out"))?)?;
    let mut input = BufReader::new(Receiver::from_file(open_both_ends(&pipes.with_extension("in"))?)?);
    let socket = UdpSocket::bind((clients.ip(), 0)).await?;
    let to_peer = async {
        let mut datagram = vec![0; u16::MAX.into()];
        while let length @ 1.. = timeout(IDLE_TIMEOUT, input.read_u16()).await?? {
            let datagram = &mut datagram[..length.into()];
            timeout(IDLE_TIMEOUT, input.read_exact(datagram)).await??;
            // QUIC repeats what is lost.
            drop(socket.send_to(datagram, clients).await);
        }
        Ok(())
    };
    let to_client = async {
        let mut datagram = vec![0; u16::MAX.into()];
        loop {
            if let (length @ 1.., from) = socket.recv_from(&mut datagram).await?
                && from.port() == clients.port()
            {
                output.write_all(&[&(length as u16).to_be_bytes(), &datagram[..length]].concat()).await?;
            }
        }
    };
    tokio::select! {
        biased;
        ended = to_peer => ended,
        failed = to_client => failed,
    }
}
