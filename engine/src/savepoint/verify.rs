//! Downloads a savepoint and checks every digest.

use futures_util::stream::{self, StreamExt};
use std::collections::HashSet;
use std::io;

use crate::archive::{Archive, SavepointHead, SavepointName, SavepointReader, damaged, is_damage};
use crate::checkpoint::verify_copy;
use crate::protocol::state::State;
use crate::savepoint::{Location, Savepoint, SavepointError, describe};

const CHECKPOINTS_IN_FLIGHT: usize = 8;

impl Location {
    /// Downloads a savepoint and verifies all of its data against its digests. Meanwhile, a marker in the
    /// location keeps a running cluster from deleting the savepoint, if the caller may write there.
    ///
    /// # Errors
    /// Returns [`SavepointError::Damaged`] if a part is missing or corrupt, and [`SavepointError::Refused`] if there is
    /// no savepoint with this name.
    pub async fn verify(&self, name: &str) -> Result<Savepoint, SavepointError> {
        self.holding(name, self.verified(name)).await.map(|(_, savepoint)| savepoint)
    }

    /// Protects a savepoint from retention while `read` runs. `read` must start by checking that it exists.
    pub(super) async fn holding<T>(
        &self,
        name: &str,
        read: impl Future<Output = Result<T, SavepointError>>,
    ) -> Result<T, SavepointError> {
        let parsed = SavepointName::parse(name).ok_or_else(|| self.unknown_name(name))?;
        let existed = matches!(self.archive.head(parsed).await, Ok(Some(_)));
        let hold = self.archive.hold(parsed).await;
        let mut outcome = read.await;
        if existed
            && matches!(outcome, Err(SavepointError::Damaged(_)))
            && matches!(self.archive.head(parsed).await, Ok(None))
        {
            outcome = Err(SavepointError::Refused(format!(
                "savepoint {name} in {self} was replaced by newer ones while it was being read: choose the newest \
                 one, and use credentials that may write, or run `standin savepoint keep` first"
            )));
        }
        self.archive.release(hold).await;
        outcome
    }

    pub(super) async fn verified(&self, name: &str) -> Result<(SavepointHead, Savepoint), SavepointError> {
        let (records, catalog) = self.survey().await?;
        let found = SavepointName::parse(name).filter(|name| catalog.find(*name).is_some());
        let name = found.ok_or_else(|| self.unknown_name(name))?;
        let check = async {
            let head = catalog.complete_head(name).await?;
            verify_contents(&self.archive, &head).await.map(|()| head)
        };
        let head = check.await.map_err(|e| match is_damage(&e) {
            true => SavepointError::Damaged(format!("savepoint {name} in {self} is damaged: {e}")),
            false => self.error(&e),
        })?;
        let savepoint = describe(name, Some(&head), &records, &catalog);
        Ok((head, savepoint))
    }
}

async fn verify_contents(archive: &Archive, head: &SavepointHead) -> io::Result<()> {
    let (state, reader) = archive.load(head).await?;
    let check = |digest: [u8; 32]| {
        let reader = &reader;
        async move {
            match verify_copy(reader, &digest).await {
                Err(e) if is_damage(&e) => Err((digest, reader.report_damage(&digest, &e).await)),
                outcome => outcome.map_err(|e| (digest, e)),
            }
        }
    };
    let needed: HashSet<[u8; 32]> = kept_checkpoints(&state).map(|(digest, _)| digest).collect();
    let digests = reader.digests(|digest| needed.contains(digest));
    let mut checks = stream::iter(digests).map(check).buffered(CHECKPOINTS_IN_FLIGHT);
    // All damage must be reported to the store, so that the next savepoint shares none of it.
    let (mut first, mut others) = (None, 0_u64);
    while let Some(outcome) = checks.next().await {
        match outcome {
            Ok(()) => {}
            Err((_, e)) if !is_damage(&e) => return Err(e),
            Err(_) if first.is_some() => others += 1,
            Err(damage) => first = Some(damage),
        }
    }
    match first.map(|(digest, e)| naming_actor(e, &state, &digest)) {
        None => Ok(()),
        Some(e) if others == 0 => Err(e),
        Some(e) => Err(damaged(format!("{e}; further damaged checkpoints: {others}"))),
    }
}

fn naming_actor(error: io::Error, state: &State, digest: &[u8; 32]) -> io::Error {
    let owner = state.actors.iter().find(|line| line.checkpoint().is_some_and(|(_, c)| c.digest == *digest));
    match owner {
        Some(line) => damaged(format!("{error} (the state of {})", line.id())),
        None => error,
    }
}

/// The digest of each checkpoint that a restore needs, and whether its actor keeps copies.
pub(super) fn kept_checkpoints(state: &State) -> impl Iterator<Item = ([u8; 32], bool)> {
    let checkpoints =
        state.actors.iter().filter(|line| !line.stopping()).filter_map(|line| line.checkpoint());
    checkpoints.map(|(_, checkpoint)| (checkpoint.digest, checkpoint.copies > 0))
}

impl Archive {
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
        crate::task::run_blocking(check).await?
    }
}
