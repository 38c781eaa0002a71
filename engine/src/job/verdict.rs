//! Decides whether a job is running, has finished or has failed, and when a failed job starts its next run.
//!
//! The library cannot see why `main` returns. A process whose program ends after it has received a permanent failure
//! therefore only votes to fail the job: the program may have handled that failure, and ended because of a local error.
//! All processes run the same program, so an unhandled failure gets a majority, and a local error does not.
//!
//! During an upgrade, the newest program decides. An older process repeats its proposal until the newer ones have ended
//! the job or are gone.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin_core::reuse::DeclaredRuns;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

use crate::Standing;
use crate::actor::{Context, Handler, Message};
use crate::id::{Incarnation, NodeId};
use crate::job::Worker;
use crate::job::ending::{JobEnding, is_long_gone, workers};
use crate::job::revision::ProgramVersion;
use crate::limits::JOB_POLL;
use crate::peer::Peer;
use crate::util::extension::extension;

/// A vote or a [`ResultWait`] expires unless its process repeats it within this time, plus two leases.
const VOTE_LIFETIME: Duration = JOB_POLL.1.saturating_mul(2);

extension! {
    /// The runs of a job. A new run starts when a failed job is started again. `failed` lists the processes of the
    /// current run once that has failed, and is empty before.
    pub(super) struct JobRuns {
        pub(super) current: u64,
        pub(super) last_failure: Option<String>,
        pub(super) failed: BTreeMap<NodeId, Incarnation>,
        /// The version that has proposed the result, unless an actor has.
        pub(super) finished_by: Option<ProgramVersion>,
        /// The Raft log index when the job got its result, or 0 if an earlier release stored that.
        pub(super) finished_at: u64,
        /// Unlike `current`, these also count the runs that have not failed.
        pub(super) declared: DeclaredRuns,
    }
}

impl JobRuns {
    /// Whether a process belongs to the current run, and that run has failed.
    fn has_failed_in(&self, worker: &Worker) -> bool {
        self.failed.get(&worker.node) == Some(&worker.incarnation)
    }

    /// The verdict for a run, if it has failed.
    fn failure_of(&self, run: u64) -> Option<RunVerdict> {
        let why = self.last_failure.clone()?;
        if run < self.current {
            return Some(RunVerdict::Superseded(why));
        }
        (!self.failed.is_empty()).then_some(RunVerdict::Failed { run, why })
    }

    /// Fails the run of these processes, even if they have yet to begin it. A run that is failing keeps its reason.
    pub(super) fn cancel(&mut self, why: String, up: &[Worker]) {
        if !up.iter().any(|worker| self.has_failed_in(worker)) {
            self.last_failure = Some(why);
        }
        self.fail_in(up);
    }

    /// Marks the current run as failed, and counts these processes as part of it.
    fn fail_in(&mut self, up: &[Worker]) {
        self.failed.extend(up.iter().map(|worker| (worker.node.clone(), worker.incarnation)));
    }
}

/// A process's latest report that it waits for the result. Its program may have dropped that wait since.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ResultWait {
    /// The digest of the process's revisions.
    revisions: u64,
    reported_at: Instant,
}

/// What a process is doing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ProcessStance {
    /// It starts its program, and asks for the number of the run.
    Begins,
    /// It waits for the result. Unless it has handled a failure itself, it supports those that quit.
    Waits { has_handled_failure: bool },
    /// It proposes a result.
    Finishes(ByteBuf),
    /// Its program has ended without a result, after it received this failure.
    Quits(String),
    /// It fails the job, or confirms that the job has failed.
    Fails(String),
}

/// The state of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RunVerdict {
    /// The run with this number continues.
    Running(u64),
    Finished(ByteBuf, Option<ProgramVersion>),
    Failed {
        run: u64,
        why: String,
    },
    /// The run has failed, and a later one has started.
    Superseded(String),
    /// The job has failed, and it is not yet known whether a new process is a replacement or starts the next run.
    Undecided,
    /// The run continues, because a process with a newer program decides its outcome.
    Deferred,
}

/// Reports what a process is doing. The reply is durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DeclareStance {
    pub(super) worker: Worker,
    pub(super) run: u64,
    pub(super) stance: ProcessStance,
    pub(super) version: ProgramVersion,
}

impl Message for DeclareStance {
    const NAME: &'static str = "declare";
    type Reply = RunVerdict;
}

impl Handler<DeclareStance> for JobEnding {
    async fn handle(&mut self, message: DeclareStance, ctx: &mut Context<Self>) -> RunVerdict {
        let DeclareStance { worker, stance, version, .. } = &message;
        let mut up = workers(ctx.peer(), |member| member.standing == Standing::Up);
        if !up.contains(worker) {
            up.push(worker.clone());
        }
        let lifetime = VOTE_LIFETIME + ctx.peer().job_host().lease() * 2;
        self.votes.retain(|(voter, at)| voter != worker && up.contains(voter) && at.elapsed() < lifetime);
        self.waiting.retain(|other, wait| up.contains(other) && wait.reported_at.elapsed() < lifetime);
        if matches!(stance, ProcessStance::Waits { .. }) {
            self.waiting.insert(
                worker.clone(),
                ResultWait { revisions: version.revisions, reported_at: Instant::now() },
            );
        }
        let (begins, defers) = (*stance == ProcessStance::Begins, self.has_newer(ctx.peer(), *version));
        self.note_finish_index(ctx.peer(), matches!(stance, ProcessStance::Finishes(_)));
        let verdict = self.decide(message, defers, &up);
        if begins || !matches!(verdict, RunVerdict::Running(_) | RunVerdict::Deferred) {
            ctx.request_checkpoint();
        }
        verdict
    }
}

