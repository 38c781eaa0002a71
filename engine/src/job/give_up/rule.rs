//! When a blocked process gives up. This module has no I/O and no clock.
//!
//! 1. Time counts while there is a blocker. A slow task or handler is not enough, because it may only be a long one.
//! 2. Progress restarts the count: a task's result or saved progress, or a checkpoint of one of the program's actors.
//! 3. Time does not count while the program computes, unless the blocker keeps that work from completing.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::id::NodeId;
use crate::peer::job_host::LONG_HANDLER_ADVICE;
use crate::report::{Blocker, BlockerKind, JobReport};

/// A shorter time without a blocker does not restart the count. The next cause needs time to become a blocker, for
/// example the lost majority after other processes have given up.
const UNBLOCKED_AFTER: Duration = Duration::from_secs(60);
/// The longest extra time for another process's blocker. That process exits first, which may unblock the job.
const OTHERS_GRACE: Duration = Duration::from_secs(120);
/// A short limit shortens both times above, but not below this. A process needs time to exit, and the next cause needs
/// `BLOCKED_AFTER` to become a blocker.
const MIN_WAIT: Duration = Duration::from_secs(15);

/// What a process observes at one time. Without a blocker, the other fields do not matter.
#[derive(Clone, Default)]
pub(super) struct JobSample {
    pub(super) own_blockers: Vec<Blocker>,
    pub(super) other_blockers: Vec<Blocker>,
    /// `None` if the scheduler does not answer.
    pub(super) job: Option<JobReport>,
    pub(super) newest_checkpoint: u64,
    pub(super) is_cpu_busy: bool,
    pub(super) is_any_runtime_blocked: bool,
    pub(super) is_runtime_blocked: bool,
}

impl JobSample {
    /// Between stages, only the use of the CPU shows that `main` or an actor works. A blocked runtime cannot report
    /// on its tasks.
    fn is_computing(&self) -> bool {
        let mut stages =
            self.job.iter().flat_map(|job| &job.stages).filter(|stage| !stage.is_finished).peekable();
        if stages.peek().is_none() || self.is_runtime_blocked {
            return self.is_cpu_busy;
        }
        stages.any(|stage| stage.running > 0)
    }

    fn counts(&self, blocker: &Blocker) -> bool {
        use BlockerKind::{Call, Disk, Majority, Other, SavepointStore, SlowTask, Startup};
        match blocker.kind {
            SlowTask | Other => false,
            Startup | Majority | SavepointStore | Disk => true,
            Call if blocker.advice.starts_with(LONG_HANDLER_ADVICE) => false,
            // A member that computes on all its threads answers no calls. If it is idle, it has its own blocker.
            Call => !self.is_any_runtime_blocked,
            _ => !self.is_computing(),
        }
    }
}

#[derive(Default)]
pub(super) struct GiveUpRule {
    limit: Duration,
    blocked: Duration,
    unblocked: Duration,
    tasks_done: u64,
    newest_checkpoint: u64,
    unsaved_ms: BTreeMap<NodeId, u64>,
}

