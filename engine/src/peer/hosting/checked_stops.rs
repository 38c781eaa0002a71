//! Proposes the stops that must not take effect if the actor has continued in the meantime.
//!
//! Below log level 6, the log does not check that condition. The host then checks a stop against the leader's state
//! before each attempt. That attempt can still be delayed, so an actor first records `ctx.stop()` in a durable
//! checkpoint.

use std::sync::Arc;
use tokio::time::Instant;

use crate::id::ActorId;
use crate::limits::SAVE_DEADLINE;
use crate::peer::hosting::Hosting;
use crate::protocol::command::Command;
use crate::protocol::state::ActorRecord;

impl Hosting {
    /// Proposes a stop whose precondition the log checks, in the background.
    ///
    /// A cluster below that command's level only has the unconditional stop. This peer then checks `precondition`
    /// against the leader's state before each attempt, and keeps the attempt short. It can still arrive late.
    pub(super) fn propose_checked_stop(
        self: &Arc<Self>,
        checked: Command,
        actor: &ActorId,
        precondition: impl Fn(&ActorRecord) -> bool + Send + Sync + 'static,
    ) {
        let (hosting, actor) = (self.clone(), actor.clone());
        self.own.spawn(async move {
            let Hosting { own, rpc, reads, stops, .. } = &*hosting;
            let _turn = stops.acquire().await;
            while own.state(|s| s.permits(&checked)) != Some(true) {
                if reads.catch_up(Instant::now() + SAVE_DEADLINE).await.is_ok() {
                    let record = own.state(|s| s.actors.get(&actor)).flatten();
                    let Some(ActorRecord { life, .. }) = record.filter(&precondition) else { return };
                    let stop = Command::Stop { actor: actor.clone(), life, by: own.incarnation() };
                    if rpc.propose(stop, own.lease() / 2).await.is_ok() {
                        return;
                    }
                }
                if !own.pause(own.timing.heartbeat).await {
                    return;
                }
            }
            rpc.propose_until_moot(checked).await;
        });
    }
}
