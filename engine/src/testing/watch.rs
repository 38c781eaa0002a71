//! Looks on while a cluster runs, and notes what must never be seen.

use futures_util::FutureExt;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use crate::actor::Observer;
use crate::archive::Generation;
use crate::id::{ActorId, ClusterId, Epoch, Incarnation, NodeId, RaftId};
use crate::limits::{CONDITION_POLL, ENTRIES_PER_SNAPSHOT, MAX_VIOLATIONS};
use crate::peer::{Peer, Shared};
use crate::protocol::actor_table::{ActorTable, PackedEntry};
use crate::protocol::state::State;
use crate::raft::View;
use crate::testing::invariants::Violation;
use crate::util::collections::VecMap;
use crate::util::lock::lock;

/// Sees every poll of a handler and, every few milliseconds, every peer.
#[derive(Default)]
pub(super) struct Watch {
    peers: Mutex<Vec<WatchedPeer>>,
    record: Mutex<WatchRecord>,
}

struct WatchedPeer {
    /// Weak: a killed peer's disk must become free.
    peer: Weak<Shared>,
    dir: PathBuf,
    /// Whether it speaks another version of the protocol than this one.
    is_odd: bool,
    /// What was last looked at of its directory.
    seen: SeenDirectory,
    /// Retired processes that it listens to, and how often it had applied more since that was seen first.
    old_visitors: VecMap<(NodeId, Incarnation), (u32, u64)>,
}

/// A directory as it was looked at: up to which entry, by whom, with which processes and lines.
#[derive(Default)]
struct SeenDirectory {
    by: Option<Incarnation>,
    index: u64,
    processes: BTreeSet<Incarnation>,
    lines: ActorTable,
}

/// How often a peer may have applied more while it still listens to a retired process.
const PATIENT_LOOKS: u32 = 5;

/// What was seen so far.
#[derive(Default)]
struct WatchRecord {
    violations: Vec<Violation>,
    /// Clocks may drift by more than leases allow for.
    wild_clocks: bool,
    /// By the base of the generation, and the term.
    leaders: VecMap<(u64, u64), RaftId>,
    /// The cluster of each restored generation, by its base.
    restored: VecMap<u64, ClusterId>,
    /// The base of the newest generation that has held a lease or polled a handler.
    active: u64,
    /// What every peer, in every one of its lives, applied at an index: of the newest ones, as whoever starts again
    /// begins with a snapshot.
    entries: BTreeMap<u64, [u8; 32]>,
    disks: VecMap<RaftId, PathBuf>,
    /// The newest entry by which a process that was down may have leases again.
    up_since: VecMap<Incarnation, u64>,
    turns: HashMap<ActorId, Turns>,
    /// Nodes that have spoken another version of the protocol. Those know each other.
    odd: BTreeSet<NodeId>,
    /// What the process knew of the Raft group that knew the newest configuration of those that have ended.
    last_view: Option<View>,
    /// The processes that were reported as members below the cluster's level, and whether they held a lease.
    below_level: BTreeSet<(Incarnation, bool)>,
}

/// Who polls an actor's handler now, and the newest epoch that ever did.
#[derive(Default)]
struct Turns {
    newest: Option<Epoch>,
    running: HashSet<Epoch>,
}

impl Watch {
    /// Begins to look at what [`Watch::add`] names, until the last handle is dropped.
    pub(super) fn start() -> Arc<Self> {
        let watch = Arc::new(Self::default());
        let weak = Arc::downgrade(&watch);
        tokio::spawn(FutureExt::boxed(async move {
            while let Some(watch) = weak.upgrade() {
                watch.look_at_all();
                drop(watch);
                tokio::time::sleep(CONDITION_POLL).await;
            }
        }));
        watch
    }

