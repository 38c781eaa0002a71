//! Checkpoints: saved, replicated to other peers, committed, restored, repaired, collected.
//!
//! The bytes never enter the Raft log. One checkpoint's way: an actor's loop hands over its state
//! (`save`), it is encoded (`encoded`), stored on this disk (`local_copies`) and on others (`replicate`; `holder` is
//! their end), and one committed entry per flush makes the batch count. Back: `fetch` takes the nearest valid copy.
//! `repair` makes lost copies again, `surplus` deletes those beyond the number that a value needs, and
//! `garbage_collection` removes those that nothing can name any more.
//! `scrub` finds and repairs corrupt copies before they are needed. `space` tracks full disks.
//! `value_reads` serves ranges of a job's values, which are checkpoints that no actor loads.
//!
//! A large state is cut into chunks where its content says, and each chunk is named by its digest: what did
//! not change since the last checkpoint is neither written nor sent again. The copy is then the list of their
//! names (`manifest`), which is what the log knows by its digest. The chunks of each actor are its own
//! (`chunk_pins`): nothing is shared between actors.
//!
//! All that is asked of other peers, and of the log, goes through the trait [`ClusterView`].

mod archive;
mod boundaries;
mod chunk;
mod chunk_negotiation;
mod chunk_pins;
mod chunk_sink;
mod cluster;
mod content;
mod departed_voters;
mod encoded;
mod fetch;
mod garbage_collection;
#[cfg(test)]
pub(crate) mod golden;
mod holder;
mod incoming;
mod local_copies;
mod manifest;
mod records;
mod repair;
mod repair_orders;
mod replicate;
mod salvage;
mod save;
mod scrub;
mod space;
mod spare_buffer;
mod stripes;
mod superseded;
mod surplus;
mod targets;
#[cfg(all(test, feature = "testing"))]
mod tests;
mod value_cache;
mod value_reads;

use futures_util::FutureExt;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::Instant;

pub(crate) use archive::{copies_at, newest_copy, share_of};
pub(crate) use cluster::ClusterView;
pub(crate) use content::Content;
pub(crate) use encoded::Cutting;
#[cfg(feature = "testing")]
pub(crate) use encoded::EncodedCheckpoint;
pub(crate) use fetch::FetchError;
pub(crate) use records::{BaseChunks, copy_record, verify_copy, write_copies};
pub(crate) use repair::Walk;
pub(crate) use replicate::MAX_NAMED_DISKS;
pub(crate) use salvage::valid_copies;
pub(crate) use value_reads::RAW_VALUE;

use crate::id::{ActorId, NodeId, RaftId};
use crate::limits::{PARALLEL_LARGE_SAVES, SAVE_DEADLINE, SLOWEST_COPY_BYTES_PER_SECOND};
use crate::protocol::placement::DiskLoads;
use crate::protocol::state::State;
use crate::store::Store;
use crate::util::collections::VecMap;
use crate::util::transfer_time::transfer_time;
use archive::ArchivedCopies;
use chunk_pins::ChunkPins;
use incoming::IncomingCopies;
use repair::Repairs;
pub(crate) use save::SaveOrder;
use space::SpaceTracker;
use spare_buffer::SpareBuffer;
use superseded::SupersededCopies;
use surplus::ReportedCopies;
use value_cache::{RecentReaders, ValueCache};

