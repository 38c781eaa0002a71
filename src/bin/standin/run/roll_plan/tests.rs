use super::*;
use crate::fixtures::sample_with_programs;

/// A host, given as its replies separated by semicolons.
fn host(replies: &str) -> HostSurvey {
    HostSurvey::parse(&replies.split(';').map(str::to_owned).collect::<Vec<_>>())
}

/// The address of the member `worker-{slot + 1}`.
fn addr(slot: usize) -> SocketAddr {
    format!("10.0.0.7:{}", slot + 1).parse().unwrap()
}

#[test]
fn a_file_keeps_its_number_and_a_new_one_gets_the_highest() {
    assert_eq!(ProgramNumbers::default().assign("a", None), 0);
    let mut numbers = ProgramNumbers::of(&[host("numbers a=0"), host("numbers b=1 a=0 junk")]);
    assert_eq!(["a", "b", "c"].map(|file| numbers.assign(file, Some(1))), [0, 1, 2]);
    assert_eq!(numbers.assign("d", Some(7)), 8);
    assert_eq!(ProgramNumbers::parse(&numbers.to_text()), numbers);
    (0..200).for_each(|file| _ = numbers.assign(&file.to_string(), None));
    let mut kept = ProgramNumbers::parse(&numbers.to_text());
    assert_eq!((kept.0.len(), kept.assign("199", None)), (REMEMBERED_PROGRAMS, 208));
}

#[test]
fn a_finalized_upgrade_cannot_be_rolled_back() {
    let mut report = sample_with_programs([2, 2, 2]);
    assert_eq!(check_admitted(1, &report), Ok(()));
    report.upgrade.as_mut().unwrap().finalized_program = 2;
    assert!(check_admitted(1, &report).unwrap_err().contains("has been finalized"));
}

#[test]
fn unfinished_and_dead_hosts_come_first_and_the_leader_last() {
    let report = sample_with_programs([0, 0, 0]);
    let next = |hosts: &[&str]| {
        let pending =
            hosts.iter().enumerate().filter_map(|(at, h)| PendingHost::of(at, addr(at), &host(h), 1));
        next_hosts(&pending.collect::<Vec<_>>(), Some(&report)).iter().map(|h| h.slot).collect::<Vec<_>>()
    };
    let (old, new) = ("running;job 1 p.marks 0 run=1", "running;job 1 p.marks 1 run=1");
    assert_eq!(next(&[old, old, old]), [1]);
    assert_eq!(next(&[old, new, old]), [2]);
    assert_eq!(next(&[old, new, new]), [0]);
    assert_eq!(next(&[old, old, old, old]), [3]);
    assert_eq!(next(&["running;job 1 p.marks 1 run=1;trial", old, "status 1 true"]), [0, 2]);
    assert!(next(&[new, new, new]).is_empty());
}

fn verdicts(replies: &str, change: impl Fn(&mut Report)) -> [TrialVerdict; 3] {
    let mut report = sample_with_programs([0, 0, 1]);
    let (before, timeout) = (ClusterHealth::of(&report), Duration::from_secs(60));
    change(&mut report);
    let mut trial = ProgramTrial { addr: addr(2), program: 1, before, timeout, restarts: 1, joined: None };
    [Duration::ZERO, PROBATION, timeout].map(|now| trial.judge(&host(replies), Some(&report), now))
}

fn rolled(report: &mut Report) -> &mut MemberReport {
    report.members.values_mut().next_back().unwrap()
}

#[test]
fn a_host_is_done_when_it_has_stayed_up_votes_and_has_its_copies() {
    use TrialVerdict::{Passed, Undecided, Waits};
    assert_eq!(verdicts("running", |_| {}), [Waits, Passed, Passed]);
    assert_eq!(verdicts("status 75 true", |_| {})[0], Passed);
    assert!(matches!(verdicts("running", |r| rolled(r).votes = false), [Waits, Waits, Undecided(_)]));
    assert!(matches!(verdicts("running", |r| r.actors.short_of_copies = 1), [Waits, Waits, Undecided(_)]));
    let replaced_as_voter = |report: &mut Report| {
        let other = MemberReport::clone(rolled(report));
        rolled(report).votes = false;
        report.members.insert(NodeId::new("worker-4").unwrap(), other);
    };
    assert_eq!(verdicts("running", replaced_as_voter)[1], Passed);
}

#[test]
fn a_program_fails_if_it_exits_does_not_join_or_cannot_read_the_states() {
    use TrialVerdict::{Failed, Undecided, Waits};
    assert_eq!(verdicts("status 1 true", |_| {})[0], Failed("exited with status 1".into()));
    assert_eq!(verdicts("running;exits 2 3 true", |_| {})[0], Failed("exited with status 3".into()));
    assert_eq!(verdicts("running;exits 1 3 true", |_| {})[0], Waits);
    assert!(matches!(verdicts("status 0 false", |_| {})[0], Failed(_)));
    assert!(matches!(verdicts("status 0 true", |_| {})[0], Undecided(_)));
    assert!(matches!(verdicts("stopped", |_| {})[0], Undecided(_)));
    assert!(matches!(
        verdicts("running", |r| rolled(r).state = MemberState::Left),
        [Waits, Waits, Failed(_)]
    ));
    assert!(matches!(verdicts("running", |r| rolled(r).software = None), [Waits, Waits, Failed(_)]));
    assert!(matches!(verdicts("running", |r| r.actors.unreadable = 1), [Waits, Waits, Failed(_)]));
}
