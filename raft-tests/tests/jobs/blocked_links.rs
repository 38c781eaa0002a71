//! One blocked link does not keep a job from finishing.

use serde_bytes::ByteBuf;
use standin::Placement;
use standin::job::{self, Job, JobError};
use standin::testing::{Cluster, Supervisor, World};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::support::*;

/// Every process creates and calls an actor on every machine, and reads values that the others have stored.
async fn use_every_link(job: Job) -> Result<usize, JobError> {
    let peer = job.peer();
    let task = async |n: u8, _| {
        sleep(Duration::from_secs(2)).await;
        Ok(ByteBuf::from(vec![n; 20_000]))
    };
    let blocks = job.run_async("blocks", 0..6, task).concurrency(1).await?;
    for node in peer.status().members.into_keys() {
        let key = format!("{}-{node}", peer.node_id());
        let actor =
            job.retry(|| peer.create_if_absent(&key, Counter { n: 0 }, Placement::On(node.clone()))).await?;
        assert_eq!(peer.ask_durable(&actor, Add(1), PATIENCE).await?, 1);
    }
    job.finish(blocks.iter().map(|block| block.len()).sum()).await
}

#[test]
fn a_job_finishes_whichever_link_is_blocked() {
    on_simulated_ground(async {
        logs();
        for (seed, (from, to)) in (0..).zip([(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)]) {
            let world = World::new(seed);
            let cluster =
                Cluster::simulated(world.clone(), 3, |peer| counters(job::kinds(peer))).await.unwrap();
            cluster.everything_lives_again().await.unwrap();
            let mut mains =
                Supervisor::start(
                    cluster,
                    |_, peer| async move { use_every_link(Job::on(peer).await?).await },
                );
            sleep(Duration::from_secs(seed % 2)).await;
            world.network().cut(mains.cluster.host(from), mains.cluster.host(to));
            for at in 0..3 {
                let ended = timeout(PATIENCE * 2, mains.outcome(at)).await;
                let ended = ended.unwrap_or_else(|_| panic!("{at} does not finish without {from} -> {to}"));
                assert_eq!(ended.unwrap().unwrap().unwrap(), 120_000);
            }
        }
    });
}