    /// Looks at one more process.
    pub(super) fn add(&self, peer: &Peer, dir: &Path, is_odd: bool) {
        if is_odd {
            lock(&self.record).odd.insert(peer.node_id().clone());
        }
        let peer = Arc::downgrade(&peer.shared);
        let mut peers = lock(&self.peers);
        peers.retain(|watched| watched.peer.strong_count() > 0);
        let (dir, old_visitors) = (dir.to_owned(), VecMap::new());
        peers.push(WatchedPeer { peer, dir, is_odd, seen: SeenDirectory::default(), old_visitors });
    }

    /// What was seen that must not be, of one invariant.
    pub(super) fn violation(&self, invariant: &str) -> Option<Violation> {
        lock(&self.record).violations.iter().find(|v| v.invariant == invariant).cloned()
    }

    pub(super) fn first_violation(&self) -> Option<Violation> {
        lock(&self.record).violations.first().cloned()
    }

    /// Clocks drift by more than leases allow for from now on: who is polled when is no promise then.
    pub(super) fn expect_wild_clocks(&self) {
        lock(&self.record).wild_clocks = true;
    }

    /// Forgets a cluster that has left no trace. The next one uses the same log indexes, terms and ids.
    pub(super) fn forget_history(&self) {
        lock(&self.peers).retain(|watched| watched.peer.upgrade().is_some_and(|peer| !peer.own.is_stopped()));
        let mut record = lock(&self.record);
        *record =
            WatchRecord { violations: std::mem::take(&mut record.violations), ..WatchRecord::default() };
    }

    /// A last look at a process that is about to end.
    pub(super) fn look(&self, peer: &Arc<Shared>) {
        let mut peers = lock(&self.peers);
        if let Some(watched) = peers.iter_mut().find(|w| std::ptr::eq(w.peer.as_ptr(), Arc::as_ptr(peer))) {
            let mut record = lock(&self.record);
            watched.look(peer, &mut record);
            let since = |view: &View| view.configuration.since;
            let last = peer.own.consensus().map(|consensus| consensus.view());
            record.last_view = record.last_view.take().into_iter().chain(last).max_by_key(since);
        }
    }

    /// What the process knew of the Raft group that knew the newest configuration of those that have ended. Those that
    /// run may not have heard of it.
    pub(super) fn last_view(&self) -> Option<View> {
        lock(&self.record).last_view.clone()
    }

    pub(super) fn look_at_all(&self) {
        let mut peers = lock(&self.peers);
        let mut open: Vec<Arc<Shared>> = Vec::with_capacity(peers.len());
        for watched in peers.iter_mut() {
            let Some(peer) = watched.peer.upgrade() else { continue };
            watched.look(&peer, &mut lock(&self.record));
            if !peer.gate.is_open() {
                continue;
            }
            // Open before the look at this one and after it: both were, at one moment.
            let node = &peer.own.node;
            if let Some(other) = open.iter().find(|other| other.own.node == *node && other.gate.is_open()) {
                let both = [other.own.incarnation(), peer.own.incarnation()];
                let what = format!("{node}: {both:?} hold leases at the same time");
                let [one, other] = both.map(|process| process.map(|it| Generation::base_of(it.0)));
                let invariant =
                    if one == other { "one_live_incarnation_per_node" } else { "generations_never_overlap" };
                lock(&self.record).note_at_once(invariant, what);
            }
            open.push(peer);
        }
    }
}

