//! The inputs and effects of the runner. `A` is an attempt that has ended, which the runner only passes on.

use std::time::Duration;

use crate::clock::Mono;
use crate::scheduler::TaskSet;
use crate::scheduler::messages::{
    Assignment, AttemptNote, FailedAttempt, Payload, StageSpec, SyncTasks, TaskDemand, TaskOrders,
    TaskRecord, TaskUpdates, ValueRef,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttemptId {
    pub task: u32,
    /// The sequence number of the report whose reply assigned the task.
    pub grant: u64,
}

/// One thing to tell the scheduler about an attempt.
pub enum AttemptUpdate {
    Saved(Payload),
    /// Directly precedes the outcome that it describes.
    Noted(AttemptNote),
    Done(TaskRecord),
    Failed(FailedAttempt),
    Stopped,
}

/// A snapshot of the lanes and their queue. Lanes take queued tasks without asking the runner.
#[derive(Debug, Clone, Copy, Default)]
pub struct LaneLoad {
    pub busy: usize,
    /// For how many more tasks the machine has free resources.
    pub available: usize,
    /// Whether other stages or broken units reduce that number.
    pub is_contended: bool,
    /// Whether abandoned threads of any stage leave too few resources for a single task.
    pub is_exhausted: bool,
    pub queued: usize,
    /// When the first task in the queue arrived.
    pub queued_since: Option<Mono>,
    /// Whether so many results are not yet durable that no task may start.
    pub is_backlogged: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct RunningAttempt {
    pub id: AttemptId,
    /// Later by the time for which the process has been paused since.
    pub started: Mono,
    /// The start of the work that this process's death would lose.
    pub unsaved_since: Mono,
}

/// What a report says about this process.
#[derive(Debug, Clone, Default)]
pub struct ProcessLoad {
    pub lanes: LaneLoad,
    pub running: Vec<RunningAttempt>,
    /// The unsaved time of the attempts that have succeeded, but whose results are not yet durable.
    pub unstored: Duration,
    /// The number of threads that still run although their attempts were abandoned.
    pub abandoned: usize,
    /// The number of tasks whose inputs this process has.
    pub known: u32,
}

pub struct PendingOutcome<A> {
    pub id: AttemptId,
    /// The earliest time at which it may be published.
    pub settles_at: Mono,
    pub attempt: A,
}

pub enum RunnerInput<A> {
    /// Asks whether queued tasks should be returned.
    CheckQueue(LaneLoad),
    /// Asks whether outcomes should be published.
    CheckOutcomes {
        is_leaving: bool,
    },
    /// Asks whether a report is due.
    CheckReport(ProcessLoad),
    /// The result of [`RunnerEffect::TrimQueue`].
    Dequeued(Vec<u32>),
    /// An attempt has left its lane.
    Ended {
        took: Duration,
        is_success: bool,
    },
    /// The effects of an ended attempt's calls are durable, or known to be lost.
    Confirmed(PendingOutcome<A>),
    /// A running attempt's progress is being stored, until [`RunnerInput::SaveEnded`].
    SaveStarted(AttemptId),
    SaveEnded(AttemptId),
    /// The values that this update refers to are durable.
    Updated(AttemptId, AttemptUpdate),
    /// The end of a [`RunnerEffect::Publish`].
    Published,
    /// The reply to [`RunnerEffect::Report`]. There are no orders if the scheduler has not accepted the report.
    Replied(Option<TaskOrders>),
    /// The reply to [`RunnerEffect::AwaitTasks`].
    TasksAvailable,
    /// This process leaves the stage, and should return its tasks.
    Close,
    /// This process leaves the stage without another report, because an operation has failed or the peer has stopped.
    Abort,
}

/// The fields of `SyncTasks` that change while a stage runs.
#[derive(Debug, PartialEq)]
pub struct RunnerReport {
    pub sequence: u64,
    pub held: TaskSet,
    pub fences: Vec<(u32, u32)>,
    pub running: Vec<(u32, u64)>,
    pub saved_at: Vec<(u32, u64)>,
    pub unsaved_ms: u64,
    pub updates: TaskUpdates,
    pub demand: TaskDemand,
}

impl RunnerReport {
    pub fn into_message(self, spec: StageSpec) -> SyncTasks {
        let Self { sequence, held, fences, running, saved_at, unsaved_ms, updates, demand } = self;
        SyncTasks { spec, sequence, held, fences, running, unsaved_ms, updates, demand, saved_at }
    }
}

#[derive(Debug, PartialEq)]
pub enum RunnerEffect<A> {
    Report(RunnerReport),
    /// Wait until the scheduler has tasks for this process.
    AwaitTasks,
    /// Cancel or dequeue the revoked tasks, and then queue the assigned ones.
    Reassign {
        revoked: TaskSet,
        assigned: Vec<Assignment>,
        grant: u64,
    },
    /// Remove all but the first tasks from the queue.
    TrimQueue {
        keep: usize,
    },
    /// Store what these attempts have produced. If they `are_void`, they count as stopped, and only progress is kept.
    Publish {
        attempts: Vec<A>,
        are_void: bool,
    },
    /// Delete progress of which the scheduler will never hear.
    Delete(ValueRef),
    /// Remember for the next stage of the same code whether its tasks are short.
    NoteShortTasks(bool),
    /// Remember that this process has reached an unfinished stage.
    NoteOpenStage,
}
