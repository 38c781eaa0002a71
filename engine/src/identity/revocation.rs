//! Certificates that count no more although they have not expired.
//!
//! Their list names holders and a moment, not the serial numbers of the standard's lists (RFC 5280, section 5), because
//! nobody has noted those of the certificates that a cluster has been given.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use rcgen::SigningKey;
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::identity::crl::Crls;
use crate::identity::verify::{has_signed, verify_chain};
use crate::identity::{CertificateName, IdentityError, Validity};
use crate::limits::MAX_PEM_BYTES;
use crate::util::collections::CollectMap;

/// Before what is signed, so that no signature for anything else is one of a list.
const PURPOSE: &str = "standin revocations";
const BEGIN: &str =
    "# Revoked certificates: holder, cutoff time, exceptions. Copy this file next to each node.pem.\n";
const SIGNED: &str = "signed ";

/// Whose certificates are refused. Empty if nobody's are.
#[derive(Debug, Clone, Default)]
pub(crate) struct Revocations {
    /// One of each authority: while that changes there are two.
    lists: Vec<List>,
    /// As they are in their file.
    text: String,
    /// The standard lists of other issuers.
    pub(super) crls: Crls,
}

#[derive(Debug, Clone)]
struct List {
    /// The authority that has signed it. Those of others are none of its business.
    by: CertificateDer<'static>,
    all: BTreeMap<String, RevocationEntry>,
}

#[derive(Debug, Clone)]
struct RevocationEntry {
    /// Certificates that begin earlier are refused. In seconds since 1970.
    before: u64,
    /// But for these, by their serial numbers.
    kept: BTreeSet<String>,
}

impl List {
    /// Reads the lines of a list, and the signature below them.
    fn read(
        lines: &[&str],
        signature: &str,
        authorities: &[CertificateDer<'static>],
    ) -> Result<Self, &'static str> {
        let signature = bytes(signature).ok_or("it is truncated: copy it again")?;
        let message = format!("{PURPOSE}\n{}", lines.join("\n"));
        let is_by = |authority: &&CertificateDer<'_>| has_signed(authority, message.as_bytes(), &signature);
        let by = authorities.iter().find(is_by).ok_or(
            "it has been modified, or was not signed by a CA in ca.pem: copy it again from the CA's \
             directory, or remove it if that CA is no longer used",
        )?;
        let all: Option<Vec<_>> = lines.iter().map(|line| entry(line)).collect();
        Ok(Self {
            by: by.clone(),
            all: all.ok_or("it was written by a later release of standin")?.collect_map(),
        })
    }

    fn refuses(
        &self,
        holder: &str,
        chain: (&CertificateDer<'_>, &[CertificateDer<'_>]),
        now: UnixTime,
    ) -> bool {
        let certificate = chain.0;
        let Some(entry) = self.all.get(holder) else { return false };
        let begin = Validity::of_certificate(certificate).and_then(|validity| validity.begin());
        let is_kept = || serial(certificate).is_some_and(|serial| entry.kept.contains(&serial));
        match begin {
            Some(begin) => begin < entry.before && !is_kept() && is_signed(chain, &self.by, now),
            None => true,
        }
    }
}

/// Whether a chain that is valid at `now` leads to this authority.
fn is_signed(
    chain: (&CertificateDer<'_>, &[CertificateDer<'_>]),
    by: &CertificateDer<'_>,
    now: UnixTime,
) -> bool {
    let mut usages = [webpki::KeyUsage::client_auth(), webpki::KeyUsage::server_auth()].into_iter();
    usages.any(|usage| verify_chain(chain, std::slice::from_ref(by), now, usage, None).is_ok())
}

