//! A directory with an identity, whose files may be replaced while a peer runs.

use std::path::{Path, PathBuf};

use crate::identity::files::FILES;
use crate::identity::{Identity, IdentityError};
use crate::limits::MAX_PEM_BYTES;
use crate::util::text;

/// See the module.
pub(crate) struct IdentityDir {
    path: PathBuf,
    /// What the files were like that are in use.
    used: blake3::Hash,
    /// What they were like when they could not be used, and whether that was told.
    refused: Option<(blake3::Hash, bool)>,
}

impl IdentityDir {
    pub(crate) fn open(path: &Path) -> Result<(Self, Identity), IdentityError> {
        let mut used = digest(path);
        let mut loaded = Identity::load(path);
        // Kubernetes swaps all files atomically, but possibly between two of the reads.
        if loaded.is_err() && digest(path) != used {
            used = digest(path);
            loaded = Identity::load(path);
        }
        // The program may change its working directory later.
        let path = std::path::absolute(Path::new(".").join(path)).unwrap_or_else(|_| path.to_owned());
        Ok((Self { path, used, refused: None }, loaded?))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Hands over what is there, if that has changed. Whether it was taken.
    ///
    /// # Errors
    /// What cannot be used, once, and only if it has not changed since the last look: somebody may still be copying.
    pub(crate) fn look(
        &mut self,
        take: impl FnOnce(Identity) -> Result<(), IdentityError>,
    ) -> Result<bool, IdentityError> {
        let found = digest(&self.path);
        if found == self.used {
            self.refused = None;
            return Ok(false);
        }
        match Identity::load(&self.path).and_then(take) {
            Ok(()) => {
                (self.used, self.refused) = (found, None);
                Ok(true)
            }
            Err(why) => {
                let before = self.refused.filter(|(refused, _)| *refused == found);
                self.refused = Some((found, before.is_some()));
                if before == Some((found, false)) { Err(why) } else { Ok(false) }
            }
        }
    }
}

/// Names all that the files hold. To look at times and sizes would be less, and would miss what some tools do.
fn digest(dir: &Path) -> blake3::Hash {
    let mut all = blake3::Hasher::new();
    for file in FILES {
        match text::read_file(&dir.join(file), MAX_PEM_BYTES) {
            Ok(bytes) => all.update(blake3::hash(&bytes).as_bytes()),
            Err(e) => all.update(e.to_string().as_bytes()),
        };
    }
    all.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;
    use crate::identity::Authority;

    #[test]
    fn half_a_set_is_tried_again_and_what_stays_wrong_is_told_once() {
        let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::create("demo").unwrap());
        let issue = || authority.issue(&NodeId::new("worker-7").unwrap()).unwrap();
        let write = |file: &str, text: &str| std::fs::write(dir.path().join(file), text).unwrap();
        issue().save(dir.path()).unwrap();
        let (mut watched, first) = IdentityDir::open(dir.path()).unwrap();
        let mut taken = vec![];
        let mut look = |watched: &mut IdentityDir| {
            watched.look(|identity| {
                taken.push(identity.chain_pem().to_owned());
                Ok(())
            })
        };
        assert!(!look(&mut watched).unwrap(), "nothing has changed");

        let second = issue();
        write("node.pem", second.chain_pem());
        assert!(!look(&mut watched).unwrap(), "its key is not there yet");
        write("node.key", second.key_pem());
        assert!(look(&mut watched).unwrap());

        write("node.key", first.key_pem());
        assert!(!look(&mut watched).unwrap());
        let told = look(&mut watched).unwrap_err();
        assert!(matches!(told, IdentityError::WrongKey), "{told}");
        assert!(!look(&mut watched).unwrap(), "it was told");
        write("node.key", "");
        assert!(!look(&mut watched).unwrap());
        assert!(look(&mut watched).unwrap_err().to_string().contains("node.key: it is empty"));
        write("node.key", second.key_pem());
        assert!(!look(&mut watched).unwrap(), "that one is in use");
        assert_eq!(taken, [second.chain_pem()]);
    }

    #[test]
    fn what_is_refused_is_offered_again() {
        let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::create("demo").unwrap());
        let issue = || authority.issue(&NodeId::new("worker-7").unwrap()).unwrap();
        issue().save(dir.path()).unwrap();
        let (mut watched, _) = IdentityDir::open(dir.path()).unwrap();
        std::fs::remove_dir_all(dir.path()).unwrap();
        issue().save(dir.path()).unwrap();
        for is_told in [false, true, false, false] {
            assert_eq!(watched.look(|_| Err(IdentityError::WrongKey)).is_err(), is_told);
        }
        assert!(watched.look(|_| Ok(())).unwrap(), "it may be valid only from today on");
    }
}
