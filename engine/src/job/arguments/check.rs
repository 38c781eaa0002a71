//! How one process compares its arguments with those of the job.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::{ArgumentVerdict, DeclareArguments, has_work};
use crate::Standing;
use crate::error::Reason;
use crate::job::ending::workers;
use crate::job::{Job, JobError, Worker};
use crate::limits::JOB_POLL;
use crate::peer::job_host::Departure;
use crate::protocol::level::Level;

/// For how many leases a process stays in the cluster before its refusal is final.
const REFUSAL_LEASES: u32 = 5;

/// The program's own arguments in this process.
#[derive(Debug, Clone, Copy)]
pub(in crate::job) struct ProcessArguments {
    pub(in crate::job) digest: u64,
    /// The setting `ignore-arguments`.
    pub(in crate::job) is_ignored: bool,
}

impl Job {
    /// Records this process's arguments, or leaves the cluster if they belong to another job.
    pub(in crate::job) async fn check_arguments(&self) -> Result<(), JobError> {
        let is_upgrading = !self.of_earlier_releases().is_empty();
        if !self.is_admitted().await? && !self.is_admitted_later().await {
            drop(self.inner.end.cause.set(JobError::OtherArguments));
            self.leave(Departure::Leave).await;
            return Err(JobError::OtherArguments);
        }
        if let Some(own) = self.inner.arguments {
            self.host().mark_arguments(own.digest, has_work);
        }
        if is_upgrading {
            self.host().spawn_control(Self::unowned(self.inner.clone()).declare_after_upgrade());
        }
        Ok(())
    }

    async fn is_admitted(&self) -> Result<bool, JobError> {
        let mut dead = vec![];
        // The record may gain a process while this one waits for the others to answer.
        while let ArgumentVerdict::Unknown(known) = self.declare_arguments(false).await? {
            if known == dead {
                return Ok(false);
            }
            if self.is_any_alive(&[known.clone(), self.of_earlier_releases()].concat()).await? {
                self.declare_arguments(true).await?;
                break;
            }
            dead = known;
        }
        Ok(true)
    }

    /// Processes that started with this one may need its vote to get the same answer, or may be about to declare the
    /// job's arguments.
    async fn is_admitted_later(&self) -> bool {
        if workers(self.peer(), |member| member.standing == Standing::Up).len() <= 1 {
            return false;
        }
        let lease = self.host().lease();
        sleep(lease * REFUSAL_LEASES).await;
        matches!(timeout(lease * 2, self.is_admitted()).await, Ok(Ok(true)))
    }

    /// The processes that are up and may belong to the job without being recorded.
    fn of_earlier_releases(&self) -> Vec<Worker> {
        workers(self.peer(), |member| {
            member.standing == Standing::Up && member.level < Level::PRECONDITIONS.number()
        })
    }

    /// An earlier release that hosts the actor refuses declarations and drops the record, so this repeats it.
    async fn declare_after_upgrade(self) {
        loop {
            sleep(JOB_POLL.1).await;
            if self.of_earlier_releases().is_empty() {
                return self.announce_arguments().await;
            }
        }
    }

    /// Warns if other arguments have contributed to the result. They may have joined after this process.
    pub(in crate::job) async fn announce_arguments(&self) {
        // It fails only if this process is stopping.
        drop(self.declare_arguments(true).await);
    }

    async fn declare_arguments(&self, may_differ: bool) -> Result<ArgumentVerdict, JobError> {
        let Some((own, worker)) = self.inner.arguments.zip(crate::job::own_worker(self.peer())) else {
            return Ok(ArgumentVerdict::Same);
        };
        let message =
            DeclareArguments { worker, digest: own.digest, may_differ: may_differ || own.is_ignored };
        let verdict = match self.ask_ending(&self.ending()?, message).await {
            // The actor runs on a release that keeps no record.
            Err(JobError::Call(e)) if matches!(e.reason, Reason::NotHandled(_)) => ArgumentVerdict::Same,
            verdict => verdict?,
        };
        if verdict == ArgumentVerdict::Mixed && !own.is_ignored {
            let node = self.peer().node_id();
            crate::alert!(%node, "this job uses the results of processes with other arguments; if that is intended, \
                set STANDIN_IGNORE_ARGUMENTS=true");
        }
        Ok(verdict)
    }

    /// Waits until one of these processes answers, or none of them is up. The member table alone is not enough: after
    /// all processes were killed, it lists them as up until their leases have expired.
    async fn is_any_alive(&self, processes: &[Worker]) -> Result<bool, JobError> {
        loop {
            self.host().check_usable().map_err(|e| self.why(e))?;
            let up = self.which_are_up(processes);
            if up.is_empty() {
                return Ok(false);
            }
            let answers: FuturesUnordered<_> = up.iter().map(|process| self.answers(process)).collect();
            if answers.any(std::future::ready).await {
                return Ok(true);
            }
            // If this lasts, the peer reports a blocked link or a missing majority.
            sleep(JOB_POLL.1).await;
        }
    }

    fn which_are_up(&self, processes: &[Worker]) -> Vec<Worker> {
        let mut up = workers(self.peer(), |member| member.standing == Standing::Up);
        up.retain(|process| processes.contains(process));
        up
    }
}