impl Revocations {
    /// Reads lists, one after the other, each of which one of these authorities has signed.
    pub(super) fn read(text: &str, authorities: &[CertificateDer<'static>]) -> Result<Self, IdentityError> {
        let broken =
            |cause: &str| IdentityError::Pem { what: "list of revocations", cause: cause.to_owned() };
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let (mut lists, mut unsigned) = (vec![], vec![]);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match line.strip_prefix(SIGNED) {
                Some(signature) => {
                    lists.push(List::read(&unsigned, signature, authorities).map_err(broken)?);
                    unsigned.clear();
                }
                None => unsigned.push(line),
            }
        }
        // Half a file must not pass for one that revokes less.
        if unsigned.is_empty() && !lists.is_empty() {
            Ok(Self { lists, text: text.to_owned(), crls: Crls::default() })
        } else {
            Err(broken("it is truncated: copy it again"))
        }
    }

    /// As it is in its file; empty if there is none.
    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// When the next certificate of a holder is to begin at the earliest, so that it counts.
    pub(super) fn earliest(&self, holder: &CertificateName) -> Option<u64> {
        let holder = holder.to_string();
        self.lists.iter().filter_map(|list| Some(list.all.get(&holder)?.before)).max()
    }

    /// Whether a certificate, or one of its intermediates, is revoked. The chain must be valid at `now`.
    pub(crate) fn refuse(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> bool {
        let chain = (certificate, intermediates);
        if self.crls.revoke(chain, now) {
            return true;
        }
        // Usually there is none.
        if self.lists.is_empty() {
            return false;
        }
        let name = CertificateName::of_certificate(certificate).map(|name| name.to_string());
        name.is_ok_and(|name| self.lists.iter().any(|list| list.refuses(&name, chain, now)))
    }

    /// What this authority has revoked before, and all certificates of a holder that begin before a moment, but for
    /// some.
    pub(super) fn with(
        &self,
        holder: &CertificateName,
        (before, keep): (u64, &[CertificateDer<'_>]),
        by: &CertificateDer<'static>,
        key: &impl SigningKey,
    ) -> Result<Self, IdentityError> {
        let mut all: BTreeMap<_, _> = self.lists.iter().flat_map(|list| list.all.clone()).collect_map();
        all.insert(
            holder.to_string(),
            RevocationEntry { before, kept: keep.iter().filter_map(serial).collect() },
        );
        let line = |(holder, entry): (&String, &RevocationEntry)| {
            let kept: String = entry.kept.iter().flat_map(|serial| [" ", serial.as_str()]).collect();
            format!("{holder} {}{kept}", entry.before)
        };
        let signed = all.iter().map(line).collect::<Vec<_>>().join("\n");
        let signature = key.sign(format!("{PURPOSE}\n{signed}").as_bytes());
        let signature = signature.map_err(|e| IdentityError::Issue(e.to_string()))?;
        let text = format!("{BEGIN}{signed}\n{SIGNED}{}\n", hex(&signature));
        if u64::try_from(text.len()).is_ok_and(|length| length <= MAX_PEM_BYTES) {
            Ok(Self { lists: vec![List { by: by.clone(), all }], text, crls: Crls::default() })
        } else {
            Err(IdentityError::Issue("the revocation list is full: replace the CA".into()))
        }
    }
}

fn entry(line: &str) -> Option<(String, RevocationEntry)> {
    let mut words = line.split(' ');
    let (holder, before) = (words.next()?.to_owned(), words.next()?.parse().ok()?);
    Some((holder, RevocationEntry { before, kept: words.map(str::to_owned).collect() }))
}

/// A certificate's serial number, as `openssl x509 -serial` shows it.
fn serial(certificate: &CertificateDer<'_>) -> Option<String> {
    webpki::EndEntityCert::try_from(certificate).ok().map(|certificate| hex(certificate.serial()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02X}");
        text
    })
}

fn bytes(hex: &str) -> Option<Vec<u8>> {
    let digits = hex.as_bytes().chunks(2);
    digits.map(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use crate::id::NodeId;
    use crate::identity::{Authority, Identity, Role};
    use crate::util::text::{as_saved, decode};

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn is_refused(by: &Identity, other: &Identity) -> bool {
        by.revocations().refuse(&other.chain()[0], &[], rustls_pki_types::UnixTime::now())
    }

    #[test]
    fn a_holder_s_certificates_are_refused_but_for_those_that_are_kept_and_later_ones() {
        let mut authority = Authority::create("demo").unwrap();
        let [stolen, new, other] = ["w7", "w7", "w8"].map(|name| authority.issue(&node(name)).unwrap());
        let (day, now) = (std::time::Duration::from_secs(24 * 3600), std::time::UNIX_EPOCH);
        let namesake = authority.issue_as(Role::Client, &node("w7"), now, now + day * 40_000).unwrap();
        assert!(!is_refused(&new, &stolen));
        authority.revoke(Role::Peer, &node("w7"), &[new.chain_pem()]).unwrap();
        let later = authority.issue(&node("w7")).unwrap();
        let judge = other.clone().with_revocations(authority.revocations()).unwrap();
        assert!(is_refused(&judge, &stolen) && is_refused(&later, &stolen), "new identities bring the list");
        for good in [&new, &other, &namesake, &later] {
            assert!(!is_refused(&judge, good), "{good:?}");
        }
        authority.revoke(Role::Client, &node("w7"), &[]).unwrap();
        authority.revoke(Role::Peer, &node("w7"), &[later.chain_pem()]).unwrap();
        let judge = other.clone().with_revocations(authority.revocations()).unwrap();
        assert!([&stolen, &new, &namesake].iter().all(|old| is_refused(&judge, old)));
        assert!(!is_refused(&judge, &later) && !is_refused(&judge, &other));
        let wrong = authority.revoke(Role::Peer, &node("w7"), &[other.chain_pem()]).unwrap_err().to_string();
        assert!(wrong.contains("demo/w8"), "{wrong}");
    }

    #[test]
    fn only_an_authority_s_own_words_count_however_they_were_saved() {
        let mut authority = Authority::create("demo").unwrap();
        let peer = authority.issue(&node("w8")).unwrap();
        for name in ["w1", "w2"] {
            authority.revoke(Role::Peer, &node(name), &[]).unwrap();
        }
        let list = authority.revocations().to_owned();
        let read = |text: &str| peer.clone().with_revocations(text);
        for saved in as_saved(&list) {
            assert_eq!(read(&decode(&saved).unwrap()).unwrap().revocations().lists[0].all.len(), 2);
        }
        assert!(read("").unwrap().revocations().lists.is_empty());
        let of_another = Authority::create("demo").unwrap().issue(&node("w8")).unwrap();
        assert!(of_another.with_revocations(&list).unwrap_err().to_string().contains("ca.pem"));
        let first = list.lines().nth(1).unwrap();
        for changed in [
            list.replace(first, ""),
            list.replace("w1", "w3"),
            list.replace("signed", "sign"),
            "x".into(),
            "# x".into(),
        ] {
            assert!(read(&changed).is_err(), "{changed}");
        }
    }

    #[test]
    fn while_the_authority_changes_each_judges_its_own_certificates() {
        let [mut old, mut new] = [(); 2].map(|()| Authority::create("demo").unwrap());
        let [of_old, of_new] = [&old, &new].map(|authority| authority.issue(&node("w7")).unwrap());
        let roots = [old.certificate_pem(), new.certificate_pem()].concat();
        let judge = Identity::from_pem(of_new.chain_pem(), of_new.key_pem(), &roots).unwrap();
        old.revoke(Role::Peer, &node("w7"), &[]).unwrap();
        let judge = judge.with_revocations(old.revocations()).unwrap();
        assert!(is_refused(&judge, &of_old) && !is_refused(&judge, &of_new));
        new.revoke(Role::Peer, &node("w7"), &[]).unwrap();
        let judge = judge.with_revocations(&[new.revocations(), old.revocations()].concat()).unwrap();
        assert!(is_refused(&judge, &of_old) && is_refused(&judge, &of_new));
    }
}
