//! Problems of members that are up. The log does not record them, so each peer sends its own with its heartbeats, and
//! the leader returns those of all members with its grants.
//!
//! A problem is a phrase that follows the member's name in a sentence.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use crate::id::NodeId;
use crate::protocol::delays::SlowMember;
use crate::util::collections::{CollectMap, VecMap};
use crate::util::lock::lock;

/// Problems travel in every heartbeat answer, so both their length and their number are small.
const MAX_PROBLEM_BYTES: usize = 240;
const MAX_PROBLEMS_SHARED: usize = 8;

/// A process that was marked down [`UNSTABLE_LAPSES`] times within this time is reported as unstable.
pub(crate) const LAPSE_WINDOW: Duration = Duration::from_secs(60);
const UNSTABLE_LAPSES: usize = 2;

/// The problems that this process knows of.
#[derive(Default)]
pub(crate) struct Problems(Mutex<KnownProblems>);

#[derive(Default)]
struct KnownProblems {
    own: Option<String>,
    /// How long the runtime of the actors has not run a task.
    actors_blocked: Duration,
    members: BTreeMap<NodeId, String>,
    /// The last error from restoring an actor here, by kind.
    restore_errors: VecMap<String, String>,
}

impl Problems {
    /// This process's own problem.
    pub(crate) fn own(&self) -> Option<String> {
        lock(&self.0).own.clone()
    }

    pub(crate) fn set_own(&self, problem: Option<String>, actors_blocked: Duration) {
        let mut known = lock(&self.0);
        (known.own, known.actors_blocked) = (problem.map(shortened), actors_blocked);
    }

    /// How long the runtime of the actors has not run a task.
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "the health checks use it"))]
    pub(crate) fn actors_blocked(&self) -> Duration {
        lock(&self.0).actors_blocked
    }

    pub(crate) fn note_restore_error(&self, kind: &str, error: String) {
        lock(&self.0).restore_errors.insert(kind.to_owned(), shortened(error));
    }

    pub(crate) fn restore_error(&self, kind: &str) -> Option<String> {
        lock(&self.0).restore_errors.get(kind).cloned()
    }

    /// The problems of all members, as the leader last reported them.
    pub(crate) fn of_members(&self) -> BTreeMap<NodeId, String> {
        lock(&self.0).members.clone()
    }

    /// Stores what the leader reported. The leader does so too, which drops the entries of members that are gone.
    pub(crate) fn set_members(&self, members: BTreeMap<NodeId, String>) {
        lock(&self.0).members = members;
    }

    /// On the leader, records the problem of one member, and returns the problems to send with its grant.
    pub(crate) fn exchange(
        &self,
        node: &NodeId,
        problem: Option<String>,
        is_up: impl Fn(&NodeId) -> bool,
    ) -> BTreeMap<NodeId, String> {
        let shared: BTreeMap<NodeId, String> = {
            let members = &mut lock(&self.0).members;
            match problem {
                Some(problem) => drop(members.insert(node.clone(), shortened(problem))),
                None => drop(members.remove(node)),
            }
            let first = members.iter().take(MAX_PROBLEMS_SHARED);
            first.map(|(node, problem)| (node.clone(), problem.clone())).collect_map()
        };
        // Outside the lock, because it reads the replicated state.
        shared.into_iter().filter(|(node, _)| is_up(node)).collect_map()
    }
}

fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(MAX_PROBLEM_BYTES));
    text
}

/// The problem of a process that was admitted and has not applied its own admission.
pub(crate) fn unreached(addr: SocketAddr) -> String {
    format!(
        "has not received the leader's log since it joined, so it runs no actors; if this persists, the leader \
         cannot reach it at {addr}: check `advertise` and the firewall"
    )
}

/// The problem of a process that was marked down this many times within [`LAPSE_WINDOW`], or that is an outlier.
pub(crate) fn slowness(lapses: usize, slow: Option<&SlowMember>, heartbeat: Duration) -> Option<String> {
    let why = slow.map(|member| member.delays.describe(heartbeat));
    if lapses >= UNSTABLE_LAPSES {
        let why = why.map_or_else(String::new, |why| format!(": {why}"));
        return Some(format!("lost its lease {lapses} times in the last {} s{why}", LAPSE_WINDOW.as_secs()));
    }
    slow.filter(|member| member.is_outlier)
        .and(why)
        .map(|why| format!("is much slower than the others: {why}"))
}
