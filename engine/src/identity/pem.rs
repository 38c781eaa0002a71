//! Certificates and keys in PEM form, as people keep them: indented, in one line, among other text, or in a file of
//! another form, of which the error then says what to do with it.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::identity::IdentityError;
use crate::identity::issuer::parse_key;
use crate::identity::validity::element;
use crate::util::text;

const CERTIFICATE: &str = "CERTIFICATE";
const KEY: &str = "PRIVATE KEY";
/// The labels of PKCS#8, PKCS#1 and SEC1.
const KEY_FORMS: [&str; 3] = [KEY, "RSA PRIVATE KEY", "EC PRIVATE KEY"];
const CRL: &str = "X509 CRL";
const NO_END: &str = "it is truncated inside a PEM block: copy it again";

/// One block, without what stood around it.
struct Block {
    label: String,
    /// In base64, without blanks.
    body: String,
    is_encrypted: bool,
}

impl Block {
    /// As tools write it.
    fn to_pem(&self) -> String {
        let mut pem = format!("-----BEGIN {}-----\n", self.label);
        for (at, c) in self.body.chars().enumerate() {
            if at > 0 && at % 64 == 0 {
                pem.push('\n');
            }
            pem.push(c);
        }
        pem + &format!("\n-----END {}-----\n", self.label)
    }
}

fn blocks(text: &str) -> Result<Vec<Block>, &'static str> {
    let (mut found, mut rest) = (vec![], text);
    while let Some((_, begun)) = rest.split_once("-----BEGIN ") {
        let (label, begun) = begun.split_once("-----").ok_or(NO_END)?;
        let (body, after) = begun.split_once(&format!("-----END {label}-----")).ok_or(NO_END)?;
        rest = after;
        found.push(Block {
            label: label.to_owned(),
            // Where a file is kept in a variable, its line ends may be spelled out.
            body: body.replace("\\n", "").chars().filter(|c| !c.is_whitespace()).collect(),
            is_encrypted: label.starts_with("ENCRYPTED") || body.contains("ENCRYPTED"),
        });
    }
    Ok(found)
}

/// Certificates, at least one: as text without anything else, and read.
#[derive(Clone)]
pub(super) struct Certificates {
    pub(super) pem: String,
    pub(super) all: Vec<CertificateDer<'static>>,
}

impl Certificates {
    /// All of a text; `what` they are is for the error.
    pub(super) fn read(text: &str, what: &'static str) -> Result<Self, IdentityError> {
        let broken = |cause: &str| IdentityError::Pem { what, cause: cause.to_owned() };
        let found = blocks(text).map_err(broken)?;
        let pem: String = found.iter().filter(|b| b.label == CERTIFICATE).map(Block::to_pem).collect();
        if pem.is_empty() {
            let has_key = found.iter().any(|b| b.label.ends_with(KEY));
            return Err(broken(&if has_key {
                "expected a certificate, but found a private key".to_owned()
            } else {
                nothing_in(text, &found)
            }));
        }
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        Ok(Self { all: all.map_err(|e| broken(&format!("it is damaged: copy it again ({e})")))?, pem })
    }

    /// Each certificate with its PEM text.
    pub(super) fn each(&self) -> impl Iterator<Item = (&CertificateDer<'static>, &str)> {
        self.all.iter().zip(self.pem.split_inclusive("-----END CERTIFICATE-----\n"))
    }
}

/// The private key of a text, without anything else.
pub(super) fn private_key(text: &str) -> Result<String, IdentityError> {
    let broken = |cause: &str| IdentityError::Pem { what: "private key", cause: cause.to_owned() };
    let found = blocks(text).map_err(broken)?;
    let key = found.iter().find(|b| b.label.ends_with(KEY));
    match key {
        Some(key) if key.is_encrypted => Err(broken(
            "it is encrypted, and a peer cannot ask for the password: decrypt it with `openssl pkey -in OLD \
             -out NEW`",
        )),
        Some(key) if KEY_FORMS.contains(&key.label.as_str()) => {
            let pem = key.to_pem();
            parse_key(&pem).map(|_| pem)
        }
        Some(key) => Err(broken(&format!(
            "it contains an {}, which is an unsupported format: convert it with `openssl pkcs8 -topk8 \
             -nocrypt -in OLD -out NEW`",
            key.label
        ))),
        None if found.iter().any(|b| b.label == CERTIFICATE) => {
            Err(broken("expected a private key, but found a certificate"))
        }
        None => Err(broken(&nothing_in(text, &found))),
    }
}

/// The CRLs of a text, at least one, without anything else.
pub(super) fn crls(text: &str) -> Result<String, String> {
    let found = blocks(text)?;
    let pem: String = found.iter().filter(|block| block.label == CRL).map(Block::to_pem).collect();
    if pem.is_empty() { Err(nothing_in(text, &found)) } else { Ok(pem) }
}

fn nothing_in(text: &str, found: &[Block]) -> String {
    match found.first() {
        Some(block) => format!("it contains only a {}", block.label.chars().take(80).collect::<String>()),
        None if text.trim().is_empty() => "it is empty: copy it again".to_owned(),
        None => "it has no -----BEGIN line".to_owned(),
    }
}

/// The text of a file. Only what is outside of the blocks may be in any other encoding.
///
/// # Errors
/// The text says what the file is instead, and how to convert it.
pub(super) fn text_of(bytes: &[u8]) -> Result<String, &'static str> {
    match binary_form(bytes) {
        Some(advice) => Err(advice),
        None => Ok(text::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned())),
    }
}

/// Files in binary form are one DER element, and what that begins with tells what it is.
fn binary_form(bytes: &[u8]) -> Option<&'static str> {
    let (0x30, content, []) = element(bytes)? else { return None };
    Some(match element(content)? {
        (0x30, [0x02, 1, 1, ..], _) => {
            "it is a CRL in DER form: convert it with `openssl crl -inform der -in OLD -out NEW`"
        }
        (0x30, ..) => {
            "it is a certificate in DER form: convert it with `openssl x509 -inform der -in OLD -out NEW`"
        }
        (0x02, [3], _) => {
            "it is a PKCS#12 file: extract the key with `openssl pkcs12 -nodes -nocerts -in OLD -out \
             node.key`, and the certificate with `openssl pkcs12 -nokeys -clcerts -in OLD -out node.pem`"
        }
        (0x02, ..) => "it is a key in DER form: convert it with `openssl pkey -inform der -in OLD -out NEW`",
        _ => "it is in a binary form: convert it to PEM",
    })
}
