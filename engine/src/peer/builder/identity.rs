//! What a peer is to prove itself with.

use std::path::PathBuf;

use crate::identity::{Identity, IdentityDir, Role, Token};
use crate::peer::{Builder, StartError};

impl Builder {
    /// Loads this node's certificate and private key from a directory written by `standin cert issue` or by another
    /// issuer. [`Identity::load`] lists the file names.
    ///
    /// Prefer this to [`Builder::identity`] for long-running peers. The peer checks the files every 5 s and applies
    /// changes as [`Peer::set_identity`](crate::Peer::set_identity) does. If the new files are unusable, the peer logs
    /// the reason and keeps its current identity.
    #[must_use]
    pub fn identity_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        (self.identity_dir, self.token) = (Some(dir.into()), None);
        self
    }

    /// Authenticates this node with the cluster's [`Token`] instead of a per-node certificate.
    ///
    /// The peer issues a short-lived certificate in memory when it starts, and renews it while it runs. This replaces
    /// an earlier [`Builder::identity`] or [`Builder::identity_dir`].
    #[must_use]
    pub fn token(mut self, token: Token) -> Self {
        (self.identity, self.identity_dir, self.token) = (None, None, Some(token));
        self
    }

    /// The identity, and the directory to watch if it is from one.
    pub(super) fn checked_identity(&self) -> Result<(Identity, Option<IdentityDir>), StartError> {
        let config = |why: String| Err(StartError::Config(why));
        if let Some(token) = &self.token {
            let identity = token.issue(Role::Peer, &self.node);
            return Ok((identity.map_err(|e| StartError::Machine(e.to_string()))?, None));
        }
        let (identity, dir) = match (&self.identity_dir, &self.identity) {
            (Some(dir), _) => match IdentityDir::open(dir) {
                Ok((dir, identity)) => (identity, Some(dir)),
                Err(e) => return config(Token::redact(&format!("the identity in {}: {e}", dir.display()))),
            },
            (None, Some(identity)) => (identity.clone(), None),
            (None, None) => {
                return config(
                    "no identity: set a token, run `standin cert issue`, or use Identity::development".into(),
                );
            }
        };
        if identity.role() != Role::Peer {
            return config(format!(
                "the certificate of {} has the role {}, which cannot join a cluster: issue one for {} with \
                 `standin cert issue`",
                identity.node_id(),
                identity.role().label(),
                self.node
            ));
        }
        if identity.node_id() != &self.node {
            return config(format!("the certificate is for {}, not for {}", identity.node_id(), self.node));
        }
        if let Err(e) = identity.check_usable() {
            let place = dir.map_or_else(String::new, |dir| format!(" in {}", dir.path().display()));
            return config(format!("other peers would reject the identity{place}: {e}"));
        }
        Ok((identity, dir))
    }
}