/// The checkpoints of one peer's actors, and the copies that its disk holds for others.
pub(crate) struct Checkpoints {
    settings: CheckpointSettings,
    store: Arc<dyn Store>,
    cluster: Box<dyn ClusterView>,
    /// What waits to be written.
    queue: mpsc::Sender<SaveOrder>,
    /// One of those is wanted at once.
    save_soon: Notify,
    large_saves: Semaphore,
    /// Who is at the chunks on this disk.
    chunk_pins: ChunkPins,
    /// How many copies were fetched, to begin with another holder each time.
    fetches: AtomicUsize,
    /// Members' disks that did not answer when they were last asked for a copy.
    silent_holders: Mutex<BTreeSet<RaftId>>,
    /// When a short copy last arrived, for each disk that has sent one recently.
    short_copy_arrivals: Mutex<VecMap<RaftId, Instant>>,
    repairs: Repairs,
    incoming: Arc<IncomingCopies>,
    reported: Mutex<ReportedCopies>,
    /// The new values that this process has sent to each disk.
    sent_values: Mutex<DiskLoads>,
    /// Which copies on this disk nothing can name any more.
    superseded: Mutex<SupersededCopies>,
    /// Actors of which older copies, or chunks that no copy names, may be on this disk.
    collectable: Mutex<BTreeSet<ActorId>>,
    archived: ArchivedCopies,
    value_cache: ValueCache,
    recent_readers: Mutex<RecentReaders>,
    /// The actors whose copies are being scrubbed out of turn.
    urgent_scrubs: Mutex<BTreeSet<ActorId>>,
    space: Arc<SpaceTracker>,
    pub(crate) spare_buffer: SpareBuffer,
}

/// What stays the same for as long as a peer runs.
pub(crate) struct CheckpointSettings {
    pub(crate) node: NodeId,
    /// Its `zone` label; empty if it has none.
    pub(crate) zone: String,
    pub(crate) cutting: Cutting,
    /// How long another peer may make no progress while it stores a batch of copies, or sends a short one.
    pub(crate) store_timeout: Duration,
    /// How long to wait before the log is told again of copies that it does not know, or asked again who is away.
    pub(crate) retry_pause: Duration,
}

impl Checkpoints {
    /// What is saved goes to `queue`, whose other end [`Checkpoints::flush_saves`] takes.
    pub(crate) fn new(
        settings: CheckpointSettings,
        store: Arc<dyn Store>,
        cluster: Box<dyn ClusterView>,
        queue: mpsc::Sender<SaveOrder>,
    ) -> Arc<Self> {
        Arc::new(Self {
            settings,
            store,
            cluster,
            queue,
            save_soon: Notify::new(),
            large_saves: Semaphore::new(PARALLEL_LARGE_SAVES),
            chunk_pins: ChunkPins::default(),
            fetches: AtomicUsize::new(0),
            silent_holders: Mutex::default(),
            short_copy_arrivals: Mutex::default(),
            repairs: Repairs::default(),
            incoming: Arc::default(),
            reported: Mutex::default(),
            sent_values: Mutex::default(),
            superseded: Mutex::default(),
            collectable: Mutex::default(),
            archived: ArchivedCopies::default(),
            value_cache: ValueCache::default(),
            recent_readers: Mutex::default(),
            urgent_scrubs: Mutex::default(),
            space: Arc::default(),
            spare_buffer: SpareBuffer::default(),
        })
    }

    /// The longest state that is saved, in bytes.
    pub(crate) fn longest_state(&self) -> usize {
        self.settings.cutting.longest
    }

    /// Runs a task until it ends or this peer does.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.cluster.spawn(task.boxed());
    }

    /// Reads the directory as applied here; none before consensus runs.
    fn state<T>(&self, look: impl FnOnce(&State) -> T) -> Option<T> {
        self.cluster.applied().map(|applied| applied.read(look))
    }
}

fn other(e: impl std::fmt::Display) -> io::Error {
    io::Error::other(e.to_string())
}

fn invalid(e: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, e.to_string())
}

/// How long a disk may take to make a large checkpoint durable.
fn write_deadline(bytes: u64) -> Duration {
    SAVE_DEADLINE.saturating_add(Duration::from_secs(bytes / SLOWEST_COPY_BYTES_PER_SECOND))
}

/// The upper bound for a whole checkpoint. Each of its transfers fails much sooner if it stalls.
fn save_deadline(bytes: u64) -> Duration {
    SAVE_DEADLINE.saturating_add(transfer_time(bytes))
}
