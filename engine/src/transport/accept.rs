//! Who may come in: the acceptor's half of a connection, up to the accepted hello.

use std::pin::pin;
use std::sync::{Arc, Mutex};

use quinn::{Connection, ConnectionError, Incoming, SendStream, TransportErrorCode, WriteError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::id::NodeId;
use crate::identity::{CertificateName, Role};
use crate::limits::{HANDSHAKE_DEADLINE, MAX_HELLO_BYTES};
use crate::task::join_all;
use crate::transport::accepted_connection::{self, Lanes};
use crate::transport::counters::bump;
use crate::transport::distrust;
use crate::transport::endpoint::EndpointState;
use crate::transport::frame::{Batch, FrameReader};
use crate::transport::port::Port;
use crate::transport::request::Remote;
use crate::transport::tls::holder_name;
use crate::transport::wire::{CLOSE_DONE, Hello, Refusal, TAG_HELLO};
use crate::util::collections::VecMap;
use crate::util::lock::lock;

/// The connections that were accepted and still stand.
#[derive(Default)]
pub(super) struct Accepted(Mutex<VecMap<u64, AcceptedConnection>>);

struct AcceptedConnection {
    connection: Connection,
    remote: Arc<Remote>,
    lanes: Arc<Lanes>,
}

impl Accepted {
    pub(super) fn len(&self) -> usize {
        lock(&self.0).len()
    }

    fn count_of(&self, node: &NodeId) -> usize {
        lock(&self.0).values().filter(|entry| entry.remote.hello.node_id == *node).count()
    }

    fn insert(&self, connection: &Connection, remote: &Arc<Remote>, lanes: &Arc<Lanes>) -> u64 {
        let mut all = lock(&self.0);
        let id = all.last().map_or(0, |(last, _)| last + 1);
        let (connection, remote, lanes) = (connection.clone(), remote.clone(), lanes.clone());
        all.insert(id, AcceptedConnection { connection, remote, lanes });
        id
    }

    fn remove(&self, id: u64) {
        lock(&self.0).remove(&id);
    }

    /// Whose connections stand, of some of those with a place in the cluster.
    #[cfg(feature = "testing")]
    pub(super) fn those(
        &self,
        are: impl Fn(&NodeId, crate::id::Incarnation) -> bool,
    ) -> Vec<(NodeId, crate::id::Incarnation)> {
        let who = |entry: &AcceptedConnection| {
            let hello = &entry.remote.hello;
            let life = hello.incarnation.filter(|life| are(&hello.node_id, *life))?;
            entry.connection.close_reason().is_none().then(|| (hello.node_id.clone(), life))
        };
        lock(&self.0).values().filter_map(who).collect()
    }

    /// Who is at the other ends.
    #[cfg(feature = "testing")]
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        lock(&self.0).values().map(|entry| entry.remote.hello.node_id.clone()).collect()
    }

    pub(super) fn connections(&self) -> Vec<Connection> {
        lock(&self.0).values().map(|entry| entry.connection.clone()).collect()
    }

    /// Waits until every call that came was answered, and its caller has the answer.
    pub(super) async fn end_calls(&self) {
        let lanes: Vec<_> = lock(&self.0).values().map(|entry| entry.lanes.clone()).collect();
        join_all(lanes.iter().map(|lanes| lanes.end_calls())).await;
    }

    /// The connections of one node, with who is at the other end.
    pub(super) fn of(&self, node: &NodeId) -> Vec<(Connection, Arc<Remote>)> {
        let all = lock(&self.0);
        let from = all.values().filter(|entry| entry.remote.hello.node_id == *node);
        from.map(|entry| (entry.connection.clone(), entry.remote.clone())).collect()
    }
}

