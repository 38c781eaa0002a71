//! One actor with a large state: a full checkpoint, an incremental one, a restore, and the memory of its host.

mod floor;
mod memory;
mod standin;

use std::io;
use std::time::Duration;

use ::standin::testing::Prng;
use benches::{Parameter, Part, Sample, Samples};
use clap::ValueEnum;

pub use self::standin::with_blobs;
use crate::common::{compare, name, on_tokio};
use crate::quic::Packets;

/// A way to store the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Keeper {
    /// The slower of bare quinn to two receivers, and of writing three files.
    Floor,
    /// The floor with standin's packet size.
    FloorLargePackets,
    /// Three peers in one process, for the times.
    Standin,
    /// Three peers in separate processes, for the memory of the host.
    StandinHost,
}

pub fn part(rounds: usize, mib: usize) -> io::Result<Samples> {
    let mut samples = Samples::new(Part::Checkpoints, rounds, &[(Parameter::StateMib, mib as u64)]);
    compare(&mut samples, Keeper::value_variants(), &["one-checkpoint", &mib.to_string()])?;
    samples.attribute_to_standin(&name(Keeper::StandinHost));
    Ok(samples)
}

/// Runs one contender once.
pub fn run(keeper: Keeper, mib: usize) -> Sample {
    let bytes = mib << 20;
    match keeper {
        Keeper::Floor => on_tokio(floor::run(bytes, Packets::Usual)),
        Keeper::FloorLargePackets => on_tokio(floor::run(bytes, Packets::Large)),
        Keeper::Standin => on_tokio(standin::run(bytes)),
        Keeper::StandinHost => on_tokio(memory::run(bytes)),
    }
}

fn rate(bytes: usize, took: Duration) -> f64 {
    bytes as f64 / 1e6 / took.as_secs_f64()
}

/// Bytes that nothing compresses.
fn noise(bytes: usize, seed: u64) -> Vec<u8> {
    let mut random = Prng::new(seed);
    (0..bytes / 8).flat_map(|_| random.any().to_ne_bytes()).collect()
}
