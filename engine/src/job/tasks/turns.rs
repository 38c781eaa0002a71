//! Concurrent stages return to the program in the order in which the scheduler decided them.
//!
//! Branches of the program then continue in the same order in every process, including one that replays the program,
//! so the stages that they start next get the same numbers.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, try_join_all};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::job::JobError;
use crate::job::tasks::reader::{StageStanding, standing};
use crate::peer::Peer;
use crate::peer::job_host::ProgramTask;
use crate::util::lock::lock;

/// The interval at which a waiting stage checks that the program still polls the earlier ones.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The program has stopped polling a stage in another tokio task if a wakeup has had no effect for this long.
const UNPOLLED_AFTER: Duration = Duration::from_secs(5);
/// How often a stage yields so that its own tokio task polls the others, however deeply they are nested.
const PROBE_YIELDS: usize = 4;

/// What is known about a stage's position in the order of decisions.
#[derive(Debug, Clone, Copy)]
enum TurnPosition {
    AtLeast(u64),
    Exactly(u64),
}

type PositionQuery = Shared<BoxFuture<'static, Result<TurnPosition, JobError>>>;

/// The stages of one process that are in progress.
#[derive(Default)]
pub(super) struct TurnTable {
    stages: Mutex<BTreeMap<u64, Arc<TurnEntry>>>,
    next_id: AtomicU64,
    /// All positions below this number are durably assigned.
    decided: AtomicU64,
}

struct TurnEntry {
    key: Mutex<String>,
    state: Mutex<TurnState>,
    /// Signals that the stage has returned, or that its position has changed.
    changed: Notify,
}

struct TurnState {
    position: TurnPosition,
    /// Whether the stage itself has set the position. Otherwise a retry of its failed tasks may have changed it.
    is_settled: bool,
    /// The request that all waiting stages share.
    query: Option<PositionQuery>,
    /// The number of futures through which the program awaits the stage.
    awaits: usize,
    poller: Option<(ProgramTask, Waker)>,
    /// When it was woken without being polled since.
    probed_at: Option<Instant>,
}

/// A stage's place in the table, until it is dropped.
pub(super) struct Turn {
    table: Arc<TurnTable>,
    id: u64,
    entry: Arc<TurnEntry>,
}

impl TurnTable {
    pub(super) fn enter(self: &Arc<Self>, key: &str) -> Turn {
        self.insert(key, TurnPosition::AtLeast(0))
    }

    pub(super) fn known_decisions(&self) -> u64 {
        self.decided.load(Ordering::Acquire)
    }

    /// Holds back no stage until this one has ended.
    pub(super) fn enter_last(self: &Arc<Self>, key: &str) -> Turn {
        self.insert(key, TurnPosition::Exactly(u64::MAX))
    }

    /// Holds back all stages while a loop finds out which of its stages comes next.
    pub(super) fn enter_first(self: &Arc<Self>) -> Turn {
        self.insert("", TurnPosition::Exactly(0))
    }

    fn insert(self: &Arc<Self>, key: &str, position: TurnPosition) -> Turn {
        let is_settled = matches!(position, TurnPosition::Exactly(_));
        let state = Mutex::new(TurnState {
            position,
            is_settled,
            query: None,
            awaits: 0,
            poller: None,
            probed_at: None,
        });
        let entry = Arc::new(TurnEntry { key: Mutex::new(key.to_owned()), state, changed: Notify::new() });
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        lock(&self.stages).insert(id, entry.clone());
        Turn { table: self.clone(), id, entry }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        lock(&self.table.stages).remove(&self.id);
    }
}

struct AwaitGuard<'a>(&'a TurnEntry);

impl Drop for AwaitGuard<'_> {
    fn drop(&mut self) {
        lock(&self.0.state).awaits -= 1;
        self.0.changed.notify_waiters();
    }
}

impl TurnEntry {
    /// Asks the scheduler for the position, if it may be before `own`.
    async fn locate(&self, table: &TurnTable, peer: &Peer, own: u64) -> Result<(), JobError> {
        let query = {
            let mut state = lock(&self.state);
            if !matches!(state.position, TurnPosition::AtLeast(bound) if bound < own) {
                return Ok(());
            }
            let ask = || {
                let (peer, key, decided) =
                    (peer.clone(), lock(&self.key).clone(), table.decided.load(Ordering::Acquire));
                let position = async move {
                    Ok(match standing(&peer, &key).await? {
                        StageStanding::Archived(position) => TurnPosition::Exactly(position),
                        StageStanding::Decided(position) if position < decided => {
                            TurnPosition::Exactly(position)
                        }
                        _ => TurnPosition::AtLeast(decided),
                    })
                };
                position.boxed().shared()
            };
            state.query.get_or_insert_with(ask).clone()
        };
        let position = query.await?;
        let mut state = lock(&self.state);
        state.query.take_if(|query| query.peek().is_some());
        if let TurnPosition::AtLeast(_) = state.position {
            state.position = position;
        }
        Ok(())
    }

