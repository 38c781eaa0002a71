//! What a log says while nobody looks: little, and in words that whoever looks later knows.

use futures_util::future::join_all;
use standin::testing::Cluster;
use std::time::Duration;
use tokio::time::sleep;

use crate::support::log::Log;
use crate::support::*;

const HOUR: Duration = Duration::from_secs(3600);

async fn quiet_cluster(n: usize) -> Cluster {
    let cluster = cluster(n).await;
    // The last ones get their votes.
    sleep(Duration::from_secs(10)).await;
    cluster
}

/// Of five machines one is dead for so long, then the one that leads.
fn a_dead_machine_fills_no_log(away: Duration) {
    on_simulated_ground(async move {
        let (log, _guard) = Log::begin();
        let mut cluster = quiet_cluster(5).await;
        let name = counter(&cluster, 3, "apples", 0).await;
        let leader = cluster.leader().await.unwrap();
        for dead in [other_than(&cluster, &[leader]), leader] {
            cluster.kill(dead);
            // What it said itself.
            log.take();
            sleep(away).await;
            let lines = log.take();
            println!("{}", lines.join("\n"));
            assert!((1..=10).contains(&lines.len()), "{} lines", lines.len());
            assert!(lines.iter().any(|line| line.contains(cluster.node(dead).as_str())));
            cluster.restart(dead).await.unwrap();
            cluster.everything_lives_again().await.unwrap();
            sum(&cluster, 0, &name).await;
            sleep(Duration::from_secs(10)).await;
        }
        cluster.shutdown().await;
    });
}

#[test]
fn a_machine_that_is_dead_for_minutes_fills_no_log() {
    a_dead_machine_fills_no_log(HOUR / 30);
}

#[test]
#[ignore = "make test-long"]
fn soak_a_machine_that_is_dead_for_an_hour_fills_no_log() {
    a_dead_machine_fills_no_log(HOUR);
}

#[test]
fn a_cluster_that_is_well_and_has_nothing_to_do_says_nothing() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin();
        let mut cluster = quiet_cluster(3).await;
        let begun = log.take();
        assert!(!begun.iter().any(|line| line.contains("WARN") || line.contains("ERROR")), "{begun:#?}");
        sleep(HOUR / 12).await;
        assert_eq!(log.take(), [""; 0]);
        cluster.shutdown().await;
        let ended = log.take();
        assert!(!ended.iter().any(|line| line.contains("WARN") || line.contains("ERROR")), "{ended:#?}");
    });
}

#[test]
fn a_thousand_actors_that_come_back_are_few_lines() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin();
        let mut cluster = quiet_cluster(4).await;
        let create = async |key: u32| counter(&cluster, 3, &key.to_string(), 0).await;
        join_all((0..1000).map(create)).await;
        log.take();
        cluster.kill(3);
        cluster.replace(3).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        sleep(Duration::from_secs(60)).await;
        let lines = log.take();
        println!("{}", lines.join("\n"));
        assert!(lines.len() <= 20, "{} lines", lines.len());
        let count = |line: &String| line.split_once("recovered=")?.1.split(' ').next()?.parse::<u32>().ok();
        assert_eq!(lines.iter().filter_map(count).sum::<u32>(), 1000);
        cluster.shutdown().await;
    });
}
