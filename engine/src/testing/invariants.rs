//! The library's promises, each one a check.
//!
//! What can be seen at one moment is looked at here; what must hold all the time is noted by the watch
//! that every cluster has.

use standin_core::NodeIdExt;
use std::collections::{BTreeSet, HashSet};
use std::time::Duration;
use tokio::time::Instant;

use crate::id::{NodeId, RaftId};
use crate::limits::CONDITION_POLL;
use crate::peer::{Peer, Shared};
use crate::protocol::actor_table::PackedEntry;
use crate::protocol::command::Command;
use crate::protocol::copy_rules::{self, CopyRules};
use crate::protocol::lease::Standing;
use crate::protocol::state::State;
use crate::report::PhaseStatus;
use crate::store::CopyKey;
use crate::testing::{Cluster, PATIENCE};

/// A violation of one of the library's invariants.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{invariant}: {what}")]
pub struct Violation {
    /// The name of the check.
    pub invariant: &'static str,
    /// A description of what was observed.
    pub what: String,
}

type Check = Result<(), Violation>;

fn broken(invariant: &'static str, what: impl std::fmt::Display) -> Check {
    Err(Violation { invariant, what: what.to_string() })
}

/// Checks that a receiver executed each sender's messages in order and without duplicates.
///
/// `journal` lists the executed messages in execution order, as pairs of a sender and the sequence number that the
/// sender assigned. The numbers of each sender must be strictly increasing.
///
/// # Errors
/// Returns a [`Violation`] for the first message that was executed twice or out of order.
pub fn per_sender_order<S: PartialEq + std::fmt::Debug>(journal: &[(S, u64)]) -> Result<(), Violation> {
    for (at, (sender, number)) in journal.iter().enumerate() {
        let before = journal[..at].iter().rev().find(|(other, _)| other == sender);
        if let Some((_, before)) = before.filter(|(_, before)| before >= number) {
            return broken("per_sender_order", format!("{sender:?}: {number} came after {before}"));
        }
    }
    Ok(())
}

impl Cluster {
    /// Heals all links, waits until the cluster has recovered, and checks all of the library's invariants over the
    /// cluster's entire history.
    ///
    /// # Errors
    /// Returns the first [`Violation`].
    pub async fn check_invariants(&self) -> Result<(), Violation> {
        self.heal_all();
        self.everything_lives_again().await?;
        self.watch.look_at_all();
        self.raft_is_safe()?;
        self.one_live_incarnation_per_node()?;
        self.one_executing_host()?;
        self.seen("generations_never_overlap")?;
        self.seen("ids_never_repeat")?;
        self.no_write_under_an_old_epoch()?;
        self.levels_are_respected()?;
        self.checkpoints_are_on_their_holders()?;
        self.directory_is_linearizable().await?;
        self.bad_input_reaches_no_handler()
    }

    /// Checks that none of the continuously monitored invariants has been violated so far.
    ///
    /// # Errors
    /// Returns the first [`Violation`].
    pub fn nothing_was_violated(&self) -> Result<(), Violation> {
        self.watch.first_violation().map_or(Ok(()), Err)
    }

    /// Returns whether the cluster is currently healthy, meaning that [`Cluster::everything_lives_again`] would not
    /// have to wait for recovery.
    pub fn is_well(&self) -> bool {
        self.peers().all(|peer| ailment(peer).is_none())
    }

    fn seen(&self, invariant: &str) -> Check {
        self.watch.violation(invariant).map_or(Ok(()), Err)
    }

    /// Checks Raft's safety properties: each term has at most one leader, the entry at an index is the same on all
    /// peers and never changes, and peers that applied the same entries have the same state.
    pub fn raft_is_safe(&self) -> Check {
        self.seen("raft_is_safe")?;
        let mut states: Vec<(u64, State)> = vec![];
        for peer in self.peers() {
            let Some(consensus) = peer.shared.own.consensus() else { continue };
            let (index, state) = consensus.applied().read_at(|s, index, _| (index, s.clone()));
            if states.iter().any(|(other, differs)| *other == index && *differs != state) {
                return broken(
                    "raft_is_safe",
                    format!("the state of {peer:?} differs from that of other peers at index {index}"),
                );
            }
            states.push((index, state));
        }
        Ok(())
    }

    /// Checks that no two processes of one node held a lease at the same time, that no two disks used the same Raft id,
    /// and that no retired disk votes.
    pub fn one_live_incarnation_per_node(&self) -> Check {
        self.seen("one_live_incarnation_per_node")
    }

