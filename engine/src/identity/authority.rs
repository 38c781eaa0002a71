//! Making certificates: the authority of a cluster, and what it signs.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ED25519, SanType, SerialNumber, date_time_ymd,
};

use crate::id::NodeId;
use crate::identity::issuer::{CaKey, check_key_matches, is_root, issuer};
use crate::identity::pem::{Certificates, private_key};
use crate::identity::verify::verify;
use crate::identity::{
    AUTHORITY, CertificateName, Identity, IdentityError, PEER_DNS_NAME, Revocations, Role,
};
use crate::limits::{CERTIFICATE_BACKDATE, CERTIFICATE_LIFETIME};

/// An in-memory [`Authority`] for demos and tests on one machine. Pass it to child processes with [`Authority::to_pem`]
/// and [`Authority::from_pem`].
pub type DevAuthority = Authority;

/// A cluster's certificate authority (CA). Anyone who has its private key can issue certificates for peers and clients.
#[derive(Clone)]
pub struct Authority {
    name: CertificateName,
    certificate: Certificates,
    key_pem: String,
    revocations: Revocations,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Authority({})", self.name)
    }
}

impl Authority {
    /// Creates a CA with a newly generated key.
    ///
    /// # Errors
    /// Fails if the cluster name is not 1 to 64 characters from `A-Z a-z 0-9 . _ -`.
    pub fn create(cluster: &str) -> Result<Self, IdentityError> {
        let name = CertificateName::authority(cluster)?;
        let key = KeyPair::generate_for(&PKCS_ED25519).map_err(issue)?;
        let certificate = authority_params(&name)?.self_signed(&key).map_err(issue)?;
        let certificate = Certificates::read(&certificate.pem(), AUTHORITY)?;
        Ok(Self { name, certificate, key_pem: key.serialize_pem(), revocations: Revocations::default() })
    }

    /// Parses a CA from the PEM text of its certificate and its private key.
    ///
    /// # Errors
    /// Fails if either part is malformed, if the key does not match the certificate, or if the certificate does not
    /// name a cluster. If a CA from another tool names no cluster, use [`Authority::load_for_cluster`].
    pub fn from_pem(certificate: &str, key: &str) -> Result<Self, IdentityError> {
        Self::of_parts(Certificates::read(certificate, AUTHORITY)?, private_key(key)?, None)
    }

    pub(super) fn of_parts(
        certificate: Certificates,
        key_pem: String,
        cluster: Option<&str>,
    ) -> Result<Self, IdentityError> {
        let first = certificate.all.first().ok_or(IdentityError::Unnamed { what: "authority" })?;
        let given = cluster.map(CertificateName::authority).transpose()?;
        let name = match (CertificateName::of_certificate(first), given) {
            (Ok(found), Some(expected)) if found.cluster() != expected.cluster() => {
                let (found, expected) = (found.cluster(), expected.cluster());
                return Err(IdentityError::Issue(format!(
                    "the CA is for cluster {found}, not for {expected}"
                )));
            }
            (Err(IdentityError::Unnamed { .. }), Some(given)) => given,
            (Err(IdentityError::Unnamed { .. }), None) => {
                return Err(IdentityError::Unnamed { what: "cluster" });
            }
            (found, _) => found?,
        };
        if name.holder().is_some() {
            return Err(IdentityError::Unnamed {
                what: "CA (this is the certificate of a peer or a client)",
            });
        }
        check_key_matches(first, &key_pem)?;
        let this = Self { name, certificate, key_pem, revocations: Revocations::default() };
        // Name constraints or an expired intermediate would make every certificate that it issues unusable.
        let probe = this.issue(&NodeId::new("probe").map_err(|e| IdentityError::Issue(e.to_string()))?)?;
        verify(&probe)?;
        Ok(this)
    }

    /// A CA whose parts are known to belong together. The first certificate signs, and all are trusted.
    pub(super) fn unchecked(name: CertificateName, certificate: Certificates, key_pem: String) -> Self {
        Self { name, certificate, key_pem, revocations: Revocations::default() }
    }

    /// Returns the CA's certificate and private key as PEM text. Keep the key secret.
    pub fn to_pem(&self) -> (String, String) {
        (self.certificate.pem.clone(), self.key_pem.clone())
    }

