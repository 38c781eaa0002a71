//! No state counts as saved that cannot be read again.
//!
//! Short ones are read at once, each of them. To read a long one may take as long as to write it, so that is done apart
//! from the actor, and only if there is anything in it that none had that was read before (see [`Shapes`]). What that
//! cannot tell, such as numbers that a type refuses to read, is found because a few others are read as well.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::{Arc, Mutex};

use crate::actor::api::{Actor, Snapshot};
use crate::actor::codec::{CodecError, read_back, snapshot_of, write_state};
use crate::actor::msgpack::{Form, Notes, Shapes};
use crate::clock::Mono;
use crate::limits::{QUICK_READ, READ_AT_ONCE_BYTES, UNREAD_CHECKPOINTS};
use crate::task::run_blocking;
use crate::util::lock::lock;

/// What gives a state's bytes, and may take long.
pub(super) type EncodeWork = Box<dyn FnOnce() -> Result<Vec<u8>, CodecError> + Send>;

/// [`read_back`] for one kind.
pub(super) type StateCheck = fn(&[u8], &Notes) -> Result<(), CodecError>;

/// What checkpoints need of an actor, whatever its type.
pub(super) trait ErasedState: Send {
    fn to_bytes(&self) -> Result<Vec<u8>, CodecError>;
    fn take_snapshot(&self) -> Result<Option<Snapshot>, CodecError>;
    fn check(&self) -> StateCheck;
}

impl<A: Actor> ErasedState for A {
    fn to_bytes(&self) -> Result<Vec<u8>, CodecError> {
        self.encode()
    }

    fn take_snapshot(&self) -> Result<Option<Snapshot>, CodecError> {
        snapshot_of(self)
    }

    fn check(&self) -> StateCheck {
        read_back::<A>
    }
}

/// A state that was written.
pub(super) enum WrittenState {
    /// It counts.
    Now(Vec<u8>),
    /// It is yet to be read.
    Later(EncodeWork),
}

/// What is known of an actor's long states.
#[derive(Default)]
struct Long {
    form: Form,
    /// Of all that were read; none before the first.
    shapes: Option<Shapes>,
    /// How many were not, since the last one.
    unread: u32,
    /// Of the last snapshot.
    space: Space,
}

/// What the last encoding says about the buffer for the next one.
#[derive(Default, Clone, Copy)]
struct Space {
    /// Its length and a little more, in bytes.
    room: usize,
    /// Whether the kind has its own codec, which allocates for itself.
    ignores_buffer: bool,
}

impl Space {
    /// Also frees a spare buffer that a state left unused because it grew unexpectedly. Otherwise that buffer would add
    /// to the peak memory while the state is read back.
    fn after(bytes: &[u8], notes: &mut Notes, spare: impl Fn(usize) -> Vec<u8>) -> Self {
        drop(spare(bytes.len()));
        Self {
            room: bytes.len().saturating_add(bytes.len() / 16),
            ignores_buffer: notes.buffer.take().is_some(),
        }
    }
}

impl Long {
    fn is_to_be_read(&mut self, shapes: Option<&Shapes>) -> bool {
        self.unread = self.unread.saturating_add(1);
        let Some(known) = &self.shapes else { return true };
        self.unread > UNREAD_CHECKPOINTS || shapes.is_some_and(|shapes| shapes.has_news_for(known))
    }
}

/// How an activation's state is written.
#[derive(Default)]
pub(super) struct Proof {
    form: Form,
    /// A short one takes long to read.
    is_slow: bool,
    space: Space,
    /// The exact length of the last one, in bytes.
    last_bytes: usize,
    long: Option<Arc<Mutex<Long>>>,
}

impl Proof {
    /// Writes a state, of so many bytes at most. It is read again, or is to be.
    pub(super) fn write(
        &mut self,
        actor: &dyn ErasedState,
        limit: usize,
        now: impl Fn() -> Mono,
        spare: impl Fn(usize) -> Vec<u8>,
    ) -> Result<WrittenState, CodecError> {
        let check = actor.check();
        loop {
            let (bytes, mut notes) = write_state(|| actor.to_bytes(), self.notes(limit, &spare))?;
            self.last_bytes = bytes.len();
            self.space = Space::after(&bytes, &mut notes, &spare);
            if bytes.len() >= READ_AT_ONCE_BYTES || self.is_slow {
                let long = self.long();
                let is_to_be_read = lock(&long).is_to_be_read(notes.shapes.as_deref());
                return Ok(match is_to_be_read {
                    true => WrittenState::Later(Box::new(move || prove(check, &long, bytes, notes))),
                    false => WrittenState::Now(bytes),
                });
            }
            let begun = now();
            let read = check(&bytes, &notes);
            self.is_slow = now().since(begun) > QUICK_READ;
            match read {
                Ok(()) => return Ok(WrittenState::Now(bytes)),
                Err(_) if self.form == Form::Short => self.form = Form::Long,
                Err(unread) => return Err(unread),
            }
        }
    }

