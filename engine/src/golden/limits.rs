//! Numbers that no release can change by itself: with others, two peers would apply one log differently, or one would
//! refuse what the other sends.

use crate::golden::{SampleSink, Samples};
use crate::limits::*;

pub(super) fn samples(to: &mut Samples) {
    let all: [(&str, u64); 20] = [
        ("MAX_NODE_ID_BYTES", MAX_NODE_ID_BYTES as u64),
        ("MAX_KIND_BYTES", MAX_KIND_BYTES as u64),
        ("MAX_ACTOR_KEY_BYTES", MAX_ACTOR_KEY_BYTES as u64),
        ("MAX_MEMBERS", MAX_MEMBERS as u64),
        ("MAX_CLIENT_SESSIONS", MAX_CLIENT_SESSIONS as u64),
        ("MAX_DIRECTORY_BYTES", MAX_DIRECTORY_BYTES as u64),
        ("MAX_LABELS", MAX_LABELS as u64),
        ("MAX_BATCH_ITEMS", MAX_BATCH_ITEMS as u64),
        ("MAX_REPAIRS_PER_ORDER", MAX_REPAIRS_PER_ORDER as u64),
        ("MAX_PARCELS", MAX_PARCELS as u64),
        ("MAX_HELLO_BYTES", MAX_HELLO_BYTES as u64),
        ("MAX_FRAME_BYTES", MAX_FRAME_BYTES as u64),
        ("MAX_STREAM_HEADER_BYTES", MAX_STREAM_HEADER_BYTES as u64),
        ("MAX_CHECKPOINT_BYTES", MAX_CHECKPOINT_BYTES as u64),
        ("MAX_SESSIONS_BYTES", MAX_SESSIONS_BYTES as u64),
        ("MAX_MANIFEST_BYTES", MAX_MANIFEST_BYTES as u64),
        ("MAX_SHORT_COPY_BYTES", MAX_SHORT_COPY_BYTES as u64),
        ("longest of CHUNK_BYTES", CHUNK_BYTES.2 as u64),
        ("SAVE_BATCH_BYTES", SAVE_BATCH_BYTES as u64),
        ("MAX_STORED_VALUE_BYTES", MAX_STORED_VALUE_BYTES as u64),
    ];
    for (name, limit) in all {
        to.value(name, limit);
    }
    to.value("MAX_LEASE", MAX_LEASE);
}
