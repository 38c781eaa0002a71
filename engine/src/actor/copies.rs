//! How many copies a kind's checkpoints have, and the defaults that a peer applies to its kinds.

use std::fmt;
use std::str::FromStr;

use crate::actor::policy::{FailoverPolicy, Policy};
use crate::canary::{Mistake, made};
use crate::protocol::copy_rules;

/// The disks that must store a checkpoint before it counts as durable.
///
/// Set it for one kind with [`KindOf::copies`](super::KindOf::copies), or for all kinds of a peer with
/// [`Builder::default_copies`](crate::Builder::default_copies). It can be parsed from a number or from `majority`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Copies {
    /// The host and this many other peers, as in [`Policy::copies`](super::Policy::copies). The checkpoint survives the
    /// simultaneous loss of this many machines.
    Count(u8),
    /// At least half of the voters, so that every majority of the voters includes a copy: 6 disks in a cluster of 11.
    /// There are never fewer copies than with `Count(2)`, except that a sole voter needs no second disk. This is the
    /// default.
    Majority,
}

impl Copies {
    /// The value that a checkpoint records in its `copies` field.
    pub(crate) fn encoded(self) -> u8 {
        match self {
            Self::Count(count) => copy_rules::encode_count(count),
            Self::Majority => copy_rules::MAJORITY,
        }
    }
}

impl fmt::Display for Copies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => count.fmt(f),
            Self::Majority => f.write_str("majority"),
        }
    }
}

/// The error returned when a string is not a valid [`Copies`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected `majority` or a number from 0 to 255")]
#[non_exhaustive]
pub struct ParseCopiesError;

impl FromStr for Copies {
    type Err = ParseCopiesError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "majority" => Ok(Self::Majority),
            number => number.parse().map(Self::Count).map_err(|_| ParseCopiesError),
        }
    }
}

/// The parts of a policy that a kind has chosen, or that a peer applies to kinds that have not.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PolicyChoices {
    pub(crate) copies: Option<Copies>,
    pub(crate) failover: Option<FailoverPolicy>,
}

impl PolicyChoices {
    /// The values in which a policy differs from the default one.
    pub(crate) fn declared_in(policy: Policy) -> Self {
        let default = Policy::default();
        Self {
            copies: (policy.copies != default.copies).then_some(Copies::Count(policy.copies)),
            failover: (policy.down != default.down).then_some(policy.down),
        }
    }

    /// Fills what was not chosen from `other`.
    pub(crate) fn or(self, other: Self) -> Self {
        Self { copies: self.copies.or(other.copies), failover: self.failover.or(other.failover) }
    }
}

/// What a peer applies to the parts of a policy that a kind has not chosen.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PolicyDefaults {
    /// Set by the program or the operator.
    pub(crate) settings: PolicyChoices,
    /// The library's failover policy for a peer that runs a job.
    pub(crate) job_failover: Option<FailoverPolicy>,
    /// The copies of a job's values, if they differ from those of actors.
    pub(crate) value_copies: Option<Copies>,
}

impl PolicyDefaults {
    pub(crate) fn fill(self, chosen: PolicyChoices) -> PolicyChoices {
        let copies = if made(Mistake::CopiesOfThreeDisks) { Copies::Count(2) } else { Copies::Majority };
        chosen.or(self.settings).or(PolicyChoices { copies: Some(copies), failover: self.job_failover })
    }
}
