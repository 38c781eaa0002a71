//! The recorded data of the releases, and the interface through which a module provides its samples.
//! `engine/src/golden/mod.rs` checks all samples, and explains how to add one.

use serde::{Serialize, de::DeserializeOwned};
use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use crate::id::{ActorId, NodeId};

/// The folders, oldest first. The last one is for the release to come.
pub const RELEASES: &[&str] =
    &["c205d37", R_2A3B924, LEVEL_3, LEVEL_4, LEVEL_5, R_CA39C9C, LEVEL_6, LEVEL_7, R_F4BC557, LEVEL_8, NEXT];

/// The second release.
pub const R_2A3B924: &str = "2a3b924";

/// The baseline of rolling upgrades.
pub const LEVEL_3: &str = "level-3";

/// Finalized programs.
pub const LEVEL_4: &str = "level-4";

/// Savepoints.
pub const LEVEL_5: &str = "level-5";

/// The third release.
pub const R_CA39C9C: &str = "ca39c9c";

/// Stops with preconditions.
pub const LEVEL_6: &str = "level-6";

/// Values on disk, and incremental savepoints.
pub const LEVEL_7: &str = "level-7";

/// The fourth release.
pub const R_F4BC557: &str = "f4bc557";

/// Departures with an intent, and planned voters.
pub const LEVEL_8: &str = "level-8";

/// What has been added without a level since the last release.
pub const NEXT: &str = "next";

/// The level after which a folder is named.
pub fn level_of(folder: &str) -> Option<u64> {
    folder.strip_prefix("level-")?.parse().ok()
}

fn path(release: &str, file: &str) -> PathBuf {
    Path::new("../raft-tests/data").join(release).join(file)
}

/// A file of a release; none if it is to be written.
pub fn read(release: &str, file: &str) -> Option<Vec<u8>> {
    let path = path(release, file);
    match fs::read(&path) {
        Ok(bytes) => Some(bytes),
        Err(e) if e.kind() == ErrorKind::NotFound && std::env::var_os("STANDIN_GOLDEN").is_some() => None,
        Err(e) => panic!("{}: {e}; engine/src/golden/mod.rs says how a new one is made", path.display()),
    }
}

/// Writes a file that is not there yet.
pub fn write(release: &str, file: &str, bytes: &[u8]) {
    let path = path(release, file);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    File::create_new(&path).unwrap().write_all(bytes).unwrap();
}

pub fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

pub fn actor(key: &str) -> ActorId {
    ActorId::new("rank", key).unwrap()
}

/// A number for each width that MessagePack has.
pub const WIDTHS: [u64; 5] = [7, 200, 40_000, 3_000_000_000, 1 << 40];

/// Receives samples of serialized types.
pub trait SampleSink {
    /// What follows is new in that release. Each layer begins with the first one.
    fn since(&mut self, release: &'static str);

    /// What follows is new and needs no level, for a reason that CONTRIBUTING.md allows.
    fn without_level(&mut self, reason: &str);

    /// A value that is written as MessagePack, by position.
    fn value<T>(&mut self, name: &str, value: T)
    where
        T: Serialize + DeserializeOwned + PartialEq + Debug;

    /// Several of them.
    fn values<T>(&mut self, name: &str, values: impl IntoIterator<Item = T>)
    where
        T: Serialize + DeserializeOwned + PartialEq + Debug;

    /// Values that cannot be compared: what was read of them is written again.
    fn frames<T: Serialize + DeserializeOwned>(&mut self, name: &str, values: impl IntoIterator<Item = T>);

    /// Values that users may put into messages and states: there all fields have names.
    fn named<T>(&mut self, name: &str, values: impl IntoIterator<Item = T>)
    where
        T: Serialize + DeserializeOwned + PartialEq + Debug;

    /// Something that is written by hand. `reads` tells whether it is read as what it was.
    fn bytes(&mut self, name: &str, written: Vec<u8>, reads: impl FnOnce(&[u8]) -> bool);

    /// For a type that cannot be read by itself.
    fn note(&mut self, value: &impl Serialize);
}
