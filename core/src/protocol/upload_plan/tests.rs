use std::collections::BTreeMap;

use super::*;
use crate::NodeIdExt;
use crate::id::{Epoch, NodeId, RaftId};
use crate::protocol::command::Checkpoint;
use crate::protocol::state::{ActorRecord, Member, Standing, State};
use crate::util::prng::Prng;

const SIZES: PartSizes = PartSizes { shared_from: 100, most: 250 };
const LEADER: Incarnation = Incarnation(1);
const START: Mono = Mono(0);

/// Actor `n` has the digest `[n; 32]`, and the given length, copies and holders.
fn cut(actors: &[(u64, u8, Vec<u64>)]) -> SavepointCut {
    let mut state = State::default();
    for n in 1..=4 {
        let (kinds, labels) = <_>::default();
        let (incarnation, raft_id, addr) = (Incarnation(n), RaftId(n), ([127, 0, 0, 1], 1).into());
        let member = Member {
            incarnation,
            raft_id,
            addr,
            standing: Standing::Up,
            kinds,
            labels,
            nonce: 0,
            silent_ms: 0,
        };
        state.members.insert(NodeId::of(&format!("peer-{n}")), member);
    }
    for ((length, copies, holders), n) in actors.iter().zip(0_u8..) {
        let holders = holders.iter().copied().map(RaftId).collect();
        let checkpoint = Checkpoint { seq: 1, digest: [n; 32], length: *length, copies: *copies, holders };
        let born = ActorRecord::new(NodeId::of("peer-1"), LEADER, 1, 0, None);
        let actor = ActorRecord { checkpoint: Some((Epoch(1), checkpoint)), ..born };
        state.actors.insert(&ActorId::new("k", n.to_string()).unwrap(), &actor);
    }
    SavepointCut::new(9, state)
}

fn numbers(cut: &SavepointCut, batch: &UploadBatch) -> Vec<u8> {
    let number = |position: &u32| cut.actor_at(*position).unwrap().key().parse().unwrap();
    BTreeSet::from_iter(batch.positions.iter().map(number)).into_iter().collect()
}

#[test]
fn small_checkpoints_share_a_part_a_large_one_has_its_own_and_the_leader_is_spared() {
    let all = vec![1, 2];
    let cut = cut(&[
        (10, 2, all.clone()),
        (500, 2, all.clone()),
        (20, 2, all.clone()),
        (30, 2, all),
        (5, 0, vec![1]),
    ]);
    let mut plan = UploadPlan::new(&cut, |digest| *digest == [3; 32], Some(LEADER), SIZES);
    let mut take = |peer| {
        plan.take(Incarnation(peer), START).map(|it| (numbers(&cut, &it), it.is_shared, it.owner.is_some()))
    };
    assert_eq!([take(1), take(1)], [Some((vec![4], false, false)), None]);
    assert_eq!(
        [take(2), take(2), take(2)],
        [Some((vec![0, 2], false, false)), Some((vec![1], true, true)), None]
    );
}

#[test]
fn an_unreadable_checkpoint_is_omitted_only_if_its_actor_keeps_no_copies() {
    for (copies, is_omitted) in [(0, true), (2, false)] {
        let mut plan = UploadPlan::new(&cut(&[(10, copies, vec![2])]), |_| false, Some(LEADER), SIZES);
        plan.take(Incarnation(2), START).unwrap();
        assert_eq!(
            (plan.finish(Incarnation(2), START).is_ok(), plan.is_complete()),
            (is_omitted, is_omitted)
        );
    }
    let mut plan = UploadPlan::new(&cut(&[(10, 0, vec![2])]), |_| false, Some(LEADER), SIZES);
    assert_eq!(plan.remove_peer(Incarnation(2), false), Err(0), "a failing store omits nothing");
    let mut plan = UploadPlan::new(&cut(&[(10, 0, vec![2])]), |_| false, Some(LEADER), SIZES);
    assert!(plan.remove_peer(Incarnation(2), true).is_ok() && plan.is_complete());
}

#[test]
fn a_batch_is_offered_again_once_when_it_has_taken_much_longer_than_the_others() {
    let cut = cut(&[(500, 2, vec![2, 3]), (500, 2, vec![2, 3])]);
    let mut plan = UploadPlan::new(&cut, |_| false, Some(LEADER), SIZES);
    let (slow, fast, second) = (Incarnation(2), Incarnation(3), Duration::from_secs(1));
    let (stuck, done) = (plan.take(slow, START).unwrap(), plan.take(fast, START).unwrap());
    plan.note_stored(&[numbers(&cut, &done)[0]; 32]);
    plan.finish(fast, START + second * 10).unwrap();
    assert_eq!((plan.offer_overdue(START + second * 40, second), plan.take(fast, START)), (vec![], None));
    let later = START + second * 41;
    assert_eq!(plan.offer_overdue(later, second), [(slow, second * 41)]);
    assert_eq!((plan.take(fast, later), plan.offer_overdue(later, second)), (Some(stuck), vec![]));
}

