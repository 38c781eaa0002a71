//! Deletes old savepoints in the background, so that a slow store cannot delay new ones.
//!
//! Like the deletions of a deposed leader, these may overlap later attempts: see `archive::retention`.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;

use crate::archive::{Catalog, NeededCheckpoints, PackSweep, SavepointName, within};
use crate::id::ClusterId;
use crate::peer::savepoints::PeerSavepoints;
use crate::peer::savepoints::attempt::own_records;
use crate::peer::shared::Shared;
use crate::protocol::state::State;
use crate::task::run_blocking;
use crate::util::lock::lock;

/// The next savepoint waits this long for the deletion of old ones, which may free the space that it needs.
const PRUNE_WAIT: Duration = Duration::from_secs(2);
/// A prune that hangs is reported and abandoned, so that later ones can delete what they can.
const PRUNE_TIMEOUT: Duration = Duration::from_secs(600);

/// Describes the attempt after which old savepoints are deleted.
struct PruneRequest {
    cluster: ClusterId,
    /// The index of the entry that has ended the attempt.
    index: u64,
    has_succeeded: bool,
    /// A state from before this leader's next attempt, which may reuse parts that a later state does not need.
    state: State,
}

/// One prune runs at a time, and only the newest request waits behind it.
#[derive(Default)]
pub(super) struct PruneQueue {
    waiting: Mutex<Option<PruneRequest>>,
    running: tokio::sync::Mutex<()>,
}

impl Shared {
    /// Queues a prune for the attempt that ended at a log index, and waits for it up to [`PRUNE_WAIT`].
    pub(super) async fn request_prune(
        self: &Arc<Self>,
        savepoints: &Arc<PeerSavepoints>,
        cluster: ClusterId,
        (index, has_succeeded): (u64, bool),
    ) {
        let Some(state) = self.own.state(State::clone) else { return };
        let request = PruneRequest { cluster, index, has_succeeded, state };
        if lock(&savepoints.prunes.waiting).replace(request).is_some() {
            return;
        }
        let (this, savepoints, (done, is_done)) =
            (self.clone(), savepoints.clone(), oneshot::channel::<()>());
        self.own.spawn(async move {
            let _running = savepoints.prunes.running.lock().await;
            let Some(request) = lock(&savepoints.prunes.waiting).take() else { return };
            this.prune(&savepoints, request).await;
            drop(done);
        });
        drop(tokio::time::timeout(PRUNE_WAIT, is_done).await);
    }

    async fn prune(&self, savepoints: &PeerSavepoints, request: PruneRequest) {
        let PruneRequest { cluster, index: before, has_succeeded, state } = request;
        let newest = state.extension.savepoints.newest.as_ref().and_then(|it| SavepointName::parse(&it.name));
        let prune = async {
            // In this order: an operator's restore writes its record before it removes its marker.
            let survey = || async {
                io::Result::Ok((
                    Catalog::read(&savepoints.archive).await?,
                    own_records(savepoints, cluster).await?,
                ))
            };
            let (catalog, records) = survey().await?;
            let retired = savepoints.retention.retire(&catalog, &records, cluster, before, newest).await;
            let needed =
                run_blocking(move || (!has_succeeded).then(|| NeededCheckpoints::of(&state))).await?;
            let (catalog, records) = survey().await?;
            catalog
                .sweep(&records, cluster, PackSweep { newest, before, needed, indexes: &savepoints.indexes })
                .await
                .and(retired)
        };
        if lock(&savepoints.contact).problem.is_some() {
            return;
        }
        let problem = within(PRUNE_TIMEOUT, prune)
            .await
            .err()
            .map(|e| savepoints.describe(format!("cannot delete old savepoints: {e}")));
        if let Some(why) = &problem {
            crate::warn!(
                node = %self.own.node, why,
                advice = "allow the machines to list, read and delete objects; remove a savepoint that stays \
                 unreadable with `standin savepoint delete`, unless it was restored last",
                "could not delete old savepoints"
            );
        }
        lock(&savepoints.contact).prune_problem = problem;
    }
}
