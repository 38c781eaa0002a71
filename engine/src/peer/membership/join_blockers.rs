//! Says what a process that is not a working member yet waits for, and what a person can do.

use futures_util::stream::{self, StreamExt};
use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::clock::Mono;
use crate::id::Incarnation;
use crate::limits::{JOIN_DEADLINE, LOG_EVERY, MAX_ASKED_AT_ONCE};
use crate::peer::own_process::waits::{BLOCKED_AFTER, WaitCause};
use crate::peer::shared::Shared;
use crate::protocol::event::Event;
use crate::protocol::naming::MAX_NAME_WAIT;
use crate::protocol::pledge::Objection;
use crate::raft::Consensus;
use crate::report::{BRING_BACK, BlockerKind};
use crate::transport::{Dest, Lane};
use crate::util::lock::lock;
use crate::wire::{Answer, Request};

const CHECK_NETWORK: &str =
    "If the machines are running, check `contacts`, the token or certificates, and the firewall.";
const MAY_HAVE_FINISHED: &str = "The job may have finished without this machine: if the other machines have exited \
    with its result, stop this process.";

/// An ordinary bootstrap takes fewer lease durations than this, and so does the replacement of a dead member.
const USUAL_START_LEASES: u32 = 6;

fn startup(awaited: impl Into<String>, advice: impl Into<String>) -> WaitCause {
    WaitCause::new(BlockerKind::Startup, awaited, advice)
}

pub(super) fn node_id_in_use(addr: SocketAddr) -> WaitCause {
    startup(
        format!("its node id, which the process at {addr} is using"),
        "Stop one of the two processes, or give this one another node id and an empty data directory.",
    )
}

impl Shared {
    /// Why this process has not bootstrapped a cluster, if it may.
    pub(super) fn bootstrap_delay(&self) -> Option<String> {
        let peers = self.joining.options.peers?;
        Some(match *lock(&self.joining.objection) {
            None => format!("it has found no leader; a new cluster expects {peers} empty machines"),
            Some(Objection::ClusterExists) => "a cluster exists, but its leader has not answered yet".into(),
            Some(Objection::OtherCandidate(addr)) => format!("the bootstrap that {addr} began is incomplete"),
            Some(Objection::TooFew(met)) => {
                format!(
                    "it has found no cluster; a new one expects {peers} empty machines, and it has found {met}"
                )
            }
            Some(Objection::SilentContacts) => {
                "the contacts that do not answer may belong to a cluster".into()
            }
            Some(Objection::Listening) => {
                "it is listening for an existing cluster before it bootstraps one".into()
            }
        })
    }

    /// Whether a wait that starts now would be reported before an ordinary bootstrap has ended.
    pub(super) fn may_be_listening(&self, began: Mono) -> bool {
        let reported_after = self.own.now().since(began) + BLOCKED_AFTER;
        lock(&self.own_disk).id().is_none() && reported_after < self.own.timing.lease * USUAL_START_LEASES
    }

    /// Logs why the leader assigns no node id yet, if that takes unusually long. Returns whether it has done so.
    pub(super) fn explain_wait_for_name(&self) -> bool {
        let waited = self.own.now().since(*lock(&self.joining.leaderless_at));
        let usual = BLOCKED_AFTER.max(self.own.timing.lease * USUAL_START_LEASES);
        let is_due = self.joining.is_provisional() && waited >= usual;
        if is_due {
            crate::warn!(
                node = %self.own.node, longest = ?MAX_NAME_WAIT,
                advice = "no action is needed",
                "waiting for the node id of a member that is leaving, or is silent and may only be paused"
            );
        }
        is_due
    }