impl WatchedPeer {
    fn look(&mut self, peer: &Shared, record: &mut WatchRecord) {
        if self.is_odd {
            record.is_shut_out(peer);
        }
        let Some(consensus) = peer.own.consensus() else { return };
        let (term, leader, disorder) = consensus.glance();
        if let Some(disk) = lock(&peer.own_disk).claim() {
            record.numbers(disk.cluster_id, disk.raft_id);
        }
        if let Some(leader) = leader {
            record.leads(term, leader, &peer.own.node);
        }
        if let Some(disorder) = disorder {
            record.note("raft_is_safe", format!("the log of {}: {disorder}", peer.own.node));
        }
        for step in consensus.applied().take_trail() {
            record.applied(step.index, step.digest, &peer.own.node);
            if let Some(who) = step.up {
                record.up_since.insert(who, step.index);
            }
            if step.is_above_level {
                let what =
                    format!("{} applied entry {}, which needs a higher level", peer.own.node, step.index);
                record.note("no_command_above_the_level", what);
            }
            for actor in step.thin {
                let what = format!("{actor}: at {} a checkpoint on too few disks was accepted", step.index);
                record.note("checkpoints_are_on_their_holders", what);
            }
        }
        let Some(place) = peer.own.admission() else { return };
        // The gate first: it opens after the entry is applied, maybe meanwhile.
        let runs = peer.gate.is_open();
        let has_applied_more = consensus.applied().read_at(|state, index, _| {
            if runs {
                record.holds_lease(place.incarnation, index, &peer.own.node);
            }
            if state.extension.level.number() > peer.software.level {
                record.is_below_level(peer, place.incarnation, runs);
            }
            let is_new = (self.seen.by, self.seen.index) != (Some(place.incarnation), index);
            if is_new {
                self.seen.shows(record, place.incarnation, index, state);
            }
            is_new
        });
        if has_applied_more {
            self.look_at_visitors(peer, record);
            record.uses_disk(place.raft_id, &self.dir);
        }
    }

    /// Whether a peer still listens to a process of which it knows that a newer one has its name. It gets a while to
    /// act on that: until it has applied more, several times.
    fn look_at_visitors(&mut self, peer: &Shared, record: &mut WatchRecord) {
        let (Some(transport), Some(consensus)) = (peer.rpc.transport(), peer.own.consensus()) else { return };
        let (old, index) = consensus.applied().read_at(|state, index, _| {
            let is_old = |node: &NodeId, life: Incarnation| {
                state.members.get(node).is_some_and(|newest| newest.incarnation > life)
            };
            // One that is retired itself, and hears itself, is on its way out.
            if peer.own.incarnation().is_some_and(|mine| is_old(&peer.own.node, mine)) {
                return (vec![], index);
            }
            (transport.visitors_that(is_old), index)
        });
        self.old_visitors.retain(|who, _| old.contains(who));
        for who in old {
            let (times, last) = self.old_visitors.entry(who.clone()).or_insert((0, index));
            if *last < index {
                (*times, *last) = (*times + 1, index);
            }
            if *times == PATIENT_LOOKS {
                let what = format!("{} accepts messages from the retired {who:?}", peer.own.node);
                record.note("one_live_incarnation_per_node", what);
            }
        }
    }
}

impl SeenDirectory {
    /// Has what is new in a directory looked at. A line that is as it was can only be wrong if its host is retired now.
    fn shows(&mut self, record: &mut WatchRecord, by: Incarnation, index: u64, state: &State) {
        if self.by != Some(by) {
            self.lines = ActorTable::default();
        }
        let processes: BTreeSet<_> = state.members.values().map(|member| member.incarnation).collect();
        if self.processes != processes
            && let Some(host) = state.actors.hosts().flatten().find(|host| !processes.contains(host))
        {
            let whose: Vec<_> = state.actors.run_by(host).take(3).map(|line| line.id()).collect();
            record.note("no_write_under_an_old_epoch", format!("{whose:?}: their host {host} is retired"));
        }
        for line in state.actors.written_since(&self.lines) {
            record.shows(&line, self.lines.line(&line.id()), &processes);
        }
        *self = Self { by: Some(by), index, processes, lines: state.actors.clone() };
    }
}

impl WatchRecord {
    fn note(&mut self, invariant: &'static str, what: String) {
        crate::error!(invariant, what, "an invariant is violated");
        if self.violations.len() < MAX_VIOLATIONS {
            self.violations.push(Violation { invariant, what });
        }
    }

    /// Notes that two acted at once, which only clocks within their bounds prevent.
    fn note_at_once(&mut self, invariant: &'static str, what: String) {
        if !self.wild_clocks {
            self.note(invariant, what);
        }
    }

