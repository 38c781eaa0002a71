//! Keeps savepoints that retention would delete, and deletes those that it would keep.

use std::io;

use crate::archive::{Catalog, CatalogEntry, GenerationRecords, SavepointName, is_damage};
use crate::savepoint::{Location, SavepointError};

impl Location {
    /// Keeps a savepoint until it is [deleted](Location::delete). A cluster otherwise keeps only its newest three.
    ///
    /// # Errors
    /// Returns [`SavepointError::Refused`] if there is no savepoint with this name.
    pub async fn keep(&self, name: &str) -> Result<(), SavepointError> {
        let parsed = SavepointName::parse(name).ok_or_else(|| self.unknown_name(name))?;
        let exists = self.archive.keep(parsed).await.map_err(|e| self.error(&e))?;
        if exists { Ok(()) } else { Err(self.unknown_name(name)) }
    }

    /// Deletes a savepoint. A running cluster frees the data that it alone has used after its next savepoint.
    ///
    /// # Errors
    /// Returns [`SavepointError::Refused`] if there is no savepoint with this name, if a recovery may start from it,
    /// or if it is being read.
    pub async fn delete(&self, name: &str) -> Result<(), SavepointError> {
        let (records, catalog) = self.survey().await?;
        let entry =
            SavepointName::parse(name).and_then(|name| catalog.find(name)).filter(|entry| entry.has_head());
        let entry = entry.ok_or_else(|| self.unknown_name(name))?;
        let best = match catalog.best(&records).await {
            Ok((head, _)) => Some(head.name()),
            Err(e) if is_damage(&e) => None,
            Err(e) => return Err(self.error(&e)),
        };
        let refusal = if best == Some(entry.name) {
            "a recovery would start from it; wait for a newer savepoint, or delete the whole location"
                .to_owned()
        } else if catalog.recovery_order(&records).await.map_err(|e| self.error(&e))?.contains(&entry.name) {
            "a recovery may need it: the newer savepoints share a damaged pack; take a new savepoint first"
                .to_owned()
        } else if let Some(refusal) = use_of(entry, &records) {
            refusal
        } else if let Some(refusal) = self.delete_unless_used(entry).await? {
            refusal
        } else {
            return Ok(());
        };
        Err(SavepointError::Refused(format!("savepoint {name} in {self} was not deleted, because {refusal}")))
    }

    /// Deletes the head, and puts it back if a reader, a restore or a `keep` has appeared since the listing of `entry`.
    async fn delete_unless_used(&self, entry: &CatalogEntry) -> Result<Option<String>, SavepointError> {
        let store = |e: io::Error| {
            SavepointError::Store(format!("{self}: {e}; savepoint {} may have been deleted", entry.name))
        };
        // A savepoint whose head cannot be read must be deletable too.
        let head = self.archive.head(entry.name).await.ok().flatten();
        let check = async {
            self.archive.delete_head(entry).await.map_err(store)?;
            // In this order: a restore writes its record before it removes its marker.
            let catalog = Catalog::read(&self.archive).await.map_err(store)?;
            let records = self.records().await.map_err(store)?;
            let Some(now) = catalog.find(entry.name) else { return Ok(None) };
            Ok(use_of(now, &records).or_else(|| now.is_kept().then(|| "it has just been kept".to_owned())))
        };
        let refusal = check.await;
        match (&refusal, head) {
            (Ok(None), _) => self.archive.delete_savepoint(entry).await.map_err(store)?,
            (_, Some(head)) => {
                self.archive.put_head_back(entry, &head).await.map_err(store)?;
                // The leader may have deleted the other files while the head was missing.
                let check = async { Catalog::read(&self.archive).await?.check_packs(&head).await };
                if check.await.is_err_and(|e| is_damage(&e)) {
                    return self.archive.delete_savepoint(entry).await.map(|()| None).map_err(store);
                }
            }
            (Ok(Some(used)), None) => {
                let why = format!(
                    "savepoint {} is deleted although {used}; its head was unreadable, so use another savepoint",
                    entry.name
                );
                return Err(self.error(&io::Error::other(why)));
            }
            (Err(_), None) => {}
        }
        refusal
    }
}

/// Describes how a savepoint is in use.
fn use_of(entry: &CatalogEntry, records: &GenerationRecords) -> Option<String> {
    if records.was_restored_last(entry.name) {
        return Some("it is the one that was restored last".to_owned());
    }
    let marker = entry.name.path(entry.readers().find(|file| !entry.is_leftover(file))?);
    Some(format!("it is being read; if that reader has been killed, remove {marker}"))
}
