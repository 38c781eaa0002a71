//! A process that is behind starts concurrent stages in the order in which the other processes did.
//!
//! `turns` orders the branches that await stages. A branch that sleeps or reads a file is not visible there, but the
//! scheduler has recorded which stages it started before a stage was decided.

use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::job::JobError;
use crate::job::scheduler::NameUses;
use crate::job::scheduler_actor::{CurrentRound, ask};
use crate::job::tasks::caller::SpawnMark;
use crate::job::tasks::reader::{StageStanding, standing};
use crate::job::tasks::scope::{StageName, StageScope, describe_name};
use crate::peer::Peer;

/// How long a process waits for another branch to start a stage.
const CATCH_UP_WAIT: Duration = Duration::from_secs(5);
/// The same if that stage's name is used again later. The branch may be periodic, and hours behind after a restart.
const REUSED_WAIT: Duration = Duration::from_secs(30);
/// How long a stage that overtakes such a branch waits for the branch's next stage.
const NEXT_START_WAIT: Duration = Duration::from_secs(2);

impl StageScope {
    /// Waits until this process has made all these uses of names. Returns those that are missing at the deadline.
    async fn missing_at(&self, uses: &NameUses, deadline: Instant) -> NameUses {
        loop {
            let started = self.started.notified();
            let missing = self.missing(uses);
            if missing.is_empty() || timeout_at(deadline, started).await.is_err() {
                return self.missing(&missing);
            }
        }
    }

    /// The last step before a stage or loop returns. The code after it may not use the `overtaken` names, but the
    /// branch that is behind may. To tell them apart, this returns while that branch awaits a stage.
    pub(super) async fn guard_continuation(&self, overtaken: NameUses) {
        if !overtaken.is_empty() {
            _ = timeout(NEXT_START_WAIT, self.started.notified()).await;
            self.refuse_in_continuation(self.missing(&overtaken));
        } else if let Some(end) = self.continuation_end() {
            sleep_until(end).await;
        }
    }

    /// Whether any process has used one of these names more often than that.
    async fn is_any_reused(&self, peer: &Peer, uses: &NameUses) -> Result<bool, JobError> {
        for (name, count) in uses {
            let key = self.key_of(name, count.saturating_add(1));
            if standing(peer, &key).await? != StageStanding::Absent
                || ask(peer, &CurrentRound(key)).await? > 0
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl StageName {
    /// Holds back this stage's end, which arrived at `since`, until other branches have started the stages that
    /// preceded it. The code after this stage could otherwise take the number of one of them. Returns the uses for
    /// which that risk remains.
    pub(super) async fn await_branches(&self, peer: &Peer, since: Instant) -> Result<NameUses, JobError> {
        let missing = self
            .scope
            .missing_at(&self.scope.awaitable(self.concurrent().branches), since + CATCH_UP_WAIT)
            .await;
        if missing.is_empty() {
            return Ok(missing);
        }
        let is_reused = self.scope.is_any_reused(peer, &missing).await?;
        let deadline = if is_reused { since + REUSED_WAIT } else { since };
        let missing = self.scope.missing_at(&missing, deadline).await;
        if let Some(name) = missing.keys().next().filter(|_| is_reused) {
            tracing::warn!(
                node = %peer.node_id(),
                stage = self.title,
                behind = describe_name(name),
                "a concurrent branch is far behind the other processes; no other branch may use its stage names"
            );
        }
        self.scope.give_up_on(missing.clone());
        Ok(if is_reused { missing } else { NameUses::new() })
    }

    /// Called when this loop has skipped rounds. If the program does not start the stages of tasks that were spawned
    /// during those rounds by itself, they belonged to the steps, and their names can no longer be numbered.
    pub(super) async fn await_spawned_stages(&self, joining_since: SpawnMark) {
        // Each wait makes the process skip further rounds, so it would never join a loop with short ones.
        let wait = if self.scope.has_refused_for(&self.title) { Duration::ZERO } else { CATCH_UP_WAIT };
        let missing = self.scope.missing_at(&self.concurrent().spawned, Instant::now() + wait).await;
        self.scope.refuse_names(missing, &self.title, &(joining_since..SpawnMark::now()));
    }
}
