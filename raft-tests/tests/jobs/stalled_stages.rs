//! The blockers of stages that do not advance.

use standin::job::{self, Job};
use standin::report::BlockerKind;
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::support::*;

#[test]
fn a_stage_is_a_blocker_while_it_lacks_a_machine_or_hangs_and_not_after_it_is_dropped() {
    on_simulated_ground(async {
        let cluster = start(1, job::kinds).await;
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        let stage = || {
            job.run_async("fit", [1, 9000], |seconds, _| async move {
                sleep(Duration::from_secs(seconds)).await;
                Ok(())
            })
        };
        let slow = format!("task 1 on {}", cluster.node(0));
        for (kind, seconds, text) in [(BlockerKind::Capacity, 15, "gpu"), (BlockerKind::SlowTask, 620, &slow)]
        {
            let stage = if kind == BlockerKind::Capacity { stage().needs("gpu", 1) } else { stage() };
            timeout(Duration::from_secs(seconds), stage).await.unwrap_err();
            let blockers = cluster.peer(0).report().blockers;
            assert!(
                matches!(&blockers[..], [one] if one.kind == kind && one.awaited.contains(text)),
                "{blockers:?}"
            );
            sleep(Duration::from_secs(3)).await;
            assert_eq!(cluster.peer(0).report().blockers, []);
        }
    });
}
