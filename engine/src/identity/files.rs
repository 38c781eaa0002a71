//! Identities and authorities on disk.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
#[cfg(unix)]
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::identity::pem::{self, Certificates, private_key};
use crate::identity::{AUTHORITY, Authority, Identity, IdentityError, NODE, Token};
use crate::limits::MAX_PEM_BYTES;
use crate::util::text;

const CA_CERTIFICATE: &str = "ca.pem";
const CA_KEY: &str = "ca.key";
const NODE_CERTIFICATE: &str = "node.pem";
const NODE_KEY: &str = "node.key";

/// Beside both.
const REVOCATIONS: &str = "revoked.txt";

const CRLS: &str = "crl.pem";

/// The names in a Kubernetes TLS secret, as cert-manager writes it.
const TLS_CERTIFICATE: &str = "tls.crt";
const TLS_KEY: &str = "tls.key";
const TLS_CA: &str = "ca.crt";

/// All that make up an identity.
pub(super) const FILES: [&str; 8] =
    [NODE_CERTIFICATE, NODE_KEY, CA_CERTIFICATE, REVOCATIONS, CRLS, TLS_CERTIFICATE, TLS_KEY, TLS_CA];

const PUBLIC: u32 = 0o644;
pub(super) const SECRET: u32 = 0o600;

impl Identity {
    /// Reads `node.pem`, `node.key` and `ca.pem` from a directory, and also `revoked.txt` and `crl.pem` if they exist.
    ///
    /// Without `node.pem`, it reads cert-manager's `tls.crt` and `tls.key`. Without `ca.pem`, it reads `ca.crt`.
    ///
    /// # Errors
    /// Fails if a required file is missing, or a file is malformed. The error names the file.
    pub fn load(dir: impl AsRef<Path>) -> Result<Self, IdentityError> {
        let dir = dir.as_ref();
        let (chain, key) = match either(dir, NODE_CERTIFICATE, TLS_CERTIFICATE) {
            TLS_CERTIFICATE => (TLS_CERTIFICATE, TLS_KEY),
            _ => (NODE_CERTIFICATE, NODE_KEY),
        };
        let chain = read_pem(&dir.join(chain), |text| Certificates::read(text, NODE))?;
        let key = read_pem(&dir.join(key), private_key)?;
        let identity = Self::of_parts(chain, key, read_authorities(dir)?)?;
        let identity = read_if_there(&dir.join(REVOCATIONS), identity, Self::with_revocations)?;
        read_if_there(&dir.join(CRLS), identity, Self::with_crls)
    }

    /// Writes `node.pem`, `node.key` and `ca.pem` to a directory, and also `revoked.txt` and `crl.pem` if the identity
    /// has such lists. The directory is created if necessary. The key file is readable only by its owner.
    ///
    /// # Errors
    /// Fails if one of the files already exists or cannot be written. Files written before the error are not removed.
    pub fn save(&self, dir: impl AsRef<Path>) -> Result<(), IdentityError> {
        let dir = dir.as_ref();
        make_dir(dir)?;
        write_new(&dir.join(NODE_KEY), self.key_pem(), SECRET)?;
        write_new(&dir.join(NODE_CERTIFICATE), self.chain_pem(), PUBLIC)?;
        write_new(&dir.join(CA_CERTIFICATE), self.roots_pem(), PUBLIC)?;
        let lists = [(REVOCATIONS, self.revocations.text()), (CRLS, self.revocations.crls.pem.as_str())];
        let mut lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
        lists.try_for_each(|(file, list)| write_new(&dir.join(file), list, PUBLIC))
    }
}

impl Authority {
    /// Reads `ca.pem` (or `ca.crt`) and `ca.key` from a directory, and also `revoked.txt` if it exists.
    ///
    /// # Errors
    /// Fails if a required file is missing, or a file is malformed. The error names the file.
    pub fn load(dir: impl AsRef<Path>) -> Result<Self, IdentityError> {
        Self::read(dir.as_ref(), None)
    }

    /// Like [`Authority::load`], for a CA from another tool, whose certificate does not name the cluster.
    ///
    /// If the CA is an intermediate, its certificate comes first in the file, followed by its chain up to the root.
    ///
    /// # Errors
    /// Fails as [`Authority::load`] does, or if the certificate names a different cluster.
    pub fn load_for_cluster(dir: impl AsRef<Path>, cluster: &str) -> Result<Self, IdentityError> {
        Self::read(dir.as_ref(), Some(cluster))
    }

    fn read(dir: &Path, cluster: Option<&str>) -> Result<Self, IdentityError> {
        let authority =
            Self::of_parts(read_authorities(dir)?, read_pem(&dir.join(CA_KEY), private_key)?, cluster)?;
        read_if_there(&dir.join(REVOCATIONS), authority, Self::with_revocations)
    }

