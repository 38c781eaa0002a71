//! The engine uses no randomness that a simulation's seed does not control.

use super::{Fault, Source, expect_none, names, sources};

/// The files that may ask the operating system: they draw keys, or names of a fixed length that decide nothing.
const SYSTEM_RANDOMNESS: [&str; 6] = [
    "engine/src/util/random.rs",
    "engine/src/identity/",
    "engine/src/transport/endpoint.rs",
    "engine/src/http/",
    "engine/src/archive/mod.rs",
    "engine/src/savepoint/open/",
];

/// The files that may use tokio's watch channel. The gate's has one receiver, and the server has its own thread.
const TOKIO_WATCH: [&str; 2] = ["engine/src/actor/lease_gate.rs", "engine/src/http/server.rs"];

fn unseeded(source: &Source) -> Vec<Fault> {
    let is_in = |paths: &[&str]| paths.iter().any(|path| source.path.starts_with(path));
    let lines = Vec::from_iter(source.shipped());
    let rule = |at: usize, line: &str| {
        let draws = ["getrandom::fill", "getrandom::u"].iter().any(|call| line.contains(call));
        let imports_watch = line.contains("tokio::sync::") && names(&line.replace(['}', ','], ";"), "watch");
        if line.contains("select! {") && lines.get(at + 1).is_none_or(|(_, next)| *next != "biased;") {
            Some("`select!` must be `biased`")
        } else if draws && !is_in(&SYSTEM_RANDOMNESS) {
            Some("use `crate::util::random`")
        } else if imports_watch && !is_in(&TOKIO_WATCH) {
            Some("use `crate::util::watch`")
        } else if line.contains("available_parallelism") && !is_in(&["engine/src/task/"]) {
            Some("use `crate::task::cores`")
        } else {
            None
        }
    };
    lines.iter().enumerate().filter_map(|(at, (n, line))| Some(source.fault(*n, rule(at, line)?))).collect()
}

#[test]
fn all_randomness_of_a_peer_follows_from_the_seed() {
    let is_engine = |source: &&Source| source.path.starts_with("engine/src/");
    expect_none(sources().iter().filter(is_engine).flat_map(unseeded).collect());
}

#[test]
fn each_source_of_randomness_is_found() {
    let found = |text: &str| unseeded(&Source::new("engine/src/a.rs".into(), text.into())).len();
    assert_eq!(found("tokio::select! {\n    a = b => {}"), 1);
    assert_eq!(found("tokio::select! {\n    biased;"), 0);
    assert_eq!(found("getrandom::u64()"), 1);
    assert_eq!(found("use tokio::sync::{Notify, watch};"), 1);
    assert_eq!(found("std::thread::available_parallelism()"), 1);
}
