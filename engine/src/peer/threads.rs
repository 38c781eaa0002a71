//! The threads that a peer runs on.

use std::panic::catch_unwind;
use std::time::Duration;
use tokio::runtime::{Handle, Runtime};

use crate::id::NodeId;
use crate::limits::{MAX_APART_THREADS, MAX_CONTROL_THREADS};
use crate::peer::StartError;

/// Actors and their timers run where a peer is started.
pub(super) fn check_runtime() -> Result<(), StartError> {
    let missing = |what| {
        let why = format!(
            "a peer must be started inside a tokio runtime with {what}, because its actors run there; \
             `#[tokio::main]` provides one"
        );
        StartError::Config(why)
    };
    Handle::try_current().map_err(|_| missing("timers"))?;
    // tokio tells it in no other way.
    let timer = catch_unwind(|| drop(tokio::time::sleep(Duration::ZERO)));
    timer.map_err(|_| missing("timers enabled (call `enable_all`)"))
}

/// Threads for Raft, heartbeats and I/O.
pub(super) fn control_threads(node: &NodeId) -> std::io::Result<Runtime> {
    // Each more is woken to look for work whenever there is any, which costs most when there is little.
    let cores = crate::task::cores();
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads((cores / 2).clamp(1, MAX_CONTROL_THREADS))
        .max_blocking_threads(MAX_APART_THREADS)
        .thread_name(format!("standin-{node}"))
        .on_thread_start(crate::log::mark_library_thread)
        .enable_all()
        .build()
}
