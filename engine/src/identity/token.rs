//! The cluster token: one shared secret from which every process derives the same CA.
//!
//! The text form and the derivation are a stored format (cluster token 1 in `docs/compatibility.md`). Changing the
//! prefix, a context string, the cluster name or the CA's subject would lock existing tokens out.

use std::env::{self, VarError};
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rcgen::{KeyPair, date_time_ymd};
use rustls_pki_types::CertificateDer;

use crate::id::NodeId;
use crate::identity::authority::{authority_params, common_name, issue};
use crate::identity::pem::Certificates;
use crate::identity::{AUTHORITY, Authority, CertificateName, Identity, IdentityError, Role, files, now};
use crate::limits::CERTIFICATE_BACKDATE;
use crate::util::text;

const PREFIX: &str = "standin1_";
const SECRET_DIGITS: usize = 64;
const CHECKSUM_DIGITS: usize = 8;
const LENGTH: usize = PREFIX.len() + SECRET_DIGITS + CHECKSUM_DIGITS;
/// A file name with this many consecutive hex digits may be a token that lost its prefix, so errors do not show it.
const SUSPECT_DIGITS: usize = 24;
const MAX_FILE_BYTES: u64 = 16 << 10;
const VARIABLE: &str = "STANDIN_TOKEN";
const FILE_VARIABLE: &str = "STANDIN_TOKEN_FILE";

/// The cluster name is the same for all tokens, so that it survives a rotation. Their CAs keep clusters apart.
const CLUSTER: &str = "default";
/// The start of the common name of a derived CA.
const CA_NAME: &str = "standin token ";
/// The common name of a certificate that its holder renews automatically.
const RENEWED_NAME: &str = "standin token holder, renewed automatically";
/// The PKCS#8 encoding of an Ed25519 key, up to its 32-byte seed (RFC 8410, section 7).
const PKCS8_HEADER: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

const LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// A certificate is renewed when the clock is this far from its time of issue, in either direction.
const RENEW_AFTER: Duration = Duration::from_secs(12 * 3600);

/// A secret that all machines of a cluster share, instead of a certificate for each node.
///
/// Every process derives the same CA from the token and issues its own certificate in memory. Anyone who has the token
/// can therefore take any name and any [`Role`]. Create a token with `standin token new` or [`Token::generate`].
///
/// During a rotation, the text holds two tokens, separated by whitespace or a comma. The first signs this process's
/// certificate, and both are trusted.
///
/// ```
/// # use standin_engine as standin;
/// use standin::identity::{Role, Token};
///
/// let token: Token = Token::generate()?.expose().parse()?;
/// let identity = token.issue(Role::Client, &"shop".parse()?)?;    // for `Client::connect`
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    signing: TokenSecret,
    also_trusted: Option<TokenSecret>,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(<redacted>)")
    }
}

impl Token {
    /// Creates a random token.
    ///
    /// # Errors
    /// Fails if the operating system provides no random numbers.
    pub fn generate() -> Result<Self, IdentityError> {
        let mut bytes = [0; blake3::KEY_LEN];
        getrandom::fill(&mut bytes).map_err(issue)?;
        Ok(Self { signing: TokenSecret(bytes.into()), also_trusted: None })
    }

