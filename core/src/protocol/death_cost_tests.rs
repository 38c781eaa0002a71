//! What is said of deaths is compared with what the log's entries make of them, on thousands of small clusters.

use super::*;
use crate::id::ActorId;
use crate::protocol::apply::{At, Changes};
use crate::protocol::apply_random::{Cast, log};
use crate::protocol::command::{Admit, Command};
use crate::util::prng::Prng;

const CAST: Cast = Cast {
    nodes: &["a", "b", "c", "d", "e"],
    zones: &["x", "y"],
    kinds: &["k", "l"],
    entries_per_name: 60,
    first_level: None,
};

fn set(disks: &[u64]) -> BTreeSet<RaftId> {
    disks.iter().copied().map(RaftId).collect()
}

/// A cluster whose members die, and are replaced.
struct Trial {
    state: State,
    index: u64,
    term: u64,
}

impl Trial {
    fn apply(&mut self, command: &Command) {
        self.index += 1;
        self.state.apply(At { index: self.index, term: self.term }, command, &mut Changes::default());
    }

    /// What a leader writes when some members fall silent for ever, up to the moment when they have been away so long.
    fn lose(&mut self, gone: &BTreeSet<NodeId>, away_ms: u64) {
        let term = self.term;
        let incarnation = |state: &State, node| state.members.get(node).map(|m| m.incarnation).unwrap();
        for node in gone {
            let incarnation = incarnation(&self.state, node);
            self.apply(&Command::MarkDown { node: node.clone(), incarnation, term, silent_ms: 0 });
        }
        for node in gone {
            let incarnation = incarnation(&self.state, node);
            self.apply(&Command::TakeOver { node: node.clone(), incarnation, term, away_ms });
        }
    }

    /// Those of which nothing is left once these members have been replaced by empty machines.
    fn lost_without<'a>(&self, gone: impl IntoIterator<Item = &'a NodeId>) -> BTreeSet<ActorId> {
        let mut after = Trial { state: self.state.clone(), ..*self };
        for (n, node) in gone.into_iter().enumerate() {
            let member = after.state.members.get(node).unwrap().clone();
            after.apply(&Command::Admit(Admit {
                node: node.clone(),
                raft_id: None,
                replaces: Some(member.incarnation),
                nonce: u128::MAX - n as u128,
                addr: member.addr,
                kinds: member.kinds,
                labels: member.labels,
                term: after.term,
                silent_ms: 0,
            }));
        }
        after.state.actors.iter().filter(PackedEntry::lost).map(|line| line.id()).collect()
    }

    /// What it costs if these die, by what the log makes of it.
    fn cost(&self, gone: &BTreeSet<NodeId>, away_ms: u64) -> DeathCost {
        let up = |node: &NodeId| self.state.members[node].standing == Standing::Up;
        let away: BTreeSet<&NodeId> = self.state.members.keys().filter(|node| !up(node)).collect();
        let lost_before = self.lost_without(away.iter().copied().filter(|node| !gone.contains(*node)));
        let lost_after = self.lost_without(away.into_iter().chain(gone.iter().filter(|node| up(node))));
        let mut after = Trial { state: self.state.clone(), ..*self };
        after.lose(gone, away_ms);
        let mut cost = DeathCost::default();
        for before in self.state.actors.iter() {
            let id = before.id();
            let was_there = match before.host {
                Some(host) => self.state.member_of(host).is_some_and(|(node, _)| gone.contains(node)),
                None => gone.iter().any(|node| node.as_str() == before.home),
            };
            if before.is_unborn() || before.stopping() || before.lost() {
                continue;
            }
            if lost_after.contains(&id) && !lost_before.contains(&id) {
                cost.lost += 1;
            } else if was_there && !before.failed() {
                let runs = after.state.actors.line(&id).is_some_and(|line| after.state.is_hosted(&line));
                let goes_on = runs && !lost_after.contains(&id);
                cost.moving += u64::from(goes_on);
                cost.waiting += u64::from(!goes_on);
            }
        }
        cost
    }
}

fn what_if(state: &State, voters: &Voters, gone: &BTreeSet<NodeId>) -> DeathCost {
    let mut walk = WhatIf::die(gone.iter().cloned());
    while walk.look(state, 3) {}
    walk.cost(state, voters)
}

fn survey(state: &State) -> DirectorySurvey {
    let mut survey = DirectorySurvey::default();
    while survey.look(state, 3) {}
    survey
}

