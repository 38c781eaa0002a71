//! The leader's duty to move the Raft configuration towards the voters that `protocol::voters` chooses.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::canary::{Mistake, made};
use crate::clock::Mono;
use crate::id::{NodeId, RaftId};
use crate::limits::{DOWN_LONG, RETURN_PATIENCE};
use crate::peer::leader::Leader;
use crate::protocol::absences::Observation;
use crate::protocol::command::Command;
use crate::protocol::level::Level;
use crate::protocol::state::{Member, Standing, State};
use crate::protocol::voters::{self, Config, FAULT_TOLERANT_VOTERS, Situation, VoterStep, VotingMember};
use crate::raft::{Consensus, View};
use crate::util::collections::VecMap;
use crate::util::lock::lock;

/// The voters that have left and may stop with their votes, and the term in which this leader decided that.
#[derive(Default)]
pub(crate) struct ReleasedVoters(Mutex<(u64, BTreeSet<RaftId>)>);

impl ReleasedVoters {
    pub(crate) fn contains(&self, term: u64, disk: RaftId) -> bool {
        let (decided_in, disks) = &*lock(&self.0);
        *decided_in == term && disks.contains(&disk)
    }
}

/// What a leader remembers between two looks at the voters.
#[derive(Default)]
pub(super) struct VoterDuty {
    /// Whose disk an id was: the member table forgets retired ones.
    owners: VecMap<RaftId, NodeId>,
    /// Each member's disk and standing at the last look.
    standings: Vec<(RaftId, Standing)>,
    /// How much of the log was applied when those were last seen to change.
    standings_since: u64,
    /// How the voters were changed last: it may take several attempts.
    last_step: Option<VoterStep>,
    copy_wait: Option<CopyWait>,
    /// Since when the next step has been to remove voters.
    dismissal_due: Option<Mono>,
}

/// The wait of a change of voters for its copies.
struct CopyWait {
    planned_at: u64,
    /// The end of the log when the copies were first complete. A second search finds the checkpoints up to there,
    /// which hosts may have placed before they knew of the plan.
    recheck: Option<u64>,
    /// The number of missing copies that had been restored at `progressed_at`.
    restored: u64,
    progressed_at: Mono,
}

impl VoterDuty {
    pub(super) fn for_next_term(&mut self) -> Self {
        Self { owners: std::mem::take(&mut self.owners), ..Self::default() }
    }

    /// Starts the next step, if one is due. No copy was missing at the log index `repaired`.
    pub(super) fn due(&mut self, leader: &Arc<Leader>, consensus: &Consensus, view: &View, repaired: u64) {
        let (members, stable, max_voters) = consensus.applied().read_at(|s, index, _| {
            (
                self.members(leader, view, s, index),
                s.stable_disks(),
                s.cluster.as_ref().map_or(usize::MAX, |(_, settings)| settings.max_voters),
            )
        });
        let config = Config {
            voters: view.configuration.voters.clone(),
            learners: view.configuration.learners.clone(),
            owners: self.owners.clone(),
        };
        self.owners.retain(|id, _| view.configuration.has(*id) || members.values().any(|m| m.raft_id == *id));
        let committed = view.committed.unwrap_or(0);
        let caught_up: BTreeSet<RaftId> = view
            .matched
            .iter()
            .filter(|(id, matched)| config.learners.contains(id) && **matched >= committed.saturating_sub(16))
            .map(|(id, _)| *id)
            .filter(|id| consensus.applied().read(|s| s.may_gain_vote(*id)))
            .collect();
        let situation = Situation {
            members: &members,
            config: &config,
            caught_up: &caught_up,
            leader: view.me,
            max_voters,
            is_followed: leader.leadership.is_followed_now(),
        };
        let step = match voters::desired_with_stable(situation, &stable) {
            VoterStep::Nothing if has_left(consensus, view.me) => voters::successor(situation),
            step => step,
        };
        release_departed(leader, consensus, view, voters::dispensable(situation, &step));
        if self.awaits_copies(leader, consensus, voters::awaiting_copies(situation, &step), repaired) {
            return;
        }
        let (now, removes) =
            (leader.own.now(), matches!(&step, VoterStep::Swap { remove, .. } if !remove.is_empty()));
        self.dismissal_due = removes.then(|| self.dismissal_due.unwrap_or(now));
        let due_for = now.since(self.dismissal_due.unwrap_or(now));
        let must_wait = match &step {
            VoterStep::Nothing => return withdraw_plan(leader, consensus, view),
            VoterStep::HandOver(to) => !self.hears(leader, *to),
            VoterStep::Swap { add, remove } => is_dismissal_deferred(
                leader,
                consensus,
                view,
                Dismissal { remove, added: add.len(), due_for },
            ),
            _ => false,
        };
        if !must_wait {
            self.start(leader, consensus, view, step);
        }
    }

