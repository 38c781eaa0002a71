//! Where a test's clusters run. By default it is a simulation: one thread, and a clock that jumps from one event to the
//! next. With `STANDIN_REAL=1` in the environment it is QUIC, mutual TLS, RocksDB and the time that all that takes.
//!
//! A test that needs real parts is a plain `#[tokio::test]`: its clusters are real in any case.

use futures_util::future::LocalBoxFuture;
use standin::Builder;
use standin::testing::{Cluster, World};
use std::any::type_name;
use std::cell::{Cell, OnceCell};
use std::time::Duration;
use tokio::runtime::{self, Runtime};
use tokio::time::Instant;

use crate::support::logs;

/// How much longer than in a simulation a step may take on real parts. It is well below the 30 s after which a call
/// times out, so a step that only completes through a timeout still fails.
const REAL_SLACK: Duration = Duration::from_secs(10);

tokio::task_local! {
    /// The seed of a simulated test's next cluster.
    static SEED: Cell<u64>;
}

/// Whether the test that asks is simulated: ask from the test itself, not from a task of its own.
pub fn is_simulated() -> bool {
    SEED.try_with(|_| ()).is_ok()
}

/// Whether `make test-real` runs the tests: clusters that may be real then are.
///
/// A test that never asks does the same under both commands. `scripts/test` learns from the directory in
/// `STANDIN_TEST_RECORD` which tests have asked, so that CI runs only those twice.
fn is_real() -> bool {
    let variables = ["STANDIN_TEST_RECORD", "NEXTEST_BINARY_ID", "NEXTEST_TEST_NAME"].map(std::env::var);
    if let [Ok(directory), Ok(binary), Ok(test)] = variables {
        std::fs::File::create(format!("{directory}/{binary} {test}")).unwrap();
    }
    std::env::var_os("STANDIN_REAL").is_some_and(|real| real == "1")
}

/// Lets chance on this thread follow from a test's name, and from `STANDIN_SEED`: with another number there, all
/// simulated tests see other elections, lost packets and orders of events.
pub fn seed_from_name(test: &str) -> u64 {
    let chosen = std::env::var("STANDIN_SEED").ok();
    let chosen: u64 = chosen.map_or(0, |seed| seed.parse().expect("STANDIN_SEED is a number"));
    let seed = test.bytes().fold(chosen, |seed, byte| seed.wrapping_mul(31).wrapping_add(byte.into()));
    chaos_entropy::seed_thread(seed);
    seed
}

/// How often to repeat what differs each time: a few times, or more often in `make test-long-repetitions`.
pub fn repeated(everyday: u64, thorough: u64) -> u64 {
    if std::env::var_os("STANDIN_THOROUGH").is_some() { thorough } else { everyday }
}

/// Like [`repeated`], but `make test-real` also uses the larger count. It is for tests that then simulate nothing.
pub fn repeated_on_real_parts(everyday: u64, thorough: u64) -> u64 {
    if is_real() { thorough } else { repeated(everyday, thorough) }
}

/// Runs a test, whose clusters are from [`start`].
pub fn on_either_ground(test: impl Future<Output = ()>) {
    if is_real() {
        on_real_ground(Box::pin(test));
    } else {
        on_simulated_ground(test);
    }
}

fn on_real_ground(test: LocalBoxFuture<'_, ()>) {
    runtime::Builder::new_multi_thread().enable_all().build().unwrap().block_on(test);
}

/// The same for one that has a twin on real parts.
pub fn on_simulated_ground<T: Future<Output = ()>>(test: T) {
    Simulation::default().play(test);
}

/// A simulation that stands still between its parts.
#[derive(Default)]
pub struct Simulation(OnceCell<Runtime>);

impl Simulation {
    pub fn play<T: Future>(&self, part: T) -> T::Output {
        // The type's name holds the test's: so tests differ, and each goes the same way every time.
        // The prefix keeps the seeds with which the tests were written.
        let seed = seed_from_name(&format!("it::{}", type_name::<T>()));
        self.play_boxed(seed, Box::pin(part))
    }

    /// Tests share this function, so that the runtime is not compiled again for each of them.
    fn play_boxed<R>(&self, seed: u64, part: LocalBoxFuture<'_, R>) -> R {
        // On Linux this is for this thread alone. Beside it run tests on real parts, whose time does not stand still.
        _ = rustix::process::setpriority_process(None, 10);
        // It draws random numbers, too.
        let runtime =
            || runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        self.0.get_or_init(runtime).block_on(SEED.scope(Cell::new(seed), part))
    }
}

/// How often to do what differs each time in a simulation; on real parts once has to do.
pub fn times(simulated: usize) -> usize {
    if is_simulated() { simulated } else { 1 }
}

/// Fails if something took longer than `most`. Real parts share their machine with other tests, so they get
/// `REAL_SLACK` in addition.
pub fn took_at_most(most: Duration, since: Instant, what: &str) {
    let most = if is_simulated() { most } else { most + REAL_SLACK };
    let took = since.elapsed();
    println!("{what} took {took:?}");
    assert!(took <= most, "{what} took {took:?}, and may take {most:?}");
}

/// A cluster of `n` on the test's own ground, where all is well and all vote that are to.
pub async fn start(n: usize, setup: impl Fn(Builder) -> Builder + Send + Sync + 'static) -> Cluster {
    logs();
    let cluster = match SEED.try_with(|seed| seed.replace(seed.get().wrapping_add(1))) {
        Ok(seed) => Cluster::simulated(World::new(seed), n, setup).await,
        Err(_) => Cluster::start(n, setup).await,
    };
    let cluster = cluster.unwrap();
    cluster.everything_lives_again().await.unwrap();
    cluster
}
