//! Deletes old savepoints, abandoned attempts, and the shared parts that no savepoint needs.
//!
//! A deposed leader may send a deletion at any later time. It is harmless, because only parts that no later attempt
//! can reuse are deleted: see `reuse`.

use futures_util::future::join;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

use crate::archive::catalog::{CatalogEntry, DEPARTURE};
use crate::archive::shared::PartAddress;
use crate::archive::{
    Catalog, FailureBudget, GenerationRecords, IndexCache, NeededCheckpoints, SavepointHead, SavepointName,
    SharedPart, is_damage,
};
use crate::canary::{Mistake, made};
use crate::id::ClusterId;
use crate::util::lock::lock;

/// How many usable savepoints are kept, in addition to those with markers and the one that was restored last.
const KEPT: usize = 3;
/// A reader's marker is deleted when a leader has seen it for this long, because the reader has probably been killed.
const READER_EXPIRY: Duration = Duration::from_hours(24);

/// When this process first saw each marker of a reader.
#[derive(Default)]
pub(crate) struct Retention(Mutex<BTreeMap<String, Instant>>);

/// What a leader knows when it deletes shared parts.
pub(crate) struct PackSweep<'a> {
    /// The newest savepoint according to the log.
    pub(crate) newest: Option<SavepointName>,
    /// The log index that ended the last attempt.
    pub(crate) before: u64,
    /// If that attempt failed, the checkpoints of a state that is not older.
    pub(crate) needed: Option<NeededCheckpoints>,
    pub(crate) indexes: &'a IndexCache,
}

impl Catalog {
    /// The entries before a log index of the cluster `own` that it may delete, or that count towards its retention.
    fn expirable<'a>(
        &'a self,
        records: &'a GenerationRecords,
        own: ClusterId,
        before: u64,
    ) -> impl Iterator<Item = &'a CatalogEntry> {
        let is_ours = move |name: SavepointName| {
            name.is_of(own)
                || records.taker_of(name).is_some()
                || records.restored().any(|(_, it)| it == name)
        };
        self.entries.iter().filter(move |entry| entry.name.index < before && is_ours(entry.name))
    }
}

impl Retention {
    /// The first step: deletes the heads of old savepoints, and expired markers.
    ///
    /// `newest` is the newest savepoint according to the log. A restored cluster may still be downloading it, so it
    /// stays even if the store has later ones.
    pub(crate) async fn retire(
        &self,
        catalog: &Catalog,
        records: &GenerationRecords,
        own: ClusterId,
        before: u64,
        newest: Option<SavepointName>,
    ) -> io::Result<()> {
        let (mut expired, mut errors) = (self.expired_markers(catalog), FailureBudget::default());
        let needed = catalog.recovery_order(records).await?;
        let (mut kept, mut has_newer) = (0, false);
        for entry in catalog.expirable(records, own, before).filter(|entry| entry.has_head()) {
            let is_for_departure = entry.files.contains_key(DEPARTURE);
            if kept < KEPT && !(is_for_departure && has_newer) {
                // A damaged one stays for inspection, but does not count.
                match catalog.usable_head(entry.name).await {
                    Ok(_) => (kept, has_newer) = (kept + usize::from(!is_for_departure), true),
                    Err(e) if is_damage(&e) => {}
                    Err(e) if errors.is_spent => return Err(e),
                    unreadable => drop(errors.note(unreadable)),
                }
            } else if !records.was_restored_last(entry.name)
                && Some(entry.name) != newest
                && !needed.contains(&entry.name)
                && !entry.is_kept()
                && entry.readers().next().is_none()
            {
                expired.extend(entry.head_files().into_iter().map(|file| entry.name.path(file)));
            }
        }
        catalog.archive.delete_all(expired).await.and(errors.into_result())
    }

    fn expired_markers(&self, catalog: &Catalog) -> Vec<String> {
        let paths =
            catalog.entries.iter().flat_map(|entry| entry.readers().map(|file| entry.name.path(file)));
        let (mut seen, now) = (lock(&self.0), Instant::now());
        *seen = paths
            .map(|path| (seen.get(&path).copied().unwrap_or(now), path))
            .map(|(at, path)| (path, at))
            .collect();
        seen.iter().filter(|(_, at)| now - **at >= READER_EXPIRY).map(|(path, _)| path.clone()).collect()
    }
}