    /// Writes `ca.pem` and `ca.key` to a directory, and also `revoked.txt` if any certificates were revoked. The
    /// directory is created if necessary. The key file is readable only by its owner.
    ///
    /// # Errors
    /// Fails if one of the files already exists or cannot be written. Files written before the error are not removed.
    pub fn save(&self, dir: impl AsRef<Path>) -> Result<(), IdentityError> {
        let dir = dir.as_ref();
        make_dir(dir)?;
        let (certificate, key) = self.to_pem();
        write_new(&dir.join(CA_KEY), &key, SECRET)?;
        write_new(&dir.join(CA_CERTIFICATE), &certificate, PUBLIC)?;
        if self.revocations().is_empty() { Ok(()) } else { self.save_revocations(dir).map(drop) }
    }

    /// Writes `revoked.txt` to a directory, atomically replacing any previous version, and returns its path.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The previous version is then left unchanged.
    pub fn save_revocations(&self, dir: impl AsRef<Path>) -> Result<PathBuf, IdentityError> {
        let path = dir.as_ref().join(REVOCATIONS);
        let write = || {
            // A random name, so that no existing file is overwritten.
            let suffix = getrandom::u64().map_err(|e| io::Error::other(e.to_string()))?;
            let new = dir.as_ref().join(format!("{REVOCATIONS}.{suffix:016x}.new"));
            let mut file = fs::File::create_new(&new)?;
            let written = file.write_all(self.revocations().as_bytes()).and_then(|()| file.sync_all());
            written.and_then(|()| fs::rename(&new, &path)).inspect_err(|_| drop(fs::remove_file(&new)))
        };
        write().map_err(|cause| at(&path, cause))?;
        Ok(path)
    }
}

/// Reads the certificates in a file and returns them as PEM text, regardless of the file's text encoding.
///
/// # Errors
/// Fails if the file cannot be read or contains no certificate. The error names the file.
pub fn read_certificates(path: impl AsRef<Path>) -> Result<String, IdentityError> {
    Ok(read_pem(path.as_ref(), |text| Certificates::read(text, "certificate"))?.pem)
}

/// The file name to use in `dir`: `other` only if it exists and `usual` does not.
fn either(dir: &Path, usual: &'static str, other: &'static str) -> &'static str {
    if !dir.join(usual).exists() && dir.join(other).exists() { other } else { usual }
}

fn read_authorities(dir: &Path) -> Result<Certificates, IdentityError> {
    read_pem(&dir.join(either(dir, CA_CERTIFICATE, TLS_CA)), |text| Certificates::read(text, AUTHORITY))
}

fn read_if_there<T>(
    path: &Path,
    to: T,
    read: impl FnOnce(T, &str) -> Result<T, IdentityError>,
) -> Result<T, IdentityError> {
    if path.try_exists().map_err(|cause| at(path, cause))? {
        read_pem(path, |list| match list.trim() {
            "" => Err(IdentityError::Pem {
                what: "list of revocations",
                cause: "it is empty: copy it again, or remove it".to_owned(),
            }),
            _ => read(to, list),
        })
    } else {
        Ok(to)
    }
}

/// Reads a file in PEM form.
///
/// # Errors
/// The error names the file.
pub(super) fn read_pem<T>(
    path: &Path,
    read: impl FnOnce(&str) -> Result<T, IdentityError>,
) -> Result<T, IdentityError> {
    let bytes = text::read_file(path, MAX_PEM_BYTES).map_err(|cause| at(path, cause))?;
    let text = pem::text_of(&bytes).map_err(|why| at(path, io::Error::new(ErrorKind::InvalidData, why)))?;
    read(&text).map_err(|e| match e {
        IdentityError::Pem { what, cause } => {
            IdentityError::Pem { what, cause: format!("{}: {cause}", path.display()) }
        }
        e => e,
    })
}

fn make_dir(dir: &Path) -> Result<(), IdentityError> {
    fs::create_dir_all(dir).map_err(|cause| at(dir, cause))
}

/// A key that is in use is never overwritten: whoever wants that says so by removing it.
pub(super) fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), IdentityError> {
    let write = || {
        let mut options = OpenOptions::new();
        #[cfg(unix)]
        options.mode(mode);
        // Windows has no modes: the file inherits the permissions of its directory.
        #[cfg(windows)]
        let _ = mode;
        let mut file = options.write(true).create_new(true).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|cause| match cause.kind() {
        ErrorKind::AlreadyExists => IdentityError::Exists(path.to_owned()),
        _ => at(path, cause),
    })
}

fn at(path: &Path, cause: io::Error) -> IdentityError {
    // A user may have passed a token where a path was expected.
    let path = path.to_str().map_or_else(|| path.to_owned(), |text| Token::redact(text).into());
    IdentityError::File { path, cause }
}
