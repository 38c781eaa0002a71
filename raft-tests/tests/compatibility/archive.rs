//! Golden directories as they lie in git.
//!
//! Packed with zstd: disks of one cluster hold copies of each other's bytes, and its window is long enough to see that
//! (gzip's is not). Unpacked with a crate that the workspace has already, and `tar`, which every Linux machine has.

use ruzstd::decoding::StreamingDecoder;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// One archive in the directory of each release that has it.
pub struct Archive {
    pub file: &'static str,
    /// A copy of the `record.json` in the archive, for readers of a diff.
    pub record: &'static str,
}

/// The data directories of a cluster that lost power.
pub const DIRECTORIES: Archive = Archive { file: "directories.tar.zst", record: "record.json" };
/// The data directories of a half-finished job.
pub const JOB: Archive = Archive { file: "job.tar.zst", record: "job.json" };
/// A savepoint location.
pub const SAVEPOINTS: Archive = Archive { file: "savepoints.tar.zst", record: "savepoints.json" };
/// A savepoint location with a half-finished job that uses the whole task API.
pub const STAGES: Archive = Archive { file: "stages.tar.zst", record: "stages.json" };

/// The tests of several packages use this file, and each runs in its own directory.
fn data() -> PathBuf {
    let package = std::env::current_dir().unwrap();
    package.ancestors().map(|dir| dir.join("raft-tests/data")).find(|dir| dir.exists()).unwrap()
}

impl Archive {
    fn path(&self, release: &str) -> PathBuf {
        data().join(release).join(self.file)
    }

    /// The releases that have this archive.
    pub fn releases(&self) -> Vec<String> {
        let entries = std::fs::read_dir(data()).unwrap().map(Result::unwrap);
        let mut all: Vec<String> = entries
            .map(|entry| entry.file_name().into_string().unwrap())
            .filter(|name| self.path(name).exists())
            .collect();
        all.sort();
        all
    }

    /// Packs a folder. It needs the program `zstd`.
    pub fn pack(&self, folder: &Path, release: &str) {
        let to = self.path(release);
        assert!(!to.exists(), "{} exists, and the data of a release is never replaced", to.display());
        std::fs::create_dir_all(to.parent().unwrap()).unwrap();
        let tar = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=@0", "-cf", "-", "."];
        let mut tar =
            Command::new("tar").current_dir(folder).args(tar).stdout(Stdio::piped()).spawn().unwrap();
        // Beyond 128 MiB the reader would refuse the window.
        let mut zstd = Command::new("zstd");
        zstd.args(["-19", "--long=26", "--quiet", "-o"]).arg(&to).stdin(tar.stdout.take().unwrap());
        assert!(zstd.status().unwrap().success());
        assert!(tar.wait().unwrap().success());
        std::fs::copy(folder.join("record.json"), to.with_file_name(self.record)).unwrap();
    }

    /// Unpacks a release's data into an empty folder.
    pub fn unpack(&self, release: &str, folder: &Path) {
        let packed = BufReader::new(File::open(self.path(release)).unwrap());
        let mut plain = StreamingDecoder::new(packed).unwrap();
        let tar = Command::new("tar").current_dir(folder).args(["-xf", "-"]).stdin(Stdio::piped()).spawn();
        let mut tar = tar.unwrap();
        std::io::copy(&mut plain, &mut tar.stdin.take().unwrap()).unwrap();
        assert!(tar.wait().unwrap().success());
        assert_eq!(plain.decoder.get_checksum_from_data(), plain.decoder.get_calculated_checksum());
    }
}
