//! What runs on this peer.

mod final_checkpoints;

use bytes::Bytes;
use hashbrown::{DefaultHashBuilder, HashMap};
use standin_core::ActorIdExt;
use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::task::{self, AbortHandle};

use crate::actor::activation::{ActivationState, Observer};
use crate::actor::codec::{CodecError, StateError};
use crate::actor::context::OutsideDoor;
use crate::actor::inline_execution::InlineExecution;
use crate::actor::kind::Kinds;
use crate::actor::later::restoring;
use crate::actor::lease_gate::{Gate, GateState};
use crate::actor::location_cache::CachedLocation;
use crate::actor::mailbox::{Mailbox, MailboxLoad};
use crate::actor::reliable::flush::DetachedOutbox;
use crate::actor::reliable::link::ReliableLink;
use crate::actor::reliable::state::{ReliableState, SavedMessages};
use crate::actor::reply::dropping;
use crate::actor::restored::{Cause, Restored};
use crate::actor::run_loop::{Created, Creation, First};
use crate::actor::saver::Saver;
use crate::actor::supervise::{ActivationStart, Inherited, Launched, LoopEnded, launch};
use crate::actor::timers::Timers;
use crate::actor::watches::WatchList;
use crate::canary::{Mistake, made};
use crate::clock::{Mono, millis};
use crate::id::{ActorId, ActorName, Epoch};
use crate::limits::HOST_SHARDS;
use crate::protocol::reliable::MessageSource;
use crate::report::KindCounts;
use crate::task::Spawner;
use crate::util::collections::{CollectMap, VecMap};

/// The dependencies of a [`Host`].
#[cfg_attr(not(doc), doc(hidden))]
pub struct HostEnvironment {
    /// The kinds that the host can run.
    pub kinds: Arc<Kinds>,
    /// The gate that lets actors run only while the peer holds its lease.
    pub gate: Arc<Gate>,
    /// Stores checkpoints, and is notified of panics.
    pub saver: Arc<dyn Saver>,
    /// Delivers reliable messages.
    pub post: Arc<dyn ReliableLink>,
    /// Gives handlers access to the peer through their context.
    pub outside: OutsideDoor,
    /// The runtime for actors. It is separate from that for heartbeats, so that busy actors cannot starve them.
    pub runtime: Spawner,
    /// An observer that is notified of every poll of a handler.
    pub observer: Option<Arc<dyn Observer>>,
}

/// The reason why an activation could not start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(not(doc), doc(hidden))]
pub enum ActivationError {
    /// This peer has not registered the kind.
    #[error("the kind {0} is not registered on this peer")]
    UnknownKind(String),
    /// The state cannot be read.
    #[error(transparent)]
    State(#[from] StateError),
    /// This epoch or a later one has already been started on this peer. An epoch is never started twice, because two
    /// histories would then share its checkpoint numbers.
    #[error("epoch {0} has already been started on this peer")]
    Stale(Epoch),
    /// This peer was retired.
    #[error("this peer was retired")]
    Retired,
    /// The activation was cancelled while its state was being decoded.
    #[error("epoch {0} is no longer assigned to this peer")]
    Unwanted(Epoch),
}

/// The parameters of a new activation.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(not(doc), doc(hidden))]
pub struct Start<'a> {
    /// The sequence number of the restored checkpoint. The next checkpoint gets the following number.
    pub seq: u64,
    /// The `VERSION` of the kind that wrote the checkpoint.
    pub kind_version: u32,
    /// The encoded state.
    pub state: &'a [u8],
    /// The checkpoint's encoded record of the actor's reliable messages.
    pub sessions: &'a [u8],
    /// The log index of the actor's creation, which distinguishes it from earlier actors with the same name.
    pub life: u64,
    /// The description of the restore, or `None` for a new actor. The host fills in the number of resent messages.
    pub restored: Option<Restored>,
}

pub(super) struct ActivationSlot {
    activation: Arc<ActivationState>,
    /// Which life of the actor this activation belongs to.
    life: u64,
    /// When the actor started on this host, not counting restarts after panics.
    hosted_since: Mono,
    pub(super) door: Arc<Mailbox>,
    task: AbortHandle,
    ended: LoopEnded,
}

impl ActivationSlot {
    /// One that panicked does not, and no longer one that ended.
    pub(super) fn runs(&self) -> bool {
        !self.activation.is_over()
    }

    /// `life` is the one that the actor is in by now; none if it is over.
    fn halt(&self, life: Option<u64>) {
        self.activation.kind.counters().messages.fetch_add(self.door.take_count(), Ordering::Relaxed);
        let is_stopped = life != Some(self.life);
        if is_stopped {
            self.activation.inline.note_stopped();
        }
        dropping(is_stopped, || self.activation.halt());
        self.task.abort();
    }
}

