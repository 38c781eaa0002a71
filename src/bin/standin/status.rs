//! Which machine must not die now, and how all are.

use serde::Serialize;
use standin::id::NodeId;
use standin::report::{ActorCounts, DeathCost, MemberReport, MemberState, Report, SavepointReport};

use crate::Finding;
use crate::screen::{Screen, Tone, count, json, plain, size, time};
use crate::tasks::{self, UnsavedWork};

/// What `standin status --json` prints.
#[derive(Serialize)]
struct StatusOutput<'a> {
    headline: String,
    #[serde(flatten)]
    report: &'a Report,
}

pub fn as_json(report: &Report) -> Result<String, String> {
    Ok(json(&StatusOutput { headline: report.headline(), report })? + "\n")
}

/// What the exit status says of a cluster.
pub fn verdict(report: &Report) -> Finding {
    let ActorCounts { waiting, failed, lost, .. } = report.actors;
    let is_risky = |m: &MemberReport| {
        matches!(m.state, MemberState::Up | MemberState::Draining) && m.if_it_dies.is_forbidding()
    };
    let is_impaired = !report.blockers.is_empty()
        || report.members.values().any(|m| m.problem.is_some() || !m.cannot_reach.is_empty())
        || report.savepoints.as_ref().is_some_and(|savepoints| savepoints.problem.is_some());
    if waiting + failed + lost > 0 || report.spare_machines.is_none() || !report.holds_lease || is_impaired {
        Finding::SomethingWaits
    } else if report.members.values().any(is_risky) {
        Finding::MustNotDie
    } else {
        Finding::Fine
    }
}

pub fn as_text(report: &Report, screen: &Screen) -> String {
    let (headline, members) = (headline(report, screen), members(report, screen));
    format!(
        "{headline}\n{members}\n{}\n{}{}{}{}",
        actors(report),
        slow_members(report),
        savepoints(report),
        crate::upgrade::hint(report),
        tasks::summary(report)
    )
}

/// Whether this is a healthy job on one machine, which was never meant to survive the loss of that machine.
fn is_single_process(report: &Report) -> bool {
    report.members.len() == 1 && report.job.is_some() && verdict(report) == Finding::MustNotDie
}

pub fn headline(report: &Report, screen: &Screen) -> String {
    if is_single_process(report) {
        return screen
            .coloured("The job runs in one process, and its work is only on this machine.", Tone::Careful)
            + "\n";
    }
    let tone = match verdict(report) {
        Finding::Fine => Tone::Good,
        Finding::MustNotDie => Tone::Careful,
        Finding::SomethingWaits => Tone::Bad,
    };
    screen.coloured(&plain(&report.headline()), tone) + "\n"
}

/// One line for each machine.
pub fn members(report: &Report, screen: &Screen) -> String {
    let rows = report.members.iter().map(|(node, member)| {
        let leads = if report.leader.as_ref() == Some(node) { ", leader" } else { "" };
        let is_unknown =
            !report.holds_lease && matches!(member.state, MemberState::Up | MemberState::Draining);
        let unsaved = UnsavedWork::of(report, std::slice::from_ref(node));
        [
            member.host.as_ref().map_or(node.to_string(), |host| format!("{node} ({host})")),
            member.addr.to_string(),
            if is_unknown { format!("unknown, was {}", state(member)) } else { state(member) + leads },
            if member.votes { "yes" } else { "no" }.to_owned(),
            member.actors.to_string(),
            match report.holds_lease {
                true if is_single_process(report) => {
                    let cost = unsaved.as_cost().map(|cost| format!(", {cost}")).unwrap_or_default();
                    format!("the job stops until it is started again{cost}")
                }
                true => if_it_dies(member, unsaved),
                false => "unknown".to_owned(),
            },
        ]
    });
    screen.table(["NODE", "ADDRESS", "STATE", "VOTES", "ACTORS", "IF IT DIES NOW"], &[4], rows.collect())
}

/// One line for each slow member that the headline does not name, as when all are slow.
fn slow_members(report: &Report) -> String {
    let line = |(node, member): (&NodeId, &MemberReport)| {
        let slowness = member.slowness.as_ref().filter(|_| member.problem.is_none())?;
        Some(format!("{node} is slow: {}.\n", plain(&slowness.summary)))
    };
    report.members.iter().filter_map(line).collect()
}

