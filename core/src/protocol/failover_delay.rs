//! When others may run the actors of nodes that are away.

use crate::id::{ActorId, Incarnation, NodeId};
use crate::protocol::packed_entry::PackedEntry;
use crate::protocol::state::{Member, Standing, State};
use crate::util::collections::{CollectMap, VecMap};

/// One walk through the directory, for all nodes that are away. It takes a part of it at a time: others wait for the
/// state meanwhile, and it may be long.
#[derive(Debug, Default)]
pub struct Vacancies {
    /// The last actor that was looked at; none at the beginning.
    after: Option<ActorId>,
    earliest: VecMap<NodeId, u32>,
}

impl Vacancies {
    /// Looks at so many lines more. Whether there are others behind them.
    pub fn look(&mut self, state: &State, lines: usize) -> bool {
        let away = || state.members.iter().filter(|(_, m)| m.standing != Standing::Up);
        let processes: VecMap<Incarnation, &NodeId> =
            away().map(|(node, m)| (m.incarnation, node)).collect_map();
        let names: VecMap<&str, &NodeId> = away().map(|(node, _)| (node.as_str(), node)).collect_map();
        let left_by = |line: &PackedEntry<'_>| match line.host {
            Some(host) => processes.get(&host).copied(),
            None => names.get(line.home).copied(),
        };
        let mut known: VecMap<&str, bool> = VecMap::new();
        let (mut count, mut last) = (0, None);
        for line in state.actors.after(self.after.as_ref()).take(lines) {
            (count, last) = (count + 1, Some(line));
            let Some(node) = left_by(&line).filter(|_| !line.lost() && !line.is_unborn()) else { continue };
            let Some(after) = state.stands_in_after(&line, node) else { continue };
            let (kind, declined) = (line.name.kind, state.declined_by(&line));
            let can = |m: &Member| state.may_host(m, kind) && !declined.contains(&m.incarnation);
            let some_can = || state.living().any(|(_, m)| can(m));
            if if declined.is_empty() { *known.entry(kind).or_insert_with(some_can) } else { some_can() } {
                let earliest = self.earliest.entry(node.clone()).or_insert(after);
                *earliest = after.min(*earliest);
            }
        }
        self.after = last.filter(|_| count == lines).map(|line| line.id());
        self.after.is_some()
    }

    /// After how many milliseconds away, at the earliest, others may take over one of a node's actors that nobody has
    /// taken over yet; for each node that has any.
    pub fn earliest(self) -> VecMap<NodeId, u32> {
        self.earliest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::apply::Changes;
    use crate::protocol::apply_random::{Cast, log};

    const CAST: Cast = Cast {
        nodes: &["a", "b", "c", "d"],
        zones: &[],
        kinds: &["k", "l"],
        entries_per_name: 10,
        first_level: None,
    };

    fn earliest(state: &State, lines: usize) -> VecMap<NodeId, u32> {
        let mut vacancies = Vacancies::default();
        while vacancies.look(state, lines) {}
        vacancies.earliest()
    }

    #[test]
    fn one_walk_in_parts_finds_what_a_look_for_each_node_does() {
        let mut found = 0;
        for seed in 0..100 {
            let (mut state, mut before) = (State::default(), VecMap::new());
            for (i, (at, command)) in log(seed, 250, CAST).iter().enumerate() {
                let mut changes = Changes::default();
                state.apply(*at, command, &mut changes);
                let away = state.members.iter().filter(|(_, m)| m.standing != Standing::Up);
                let each = away.filter_map(|(node, _)| Some((node.clone(), state.next_take_over(node)?)));
                let all = earliest(&state, 1 + i % 7);
                assert_eq!(all, each.collect(), "seed {seed}, entry {i}");
                let told = changes.members || !changes.actors.is_empty();
                assert!(told || all == before, "seed {seed}, entry {i}: changed, and nobody looks again");
                found += all.len();
                before = all;
            }
        }
        assert!(found > 1_000, "{found}");
    }
}
