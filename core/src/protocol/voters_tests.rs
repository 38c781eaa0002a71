//! Tests of the voter reconciler: one situation each, then random histories.

use super::*;
use crate::util::prng::Prng;

fn set(ids: &[u64]) -> BTreeSet<RaftId> {
    ids.iter().copied().map(RaftId).collect()
}

fn node(name: u64) -> NodeId {
    NodeId::new(format!("n{name}")).unwrap()
}

/// A cluster on paper. Node `n` begins with the disk `n`.
#[derive(Clone, Debug)]
struct World {
    members: VecMap<NodeId, VotingMember>,
    config: Config,
    caught_up: BTreeSet<RaftId>,
    max_voters: usize,
    leader: RaftId,
}

impl World {
    fn voting(ids: &[u64]) -> Self {
        let mut world = Self {
            members: VecMap::new(),
            config: Config { voters: vec![set(ids)], ..Config::default() },
            caught_up: set(ids),
            max_voters: 15,
            leader: RaftId(ids[0]),
        };
        ids.iter().for_each(|id| world.member(*id, *id, VoterHealth::Up));
        world
    }

    fn member(&mut self, name: u64, disk: u64, health: VoterHealth) {
        let zone = self.members.get(&node(name)).map_or(String::new(), |old| old.zone.clone());
        self.members.insert(node(name), VotingMember { raft_id: RaftId(disk), zone, health });
        self.config.owners.insert(RaftId(disk), node(name));
    }

    fn zone(&mut self, name: u64, zone: &str) {
        self.members.get_mut(&node(name)).unwrap().zone = zone.to_owned();
    }

    fn learner(&mut self, name: u64, disk: u64) {
        self.member(name, disk, VoterHealth::Up);
        self.config.learners.insert(RaftId(disk));
        self.caught_up.insert(RaftId(disk));
    }

    fn health(&mut self, name: u64, health: VoterHealth) {
        self.members.get_mut(&node(name)).unwrap().health = health;
    }

    fn situation(&self) -> Situation<'_> {
        Situation {
            members: &self.members,
            config: &self.config,
            caught_up: &self.caught_up,
            leader: self.leader,
            max_voters: self.max_voters,
            is_followed: self.has_living_quorum(),
        }
    }

    fn next(&self) -> VoterStep {
        desired(self.situation())
    }

    /// What Raft would do. `keep` says whether removed voters stay as learners.
    fn apply(&mut self, step: &VoterStep, keep: bool) {
        match step {
            VoterStep::FinishJoint => {
                let (old, new) = (self.config.voters[0].clone(), self.config.voters[1].clone());
                if keep {
                    self.config.learners.extend(old.difference(&new));
                }
                self.config.voters.remove(0);
            }
            VoterStep::AddLearner(id) => drop(self.config.learners.insert(*id)),
            VoterStep::Swap { add, remove } => {
                let old = &self.config.voters[0];
                let new = old.difference(remove).chain(add).copied().collect();
                self.config.learners.retain(|id| !add.contains(id));
                self.config.voters.push(new);
            }
            VoterStep::HandOver(id) => self.leader = *id,
            VoterStep::RemoveLearner(id) => drop(self.config.learners.remove(id)),
            VoterStep::Nothing => {}
        }
    }

    fn run(&mut self) -> Vec<VoterStep> {
        let mut steps = Vec::new();
        loop {
            let step = self.next();
            if step == VoterStep::Nothing {
                return steps;
            }
            assert!(steps.len() < 200, "does not converge: {steps:?}");
            self.apply(&step, true);
            steps.push(step);
        }
    }

    fn is_living(&self, id: &RaftId) -> bool {
        self.members.values().any(|member| member.raft_id == *id && member.health == VoterHealth::Up)
    }

    fn has_living_quorum(&self) -> bool {
        let living = |set: &BTreeSet<RaftId>| set.iter().filter(|id| self.is_living(id)).count();
        self.config.voters.iter().all(|set| living(set) * 2 > set.len())
    }
}

fn swap(add: &[u64], remove: &[u64]) -> VoterStep {
    VoterStep::Swap { add: set(add), remove: set(remove) }
}

