//! One activation of an actor, as its loop and its host both see it.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::oneshot;

use crate::actor::inline_execution::InlineExecution;
use crate::actor::kind::Kind;
use crate::actor::lease_gate::{Gate, LeaseWait, Retired};
use crate::actor::mailbox::MailboxReceiver;
use crate::actor::policy::{CheckpointPolicy, Policy};
use crate::actor::restart_backoff::RestartBackoff;
use crate::actor::run_loop::Finished;
use crate::clock::Mono;
use crate::id::{ActorId, Epoch};
use crate::util::lock::lock;

/// Observes every poll of a handler. Test harnesses use it to check which host executes an actor (invariant 3).
#[doc(hidden)]
pub trait Observer: Send + Sync + 'static {
    /// A handler is about to be polled.
    fn on_poll_begin(&self, actor: &ActorId, epoch: Epoch);
    /// The poll has returned.
    fn on_poll_end(&self, actor: &ActorId, epoch: Epoch);
}

/// How an activation is asked to end.
#[derive(Default)]
struct Exit {
    /// Until that was used.
    request: Option<oneshot::Sender<Finished>>,
    /// Why it went on all the same.
    why_not: Option<Box<str>>,
}

pub(crate) struct ActivationState {
    pub(super) id: ActorId,
    pub(super) epoch: Epoch,
    pub(super) kind: Kind,
    pub(super) policy: Policy,
    pub(super) gate: Arc<Gate>,
    pub(super) observer: Option<Arc<dyn Observer>>,
    pub(super) restarts: Arc<Mutex<RestartBackoff>>,
    pub(super) inline: InlineExecution,
    halted: AtomicBool,
    ending: AtomicBool,
    over: AtomicBool,
    exit: Mutex<Exit>,
    parked: Mutex<Option<Box<MailboxReceiver>>>,
    /// Since when there have been changes that no checkpoint holds; 0 if there are none.
    unsaved_since: AtomicU64,
    /// When the current handler started; 0 between handlers.
    handling_since: AtomicU64,
    /// Whether no reliable message waits in its outbox.
    drained: AtomicBool,
    /// Why the state could not be encoded, unless a checkpoint has become durable since.
    encoding_error: Mutex<Option<Box<str>>>,
}

impl ActivationState {
    pub(super) fn new(
        (id, epoch, kind): (ActorId, Epoch, Kind),
        gate: Arc<Gate>,
        observer: Option<Arc<dyn Observer>>,
        restarts: Arc<Mutex<RestartBackoff>>,
        inline: InlineExecution,
    ) -> Self {
        let policy = kind.effective_policy();
        let (halted, ending, over) = <(AtomicBool, AtomicBool, AtomicBool)>::default();
        let (exit, parked) = <(Mutex<Exit>, Mutex<_>)>::default();
        let unsaved_since = AtomicU64::new(0);
        Self {
            id,
            epoch,
            kind,
            policy,
            gate,
            observer,
            restarts,
            inline,
            halted,
            ending,
            over,
            exit,
            parked,
            unsaved_since,
            handling_since: AtomicU64::new(0),
            drained: AtomicBool::new(false),
            encoding_error: Mutex::default(),
        }
    }

    /// Invariant 3: from here on no poll of a handler begins, however many messages the loop's
    /// current poll could still take. The caller aborts the task as well.
    pub(super) fn halt(&self) {
        self.halted.store(true, Ordering::Release);
        self.over.store(true, Ordering::Release);
        drop(self.take_parked());
    }

    pub(super) fn is_halted(&self) -> bool {
        self.halted.load(Ordering::Acquire)
    }

    /// What the loop is to hear when it should end by itself.
    pub(super) fn listen_for_exit(&self) -> oneshot::Receiver<Finished> {
        let (request, requested) = oneshot::channel();
        self.exit().request = Some(request);
        requested
    }

    /// Asks the loop to end by itself: it looks for that before every message. None if it was asked before.
    pub(super) fn ask_to_end(&self) -> Option<oneshot::Receiver<u64>> {
        let mut exit = self.exit();
        let request = exit.request.take()?;
        // That was the last time.
        exit.why_not = None;
        drop(exit);
        let (finished, wait) = oneshot::channel();
        self.ending.store(true, Ordering::Release);
        request.send(finished).ok()?;
        Some(wait)
    }

    /// The loop goes on: nobody else could. It may be asked again.
    pub(super) fn stay(&self, why: Box<str>) -> oneshot::Receiver<Finished> {
        self.ending.store(false, Ordering::Release);
        self.exit().why_not = Some(why);
        self.listen_for_exit()
    }

    /// Whether it did not end when it was asked to.
    pub(super) fn stays(&self) -> bool {
        self.exit().why_not.is_some()
    }

    /// Why it did not end when it was asked to, once.
    pub(super) fn why_it_stayed(&self) -> Option<Box<str>> {
        self.exit().why_not.take()
    }

