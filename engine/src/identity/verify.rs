//! Checks an identity as the other side of a connection would, so that an unusable one is refused before it is used.

use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{EndEntityCert, KeyUsage, RevocationOptions};

use crate::identity::{Identity, IdentityError, PEER_DNS_NAME, Role, Validity};

impl Identity {
    /// A digest of the public key of each trusted CA.
    pub(crate) fn authority_digests(&self) -> Vec<u64> {
        let anchors = self.roots().iter().filter_map(|root| webpki::anchor_from_trusted_cert(root).ok());
        let digests = anchors.map(|anchor| blake3::hash(&anchor.subject_public_key_info));
        digests.filter_map(|digest| Some(u64::from_be_bytes(*digest.as_bytes().first_chunk()?))).collect()
    }

    /// Checks that peers with the same CAs and revocation lists would accept this identity now.
    pub(crate) fn check_usable(&self) -> Result<(), IdentityError> {
        verify(self)?;
        match self.chain().split_first() {
            Some((leaf, rest)) if self.revocations.refuse(leaf, rest, UnixTime::now()) => {
                Err(IdentityError::Unverified(
                    "it or an intermediate CA has been revoked; issue a new one".into(),
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Checks the chain, the dates, the usages and the DNS name, but not revocation.
pub(super) fn verify(identity: &Identity) -> Result<(), IdentityError> {
    let (leaf, rest) = identity.chain().split_first().ok_or(IdentityError::Unnamed { what: "node" })?;
    let now = UnixTime::now();
    let check = |usage, name| {
        verify_chain((leaf, rest), identity.roots(), now, usage, None)
            .map_err(|e| IdentityError::Unverified(explain(&e, identity, name, now)))
    };
    check(KeyUsage::client_auth(), "clientAuth")?;
    // Only peers accept connections.
    if identity.role() != Role::Peer {
        return Ok(());
    }
    check(KeyUsage::server_auth(), "serverAuth")?;
    let has_name = ServerName::try_from(PEER_DNS_NAME).is_ok_and(|name| {
        EndEntityCert::try_from(leaf).is_ok_and(|leaf| leaf.verify_is_valid_for_subject_name(&name).is_ok())
    });
    if has_name {
        Ok(())
    } else {
        Err(IdentityError::Unverified(format!(
            "it lacks the DNS name {PEER_DNS_NAME}, so no peer could connect; add that subject alternative name"
        )))
    }
}

/// Verifies a certificate and its intermediates against `roots`.
pub(super) fn verify_chain(
    (leaf, intermediates): (&CertificateDer<'_>, &[CertificateDer<'_>]),
    roots: &[CertificateDer<'_>],
    now: UnixTime,
    usage: KeyUsage,
    crls: Option<RevocationOptions<'_>>,
) -> Result<(), webpki::Error> {
    let anchors = roots.iter().map(webpki::anchor_from_trusted_cert).collect::<Result<Vec<_>, _>>()?;
    let leaf = EndEntityCert::try_from(leaf)?;
    leaf.verify_for_usage(webpki::ALL_VERIFICATION_ALGS, &anchors, intermediates, now, usage, crls, None)
        .map(drop)
}

/// Whether the key of `authority` made this signature.
pub(super) fn has_signed(authority: &CertificateDer<'_>, message: &[u8], signature: &[u8]) -> bool {
    EndEntityCert::try_from(authority).is_ok_and(|authority| {
        let mut algorithms = webpki::ALL_VERIFICATION_ALGS.iter();
        algorithms.any(|algorithm| authority.verify_signature(*algorithm, message, signature).is_ok())
    })
}

fn explain(error: &webpki::Error, identity: &Identity, usage: &str, now: UnixTime) -> String {
    use webpki::Error as E;
    let invalid_dates = || {
        let is_current = |dates: &Validity| {
            dates.begin().unwrap_or(0) <= now.as_secs() && dates.end().is_some_and(|end| now.as_secs() <= end)
        };
        let mut all = identity.chain().iter().filter_map(Validity::of_certificate).enumerate();
        let (at, dates) = all.find(|(_, dates)| !is_current(dates)).unzip();
        let subject = if at.is_some_and(|at| at > 0) { "an intermediate CA's certificate" } else { "it" };
        (subject, dates.map(|dates| dates.to_string()).unwrap_or_default())
    };
    match error {
        E::CertExpired { .. } => {
            let (subject, dates) = invalid_dates();
            format!("{subject} has expired; it was valid {dates}")
        }
        E::CertNotValidYet { .. } => {
            let (subject, dates) = invalid_dates();
            format!("{subject} is not valid yet; it is valid {dates}; check this machine's clock")
        }
        E::UnknownIssuer | E::InvalidSignatureForPublicKey => {
            "none of the trusted CAs has signed it; if an intermediate CA issued it, append that CA's certificate to \
             the chain"
                .to_owned()
        }
        E::RequiredEkuNotFoundContext(_) => {
            format!("it lacks the extended key usage {usage}; a peer needs both clientAuth and serverAuth")
        }
        E::CaUsedAsEndEntity => "it is marked as a CA; issue it with the basic constraint CA:FALSE".to_owned(),
        E::UnsupportedSignatureAlgorithmContext(_) | E::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            "its signature algorithm is not supported; sign it with Ed25519, or with ECDSA (P-256 or P-384) or RSA and \
             SHA-256 or SHA-384"
                .to_owned()
        }
        other => other.to_string(),
    }
}
