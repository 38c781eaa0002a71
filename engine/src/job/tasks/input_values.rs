//! Fetches the values of the handles in a task's input when the task reads them.
//!
//! A task that reads its handles in order also gets the following ones, in a window that doubles with each read.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;
use tokio::sync::oneshot;

use crate::error::{CallError, Reason};
use crate::job::scheduler::messages::ValueRef;
use crate::job::tasks::attempt::{Cancellation, TaskAttempt};
use crate::job::tasks::context::ContextError;
use crate::job::values;
use crate::peer::Peer;
use crate::util::lock::lock;

/// The limits on the values that are fetched before the task asks for them.
const READ_AHEAD_VALUES: usize = 16;
const READ_AHEAD_BYTES: u64 = 32 << 20;
/// How often a task that waits for a value checks whether it should stop.
const CANCELLATION_CHECK: Duration = Duration::from_millis(20);

type Arrival = oneshot::Receiver<Result<Vec<u8>, CallError>>;

#[derive(Default)]
pub(super) struct InputValues {
    /// The values that were fetched before the task started, because it cannot block.
    pub(super) fetched: BTreeMap<ValueRef, Arc<Vec<u8>>>,
    /// Set if the task may block, at its first read.
    on_demand: Option<HandleOrder>,
    /// Fails the attempt even if the task ignores the error, because its result would lack a part of its input.
    pub(super) failure: Option<ContextError>,
}

struct HandleOrder {
    handles: Vec<ValueRef>,
    /// Empty until the first read that is out of order.
    positions: HashMap<ValueRef, usize>,
    /// The position after the last read, and how many values are fetched from there on.
    next: usize,
    window: usize,
    ahead: BTreeMap<usize, Arrival>,
}

enum ValueSource {
    Memory(Vec<u8>),
    Cluster(Arrival),
}

/// The timeout of a `waiting` attempt pauses until the value has arrived, even if the task stops polling for it.
fn start_fetch(peer: &Peer, value: &ValueRef, waiting: Option<Arc<TaskAttempt>>) -> Arrival {
    let ((mut sender, arrival), own, value) = (oneshot::channel(), peer.clone(), value.clone());
    // The task may be blocking a thread of the program's runtime.
    peer.job_host().spawn_control(async move {
        let _pause = waiting.as_deref().map(TaskAttempt::pause_timeout);
        let outcome = tokio::select! {
            biased;
            () = sender.closed() => return,
            outcome = values::get(&own, &value) => outcome,
        };
        drop(sender.send(outcome));
    });
    arrival
}

impl HandleOrder {
    fn position_of(&mut self, value: &ValueRef) -> Option<usize> {
        if self.handles.get(self.next) == Some(value) {
            return Some(self.next);
        }
        if self.positions.is_empty() {
            self.positions.extend(self.handles.iter().cloned().enumerate().map(|(at, handle)| (handle, at)));
        }
        self.positions.get(value).copied()
    }

    fn begin_read(&mut self, peer: &Peer, value: &ValueRef) -> Option<ValueSource> {
        let at = self.position_of(value)?;
        let started = self.ahead.remove(&at);
        if at == self.next && at > 0 {
            self.window = (2 * self.window).clamp(1, READ_AHEAD_VALUES);
        } else {
            self.window = 0;
        }
        self.next = at + 1;
        if let Some(bytes) = started.is_none().then(|| values::get_cached(peer, value)).flatten() {
            return Some(ValueSource::Memory(bytes));
        }
        let arrival = started.unwrap_or_else(|| start_fetch(peer, value, None));
        // Several threads of a task read almost in order.
        self.ahead.retain(|other, _| other.abs_diff(at) <= READ_AHEAD_VALUES);
        let mut bytes: u64 = self.ahead.keys().map(|other| self.handles[*other].len).sum();
        for (other, handle) in self.handles.iter().enumerate().skip(self.next).take(self.window) {
            if let Entry::Vacant(slot) = self.ahead.entry(other) {
                bytes = bytes.saturating_add(handle.len);
                if bytes > READ_AHEAD_BYTES {
                    break;
                }
                slot.insert(start_fetch(peer, handle, None));
            }
        }
        Some(ValueSource::Cluster(arrival))
    }
}

struct Unparker(Thread);

impl Wake for Unparker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl TaskAttempt {
    /// Returns the value of a handle in the task's input, and blocks while that is fetched.
    pub(super) fn read_input(&self, value: &ValueRef) -> Result<Arc<Vec<u8>>, ContextError> {
        let unknown = || {
            ContextError::permanent(
                "a task can read only the handles in its input, and an async one with `fetch_on_demand` reads none; \
                 put the handle there, or use `Task::fetch`",
            )
        };
        let Some(inputs) = &self.blocking_inputs else {
            return lock(&self.data).inputs.fetched.get(value).cloned().ok_or_else(unknown);
        };
        // This serializes the input, which is the user's code.
        let is_first = lock(&self.data).inputs.on_demand.is_none();
        let handles = if is_first { inputs.handles(self.task()) } else { vec![] };
        let first =
            || HandleOrder { handles, positions: HashMap::new(), next: 0, window: 0, ahead: BTreeMap::new() };
        let source =
            lock(&self.data).inputs.on_demand.get_or_insert_with(first).begin_read(&self.peer, value);
        match source.ok_or_else(unknown)? {
            ValueSource::Memory(bytes) => Ok(Arc::new(bytes)),
            ValueSource::Cluster(arrival) => self.wait_for(arrival).map(Arc::new),
        }
    }

    fn wait_for(&self, arrival: Arrival) -> Result<Vec<u8>, ContextError> {
        let waker = Waker::from(Arc::new(Unparker(thread::current())));
        let mut arrival = pin!(tokio::task::coop::unconstrained(arrival));
        let _waiting = self.pause_timeout();
        loop {
            if let Poll::Ready(outcome) = arrival.as_mut().poll(&mut Context::from_waker(&waker)) {
                return self.receive(outcome.ok());
            }
            thread::park_timeout(CANCELLATION_CHECK);
            // In a shutdown, the task must get to its next save.
            if matches!(self.cancellation(), Some(Cancellation::Revoked | Cancellation::CallsLost)) {
                ContextError::unless_cancelled(self)?;
            }
        }
    }

    pub(super) async fn fetch(self: &Arc<Self>, value: &ValueRef) -> Result<Vec<u8>, ContextError> {
        match values::get_cached(&self.peer, value) {
            Some(bytes) => Ok(bytes),
            None => self.receive(start_fetch(&self.peer, value, Some(self.clone())).await.ok()),
        }
    }

    /// There is no outcome if the peer has stopped.
    fn receive(&self, outcome: Option<Result<Vec<u8>, CallError>>) -> Result<Vec<u8>, ContextError> {
        let outcome = outcome.unwrap_or_else(|| Err(CallError::not_executed(Reason::Shutdown)));
        let note = |error: &ContextError| lock(&self.data).inputs.failure = Some(error.clone());
        outcome.map_err(ContextError::of_value).inspect_err(note)
    }
}
