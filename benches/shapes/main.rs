//! All benchmarks except whole jobs, and the results page: `cargo bench --bench shapes -- --help`.

mod all;
mod checkpoints;
mod commits;
mod common;
mod local;
mod many;
mod ours;
mod page_rank;
mod quic;
mod remote;
mod scale;
mod tls;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use benches::Sample;
use clap::{Args, Parser, Subcommand, ValueEnum};

use all::{ACTORS, GRAPH_SCALE, ROUNDS, STATE_MIB, SUPERSTEPS, VOTERS, report};
use common::on_tokio;
use remote::tells::{self, Tell};

#[derive(Parser)]
#[command(about = "Compares standin with other libraries, and with the same work on bare tokio and quinn.")]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Saves the raw samples as DIR/<part>.json, for `render`. Use a directory outside the repository.
    #[arg(long, global = true, value_name = "DIR")]
    save: Option<PathBuf>,
    /// `cargo bench` passes this flag.
    #[arg(long, hide = true, global = true)]
    bench: bool,
}

#[derive(Args)]
struct Rounds {
    /// Number of runs of each contender.
    #[arg(long, default_value_t = ROUNDS)]
    rounds: usize,
}

#[derive(Subcommand)]
enum Command {
    /// Runs all parts below. Whole jobs and recovery are a separate program: `make bench-jobs`.
    All(all::Options),
    /// Measures PageRank on bare tasks, without checkpoints, with checkpoints and with reliable messages.
    #[command(alias = "premium")]
    Pagerank {
        #[command(flatten)]
        rounds: Rounds,
        /// The graph has 2^SCALE nodes.
        #[arg(long, default_value_t = GRAPH_SCALE)]
        scale: u32,
        /// Number of supersteps in each run.
        #[arg(long, default_value_t = SUPERSTEPS)]
        supersteps: u64,
    },
    /// Measures how fast a large state is saved and restored, and the peak memory of its host.
    Checkpoints {
        #[command(flatten)]
        rounds: Rounds,
        /// Size of the state, in MiB.
        #[arg(long, default_value_t = STATE_MIB)]
        mib: usize,
    },
    /// Measures how fast many small actors are created, saved and restored.
    Many {
        #[command(flatten)]
        rounds: Rounds,
        /// Number of actors.
        #[arg(long, default_value_t = ACTORS)]
        actors: usize,
    },
    /// Measures asks between two processes.
    Remote {
        #[command(flatten)]
        rounds: Rounds,
        /// Runs only these contenders.
        #[arg(long)]
        contender: Vec<remote::Carrier>,
    },
    /// Measures plain and reliable one-way messages between two processes.
    Tells(Rounds),
    /// Measures messages within one process.
    Local {
        #[command(flatten)]
        rounds: Rounds,
        /// Runs only these workloads.
        #[arg(long)]
        shape: Vec<local::Shape>,
        /// Runs only these contenders.
        #[arg(long)]
        contender: Vec<local::Contender>,
    },
    /// Measures durable commits to the Raft log, beside etcd.
    Commits {
        #[command(flatten)]
        rounds: Rounds,
        /// Numbers of voters. `--save` keeps the samples of the last one.
        #[arg(long, value_delimiter = ',', default_values_t = [VOTERS])]
        voters: Vec<usize>,
    },
    /// Measures how costs grow with the number of peers and actors, in simulation.
    #[command(alias = "growth")]
    Scale {
        /// Number of runs of each size.
        #[arg(long, default_value_t = scale::ROUNDS)]
        rounds: usize,
        /// Alias of `--save`.
        #[arg(long, hide = true)]
        out: Option<PathBuf>,
    },
    /// Writes RESULTS.md from the saved samples of all parts, including `jobs`.
    Render {
        /// The directory that was passed to `--save`.
        samples: PathBuf,
        /// The directory for RESULTS.md.
        #[arg(long, value_name = "DIR", default_value = ".")]
        out: PathBuf,
    },
    #[command(flatten)]
    Child(Child),
}

