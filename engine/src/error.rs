//! The errors of calls, and the errors that only the engine uses.

pub use standin_core::error::{CallError, Outcome, Reason};

/// A boxed error of any type, for callers that only propagate it.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A frame that makes no sense.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed frame: {0}")]
pub(crate) struct Malformed(pub(crate) String);

/// Nothing was done, for a reason that has no name of its own.
pub(crate) fn unavailable(why: impl Into<String>) -> CallError {
    CallError::not_executed(Reason::Unavailable(why.into()))
}

/// Whether the same call may succeed once the cluster is available again.
pub(crate) fn is_transient(reason: &Reason) -> bool {
    use Reason::{Deadline, Full, HostGone, NotHere, Unavailable};
    matches!(reason, Deadline | Unavailable(_) | HostGone | NotHere | Full)
}

/// `Retired` and `Shutdown` refer to the caller's own peer, so those of another process become `HostGone`.
pub(crate) fn for_remote_caller(error: CallError) -> CallError {
    match error.reason {
        Reason::Retired | Reason::Shutdown => CallError { outcome: error.outcome, reason: Reason::HostGone },
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_another_process_is_a_lost_host_with_the_same_outcome() {
        for error in [CallError::not_executed, CallError::unknown, CallError::executed] {
            assert_eq!(for_remote_caller(error(Reason::Retired)), error(Reason::HostGone));
            assert_eq!(for_remote_caller(error(Reason::Shutdown)), error(Reason::HostGone));
            assert_eq!(for_remote_caller(error(Reason::Stopped)), error(Reason::Stopped));
        }
    }
}
