//! An accepted connection at work: its lanes and bulk streams, each up to the handler.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Buf;
use quinn::{Connection, RecvStream, SendStream};
use tokio::time::timeout;

use crate::identity::Role;
use crate::limits::{HANDSHAKE_DEADLINE, MAX_FRAME_BYTES, MAX_STREAM_HEADER_BYTES};
use crate::task::InlineTask;
use crate::transport::counters::bump;
use crate::transport::endpoint::EndpointState;
use crate::transport::frame::{FrameError, FrameReader};
use crate::transport::reply_queue::ReplyQueue;
use crate::transport::request::Remote;
use crate::transport::stream::{FramedStream, Hold};
use crate::transport::wire::{Lane, Refusal, TAG_BULK};

/// Serves the connection's streams until it ends.
pub(super) async fn run(
    shared: &Arc<EndpointState>,
    connection: &Connection,
    remote: &Arc<Remote>,
    lanes: &Arc<Lanes>,
) {
    while let Ok(stream) = connection.accept_bi().await {
        let (shared, connection) = (shared.clone(), connection.clone());
        let (remote, lanes) = (remote.clone(), lanes.clone());
        shared.runtime.clone().spawn(async move {
            // A lane that ends for another reason, a panic in the handler included, ends its stream too, and the dialer
            // closes the connection then.
            if let Err(e) = serve_stream(&shared, &connection, &remote, &lanes, stream).await
                && e.is_malformed()
            {
                bump(&shared.counters.bad_frames);
                shared.complain_of(&connection, &e.to_string());
                shared.refuse(&connection, &Refusal::Malformed);
            }
        });
    }
}

async fn serve_stream(
    shared: &EndpointState,
    connection: &Connection,
    remote: &Arc<Remote>,
    lanes: &Arc<Lanes>,
    (send, mut recv): (SendStream, RecvStream),
) -> Result<(), FrameError> {
    let gone = |e: &dyn std::fmt::Display| FrameError::Io(e.to_string());
    let mut tag = [0; 1];
    let read = timeout(HANDSHAKE_DEADLINE, recv.read_exact(&mut tag)).await;
    read.map_err(|e| gone(&e))?.map_err(|e| gone(&e))?;
    let [tag] = tag;
    if tag == TAG_BULK {
        let mut reader = FrameReader::new(recv, MAX_STREAM_HEADER_BYTES);
        let header = timeout(HANDSHAKE_DEADLINE, reader.next()).await.map_err(|e| gone(&e))??;
        let header = header.ok_or(FrameError::Truncated)?;
        bump(&shared.counters.streams);
        let stream = FramedStream::new(connection.clone(), send, reader, Hold::default());
        shared.handler.on_stream(remote, header, stream);
        return Ok(());
    }
    let lane = Lane::of_tag(tag).ok_or(FrameError::Malformed)?;
    if lanes.taken(lane).swap(true, Ordering::Relaxed) {
        return Err(FrameError::Malformed);
    }
    let _ = send.set_priority(lane.priority());
    serve_lane(shared, remote, lane, lanes, (send, recv)).await
}

/// The lanes that one connection has opened.
pub(super) struct Lanes {
    /// What the certificate at the other end is for.
    role: Role,
    taken: [AtomicBool; 3],
    call: OnceLock<Arc<ReplyQueue>>,
    /// Where long replies wait, once that lane is open.
    pub(super) heavy: OnceLock<Arc<ReplyQueue>>,
}

impl Lanes {
    pub(super) fn of(role: Role) -> Self {
        Self { role, taken: Default::default(), call: OnceLock::new(), heavy: OnceLock::new() }
    }

    fn taken(&self, lane: Lane) -> &AtomicBool {
        let [control, call, heavy] = &self.taken;
        match lane {
            Lane::Control => control,
            Lane::Call => call,
            Lane::Heavy => heavy,
        }
    }

    /// Ends the lanes of calls when all that came were answered, and waits until their callers know.
    pub(super) async fn end_calls(&self) {
        // In this order: long replies to short calls leave by the other lane.
        for outlet in [&self.call, &self.heavy].into_iter().filter_map(OnceLock::get) {
            outlet.end().await;
        }
    }
}

async fn serve_lane(
    shared: &EndpointState,
    remote: &Arc<Remote>,
    lane: Lane,
    lanes: &Arc<Lanes>,
    (send, recv): (SendStream, RecvStream),
) -> Result<(), FrameError> {
    let with_others = (lane == Lane::Call).then(|| lanes.clone());
    let outlet = ReplyQueue::at_port(shared, with_others);
    let _ = match lane {
        Lane::Control => Ok(()),
        Lane::Call => lanes.call.set(outlet.clone()),
        Lane::Heavy => lanes.heavy.set(outlet.clone()),
    };
    let _closed_at_the_end = outlet.closing();
    let mut reader = FrameReader::new(recv, MAX_FRAME_BYTES).sharing(shared.long_frames.clone());
    let read = async {
        while let Some(mut frame) = reader.next().await? {
            let id = frame.try_get_u64().map_err(|_| FrameError::Malformed)?;
            let Some(reply) = outlet.admit(id).await else { break };
            shared.handler.on_request_as(lanes.role, remote, lane, frame, reply);
        }
        Ok(())
    };
    tokio::select! {
        biased;
        read = read => read,
        error = InlineTask::new(outlet.clone().write_to(send)) => Err(FrameError::Io(error.to_string())),
    }
}
