//! This library, on real QUIC, certificates and disks.

use std::net::SocketAddr;
use std::path::Path;

use ::standin::Peer;
use ::standin::testing::commit_nothing;
use benches::Sample;

use super::{Commits, measure};
use crate::common::fail;
use crate::ours::{self, Member, make_authority};
use crate::remote::Server;

impl Commits for Peer {
    async fn commit(&self, number: u64) {
        commit_nothing(self, number).await.unwrap_or_else(fail);
    }
}

/// The founder leads: nothing happens to it.
pub async fn processes(dir: &Path, voters: usize, leads: bool) -> Sample {
    make_authority(dir);
    let mut others = Vec::new();
    let mine = if leads {
        let mine = peer(dir, "writer", None).await;
        others.extend((1..voters).map(|n| other(dir, n, mine.status().addr)));
        mine
    } else {
        others.push(other(dir, 1, None));
        let founder = others[0].greeting.parse().unwrap_or_else(fail);
        others.extend((2..voters).map(|n| other(dir, n, Some(founder))));
        peer(dir, "writer", Some(founder)).await
    };
    ours::wait_for_voters(&mine, voters).await;
    assert_eq!(mine.status().leads, leads, "the founder does not lead any more");
    let sample = measure(mine.clone()).await;
    assert_eq!(mine.status().leads, leads, "the founder does not lead any more");
    mine.shutdown().await;
    others.into_iter().for_each(Server::end);
    sample
}

fn other(dir: &Path, n: usize, contact: Option<SocketAddr>) -> Server {
    Member::start("serve-commits", dir, n, contact)
}

async fn peer(dir: &Path, name: &str, contact: Option<SocketAddr>) -> Peer {
    ours::peer(dir, name, contact, |peer| peer).await
}
