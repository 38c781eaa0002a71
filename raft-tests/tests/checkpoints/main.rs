//! Checkpoints: encoding, replication, repair and restore.

mod blocked_disk;
mod bulk_repair;
mod busy_actor;
mod chunks;
mod copies;
mod extensions;
mod majority;
mod majority_cost;
mod random_shapes;
mod restore_storm;
mod scrubbing;
mod shapes;

use raft_tests::support;
