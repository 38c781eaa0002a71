//! `standin upgrade`: the members' versions, the next step of a rolling upgrade, and finalizing it.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use serde::Serialize;
use standin::id::NodeId;
use standin::identity::Role;
use standin::report::{MemberState, Report, SoftwareReport, UpgradeReport};

use crate::Finding;
use crate::access::{Access, Visit};
use crate::screen::{Screen, Tone, json, plain, write};
use crate::status;

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct UpgradeArguments {
    #[command(subcommand)]
    action: Option<UpgradeAction>,
    #[command(flatten)]
    access: Access,
}

#[derive(Subcommand)]
enum UpgradeAction {
    /// Commit to the version that the members run. Older releases and programs can then no longer join.
    ///
    /// The exit status is 1 if a member is down or runs an older version, or if no leader has answered.
    ///
    /// With --json, the output has `finalized`, which is true.
    Finalize {
        #[command(flatten)]
        access: Access,
    },
}

impl UpgradeArguments {
    pub fn run(self) -> Result<Finding, String> {
        match self.action {
            None => self.access.run(show),
            Some(UpgradeAction::Finalize { access }) => access.run(finalize),
        }
    }
}

async fn show(visit: &Visit) -> Result<Finding, String> {
    let report = visit.client.report().await.map_err(|e| visit.explain(&e, Role::Looker))?;
    write(&if visit.json { as_json(&report)? } else { as_text(&report, &visit.screen) })?;
    Ok(UpgradeStep::of(&report).verdict())
}

async fn finalize(visit: &Visit) -> Result<Finding, String> {
    let before = visit.quick_report().await;
    if let Err(e) = visit.client.finalize_upgrade().await {
        return Err(visit.diagnose(&e, Role::Operator).await);
    }
    // The report may come from a peer that has not applied the change yet.
    let upgrade = visit.quick_report().await.and_then(|report| report.upgrade).filter(|u| !u.is_pending);
    let outcome = outcome(before.as_ref());
    write(&match upgrade {
        _ if visit.json => json(&serde_json::json!({ "finalized": true }))? + "\n",
        Some(upgrade) => format!("{outcome} {}\n", admitted(&upgrade)),
        None => outcome + "\n",
    })?;
    Ok(Finding::Fine)
}

/// What finalizing has done to a cluster that had this report before.
fn outcome(before: Option<&Report>) -> String {
    match before.map(|report| (UpgradeStep::of(report), withdrawn_program(report))) {
        Some((UpgradeStep::Settled, _)) => "There was nothing to finalize.".to_owned(),
        Some((_, Some(withdrawn))) => {
            format!(
                "The rollback is finalized: postponed messages of program {withdrawn} become dead letters."
            )
        }
        _ => "The upgrade is finalized.".to_owned(),
    }
}

/// How far an upgrade is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum UpgradeStep {
    /// The answering peer holds no lease, or does not report versions.
    Unknown,
    Settled,
    /// Some members prevent finalizing.
    Blocked,
    /// No member runs the newest program any more, and its messages are still kept.
    RolledBack,
    Ready,
}

impl UpgradeStep {
    fn of(report: &Report) -> Self {
        match report.upgrade.as_ref().filter(|_| report.holds_lease) {
            None => Self::Unknown,
            Some(upgrade) if !upgrade.is_pending => Self::Settled,
            Some(upgrade) if !upgrade.blockers.is_empty() => Self::Blocked,
            Some(_) if withdrawn_program(report).is_some() => Self::RolledBack,
            Some(_) => Self::Ready,
        }
    }

    fn verdict(self) -> Finding {
        match self {
            Self::Unknown | Self::Blocked => Finding::SomethingWaits,
            Self::Settled | Self::RolledBack | Self::Ready => Finding::Fine,
        }
    }
}

/// The software of the members that have not left.
fn software(report: &Report) -> impl Iterator<Item = &SoftwareReport> {
    report.members.values().filter(|m| m.state != MemberState::Left).filter_map(|m| m.software.as_ref())
}

fn highest_program(report: &Report) -> u64 {
    software(report).map(|software| software.program).max().unwrap_or(0)
}

