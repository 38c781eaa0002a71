//! What released versions wrote, kept in `raft-tests/data/`, a folder for each. Every later one reads all of it, and
//! writes the same.
//!
//! - `values.txt` has the bytes of each type and variant that leaves a process. The layers' modules named `golden` make
//!   these samples; one that is missing fails a test here.
//! - `entries.lz4` is a long random log, and `digests.txt` what applying it comes to: see `protocol/apply_golden`.
//!
//! No run changes a file that is there. From the baseline on, peers of different commits share a cluster, so each log
//! level has a folder, and a sample that is not in one of them fails. To add a sample:
//!
//! 1. Define a new level, add its folder to [`RELEASES`], and put the sample behind [`Samples::since`] with it. If
//!    the value cannot harm older peers, put it behind [`Samples::without_level`] instead, and delete the values of
//!    [`NEXT`].
//! 2. `STANDIN_GOLDEN=1 make test ONE=golden` writes the files that are missing.
//! 3. At a release, rename the folder [`NEXT`] after it, and put its samples behind [`Samples::since`].

mod look;
mod samples;
mod source;

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

pub(crate) use samples::Samples;

use crate::id::{ActorId, NodeId};
use crate::protocol::level::Level;
use crate::report::{Blocker, BlockerKind};

/// The folders, oldest first. The last one is for the release to come.
pub(crate) const RELEASES: &[&str] =
    &["c205d37", R_2A3B924, LEVEL_3, LEVEL_4, LEVEL_5, R_CA39C9C, LEVEL_6, LEVEL_7, R_F4BC557, NEXT];

/// The second release.
pub(crate) const R_2A3B924: &str = "2a3b924";

/// The baseline of rolling upgrades.
pub(crate) const LEVEL_3: &str = "level-3";

/// Finalized programs.
pub(crate) const LEVEL_4: &str = "level-4";

/// Savepoints.
pub(crate) const LEVEL_5: &str = "level-5";

/// The third release.
pub(crate) const R_CA39C9C: &str = "ca39c9c";

/// Stops with preconditions.
pub(crate) const LEVEL_6: &str = "level-6";

/// Values on disk, and incremental savepoints.
pub(crate) const LEVEL_7: &str = "level-7";

/// The fourth release.
pub(crate) const R_F4BC557: &str = "f4bc557";

/// What has been added without a level since the last release.
pub(crate) const NEXT: &str = "next";

/// Types that serde can write and that no process sends or stores, and why.
const STAY: [(&str, &str); 7] = [
    ("store::memory::crash_points::WriteKind", "says in a test where a process is to die"),
    ("store::memory::crash_points::Moment", "the same"),
    ("testing::pieces::codec::Add", "a message between two ends of one measurement"),
    ("transport::counters::CountersSnapshot", "for logs and the eyes of users: nothing reads it again"),
    ("client::protocol::CallFailure", "the sample \"failure, told to a client\" has it within an answer"),
    ("http::answers::StatusDocument", "JSON for programs of others, as the next ones"),
    ("http::answers::EventDocument", "JSON"),
];

/// The level after which a folder is named.
pub(crate) fn level_of(folder: &str) -> Option<u64> {
    folder.strip_prefix("level-")?.parse().ok()
}

fn path(release: &str, file: &str) -> PathBuf {
    Path::new("../raft-tests/data").join(release).join(file)
}

/// A file of a release; none if it is to be written.
pub(crate) fn read(release: &str, file: &str) -> Option<Vec<u8>> {
    let path = path(release, file);
    match fs::read(&path) {
        Ok(bytes) => Some(bytes),
        Err(e) if e.kind() == ErrorKind::NotFound && std::env::var_os("STANDIN_GOLDEN").is_some() => None,
        Err(e) => panic!("{}: {e}; src/golden/mod.rs says how a new one is made", path.display()),
    }
}

/// Writes a file that is not there yet.
pub(crate) fn write(release: &str, file: &str, bytes: &[u8]) {
    let path = path(release, file);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    File::create_new(&path).unwrap().write_all(bytes).unwrap();
}

pub(crate) fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

pub(crate) fn actor(key: &str) -> ActorId {
    ActorId::new("rank", key).unwrap()
}

pub(crate) fn blocker(kind: BlockerKind) -> Blocker {
    let (awaited, advice) = ("space".to_owned(), "Free some.".to_owned());
    Blocker { kind, node: node("worker-7"), other_nodes: 0, awaited, waited_ms: 70_000, advice }
}

/// A number for each width that MessagePack has.
pub(crate) const WIDTHS: [u64; 5] = [7, 200, 40_000, 3_000_000_000, 1 << 40];

/// For what the samples of a layer need a runtime for.
pub(crate) fn wait<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(work)
}

fn samples() -> Samples {
    let mut samples = Samples::new();
    crate::protocol::golden::samples(&mut samples);
    crate::wire::golden::samples(&mut samples);
    crate::raft::golden::samples(&mut samples);
    crate::store::golden::samples(&mut samples);
    crate::transport::golden::samples(&mut samples);
    crate::identity::golden::samples(&mut samples);
    crate::actor::golden::samples(&mut samples);
    crate::checkpoint::golden::samples(&mut samples);
    crate::peer::golden::samples(&mut samples);
    crate::job::golden::samples(&mut samples);
    crate::client::golden::samples(&mut samples);
    crate::archive::golden::samples(&mut samples);
    crate::savepoint::rescue::golden::samples(&mut samples);
    samples
}

#[test]
fn what_releases_wrote_is_read_and_written_the_same() {
    let faults = samples().finish();
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
}

#[test]
fn each_level_from_the_baseline_on_has_a_folder() {
    let folders: Vec<u64> = RELEASES.iter().filter_map(|folder| level_of(folder)).collect();
    assert_eq!(folders, Vec::from_iter(Level::BASELINE.number()..=Level::NEWEST.number()));
}

#[test]
fn a_new_value_without_a_new_level_is_a_fault() {
    let mut samples = samples();
    samples.since(LEVEL_3);
    samples.value("a value that the baseline does not know", 7_u8);
    let faults = samples.finish();
    assert!(faults.iter().any(|fault| fault.contains("needs a new level")), "{faults:?}");
}

#[test]
fn each_type_and_variant_that_leaves_a_process_has_a_sample() {
    let (seen, written) = (samples().seen, source::written());
    assert!(written.len() > 200, "the source tree was not found");
    let stays = |name: &str| STAY.iter().any(|(path, _)| name.starts_with(path));
    let missing = written.iter().filter(|name| !seen.has(name) && !stays(name));
    let missing: Vec<String> = missing.map(|name| format!("{name} has no sample")).collect();
    let lopsided = seen.lopsided();
    let faults = [missing, lopsided].concat();
    assert!(faults.is_empty(), "{} faults; see src/golden/mod.rs:\n{}", faults.len(), faults.join("\n"));
    for (path, _why) in STAY {
        assert!(written.contains(path), "there is no {path} any more: strike it from the list");
    }
}
