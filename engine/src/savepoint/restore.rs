//! An operator's restore: a record that ends the current generation, and names the savepoint for the next one.

use std::io;

use crate::archive::{
    ARGUMENT_MARKERS, Catalog, CatalogEntry, Generation, GenerationKind, GenerationLog, GenerationRecords,
    SavepointName,
};
use crate::savepoint::{Location, Savepoint, SavepointError};

/// How often a restore tries to append its record while peers append theirs.
const APPEND_ATTEMPTS: usize = 8;

/// What the caller of [`Location::restore`] knows about the cluster that has used the location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OldCluster {
    /// Some of its processes may still run. This is allowed only if the cluster has automatic recovery.
    MayBeRunning,
    /// All of its processes have stopped.
    IsStopped,
}

impl Location {
    /// Verifies a savepoint, and marks the cluster that uses this location as superseded. The next peers that start
    /// with this location continue from that savepoint, on any number of machines.
    ///
    /// Peers of the old cluster stop when they read the location, and their data directories are then treated as empty.
    /// Without automatic recovery, start the new peers with empty data directories: peers that keep their old ones and
    /// cannot read the store would revive the old cluster.
    ///
    /// # Errors
    /// Fails as [`Location::verify`] does. Returns [`SavepointError::Refused`] if the old cluster may be running and
    /// has no automatic recovery, because old peers that cannot reach the store would then keep running.
    pub async fn restore(&self, name: &str, old: OldCluster) -> Result<Savepoint, SavepointError> {
        let log = GenerationLog::new(self.archive.clone());
        self.check_stopped(&log, old).await?;
        self.holding(name, || self.restore_held(&log, name, old)).await
    }

    async fn restore_held(
        &self,
        log: &GenerationLog,
        name: &str,
        old: OldCluster,
    ) -> Result<Savepoint, SavepointError> {
        let (head, savepoint) = self.verified(name).await?;
        self.archive.set_damage(head.name(), None).await.map_err(|e| self.error(&e))?;
        self.archive.copy_head_for_restore(&head).await.map_err(|e| self.error(&e))?;
        // If the records of the generations were lost, only the savepoints show which log indexes have been used.
        let catalog = Catalog::read(&self.archive).await.map_err(|e| self.error(&e))?;
        let newest = catalog
            .entries
            .iter()
            .find(|entry| entry.has_head())
            .map_or(head.index, |entry| entry.name.index);
        for _ in 0..APPEND_ATTEMPTS {
            let records = log.refresh().await.map_err(|e| self.error(&e))?;
            self.check_stopped(log, old).await?;
            if log
                .append(&records, &closing(records.next_base(newest), head.name()))
                .await
                .map_err(|e| self.unknown(&e))?
            {
                // The old leader may have deleted the head just after the marker was written. One of an earlier
                // release ignores the marker.
                let catalog = Catalog::read(&self.archive).await.map_err(|e| self.unknown(&e))?;
                catalog.check_packs(&head).await.map_err(|e| self.unknown(&e))?;
                if !catalog.find(head.name()).is_some_and(CatalogEntry::has_original_head) {
                    self.archive.write_head(&head).await.map_err(|e| self.unknown(&e))?;
                }
                return Ok(savepoint);
            }
        }
        Err(SavepointError::Store(format!(
            "{self}: other processes keep starting new cluster generations; stop them first"
        )))
    }

    async fn check_stopped(&self, log: &GenerationLog, old: OldCluster) -> Result<(), SavepointError> {
        let records = log.refresh().await.map_err(|e| self.error(&e))?;
        // Without records, nothing is known about the old cluster.
        let is_manual = records.last_open().is_some_and(|(_, record)| record.recover_after().is_none());
        let has_no_fence = is_manual || records.count() == 0;
        if has_no_fence && old != OldCluster::IsStopped {
            return Err(SavepointError::Refused(format!(
                "the cluster that uses {self} has no automatic recovery, so it could keep running alongside the \
                 restored one: stop all of its processes, and pass --old-cluster-is-stopped"
            )));
        }
        Ok(())
    }

    fn unknown(&self, error: &io::Error) -> SavepointError {
        SavepointError::Store(format!(
            "{self}: {error}; the restore may have partly taken effect and stopped the old cluster, so run it again"
        ))
    }

    /// Copies a savepoint to an unused location, and verifies the copy. Peers that start with that location and empty
    /// data directories restore the copy as a separate cluster, which does not know the original cluster's addresses.
    /// The two clusters reject each other's connections.
    ///
    /// # Errors
    /// Fails as [`Location::verify`] does. Returns [`SavepointError::Refused`] if a cluster has used `to`.
    pub async fn copy_to(&self, name: &str, to: &Self) -> Result<Savepoint, SavepointError> {
        self.holding(name, || self.copy_held(name, to)).await
    }

    async fn copy_held(&self, name: &str, to: &Self) -> Result<Savepoint, SavepointError> {
        let (source, catalog) = self.survey().await?;
        let found = SavepointName::parse(name).filter(|name| catalog.find(*name).is_some());
        let found = found.ok_or_else(|| self.unknown_name(name))?;
        let head = catalog.complete_head(found).await.map_err(|e| self.error(&e))?;
        let (records, _) = to.survey().await?;
        if records.count() > 0 {
            return Err(to.in_use());
        }
        to.archive.probe().await.map_err(|e| to.error(&e))?;
        let copied = self.archive.copy_savepoint(&head, &to.archive).await;
        copied
            .map_err(|e| self.error(&io::Error::new(e.kind(), format!("cannot copy {name} to {to}: {e}"))))?;
        let savepoint = match to.verify(name).await {
            // The original tells the operator more, if it is the cause.
            Err(damage @ SavepointError::Damaged(_)) => return self.verify(name).await.and(Err(damage)),
            verified => verified?,
        };
        // Without the markers, a run with other arguments could claim the clone.
        for (path, _) in self.archive.list(ARGUMENT_MARKERS).await.map_err(|e| self.error(&e))? {
            to.archive.retrying(|| to.archive.write(&path, &())).await.map_err(|e| to.error(&e))?;
        }
        to.start_from(found, &source).await?;
        Ok(savepoint)
    }

    /// Makes a savepoint in an unused location the starting point of that location's first cluster. Its epochs
    /// are above those of the `earlier` generations.
    pub(crate) async fn start_from(
        &self,
        name: SavepointName,
        earlier: &GenerationRecords,
    ) -> Result<(), SavepointError> {
        let (log, none) = (GenerationLog::new(self.archive.clone()), GenerationRecords::default());
        let is_stored = log.append(&none, &closing(earlier.next_base(name.index), name)).await;
        if is_stored.map_err(|e| self.error(&e))? { Ok(()) } else { Err(self.in_use()) }
    }

    fn in_use(&self) -> SavepointError {
        SavepointError::Refused(format!("{self} is or was in use by a cluster: choose an empty location"))
    }
}

fn closing(base: u64, name: SavepointName) -> Generation {
    Generation { base, kind: GenerationKind::Closed { savepoint: Some(name.to_string()) } }
}