pub fn state(member: &MemberReport) -> String {
    let state = match member.state {
        MemberState::Up => "up",
        MemberState::Draining => "draining",
        MemberState::Down => "down",
        MemberState::Left => "left",
        _ => "?",
    };
    match member.silent_ms {
        Some(ms) => format!("{state} for {}", time(ms)),
        None if member.problem.is_some() => format!("{state}, impaired"),
        None if member.disk_is_full => format!("{state}, disk full"),
        None => state.to_owned(),
    }
}

fn if_it_dies(member: &MemberReport, unsaved: UnsavedWork) -> String {
    let costs = cost(&member.if_it_dies, UnsavedWork::Nothing);
    match member.state {
        MemberState::Down | MemberState::Left if costs == NOTHING => String::new(),
        MemberState::Down | MemberState::Left => format!("{costs} if it does not come back"),
        _ => cost(&member.if_it_dies, unsaved),
    }
}

const NOTHING: &str = "nothing is lost or waits";

/// What a death costs, the worst first.
pub fn cost(cost: &DeathCost, unsaved: UnsavedWork) -> String {
    let mut costs = vec![];
    if cost.majority {
        costs.push("NO MAJORITY IS LEFT".to_owned());
    }
    if cost.lost > 0 {
        costs.push(count(cost.lost, "actor is LOST", "actors are LOST"));
    }
    if cost.waiting > 0 {
        costs.push(count(cost.waiting, "actor waits", "actors wait"));
    }
    if cost.moving > 0 {
        costs.push(count(cost.moving, "actor fails over", "actors fail over"));
    }
    costs.extend(unsaved.as_cost());
    if costs.is_empty() { NOTHING.to_owned() } else { costs.join(", ") }
}

/// One line about the newest savepoint, which is empty if the cluster has no location for savepoints.
pub fn savepoints(report: &Report) -> String {
    let Some(SavepointReport { location, recover_after_ms, generation, newest, age_ms, bytes, .. }) =
        &report.savepoints
    else {
        return String::new();
    };
    let details = [age_ms.map(|ms| format!("{} old", time(ms))), bytes.map(size)];
    let details: String = details.into_iter().flatten().map(|detail| format!(", {detail}")).collect();
    let generation = generation.map(|number| format!(" Generation {number}.")).unwrap_or_default();
    let newest = match newest {
        Some(name) => format!("Newest savepoint: {name}{details}, in {location}.{generation}"),
        None => format!("No savepoint is known yet in {location}."),
    };
    let recovery =
        recover_after_ms.map_or("by an operator".to_owned(), |ms| format!("automatic, after {}", time(ms)));
    plain(&format!("{newest} Recovery: {recovery}.")) + "\n"
}

