//! Keeps savepoints that retention would delete, and deletes those that it would keep.

use crate::archive::SavepointName;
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
            Err(e) if crate::archive::is_damage(&e) => None,
            Err(e) => return Err(self.error(&e)),
        };
        let refusal = if best == Some(entry.name) {
            "a recovery would start from it; wait for a newer savepoint, or delete the whole location"
                .to_owned()
        } else if catalog.recovery_order(&records).await.map_err(|e| self.error(&e))?.contains(&entry.name) {
            "a recovery may need it: the newer savepoints share a damaged pack; take a new savepoint first"
                .to_owned()
        } else if records.restored().next_back().is_some_and(|(_, restored)| restored == entry.name) {
            "it is the one that was restored last".to_owned()
        } else if let Some(marker) = entry.readers().next() {
            format!("it is being read; if that reader has been killed, remove {}", entry.name.path(marker))
        } else {
            return self.archive.delete_savepoint(entry).await.map_err(|e| self.error(&e));
        };
        Err(SavepointError::Refused(format!("savepoint {name} in {self} was not deleted, because {refusal}")))
    }
}
