//! Guards against a race in openraft 0.10.0-alpha.37 that can make replicas diverge (its issue 2245). Peers of
//! standin 0.1.1 and earlier run that version.
//!
//! A replication task checks that its node still leads, and only then reads the commit index. If the node loses and
//! regains leadership in between, the task sends the old vote and the old entries with the new commit index. A follower
//! that missed both terms accepts them, and applies an entry that a later leader has overwritten.

use openraft::raft::AppendEntriesRequest;

use crate::raft::types::TypeConfig;

/// Removes a commit index from a later term than the request's vote. The rest is an ordinary delayed request.
///
/// A leader only commits entries of its own term, so the check catches every such request and no valid one. Senders
/// and receivers both apply it, because the other end may run a release without it.
pub(super) fn guarded(mut request: AppendEntriesRequest<TypeConfig>) -> AppendEntriesRequest<TypeConfig> {
    let term = request.vote.leader_id.term;
    request.leader_commit = request.leader_commit.filter(|commit| commit.leader_id.term <= term);
    request
}
