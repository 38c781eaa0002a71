//! Keeps a run from using the results of a run with other arguments.
//!
//! The actor that has the job's outcome also records a digest of each process's arguments. The record is therefore in
//! every data directory and savepoint that has results.
//!
//! A process with unknown arguments is refused, unless a process with known arguments is alive. In that case the
//! arguments differ between the machines of one run, which is allowed and causes a warning. A run that has ended
//! without storing anything is forgotten.

#[cfg(feature = "job")]
mod check;

#[cfg(feature = "job")]
pub(super) use check::ProcessArguments;

use serde::{Deserialize, Serialize};

use crate::Standing;
use crate::actor::{Context, Handler, Message};
use crate::job::Worker;
use crate::job::ending::{JobEnding, workers};
use crate::peer::Peer;
use crate::util::extension::extension;

extension! {
    /// The arguments with which a job has run. An earlier release drops this record, so processes declare their
    /// arguments again at the end of a rolling upgrade.
    pub(super) struct JobArguments {
        /// The newest process of each node that joined before the job finished, and the digest of its arguments.
        pub(super) processes: Vec<(Worker, u64)>,
        /// Whether processes with different arguments have taken part.
        pub(super) is_mixed: bool,
    }
}

/// Reports the arguments of a process. The reply is durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DeclareArguments {
    pub(super) worker: Worker,
    pub(super) digest: u64,
    /// Whether the process takes part even if its arguments are unknown.
    pub(super) may_differ: bool,
}

impl Message for DeclareArguments {
    const NAME: &'static str = "arguments";
    type Reply = ArgumentVerdict;
}

/// How the arguments of a process compare with those of the job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ArgumentVerdict {
    /// No process with other arguments has taken part.
    Same,
    /// The process may take part, but the job's results may come from other arguments.
    Mixed,
    /// The arguments are unknown, and nothing was recorded. These processes have known arguments.
    Unknown(Vec<Worker>),
}

/// Whether the job has any actor besides [`JobEnding`]. Stages and stored values have actors too.
fn has_work(actor_count: usize) -> bool {
    actor_count > 1
}

impl JobArguments {
    /// Whether the recorded processes have all ended without storing anything.
    async fn is_obsolete(&self, peer: &Peer) -> bool {
        // The caller may have learned of their end before this peer. A stale view only keeps the record.
        peer.job_host().catch_up().await;
        let up = workers(peer, |member| member.standing == Standing::Up);
        self.processes.iter().all(|(known, _)| !up.contains(known))
            && peer.job_host().actor_count().map(has_work) == Some(false)
    }

    fn differs(&self, digest: u64) -> bool {
        !self.processes.is_empty() && self.processes.iter().all(|(_, known)| *known != digest)
    }

    /// `members` lists the newest process of each member. Other nodes are forgotten, which bounds the record.
    fn declare(
        &mut self,
        message: DeclareArguments,
        is_finished: bool,
        members: &[Worker],
    ) -> ArgumentVerdict {
        let DeclareArguments { worker, digest, may_differ } = message;
        let differs = self.differs(digest);
        if differs && !may_differ {
            return ArgumentVerdict::Unknown(self.processes.iter().map(|(known, _)| known.clone()).collect());
        }
        if !is_finished {
            self.is_mixed |= differs;
            let is_member = |known: &Worker| members.iter().any(|member| member.node == known.node);
            self.processes.retain(|(known, _)| known.node != worker.node && is_member(known));
            self.processes.push((worker, digest));
        }
        if differs || self.is_mixed { ArgumentVerdict::Mixed } else { ArgumentVerdict::Same }
    }
}

impl Handler<DeclareArguments> for JobEnding {
    async fn handle(&mut self, message: DeclareArguments, ctx: &mut Context<Self>) -> ArgumentVerdict {
        let is_finished = self.result.is_some();
        if !is_finished {
            ctx.request_checkpoint();
            let peer = ctx.peer().clone();
            if self.arguments.differs(message.digest) && self.arguments.is_obsolete(&peer).await {
                self.arguments = JobArguments::default();
            }
        }
        self.arguments.declare(message, is_finished, &workers(ctx.peer(), |_| true))
    }
}

#[cfg(test)]
mod tests {
    use super::ArgumentVerdict::{Mixed, Same, Unknown};
    use super::*;
    use crate::id::{Incarnation, NodeId};

    fn worker(node: &str) -> Worker {
        Worker { node: NodeId::new(node).unwrap(), incarnation: Incarnation(1) }
    }

    fn declare(job: &mut JobArguments, node: &str, digest: u64, may_differ: bool) -> ArgumentVerdict {
        job.declare(
            DeclareArguments { worker: worker(node), digest, may_differ },
            false,
            &["a", "b"].map(worker),
        )
    }

    #[test]
    fn other_arguments_need_permission_once_and_replace_those_of_their_node() {
        let job = &mut JobArguments::default();
        assert_eq!([declare(job, "forgotten", 1, false), declare(job, "a", 1, false)], [Same, Same]);
        assert_eq!(declare(job, "b", 2, false), Unknown(vec![worker("a")]));
        assert_eq!(declare(job, "a", 1, false), Same, "a refusal leaves no trace");
        assert_eq!([declare(job, "b", 2, true), declare(job, "a", 2, false)], [Mixed, Mixed]);
        assert_eq!(declare(job, "a", 1, false), Unknown(vec![worker("b"), worker("a")]));
    }

    #[test]
    fn a_finished_job_keeps_the_arguments_that_produced_its_result() {
        let job = &mut JobArguments::default();
        declare(job, "a", 1, false);
        let mut after_finish = |digest, may_differ| {
            job.declare(DeclareArguments { worker: worker("a"), digest, may_differ }, true, &[])
        };
        assert_eq!(after_finish(2, true), Mixed);
        assert_eq!(after_finish(2, false), Unknown(vec![worker("a")]));
        assert_eq!(after_finish(1, false), Same);
    }
}