    /// Reads a token from a file. Surrounding whitespace and quotes, `#` comments and a leading `STANDIN_TOKEN=`
    /// are ignored.
    ///
    /// # Errors
    /// Fails if the file cannot be read or does not contain a valid token. The error never contains the token.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, IdentityError> {
        let path = path.as_ref();
        let name = path.to_string_lossy();
        let is_suspect = name.split(|c: char| !c.is_ascii_hexdigit()).any(|run| run.len() >= SUSPECT_DIGITS);
        let bytes = text::read_file(path, MAX_FILE_BYTES).map_err(|cause| {
            if is_suspect || name.contains(PREFIX) {
                IdentityError::Token(format!(
                    "the token file cannot be read ({cause}). Its name is not shown because it looks like a token: \
                     give the path of a file, or put the token itself in {VARIABLE}"
                ))
            } else {
                IdentityError::Token(format!("the token file {name} cannot be read: {cause}"))
            }
        })?;
        let token = text::decode(&bytes).and_then(|text| Self::parse(&text));
        token.map_err(|why| invalid(&format!("the token in {}", Self::redact(&name)), &why))
    }

    /// Reads the token from `STANDIN_TOKEN`, or else from the file that `STANDIN_TOKEN_FILE` names. Returns `None` if
    /// neither variable is set.
    ///
    /// Child processes inherit `STANDIN_TOKEN`. Use a file to keep the token out of their environment.
    ///
    /// # Errors
    /// Fails if the token is invalid or the file cannot be read. An empty `STANDIN_TOKEN` is an error unless a file is
    /// named, because it usually results from a failed command substitution.
    pub fn from_env() -> Result<Option<Self>, IdentityError> {
        let file = env::var_os(FILE_VARIABLE).filter(|path| !path.is_empty());
        match env::var(VARIABLE) {
            Ok(text) if file.is_none() || !text.trim().is_empty() => {
                Self::parse(&text).map(Some).map_err(|why| invalid(VARIABLE, &why))
            }
            Err(VarError::NotUnicode(_)) => Err(invalid(VARIABLE, "it is not UTF-8 text")),
            _ => file.map(Self::load).transpose(),
        }
    }

    /// Writes the token to a new file that only its owner can read.
    ///
    /// # Errors
    /// Fails if the file already exists or cannot be written.
    pub fn save(&self, path: impl AsRef<Path>) -> Result<(), IdentityError> {
        files::write_new(path.as_ref(), &(self.expose() + "\n"), files::SECRET)
    }

    /// Returns the token as text, or both tokens separated by a comma. Keep it secret.
    pub fn expose(&self) -> String {
        self.secrets().map(TokenSecret::text).collect::<Vec<_>>().join(",")
    }

    /// Replaces every token in `text` with `<token>`. Use it before printing input in which a user may have put a token
    /// by mistake.
    pub fn redact(text: &str) -> String {
        let mut parts = text.split(PREFIX);
        let mut redacted = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let rest = part.trim_start_matches(|c: char| c.is_ascii_alphanumeric());
            // A short word after the prefix is an ordinary name, such as `standin1_data`.
            if part.len() - rest.len() < 16 {
                redacted.extend([PREFIX, part]);
            } else {
                redacted.extend(["<token>", rest]);
            }
        }
        redacted
    }

    /// Issues a key and a certificate for `name` in memory.
    ///
    /// The certificate is valid for seven days, and a peer or [`Client`](crate::Client) that uses the returned identity
    /// renews it automatically. For a certificate to [save](Identity::save) to files, use [`Token::authority`].
    ///
    /// # Errors
    /// Fails if the certificate cannot be generated.
    pub fn issue(&self, role: Role, name: &NodeId) -> Result<Identity, IdentityError> {
        self.issue_at(role, name, now())
    }

    /// Returns the CA that is derived from the token. It issues certificates for users and programs that must not have
    /// the token.
    ///
    /// # Errors
    /// Fails if the CA's certificate cannot be generated.
    pub fn authority(&self) -> Result<Authority, IdentityError> {
        let name = CertificateName::authority(CLUSTER)?;
        let roots: Result<String, _> = self.secrets().map(|secret| secret.certificate(&name)).collect();
        let roots = Certificates::read(&roots?, AUTHORITY)?;
        Ok(Authority::unchecked(name, roots, self.signing.key()?.serialize_pem()))
    }

    /// Like [`Token::issue`], at a time in seconds since 1970.
    pub(crate) fn issue_at(&self, role: Role, name: &NodeId, at: u64) -> Result<Identity, IdentityError> {
        let issued = UNIX_EPOCH + Duration::from_secs(at);
        let from = issued.checked_sub(CERTIFICATE_BACKDATE).unwrap_or(UNIX_EPOCH);
        let mut identity = self.authority()?.sign(role, name, from..issued + LIFETIME, RENEWED_NAME)?;
        identity.origin = Some(Arc::new(TokenOrigin { token: self.clone(), issued: at }));
        Ok(identity)
    }

    fn secrets(&self) -> impl Iterator<Item = &TokenSecret> {
        [&self.signing].into_iter().chain(&self.also_trusted)
    }

    /// The error never quotes `text`.
    fn parse(text: &str) -> Result<Self, String> {
        let is_separator = |c: char| c.is_whitespace() || ",\"'`‘’“”\u{feff}".contains(c);
        let lines = text.lines().filter_map(|line| line.split('#').next());
        let words = lines.flat_map(|line| line.split(is_separator));
        let words = words.map(|word| word.trim_start_matches("STANDIN_TOKEN="));
        let mut words = words.filter(|word| !["", "export"].contains(word));
        let signing = TokenSecret::parse(words.next().ok_or("it is empty")?)?;
        let also_trusted = words.next().map(TokenSecret::parse).transpose();
        let also_trusted =
            also_trusted.map_err(|why| format!("a second token follows the first, but {why}"))?;
        match words.next() {
            Some(_) => {
                Err("it has more than two parts; a rotation needs only the old and the new token".into())
            }
            None => Ok(Self { signing, also_trusted }),
        }
    }
}

