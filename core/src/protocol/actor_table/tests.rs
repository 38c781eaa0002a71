use super::*;
use crate::id::{Epoch, Incarnation, NodeId, RaftId};
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{Checkpoint, Command, Create, Response};
use crate::protocol::constants::MAX_DIRECTORY_BYTES;
use crate::protocol::state::{Member, Standing, State};
use crate::util::prng::Prng;
use std::collections::{BTreeMap, BTreeSet};

fn any(rng: &mut Prng) -> (ActorId, ActorRecord) {
    // Names that are not in the order of all their letters one after the other.
    let part = |rng: &mut Prng| "\0ab".chars().filter(|_| rng.chance(50)).collect::<String>();
    let name = ActorId::new(format!("k{}", part(rng)), part(rng).repeat(rng.below(80) as usize)).unwrap();
    let number = |rng: &mut Prng| rng.any() >> rng.below(64);
    let checkpoint = Checkpoint {
        seq: number(rng),
        digest: [rng.any() as u8; 32],
        length: number(rng),
        copies: rng.any() as u8,
        holders: (0..rng.below(5)).map(|_| RaftId(number(rng))).collect(),
    };
    let actor = ActorRecord {
        home: NodeId::new(["a", "a-longer_one.7"][rng.below(2) as usize]).unwrap(),
        host: rng.chance(50).then(|| Incarnation(number(rng))),
        epoch: Epoch(number(rng)),
        life: number(rng),
        nonce: u128::from(rng.any()) << 64 | u128::from(number(rng)),
        checkpoint: rng.chance(70).then(|| (Epoch(number(rng)), checkpoint)),
        saved_at: number(rng),
        lost: rng.chance(50),
        stopping: rng.chance(50),
        failed: rng.chance(50),
        stand_in_ms: rng.chance(50).then(|| number(rng) as u32),
        by_hand: rng.chance(50),
        whole: rng.chance(50),
    };
    (name, actor)
}

fn checkpoint(seq: u64) -> Checkpoint {
    Checkpoint { seq, digest: [7; 32], length: 20_000, copies: 2, holders: [1, 2].map(RaftId).into() }
}

#[test]
fn what_was_written_since_a_clone_was_made_is_known_and_nothing_else() {
    let (mut rng, mut lines) = (Prng::new(7), ActorTable::default());
    (0..2_000).map(|_| any(&mut rng)).for_each(|(id, actor)| lines.insert(&id, &actor));
    let before = lines.clone();
    assert_eq!(lines.written_since(&before).count(), 0);
    let shared = |lines: &ActorTable| {
        lines.groups.iter().zip(&before.groups).filter(|(ours, theirs)| Arc::ptr_eq(ours, theirs)).count()
    };
    assert_eq!(shared(&lines), lines.groups.len(), "a clone copies no line");
    let some: Vec<ActorId> = lines.ids().take(3).collect();
    let place = NameHash::of(some[0].name());
    lines.save(place, (Epoch(7), &checkpoint(7)), 7, |_| Ok::<_, ()>(Some(()))).unwrap().unwrap();
    lines.update(&some[1], |line| line.nonce ^= 1).unwrap();
    assert!(lines.remove(&some[2]));
    let new = ActorId::new("new", "one").unwrap();
    lines.insert(&new, &any(&mut rng).1);
    assert!(shared(&lines) + 4 >= lines.groups.len(), "four changes copy four groups at most");
    let written: BTreeSet<ActorId> = lines.written_since(&before).map(|line| line.id()).collect();
    assert_eq!(written, BTreeSet::from([some[0].clone(), some[1].clone(), new]));
    assert_eq!(lines.written_since(&ActorTable::default()).count(), lines.len());
}

