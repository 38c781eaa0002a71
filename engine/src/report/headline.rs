//! A report in a few words.

use crate::PhaseStatus;
use crate::id::NodeId;
use crate::limits::CERTIFICATE_WARNING;
use crate::report::{BRING_BACK, MemberReport, MemberState, RecoveryPath, Report};

/// In seconds.
const DAY: u64 = 24 * 3600;
/// More names than these are only counted.
const MOST_NAMES: usize = 4;

impl Report {
    /// Returns a short summary for operators: the [blockers](Report::blockers), which machines must not fail now and
    /// why, and any other problems.
    ///
    /// ```text
    /// worker-2 must not die now: 3 actors have their only copy there. Any other machine may.
    /// ```
    pub fn headline(&self) -> String {
        let blocked = self.blockers.iter().map(|blocker| format!("Blocked ({}): {blocker}", blocker.kind));
        let rest = self.sentences().into_iter().filter(|sentence| !self.is_in_blocker(sentence));
        Vec::from_iter(blocked.chain(rest)).join(" ")
    }

    fn is_in_blocker(&self, text: &str) -> bool {
        self.blockers.iter().any(|blocker| blocker.awaited.contains(text) || blocker.advice.contains(text))
    }

    fn sentences(&self) -> Vec<String> {
        let advice_for_joiner = || self.majority_advice().filter(|_| self.phase == PhaseStatus::Joining);
        if let Some(why) = self.is_outside() {
            return [why].into_iter().chain(advice_for_joiner()).collect();
        }
        let mut said = vec![];
        // A cluster that shuts down is expected to lose its majority, and to leave its actors waiting.
        if self.those(|m| matches!(m.state, MemberState::Up | MemberState::Down)).is_empty() {
            said.push(format!("All members are leaving or have left{}.", self.cause()));
            said.extend(advice_for_joiner());
            said.extend(self.lost_actors());
        } else {
            said.extend(self.majority());
            said.extend(self.lost_actors());
            said.extend(self.waiting_actors());
        }
        said.extend(self.machine_trouble());
        said.extend(self.problems());
        said.extend(self.savepoint_problem());
        said
    }

    fn majority(&self) -> Vec<String> {
        let mut said = vec![];
        if self.holds_lease {
            said.push(self.who_may_die());
        } else {
            said.push(format!(
                "{} holds no lease, so this report may be outdated{}.",
                self.node,
                self.cause()
            ));
            said.push("It cannot confirm that a majority is alive: do not stop any machine.".into());
        }
        said.extend(self.majority_advice());
        said
    }

    fn recovery(&self) -> RecoveryPath {
        RecoveryPath::of(self.savepoints.as_ref())
    }

    /// What else the operator can do, if the cluster is known to have no majority.
    fn majority_advice(&self) -> Option<String> {
        let is_missing = if self.holds_lease {
            self.spare_machines.is_none()
        } else {
            self.obstacle.as_ref().is_some_and(|why| why.contains(BRING_BACK))
        };
        is_missing.then(|| self.recovery().without_majority())
    }

    /// Why savepoints fail, unless another sentence says so.
    fn savepoint_problem(&self) -> Option<String> {
        let problem = self.savepoints.as_ref()?.problem.as_deref()?;
        let mut said = self.members.values().map(|member| &member.problem).chain([&self.obstacle]).flatten();
        let is_new = !said.any(|why| why.contains(problem));
        is_new.then(|| format!("Savepoints are failing: {}.", problem.trim_end_matches('.')))
    }

    /// The obstacle, as the end of a sentence.
    fn cause(&self) -> String {
        let obstacle = self.obstacle.as_ref().filter(|why| !self.is_in_blocker(why));
        obstacle.map_or_else(String::new, |why| format!(": {why}"))
    }

    /// One sentence for each distinct problem, with the first member that has it.
    fn problems(&self) -> Vec<String> {
        let (mut told, mut said) = (vec![], vec![]);
        for (node, member) in &self.members {
            let Some(problem) = member.problem.as_ref().filter(|problem| !told.contains(problem)) else {
                continue;
            };
            told.push(problem);
            said.push(format!("{node} {problem}."));
            let others: Vec<_> =
                self.those(|m| m.problem.as_ref() == Some(problem)).into_iter().skip(1).collect();
            if !others.is_empty() {
                said.push(format!("The same applies to {}.", names(&others)));
            }
            if told.len() == MOST_NAMES {
                break;
            }
        }
        said
    }

