//! Durable commits: entries that a majority of disks has, one at a time and many at once.

mod etcd;
mod floor;
mod standin;

use std::future::Future;
use std::io;
use std::time::{Duration, Instant};

use benches::measures::commits::{IN_FLIGHT_1, IN_FLIGHT_64, IN_FLIGHT_1024};
use benches::{Parameter, Part, Sample, Samples, sample};
use clap::ValueEnum;

use crate::common::{compare, fail, on_tokio};

/// What is written, in bytes.
const VALUE: usize = 256;
const WARM_UP: Duration = Duration::from_millis(500);
const TIME: Duration = Duration::from_millis(1500);

/// Who commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Log {
    /// One synced write, and one round trip between two processes over bare quinn.
    Floor,
    /// A process for each peer, and the writers in the one that leads.
    Standin,
    /// The same with the writers in one that follows.
    StandinFollower,
    /// Three processes, and the writers in a fourth.
    Etcd,
}

/// Where entries are committed.
trait Commits: Clone + Send + Sync + 'static {
    /// Returns when one more is.
    fn commit(&self, number: u64) -> impl Future<Output = ()> + Send;
}

/// Measures all contenders. etcd is skipped if it is not installed.
pub fn part(rounds: usize, voters: usize) -> io::Result<Samples> {
    let mut samples = Samples::new(Part::Commits, rounds, &[(Parameter::Voters, voters as u64)]);
    let mut contenders = vec![Log::Floor, Log::Standin, Log::StandinFollower];
    contenders.extend(etcd::is_installed().then_some(Log::Etcd));
    compare(&mut samples, &contenders, &["one-commits", &voters.to_string()])?;
    Ok(samples)
}

/// Runs one contender once.
pub fn run(log: Log, voters: usize) -> Sample {
    let dir = tempfile::tempdir().unwrap_or_else(fail);
    match log {
        Log::Floor => on_tokio(floor::run(dir.path())),
        Log::Standin => on_tokio(standin::processes(dir.path(), voters, true)),
        Log::StandinFollower => on_tokio(standin::processes(dir.path(), voters, false)),
        Log::Etcd => on_tokio(etcd::run(dir.path(), voters)),
    }
}

async fn measure(log: impl Commits) -> Sample {
    in_flight(&log, 16, WARM_UP).await;
    sample([
        (IN_FLIGHT_1, in_flight(&log, 1, TIME).await),
        (IN_FLIGHT_64, in_flight(&log, 64, TIME).await),
        (IN_FLIGHT_1024, in_flight(&log, 1024, TIME).await),
    ])
}

/// Returns the commits per second of concurrent writers, each of which commits one entry at a time.
async fn in_flight(log: &impl Commits, writers: u64, time: Duration) -> f64 {
    let begin = Instant::now();
    let writer = |first: u64| {
        let log = log.clone();
        tokio::spawn(async move {
            let mut commits = 0;
            while begin.elapsed() < time {
                log.commit(first + commits * writers).await;
                commits += 1;
            }
            commits
        })
    };
    let mut commits = 0;
    for writer in (0..writers).map(writer).collect::<Vec<_>>() {
        commits += writer.await.unwrap_or_else(fail);
    }
    commits as f64 / begin.elapsed().as_secs_f64()
}
