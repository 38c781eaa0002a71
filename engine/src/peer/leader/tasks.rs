//! A leader's slow duties, one step of each at a time: the voters, the copies, slow members.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::checkpoint::Walk;
use crate::clock::Mono;
use crate::id::{Incarnation, NodeId, RaftId};
use crate::limits::{
    DOWN_LONG, FORGOTTEN_AFTER, MAX_BATCH_ITEMS, REPAIR_REST, SESSION_EXPIRY, SESSIONS_CROWDED, SESSIONS_LOOK,
};
use crate::peer::leader::Leader;
use crate::peer::leader::failover::StandIns;
use crate::peer::leader::reminders::Reminders;
use crate::peer::leader::slow_members::DelayDuty;
use crate::peer::leader::voters::VoterDuty;
use crate::protocol::command::Command;
use crate::protocol::level::Level;
use crate::protocol::state::{Member, SessionRecord, Standing, State};
use crate::raft::{Consensus, View};
use crate::task::run_blocking;
use crate::util::collections::{CollectMap, VecMap};

/// For how many lease durations a cluster waits for a machine that it expects: a new member, or the next one after a
/// restore.
pub(crate) const ARRIVAL_LEASES: u32 = 10;

/// For how many lease durations the members must stay the same before surplus copies are trimmed.
const TRIM_LEASES: u32 = 60;

#[derive(Default)]
struct TrimDuty {
    living: Vec<Incarnation>,
    /// When those last changed, or copies were last trimmed.
    quiet_since: Mono,
    /// Up to which entry no copy is surplus.
    checked_at: Arc<AtomicU64>,
}

/// What one leader remembers between two looks.
#[derive(Default)]
pub(crate) struct LeaderTasks {
    term: u64,
    raising: Arc<AtomicBool>,
    repairing: Arc<AtomicBool>,
    trims: TrimDuty,
    stand_ins: StandIns,
    reminders: Reminders,
    voters: VoterDuty,
    /// When names were let go last: each time all actors are looked at.
    forgot_at: Option<Mono>,
    delays: DelayDuty,
    /// When it looked for sessions last whose process is gone: each time all are looked at.
    looked_at: Option<Mono>,
    /// Up to which entry no actor is short of copies.
    repaired: Arc<AtomicU64>,
    /// After a recovery, how many members have not returned, and since when.
    missing: Option<(usize, Mono)>,
}

impl LeaderTasks {
    /// Looks what is due, and starts it.
    pub(crate) fn due(&mut self, leader: &Arc<Leader>, consensus: &Consensus, view: &View) {
        if self.term != view.term {
            *self = Self { term: view.term, voters: self.voters.for_next_term(), ..Self::default() };
            leader.leadership.begin_term();
        }
        self.level(leader, consensus);
        self.voters.due(leader, consensus, view, self.repaired.load(Ordering::SeqCst));
        if !self.awaits_members(leader, consensus) {
            self.copies(leader, consensus);
            self.trim(leader, consensus);
            self.stand_ins.due(leader, consensus, view.term);
        }
        self.delays.due(leader, consensus, view);
        self.sessions(leader, consensus);
        self.forget(leader, consensus);
        self.reminders.due(leader, consensus, view);
    }

    /// Whether the machines of a restored cluster are still arriving. The first one must not get all actors and copies.
    fn awaits_members(&mut self, leader: &Leader, consensus: &Consensus) -> bool {
        let missing = consensus
            .applied()
            .read(|s| s.extension.savepoints.origin.as_ref().map_or(0, |_| s.leftovers().len()));
        let now = leader.own.now();
        let (_, since) = *self
            .missing
            .insert(self.missing.filter(|(before, _)| *before == missing).unwrap_or((missing, now)));
        missing > 0 && now.since(since) < leader.own.timing.lease * ARRIVAL_LEASES
    }