    /// The same of a snapshot, all of it later.
    pub(super) fn write_later(
        &mut self,
        check: StateCheck,
        snapshot: Snapshot,
        limit: usize,
        spare: impl Fn(usize) -> Vec<u8> + Send + 'static,
    ) -> EncodeWork {
        self.space = self.long.as_ref().map_or_else(Space::default, |long| lock(long).space);
        let (notes, long) = (self.notes(limit, &spare), self.long());
        Box::new(move || {
            let (bytes, mut notes) = write_state(snapshot, notes)?;
            let space = Space::after(&bytes, &mut notes, spare);
            lock(&long).space = space;
            let is_short = bytes.len() < READ_AT_ONCE_BYTES;
            let is_to_be_read = lock(&long).is_to_be_read(notes.shapes.as_deref()) || is_short;
            match is_to_be_read {
                true => prove(check, &long, bytes, notes),
                false => Ok(bytes),
            }
        })
    }

    /// The length of the last state that [`Proof::write`] encoded, in bytes. Snapshots are encoded elsewhere.
    pub(super) fn last_bytes(&self) -> usize {
        self.last_bytes
    }

    /// A state could not be read. Whether it is to be written again, in another form.
    pub(super) fn may_try_again(&mut self) -> bool {
        let is_new =
            self.form == Form::Short && self.long.as_ref().is_some_and(|long| lock(long).form == Form::Long);
        if is_new {
            self.form = Form::Long;
        }
        is_new
    }

    fn notes(&self, limit: usize, spare: impl Fn(usize) -> Vec<u8>) -> Notes {
        let Space { room, ignores_buffer } = self.space;
        // A buffer that the codec would not use is freed now, or it would add to the peak memory.
        // Taking the spare buffer frees it if the codec does not use it.
        let spare = spare(room);
        let buffer = Some(if ignores_buffer { Vec::new() } else { spare });
        let shapes = self.long.is_some().then(Box::default);
        Notes { form: self.form, room, buffer, limit: Some(limit), shapes, ..Notes::default() }
    }

    fn long(&mut self) -> Arc<Mutex<Long>> {
        let form = self.form;
        let new = || Arc::new(Mutex::new(Long { form, ..Long::default() }));
        Arc::clone(self.long.get_or_insert_with(new))
    }
}

/// Reads a long state.
fn prove(check: StateCheck, long: &Mutex<Long>, bytes: Vec<u8>, notes: Notes) -> Result<Vec<u8>, CodecError> {
    let read = check(&bytes, &notes);
    let mut long = lock(long);
    match read {
        Ok(()) => {
            long.unread = 0;
            long.shapes
                .get_or_insert_default()
                .learn(notes.shapes.map_or_else(Shapes::default, |shapes| *shapes));
            Ok(bytes)
        }
        Err(unread) => {
            long.form = Form::Long;
            Err(unread)
        }
    }
}

/// Writes the state of a new actor.
pub(crate) async fn encode_new<A: Actor>(actor: A, limit: usize) -> Result<Vec<u8>, CodecError> {
    encode_erased(Box::new(actor), limit).await
}

