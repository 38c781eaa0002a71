//! Random numbers that influence the course of a run, such as nonces and election timeouts.
//!
//! They come from the operating system, except on the runtime of a simulation, where they follow from its seed. Keys
//! and tokens never come from here.

use std::hash::{BuildHasher, RandomState};

/// Fills `bytes` with random values.
pub(crate) fn fill(bytes: &mut [u8]) -> Result<(), getrandom::Error> {
    let is_seeded = bytes.chunks_mut(8).all(|part| {
        seeded().map(|number| part.copy_from_slice(&number.to_le_bytes()[..part.len()])).is_some()
    });
    if is_seeded { Ok(()) } else { getrandom::fill(bytes) }
}

/// Returns a random number.
pub(crate) fn u64() -> Result<u64, getrandom::Error> {
    seeded().map_or_else(getrandom::u64, Ok)
}

/// Returns a random number without a system call that could fail. Each `RandomState` has its own secret key.
pub(crate) fn unique() -> u64 {
    seeded().unwrap_or_else(|| RandomState::new().hash_one(()))
}

/// Returns the next number of the caller's simulation, or `None` outside a simulation.
fn seeded() -> Option<u64> {
    #[cfg(feature = "testing")]
    return crate::task::simulation::draw();
    #[cfg(not(feature = "testing"))]
    None
}