    /// Raises a cluster of an earlier release to the baseline. Higher levels wait until an upgrade is finalized.
    fn level(&self, leader: &Arc<Leader>, consensus: &Consensus) {
        let level = consensus.applied().read(|s| s.cluster.as_ref().map(|_| s.extension.level));
        let Some(to) = level.and_then(Level::next).filter(|to| *to <= Level::BASELINE) else { return };
        if !self.raising.swap(true, Ordering::SeqCst) {
            let (consensus, raising) = (consensus.clone(), self.raising.clone());
            leader.own.spawn(async move {
                drop(consensus.propose(Command::Raise { to }).await);
                raising.store(false, Ordering::SeqCst);
            });
        }
    }

    fn copies(&self, leader: &Arc<Leader>, consensus: &Consensus) {
        // Who lacks a copy is written in the log: nothing new there, nothing to look for.
        let is_whole = self.repaired.load(Ordering::SeqCst) >= consensus.applied().thinned();
        if is_whole || self.repairing.swap(true, Ordering::SeqCst) {
            return;
        }
        let (repairing, repaired, by) = (self.repairing.clone(), self.repaired.clone(), leader.clone());
        leader.own.spawn(async move {
            let began = by.own.now();
            match by.checkpoints.repair_copies().await {
                Walk::Whole(at) => repaired.store(at, Ordering::SeqCst),
                Walk::Repaired => {}
                // The longer a walk takes, the less often there is one for nothing. Who did not answer may have taken
                // most of that time.
                Walk::Stuck => {
                    let rest = (by.own.now().since(began) * REPAIR_REST).min(by.own.timing.lease);
                    by.own.pause(rest).await;
                }
            }
            repairing.store(false, Ordering::SeqCst);
        });
    }

    /// Trims copies once none is missing and the members have stayed the same for a while. A member that keeps pausing
    /// would otherwise have its copies made and removed again each time.
    fn trim(&mut self, leader: &Arc<Leader>, consensus: &Consensus) {
        let (now, duty) = (leader.own.now(), &mut self.trims);
        let living = consensus.applied().read(|s| Vec::from_iter(s.living().map(|(_, m)| m.incarnation)));
        if living != duty.living {
            duty.living = living;
            duty.quiet_since = now;
        }
        let thinned = consensus.applied().thinned();
        if now.since(duty.quiet_since) < leader.own.lease() * TRIM_LEASES
            || self.repaired.load(Ordering::SeqCst) < thinned
            || duty.checked_at.load(Ordering::SeqCst) >= thinned
        {
            return;
        }
        duty.quiet_since = now;
        let (checked_at, by) = (duty.checked_at.clone(), leader.clone());
        leader.own.spawn(async move {
            if by.checkpoints.trim_copies().await {
                checked_at.store(thinned, Ordering::SeqCst);
            }
        });
    }

    /// Lets names go that have been away for long. Applying the entry tells which of them somebody still needs.
    fn forget(&mut self, leader: &Arc<Leader>, consensus: &Consensus) {
        let now = leader.own.now();
        let (left, dead) = FORGOTTEN_AFTER;
        // A checkpoint needs a second disk while any member is down. If departures have left this peer alone, members
        // that died earlier would block its job for a day. Outside a job, nothing may restart a member that was only
        // cut off, so it must be able to return.
        let is_left_alone = consensus.applied().read(|s| {
            if s.living().count() != 1 || !s.living().all(|(_, m)| m.is_worker()) {
                return false;
            }
            let shortest_absence = |standing: Standing| {
                let members = s.members.iter().filter(|(_, m)| m.standing == standing);
                members.map(|(node, _)| leader.downtime.away_for(node, now).unwrap_or_default()).min()
            };
            // If a failure came last, it may be a partition, and nobody chose to run on a single disk.
            let absences = shortest_absence(Standing::Down).zip(shortest_absence(Standing::Left));
            absences.is_some_and(|(down_for, left_for)| down_for >= DOWN_LONG && down_for > left_for)
        });
        let is_left_alone =
            is_left_alone && consensus.view().configuration.voters.iter().all(|set| set.len() == 1);
        let (interval, down) = if is_left_alone { (DOWN_LONG, DOWN_LONG) } else { (left, dead) };
        if self.forgot_at.is_some_and(|at| now.since(at) < interval) {
            return;
        }
        let is_due = |node: &NodeId, m: &Member| {
            let patience = if m.standing == Standing::Left { left } else { down };
            leader.downtime.away_for(node, now) >= Some(patience)
        };
        let mut nodes: BTreeMap<NodeId, Incarnation> = consensus.applied().read(|s| {
            let due = s.members.iter().filter(|(node, m)| is_due(node, m));
            due.map(|(node, m)| (node.clone(), m.incarnation)).collect_map()
        });
        if !nodes.is_empty() {
            self.forgot_at = Some(now);
            let (consensus, by) = (consensus.clone(), leader.clone());
            leader.own.spawn(async move {
                if is_left_alone {
                    // The disk of a member that has left may be gone, so a copy there does not replace one of these.
                    let state = consensus.applied().read(State::clone);
                    let absent = state.members.iter().filter(|(_, m)| m.standing != Standing::Up);
                    let absent: VecMap<_, _> =
                        absent.map(|(node, m)| (node.clone(), m.raft_id)).collect_map();
                    let Ok(needed) = run_blocking(move || state.with_only_copy(&absent)).await else {
                        return;
                    };
                    nodes.retain(|node, _| !needed.contains(node));
                }
                // A drained machine gets its actors back if it returns, so its name is kept as long as a dead one's.
                let mut homes = nodes.clone();
                homes.retain(|node, _| {
                    let standing = consensus.applied().read(|s| s.members.get(node).map(|m| m.standing));
                    standing == Some(Standing::Down) || by.downtime.away_for(node, now) >= Some(dead)
                });
                forget_vacated_homes(&consensus, homes).await;
                drop(consensus.propose(Command::Forget { nodes, by_hand: false }).await);
            });
        }
    }

