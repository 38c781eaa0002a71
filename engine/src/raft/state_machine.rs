//! The state machine: applies committed entries to the [`State`] that everybody reads.
//!
//! In openraft 0.10.0-alpha.37, which standin 0.1.1 and earlier use, a follower can apply entries before an earlier
//! snapshot that it has accepted. This module guards against that.

use futures_util::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftStateMachine};
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::id::{ActorId, RaftId};
use crate::limits::{EVENT_BACKLOG, MAX_SAVES_NOTED};
use crate::protocol::apply::{At, Changes, SavedActor};
use crate::protocol::command::{Command, Response};
use crate::protocol::event::Event;
use crate::protocol::proposal::Proposal;
use crate::protocol::quorum_probe::Voters;
use crate::protocol::savepoint::SavepointCut;
use crate::protocol::state::State;
#[cfg(feature = "testing")]
use crate::raft::apply_trace::{AppliedEntry, NextEntry};
use crate::raft::codec::decode;
use crate::raft::hand_overs::RecentHandOvers;
use crate::raft::log::index_after;
use crate::raft::snapshot::{EncodedState, SnapshotSlot, StateView};
use crate::raft::snapshot_pace::SnapshotPace;
use crate::raft::types::{LogId, RaftSnapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::store::Store;
use crate::task::run_blocking;
use crate::util::lock::lock;
use crate::util::merge::merge_in_turns;
use crate::util::watch;

/// The applied state, shared between consensus (which writes) and the peer (which reads).
pub(crate) struct Applied {
    inner: RwLock<AppliedState>,
    changes: Mutex<Noted>,
    /// See [`Noted::actors`].
    actors: Mutex<BTreeSet<ActorId>>,
    saved: Mutex<Saves>,
    index: watch::WatchSender<u64>,
    /// The newest entry that may have changed which process runs which actor.
    placed: watch::WatchSender<u64>,
    /// See [`Applied::places`].
    places: AtomicU64,
    /// See [`Applied::thinned`].
    thinned: AtomicU64,
    /// See [`Applied::changed`].
    changed: AtomicU64,
    /// See [`Applied::savepoint_cut`].
    cut: Mutex<Option<Arc<SavepointCut>>>,
    /// Kept once somebody has asked for it.
    #[cfg(feature = "testing")]
    trace: Mutex<Option<VecDeque<AppliedEntry>>>,
    /// Checkpoints that became the ones to restore from.
    #[cfg(feature = "testing")]
    saves: AtomicU64,
}

/// What has changed since somebody looked last.
#[derive(Default)]
pub(crate) struct Noted {
    /// Events, each with the log index that caused it.
    pub(crate) events: VecDeque<(u64, Event)>,
    pub(crate) actors: BTreeSet<ActorId>,
    pub(crate) members: bool,
    /// Those that have ended, or that another client has taken over.
    pub(crate) sessions: BTreeSet<u64>,
}

impl Noted {
    /// Drops the oldest events beyond the limit, those about single actors first: one entry can cause any number of
    /// them.
    fn limit_events(&mut self) {
        let mut excess = self.events.len().saturating_sub(EVENT_BACKLOG);
        if excess == 0 {
            return;
        }
        self.events.retain(|(_, event)| {
            let is_dropped =
                excess > 0 && matches!(event, Event::ActorLost { .. } | Event::ActorFailed { .. });
            excess -= usize::from(is_dropped);
            !is_dropped
        });
        self.events.drain(..excess);
    }
}

/// Which actors have newer checkpoints since somebody looked last.
#[derive(Default)]
pub(crate) struct Saves {
    /// By entry, in their order.
    pub(crate) list: Vec<Vec<SavedActor>>,
    count: usize,
    /// Whether there were too many to remember.
    pub(crate) some_are_missing: bool,
}

#[derive(Default, Clone)]
struct AppliedState {
    state: State,
    last: Option<LogId>,
    membership: StoredMembership,
    /// Not part of a snapshot.
    hand_overs: RecentHandOvers,
}

impl AppliedState {
    fn apply(&mut self, id: LogId, command: &Command) -> (Response, Changes) {
        let mut changes = Changes::default();
        self.last = Some(id);
        let at = At { index: id.index, term: *id.leader_id };
        let response = self.state.apply_with_voters(at, command, &self.voters(), &mut changes);
        self.hand_overs.note(command, &response);
        (response, changes)
    }

    fn voters(&self) -> Voters {
        let sets = self.membership.membership().get_joint_config().iter();
        sets.map(|set| set.iter().copied().map(RaftId).collect()).collect()
    }
}

impl Applied {
    fn new(inner: AppliedState) -> Arc<Self> {
        let last = inner.last.map_or(0, |id| id.index);
        let index = watch::WatchSender::new(last);
        // Whoever starts from a snapshot must look at everything once.
        let actors = inner.state.actors.ids().collect();
        let changes = Noted { members: true, ..Noted::default() };
        Arc::new(Self {
            inner: RwLock::new(inner),
            changes: Mutex::new(changes),
            actors: Mutex::new(actors),
            saved: Mutex::default(),
            placed: watch::WatchSender::new(0),
            places: AtomicU64::new(fresh_stamp()),
            thinned: AtomicU64::new(last),
            changed: AtomicU64::new(last),
            cut: Mutex::default(),
            index,
            #[cfg(feature = "testing")]
            trace: Mutex::default(),
            #[cfg(feature = "testing")]
            saves: AtomicU64::new(0),
        })
    }

    fn write(&self) -> RwLockWriteGuard<'_, AppliedState> {
        self.inner.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn inner(&self) -> RwLockReadGuard<'_, AppliedState> {
        self.inner.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the log has been applied up to this entry.
    fn includes(&self, entry: Option<LogId>) -> bool {
        index_after(entry) <= index_after(self.inner().last)
    }

    /// Applies what may change hundreds of thousands of lines, to a clone and apart from the threads that answer
    /// heartbeats: those look at the state, too, and see the one before until this is done.
    async fn apply_blocking(&self, id: LogId, command: Proposal) -> io::Result<(Response, Changes)> {
        let mut next = self.inner().clone();
        let (next, done) = run_blocking(move || {
            let done = next.apply(id, &command);
            (next, done)
        })
        .await?;
        let before = std::mem::replace(&mut *self.write(), next);
        run_blocking(move || drop(before)).await?;
        Ok(done)
    }

    /// Looks at the state. Keep it short: applying waits meanwhile.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.inner().state)
    }

    /// The state together with the voters as of the same entry.
    pub(crate) fn read_with_voters<T>(&self, look: impl FnOnce(&State, &Voters) -> T) -> T {
        let inner = self.inner();
        look(&inner.state, &inner.voters())
    }

    /// The state together with the hand-overs that have led to it.
    pub(crate) fn read_with_hand_overs<T>(&self, look: impl FnOnce(&State, &RecentHandOvers) -> T) -> T {
        let inner = self.inner();
        look(&inner.state, &inner.hand_overs)
    }

    /// The state together with the log position (index, term) that it reflects.
    pub(crate) fn read_at<T>(&self, look: impl FnOnce(&State, u64, u64) -> T) -> T {
        let inner = self.inner();
        let (index, term) = inner.last.map_or((0, 0), |id| (id.index, *id.leader_id));
        look(&inner.state, index, term)
    }

    /// Wakes whoever follows the applied index.
    pub(crate) fn watch(&self) -> watch::WatchReceiver<u64> {
        self.index.subscribe()
    }

    /// Wakes whoever waits for a change of who runs which actor. Checkpoints, most of all entries, are none.
    pub(crate) fn watch_places(&self) -> watch::WatchReceiver<u64> {
        self.placed.subscribe()
    }

    /// Which process runs which actor: as long as this is the same number, that is the same. No other directory in
    /// this process ever has it. What is kept with it was read after it.
    pub(crate) fn places(&self) -> u64 {
        self.places.load(Ordering::Acquire)
    }

    /// The newest entry since which actors may have fewer copies than they should have.
    pub(crate) fn thinned(&self) -> u64 {
        self.thinned.load(Ordering::Acquire)
    }

    /// The newest entry that changed more than which checkpoints are the newest.
    pub(crate) fn changed(&self) -> u64 {
        self.changed.load(Ordering::Acquire)
    }

    /// The savepoint that is being taken. It is set before the next entry is applied, so no copy that it names has been
    /// deleted yet.
    pub(crate) fn savepoint_cut(&self) -> Option<Arc<SavepointCut>> {
        lock(&self.cut).clone()
    }

    /// Drops the savepoint that began at this entry, and with it the pins on its copies.
    pub(crate) fn release_savepoint_cut(&self, index: u64) {
        lock(&self.cut).take_if(|cut| cut.index == index);
    }

    fn note_savepoint(&self, index: u64, command: &Command, response: &Response) {
        *lock(&self.cut) = match (command, response) {
            (Command::BeginSavepoint { .. }, Response::Done) => {
                Some(Arc::new(SavepointCut::new(index, self.read(State::clone))))
            }
            (Command::EndSavepoint { .. }, Response::Done) => None,
            _ => return,
        };
    }

    /// Wakes who waits.
    fn announce(&self, index: u64, placed: bool) {
        if placed {
            self.places.store(fresh_stamp(), Ordering::Release);
            self.placed.send_replace(index);
        }
        self.index.send_replace(index);
    }

    /// Takes what has changed since the last call.
    pub(crate) fn take_changes(&self) -> Noted {
        Noted {
            actors: std::mem::take(&mut *lock(&self.actors)),
            ..std::mem::take(&mut *lock(&self.changes))
        }
    }

    /// Takes whose checkpoints have become newer since the last call.
    pub(crate) fn take_saved(&self) -> Saves {
        std::mem::take(&mut *lock(&self.saved))
    }

    /// Takes what was applied since the last call, as far as it was kept; nothing the first time.
    #[cfg(feature = "testing")]
    pub(crate) fn take_trail(&self) -> VecDeque<AppliedEntry> {
        let mut trace = lock(&self.trace);
        trace.replace(VecDeque::new()).unwrap_or_default()
    }

    /// How many checkpoints became the ones to restore from since this process began.
    #[cfg(feature = "testing")]
    pub(crate) fn saves(&self) -> u64 {
        self.saves.load(Ordering::Relaxed)
    }

    #[cfg(feature = "testing")]
    fn note_saves(&self, response: &Response) {
        let Response::Items(answers) = response else { return };
        let saves = answers.iter().filter(|answer| answer.is_ok()).count();
        self.saves.fetch_add(saves as u64, Ordering::Relaxed);
    }

    #[cfg(feature = "testing")]
    fn keeps_trail(&self) -> bool {
        lock(&self.trace).is_some()
    }

    #[cfg(feature = "testing")]
    fn note_step(&self, step: AppliedEntry) {
        let mut trace = lock(&self.trace);
        let Some(trace) = trace.as_mut() else { return };
        trace.push_back(step);
        let excess = trace.len().saturating_sub(crate::limits::APPLIED_TRAIL);
        trace.drain(..excess);
    }

    /// Keeps what has changed for whoever looks when the index is announced.
    async fn note(&self, mut fresh: Changes, index: u64) {
        let actors = std::mem::take(&mut fresh.actors);
        self.note_all_but_actors(fresh, index, !actors.is_empty());
        merge_in_turns(actors, || lock(&self.actors)).await;
    }

    fn note_all_but_actors(&self, mut fresh: Changes, index: u64, have_actors: bool) {
        self.note_saved(std::mem::take(&mut fresh.saved));
        if fresh.thinned {
            self.thinned.store(index, Ordering::Release);
        }
        if fresh.members || have_actors {
            self.changed.store(index, Ordering::Release);
        }
        let mut changes = lock(&self.changes);
        changes.members |= fresh.members;
        changes.sessions.append(&mut fresh.sessions);
        changes.events.extend(fresh.events.into_iter().map(|event| (index, event)));
        changes.limit_events();
    }

    fn note_saved(&self, fresh: Vec<SavedActor>) {
        if fresh.is_empty() {
            return;
        }
        let mut saved = lock(&self.saved);
        saved.count += fresh.len();
        saved.list.push(fresh);
        if saved.count > MAX_SAVES_NOTED {
            *saved = Saves { some_are_missing: true, ..Saves::default() };
        }
    }
}

