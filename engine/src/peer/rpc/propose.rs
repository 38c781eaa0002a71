//! Gets a command into the log, wherever the leader is.
//!
//! Every command that comes this way may be proposed twice: an epoch, a life or a nonce in it makes
//! the second one change nothing. So an unknown outcome is tried again until the deadline.

use std::time::Duration;
use tokio::time::Instant;

use crate::clock::moment;
use crate::error::{CallError, Reason};
use crate::limits::SAVE_DEADLINE;
use crate::peer::rpc::client::RpcClient;
use crate::protocol::command::{Command, Response};
use crate::protocol::proposal::Proposal;
use crate::raft::ProposeError;
use crate::transport::RequestError;
use crate::wire::{Answer, Request};

/// A command that was not seen to be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Undecided {
    /// It is in no log. Trying again is safe.
    #[error("not applied: {0}")]
    NotDone(String),
    /// It may be applied yet, or not.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

pub(crate) fn undecided(e: Undecided) -> CallError {
    match e {
        Undecided::NotDone(why) => undecided_read(why),
        Undecided::Unknown(why) => CallError::unknown(Reason::Unavailable(no_decision(&why))),
    }
}

pub(crate) fn undecided_read(why: String) -> CallError {
    CallError::not_executed(Reason::Unavailable(no_decision(&why)))
}

fn no_decision(why: &str) -> String {
    format!("the cluster could not reach consensus: {why}")
}

enum ProposeOutcome {
    Done(Response),
    NotDone(String),
    Unknown(String),
    Final(String),
}

impl RpcClient {
    /// Proposes until the command is applied or the deadline passes.
    pub(crate) async fn propose(&self, command: Command, deadline: Duration) -> Result<Response, Undecided> {
        let command = Proposal::from(command);
        let end = moment(deadline);
        let (mut maybe_done, begin) = (false, self.own.now());
        loop {
            let leader = self.own.consensus().and_then(|consensus| consensus.leader());
            let why = match tokio::time::timeout_at(end, self.propose_once(&command, end)).await {
                Ok(ProposeOutcome::Done(response)) => {
                    self.own.commit_times.note(self.own.now().since(begin));
                    return Ok(response);
                }
                Ok(ProposeOutcome::NotDone(why)) => why,
                Ok(ProposeOutcome::Unknown(why)) => {
                    maybe_done = true;
                    why
                }
                Ok(ProposeOutcome::Final(why)) if maybe_done => return Err(Undecided::Unknown(why)),
                Ok(ProposeOutcome::Final(why)) => return Err(Undecided::NotDone(why)),
                Err(_) => {
                    maybe_done = true;
                    "the deadline passed".into()
                }
            };
            let again = Instant::now() + self.own.timing.heartbeat / 4;
            if again >= end || self.own.is_stopped() {
                return Err(if maybe_done { Undecided::Unknown(why) } else { Undecided::NotDone(why) });
            }
            drop(tokio::time::timeout_at(again, Box::pin(self.own.another_leader(leader))).await);
        }
    }

    /// Proposes what the state makes moot by itself in the end: a retired peer's wish, a stopped actor's.
    pub(crate) async fn propose_until_moot(&self, command: Command) {
        while !self.own.is_stopped() && !self.own.phase.borrow().is_over() {
            if self.propose(command.clone(), SAVE_DEADLINE).await.is_ok() {
                return;
            }
            // A refusal returns immediately.
            tokio::time::sleep(self.own.timing.heartbeat).await;
        }
    }

    async fn propose_once(&self, command: &Proposal, end: Instant) -> ProposeOutcome {
        let Some(consensus) = self.own.consensus() else {
            return ProposeOutcome::NotDone("not a member yet".into());
        };
        if consensus.leads() && !consensus.knows_other_leader() {
            return match consensus.propose(command.clone()).await {
                Ok((_, response)) => ProposeOutcome::Done(response),
                Err(ProposeError::NotLeader) => ProposeOutcome::NotDone("leadership was lost".into()),
                Err(e @ (ProposeError::TooLong | ProposeError::AboveLevel)) => {
                    ProposeOutcome::Final(e.to_string())
                }
                Err(e @ ProposeError::Unknown) => ProposeOutcome::Unknown(e.to_string()),
                Err(e @ ProposeError::Stopped(_)) => ProposeOutcome::Unknown(e.to_string()),
            };
        }
        let Some(leader) = consensus.newest_leader().filter(|leader| *leader != consensus.id()) else {
            return ProposeOutcome::NotDone("no leader is known".into());
        };
        // A leader that hangs must not eat the whole deadline.
        let left = end.saturating_duration_since(Instant::now()).min(self.own.commit_timeout() * 4);
        match self.ask_disk(leader, Request::Propose(command.clone()), left).await {
            Ok(Answer::Proposed(response)) => ProposeOutcome::Done(response),
            Ok(Answer::NotLeader) => ProposeOutcome::NotDone("the leader has changed".into()),
            Ok(Answer::Refused(why)) => ProposeOutcome::Final(why),
            Ok(_) => ProposeOutcome::Unknown("the leader changed during the request".into()),
            Err(e @ RequestError::Unknown(_)) | Err(e @ RequestError::Deadline { sent: true }) => {
                ProposeOutcome::Unknown(e.to_string())
            }
            Err(e) => ProposeOutcome::NotDone(e.to_string()),
        }
    }
}
