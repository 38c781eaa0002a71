//! A tiny generator for tests and simulations: the same seed gives the same run on every machine.

use std::time::Duration;

/// SplitMix64 (Steele, Lea and Flood).
#[derive(Debug, Clone)]
#[cfg_attr(not(doc), doc(hidden))]
pub struct Prng(u64);

impl Prng {
    /// Creates a generator. The seed determines its sequence.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next pseudorandom number.
    pub fn any(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.any() % bound
    }

    /// True in `percent` of 100 cases.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// One of several; there must be one.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len() as u64) as usize]
    }

    /// Draws the length of a fault, from 10 ms to 15 minutes, with the same probability for each order of magnitude.
    /// Faults therefore end before and after every timeout. It uses only integers, so all platforms agree.
    pub fn fault_length(&mut self) -> Duration {
        const SHORTEST_MS: u64 = 10;
        const LONGEST_MS: u64 = 15 * 60 * 1000;
        const OCTAVES: u32 = (LONGEST_MS / SHORTEST_MS).ilog2() + 1;
        loop {
            // Rejection sampling: within an octave, a length is accepted with a probability proportional to 1 / length.
            let octave = SHORTEST_MS << self.below(OCTAVES.into());
            let length = octave + self.below(octave);
            if length <= LONGEST_MS && self.below(length) < octave {
                return Duration::from_millis(length);
            }
        }
    }
}