fn encode_erased(
    actor: Box<dyn ErasedState>,
    limit: usize,
) -> BoxFuture<'static, Result<Vec<u8>, CodecError>> {
    async move {
        let mut proof = Proof::default();
        loop {
            let work = match proof.write(&*actor, limit, Mono::default, |_| Vec::new())? {
                WrittenState::Now(bytes) => return Ok(bytes),
                WrittenState::Later(work) => work,
            };
            match run_blocking(work).await.map_err(CodecError::new)? {
                Err(_) if proof.may_try_again() => {}
                result => return result,
            }
        }
    }
    .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actor::codec::encode_state;
    use serde::{Deserialize, Serialize};
    use std::collections::BTreeMap;
    use std::hint::black_box;
    use std::time::Duration;
    use tokio::time::Instant;

    /// As jobs have them: names, numbers, and text of all lengths.
    #[derive(Serialize, Deserialize)]
    struct Accounts {
        all: BTreeMap<String, Account>,
    }

    #[derive(Serialize, Deserialize)]
    struct Account {
        owner: String,
        cents: i64,
        rates: [f64; 4],
        notes: Vec<String>,
        closed: Option<u64>,
    }

    impl Actor for Accounts {
        const KIND: &'static str = "accounts";
    }

    fn accounts(n: u64) -> Accounts {
        let account = |n: u64| Account {
            owner: format!("owner number {n}"),
            cents: i64::try_from(n).unwrap() * 70_001 - 1_000_000,
            rates: [0.5, 1.0 / (n + 1) as f64, n as f64, 0.0],
            notes: (0..n % 4).map(|note| format!("note {note} on account {n}")).collect(),
            closed: n.is_multiple_of(3).then_some(n),
        };
        Accounts { all: (0..n).map(|n| (format!("account-{n:06}"), account(n))).collect() }
    }

    #[test]
    fn the_spare_buffer_is_used_unless_the_kind_has_its_own_codec() {
        #[derive(Serialize, Deserialize)]
        struct Custom;
        impl Actor for Custom {
            const KIND: &'static str = "custom";
            fn encode(&self) -> Result<Vec<u8>, CodecError> {
                Ok(vec![])
            }
            fn decode(_: &[u8]) -> Result<Self, CodecError> {
                Ok(Self)
            }
        }
        let spare = |_| Vec::with_capacity(1 << 20);
        let mut proof = Proof::default();
        let Ok(WrittenState::Now(bytes)) = proof.write(&accounts(3), usize::MAX, Mono::default, spare) else {
            panic!("a small state is verified immediately")
        };
        assert_eq!((bytes.capacity(), bytes), (1 << 20, encode_state(&accounts(3)).unwrap()));

        let snapshot =
            proof.write_later(read_back::<Accounts>, Box::new(|| accounts(3).encode()), usize::MAX, spare);
        assert_eq!(snapshot().unwrap().capacity(), 1 << 20);

        let mut proof = Proof::default();
        assert!(proof.write(&Custom, usize::MAX, Mono::default, spare).is_ok());
        assert_eq!(proof.notes(usize::MAX, spare).buffer.map(|buffer| buffer.capacity()), Some(0));
    }

    #[test]
    fn a_state_that_outgrows_its_estimate_frees_the_spare_buffer_before_it_is_read_back() {
        let largest = std::cell::Cell::new(0);
        let spare = |expected: usize| {
            largest.set(largest.get().max(expected));
            Vec::new()
        };
        let mut proof = Proof::default();
        assert!(proof.write(&accounts(300), usize::MAX, Mono::default, spare).is_ok());
        assert_eq!(largest.get(), proof.last_bytes());
    }

    /// What a checkpoint takes with and without it, in turns. Bytes are hashed in both cases; that they are sent and
    /// written to several disks comes on top, and is not counted.
    #[test]
    #[ignore = "make measure"]
    fn measure_what_reading_back_costs() {
        let mut state = accounts(20_000);
        let (mut proof, mut took, mut bytes) = (Proof::default(), [Duration::ZERO; 2], 0);
        let mut reading = Duration::ZERO;
        for round in 0..10 * (UNREAD_CHECKPOINTS + 1) {
            state.all.get_mut("account-000007").unwrap().cents += 1;
            for with in [round % 2, 1 - round % 2] {
                let begin = Instant::now();
                let written = if with == 0 {
                    encode_state(&state).unwrap()
                } else {
                    match proof.write(&state, usize::MAX, Mono::default, |_| Vec::new()).unwrap() {
                        WrittenState::Now(bytes) => bytes,
                        WrittenState::Later(work) => {
                            let begin = Instant::now();
                            let bytes = work().unwrap();
                            reading += begin.elapsed();
                            bytes
                        }
                    }
                };
                black_box(blake3::hash(&written));
                took[with as usize] += begin.elapsed();
                bytes = written.len();
            }
        }
        let [plain, proved] = took.map(|took| took.as_secs_f64());
        let share = reading.as_secs_f64() / proved;
        println!(
            "{bytes} bytes: {:.3} of the time without it; reading alone is {share:.3} of all",
            proved / plain
        );
    }
}
