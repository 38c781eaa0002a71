//! What a certificate allows whoever has it to do.

use std::fmt;
use std::str::FromStr;

use crate::identity::IdentityError;

/// The permissions that a certificate grants. All roles except [`Role::Peer`] are for programs and people outside the
/// cluster. Each role includes the permissions of the roles listed before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Role {
    /// The viewer role, which can inspect the cluster but cannot change anything. It suits a dashboard, for example.
    /// It parses from `viewer` or `looker`. Certificates, [`Role::as_str`] and `Display` use `looker`.
    Looker,
    /// Can also call, create and stop actors, except those of [private](crate::actor::KindOf::private) kinds.
    Client,
    /// Can also move and revive actors, drain and forget nodes, finalize upgrades, take savepoints, and cancel jobs.
    Operator,
    /// A member of the cluster.
    Peer,
}

impl Role {
    const ALL: [Self; 4] = [Role::Looker, Role::Client, Role::Operator, Role::Peer];

    /// The role of this name, for whoever is no peer.
    pub(super) fn outside(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.as_str() == name && *role != Role::Peer)
    }

    /// Returns the role's name as it appears in certificates.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Looker => "looker",
            Role::Client => "client",
            Role::Operator => "operator",
            Role::Peer => "peer",
        }
    }

    /// The role's name in messages. `Display` cannot change, because certificates and sessions store its output.
    pub(crate) fn label(self) -> &'static str {
        if self == Role::Looker { "viewer" } else { self.as_str() }
    }
}

impl FromStr for Role {
    type Err = IdentityError;

    fn from_str(name: &str) -> Result<Self, IdentityError> {
        let known = Self::ALL.into_iter().find(|role| role.as_str() == name);
        known
            .or((name == "viewer").then_some(Role::Looker))
            .ok_or_else(|| IdentityError::UnknownRole(name.chars().take(80).collect()))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
