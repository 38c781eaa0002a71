//! Starts and stops this peer's actors as the log decides.

use futures_util::future::{BoxFuture, FutureExt};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::actor::{ActivationError, Cause, Restored, Start};
use crate::checkpoint::{Content, FetchError};
use crate::clock::{Mono, millis};
use crate::id::{ActorId, Epoch};
use crate::limits::{CHUNKED_BYTES, LINES_AT_ONCE, LINES_PER_TURN};
use crate::peer::hosting::Hosting;
use crate::peer::hosting::restores::Restorer;
use crate::protocol::command::{Activation, Checkpoint, Command};
use crate::protocol::event::Event;
use crate::protocol::restore_queue::Restore;
use crate::protocol::state::{ActorRecord, State};
use crate::task::run_blocking;
use crate::util::lock::lock;

/// The peer as it restores actors.
pub(crate) struct PeerRestorer(pub(crate) Weak<Hosting>);

impl Restorer for PeerRestorer {
    fn restore<'a>(&'a self, restore: &'a Restore) -> BoxFuture<'a, bool> {
        let hosting = self.0.upgrade();
        async move {
            match hosting {
                Some(hosting) => hosting.try_restore(restore).await,
                None => true,
            }
        }
        .boxed()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        if let Some(hosting) = self.0.upgrade() {
            hosting.own.spawn_boxed(task);
        }
    }

    fn pause(&self, time: Duration) -> BoxFuture<'static, bool> {
        let hosting = self.0.upgrade();
        async move {
            match hosting {
                Some(hosting) => hosting.own.pause(time).await,
                None => false,
            }
        }
        .boxed()
    }
}

/// An activation that the log has given to this process.
struct Assigned {
    epoch: Epoch,
    life: u64,
    /// How long nobody had run it when the log gave it to this process, as far as that is known.
    silent_ms: u64,
    /// Whether another peer has handed it over.
    whole: bool,
    written: Epoch,
    checkpoint: Checkpoint,
    /// The log index of its commit.
    saved_at: u64,
}

/// What an actor's line asks of this process.
enum HostDuty {
    Run(Assigned),
    /// Nothing can be restored: an actor that still runs is the one place where its state exists, and its next
    /// checkpoint saves it.
    GoOn,
    /// It is about to come into being here, under this epoch of that life.
    Begin(Epoch, u64),
    /// Its name is to be freed, once it does not run here any more: that of the life which began so.
    End(u64),
    /// It is to run elsewhere, or nowhere; in the same life, if that goes on.
    Stop(Option<u64>),
}