fn withdrawn_program(report: &Report) -> Option<u64> {
    Some(report.upgrade.as_ref()?.newest_program).filter(|newest| *newest > highest_program(report))
}

fn is_mixed(report: &Report) -> bool {
    software(report).map(|s| (&s.release, s.level, s.program)).collect::<BTreeSet<_>>().len() > 1
}

/// A line for `standin status`, which is empty unless versions are mixed or have been rolled back.
pub fn hint(report: &Report) -> &'static str {
    if is_mixed(report) {
        "The members run different versions: see `standin upgrade`.\n"
    } else if withdrawn_program(report).is_some() {
        "Messages of a program that was rolled back may be waiting: see `standin upgrade`.\n"
    } else {
        ""
    }
}

fn admitted(upgrade: &UpgradeReport) -> String {
    let UpgradeReport { level, finalized_program, .. } = upgrade;
    format!("The cluster uses level {level}, and admits program {finalized_program} or later.")
}

fn headline(report: &Report) -> String {
    let program = highest_program(report);
    match UpgradeStep::of(report) {
        UpgradeStep::Unknown if report.holds_lease => format!(
            "{} runs release {}, which does not support rolling upgrades. To upgrade, stop all peers, and start the \
             new release on their data directories.",
            report.node, report.release
        ),
        UpgradeStep::Unknown => format!("The state of the upgrade is unknown. {}", report.headline()),
        UpgradeStep::Settled if is_mixed(report) => {
            "The members run different releases with the same formats, so there is nothing to finalize."
                .to_owned()
        }
        UpgradeStep::Settled => {
            "The members run the same version, and there is nothing to finalize.".to_owned()
        }
        UpgradeStep::Blocked => "The upgrade cannot be finalized yet.".to_owned(),
        UpgradeStep::RolledBack => format!("The members have been rolled back to program {program}."),
        UpgradeStep::Ready => "The upgrade is ready to be finalized.".to_owned(),
    }
}

/// What the operator can do next.
fn advice(report: &Report) -> Vec<String> {
    let step = UpgradeStep::of(report);
    let mut lines = vec![];
    match (step, &report.upgrade) {
        (UpgradeStep::Blocked, Some(upgrade)) => {
            lines.extend(upgrade.blockers.iter().map(|(node, why)| format!("{node} {why}.")));
            lines.push(
                "Restart one member at a time, the leader last. Wait until `standin what-if --restart NODE_ID` allows \
                 each restart. To roll back instead, restart the upgraded members with the old version."
                    .to_owned(),
            );
        }
        (UpgradeStep::Ready, _) => lines.push(
            "Run `standin upgrade finalize` when you no longer need to roll back. Older versions then cannot join."
                .to_owned(),
        ),
        (UpgradeStep::RolledBack, _) => {}
        _ => return lines,
    }
    lines.extend(withdrawn_program(report).map(|withdrawn| {
        format!(
            "Any messages and timers of program {withdrawn} that the members cannot read are kept, and delay later \
             messages from the same sender. If that program has new ones, roll out a program that reads them, or run \
             `standin upgrade finalize` to discard them."
        )
    }));
    lines
}

fn as_text(report: &Report, screen: &Screen) -> String {
    let tone = match UpgradeStep::of(report) {
        UpgradeStep::Settled | UpgradeStep::Ready => Tone::Good,
        UpgradeStep::Blocked | UpgradeStep::RolledBack => Tone::Careful,
        UpgradeStep::Unknown => Tone::Bad,
    };
    let headline = screen.coloured(&plain(&headline(report)), tone) + "\n";
    let Some(upgrade) = &report.upgrade else { return headline };
    let rows = report.members.iter().map(|(node, member)| {
        let leads = if report.leader.as_ref() == Some(node) { ", leader" } else { "" };
        let SoftwareReport { release, level, program, .. } = member.software.clone().unwrap_or_default();
        let release = release.unwrap_or_else(|| "unknown".to_owned());
        [node.to_string(), status::state(member) + leads, release, level.to_string(), program.to_string()]
    });
    let table = screen.table(["NODE", "STATE", "RELEASE", "LEVEL", "PROGRAM"], &[3, 4], rows.collect());
    let advice: String = advice(report).iter().map(|line| plain(line) + "\n").collect();
    format!("{headline}\n{table}\n{}\n{advice}", admitted(upgrade))
}