    /// Why there is nothing to tell of a cluster.
    fn is_outside(&self) -> Option<String> {
        let node = &self.node;
        match &self.phase {
            PhaseStatus::Failed(why) => Some(format!("{node} cannot continue: {why}.")),
            PhaseStatus::Retired => {
                Some(format!("A newer process took over the node id {node}: shut this process down."))
            }
            PhaseStatus::Stopped => Some(format!("{node} has stopped.")),
            _ if self.members.is_empty() => {
                Some(format!("{node} is not a member of a cluster yet{}.", self.cause()))
            }
            PhaseStatus::Joining | PhaseStatus::Member => None,
        }
    }

    fn those(&self, which: impl Fn(&MemberReport) -> bool) -> Vec<&NodeId> {
        self.members.iter().filter(|(_, member)| which(member)).map(|(node, _)| node).collect()
    }

    fn who_may_die(&self) -> String {
        let Some(spare) = self.spare_machines else {
            let away = self.those(|m| m.votes && !m.is_up());
            let until =
                if away.is_empty() { String::new() } else { format!(": bring back {}", names(&away)) };
            return format!(
                "The cluster has no majority, so nothing can be committed and no actor runs{until}."
            );
        };
        let up = self.those(MemberReport::is_up);
        let needed = self.those(|m| m.is_up() && m.if_it_dies.is_forbidding());
        if needed.is_empty() {
            let (voters, up_voters) =
                (self.those(|m| m.votes).len(), self.those(|m| m.votes && m.is_up()).len());
            // The least harmful pair of machines has as few voters as possible.
            let voters_left = up_voters.min(up.len().saturating_sub(2));
            return match spare {
                0 | 1 if voters_left * 2 <= voters => {
                    "Any one machine may die now, but not two at the same time.".into()
                }
                0 | 1 => "Any one machine may die now. For several, check `standin what-if`.".into(),
                _ => format!("Any {spare} machines may die now, even at once."),
            };
        }
        let voters = self.those(|m| m.is_up() && m.if_it_dies.majority);
        let holders = self.those(|m| m.is_up() && m.if_it_dies.lost > 0);
        // Those that a reason is about are named only if it is not about all that were named already.
        let these = |some: &[&NodeId], one: &str, any: &str, named: &str| match some.len() {
            1 if needed.len() == 1 => one.to_owned(),
            len if len == needed.len() => any.to_owned(),
            _ => format!("{named}{}", names(some)),
        };
        let mut why = vec![];
        if !voters.is_empty() {
            why.push(format!("without {} no majority is left", these(&voters, "it", "any one of them", "")));
        }
        if !holders.is_empty() {
            let lost =
                holders.iter().filter_map(|node| self.members.get(*node)).map(|m| m.if_it_dies.lost).sum();
            let place = these(&holders, "there", "on one of them", "on ");
            why.push(format!("{} only copy {place}", counted(lost, "has its", "have their")));
        }
        let (why, others) = (why.join(", and "), up.len() - needed.len());
        match others {
            0 if up.len() > 1 => format!("No machine may die now: {why}."),
            0 => format!("{} must not die now: {why}.", names(&needed)),
            _ => format!("{} must not die now: {why}. Any other machine may.", names(&needed)),
        }
    }

    fn lost_actors(&self) -> Vec<String> {
        let mut said = vec![];
        if self.actors.lost > 0 {
            said.push(format!("{} lost: no copy is left.", counted(self.actors.lost, "is", "are")));
            said.push(self.recovery().with_lost_actors());
        }
        said
    }