#[test]
fn packed_lines_are_what_a_map_of_whole_ones_is_also_as_bytes() {
    let mut rng = Prng::new(7);
    let (mut plain, mut packed) = (BTreeMap::new(), ActorTable::default());
    for _ in 0..5_000 {
        let (id, actor) = any(&mut rng);
        match rng.below(5) {
            4 => {
                let newer = (Epoch(rng.any()), any(&mut rng).1.checkpoint.map_or(checkpoint(7), |(_, c)| c));
                let may = rng.chance(80).then_some(());
                let at = rng.any();
                let saved =
                    packed.save(NameHash::of(id.name()), (newer.0, &newer.1), at, |_| Ok::<_, ()>(may));
                assert_eq!(saved, plain.contains_key(&id).then_some(Ok(may)));
                let line: Option<&mut ActorRecord> = plain.get_mut(&id);
                if let Some(line) = line.filter(|_| may.is_some()) {
                    (line.checkpoint, line.saved_at, line.lost) = (Some(newer), at, false);
                }
            }
            0 => assert_eq!(packed.remove(&id), plain.remove(&id).is_some()),
            1 => {
                let epoch = packed.update(&id, |line| std::mem::replace(&mut line.epoch, actor.epoch));
                let line = plain.get_mut(&id);
                assert_eq!(
                    epoch,
                    line.map(|line: &mut ActorRecord| std::mem::replace(&mut line.epoch, actor.epoch))
                );
            }
            _ => {
                packed.insert(&id, &actor);
                plain.insert(id.clone(), actor);
            }
        }
        assert_eq!(packed.get(&id).as_ref(), plain.get(&id));
        assert_eq!(packed.contains(&id), plain.contains_key(&id));
    }
    assert!(plain.len() > 50, "{}", plain.len());
    let all: BTreeMap<_, _> = packed.iter().map(|line| (line.id(), line.actor())).collect();
    assert_eq!(all, plain);
    let order: Vec<_> = packed.ids().collect();
    for (id, actor) in &plain {
        let line = packed.line(id).unwrap();
        let (copies, holders) = line.copies();
        let checkpoint = actor.checkpoint.as_ref().map(|(_, c)| (c.copies, c.holders.clone()));
        assert_eq!((copies, holders.collect()), checkpoint.unwrap_or_default());
        let at = order.iter().position(|other| other == id).unwrap();
        assert!(packed.after(Some(id)).map(|l| l.id()).eq(order[at + 1..].iter().cloned()));
    }
    let bytes = rmp_serde::to_vec(&packed).unwrap();
    let as_a_map: BTreeMap<ActorId, ActorRecord> = crate::msgpack::from_slice(&bytes).unwrap();
    assert_eq!(as_a_map, plain, "another format of snapshots");
    for bytes in [bytes, rmp_serde::to_vec(&plain).unwrap()] {
        let read = crate::msgpack::from_slice::<ActorTable>(&bytes).unwrap();
        assert!(read == packed && read.bytes() == packed.bytes());
    }
    let all: usize = packed.entries().map(|entry| entry.packed.bytes().len()).sum();
    assert_eq!((packed.bytes(), packed.len()), (all, plain.len()));
    for (id, actor) in &plain {
        let (short, long) = (Packed::new(id.name(), actor), rmp_serde::to_vec(&(id, actor)).unwrap());
        assert!(
            long.len() * 2 <= short.bytes().len() * 3,
            "{} {}: {actor:?}",
            short.bytes().len(),
            long.len()
        );
    }
}