impl FromStr for Token {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        Self::parse(text).map_err(|why| invalid("the token", &why))
    }
}

fn invalid(what: &str, why: &str) -> IdentityError {
    IdentityError::Token(format!(
        "{what} is not valid: {why}. Copy the cluster's token again, or create one for a new cluster with `standin \
         token new`"
    ))
}

/// The random part of one token. `blake3::Hash` provides the hex form and a constant-time comparison.
#[derive(Clone, PartialEq, Eq)]
struct TokenSecret(blake3::Hash);

impl TokenSecret {
    fn parse(word: &str) -> Result<Self, String> {
        let Some(digits) = word.strip_prefix(PREFIX) else {
            let version = word.strip_prefix("standin").and_then(|rest| rest.split_once('_'));
            return Err(match version.map(|(version, _)| version.parse::<u8>()) {
                Some(Ok(2..)) => "it was created by a later release of standin".to_owned(),
                _ if word.contains(['/', '\\']) => {
                    format!("it looks like a path, which belongs in {FILE_VARIABLE}")
                }
                _ => format!("it does not start with `{PREFIX}`"),
            });
        };
        let length = word.chars().count();
        if length != LENGTH {
            let problem = if length < LENGTH { "truncated" } else { "too long" };
            return Err(format!("it is {problem} ({length} characters instead of {LENGTH})"));
        }
        let secret = digits.get(..SECRET_DIGITS).and_then(|hex| blake3::Hash::from_hex(hex).ok()).map(Self);
        let secret = secret.filter(|secret| secret.text().eq_ignore_ascii_case(word));
        secret.ok_or_else(|| "its checksum does not match, so at least one character is wrong".to_owned())
    }

    fn text(&self) -> String {
        format!("{PREFIX}{}{}", self.0.to_hex(), self.digits("standin token 1 checksum", CHECKSUM_DIGITS))
    }

    fn derive(&self, context: &str) -> [u8; blake3::KEY_LEN] {
        blake3::derive_key(context, self.0.as_bytes())
    }

    fn digits(&self, context: &str, count: usize) -> String {
        blake3::Hash::from(self.derive(context)).to_hex().chars().take(count).collect()
    }

    fn key(&self) -> Result<KeyPair, IdentityError> {
        KeyPair::try_from([PKCS8_HEADER, &self.derive("standin token 1 CA key")[..]].concat()).map_err(issue)
    }

    /// The CA's certificate as PEM text. Its dates are fixed and Ed25519 is deterministic, so it is always the same.
    fn certificate(&self, name: &CertificateName) -> Result<String, IdentityError> {
        let mut params = authority_params(name)?;
        // Each token has its own subject, so that a verifier finds the right CA during a rotation.
        let id = self.digits("standin token 1 CA name", 16);
        params.distinguished_name = common_name(&format!("{CA_NAME}{id}"));
        (params.not_before, params.not_after) = (date_time_ymd(1970, 1, 1), date_time_ymd(9999, 12, 31));
        Ok(params.self_signed(&self.key()?).map_err(issue)?.pem())
    }
}

/// What an identity needs in order to renew itself.
pub(super) struct TokenOrigin {
    token: Token,
    /// The time of issue, in seconds since 1970.
    issued: u64,
}

impl Identity {
    /// Whether this identity was issued in memory from a token, and is therefore renewed automatically.
    pub(crate) fn is_from_token(&self) -> bool {
        self.origin.is_some()
    }

    /// Returns a new certificate if this one is from a token and is due for renewal at `now`, in seconds since 1970.
    pub(crate) fn renewal(&self, now: u64) -> Option<Result<Self, IdentityError>> {
        let origin =
            self.origin.as_ref().filter(|origin| now.abs_diff(origin.issued) >= RENEW_AFTER.as_secs())?;
        let renewed = origin.token.issue_at(self.role, &self.node_id, now);
        Some(renewed.map(|renewed| Self { revocations: self.revocations.clone(), ..renewed }))
    }

    /// A secret that all processes with this identity's token share, or `None` if it is not from a token.
    pub(crate) fn shared_secret(&self) -> Option<blake3::Hash> {
        Some(self.origin.as_ref()?.token.signing.derive("standin token 1 stateless reset").into())
    }
}

/// Whether the holder of this certificate renews it automatically, so that its expiry needs no attention.
pub(crate) fn is_renewed_automatically(certificate: &CertificateDer<'_>) -> bool {
    webpki::EndEntityCert::try_from(certificate).is_ok_and(|c| c.subject().ends_with(RENEWED_NAME.as_bytes()))
}
