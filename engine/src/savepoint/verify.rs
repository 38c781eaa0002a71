//! Downloads a savepoint and checks every digest.

use futures_util::stream::{self, StreamExt};
use std::collections::HashSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::archive::{
    Archive, Catalog, GenerationRecords, IF_UNREADABLE, SavepointHead, SavepointName, SavepointReader,
    damaged, is_damage, missing_head, with_suffix,
};
use crate::checkpoint::verify_copy;
use crate::protocol::state::State;
use crate::savepoint::{Location, Savepoint, SavepointError, describe};
use crate::task::run_blocking;

const CHECKPOINTS_IN_FLIGHT: usize = 8;

impl Location {
    /// Downloads a savepoint and verifies all of its data against its digests. Meanwhile, a marker in the
    /// location keeps a running cluster from deleting the savepoint, if the caller may write there.
    ///
    /// # Errors
    /// Returns [`SavepointError::Damaged`] if a part is missing or corrupt, and [`SavepointError::Refused`] if there is
    /// no savepoint with this name.
    pub async fn verify(&self, name: &str) -> Result<Savepoint, SavepointError> {
        self.holding(name, || self.verified(name)).await.map(|(_, savepoint)| savepoint)
    }

    /// Protects a savepoint from retention while `read` runs. `read` must start by checking that it exists.
    pub(super) async fn holding<T, F: Future<Output = Result<T, SavepointError>>>(
        &self,
        name: &str,
        read: impl Fn() -> F,
    ) -> Result<T, SavepointError> {
        let name = SavepointName::parse(name).ok_or_else(|| self.unknown_name(name))?;
        match self.hold_once(name, read()).await {
            // A deletion that notices a marker puts the head back.
            Err(SavepointError::Damaged(why)) if why.contains(&missing_head(name)) => {}
            outcome => return outcome,
        }
        self.hold_once(name, read()).await
    }

    async fn hold_once<T>(
        &self,
        name: SavepointName,
        read: impl Future<Output = Result<T, SavepointError>>,
    ) -> Result<T, SavepointError> {
        let existed = matches!(self.archive.head(name).await, Ok(Some(_)));
        let hold = self.archive.hold(name).await;
        let mut outcome = read.await;
        if matches!(outcome, Err(SavepointError::Damaged(_)))
            && matches!(self.archive.head(name).await, Ok(None))
            && (existed || Catalog::read(&self.archive).await.is_ok_and(|now| now.has_newer_than(name)))
        {
            let why = if existed {
                "was replaced by newer ones while it was being read: choose the newest one, and use credentials that \
                 may write, or run `standin savepoint keep` first"
            } else {
                "has no head, because it is being deleted, was never completed or is damaged: choose a newer one"
            };
            outcome = Err(SavepointError::Refused(format!("savepoint {name} in {self} {why}")));
        }
        self.archive.release(hold).await;
        outcome
    }

    pub(super) async fn verified(&self, name: &str) -> Result<(SavepointHead, Savepoint), SavepointError> {
        let (records, catalog) = self.survey().await?;
        let found = SavepointName::parse(name).filter(|name| catalog.find(*name).is_some());
        let name = found.ok_or_else(|| self.unknown_name(name))?;
        let check = async {
            let load = async {
                let head = catalog.complete_head(name).await?;
                self.archive.load(&head).await.map(|loaded| (head, loaded))
            };
            match load.await {
                Ok((head, (state, reader))) => verify_contents(&state, &reader).await.map(|()| head),
                Err(e) if e.kind() == io::ErrorKind::Unsupported => Err(e),
                Err(e) => match withdraw_further_damage(&self.archive, name).await {
                    Ok(reader) => Err(noting_refusal(e, &reader)),
                    Err(_) => Err(e),
                },
            }
        };
        let head = check.await.map_err(|e| match is_damage(&e) {
            true => SavepointError::Damaged(format!("savepoint {name} in {self} is damaged: {e}")),
            false => self.error(&e),
        })?;
        let savepoint = describe(name, Some(&head), &records, &catalog);
        Ok((head, savepoint))
    }
}

/// Reads what is left of a savepoint that cannot be loaded, so that the next one shares none of its damage.
async fn withdraw_further_damage(archive: &Archive, name: SavepointName) -> io::Result<SavepointReader> {
    let head = archive.head(name).await?.ok_or_else(|| damaged(missing_head(name)))?;
    let (reader, _) = SavepointReader::open_readable_parts(archive, &head).await?;
    find_damage(&reader, reader.digests(|_| true)).await?;
    Ok(reader)
}

fn noting_refusal(error: io::Error, reader: &SavepointReader) -> io::Error {
    let note = "; the location has refused to record this, so later savepoints may have the same fault: verify it \
                again when the store accepts writes, with credentials that may delete files";
    if reader.has_refused_reports() { with_suffix(&error, note) } else { error }
}

async fn verify_contents(state: &State, reader: &SavepointReader) -> io::Result<()> {
    let needed = needed_digests(state);
    let digests = reader.digests(|digest| needed.contains(digest));
    let Some(SavepointDamage { digest, error, others }) = find_damage(reader, digests).await? else {
        return Ok(());
    };
    let error = naming_actor(error, state, &digest);
    let error = match others {
        0 => error,
        _ => with_suffix(&error, format!("; further damaged checkpoints: {others}")),
    };
    Err(noting_refusal(error, reader))
}