/// Takes connections until the endpoint closes.
pub(super) async fn run(shared: Arc<EndpointState>) {
    let limits = shared.port.limits();
    let handshakes = Arc::new(Semaphore::new(limits.handshakes));
    loop {
        if shared.port == Port::Clients {
            // They may come by the thousand, and wait for their turn. Peers are few: one that is refused tries again.
            drop(handshakes.acquire().await);
        }
        let Some(incoming) = shared.endpoint.accept().await else { return };
        if shared.is_closed() {
            incoming.refuse();
            continue;
        }
        let under_way = limits.handshakes - handshakes.available_permits();
        // Half full: whoever comes now has to show that its address is its own before it costs anything.
        if under_way > limits.handshakes / 2 && incoming.may_retry() {
            let _ = incoming.retry();
            continue;
        }
        match handshakes.clone().try_acquire_owned() {
            Ok(permit) if shared.accepted.len() + under_way < limits.connections => {
                shared.runtime.spawn(welcome(shared.clone(), incoming, permit));
            }
            _ => {
                shared.counters.refused(&Refusal::Overloaded);
                incoming.refuse();
            }
        }
    }
}

async fn welcome(shared: Arc<EndpointState>, incoming: Incoming, permit: OwnedSemaphorePermit) {
    let from = incoming.remote_address();
    let judged_by = shared.credentials.number();
    let greeted = match timeout(HANDSHAKE_DEADLINE, greet(&shared, incoming)).await {
        Ok(Ok(greeted)) => greeted,
        Ok(Err(Turned::Stranger(why))) => {
            bump(&shared.counters.strangers);
            return shared.complain(from, &why);
        }
        // The releases before wire protocol 10 do not report this refusal themselves.
        Ok(Err(Turned::Refused(Refusal::Version))) if shared.port == Port::Peers => {
            let why = "the peer uses another protocol version, and cannot share a cluster with this one: stop all \
                       peers of the older release, and then start the newer one on their data directories";
            return shared.complain(from, why);
        }
        Ok(Err(Turned::Refused(refusal))) => {
            return shared.complain(from, &refusal.to_string());
        }
        // It shuts down, or has found another way.
        Ok(Err(Turned::Done)) => return,
        Ok(Err(Turned::Left)) | Err(_) => {
            bump(&shared.counters.silent);
            if shared.port == Port::Clients {
                // A client dials several peers, and may exit as soon as one of them has answered.
                return crate::debug!(%from, "a client abandoned its handshake");
            }
            if shared.links.all().iter().any(|link| link.key.addr == from) {
                // A peer gives up its dial while either of the two is paused.
                return crate::debug!(%from, "a known peer abandoned its handshake");
            }
            return shared.complain(from, "it did not send its hello message in time");
        }
    };
    let (connection, remote, role) = greeted;
    drop(permit);
    if shared.port == Port::Peers {
        shared.links.heard_of(remote.hello.listen, &remote.hello.node_id);
    }
    let lanes = Arc::new(Lanes::of(role));
    let id = shared.accepted.insert(&connection, &remote, &lanes);
    bump(&shared.counters.accepted);
    shared.credentials.note_end(&remote.hello.node_id, &connection);
    // The table did not know this connection when an older life, or who is not accepted any more, was last looked for.
    if shared.credentials.number() != judged_by && !shared.credentials.accept_still(&connection) {
        shared.dismiss(&connection);
    } else if let Some(by) = shared.newest.retired(&remote.hello.node_id, remote.hello.incarnation) {
        shared.refuse(&connection, &Refusal::Retired { by });
    } else {
        let mut serving = pin!(accepted_connection::run(&shared, &connection, &remote, &lanes));
        tokio::select! {
            biased;
            () = &mut serving => {}
            // Members keep their connections, so that a missed renewal does not stop a running job.
            () = shared.credentials.until_expired(&connection), if shared.port == Port::Clients => {
                shared.dismiss(&connection);
                serving.await;
            }
        }
    }
    shared.accepted.remove(id);
}

/// Why a connection was turned away.
enum Turned {
    Stranger(String),
    Refused(Refusal),
    /// It went away by itself before its hello.
    Left,
    /// The same, as a peer does that is done.
    Done,
}

/// Why there is no connection: an end in good order, of either side, is no stranger's doing.
fn turned(e: ConnectionError) -> Turned {
    match e {
        ConnectionError::ApplicationClosed(closed) if closed.error_code == CLOSE_DONE.into() => Turned::Done,
        // QUIC replaces the application's close code with this one until the handshake is complete.
        ConnectionError::ConnectionClosed(closed)
            if closed.error_code == TransportErrorCode::APPLICATION_ERROR =>
        {
            Turned::Done
        }
        ConnectionError::LocallyClosed => Turned::Done,
        e => Turned::Stranger(distrust::explain(&e).map_or_else(|| e.to_string(), str::to_owned)),
    }
}

