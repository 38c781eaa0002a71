//! Savepoints in real stores: a directory, and an S3-compatible server that each test starts on loopback.
//!
//! Every location in an object store gets an explicit endpoint and keys. Without them, the client would ask a cloud's
//! metadata service.

mod ballast;
mod credentials;
mod faults;
mod fleet;
mod jobs;
mod large_jobs;
mod measure;
mod open;
mod policies;
mod proxy;
mod server;

use futures_util::future::join_all;
use standin::id::NodeId;
use standin::identity::DevAuthority;
use standin::savepoint::Location;
use standin::{Builder, Peer, WaitError};
use std::time::Duration;
use tempfile::TempDir;

use crate::support::{PATIENCE, counters, logs};

/// A recovery includes several timeouts, and the server takes seconds for each of several competing writes.
const DEADLINE: Duration = PATIENCE.saturating_mul(4);

/// The size of a measurement, which an environment variable can override.
fn size_from(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |size| size.parse().unwrap())
}

/// Real peers in this process, on empty disks. They take a savepoint when they start, and then only on request.
struct Peers {
    all: Vec<Peer>,
    _disks: TempDir,
}

impl Peers {
    async fn start(count: usize, authority: &DevAuthority, location: &Location) -> Self {
        Self::start_with(count, authority, location, |builder| builder).await
    }

    async fn start_with(
        count: usize,
        authority: &DevAuthority,
        location: &Location,
        setup: fn(Builder) -> Builder,
    ) -> Self {
        logs();
        let (mut all, disks) = (Vec::<Peer>::new(), tempfile::tempdir().unwrap());
        for at in 0..count {
            let node = NodeId::new(format!("peer-{at}")).unwrap();
            let builder = Peer::builder(node.clone())
                .identity(authority.issue(&node).unwrap())
                .data_dir(disks.path().join(node.as_str()))
                .listen(([127, 0, 0, 1], 0).into())
                .contacts(all.iter().filter_map(|peer| peer.status().addr))
                .bootstrap(at == 0)
                .savepoints(location.clone())
                .savepoint_every(Duration::from_secs(24 * 3600));
            all.push(counters(setup(builder)).kind(ballast::kind()).start().await.unwrap());
        }
        Self { all, _disks: disks }
    }

    async fn joined(self) -> Result<Self, WaitError> {
        for peer in &self.all {
            peer.joined(DEADLINE).await?;
        }
        Ok(self)
    }

    async fn destroy(self) {
        join_all(self.all.iter().map(Peer::shutdown)).await;
    }
}