    fn exit(&self) -> MutexGuard<'_, Exit> {
        lock(&self.exit)
    }

    #[inline]
    pub(super) fn is_to_end(&self) -> bool {
        self.ending.load(Ordering::Acquire)
    }

    /// The loop has ended by itself.
    pub(super) fn end(&self) {
        self.over.store(true, Ordering::Release);
    }

    #[inline]
    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// Leaves the mailbox for the activation that follows a panic.
    pub(super) fn park(&self, mailbox: Box<MailboxReceiver>) {
        *lock(&self.parked) = Some(mailbox);
    }

    pub(super) fn take_parked(&self) -> Option<Box<MailboxReceiver>> {
        lock(&self.parked).take()
    }

    /// How long the restart after this panic has to wait.
    pub(super) fn note_panic(&self, text: &str) -> Duration {
        self.kind.counters().panics.fetch_add(1, Ordering::Relaxed);
        let mut restarts = self.restarts();
        restarts.note_text(text);
        restarts.panicked(self.gate.now())
    }

    pub(super) fn note_encoding_error(&self, error: Option<&str>) {
        *lock(&self.encoding_error) = error.map(Box::from);
    }

    /// Describes the bug that keeps this actor from saving any work, as a relative clause.
    pub(super) fn defect(&self) -> Option<String> {
        let panic = self
            .restarts()
            .repeating_panic(|| self.gate.now())
            .map(|text| format!("which keeps panicking: {text}"));
        panic.or_else(|| {
            Some(format!("whose state cannot be encoded: {}", lock(&self.encoding_error).as_ref()?))
        })
    }

    /// The [defect](Self::defect), if reliable messages wait in this actor's outbox.
    pub(super) fn sender_defect(&self) -> Option<String> {
        if self.is_drained() { None } else { self.defect() }
    }

    pub(super) fn restarts(&self) -> MutexGuard<'_, RestartBackoff> {
        lock(&self.restarts)
    }

    /// The state has changed for the first time since a checkpoint was taken.
    pub(super) fn note_change(&self, now: Mono) {
        if self.keeps_checkpoints() && !self.is_unsaved() {
            self.unsaved_since.store(now.0, Ordering::Relaxed);
        }
    }

    /// A checkpoint is durable. Since when there are changes that it does not hold, if there are any.
    pub(super) fn note_saved(&self, unsaved_since: Option<Mono>) {
        self.unsaved_since.store(unsaved_since.map_or(0, |since| since.0), Ordering::Relaxed);
    }

    /// Whether there are changes that no checkpoint holds.
    pub(super) fn is_unsaved(&self) -> bool {
        self.unsaved_since.load(Ordering::Relaxed) != 0
    }

    /// For how long there have been changes that no checkpoint holds. Only of kinds that are saved by the clock: others
    /// may rightly wait for long.
    pub(super) fn unsaved_for(&self) -> Duration {
        match (&self.policy.checkpoint, self.unsaved_since.load(Ordering::Relaxed)) {
            (CheckpointPolicy::Every(_), since) if since != 0 => self.gate.now().since(Mono(since)),
            _ => Duration::ZERO,
        }
    }

    #[inline]
    pub(super) fn note_handling(&self, since: Option<Mono>) {
        self.handling_since.store(since.map_or(0, |since| since.0), Ordering::Relaxed);
    }

    /// When the current handler started, if one is running.
    pub(super) fn handling_since(&self) -> Option<Mono> {
        let since = self.handling_since.load(Ordering::Relaxed);
        (since != 0 && !self.is_over()).then_some(Mono(since))
    }

    pub(super) fn note_drained(&self, is_drained: bool) {
        self.drained.store(is_drained, Ordering::Release);
    }

    pub(super) fn is_drained(&self) -> bool {
        self.drained.load(Ordering::Acquire)
    }

    pub(super) fn keeps_checkpoints(&self) -> bool {
        self.policy.checkpoint != CheckpointPolicy::Never
    }

    /// [`ActivationState::clear`] where nothing has to be waited for.
    #[inline]
    pub(super) fn is_clear(&self) -> Option<Mono> {
        let now = self.gate.now();
        (!self.halted.load(Ordering::Acquire) && self.gate.is_open_at(now)).then_some(now)
    }

    /// The outlet: what the actor did leaves only while it may still act. Waits for the lease if it
    /// lapsed; never returns once halted (the task is being aborted). The moment at which a lease was held.
    pub(super) async fn clear(&self) -> Result<Mono, Retired> {
        loop {
            if self.halted.load(Ordering::Acquire) {
                std::future::pending::<()>().await;
            }
            if let Some(now) = self.is_clear() {
                return Ok(now);
            }
            self.gate.wait_open().await?;
        }
    }
}

/// One message's turn: polled only while a lease is held, under the observer's eyes, and not at all once halted.
///
/// Shut out, it keeps the future as it is and polls it again when the gate opens. Once the gate is retired it ends
/// with [`Retired`], noticed at its next poll; the future is dropped with it.
pub(super) struct MessageTurn<'a, F> {
    activation: &'a ActivationState,
    /// A moment that was read just now. No poll of a handler came between.
    now: Option<Mono>,
    inner: F,
    waiting: Option<LeaseWait<'a>>,
}

impl<'a, F: Future + Unpin> MessageTurn<'a, F> {
    pub(super) fn new(activation: &'a ActivationState, now: Mono, inner: F) -> Self {
        Self { activation, now: Some(now), inner, waiting: None }
    }
}

impl<F: Future<Output: From<Retired>> + Unpin> Future for MessageTurn<'_, F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let activation = this.activation;
        if activation.gate.is_shut_at(this.now.take().unwrap_or_else(|| activation.gate.now()))
            && let Err(retired) = ready!(activation.gate.poll_shut(&mut this.waiting, cx))
        {
            return Poll::Ready(retired.into());
        }
        this.waiting = None;
        if activation.halted.load(Ordering::Acquire) {
            return Poll::Pending;
        }
        let Some(observer) = &activation.observer else { return Pin::new(&mut this.inner).poll(cx) };
        observer.on_poll_begin(&activation.id, activation.epoch);
        let poll = Pin::new(&mut this.inner).poll(cx);
        observer.on_poll_end(&activation.id, activation.epoch);
        poll
    }
}
