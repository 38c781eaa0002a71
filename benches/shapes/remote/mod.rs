//! Messages between two processes over loopback, an actor behind them.

mod floor;
mod kameo;
mod ractor;
mod standin;
pub mod tells;

use std::ffi::OsString;
use std::future::Future;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use benches::measures::remote::{LARGE, LATENCY, SMALL, TAIL_LATENCY};
use benches::{Part, Sample, Samples, median, sample};
use clap::ValueEnum;
use tokio::runtime::{self, Handle};

use crate::common::{compare, fail, on_tokio};
use crate::quic::Packets;

const WARM_UP: usize = 1_000;
const SEQUENTIAL: usize = 8_000;
/// A throughput is the median of this many series.
const SERIES: usize = 3;
/// A series has a fixed duration, because the contenders' rates differ by a factor of 25.
const SERIES_TIME: Duration = Duration::from_millis(500);
/// The number of concurrent callers.
const CALLERS: u64 = 256;
const KIB: usize = 1024;

/// A transport for the asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Carrier {
    /// Bare quinn with mutual TLS: one stream, frames, one writer.
    Floor,
    /// The floor with standin's packet size and, like standin, a dedicated connection thread at each end.
    FloorApart,
    Standin,
    /// TCP without encryption.
    RactorCluster,
    /// QUIC through libp2p, with 1,024 streams.
    Kameo,
}

impl Carrier {
    /// How large the floor's packets may get.
    fn packets(self) -> Packets {
        match self {
            Self::FloorApart => Packets::Large,
            _ => Packets::Usual,
        }
    }

    /// Where the floor's connection runs.
    fn quic(self) -> Handle {
        if self != Self::FloorApart {
            return Handle::current();
        }
        let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.unwrap_or_else(fail);
        let quic = runtime.handle().clone();
        // As long as the process lives.
        std::mem::forget(runtime);
        quic
    }
}

/// An actor in the other process that adds up what it is sent.
trait Remote: Clone + Send + Sync + 'static {
    fn ask(&self, n: u64) -> impl Future<Output = u64> + Send;
    /// A long message; its length comes back.
    fn ask_long(&self, bytes: Vec<u8>) -> impl Future<Output = u64> + Send;
}

/// Serves until its standard input ends. What it prints first tells the other process where it is.
pub fn serve(carrier: Carrier, dir: &Path) {
    match carrier {
        Carrier::Floor | Carrier::FloorApart => on_tokio(floor::serve(dir, carrier)),
        Carrier::Standin => on_tokio(standin::serve(dir)),
        Carrier::RactorCluster => on_tokio(ractor::serve()),
        Carrier::Kameo => on_tokio(kameo::serve()),
    }
}

pub fn part(rounds: usize, contenders: &[Carrier]) -> io::Result<Samples> {
    let mut samples = Samples::new(Part::Remote, rounds, &[]);
    compare(&mut samples, contenders, &["one-remote"])?;
    Ok(samples)
}

/// Measures one carrier, with a second process of this program.
pub fn run(carrier: Carrier) -> Sample {
    let dir = tempfile::tempdir().unwrap_or_else(fail);
    match carrier {
        Carrier::Floor | Carrier::FloorApart => {
            on_tokio(async { measure(floor::connect(dir.path(), carrier).await).await })
        }
        Carrier::Standin => on_tokio(standin::run(dir.path())),
        Carrier::RactorCluster => on_tokio(async { measure(ractor::connect(dir.path()).await).await }),
        Carrier::Kameo => on_tokio(async { measure(kameo::connect(dir.path()).await).await }),
    }
}

async fn measure<R: Remote>(remote: R) -> Sample {
    let mut micros = Vec::new();
    for sum in 1..=WARM_UP + SEQUENTIAL {
        let begin = Instant::now();
        assert_eq!(remote.ask(1).await, sum as u64);
        micros.push(begin.elapsed().as_secs_f64() * 1e6);
    }
    let micros = &mut micros[WARM_UP..];
    micros.sort_by(f64::total_cmp);
    let small = throughput(&remote, |remote| async move { assert!(remote.ask(1).await > 0) }).await;
    let large = throughput(&remote, |remote| async move {
        assert_eq!(remote.ask_long(vec![7; KIB]).await, KIB as u64);
    });
    let (p50, p99) = (micros[SEQUENTIAL / 2], micros[SEQUENTIAL * 99 / 100]);
    sample([(LATENCY, p50), (TAIL_LATENCY, p99), (SMALL, small), (LARGE, large.await)])
}

/// Returns the asks per second of concurrent callers.
async fn throughput<R: Remote, F: Future<Output = ()> + Send>(
    remote: &R,
    ask: impl Fn(R) -> F + Copy + Send + 'static,
) -> f64 {
    let mut rates = Vec::new();
    for _ in 0..SERIES {
        let (begin, stop) = (Instant::now(), Arc::new(AtomicBool::new(false)));
        let callers = by_callers(|| {
            let (remote, stop) = (remote.clone(), stop.clone());
            async move {
                let mut asks = 0;
                while !stop.load(Ordering::Relaxed) {
                    ask(remote.clone()).await;
                    asks += 1;
                }
                asks
            }
        });
        let timer = async {
            tokio::time::sleep(SERIES_TIME).await;
            stop.store(true, Ordering::Relaxed);
        };
        let (asks, ()) = tokio::join!(callers, timer);
        rates.push(asks as f64 / begin.elapsed().as_secs_f64());
    }
    median(&rates)
}

/// Runs the callers concurrently, and returns the sum of their message counts.
async fn by_callers<F: Future<Output = u64> + Send + 'static>(caller: impl Fn() -> F) -> u64 {
    let mut messages = 0;
    for caller in (0..CALLERS).map(|_| tokio::spawn(caller())).collect::<Vec<_>>() {
        messages += caller.await.unwrap_or_else(fail);
    }
    messages
}

/// The other process. It ends with this one, which holds its standard input.
pub struct Server {
    /// What it said first.
    pub greeting: String,
    child: Child,
}

impl Server {
    /// Starts this program once more, with these arguments.
    pub fn start(args: impl IntoIterator<Item = OsString>) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap_or_else(fail));
        command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap_or_else(fail);
        let mut greeting = String::new();
        let stdout = child.stdout.take().expect("its output is piped");
        BufReader::new(stdout).read_line(&mut greeting).unwrap_or_else(fail);
        Self { greeting: greeting.trim().to_owned(), child }
    }

    /// Lets it end, and waits for that.
    pub fn end(mut self) {
        drop(self.child.stdin.take());
        self.child.wait().unwrap_or_else(fail);
    }
}

fn server(carrier: Carrier, dir: &Path) -> Server {
    Server::start(["serve".into(), crate::common::name(carrier).into(), dir.into()])
}

/// Asks over the bare link, one after the other.
pub struct BareLink(floor::Remote);

impl BareLink {
    pub async fn connect(dir: &Path) -> Self {
        Self(floor::connect(dir, Carrier::Floor).await)
    }

    pub async fn ask(&self) {
        self.0.ask(1).await;
    }
}

/// Tells the other process where this one is, and waits until that has gone.
pub async fn stand_by(greeting: impl std::fmt::Display) {
    println!("{greeting}");
    let end = tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new()));
    drop(end.await);
}