#[test]
fn a_founder_is_joined_by_all_peers_that_have_caught_up_at_once() {
    let mut world = World::voting(&[1]);
    world.member(2, 2, VoterHealth::Up);
    world.member(3, 3, VoterHealth::Up);
    assert_eq!(world.next(), VoterStep::AddLearner(RaftId(2)));
    world.apply(&VoterStep::AddLearner(RaftId(2)), true);
    world.apply(&VoterStep::AddLearner(RaftId(3)), true);
    assert_eq!(world.next(), VoterStep::Nothing, "nobody has caught up");
    world.caught_up = set(&[2, 3]);
    assert_eq!(world.run(), [swap(&[2, 3], &[]), VoterStep::FinishJoint]);
}

#[test]
fn a_leader_that_has_left_lets_another_lead_before_it_loses_its_vote() {
    let mut world = World::voting(&[1, 2, 3]);
    let leader = world.leader;
    world.members.retain(|_, member| member.raft_id != leader);
    assert_eq!(
        world.run(),
        [
            VoterStep::HandOver(RaftId(2)),
            swap(&[], &[1]),
            VoterStep::FinishJoint,
            VoterStep::RemoveLearner(RaftId(1))
        ]
    );
}

#[test]
#[cfg(feature = "canary")]
#[should_panic(expected = "HandOver")]
fn a_leader_that_removes_its_own_vote_is_detected() {
    crate::canary::make(Some(crate::canary::Mistake::LeaderVotesItselfOut));
    a_leader_that_has_left_lets_another_lead_before_it_loses_its_vote();
}

#[test]
fn a_joint_configuration_that_a_dead_leader_left_is_finished_first() {
    let mut world = World::voting(&[1, 2, 3]);
    world.config.voters.push(set(&[1, 2, 4]));
    world.member(4, 4, VoterHealth::Up);
    world.member(5, 5, VoterHealth::Up);
    assert_eq!(world.next(), VoterStep::FinishJoint);
}

#[test]
fn a_replaced_disk_leaves_in_the_change_in_which_its_successor_enters() {
    let mut world = World::voting(&[1, 2, 3, 4, 5]);
    world.member(3, 30, VoterHealth::Up);
    assert_eq!(world.next(), VoterStep::AddLearner(RaftId(30)));
    world.config.learners.insert(RaftId(30));
    assert_eq!(world.next(), VoterStep::Nothing, "the successor has not caught up");
    world.caught_up.insert(RaftId(30));
    assert_eq!(world.run(), [swap(&[30], &[3]), VoterStep::FinishJoint, VoterStep::RemoveLearner(RaftId(3))]);
    assert_eq!(world.config.voters, [set(&[1, 2, 4, 5, 30])]);
    assert!(world.config.learners.is_empty());
}

#[test]
fn of_two_replaced_each_leaves_with_its_own_successor() {
    let mut world = World::voting(&[1, 2, 3, 4, 5, 6, 7]);
    world.member(6, 60, VoterHealth::Up);
    world.learner(7, 70);
    world.config.learners.insert(RaftId(60));
    assert_eq!(world.next(), swap(&[70], &[7]));
    world.caught_up.insert(RaftId(60));
    assert_eq!(world.next(), swap(&[60, 70], &[6, 7]));
}

#[test]
fn the_gone_leave_ahead_when_not_one_more_voter_may_die_and_that_helps() {
    let mut world = World::voting(&[1, 2, 3, 4, 5]);
    world.member(4, 40, VoterHealth::Up);
    world.member(5, 50, VoterHealth::Up);
    world.config.learners = set(&[40, 50]);
    assert_eq!(world.next(), swap(&[], &[4, 5]), "3 of 5 live: 3 of 3 are better");
    let mut world = World::voting(&[1, 2, 3]);
    world.member(3, 30, VoterHealth::Up);
    world.config.learners = set(&[30]);
    assert_eq!(world.next(), VoterStep::Nothing, "2 of 2 bear no more than 2 of 3");
}

#[test]
fn who_left_is_removed_at_once() {
    let mut world = World::voting(&[1, 2, 3]);
    world.members.remove(&node(2));
    assert_eq!(world.next(), swap(&[], &[2]));
    world.members.remove(&node(3));
    assert_eq!(world.next(), swap(&[], &[2, 3]), "also when only one stays");
}

