//! The loop of one activation: messages one at a time, and a checkpoint between two when it is due.

mod checkpointing;
mod creation;
mod inbound;
mod loop_timer;
mod next_event;
mod outbox_wait;
mod postponing;
mod redelivery;
mod rollback;
mod side_waker;
mod stopping;
mod subscriptions;

use bytes::Bytes;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::oneshot;

use self::checkpointing::Failing;
pub(crate) use self::creation::{Created, Creation};
use self::loop_timer::Alarm;
use self::next_event::{FastPath, NextEvent};
use self::outbox_wait::OutboxWait;
use self::rollback::Rollback;
use self::side_waker::SideWaker;
use self::stopping::StopRequest;
use crate::actor::activation::{ActivationState, MessageTurn};
use crate::actor::checkpoint_tracker::CheckpointTracker;
use crate::actor::context::Requests;
use crate::actor::instance::ActorInstance;
use crate::actor::lease_gate::Retired;
use crate::actor::mailbox::{After, Envelope, MailboxItem, MailboxReceiver};
use crate::actor::policy::Outbox;
use crate::actor::read_back::Proof;
use crate::actor::reliable::batch::InboundBatch;
use crate::actor::reply::Withheld;
use crate::actor::restored::Restored;
use crate::actor::saver::{SaveError, Saver};
use crate::clock::Mono;
use crate::error::CallError;
use crate::limits::FINISH_DEADLINE;

/// Told the number of the newest durable checkpoint once the activation has ended.
pub(super) type Finished = oneshot::Sender<u64>;

/// Why an activation ended by itself.
pub(super) enum End {
    Panicked(String),
    Stopped,
    /// The actor has failed before its first checkpoint.
    NotCreated,
    Finished(Finished, u64),
    /// It was to finish, and what came last can be in no checkpoint.
    Unwritable(String),
    /// A newer epoch exists, or the host let go of it.
    Superseded,
    Retired,
}

impl From<Retired> for End {
    fn from(Retired: Retired) -> Self {
        End::Retired
    }
}

/// What a loop begins with.
pub(super) struct Beginning {
    pub(super) instance: Box<dyn ActorInstance>,
    /// The number of the checkpoint that was restored.
    pub(super) seq: u64,
    pub(super) first: Option<First>,
}

/// What comes before any message.
pub(super) enum First {
    Restored(Restored),
    /// The checkpoint has other copies than the policy asks for.
    RestoredWithOtherCopies(Restored),
    Created(Creation),
}

pub(super) struct RunningActor {
    instance: Box<dyn ActorInstance>,
    first: Option<Box<First>>,
    activation: Arc<ActivationState>,
    queue: MailboxReceiver,
    /// The time, if it was read since a handler returned, or since anything else was done that may take long.
    now: Option<Mono>,
    fast_path: FastPath,
    /// Whom all but the mailbox wakes.
    side: Option<SideWaker>,
    /// What is left of the reliable messages that came last.
    batch: Option<InboundBatch>,
    /// How often a sender had to wait, because too many others live that are remembered.
    crowded: u32,
    /// Set while an actor that has asked to stop waits for what it sent to arrive.
    draining: Option<StopRequest>,
    finish: Option<oneshot::Receiver<Finished>>,
    /// Whether that wakes this task already.
    finish_wakes: bool,
    /// Who waits for the end, and until when messages that wait are handled before it.
    finishing: Option<(Finished, Mono)>,
    saver: Arc<dyn Saver>,
    saving: Option<oneshot::Receiver<Result<(), SaveError>>>,
    /// Why the last checkpoint could not be encoded, and which message would have been the next one then.
    unwritable: Option<(u64, Box<str>)>,
    failing: Option<Failing>,
    /// Checkpoints in a row that nobody stored.
    unsaved: u32,
    /// When the newest checkpoint was begun, and the newest durable one; the activation at first.
    taken_at: Mono,
    saved_at: Mono,
    /// A barrier of plain calls causes no checkpoint before this time.
    barriers_wait_until: Mono,
    proof: Proof,
    /// The state as it is, if it was written by who created the actor.
    as_created: Option<Bytes>,
    /// The last one could not be read, but may be if it is written in another way.
    is_to_write_anew: bool,
    checkpoints: CheckpointTracker,
    alarm: Alarm,
    /// The last message was one to itself.
    has_rung: bool,
    /// Until this time, queued messages take precedence over timers: they get as much time as the last timer took.
    messages_first_until: Mono,
    rollback: Rollback,
    outbox_wait: Option<Box<OutboxWait>>,
    /// Replies that wait for subscriptions, each with the sequence number of the last one that it waits for.
    subscribing: VecDeque<(u64, Box<dyn Withheld>)>,
    /// The earliest time for another attempt to catch up with the leader.
    next_catch_up: Mono,
}

