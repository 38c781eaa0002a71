//! How a process finds the run that it belongs to. Only stages with declared parameters need one.
//!
//! The actor with the job's outcome numbers the runs, and stores the requests to redo. A process that was admitted
//! after the last entry into the run asks whether an earlier process still answers. If none does, it starts the next
//! run. The launcher identifies its command, so `--redo` applies once, and only a new command reopens a finished job.

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use serde::{Deserialize, Serialize};
use standin_core::reuse::{Redo, RunAdmission, RunRequest, RunTerms};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::time::sleep;

use crate::Standing;
use crate::actor::{Context, Handler, Message};
use crate::job::ending::{JobEnding, workers};
use crate::job::tasks::CurrentRun;
use crate::job::{Job, JobError, Worker};
use crate::limits::JOB_POLL;
use crate::peer::WaitError;
use crate::peer::job_host::{JobMember, WaitCause};
use crate::report::BlockerKind;

pub(super) const ENDED_RUN: &str =
    "the job was started again while this process was unreachable; restart this process";

/// What the user has asked of this process's run.
#[derive(Debug, Clone, Default)]
pub(super) struct ResumeRequest {
    /// The setting `resume`, or its equivalent from the launcher.
    pub(super) resumes: bool,
    /// The setting `resume-from`.
    pub(super) resumed_run: Option<u64>,
    pub(super) redo: Vec<Redo>,
    /// The setting `drop-superseded`. Clones share it, because the program can also set it.
    pub(super) drops_superseded: Arc<AtomicBool>,
    /// Identifies the launcher's command.
    pub(super) command: Option<u64>,
    /// Differs between the versions of the program. Only messages depend on it.
    pub(super) program: Vec<u8>,
}

impl ResumeRequest {
    /// `redo` has the form of the setting.
    pub(super) fn new(resumes: bool, redo: &str) -> Self {
        let requests = redo.split(';').map(str::trim).filter(|text| !text.is_empty());
        Self { resumes, redo: requests.map(Redo::parse).collect(), ..Self::default() }
    }
}

/// The reply is durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JoinRun(pub(super) RunRequest);

impl Message for JoinRun {
    const NAME: &'static str = "join-run";
    type Reply = RunAdmission;
}

impl Handler<JoinRun> for JobEnding {
    async fn handle(&mut self, JoinRun(request): JoinRun, ctx: &mut Context<Self>) -> RunAdmission {
        let (declared, index) = (&mut self.runs.declared, ctx.peer().job_host().members(None).index);
        let before = declared.terms.run;
        let admission = declared.enter(request, index, self.result.is_some());
        if declared.terms.run > before && self.result.take().is_some() {
            (self.runs.finished_by, self.runs.finished_at) = (None, 0);
            self.known_to.clear();
            self.ending.clear();
        }
        ctx.request_checkpoint();
        admission
    }
}

