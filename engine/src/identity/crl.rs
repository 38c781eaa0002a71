//! Standard certificate revocation lists (RFC 5280, section 5), as other issuers write them.

use std::sync::Arc;

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use webpki::{
    CertRevocationList, EndEntityCert, KeyUsage, OwnedCertRevocationList, RevocationOptionsBuilder,
    UnknownStatusPolicy,
};

use crate::identity::validity::element;
use crate::identity::verify::{has_signed, verify_chain};
use crate::identity::{IdentityError, pem};

/// The CRLs of an identity. A CRL still applies after its `nextUpdate`, so that a late update stops no cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct Crls {
    all: Arc<[SignedCrl]>,
    /// Empty if there are none.
    pub(super) pem: String,
}

#[derive(Debug)]
struct SignedCrl {
    list: CertRevocationList<'static>,
    by: CertificateDer<'static>,
}

impl Crls {
    /// Reads one or more CRLs, each of which one of `authorities` must have signed.
    pub(super) fn read(text: &str, authorities: &[CertificateDer<'static>]) -> Result<Self, IdentityError> {
        let broken = |cause: String| IdentityError::Pem { what: "CRL", cause };
        let pem = pem::crls(text).map_err(broken)?;
        let all = CertificateRevocationListDer::pem_slice_iter(pem.as_bytes())
            .map(|der| SignedCrl::read(&der.map_err(|_| "it is corrupt: copy it again")?, authorities));
        Ok(Self { all: all.collect::<Result<_, _>>().map_err(broken)?, pem })
    }

    /// Whether a CRL revokes this certificate or one of its intermediates.
    pub(super) fn revoke(&self, chain: (&CertificateDer<'_>, &[CertificateDer<'_>]), now: UnixTime) -> bool {
        // Each is checked alone: webpki uses only the first CRL of an issuer name, which two CAs may share.
        self.all.iter().any(|crl| {
            let lists = [&crl.list];
            let Ok(options) = RevocationOptionsBuilder::new(&lists) else { return false };
            let options = options.with_status_policy(UnknownStatusPolicy::Allow).build();
            [KeyUsage::client_auth(), KeyUsage::server_auth()].into_iter().any(|usage| {
                let verified = verify_chain(chain, std::slice::from_ref(&crl.by), now, usage, Some(options));
                matches!(verified, Err(webpki::Error::CertRevoked))
            })
        })
    }
}

impl SignedCrl {
    fn read(der: &[u8], authorities: &[CertificateDer<'static>]) -> Result<Self, String> {
        let list = CertRevocationList::from(OwnedCertRevocationList::from_der(der).map_err(|e| {
            format!(
                "it is not a complete version 2 CRL ({e}); with `openssl ca`, set `crlnumber` in the configuration, \
                 and omit the issuing distribution point"
            )
        })?);
        let is_issuer = |authority: &&CertificateDer<'static>| {
            EndEntityCert::try_from(*authority).is_ok_and(|parsed| parsed.subject() == list.issuer())
                && signed_part(der)
                    .is_some_and(|(message, signature)| has_signed(authority, message, signature))
        };
        let by = authorities.iter().find(is_issuer).ok_or(
            "neither a trusted CA nor an intermediate CA of this certificate signed the revocation list: trust the \
             list's CA, or remove the list",
        )?;
        Ok(Self { list, by: by.clone() })
    }
}

/// The bytes that a CRL's signature covers, and the signature.
fn signed_part(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (_, content, _) = element(der)?;
    let (_, _, after_body) = element(content)?;
    let (_, _, after_algorithm) = element(after_body)?;
    let (_, bits, _) = element(after_algorithm)?;
    Some((content.get(..content.len() - after_body.len())?, bits.get(1..)?))
}
