//! Which node id a process without one gets.
//!
//! The leader makes this choice and then admits the process under the chosen id, like any other process. The choice is
//! therefore a matter of placement only: the lease rules ensure that an id never has two owners.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::id::NodeId;
use crate::protocol::state::{Member, Standing};

/// How long a process waits at most for a member that is leaving. This covers a spot notice of two minutes.
pub const MAX_NAME_WAIT: Duration = Duration::from_secs(180);

/// What the leader knows about the process that has a node id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tenure {
    /// It renews its lease.
    Active,
    /// It has missed heartbeats, but is not [gone](super::silences) yet.
    Silent,
    /// It is draining, or has left and is still handing over its vote or its copies.
    Departing,
    /// Another process may take the id.
    Vacant,
}

/// A member, as far as it matters for the choice.
#[derive(Debug, Clone)]
pub struct NameHolder {
    pub node: NodeId,
    pub member: Member,
    pub tenure: Tenure,
    /// Whether it is the home or the host of any actor.
    pub has_actors: bool,
    /// Whether any of those actors has not moved to another member.
    pub keeps_actors: bool,
    /// How long it has been down or has left; zero if it is up.
    pub absence: Duration,
}

/// A process that asks for a node id.
#[derive(Debug, Clone, Copy)]
pub struct Applicant<'a> {
    pub nonce: u128,
    pub addr: SocketAddr,
    pub labels: &'a BTreeMap<String, String>,
    /// The number of members that the cluster is meant to have.
    pub peers: usize,
    /// How long ago it started.
    pub waited: Duration,
}

/// Chooses a node id, or returns `None` if the process must ask again shortly.
pub fn choose_name(applicant: &Applicant<'_>, holders: &[NameHolder], lease: Duration) -> Option<NodeId> {
    if let Some(own) = holders.iter().find(|holder| holder.member.nonce == applicant.nonce) {
        return Some(own.node.clone());
    }
    let is_complete = holders.len() >= applicant.peers;
    if !is_complete && holders.iter().all(|holder| !holder.has_actors) {
        // The cluster is still forming. A member that is down is probably just slow, and has nothing to inherit.
        return new_name(holders);
    }
    let vacant = holders.iter().filter(|holder| holder.tenure == Tenure::Vacant);
    let best = vacant.max_by_key(|holder| suitability(applicant, holder));
    if let Some(best) = best.filter(|best| best.keeps_actors) {
        return Some(best.node.clone());
    }
    if holders.iter().all(|holder| holder.member.standing == Standing::Left) {
        // The cluster closes in a moment unless a new member takes over the votes and the copies.
        return best.map(|best| best.node.clone()).or_else(|| new_name(holders));
    }
    let dead = best.filter(|best| best.member.standing != Standing::Left);
    let is_worth_waiting_for = |holder: &NameHolder| match holder.tenure {
        Tenure::Silent => holder.has_actors || dead.is_none(),
        Tenure::Departing => holder.has_actors && !best.is_some_and(|best| best.has_actors),
        Tenure::Active | Tenure::Vacant => false,
    };
    // A replacement can start before the leader has noticed anything wrong with the machine that it replaces.
    let least_wait = match dead {
        Some(_) => lease / 2,
        None if is_complete => lease * 2,
        None => Duration::ZERO,
    };
    if applicant.waited < least_wait
        || (applicant.waited < MAX_NAME_WAIT && holders.iter().any(is_worth_waiting_for))
    {
        return None;
    }
    best.map(|best| best.node.clone()).or_else(|| new_name(holders))
}

/// Ranks the vacant ids. Actors that wait come first. Among equals, a process replaces the latest loss.
fn suitability(applicant: &Applicant<'_>, holder: &NameHolder) -> impl Ord + use<> {
    let member = &holder.member;
    (
        holder.keeps_actors,
        holder.has_actors,
        member.standing != Standing::Left,
        member.addr == applicant.addr,
        member.zone() == applicant.labels.get("zone").map(String::as_str),
        member.labels == *applicant.labels,
        Reverse(holder.absence),
    )
}

/// Whether a node id has the form of those that the leader chooses.
pub fn is_automatic(node: &NodeId) -> bool {
    node.as_str().strip_prefix("node-").is_some_and(|number| number.parse::<usize>().is_ok())
}

/// The first of `node-1`, `node-2` and so on that no member has.
pub fn new_name(holders: &[NameHolder]) -> Option<NodeId> {
    first_free_name(holders.iter().map(|holder| &holder.node))
}

