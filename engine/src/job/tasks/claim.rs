//! A stage that may have taken another branch's number waits for that branch, before it reads a result or runs a task.
//!
//! The branch that used the number first needs about as long to reach it again. If it does while the stage waits, both
//! fail. Otherwise the waiting stage belongs to that branch.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

use crate::error::Reason;
use crate::job::JobError;
use crate::job::scheduler::messages::StageHeader;
use crate::job::scheduler_actor::{CountDecisions, ask};
use crate::job::tasks::plan::ActiveStage;
use crate::job::tasks::scope::StageScope;
use crate::job::tasks::starts::{CONTINUATION, NameStart, REUSED_WAIT};

/// The longest wait for a branch that a stage has overtaken.
const OVERTAKEN_WAIT: Duration = Duration::from_secs(300);
/// That limit does not apply this soon after the overtaking stage has returned, when the caller is probably its branch.
const DIRECTLY_AFTER: Duration = Duration::from_secs(1);
/// A branch may take a quarter longer than it did the first time, within these bounds.
const SMALLEST_MARGIN: Duration = Duration::from_millis(50);
const LARGEST_MARGIN: Duration = Duration::from_secs(2);
/// A longer wait is logged.
const SILENT_WAIT: Duration = Duration::from_secs(5);

/// The use of a name by a stage or loop in this process.
pub(super) struct NameClaim {
    pub(super) scope: Arc<StageScope>,
    pub(super) name: String,
    pub(super) start: NameStart,
    /// Whether no other stage or loop was in progress at its start.
    pub(super) is_alone: bool,
    pub(super) is_confirmed: AtomicBool,
}

impl NameClaim {
    pub(super) fn needs_check(&self) -> bool {
        (!self.is_alone || self.start.overtaken.is_some()) && !self.is_confirmed.load(Ordering::Relaxed)
    }

    pub(super) async fn confirm(&self, stage: &ActiveStage, header: &StageHeader) -> Result<(), JobError> {
        let idle = Duration::from_millis(header.concurrent.context.idle_ms.min(u32::MAX.into()));
        let predecessor = &header.concurrent.context.predecessor;
        let was_after_pause = predecessor.is_none();
        // A start that followed another stage may be early for a valid reason, such as a free slot in a queue.
        let is_early = was_after_pause && self.start.at + CONTINUATION < self.start.free_since + idle;
        self.check_dropped_branch(stage, is_early).await?;
        let is_same_branch = !was_after_pause && *predecessor == self.start.predecessor;
        let deadline = if is_same_branch {
            self.start.at
        } else {
            self.deadline(stage, header.opened_at, idle, was_after_pause).await?
        };
        let wait = deadline - Instant::now();
        if wait > SILENT_WAIT {
            crate::warn!(
                node = %stage.peer.node_id(), stage = stage.plan.name.title, ?wait,
                advice = "no action is needed; if another branch uses the name meanwhile, both stages fail",
                "a replayed stage waits to see whether another concurrent branch uses the same name"
            );
        }
        loop {
            let started = self.scope.started.notified();
            if self.scope.latest_start(&self.name).is_some_and(|other| self.is_rival(&other, header)) {
                self.scope.contest(&self.name);
            }
            self.scope.check_uncontested(&self.name)?;
            if timeout_at(deadline, started).await.is_err() {
                // Another process may have used the name meanwhile.
                self.check_dropped_branch(stage, is_early).await?;
                self.is_confirmed.store(true, Ordering::Relaxed);
                return Ok(());
            }
        }
    }

    /// No rival appears if the overtaken branch has been dropped, as by a `select!`.
    async fn check_dropped_branch(&self, stage: &ActiveStage, is_early: bool) -> Result<(), JobError> {
        let is_continuation = self.start.follows_later_stage && self.is_alone && is_early;
        let own_use = [(self.name.clone(), self.start.count)].into();
        if is_continuation
            && self.start.overtaken.is_some()
            && self.scope.is_any_reused(&stage.peer, &own_use).await?
        {
            self.scope.contest(&self.name);
        }
        self.scope.check_uncontested(&self.name)
    }

    async fn deadline(
        &self,
        stage: &ActiveStage,
        opened_at: u64,
        idle: Duration,
        was_after_pause: bool,
    ) -> Result<Instant, JobError> {
        let NameStart { at, free_since, overtaken, follows_later_stage, .. } = self.start;
        let expected = at.max(free_since + idle) + (idle / 4).clamp(SMALLEST_MARGIN, LARGEST_MARGIN);
        let Some(overtaken) = overtaken else { return Ok(expected.min(at + REUSED_WAIT)) };
        let uses = [(self.name.clone(), overtaken.count)].into();
        let is_reused = self.scope.is_any_reused(&stage.peer, &uses).await?;
        // A second branch's use of the name is recorded, unless that branch has never come this far. After a pause,
        // stages that ended later do not rule that out, because they may belong to the first branch.
        let has_paused = was_after_pause && !follows_later_stage;
        let may_be_shared = is_reused || (self.is_alone && (has_paused || has_caught_up(stage).await?));
        let seems_other_branch = if is_reused {
            at - overtaken.at < DIRECTLY_AFTER
        } else {
            // A process that took part in this stage would record the second use within the limited wait.
            follows_later_stage && stage.peer.job_host().has_survivor_of(opened_at) != Some(true)
        };
        Ok(if !may_be_shared {
            at
        } else if was_after_pause && self.is_alone && seems_other_branch {
            expected
        } else {
            expected.min(free_since.max(overtaken.at) + OVERTAKEN_WAIT)
        })
    }

    /// Whether a later start of the name may be the one that has opened this stage in another process.
    fn is_rival(&self, other: &NameStart, header: &StageHeader) -> bool {
        let recorded = &header.concurrent;
        let was_concurrent = recorded.branches.get(&self.name).is_some_and(|count| other.count <= *count);
        let follows_recorded_item = other.item.is_some() && other.item == recorded.context.item;
        other.count > self.start.count
            && [self.start.site, header.site].contains(&other.site)
            && (follows_recorded_item || !(was_concurrent || self.start.is_together_with(other)))
    }
}

/// Whether this process has reached an unfinished stage, or has received the one that finished last.
async fn has_caught_up(stage: &ActiveStage) -> Result<bool, JobError> {
    if stage.memory.has_joined_open_stage.load(Ordering::Relaxed) {
        return Ok(true);
    }
    match ask(&stage.peer, &CountDecisions).await {
        // The scheduler runs on an earlier release.
        Err(error) if matches!(error.reason, Reason::NotHandled(_)) => Ok(true),
        decisions => Ok(decisions? <= stage.memory.turns.known_decisions()),
    }
}
