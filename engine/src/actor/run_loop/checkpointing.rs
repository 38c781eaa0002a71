//! An actor's checkpoints: when one is due, what it holds, and what leaves once it is durable.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

use crate::actor::codec::CodecError;
use crate::actor::policy::Outbox;
use crate::actor::read_back::{EncodeWork, WrittenState};
use crate::actor::run_loop::{End, RunningActor};
use crate::actor::saver::{NewCheckpoint, SaveError, Saver};
use crate::clock::{Mono, millis};
use crate::error::{CallError, Reason};
use crate::limits::{
    DEFAULT_CHECKPOINT_INTERVAL, EAGER_CHECKPOINT_DELAY, FAILING_CHECKPOINTS_SHARE, FAILING_CHECKPOINTS_TOLD,
};
use crate::protocol::event::Event;
use crate::task::{self, run_blocking};
use crate::util::rope::Rope;

/// Encoding blocks the actor. Barriers then leave it this multiple of that time to handle messages.
const BARRIER_PAUSE_FACTOR: u32 = 4;
/// A few quick failures in a row are normal while a peer dies or joins, and lose nothing. They are not worth a warning.
const FAILURES_BEFORE_WARNING: u32 = 4;
/// A failed attempt that took this long is worth one.
const SLOW_FAILURE: Duration = Duration::from_secs(5);
/// After this time, a state that cannot be encoded is no longer expected to recover.
const LASTING_FAILURE: Duration = Duration::from_secs(10);

/// What is known of checkpoints that cannot be written.
pub(super) struct Failing {
    since: Mono,
    told: Mono,
}

/// Gets a state on a thread where that may take long, and saves it then. If its activation has ended meanwhile, the log
/// refuses it.
fn save_later(
    saver: Arc<dyn Saver>,
    work: EncodeWork,
    checkpoint: NewCheckpoint,
) -> oneshot::Receiver<Result<(), SaveError>> {
    let (done, wait) = oneshot::channel();
    task::spawn(async move {
        let written = run_blocking(work).await;
        let result = match written {
            Ok(Ok(bytes)) => {
                let saved = saver.save(NewCheckpoint { bytes, ..checkpoint }).await;
                saved.unwrap_or_else(|_| Err(unanswered()))
            }
            Ok(Err(error)) => Err(SaveError::Codec(error.to_string())),
            Err(error) => Err(SaveError::Failed(error.to_string())),
        };
        drop(done.send(result));
    });
    wait
}

impl RunningActor {
    pub(super) fn is_due(&mut self) -> bool {
        let due = self.checkpoints.due_at();
        due.is_some_and(|at| at == Mono(0) || at <= self.now())
    }

    /// The last message came, or sent others, reliably: a checkpoint is to hold that soon.
    pub(super) fn note_reliable(&mut self) {
        self.checkpoints.note_reliable();
        let by = self.soon();
        self.checkpoints.want_by(by);
    }

    /// The last message sent others reliably. What left at once needs no checkpoint to arrive: after a failure it is
    /// sent again.
    pub(super) fn note_sent(&mut self) {
        self.activation.note_drained(false);
        match self.instance.ctx().reliable().mode() {
            Outbox::Held => self.note_reliable(),
            Outbox::Eager => {
                self.checkpoints.note_reliable();
                self.checkpoints.want_by(self.activation.gate.now() + DEFAULT_CHECKPOINT_INTERVAL);
            }
        }
    }

    pub(super) fn soon(&mut self) -> Mono {
        match self.instance.ctx().reliable().mode() {
            Outbox::Held => Mono(0),
            Outbox::Eager if self.instance.ctx().reliable().is_holding(self.checkpoints.durable()) => Mono(0),
            Outbox::Eager => self.activation.gate.now() + EAGER_CHECKPOINT_DELAY,
        }
    }

