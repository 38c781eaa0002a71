use std::collections::BTreeSet;

use super::*;

const WITHIN: Duration = Duration::from_secs(60);

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A healthy cluster, in which the first processes vote.
fn healthy(processes: usize, voters: usize) -> Report {
    let mut report = crate::fixtures::sample();
    let template = report.members.values().next().unwrap().clone();
    report.members.clear();
    for slot in 0..processes {
        let mut member = template.clone();
        (member.state, member.votes) = (MemberState::Up, slot < voters);
        member.incarnation = Some(Incarnation(slot as u64));
        report.members.insert(node_id(slot).parse().unwrap(), member);
    }
    report.actors = Default::default();
    (report.actors.all, report.actors.running) = (1, 1);
    report
}

/// A plan that has injected its first fault at 2 s.
fn first_fault(report: &Report, seed: u64) -> (ChaosPlan, ChaosFault) {
    let options = ChaosOptions {
        processes: report.members.len(),
        seed,
        faults: 1,
        pause: at(2),
        outage: at(4),
        within: WITHIN,
    };
    let mut plan = ChaosPlan::new(options);
    assert_eq!([plan.step(Some(report), at(0)), plan.step(Some(report), at(1))], [[], []]);
    let Some(ChaosAction::Inject(fault)) = plan.step(Some(report), at(2)).pop() else { panic!("no fault") };
    (plan, fault)
}

fn first_kill(report: &Report) -> ChaosPlan {
    (0..).map(|seed| first_fault(report, seed)).find(|(_, fault)| fault.kind == FaultKind::Kill).unwrap().0
}

#[test]
fn a_seed_determines_a_fault_which_spares_a_majority_of_the_voters() {
    for (processes, voters, most) in [(3, 3, 1), (4, 4, 1), (11, 11, 5), (11, 3, 1)] {
        let report = healthy(processes, voters);
        let faults = Vec::from_iter((0..100).map(|seed| first_fault(&report, seed).1));
        let sizes = BTreeSet::from_iter(faults.iter().map(|fault| BTreeSet::from_iter(&fault.slots).len()));
        assert_eq!(sizes, BTreeSet::from_iter(1..=most));
        assert_eq!(faults[7], first_fault(&report, 7).1);
    }
}

#[test]
fn a_report_that_lists_a_killed_process_is_no_recovery() {
    let mut report = healthy(3, 3);
    let mut plan = first_kill(&report);
    assert_eq!(plan.step(Some(&report), at(10)), []);
    report.members.values_mut().for_each(|member| member.incarnation = Some(Incarnation(9)));
    let recovery = plan.step(Some(&report), at(12));
    assert!(
        matches!(&recovery[..], [ChaosAction::Notify(text)] if text.starts_with("recovered after 10.0 s"))
    );
    assert_eq!(plan.step(Some(&report), at(14)), [ChaosAction::Complete]);
    assert_eq!(plan.step(Some(&report), at(20)), []);
}

#[test]
fn a_lost_actor_fails_the_run_immediately_and_a_wait_after_the_limit() {
    let mut report = healthy(3, 3);
    let mut plan = first_kill(&report);
    assert_eq!(plan.step(None, at(2) + WITHIN), []);
    let failure = "the cluster has not been healthy for 1m: no peer answers";
    assert_eq!(plan.step(None, at(7) + WITHIN), [ChaosAction::Fail(failure.into())]);
    let mut plan = first_kill(&report);
    report.actors.lost = 2;
    assert_eq!(plan.step(Some(&report), at(2)), [ChaosAction::Fail("2 actors are lost".into())]);
}

#[test]
fn a_program_without_actors_does_not_pass() {
    let mut report = healthy(3, 3);
    report.actors = Default::default();
    let mut plan = first_kill(&report);
    assert!(!plan.is_overdue(at(7)) && plan.is_overdue(at(7) + WITHIN));
    report.members.values_mut().for_each(|member| member.incarnation = Some(Incarnation(9)));
    plan.step(Some(&report), at(10));
    assert!(
        matches!(&plan.step(Some(&report), at(12))[..], [ChaosAction::Fail(why)] if why.contains("no actor"))
    );
}
