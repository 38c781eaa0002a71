//! Chooses the shared parts that a new savepoint takes over instead of uploading their checkpoints again.
//!
//! It may take the parts of the newest savepoint in the log. It may also take a part of a later, failed attempt, if
//! that part has a checkpoint that has been current ever since. A part that meets neither condition will never meet
//! one again, so it can be deleted without coordination with later leaders.

use futures_util::stream::{self, StreamExt, TryStreamExt};
use hashbrown::{HashMap, HashSet};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

use crate::archive::catalog::DAMAGED;
use crate::archive::cold_storage::ColdStorageCheck;
use crate::archive::packs::IndexEntry;
use crate::archive::reader::INDEXES_IN_FLIGHT;
use crate::archive::shared::PartAddress;
use crate::archive::{Archive, Catalog, SavepointName, SharedPart, is_damage};
use crate::protocol::state::State;
use crate::util::lock::lock;

/// A checkpoint is uploaded in full again after this many deltas, or when they are as long as the full one.
const MAX_DELTAS: usize = 32;

/// A part with its index.
pub(crate) struct IndexedPart {
    pub(crate) shared: SharedPart,
    entries: Vec<IndexEntry>,
}

impl IndexedPart {
    pub(crate) async fn load(archive: &Archive, folder: &str, shared: SharedPart) -> io::Result<Self> {
        Ok(Self { entries: archive.index(folder, &shared.part).await?, shared })
    }

    pub(crate) fn digests(&self) -> impl Iterator<Item = &[u8; 32]> {
        self.entries.iter().map(|entry| &entry.digest)
    }
}

/// The part that has the previous checkpoint of an actor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeltaBase {
    pub(crate) part: SharedPart,
    #[serde(with = "serde_bytes")]
    pub(crate) digest: [u8; 32],
}

/// The digests of a state's checkpoints, each with the log index since which it has been current.
pub(crate) struct NeededCheckpoints(HashMap<[u8; 32], u64>);

impl NeededCheckpoints {
    pub(crate) fn of(state: &State) -> Self {
        let mut needed = HashMap::new();
        for line in state.actors.iter().filter(|line| !line.stopping()) {
            let actor = line.actor();
            if let Some((_, checkpoint)) = actor.checkpoint {
                let since = needed.entry(checkpoint.digest).or_insert(actor.saved_at);
                *since = actor.saved_at.min(*since);
            }
        }
        Self(needed)
    }

    /// Whether a part of a failed attempt has a checkpoint that has been current since that attempt.
    pub(super) fn may_reuse(&self, part: &IndexedPart) -> bool {
        part.digests()
            .any(|digest| self.0.get(digest).is_some_and(|since| *since <= part.shared.savepoint.index))
    }
}

/// The indexes of shared parts that this process has read. Parts never change.
#[derive(Default)]
pub(crate) struct IndexCache {
    parts: Mutex<BTreeMap<PartAddress, Arc<IndexedPart>>>,
    /// The last savepoint that this process has completed, and its parts. The next one must not wait to read them.
    completed: Mutex<Option<(SavepointName, Vec<SharedPart>)>>,
    cold_storage: ColdStorageCheck,
}

/// Returns `None` for a file that is damaged or unreadable, so that its data is uploaded again. Fails in an outage.
async fn unless_unusable<T>(archive: &Archive, outcome: io::Result<Option<T>>) -> io::Result<Option<T>> {
    match outcome {
        Err(e) if is_damage(&e) || archive.is_available().await => Ok(None),
        outcome => outcome,
    }
}

impl IndexCache {
    pub(crate) fn note_completed(&self, name: SavepointName, parts: Vec<SharedPart>) {
        *lock(&self.completed) = Some((name, parts));
    }

    pub(crate) fn insert(&self, part: Arc<IndexedPart>) {
        lock(&self.parts).insert(part.shared.address(), part);
    }

