//! How long processes are gone and actors were away, as far as one peer can tell: no two machines share a clock.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use crate::clock::{Mono, millis};
use crate::id::{Incarnation, NodeId};
use crate::protocol::apply_times::{ApplyAges, History};
use crate::util::collections::{CollectMap, VecMap};
use crate::util::lock::lock;

/// When log entries were applied, and since when processes are gone.
#[derive(Default)]
pub(crate) struct Downtime {
    history: Mutex<History>,
    absences: Mutex<Absences>,
}

#[derive(Default)]
struct Absences {
    /// Members that are away, with their last processes.
    members: BTreeMap<NodeId, Incarnation>,
    gone: VecMap<Incarnation, Since>,
    /// What this process was told when it was let in, before it had applied all that was decided by then.
    told: VecMap<Incarnation, Since>,
}

/// So long before a moment. That may have been before this machine was started.
#[derive(Clone, Copy)]
struct Since(Mono, Duration);

impl Since {
    fn elapsed(self, now: Mono) -> Duration {
        now.since(self.0) + self.1
    }
}

impl Downtime {
    /// This process is a member since an entry. Whoever let it in has told it what was before: when entries were
    /// applied, and for how many milliseconds processes had been gone.
    pub(crate) fn begin(
        &self,
        since: u64,
        told: &[(u64, u64)],
        gone: &BTreeMap<Incarnation, u64>,
        now: Mono,
    ) {
        lock(&self.history).begin(since, told, now);
        let ago = |(process, ms): (&Incarnation, &u64)| (*process, Since(now, Duration::from_millis(*ms)));
        let absences = &mut *lock(&self.absences);
        absences.told = gone.iter().map(ago).collect_map();
        for (process, since) in &mut absences.gone {
            *since = absences.told.get(process).copied().unwrap_or(*since);
        }
    }

    /// All entries up to this one are applied.
    pub(crate) fn note_applied(&self, index: u64, now: Mono) {
        lock(&self.history).note(index, now);
    }

    /// How long ago an entry was applied, as far as that is known.
    pub(crate) fn age(&self, index: u64, now: Mono) -> Option<Duration> {
        lock(&self.history).age(index, now)
    }

    /// See [`History::span`].
    pub(crate) fn span(&self, now: Mono) -> Duration {
        lock(&self.history).span(now)
    }

    /// What another process is told that is let in. See [`Downtime::begin`].
    pub(crate) fn tell(&self, now: Mono) -> (ApplyAges, BTreeMap<Incarnation, u64>) {
        let gone = |(process, since): (&Incarnation, &Since)| (*process, millis(since.elapsed(now)));
        (lock(&self.history).tell(now), lock(&self.absences).gone.iter().map(gone).collect_map())
    }

    /// These members are away, these processes are gone, and no others.
    pub(crate) fn note_gone(
        &self,
        members: BTreeMap<NodeId, Incarnation>,
        others: impl IntoIterator<Item = Incarnation>,
        now: Mono,
    ) {
        let absences = &mut *lock(&self.absences);
        let before = std::mem::take(&mut absences.gone);
        let since = |process: Incarnation| {
            let known = before.get(&process).or_else(|| absences.told.get(&process));
            (process, known.copied().unwrap_or(Since(now, Duration::ZERO)))
        };
        absences.gone = members.values().copied().chain(others).map(since).collect_map();
        absences.members = members;
    }

    /// These processes run: if one of them goes later, that is another absence than the one which was told of.
    pub(crate) fn note_running(&self, running: impl IntoIterator<Item = Incarnation>) {
        let told = &mut lock(&self.absences).told;
        for process in running {
            told.remove(&process);
        }
    }

    pub(crate) fn is_anybody_away(&self) -> bool {
        !lock(&self.absences).members.is_empty()
    }

    /// For how long a member has been away; none if it is up.
    pub(crate) fn away_for(&self, node: &NodeId, now: Mono) -> Option<Duration> {
        let absences = lock(&self.absences);
        Some(absences.gone.get(absences.members.get(node)?)?.elapsed(now))
    }

    /// For how long a process has been gone; none if it runs.
    pub(crate) fn gone_for(&self, process: Incarnation, now: Mono) -> Option<Duration> {
        Some(lock(&self.absences).gone.get(&process)?.elapsed(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    /// These members are away, and these processes have left sessions.
    fn note(downtime: &Downtime, away: &[(&str, u64)], others: &[u64], now: u64) {
        let away = away.iter().map(|(name, process)| (node(name), Incarnation(*process))).collect();
        downtime.note_gone(away, others.iter().copied().map(Incarnation), at(now));
    }

    fn away(downtime: &Downtime, name: &str, now: u64) -> Option<u64> {
        downtime.away_for(&node(name), at(now)).map(|time| time.as_secs())
    }

    fn gone(downtime: &Downtime, process: u64, now: u64) -> Option<u64> {
        downtime.gone_for(Incarnation(process), at(now)).map(|time| time.as_secs())
    }

    #[test]
    fn who_is_away_is_so_since_it_was_first_seen_and_until_it_is_back() {
        let downtime = Downtime::default();
        note(&downtime, &[("a", 1)], &[], 10);
        note(&downtime, &[("a", 1), ("b", 2)], &[7], 12);
        assert_eq!((away(&downtime, "a", 13), away(&downtime, "b", 13)), (Some(3), Some(1)));
        assert_eq!((gone(&downtime, 1, 13), gone(&downtime, 7, 13)), (Some(3), Some(1)));
        note(&downtime, &[("b", 2)], &[7], 14);
        note(&downtime, &[("a", 1), ("b", 2)], &[], 15);
        assert_eq!((away(&downtime, "a", 16), away(&downtime, "b", 16)), (Some(1), Some(4)), "a was back");
        assert_eq!(gone(&downtime, 7, 16), None, "nothing is kept of others");
        note(&downtime, &[("b", 9)], &[], 20);
        assert_eq!(away(&downtime, "b", 21), Some(1), "it was back in between, and nobody noticed");
    }

    #[test]
    fn a_new_process_counts_on_from_what_it_is_told() {
        let old = Downtime::default();
        note(&old, &[("a", 1), ("b", 2)], &[7], 1_000);
        let (_, told) = old.tell(at(90_000));
        // Its machine was started a moment ago. It applies what is old before and after it is let in.
        let new = Downtime::default();
        note(&new, &[("a", 1)], &[], 5);
        new.begin(300, &[], &told, at(6));
        assert_eq!(away(&new, "a", 7), Some(89_001));
        note(&new, &[], &[], 8);
        note(&new, &[("a", 1), ("b", 2)], &[7], 9);
        assert_eq!(away(&new, "b", 10), Some(89_004));
        assert_eq!((away(&new, "a", 10), gone(&new, 7, 10)), (Some(89_004), Some(89_004)));
        // From here on it knows better.
        new.note_running([Incarnation(2)]);
        note(&new, &[], &[], 11);
        note(&new, &[("b", 2)], &[], 12);
        assert_eq!(away(&new, "b", 13), Some(1));
    }
}