impl Catalog {
    /// The second step, on a new listing: deletes the files of savepoints without a head, and unused shared parts.
    pub(crate) async fn sweep(
        &self,
        records: &GenerationRecords,
        own: ClusterId,
        sweep: PackSweep<'_>,
    ) -> io::Result<()> {
        let mut live =
            Vec::from_iter(self.entries.iter().filter(|entry| entry.has_head()).map(|entry| entry.name));
        let (mut unused, mut errors) = (vec![], FailureBudget::default());
        for entry in self.expirable(records, own, sweep.before).filter(|entry| !entry.has_head()) {
            let is_unchecked = errors.is_spent && entry.readers().next().is_some();
            if records.was_restored_last(entry.name)
                || is_unchecked
                || errors.note(self.reinstate(entry).await).unwrap_or(true)
            {
                live.push(entry.name);
            } else {
                unused.extend(entry.files.keys().map(|file| entry.name.path(file)));
            }
        }
        // Concurrently, so that a backlog of either kind cannot use up the time for the other.
        let (files, packs) = join(self.archive.delete_all(unused), self.sweep_packs(&live, own, sweep)).await;
        packs.and(files).and(errors.into_result())
    }

    /// Puts a head back if a marker has appeared while it was being deleted.
    async fn reinstate(&self, entry: &CatalogEntry) -> io::Result<bool> {
        for marker in entry.readers() {
            if self.reinstate_from(entry, marker).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn reinstate_from(&self, entry: &CatalogEntry, marker: &str) -> io::Result<bool> {
        let check = async {
            let Some(head) = self.archive.read::<SavepointHead>(&entry.name.path(marker)).await? else {
                return Ok(None);
            };
            self.check_packs(&head).await.map(|()| Some(head).filter(|head| head.name() == entry.name))
        };
        match check.await {
            Ok(Some(head)) => self.archive.write_head(&head).await.map(|()| true),
            Err(e) if !is_damage(&e) => Err(e),
            // The reader has finished, or it came too late and has been told so.
            _ => Ok(false),
        }
    }

    async fn sweep_packs(
        &self,
        live: &[SavepointName],
        own: ClusterId,
        sweep: PackSweep<'_>,
    ) -> io::Result<()> {
        let packs = self.packs().await?;
        // Without the newest head, the parts that the next attempt may reuse are unknown.
        if packs.0.is_empty() || sweep.newest.is_some_and(|newest| !live.contains(&newest)) {
            return Ok(());
        }
        let (mut referenced, mut errors) = (BTreeSet::<PartAddress>::new(), FailureBudget::default());
        for name in
            live.iter().filter(|name| Some(**name) == sweep.newest || !made(Mistake::SharedPackDeleted))
        {
            match if errors.is_spent { None } else { errors.note(self.parts_of(*name).await).flatten() } {
                Some(list) => referenced.extend(list.iter().map(|shared| shared.address())),
                // It may be repaired, and can only use parts that are not newer than itself.
                None => {
                    referenced.extend(packs.0.keys().filter(|address| address.savepoint.index <= name.index))
                }
            }
        }
        let (floor, mut unused) = (sweep.newest.map_or(0, |newest| newest.index), vec![]);
        for (address, files) in packs.0.iter().filter(|(address, _)| !referenced.contains(*address)) {
            let index = address.savepoint.index;
            if index <= floor {
                unused.extend(files.keys().cloned());
                continue;
            }
            let needed =
                sweep.needed.as_ref().filter(|_| index < sweep.before && address.savepoint.is_of(own));
            let Some(needed) = needed else { continue };
            let description = address.description_path();
            let data = Vec::from_iter(files.keys().filter(|path| **path != description).cloned());
            if data.is_empty() {
                continue;
            }
            match sweep.indexes.described(&self.archive, *address).await? {
                Some(part) if needed.may_reuse(&part) => {}
                Some(_) => unused.extend(files.keys().cloned()),
                // A full store may refuse the write, and must still lose the other parts.
                None if self.archive.abandon_part(*address).await.unwrap_or(false) => unused.extend(data),
                None => {}
            }
        }
        self.archive.delete_all(unused).await.and(errors.into_result())
    }

    /// The shared parts of a savepoint, or `None` if it is damaged or has been deleted since the listing.
    async fn parts_of(&self, name: SavepointName) -> io::Result<Option<Vec<SharedPart>>> {
        let read = async {
            let Some(head) = self.archive.head(name).await? else { return Ok(None) };
            self.archive.shared_parts(&head).await.map(Some)
        };
        read.await.or_else(|e| if is_damage(&e) { Ok(None) } else { Err(e) })
    }
}