    /// Takes a checkpoint. Whoever waits for one that cannot be encoded is told; whether it is encoded already.
    pub(super) async fn take(&mut self, is_urgent: bool) -> Result<bool, End> {
        // Without a lease nothing is written, so nothing is serialized either.
        self.activation.clear().await?;
        self.now = None;
        (self.taken_at, self.is_to_write_anew) = (self.activation.gate.now(), false);
        let (state, sessions) = match self.encode() {
            Ok(taken) => taken,
            Err(error) => {
                self.cannot_encode(&error.to_string());
                return Ok(false);
            }
        };
        let now = self.activation.gate.now();
        let pause = now.since(self.taken_at) * BARRIER_PAUSE_FACTOR;
        self.barriers_wait_until = now + pause.min(DEFAULT_CHECKPOINT_INTERVAL);
        self.activation.clear().await?;
        self.unwritable = None;
        let times_age = self.instance.ctx().age_by(self.taken_at);
        let ages_by = [times_age, self.instance.ctx().reliable().sweeps_by()].into_iter().flatten().min();
        self.checkpoints.ages_by(ages_by);
        let (seq, is_written) = (self.checkpoints.take(), matches!(state, WrittenState::Now(_)));
        self.submit(seq, state, sessions, is_urgent);
        Ok(is_written)
    }

    /// Encodes the state, and everything else that a checkpoint holds.
    pub(super) fn encode(&mut self) -> Result<(WrittenState, Rope), CodecError> {
        let state = match self.as_created.take() {
            Some(bytes) => WrittenState::Now(bytes.into()),
            None => {
                let (limit, gate) = (self.saver.longest_state(), &self.activation.gate);
                let saver = self.saver.clone();
                let spare = move |expected| saver.spare_buffer(expected);
                let actor = self.instance.state();
                match actor.take_snapshot()? {
                    Some(snapshot) => {
                        WrittenState::Later(self.proof.write_later(actor.check(), snapshot, limit, spare))
                    }
                    None => self.proof.write(actor, limit, || gate.now(), spare)?,
                }
            }
        };
        let sessions = self.instance.ctx().save()?;
        self.rollback.encoded(self.proof.last_bytes().saturating_add(sessions.len()));
        Ok((state, sessions))
    }

    /// Starts to save checkpoint number `seq`.
    pub(super) fn submit(&mut self, seq: u64, state: WrittenState, sessions: Rope, is_urgent: bool) {
        let checkpoint = NewCheckpoint {
            actor: self.activation.id.clone(),
            epoch: self.activation.epoch,
            seq,
            kind_version: self.activation.kind.version(),
            bytes: vec![],
            sessions,
            copies: self.activation.policy.copies,
            is_urgent,
        };
        self.saving = Some(match state {
            WrittenState::Now(bytes) => self.saver.save(NewCheckpoint { bytes, ..checkpoint }),
            WrittenState::Later(work) => save_later(self.saver.clone(), work, checkpoint),
        });
    }

    /// Why the state cannot be encoded, if that has been so for [`LASTING_FAILURE`].
    pub(super) fn lasting_codec_error(&self) -> Option<CallError> {
        let (_, why) = self.unwritable.as_ref()?;
        let is_lasting = self.activation.gate.now().since(self.failing.as_ref()?.since) >= LASTING_FAILURE;
        is_lasting.then(|| CallError::executed(Reason::Codec(why.to_string())))
    }

    fn note_failure(&self, why: Option<&str>) {
        self.saver.note_failure(&self.activation.id, self.activation.epoch, why);
    }

    fn cannot_encode(&mut self, error: &str) {
        self.unwritable = Some((self.checkpoints.next_number(), error.into()));
        self.activation.note_encoding_error(Some(error));
        self.note_failure(Some(&format!("its state cannot be encoded: {error}")));
        let now = self.activation.gate.now();
        self.checkpoints.failed(now);
        // What takes long in vain is not to take up the actor's time.
        self.checkpoints.rest_until(now + now.since(self.taken_at) * FAILING_CHECKPOINTS_SHARE);
        self.checkpoints.fail_waiting(&CallError::executed(Reason::Codec(format!("checkpoint: {error}"))));
        let failing = self.failing.get_or_insert(Failing { since: now, told: Mono(0) });
        if failing.told == Mono(0) || now.since(failing.told) >= FAILING_CHECKPOINTS_TOLD {
            failing.told = now;
            crate::warn!(
                actor = %self.activation.id, %error,
                advice = "the actor runs without checkpoints and cannot move; change the representation of \
                 that part of the state, or make the state smaller",
                "the state cannot be encoded"
            );
            let since_ms = millis(now.since(failing.since));
            let (actor, why) = (self.activation.id.clone(), error.to_owned());
            self.instance.ctx().reliable().tell(Event::CheckpointsFail { actor, why, since_ms });
        }
    }

