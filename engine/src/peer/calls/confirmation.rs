//! Finds out whether the effects of plain calls have become durable. `scope` decides for which calls that is needed.
//!
//! The calls that one activation has received are confirmed in groups. A *barrier* follows them through the mailbox,
//! and is acknowledged when a checkpoint includes everything before it. If the actor's epoch is still the same after
//! that, the activation that acknowledged the barrier is the one that received the calls.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};

use crate::actor::Mode;
use crate::error::CallError;
use crate::id::{ActorId, Epoch, Incarnation};
use crate::limits::{DEFAULT_CALL_DEADLINE, DEFAULT_CHECKPOINT_INTERVAL, DELIVERY_DEADLINE};
use crate::peer::calls::Calls;
use crate::peer::calls::escalation::EscalationCause;
use crate::peer::calls::scope::{CallLog, CallLossCause, LostCalls};
use crate::peer::own_process::waits::{LONG_HANDLER_ADVICE, WaitCause};
use crate::protocol::reliable::{
    BatchExtension, MessageSource, Receipt, ReliableBatch, ReliableMessage, note_failed_delivery,
};
use crate::protocol::state::State;
use crate::report::BlockerKind;
use crate::util::backoff::backoff;
use crate::util::blob::Blob;
use crate::util::lock::lock;
use crate::util::watch;

/// Calls that no scope waits for yet are confirmed too, because a failure puts all unconfirmed calls in doubt. The
/// delay is at least [`DEFAULT_CHECKPOINT_INTERVAL`], and this multiple of the previous confirmation's duration.
const DELAY_FACTOR: u32 = 4;
/// The upper limit of that delay.
const LONGEST_DELAY: Duration = Duration::from_secs(30);
/// Calls count as lost when their actor has had no live host for this long.
const HOST_TIMEOUT: Duration = DEFAULT_CALL_DEADLINE;
/// A wait is logged after this time, and one peer logs each warning at most once per interval.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
const BARRIERS_IN_FLIGHT: usize = 1024;

/// Calls to one activation that one barrier confirms.
pub(super) struct CallGroup {
    pub(super) id: u64,
    actor: ActorId,
    epoch: Epoch,
    /// Whether a message of the group may still be in the mailbox.
    has_tell: AtomicBool,
    logs: Mutex<Vec<Weak<CallLog>>>,
    is_wanted: Notify,
    outcome: watch::WatchSender<Option<Result<(), LostCalls>>>,
}

impl CallGroup {
    /// Starts the confirmation as soon as possible.
    pub(super) fn expedite(&self) {
        self.is_wanted.notify_one();
    }

    pub(super) async fn outcome(&self) -> Result<(), LostCalls> {
        let mut outcomes = self.outcome.subscribe();
        let outcome = outcomes.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        outcome.unwrap_or_else(|| Err(self.lost(CallLossCause::HostLoss)))
    }

    pub(super) fn lost(&self, cause: CallLossCause) -> LostCalls {
        LostCalls { actor: self.actor.clone(), cause, is_suspect: false }
    }

    /// `None` if the work that made the calls has ended.
    fn wait_cause(&self) -> Option<WaitCause> {
        lock(&self.logs).iter().any(|log| log.strong_count() > 0).then(|| {
            WaitCause::new(
                BlockerKind::Call,
                format!("a checkpoint of {}, which tasks have called", self.actor),
                LONG_HANDLER_ADVICE,
            )
        })
    }

    fn resolve(&self, outcome: Result<(), LostCalls>) {
        let logs = std::mem::take(&mut *lock(&self.logs));
        logs.iter().filter_map(Weak::upgrade).for_each(|log| log.resolve(self, &outcome));
        self.outcome.send_replace(Some(outcome));
    }
}

/// The activations that this peer is confirming calls to. Each has one task, and the group that new calls join.
type OpenGroups = BTreeMap<(ActorId, Epoch), Option<Arc<CallGroup>>>;

/// The confirmations of one peer.
pub(crate) struct Confirmations {
    calls: Weak<Calls>,
    open: Mutex<OpenGroups>,
    next_id: AtomicU64,
    barriers: Semaphore,
    wait_warned_at: Mutex<Option<Instant>>,
    unsaved_warned_at: Mutex<Option<Instant>>,
}

impl Confirmations {
    pub(crate) fn new(calls: Weak<Calls>) -> Self {
        let (open, next_id, wait_warned_at, unsaved_warned_at) = Default::default();
        let barriers = Semaphore::new(BARRIERS_IN_FLIGHT);
        Self { calls, open, next_id, barriers, wait_warned_at, unsaved_warned_at }
    }