    /// Peers of different versions refuse each other, both ways, before anything else is said.
    fn is_shut_out(&mut self, odd: &Shared) {
        let met = odd.rpc.transport().map(|transport| transport.company()).unwrap_or_default();
        let others: Vec<_> = met.iter().filter(|node| !self.odd.contains(*node)).collect();
        // Who has the only vote asks nobody whether it may come in: all peers of that cluster are of its version.
        // One that is ending has no consensus any more, and was looked at before.
        let is_alone = odd.own.consensus().is_none_or(|consensus| {
            let view = consensus.view();
            view.configuration.voters.iter().flatten().all(|voter| *voter == view.me)
        });
        let came_in = odd.own.admission().is_some() && !is_alone && self.odd.len() == 1;
        if !others.is_empty() || came_in {
            let what = format!("{} runs another version but was admitted; it met {others:?}", odd.own.node);
            self.note("other_versions_stay_out", what);
        }
    }

    /// A member has applied a level that it has not declared. A real release of its level could not read that entry.
    fn is_below_level(&mut self, peer: &Shared, process: Incarnation, holds_lease: bool) {
        if self.below_level.insert((process, holds_lease)) {
            let (invariant, act) = match holds_lease {
                true => ("no_lease_below_the_level", "holds a lease at"),
                false => ("no_member_below_the_level", "has applied"),
            };
            let (node, level) = (&peer.own.node, peer.software.level);
            self.note(invariant, format!("{node} has declared level {level}, but {act} a higher one"));
        }
    }

    /// Each restored cluster must have its own range of log indexes.
    fn numbers(&mut self, cluster: ClusterId, disk: RaftId) {
        let base = Generation::base_of(disk.0);
        if base > 0 && *self.restored.entry(base).or_insert(cluster) != cluster {
            self.note("ids_never_repeat", format!("two clusters number their entries from {base}"));
        }
    }

    /// Notes an act of the generation to which a log index belongs.
    fn acts(&mut self, index: u64, what: std::fmt::Arguments<'_>) {
        let base = Generation::base_of(index);
        self.active = self.active.max(base);
        if base < self.active {
            let what = format!("{what}, although a later generation has started");
            self.note_at_once("generations_never_overlap", what);
        }
    }

    fn leads(&mut self, term: u64, leader: RaftId, seen_by: &NodeId) {
        let known = *self.leaders.entry((Generation::base_of(leader.0), term)).or_insert(leader);
        if known != leader {
            self.note(
                "raft_is_safe",
                format!("{known} and, according to {seen_by}, {leader} are both leaders in term {term}"),
            );
        }
    }

    fn applied(&mut self, index: u64, digest: [u8; 32], by: &NodeId) {
        if *self.entries.entry(index).or_insert(digest) != digest {
            self.note(
                "raft_is_safe",
                format!("{by} applied a different entry at index {index} than other peers"),
            );
        }
        if self.entries.len() as u64 > ENTRIES_PER_SNAPSHOT {
            self.entries.pop_first();
        }
    }

    fn uses_disk(&mut self, id: RaftId, dir: &Path) {
        let known = self.disks.entry(id).or_insert_with(|| dir.to_owned());
        if known != dir {
            let what = format!("{id} is used by {} and {}", known.display(), dir.display());
            self.note("one_live_incarnation_per_node", what);
        }
    }

    fn holds_lease(&mut self, process: Incarnation, applied: u64, node: &NodeId) {
        self.acts(process.0, format_args!("{node} holds a lease"));
        if let Some(since) = self.up_since.get(&process).copied().filter(|since| applied < *since) {
            let what = format!("{node} holds a lease, but has not applied entry {since}, which allows it to");
            self.note_at_once("one_executing_host", what);
        }
    }

