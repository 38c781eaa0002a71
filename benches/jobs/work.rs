//! The work that every contender does, and its correct results. `contenders/common.py` defines the same tasks.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The number of processes that run tasks, one at a time each.
pub const MACHINES: usize = 3;
/// The number of tasks in a round, and in each half of a shuffle.
pub const PARTS: u64 = 6;
/// The duration of a slow task.
pub const TASK_TIME: Duration = Duration::from_millis(100);
/// For how long a machine is paused.
pub const PAUSE: Duration = Duration::from_millis(2500);
/// The state of an actor before its machine is killed.
pub const COUNT: u64 = 7;
const MODULUS: u64 = 1_000_000_007;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Work {
    /// `size` tasks that square a number.
    Tiny,
    /// `size` rounds, each of which needs all results of the previous one.
    Rounds,
    /// Each task of one stage passes `size` 64-bit words to each task of the next.
    Shuffle,
    /// `size` tasks that sleep.
    Slow,
    /// `Slow`, while a machine that does not coordinate the cluster is replaced.
    LoseWorker,
    /// `Slow`, while the Raft leader is replaced.
    LoseLeader,
    /// One task that sleeps `size` times, and saves nothing.
    Long,
    /// `Long`, while the task's machine is paused.
    PauseWorker,
    /// A call to an actor whose machine is replaced, `size` milliseconds after the previous call.
    RecoverWorker,
    /// `RecoverWorker`, for an actor on the Raft leader.
    RecoverLeader,
}

impl Work {
    pub fn kills_leader(self) -> bool {
        matches!(self, Self::LoseLeader | Self::RecoverLeader)
    }

    pub fn is_recovery(self) -> bool {
        matches!(self, Self::RecoverWorker | Self::RecoverLeader)
    }
}

/// One timed piece of work.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Step {
    pub work: Work,
    pub size: u64,
}

/// What a contender reports for a step.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Record {
    pub seconds: f64,
    /// `None` if the system has reported that the actor is gone.
    pub result: Option<u64>,
}

impl Step {
    /// The result, computed without a cluster.
    pub fn expected(self) -> u64 {
        match self.work {
            Work::Tiny | Work::Slow | Work::LoseWorker | Work::LoseLeader => {
                checksum((0..self.size).map(|n| n * n))
            }
            Work::Rounds => {
                (0..self.size).fold(0, |state, _| checksum((0..PARTS).map(|part| advance(part, state))))
            }
            Work::Shuffle => checksum(
                (0..PARTS).map(|target| merge((0..PARTS).map(|source| block(source, target, self.size)))),
            ),
            Work::Long | Work::PauseWorker => self.size,
            Work::RecoverWorker | Work::RecoverLeader => COUNT,
        }
    }

    /// When a job loses its machine: after a third of its tasks, in the middle of the next ones.
    pub fn kill_after(self) -> Duration {
        TASK_TIME.mul_f64((self.size / MACHINES as u64 / 3) as f64 + 0.5)
    }

    /// When the machine of the long task is paused: after two thirds of that task.
    pub fn pause_after(self) -> Duration {
        TASK_TIME.mul_f64((self.size * 2 / 3) as f64)
    }
}

pub fn advance(part: u64, state: u64) -> u64 {
    (state * (part + 2) + 1) % MODULUS
}

/// Incompressible data, from the SplitMix64 generator.
pub fn block(source: u64, target: u64, words: u64) -> Vec<u8> {
    let first = (source * PARTS + target) * words;
    let words = (first..first + words).map(|n| {
        let x = n.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (x ^ (x >> 31)).to_le_bytes()
    });
    words.collect::<Vec<_>>().into_flattened()
}

pub fn merge(blocks: impl IntoIterator<Item = impl AsRef<[u8]>>) -> u64 {
    let add = |sum: u64, word: &[u8; 8]| sum.wrapping_add(u64::from_le_bytes(*word));
    blocks.into_iter().fold(0, |sum, block| block.as_ref().as_chunks().0.iter().fold(sum, add)) % MODULUS
}

/// Depends on the order of the results.
pub fn checksum(results: impl IntoIterator<Item = u64>) -> u64 {
    (1..).zip(results).fold(0, |sum, (place, result)| (sum + place * (result % MODULUS)) % MODULUS)
}
