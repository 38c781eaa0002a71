//! Turns the state of a savepoint into the first state of a new generation.
//!
//! The founder stores that state as a snapshot in which it is the only voter. The only holder of each checkpoint is a
//! reserved Raft id that stands for the savepoint, until a newer savepoint finds all copies on disks. Each generation
//! starts 2⁴⁰ log indexes after the one before, so epochs, Raft ids and session numbers never repeat.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::canary::{Mistake, made};
use crate::id::{ActorId, ClusterId, Incarnation, NodeId, RaftId};
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{ClusterSettings, Command};
use crate::protocol::level::Level;
use crate::protocol::savepoint::{SETTINGS_LABEL, STORE, SavepointState, TakenSavepoint};
use crate::protocol::state::{Member, Standing, State};

/// What a new generation is made of, apart from the saved state.
#[derive(Debug, Clone)]
pub struct Restoration {
    pub cluster_id: ClusterId,
    pub settings: ClusterSettings,
    /// The generation's first log index, and the founder's Raft id. It is above every index of earlier generations.
    pub base: u64,
    pub founder: NodeId,
    /// The savepoint, with the settings that the founder declares.
    pub origin: TakenSavepoint,
    /// Whether recovery is automatic.
    pub is_fenced: bool,
}

/// The address of members of earlier generations. A copy of a cluster must never contact the original.
pub const NO_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), 0);

impl State {
    /// Returns the founder's incarnation. `is_stored` tells whether the savepoint has the checkpoint with a digest.
    pub fn restore(&mut self, new: Restoration, is_stored: impl Fn(&[u8; 32]) -> bool) -> Incarnation {
        let Restoration { cluster_id, settings, base, founder, origin, is_fenced } = new;
        // A rescue may bring the state of an earlier release.
        while let Some(to) = self.extension.level.next().filter(|to| *to <= Level::SAVEPOINTS) {
            self.apply(At { index: base, term: 0 }, &Command::Raise { to }, &mut Changes::default());
        }
        self.cluster = Some((cluster_id, settings));
        if !made(Mistake::SessionsKept) {
            // Their clients would skip the messages that were acknowledged after the savepoint.
            self.sessions = Default::default();
        }
        self.extension.draining.clear();
        self.extension.intents.clear();
        self.extension.planned_voters.clear();
        self.extension.lease_doublings = 0;
        self.extension.outliers.clear();
        self.extension.declined.clear();
        self.restore_actors(is_stored);
        // Two members must not differ in letter case alone.
        if let Some(other) =
            self.almost_named(&founder).cloned().filter(|_| !self.members.contains_key(&founder))
        {
            self.rename_member(&other, &founder);
        }
        let own = self.members.entry(founder).or_insert_with(|| absent_member(Incarnation(base)));
        (own.raft_id, own.standing) = (RaftId(base), Standing::Down);
        let incarnation = own.incarnation;
        for member in self.members.values_mut() {
            member.addr = NO_ADDRESS;
            // A process that was still joining asks again, and must not get its admission to the old generation.
            member.nonce = 0;
            member.labels.insert(SETTINGS_LABEL.to_owned(), origin.settings.clone());
            if member.standing == Standing::Up {
                member.standing = Standing::Down;
            }
        }
        self.extension.savepoints = SavepointState {
            required: is_fenced.then(|| origin.settings.clone()),
            origin: Some(origin.name.clone()),
            newest: Some(origin),
            failure: None,
            restored_at: base,
        };
        incarnation
    }

    fn restore_actors(&mut self, is_stored: impl Fn(&[u8; 32]) -> bool) {
        for line in self.actors.clone().iter() {
            let (id, mut actor) = (line.id(), line.actor());
            let Some((_, checkpoint)) = actor.checkpoint.as_mut().filter(|_| !line.stopping()) else {
                self.actors.remove(&id);
                continue;
            };
            checkpoint.holders = is_stored(&checkpoint.digest).then_some(STORE).into_iter().collect();
            (actor.lost, actor.whole) = (checkpoint.holders.is_empty(), false);
            self.actors.insert(&id, &actor);
        }
    }

    fn rename_member(&mut self, from: &NodeId, to: &NodeId) {
        let at_home: Vec<ActorId> = self.actors.of_home(from).map(|line| line.id()).collect();
        for id in at_home {
            self.actors.update(&id, |actor| actor.home = to.clone());
        }
        if let Some(member) = self.members.remove(from) {
            self.members.insert(to.clone(), member);
        }
    }

    /// The name that an unnamed founder takes: if possible, that of a member with actors.
    pub fn founder_name(&self) -> Option<NodeId> {
        let rank = |(node, member): &(&NodeId, &Member)| {
            (self.actors.of_home(node).next().is_none(), member.standing == Standing::Left)
        };
        self.members.iter().min_by_key(rank).map(|(node, _)| node.clone())
    }

    /// Whether the founder of this generation has yet to be admitted. Its disk has the only log, so no other process
    /// may take its name until then.
    pub fn awaits_founder(&self) -> bool {
        let base = self.extension.savepoints.restored_at;
        base > 0 && self.disk(RaftId(base)).is_some_and(|(_, founder)| founder.incarnation.0 <= base)
    }

    /// The members of earlier generations that no process of this one has replaced.
    pub fn leftovers(&self) -> BTreeMap<NodeId, Incarnation> {
        let restored_at = self.extension.savepoints.restored_at;
        let old = self.members.iter().filter(|(_, m)| m.incarnation.0 <= restored_at);
        old.map(|(node, m)| (node.clone(), m.incarnation)).collect()
    }
}

fn absent_member(incarnation: Incarnation) -> Member {
    Member {
        incarnation,
        raft_id: RaftId(incarnation.0),
        addr: NO_ADDRESS,
        standing: Standing::Down,
        kinds: Default::default(),
        labels: BTreeMap::new(),
        nonce: 0,
        silent_ms: 0,
    }
}