    /// Records a call whose effect is not known to be durable. `epoch` must have been read before the call was sent.
    pub(crate) fn record(&self, log: &Arc<CallLog>, actor: &ActorId, epoch: Epoch, mode: Mode) {
        let mut open = lock(&self.open);
        let mut has_task = true;
        let slot = open.entry((actor.clone(), epoch)).or_insert_with(|| {
            has_task = false;
            None
        });
        let group = slot.get_or_insert_with(|| {
            Arc::new(CallGroup {
                id: self.next_id.fetch_add(1, Ordering::Relaxed),
                actor: actor.clone(),
                epoch,
                has_tell: AtomicBool::new(false),
                logs: Mutex::default(),
                is_wanted: Notify::new(),
                outcome: watch::WatchSender::new(None),
            })
        });
        group.has_tell.fetch_or(mode == Mode::Tell, Ordering::Relaxed);
        if log.add(group) {
            lock(&group.logs).push(Arc::downgrade(log));
        }
        drop(open);
        if !has_task && let Some(calls) = self.calls.upgrade() {
            calls.own.spawn(calls.clone().confirm_groups((actor.clone(), epoch)));
        }
    }

    /// The open group of an activation. Without one, the activation's task must end.
    fn next_group(&self, activation: &(ActorId, Epoch)) -> Option<Arc<CallGroup>> {
        let mut open = lock(&self.open);
        let group = open.get(activation)?.clone();
        if group.is_none() {
            open.remove(activation);
        }
        group
    }

    /// Makes later calls join a new group.
    fn close_group(&self, activation: &(ActorId, Epoch)) {
        lock(&self.open).get_mut(activation).and_then(Option::take);
    }

    /// Returns whether a warning is due.
    fn is_warning_due(warned_at: &Mutex<Option<Instant>>) -> bool {
        let mut warned_at = lock(warned_at);
        if warned_at.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return false;
        }
        *warned_at = Some(Instant::now());
        true
    }

    fn warn_of_wait(&self, actor: &ActorId, waited: Duration) {
        if Self::is_warning_due(&self.wait_warned_at) {
            crate::warn!(
                %actor, ?waited,
                advice = "their results and progress are held back while the actor is busy or there is no \
                 majority; check `standin status` and the log of the actor's host",
                "tasks are waiting for a checkpoint of an actor that they called"
            );
        }
    }

    fn warn_of_unsaved_state(&self, actor: &ActorId, why: &CallError) {
        let why = &why.reason;
        if Self::is_warning_due(&self.unsaved_warned_at) {
            crate::alert!(
                %actor, %why,
                advice = "the job's result may be wrong if the actor fails; fix the error, or use \
                 `CheckpointPolicy::Never` if the state need not survive",
                "an actor cannot be saved, so a failure would undo tasks' calls"
            );
        }
    }
}

/// What has become of the state that a group's calls changed.
enum StateFate {
    /// The activation that received them has it, or a successor to which it was handed over.
    Kept {
        life: u64,
        epoch: Epoch,
        has_live_host: bool,
    },
    /// The actor was stopped, so there is no state left that a failure could roll back.
    Stopped,
    Lost(LostCalls),
}

/// A batch that changes nothing. Message 0 precedes every sender's first one, so the receiver treats it as a duplicate,
/// and acknowledges it when its current state is durable, or with an error if that state stays impossible to encode.
fn barrier(actor: &ActorId, life: u64, timed_out_ms: u64) -> ReliableBatch {
    let duplicate = ReliableMessage {
        seq: 0,
        after: 0,
        message: String::new(),
        payload: Blob::from(vec![]),
        is_ask: false,
    };
    ReliableBatch {
        from: MessageSource::Actor { id: actor.clone(), life },
        to: actor.clone(),
        life,
        answered: 0,
        items: vec![duplicate],
        extension: BatchExtension { timed_out_ms, ..BatchExtension::default() },
    }
}

impl Calls {
    /// Confirms the calls to the actors of a process that is about to leave, and escalates further ones.
    pub(crate) async fn confirm_calls_to(&self, host: Incarnation) {
        loop {
            let mut open = lock(&self.confirmations.open).clone();
            open.retain(|(actor, _), _| self.own.state(|s| s.actors.line(actor)?.host) == Some(Some(host)));
            if open.is_empty() {
                return;
            }
            for ((actor, _), group) in open {
                self.scopes.escalations.start(&actor, EscalationCause::UnstableActor, Duration::ZERO);
                group.iter().for_each(|group| group.expedite());
            }
            sleep(self.own.timing.heartbeat / 4).await;
        }
    }