/// A first packet that cannot be decrypted is usually a later packet of a handshake that this side has given up.
/// Its keys do not depend on any credentials.
fn not_accepted(e: ConnectionError) -> Turned {
    match e {
        ConnectionError::TransportError(e) if e.code == TransportErrorCode::PROTOCOL_VIOLATION => {
            Turned::Done
        }
        e => turned(e),
    }
}

async fn greet(
    shared: &EndpointState,
    incoming: Incoming,
) -> Result<(Connection, Arc<Remote>, Role), Turned> {
    let connection = incoming.accept().map_err(not_accepted)?.await.map_err(turned)?;
    let (mut send, recv) = connection.accept_bi().await.map_err(turned)?;
    let name = holder_name(&connection);
    let read = read_hello(recv, shared).await;
    let (hello, role) = match read.and_then(|hello| {
        let role = admit(shared, name.as_ref(), &hello)?;
        Ok((hello, role))
    }) {
        Ok(admitted) => admitted,
        Err(_) if connection.close_reason().is_some() => return Err(Turned::Left),
        Err(refusal) => {
            shared.refuse(&connection, &refusal);
            return Err(Turned::Refused(refusal));
        }
    };
    let own = shared.port.encode_hello(&shared.hello().0);
    answer(&mut send, own).await.map_err(|e| match e {
        WriteError::ConnectionLost(e) => turned(e),
        e => Turned::Stranger(e.to_string()),
    })?;
    let addr = connection.remote_address();
    Ok((connection, Arc::new(Remote { hello, addr }), role))
}

async fn read_hello(mut recv: quinn::RecvStream, shared: &EndpointState) -> Result<Hello, Refusal> {
    let mut tag = [0; 1];
    recv.read_exact(&mut tag).await.map_err(|_| Refusal::Malformed)?;
    if tag != [TAG_HELLO] {
        return Err(Refusal::Malformed);
    }
    let frame = FrameReader::new(recv, MAX_HELLO_BYTES).next().await;
    shared.port.decode_hello(&frame.ok().flatten().ok_or(Refusal::Malformed)?, &shared.hello().0)
}

/// What whoever says this hello may do here.
fn admit(shared: &EndpointState, name: Option<&CertificateName>, hello: &Hello) -> Result<Role, Refusal> {
    shared.check_name(name, hello).map_err(|refusal| match refusal {
        Refusal::WrongCluster if shared.handler.is_cluster_tentative() => Refusal::Overloaded,
        other => other,
    })?;
    if let Some(by) = shared.newest.retired(&hello.node_id, hello.incarnation) {
        return Err(Refusal::Retired { by });
    }
    if shared.accepted.count_of(&hello.node_id) >= shared.port.limits().connections_per_name {
        return Err(Refusal::Overloaded);
    }
    shared.handler.on_hello(hello)?;
    name.and_then(CertificateName::holder).map(|(role, _)| role).ok_or(Refusal::WrongNode)
}

async fn answer(send: &mut SendStream, hello: Vec<u8>) -> Result<(), WriteError> {
    let mut batch = Batch::default();
    batch.push(&hello, &[]);
    send.write_all_chunks(&mut batch.take()).await?;
    let _ = send.finish();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_in_good_order_is_no_strangers_doing() {
        let closed = |code: u32| {
            let reason = bytes::Bytes::new();
            ConnectionError::ApplicationClosed(quinn::ApplicationClose { error_code: code.into(), reason })
        };
        assert!(matches!(turned(closed(CLOSE_DONE)), Turned::Done));
        assert!(matches!(turned(ConnectionError::LocallyClosed), Turned::Done), "this peer shuts down");
        assert!(matches!(turned(closed(CLOSE_DONE + 1)), Turned::Stranger(_)));
        assert!(matches!(turned(ConnectionError::TimedOut), Turned::Stranger(_)));
    }
}
