//! The ranks and targets of repairs.

use super::*;
use crate::NodeIdExt;
use crate::id::Epoch;
use crate::protocol::command::Checkpoint;
use crate::protocol::level::Level;
use crate::protocol::state::ActorRecord;
use crate::protocol::values::{VALUE_HOME, VALUE_KIND};

/// Members whose disks are numbered from 1, and values with two further copies on the given disks.
pub(in crate::protocol) fn cluster(
    standings: &[Standing],
    values: impl IntoIterator<Item = Vec<u64>>,
) -> State {
    let mut state = State::default();
    state.extension.level = Level::NEWEST;
    for (n, standing) in (1..).zip(standings) {
        let (incarnation, raft_id, standing) = (Incarnation(n), RaftId(n), *standing);
        let (kinds, addr) = (BTreeSet::new(), ([127, 0, 0, 1], 1).into());
        let labels = [(SETTINGS_LABEL.to_owned(), String::new())].into();
        let member = Member { incarnation, raft_id, addr, standing, kinds, labels, nonce: 0, silent_ms: 0 };
        state.members.insert(NodeId::of(&format!("peer-{n}")), member);
    }
    for (n, holders) in values.into_iter().enumerate() {
        let holders = holders.into_iter().map(RaftId).collect();
        let checkpoint = Checkpoint { seq: 0, digest: [0; 32], length: 100, copies: 2, holders };
        let born = ActorRecord::new(NodeId::of(VALUE_HOME), Incarnation(1), 1, 0, None);
        let record = ActorRecord { host: None, checkpoint: Some((Epoch(1), checkpoint)), ..born };
        state.actors.insert(&value(n), &record);
    }
    state
}

pub(in crate::protocol) fn value(number: usize) -> ActorId {
    ActorId::new(VALUE_KIND, format!("{number:08}")).unwrap()
}

fn order(state: &State, hints: &RepairHints, urgent: &[usize]) -> Vec<usize> {
    let urgent = urgent.iter().copied().map(value).collect();
    let plan = RepairView::new(state, &[], hints).plan(&state.actors, &urgent, None);
    plan.repairs.iter().map(|(actor, _)| actor.key().parse().unwrap()).collect()
}

#[test]
fn checkpoints_are_ranked_by_what_a_further_failure_would_do() {
    use Standing::{Down, Left, Up};
    let values = [vec![5], vec![STORE.0], vec![1, 2], vec![1, 4], vec![4], vec![1, 2, 3], vec![STORE.0]];
    let state = cluster(&[Up, Up, Up, Left, Down], values);
    assert_eq!(order(&state, &RepairHints::default(), &[6]), [4, 6, 3, 2, 1, 0]);
    let hints = RepairHints { silent: [RaftId(4)].into(), ..RepairHints::default() };
    assert_eq!(order(&state, &hints, &[]), [3, 2, 1, 6, 0, 4]);
}

#[test]
fn a_long_directory_is_planned_in_parts_and_to_its_end() {
    let values = (0..=MAX_PLANNED).map(|n| if n == MAX_PLANNED { vec![1] } else { vec![1, 2] });
    let state = cluster(&[Standing::Up; 3], values);
    let view = RepairView::new(&state, &[], &RepairHints::default());
    let first = view.plan(&state.actors, &BTreeSet::new(), None);
    assert_eq!((first.repairs.len(), &first.repairs[0].0), (MAX_PLANNED, &value(MAX_PLANNED)));
    let rest = view.plan(&state.actors, &BTreeSet::new(), first.next.as_ref());
    assert_eq!((rest.repairs.len(), &rest.repairs[0].0, &rest.next), (1, &value(MAX_PLANNED - 1), &None));
}

#[test]
fn an_empty_replacement_gets_the_copies_of_the_disk_that_it_replaces() {
    let values = (0..80).map(|n| vec![1 + n % 4, 1 + (n + 1) % 4]);
    let state = cluster(&[Standing::Up; 5], values);
    let view = RepairView::new(&state, &[], &RepairHints::default());
    let plan = view.plan(&state.actors, &BTreeSet::new(), None);
    let on_new_disk = plan.repairs.iter().filter(|(_, repair)| repair.targets == [RaftId(5)]).count();
    assert!((47..=49).contains(&on_new_disk), "{on_new_disk} of 240 copies");
}