    fn waiting_actors(&self) -> Vec<String> {
        let mut said = vec![];
        let needed = self.those(|m| !m.is_up() && m.if_it_dies.lost > 0);
        if !needed.is_empty() {
            let (is, its) = if needed.len() == 1 {
                ("is", "it back with its disk")
            } else {
                ("are", "them back with their disks")
            };
            said.push(format!(
                "{} {is} down with the only copies of some actors: bring {its}.",
                names(&needed)
            ));
            said.extend(self.recovery().without_holders().filter(|_| self.holds_lease).map(str::to_owned));
        }
        if self.actors.unreadable > 0 {
            said.push(format!(
                "{} for a program that has registered the kind and can read the stored state.",
                counted(self.actors.unreadable, "waits", "wait")
            ));
        }
        if self.actors.downloading > 0 {
            let waiting = counted(self.actors.downloading, "waits", "wait");
            said.push(format!("{waiting} for the download from the savepoint."));
        }
        let waiting = self.actors.waiting_for_machines();
        if waiting > 0 {
            let away = self
                .those(|m| !m.is_up() && m.if_it_dies.waiting + m.if_it_dies.moving + m.if_it_dies.lost > 0);
            let whom = if away.is_empty() { "a machine that can run them".into() } else { names(&away) };
            said.push(format!("{} for {whom}.", counted(waiting, "waits", "wait")));
        }
        if self.actors.failed > 0 {
            let failed = counted(
                self.actors.failed,
                "has panicked too often and waits",
                "have panicked too often and wait",
            );
            said.push(format!("{failed} to be revived."));
        }
        said
    }

    fn machine_trouble(&self) -> Vec<String> {
        let mut said = vec![];
        let full = self.those(|m| m.is_up() && m.disk_is_full);
        if !full.is_empty() {
            let takes =
                if full.len() == 1 { "'s disk is full: it accepts" } else { " have full disks: they accept" };
            said.push(format!("{}{takes} no more copies. Free disk space, or drain.", names(&full)));
        }
        for (node, m) in self.members.iter().filter(|(_, m)| !m.cannot_reach.is_empty()).take(MOST_NAMES) {
            let targets = names(&m.cannot_reach.iter().collect::<Vec<_>>());
            said.push(format!("{node} cannot connect to {targets}: check the network between them."));
        }
        let warning = CERTIFICATE_WARNING.as_secs();
        let ending = self.those(|m| m.is_up() && m.certificate_left_s.is_some_and(|left| left <= warning));
        let first = ending.iter().filter_map(|node| self.members.get(*node)?.certificate_left_s).min();
        if let Some(days) = first.map(|left| left / DAY) {
            let (what, run) =
                if ending.len() == 1 { ("certificate", "expires") } else { ("certificates", "expire") };
            let when = match days {
                0 => "within a day".to_owned(),
                1 => "tomorrow".to_owned(),
                _ => format!("in {days} days"),
            };
            said.push(format!("The {what} of {} {run} {when}: issue new ones.", names(&ending)));
        }
        said
    }
}

impl MemberReport {
    /// Whether it runs actors, or may.
    fn is_up(&self) -> bool {
        matches!(self.state, MemberState::Up | MemberState::Draining)
    }
}

fn counted(actors: u64, one: &str, more: &str) -> String {
    if actors == 1 { format!("1 actor {one}") } else { format!("{actors} actors {more}") }
}

