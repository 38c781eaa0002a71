//! Decides whether a client may use an actor. Only a peer that registers a kind knows whether the kind is private, so
//! every other peer denies access, refers the client to such a peer, or asks one.

use standin_core::ActorIdExt;
use std::sync::Arc;

use crate::client::protocol::PeerPort;
use crate::clock::moment;
use crate::error::{CallError, Reason};
use crate::id::{ActorId, ActorName, NodeId};
use crate::identity::Role;
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::access::{Asker, allow};
use crate::peer::rpc::propose::undecided_read;
use crate::peer::shared::Shared;
use crate::protocol::state::State;
use crate::transport::Lane;
use crate::wire::{Answer, Request};

/// Kinds with this prefix belong to the library. They are private on every peer, whether it registers them or not.
const LIBRARY_KIND_PREFIX: &str = "standin.";

/// How many peers are asked about a kind in one attempt. The client retries if none of them answers.
const MAX_PEERS_ASKED: usize = 3;

impl Shared {
    /// Whether only members may use actors of `kind`. `None` if this peer cannot tell.
    pub(crate) fn is_private_kind(&self, kind: &str) -> Option<bool> {
        if kind.starts_with(LIBRARY_KIND_PREFIX) {
            return Some(true);
        }
        self.kinds.get(kind).map(|kind| kind.is_private())
    }

    /// Checks that a client may use an actor through this peer now. Fails with [`Reason::NotHere`] if this peer cannot
    /// decide.
    pub(super) fn may_call(&self, from: &Asker, to: ActorName<'_>) -> Result<(), CallError> {
        allow(from, Role::Client, "calling an actor")?;
        self.own.check_usable()?;
        if !self.gate.is_open() {
            // It may be cut off from the others, which then run its actors.
            return Err(CallError::not_executed(Reason::HostGone));
        }
        if from.role >= Role::Peer {
            return Ok(());
        }
        require_public(to.kind, self.is_private_kind(to.kind))
    }

    /// Completes an error of [`Shared::may_call`]. If this peer could not decide, adds the port of one that can.
    pub(super) fn refer(
        self: &Arc<Self>,
        why: CallError,
        to: ActorName<'_>,
    ) -> (CallError, Option<PeerPort>) {
        if why.reason != Reason::NotHere {
            return (why, None);
        }
        let actor = ActorId::new(to.kind, to.key).ok();
        // A session would drop its messages after a final error.
        let may_get_host = |s: &State| {
            actor.as_ref().is_some_and(|actor| s.actors.contains(actor))
                || s.members.values().any(|member| member.kinds.contains(to.kind))
        };
        let process = self.own.state(|s| {
            let host = actor.as_ref().and_then(|actor| s.actors.line(actor)?.host);
            host.or_else(|| s.living().find(|(_, m)| m.kinds.contains(to.kind)).map(|(_, m)| m.incarnation))
        });
        match process.flatten() {
            Some(process) => (why, self.port_of(process)),
            None if self.own.state(may_get_host) == Some(true) => {
                actor.inspect(|actor| self.calls.note_uncreated_receiver(actor));
                (why, None)
            }
            None => (unknown_kind(to.kind), None),
        }
    }

    /// Like [`Shared::may_call`], but asks other peers about a kind that this peer does not register. This is for
    /// requests that only involve the actor directory: clients send those to any peer and do not follow referrals.
    pub(super) async fn may_manage(self: &Arc<Self>, from: &Asker, actor: &ActorId) -> Result<(), CallError> {
        match self.may_call(from, actor.name()) {
            Err(why) if why.reason == Reason::NotHere => {}
            decided => return decided,
        }
        self.reads.catch_up(moment(DEFAULT_CALL_DEADLINE)).await.map_err(undecided_read)?;
        let peers = self.own.state(|s| peers_to_ask(s, actor)).unwrap_or_default();
        if peers.is_empty() && self.own.life_of(actor).is_none() {
            return Err(CallError::not_executed(Reason::NoSuchActor));
        }
        let request = Request::IsKindPrivate(actor.kind().to_owned());
        for node in peers {
            let Ok(dest) = self.rpc.member(&node) else { continue };
            let answer = self.rpc.ask(&dest, &request, Lane::Control, self.own.lease()).await;
            if let Ok(Answer::IsKindPrivate(is_private @ Some(_))) = answer {
                return require_public(actor.kind(), is_private);
            }
        }
        require_public(actor.kind(), None)
    }

    /// The number of copies and the failover delay of new actors of `kind`, if this peer registers it.
    pub(crate) fn kind_policy(&self, kind: &str) -> Option<(u8, Option<u32>)> {
        let policy = self.kinds.get(kind)?.effective_policy();
        Some((policy.copies, policy.down.stand_in_ms()))
    }

    /// Checks that a client may create an actor, and returns the [policy](Shared::kind_policy) of its kind. Asks other
    /// peers about a kind that this peer does not register.
    pub(super) async fn may_create(
        self: &Arc<Self>,
        from: &Asker,
        actor: &ActorId,
    ) -> Result<(u8, Option<u32>), CallError> {
        let peers = || self.own.state(|s| peers_to_ask(s, actor)).unwrap_or_default();
        let undecided = || match peers().is_empty() {
            true => unknown_kind(actor.kind()),
            false => CallError::not_executed(Reason::NotHere),
        };
        self.may_manage(from, actor).await.map_err(|why| match why.reason {
            Reason::NotHere | Reason::NoSuchActor => undecided(),
            _ => why,
        })?;
        if let Some(policy) = self.kind_policy(actor.kind()) {
            return Ok(policy);
        }
        let request = Request::KindPolicy(actor.kind().to_owned());
        for node in peers() {
            let Ok(dest) = self.rpc.member(&node) else { continue };
            let answer = self.rpc.ask(&dest, &request, Lane::Control, self.own.lease()).await;
            if let Ok(Answer::KindPolicy(Some(policy))) = answer {
                return Ok(policy);
            }
        }
        Err(undecided())
    }
}

/// Live peers that register the actor's kind, starting with the actor's host.
fn peers_to_ask(state: &State, actor: &ActorId) -> Vec<NodeId> {
    let host = state.actors.line(actor).and_then(|line| line.host);
    let mut peers: Vec<_> = state.living().filter(|(_, m)| m.kinds.contains(actor.kind())).collect();
    if let Some(at) = peers.iter().position(|(_, m)| Some(m.incarnation) == host) {
        peers.swap(0, at);
    }
    peers.into_iter().take(MAX_PEERS_ASKED).map(|(node, _)| node.clone()).collect()
}

/// Allows access only if the kind is known to be public.
fn require_public(kind: &str, is_private: Option<bool>) -> Result<(), CallError> {
    let reason = match is_private {
        Some(false) => return Ok(()),
        Some(true) => {
            Reason::NotAllowed(format!("only members of the cluster may call actors of kind {kind}"))
        }
        None => Reason::NotHere,
    };
    Err(CallError::not_executed(reason))
}

fn unknown_kind(kind: &str) -> CallError {
    CallError::not_executed(Reason::NotHandled(format!("the kind {kind}")))
}