    /// Returns `None` if the part is damaged or unreadable.
    async fn load(&self, archive: &Archive, shared: SharedPart) -> io::Result<Option<Arc<IndexedPart>>> {
        if let Some(part) = lock(&self.parts).get(&shared.address()) {
            return Ok(Some(part.clone()));
        }
        let loaded = IndexedPart::load(archive, &shared.savepoint.shared_folder(), shared).await;
        Ok(unless_unusable(archive, loaded.map(Some))
            .await?
            .map(Arc::new)
            .inspect(|part| self.insert(part.clone())))
    }

    /// Like [`IndexCache::load`], for a part that no savepoint lists.
    pub(super) async fn described(
        &self,
        archive: &Archive,
        address: PartAddress,
    ) -> io::Result<Option<Arc<IndexedPart>>> {
        if let Some(part) = lock(&self.parts).get(&address) {
            return Ok(Some(part.clone()));
        }
        let path = address.description_path();
        let description = archive.retrying(|| archive.read::<Option<SharedPart>>(&path)).await;
        match unless_unusable(archive, description).await?.flatten() {
            Some(shared) if shared.address() == address => self.load(archive, shared).await,
            _ => Ok(None),
        }
    }
}

/// The parts that a new savepoint may use, and those that it does use.
#[derive(Default)]
pub(crate) struct PartSelection {
    /// Each with all its bases, and with whether the newest savepoint lists it.
    available: BTreeMap<PartAddress, (Arc<IndexedPart>, bool)>,
    selected: BTreeSet<PartAddress>,
}

impl PartSelection {
    /// Finds the intact parts that the savepoint `name` may use, if `newest` is the newest one in the log.
    pub(crate) async fn survey(
        archive: &Archive,
        cache: &IndexCache,
        name: SavepointName,
        newest: Option<SavepointName>,
    ) -> io::Result<Self> {
        let catalog = archive.retrying(|| Catalog::read(archive)).await?;
        let packs = archive.retrying(|| catalog.packs()).await?;
        lock(&cache.parts).retain(|address, _| packs.0.contains_key(address));
        let previous = async {
            let entry =
                newest.and_then(|newest| catalog.find(newest)).filter(|it| !it.files.contains_key(DAMAGED));
            let Some(entry) = entry.filter(|_| !packs.0.is_empty()) else { return Ok(None) };
            let completed = lock(&cache.completed).clone();
            if let Some((_, parts)) = completed.filter(|(name, _)| *name == entry.name && entry.has_head()) {
                return Ok(Some(parts));
            }
            let Some(head) = archive.retrying(|| archive.head(entry.name)).await? else { return Ok(None) };
            archive.shared_parts(&head).await.map(Some)
        };
        let previous = unless_unusable(archive, previous.await).await?.unwrap_or_default();
        let loads = Vec::from_iter(previous.into_iter().map(|shared| cache.load(archive, shared)));
        let listed: Vec<_> = stream::iter(loads).buffered(INDEXES_IN_FLIGHT).try_collect().await?;
        let is_later = |address: &&PartAddress| {
            let savepoint = address.savepoint;
            savepoint.has_cluster_of(name)
                && savepoint <= name
                && newest.is_none_or(|it| it.index < savepoint.index)
        };
        let unlisted = packs.0.keys().filter(is_later).filter(|address| packs.is_described(**address));
        let loads = Vec::from_iter(unlisted.map(|address| cache.described(archive, *address)));
        let unlisted: Vec<_> = stream::iter(loads).buffered(INDEXES_IN_FLIGHT).try_collect().await?;
        let is_intact = |part: &Arc<IndexedPart>| {
            packs.is_described(part.shared.address()) && packs.check(&part.shared).is_ok()
        };
        let [listed, unlisted] =
            [listed, unlisted].map(|parts| Vec::from_iter(parts.into_iter().flatten().filter(is_intact)));
        let intact = Vec::from_iter(listed.iter().chain(&unlisted).map(|part| &part.shared));
        let archived = cache.cold_storage.archived(archive, intact).await;
        let mut selection = Self::default();
        for (parts, is_listed) in [(listed, true), (unlisted, false)] {
            for part in parts.into_iter().filter(|part| !archived.contains(&part.shared.address())) {
                selection.offer(part, is_listed);
            }
        }
        Ok(selection)
    }