    fn members(
        &mut self,
        leader: &Leader,
        view: &View,
        state: &State,
        index: u64,
    ) -> VecMap<NodeId, VotingMember> {
        self.owners.extend(state.members.iter().map(|(node, m)| (m.raft_id, node.clone())));
        // A machine that has died is not missed for a lease, and a change that counts on it would never commit. So
        // only those count who have stored the entry that calls for the change.
        let since = self.note_standings(state, index);
        let has_stored = |m: &Member| view.matched.get(&m.raft_id) >= Some(&since);
        let (now, at_work) = (leader.own.now(), leader.leadership.at_work());
        let observe = |node: &NodeId| Observation {
            is_working: at_work.contains(node) && state.members.get(node).is_some_and(has_stored),
            absence: leader.downtime.away_for(node, now).unwrap_or_default(),
        };
        state.voting_members(view.configuration.voters.last().unwrap_or(&BTreeSet::new()), observe)
    }

    /// Whether the change to these voters must wait for copies. Hosts learn of them from the log, and place new
    /// checkpoints for them too.
    fn awaits_copies(
        &mut self,
        leader: &Arc<Leader>,
        consensus: &Consensus,
        voters: Option<BTreeSet<RaftId>>,
        repaired: u64,
    ) -> bool {
        let applied = consensus.applied();
        // Waiting does not help with full disks, or while the copies are in a savepoint.
        let can_help = |s: &State| {
            s.extension.level >= Level::MAJORITIES
                && !s.actors.is_empty()
                && s.extension.savepoints.origin.is_none()
        };
        let can_help = || applied.read(can_help) && lock(&leader.disks.full).is_empty();
        let Some(voters) = voters.filter(|_| can_help() && !made(Mistake::VotesBeforeCopies)) else {
            self.copy_wait = None;
            return false;
        };
        let planned_at =
            applied.read(|s| (s.extension.planned_voters == voters).then_some(s.extension.planned_at));
        let Some(planned_at) = planned_at else {
            propose_plan(leader, consensus, voters);
            return true;
        };
        let (restored, now) = (leader.checkpoints.restored_copies(), leader.own.now());
        self.copy_wait.take_if(|wait| wait.planned_at != planned_at);
        if self.copy_wait.is_none() && repaired < planned_at {
            crate::info!(voters = self.names(&voters), "copying checkpoints before the voters change");
        }
        let wait = self.copy_wait.get_or_insert(CopyWait {
            planned_at,
            recheck: None,
            restored,
            progressed_at: now,
        });
        if restored != wait.restored || leader.checkpoints.has_slow_repair() {
            wait.restored = restored;
            wait.progressed_at = now;
        }
        let is_complete =
            repaired >= planned_at && repaired >= *wait.recheck.get_or_insert(applied.thinned());
        !is_complete && now.since(wait.progressed_at) < DOWN_LONG
    }

    fn start(&mut self, leader: &Arc<Leader>, consensus: &Consensus, view: &View, step: VoterStep) {
        let Some(changing) = leader.leadership.begin_voter_change() else { return };
        if self.last_step.as_ref() != Some(&step) {
            crate::info!(step = self.in_words(&step), "changing the voters");
            self.last_step = Some(step.clone());
        }
        let (consensus, seen) = (consensus.clone(), view.configuration.clone());
        leader.own.spawn(async move {
            let done = match &step {
                VoterStep::FinishJoint => consensus.finish_joint(&seen).await,
                VoterStep::AddLearner(id) => consensus.add_learner(*id).await,
                VoterStep::Swap { add, remove } => consensus.swap_voters(add, remove, &seen).await,
                VoterStep::HandOver(to) => {
                    consensus.hand_over(*to).await;
                    Ok(())
                }
                VoterStep::RemoveLearner(id) => consensus.remove_learner(*id, &seen).await,
                VoterStep::Nothing => Ok(()),
            };
            if let Err(e) = done {
                crate::debug!(%e, "the change of voters will be retried");
            }
            drop(changing);
        });
    }

    /// An entry no older than the last one by which a member came, went or got another disk.
    fn note_standings(&mut self, state: &State, applied: u64) -> u64 {
        let standings = state.members.values().map(|m| (m.raft_id, m.standing));
        if !standings.clone().eq(self.standings.iter().copied()) {
            (self.standings, self.standings_since) = (standings.collect(), applied);
        }
        self.standings_since
    }

    /// Whether this leader has just heard of that peer. One that died a moment ago is not missed yet: who let it lead
    /// would lead again soon, and never for long enough to miss it.
    fn hears(&self, leader: &Arc<Leader>, disk: RaftId) -> bool {
        self.owners.get(&disk).is_some_and(|node| leader.leadership.hears(node))
    }

