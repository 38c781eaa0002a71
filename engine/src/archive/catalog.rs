//! Which savepoints a location has, and which of them a recovery may use.

use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::io;
use tokio::sync::OnceCell;

use crate::archive::shared::PackListing;
use crate::archive::{
    Archive, GenerationRecords, IF_UNREADABLE, REQUESTS_IN_FLIGHT, SMALL_TIMEOUT, SavepointHead,
    SavepointName, damaged, is_damage, with_suffix, within,
};

/// The number of damaged savepoints that an error describes.
const DESCRIBED: usize = 3;
/// The file in which a peer says why it could not restore from a savepoint.
pub(super) const DAMAGED: &str = "damaged";
/// The file that marks a savepoint for a departure. It is kept only while it is the newest, so that stopping a few
/// peers does not replace all savepoints.
pub(super) const DEPARTURE: &str = "departure";

/// One folder under `savepoints/`.
pub(crate) struct CatalogEntry {
    pub(crate) name: SavepointName,
    /// The size of each file.
    pub(super) files: BTreeMap<String, u64>,
}

impl CatalogEntry {
    /// Whether its upload was completed.
    pub(crate) fn has_head(&self) -> bool {
        !self.head_files().is_empty()
    }

    /// Earlier releases read no copy of the head.
    pub(crate) fn has_original_head(&self) -> bool {
        self.files.contains_key(SavepointHead::FILE)
    }
}

/// The description of this damage.
pub(crate) fn missing_head(name: SavepointName) -> String {
    format!("{} is missing", name.path(SavepointHead::FILE))
}

/// A listing of the savepoints of a location, newest first. Files with other names are ignored.
pub(crate) struct Catalog {
    pub(super) archive: Archive,
    pub(crate) entries: Vec<CatalogEntry>,
    packs: OnceCell<PackListing>,
}

impl Catalog {
    pub(crate) async fn read(archive: &Archive) -> io::Result<Self> {
        let mut folders: BTreeMap<SavepointName, BTreeMap<String, u64>> = BTreeMap::new();
        for (path, size) in archive.list("savepoints").await? {
            if let Some((folder, file)) =
                path.strip_prefix("savepoints/").and_then(|rest| rest.split_once('/'))
                && let Some(name) = SavepointName::parse(folder)
            {
                folders.entry(name).or_default().insert(file.to_owned(), size);
            }
        }
        let entries = folders.into_iter().rev().map(|(name, files)| CatalogEntry { name, files }).collect();
        Ok(Self { archive: archive.clone(), entries, packs: OnceCell::new() })
    }

    pub(crate) fn find(&self, name: SavepointName) -> Option<&CatalogEntry> {
        self.entries.iter().find(|entry| entry.name == name)
    }

    /// Whether a later savepoint is complete.
    pub(crate) fn has_newer_than(&self, name: SavepointName) -> bool {
        self.entries.iter().any(|entry| entry.name > name && entry.has_head())
    }

    /// The shared parts. They are listed after the savepoints, so they include those of every listed head.
    pub(super) async fn packs(&self) -> io::Result<&PackListing> {
        self.packs.get_or_try_init(|| PackListing::read(&self.archive)).await
    }

    /// Checks that all packs of a head exist and have the right size.
    pub(crate) async fn check_packs(&self, head: &SavepointHead) -> io::Result<()> {
        let (entry, folder) = (self.find(head.name()), head.name().folder());
        for part in head.own_parts() {
            part.check_packs(&folder, |file, _| entry?.files.get(file).copied())?;
        }
        for shared in self.archive.shared_parts(head).await? {
            self.packs().await?.check(&shared)?;
        }
        Ok(())
    }