#[test]
fn the_leader_takes_over_from_a_slow_peer_if_no_other_can() {
    let cut = cut(&[(500, 1, vec![1, 2]), (500, 1, vec![1, 2])]);
    let (mut plan, second) = (UploadPlan::new(&cut, |_| false, Some(LEADER), SIZES), Duration::from_secs(1));
    plan.take(Incarnation(2), START).unwrap();
    assert_eq!((plan.offer_overdue(START + second * 80, second), plan.take(LEADER, START)), (vec![], None));
    assert_eq!(plan.offer_overdue(START + second * 81, second).len(), 1);
    while let Some(batch) = plan.take(LEADER, START) {
        plan.note_stored(&[numbers(&cut, &batch)[0]; 32]);
        plan.finish(LEADER, START).unwrap();
    }
    assert!(plan.is_complete());
}

#[test]
fn a_peer_that_is_always_slow_does_not_grow_the_queues_and_an_inherited_upload_becomes_overdue() {
    let cut = cut(&vec![(500, 1, vec![1, 2]); 16]);
    let (mut plan, second) = (UploadPlan::new(&cut, |_| false, Some(LEADER), SIZES), Duration::from_secs(1));
    let (slow, late) = (Incarnation(2), START + second * 100);
    plan.note_inherited(slow, START);
    for _ in 0..10 {
        assert_eq!(plan.offer_overdue(late, second).len(), 1);
        plan.finish(slow, late).unwrap();
        let batch = plan.take(slow, START).unwrap();
        plan.note_stored(&[numbers(&cut, &batch)[0]; 32]);
    }
    assert!(plan.queues.values().all(|queue| queue.len() <= 16));
    assert!(plan.take(LEADER, late).is_some());
}

#[test]
fn the_loss_of_a_host_does_not_omit_an_equal_actor_of_another() {
    let mut cut = cut(&[(10, 0, vec![2]), (10, 0, vec![3])]);
    cut.state.actors.update(&ActorId::new("k", "1").unwrap(), |actor| {
        actor.checkpoint.iter_mut().for_each(|(_, checkpoint)| checkpoint.digest = [0; 32]);
    });
    for (lost, other) in [(2, 3), (3, 2)] {
        let mut plan = UploadPlan::new(&cut, |_| false, Some(LEADER), SIZES);
        plan.remove_peer(Incarnation(lost), true).unwrap();
        assert!(!plan.is_complete() && plan.take(Incarnation(other), START).is_some());
        plan.note_stored(&[0; 32]);
        assert!(plan.is_complete());
    }
}

#[test]
fn every_checkpoint_is_stored_once_unless_all_of_its_holders_fail() {
    let mut completed = 0;
    for seed in 0..300 {
        let mut random = Prng::new(seed);
        let mut actor =
            || (1 + random.below(150), 2, Vec::from_iter((1..=4).filter(|n| *n == 1 || random.chance(70))));
        let actors = Vec::from_iter((0..20).map(|_| actor()));
        let cut = cut(&actors);
        let mut plan = UploadPlan::new(&cut, |_| false, Some(LEADER), SIZES);
        let (mut peers, mut busy) = (Vec::from_iter(plan.peers()), BTreeMap::new());
        let (mut stored, mut failed) = (vec![], BTreeSet::new());
        let mut outcome = Ok(());
        while outcome.is_ok() && !plan.is_complete() {
            for peer in &peers {
                if !busy.contains_key(peer) {
                    busy.extend(plan.take(*peer, START).map(|batch| (*peer, batch)));
                }
            }
            assert!(!busy.is_empty(), "seed {seed}: no peer takes the remaining checkpoints");
            let peer = *random.pick(&Vec::from_iter(busy.keys().copied()));
            let batch = busy.remove(&peer).unwrap();
            if random.chance(10) {
                peers.retain(|other| *other != peer);
                failed.extend((0..20).map(|n| (n, peer.0)));
                outcome = plan.remove_peer(peer, false);
                continue;
            }
            for n in numbers(&cut, &batch) {
                assert!(
                    actors[usize::from(n)].2.contains(&peer.0) && !failed.contains(&(n, peer.0)),
                    "seed {seed}"
                );
                if random.chance(10) {
                    failed.insert((n, peer.0));
                } else {
                    assert!(!stored.contains(&n), "seed {seed}: {n} is stored twice");
                    plan.note_stored(&[n; 32]);
                    stored.push(n);
                }
            }
            outcome = plan.finish(peer, START);
        }
        if let Err(position) = outcome {
            let n: u8 = cut.actor_at(position).unwrap().key().parse().unwrap();
            assert!(
                actors[usize::from(n)].2.iter().all(|holder| failed.contains(&(n, *holder))),
                "seed {seed}"
            );
        } else {
            assert_eq!(stored.len(), actors.len(), "seed {seed}");
            completed += 1;
        }
    }
    assert!(completed > 100, "{completed}");
}
