//! The name inside a certificate: `standin://CLUSTER/NODE_ID` for a peer, `standin://CLUSTER/ROLE/NAME` for whoever is
//! none, and `standin://CLUSTER` for an authority.

use std::fmt;
use std::path::Path;

use crate::id::NodeId;
use crate::identity::files::read_pem;
use crate::identity::pem::Certificates;
use crate::identity::{IdentityError, Role, Validity};
use rustls_pki_types::CertificateDer;

const SCHEME: &str = "standin://";

/// The subject of a certificate: a node of a cluster, a client with a [`Role`], or the cluster's CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateName {
    cluster: String,
    holder: Option<(Role, NodeId)>,
}

impl CertificateName {
    pub(super) fn authority(cluster: &str) -> Result<Self, IdentityError> {
        let checked = NodeId::new(cluster)
            .map_err(|_| IdentityError::ClusterName(cluster.chars().take(80).collect()))?;
        Ok(Self { cluster: checked.as_str().to_owned(), holder: None })
    }

    pub(super) fn holder_of(cluster: &str, role: Role, name: &NodeId) -> Result<Self, IdentityError> {
        Ok(Self { holder: Some((role, name.clone())), ..Self::authority(cluster)? })
    }

    /// Reads the name from a certificate. This does not verify the signature, so pass only your own certificate or one
    /// that the TLS stack has verified.
    ///
    /// # Errors
    /// Fails if the certificate cannot be parsed, or does not contain exactly one valid `standin://` URI.
    pub fn of_certificate(der: &CertificateDer<'_>) -> Result<Self, IdentityError> {
        let certificate = webpki::EndEntityCert::try_from(der)
            .map_err(|e| IdentityError::Pem { what: "certificate", cause: e.to_string() })?;
        let mut names = certificate.valid_uri_names().filter(|uri| uri.starts_with(SCHEME));
        match (names.next().and_then(Self::parse), names.next()) {
            (Some(name), None) => Ok(name),
            // Two names would let one certificate speak for two nodes.
            _ => Err(IdentityError::Unnamed { what: "unique standin:// identity" }),
        }
    }

    /// Reads the name and the validity period from the first certificate in a PEM file, without verifying its
    /// signature.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or its first certificate does not name a node, a client or a CA.
    pub fn of_file(path: impl AsRef<Path>) -> Result<(Self, Option<Validity>), IdentityError> {
        let found = read_pem(path.as_ref(), |text| Certificates::read(text, "certificate"))?;
        let first = found.all.first().ok_or(IdentityError::Unnamed { what: "node" })?;
        Ok((Self::of_certificate(first)?, Validity::of_certificate(first)))
    }

    fn parse(uri: &str) -> Option<Self> {
        let rest = uri.strip_prefix(SCHEME)?;
        let Some((cluster, holder)) = rest.split_once('/') else { return Self::authority(rest).ok() };
        let (role, name) = match holder.split_once('/') {
            None => (Role::Peer, holder),
            Some((role, name)) => (Role::outside(role)?, name),
        };
        Self::holder_of(cluster, role, &NodeId::new(name).ok()?).ok()
    }

    /// Returns the cluster's name.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the node id of a peer certificate, or `None` for a CA or client certificate.
    pub fn node_id(&self) -> Option<&NodeId> {
        self.holder.as_ref().filter(|(role, _)| *role == Role::Peer).map(|(_, name)| name)
    }

    /// Returns the holder's role and name, or `None` for a CA certificate.
    pub fn holder(&self) -> Option<(Role, &NodeId)> {
        self.holder.as_ref().map(|(role, name)| (*role, name))
    }
}

impl fmt::Display for CertificateName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}", self.cluster)?;
        match &self.holder {
            None => Ok(()),
            Some((Role::Peer, node)) => write!(f, "/{node}"),
            Some((role, name)) => write!(f, "/{role}/{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_survives_its_own_text_and_nothing_else_parses() {
        let name = CertificateName::holder_of("demo", Role::Peer, &NodeId::new("worker-7").unwrap()).unwrap();
        assert_eq!(name.to_string(), "standin://demo/worker-7");
        assert_eq!(CertificateName::parse(&name.to_string()), Some(name));
        assert_eq!(CertificateName::parse("standin://demo").unwrap().node_id(), None);
        let bad = [
            "standin://",
            "standin://demo/",
            "standin:///a",
            "standin://a/b/c",
            "standin://a/peer/c",
            "standin://a/client/",
            "standin://a/client/b/c",
            "http://demo/a",
            "demo/a",
        ];
        for bad in bad {
            assert_eq!(CertificateName::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn whoever_is_no_peer_has_a_role_and_no_node_id() {
        for role in [Role::Operator, Role::Client, Role::Looker] {
            let ann = NodeId::new("ann").unwrap();
            let name = CertificateName::holder_of("demo", role, &ann).unwrap();
            assert_eq!(name.to_string(), format!("standin://demo/{role}/ann"));
            assert_eq!((name.node_id(), name.holder()), (None, Some((role, &ann))));
            assert_eq!(CertificateName::parse(&name.to_string()), Some(name));
        }
    }
}