/// Asks why this run has failed, or which version has finished the job. The reply may not be durable yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CheckFailure(pub(super) u64);

impl Message for CheckFailure {
    const NAME: &'static str = "check-failure";
    type Reply = (Option<String>, Option<ProgramVersion>);
    const READS: bool = true;
}

impl Handler<CheckFailure> for JobEnding {
    async fn read(
        &self,
        CheckFailure(run): CheckFailure,
        _: &Context<Self>,
    ) -> (Option<String>, Option<ProgramVersion>) {
        (self.runs.failure_of(run).and_then(RunVerdict::failure), self.runs.finished_by)
    }
}

impl RunVerdict {
    pub(super) fn failure(self) -> Option<String> {
        match self {
            Self::Failed { why, .. } | Self::Superseded(why) => Some(why),
            Self::Running(_) | Self::Finished(..) | Self::Undecided | Self::Deferred => None,
        }
    }
}

/// Asks whether every process that is up waits for the result, so that only an actor can finish the job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AreAllWaiting;

impl Message for AreAllWaiting {
    const NAME: &'static str = "are-all-waiting";
    type Reply = bool;
    const READS: bool = true;
}

impl Handler<AreAllWaiting> for JobEnding {
    async fn read(&self, AreAllWaiting: AreAllWaiting, ctx: &Context<Self>) -> bool {
        let up = workers(ctx.peer(), |member| member.standing == Standing::Up);
        up.iter().all(|worker| self.waiting.contains_key(worker))
    }
}

impl JobEnding {
    /// Whether a process with a newer program may still end the job. One that has just left counts, because it may
    /// be restarting. One that only waits for the result does not, provided that it has the same revisions.
    fn has_newer(&self, peer: &Peer, version: ProgramVersion) -> bool {
        let newer = workers(peer, |member| {
            member.program > version.program
                && (member.standing == Standing::Up || !is_long_gone(peer, &member.node))
        });
        newer
            .iter()
            .any(|worker| self.waiting.get(worker).is_none_or(|wait| wait.revisions != version.revisions))
    }

    /// The first outcome of a run is final. A process that `defers` cannot decide it. `up` lists the processes that are
    /// up, including the sender.
    fn decide(&mut self, message: DeclareStance, defers: bool, up: &[Worker]) -> RunVerdict {
        let DeclareStance { worker, run, stance, version } = message;
        let running = RunVerdict::Running(run);
        let why = match (stance, self.runs.failure_of(run), &self.result) {
            (ProcessStance::Begins, ..) => return self.admit(&worker, up),
            (_, Some(verdict), _) => {
                // A process of the failed run is alive, so the processes that have joined since are replacements.
                if run == self.runs.current {
                    self.runs.fail_in(up);
                }
                return verdict;
            }
            (_, None, Some(result)) => return RunVerdict::Finished(result.clone(), self.runs.finished_by),
            (ProcessStance::Finishes(_) | ProcessStance::Fails(_), ..) if defers => {
                return RunVerdict::Deferred;
            }
            (ProcessStance::Finishes(result), ..) => {
                self.runs.finished_by = Some(version);
                return RunVerdict::Finished(self.result.insert(result).clone(), Some(version));
            }
            (ProcessStance::Waits { has_handled_failure }, ..) => {
                self.votes.extend((!has_handled_failure).then(|| (worker, Instant::now())));
                return running;
            }
            (ProcessStance::Quits(why), ..) => {
                self.votes.push((worker, Instant::now()));
                if defers || self.votes.len() * 2 <= up.len() {
                    return running;
                }
                why
            }
            (ProcessStance::Fails(why), ..) => why,
        };
        self.runs.last_failure = Some(why.clone());
        self.runs.fail_in(up);
        RunVerdict::Failed { run, why }
    }

    /// Starts the next run if the job has failed and no process of the failed run is up.
    fn admit(&mut self, worker: &Worker, up: &[Worker]) -> RunVerdict {
        match self.runs.failure_of(self.runs.current) {
            Some(verdict) if self.runs.has_failed_in(worker) => return verdict,
            Some(_) if up.iter().any(|other| self.runs.has_failed_in(other)) => return RunVerdict::Undecided,
            Some(_) => {
                self.runs.current = self.runs.current.saturating_add(1);
                self.runs.failed.clear();
                self.known_to.clear();
                self.ending.clear();
            }
            None => {}
        }
        RunVerdict::Running(self.runs.current)
    }
}
