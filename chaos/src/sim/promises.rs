//! What is checked in a run, in order, and what became of each.

use super::{Report, Violation};
use crate::plan::Drill;
use crate::report::{Happening, Held, Verdict};
use crate::work::combined::CHECKS;
use crate::work::jobs::{CANCELLATION_CHECKS, JOB_CHECKS};

/// When a promise counts as kept, though another was broken.
#[derive(Clone, Copy)]
enum Kept {
    /// Up to that moment: it is watched all the while.
    Watched,
    /// If the run came to this part.
    Before(&'static str),
    /// Not at all: it is judged at the end.
    AtTheEnd,
}
use Kept::{AtTheEnd, Before, Watched};

/// The parts of a run.
pub(super) const FAULTS: &str = "faults begin";
pub(super) const MAJORITY: &str = "only a majority is healed";
pub(super) const GOES_ON: &str = "the majority goes on";
pub(super) const ALL: &str = "all are healed";
pub(super) const QUESTIONS: &str = "last questions";

/// What clients of sessions may count on.
pub(super) const SESSIONS: &str = "sessions_are_exact";

/// What becomes of sessions that nobody has any more.
pub(super) const SESSIONS_END: &str = "sessions_end";

/// What is to happen later.
pub(super) const ALARMS: &str = "durable_timers_ring_once";
pub(super) const IN_TIME: &str = "durable_timers_ring_in_time";

/// What programs outside the cluster may count on.
pub(super) const OUTSIDE: &str = "programs_outside_are_answered";

/// What who runs a cluster is told before machines die; see [`super::deaths`].
pub(super) const COSTS: &str = "a_death_costs_what_was_said";

/// What an operator may count on; see [`super::ordinary`].
pub const LEAVES: &str = "a_departure_is_in_time";
pub(super) const LEAVES_COPIES: &str = "who_leaves_takes_no_last_copy";
pub const LETS_IN: &str = "a_fresh_name_gets_in";
pub const CREATES: &str = "actors_are_created";
pub(super) const ANSWERS: &str = "every_actor_answers";
pub(super) const MOVES: &str = "an_orphan_finds_a_home";
pub const FORGETS: &str = "a_dead_name_is_forgotten";
pub(super) const MOVES_WHOLE: &str = "a_move_undoes_nothing";
pub(super) const IS_BACK: &str = "a_power_cut_is_soon_over";

/// What he may count on in a drill, too.
pub(super) const STEADY: &str = "healthy_peers_keep_their_leases";
pub(super) const TELLS: &str = "a_peer_in_trouble_says_so";

/// Its name, what it says, and when it counts as kept.
const PROMISES: [(&str, &str, Kept); 39] = [
    ("a_cluster_starts", "A cluster without faults comes up.", Before(FAULTS)),
    ("create", "Actors are created before the faults begin.", Before(FAULTS)),
    ("raft_is_safe", "Each term has one leader, and all peers have the same entries and state.", Watched),
    (
        "one_live_incarnation_per_node",
        "Two processes with one node id never hold leases concurrently.",
        Watched,
    ),
    ("one_executing_host", "An actor runs in one place at a time.", Watched),
    ("no_write_under_an_old_epoch", "Epochs and checkpoints only go forward.", Watched),
    ("other_versions_stay_out", "A peer with another protocol version is refused.", Watched),
    ("a_healed_majority_goes_on", "A healed majority works without the other peers.", Before(GOES_ON)),
    ("a_retired_process_learns_of_it", "A retired process learns that it was replaced.", Before(QUESTIONS)),
    ("everything_lives_again", "After all faults are healed, every peer and actor recovers.", AtTheEnd),
    (
        "checkpoints_are_on_their_holders",
        "Every listed holder of a checkpoint has an intact copy.",
        Before(QUESTIONS),
    ),
    ("directory_is_linearizable", "All peers agree on where every actor lives.", Before(QUESTIONS)),
    ("bad_input_reaches_no_handler", "Malformed input never reaches an actor.", Before(QUESTIONS)),
    ("executed_at_most_once", "No order is executed twice.", AtTheEnd),
    ("acknowledged_is_kept", "Changes that were acknowledged as durable are never lost.", AtTheEnd),
    ("outcomes_are_true", "A call that was reported as not executed never ran.", AtTheEnd),
    ("money_is_conserved", "Each transfer is credited exactly once.", AtTheEnd),
    ("reliable_messages_are_exact", "Reliable messages arrive exactly once and in order.", AtTheEnd),
    (SESSIONS, "Each session message takes effect once, and gets its own reply.", AtTheEnd),
    (ALARMS, "A durable timer fires exactly once, wherever its actor runs.", AtTheEnd),
    (IN_TIME, "A timer fires on time: a failure loses at most 10% of its remaining time.", AtTheEnd),
    (OUTSIDE, "After all faults are healed, clients get replies too.", AtTheEnd),
    ("linearizable", "The history of all calls is linearizable.", AtTheEnd),
    ("checkers_agree", "Two linearizability checkers reach the same verdict.", AtTheEnd),
    (COSTS, "The loss of machines has the predicted impact.", AtTheEnd),
    (SESSIONS_END, "A session expires within an hour after its client dies.", AtTheEnd),
    (LEAVES, "A peer leaves a healthy cluster within its deadline.", AtTheEnd),
    (LEAVES_COPIES, "A peer never leaves with the last copy of a state.", AtTheEnd),
    (LETS_IN, "A machine with a new node id can join.", AtTheEnd),
    (CREATES, "Actors can be created.", AtTheEnd),
    (ANSWERS, "Every actor answers.", AtTheEnd),
    (MOVES, "An actor whose home is permanently lost resumes where it is moved.", AtTheEnd),
    (MOVES_WHOLE, "An actor either moves with all its state or stays where it is.", AtTheEnd),
    (FORGETS, "A permanently lost machine can be forgotten.", AtTheEnd),
    (IS_BACK, "After a power failure, all peers recover within 20 seconds.", AtTheEnd),
    (STEADY, "No peer pauses because of a leader's death, many requests or large states.", AtTheEnd),
    (TELLS, "A peer that finds no cluster or cannot save reports that within seconds.", AtTheEnd),
    ("no_panic", "Nothing panics.", Watched),
    ("a_run_ends", "The run terminates.", AtTheEnd),
];

/// What became of every promise.
pub fn verdicts(report: &Report) -> Vec<Verdict> {
    let broken = report.violation.as_ref();
    let noisy = report
        .entries
        .iter()
        .any(|entry| matches!(&entry.what, Happening::Struck { family, .. } if family == "Noise"));
    let came_to = |part: &str| {
        let is = |what: &Happening| matches!(what, Happening::Phase { name } if name == part);
        report.entries.iter().any(|entry| is(&entry.what))
    };
    let verdict = |(name, says, kept): (&str, &str, Kept)| {
        let (held, what) = match (broken, kept) {
            (Some(violation), _) if violation.invariant == name => (Held::Broken, violation.what.as_str()),
            _ if noisy && name == "bad_input_reaches_no_handler" => {
                (Held::Open, "noise was sent to peers on purpose")
            }
            (None, _) => (Held::Kept, ""),
            (Some(_), Watched) => (Held::Kept, "up to the end of this run"),
            (Some(_), Before(part)) if came_to(part) => (Held::Kept, ""),
            (Some(_), _) => (Held::Open, "the run ended before this was judged"),
        };
        Verdict { invariant: name.into(), says: says.into(), held, what: what.into() }
    };
    let has_operator = report.plan.operator.is_some();
    let own = [LEAVES, LEAVES_COPIES, LETS_IN, CREATES, ANSWERS, MOVES, MOVES_WHOLE, FORGETS, IS_BACK];
    // Either scene is the last one.
    let judged =
        |(name, ..): &(&str, &str, Kept)| if has_operator { *name != COSTS } else { !own.contains(name) };
    let drilled = |(name, ..): &(&str, &str, Kept)| match *name {
        STEADY => matches!(report.plan.drill, Some(Drill::LeaderDeath | Drill::Burst | Drill::Restores)),
        TELLS => matches!(report.plan.drill, Some(Drill::SilentContacts | Drill::DisksFail)),
        _ => true,
    };
    let is_combined = report.plan.combined.is_some();
    let combined = CHECKS.into_iter().filter(|_| is_combined).map(|(name, says, _)| (name, says, AtTheEnd));
    let promises = PROMISES.into_iter().filter(|(name, ..)| !is_combined || *name != COSTS).chain(combined);
    let is_job = report.plan.jobs.is_some();
    let is_cancelled = report.plan.jobs.is_some_and(|jobs| jobs.is_cancelled);
    let jobs = JOB_CHECKS.into_iter().chain(CANCELLATION_CHECKS.into_iter().filter(|_| is_cancelled));
    let jobs = jobs.filter(|_| is_job).map(|(name, says, _)| (name, says, AtTheEnd));
    let promises =
        promises.filter(|(name, ..)| !is_job || ![IS_BACK, MOVES_WHOLE].contains(name)).chain(jobs);
    let mut all: Vec<Verdict> = promises.clone().filter(judged).filter(drilled).map(verdict).collect();
    let listed = |violation: &&Violation| promises.clone().any(|(name, ..)| name == violation.invariant);
    if let Some(Violation { invariant, what }) = broken.filter(|violation| !listed(violation)) {
        let (invariant, what) = (invariant.clone(), what.clone());
        all.push(Verdict { invariant, says: String::new(), held: Held::Broken, what });
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;
    use crate::profile::Profile;
    use crate::report::Entry;
    use std::time::Duration;

    /// A run that came to some parts, and broke a promise or not.
    fn run(parts: &[&str], broken: Option<&str>) -> Report {
        let phase = |name: &&str| Entry { at_ms: 1, what: Happening::Phase { name: (*name).into() } };
        Report {
            plan: Plan::draw(1, Some(3), 1, Profile::Calm),
            violation: broken.map(|name| Violation::new(name, "so it is")),
            lines: vec![],
            entries: parts.iter().map(phase).collect(),
            history: Default::default(),
            struck: 0,
            simulated: Duration::from_secs(1),
            took: Duration::from_secs(1),
        }
    }

    fn held(report: &Report, name: &str) -> Held {
        verdicts(report).iter().find(|verdict| verdict.invariant == name).unwrap().held
    }

    #[test]
    fn a_promise_that_was_not_judged_is_not_called_kept() {
        let early = run(&[FAULTS], Some("one_executing_host"));
        assert_eq!(held(&early, "one_executing_host"), Held::Broken);
        assert_eq!(held(&early, "create"), Held::Kept);
        assert_eq!(held(&early, "raft_is_safe"), Held::Kept, "it was watched until then");
        assert_eq!(held(&early, "a_healed_majority_goes_on"), Held::Open);
        assert_eq!(held(&early, "linearizable"), Held::Open);
        let late = run(&[FAULTS, GOES_ON, QUESTIONS], Some("linearizable"));
        assert_eq!(held(&late, "a_healed_majority_goes_on"), Held::Kept);
        assert_eq!(held(&late, "acknowledged_is_kept"), Held::Open);
        let well = run(&[FAULTS, GOES_ON, QUESTIONS], None);
        assert!(verdicts(&well).iter().all(|verdict| verdict.held == Held::Kept));
    }

    #[test]
    fn a_promise_that_is_not_in_the_list_is_shown_too() {
        assert_eq!(held(&run(&[], Some("a_new_one")), "a_new_one"), Held::Broken);
    }
}