/// A machine with a spoiled disk comes up again and again. Begun while it is there, the change would never end.
#[test]
fn who_left_is_removed_once_it_is_known_whether_the_others_work() {
    let mut world = World::voting(&[1, 2, 3]);
    world.members.remove(&node(3));
    world.health(2, VoterHealth::Coming);
    assert_eq!(world.next(), VoterStep::Nothing);
    let mut others = world.clone();
    world.health(2, VoterHealth::Up);
    assert_eq!(world.next(), swap(&[], &[3]));
    others.health(2, VoterHealth::Down);
    // Who has left takes part until it is dismissed.
    let followed = Situation { is_followed: true, ..others.situation() };
    assert_eq!(desired(followed), swap(&[], &[2, 3]));
}

#[test]
fn a_gone_disk_whose_successor_stays_down_waits_no_longer() {
    let mut world = World::voting(&[1, 2, 3, 4, 5]);
    world.member(5, 50, VoterHealth::Down);
    assert_eq!(world.next(), VoterStep::Nothing);
    world.health(5, VoterHealth::DownLong);
    assert_eq!(world.next(), swap(&[], &[5]));
}

#[test]
fn a_newcomer_takes_the_vote_of_one_that_is_down_where_it_would_else_be_needed_for_every_majority() {
    for (voters, removed) in [(&[1, 2, 3][..], &[2][..]), (&[1, 2, 3, 4, 5], &[])] {
        let mut world = World::voting(voters);
        world.health(2, VoterHealth::Down);
        world.learner(9, 9);
        assert_eq!(world.next(), swap(&[9], removed));
    }
}

#[test]
fn a_down_voter_without_a_stand_by_keeps_its_vote() {
    let mut world = World::voting(&[1, 2, 3]);
    world.health(2, VoterHealth::DownLong);
    assert_eq!(world.next(), VoterStep::Nothing);
}

#[test]
fn past_the_most_voters_peers_are_learners_until_one_is_needed() {
    let mut world = World::voting(&[1, 2, 3]);
    world.max_voters = 3;
    world.learner(4, 4);
    assert_eq!(world.next(), VoterStep::Nothing);
    world.health(2, VoterHealth::Down);
    assert_eq!(world.next(), VoterStep::Nothing, "it may be back soon");
    world.health(2, VoterHealth::DownLong);
    assert_eq!(world.next(), swap(&[4], &[2]));
}

#[test]
fn a_learner_that_has_not_caught_up_is_never_promoted() {
    let mut world = World::voting(&[1, 2, 3]);
    world.max_voters = 3;
    world.learner(4, 4);
    world.caught_up.remove(&RaftId(4));
    world.health(2, VoterHealth::DownLong);
    assert_eq!(world.next(), VoterStep::Nothing);
}

#[test]
fn a_stand_by_of_the_same_zone_takes_the_place() {
    let mut world = World::voting(&[1, 2, 3]);
    world.max_voters = 3;
    world.learner(4, 4);
    world.learner(5, 5);
    [(1, "a"), (2, "b"), (3, "c"), (4, "a"), (5, "b")]
        .iter()
        .for_each(|(name, zone)| world.zone(*name, zone));
    world.health(2, VoterHealth::DownLong);
    assert_eq!(world.next(), swap(&[5], &[2]));
}

#[test]
fn votes_are_spread_over_zones_but_the_leader_keeps_its_own() {
    let mut world = World::voting(&[1, 2, 3]);
    world.max_voters = 3;
    ["a", "a", "a"].iter().zip(1..).for_each(|(zone, name)| world.zone(name, zone));
    world.learner(4, 4);
    world.zone(4, "b");
    world.leader = RaftId(3);
    assert_eq!(world.run(), [swap(&[4], &[2]), VoterStep::FinishJoint]);
}

#[test]
fn too_many_voters_shrink_to_the_living_first() {
    let mut world = World::voting(&[1, 2, 3, 4, 5]);
    world.max_voters = 3;
    world.health(2, VoterHealth::Down);
    world.health(4, VoterHealth::Down);
    assert_eq!(world.next(), swap(&[], &[2, 4]));
}

#[test]
fn no_change_is_chosen_that_leaves_no_living_majority() {
    let mut world = World::voting(&[1, 2, 3, 4]);
    [2, 3, 4].iter().for_each(|name| world.health(*name, VoterHealth::Down));
    world.learner(5, 5);
    assert_eq!(world.next(), VoterStep::Nothing, "2 of 5 would live");
    world.health(2, VoterHealth::Up);
    assert_eq!(world.next(), swap(&[5], &[]));
}

