//! Runs all parts, and writes the results page.

use std::path::{Path, PathBuf};
use std::{fs, io};

use benches::{Part, Samples, cache_directory, details, page};
use clap::{Args, ValueEnum};

use crate::remote::tells;
use crate::{checkpoints, commits, local, many, page_rank, remote, scale};

pub const ROUNDS: usize = 3;
pub const GRAPH_SCALE: u32 = 20;
pub const SUPERSTEPS: u64 = 100;
pub const STATE_MIB: usize = 1024;
pub const ACTORS: usize = 100_000;
pub const VOTERS: usize = 3;

#[derive(Args)]
pub struct Options {
    /// Number of runs of each contender in `local`.
    #[arg(long, default_value_t = ROUNDS)]
    rounds: usize,
    /// Number of runs of each contender in the other parts, except `scale`.
    #[arg(long, default_value_t = ROUNDS)]
    long_rounds: usize,
    /// Runs one round with smaller sizes.
    #[arg(long)]
    quick: bool,
    /// Also writes RESULTS.md into this directory. The samples of `jobs` and `python` must already be in the
    /// directory of `--save`, which then defaults to ~/.cache/standin/bench-samples.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

pub fn run(options: &Options, save: Option<&Path>) -> io::Result<()> {
    let Some(out) = &options.out else { return run_parts(options, save) };
    let samples = save.map(Path::to_owned).or_else(|| Some(cache_directory()?.join("bench-samples")));
    let samples = samples.ok_or_else(|| io::Error::other("there is no home directory; pass `--save`"))?;
    // Fail before the measurements if the page could not be rendered after them.
    Samples::load(&[Part::Jobs, Part::Python], &samples)?;
    run_parts(options, Some(&samples))?;
    render(&samples, out)
}

/// Reports each part as soon as it has finished, so that a later failure does not lose its samples.
fn run_parts(options: &Options, save: Option<&Path>) -> io::Result<()> {
    let (local_rounds, rounds) = if options.quick { (1, 1) } else { (options.rounds, options.long_rounds) };
    let (graph, mib, actors) =
        if options.quick { (17, 128, 10_000) } else { (GRAPH_SCALE, STATE_MIB, ACTORS) };
    report(&page_rank::part(rounds, graph, SUPERSTEPS)?, save)?;
    report(&checkpoints::part(rounds, mib)?, save)?;
    report(&many::part(rounds, actors)?, save)?;
    report(&remote::part(rounds, ValueEnum::value_variants())?, save)?;
    report(&tells::part(rounds)?, save)?;
    report(&local::part(local_rounds, ValueEnum::value_variants(), ValueEnum::value_variants())?, save)?;
    report(&commits::part(rounds, VOTERS)?, save)?;
    report(&scale::part(scale::ROUNDS, options.quick)?, save)
}

/// Prints the detailed table of a part, and saves its samples if a directory is given.
pub fn report(samples: &Samples, save: Option<&Path>) -> io::Result<()> {
    print!("{}", details(samples));
    save.map_or(Ok(()), |directory| samples.save(directory))
}

pub fn render(samples: &Path, out: &Path) -> io::Result<()> {
    let path = std::path::absolute(out.join("RESULTS.md"))?;
    fs::write(&path, page(samples)?)?;
    eprintln!("wrote {}", path.display());
    Ok(())
}