    /// The position, if the program awaits this stage and it may be before `own`.
    fn position_before(&self, own: u64) -> Option<TurnPosition> {
        let state = lock(&self.state);
        let (TurnPosition::AtLeast(position) | TurnPosition::Exactly(position)) = state.position;
        (state.awaits > 0 && position < own).then_some(state.position)
    }

    fn settle(&self, position: u64) {
        let mut state = lock(&self.state);
        state.position = TurnPosition::Exactly(position);
        state.is_settled = true;
        self.changed.notify_waiters();
    }

    fn forget_position(&self) {
        let mut state = lock(&self.state);
        if !state.is_settled {
            state.position = TurnPosition::AtLeast(0);
        }
    }

    /// Wakes the stage, to see whether the program still polls it.
    fn probe(&self) {
        let mut state = lock(&self.state);
        state.probed_at.get_or_insert_with(Instant::now);
        let waker = state.poller.as_ref().map(|(_, waker)| waker.clone());
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Whether a probe has had no effect, as in a `FuturesUnordered` whose consumer is busy with another stage.
    fn is_unpolled(&self) -> bool {
        let state = lock(&self.state);
        let is_here = state.poller.as_ref().is_some_and(|(task, _)| *task == ProgramTask::current());
        state.probed_at.is_some_and(|at| is_here || at.elapsed() >= UNPOLLED_AFTER)
    }
}

impl Turn {
    pub(super) fn rekey(&self, key: &str) {
        key.clone_into(&mut lock(&self.entry.key));
        self.entry.forget_position();
    }

    /// Runs `work`, and lets other stages see that the program awaits this one.
    pub(super) async fn awaiting<T>(&self, work: impl Future<Output = T>) -> T {
        lock(&self.entry.state).awaits += 1;
        let (_guard, mut work) = (AwaitGuard(&self.entry), pin!(work));
        poll_fn(|context| {
            let mut state = lock(&self.entry.state);
            state.poller = Some((ProgramTask::current(), context.waker().clone()));
            state.probed_at = None;
            drop(state);
            work.as_mut().poll(context)
        })
        .await
    }

    fn others_before(&self, own: u64) -> Vec<(TurnPosition, Arc<TurnEntry>)> {
        let stages = lock(&self.table.stages);
        let others = stages.iter().filter(|(id, _)| **id != self.id);
        others.filter_map(|(_, entry)| Some((entry.position_before(own)?, entry.clone()))).collect()
    }

    /// Waits until all awaited stages that were decided before this one have returned. `position` is this stage's
    /// position in that order, if it is known already.
    pub(super) async fn wait(&self, peer: &Peer, mut position: Option<u64>) -> Result<(), JobError> {
        if position.is_none() && !self.others_before(u64::MAX).is_empty() {
            let key = lock(&self.entry.key).clone();
            position = standing(peer, &key).await?.position();
        }
        let Some(own) = position else { return Ok(()) };
        self.table.decided.fetch_max(own.saturating_add(1), Ordering::AcqRel);
        self.entry.settle(own);
        loop {
            let others = self.others_before(own);
            if others.is_empty() {
                return Ok(());
            }
            try_join_all(others.iter().map(|(_, entry)| entry.locate(&self.table, peer, own))).await?;
            let earlier = self.others_before(own);
            if earlier.is_empty() {
                return Ok(());
            }
            earlier.iter().for_each(|(_, entry)| entry.probe());
            sleep(Duration::from_millis(1)).await;
            for _ in 0..PROBE_YIELDS {
                tokio::task::yield_now().await;
            }
            let polled = self.others_before(own).into_iter().filter(|(_, entry)| !entry.is_unpolled());
            // A stage whose position is unknown comes first, and otherwise the one that returns last.
            let next = polled.max_by_key(|(position, _)| match position {
                TurnPosition::AtLeast(_) => u64::MAX,
                TurnPosition::Exactly(position) => *position,
            });
            match next {
                None => return Ok(()),
                Some((TurnPosition::AtLeast(_), _)) => {}
                Some((TurnPosition::Exactly(_), entry)) => {
                    let changed = entry.changed.notified();
                    if entry.position_before(own).is_some() && timeout(PROBE_INTERVAL, changed).await.is_err()
                    {
                        entry.forget_position();
                    }
                }
            }
        }
    }
}
