//! A job does not wait for one slow machine.

use serde_bytes::ByteBuf;
use standin::testing::World;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::crew::{Crew, STEP, cluster_in};
use crate::support::*;

async fn rounds(world: &World, machines: usize) -> Crew<()> {
    Crew::start_on(cluster_in(world, machines, |peer| peer).await, |job, diary| async move {
        for round in 0.. {
            let task = async |_: u32, _| {
                sleep(STEP * 2).await;
                Ok(ByteBuf::from(vec![7; 100_000]))
            };
            job.run_async("round", 0..12, task).concurrency(1).await?;
            diary.note(round, 0);
        }
        Ok(())
    })
}

#[test]
fn short_stages_take_no_longer_than_without_the_slow_machine() {
    on_simulated_ground(async {
        for machines in [3, 5] {
            let world = World::new(1);
            let crew = rounds(&world, machines).await;
            let done = || crew.diary().iter().filter(|entry| entry.machine == 0).count();
            let rate = async || {
                sleep(Duration::from_secs(15)).await;
                let before = done();
                sleep(Duration::from_secs(15)).await;
                done() - before
            };
            let normal = rate().await;
            world.disk(crew.cluster.dir(1)).set_sync_delay(Some(Duration::from_secs(2)));
            let slowed = rate().await;
            assert!(
                normal > 10 && slowed * machines * 10 >= normal * (machines - 1) * 8,
                "{normal}, {slowed}"
            );
        }
    });
}

#[test]
fn neither_the_scheduler_nor_a_task_stays_on_a_machine_that_keeps_pausing() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let task = move |n: usize, _| {
                let diary = diary.clone();
                async move {
                    for step in 0..900 {
                        diary.note(n, step);
                        sleep(STEP).await;
                    }
                    Ok(())
                }
            };
            job.run_async("long", 0..3, task).concurrency(1).await
        })
        .await;
        sleep(Duration::from_secs(25)).await;
        let host = crew.cluster.peer(0).actor_reports("standin.scheduler/*", None, 1).remove(0).host;
        let slow = (0..3).find(|at| Some(crew.cluster.peer(*at).node_id()) == host.as_ref()).unwrap();
        let began = Instant::now();
        // The others have a free slot after 65 s. The first attempt then has a lead of 36 s, which displaced attempts
        // use up within about 90 s, and the next attempt takes 90 s.
        while !crew.is_done() {
            assert!(began.elapsed() < Duration::from_secs(280), "alone, the slow machine needs 390 s");
            crew.cluster.process(slow).freeze();
            sleep(Duration::from_secs(5)).await;
            crew.cluster.process(slow).thaw();
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(crew.result().await.len(), 3);
    });
}