    /// Confirms the groups of one activation, one at a time.
    async fn confirm_groups(self: Arc<Self>, activation: (ActorId, Epoch)) {
        let mut changes = self.hosting.actor_watchers.listen(&activation.0);
        let host = self.own.state(|s| s.actors.line(&activation.0)?.host).flatten();
        let mut delay = DEFAULT_CHECKPOINT_INTERVAL;
        while let Some(group) = self.confirmations.next_group(&activation) {
            tokio::select! {
                biased;
                () = group.is_wanted.notified() => {}
                // A rollback must be noticed before a stop of the actor can hide it.
                _ = changes.recv() => {}
                () = sleep(delay) => {}
            }
            self.confirmations.close_group(&activation);
            let started = Instant::now();
            let warn = async {
                let wait = self.own.waits.track();
                loop {
                    sleep(WARNING_INTERVAL).await;
                    wait.set(group.wait_cause());
                    self.confirmations.warn_of_wait(&group.actor, started.elapsed());
                }
            };
            let outcome = tokio::select! {
                biased;
                outcome = self.confirm_group(&group, host, &mut changes) => outcome,
                outcome = warn => outcome,
            };
            group.resolve(outcome);
            delay = (started.elapsed() * DELAY_FACTOR).clamp(DEFAULT_CHECKPOINT_INTERVAL, LONGEST_DELAY);
        }
    }

    /// `host` is the process that received the calls.
    async fn confirm_group(
        &self,
        group: &CallGroup,
        host: Option<Incarnation>,
        changes: &mut mpsc::Receiver<()>,
    ) -> Result<(), LostCalls> {
        let (mut acknowledged, mut away_since, mut failures) = (None, None, 0_u32);
        // Whether this peer has just caught up with the leader.
        let mut is_current = false;
        let mut timed_out_ms = 0;
        loop {
            let (life, epoch, has_live_host) = match self.fate(group, host) {
                StateFate::Kept { life, epoch, has_live_host } => (life, epoch, has_live_host),
                StateFate::Stopped => return Ok(()),
                StateFate::Lost(lost) => return Err(lost),
            };
            away_since = (!has_live_host).then(|| away_since.unwrap_or_else(Instant::now));
            let is_overdue = away_since.is_some_and(|since| since.elapsed() >= HOST_TIMEOUT);
            if acknowledged == Some(epoch) || is_overdue {
                if is_current {
                    return if acknowledged == Some(epoch) {
                        Ok(())
                    } else {
                        Err(group.lost(CallLossCause::HostLoss))
                    };
                }
                is_current = self.reads.catch_up(Instant::now() + DEFAULT_CALL_DEADLINE).await.is_ok();
                if !is_current {
                    sleep(self.own.timing.heartbeat).await;
                }
                continue;
            }
            is_current = false;
            let exchange = async {
                let turn = self.confirmations.barriers.acquire().await;
                let started = Instant::now();
                let mut delivery = pin!(self.deliver(barrier(&group.actor, life, timed_out_ms), false));
                // An extended timeout must not delay the barriers of other actors.
                let early = timeout(DELIVERY_DEADLINE, &mut delivery).await;
                drop(turn);
                let receipt = if let Ok(receipt) = early { receipt } else { delivery.await };
                if let Receipt::Durable(replies) = &receipt
                    && let Some(Err(why)) = replies.get(&0)
                {
                    self.confirmations.warn_of_unsaved_state(&group.actor, why);
                }
                let is_durable = matches!(receipt, Receipt::Durable(_));
                if !is_durable {
                    note_failed_delivery(&mut timed_out_ms, started.elapsed());
                    sleep(backoff((self.own.timing.heartbeat / 8, self.own.timing.lease), failures)).await;
                }
                is_durable
            };
            let is_durable = tokio::select! {
                biased;
                is_durable = exchange => is_durable,
                _ = changes.recv() => false,
            };
            acknowledged = is_durable.then_some(epoch);
            failures = failures.saturating_add(1);
        }
    }

    fn fate(&self, group: &CallGroup, host: Option<Incarnation>) -> StateFate {
        let Some(applied) = self.own.applied() else {
            return StateFate::Lost(group.lost(CallLossCause::HostLoss));
        };
        applied.read_with_hand_overs(|state: &State, hand_overs| {
            let line = state.actors.line(&group.actor);
            let Some(line) = line.filter(|line| line.life <= group.epoch.0 && !line.stopping()) else {
                return StateFate::Stopped;
            };
            // A hand-over keeps the effects of all handled messages, but may drop those that are still queued.
            let may_follow = !group.has_tell.load(Ordering::Relaxed);
            if line.epoch == group.epoch
                || (may_follow && hand_overs.follow(&group.actor, group.epoch) == line.epoch)
            {
                let has_live_host = line.host.is_some_and(|host| state.is_up(host));
                return StateFate::Kept { life: line.life, epoch: line.epoch, has_live_host };
            }
            StateFate::Lost(group.lost(match line.host == host {
                true if !line.actor().whole => CallLossCause::Panic,
                false if host.is_some_and(|host| state.is_up(host)) => CallLossCause::Move,
                _ => CallLossCause::HostLoss,
            }))
        })
    }
}