/// The first damaged or unreadable checkpoint, and the number of further ones.
struct SavepointDamage {
    digest: [u8; 32],
    error: io::Error,
    others: u64,
}

/// Reports all damage among these checkpoints to the store, so that the next savepoint shares none of it.
async fn find_damage(
    reader: &SavepointReader,
    digests: Vec<[u8; 32]>,
) -> io::Result<Option<SavepointDamage>> {
    let has_unreadable = &AtomicBool::new(false);
    let check = |digest: [u8; 32]| async move {
        // Each checkpoint of an unreadable part would wait for its own retries.
        if has_unreadable.load(Ordering::Relaxed) && reader.has_reported(&digest) {
            return Ok(None);
        }
        let mut outcome = verify_copy(reader, &digest).await;
        if outcome.as_ref().is_err_and(is_damage)
            || (outcome.is_err() && reader.is_isolated_failure(&digest).await)
        {
            // The download may have been corrupted on its way, or have met an outage that has just ended.
            reader.clear_cache();
            outcome = verify_copy(reader, &digest).await;
        }
        let Err(error) = outcome else { return Ok(None) };
        if !is_damage(&error) && !reader.is_isolated_failure(&digest).await {
            return Err(error);
        }
        has_unreadable.fetch_or(!is_damage(&error), Ordering::Relaxed);
        Ok(Some(SavepointDamage { digest, error: reader.report_damage(&digest, &error).await, others: 0 }))
    };
    let mut checks = stream::iter(digests).map(check).buffered(CHECKPOINTS_IN_FLIGHT);
    let mut found: Option<SavepointDamage> = None;
    while let Some(outcome) = checks.next().await {
        match (outcome?, &mut found) {
            (None, _) => {}
            (Some(_), Some(first)) => first.others += 1,
            (first, None) => found = first,
        }
    }
    Ok(found)
}

fn naming_actor(error: io::Error, state: &State, digest: &[u8; 32]) -> io::Error {
    let owner = state.actors.iter().find(|line| line.checkpoint().is_some_and(|(_, c)| c.digest == *digest));
    match owner {
        Some(line) => with_suffix(&error, format!(" (the state of {})", line.id())),
        None => error,
    }
}

/// The digest of each checkpoint that a restore needs, and whether its actor keeps copies.
pub(super) fn kept_checkpoints(state: &State) -> impl Iterator<Item = ([u8; 32], bool)> {
    let checkpoints =
        state.actors.iter().filter(|line| !line.stopping()).filter_map(|line| line.checkpoint());
    checkpoints.map(|(_, checkpoint)| (checkpoint.digest, checkpoint.copies > 0))
}

fn needed_digests(state: &State) -> HashSet<[u8; 32]> {
    kept_checkpoints(state).map(|(digest, _)| digest).collect()
}

impl Archive {
    /// The savepoint to which a cluster that has lost these checkpoints should roll back.
    ///
    /// Savepoints share parts, so the fallback for a damaged one may have the same damage. A rollback to it would
    /// discard work and bring nothing back, so it is marked as damaged too.
    pub(crate) async fn rollback_target(
        &self,
        records: &GenerationRecords,
        lost: &[[u8; 32]],
    ) -> io::Result<SavepointHead> {
        let (mut skipped_before, mut is_first) = (0, true);
        loop {
            let catalog = Catalog::read(self).await?;
            let (head, skipped) = catalog.best(records).await?;
            // A savepoint from during a download shares parts that only its origin was blamed for.
            let is_suspect = is_first && catalog.has_withdrawn_part(&head).await.unwrap_or(false);
            if skipped.len() <= skipped_before && !is_suspect {
                return Ok(head);
            }
            skipped_before = skipped.len();
            is_first = false;
            match self.verify_any(&head, lost).await {
                Err(e) if is_damage(&e) => self.set_damage(head.name(), Some(e.to_string())).await?,
                Err(e) => return Err(with_suffix(&e, format!("; {IF_UNREADABLE}"))),
                Ok(()) => return Ok(head),
            }
        }
    }

    /// Fails if a savepoint needs all of these checkpoints, and has none of them intact.
    async fn verify_any(&self, head: &SavepointHead, digests: &[[u8; 32]]) -> io::Result<()> {
        let (state, reader) = self.load(head).await?;
        let needed = run_blocking(move || needed_digests(&state)).await?;
        let mut outcome = Ok(());
        for digest in digests {
            if !needed.contains(digest) {
                return Ok(());
            }
            match find_damage(&reader, vec![*digest]).await? {
                None => return Ok(()),
                Some(found) if is_damage(&found.error) => outcome = Err(found.error),
                Some(unreadable) => return Err(unreadable.error),
            }
        }
        outcome
    }

    /// Loads the state and the indexes of a savepoint, and checks that they agree with each other and with the head.
    pub(crate) async fn load(&self, head: &SavepointHead) -> io::Result<(State, SavepointReader)> {
        let (folder, lost_actors) = (head.name().folder(), head.lost_actors);
        let state = self.state(&folder, &head.state).await?;
        let reader = SavepointReader::open_savepoint(self, head).await?;
        let check = move || {
            let is_missing = |(digest, keeps_copies): &([u8; 32], bool)| *keeps_copies && !reader.has(digest);
            let missing = kept_checkpoints(&state).filter(is_missing).count() as u64;
            if missing > lost_actors {
                return Err(damaged(format!("{missing} checkpoints are missing from its indexes")));
            }
            Ok((state, reader))
        };
        run_blocking(check).await?
    }
}