    pub(super) async fn saved(&mut self, result: Result<(), SaveError>) -> Result<(), End> {
        match result {
            Ok(()) => {
                if self.checkpoints.saved() {
                    self.activation.restarts().progressed();
                }
                self.saved_at = self.taken_at;
                if !self.checkpoints.is_dirty() {
                    // The checkpoint has delayed no change, so a pause would only slow down a sequential caller.
                    self.barriers_wait_until = Mono(0);
                }
                self.activation.note_saved(self.checkpoints.is_dirty().then_some(self.taken_at));
                if self.failing.is_some() || self.unsaved > 0 {
                    self.note_failure(None);
                }
                (self.failing, self.unsaved) = (None, 0);
                self.activation.note_encoding_error(None);
                self.instance.ctx().reliable().mark_pending();
            }
            Err(SaveError::Fenced) => return Err(End::Superseded),
            Err(SaveError::Codec(_)) if self.proof.may_try_again() => {
                self.checkpoints.failed(self.activation.gate.now());
                self.is_to_write_anew = true;
            }
            Err(SaveError::Codec(error)) => self.cannot_encode(&error),
            Err(SaveError::Failed(error)) => {
                self.unsaved = self.unsaved.saturating_add(1);
                self.note_failure(Some(&error));
                let is_slow = self.activation.gate.now().since(self.taken_at) >= SLOW_FAILURE;
                if self.unsaved.is_power_of_two() && (self.unsaved >= FAILURES_BEFORE_WARNING || is_slow) {
                    crate::warn!(
                        actor = %self.activation.id, %error,
                        advice = "the actor keeps running, and earlier checkpoints are intact; look for \
                         peers that are down, slow disks or stalled transfers",
                        "a checkpoint failed; retrying"
                    );
                } else {
                    crate::debug!(actor = %self.activation.id, %error, "a checkpoint will be retried");
                }
                self.checkpoints.failed(self.activation.gate.now());
            }
        }
        self.release().await
    }

    /// Lets out what a durable checkpoint holds.
    pub(super) async fn release(&mut self) -> Result<(), End> {
        while let Some(reply) = self.checkpoints.pop_durable() {
            self.activation.clear().await?;
            self.release_when_subscribed(reply);
        }
        Ok(())
    }

    /// Waits for the checkpoint that is under way.
    pub(super) async fn settle(&mut self) -> Result<(), End> {
        if let Some(saving) = self.saving.take() {
            let result = saving.await.unwrap_or_else(|_| Err(unanswered()));
            self.saved(result).await?;
        }
        Ok(())
    }

    /// Durable timers and waiting callers have less time left than the newest checkpoint says. For the next activation,
    /// that is a change.
    pub(super) fn note_age(&mut self) {
        let now = self.activation.gate.now();
        let ages = self.instance.ctx().timers().age_by(now).is_some()
            || self.instance.ctx().late().is_some_and(|late| late.is_owing());
        if !self.checkpoints.is_dirty() && now > self.saved_at && ages {
            self.checkpoints.changed(|| now);
        }
    }

    /// Why no checkpoint can hold the state as it is now. If one can, it is under way.
    pub(super) async fn cannot_be_written(&mut self) -> Result<Option<Box<str>>, End> {
        self.settle().await?;
        let is_same =
            self.unwritable.as_ref().is_some_and(|(next, _)| *next == self.checkpoints.next_number());
        let is_known = is_same && self.checkpoints.retry_at() > Some(self.activation.gate.now());
        while self.checkpoints.is_dirty() && !is_known && !self.take(true).await? {
            self.settle().await?;
            if !std::mem::take(&mut self.is_to_write_anew) {
                break;
            }
        }
        Ok(self.unwritable.as_ref().map(|(_, why)| why.clone()))
    }

    /// Saves until all is durable. It tries for as long as the host lets it: give the wait for it a
    /// deadline, and stop the activation then. Why that is in vain, if the state cannot be encoded.
    pub(super) async fn flush(&mut self) -> Result<Option<Box<str>>, End> {
        loop {
            self.settle().await?;
            if !self.checkpoints.is_dirty() {
                return Ok(None);
            }
            if let Some(at) = self.checkpoints.retry_at() {
                tokio::time::sleep(at.since(self.activation.gate.now())).await;
            }
            if !self.take(true).await? {
                self.settle().await?;
                if let Some((_, why)) = &self.unwritable {
                    return Ok(Some(why.clone()));
                }
            }
        }
    }
}

pub(super) fn unanswered() -> SaveError {
    SaveError::Failed("no answer".to_owned())
}