#[test]
fn a_disk_that_belongs_to_nobody_is_removed() {
    let mut world = World::voting(&[1, 2, 3]);
    world.config.learners.insert(RaftId(9));
    assert_eq!(world.next(), VoterStep::RemoveLearner(RaftId(9)));
    world.config = Config { voters: vec![set(&[1, 2, 3, 9])], ..world.config.clone() };
    assert_eq!(world.next(), swap(&[], &[9]));
}

#[test]
fn who_leads_without_a_vote_changes_nothing_and_hands_over() {
    let mut world = World::voting(&[1, 2, 3]);
    world.learner(4, 4);
    world.member(5, 5, VoterHealth::Up);
    world.leader = RaftId(4);
    world.health(1, VoterHealth::Down);
    assert_eq!(world.next(), VoterStep::HandOver(RaftId(2)));
}

#[test]
fn who_leaves_beside_a_dead_one_takes_its_vote_along() {
    let mut world = World::voting(&[1, 2, 3]);
    world.health(3, VoterHealth::Down);
    world.members.remove(&node(2));
    let situation = |is_followed| {
        desired(Situation {
            members: &world.members,
            config: &world.config,
            caught_up: &world.caught_up,
            leader: world.leader,
            max_voters: 15,
            is_followed,
        })
    };
    assert_eq!(situation(true), swap(&[], &[2, 3]), "with them nothing could be committed any more");
    assert_eq!(situation(false), VoterStep::Nothing);
}

#[test]
fn voters_that_follow_while_they_wait_to_be_let_in_keep_their_votes() {
    let mut world = World::voting(&[1, 2, 3]);
    [2, 3].iter().for_each(|name| world.health(*name, VoterHealth::Down));
    let step = |world: &World| desired(Situation { is_followed: true, ..world.situation() });
    assert_eq!(step(&world), VoterStep::Nothing, "all would hang on the leader's disk");
    world.learner(4, 4);
    assert_eq!(step(&world), VoterStep::Nothing, "a newcomer can wait for them");
}

#[test]
fn once_all_have_left_the_voters_stay_unless_there_are_only_two() {
    let mut three = World::voting(&[1, 2, 3]);
    three.members.clear();
    assert_eq!(desired(Situation { is_followed: true, ..three.situation() }), VoterStep::Nothing);
    let mut world = World::voting(&[1, 2]);
    world.members.clear();
    let step = |followed| desired(Situation { is_followed: followed, ..world.situation() });
    assert_eq!(step(true), swap(&[], &[2]));
    assert_eq!(step(false), VoterStep::Nothing, "it could not be committed");
    let mut alone = World::voting(&[1]);
    alone.members.clear();
    assert_eq!(alone.next(), VoterStep::Nothing);
}

#[test]
fn who_has_been_down_for_long_loses_a_vote_that_the_living_would_miss() {
    let mut world = World::voting(&[1, 2, 3, 4]);
    world.health(4, VoterHealth::Down);
    assert_eq!(world.next(), VoterStep::Nothing, "it may be back soon");
    world.health(4, VoterHealth::DownLong);
    assert_eq!(world.next(), swap(&[], &[4]));
}

#[test]
fn without_a_configuration_there_is_nothing_to_do() {
    let mut world = World::voting(&[1]);
    world.config.voters.clear();
    assert_eq!(world.next(), VoterStep::Nothing);
}

/// One thing that happens to a cluster. It never takes the last quorum.
fn happen(world: &mut World, rng: &mut Prng, fresh: &mut u64) {
    let before = world.clone();
    let name = rng.below(9) + 1;
    let is_member = world.members.contains_key(&node(name));
    *fresh += 1;
    match rng.below(6) {
        0 => {
            world.member(name, *fresh, VoterHealth::Up);
            let zone = rng.pick(&["a", "b", "c"]).to_string();
            world.zone(name, &zone);
        }
        1 if is_member => world.health(name, VoterHealth::Down),
        2 if is_member => world.health(name, VoterHealth::DownLong),
        3 | 4 if is_member => world.health(name, VoterHealth::Up),
        5 if is_member => drop(world.members.remove(&node(name))),
        _ => {}
    }
    if !world.has_living_quorum() {
        *world = before;
    }
    let up: Vec<RaftId> = world.config.learners.iter().filter(|id| world.is_living(id)).copied().collect();
    world.caught_up.extend(up.into_iter().filter(|_| rng.chance(30)));
}

