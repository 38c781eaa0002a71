//! A tiny generator for tests and simulations: the same seed gives the same run on every machine.

/// SplitMix64 (Steele, Lea and Flood).
#[derive(Debug, Clone)]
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
}