impl RunningActor {
    pub(super) fn new(
        Beginning { mut instance, seq, first }: Beginning,
        activation: Arc<ActivationState>,
        queue: MailboxReceiver,
        saver: Arc<dyn Saver>,
    ) -> Self {
        let (mut checkpoints, now) =
            (CheckpointTracker::new(activation.policy.checkpoint, seq), activation.gate.now());
        if matches!(first, Some(First::RestoredWithOtherCopies(_))) && activation.keeps_checkpoints() {
            checkpoints.amend(now);
        }
        let ctx = instance.ctx();
        checkpoints.ages_by(ctx.age_by(now));
        let finish = Some(activation.listen_for_exit());
        let rollback = Rollback::new(&activation.restarts());
        let outbox_wait = OutboxWait::after(&mut activation.restarts());
        let draining = ctx.reliable().is_closed().then_some(StopRequest::restored(now));
        activation.note_drained(ctx.reliable().is_drained());
        Self {
            instance,
            first: first.map(Box::new),
            activation,
            queue,
            now: None,
            fast_path: FastPath::default(),
            side: None,
            batch: None,
            crowded: 0,
            draining,
            finish,
            finish_wakes: false,
            finishing: None,
            saver,
            saving: None,
            unwritable: None,
            failing: None,
            unsaved: 0,
            taken_at: now,
            saved_at: now,
            barriers_wait_until: Mono(0),
            proof: Proof::default(),
            as_created: None,
            is_to_write_anew: false,
            checkpoints,
            alarm: Alarm::default(),
            has_rung: false,
            messages_first_until: Mono(0),
            rollback,
            outbox_wait,
            subscribing: VecDeque::new(),
            next_catch_up: Mono(0),
        }
    }

    pub(super) async fn run(&mut self) -> End {
        let Err(end) = self.turns().await;
        match end {
            End::Panicked(_) => Box::pin(self.save_after_panic()).await.err().unwrap_or(end),
            end => end,
        }
    }

    /// Drops the state, and returns the messages that wait.
    pub(super) fn into_queue(mut self, waiting: &CallError) -> MailboxReceiver {
        self.checkpoints.fail_waiting(waiting);
        self.subscribing.drain(..).for_each(|(_, reply)| reply.fail(waiting.clone()));
        self.queue
    }

    /// The time, read at most once between two handlers.
    fn now(&mut self) -> Mono {
        *self.now.get_or_insert_with(|| self.activation.gate.now())
    }

    async fn turns(&mut self) -> Result<Infallible, End> {
        match self.first.take().map(|first| *first) {
            Some(First::Restored(_) | First::RestoredWithOtherCopies(_))
                if self.draining.is_some() && self.instance.ctx().reliable().is_drained() => {}
            Some(First::Restored(restored) | First::RestoredWithOtherCopies(restored)) => {
                let resends = self.instance.ctx().reliable().unsettled();
                let played = self.play(&mut Restored { resends, ..restored }, false, false).await;
                self.activation.restarts().note_restore(matches!(played, Err(End::Panicked(_))));
                played?;
                if !self.instance.ctx().is_untouched() {
                    self.checkpoints.note_possible_change();
                }
            }
            // On the heap: this is done once, and takes more room than all that follows.
            Some(First::Created(creation)) => Box::pin(self.come_into_being(creation)).await?,
            None => {}
        }
        loop {
            if !self.is_on_fast_path() {
                self.activation.inline.end().await;
                self.before_next().await?;
                // Every wait outside a handler leads here. A time from before it would delay the alarm by its length.
                self.now = None;
            }
            match poll_fn(|task| self.poll_next(task)).await {
                NextEvent::Item(MailboxItem::Letter(mut letter)) => {
                    self.open(&mut *letter, false).await?;
                    if letter.as_any().is_some() {
                        self.queue.give_back(MailboxItem::Letter(letter));
                    }
                }
                NextEvent::Item(MailboxItem::Batch(batch)) if !self.activation.keeps_checkpoints() => {
                    Box::pin(self.refuse_without_checkpoints(batch)).await;
                }
                NextEvent::Item(MailboxItem::Batch(batch)) => self.begin(*batch),
                NextEvent::Reliable => self.next_reliable().await?,
                NextEvent::Rung => Box::pin(self.notify_of_changes()).await?,
                NextEvent::Timer => self.ring_if_room().await?,
                NextEvent::Returned(returned) => self.returned(*returned).await?,
                NextEvent::Saved(result) => self.saved(result).await?,
                NextEvent::Tick => {
                    self.alarm.clear();
                    self.instance.ctx().reliable().wake(self.activation.gate.now());
                }
                NextEvent::Gone => self.finish().await?,
                NextEvent::Finish(finished) => self.begin_end(finished).await?,
            }
        }
    }

