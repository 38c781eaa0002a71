//! The rounds of loops. The scheduler keeps the stages of a loop's two newest rounds.
//!
//! When any process opens a stage in round *n*, the rounds before *n* − 1 are discarded.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The last round of a scope. A loop in this round needs no entry once the round's outcome is archived, because the
/// archive proves that the loop has reached it. Finished scopes therefore do not accumulate in the scheduler.
pub const IMPLIED_ROUND: u64 = 3;
/// The round in which a finished loop stores its result again. Once that is done, all other rounds are discarded.
pub const FINAL_ROUND: u64 = 1 << 62;
/// The last component of the key of the stage that stores a round's outcome.
pub const OUTCOME_STAGE: &str = "state";

/// What precedes the displayed names of a round's stages. Users count the steps from 0.
pub fn title_of_round(title: &str, round: u64) -> String {
    match round {
        0 => format!("{title} initial "),
        FINAL_ROUND => format!("{title} final "),
        _ => format!("{title}[{}] ", round - 1),
    }
}

/// The round that a loop has reached at least, according to the archives.
fn implied_round(id: &str, is_archived: &dyn Fn(&str) -> bool) -> Option<u64> {
    [FINAL_ROUND, IMPLIED_ROUND]
        .into_iter()
        .find(|round| is_archived(&format!("{id}@{round}/{OUTCOME_STAGE}")))
}

/// The loops that contain a stage or value, outermost first, each with the round.
///
/// A key starts with one component `LOOP@ROUND/` for each of them. A loop is identified by the text before its `@`.
pub(crate) fn rounds_in(key: &str) -> impl Iterator<Item = (&str, u64)> {
    key.match_indices('@').filter_map(move |(at, _)| {
        let (round, _) = key.get(at + 1..)?.split_once('/')?;
        Some((key.get(..at)?, round.parse().ok()?))
    })
}

/// The outermost loop that contains a stage, a value or another loop.
pub fn outermost_loop(key: &str) -> Option<&str> {
    rounds_in(key).next().map(|(id, _)| id)
}

/// The newest round of each loop in which a process has opened a stage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoopRounds(BTreeMap<String, u64>);

impl LoopRounds {
    pub fn current(&self, id: &str) -> u64 {
        self.0.get(id).copied().unwrap_or_default()
    }

    /// Like [`LoopRounds::current`], also for a loop whose entry was dropped.
    pub(super) fn current_or_implied(&self, id: &str, is_archived: &dyn Fn(&str) -> bool) -> u64 {
        self.0.get(id).copied().or_else(|| implied_round(id, is_archived)).unwrap_or_default()
    }

    /// The rounds of the loops that contain `key`, including those whose entries were dropped.
    pub(super) fn enclosing(&self, key: &str, is_archived: &dyn Fn(&str) -> bool) -> Self {
        Self(
            rounds_in(key).map(|(id, _)| (id.to_owned(), self.current_or_implied(id, is_archived))).collect(),
        )
    }

    /// Makes the next sweep include `key`, if its round is discarded. Returns whether it is.
    pub(super) fn repeat_sweep(
        &mut self,
        key: &str,
        swept: &mut Self,
        is_archived: &dyn Fn(&str) -> bool,
    ) -> bool {
        let enclosing = self.enclosing(key, is_archived);
        let Some(depth) = enclosing.discarded(key) else { return false };
        for (id, _) in rounds_in(key).take(depth as usize) {
            self.0.insert(id.to_owned(), enclosing.current(id));
            swept.0.remove(id);
        }
        true
    }

    /// Drops the entries that the archives imply, unless their loops need another sweep.
    pub(super) fn drop_implied(&mut self, swept: &mut Self, is_archived: &dyn Fn(&str) -> bool) {
        let implied = self.0.iter().filter(|(id, round)| {
            // A sweep of the loops inside another one needs the entry of the outer loop.
            let has_inner = || {
                let prefix = format!("{id}@");
                self.0.range(prefix.clone()..).next().is_some_and(|(inner, _)| inner.starts_with(&prefix))
            };
            matches!(**round, IMPLIED_ROUND | FINAL_ROUND)
                && swept.current(id) == **round
                && !has_inner()
                && implied_round(id, is_archived) == Some(**round)
        });
        for id in Vec::from_iter(implied.map(|(id, _)| id.clone())) {
            self.0.remove(&id);
            swept.0.remove(&id);
        }
    }

    /// The depth of the outermost loop that has discarded the round of `key`, counted from 1.
    pub fn discarded(&self, key: &str) -> Option<u32> {
        let is_old = |(id, round): &(&str, u64)| round.saturating_add(1) < self.current(id);
        rounds_in(key).zip(1..).find(|(round, _)| is_old(round)).map(|(_, depth)| depth)
    }

    /// The outermost loops in which any round differs from `earlier`, with the loops inside them.
    pub(super) fn changed_since(&self, earlier: &Self) -> Self {
        fn family(id: &str) -> &str {
            outermost_loop(id).unwrap_or(id)
        }
        let changed = self.0.iter().filter(|(id, round)| earlier.current(id) != **round);
        let changed = BTreeSet::from_iter(changed.map(|(id, _)| family(id)));
        let all = self.0.iter().filter(|(id, _)| changed.contains(family(id)));
        Self(all.map(|(id, round)| (id.clone(), *round)).collect())
    }

    /// Adds the rounds of a sweep, and forgets the loops that are not `current` any more.
    pub(super) fn note_sweep(&mut self, swept: Self, current: &Self) {
        self.0.extend(swept.0);
        self.0.retain(|id, _| current.0.contains_key(id));
    }

    /// Records that a stage has its outcome. Returns whether that ends a loop, and discards its other rounds.
    pub(super) fn finish(&mut self, key: &str) -> bool {
        let Some((id, FINAL_ROUND)) = rounds_in(key).last() else { return false };
        self.0.insert(id.to_owned(), FINAL_ROUND);
        self.forget_discarded();
        true
    }

    fn forget_discarded(&mut self) {
        let before = self.clone();
        self.0.retain(|id, _| before.discarded(id).is_none());
    }

    /// Records that a stage was opened. Returns whether that discards a round.
    pub(super) fn enter(&mut self, key: &str, is_archived: &dyn Fn(&str) -> bool) -> bool {
        let mut has_discarded = false;
        for (id, round) in rounds_in(key) {
            // Until the final round has its outcome, only the round before it has the loop's result.
            if round != FINAL_ROUND && round > self.current_or_implied(id, is_archived) {
                self.0.insert(id.to_owned(), round);
                has_discarded |= round > 1;
            }
        }
        if has_discarded {
            self.forget_discarded();
        }
        has_discarded
    }
}
