//! Writes, reads and deletes a job's values. `protocol/values` has the rules of the log.

use bytes::Bytes;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;

use crate::actor::Copies;
use crate::actor::SaveError;
use crate::checkpoint::{Content, FetchError, RAW_VALUE};
use crate::clock::moment;
use crate::error::{CallError, Reason, unavailable};
use crate::id::{ActorId, Epoch};
use crate::limits::{CREATE_AT_ONCE, CREATE_DEADLINE, DEFAULT_CALL_DEADLINE};
use crate::peer::Shared;
use crate::peer::job_host::JobHost;
use crate::peer::own_process::fresh_nonce;
use crate::peer::rpc::propose::{undecided, undecided_read};
use crate::protocol::command::{Checkpoint, Command, CommandRefused, Create, Response};
use crate::protocol::level::Level;
use crate::protocol::state::State;
use crate::protocol::values::VALUE_KIND;
use crate::task::run_blocking;
use crate::util::lock::lock;
use crate::util::rope::Rope;

/// The number of values that one log entry deletes.
const DELETIONS_PER_ENTRY: usize = 512;

/// The epoch of a reserved name, or `None` if the value exists already.
type Reservation = Result<Option<Epoch>, CallError>;

/// A name to reserve, and the receiver of the outcome.
type ReservationRequest = (Create, oneshot::Sender<Reservation>);

/// The names that wait for the next log entry. It is `None` while no entry is in flight.
#[derive(Default)]
pub(in crate::peer) struct ValueReservations(Mutex<Option<Vec<ReservationRequest>>>);

impl Shared {
    /// Enters a name into the directory, which keeps other peers from deleting the copies that they receive for it.
    async fn reserve_value(self: &Arc<Self>, value: &ActorId, nonce: u128) -> Reservation {
        let (sender, reservation) = oneshot::channel();
        {
            let mut waiting = lock(&self.value_reservations.0);
            if waiting.is_none() {
                let shared = self.clone();
                self.own.spawn(async move { shared.propose_reservations().await });
            }
            waiting
                .get_or_insert_default()
                .push((Create { actor: value.clone(), nonce, stand_in_ms: None }, sender));
        }
        tokio::select! {
            biased;
            reservation = reservation => reservation.unwrap_or_else(|_| Err(unavailable("no answer"))),
            () = self.own.stopped() => Err(CallError::not_executed(Reason::Shutdown)),
        }
    }

    async fn propose_reservations(&self) {
        loop {
            // Lets the other writes of a batch join this entry.
            tokio::task::yield_now().await;
            let (items, senders): (Vec<_>, Vec<_>) = {
                let mut waiting = lock(&self.value_reservations.0);
                waiting.take_if(|waiting| waiting.is_empty());
                let Some(waiting) = &mut *waiting else { return };
                waiting.drain(..waiting.len().min(CREATE_AT_ONCE.0)).unzip()
            };
            let Some(by) = self.own.incarnation() else { continue };
            let response =
                self.rpc.propose(Command::Create { by, items }, CREATE_DEADLINE).await.map_err(undecided);
            for (at, sender) in senders.into_iter().enumerate() {
                let answer = response.as_ref().map_err(CallError::clone).map(|response| match response {
                    Response::Items(answers) => answers.get(at).copied(),
                    Response::Refused(why) => Some(Err(*why)),
                    _ => None,
                });
                drop(sender.send(answer.and_then(|answer| match answer {
                    Some(Ok(epoch)) => Ok(Some(epoch)),
                    Some(Err(CommandRefused::AlreadyExists)) => Ok(None),
                    Some(Err(why)) => Err(unavailable(why.to_string())),
                    None => Err(unavailable("unexpected response type")),
                })));
            }
        }
    }

    /// The committed checkpoint of a value, according to this peer's directory.
    fn value_checkpoint(&self, value: &ActorId) -> Result<(Epoch, Checkpoint), CallError> {
        let find = |state: &State| {
            let line = state.actors.line(value).filter(|line| !line.stopping()).ok_or(Reason::NoSuchActor)?;
            match line.checkpoint() {
                None => Err(Reason::NoSuchActor),
                Some(_) if state.awaits_recovery(&line) => {
                    Err(Reason::Unavailable("a value is lost, and will be restored from a savepoint".into()))
                }
                Some(_) if line.lost() => Err(Reason::Lost),
                Some(checkpoint) => Ok(checkpoint),
            }
        };
        self.own.state(find).ok_or_else(|| unavailable("not a member yet"))?.map_err(CallError::not_executed)
    }

