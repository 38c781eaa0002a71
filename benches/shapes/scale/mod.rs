//! How costs grow with the number of peers and actors.

pub mod actors;
pub mod peers;

use std::io;

use benches::{Part, Samples};

use crate::common::in_turn;

/// One round is enough, because the runs are simulated and count only the CPU time of their own thread.
pub const ROUNDS: usize = 1;
const PEERS: [u64; 2] = [11, 101];
const ACTORS: [u64; 2] = [100_000, 1_000_000];

/// Measures both sizes, or only the smaller one if `quick` is set. The sizes take the place of contenders.
pub fn part(rounds: usize, quick: bool) -> io::Result<Samples> {
    let mut samples = Samples::new(Part::Scale, rounds, &[]);
    for (command, sizes) in [("one-scale-peers", PEERS), ("one-scale-actors", ACTORS)] {
        let sizes = sizes.map(|size| size.to_string());
        in_turn(&mut samples, if quick { &sizes[..1] } else { &sizes }, &[command])?;
    }
    Ok(samples)
}

/// The CPU time of this thread so far, in seconds.
fn worked() -> f64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split_whitespace().next().and_then(|nanos| nanos.parse::<f64>().ok()).unwrap_or(f64::NAN) / 1e9
}
