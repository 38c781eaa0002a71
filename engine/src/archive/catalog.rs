//! Which savepoints a location has, which of them a recovery may use, and which are deleted.

use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::io;

use crate::archive::{Archive, GenerationRecords, SavepointHead, SavepointName, damaged, is_damage};
use crate::id::ClusterId;

/// How many usable savepoints are kept, in addition to the one that an operator has restored last.
const KEPT: usize = 3;
const REQUESTS_IN_FLIGHT: usize = 8;
/// The file in which a peer says why it could not restore from a savepoint.
const DAMAGED: &str = "damaged";
/// The file that marks a savepoint for a departure. It is kept only while it is the newest, so that stopping a few
/// peers does not replace all savepoints.
const DEPARTURE: &str = "departure";

/// One folder under `savepoints/`.
pub(crate) struct CatalogEntry {
    pub(crate) name: SavepointName,
    /// The size of each file.
    files: BTreeMap<String, u64>,
}

impl CatalogEntry {
    /// Whether its upload was completed.
    pub(crate) fn has_head(&self) -> bool {
        self.files.contains_key(SavepointHead::FILE)
    }

    /// Checks that all packs of a head exist and have the right size.
    pub(crate) fn check_packs(&self, head: &SavepointHead) -> io::Result<()> {
        for (file, size) in head.all_parts().flat_map(|part| part.packs()) {
            match self.files.get(&file) {
                Some(stored) if *stored == size => {}
                Some(_) => return Err(damaged(format!("{} has the wrong size", self.name.path(&file)))),
                None => return Err(damaged(format!("{} is missing", self.name.path(&file)))),
            }
        }
        Ok(())
    }
}

/// A listing of the savepoints of a location, newest first. Files with other names are ignored.
pub(crate) struct Catalog {
    archive: Archive,
    pub(crate) entries: Vec<CatalogEntry>,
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
        Ok(Self { archive: archive.clone(), entries })
    }

    pub(crate) fn find(&self, name: SavepointName) -> Option<&CatalogEntry> {
        self.entries.iter().find(|entry| entry.name == name)
    }

    /// Returns the head of a savepoint whose files are all present. The packs are not read.
    pub(crate) async fn complete_head(&self, name: SavepointName) -> io::Result<SavepointHead> {
        let missing = || damaged(format!("{} is missing", name.path(SavepointHead::FILE)));
        let entry = self.find(name).filter(|entry| entry.has_head()).ok_or_else(missing)?;
        let head = self.archive.head(name).await?.ok_or_else(missing)?;
        entry.check_packs(&head)?;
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

    /// The head of the best usable candidate, and the reasons for which better ones are not usable.
    pub(crate) async fn best(&self, records: &GenerationRecords) -> io::Result<(SavepointHead, Vec<String>)> {
        let mut skipped = vec![];
        for name in self.candidates(records) {
            match self.usable_head(name).await {
                Ok(head) => return Ok((head, skipped)),
                Err(e) if is_damage(&e) => skipped.push(format!("savepoint {name} is damaged: {e}")),
                Err(e) => return Err(e),
            }
        }
        // A living cluster may have replaced all candidates since the listing.
        if Self::read(&self.archive).await?.candidates(records) != self.candidates(records) {
            return Err(io::Error::other("its savepoints changed while they were being read"));
        }
        let reasons: String = skipped.iter().take(KEPT).map(|why| format!("{why}; ")).collect();
        Err(damaged(format!(
            "there is no usable savepoint to recover from: {reasons}run `standin savepoint list`, and restore a \
             savepoint"
        )))
    }

    /// Deletes old savepoints and abandoned attempts, of those before a log index of the cluster `own`.
    pub(crate) async fn prune(
        &self,
        records: &GenerationRecords,
        own: ClusterId,
        before: u64,
    ) -> io::Result<()> {
        let is_ours = |name: SavepointName| {
            name.is_of(own)
                || records.taker_of(name).is_some()
                || records.restored().any(|(_, it)| it == name)
        };
        let (restored, mut kept) = (records.restored().next_back().map(|(_, name)| name), 0);
        let mut has_newer = false;
        for entry in self.entries.iter().filter(|entry| entry.name.index < before && is_ours(entry.name)) {
            let is_for_departure = entry.files.contains_key(DEPARTURE);
            if kept < KEPT && entry.has_head() && !(is_for_departure && has_newer) {
                // A damaged one stays for inspection, but does not count.
                match self.usable_head(entry.name).await {
                    Ok(_) => (kept, has_newer) = (kept + usize::from(!is_for_departure), true),
                    Err(e) if is_damage(&e) => {}
                    Err(e) => return Err(e),
                }
            } else if Some(entry.name) != restored {
                self.delete(entry).await?;
            }
        }
        Ok(())
    }

    async fn delete(&self, entry: &CatalogEntry) -> io::Result<()> {
        // First, so that an interrupted deletion leaves no damaged savepoint.
        self.archive.delete(&entry.name.path(SavepointHead::FILE)).await?;
        let paths = Vec::from_iter(entry.files.keys().map(|file| entry.name.path(file)));
        let deletions = Vec::from_iter(paths.iter().map(|path| self.archive.delete(path)));
        stream::iter(deletions).buffer_unordered(REQUESTS_IN_FLIGHT).try_collect().await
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

    /// Copies a savepoint to another location, its head last.
    pub(crate) async fn copy_savepoint(&self, head: &SavepointHead, to: &Self) -> io::Result<()> {
        let name = head.name();
        let copy = |(file, size): (String, u64)| async move {
            let path = name.path(&file);
            to.put(&path, self.get_exactly(&path, 0..size).await?).await
        };
        let copies = Vec::from_iter(head.all_parts().flat_map(|part| part.packs()).map(copy));
        stream::iter(copies).buffer_unordered(REQUESTS_IN_FLIGHT).try_collect::<()>().await?;
        to.write(&name.path(SavepointHead::FILE), head).await
    }
}
