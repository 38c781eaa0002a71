//! Which stages a program has started while another stage was in progress.
//!
//! Stages of one name are numbered in the order of their starts. A process that replays the program receives results
//! sooner than the others did, so it needs this record to start concurrent stages in the same order.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::scheduler::Scheduler;
use crate::scheduler::messages::StageSpec;
use crate::util::extension::extension;

/// The maximum number of names in a record, and of the stages in progress that a new stage lists.
pub const MAX_CONCURRENT_NAMES: usize = 32;
/// The maximum number of loops around a stage.
pub const MAX_LOOP_DEPTH: u32 = 4;

/// How often each name has been used. Unnamed stages count under the empty name.
pub type NameUses = BTreeMap<String, u64>;

extension! {
    /// The uses of names that preceded the end of a stage or of a loop's round.
    pub struct ConcurrentStarts {
        /// By other branches of the program.
        pub branches: NameUses,
        /// By tokio tasks that were spawned during a loop's step. A process that skips the round never makes them.
        pub spawned: NameUses,
        /// For how many stages of each name in `branches` a loop's step seemed to wait, and for how many it did not.
        pub delegated: NameUses,
        pub independent: NameUses,
        /// How the stage itself was started in the process that opened it.
        pub context: StartContext,
        /// For a stage in a round: the `branches` beside each enclosing loop, starting with the outermost one.
        pub outer: Vec<NameUses>,
    }
}

/// A result of a streamed stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamItem {
    pub stage: String,
    pub task: u32,
}

extension! {
    /// The circumstances of a start beside other stages.
    pub struct StartContext {
        /// For how long the name had not been in use.
        pub idle_ms: u64,
        /// The item that the program had just received.
        pub item: Option<StreamItem>,
        /// The key of the stage or loop that had just returned.
        pub predecessor: Option<String>,
    }
}

impl StartContext {
    pub fn stream(&self) -> Option<&str> {
        self.item.as_ref().map(|item| item.stage.as_str())
    }
}

/// Records that a name has been used `count` times.
pub fn note_use(uses: &mut NameUses, name: &str, count: u64) {
    if let Some(known) = uses.get_mut(name) {
        *known = count.max(*known);
        return;
    }
    uses.insert(name.to_owned(), count);
    if uses.len() > MAX_CONCURRENT_NAMES
        && let Some(dropped) = least_distinct_name(uses)
    {
        uses.remove(&dropped);
    }
}

/// The name that shares the longest prefix with the next one. A program with so many names generates them, as in
/// "file 17", and those must not displace the names that its branches may share.
fn least_distinct_name(uses: &NameUses) -> Option<String> {
    let neighbours = uses.keys().zip(uses.keys().skip(1));
    let closest = neighbours
        .max_by_key(|(name, next)| name.bytes().zip(next.bytes()).take_while(|(a, b)| a == b).count());
    closest.map(|(name, _)| name.clone())
}

impl ConcurrentStarts {
    pub fn merge(&mut self, other: &Self) {
        let depth = other.outer.len().min(MAX_LOOP_DEPTH as usize);
        self.outer.resize(depth.max(self.outer.len()), NameUses::new());
        let in_own_scope = [
            (&mut self.branches, &other.branches),
            (&mut self.spawned, &other.spawned),
            (&mut self.delegated, &other.delegated),
            (&mut self.independent, &other.independent),
        ];
        for (own, other) in in_own_scope.into_iter().chain(self.outer.iter_mut().zip(&other.outer)) {
            other.iter().for_each(|(name, count)| note_use(own, name, *count));
        }
    }
}

impl Scheduler {
    /// Updates the records of the undecided stages. Those of decided stages are final.
    pub(super) fn note_concurrent_starts(&mut self, spec: &StageSpec) {
        let own = (&spec.key, &spec.extension.during_loop);
        let others = spec.extension.alongside.iter().map(|key| (key, &spec.extension.own_start));
        let in_rounds = spec.extension.in_rounds.iter().map(|key| (key, &spec.extension.outer_start));
        for (key, starts) in others.chain(in_rounds).chain([own]) {
            if let Some(stage) = self.stages.get_mut(key).filter(|stage| stage.decided.is_none()) {
                stage.header.concurrent.merge(starts);
            }
        }
    }
}