    /// What is due between two messages.
    async fn before_next(&mut self) -> Result<(), End> {
        // Who has read what was durable already waits for nothing more.
        self.release().await?;
        if self.is_due() {
            self.take(self.checkpoints.is_urgent()).await?;
        } else if self.is_behind_policy() || self.rollback.has_protected_change() {
            self.keep_restore_point().await?;
        }
        if self.instance.ctx().reliable().has_pending_work() {
            self.activation.clear().await?;
            self.instance.ctx().reliable().run_jobs(self.checkpoints.durable());
        }
        self.end_if_drained().await?;
        let until = self.finishing.as_ref().map(|(_, until)| *until);
        if until.is_some_and(|until| until <= self.now()) {
            self.finish().await?;
        }
        Ok(())
    }

    /// Lets nothing more in, if the actor can be given away at all: what cannot be written exists only here.
    async fn begin_end(&mut self, finished: Finished) -> Result<(), End> {
        self.note_age();
        self.checkpoints.count_possible_change();
        if let Some(why) = self.cannot_be_written().await? {
            (self.finish, self.finish_wakes) = (Some(self.activation.stay(why)), false);
            return Ok(());
        }
        // Who calls from now on waits until the actor runs again, wherever that will be.
        self.queue.close();
        self.finishing = Some((finished, self.activation.gate.now() + FINISH_DEADLINE));
        Ok(())
    }

    /// No more messages: this activation ends, with a last checkpoint if that was asked for.
    async fn finish(&mut self) -> Result<(), End> {
        let Some((finished, _)) = self.finishing.take() else { return Err(End::Superseded) };
        match self.flush().await? {
            None => Err(End::Finished(finished, self.checkpoints.durable_seq())),
            Some(why) => Err(End::Unwritable(format!("the state cannot be encoded: {why}"))),
        }
    }

    fn open(
        &mut self,
        letter: &mut dyn Envelope,
        is_reliable: bool,
    ) -> impl Future<Output = Result<(), End>> + Send {
        self.play(letter, is_reliable, true)
    }

    /// A message that does not count is not worth a checkpoint by itself.
    async fn play(&mut self, letter: &mut dyn Envelope, is_reliable: bool, counts: bool) -> Result<(), End> {
        self.instance.ctx().begin(
            self.checkpoints.next_number(),
            is_reliable,
            self.checkpoints.is_unsettled(),
        );
        let begun = self.now();
        self.activation.note_handling(Some(begun));
        let after = {
            let opened = pin!(letter.open(&mut *self.instance));
            MessageTurn::new(&self.activation, begun, opened).await
        };
        self.activation.note_handling(None);
        let ctx = self.instance.ctx();
        self.now = ctx.take_cleared();
        if let Some(now) = self.now {
            self.activation.inline.note(now.since(begun));
        }
        let asked = ctx.take_requests();
        let has_read = matches!(after, After::Read(_));
        let mut is_on_fast_path = !asked.any && matches!(after, After::Done | After::Read(None));
        if (counts && !has_read) || asked.checkpoint || asked.sent {
            let now = || self.now.unwrap_or_else(|| self.activation.gate.now());
            if self.checkpoints.handled(now) {
                is_on_fast_path = false;
                self.activation.note_change(now());
                self.checkpoints.note_handler_time(begun);
            }
        }
        if !is_on_fast_path {
            self.fast_path = FastPath::default();
        }
        if counts && !is_reliable && matches!(after, After::Done | After::Unsettled(_)) {
            self.rollback.expose();
        }
        let is_saved = asked.checkpoint || matches!(after, After::Withheld(_));
        if is_saved {
            self.rollback.protect_change(begun);
        }
        match after {
            After::Done | After::Read(None) => {}
            After::Withheld(reply) | After::Read(Some(reply)) => self.checkpoints.withhold(reply, Mono(0)),
            After::Unsettled(reply) => self.checkpoints.withhold_until_settled(reply),
            After::Panicked(text) => return Err(End::Panicked(text)),
            After::Retired => return Err(End::Retired),
        }
        self.apply_requests(&asked);
        if asked.replied {
            self.reply_late(is_saved);
        }
        Ok(())
    }

    /// What the last handler gave to callers of earlier messages leaves as its own reply does.
    fn reply_late(&mut self, is_saved: bool) {
        let ctx = self.instance.ctx();
        let is_held = ctx.is_held() || (ctx.is_reliable() && ctx.reliable().mode() == Outbox::Held);
        let leaving = ctx.late().map(|callers| callers.leaving()).unwrap_or_default();
        for reply in leaving {
            match is_saved || is_held || reply.is_durable {
                true => self.checkpoints.withhold(Box::new(reply), Mono(0)),
                false => Box::new(reply).release(),
            }
        }
    }

    /// What the last handler asked for follows.
    #[inline]
    pub(super) fn apply_requests(&mut self, asked: &Requests) {
        if asked.checkpoint {
            self.checkpoints.want();
        }
        if asked.sent {
            self.note_sent();
        }
        if asked.stop {
            self.begin_stop();
        }
    }
}