    /// Returns the CA's certificate as PEM text. Peers need it in order to trust this CA.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate.pem
    }

    /// Returns the name of the cluster for which this CA issues certificates.
    pub fn cluster(&self) -> &str {
        self.name.cluster()
    }

    /// Issues a key and a peer certificate for `node`. The certificate is valid for ten years, starting one day ago to
    /// allow for clock skew.
    ///
    /// # Errors
    /// Fails if the certificate cannot be generated.
    pub fn issue(&self, node: &NodeId) -> Result<Identity, IdentityError> {
        let from = a_day_ago();
        self.issue_for(node, from, from + CERTIFICATE_LIFETIME)
    }

    /// Like [`Authority::issue`], but with the given validity period.
    ///
    /// # Errors
    /// Fails if the certificate cannot be generated.
    pub fn issue_for(
        &self,
        node: &NodeId,
        from: SystemTime,
        until: SystemTime,
    ) -> Result<Identity, IdentityError> {
        self.issue_as(Role::Peer, node, from, until)
    }

    /// Issues a key and a certificate with the given role, name and validity period. Every role except [`Role::Peer`]
    /// is for a program or person outside the cluster.
    ///
    /// # Errors
    /// Fails if the certificate cannot be generated.
    pub fn issue_as(
        &self,
        role: Role,
        name: &NodeId,
        from: SystemTime,
        until: SystemTime,
    ) -> Result<Identity, IdentityError> {
        self.sign(role, name, from..until, name.as_str())
    }

    pub(super) fn sign(
        &self,
        role: Role,
        name: &NodeId,
        Range { start: from, end: until }: Range<SystemTime>,
        subject: &str,
    ) -> Result<Identity, IdentityError> {
        let holder = CertificateName::holder_of(self.cluster(), role, name)?;
        // Earlier ones of whoever was revoked count no more.
        let earliest = self.revocations.earliest(&holder).map(|at| UNIX_EPOCH + Duration::from_secs(at));
        let from = earliest.map_or(from, |earliest| earliest.max(from));
        let uri = holder.to_string();
        let key = KeyPair::generate_for(&PKCS_ED25519).map_err(issue)?;
        let mut params = CertificateParams::new(vec![PEER_DNS_NAME.to_owned()]).map_err(issue)?;
        params.subject_alt_names.push(SanType::URI(uri.try_into().map_err(issue)?));
        params.distinguished_name = common_name(subject);
        let epoch = date_time_ymd(1970, 1, 1);
        params.not_before = epoch + since_1970(from);
        params.not_after = epoch + since_1970(until);
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial_number()?);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];

        let own = self.certificate.all.first().ok_or(IdentityError::Unnamed { what: "authority" })?;
        let mut chain = params.signed_by(&key, &issuer(own, &self.key_pem)?).map_err(issue)?.pem();
        // Peers that trust only the root need the intermediate CAs.
        chain.extend(self.certificate.each().take_while(|(der, _)| !is_root(der)).map(|(_, pem)| pem));
        let identity = Identity::from_pem(&chain, &key.serialize_pem(), self.certificate_pem())?;
        identity.with_revocations(self.revocations())
    }

    /// Revokes all certificates issued so far for this role and name, except those in `keep`, which are given as PEM
    /// text. Certificates issued afterwards are valid. A peer enforces the revocation once it has the list from
    /// [`Authority::revocations`].
    ///
    /// # Errors
    /// Fails if a certificate in `keep` is malformed or belongs to a different holder, or if the revocation list is
    /// full.
    pub fn revoke(&mut self, role: Role, name: &NodeId, keep: &[&str]) -> Result<(), IdentityError> {
        let holder = CertificateName::holder_of(self.cluster(), role, name)?;
        let mut kept = vec![];
        for pem in keep {
            let first = Certificates::read(pem, "certificate")?.all.swap_remove(0);
            let found = CertificateName::of_certificate(&first)?;
            if found != holder {
                return Err(IdentityError::OtherHolder { found, expected: holder });
            }
            kept.push(first);
        }
        let key = CaKey::parse(&self.key_pem)?;
        let own = self.certificate.all.first().ok_or(IdentityError::Unnamed { what: "authority" })?;
        self.revocations = self.revocations.with(&holder, (super::now(), &kept), own, &key)?;
        Ok(())
    }

    /// Returns the signed revocation list, or an empty string if nothing was revoked. Pass it to
    /// [`Identity::with_revocations`], or save it as `revoked.txt` next to each `node.pem`.
    pub fn revocations(&self) -> &str {
        self.revocations.text()
    }

    /// Loads a revocation list that this CA signed earlier, so that further revocations extend it.
    ///
    /// # Errors
    /// Fails if the list is malformed or was not signed by this CA.
    pub fn with_revocations(mut self, list: &str) -> Result<Self, IdentityError> {
        self.revocations = match list.trim() {
            "" => Revocations::default(),
            _ => Revocations::read(list, &self.certificate.all)?,
        };
        Ok(self)
    }
}

#[expect(clippy::disallowed_methods, reason = "a certificate's dates are wall-clock dates")]
fn a_day_ago() -> SystemTime {
    SystemTime::now().checked_sub(CERTIFICATE_BACKDATE).unwrap_or(UNIX_EPOCH)
}

/// A random one, of the same length always: leading zeros are not written.
fn serial_number() -> Result<SerialNumber, IdentityError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(issue)?;
    bytes[0] = bytes[0] & 0x3f | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

pub(super) fn authority_params(name: &CertificateName) -> Result<CertificateParams, IdentityError> {
    let mut params = CertificateParams::default();
    params.subject_alt_names.push(SanType::URI(name.to_string().try_into().map_err(issue)?));
    params.distinguished_name = common_name(&format!("standin authority of {}", name.cluster()));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let from = a_day_ago();
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + since_1970(from);
    params.not_after = epoch + since_1970(from + CERTIFICATE_LIFETIME);
    Ok(params)
}

pub(super) fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

/// Certificates are the one place where a wall clock counts: this and the TLS stack's expiry check.
/// Capped short of the year 9999, where the calendar of certificates ends.
fn since_1970(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().min(Duration::from_secs(250_000_000_000))
}

pub(super) fn issue(e: impl fmt::Display) -> IdentityError {
    IdentityError::Issue(e.to_string())
}