    /// Whether a reader has found damage in one of a savepoint's shared parts.
    pub(crate) async fn has_withdrawn_part(&self, head: &SavepointHead) -> io::Result<bool> {
        for shared in self.archive.shared_parts(head).await? {
            if !self.packs().await?.is_described(shared.address()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the head of a savepoint whose files are all present. The packs are not read.
    pub(crate) async fn complete_head(&self, name: SavepointName) -> io::Result<SavepointHead> {
        let missing = || damaged(missing_head(name));
        self.find(name).filter(|entry| entry.has_head()).ok_or_else(missing)?;
        let head = self.archive.head(name).await?.ok_or_else(missing)?;
        self.check_packs(&head).await?;
        Ok(head)
    }

    /// Like [`Catalog::complete_head`], but also fails if a peer has found the savepoint to be damaged.
    pub(crate) async fn usable_head(&self, name: SavepointName) -> io::Result<SavepointHead> {
        if self.find(name).is_some_and(|entry| entry.files.contains_key(DAMAGED)) {
            let why: Option<String> = self.archive.read(&name.path(DAMAGED)).await?;
            return Err(damaged(why.unwrap_or_default()));
        }
        self.complete_head(name).await
    }

    /// The savepoints from which the next generation may start, best first. An operator's restore rules out all that
    /// were taken before it, except for the one that it names.
    fn candidates(&self, records: &GenerationRecords) -> Vec<SavepointName> {
        let restored = records.restored().next_back().map(|(_, name)| name);
        let names = self.entries.iter().filter(|entry| entry.has_head()).map(|entry| entry.name);
        let is_later = |name: &SavepointName| !records.has_undone(*name) && Some(*name) != restored;
        names.filter(|name| is_later(name) && records.taker_of(*name).is_some()).chain(restored).collect()
    }

    /// The usable candidates that successive recoveries may try, best first. The list ends with the first that shares
    /// no part in which a reader has found damage.
    pub(crate) async fn recovery_order(&self, records: &GenerationRecords) -> io::Result<Vec<SavepointName>> {
        let mut order = vec![];
        for name in self.candidates(records) {
            let head = match self.usable_head(name).await {
                Err(e) if is_damage(&e) => continue,
                head => head?,
            };
            order.push(name);
            if !self.has_withdrawn_part(&head).await? {
                break;
            }
        }
        Ok(order)
    }

    /// The head of the best usable candidate, and the reasons for which better ones are not usable.
    pub(crate) async fn best(&self, records: &GenerationRecords) -> io::Result<(SavepointHead, Vec<String>)> {
        let mut skipped = vec![];
        for name in self.candidates(records) {
            match self.usable_head(name).await {
                Ok(head) => return Ok((head, skipped)),
                Err(e) if is_damage(&e) => skipped.push(format!("savepoint {name} is damaged: {e}")),
                Err(e) if e.kind() == io::ErrorKind::Unsupported => return Err(e),
                Err(e) => return Err(with_suffix(&e, format!("; {IF_UNREADABLE}"))),
            }
        }
        // A living cluster may have replaced all candidates since the listing.
        if Self::read(&self.archive).await?.candidates(records) != self.candidates(records) {
            return Err(io::Error::other("its savepoints changed while they were being read"));
        }
        let reasons: String = skipped.iter().take(DESCRIBED).map(|why| format!("{why}; ")).collect();
        Err(damaged(format!(
            "there is no usable savepoint to recover from: {reasons}run `standin savepoint list`, and restore a \
             savepoint"
        )))
    }
}

impl Archive {
    /// Makes recoveries skip a savepoint, or use it again if `why` is `None`.
    pub(crate) async fn set_damage(&self, name: SavepointName, why: Option<String>) -> io::Result<()> {
        match why {
            Some(why) => self.write(&name.path(DAMAGED), &why).await,
            None => self.delete(&name.path(DAMAGED)).await,
        }
    }

    /// Marks a savepoint that only a departing peer has asked for.
    pub(crate) async fn mark_for_departure(&self, name: SavepointName) -> io::Result<()> {
        self.write(&name.path(DEPARTURE), &()).await
    }

    pub(crate) async fn write_head(&self, head: &SavepointHead) -> io::Result<()> {
        self.write_head_as(SavepointHead::FILE, head).await
    }

    pub(super) async fn write_head_as(&self, file: &str, head: &SavepointHead) -> io::Result<()> {
        within(SMALL_TIMEOUT, self.bucket.put(&head.name().path(file), head.encode()?)).await
    }

    /// Writes a head unless the savepoint has one, and returns the one that it has. Two leaders may both complete a
    /// savepoint, and the parts of the later head may already count as unused.
    pub(crate) async fn create_head(&self, head: SavepointHead) -> io::Result<SavepointHead> {
        let (path, bytes) = (head.name().path(SavepointHead::FILE), head.encode()?);
        if self.retrying(|| within(SMALL_TIMEOUT, self.bucket.create(&path, bytes.clone()))).await? {
            return Ok(head);
        }
        self.retrying(|| self.head(head.name()))
            .await?
            .ok_or_else(|| io::Error::other(format!("{path} has been deleted")))
    }

    /// Copies a savepoint to another location, its head last.
    pub(crate) async fn copy_savepoint(&self, head: &SavepointHead, to: &Self) -> io::Result<()> {
        let shared = self.shared_parts(head).await?;
        let own = head.own_parts().map(|part| (head.name().folder(), part));
        let parts = own.chain(shared.iter().map(|shared| (shared.savepoint.shared_folder(), &shared.part)));
        let packs = parts.flat_map(|(folder, part)| {
            part.packs().map(move |(file, size)| (format!("{folder}/{file}"), size))
        });
        let copy = |(path, size): (String, u64)| async move {
            to.put(&path, self.get_exactly(&path, 0..size).await?).await
        };
        let copies = Vec::from_iter(packs.map(copy));
        stream::iter(copies).buffer_unordered(REQUESTS_IN_FLIGHT).try_collect::<()>().await?;
        let descriptions = Vec::from_iter(shared.iter().map(|shared| to.describe_part(shared)));
        stream::iter(descriptions).buffer_unordered(REQUESTS_IN_FLIGHT).try_collect::<()>().await?;
        to.retrying(|| to.write_head(head)).await
    }
}