/// Alone in its lines of the cache.
#[repr(align(128))]
#[derive(Default)]
struct HostShard(RwLock<HashMap<ActorId, ActivationSlot>>);

impl HostShard {
    fn longest_handler(&self) -> Option<(Mono, ActorId)> {
        let slots = self.read();
        let running = slots.iter().filter_map(|(id, slot)| Some((slot.activation.handling_since()?, id)));
        running.min().map(|(since, id)| (since, id.clone()))
    }

    fn defective_sender(&self) -> Option<ActorId> {
        let slots = self.read();
        let defective = slots.iter().filter(|(_, slot)| slot.activation.sender_defect().is_some());
        defective.map(|(id, _)| id).min().cloned()
    }

    fn read(&self) -> RwLockReadGuard<'_, HashMap<ActorId, ActivationSlot>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, HashMap<ActorId, ActivationSlot>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs the actors that the actor directory assigns to one peer.
///
/// An activation that has ended on its own keeps its entry, so that its epoch is not started again. The entry is
/// removed by [`Host::stop`], or replaced by a start under a newer epoch.
#[cfg_attr(not(doc), doc(hidden))]
pub struct Host {
    environment: HostEnvironment,
    hasher: DefaultHashBuilder,
    shards: Vec<HostShard>,
    /// The highest epoch of any activation that has started here.
    highest_epoch: AtomicU64,
}

impl Host {
    /// Creates a host without actors.
    pub fn new(environment: HostEnvironment) -> Self {
        let shards = (0..HOST_SHARDS).map(|_| HostShard::default()).collect();
        Self { environment, hasher: DefaultHashBuilder::default(), shards, highest_epoch: AtomicU64::new(0) }
    }

    /// Decodes the state, migrating it if it is older, and runs the actor under `epoch`.
    ///
    /// An older activation here is aborted first, and has ended before the new one handles a
    /// message. Messages that wait for an actor that panicked are handled by the new activation.
    ///
    /// Only the actor directory knows whether `epoch` is still current. `wanted` checks that, and no [`Host::stop`] of
    /// the actor can run between the check and the start.
    ///
    /// # Errors
    /// Returns an [`ActivationError`], in which case nothing has changed.
    pub fn start(
        &self,
        id: ActorId,
        epoch: Epoch,
        start: Start<'_>,
        wanted: impl FnOnce() -> bool,
    ) -> Result<(), ActivationError> {
        let first = start.restored.map(First::Restored);
        self.begin(id, epoch, start, first, wanted)
    }