    /// Looks at a line that one process shows, and at what it showed of that actor before.
    fn shows(
        &mut self,
        line: &PackedEntry<'_>,
        before: Option<PackedEntry<'_>>,
        processes: &BTreeSet<Incarnation>,
    ) {
        let saved =
            |line: &PackedEntry<'_>| line.checkpoint().map(|(epoch, checkpoint)| (epoch, checkpoint.seq));
        let (now, mut wrong) = (saved(line), vec![]);
        if now.is_some_and(|(written, _)| written > line.epoch) {
            wrong.push("a checkpoint of a future epoch".to_owned());
        }
        if line.host.is_some_and(|host| !processes.contains(&host)) {
            wrong.push("its host is retired".to_owned());
        }
        if let Some(before) = before.filter(|before| before.life == line.life) {
            if before.epoch > line.epoch || saved(&before) > now {
                wrong.push(format!("regressed to epoch {}", line.epoch));
            }
            let written = now.filter(|new| Some(*new) != saved(&before));
            if written.is_some_and(|(under, _)| under < before.epoch) {
                wrong.push(format!("{written:?} was accepted after epoch {}", before.epoch));
            }
        }
        for why in wrong {
            self.note("no_write_under_an_old_epoch", format!("{}: {why}", line.id()));
        }
    }

    fn begin(&mut self, actor: &ActorId, epoch: Epoch) {
        self.acts(epoch.0, format_args!("{actor} is polled"));
        let turns = self.turns.entry(actor.clone()).or_default();
        let newest = turns.newest;
        turns.newest = newest.max(Some(epoch));
        // An older poll that cannot be interrupted may still run; it must not begin.
        if newest > Some(epoch) {
            self.note_at_once(
                "one_executing_host",
                format!("{actor} is polled under {epoch}, after {newest:?}"),
            );
        } else if !turns.running.insert(epoch) {
            self.note("one_executing_host", format!("{actor} is polled concurrently under {epoch}"));
        }
    }

    fn end(&mut self, actor: &ActorId, epoch: Epoch) {
        if let Some(turns) = self.turns.get_mut(actor) {
            turns.running.remove(&epoch);
        }
    }
}

impl Observer for Watch {
    fn on_poll_begin(&self, actor: &ActorId, epoch: Epoch) {
        lock(&self.record).begin(actor, epoch);
    }

    fn on_poll_end(&self, actor: &ActorId, epoch: Epoch) {
        lock(&self.record).end(actor, epoch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(look: impl FnOnce(&mut WatchRecord)) -> Vec<&'static str> {
        let mut record = WatchRecord::default();
        look(&mut record);
        record.violations.iter().map(|v| v.invariant).collect()
    }

    #[test]
    fn a_watch_notices_what_must_never_be_seen() {
        let (node, actor) = (NodeId::new("a").unwrap(), ActorId::new("k", "1").unwrap());
        assert_eq!(
            seen(|r| [1, 1, 2].iter().for_each(|id| r.leads(7, RaftId(*id), &node))),
            ["raft_is_safe"]
        );
        assert_eq!(seen(|r| [1, 1, 2].iter().for_each(|d| r.applied(9, [*d; 32], &node))), ["raft_is_safe"]);
        let same_disk_id = |r: &mut WatchRecord| {
            ["x", "x", "y"].iter().for_each(|dir| r.uses_disk(RaftId(3), Path::new(dir)));
        };
        assert_eq!(seen(same_disk_id), ["one_live_incarnation_per_node"]);
        let older_begins_later = |r: &mut WatchRecord| {
            r.begin(&actor, Epoch(1));
            r.begin(&actor, Epoch(2));
            r.end(&actor, Epoch(1));
            r.end(&actor, Epoch(2));
            assert!(r.violations.is_empty());
            r.begin(&actor, Epoch(1));
        };
        assert_eq!(seen(older_begins_later), ["one_executing_host"]);
        let twice_at_once = |r: &mut WatchRecord| (0..2).for_each(|_| r.begin(&actor, Epoch(1)));
        assert_eq!(seen(twice_at_once), ["one_executing_host"]);
    }
}