pub(crate) fn first_free_name<'a>(taken: impl Iterator<Item = &'a NodeId> + Clone) -> Option<NodeId> {
    let is_taken = |name: &String| taken.clone().any(|node| node.as_str().eq_ignore_ascii_case(name));
    let name = (1..=taken.clone().count() + 1).map(|n| format!("node-{n}")).find(|name| !is_taken(name))?;
    NodeId::new(name).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Incarnation, RaftId};
    use Tenure::{Active, Departing, Silent, Vacant};

    const LEASE: Duration = Duration::from_secs(1);

    /// Members `node-1`, `node-2` and so on, each with its tenure and whether it has actors.
    fn holders(all: &[(Tenure, bool)]) -> Vec<NameHolder> {
        let holder = |(n, &(tenure, has_actors)): (u16, &(Tenure, bool))| NameHolder {
            node: NodeId::new(format!("node-{n}")).unwrap(),
            member: Member {
                incarnation: Incarnation(n.into()),
                raft_id: RaftId(n.into()),
                addr: ([10, 0, 0, 1], n).into(),
                standing: if tenure == Vacant { Standing::Down } else { Standing::Up },
                kinds: Default::default(),
                labels: BTreeMap::new(),
                nonce: n.into(),
                silent_ms: 0,
            },
            tenure,
            has_actors,
            keeps_actors: has_actors,
            absence: Duration::ZERO,
        };
        (1..).zip(all).map(holder).collect()
    }

    /// The choice for a process in zone `b` of a cluster of three.
    fn choice(holders: &[NameHolder], waited_ms: u64) -> String {
        let labels = [("zone".to_owned(), "b".to_owned())].into();
        let (addr, waited) = (([10, 0, 0, 2], 1).into(), Duration::from_millis(waited_ms));
        let applicant = Applicant { nonce: 99, addr, labels: &labels, peers: 3, waited };
        choose_name(&applicant, holders, LEASE).map_or("wait".into(), |node| node.to_string())
    }

    #[test]
    fn a_dead_member_with_actors_is_replaced_immediately_and_its_zone_is_preferred() {
        let mut all = holders(&[(Vacant, true), (Vacant, true), (Vacant, false), (Silent, true)]);
        all[0].member.labels.insert("zone".into(), "b".into());
        all[2].member.labels.insert("zone".into(), "b".into());
        assert_eq!(choice(&all, 0), "node-1");
        all[0].tenure = Active;
        assert_eq!(choice(&all, 0), "node-2");
    }

    #[test]
    fn an_older_vacancy_does_not_distract_from_the_machine_that_has_just_died() {
        let mut all = holders(&[(Active, true), (Silent, true), (Vacant, true)]);
        all[2].keeps_actors = false;
        all[2].absence = LEASE * 100;
        assert_eq!(choice(&all, 900), "wait");
        all[1].tenure = Vacant;
        assert_eq!(choice(&all, 900), "node-2");
        all[1].keeps_actors = false;
        assert_eq!(choice(&all, 900), "node-2");
    }

    #[test]
    fn a_process_that_arrives_early_waits_for_the_name() {
        assert_eq!(choice(&holders(&[(Active, true); 3]), 1900), "wait");
        assert_eq!(choice(&holders(&[(Active, true); 3]), 2000), "node-4");
        for tenure in [Silent, Departing] {
            let all = holders(&[(Active, true), (tenure, true), (Vacant, false)]);
            assert_eq!([choice(&all, 170_000), choice(&all, 180_000)], ["wait", "node-3"]);
        }
        assert_eq!(choice(&holders(&[(Active, true), (Active, true), (Silent, false)]), 5000), "wait");
        assert_eq!(choice(&holders(&[(Active, true), (Active, true), (Departing, false)]), 5000), "node-4");
    }

    #[test]
    fn a_forming_cluster_gives_new_names_without_waiting() {
        assert_eq!(choice(&holders(&[(Silent, false), (Vacant, false)]), 0), "node-3");
        let mut all = holders(&[(Active, false); 2]);
        all[0].node = NodeId::new("Node-3").unwrap();
        assert_eq!(choice(&all, 0), "node-1");
        all[1].node = NodeId::new("NODE-1").unwrap();
        assert_eq!(choice(&all, 0), "node-2");
    }

    #[test]
    fn a_process_does_not_wait_if_all_members_have_left() {
        let mut all = holders(&[(Departing, true); 3]);
        assert_eq!(choice(&all, 0), "wait");
        all.iter_mut().for_each(|holder| holder.member.standing = Standing::Left);
        assert_eq!(choice(&all, 0), "node-4");
    }

    #[test]
    fn a_repeated_request_gets_the_same_name() {
        let mut all = holders(&[(Vacant, true), (Active, false), (Active, false)]);
        all[1].member.nonce = 99;
        assert_eq!(choice(&all, 0), "node-2");
    }
}
