//! Markers that exempt a savepoint from retention: while a process reads it, or until a user deletes it.
//!
//! A marker is a copy of the head. Retention deletes a head, lists the files again, and puts the head back if a marker
//! has appeared. A savepoint is therefore safe if its head still exists after the marker was written.
//!
//! A leader may end between those steps, so the copies that `keep` and `restore` write also serve as the head.

use std::io;
use std::time::Duration;

use crate::archive::catalog::CatalogEntry;
use crate::archive::{Archive, SavepointHead, SavepointName, within};

const KEPT: &str = "kept";
const RESTORED: &str = "restored";
/// A savepoint is complete if it has any of these files.
pub(super) const HEAD_FILES: [&str; 3] = [SavepointHead::FILE, RESTORED, KEPT];
const READING: &str = "reading-";
/// Ends the name of a second marker, which says that [`Archive::keep`] has finished and had to leave the first.
const DONE: &str = "-done";
/// A reader continues without protection after this long.
const MARKER_TIMEOUT: Duration = Duration::from_secs(10);

/// The path of a reader's marker, unless the reader may not write to the location.
pub(crate) struct ReadHold(Option<String>);

impl CatalogEntry {
    pub(crate) fn is_kept(&self) -> bool {
        self.files.contains_key(KEPT)
    }

    /// The file names of the markers of readers.
    pub(crate) fn readers(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str).filter(|file| file.starts_with(READING))
    }

    /// Whether a file is a marker that [`Archive::keep`] has left after it finished.
    pub(crate) fn is_leftover(&self, file: &str) -> bool {
        file.ends_with(DONE) || self.files.contains_key(&format!("{file}{DONE}"))
    }

    pub(super) fn head_files(&self) -> Vec<&'static str> {
        HEAD_FILES.into_iter().rev().filter(|file| self.files.contains_key(*file)).collect()
    }
}

impl Archive {
    /// Protects a savepoint until [`Archive::release`], if that is possible.
    pub(crate) async fn hold(&self, name: SavepointName) -> ReadHold {
        within(MARKER_TIMEOUT, self.write_marker(name)).await.unwrap_or(ReadHold(None))
    }

    async fn write_marker(&self, name: SavepointName) -> io::Result<ReadHold> {
        let id = crate::util::random::u64().map_err(|e| io::Error::other(e.to_string()))?;
        let Some(head) = self.retrying(|| self.head(name)).await? else { return Ok(ReadHold(None)) };
        let file = format!("{READING}{id:016x}");
        let hold = ReadHold(Some(name.path(&file)));
        if let Err(e) = self.retrying(|| self.write_head_as(&file, &head)).await {
            // Only the reply may have been lost.
            self.release(hold).await;
            return Err(e);
        }
        Ok(hold)
    }

    pub(crate) async fn release(&self, hold: ReadHold) {
        if let Some(path) = hold.0 {
            // Otherwise the marker expires.
            drop(within(MARKER_TIMEOUT, self.retrying(|| self.delete(&path))).await);
        }
    }

    /// Protects a savepoint until it is deleted by name. Returns `false` if it does not exist.
    ///
    /// A reader's marker comes first, so that `kept` is written only when the savepoint is safe, and never taken back.
    pub(crate) async fn keep(&self, name: SavepointName) -> io::Result<bool> {
        if let Ok(Some(_)) = self.head_among(name, &[KEPT]).await {
            return Ok(true);
        }
        let hold @ ReadHold(Some(_)) = self.write_marker(name).await? else { return Ok(false) };
        let head = self.retrying(|| self.head(name)).await;
        let Ok(Some(head)) = head else {
            self.release(hold).await;
            return head.map(|_| false);
        };
        let written = self.retrying(|| self.write_head_as(KEPT, &head)).await;
        // If the head is gone, retention may have listed the marker but not `kept`. The marker must then expire.
        if let Ok(Some(_)) = self.retrying(|| self.head_among(name, &[SavepointHead::FILE, RESTORED])).await {
            self.release(hold).await;
        } else if let Some((_, marker)) = hold.0.as_ref().and_then(|path| path.rsplit_once('/')) {
            let done = format!("{marker}{DONE}");
            drop(self.retrying(|| self.write_head_as(&done, &head)).await);
        }
        written.map(|()| true)
    }

    /// Protects a savepoint that is about to be restored from a deletion of its head that is already in flight.
    pub(crate) async fn copy_head_for_restore(&self, head: &SavepointHead) -> io::Result<()> {
        self.retrying(|| self.write_head_as(RESTORED, head)).await
    }

    /// Deletes a head, and the copies that could replace it.
    pub(crate) async fn delete_head(&self, entry: &CatalogEntry) -> io::Result<()> {
        let leftovers = Vec::from_iter(entry.readers().filter(|file| entry.is_leftover(file)));
        for file in [leftovers, entry.head_files()].concat() {
            self.delete_all(vec![entry.name.path(file)]).await?;
        }
        Ok(())
    }

    /// Undoes [`Archive::delete_head`].
    pub(crate) async fn put_head_back(&self, entry: &CatalogEntry, head: &SavepointHead) -> io::Result<()> {
        for file in entry.head_files() {
            self.retrying(|| self.write_head_as(file, head)).await?;
        }
        Ok(())
    }

    /// Deletes a savepoint's own files. The leader of the location's cluster deletes the shared parts that it leaves.
    pub(crate) async fn delete_savepoint(&self, entry: &CatalogEntry) -> io::Result<()> {
        // First, so that an interrupted deletion leaves no damaged savepoint.
        self.delete_head(entry).await?;
        let others = entry.files.keys().filter(|file| !HEAD_FILES.contains(&file.as_str()));
        self.delete_all(others.map(|file| entry.name.path(file)).collect()).await
    }
}
