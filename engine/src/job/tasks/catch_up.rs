//! A process that is behind starts concurrent stages in the order in which the other processes did.
//!
//! `turns` orders the branches that await stages. A branch that sleeps or reads a file is not visible there, but the
//! scheduler has recorded which stages it started before a stage was decided.

use std::time::Duration;
use tokio::time::{Instant, timeout_at};

use crate::job::JobError;
use crate::job::scheduler::NameUses;
use crate::job::scheduler_actor::{CurrentRound, ask};
use crate::job::tasks::delegation::uses_for_steps;
use crate::job::tasks::reader::{StageStanding, standing};
use crate::job::tasks::scope::{StageName, StageScope, describe_name};
use crate::job::tasks::starts::REUSED_WAIT;
use crate::peer::Peer;
use crate::task::SpawnMark;
use crate::util::lock::lock;

/// How long a process waits for another branch to start a stage.
const CATCH_UP_WAIT: Duration = Duration::from_secs(5);
/// All such waits together may take this long, plus a tenth of the time that passes.
const TOTAL_WAIT: Duration = Duration::from_secs(45);
/// A wait of this length is always allowed, because it is also common in a process that is not behind.
const FREE_WAIT: Duration = Duration::from_millis(50);

/// Keeps a periodic branch from setting the pace of a whole replay, which would then never catch up.
#[derive(Default)]
pub(super) struct CatchUpBudget {
    spent: Duration,
    /// The end of the last wait. Concurrent waits count once.
    counted_until: Option<Instant>,
}

impl CatchUpBudget {
    fn spent_at(&self, now: Instant) -> Duration {
        self.spent.saturating_sub(self.counted_until.map_or(Duration::ZERO, |end| (now - end) / 10))
    }

    fn remaining(&self, now: Instant) -> Duration {
        TOTAL_WAIT.saturating_sub(self.spent_at(now)) + FREE_WAIT
    }

    fn spend(&mut self, since: Instant, now: Instant) {
        let waited = now - self.counted_until.map_or(since, |end| end.max(since));
        self.spent = self.spent_at(now) + waited.saturating_sub(FREE_WAIT);
        self.counted_until = Some(now);
    }
}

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

    /// Whether any process has used one of these names more often than that.
    pub(super) async fn is_any_reused(&self, peer: &Peer, uses: &NameUses) -> Result<bool, JobError> {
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
    /// preceded it. The code after this stage could otherwise take the number of one of them.
    pub(super) async fn await_branches(&self, peer: &Peer, since: Instant) -> Result<(), JobError> {
        let uses = self.scope.missing(&self.scope.awaitable(self.concurrent().branches));
        if uses.is_empty() {
            return Ok(());
        }
        let limit = lock(&self.scope.waits).remaining(since);
        let mut missing = self.scope.missing_at(&uses, since + limit.min(CATCH_UP_WAIT)).await;
        let is_reused = self.scope.is_any_reused(peer, &missing).await?;
        if is_reused {
            missing = self.scope.missing_at(&missing, since + limit.min(REUSED_WAIT)).await;
        }
        lock(&self.scope.waits).spend(since, Instant::now());
        if let Some(name) = missing.keys().next().filter(|_| is_reused) {
            crate::warn!(
                node = %peer.node_id(),
                stage = self.title,
                behind = describe_name(name),
                advice = "no action is needed if each branch has its own stage names and only one calls \
                 `map`; otherwise give the stages such names",
                "a concurrent branch is far behind the other processes; no other branch may use its stage names"
            );
        }
        Ok(())
    }

    /// This stage or loop returns to the program now.
    pub(super) fn note_return(&self) {
        let (record, now) = (self.concurrent(), Instant::now());
        *lock(&self.scope.last_turn) = Some(self.key.clone());
        let missing = self.scope.missing(&record.branches);
        self.scope.with_starts(|starts| {
            starts.overtake(missing, now);
            starts.deliver_end(&self.position, &self.claim.start, record.context.is_empty(), now);
        });
    }

    /// Called when this loop has skipped rounds. If the program does not start the spawned and delegated stages of
    /// those rounds by itself, they belonged to the steps, and their names can no longer be numbered.
    pub(super) async fn await_spawned_stages(&self, joining_since: SpawnMark) {
        // Each wait makes the process skip further rounds, so it would never join a loop with short ones.
        let wait = if self.scope.has_refused_for(&self.title) { Duration::ZERO } else { CATCH_UP_WAIT };
        let skipped = uses_for_steps(&self.concurrent());
        let missing = self.scope.missing_at(&skipped, Instant::now() + wait).await;
        self.scope.refuse_names(missing, &self.title, &(joining_since..SpawnMark::now()));
    }
}