    /// Checks that no handler was polled under an older epoch than an earlier poll of the same actor, and that no two
    /// polls of an actor ran concurrently under the same epoch.
    pub fn one_executing_host(&self) -> Check {
        self.seen("one_executing_host")
    }

    /// Checks that epochs and checkpoints never moved backwards in any peer's actor directory, and that no retired
    /// process hosts an actor.
    pub fn no_write_under_an_old_epoch(&self) -> Check {
        self.seen("no_write_under_an_old_epoch")
    }

    /// Checks that no member held a lease or applied an entry at a higher log level than it has declared, and that no
    /// command was written before the cluster had reached the command's level.
    #[doc(hidden)]
    pub fn levels_are_respected(&self) -> Check {
        self.seen("no_lease_below_the_level")?;
        self.seen("no_member_below_the_level")?;
        self.seen("no_command_above_the_level")
    }

    /// Returns the total number of dedicated QUIC streams that the running peers have accepted from other peers.
    pub fn streams(&self) -> u64 {
        self.peers().filter_map(|peer| Some(peer.shared.rpc.transport()?.counters().streams)).sum()
    }

    /// Checks that every running peer has an intact copy of each checkpoint that the actor directory says it holds.
    pub fn checkpoints_are_on_their_holders(&self) -> Check {
        for peer in self.peers() {
            let Some(disk) = peer.status().raft_id else { continue };
            for key in held(peer, disk) {
                // A newer checkpoint may have taken its place between the two looks.
                if !peer.shared.checkpoints.is_whole_now(&key) && held(peer, disk).contains(&key) {
                    let what = format!("{peer:?} has no intact copy {} of {}", key.seq, key.actor);
                    return broken("checkpoints_are_on_their_holders", what);
                }
            }
        }
        Ok(())
    }

    /// Checks that a read through the leader observes every entry that any peer had applied before the read started.
    pub async fn directory_is_linearizable(&self) -> Check {
        let name = "directory_is_linearizable";
        for peer in self.peers() {
            let applied = self.peers().map(|p| p.status().applied).max().unwrap_or(0);
            if let Err(why) = peer.shared.reads.catch_up(Instant::now() + PATIENCE).await {
                return broken(name, format!("{peer:?}: {why}"));
            }
            let seen = peer.status().applied;
            if seen < applied {
                return broken(
                    name,
                    format!("{peer:?} read at index {seen}, although index {applied} was already committed"),
                );
            }
        }
        Ok(())
    }

    /// Checks that no running peer has counted a malformed frame, handshake or packet, because peers must never send
    /// such input to each other. A test that sends bad input on purpose should check the counters instead.
    pub fn bad_input_reaches_no_handler(&self) -> Check {
        for peer in self.peers() {
            let Some(counters) = peer.shared.rpc.transport().map(|t| t.counters()) else { continue };
            if counters.bad_frames + counters.refused_malformed + counters.noise > 0 {
                return broken("bad_input_reaches_no_handler", format!("{peer:?} counted {counters:?}"));
            }
        }
        Ok(())
    }

    /// Checks that the cluster recovers within [`PATIENCE`], which means that:
    ///
    /// - all running peers hold their leases;
    /// - every actor whose home is up runs there, or on the node that it was moved to;
    /// - actors whose home is down have failed over, if their policy allows it;
    /// - all checkpoints have enough copies;
    /// - the expected members are voters; and
    /// - new writes commit.
    pub async fn everything_lives_again(&self) -> Check {
        let name = "everything_lives_again";
        let end = Instant::now() + PATIENCE;
        loop {
            let ill = self.peers().find_map(|peer| Some((peer, ailment(peer)?)));
            match ill {
                None => break,
                Some((peer, why)) if Instant::now() >= end => {
                    return broken(name, format!("{peer:?}: {why}; {:?}", peer.status()));
                }
                Some(_) => tokio::time::sleep(CONDITION_POLL).await,
            }
        }
        for peer in self.peers() {
            // Changes nothing, and commits like anything else.
            let nothing = Command::DropHolders { items: vec![] };
            let left = end.saturating_duration_since(Instant::now()).max(Duration::from_secs(5));
            if let Err(e) = peer.shared.rpc.propose(nothing, left).await {
                return broken(name, format!("{peer:?} cannot write: {e}"));
            }
        }
        Ok(())
    }
}

/// The copies that a peer's own directory says are on its disk.
fn held(peer: &Peer, disk: RaftId) -> HashSet<CopyKey> {
    let key = |line: PackedEntry<'_>| {
        let (epoch, c) = line.actor().checkpoint.filter(|(_, c)| c.holders.contains(disk))?;
        Some(CopyKey { actor: line.id(), epoch, seq: c.seq, digest: c.digest })
    };
    peer.shared.own.state(|s| s.actors.iter().filter_map(key).collect()).unwrap_or_default()
}

