//! Marks a runtime as a simulation, and holds the random numbers that follow from its seed.

use std::cell::RefCell;
use tokio::runtime::{Handle, Id, RuntimeFlavor};

use crate::util::prng::Prng;

thread_local! {
    /// The last simulation that was started on this thread.
    static SIMULATION: RefCell<Option<(Id, Prng)>> = const { RefCell::new(None) };
    /// The first panic of a library task in that simulation.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Makes the current runtime a simulation for the rest of its life, if it has a single thread.
///
/// A second call on the same runtime has no effect, so that two clusters with one seed still get different ids.
pub(crate) fn start(seed: u64) {
    let Ok(runtime) = Handle::try_current() else { return };
    if runtime.runtime_flavor() == RuntimeFlavor::CurrentThread && !is_running() {
        SIMULATION.set(Some((runtime.id(), Prng::new(seed))));
        PANIC.set(None);
    }
}

fn with_generator<T>(read: impl FnOnce(&mut Prng) -> T) -> Option<T> {
    let found = SIMULATION.try_with(|simulation| {
        let mut simulation = simulation.borrow_mut();
        let (runtime, random) = simulation.as_mut()?;
        (Handle::try_current().ok()?.id() == *runtime).then(|| read(random))
    });
    found.ok().flatten()
}

/// Whether the caller runs in a simulation.
pub(super) fn is_running() -> bool {
    with_generator(|_| ()).is_some()
}

/// Returns the simulation's next random number, or `None` outside a simulation.
pub(crate) fn draw() -> Option<u64> {
    with_generator(Prng::any)
}

pub(super) fn note_panic(why: &str) {
    if is_running() {
        PANIC.set(PANIC.take().or_else(|| Some(why.to_owned())));
    }
}

/// Fails the test if a library task has panicked. The cluster tolerates a failed peer, which would hide the bug.
pub(crate) fn propagate_panic() {
    if is_running()
        && !std::thread::panicking()
        && let Some(why) = PANIC.take()
    {
        std::panic::panic_any(why);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::runtime::Builder;

    #[test]
    fn only_the_runtime_of_a_simulation_draws_from_the_seed() {
        let runtime = || Builder::new_current_thread().build().unwrap();
        let simulate = || {
            start(7);
            let first = draw().unwrap();
            start(7);
            [first, draw().unwrap()]
        };
        let numbers = runtime().block_on(async { simulate() });
        assert_ne!(numbers[0], numbers[1]);
        assert_eq!(draw(), None);
        assert_eq!(runtime().block_on(async { draw() }), None);
        assert_eq!(runtime().block_on(async { simulate() }), numbers);
        Builder::new_multi_thread().worker_threads(1).build().unwrap().block_on(async {
            start(7);
            assert_eq!(draw(), None);
        });
    }
}