#[test]
fn those_of_a_host_a_home_or_a_disk_are_found_without_a_look_at_the_others() {
    let (mut rng, mut lines) = (Prng::new(9), ActorTable::default());
    for _ in 0..3_000 {
        let (id, actor) = any(&mut rng);
        let few = |number: u64| number % 5;
        let host = actor.host.map(|host| Incarnation(few(host.0)));
        let saved = actor.checkpoint.map(|(epoch, c)| {
            (epoch, Checkpoint { holders: c.holders.iter().map(|disk| RaftId(few(disk.0))).collect(), ..c })
        });
        lines.insert(&id, &ActorRecord { host, checkpoint: saved, ..actor });
        if rng.chance(5) {
            lines.update(&id, |line| line.host = Some(Incarnation(few(rng.any()))));
        }
        if rng.chance(5) {
            lines.save(NameHash::of(id.name()), (Epoch(7), &checkpoint(rng.any())), 7, |_| {
                Ok::<_, ()>(Some(()))
            });
        }
    }
    let ids = |some: Vec<PackedEntry<'_>>| some.iter().map(PackedEntry::id).collect::<Vec<_>>();
    for n in 0..5 {
        let host = Incarnation(n);
        let run = lines.iter().filter(|line| line.host == Some(host)).collect();
        assert_eq!(ids(lines.run_by(host).collect()), ids(run));
        assert_eq!(lines.hosts().filter(|of| *of == Some(host)).count(), lines.run_by(host).count());
    }
    for node in ["a", "a-longer_one.7", "none"].map(|node| NodeId::new(node).unwrap()) {
        let at_home: Vec<_> = lines.iter().filter(|line| line.home == node.as_str()).collect();
        let is_away = |line: &&PackedEntry<'_>| line.host.is_some_and(|host| host != Incarnation(2));
        let away = at_home.iter().filter(is_away).copied().collect();
        assert_eq!(ids(lines.away_from(&node, Incarnation(2)).collect()), ids(away));
        assert_eq!(ids(lines.of_home(&node).collect()), ids(at_home));
    }
    for disk in (0..6).map(RaftId) {
        let mut struck = BTreeMap::new();
        let mut lost = vec![];
        for line in lines.iter() {
            let mut actor = line.actor();
            if let Some((_, checkpoint)) = &mut actor.checkpoint
                && checkpoint.holders.remove(disk)
                && checkpoint.holders.is_empty()
            {
                actor.lost = true;
                lost.push(line.id());
            }
            struck.insert(line.id(), actor);
        }
        assert_eq!(lines.strike(disk), lost);
        assert_eq!(lines.iter().map(|line| (line.id(), line.actor())).collect::<BTreeMap<_, _>>(), struck);
        assert_eq!(
            lines.bytes(),
            lines.iter().map(|line| Packed::new(line.name, &line.actor()).bytes().len()).sum::<usize>()
        );
    }
}

#[test]
fn a_usual_line_takes_about_a_hundred_bytes() {
    let holders = [71_001, 71_002, 71_003].map(RaftId).into();
    let checkpoint = Checkpoint { seq: 900, digest: [7; 32], length: 20_000, copies: 2, holders };
    let born =
        ActorRecord::new(NodeId::new("worker-17").unwrap(), Incarnation(71_001), 90_000_000, u128::MAX, None);
    let checkpoint = Some((Epoch(90_000_000), checkpoint));
    let actor = ActorRecord { checkpoint, saved_at: 99_000_000, ..born };
    let id = ActorId::new("account", "customer-1234567").unwrap();
    let packed = Packed::new(id.name(), &actor).bytes().len();
    assert!(packed < 130, "{packed}");
}

#[test]
fn a_full_directory_takes_no_more_actors_until_some_are_gone() {
    let names = ["a", "b", "c"].map(|key| ActorId::new("k", key).unwrap());
    let (node, by) = (NodeId::new("n").unwrap(), Incarnation(1));
    let mut state = State::default();
    let run = Member {
        incarnation: by,
        raft_id: RaftId(1),
        nonce: 1,
        addr: ([127, 0, 0, 1], 1).into(),
        standing: Standing::Up,
        kinds: BTreeSet::from(["k".to_owned()]),
        labels: BTreeMap::new(),
        silent_ms: 0,
    };
    state.members.insert(node, run);
    let mut index = 10;
    let mut create = |state: &mut State, name: usize| {
        index += 1;
        let items = vec![Create { actor: names[name].clone(), nonce: 1, stand_in_ms: None }];
        let response =
            state.apply(At { index, term: 1 }, &Command::Create { by, items }, &mut Changes::default());
        matches!(response, Response::Items(items) if matches!(items[..], [Ok(_)]))
    };
    assert!(create(&mut state, 0) && create(&mut state, 1));
    let pretended = MAX_DIRECTORY_BYTES - state.actors.bytes;
    state.actors.bytes += pretended;
    assert!(!create(&mut state, 2), "it is full");
    assert!(create(&mut state, 0), "who began a creation may end it");
    state.actors.remove(&names[1]);
    assert!(create(&mut state, 2));
    state.actors.bytes -= pretended;
    assert!(state.actors.contains(&names[2]) && state.actors.ids().count() == 2);
}
