//! Timers and notifications. A restored actor receives them again, like reliable messages, so they have the same
//! protection: one that always panics, or that cannot be decoded, becomes a dead letter. See `postponing` for the
//! exception.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::time::Duration;

use crate::actor::mailbox::Envelope;
use crate::actor::reliable::link::Undelivered;
use crate::actor::run_loop::next_event::FastPath;
use crate::actor::run_loop::{End, RunningActor};
use crate::error::{CallError, Reason};
use crate::limits::MAX_PANICS_PER_MESSAGE;
use crate::protocol::reliable::ReliableMessage;

/// After a timer's handler has taken this long, the loop yields its thread so that callers can enqueue messages.
const LONG_TICK: Duration = Duration::from_millis(1);
/// How often a postponed timer checks whether it has to wait any longer.
const POSTPONED_TIMER_RETRY: Duration = Duration::from_secs(1);

/// A timer's message or a notification, as its dead letter would describe it.
#[derive(Clone, Copy)]
struct Redelivery<'a> {
    /// Identifies it across restarts on this peer.
    key: u64,
    name: &'a str,
    payload: &'a [u8],
}

impl<'a> Redelivery<'a> {
    /// `id` distinguishes messages with the same name and payload.
    fn new(name: &'a str, payload: &'a [u8], id: impl Hash) -> Self {
        let key = BuildHasherDefault::<DefaultHasher>::default().hash_one((name, payload, id));
        Self { key, name, payload }
    }
}

impl RunningActor {
    /// Delivers the message of the timer that is due first.
    pub(super) async fn ring(&mut self) -> Result<(), End> {
        // A timer that its handler sets again is always due, and must not monopolize the thread.
        tokio::task::coop::consume_budget().await;
        self.now = None;
        if self.expects_panic() {
            self.keep_restore_point().await?;
        }
        let begun = self.now();
        let Some((id, is_durable)) = self.instance.ctx().timers().first() else { return Ok(()) };
        let Some((name, payload)) = self.instance.ctx().timers().due(begun) else { return Ok(()) };
        let read = self.queue.beside().get(name).map(|readers| readers.read(payload));
        let read = read.unwrap_or_else(|| Err(CallError::not_executed(Reason::NotHandled(name.to_owned()))));
        // The member table is recent enough: it has the admission of every host that ran the actor before.
        if let Err(why) = &read
            && is_durable
            && self.is_outdated()
        {
            self.report_postponed(why);
            self.instance.ctx().timers().postpone(id, begun + POSTPONED_TIMER_RETRY);
            self.has_rung = true;
            return Ok(());
        }
        let Some((name, payload)) = self.instance.ctx().timers().fire(begun) else { return Ok(()) };
        // Other timers return only if the actor sets them again, and then have a new id.
        let what = Redelivery::new(&name, &payload, is_durable.then_some(id));
        let is_handled = match read {
            Ok(mut letter) => self.open_guarded(&mut *letter, what).await?,
            Err(why) => {
                self.reject(what, why);
                false
            }
        };
        self.rollback.protect_change(begun);
        if !is_handled {
            // A periodic timer would fail in the same way at every tick.
            self.instance.ctx().timers().cancel(id);
        }
        // An outage is not work of the timer, and must not postpone its next tick by as long again.
        let took = self.now().since(begun.max(self.activation.gate.opened_at()));
        (self.has_rung, self.messages_first_until) = (true, self.now() + took);
        if took >= LONG_TICK {
            tokio::task::yield_now().await;
            self.now = None;
        }
        Ok(())
    }

    /// Notifies the actor of changes to the actors that it watches.
    pub(super) async fn notify_of_changes(&mut self) -> Result<(), End> {
        if self.expects_panic() {
            self.keep_restore_point().await?;
        }
        let now = self.activation.gate.now();
        let changes = self.instance.ctx().watches().changes(now);
        if self.instance.ctx().watches().take_late_baseline() {
            self.checkpoints.amend(now);
        }
        for mut change in changes {
            let of = change.of.to_string();
            let what = Redelivery::new("on_change", of.as_bytes(), std::mem::discriminant(&change.change));
            self.open_guarded(&mut change, what).await?;
            if self.draining.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Notifies the actor that reliable messages did not arrive.
    pub(super) async fn notify_of_undelivered(&mut self, mut undelivered: Undelivered) -> Result<(), End> {
        let to = undelivered.to.to_string();
        let what = Redelivery::new("on_undelivered", to.as_bytes(), ());
        self.open_guarded(&mut undelivered, what).await.map(drop)
    }

    /// Runs the handler, unless it has panicked too often in a row on this message. Returns whether it ran.
    async fn open_guarded(&mut self, letter: &mut dyn Envelope, what: Redelivery<'_>) -> Result<bool, End> {
        let panics = self.activation.restarts().panics_of(what.key);
        if panics >= MAX_PANICS_PER_MESSAGE {
            match self.activation.keeps_checkpoints() {
                true => self.activation.restarts().note_dead_letter(what.key),
                false => self.activation.restarts().forget(what.key),
            }
            self.reject(what, CallError::executed(Reason::Panicked(format!("{panics} times"))));
            return Ok(false);
        }
        let handled = self.open(letter, false).await;
        match &handled {
            Err(End::Panicked(_)) => self.activation.restarts().note_panic_of(what.key),
            Ok(()) if panics > 0 => {
                self.activation.restarts().forget(what.key);
                // Otherwise a later tick could undo this one and reset the count, again and again.
                self.request_checkpoint();
            }
            _ => {}
        }
        handled.map(|()| true)
    }

    /// Records a dead letter whose sender is the actor itself.
    fn reject(&mut self, Redelivery { name, payload, .. }: Redelivery<'_>, why: CallError) {
        let (message, payload) = (name.to_owned(), payload.to_vec().into());
        let me = self.instance.ctx().reliable().me().clone();
        self.dead_letter(&me, ReliableMessage { seq: 0, after: 0, message, payload, is_ask: false }, why);
        self.rollback.expose();
        self.request_checkpoint();
    }

    fn request_checkpoint(&mut self) {
        self.checkpoints.want();
        self.fast_path = FastPath::default();
    }
}