    /// Makes a part available, unless its base is not in the newest savepoint. Returns whether it did.
    fn offer(&mut self, part: Arc<IndexedPart>, is_listed: bool) -> bool {
        let address = part.shared.address();
        let has_base =
            |base| base < address && self.available.get(&base).is_some_and(|(_, is_listed)| *is_listed);
        part.shared.base.is_none_or(has_base) && {
            self.available.insert(address, (part, is_listed));
            true
        }
    }

    /// A part and its bases, newest first.
    fn chain(&self, address: PartAddress) -> impl Iterator<Item = &IndexedPart> {
        let part = |address| self.available.get(&address).map(|(part, _)| &**part);
        std::iter::successors(part(address), move |newer| part(newer.shared.base?))
    }

    fn select(&mut self, address: PartAddress) {
        let chain = Vec::from_iter(self.chain(address).map(|part| part.shared.address()));
        self.selected.extend(chain);
    }

    /// Selects the parts of which at least half is needed, and returns the checkpoints that they provide. Those in
    /// emptier parts are uploaded again, so that the store holds at most twice the bytes that are needed. A part is
    /// selected regardless of that if it has a checkpoint that is `undownloaded`, because no peer could upload it.
    pub(crate) fn select_reusable(
        &mut self,
        needed: &NeededCheckpoints,
        undownloaded: impl Fn(&[u8; 32]) -> bool,
    ) -> HashSet<[u8; 32]> {
        let (mut provided, mut chosen) = (HashSet::new(), vec![]);
        for (address, (part, is_listed)) in self.available.iter().rev() {
            let is_new = |entry: &&IndexEntry| {
                needed.0.contains_key(&entry.digest) && !provided.contains(&entry.digest)
            };
            let live = Vec::from_iter(part.entries.iter().filter(is_new));
            let bytes = live.iter().fold(0, |bytes, entry| entry.length.saturating_add(bytes));
            if bytes > 0
                && (bytes >= part.shared.part.trailer.offset / 2
                    || live.iter().any(|it| undownloaded(&it.digest)))
                && (*is_listed || needed.may_reuse(part))
            {
                provided.extend(live.into_iter().map(|entry| entry.digest));
                chosen.push(*address);
            }
        }
        chosen.into_iter().for_each(|address| self.select(address));
        provided
    }

    /// For each owner, the part to which its next checkpoint can be a delta, and the length of that part
    /// together with its bases.
    pub(crate) fn bases(&self) -> BTreeMap<u64, (DeltaBase, u64)> {
        let listed = self.available.values().filter(|(_, is_listed)| *is_listed);
        // A later part of an owner replaces an earlier one.
        let newest = BTreeMap::from_iter(listed.filter_map(|(part, _)| Some((part.shared.owner?, part))));
        let base = |(owner, part): (u64, &Arc<IndexedPart>)| {
            let lengths =
                Vec::from_iter(self.chain(part.shared.address()).map(|part| part.shared.part.length));
            let (full, deltas) = lengths.split_last()?;
            let ([entry], true) = (&part.entries[..], deltas.len() < MAX_DELTAS) else { return None };
            let base = DeltaBase { part: part.shared.clone(), digest: entry.digest };
            (deltas.iter().sum::<u64>() < *full).then_some((owner, (base, lengths.iter().sum())))
        };
        newest.into_iter().filter_map(base).collect()
    }

    /// Selects a part that was uploaded for this savepoint. Returns `false` if its base is not available.
    pub(crate) fn add(&mut self, part: Arc<IndexedPart>) -> bool {
        let address = part.shared.address();
        self.offer(part, false) && {
            self.select(address);
            true
        }
    }

    /// The selected parts, each after its base.
    pub(crate) fn selected(&self) -> Vec<SharedPart> {
        let parts = self.selected.iter().filter_map(|address| self.available.get(address));
        parts.map(|(part, _)| part.shared.clone()).collect()
    }
}
