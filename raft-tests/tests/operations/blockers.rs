//! Blockers lead the headline, are logged rarely, and disappear with their cause.

use standin::report::BlockerKind;
use std::time::Duration;
use tokio::time::sleep;

use crate::support::log::Log;
use crate::support::*;

#[test]
fn a_lost_majority_is_a_blocker_until_it_returns() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("info");
        let mut cluster = cluster(3).await;
        cluster.isolate(0);
        sleep(Duration::from_secs(50)).await;
        let report = cluster.peer(0).report();
        assert_eq!(Vec::from_iter(report.blockers.iter().map(|it| it.kind)), [BlockerKind::Majority]);
        let headline = report.headline();
        assert!(headline.starts_with("Blocked (majority): peer-1 has waited 4"), "{headline}");
        for text in ["1 of 3 voters answers", "standin rescue"] {
            assert_eq!(headline.matches(text).count(), 1, "{headline}");
        }
        assert_eq!(cluster.peer(1).report().blockers, []);
        cluster.heal_all();
        until("the lease is back", || cluster.peer(0).report().holds_lease).await;
        assert_eq!(cluster.peer(0).report().blockers, []);
        sleep(Duration::from_secs(7)).await;
        let lines = Vec::from_iter(log.take().into_iter().filter(|line| line.contains("kind=majority")));
        assert!(
            matches!(&lines[..], [first, last] if first.contains("WARN") && last.contains("cleared")),
            "{lines:?}"
        );
        cluster.shutdown().await;
    });
}