    /// Like [`Host::start`], for a checkpoint that records this value of `copies`. Repairs follow that value, so the
    /// actor replaces the checkpoint if its kind now asks for other copies.
    pub(crate) fn start_stored(
        &self,
        id: ActorId,
        epoch: Epoch,
        (start, copies): (Start<'_>, u8),
        wanted: impl FnOnce() -> bool,
    ) -> Result<(), ActivationError> {
        let kind = self.environment.kinds.get(id.kind());
        let is_outdated = kind.is_some_and(|kind| kind.effective_policy().copies != copies);
        let first =
            start.restored.map(if is_outdated { First::RestoredWithOtherCopies } else { First::Restored });
        self.begin(id, epoch, start, first, wanted)
    }

    /// Lets an actor come into being with this state, under the first epoch of its life. Who asked for it is told when
    /// its first checkpoint is durable.
    ///
    /// # Errors
    /// As for [`Host::start`].
    pub(crate) fn create(
        &self,
        id: ActorId,
        epoch: Epoch,
        (kind_version, state): (u32, Bytes),
        created: Created,
        wanted: impl FnOnce() -> bool,
    ) -> Result<(), ActivationError> {
        let first = First::Created(Creation { state: state.clone(), version: kind_version, created });
        let start =
            Start { seq: 0, kind_version, state: &state, sessions: &[], life: epoch.0, restored: None };
        self.begin(id, epoch, start, Some(first), wanted)
    }

    fn begin(
        &self,
        id: ActorId,
        epoch: Epoch,
        start: Start<'_>,
        first: Option<First>,
        wanted: impl FnOnce() -> bool,
    ) -> Result<(), ActivationError> {
        let kind = self.environment.kinds.get(id.kind());
        let kind = kind.ok_or_else(|| ActivationError::UnknownKind(id.kind().to_owned()))?;
        self.refuse_stale(self.read(id.name()).get(&id), epoch)?;
        // Outside the lock: large states take their time.
        let (revived, callers) = restoring(|| kind.revive(start.kind_version, start.state));
        let (revived, mut saved) = (revived?, SavedMessages::read(start.sessions).map_err(StateError::from)?);
        let mut late = std::mem::take(&mut saved.late);
        let successors = std::mem::take(&mut late.successor_watches);
        let callers = callers.or_else(|| (!late.is_empty()).then(Arc::default));
        if let Some(callers) = &callers {
            callers.begin(&self.environment.gate, late, start.restored);
        }
        let mut shard = self.write(&id);
        self.refuse_stale(shard.get(&id), epoch)?;
        if !wanted() {
            return Err(ActivationError::Unwanted(epoch));
        }
        let now = self.environment.gate.now();
        let restart = start.restored.filter(|restored| restored.cause == Cause::Panicked);
        let hosted_since = restart.and_then(|_| shard.get(&id)).map_or(now, |old| old.hosted_since);
        // Time on this host stays elapsed. Frequent panics would otherwise postpone a timer forever.
        let elapsed = restart.and_then(|restored| restored.age).unwrap_or_default();
        let timers_start = hosted_since + now.since(hosted_since).saturating_sub(elapsed);
        let (restarts, inherited) = match shard.remove(&id) {
            None => (Arc::new(Mutex::default()), Inherited::default()),
            Some(old) => {
                let inbox = old.activation.take_parked();
                old.halt(Some(start.life));
                let mailbox = inbox.map(|inbox| (old.door, inbox));
                // The panics of a stopped actor do not count against a new actor with the same name.
                let keeps_count = old.life == start.life && !made(Mistake::PanicCountReset);
                let restarts = keeps_count.then(|| Arc::clone(&old.activation.restarts));
                (restarts.unwrap_or_default(), Inherited { ended: Some(old.ended), mailbox })
            }
        };
        let (gate, observer) = (Arc::clone(&self.environment.gate), self.environment.observer.clone());
        let inline = InlineExecution::new(kind.runtime.as_ref().unwrap_or(&self.environment.runtime).home());
        let activation =
            ActivationState::new((id.clone(), epoch, kind.clone()), gate, observer, restarts, inline);
        let activation = Arc::new(activation);
        let timers = Timers::restored(std::mem::take(&mut saved.timers), timers_start);
        let watched = std::mem::take(&mut saved.watched);
        let watches = WatchList::restored(Arc::clone(&self.environment.post), watched, successors);
        let me = MessageSource::Actor { id: id.clone(), life: start.life };
        let reliable =
            ReliableState::new(me, kind.policy().outbox, Arc::clone(&self.environment.post), saved);
        let begin = ActivationStart { seq: start.seq, reliable, timers, watches, callers, first };
        let launched = launch(revived, &self.environment, Arc::clone(&activation), begin, inherited);
        let Launched { door, task, ended } = launched;
        self.highest_epoch.fetch_max(activation.epoch.0, Ordering::AcqRel);
        shard.insert(id, ActivationSlot { activation, life: start.life, hosted_since, door, task, ended });
        Ok(())
    }

    fn refuse_stale(&self, slot: Option<&ActivationSlot>, epoch: Epoch) -> Result<(), ActivationError> {
        if self.environment.gate.state() == GateState::Retired {
            return Err(ActivationError::Retired);
        }
        match slot {
            Some(slot) if slot.activation.epoch >= epoch => {
                Err(ActivationError::Stale(slot.activation.epoch))
            }
            _ => Ok(()),
        }
    }

    /// Stops an activation older than `below`, even in the middle of a message. The outcome of that message is reported
    /// as unknown, and queued messages are reported as not executed.
    pub fn stop(&self, id: &ActorId, below: Epoch) {
        let mut shard = self.write(id);
        if shard.get(id).is_none_or(|slot| slot.activation.epoch >= below) {
            return;
        }
        if let Some(slot) = shard.remove(id) {
            slot.halt(Some(slot.life));
        }
    }

    /// Ends whatever runs of an actor that is in this life by now, or whose life is over: callers hear that it was
    /// stopped, if the one that runs is.
    pub(crate) fn end(&self, id: &ActorId, life: Option<u64>) {
        if let Some(slot) = self.write(id).remove(id) {
            slot.halt(life);
        }
    }

    /// Ends whatever runs of an actor that was stopped in this life. Returns whether its outbox is known to be empty.
    pub(crate) fn end_stopped(&self, id: &ActorId, life: u64) -> bool {
        let mut shard = self.write(id);
        let Some(slot) = shard.remove(id) else { return false };
        slot.halt(None);
        slot.life == life && slot.activation.is_drained()
    }

    /// The outbox in a checkpoint of an actor that does not run here.
    pub(crate) fn detached_outbox(
        &self,
        id: &ActorId,
        life: u64,
        sessions: &[u8],
    ) -> Result<DetachedOutbox, CodecError> {
        let sender = MessageSource::Actor { id: id.clone(), life };
        DetachedOutbox::read(sender, Arc::clone(&self.environment.post), sessions)
    }

    /// Like [`Host::stop`], but for an activation whose successor will run on this peer and inherit its panic count.
    /// Queued messages fail, so that their callers decide how long to retry.
    pub fn supersede(&self, id: &ActorId, below: Epoch) {
        self.supersede_in(id, below, None);
    }

    /// The same for one that is to follow in this life, if that is known.
    pub(crate) fn supersede_in(&self, id: &ActorId, below: Epoch, life: Option<u64>) {
        let shard = self.read(id.name());
        if let Some(slot) = shard.get(id).filter(|slot| slot.activation.epoch < below)
            && (slot.runs() || !made(Mistake::PanickedMailboxKept))
        {
            slot.halt(life.or(Some(slot.life)));
        }
    }

    /// Stops every activation, like [`Host::stop`].
    pub fn stop_all(&self) {
        let mut all: Vec<_> =
            self.shards.iter().flat_map(|shard| std::mem::take(&mut *shard.write())).collect();
        // Their callers are woken, in an order that must not differ between two runs of a simulation.
        if !made(Mistake::StoppedInHashOrder) {
            all.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        }
        all.into_iter().for_each(|(_, slot)| slot.halt(Some(slot.life)));
    }

    /// Returns the epoch under which the actor runs on this peer. Returns `None` if it does not run or has panicked.
    pub fn running(&self, id: &ActorId) -> Option<Epoch> {
        self.read(id.name()).get(id).filter(|slot| slot.runs()).map(|slot| slot.activation.epoch)
    }

    /// The epoch of the actor's newest activation on this peer, even if that has ended, if it is above a log index.
    pub(crate) fn epoch_above(&self, id: ActorName<'_>, index: u64) -> Option<Epoch> {
        if self.highest_epoch.load(Ordering::Acquire) <= index {
            return None;
        }
        self.read(id).get(&id).map(|slot| slot.activation.epoch).filter(|epoch| epoch.0 > index)
    }

    /// Returns whether that activation or a later one was started on this peer, even if it has ended since.
    pub fn has_begun(&self, id: &ActorId, epoch: Epoch) -> bool {
        self.read(id.name()).get(id).is_some_and(|slot| slot.activation.epoch >= epoch)
    }

    /// Returns the number of entries: the running actors, and some that have ended on their own. This is cheap.
    pub fn places(&self) -> usize {
        self.shards.iter().map(|shard| shard.read().len()).sum()
    }

    /// Returns the number of actors that run on this peer.
    pub fn count(&self) -> usize {
        let of = |shard: &HostShard| shard.read().values().filter(|slot| slot.runs()).count();
        self.shards.iter().map(of).sum()
    }

    /// What each kind has done here, and has to do. Takes a look at each actor, a part of them at a time.
    pub(crate) fn counts(&self) -> BTreeMap<String, KindCounts> {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let mut all: VecMap<&'static str, KindCounts> = VecMap::new();
        for kind in self.environment.kinds.iter() {
            let ended = kind.counters();
            let counts = all.entry(kind.name()).or_default();
            counts.messages = read(&ended.messages);
            counts.panics = read(&ended.panics);
            counts.checkpoints = read(&ended.checkpoints);
            counts.checkpoint_bytes = read(&ended.checkpoint_bytes);
        }
        for shard in &self.shards {
            for slot in shard.read().values() {
                let Some(counts) = all.get_mut(slot.activation.kind.name()) else { continue };
                let load = slot.door.load();
                counts.messages += load.came;
                if !slot.runs() {
                    continue;
                }
                let unsaved = millis(slot.activation.unsaved_for());
                counts.actors += 1;
                counts.unsaved_ms = counts.unsaved_ms.max(unsaved);
                counts.fullest_mailbox = counts.fullest_mailbox.max(load.waiting);
                counts.mailbox_room = load.room;
            }
        }
        all.into_iter().map(|(kind, counts)| (kind.to_owned(), counts)).collect_map()
    }

    /// When the actor's current handler started, if one is running.
    pub(crate) fn handling_since(&self, id: &ActorId) -> Option<Mono> {
        self.read(id.name()).get(id)?.activation.handling_since()
    }

    /// See [`ActivationState::defect`].
    pub(crate) fn defect_of(&self, id: &ActorId) -> Option<String> {
        self.read(id.name()).get(id)?.activation.defect()
    }

    /// See [`ActivationState::sender_defect`].
    pub(crate) fn sender_defect_of(&self, id: &ActorId) -> Option<String> {
        self.read(id.name()).get(id)?.activation.sender_defect()
    }

    /// An actor with a [defect that holds back messages](Self::sender_defect_of). Examines every actor, and yields
    /// between shards.
    pub(crate) async fn defective_sender(&self) -> Option<ActorId> {
        let mut found = Vec::new();
        for shard in &self.shards {
            found.extend(shard.defective_sender());
            task::yield_now().await;
        }
        found.into_iter().min()
    }

    /// The actor whose current handler started first. Examines every actor, and yields between shards.
    pub(crate) async fn longest_handler(&self) -> Option<ActorId> {
        let mut oldest = Vec::new();
        for shard in &self.shards {
            oldest.extend(shard.longest_handler());
            task::yield_now().await;
        }
        oldest.into_iter().min().map(|(_, id)| id)
    }

    /// How much has come for an actor that runs here, and waits.
    pub(crate) fn load(&self, id: &ActorId) -> Option<MailboxLoad> {
        self.read(id.name()).get(id).filter(|slot| slot.runs()).map(|slot| slot.door.load())
    }

    /// Returns the actors that run on this peer, sorted by name.
    pub fn list(&self) -> Vec<(ActorId, Epoch)> {
        self.list_those(|_| true)
    }

    fn list_those(&self, is_meant: impl Fn(&ActivationState) -> bool) -> Vec<(ActorId, Epoch)> {
        let mut all = Vec::new();
        for shard in &self.shards {
            let shard = shard.read();
            let running = shard.iter().filter(|(_, slot)| slot.runs() && is_meant(&slot.activation));
            all.extend(running.map(|(id, slot)| (id.clone(), slot.activation.epoch)));
        }
        all.sort_unstable();
        all
    }

    /// Whether an actor that runs here is who asks, in one of its handlers. See [`on_own_task`](super::on_own_task).
    pub(crate) fn is_asked_by(&self, id: &ActorId) -> bool {
        self.read(id.name()).get(id).is_some_and(|slot| Some(slot.task.id()) == task::try_id())
    }

    /// The task that runs an actor's handlers.
    pub(crate) fn task_of(&self, id: &ActorId) -> Option<task::Id> {
        self.read(id.name()).get(id).map(|slot| slot.task.id())
    }

    /// Which actor asks, if a handler of this host's does. Takes a look at each: for what is rare.
    pub(crate) fn asked_by(&self) -> Option<ActorId> {
        let task = task::try_id()?;
        let mine = |(id, slot): (&ActorId, &ActivationSlot)| (slot.task.id() == task).then(|| id.clone());
        self.shards.iter().find_map(|shard| shard.read().iter().find_map(mine))
    }

    /// The life that an actor is in here, and its door.
    pub(super) fn door_of_life(&self, id: &ActorId) -> Option<(u64, Arc<Mailbox>)> {
        self.read(id.name()).get(id).map(|slot| (slot.life, Arc::clone(&slot.door)))
    }

    /// What a reference to an actor that runs here may remember.
    pub(super) fn near(&self, id: &ActorId) -> Option<CachedLocation> {
        let shard = self.read(id.name());
        let slot = shard.get(id).filter(|slot| slot.runs())?;
        Some(CachedLocation { activation: Arc::clone(&slot.activation), door: Arc::clone(&slot.door) })
    }

    pub(super) fn door(&self, id: ActorName<'_>) -> Option<Arc<Mailbox>> {
        self.read(id).get(&id).map(|slot| Arc::clone(&slot.door))
    }

    /// Like [`Host::door`], but not the mailbox that an activation has left behind.
    pub(super) fn running_door(&self, id: ActorName<'_>) -> Option<Arc<Mailbox>> {
        self.read(id).get(&id).filter(|slot| slot.runs()).map(|slot| Arc::clone(&slot.door))
    }

    fn read(&self, id: ActorName<'_>) -> RwLockReadGuard<'_, HashMap<ActorId, ActivationSlot>> {
        self.shard(id).read()
    }

    pub(super) fn gate(&self) -> &Arc<Gate> {
        &self.environment.gate
    }

    fn write(&self, id: &ActorId) -> RwLockWriteGuard<'_, HashMap<ActorId, ActivationSlot>> {
        self.shard(id.name()).write()
    }

    fn shard(&self, id: ActorName<'_>) -> &HostShard {
        let at = self.hasher.hash_one(id) as usize % self.shards.len();
        &self.shards[at]
    }
}
