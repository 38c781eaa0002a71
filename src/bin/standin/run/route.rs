//! Reaches a job's cluster: directly if that works, and otherwise through ssh.
//!
//! Each host gets a UDP port on this machine, whose datagrams travel through an ssh session to the relay in the host's
//! peer. The client and the peer speak the usual protocol, so every command works in both ways.

use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use standin::Client;
use standin::client::ConnectError;
use standin::identity::Identity;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::hosts::HostEntry;
use super::ssh::{HostScript, SshClient, SshSession, SshSettings};

/// The direct route gets this long before any login.
const HEAD_START: Duration = Duration::from_secs(1);
/// A session ends when its peer has been silent for this long. The client's next datagram opens another.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const RELOGIN_DELAY: Duration = Duration::from_secs(2);

/// What another command on this machine needs in order to reach a job's hosts.
#[derive(Clone, Serialize, Deserialize)]
pub struct HostAccess {
    pub id: String,
    pub ssh: SshSettings,
    pub hosts: Vec<HostEntry>,
    /// The absolute path of the file that has listed them.
    pub hosts_file: std::ffi::OsString,
}

impl HostAccess {
    /// The ends of a file in the job's directory, from each host that has it and answers in time.
    pub async fn read_file(&self, path: &str, max_bytes: u64) -> Vec<(String, Vec<u8>)> {
        let ssh = SshClient::new(self.ssh.clone());
        let read = async |host: &HostEntry| {
            let script = HostScript::of(["send_file", path, &max_bytes.to_string()]);
            let mut session = ssh.open(host, &self.id, script).await.ok()?;
            let length = session.next_reply().await.ok()??.rsplit(' ').next()?.parse::<u64>().ok()?;
            let mut bytes = vec![];
            super::files::receive(&mut session, length.min(max_bytes), &mut bytes).await.ok()?;
            Some((host.label(), bytes))
        };
        futures_util::future::join_all(self.hosts.iter().map(read)).await.into_iter().flatten().collect()
    }
}

pub struct ClusterRoute {
    direct: Vec<String>,
    /// The client, the job's id, and the hosts whose relays may be used.
    relays: Option<(Rc<SshClient>, String, Vec<HostEntry>)>,
}

pub struct ClusterConnection {
    pub client: Client,
    _relays: JoinSet<()>,
}

impl ClusterRoute {
    pub fn direct(addresses: &[impl ToString]) -> Self {
        Self { direct: addresses.iter().map(ToString::to_string).collect(), relays: None }
    }

    pub fn or_through(self, ssh: Rc<SshClient>, id: &str, hosts: Vec<HostEntry>) -> Self {
        Self { relays: (!hosts.is_empty()).then(|| (ssh, id.into(), hosts)), ..self }
    }

    pub fn or_with(self, access: HostAccess) -> Self {
        self.or_through(Rc::new(SshClient::new(access.ssh)), &access.id, access.hosts)
    }

    pub fn has_relays(&self) -> bool {
        self.relays.is_some()
    }

    /// Must be called within a `LocalSet`.
    pub async fn connect(&self, identity: Identity) -> Result<ClusterConnection, ConnectError> {
        let direct = async {
            let client = Client::connect(identity.clone(), &self.direct).await?;
            Ok(ClusterConnection { client, _relays: JoinSet::new() })
        };
        let Some((ssh, id, hosts)) = &self.relays else { return direct.await };
        let relayed = async {
            sleep(HEAD_START).await;
            let (mut relays, mut ports) = (JoinSet::new(), vec![]);
            for host in hosts {
                let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.ok()?;
                ports.push(socket.local_addr().ok()?);
                relays.spawn_local(relay(socket, ssh.clone(), id.clone(), host.clone()));
            }
            let client = match Client::connect(identity.clone(), &ports).await {
                // The wait for that connection has used most of the client's time.
                Err(_) if ssh.has_bypassed_shared_connection() => {
                    Client::connect(identity.clone(), &ports).await
                }
                connected => connected,
            }
            .ok()?;
            Some(ClusterConnection { client, _relays: relays })
        };
        let (mut direct, mut relayed) = (std::pin::pin!(direct), std::pin::pin!(relayed));
        tokio::select! {
            connected = &mut direct => match connected {
                Ok(connection) => Ok(connection),
                Err(error) => relayed.await.ok_or(error),
            },
            connected = &mut relayed => match connected {
                Some(connection) => Ok(connection),
                None => direct.await,
            },
        }
    }
}

/// Logs in whenever the client has something to send.
async fn relay(socket: UdpSocket, ssh: Rc<SshClient>, id: String, host: HostEntry) {
    while let Ok(client) = socket.peek_sender().await {
        if let Ok(mut session) = ssh.open(&host, &id, HostScript::of(["relay"])).await
            && let Ok(Some(_)) = session.next_reply().await
        {
            carry(&socket, client, &mut session).await;
        }
        // These are outdated, and must not cause a login if the client has turned to another host.
        while socket.try_recv(&mut [0]).is_ok() {}
        sleep(RELOGIN_DELAY).await;
    }
}

/// Each datagram follows its 16-bit length, and the length 0 ends the session.
async fn carry(socket: &UdpSocket, client: SocketAddr, session: &mut SshSession) -> Option<()> {
    let (input, output) = session.pipes()?;
    let to_peer = async {
        let mut datagram = vec![0; u16::MAX.into()];
        loop {
            if let (length @ 1.., from) = socket.recv_from(&mut datagram).await.ok()?
                && from == client
            {
                input
                    .write_all(&[&(length as u16).to_be_bytes(), &datagram[..length]].concat())
                    .await
                    .ok()?;
            }
        }
    };
    let to_client = async {
        let mut datagram = vec![0; u16::MAX.into()];
        while let length @ 1.. = timeout(IDLE_TIMEOUT, output.read_u16()).await.ok()?.ok()? {
            let datagram = &mut datagram[..length.into()];
            timeout(IDLE_TIMEOUT, output.read_exact(datagram)).await.ok()?.ok()?;
            socket.send_to(datagram, client).await.ok()?;
        }
        None
    };
    tokio::select! {
        ended = to_peer => ended,
        ended = to_client => ended,
    }
}
