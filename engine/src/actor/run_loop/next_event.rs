//! What an actor's loop does next.

use std::pin::Pin;
use std::task::{Context as Task, Poll};
use tokio::sync::oneshot;
use tokio::task::coop::has_budget_remaining;

use super::side_waker::SideWaker;
use crate::actor::mailbox::MailboxItem;
use crate::actor::reliable::sender::Returned;
use crate::actor::run_loop::checkpointing::unanswered;
use crate::actor::run_loop::{Finished, RunningActor};
use crate::actor::saver::SaveError;
use crate::clock::Mono;

/// Small, because each message goes this way: what is rare is on the heap.
pub(super) enum NextEvent {
    Item(MailboxItem),
    /// One more message of the batch at hand.
    Reliable,
    /// The time of a message to itself has come.
    Timer,
    /// An actor that is watched may have changed.
    Rung,
    Returned(Box<Returned>),
    Saved(Result<(), SaveError>),
    Finish(Finished),
    Tick,
    Gone,
}

/// `until` where no moment is known.
const NEVER: Mono = Mono(u64::MAX);

/// Until when there is nothing to look at but messages, unless something else [wakes](SideWaker) the loop. Whatever
/// it does that may matter ends this.
#[derive(Default)]
pub(super) struct FastPath {
    until: Mono,
}

impl RunningActor {
    /// Messages first: what else there is, is looked at only if it may be there.
    pub(super) fn poll_next(&mut self, task: &mut Task<'_>) -> Poll<NextEvent> {
        let is_own = self.side.as_ref().is_some_and(|side| side.wakes(task.waker()));
        let next = if is_own && self.is_on_fast_path() {
            self.queue
                .poll_next(task, self.activation.inline.number())
                .map(|item| item.map_or(NextEvent::Gone, NextEvent::Item))
        } else {
            self.finish_wakes &= is_own;
            let side = SideWaker::of(self.side.take(), task.waker());
            side.clear();
            let next = self.look_around(&mut Task::from_waker(side.waker()), task);
            self.side = Some(side);
            next
        };
        let next = match next {
            Poll::Ready(NextEvent::Gone) if self.must_wait_for_subscriptions() => Poll::Pending,
            next => next,
        };
        if next.is_pending() {
            self.now = None;
        }
        next
    }

    /// Whether there is nothing to look at but messages.
    pub(super) fn is_on_fast_path(&mut self) -> bool {
        // Before the time is read: mostly neither is asked for before a look around.
        self.fast_path.until > Mono(0)
            && self.now() < self.fast_path.until
            && !self.activation.is_to_end()
            && self.side.as_ref().is_some_and(|side| !side.has_come())
    }

    /// `side` is whom all but the mailbox wakes.
    fn look_around(&mut self, side: &mut Task<'_>, task: &mut Task<'_>) -> Poll<NextEvent> {
        self.fast_path = FastPath::default();
        // Whoever asks for the end says so first, and wakes whom this has told: most looks need not touch it.
        if !self.finish_wakes || self.activation.is_to_end() {
            // Without budget nobody is told.
            let is_told = has_budget_remaining();
            // An error means that the host let go of this activation, and that it is being aborted.
            if let Some(Ok(finished)) = poll_once(&mut self.finish, side) {
                return Poll::Ready(NextEvent::Finish(finished));
            }
            self.finish_wakes = is_told;
        }
        if let Some(result) = poll_once(&mut self.saving, side) {
            return Poll::Ready(NextEvent::Saved(result.unwrap_or_else(|_| Err(unanswered()))));
        }
        if let Poll::Ready(returned) = self.instance.ctx().reliable().poll_returned(side) {
            return Poll::Ready(NextEvent::Returned(Box::new(returned)));
        }
        let stalled = self.instance.ctx().reliable().stalls_until(|| self.activation.gate.now());
        // Replies that wait are bounded like the mailbox: past that, messages wait there.
        let is_full = self.checkpoints.waiting() >= self.queue.beside().capacity;
        let is_closed = is_full || stalled.is_some() || self.draining.is_some();
        // One that is to end here finds its durable timers where it goes on.
        let rings_at =
            self.instance.ctx().timers().fires_at().filter(|_| !is_closed && self.finishing.is_none());
        let paused_until = self.outbox_wait.as_ref().map_or(Mono(0), |wait| wait.timers_paused_until);
        let rings_at = rings_at.map(|at| at.max(paused_until));
        let is_timer_due = rings_at.is_some_and(|at| at <= self.now());
        // An alarm in the past would fire on every poll, and use up the task's budget before the mailbox is read.
        let alarm = self.alarm_at(stalled, rings_at.filter(|_| !is_timer_due));
        if let Some(at) = alarm {
            let now = self.now();
            if self.alarm.poll(at, now, side).is_ready() {
                return Poll::Ready(NextEvent::Tick);
            }
        }
        if is_closed {
            return self.poll_rejecting(task);
        }
        // After one to itself it is the turn of others, if there are any: a timer that is set anew each time must not
        // keep them out.
        let rings_last = std::mem::take(&mut self.has_rung);
        if is_timer_due && !rings_last && self.now() >= self.messages_first_until {
            return Poll::Ready(NextEvent::Timer);
        }
        if self.instance.ctx().watches().poll_changes(side).is_ready() {
            return Poll::Ready(NextEvent::Rung);
        }
        if self.batch.is_some() {
            return Poll::Ready(NextEvent::Reliable);
        }
        let item = self.queue.poll_next(task, self.activation.inline.number());
        if !is_timer_due {
            self.fast_path = FastPath { until: alarm.unwrap_or(NEVER) };
        } else if item.is_pending() {
            if has_budget_remaining() {
                return Poll::Ready(NextEvent::Timer);
            }
            // Without budget the mailbox only appears to be empty. Yield, and check it again.
            self.has_rung = rings_last;
            task.waker().wake_by_ref();
        }
        item.map(|item| item.map_or(NextEvent::Gone, NextEvent::Item))
    }

    /// When there is something to do that only the time brings.
    fn alarm_at(&mut self, stalled: Option<Mono>, rings_at: Option<Mono>) -> Option<Mono> {
        let finishing = self.finishing.as_ref().map(|(_, until)| *until);
        let (due, retries) = (self.checkpoints.due_at(), self.draining.and_then(|stop| stop.lingers_until));
        let alarms = [due, self.instance.ctx().reliable().wakes_at(), stalled, finishing, rings_at, retries];
        alarms.into_iter().flatten().min()
    }
}

/// The answer, if it is there; the receiver is used up then.
fn poll_once<T>(
    receiver: &mut Option<oneshot::Receiver<T>>,
    task: &mut Task<'_>,
) -> Option<Result<T, oneshot::error::RecvError>> {
    let Poll::Ready(answer) = Pin::new(receiver.as_mut()?).poll(task) else { return None };
    *receiver = None;
    Some(answer)
}