    fn name(&self, disk: RaftId) -> &str {
        self.owners.get(&disk).map_or("a removed disk", NodeId::as_str)
    }

    fn names(&self, disks: &BTreeSet<RaftId>) -> String {
        Vec::from_iter(disks.iter().map(|disk| self.name(*disk))).join(", ")
    }

    /// For people, who know nodes and no disks.
    fn in_words(&self, step: &VoterStep) -> String {
        match step {
            VoterStep::Nothing => "none".into(),
            VoterStep::FinishJoint => "complete the previous change".into(),
            VoterStep::AddLearner(id) => format!("start replicating to {}", self.name(*id)),
            VoterStep::Swap { add, remove } => {
                format!("add [{}], remove [{}]", self.names(add), self.names(remove))
            }
            VoterStep::HandOver(to) => format!("transfer leadership to {}", self.name(*to)),
            VoterStep::RemoveLearner(id) => format!("stop replicating to {}", self.name(*id)),
        }
    }
}

fn has_left(consensus: &Consensus, disk: RaftId) -> bool {
    consensus.applied().read(|s| s.disk(disk).is_some_and(|(_, m)| m.standing == Standing::Left))
}

/// Lets voters that have left stop with their votes. They wait like those that lose them, in case all are leaving.
fn release_departed(leader: &Leader, consensus: &Consensus, view: &View, mut released: BTreeSet<RaftId>) {
    released.retain(|disk| {
        let alone = Dismissal { remove: &[*disk].into(), added: 0, due_for: Duration::MAX };
        has_left(consensus, *disk) && !is_dismissal_deferred(leader, consensus, view, alone)
    });
    *lock(&leader.released_voters.0) = (view.term, released);
}

fn propose_plan(leader: &Arc<Leader>, consensus: &Consensus, voters: BTreeSet<RaftId>) {
    let Some(changing) = leader.leadership.begin_voter_change() else { return };
    let consensus = consensus.clone();
    leader.own.spawn(async move {
        drop(consensus.propose(Command::PlanVoters { voters }).await);
        drop(changing);
    });
}

/// Withdraws a plan that is neither wanted nor in effect, because it would cost copies.
fn withdraw_plan(leader: &Arc<Leader>, consensus: &Consensus, view: &View) {
    let is_obsolete = |s: &State| {
        let planned = &s.extension.planned_voters;
        !planned.is_empty() && !view.configuration.voters.contains(planned)
    };
    if consensus.applied().read(is_obsolete) {
        propose_plan(leader, consensus, BTreeSet::new());
    }
}

/// A change of voters that takes votes away.
#[derive(Clone, Copy)]
struct Dismissal<'a> {
    remove: &'a BTreeSet<RaftId>,
    /// How many voters the same change adds.
    added: usize,
    /// How long the change has been due.
    due_for: Duration,
}

/// Whether voters that have just left keep their votes for now, because the other members may be leaving too. Peers
/// that are stopped together never leave at the same instant. If each were dismissed immediately, only the last one's
/// disk could restart the cluster.
fn is_dismissal_deferred(
    leader: &Leader,
    consensus: &Consensus,
    view: &View,
    Dismissal { remove, added, due_for }: Dismissal<'_>,
) -> bool {
    let (now, timing) = (leader.own.now(), &leader.own.timing);
    let (left_for, all_are_leaving) = consensus.applied().read(|s| {
        // If the last stable members have left, their dismissal begins with adding all others. The stable disks alone
        // could not restart the cluster after that.
        let is_dismissed = |m: &Member| {
            remove.contains(&m.raft_id)
                || (m.is_stable() && view.configuration.votes(m.raft_id) && !s.has_stable_member())
        };
        let left = s.members.iter().filter(|(_, m)| m.standing == Standing::Left && is_dismissed(m));
        let left_for: Vec<Duration> =
            left.map(|(node, _)| leader.downtime.away_for(node, now).unwrap_or_default()).collect();
        (left_for, s.living().all(|(_, m)| s.extension.draining.contains(&m.incarnation)))
    });
    let (Some(newest), Some(oldest)) = (left_for.iter().min(), left_for.iter().max()) else { return false };
    // A member that left long ago with its vote has not been waiting.
    let oldest = due_for.min(*oldest);
    let before = view.configuration.voters.first().map_or(0, BTreeSet::len);
    let after = (before + added).saturating_sub(remove.len());
    let ends_tolerance = before >= FAULT_TOLERANT_VOTERS && after < FAULT_TOLERANT_VOTERS;
    let grace = if ends_tolerance { timing.lease } else { timing.heartbeat * 3 };
    // Both delays are bounded: a series of departures, or a slow one, must not block the first.
    (*newest < grace && oldest < timing.lease * 3) || (all_are_leaving && oldest < RETURN_PATIENCE)
}