/// The processes that this program starts: one run of one contender, or a server for such a run.
#[derive(Subcommand)]
enum Child {
    #[command(hide = true, alias = "one-premium")]
    OnePagerank { scale: u32, supersteps: u64, contender: page_rank::Contender },
    #[command(hide = true)]
    OneCheckpoint { mib: usize, keeper: checkpoints::Keeper },
    #[command(hide = true)]
    OneMany { actors: usize, work: many::Work },
    #[command(hide = true)]
    OneRemote { contender: remote::Carrier },
    #[command(hide = true)]
    OneTell { how: Tell },
    #[command(hide = true)]
    OneLocal { shape: local::Shape, contender: local::Contender },
    #[command(hide = true)]
    OneCommits { voters: usize, log: commits::Log },
    #[command(hide = true)]
    OneScalePeers { peers: usize },
    #[command(hide = true)]
    OneScaleActors { actors: u64 },
    #[command(hide = true)]
    Worker(pagerank::cli::WorkerArgs),
    #[command(hide = true)]
    Serve { contender: remote::Carrier, dir: PathBuf },
    #[command(hide = true)]
    ServeTells { dir: PathBuf },
    #[command(hide = true)]
    ServeCommits(ours::Member),
    #[command(hide = true)]
    ServeCopies(ours::Member),
}

fn main() -> ExitCode {
    let Err(error) = run(Cli::parse()) else { return ExitCode::SUCCESS };
    eprintln!("shapes: {error}");
    ExitCode::FAILURE
}

fn run(Cli { command, save, .. }: Cli) -> io::Result<()> {
    let save = save.as_deref();
    let samples = match command {
        Command::Pagerank { rounds, scale, supersteps } => page_rank::part(rounds.rounds, scale, supersteps),
        Command::Checkpoints { rounds, mib } => checkpoints::part(rounds.rounds, mib),
        Command::Many { rounds, actors } => many::part(rounds.rounds, actors),
        Command::Remote { rounds, contender } => remote::part(rounds.rounds, &or_all(contender)),
        Command::Tells(Rounds { rounds }) => tells::part(rounds),
        Command::Local { rounds, shape, contender } => {
            local::part(rounds.rounds, &or_all(shape), &or_all(contender))
        }
        Command::Commits { rounds, voters } => {
            return voters
                .iter()
                .try_for_each(|voters| report(&commits::part(rounds.rounds, *voters)?, save));
        }
        Command::Scale { rounds, out } => {
            return report(&scale::part(rounds, false)?, save.or(out.as_deref()));
        }
        Command::All(options) => return all::run(&options, save),
        Command::Render { samples, out } => return all::render(&samples, &out),
        Command::Child(child) => return run_child(child),
    };
    report(&samples?, save)
}

fn run_child(child: Child) -> io::Result<()> {
    match child {
        Child::OnePagerank { scale, supersteps, contender } => {
            print(&page_rank::run(contender, scale, supersteps))?;
        }
        Child::OneCheckpoint { mib, keeper } => print(&checkpoints::run(keeper, mib))?,
        Child::OneMany { actors, work } => print(&many::run(work, actors))?,
        Child::OneRemote { contender } => print(&remote::run(contender))?,
        Child::OneTell { how } => print(&tells::run(how))?,
        Child::OneLocal { shape, contender } => print(&local::run(shape, contender))?,
        Child::OneCommits { voters, log } => print(&commits::run(log, voters))?,
        Child::OneScalePeers { peers } => print(&scale::peers::run(peers))?,
        Child::OneScaleActors { actors } => print(&scale::actors::run(actors))?,
        Child::Worker(args) => on_tokio(pagerank::work(args)).map_err(io::Error::other)?,
        Child::Serve { contender, dir } => remote::serve(contender, &dir),
        Child::ServeTells { dir } => tells::serve(&dir),
        Child::ServeCommits(member) => on_tokio(member.serve(|peer| peer)),
        Child::ServeCopies(member) => on_tokio(member.serve(checkpoints::with_blobs)),
    }
    Ok(())
}

fn or_all<T: ValueEnum>(some: Vec<T>) -> Vec<T> {
    if some.is_empty() { T::value_variants().to_vec() } else { some }
}

fn print(sample: &Sample) -> io::Result<()> {
    println!("{}", serde_json::to_string(sample)?);
    Ok(())
}
