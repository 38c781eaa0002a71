//! How an activation begins, and what follows when its loop ends.

use futures_util::FutureExt;
use std::convert::Infallible;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::actor::activation::ActivationState;
use crate::actor::api::Actor;
use crate::actor::context::{Context, ContextCore};
use crate::actor::host::HostEnvironment;
use crate::actor::inline_execution::OwnTask;
use crate::actor::instance::{ActorInstance, TypedInstance};
use crate::actor::later::Callers;
use crate::actor::mailbox::{Mailbox, MailboxItem, MailboxReceiver};
use crate::actor::reliable::state::ReliableState;
use crate::actor::reply::dropping;
use crate::actor::run_loop::{Beginning, End, First, RunningActor};
use crate::actor::saver::Saver;
use crate::actor::timers::Timers;
use crate::actor::watches::WatchList;
use crate::error::{CallError, Reason};
use crate::task::panic_text;

/// Closed once a loop has ended or was dropped, on whatever thread it was polled last.
pub(super) type LoopEnded = oneshot::Receiver<Infallible>;

/// What a new activation takes over from the one before it on this host.
#[derive(Default)]
pub(super) struct Inherited {
    /// The new loop begins when that has ended, so that the two never run side by side.
    pub(super) ended: Option<LoopEnded>,
    /// Both ends of its mailbox, if it ended with a panic: what waits there waits on.
    pub(super) mailbox: Option<(Arc<Mailbox>, Box<MailboxReceiver>)>,
}

/// What an activation begins with besides the state.
pub(super) struct ActivationStart {
    /// The number of the checkpoint that was restored.
    pub(super) seq: u64,
    pub(super) reliable: ReliableState,
    pub(super) timers: Timers,
    pub(super) watches: WatchList,
    pub(super) callers: Option<Arc<Callers>>,
    pub(super) first: Option<First>,
}

/// An activation that runs.
pub(super) struct Launched {
    pub(super) door: Arc<Mailbox>,
    pub(super) task: AbortHandle,
    pub(super) ended: LoopEnded,
}

/// State that was decoded, whatever its type.
pub(super) trait Revived: Send {
    fn with_context(self: Box<Self>, core: ContextCore) -> Box<dyn ActorInstance>;
}

impl<A: Actor> Revived for A {
    fn with_context(self: Box<Self>, core: ContextCore) -> Box<dyn ActorInstance> {
        Box::new(TypedInstance { actor: *self, ctx: Context::new(core) })
    }
}

pub(super) fn launch(
    revived: Box<dyn Revived>,
    environment: &HostEnvironment,
    activation: Arc<ActivationState>,
    ActivationStart { seq, reliable, timers, watches, callers, first }: ActivationStart,
    from: Inherited,
) -> Launched {
    let (door, queue) = from.mailbox.map(|(door, queue)| (door, *queue)).unwrap_or_else(|| {
        let (mailbox, inbox) = Mailbox::new(Arc::clone(activation.kind.table()));
        (Arc::new(mailbox), inbox)
    });
    let core = ContextCore::new(
        Arc::clone(&activation),
        (environment.outside)(),
        (reliable, timers, watches),
        callers,
    );
    let saver = Arc::clone(&environment.saver);
    let start = Beginning { instance: revived.with_context(core), seq, first };
    let running = RunningActor::new(start, Arc::clone(&activation), queue, Arc::clone(&saver));
    let (runs, ended) = oneshot::channel();
    let runs = supervise(running, Arc::clone(&activation), saver, from.ended, runs);
    let runtime = activation.kind.runtime.as_ref().unwrap_or(&environment.runtime);
    // Callers poll the loop too, so it is monitored instead of its task.
    let runs = environment.runtime.panics().clone().watch(runs);
    let task = runtime.spawn_unmonitored(OwnTask::new(Arc::clone(&activation), runs));
    Launched { door, task, ended }
}

/// An async function would keep two of each argument, for as long as the actor lives.
#[expect(clippy::manual_async_fn)]
fn supervise(
    mut running: RunningActor,
    activation: Arc<ActivationState>,
    saver: Arc<dyn Saver>,
    mut before: Option<LoopEnded>,
    runs: oneshot::Sender<Infallible>,
) -> impl Future<Output = ()> + Send {
    async move {
        if let Some(before) = &mut before {
            // Nothing is ever sent.
            let _ = before.await;
        }
        let end = AssertUnwindSafe(running.run()).catch_unwind().await;
        let end = end.unwrap_or_else(|panic| End::Panicked(panic_text(&*panic)));
        activation.end();
        if let Some((wait, text)) = conclude(end, running, &activation, &*saver) {
            crate::debug!(actor = %activation.id, epoch = %activation.epoch, ?wait, "restarts");
            tokio::time::sleep(wait).await;
            saver.restart(&activation.id, activation.epoch, text);
        }
        drop(runs);
    }
}

/// What follows when a loop has ended. After what time its actor is to run again, and why, if so.
fn conclude(
    end: End,
    running: RunningActor,
    activation: &ActivationState,
    saver: &dyn Saver,
) -> Option<(Duration, String)> {
    match end {
        End::Panicked(text) => {
            let unknown = CallError::unknown(Reason::Panicked(text.clone()));
            if let Some(queue) = dismantle(running, &unknown) {
                activation.park(Box::new(queue));
            }
            let wait = activation.note_panic(&text);
            if !activation.restarts().exceeds(activation.policy.max_restarts) {
                return Some((wait, text));
            }
            saver.fail(&activation.id, activation.epoch, text);
        }
        End::Stopped => {
            // Callers that wait for a deferred reply would retry after `HostGone`, and might create the actor again.
            dropping(true, || refuse(running, Reason::Stopped));
            saver.stop(&activation.id, activation.epoch);
        }
        End::NotCreated => {
            dropping(true, || refuse(running, Reason::Stopped));
            saver.cancel_creation(&activation.id, activation.epoch);
        }
        End::Finished(finished, seq) => {
            refuse(running, Reason::HostGone);
            // Nobody listens any more if the peer gave up on a graceful leave.
            let _ = finished.send(seq);
        }
        End::Unwritable(text) => {
            refuse(running, Reason::HostGone);
            return Some((activation.note_panic(&text), text));
        }
        End::Superseded => refuse(running, Reason::HostGone),
        End::Retired => refuse(running, Reason::Retired),
    }
    None
}

/// Answers everything that waits.
fn refuse(mut running: RunningActor, reason: Reason) {
    let inbox = running.take_final_inbox();
    if let Some(queue) = dismantle(running, &CallError::unknown(reason.clone())) {
        // The destructor of a message may panic.
        let refuse_all = || {
            queue.drain().for_each(|item| match item {
                // The first attempt may have timed out while the last handler ran.
                MailboxItem::Batch(batch) => batch.confirm_duplicates(&inbox),
                letter @ MailboxItem::Letter(_) => letter.refuse(CallError::not_executed(reason.clone())),
            })
        };
        drop(catch_unwind(AssertUnwindSafe(refuse_all)));
    }
}

/// Drops the state, whose own `Drop` may panic; the mailbox goes with it then.
fn dismantle(running: RunningActor, unknown: &CallError) -> Option<MailboxReceiver> {
    catch_unwind(AssertUnwindSafe(|| running.into_queue(unknown))).ok()
}
