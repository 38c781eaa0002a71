//! Finds the shared parts that a lifecycle rule has moved to a storage class that cannot be read.
//!
//! Such a pack is still listed, and its small description is usually still readable, so only a read of the pack tells.
//! That is too expensive for all packs in every savepoint. Rules select objects by age and size, so the oldest pack of
//! each size is among the first that they affect. All packs are read only if one of a sample is archived.

use futures_util::stream::{self, StreamExt};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::archive::bucket::is_archived;
use crate::archive::reader::INDEXES_IN_FLIGHT;
use crate::archive::shared::PartAddress;
use crate::archive::{Archive, SMALL_TIMEOUT, SharedPart, hedged, within};

/// The number of packs that each savepoint also reads in turn, which finds the effects of any other rule.
const CHECKED_IN_TURN: usize = 16;

struct StoredPack {
    part: PartAddress,
    path: String,
    bytes: u64,
}

/// Remembers which packs are next in turn.
#[derive(Default)]
pub(super) struct ColdStorageCheck(AtomicUsize);

impl ColdStorageCheck {
    /// Returns those of these parts that have an archived pack.
    pub(super) async fn archived(&self, archive: &Archive, parts: Vec<&SharedPart>) -> BTreeSet<PartAddress> {
        if !archive.bucket.has_cold_storage() {
            return BTreeSet::new();
        }
        let mut packs = vec![];
        for shared in parts {
            let (part, folder) = (shared.address(), shared.savepoint.shared_folder());
            let pack = |(file, bytes)| StoredPack { part, path: format!("{folder}/{file}"), bytes };
            packs.extend(shared.part.packs().map(pack));
        }
        packs.sort_by_key(|pack| pack.part);
        if read(archive, self.sample(&packs)).await.is_empty() {
            return BTreeSet::new();
        }
        let archived = read(archive, packs.iter().collect()).await;
        crate::warn!(
            location = %archive,
            parts = archived.len(),
            advice = "exclude the location from lifecycle rules that archive objects; earlier savepoints cannot be \
             restored while their files are archived",
            "the store has archived files of savepoints; their data is uploaded again"
        );
        archived
    }

    /// `packs` starts with the oldest.
    fn sample<'a>(&self, packs: &'a [StoredPack]) -> Vec<&'a StoredPack> {
        let first = self.0.fetch_add(CHECKED_IN_TURN, Ordering::Relaxed) % packs.len().max(1);
        let (mut sizes, mut sample) = (BTreeSet::new(), vec![]);
        for (at, pack) in packs.iter().enumerate() {
            let is_oldest_of_size = sizes.insert(pack.bytes.checked_ilog2());
            if is_oldest_of_size || (at + packs.len() - first) % packs.len() < CHECKED_IN_TURN {
                sample.push(pack);
            }
        }
        sample
    }
}

/// Other errors are ignored, because a throttled or failing store must not cause an upload of all data.
async fn read(archive: &Archive, packs: Vec<&StoredPack>) -> BTreeSet<PartAddress> {
    let reads = Vec::from_iter(packs.into_iter().map(|pack| async move {
        let outcome = within(SMALL_TIMEOUT, hedged(|| archive.bucket.get(&pack.path, 0..1))).await;
        outcome.is_err_and(|error| is_archived(&error)).then_some(pack.part)
    }));
    let outcomes: Vec<_> = stream::iter(reads).buffer_unordered(INDEXES_IN_FLIGHT).collect().await;
    outcomes.into_iter().flatten().collect()
}
