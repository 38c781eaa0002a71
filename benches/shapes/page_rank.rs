//! The cost of distribution and fault tolerance to a whole job: PageRank on a large graph.

use std::io;

use benches::measures::pagerank::{CPU, SENT, WALL};
use benches::{Parameter, Part, Sample, Samples, sample};
use clap::{Parser, ValueEnum};
use pagerank::cli::Cli;

use crate::common::{compare, fail, on_tokio};

/// A variant of the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Contender {
    /// Bare tokio: one task per partition in one process, connected by channels.
    Floor,
    /// Actors in three processes, with plain messages and no checkpoints.
    NoCheckpoints,
    /// Plain messages, and a checkpoint every second.
    Standin,
    /// Reliable messages, and continuous checkpoints.
    Reliable,
}

/// The key of a digest of the ranks, which must be the same in all runs.
const RANKS: &str = "ranks";
const PARTITIONS: usize = 6;
/// The number of supersteps per topic. The ranks would start to converge after twice as many.
const TOPIC: u64 = 10;

/// Measures all variants, and fails if their ranks differ.
pub fn part(rounds: usize, scale: u32, supersteps: u64) -> io::Result<Samples> {
    let sizes = [(Parameter::Nodes, 2_u64.saturating_pow(scale)), (Parameter::Supersteps, supersteps)];
    let mut samples = Samples::new(Part::Pagerank, rounds, &sizes);
    let args = ["one-pagerank", &scale.to_string(), &supersteps.to_string()];
    compare(&mut samples, Contender::value_variants(), &args)?;
    let ranks = samples.figures.remove(RANKS).unwrap_or_default();
    let digests = Vec::from_iter(ranks.values().flat_map(|digests| &digests.0));
    if digests.windows(2).any(|pair| pair[0] != pair[1]) {
        return Err(io::Error::other(format!("the variants computed different ranks: {ranks:?}")));
    }
    Ok(samples)
}

/// Runs one variant once.
pub fn run(contender: Contender, scale: u32, supersteps: u64) -> Sample {
    let checkpoints = match contender {
        Contender::Floor | Contender::NoCheckpoints => "off",
        Contender::Standin => "every-second",
        Contender::Reliable => "reliable",
    };
    let flags = format!(
        "pagerank --rmat {scale} --topic-every {TOPIC} --iterations {supersteps} --partitions {PARTITIONS} --peers 3 \
         --unchecked --json --deadline 900 --checkpoints {checkpoints}"
    );
    let job = Cli::try_parse_from(flags.split_whitespace()).unwrap_or_else(fail).run;
    let (digest, took, cpu, sent) = if contender == Contender::Floor {
        let outcome = on_tokio(pagerank::bare::run(&job)).unwrap_or_else(fail);
        (outcome.digest, outcome.took.as_secs_f64(), outcome.cpu_s, 0.0)
    } else {
        let summary = on_tokio(pagerank::lead(&job)).unwrap_or_else(fail);
        (summary.digest, summary.steps_s, summary.steps_cpu_s, summary.steps_loopback_bytes)
    };
    let each = |total: f64| total / supersteps as f64;
    let mut sample = sample([(WALL, each(took * 1e3)), (CPU, each(cpu * 1e3)), (SENT, each(sent / 1e6))]);
    // An `f64` represents these 48 bits exactly, and they are enough to detect a difference.
    let ranks = digest.get(..12).and_then(|digits| u64::from_str_radix(digits, 16).ok());
    sample.insert(RANKS.to_owned(), ranks.expect("a digest has 64 digits") as f64);
    sample
}
