//! Says so when too few voters are left to decide anything. Without that all merely takes long, everywhere.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::actor::GateState;
use crate::error::{CallError, Reason};
use crate::id::{NodeId, RaftId};
use crate::limits::{JOIN_DEADLINE, LOG_EVERY, MAX_OBSTACLE_BYTES};
use crate::peer::own_process::Phase;
use crate::peer::own_process::waits::WaitCause;
use crate::peer::shared::Shared;
use crate::peer::status::Status;
use crate::raft::Consensus;
use crate::report::{BRING_BACK, BlockerKind, RecoveryPath};
use crate::task::join_all;
use crate::transport::Lane;
use crate::util::collections::{CollectMap, VecMap};
use crate::util::lock::lock;
use crate::wire::{Answer, Hints, Request};

/// A dial that has timed out is repeated, and then needs a handshake and a hello message.
const CONNECTION_ROUND_TRIPS: u32 = 8;

/// What each peer of this process lacks, only for the words of errors that hold nothing but its [`Status`], to which no
/// release may add a field.
static OBSTACLES: Mutex<VecMap<(NodeId, Option<SocketAddr>), String>> = Mutex::new(VecMap::new());

/// What the peer lacks that has, or had, this status.
pub(super) fn obstacle_of(status: &Status) -> Option<String> {
    lock(&OBSTACLES).get(&(status.node.clone(), status.addr)).cloned()
}

/// What is missing for a majority; nothing if there is one.
fn missing(voters: &VecMap<RaftId, String>, silent: &BTreeSet<RaftId>) -> Option<String> {
    let (all, answer) = (voters.len(), voters.len().saturating_sub(silent.len()));
    let needed = (all / 2 + 1).saturating_sub(answer);
    if needed == 0 {
        return None;
    }
    let names: Vec<&str> = silent.iter().filter_map(|id| voters.get(id)).map(String::as_str).collect();
    let verb = if answer == 1 { "answers" } else { "answer" };
    let whom = match names.as_slice() {
        [one] => format!("{one} with its disk"),
        _ if needed == names.len() => format!("{} with their disks", names.join(" and ")),
        _ => format!("{needed} of {} with their disks", names.join(", ")),
    };
    Some(format!("{answer} of {all} voters {verb}{BRING_BACK}{whom}"))
}

/// The voters that another peer has itself found to be missing. Hearsay would circulate after its cause is gone.
fn missing_according_to(hints: Hints) -> Option<String> {
    const HEARSAY: &str = "according to ";
    let why = hints.obstacle.filter(|why| why.contains(BRING_BACK) && !why.starts_with(HEARSAY))?;
    Some(format!("{HEARSAY}{}, {why}", hints.node))
}

impl Shared {
    /// What keeps this peer from its work, as far as it knows.
    pub(super) fn obstacle(&self) -> Option<String> {
        // It is reviewed only every few seconds, and a lease proves that it is gone.
        let incompatible = self.joining.incompatible_contact(self.own.now());
        let fenced = || self.fence_obstacle();
        incompatible.or_else(|| lock(&self.obstacle).clone()).or_else(fenced).filter(|_| !self.gate.is_open())
    }

    /// Why this member has no lease. The fence of savepoints reports its own wait.
    pub(super) fn lease_wait(&self) -> Option<WaitCause> {
        let is_member = *self.own.phase.borrow() == Phase::Member;
        if !is_member || self.gate.state() != GateState::Shut || self.fence_problem().is_some() {
            return None;
        }
        let node = &self.own.node;
        if self.disks.hangs.load(Ordering::Relaxed) {
            let awaited = format!("the disk of {node} to respond");
            return Some(WaitCause::new(
                BlockerKind::Disk,
                awaited,
                "Repair the disk, or replace the machine.",
            ));
        }
        if self.own.is_distant(&self.own.slowness.own()) {
            return Some(WaitCause::new(
                BlockerKind::Link,
                "a lease: its round trips to the leader are too long to keep one",
                "Reduce the other traffic of this machine, or replace it. For distant machines, set `timing` to `wan`.",
            ));
        }
        if lock(&self.lease).awaits_log(self.own.now()) && self.own.is_disk_slow() {
            return Some(WaitCause::new(
                BlockerKind::Disk,
                "a lease: its slow disk must first store the leader's log",
                "Reduce the other load on this disk, or replace the machine.",
            ));
        }
        let (awaited, advice) = match self.obstacle() {
            Some(why) if why.contains(BRING_BACK) => {
                let recovery = RecoveryPath::of(self.savepoint_report().as_ref()).without_majority();
                let advice = format!(
                    "Restart the missing machines, or repair the network to them. {recovery} If the machines have \
                     exited with a job's result, stop this process."
                );
                (format!("a majority of the voters: {why}"), advice)
            }
            why => (
                format!("a lease: {}", why.as_deref().unwrap_or("no leader grants one")),
                format!(
                    "Check that most voters are running, that they and {node} can reach each other, and that no \
                     machine is overloaded."
                ),
            ),
        };
        Some(WaitCause::new(BlockerKind::Majority, awaited, advice))
    }

    fn fence_obstacle(&self) -> Option<String> {
        self.fence_problem().map(|problem| format!("this peer {problem}"))
    }

    /// Notes it, or that there is none. Whether that is news.
    pub(super) fn set_obstacle(&self, mut why: Option<String>) -> bool {
        if let Some(why) = &mut why {
            // It may come from another peer.
            why.truncate(why.floor_char_boundary(MAX_OBSTACLE_BYTES));
        }
        let mut known = lock(&self.obstacle);
        if *known == why {
            return false;
        }
        let key = (self.own.node.clone(), self.rpc.transport().map(|t| t.advertised_addr()));
        match &why {
            Some(why) => drop(lock(&OBSTACLES).insert(key, why.clone())),
            None => drop(lock(&OBSTACLES).remove(&key)),
        }
        *known = why;
        true
    }