impl Hosting {
    /// Brings what runs here in line with the directory, for some actors.
    pub(crate) fn reconcile<'a>(self: &Arc<Self>, actors: impl Iterator<Item = &'a ActorId>) {
        let host = &self.host;
        let mut actors = actors.peekable();
        // Where a machine comes or goes there are many, and few of them concern this one.
        while actors.peek().is_some() {
            let some: Vec<&ActorId> = actors.by_ref().take(LINES_AT_ONCE).collect();
            // Between a look at the directory and what follows from it, no other such step: an older
            // look would undo what a newer one did.
            let _one_at_a_time = lock(&self.turn);
            let parts = self.own.state(|s| some.iter().map(|id| self.part(s, id)).collect::<Vec<HostDuty>>());
            for (id, part) in some.into_iter().zip(parts.unwrap_or_default()) {
                match part {
                    // Maybe not for long: it restarts after a panic, or is handed over.
                    HostDuty::Run(a) if host.has_begun(id, a.epoch) => {}
                    HostDuty::Run(a) => {
                        host.supersede_in(id, a.epoch, Some(a.life));
                        self.restores.add(id, a.epoch, a.checkpoint.is_short(), self.own.now());
                    }
                    HostDuty::GoOn => {}
                    HostDuty::Begin(epoch, life) => {
                        host.supersede_in(id, epoch, Some(life));
                        self.watch_creation(id, epoch, life);
                    }
                    HostDuty::Stop(life) => host.end(id, life),
                    HostDuty::End(life) => self.complete_stop(id, life),
                }
            }
        }
    }

    pub(super) async fn free_name(&self, actor: ActorId, life: u64) {
        let _turn = self.stops.acquire().await;
        self.rpc.propose_until_moot(Command::Stop { actor, life, by: self.own.incarnation() }).await;
    }

    /// The same for all that are to run here: when this process has just learned who it is.
    pub(crate) async fn reconcile_all(self: &Arc<Self>) {
        let Some(me) = self.own.incarnation() else { return };
        let ours = self.own.state(|s| s.actors.run_by(me).map(|line| line.id()).collect::<Vec<ActorId>>());
        for some in ours.unwrap_or_default().chunks(LINES_PER_TURN) {
            self.reconcile(some.iter());
            tokio::task::yield_now().await;
        }
    }

    fn part(&self, state: &State, id: &ActorId) -> HostDuty {
        let me = self.own.incarnation();
        let Some(line) = state.actors.line(id).filter(|line| !line.is_value()) else {
            return HostDuty::Stop(None);
        };
        let is_here = line.host.is_some() && line.host == me;
        match line.stopping() {
            true if is_here => return HostDuty::End(line.life),
            true => return HostDuty::Stop(None),
            false if !is_here => return HostDuty::Stop(Some(line.life)),
            false => {}
        }
        if line.lost() {
            return HostDuty::GoOn;
        }
        if line.failed() {
            return HostDuty::Stop(Some(line.life));
        }
        let mut actor = line.actor();
        let Some((written, checkpoint)) = actor.checkpoint.take() else {
            return HostDuty::Begin(line.epoch, line.life);
        };
        let (epoch, life, whole, saved_at) = (actor.epoch, actor.life, actor.whole, actor.saved_at);
        let silent_ms = if whole { 0 } else { self.silence_before(state, &actor) };
        HostDuty::Run(Assigned { epoch, life, silent_ms, whole, written, checkpoint, saved_at })
    }

    fn assigned(&self, id: &ActorId) -> Option<Assigned> {
        match self.own.state(|s| self.part(s, id)) {
            Some(HostDuty::Run(assigned)) => Some(assigned),
            _ => None,
        }
    }

    /// For how long nobody ran an actor that a failure brought here.
    fn silence_before(&self, state: &State, actor: &ActorRecord) -> u64 {
        let Some(home) = state.members.get(&actor.home) else { return 0 };
        match self.downtime.away_for(&actor.home, self.own.now()) {
            // This peer stands in.
            Some(time) => home.silent_ms + millis(time),
            None if self.own.incarnation().is_some_and(|me| actor.epoch.0 == me.0) => home.silent_ms,
            None => 0,
        }
    }

    /// Whether there is nothing more to do: it runs, or is not to run here any more.
    async fn try_restore(self: &Arc<Self>, restore: &Restore) -> bool {
        let Some(a) = self.assigned(&restore.actor).filter(|a| a.epoch == restore.epoch) else { return true };
        match self.checkpoints.fetch_for_restore(&restore.actor, a.written, &a.checkpoint).await {
            Ok(content) if content.len() < CHUNKED_BYTES => {
                if !self.revive(&restore.actor, &a, &content, restore.since) {
                    self.decline(restore).await;
                }
            }
            Ok(content) => {
                // To decode it takes as long as its author's code does: no heartbeat waits for that.
                let (hosting, actor, since) = (self.clone(), restore.actor.clone(), restore.since);
                match run_blocking(move || hosting.revive(&actor, &a, &content, since)).await {
                    Ok(true) => {}
                    Ok(false) => self.decline(restore).await,
                    Err(e) => {
                        crate::error!(
                            actor = %restore.actor, %e,
                            advice = "this is normal during a shutdown; if it repeats, report it as a bug",
                            "a restore was interrupted; retrying"
                        );
                        return false;
                    }
                }
            }
            Err(why @ FetchError::Unreadable(_)) => {
                let actor = &restore.actor;
                crate::error!(
                    %actor, %why,
                    advice = "restart this peer with the newer standin release that wrote the checkpoint",
                    "unsupported checkpoint format; this peer cannot run the actor"
                );
                self.own.problems.note_restore_error(actor.kind(), why.to_string());
                self.decline(restore).await;
            }
            Err(why) => {
                self.restores.note_failure(&restore.actor, why.to_string(), self.own.now());
                // It may be so for hours: each line says as much as all before it.
                if !matches!(why, FetchError::Gone) && (restore.failures + 1).is_power_of_two() {
                    crate::warn!(
                        actor = %restore.actor, e = %why,
                        advice = "restart or reconnect one of the peers that store its latest checkpoint",
                        "cannot restore the actor yet; retrying"
                    );
                }
                return false;
            }
        }
        true
    }

    /// Lets others run an actor that this process cannot run.
    async fn decline(&self, restore: &Restore) {
        let Some(by) = self.own.incarnation() else { return };
        let items = vec![Activation { actor: restore.actor.clone(), epoch: restore.epoch }];
        self.rpc.propose_until_moot(Command::Decline { by, items }).await;
    }

    /// Whether this program can read it.
    fn revive(&self, id: &ActorId, a: &Assigned, content: &Content, since: Mono) -> bool {
        let host = &self.host;
        let downtime_ms = a.silent_ms + millis(self.own.now().since(since));
        let restored = (a.epoch.0 != a.life).then(|| Restored {
            cause: match a.whole {
                true => Cause::Moved,
                false if host.has_begun(id, Epoch(0)) => Cause::Panicked,
                false => Cause::Recovered,
            },
            from_seq: a.checkpoint.seq,
            age: self.downtime.age(a.saved_at, self.own.now()),
            downtime: Duration::from_millis(downtime_ms),
            resends: 0,
        });
        let start = Start {
            seq: a.checkpoint.seq,
            kind_version: content.kind_version,
            state: &content.state,
            sessions: &content.sessions.joined(),
            life: a.life,
            restored,
        };
        let stays = || self.assigned(id).is_some_and(|now| now.epoch == a.epoch);
        let wanted = || self.starts_actors() && stays();
        match host.start_stored(id.clone(), a.epoch, (start, a.checkpoint.copies), wanted) {
            Ok(()) => {}
            Err(ActivationError::Stale(_) | ActivationError::Retired | ActivationError::Unwanted(_)) => {
                return true;
            }
            Err(e) => {
                crate::error!(
                    actor = %id, %e,
                    advice = "calls to it time out; restart this peer with a program that registers its kind \
                     and can decode this version of its state",
                    "this actor is down until a peer that can read its state takes over"
                );
                self.own.problems.note_restore_error(id.kind(), e.to_string());
                return false;
            }
        }
        self.own.changed.notify_waiters();
        if a.epoch.0 != a.life {
            let (actor, epoch, from_seq) = (id.clone(), a.epoch, a.checkpoint.seq);
            self.start_summary.note(a.whole);
            self.own.restore_times.note(self.own.now().since(since));
            if a.whole {
                crate::debug!(%actor, from_seq, downtime_ms, "an actor moved to this peer");
                self.own.emit(Event::ActorMoved { actor, epoch, from_seq, downtime_ms });
            } else {
                crate::debug!(%actor, from_seq, downtime_ms, "recovered");
                self.own.emit(Event::ActorRecovered { actor, epoch, from_seq, downtime_ms });
            }
        }
        true
    }
}