    async fn catch_up_for_values(&self) -> Result<(), CallError> {
        self.reads.catch_up(moment(DEFAULT_CALL_DEADLINE)).await.map_err(undecided_read)
    }

    async fn propose_about_values(&self, command: Command) -> Result<(), CallError> {
        self.own.check_usable()?;
        self.rpc.propose(command, CREATE_DEADLINE).await.map(drop).map_err(undecided)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueWrite {
    Stored,
    /// Another writer has created the value, or it has been sealed or deleted since an earlier version.
    Refused,
}

/// Writes the versions of one value. A version reuses the chunks of the previous one.
pub(crate) struct VersionWriter {
    shared: Arc<Shared>,
    value: ActorId,
    copies: u8,
    state: Mutex<WriterState>,
    traffic: Arc<AtomicU64>,
}

#[derive(Clone, Copy, Default)]
struct WriterState {
    nonce: Option<u128>,
    epoch: Option<Epoch>,
    has_stored: bool,
}

impl VersionWriter {
    /// Stores a version durably. After an error, repeat it with the same bytes, or continue with a higher version.
    /// A write that is not urgent waits briefly, to share a log entry with others.
    pub(crate) async fn write(
        &self,
        version: u64,
        bytes: Bytes,
        is_urgent: bool,
    ) -> Result<ValueWrite, CallError> {
        let Self { shared, value, copies, state, traffic } = self;
        shared.own.check_usable()?;
        let _in_progress = shared.hosting.note_creations(vec![value.clone()]);
        let Some(epoch) = self.reserve().await? else {
            return shared.catch_up_for_values().await.map(|()| ValueWrite::Refused);
        };
        let content = Content { kind_version: RAW_VALUE, state: bytes, sessions: Rope::default() };
        let (place, traffic) = ((value.clone(), epoch, version), Some(traffic.clone()));
        let saved = tokio::select! {
            biased;
            saved = shared.checkpoints.save_metered(place, *copies, content, is_urgent, traffic) => saved,
            () = shared.own.stopped() => return Err(CallError::unknown(Reason::Shutdown)),
        };
        match saved {
            Ok(Ok(())) => {
                lock(state).has_stored = true;
                // The caller may look for the value in this peer's directory next.
                let is_hidden = |s: &State| s.actors.line(value).is_none_or(|line| line.is_unborn());
                shared.own.wait_while(moment(shared.own.timing.heartbeat), is_hidden).await;
                Ok(ValueWrite::Stored)
            }
            Ok(Err(SaveError::Fenced)) if lock(state).has_stored => Ok(ValueWrite::Refused),
            Ok(Err(SaveError::Fenced)) => {
                *lock(state) = WriterState::default();
                Err(unavailable("the reservation of a value was taken over or cancelled"))
            }
            Ok(Err(SaveError::Failed(why) | SaveError::Codec(why))) => {
                Err(CallError::unknown(Reason::Unavailable(why)))
            }
            Err(_) => Err(CallError::unknown(Reason::Shutdown)),
        }
    }

    /// The bytes that have been sent to other disks since the last call, or written if there are no other disks.
    pub(crate) fn take_traffic(&self) -> u64 {
        self.traffic.swap(0, Ordering::Relaxed)
    }

    async fn reserve(&self) -> Reservation {
        let WriterState { nonce, epoch, .. } = *lock(&self.state);
        if epoch.is_some() {
            return Ok(epoch);
        }
        let nonce = nonce.map_or_else(fresh_nonce, Ok)?;
        lock(&self.state).nonce = Some(nonce);
        let epoch = self.shared.reserve_value(&self.value, nonce).await?;
        lock(&self.state).epoch = epoch;
        Ok(epoch)
    }
}

impl Drop for VersionWriter {
    /// Frees a name that never got a value.
    fn drop(&mut self) {
        let WriterState { nonce, epoch, has_stored } = *lock(&self.state);
        let own_life =
            |s: &State| s.actors.get(&self.value).filter(|it| Some(it.nonce) == nonce).map(|it| it.life);
        if !has_stored
            && let Some(life) = epoch.map(|epoch| epoch.0).or_else(|| self.shared.own.state(own_life)?)
        {
            self.shared.hosting.cancel_creation(&self.value, life);
        }
    }
}

/// Values. Only [`JobHost::value_names`] may be used before the cluster [keeps them on
/// disk](JobHost::keeps_values_on_disk).
impl JobHost<'_> {
    pub(crate) fn keeps_values_on_disk(self) -> bool {
        self.shared.own.state(State::keeps_values_on_disk) == Some(true)
    }

    /// Whether all members know stages with declared parameters.
    pub(crate) fn has_declared_stages(self) -> bool {
        self.shared.own.state(|state| state.extension.level >= Level::MAJORITIES) == Some(true)
    }

    pub(crate) async fn until_values_on_disk(self) {
        while !self.keeps_values_on_disk() && self.shared.own.pause(self.timing().heartbeat).await {}
    }

    /// Without `copies`, the value gets those of the setting `value-copies`.
    pub(crate) fn value_writer(self, value: ActorId, copies: Option<Copies>) -> VersionWriter {
        let copies = copies.unwrap_or_else(|| self.shared.kinds.copies_of(VALUE_KIND)).encoded();
        VersionWriter {
            shared: self.shared.clone(),
            value,
            copies,
            state: Mutex::default(),
            traffic: Arc::default(),
        }
    }

    /// Returns the bytes of a value that lie in a range, in pieces.
    pub(crate) async fn read_value(
        self,
        value: &ActorId,
        range: Range<u64>,
    ) -> Result<Arc<[Bytes]>, CallError> {
        let shared = self.shared;
        shared.own.check_usable()?;
        let checkpoint = match shared.value_checkpoint(value) {
            Ok(checkpoint) => checkpoint,
            // This peer's directory may be behind the writer's.
            Err(_) => shared.catch_up_for_values().await.and_then(|()| shared.value_checkpoint(value))?,
        };
        shared.checkpoints.read_value(value, &checkpoint, range).await.map_err(|error| match error {
            FetchError::Unreadable(_) => CallError::not_executed(Reason::Codec(error.to_string())),
            // If the value is lost or deleted, the next attempt finds that in the directory.
            FetchError::Unavailable(_) | FetchError::Gone => unavailable(error.to_string()),
        })
    }

    /// Like [`JobHost::read_value`], if the range is in memory.
    pub(crate) fn cached_value(self, value: &ActorId, range: &Range<u64>) -> Option<Arc<[Bytes]>> {
        let (_, checkpoint) = self.shared.value_checkpoint(value).ok()?;
        self.shared.checkpoints.cached_value(&checkpoint, range)
    }

    /// Whether this peer's disk has a copy of a value.
    pub(crate) fn holds_value(self, value: &ActorId) -> bool {
        let held = self.shared.value_checkpoint(value).ok().zip(self.shared.own.admission());
        held.is_some_and(|((_, checkpoint), own)| checkpoint.holders.contains(own.raft_id))
    }

    /// The lengths of those of these values that exist, at an entry of the log that is not older than this call.
    pub(crate) async fn value_lengths(self, values: &[ActorId]) -> Result<Vec<Option<u64>>, CallError> {
        self.shared.catch_up_for_values().await?;
        let length =
            |value| self.shared.own.state(|s| Some(s.actors.line(value)?.checkpoint()?.1.length)).flatten();
        Ok(values.iter().map(length).collect())
    }

    /// Keeps a value's writer from storing further versions. Reads on this peer then return the last one.
    pub(crate) async fn seal_value(self, value: &ActorId) -> Result<(), CallError> {
        self.shared.propose_about_values(Command::SealValue { value: value.clone() }).await?;
        self.shared.catch_up_for_values().await
    }

    pub(crate) async fn delete_values(self, values: &[ActorId]) -> Result<(), CallError> {
        for some in values.chunks(DELETIONS_PER_ENTRY) {
            self.shared.propose_about_values(Command::DeleteValues { values: some.to_vec() }).await?;
        }
        Ok(())
    }

    /// The keys of all values at one entry of the log, which is not older than this call.
    pub(crate) async fn value_names(self) -> Result<Vec<String>, CallError> {
        self.shared.catch_up_for_values().await?;
        let actors = self.shared.own.state(|state| state.actors.clone()).unwrap_or_default();
        let list = move || {
            let values = actors.iter().filter(|line| line.name.kind == VALUE_KIND && !line.is_unborn());
            values.map(|line| line.name.key.to_owned()).collect()
        };
        run_blocking(list).await.map_err(|e| unavailable(e.to_string()))
    }
}
