//! Hosts and calls the links of a [chain].

use standin::Builder;
use standin::actor::ActorRef;
use standin::testing::Cluster;
use std::time::Duration;
use tokio::time::Instant;

use crate::support::chain::{self, Emit, Link, Show};
use crate::support::{PATIENCE, is_simulated, other_than};

pub fn links(builder: Builder) -> Builder {
    builder.kind(chain::kind())
}

pub async fn show(cluster: &Cluster, link: &ActorRef<Link>) -> Link {
    let end = Instant::now() + PATIENCE;
    loop {
        let asked = other_than(cluster, &[]);
        match cluster.peer(asked).ask_within(link, Show, Duration::from_secs(5)).await {
            Ok(state) => return state,
            Err(e) => assert!(Instant::now() < end, "asking {link}: {e}"),
        }
    }
}

/// On real parts the deadline applies to each advance, because the rate depends on the syncs of a shared disk.
pub async fn arrived(cluster: &Cluster, link: &ActorRef<Link>, n: u64) -> Link {
    let (mut since, mut newest) = (Instant::now(), 0);
    loop {
        let state = show(cluster, link).await;
        if state.newest >= n {
            return state;
        }
        if state.newest > newest && !is_simulated() {
            (since, newest) = (Instant::now(), state.newest);
        }
        assert!(since.elapsed() < PATIENCE * 4, "stuck at {state:?} of {n}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub async fn emit(cluster: &Cluster, link: &ActorRef<Link>, to: u64) {
    let end = Instant::now() + PATIENCE;
    while let Err(e) = cluster.peer(other_than(cluster, &[])).ask(link, Emit { to }).await {
        assert!(Instant::now() < end, "{e}");
    }
}
