//! A directory of many actors, as one peer keeps it: no cluster, no network, a disk of memory.

use benches::measures::scale::{CREATE, INSTALL, MEMORY, SNAPSHOT, SNAPSHOT_BYTES};
use benches::{Sample, sample};
use standin::testing::Directory;
use std::time::Instant;

use super::worked;
use crate::common::{fail, memory_bytes};

const MEMBERS: u64 = 31;
const BATCH: u64 = 500;
const MORE: u64 = 2_000;

pub fn run(actors: u64) -> Sample {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap_or_else(fail);
    runtime.block_on(measure(actors))
}

async fn measure(actors: u64) -> Sample {
    // What the first one needs once only is there then.
    drop(directory(BATCH).await);
    let resident = || memory_bytes("smaps_rollup", "Rss:");
    let before = resident();
    let mut full = directory(actors).await;
    let memory = (resident() - before) / actors as f64;
    let create = one_more(&mut full, actors).await;
    let begin = worked();
    let snapshot = full.snapshot().await.unwrap_or_else(fail);
    let write = worked() - begin;
    let bytes = snapshot.bytes() as f64 / (actors + MORE) as f64;
    let mut new = Directory::new(MEMBERS).await.unwrap_or_else(fail);
    // Another thread decodes the snapshot, so this thread's CPU time would miss the work.
    let begin = Instant::now();
    new.install(snapshot).await.unwrap_or_else(fail);
    let install = begin.elapsed().as_secs_f64();
    let all = usize::try_from(actors + MORE).unwrap_or_else(fail);
    assert_eq!(new.actors(), (all, all));
    sample([
        (MEMORY, memory),
        (SNAPSHOT_BYTES, bytes),
        (SNAPSHOT, write * 1e3),
        (INSTALL, install * 1e3),
        (CREATE, create * 1e6),
    ])
}

async fn directory(actors: u64) -> Directory {
    let mut directory = Directory::new(MEMBERS).await.unwrap_or_else(fail);
    for first in (0..actors).step_by(BATCH as usize) {
        let entry = directory.prepare(first..actors.min(first + BATCH), 0).unwrap_or_else(fail);
        directory.apply(entry).await.unwrap_or_else(fail);
    }
    let all = usize::try_from(actors).unwrap_or_else(fail);
    assert_eq!(directory.actors(), (all, all), "an actor has no checkpoint");
    directory
}

/// How long one more takes, in seconds.
async fn one_more(directory: &mut Directory, actors: u64) -> f64 {
    // All over the names, each between two that are there.
    let number = |n: u64| 10_000_000 + n * 7919 % (MORE * 10) * 100;
    let entry = |n| directory.prepare(number(n)..number(n) + 1, n).unwrap_or_else(fail);
    let entries: Vec<_> = (0..MORE).map(entry).collect();
    let begin = worked();
    for entry in entries {
        directory.apply(entry).await.unwrap_or_else(fail);
    }
    let all = (worked() - begin) / MORE as f64;
    let count = usize::try_from(actors + MORE).unwrap_or_else(fail);
    assert_eq!(directory.actors(), (count, count), "an actor has no checkpoint");
    all
}