    /// An error that says it, too.
    pub(super) fn with_obstacle(&self, mut error: CallError) -> CallError {
        if let Reason::Unavailable(why) = &mut error.reason
            && let Some(obstacle) = self.obstacle()
        {
            *why = format!("{why}: {obstacle}");
        }
        error
    }

    /// Looks now and then whether there is a majority, for as long as this consensus runs.
    pub(super) async fn watch_majority(self: Arc<Self>, consensus: Consensus) {
        let (stalled, mut was_excused) = (|| self.own.now().since(self.own.running_time()), false);
        let mut stalled_before = stalled();
        while self.own.pause(LOG_EVERY).await && self.own.goes_by(&consensus) {
            // Who holds a lease has it from a leader that a majority follows.
            let why = if self.gate.is_open() {
                None
            } else {
                self.look_for_majority(&consensus, JOIN_DEADLINE).await
            };
            // After a long pause of this process, its connections have expired. The next look decides.
            let pause = stalled().saturating_sub(std::mem::replace(&mut stalled_before, stalled()));
            was_excused = why.is_some() && pause >= self.own.lease() && !was_excused;
            if was_excused {
                continue;
            }
            let why = why.and_then(|why| self.joining.with_foreign_contact(Some(why), self.own.now()));
            // The voters take seconds to time out. A peer that leaves or stops meanwhile expects them to be gone.
            let is_affected = self.gate.state() == GateState::Shut && !self.own.phase.borrow().is_over();
            if self.set_obstacle(why.clone().or_else(|| self.fence_obstacle()))
                && is_affected
                && let Some(why) = why
            {
                let advice = RecoveryPath::of(self.savepoint_report().as_ref()).without_majority();
                crate::warn!(node = %self.own.node, %why, %advice, "the cluster has no majority of voters");
            }
        }
    }

    /// Whether a majority of the voters is running, so that the cluster may only be slow to elect a leader.
    pub(super) async fn does_majority_answer(&self, consensus: &Consensus, within: Duration) -> bool {
        let view = consensus.view();
        view.configuration.votes(view.me)
            && !self.disks.hangs.load(Ordering::Relaxed)
            && self.look_for_majority(consensus, within.max(JOIN_DEADLINE)).await.is_none()
    }

    async fn look_for_majority(&self, consensus: &Consensus, within: Duration) -> Option<String> {
        let view = consensus.view();
        let name =
            |id: &RaftId| self.own.node_of(*id).map_or_else(|| "a removed disk".into(), |n| n.to_string());
        let mut reported = None;
        for voters in &view.configuration.voters {
            let others = voters.iter().filter(|id| **id != view.me);
            let answers =
                join_all(others.map(|id| async move { (*id, self.hints_of(*id, within).await) })).await;
            let silent = answers.iter().filter(|(_, hints)| hints.is_none()).map(|(id, _)| *id).collect();
            let names = voters.iter().map(|id| (*id, name(id))).collect_map();
            let why = missing(&names, &silent);
            if why.is_some() {
                return why;
            }
            reported = reported.or(answers.into_iter().find_map(|(_, hints)| missing_according_to(hints?)));
        }
        // The voters that this peer knows are a majority, but they may have changed while it was away.
        reported
    }

    /// The answer of the process that runs a disk. With long round trips, the first dials time out.
    async fn hints_of(&self, disk: RaftId, within: Duration) -> Option<Hints> {
        let round_trip = lock(&self.own.slowness.meter).last_round_trip().unwrap_or_default();
        let connected_by = self.own.now() + round_trip * CONNECTION_ROUND_TRIPS;
        loop {
            let hints = self.ask_for_hints(disk, within.max(self.own.lease()) + round_trip).await;
            let may_connect = self.own.now() + self.own.timing.heartbeat < connected_by;
            if hints.is_some() || !may_connect || !self.own.pause(self.own.timing.heartbeat).await {
                return hints;
            }
        }
    }

    async fn ask_for_hints(&self, disk: RaftId, within: Duration) -> Option<Hints> {
        for dest in self.rpc.dests_of_disk(disk) {
            let answer = self.rpc.ask(&dest, &Request::Hints, Lane::Control, within).await;
            if let Ok(Answer::Hints(hints)) = answer
                && hints.places.iter().any(|place| place.node == hints.node && place.disk == disk)
            {
                return Some(hints);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whom_to_bring_back_is_said_in_words() {
        let voters = |n: u64| (1..=n).map(|id| (RaftId(id), format!("w{id}"))).collect();
        let say = |n, silent: &[u64]| missing(&voters(n), &silent.iter().copied().map(RaftId).collect());
        assert_eq!(say(2, &[1]).unwrap(), "1 of 2 voters answers; bring back w1 with its disk");
        assert_eq!(
            say(3, &[1, 3]).unwrap(),
            "1 of 3 voters answers; bring back 1 of w1, w3 with their disks"
        );
        assert_eq!(
            say(5, &[1, 2, 3]).unwrap(),
            "2 of 5 voters answer; bring back 1 of w1, w2, w3 with their disks"
        );
        assert_eq!(say(4, &[1, 2]).unwrap(), "2 of 4 voters answer; bring back 1 of w1, w2 with their disks");
        assert_eq!([say(1, &[]), say(3, &[2]), say(5, &[1, 2])], [None, None, None]);
    }
}
