//! Certificates that authenticate peers and clients.
//!
//! An [`Authority`] is the cluster's certificate authority (CA). It signs one certificate for each node. The
//! certificate contains a URI of the form `standin://CLUSTER/NODE_ID`. Other peers take the node id only from that URI,
//! so one peer cannot impersonate another.
//!
//! An [`Identity`] contains a peer's credentials: its certificate chain, its private key and the CAs that it trusts.
//! Clients and operators also use an identity, with a different [`Role`].
//!
//! A [`Token`] is the simpler alternative: all machines share one secret, and each process uses it to issue its own
//! certificate.

mod authority;
mod crl;
mod dir;
mod files;
#[cfg(test)]
pub(crate) mod golden;
mod issuer;
mod name;
mod pem;
mod revocation;
mod role;
mod token;
mod validity;
mod verify;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

pub use authority::{Authority, DevAuthority};
pub(crate) use dir::IdentityDir;
pub use files::read_certificates;
pub use name::CertificateName;
pub(crate) use revocation::Revocations;
pub use role::Role;
pub use token::Token;
pub(crate) use token::is_renewed_automatically;
pub use validity::Validity;
pub(crate) use validity::now;

use crate::id::NodeId;
use crate::identity::pem::Certificates;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// The DNS name that every node certificate contains, so that the standard TLS verifier can check any peer's chain. The
/// name is never resolved and does not identify the peer.
pub const PEER_DNS_NAME: &str = "peer.standin.internal";

const NODE: &str = "node certificate";
const AUTHORITY: &str = "CA certificate";

/// An error in creating, reading or writing an identity. Nothing was changed, unless the failed method documents
/// otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// The cluster name is not 1 to 64 characters from `A-Z a-z 0-9 . _ -`.
    #[error("cluster name {0:?} is not valid: use 1 to 64 characters from A-Z a-z 0-9 . _ -")]
    ClusterName(String),
    /// A file could not be read or written.
    #[error("{path}: {cause}")]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        cause: std::io::Error,
    },
    /// Writing would overwrite a key or a certificate.
    #[error("{0} already exists; choose another directory, or remove it first if it is unused")]
    Exists(PathBuf),
    /// The text contains no PEM block of the expected type, or the block is malformed.
    #[error("no usable {what}: {cause}")]
    Pem {
        /// The item that was expected.
        what: &'static str,
        /// The parser's error message.
        cause: String,
    },
    /// The certificate does not contain exactly one `standin://` identity of the expected type.
    #[error("the certificate names no {what}; issue one with `standin cert`")]
    Unnamed {
        /// The type of identity that the URI should have named.
        what: &'static str,
    },
    /// The certificate chain does not lead to a trusted CA, has expired, or was not issued for use by peers.
    #[error("the certificate cannot be verified: {0}")]
    Unverified(String),
    /// The private key does not match the certificate.
    #[error("the private key does not belong to the certificate")]
    WrongKey,
    /// The certificate could not be generated.
    #[error("cannot create a certificate: {0}")]
    Issue(String),
    /// No [`Role`] has this name.
    #[error("{0:?} is not a role: the roles are peer, operator, client and viewer")]
    UnknownRole(String),
    /// The certificate belongs to a different holder than expected. A running peer or client cannot change its name,
    /// cluster or role.
    #[error("this certificate is for {found}, but the one that it would replace is for {expected}")]
    OtherHolder {
        /// The name in the supplied certificate.
        found: CertificateName,
        /// The name that was expected.
        expected: CertificateName,
    },
    /// A [`Token`] is malformed, or its file cannot be read. The message never contains the token.
    #[error("{0}")]
    Token(String),
}

/// The credentials of a peer or client: its certificate chain, its private key and the CAs that it trusts.
#[derive(Clone)]
pub struct Identity {
    name: CertificateName,
    role: Role,
    node_id: NodeId,
    chain: Certificates,
    key_pem: String,
    roots: Certificates,
    revocations: Revocations,
    origin: Option<Arc<token::TokenOrigin>>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.name)
    }
}

impl Identity {
    /// Parses an identity from PEM text: the certificate chain (leaf certificate first), its private key, and the
    /// certificates of the trusted CAs.
    ///
    /// # Errors
    /// Fails if a part is missing or malformed, if the key does not match the certificate, or if the certificate does
    /// not name a peer or client. Expiry and trust are checked later: when a peer or client starts to use the
    /// identity, and by the remote side on every connection.
    pub fn from_pem(chain_pem: &str, key_pem: &str, roots_pem: &str) -> Result<Self, IdentityError> {
        let chain = Certificates::read(chain_pem, NODE)?;
        let roots = Certificates::read(roots_pem, AUTHORITY)?;
        Self::of_parts(chain, pem::private_key(key_pem)?, roots)
    }