    /// Closes sessions whose process has been gone for too long.
    fn sessions(&mut self, leader: &Arc<Leader>, consensus: &Consensus) {
        let now = leader.own.now();
        let excess = consensus.applied().read(|s| s.sessions.len().saturating_sub(SESSIONS_CROWDED));
        if excess == 0 && self.looked_at.is_some_and(|at| now.since(at) < SESSIONS_LOOK) {
            return;
        }
        self.looked_at = Some(now);
        let mut oldest: Vec<(Duration, u64, u64)> = consensus.applied().read(|s| {
            let orphan = |(number, session): (&u64, &SessionRecord)| {
                let gone = leader.downtime.gone_for(session.by, now)?;
                // Who is down may be back in a moment, as the same process.
                let is_lost = gone >= DOWN_LONG
                    || s.member_of(session.by).is_none_or(|(_, m)| m.standing != Standing::Down);
                is_lost.then_some((gone, *number, session.extension.generation))
            };
            s.sessions.iter().filter_map(orphan).collect()
        });
        oldest.sort_unstable_by_key(|(gone, number, _)| (Reverse(*gone), *number));
        let is_over =
            |(n, (gone, ..)): &(usize, (Duration, u64, u64))| *n < excess || *gone >= SESSION_EXPIRY;
        let over = oldest.into_iter().enumerate().take_while(is_over).take(MAX_BATCH_ITEMS);
        let sessions: BTreeMap<u64, u64> =
            over.map(|(_, (_, number, generation))| (number, generation)).collect_map();
        if !sessions.is_empty() {
            let consensus = consensus.clone();
            leader.own.spawn(async move { drop(consensus.propose(Command::EndSessions { sessions }).await) });
        }
    }
}

/// Forgets those of the given absent nodes whose actors all run elsewhere. The actors' hosts become their homes.
async fn forget_vacated_homes(consensus: &Consensus, mut nodes: BTreeMap<NodeId, Incarnation>) {
    if nodes.is_empty() {
        return;
    }
    let state = consensus.applied().read(State::clone);
    let absent = state.members.iter().filter(|(node, _)| nodes.contains_key(*node));
    let disks: VecMap<NodeId, RaftId> = absent.map(|(node, m)| (node.clone(), m.raft_id)).collect_map();
    // This reads the whole directory, which must not delay heartbeats.
    let vacated = run_blocking(move || state.vacated_homes(&disks)).await.unwrap_or_default();
    nodes.retain(|node, _| vacated.contains(node));
    if !nodes.is_empty() {
        drop(consensus.propose(Command::Forget { nodes, by_hand: true }).await);
    }
}
