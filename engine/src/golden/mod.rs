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

mod limits;
mod look;
mod samples;
mod source;

pub(crate) use samples::Samples;
pub(crate) use standin_core::golden::{
    LEVEL_3, LEVEL_5, LEVEL_7, LEVEL_8, NEXT, R_2A3B924, R_CA39C9C, R_F4BC557, RELEASES, SampleSink, WIDTHS,
    actor, level_of, node, read, write,
};

use crate::protocol::level::Level;
use crate::report::{Blocker, BlockerKind};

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

pub(crate) fn blocker(kind: BlockerKind) -> Blocker {
    let (awaited, advice) = ("space".to_owned(), "Free some.".to_owned());
    Blocker { kind, node: node("worker-7"), other_nodes: 0, awaited, waited_ms: 70_000, advice }
}

/// For what the samples of a layer need a runtime for.
pub(crate) fn wait<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(work)
}

fn samples() -> Samples {
    let mut samples = Samples::new();
    limits::samples(&mut samples);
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