/// Lets members of so many random clusters die, each alone and some at once. All that it cost, or where something else
/// was said before.
fn compare(seeds: u64) -> Result<DeathCost, String> {
    let (mut seen, mut rng) = (DeathCost::default(), Prng::new(1));
    for seed in 0..seeds {
        let (mut state, log) = (State::default(), log(seed, 250, CAST));
        for (n, (at, command)) in log.iter().enumerate() {
            state.apply(*at, command, &mut Changes::default());
            if n % 20 != 19 {
                continue;
            }
            let trial = Trial { state: state.clone(), index: 1_000, term: at.term };
            let alone = survey(&state);
            let voters: Voters = vec![state.members.values().map(|m| m.raft_id).collect()];
            let nodes: Vec<&NodeId> = state.members.keys().collect();
            let some = nodes.iter().filter(|_| rng.chance(40)).map(|node| (*node).clone()).collect();
            let each = nodes.iter().map(|node| BTreeSet::from([(*node).clone()]));
            for gone in each.chain([some]) {
                let said = what_if(&state, &voters, &gone);
                let same = |name: &str, a: DeathCost, b: DeathCost| {
                    let what = || {
                        format!("seed {seed}, entry {n}, {gone:?}, {name}: {a:?}, not {b:?}, in {state:#?}")
                    };
                    if a == b { Ok(()) } else { Err(what()) }
                };
                if let [only] = gone.iter().collect::<Vec<_>>()[..] {
                    same("alone", alone.share(&state, &voters, only).cost, said)?;
                }
                let after = said.moved_after_ms;
                let truth = DeathCost { moved_after_ms: after, ..trial.cost(&gone, after) };
                same("said", said, truth.with_majority(!said.majority))?;
                if after > 0 && trial.cost(&gone, after - 1).moving >= truth.moving {
                    return Err(format!("seed {seed}, entry {n}, {gone:?}: all move before {after} ms"));
                }
                if !said.majority {
                    seen.add(&said);
                }
            }
        }
    }
    Ok(seen)
}

#[test]
fn what_is_said_before_members_die_is_what_becomes_of_their_actors() {
    let seen = compare(300).unwrap();
    assert!([seen.lost, seen.waiting, seen.moving].iter().all(|count| *count > 1_000), "{seen:?}");
}

#[cfg(feature = "canary")]
#[test]
fn a_death_that_is_thought_harmless_is_noticed() {
    crate::canary::make(Some(Mistake::DeathThoughtHarmless));
    let compared = compare(3);
    crate::canary::make(None);
    assert!(compared.is_err());
}

#[test]
fn so_many_machines_may_die_whichever_they_are_and_not_one_more() {
    let mut counts = [0; 4];
    for seed in 0..600 {
        let mut state = State::default();
        log(seed, 40 + seed % 100, CAST)
            .iter()
            .for_each(|(at, command)| drop(state.apply(*at, command, &mut Changes::default())));
        if seed % 5 == 0 {
            // All is well, and nothing is there to be lost.
            state.actors = Default::default();
            state.members.values_mut().for_each(|m| m.standing = Standing::Up);
        }
        let mut rng = Prng::new(seed);
        let disks: Vec<RaftId> = state.members.values().map(|m| m.raft_id).collect();
        let mut voters = || disks.iter().copied().filter(|_| rng.chance(90)).collect();
        let voters: Voters = if seed % 3 == 0 { vec![voters(), voters()] } else { vec![voters()] };
        let up: Vec<&NodeId> = state.living().map(|(node, _)| node).collect();
        let harmless = |many: u32| {
            let sets = (0..1_u32 << up.len()).filter(|set| set.count_ones() == many);
            let of = |set: u32| up.iter().enumerate().filter(move |(at, _)| set >> at & 1 == 1);
            sets.map(|set| of(set).map(|(_, node)| (*node).clone()).collect())
                .all(|gone| !what_if(&state, &voters, &gone).is_forbidding())
        };
        let expected = (0..=up.len() as u32).take_while(|many| harmless(*many)).last();
        let spare = survey(&state).spare_machines(&state, &voters);
        assert_eq!(spare, expected.map(|many| many as usize), "seed {seed}: {voters:?} {state:#?}");
        counts[spare.map_or(3, |spare| spare.min(2))] += 1;
    }
    assert!(counts.iter().all(|count| *count > 5), "{counts:?}");
}

#[test]
fn both_sets_of_a_joint_configuration_need_a_majority() {
    let up = |down: &'static [u64]| move |disk: RaftId| !down.contains(&disk.0);
    let joint = vec![set(&[1, 2, 3]), set(&[3, 4, 5, 6, 7])];
    assert_eq!(spare_votes(&joint, up(&[])), Some(1));
    assert_eq!(spare_votes(&joint, up(&[1])), Some(0));
    assert_eq!(spare_votes(&joint, up(&[1, 2])), None);
    assert_eq!(spare_votes(&joint, up(&[4, 5])), Some(0));
    assert_eq!(spare_votes(&vec![set(&[1, 2])], up(&[])), Some(0));
    assert_eq!(spare_votes(&vec![], up(&[])), None, "nobody votes yet");
}

#[test]
fn every_actor_is_running_or_waiting_or_failed_or_lost() {
    let mut sum = ActorCounts::default();
    for seed in 0..100 {
        let mut state = State::default();
        log(seed, 200, CAST)
            .iter()
            .for_each(|(at, command)| drop(state.apply(*at, command, &mut Changes::default())));
        let survey = survey(&state);
        let counts = survey.actors();
        assert_eq!(counts.all, state.actors.iter().filter(|line| !line.is_unborn()).count() as u64);
        assert_eq!(counts.all, counts.running + counts.waiting + counts.failed + counts.lost);
        let runs: u64 = state.members.keys().map(|node| survey.share(&state, &vec![], node).runs).sum();
        assert_eq!(counts.running, runs);
        sum.running += counts.running;
        sum.waiting += counts.waiting;
        sum.failed += counts.failed;
        sum.lost += counts.lost;
        sum.short_of_copies += counts.short_of_copies;
    }
    let all = [sum.running, sum.waiting, sum.failed, sum.lost, sum.short_of_copies];
    assert!(all.iter().all(|count| *count > 5), "{sum:?}");
}
