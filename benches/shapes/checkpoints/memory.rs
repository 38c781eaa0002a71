//! The peak memory of a process that hosts one large actor. Two other processes store the copies.

use ::standin::Placement;
use benches::measures::checkpoints::{FIRST_MEMORY, MEMORY};
use benches::{Sample, sample};

use super::standin::{Blob, Change, Fill, Length, PATIENCE, with_blobs};
use crate::common::{fail, memory_bytes};
use crate::ours::{self, Member};
use crate::remote::Server;

/// This process is the host, so it must not have run any other benchmark.
pub async fn run(bytes: usize) -> Sample {
    let dir = tempfile::tempdir().unwrap_or_else(fail);
    ours::make_authority(dir.path());
    let host = ours::peer(dir.path(), "host", None, with_blobs).await;
    let holders = [1, 2].map(|n| Member::start("serve-copies", dir.path(), n, host.status().addr));
    ours::wait_for_voters(&host, 1 + holders.len()).await;

    let peak = || memory_bytes("status", "VmHWM:") / bytes as f64;
    let blob = host.create("blob", Blob(vec![]), Placement::Here).await.unwrap_or_else(fail);
    host.ask_within(&blob, Fill(bytes), PATIENCE).await.unwrap_or_else(fail);
    host.ask_durable(&blob, Length, PATIENCE).await.unwrap_or_else(fail);
    let first = peak();
    host.ask_within(&blob, Change, PATIENCE).await.unwrap_or_else(fail);
    assert_eq!(host.ask_durable(&blob, Length, PATIENCE).await.unwrap_or_else(fail), bytes);
    let both = peak();

    host.shutdown().await;
    holders.into_iter().for_each(Server::end);
    sample([(FIRST_MEMORY, first), (MEMORY, both)])
}