/// What `standin upgrade --json` prints.
#[derive(Serialize)]
struct UpgradeOutput<'a> {
    step: UpgradeStep,
    headline: String,
    advice: Vec<String>,
    members: BTreeMap<&'a NodeId, MemberVersion<'a>>,
    #[serde(flatten)]
    upgrade: Option<&'a UpgradeReport>,
}

#[derive(Serialize)]
struct MemberVersion<'a> {
    state: MemberState,
    #[serde(flatten)]
    software: Option<&'a SoftwareReport>,
}

fn as_json(report: &Report) -> Result<String, String> {
    let members = report.members.iter();
    let output = UpgradeOutput {
        step: UpgradeStep::of(report),
        headline: headline(report),
        advice: advice(report),
        members: members
            .map(|(node, m)| (node, MemberVersion { state: m.state, software: m.software.as_ref() }))
            .collect(),
        upgrade: report.upgrade.as_ref(),
    };
    Ok(json(&output)? + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{FILE, sample, sample_with_programs};

    #[test]
    fn a_roll_names_its_blockers_and_shows_declared_text_safely() {
        let mut report = sample_with_programs([2, 2, 1]);
        let (node, member) = report.members.iter_mut().next_back().unwrap();
        member.software.as_mut().unwrap().release = Some("\x1b[2J".into());
        report.upgrade.as_mut().unwrap().blockers.insert(node.clone(), "runs program 1\n".into());
        let expected = r"The upgrade cannot be finalized yet.

NODE      STATE       RELEASE    LEVEL  PROGRAM
worker-1  up, leader  0.1.0          4        2
worker-2  up          0.1.0          4        2
worker-3  up          \u{1b}[2J      4        1

The cluster uses level 4, and admits program 0 or later.
worker-3 runs program 1\u{a}.
Restart one member at a time";
        let text = as_text(&report, &FILE);
        assert!(text.starts_with(expected), "{text}");
        assert_eq!(UpgradeStep::of(&report).verdict(), Finding::SomethingWaits);
        assert!(status::as_text(&report, &FILE).contains("see `standin upgrade`"));
        let value: serde_json::Value = serde_json::from_str(&as_json(&report).unwrap()).unwrap();
        assert_eq!((&value["step"], &value["level"]), (&"blocked".into(), &4.into()));
        assert_eq!(value["members"]["worker-3"]["program"], 1);
    }

    #[test]
    fn equal_members_are_ready_rolled_back_or_settled() {
        let mut report = sample_with_programs([1, 1, 1]);
        assert_eq!((UpgradeStep::of(&report), hint(&report)), (UpgradeStep::Ready, ""));
        assert!(as_text(&report, &FILE).contains("Run `standin upgrade finalize`"));
        report.upgrade.as_mut().unwrap().newest_program = 2;
        assert_eq!(UpgradeStep::of(&report), UpgradeStep::RolledBack);
        assert!(as_text(&report, &FILE).contains("of program 2 that the members cannot read are kept"));
        report.upgrade.as_mut().unwrap().is_pending = false;
        report.upgrade.as_mut().unwrap().blockers.insert(report.node.clone(), "is down".into());
        assert_eq!((UpgradeStep::of(&report), advice(&report)), (UpgradeStep::Settled, vec![]));
    }

    #[test]
    fn a_stale_view_or_an_old_release_gives_no_advice() {
        let mut stale = sample_with_programs([1, 1, 1]);
        stale.holds_lease = false;
        assert_eq!((UpgradeStep::of(&stale), advice(&stale)), (UpgradeStep::Unknown, vec![]));
        assert!(as_text(&sample(), &FILE).contains("does not support rolling upgrades"));
        assert!(as_json(&sample()).unwrap().starts_with(r#"{"step":"unknown""#));
    }
}
