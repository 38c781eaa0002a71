//! The leader logs why actors do not run, for as long as that lasts.

use std::time::Duration;
use tokio::time::sleep;

use crate::support::log::Log;
use crate::support::*;

const TWO_MINUTES: Duration = Duration::from_secs(125);

fn lines_with(log: &Log, text: &str) -> Vec<String> {
    log.take().into_iter().filter(|line| line.contains(text)).collect()
}

#[test]
fn actors_that_wait_for_their_home_are_logged_with_the_remedies_until_it_is_forgotten() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("standin=warn");
        let mut cluster = cluster(3).await;
        counter(&cluster, 2, "c", 1).await;
        lose(&mut cluster, 2, 0).await;
        sleep(TWO_MINUTES).await;
        let lines = lines_with(&log, "actors are waiting for a machine");
        assert!((3..=4).contains(&lines.len()), "{lines:#?}");
        for part in ["actors=1", "peer-3", "replacement", "standin forget", "failover-after"] {
            assert!(lines[0].contains(part), "{part}: {}", lines[0]);
        }
        cluster.peer(0).forget(&cluster.node(2)).await.unwrap();
        sleep(TWO_MINUTES).await;
        assert_eq!(lines_with(&log, "actors are waiting"), [""; 0]);
    });
}

#[test]
fn actors_whose_copies_are_all_on_dead_machines_are_logged() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("standin=warn");
        let mut cluster = cluster(5).await;
        let name = cluster.peer(4).create("f", Fragile { n: 0 }, standin::Placement::Here).await.unwrap();
        let holder = holders(&cluster, 4, &name).await[0];
        [4, holder].into_iter().for_each(|at| cluster.kill(at));
        sleep(TWO_MINUTES).await;
        let lines = lines_with(&log, "all copies of some actors are on machines that are down");
        assert!(lines.len() >= 2 && lines[0].contains(cluster.node(holder).as_str()), "{lines:#?}");
    });
}