/// `a`, `a and b`, `a, b and c`, or so many of them that nobody reads all.
fn names(nodes: &[&NodeId]) -> String {
    let mut said: Vec<String> = nodes.iter().take(MOST_NAMES).map(ToString::to_string).collect();
    if nodes.len() > MOST_NAMES {
        said.truncate(MOST_NAMES - 1);
        said.push(format!("{} others", nodes.len() - said.len()));
    }
    match said.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, rest)) => format!("{} and {last}", rest.join(", ")),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{ActorCounts, DeathCost, SavepointReport};
    use crate::util::with_fields::with_fields;

    /// Members by name and state, each with what its death costs: a majority, and actors that are lost.
    fn report(spare: Option<u32>, members: &[(&str, MemberState, bool, u64)]) -> Report {
        let member = |(name, state, majority, lost): &(&str, MemberState, bool, u64)| {
            let member = MemberReport {
                addr: ([127, 0, 0, 1], 1).into(),
                state: *state,
                votes: true,
                actors: 0,
                if_it_dies: with_fields!(DeathCost::default(), majority: *majority, lost: *lost),
                silent_ms: None,
                disk_is_full: false,
                certificate_left_s: Some(400 * DAY),
                cannot_reach: vec![],
                problem: None,
                software: None,
                incarnation: None,
                slowness: None,
                host: None,
            };
            (NodeId::new(name).unwrap(), member)
        };
        Report {
            cluster: "shop".into(),
            node: NodeId::new("w1").unwrap(),
            release: "1".into(),
            phase: PhaseStatus::Member,
            holds_lease: true,
            obstacle: None,
            blockers: vec![],
            leader: None,
            applied: 7,
            members: members.iter().map(member).collect(),
            actors: ActorCounts::default(),
            spare_machines: spare,
            process: Default::default(),
            job: None,
            job_is_stale: false,
            job_age_ms: None,
            upgrade: None,
            savepoints: None,
        }
    }

    const UP: MemberState = MemberState::Up;
    const DOWN: MemberState = MemberState::Down;

    #[test]
    fn it_names_who_must_not_die_and_why() {
        let say = |spare, members: &[_]| report(spare, members).headline();
        let well = |name| (name, UP, false, 0);
        assert_eq!(
            say(Some(1), &[well("w1"), well("w2"), well("w3")]),
            "Any one machine may die now, but not two at the same time."
        );
        assert_eq!(say(Some(2), &[well("w1"), well("w2")]), "Any 2 machines may die now, even at once.");
        assert_eq!(
            say(Some(0), &[well("w1"), ("w2", UP, false, 3), well("w3")]),
            "w2 must not die now: 3 actors have their only copy there. Any other machine may."
        );
        assert_eq!(
            say(Some(0), &[("w1", UP, true, 0), ("w2", UP, true, 1), ("w3", DOWN, false, 0)]),
            "No machine may die now: without any one of them no majority is left, and 1 actor has its only copy on w2."
        );
        assert_eq!(
            say(Some(0), &[("w1", UP, true, 0), ("w2", MemberState::Draining, false, 2), well("w3")]),
            "w1 and w2 must not die now: without w1 no majority is left, and 2 actors have their only copy on w2. \
             Any other machine may."
        );
        assert_eq!(
            say(Some(0), &[("w1", UP, true, 5)]),
            "w1 must not die now: without it no majority is left, and 5 actors have their only copy there."
        );
        let many: Vec<String> = (0..9).map(|n| format!("w{n}")).collect();
        let many: Vec<_> = many.iter().map(|name| (name.as_str(), UP, false, 1)).chain([well("x")]).collect();
        assert_eq!(
            say(Some(0), &many),
            "w0, w1, w2 and 6 others must not die now: 9 actors have their only copy on one of them. Any other \
             machine may."
        );
    }

    #[test]
    fn two_machines_without_votes_are_not_called_indispensable() {
        let mut report =
            report(Some(1), &["a", "b", "c", "spot-1", "spot-2"].map(|name| (name, UP, false, 0)));
        report.members.values_mut().skip(3).for_each(|member| member.votes = false);
        assert!(report.headline().starts_with("Any one machine may die now. For several, check"));
    }

    #[test]
    fn it_says_what_is_the_matter_already() {
        let all = [("w1", UP, false, 0), ("w2", UP, false, 0), ("w3", DOWN, false, 4)];
        let mut report = report(Some(1), &all);
        report.actors = with_fields!(ActorCounts::default(), lost: 1, waiting: 4, failed: 2);
        assert_eq!(
            report.headline(),
            "Any one machine may die now, but not two at the same time. 1 actor is lost: no copy is left. There is no \
             savepoint to return to: stop and recreate lost actors. w3 is down with the only copies of some actors: \
             bring it back with its disk. 4 actors wait for w3. 2 actors have panicked too often and wait to be \
             revived."
        );
        report.actors = ActorCounts::default();
        report.members.retain(|_, member| member.if_it_dies.lost == 0);
        for (days, member) in (3..).zip(report.members.values_mut()) {
            (member.disk_is_full, member.certificate_left_s) = (days == 3, Some(days * DAY));
        }
        assert_eq!(
            report.headline(),
            "Any one machine may die now, but not two at the same time. w1's disk is full: it accepts no more \
             copies. Free disk space, or drain. The certificates of w1 and w2 expire in 3 days: issue new ones."
        );
        report.members.values_mut().for_each(|m| (m.disk_is_full, m.certificate_left_s) = (false, None));
        report.spare_machines = None;
        assert_eq!(
            report.headline(),
            "The cluster has no majority, so nothing can be committed and no actor runs. If the missing disks are \
             lost, `standin rescue` can rebuild the cluster from the remaining disks."
        );
    }

    #[test]
    fn a_cluster_that_shuts_down_has_lost_nothing_unless_a_member_is_down() {
        let say =
            |last| report(None, &[("w1", MemberState::Left, false, 0), ("w2", last, true, 0)]).headline();
        assert_eq!(say(MemberState::Draining), "All members are leaving or have left.");
        assert!(say(DOWN).starts_with("The cluster has no majority"));
    }

    #[test]
    fn a_peer_that_restarts_after_a_shutdown_learns_how_to_recover_without_a_majority() {
        let mut report = report(None, &[("w1", MemberState::Left, false, 0)]);
        (report.phase, report.holds_lease) = (PhaseStatus::Joining, false);
        report.obstacle = Some(format!("there is no majority{BRING_BACK}w2"));
        assert!(report.headline().ends_with(&report.recovery().without_majority()));
    }

    #[test]
    fn a_cluster_that_shuts_down_still_reports_its_problems() {
        let mut report =
            report(None, &[("w1", MemberState::Left, false, 2), ("w2", MemberState::Draining, true, 0)]);
        report.members.values_mut().for_each(|member| member.disk_is_full = true);
        let problem = Some("the bucket is gone".into());
        report.savepoints = Some(SavepointReport { problem, ..<_>::default() });
        assert_eq!(
            report.headline(),
            "All members are leaving or have left. w2's disk is full: it accepts no more copies. Free disk space, or \
             drain. Savepoints are failing: the bucket is gone."
        );
    }

    #[test]
    fn actors_that_await_their_download_do_not_ask_for_machines() {
        let mut report = report(Some(2), &[("w1", UP, false, 0)]);
        report.actors = with_fields!(ActorCounts::default(), waiting: 4, downloading: 4);
        assert_eq!(
            report.headline(),
            "Any 2 machines may die now, even at once. 4 actors wait for the download from the savepoint."
        );
    }

    #[test]
    fn the_advice_after_a_loss_depends_on_the_savepoints() {
        let saved =
            |generation, recover_after_ms| SavepointReport { generation, recover_after_ms, ..<_>::default() };
        for (savepoints, without_majority, with_lost_actors) in [
            (saved(Some(1), Some(60_000)), "start empty machines: after 60 s", "rolls back to it after 60 s"),
            (
                saved(Some(1), None),
                "run `standin savepoint restore latest",
                "back with `standin savepoint restore`",
            ),
            (saved(None, Some(60_000)), "`standin rescue`", "There is no savepoint"),
        ] {
            let mut report = report(Some(1), &[("w1", UP, false, 0)]);
            (report.savepoints, report.actors.lost) = (Some(savepoints), 1);
            assert!(report.headline().contains(with_lost_actors), "{}", report.headline());
            report.holds_lease = false;
            assert!(!report.headline().contains(without_majority), "a lapsed lease is no lost majority");
            report.obstacle = Some("1 of 2 voters answers; bring back w2 with its disk".into());
            assert!(report.headline().contains(without_majority), "{}", report.headline());
        }
    }

    #[test]
    fn a_peer_that_cannot_know_says_so() {
        let mut report = report(Some(1), &[("w1", UP, false, 0), ("w2", UP, false, 0)]);
        report.holds_lease = false;
        report.obstacle = Some("1 of 3 voters answers; bring back w3 with its disk".into());
        assert_eq!(
            report.headline(),
            "w1 holds no lease, so this report may be outdated: 1 of 3 voters answers; bring back w3 with its disk. \
             It cannot confirm that a majority is alive: do not stop any machine. If the missing disks are lost, \
             `standin rescue` can rebuild the cluster from the remaining disks."
        );
        report.phase = PhaseStatus::Failed("the disk is full".into());
        assert_eq!(report.headline(), "w1 cannot continue: the disk is full.");
        report.phase = PhaseStatus::Joining;
        report.members.clear();
        report.obstacle = None;
        assert_eq!(report.headline(), "w1 is not a member of a cluster yet.");
    }

    #[test]
    fn a_problem_of_several_members_is_stated_once() {
        let mut report = report(Some(2), &[("w1", UP, false, 0), ("w2", UP, false, 0), ("w3", UP, false, 0)]);
        for (member, problem) in report.members.values_mut().zip(["is slow", "is hot", "is slow"]) {
            member.problem = Some(problem.into());
        }
        assert_eq!(
            report.headline(),
            "Any 2 machines may die now, even at once. w1 is slow. The same applies to w3. w2 is hot."
        );
    }
}
