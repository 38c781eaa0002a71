//! What a user may wish: an actor on another peer, or none on this one.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::HashSet;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

use crate::error::{CallError, Reason};
use crate::id::{ActorId, Epoch, NodeId};
use crate::limits::{HAND_OVER_PATIENCE, MAX_HAND_OVERS};
use crate::peer::hosting::Hosting;
use crate::peer::rpc::propose::undecided_read;
use crate::protocol::command::{Command, HandOver};
use crate::wire::HandOverOrder;

impl Hosting {
    pub(crate) fn move_to<'a>(
        self: &'a Arc<Self>,
        id: &'a ActorId,
        to: &'a NodeId,
        end: Instant,
    ) -> BoxFuture<'a, Result<(), CallError>> {
        async move {
            self.own.check_usable()?;
            self.reads.catch_up(end).await.map_err(undecided_read)?;
            let line = self.own.state(|s| s.actors.get(id).filter(|a| a.checkpoint.is_some())).flatten();
            let line = line.ok_or(CallError::not_executed(Reason::NoSuchActor))?;
            let Some(target) = self.own.state(|s| s.able_host(id, to)).flatten() else {
                let why = format!("{to} is not up, or does not host the kind {}", id.kind());
                return Err(CallError::not_executed(Reason::Unavailable(why)));
            };
            if line.host == Some(target) && (line.home == *to || line.by_hand) {
                return Ok(());
            }
            let before = line.epoch;
            // Not every entry of the log: thousands may move at once.
            let mut rings = self.actor_watchers.listen(id);
            loop {
                let ask_again = (Instant::now() + HAND_OVER_PATIENCE).min(end);
                let (host, epoch) = self
                    .own
                    .state(|s| s.actors.line(id).map(|a| (a.host.filter(|host| s.is_up(*host)), a.epoch)))
                    .flatten()
                    .unwrap_or((None, before));
                match host {
                    Some(host) => {
                        let order = HandOverOrder { actors: vec![id.clone()], to: to.clone(), by_hand: true };
                        let stays =
                            |why| CallError::not_executed(Reason::Codec(format!("checkpoint: {why}")));
                        self.order_hand_over(host, order).await.map_err(stays)?;
                    }
                    // Nobody runs it, so nobody can hand it over.
                    None => {
                        let left = ask_again.saturating_duration_since(Instant::now());
                        let command = Command::Assign { actor: id.clone(), epoch, to: to.clone() };
                        drop(self.rpc.propose(command, left).await);
                    }
                }
                while Instant::now() < ask_again {
                    let line =
                        self.own.state(|s| s.actors.line(id).map(|a| (a.life, a.epoch, a.host))).flatten();
                    match line {
                        None => return Err(CallError::unknown(Reason::NoSuchActor)),
                        Some((_, epoch, host)) if epoch > before && host == Some(target) => return Ok(()),
                        _ => drop(timeout_at(ask_again, rings.recv()).await),
                    }
                }
                if Instant::now() >= end {
                    let why = format!("{id} has not moved yet");
                    return Err(CallError::unknown(Reason::Unavailable(why)));
                }
            }
        }
        .boxed()
    }

    /// Moves all that others can run away from here.
    pub(crate) fn empty(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        async move {
            let mut asked: HashSet<(ActorId, Epoch)> = HashSet::new();
            loop {
                let mut plan = self.own.state(|s| s.evacuation(&self.own.node)).unwrap_or_default();
                // What cannot be written exists only here: no wait helps.
                let stays = |id: &ActorId| self.host.stays(id);
                plan.retain(|one| !(asked.contains(&(one.actor.clone(), one.epoch)) && stays(&one.actor)));
                if plan.is_empty() {
                    return;
                }
                // One that is still being restored here can only go on elsewhere once it runs.
                let is_fresh = |one: &HandOver| {
                    self.host.has_begun(&one.actor, one.epoch) && asked.insert((one.actor.clone(), one.epoch))
                };
                let fresh: Vec<HandOver> = plan.into_iter().filter(is_fresh).collect();
                if fresh.is_empty() {
                    self.own.wait_for_change(HAND_OVER_PATIENCE).await;
                    continue;
                }
                crate::info!(node = %self.own.node, actors = fresh.len(), "moving actors to other peers");
                for some in fresh.chunks(MAX_HAND_OVERS) {
                    let (hosting, some) = (self.clone(), some.to_vec());
                    let moved = self.own.control.spawn(async move { hosting.hand_over(some).await });
                    // One that is at a long message must not keep the others here.
                    let _ = tokio::time::timeout(HAND_OVER_PATIENCE, moved).await;
                }
            }
        }
        .boxed()
    }
}
