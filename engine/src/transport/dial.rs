//! Reaching a peer: connection, certificates, hello, and the decision whether it is the one that was meant.

use std::pin::pin;
use std::sync::Arc;

use quinn::{ConnectionError, TransportErrorCode};
use tokio::time::{Instant, timeout};

use crate::identity::PEER_DNS_NAME;
use crate::limits::{HANDSHAKE_DEADLINE, MAX_HELLO_BYTES};
use crate::transport::congestion;
use crate::transport::counters::bump;
use crate::transport::dialed_connection::DialedSession;
use crate::transport::distrust;
use crate::transport::endpoint::EndpointState;
use crate::transport::frame::{Batch, FrameReader};
use crate::transport::link::{LinkKey, PeerLink};
use crate::transport::port::Port;
use crate::transport::request::RequestError;
use crate::transport::tls::peer_name;
use crate::transport::wire::{CLOSE_DONE, CLOSE_REFUSED, Hello, Refusal, TAG_HELLO, decode_refusal};

/// One attempt, after the pause that earlier ones earned. Whoever asks after a failure starts the next.
pub(super) async fn run(shared: Arc<EndpointState>, link: Arc<PeerLink>) {
    link.pause().await;
    let permit = shared.dial_budget.acquire(&link).await;
    while link.session().is_none() {
        let (hello, version) = shared.hello();
        let begin = Instant::now();
        let mut attempt = pin!(connect(&shared, &link.key, &hello, permit.retransmits));
        let outcome = timeout(shared.dial_timeout, &mut attempt).await;
        let may_continue = outcome.is_err() && permit.is_redial;
        let error = match outcome {
            Ok(Ok(made)) => match link.up(&shared, made, version) {
                Ok(()) => return bump(&shared.counters.dialed),
                // This peer was admitted meanwhile: say hello again, with the new name.
                Err(session) => {
                    session.close();
                    continue;
                }
            },
            Ok(Err(error)) => error,
            Err(_) => RequestError::NotSent(format!("{} does not answer", link.key.addr)),
        };
        bump(&shared.counters.dial_failed);
        if let RequestError::Refused(refusal) = &error {
            shared.handler.on_refused(link.key.addr, refusal);
        }
        let timed_out = begin.elapsed() >= shared.dial_timeout.min(shared.idle_timeout);
        link.down(&shared, &error, timed_out);
        drop(permit);
        if may_continue {
            accept_late(&shared, &link, version, attempt).await;
        }
        return;
    }
}

/// Lets one attempt of a link continue after its requests have failed. If round trips are longer than the timeout, the
/// next requests then find a connection.
async fn accept_late(
    shared: &Arc<EndpointState>,
    link: &Arc<PeerLink>,
    hello_version: u64,
    attempt: impl Future<Output = Result<Arc<DialedSession>, RequestError>>,
) {
    let (Ok(_turn), Some(_permit)) = (link.late_dial.try_lock(), shared.dial_budget.try_continue()) else {
        return;
    };
    match timeout(HANDSHAKE_DEADLINE, attempt).await {
        Ok(Ok(session)) => match link.up(shared, session, hello_version) {
            Ok(()) => bump(&shared.counters.dialed),
            Err(session) => session.close(),
        },
        Ok(Err(RequestError::Refused(refusal))) => shared.handler.on_refused(link.key.addr, &refusal),
        Ok(Err(_)) | Err(_) => {}
    }
}

async fn connect(
    shared: &EndpointState,
    key: &LinkKey,
    hello: &Hello,
    retransmits: bool,
) -> Result<Arc<DialedSession>, RequestError> {
    let at = |e: &dyn std::fmt::Display| RequestError::NotSent(format!("{}: {e}", key.addr));
    let closed = |e: &ConnectionError| match distrust::explain(e) {
        Some(why) => {
            // A client returns the cause to its caller, whereas a peer only retries.
            if shared.port == Port::Peers {
                shared.complain(key.addr, why);
            }
            at(&why)
        }
        None => at(e),
    };
    let connecting =
        shared.endpoint.connect_with(shared.credentials.dialing(retransmits), key.addr, PEER_DNS_NAME);
    let connecting = connecting.map_err(|e| at(&e))?;
    let connection = connecting.await.map_err(|e| match &e {
        ConnectionError::ConnectionClosed(close)
            if close.error_code == TransportErrorCode::CONNECTION_REFUSED =>
        {
            at(&"it has reached its connection limit, or is shutting down")
        }
        e => closed(e),
    })?;
    let answer = exchange(&connection, shared.port.encode_hello(hello)).await;
    let answer = answer.map_err(|e| match connection.close_reason() {
        Some(reason) => refusal_in(&reason)
            .filter(|_| peer_name(&connection).is_some_and(|name| name.cluster() == hello.cluster))
            .map_or_else(|| closed(&reason), RequestError::Refused),
        None => at(&e),
    })?;
    let remote = shared.port.decode_hello(&answer, hello).map_err(|e| at(&e));
    let remote = remote.inspect_err(|error| shared.complain_of(&connection, &error.to_string()))?;
    examine(shared, key, &connection, &remote)?;
    shared.credentials.note_end(&remote.node_id, &connection);
    Ok(DialedSession::new(connection, remote, shared.port.limits().requests))
}

async fn exchange(connection: &quinn::Connection, hello: Vec<u8>) -> Result<bytes::Bytes, String> {
    let (mut send, recv) = connection.open_bi().await.map_err(|e| e.to_string())?;
    let mut batch = Batch::default();
    batch.push(&hello, &[]);
    send.write_all(&[TAG_HELLO]).await.map_err(|e| e.to_string())?;
    send.write_all_chunks(&mut batch.take()).await.map_err(|e| e.to_string())?;
    let answer = FrameReader::new(recv, MAX_HELLO_BYTES).next().await.map_err(|e| e.to_string())?;
    answer.ok_or_else(|| "it did not send a hello message".into())
}

/// The acceptor is checked as strictly as it checks the dialer.
fn examine(
    shared: &EndpointState,
    key: &LinkKey,
    connection: &quinn::Connection,
    remote: &Hello,
) -> Result<(), RequestError> {
    let not_sent = |why: String| RequestError::NotSent(format!("{}: {why}", key.addr));
    let refuse = |refusal: &Refusal, why: String| {
        let error = not_sent(why);
        shared.refuse(connection, refusal);
        shared.complain_of(connection, &error.to_string());
        Err(error)
    };
    if let Err(refusal) = shared.check_name(peer_name(connection).as_ref(), remote) {
        return refuse(&refusal, refusal.to_string());
    }
    if key.node_id.as_ref().is_some_and(|expected| *expected != remote.node_id) {
        // This deserves no warning, because a replacement often has the address of a lost machine.
        congestion::close(connection, CLOSE_DONE, b"");
        return Err(not_sent(format!("that address now belongs to {}", remote.node_id)));
    }
    if let Some(by) = shared.newest.retired(&remote.node_id, remote.incarnation) {
        return refuse(&Refusal::Retired { by }, "a retired process of that node is at that address".into());
    }
    Ok(())
}

/// What the other end said when it closed the connection, if it was a refusal.
pub(super) fn refusal_in(ended: &ConnectionError) -> Option<Refusal> {
    match ended {
        ConnectionError::ApplicationClosed(close) if close.error_code == CLOSE_REFUSED.into() => {
            decode_refusal(&close.reason)
        }
        _ => None,
    }
}