    /// The wait of a process that has found no leader. `awaits_location` is whether its savepoint location forbids a
    /// bootstrap.
    pub(super) fn leaderless_wait(&self, awaits_location: bool) -> WaitCause {
        let why = self.obstacle().or_else(|| self.contacts.unknown());
        let why = self.joining.with_foreign_contact(why, self.own.now());
        let lacks_majority = why.as_ref().is_some_and(|why| why.contains(BRING_BACK));
        let status = self.on_pledge(None);
        let is_pledged = matches!(*lock(&self.joining.objection), Some(Objection::OtherCandidate(_)));
        let action = if awaits_location {
            "Make sure that `savepoints` is this job's location, and start the machines of its cluster."
                .into()
        } else if status.knows_cluster {
            "Start a majority of the cluster's voters with their data directories. If those are lost, continue from \
             a savepoint or with `standin rescue`, or empty all data directories to start from the beginning."
                .into()
        } else if is_pledged {
            "If half of the machines that began it are lost, stop all processes and start them again.".into()
        } else {
            self.bootstrap_advice()
        };
        let awaited = format!("a cluster to join: {}", why.as_deref().unwrap_or("no leader has answered"));
        let ending = if self.joining.options.may_start_short { MAY_HAVE_FINISHED } else { "" };
        let kind = if lacks_majority { BlockerKind::Majority } else { BlockerKind::Startup };
        WaitCause::new(kind, awaited, format!("{action} {CHECK_NETWORK} {ending}").trim_end())
    }

    fn bootstrap_advice(&self) -> String {
        let Some(quorum) = self.bootstrap_quorum() else {
            return "Start all contacts. For a new cluster, one of them must be allowed to bootstrap.".into();
        };
        let (peers, fewest) = (quorum.peers, quorum.fewest());
        let start = format!(
            "all {peers} machines with the same `peers`, and remove machines that do not exist from the `contacts` \
             of every machine, or from the DNS name"
        );
        if lock(&self.joining.pledger).has_met_cluster() {
            format!(
                "A cluster answered earlier: start its machines with their data directories. To start from the \
                 beginning instead, start {start}."
            )
        } else if fewest < peers {
            let wait = quorum.short_start_after().as_secs();
            format!("Start {start}. After {wait} s, {fewest} machines suffice if all contacts answer.")
        } else {
            format!("Start {start}.")
        }
    }

    /// The wait of a process whose admission the leader postpones for longer than any rule requires.
    pub(super) fn postponed_wait(&self) -> Option<WaitCause> {
        let waited = self.own.now().since(*lock(&self.joining.leaderless_at));
        (waited > MAX_NAME_WAIT).then(|| {
            startup(
                "the leader, which keeps postponing this process's admission",
                "Find the leader with `standin status`, and restart it on its data directory.",
            )
        })
    }

    /// Reports that no leader reaches this process, although one has admitted it.
    pub(super) async fn tell_unreached(self: Arc<Self>, consensus: Consensus, own: Incarnation) {
        // A process that has applied its own admission was reached, whatever has become of the leader since.
        let was_reached = || consensus.applied().read_at(|_, index, _| index >= own.0);
        let is_alone =
            || consensus.leader().is_none() && !was_reached() && !self.own.phase.borrow().is_over();
        let (addr, wait) = (self.own_addr(), self.own.waits.track());
        wait.set(startup(
            format!("a leader to connect to it at {addr}"),
            "If `standin status` shows a leader on another machine, check `advertise` and the firewall. \
             Otherwise start a majority of the voters with their data directories.",
        ));
        let mut told = self.own.now();
        while self.own.pause(self.own.timing.lease).await && is_alone() {
            if self.own.now().since(told) < LOG_EVERY {
                continue;
            }
            told = self.own.now();
            self.own.emit(Event::Unreached { addr });
            if self.finds_leader().await && is_alone() {
                crate::warn!(node = %self.own.node, %addr,
                    "joined the cluster, but the leader cannot connect to this peer; check `advertise` and the \
                     firewall");
            }
        }
    }

    async fn finds_leader(&self) -> bool {
        let leads = |dest: Dest| async move {
            let answer = self.rpc.ask(&dest, &Request::ReadIndex, Lane::Control, JOIN_DEADLINE).await;
            matches!(answer, Ok(Answer::ReadIndex(_)))
        };
        stream::iter(self.whom_to_ask()).map(leads).buffer_unordered(MAX_ASKED_AT_ONCE).any(ready).await
    }
}