impl Job {
    /// Enters this process's run, unless it has done so.
    pub(super) fn current_run(&self) -> BoxFuture<'_, Result<Arc<CurrentRun>, JobError>> {
        let enter = || async {
            self.until_declared_stages_work().await;
            let (terms, mut request) = (self.join_run().await?, self.inner.resume.clone());
            request.program.extend(self.host().program().to_le_bytes());
            Ok::<_, JobError>(Arc::new(CurrentRun::enter(self.peer(), terms, request).await?))
        };
        async move { self.inner.stages.run.get_or_try_init(enter).await.cloned().map_err(|e| self.explain(e)) }.boxed()
    }

    /// Below log level 8, the job's actors may run in a release that knows no parameters.
    async fn until_declared_stages_work(&self) {
        let wait = self.host().track_wait();
        while !self.host().has_declared_stages() && self.host().is_usable() {
            wait.set(WaitCause::new(
                BlockerKind::Program,
                "the upgrade to be finalized, because a stage declares its parameters",
                "Upgrade all machines, and run `standin upgrade finalize`.",
            ));
            sleep(JOB_POLL.1).await;
        }
    }

    /// Makes a finished job unfinished, if the user wants to continue it. Returns whether it may have done so.
    pub(super) async fn reopen(&self) -> Result<bool, JobError> {
        if !self.host().has_declared_stages() {
            return Ok(false);
        }
        Ok(self.join_run().await?.run > 0)
    }

    /// A misspelled name would leave the results in place that the user wants to replace.
    pub(super) async fn check_redo(&self) -> Result<(), JobError> {
        for Redo { stage, .. } in &self.inner.resume.redo {
            if !self.host().has_declared_stages() || !self.current_run().await?.can_redo(stage) {
                return Err(JobError::Settings(format!(
                    "cannot redo {stage:?}, because this job has no results by content under that name. A stage in a \
                     loop or scope needs the outermost name; `standin tasks` lists the stages. Correct or remove \
                     --redo, or the setting `redo` (STANDIN_REDO)"
                )));
            }
        }
        Ok(())
    }

    /// Whether a later run has begun. What this process has computed must then not end the job.
    pub(super) async fn has_run_ended(&self) -> Result<bool, JobError> {
        let Some(own) = self.inner.stages.run.get() else { return Ok(false) };
        Ok(self.join_run().await?.run > own.terms.run)
    }

    async fn join_run(&self) -> Result<RunTerms, JobError> {
        let ResumeRequest { resumes, redo, command, .. } = self.inner.resume.clone();
        // The only process of a job cannot be a late one of the run that has finished it.
        let reopens = resumes || !redo.is_empty() || self.host().member_count() == 1;
        let process = self.host().incarnation().ok_or(WaitError::NotMember)?;
        let mut request = RunRequest { process, command, reopens, redo, survivor: None };
        loop {
            match self.ask_ending(&self.ending()?, JoinRun(request.clone())).await? {
                RunAdmission::Entered(terms) => return Ok(terms),
                RunAdmission::Check { until, is_other_command } => {
                    request.survivor = Some((until, self.has_survivor(until, is_other_command).await?));
                }
            }
        }
    }

    /// Whether a process that was admitted up to this log index is alive. The member table alone cannot tell: after all
    /// processes were killed, it lists them as up until their leases have expired.
    async fn has_survivor(&self, until: u64, is_other_command: bool) -> Result<bool, JobError> {
        let (host, wait) = (self.host(), self.host().track_wait());
        let earlier = |which: &dyn Fn(&JobMember) -> bool| {
            workers(self.peer(), |member| member.incarnation.0 <= until && which(member))
        };
        // One that is leaving still saves its progress. One that is down may only be paused.
        let awaited = || {
            earlier(&|member| match member.standing {
                Standing::Up => true,
                Standing::Down => {
                    !is_other_command && host.downtime(&member.node) < Some(host.grace_period())
                }
                Standing::Left => false,
            })
        };
        let answered = async {
            loop {
                let up = earlier(&|member| member.standing == Standing::Up && !member.is_draining);
                let answers: FuturesUnordered<_> = up.iter().map(|process| self.answers(process)).collect();
                if answers.any(std::future::ready).await {
                    return;
                }
                sleep(JOB_POLL.1).await;
            }
        };
        let ended = async {
            while let Some(Worker { node, .. }) = awaited().first() {
                host.check_usable().map_err(|e| self.why(e))?;
                wait.set(WaitCause::new(
                    BlockerKind::Program,
                    format!("the earlier process of {node} to answer or to leave"),
                    "A new run begins when all processes of the previous one have ended.",
                ));
                sleep(JOB_POLL.0).await;
            }
            Ok(false)
        };
        tokio::select! {
            biased;
            () = answered => Ok(true),
            ended = ended => ended,
        }
    }

    pub(super) async fn answers(&self, process: &Worker) -> bool {
        // The answer may come from a replacement that this peer does not know yet.
        self.host().ping(&process.node).await
            && self.host().catch_up().await
            && workers(self.peer(), |member| member.standing == Standing::Up).contains(process)
    }
}
