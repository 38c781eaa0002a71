//! The events that lead from one state to a later one. A peer that skips entries by installing a snapshot derives
//! them in the same way as one that applies each entry.

use std::collections::BTreeMap;

use crate::id::NodeId;
use crate::protocol::event::Event;
use crate::protocol::state::{Member, Standing, State};

type Members = BTreeMap<NodeId, Member>;

/// The changes between two member tables.
pub(super) fn member_events(before: &Members, after: &Members) -> Vec<Event> {
    let mut events = vec![];
    for (node, old) in before.iter().filter(|(node, _)| !after.contains_key(*node)) {
        if old.standing == Standing::Up {
            events.push(Event::PeerDown { node: node.clone(), incarnation: old.incarnation, silent_ms: 0 });
        }
        events.push(Event::PeerForgotten { node: node.clone() });
    }
    for (node, new) in after.iter().filter(|(_, member)| !member.is_unclaimed_seat()) {
        let (incarnation, silent_ms) = (new.incarnation, new.silent_ms);
        let standing = match before.get(node) {
            Some(old) if old.incarnation == incarnation => old.standing,
            Some(old) if old.standing != Standing::Left && !old.is_unclaimed_seat() => {
                let (node, fresh_disk) = (node.clone(), old.raft_id != new.raft_id);
                events.push(Event::PeerReplaced {
                    node,
                    old: old.incarnation,
                    new: incarnation,
                    fresh_disk,
                    silent_ms,
                });
                Standing::Up
            }
            _ => {
                events.push(Event::PeerUp { node: node.clone(), incarnation });
                Standing::Up
            }
        };
        events.extend((standing != new.standing).then(|| match new.standing {
            Standing::Up => Event::PeerUp { node: node.clone(), incarnation },
            Standing::Down => Event::PeerDown { node: node.clone(), incarnation, silent_ms },
            Standing::Left => Event::PeerLeft { node: node.clone() },
        }));
    }
    events
}

impl State {
    /// What has happened to members since an earlier state, and which actors have been lost or have failed. A change
    /// that was undone in between has no event.
    pub fn events_since(&self, before: &Self) -> Vec<Event> {
        let mut events = member_events(&before.members, &self.members);
        for line in self.actors.iter().filter(|line| line.lost() || line.failed()) {
            let actor = line.id();
            let old = before.actors.line(&actor).filter(|old| old.life == line.life);
            if line.lost() && !old.is_some_and(|old| old.lost()) {
                events.push(Event::ActorLost { actor: actor.clone() });
            }
            if line.failed() && !old.is_some_and(|old| old.failed()) {
                events.push(Event::ActorFailed { actor });
            }
        }
        events
    }
}
