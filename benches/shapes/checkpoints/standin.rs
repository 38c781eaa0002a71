//! This library: three peers of one process, on real QUIC and real disks.

use std::time::{Duration, Instant};

use benches::measures::checkpoints::{CHANGED, RESTORED, SAVED, SENT};
use benches::{Sample, sample};
use pagerank::run::cost::loopback_bytes;
use serde::{Deserialize, Serialize};
use standin::actor::{Actor, CheckpointPolicy, Context, Handler, Kind, Message, Policy};
use standin::testing::Cluster;
use standin::{Builder, Placement};

use super::{noise, rate};
use crate::common::fail;

pub(super) const PATIENCE: Duration = Duration::from_secs(600);
/// In so many places a hundredth of the state is changed.
const PLACES: usize = 64;
const HOST: usize = 2;

#[derive(Serialize, Deserialize)]
pub(super) struct Blob(#[serde(with = "serde_bytes")] pub(super) Vec<u8>);

impl Actor for Blob {
    const KIND: &'static str = "blob";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, copies: 2, ..Policy::default() }
    }
}

/// Makes the state so long; it is all new.
#[derive(Serialize, Deserialize)]
pub(super) struct Fill(pub(super) usize);
impl Message for Fill {
    const NAME: &'static str = "fill";
    type Reply = ();
}
impl Handler<Fill> for Blob {
    async fn handle(&mut self, Fill(bytes): Fill, _: &mut Context<Self>) {
        self.0 = noise(bytes, 1);
    }
}

/// Changes a hundredth of it.
#[derive(Serialize, Deserialize)]
pub(super) struct Change;
impl Message for Change {
    const NAME: &'static str = "change";
    type Reply = ();
}
impl Handler<Change> for Blob {
    async fn handle(&mut self, Change: Change, _: &mut Context<Self>) {
        let each = self.0.len() / PLACES;
        // Equal bytes in all places would be sent only once.
        for (place, seed) in self.0.chunks_exact_mut(each).zip(2..) {
            let new = noise(each / 100, seed);
            place[..new.len()].copy_from_slice(&new);
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Length;
impl Message for Length {
    const NAME: &'static str = "length";
    type Reply = usize;
}
impl Handler<Length> for Blob {
    async fn handle(&mut self, Length: Length, _: &mut Context<Self>) -> usize {
        self.0.len()
    }
}

/// Registers the actor's kind.
pub fn with_blobs(peer: Builder) -> Builder {
    peer.kind(Kind::of::<Blob>().handles::<Fill>().handles::<Change>().handles::<Length>())
}

pub async fn run(bytes: usize) -> Sample {
    let mut cluster = Cluster::start(3, with_blobs).await.unwrap_or_else(fail);
    cluster.everything_lives_again().await.unwrap_or_else(fail);
    let (peer, home) = (cluster.peer(0).clone(), Placement::On(cluster.node(HOST)));
    let blob = peer.create("blob", Blob(vec![]), home).await.unwrap_or_else(fail);
    peer.ask_within(&blob, Fill(bytes), PATIENCE).await.unwrap_or_else(fail);
    let begin = Instant::now();
    peer.ask_durable(&blob, Length, PATIENCE).await.unwrap_or_else(fail);
    let full = begin.elapsed();
    peer.ask_within(&blob, Change, PATIENCE).await.unwrap_or_else(fail);
    let (begin, sent) = (Instant::now(), loopback_bytes());
    peer.ask_durable(&blob, Length, PATIENCE).await.unwrap_or_else(fail);
    let (changed, sent) = (begin.elapsed(), loopback_bytes() - sent);
    cluster.kill(HOST);
    cluster.replace(HOST).await.unwrap_or_else(fail);
    let begin = Instant::now();
    assert_eq!(peer.ask_within(&blob, Length, PATIENCE).await.unwrap_or_else(fail), bytes);
    let back = begin.elapsed();
    cluster.shutdown().await;
    let copies = 2.0;
    sample([
        (SAVED, rate(bytes, full)),
        (RESTORED, rate(bytes, back)),
        (CHANGED, changed.as_secs_f64()),
        (SENT, 100.0 * sent / copies / bytes as f64),
    ])
}
