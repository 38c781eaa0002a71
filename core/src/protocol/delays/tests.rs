use super::*;
use crate::clock::Mono;

const HEARTBEAT: Duration = Duration::from_millis(100);
const LEASE: Duration = Duration::from_secs(1);

fn node(n: usize) -> NodeId {
    NodeId::new(format!("w{n}")).unwrap()
}

/// The assessment of `w0`, which leads, at a time in seconds.
fn assess(roster: &mut DelayRoster, all: &[Delays], time: u32) -> DelayAssessment {
    let now = Mono(0) + LEASE * time;
    all.iter().enumerate().for_each(|(n, delays)| _ = roster.hear(&node(n), *delays, now));
    roster.assess(&node(0), (HEARTBEAT, LEASE), 0, |_| false, now)
}

fn slow_members(all: &[Delays]) -> Vec<SlowMember> {
    let mut roster = DelayRoster::default();
    assert!(assess(&mut roster, all, 0).slow.iter().all(|member| !member.is_outlier), "others may follow");
    assess(&mut roster, all, 3).slow
}

fn outliers(all: &[Delays]) -> Vec<String> {
    slow_members(all)
        .iter()
        .filter(|member| member.is_outlier)
        .map(|member| member.node.to_string())
        .collect()
}

fn disk(sync_ms: u64) -> Delays {
    Delays { sync_ms, ..Delays::default() }
}

fn link(link_ms: u64, leader_ms: u64) -> Delays {
    Delays { link_ms, leader_ms, ..Delays::default() }
}

#[test]
fn a_single_pause_is_ignored_and_repeated_ones_are_remembered() {
    let (mut meter, mut now) = (DelayMeter::new(HEARTBEAT), Mono(0));
    let mut run = |pause_s: u32, ticks: u32| {
        now = now + LEASE * pause_s;
        for _ in 0..ticks {
            now = now + HEARTBEAT;
            meter.tick(now, None, true);
        }
        (meter.delays().stall_ms, meter.stalled(now).as_secs())
    };
    assert_eq!([run(0, 100), run(9, 100)], [(0, 0), (0, 9)]);
    assert_eq!(
        [run(2, 20), run(3, 20), run(0, 200), run(0, 100)],
        [(0, 11), (2000, 14), (2000, 14), (0, 14)]
    );
}

#[test]
fn only_a_member_that_is_much_slower_than_half_of_the_others_is_an_outlier() {
    assert_eq!(outliers(&[0, 0, 900, 0, 2000].map(disk)), ["w4", "w2"]);
    assert_eq!(outliers(&[600, 600, 5000].map(disk)), ["w2"]);
    for harmless in [&[0, 0, 190][..], &[600, 900, 2000], &[5000]] {
        assert!(outliers(&Vec::from_iter(harmless.iter().copied().map(disk))).is_empty(), "{harmless:?}");
    }
}

#[test]
fn a_new_leader_knows_a_marked_outlier_immediately() {
    let mut roster = DelayRoster::default();
    assess(&mut roster, &[0, 0, 900, 900, 0].map(disk), 0);
    let slow = roster.assess(&node(0), (HEARTBEAT, LEASE), 0, |marked| *marked == node(3), Mono(0)).slow;
    assert_eq!(Vec::from_iter(slow.iter().map(|member| member.is_outlier)), [false, true]);
}

#[test]
fn a_new_member_is_no_reason_to_call_the_others_outliers() {
    let new = DelayMeter::new(HEARTBEAT).delays();
    assert!(new.are_relevant(HEARTBEAT));
    assert!(outliers(&[disk(2000), disk(2000), new]).is_empty());
    assert_eq!(outliers(&[disk(2000), disk(0), new]), ["w0"]);
}

#[test]
fn a_disk_that_has_been_idle_for_a_while_is_not_slow() {
    let (mut meter, mut now) = (DelayMeter::new(HEARTBEAT), Mono(0));
    let mut run = |sync: Option<Duration>, seconds: u32| {
        for _ in 0..seconds * 10 {
            now = now + HEARTBEAT;
            meter.tick(now, sync, true);
        }
        (meter.delays().sync_ms, meter.delays().is_new)
    };
    assert_eq!(
        [run(Some(LEASE), 6), run(None, 20), run(None, 10)],
        [(1000, true), (1000, false), (0, false)]
    );
}

#[test]
fn a_distant_member_is_distant_from_the_next_leader_too() {
    let (mut meter, mut now) = (DelayMeter::new(HEARTBEAT), Mono(0));
    for _ in 0..100 {
        now = now + HEARTBEAT;
        meter.note_round_trip(LEASE, true);
        meter.tick(now, None, false);
    }
    let after_change = [false, true].map(|leads| {
        meter.change_leader(leads);
        meter.delays().leader_ms
    });
    assert_eq!(after_change, [1000, 0]);
}

#[test]
fn a_slow_link_is_attributed_to_the_machine_that_has_it() {
    assert_eq!(outliers(&[link(0, 0), link(400, 400), link(1, 1)]), ["w1"]);
    assert_eq!(outliers(&[link(0, 0), link(1, 400), link(1, 400)]), ["w0"]);
    assert!(outliers(&[link(0, 0), link(400, 400), link(400, 400)]).is_empty());
}

#[test]
fn a_role_moves_only_to_a_clearly_healthier_member() {
    let slow = slow_members(&[2000, 900, 300, 0, 0].map(disk));
    let target = |from, to: &[usize]| {
        let candidates = Vec::from_iter(to.iter().copied().map(node));
        healthier(&slow, &node(from), candidates.iter(), HEARTBEAT).cloned()
    };
    assert_eq!([target(0, &[1, 2, 3]), target(0, &[1, 2])], [Some(node(3)), Some(node(2))]);
    assert_eq!([target(0, &[0, 1]), target(3, &[4])], [None, None]);
}

#[test]
fn the_lease_grows_for_most_members_but_not_for_one() {
    let mut roster = DelayRoster::default();
    assert_eq!(assess(&mut roster, &[0, 1, 900].map(|ms| link(ms, ms)), 0).lease_doublings, 0);
    assert!(roster.refuses(&node(2)) && !roster.refuses(&node(1)));
    assert_eq!(assess(&mut roster, &[0, 900, 900].map(|ms| link(ms, ms)), 1).lease_doublings, 3);
    assert!(!roster.refuses(&node(2)));
    let later = [30, 31].map(|time| assess(&mut roster, &[Delays::default(); 3], time).lease_doublings);
    assert_eq!(later, [3, 0]);
}
