//! Hands actors of this peer over to others, and calls those home that others run in this peer's place.
//!
//! Whoever runs an actor ends its activation for good, after the message at hand and with a last checkpoint; only
//! then it asks the log to let another go on. So nothing is undone, and callers see a pause. It is the home that
//! asks, for a few at a time: it knows how fast it can restore them.
//!
//! Before that checkpoint, the actor handles its queued messages for at most one second. If its state cannot be saved,
//! the actor stays on this peer.

use futures_util::future::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::sync::Arc;
use tokio::time::Instant;

use crate::canary::{Mistake, made};
use crate::id::{ActorId, Epoch, Incarnation};
use crate::limits::{HAND_OVER_PATIENCE, MAX_HAND_OVERS};
use crate::peer::hosting::Hosting;
use crate::protocol::actor_table::PackedEntry;
use crate::protocol::command::{Command, HandOver};
use crate::protocol::state::State;
use crate::task::{join_all, run_blocking};
use crate::util::collections::VecMap;
use crate::util::lock::lock;
use crate::wire::{Answer, HandOverOrder, Request};

/// An actor whose home is up and does not run it: under which activation, and by whom, it runs.
struct DisplacedHost {
    actor: ActorId,
    epoch: Epoch,
    host: Incarnation,
}

impl Hosting {
    /// Lets other peers go on with some of the actors here. Completes when the log has decided on each, or its
    /// activation has ended otherwise; one that is at a long message delays only that.
    pub(crate) async fn hand_over(self: &Arc<Self>, moves: Vec<HandOver>) {
        let Some(by) = self.own.incarnation() else { return };
        if made(Mistake::GivenAwayWhileItRuns) {
            return self.rpc.propose_until_moot(Command::HandOver { by, items: moves }).await;
        }
        let ended = moves.into_iter().filter_map(|one| {
            let finished = self.host.finish(&one.actor, one.epoch)?;
            Some(finished.map(|seq| seq.ok().map(|_| one)))
        });
        let mut ended: FuturesUnordered<_> = ended.collect();
        while let Some(first) = ended.next().await {
            let mut items = Vec::from_iter(first);
            while let Some(Some(next)) = ended.next().now_or_never() {
                items.extend(next);
            }
            // Their activations are over: they run nowhere until the log has decided.
            self.rpc.propose_until_moot(Command::HandOver { by, items }).await;
        }
    }

    /// Another peer, or a user there, wants actors to run elsewhere.
    pub(crate) fn on_hand_over(self: &Arc<Self>, order: HandOverOrder) -> Answer {
        let HandOverOrder { actors, to, by_hand } = order;
        if actors.len() > MAX_HAND_OVERS {
            return Answer::Refused("too many actors".into());
        }
        // A user asks until it has moved, and the last time it could not.
        if let ([actor], true) = (actors.as_slice(), by_hand)
            && let Some(why) = self.host.why_it_stayed(actor)
        {
            return Answer::Stays(why);
        }
        let hosting = self.clone();
        self.own.spawn(async move {
            // This peer may be the last to learn that the other one is up.
            let end = Instant::now() + HAND_OVER_PATIENCE;
            let able = |s: &State, id: &ActorId| s.able_host(id, &to).is_some();
            hosting.own.wait_while(end, |s| !actors.iter().any(|id| able(s, id))).await;
            let moves = actors.into_iter().filter_map(|actor| {
                let fits = hosting.own.state(|s| able(s, &actor)) == Some(true);
                let epoch = hosting.host.running(&actor).filter(|_| fits)?;
                Some(HandOver { actor, epoch, to: to.clone(), by_hand })
            });
            hosting.hand_over(moves.collect()).await;
        });
        Answer::Ordered
    }

    /// Asks a process to hand actors over, if it is not this one that runs them. An error is why one goes on
    /// there.
    pub(crate) async fn order_hand_over(
        self: &Arc<Self>,
        host: Incarnation,
        order: HandOverOrder,
    ) -> Result<(), String> {
        let answer = if self.own.incarnation() == Some(host) {
            Ok(self.on_hand_over(order))
        } else {
            let node = self.own.state(|s| s.member_of(host).map(|(node, _)| node.clone())).flatten();
            let Some(dest) = node.and_then(|node| self.rpc.dest_of(&node)) else { return Ok(()) };
            self.rpc.ask_around(&dest, Request::HandOver(order), self.own.lease() * 2).await
        };
        // Whatever else it is, another try may help.
        if let Ok(Answer::Stays(why)) = answer { Err(why) } else { Ok(()) }
    }

    /// Calls this peer's actors home for as long as it runs.
    pub(crate) async fn call_home(self: Arc<Self>) {
        let mut told = false;
        while self.gate.wait_open().await.is_ok() {
            // They are better off where they are.
            if self.own.slowness.is_outlier(&self.own.node) && lock(&self.own.slowness.meter).is_still_slow()
            {
                if !self.own.pause(self.own.timing.lease).await {
                    return;
                }
                continue;
            }
            let away = self.displaced_hosts().await;
            if away.is_empty() {
                told = false;
                self.displaced.notified().await;
                continue;
            }
            if !std::mem::replace(&mut told, true) {
                crate::info!(node = %self.own.node, actors = away.len(),
                    "moving this peer's actors back from other peers");
            }
            for some in away.chunks(MAX_HAND_OVERS) {
                self.call_some_home(some).await;
            }
            // Those that are at a long message come when they are done.
            if !self.displaced_hosts().await.is_empty() && !self.own.pause(HAND_OVER_PATIENCE).await {
                return;
            }
        }
    }

    /// Looks at all lines, and so apart from the threads that answer heartbeats.
    async fn displaced_hosts(&self) -> Vec<DisplacedHost> {
        let Some((me, state)) = self.own.incarnation().zip(self.own.state(State::clone)) else {
            return vec![];
        };
        let node = self.own.node.clone();
        let look = move || {
            let away = |a: PackedEntry<'_>| {
                Some(DisplacedHost { actor: a.id(), epoch: a.epoch, host: state.displaced_host(&a)? })
            };
            state.actors.away_from(&node, me).filter_map(away).collect()
        };
        run_blocking(look).await.unwrap_or_default()
    }

    /// Asks for some, and waits a while until they run here.
    async fn call_some_home(self: &Arc<Self>, some: &[DisplacedHost]) {
        let mut by_host: VecMap<Incarnation, Vec<ActorId>> = VecMap::new();
        for one in some {
            by_host.entry(one.host).or_default().push(one.actor.clone());
        }
        let orders = by_host.into_iter().map(|(host, actors)| {
            let order = HandOverOrder { actors, to: self.own.node.clone(), by_hand: false };
            self.order_hand_over(host, order)
        });
        let end = Instant::now() + HAND_OVER_PATIENCE;
        drop(join_all(orders).await);
        while !some.iter().all(|one| self.is_settled(one)) {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            self.own.wait_for_change(left).await;
        }
    }

    /// Whether the log has decided on one that was called home, and it runs if it is to run here.
    fn is_settled(&self, one: &DisplacedHost) -> bool {
        let line = self.own.state(|s| s.actors.line(&one.actor).map(|a| (a.epoch, a.host))).flatten();
        match line {
            Some((epoch, _)) if epoch == one.epoch => false,
            Some((epoch, host)) if host == self.own.incarnation() => self.host.has_begun(&one.actor, epoch),
            _ => true,
        }
    }
}
