//! Lets a later release keep this one out of a data directory whose layout it has changed.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::RELEASE;
use crate::util::text::read_file;

/// The newest layout that this release knows. No layout up to this one has the file that would name it.
const NEWEST: u32 = 2;
/// A later layout has its number in this file, in decimal.
const FILE: &str = "db/STANDIN-FORMAT";
const MAX_FILE_BYTES: u64 = 64;

/// Fails if the directory has a later layout. Call this before anything is written there.
pub(super) fn check(dir: &Path) -> io::Result<()> {
    let text = match read_file(&dir.join(FILE), MAX_FILE_BYTES) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(()),
        read => String::from_utf8_lossy(&read?).trim().to_owned(),
    };
    if text.parse().is_ok_and(|format: u32| format <= NEWEST) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "it has format {text:?}, but this program supports only up to {NEWEST} (standin {RELEASE}): open it with a \
         later release"
    )))
}

#[cfg(test)]
mod tests {
    use super::FILE;
    use crate::store::RocksStore;

    #[test]
    fn a_directory_of_a_later_format_is_refused_and_not_changed() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("db")).unwrap();
        std::fs::write(dir.path().join(FILE), "3\n").unwrap();
        let why = RocksStore::open(dir.path()).err().unwrap().to_string();
        assert!(why.contains("it has format \"3\", but this program supports only up to 2"), "{why}");
        let count = |dir: &std::path::Path| std::fs::read_dir(dir).unwrap().count();
        assert_eq!([count(dir.path()), count(&dir.path().join("db"))], [1, 1]);
    }
}
