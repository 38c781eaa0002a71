//! The lengths of long faults, and the limit that the command line sets for them.
//!
//! Half of the seeds add a fault whose length is drawn on a logarithmic scale from 10 ms to 15 minutes, so that faults
//! cross every timeout.

use standin::testing::Prng;
use std::sync::OnceLock;
use std::time::Duration;

/// The percentage of runs that have a fault of any length. It would mask the dense, short faults in too many otherwise.
const RUNS_PERCENT: u64 = 50;
/// Separates these draws from the seed's others, which are then the same with and without a long fault.
const SALT: u64 = 0x6c6f_6e67_0000_0000;

static LIMIT_S: OnceLock<u64> = OnceLock::new();

/// Shortens all longer faults of this process and its children to so many seconds.
pub fn limit_to(seconds: u64) {
    LIMIT_S.get_or_init(|| seconds);
}

pub fn limited(length: Duration) -> Duration {
    LIMIT_S.get().map_or(length, |seconds| length.min(Duration::from_secs(*seconds)))
}

/// The arguments that pass the limit on to another process.
pub fn arguments() -> impl Iterator<Item = String> {
    LIMIT_S.get().into_iter().flat_map(|seconds| ["--longest-fault".into(), seconds.to_string()])
}

/// A run's fault of any length from 10 ms to 15 minutes.
pub struct LongFault {
    pub ms: u64,
    /// For the fault's other details.
    pub random: Prng,
}

impl LongFault {
    /// The fault of a seed, if it has one.
    pub fn of(seed: u64) -> Option<Self> {
        let mut random = Prng::new(seed ^ SALT);
        let ms = limited(random.fault_length()).as_millis() as u64;
        random.chance(RUNS_PERCENT).then_some(Self { ms, random })
    }
}