/// A directory without a log, for unit tests of what reads it.
#[cfg(test)]
impl Applied {
    pub(crate) fn without_log() -> Arc<Self> {
        Self::new(AppliedState::default())
    }

    /// Applies a command as the next entry, of term 1.
    pub(crate) fn apply(&self, command: &Command) -> Response {
        let mut inner = self.write();
        let index = inner.last.map_or(1, |id| id.index + 1);
        let (response, mut changes) = inner.apply(LogId { leader_id: 1.into(), index }, command);
        drop(inner);
        let mut actors = std::mem::take(&mut changes.actors);
        self.note_all_but_actors(changes, index, !actors.is_empty());
        while crate::util::merge::merge_some(&mut actors, &mut lock(&self.actors)) {}
        self.announce(index, command.may_place());
        response
    }
}

fn fresh_stamp() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// openraft's handle on [`Applied`].
pub(super) struct RaftMachine {
    pub(super) applied: Arc<Applied>,
    pace: SnapshotPace,
    snapshots: SnapshotSlot,
}

impl RaftMachine {
    pub(super) fn open(store: Arc<dyn Store>, pace: SnapshotPace) -> io::Result<Self> {
        let inner = match store.snapshot()? {
            Some((meta, bytes)) => restore(&decode(&meta)?, decode(&bytes)?),
            None => AppliedState::default(),
        };
        let snapshots = SnapshotSlot::new(store, inner.last);
        Ok(Self { applied: Applied::new(inner), pace, snapshots })
    }
}