fn elect(world: &mut World) {
    let voters = world.config.voters.iter().flatten().copied().find(|id| world.is_living(id));
    world.leader = voters.unwrap();
}

/// What must hold where nothing more is to be done.
fn assert_settled(world: &World, seed: u64) {
    let [voters] = world.config.voters.as_slice() else { panic!("seed {seed}: joint") };
    let disks: BTreeSet<RaftId> = world.members.values().map(|member| member.raft_id).collect();
    assert_eq!(voters.len(), world.max_voters.min(disks.len()), "seed {seed}: {world:?}");
    assert!(voters.is_subset(&disks), "seed {seed}: {world:?}");
    assert!(world.config.learners.is_subset(&disks), "seed {seed}: {world:?}");
    let zone_of = |id: &RaftId| &world.members.values().find(|one| one.raft_id == *id).unwrap().zone;
    let votes = |zone: &String| voters.iter().filter(|id| zone_of(id) == zone).count();
    for learner in disks.difference(voters) {
        for voter in voters.iter().filter(|id| **id != world.leader) {
            let (more, fewer) = (votes(zone_of(voter)), votes(zone_of(learner)));
            assert!(more <= fewer + 1, "seed {seed}: {world:?}");
        }
    }
}

#[test]
fn random_histories_keep_a_living_quorum_and_converge() {
    for seed in 0..400 {
        let (mut rng, mut fresh) = (Prng::new(seed), 100);
        let mut world = World::voting(&[1, 2, 3]);
        world.max_voters = *rng.pick(&[1, 3, 5, 15]);
        for _ in 0..150 {
            for _ in 0..rng.below(3) {
                happen(&mut world, &mut rng, &mut fresh);
            }
            elect(&mut world);
            let step = world.next();
            if let VoterStep::Swap { add, .. } = &step {
                assert!(add.is_subset(&world.caught_up), "seed {seed}");
                assert!(add.iter().all(|id| world.is_living(id)), "seed {seed}");
            }
            world.apply(&step, rng.chance(50));
            assert!(world.has_living_quorum(), "seed {seed}: {step:?} in {world:?}");
        }
        let names: Vec<NodeId> = world.members.keys().cloned().collect();
        for name in names {
            world.members.get_mut(&name).unwrap().health = VoterHealth::Up;
        }
        world.caught_up.extend(world.members.values().map(|member| member.raft_id));
        elect(&mut world);
        world.run();
        assert_settled(&world, seed);
    }
}

#[test]
fn random_histories_with_stable_members_keep_a_living_quorum_and_converge_on_them() {
    for seed in 0..400 {
        let (mut rng, mut fresh) = (Prng::new(seed), 100);
        let mut world = World::voting(&[1, 2, 3]);
        world.max_voters = *rng.pick(&[1, 3, 4, 15]);
        let names: Vec<NodeId> = (1..=9).filter(|_| rng.chance(35)).map(node).collect();
        let stable = |world: &World| -> BTreeSet<RaftId> {
            names.iter().filter_map(|name| Some(world.members.get(name)?.raft_id)).collect()
        };
        let next = |world: &World| desired_with_stable(world.situation(), &stable(world));
        for _ in 0..150 {
            happen(&mut world, &mut rng, &mut fresh);
            elect(&mut world);
            let step = next(&world);
            world.apply(&step, rng.chance(50));
            assert!(world.has_living_quorum(), "seed {seed}: {step:?} in {world:?}");
        }
        for name in Vec::from_iter(world.members.keys().cloned()) {
            world.members.get_mut(&name).unwrap().health = VoterHealth::Up;
        }
        world.caught_up.extend(world.members.values().map(|member| member.raft_id));
        elect(&mut world);
        for _ in 0..100 {
            world.apply(&next(&world), true);
        }
        assert_eq!(next(&world), VoterStep::Nothing, "seed {seed}: {world:?}");
        let (stable, voters) = (stable(&world), &world.config.voters[0]);
        if stable.is_empty() {
            assert_settled(&world, seed);
            continue;
        }
        let voting = stable.len().min(world.max_voters);
        let all = (voting | 1).min(world.max_voters).min(world.members.len());
        assert_eq!(
            (voters.intersection(&stable).count(), voters.len()),
            (voting, all),
            "seed {seed}: {world:?}"
        );
    }
}