    fn of_parts(chain: Certificates, key_pem: String, roots: Certificates) -> Result<Self, IdentityError> {
        let first = chain.all.first().ok_or(IdentityError::Unnamed { what: "node" })?;
        let name = CertificateName::of_certificate(first)?;
        let (role, node_id) = name.holder().ok_or(IdentityError::Unnamed { what: "node" })?;
        let node_id = node_id.clone();
        issuer::check_key_matches(first, &key_pem)?;
        Ok(Self {
            name,
            role,
            node_id,
            chain,
            roots,
            key_pem,
            revocations: Revocations::default(),
            origin: None,
        })
    }

    /// Sets the revocation list, so that the certificates it covers are rejected. `list` is the content of
    /// `revoked.txt`, as written by `standin cert revoke`. It replaces any previous list, and an empty string clears
    /// the list.
    ///
    /// # Errors
    /// Fails if the list is malformed or was not signed by a trusted CA.
    pub fn with_revocations(mut self, list: &str) -> Result<Self, IdentityError> {
        let crls = std::mem::take(&mut self.revocations.crls);
        self.revocations = match list.trim() {
            "" => Revocations::default(),
            _ => Revocations::read(list, &self.authorities())?,
        };
        self.revocations.crls = crls;
        Ok(self)
    }

    /// Sets standard certificate revocation lists (CRLs), so that the certificates they cover are rejected. `pem` is
    /// the content of `crl.pem`: one or more version 2 CRLs. They replace any previous CRLs, and an empty string clears
    /// them.
    ///
    /// # Errors
    /// Fails if a CRL is malformed, or was signed neither by a trusted CA nor by an intermediate CA of this identity.
    pub fn with_crls(mut self, pem: &str) -> Result<Self, IdentityError> {
        self.revocations.crls = match pem.trim() {
            "" => crl::Crls::default(),
            _ => crl::Crls::read(pem, &self.authorities())?,
        };
        Ok(self)
    }

    /// The CAs that may sign revocation lists: the trusted ones, and this identity's intermediates.
    fn authorities(&self) -> Vec<CertificateDer<'static>> {
        self.roots().iter().chain(self.chain().iter().skip(1)).cloned().collect()
    }

    /// Creates an identity for `node`, signed by a new throwaway CA. This is sufficient for a single peer. Peers that
    /// need to connect to each other must share one [`DevAuthority`] instead.
    ///
    /// # Errors
    /// Fails if the cluster name is invalid.
    pub fn development(cluster: &str, node: &NodeId) -> Result<Self, IdentityError> {
        DevAuthority::create(cluster)?.issue(node)
    }

    /// Returns the name in the certificate: the node id of a peer, or the name of a client.
    pub fn node_id(&self) -> &NodeId {
        &self.node_id
    }

    /// Returns the role that the certificate grants.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Whether a peer that runs with `before` may go on with this one.
    pub(crate) fn check_successor_of(&self, before: &Self) -> Result<(), IdentityError> {
        if self.name != before.name {
            let (found, expected) = (self.name.clone(), before.name.clone());
            return Err(IdentityError::OtherHolder { found, expected });
        }
        // A new list that revokes the certificate in use must still take effect, because it may revoke others too.
        if self.chain() == before.chain() { verify::verify(self) } else { self.check_usable() }
    }

    /// Returns the name of the cluster for which the certificate was issued.
    pub fn cluster(&self) -> &str {
        self.name.cluster()
    }

    /// Returns the certificate's validity period, or `None` if it cannot be parsed.
    pub fn validity(&self) -> Option<Validity> {
        self.chain.all.first().and_then(|c| Validity::of_certificate(c))
    }

    /// Returns the certificate chain as PEM text.
    pub fn chain_pem(&self) -> &str {
        &self.chain.pem
    }

    /// Returns the private key as PEM text. Keep it secret.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Returns the certificates of the trusted CAs as PEM text.
    pub fn roots_pem(&self) -> &str {
        &self.roots.pem
    }

    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain.all
    }

    pub(crate) fn roots(&self) -> &[CertificateDer<'static>] {
        &self.roots.all
    }

    pub(crate) fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    pub(crate) fn key(&self) -> Result<PrivateKeyDer<'static>, IdentityError> {
        PrivateKeyDer::from_pem_slice(self.key_pem.as_bytes())
            .map_err(|e| IdentityError::Pem { what: "private key", cause: e.to_string() })
    }
}

#[cfg(test)]
mod tests;