fn restore(meta: &SnapshotMeta, state: State) -> AppliedState {
    let membership = meta.last_membership.clone();
    AppliedState { state, last: meta.last_log_id, membership, hand_overs: RecentHandOvers::default() }
}

impl RaftStateMachine<TypeConfig> for RaftMachine {
    type SnapshotData = EncodedState;
    type SnapshotBuilder = StateView;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let inner = self.applied.inner();
        Ok((inner.last, inner.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let (mut newest, mut placed) = (None, false);
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            // After a snapshot that was overtaken, openraft repeats the entries that follow it.
            if self.applied.includes(Some(entry.log_id)) {
                continue;
            }
            #[cfg(feature = "testing")]
            let next = self.applied.keeps_trail().then(|| {
                let before = self.applied.inner();
                NextEntry::new(&entry, &before.state, &before.voters())
            });
            let at = At { index: entry.log_id.index, term: *entry.log_id.leader_id };
            #[cfg(feature = "testing")]
            let saves =
                matches!(&entry.payload, EntryPayload::Normal(p) if matches!(**p, Command::Commit { .. }));
            let (response, changes) = match entry.payload {
                EntryPayload::Normal(command) => {
                    placed |= command.may_place();
                    let (response, changes) = match command.may_change_many() {
                        true => self.applied.apply_blocking(entry.log_id, command.clone()).await?,
                        false => self.applied.write().apply(entry.log_id, &command),
                    };
                    self.applied.note_savepoint(at.index, &command, &response);
                    (response, changes)
                }
                payload => {
                    let mut inner = self.applied.write();
                    inner.last = Some(entry.log_id);
                    let voters = inner.voters();
                    if let EntryPayload::Membership(membership) = payload {
                        inner.membership = StoredMembership::new(Some(entry.log_id), membership);
                    }
                    // Some checkpoints must be on half of the voters, whoever they are now.
                    (Response::Done, Changes { thinned: inner.voters() != voters, ..Changes::default() })
                }
            };
            #[cfg(feature = "testing")]
            if let Some(next) = next {
                self.applied.note_step(next.done(&self.applied.inner().state));
            }
            #[cfg(feature = "testing")]
            if saves {
                self.applied.note_saves(&response);
            }
            self.applied.note(changes, at.index).await;
            newest = Some(at.index);
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        // Once for all: who waits wakes up and looks.
        if let Some(index) = newest {
            self.applied.announce(index, placed);
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<StateView> {
        let directory_bytes = self.applied.read(|state| state.actors.bytes());
        if !force && self.pace.hold_back(directory_bytes) {
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> StateView {
        let inner = self.applied.inner();
        let meta = SnapshotMeta { last_log_id: inner.last, last_membership: inner.membership.clone() };
        StateView { state: inner.state.clone(), meta, snapshots: self.snapshots.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: EncodedState) -> io::Result<()> {
        // The applied state must never go back. The snapshot is still stored, because the log is about to be purged up
        // to it.
        if self.applied.includes(meta.last_log_id) {
            return self.snapshots.write(meta, snapshot.bytes).await;
        }
        let theirs = meta.clone();
        let (restored, mut actors, bytes) = run_blocking(move || {
            let (state, bytes) = snapshot.read()?;
            let actors: BTreeSet<_> = state.actors.ids().collect();
            Ok::<_, io::Error>((restore(&theirs, state), actors, bytes))
        })
        .await??;
        self.snapshots.write(meta, bytes).await?;
        // The entries that the snapshot replaces may have ended the savepoint.
        *lock(&self.applied.cut) = None;
        let state = restored.state.clone();
        let before = std::mem::replace(&mut *self.applied.write(), restored);
        let (index, skipped_from) = (meta.last_log_id.map_or(0, |id| id.index), index_after(before.last));
        let (actors, events) = run_blocking(move || {
            actors.extend(before.state.actors.ids());
            (actors, state.events_since(&before.state))
        })
        .await?;
        // An incarnation is the index of its admission. The other events may be as recent as the snapshot.
        let with_index = |event: Event| match event {
            Event::PeerUp { incarnation: new, .. } | Event::PeerReplaced { new, .. }
                if new.0 >= skipped_from =>
            {
                (new.0, event)
            }
            _ => (index, event),
        };
        lock(&self.applied.changes).events.extend(events.into_iter().map(with_index));
        self.applied
            .note(Changes { members: true, thinned: true, actors, ..Changes::default() }, index)
            .await;
        self.applied.announce(index, true);
        crate::debug!(index, "installed a snapshot from the leader");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        self.snapshots.read().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_has_changed_is_kept_until_somebody_looks_whichever_entry_changed_more() {
        let applied = Applied::new(AppliedState::default());
        let actors = |range: std::ops::Range<u32>| -> BTreeSet<ActorId> {
            range.map(|n| ActorId::new("kind", n.to_string()).unwrap()).collect()
        };
        for (index, actors) in [(1, actors(0..2)), (2, actors(1..9)), (3, actors(8..10))] {
            applied.note(Changes { actors, ..Changes::default() }, index).await;
        }
        assert_eq!(applied.take_changes().actors, actors(0..10));
        assert!(applied.take_changes().actors.is_empty());
    }

    #[test]
    fn places_have_a_number_of_their_own_until_an_entry_may_change_them() {
        let (applied, other) = (Applied::new(AppliedState::default()), Applied::new(AppliedState::default()));
        let first = applied.places();
        applied.announce(1, false);
        assert_eq!(applied.places(), first);
        applied.announce(2, true);
        other.announce(2, true);
        assert!(![first, other.places()].contains(&applied.places()));
    }
}