/// Why a running peer is not well yet.
fn ailment(peer: &Peer) -> Option<String> {
    let status = peer.status();
    if status.phase != PhaseStatus::Member || !status.holds_lease || status.leader.is_none() {
        return Some("is not a member with a lease and a leader".into());
    }
    peer.shared.own.state(|s| voters_ailment(&peer.shared, s).or_else(|| actors_ailment(&peer.shared, s)))?
}

/// Whether a peer's newest configuration is one set of voters, and those that should vote are in it.
pub(super) fn all_vote(peer: &Peer) -> bool {
    peer.shared.own.state(|s| voters_ailment(&peer.shared, s).is_none()).unwrap_or(false)
}

fn voters_ailment(shared: &Shared, state: &State) -> Option<String> {
    let configuration = shared.own.consensus()?.view().configuration;
    let [voters] = configuration.voters.as_slice() else {
        return Some("the configuration is joint".into());
    };
    let disks = |counts: fn(Standing) -> bool| -> BTreeSet<RaftId> {
        state.members.values().filter(|m| counts(m.standing)).map(|m| m.raft_id).collect()
    };
    let mut present = disks(|standing| standing != Standing::Left);
    present.extend(state.members.values().filter(|m| state.intent(m).is_some()).map(|m| m.raft_id));
    if let Some(retired) = voters.iter().find(|id| !present.contains(id)) {
        return Some(format!("{retired} is retired but still a voter"));
    }
    // Who is down keeps its vote for a while, and gets it back when it returns.
    let up = disks(|standing| standing == Standing::Up);
    if !state.has_expected_voters(voters) || up.iter().any(|id| !configuration.has(*id)) {
        return Some(format!("of {up:?}, only {configuration:?} are in the Raft configuration"));
    }
    None
}

fn actors_ailment(shared: &Shared, state: &State) -> Option<String> {
    let me = shared.own.incarnation()?;
    for actor in state.actors.iter().filter(|a| !a.is_unborn() && !a.lost()) {
        let id = &actor.id();
        if state.displaced_host(&actor).is_some() {
            return Some(format!("{id} is not at its home"));
        }
        let runs = actor.host.is_some_and(|host| state.is_up(host));
        if !runs && state.able_host(id, &NodeId::of(actor.home)).is_some() {
            return Some(format!("{id} is not running on any peer"));
        }
        if actor.host == Some(me) && !actor.failed() && shared.hosting.host.running(id) != Some(actor.epoch) {
            return Some(format!("{id} is not running under its current epoch"));
        }
    }
    let away = state.members.iter().filter(|(_, m)| m.standing != Standing::Up);
    let soon = |after: u32| Duration::from_millis(after.into()) < PATIENCE / 4;
    if let Some((node, _)) = away.into_iter().find(|(node, _)| state.next_take_over(node).is_some_and(soon)) {
        return Some(format!("no peer has taken over from {node}"));
    }
    let rules = CopyRules::of(state, &shared.own.consensus()?.view().configuration.voters);
    let short =
        state.actors.iter().filter(|a| !a.lost() && short_of_copies(state, &rules, &a.actor())).count();
    (short > 0).then(|| format!("{short} checkpoints have too few copies"))
}

fn short_of_copies(state: &State, rules: &CopyRules, actor: &crate::protocol::state::ActorRecord) -> bool {
    let Some((_, c)) = &actor.checkpoint else { return false };
    let others: BTreeSet<RaftId> =
        state.living().filter(|(_, m)| Some(m.incarnation) != actor.host).map(|(_, m)| m.raft_id).collect();
    let has = c.holders.iter().filter(|disk| others.contains(disk)).count();
    // Nobody to copy from: all holders are away.
    let reachable = state.living().any(|(_, m)| c.holders.contains(m.raft_id));
    reachable
        && (has < (copy_rules::count(c.copies) + usize::from(actor.is_value())).min(others.len())
            || rules.shortfall(c.copies, c.holders.iter()) > 0)
}

#[cfg(test)]
mod tests {
    use super::per_sender_order;

    #[test]
    fn a_senders_messages_are_in_order_or_the_check_says_which_is_not() {
        assert!(per_sender_order(&[("a", 1), ("b", 1), ("a", 2), ("b", 5), ("a", 4)]).is_ok());
        assert!(per_sender_order(&[("a", 1), ("b", 1), ("a", 1)]).is_err());
        assert!(per_sender_order(&[("a", 2), ("b", 1), ("a", 1)]).is_err());
    }
}