impl GiveUpRule {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Accounts for the `interval` since the previous sample. Returns the reason to give up, if it is time.
    pub(super) fn step<'a>(&mut self, sample: &'a JobSample, interval: Duration) -> Option<&'a Blocker> {
        let first = |blockers: &'a [Blocker]| blockers.iter().find(|blocker| sample.counts(blocker));
        let (own, other) = (first(&sample.own_blockers), first(&sample.other_blockers));
        if own.or(other).is_some() {
            self.blocked += interval;
            self.unblocked = Duration::ZERO;
        } else {
            self.unblocked += interval;
            // Each exit may move the blocker to another process. Those gaps must not extend the grace period.
            if self.blocked >= self.limit {
                self.blocked += interval;
            }
        }
        if self.has_advanced(sample) || self.unblocked >= self.limit.clamp(MIN_WAIT, UNBLOCKED_AFTER) {
            self.blocked = Duration::ZERO;
        }
        let grace = if own.is_some() { Duration::ZERO } else { self.limit.clamp(MIN_WAIT, OTHERS_GRACE) };
        own.or(other).filter(|_| self.blocked >= self.limit + grace)
    }

    fn has_advanced(&mut self, sample: &JobSample) -> bool {
        let has_checkpoint = sample.newest_checkpoint > self.newest_checkpoint;
        self.newest_checkpoint = self.newest_checkpoint.max(sample.newest_checkpoint);
        let Some(job) = &sample.job else { return has_checkpoint };
        let done = job.stages.iter().map(|stage| stage.done).fold(job.earlier_tasks, u64::saturating_add);
        let has_result = done > std::mem::replace(&mut self.tasks_done, done);
        let before = std::mem::replace(&mut self.unsaved_ms, job.unsaved_ms.clone());
        let has_saved =
            job.unsaved_ms.iter().any(|(node, ms)| before.get(node).is_some_and(|before| ms < before));
        has_checkpoint || has_result || has_saved
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::{blocker, node};
    use crate::report::BlockerKind::{Call, Disk, LostActor, Majority, Program, SlowTask};
    use crate::report::StageReport;
    use crate::util::with_fields::with_fields;

    /// The second at which a process with a limit of 600 s gives up.
    fn end(sample_at: impl Fn(u64) -> JobSample) -> Option<u64> {
        end_with_limit(600, sample_at)
    }

    fn end_with_limit(seconds: u64, sample_at: impl Fn(u64) -> JobSample) -> Option<u64> {
        let mut rule = GiveUpRule::new(Duration::from_secs(seconds));
        (1..5000).find(|second| rule.step(&sample_at(*second), Duration::from_secs(1)).is_some())
    }

    fn idle(kind: BlockerKind) -> JobSample {
        JobSample { own_blockers: vec![blocker(kind)], ..JobSample::default() }
    }

    fn running(kind: BlockerKind, done: u64, unsaved_ms: u64) -> JobSample {
        let stages = vec![with_fields!(StageReport::default(), done: done, running: 1)];
        let job =
            with_fields!(JobReport::default(), stages: stages, unsaved_ms: [(node("w1"), unsaved_ms)].into());
        JobSample { job: Some(job), ..idle(kind) }
    }

    #[test]
    fn a_blocked_process_gives_up_before_those_that_wait_for_it() {
        assert_eq!(end(|_| idle(LostActor)), Some(600));
        assert_eq!(end(|second| running(Disk, 0, second)), Some(600));
        assert_eq!(end(|_| JobSample { is_runtime_blocked: true, ..running(Program, 0, 0) }), Some(600));
        assert_eq!(
            end(|_| JobSample { other_blockers: vec![blocker(Disk)], ..JobSample::default() }),
            Some(720)
        );
    }

    #[test]
    fn a_short_limit_leaves_another_process_time_to_exit() {
        let other = JobSample { other_blockers: vec![blocker(Program)], ..JobSample::default() };
        let until_exit = |second| if second <= 10 { other.clone() } else { JobSample::default() };
        assert_eq!(end_with_limit(2, until_exit), None);
        assert_eq!(end_with_limit(2, |_| other.clone()), Some(17));
    }

    #[test]
    fn a_job_that_advances_or_may_be_advancing_is_never_ended() {
        assert_eq!(end(|second| running(Disk, second / 500, 0)), None);
        assert_eq!(end(|second| running(Disk, 0, second % 500)), None);
        assert_eq!(end(|second| JobSample { newest_checkpoint: second / 500, ..idle(LostActor) }), None);
        assert_eq!(end(|second| running(LostActor, 0, second)), None);
        assert_eq!(end(|_| JobSample { is_cpu_busy: true, ..idle(LostActor) }), None);
        assert_eq!(end(|_| idle(SlowTask)), None);
    }

    #[test]
    fn calls_to_a_member_that_computes_on_all_threads_do_not_count() {
        assert_eq!(end(|_| idle(Call)), Some(600));
        let caller = JobSample { is_any_runtime_blocked: true, ..idle(Call) };
        assert_eq!(end(|_| caller.clone()), None);
        assert_eq!(
            end(|_| JobSample { other_blockers: vec![blocker(Program)], ..caller.clone() }),
            Some(720)
        );
    }

    #[test]
    fn a_call_that_may_wait_for_a_long_handler_does_not_count() {
        let call = Blocker { advice: LONG_HANDLER_ADVICE.into(), ..blocker(Call) };
        assert_eq!(end(|_| JobSample { own_blockers: vec![call.clone()], ..JobSample::default() }), None);
    }

    #[test]
    fn processes_do_not_give_up_one_by_one() {
        let other = JobSample { other_blockers: vec![blocker(Disk)], ..JobSample::default() };
        let moving =
            |second| if second <= 600 || second % 20 == 0 { other.clone() } else { JobSample::default() };
        assert_eq!(end(moving), Some(720));
        let with_gap = |second| if (7..=17).contains(&second) { JobSample::default() } else { other.clone() };
        assert_eq!(end_with_limit(2, with_gap), Some(18));
    }

    #[test]
    fn only_a_long_gap_between_blockers_restarts_the_count() {
        let with_gap = |gap: u64| {
            end(
                |second| {
                    if (501..=500 + gap).contains(&second) { JobSample::default() } else { idle(Majority) }
                },
            )
        };
        assert_eq!([with_gap(20), with_gap(60)], [Some(620), Some(1160)]);
    }
}
