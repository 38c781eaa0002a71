//! The released wire formats of the messages whose types in openraft differ from them.

use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};
use std::io;

use crate::raft::types::{LogId, TypeConfig, Vote};

/// The reply to a single append. A stream of appends has openraft's `StreamAppendResult` instead.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum AppendReply {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl AppendReply {
    /// A follower accepts all entries of a request or none.
    pub(super) fn of(result: &AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(*vote),
        }
    }

    /// The entries of the request follow `previous`, and end with `last`.
    pub(super) fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> io::Result<AppendResult<TypeConfig>> {
        Ok(match self {
            Self::Success => Ok(last.or(previous)),
            Self::PartialSuccess(accepted) => Ok(accepted),
            Self::Conflict => {
                let log_id = previous.ok_or_else(|| io::Error::other("a conflict before the first entry"))?;
                Err(AppendError::Conflict { log_id, hint: None })
            }
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// A request for a vote or a pre-vote.
#[derive(Serialize, Deserialize)]
pub(super) struct VoteMessage {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether the leader of the previous term has asked the candidate to take over.
    #[serde(default)]
    leadership_transfer: bool,
}

impl VoteMessage {
    pub(super) fn of(request: &VoteRequest<TypeConfig>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = *request;
        Self { vote, last_log_id, leadership_transfer: leadership_transfer_from.is_some() }
    }

    /// A term has one leader, so a voter that follows a leader in the previous term knows who has asked.
    pub(super) fn into_request(self, own_vote: Option<Vote>) -> VoteRequest<TypeConfig> {
        let Self { vote, last_log_id, leadership_transfer } = self;
        let is_previous = |own: &Vote| own.leader_id.term.checked_add(1) == Some(vote.leader_id.term);
        let leadership_transfer_from = own_vote.filter(|own| leadership_transfer && is_previous(own));
        VoteRequest { vote, last_log_id, leadership_transfer_from }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_previous_terms_leader() {
        let leader = |term| Some(Vote::new_committed(term, 1));
        let election = VoteRequest::new(Vote::new(5, 2), None);
        let transfer = VoteRequest { leadership_transfer_from: leader(4), ..election };
        assert_eq!(VoteMessage::of(&transfer).into_request(leader(4)), transfer);
        assert_eq!(VoteMessage::of(&transfer).into_request(leader(5)), election);
        assert_eq!(VoteMessage::of(&election).into_request(leader(4)), election);
    }
}