fn actors(report: &Report) -> String {
    let ActorCounts { all, running, failed, lost, short_of_copies, unreadable, downloading, .. } =
        report.actors;
    let state = if report.holds_lease { "running" } else { "in an unknown state" };
    let mut parts = vec![format!("{running} {state}")];
    let others = [
        (report.actors.waiting_for_machines(), "waiting for their machines"),
        (downloading, "waiting for their download"),
        (unreadable, "waiting for a program that can restore them"),
        (failed, "stopped because they panicked too often"),
        (lost, "lost"),
        (short_of_copies, "with fewer copies than required"),
    ];
    parts.extend(
        others.iter().filter(|(number, _)| *number > 0).map(|(number, what)| format!("{number} {what}")),
    );
    let (cluster, node, release) = (&report.cluster, &report.node, &report.release);
    let all = count(all, "actor", "actors");
    format!("Cluster {cluster}, as seen by {node} (release {release}). {all}: {}.", parts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{FILE, sample};

    #[test]
    fn status_says_what_a_death_costs() {
        let report = sample();
        let text = as_text(&report, &FILE);
        let (first, rest) = text.split_once("\n\n").unwrap();
        assert!(first.starts_with("worker-2 must not die now"), "{first}");
        let expected = "\
NODE      ADDRESS     STATE           VOTES  ACTORS  IF IT DIES NOW
worker-1  10.0.0.7:1  up, leader      yes         4  4 actors fail over
worker-2  10.0.0.7:2  up              yes         9  3 actors are LOST, 1 actor waits, 5 actors fail over
worker-3  10.0.0.7:3  up              yes         0  nothing is lost or waits
worker-4  10.0.0.7:4  down for 2m 5s  no          0

Cluster demo, as seen by worker-1 (release 0.1.0). 13 actors: 13 running, 3 with fewer copies than required.
";
        assert_eq!(rest, expected);
    }

    #[test]
    fn the_exit_status_tells_the_present_before_the_future() {
        let mut report = sample();
        assert_eq!(verdict(&report), Finding::MustNotDie);
        report.actors.waiting = 1;
        assert_eq!(verdict(&report), Finding::SomethingWaits);
        report.actors.waiting = 0;
        report.members.retain(|node, _| node.as_str() != "worker-2");
        assert_eq!(verdict(&report), Finding::Fine);
        report.spare_machines = None;
        assert_eq!(verdict(&report), Finding::SomethingWaits);
    }

    #[test]
    fn a_slow_member_is_named_even_if_it_is_no_outlier() {
        let (mut report, mut slowness) = (sample(), standin::report::SlownessReport::default());
        slowness.summary = "its disk takes 1.5 s to sync".into();
        report.members.values_mut().next().unwrap().slowness = Some(slowness);
        assert!(as_text(&report, &FILE).contains("\nworker-1 is slow: its disk takes 1.5 s to sync.\n"));
    }

    #[test]
    fn a_stale_view_or_an_impaired_member_is_never_fine() {
        let mut well = sample();
        well.members.retain(|node, _| node.as_str() != "worker-2");
        let mut blocked = well.clone();
        blocked.members.values_mut().next().unwrap().cannot_reach.push(well.node.clone());
        assert_eq!(verdict(&blocked), Finding::SomethingWaits);
        let (mut stale, mut impaired) = (well.clone(), well);
        stale.holds_lease = false;
        assert_eq!(verdict(&stale), Finding::SomethingWaits);
        let text = as_text(&stale, &FILE);
        assert!(text.contains("worker-3  10.0.0.7:3  unknown, was up"), "{text}");
        assert!(["may die", NOTHING, "running"].iter().all(|claim| !text.contains(claim)), "{text}");
        impaired.members.values_mut().next().unwrap().problem = Some("is slow".into());
        assert_eq!(verdict(&impaired), Finding::SomethingWaits);
        assert!(as_text(&impaired, &FILE).contains("worker-1  10.0.0.7:1  up, impaired"));
    }

    #[test]
    fn the_newest_savepoint_is_shown_as_text_and_a_problem_is_never_fine() {
        let mut report = sample();
        report.members.retain(|node, _| node.as_str() != "worker-2");
        let saved = serde_json::json!({
            "location": "s3://b/\x1b[2J", "recover_after_ms": 60_000, "generation": 2, "newest": "a",
            "age_ms": 65_400, "bytes": 1_500_000,
        });
        report.savepoints = Some(serde_json::from_value(saved).unwrap());
        let line = "Newest savepoint: a, 1m 5s old, 1.50 MB, in s3://b/\\u{1b}[2J. Generation 2. Recovery: \
                    automatic, after 1m.\n";
        assert!(as_text(&report, &FILE).ends_with(line), "{}", as_text(&report, &FILE));
        assert_eq!(verdict(&report), Finding::Fine);
        let failing = serde_json::json!({ "location": "/saved", "problem": "the disk is full" });
        report.savepoints = Some(serde_json::from_value(failing).unwrap());
        assert_eq!(savepoints(&report), "No savepoint is known yet in /saved. Recovery: by an operator.\n");
        assert!(headline(&report, &FILE).contains("Savepoints are failing: the disk is full."));
        assert_eq!(verdict(&report), Finding::SomethingWaits);
    }

    #[test]
    fn a_blocker_leads_the_headline_and_is_never_fine() {
        let mut report = sample();
        let blockers = serde_json::json!([{
            "kind": "lost_actor", "node": "worker-3", "other_nodes": 2, "awaited": "a/\n", "waited_ms": 65_000,
            "advice": "Recreate it.",
        }]);
        report.blockers = serde_json::from_value(blockers).unwrap();
        assert_eq!(verdict(&report), Finding::SomethingWaits);
        let first =
            r"Blocked (lost_actor): worker-3 and 2 others have waited 1m 5s for a/\n. Recreate it. worker-2";
        assert!(as_text(&report, &FILE).starts_with(first), "{}", as_text(&report, &FILE));
        assert_eq!(serde_json::from_str::<Report>(&as_json(&report).unwrap()).unwrap(), report);
    }

    #[test]
    fn json_has_the_report_and_its_headline() {
        let report = sample();
        let text = as_json(&report).unwrap();
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(value["headline"], report.headline());
        assert_eq!(value["members"]["worker-2"]["if_it_dies"]["lost"], 3);
        assert_eq!(serde_json::from_str::<Report>(&text).unwrap(), report);
    }
}
