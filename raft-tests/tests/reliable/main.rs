//! Reliable messages and sessions: exactly-once delivery under faults.

mod backpressure;
mod cost;
mod crash_points;
mod fan_out;
mod full_outboxes;
mod lifecycle;
mod many_sessions;
mod outbox_modes;
mod panics;
mod poison;
mod recreation;
mod retries;
mod self_stop;
mod sends;
mod sessions;
mod stalled_receivers;
mod undeliverable;

use raft_tests::support;
