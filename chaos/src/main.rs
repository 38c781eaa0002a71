//! Finds bugs before a user's ten-hour job does: whole clusters under faults, in simulated time or as real processes.

mod autoscale;
mod campaign;
mod canary;
mod combined_plan;
mod directed;
mod edits;
mod fault_length;
mod fleet;
mod heap;
mod hung_disk;
mod jobs_plan;
mod large_data;
mod liveness;
mod majority;
mod operator;
mod plan;
mod plan_file;
mod profile;
mod programs;
mod renew;
mod replay;
mod report;
mod run;
mod savepoints;
mod scenario;
mod shrink;
mod sim;
mod slow;
mod trace;
mod upgrade;
mod wall_clock;
mod work;

use clap::{Parser, Subcommand};
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use fleet::Terms;
use profile::Profile;

/// How the printed hints start this program.
const COMMAND: &str = "scripts/dev cargo run --bin chaos --";

#[derive(Parser)]
#[command(about = "Runs clusters under injected faults, and checks their invariants.")]
struct Cli {
    #[command(subcommand)]
    what: What,
    /// Shorten long faults to this many seconds, which saves CPU time. By default they last up to 15 minutes.
    #[arg(long, global = true, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    longest_fault: Option<u64>,
}

#[derive(Subcommand)]
enum What {
    /// Simulates many seeds, and stops at the first invariant violation.
    Sim {
        /// The range of seeds, as A..B. B is excluded.
        #[arg(long, value_parser = seeds, default_value = "0..100")]
        seeds: Range<u64>,
        /// How many seeds run concurrently.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        #[command(flatten)]
        drawn: Drawn,
        /// Start no more runs after this many minutes of real time.
        #[arg(long)]
        wall_minutes: Option<u64>,
        /// Continue after an invariant violation.
        #[arg(long)]
        keep_going: bool,
        /// Write an HTML report on all runs to this file.
        #[arg(long)]
        report: Option<PathBuf>,
    },
    /// Simulates identical unnamed machines that an autoscaler replaces. With a single seed, prints its trace.
    Autoscale {
        /// The range of seeds, as A..B. B is excluded.
        #[arg(long, value_parser = seeds, default_value = "0..100")]
        seeds: Range<u64>,
        /// How many seeds run concurrently.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
    },
    /// Simulates rolling upgrades and rollbacks of the library and the program. With a single seed, prints its trace.
    Upgrade(Seeds),
    /// Simulates the loss of 3 to 11 of 11 machines that have savepoints. With a single seed, prints its trace.
    Savepoints(Seeds),
    /// Simulates random programs under faults of every length. With a single seed, prints its trace.
    Programs(Seeds),
    /// Simulates random programs with full or slow disks, blocked links, hung tasks and a broken log.
    Stalls(Seeds),
    /// Simulates random programs with scopes that fail, and with branches that pause before they use a shared name.
    Scopes(Seeds),
    /// Simulates jobs that leave or fail while their savepoint store is slow or down, and continue on new machines.
    Departures(Seeds),
    /// Simulates a fixed program under faults that few seeds of `programs` and `stalls` have.
    Scripted(Seeds),
    /// Simulates fixed sequences of faults that need exact timing.
    Directed(Seeds),
    /// Simulates the loss of any minority of the disks, also during restarts, reboots and growth.
    Majority(Seeds),
    /// Simulates random programs that are interrupted, edited and resumed under faults.
    Edits(Seeds),
    /// Simulates a job with many values under faults and a scale-in, and checks its disk use.
    Data(Seeds),
    /// Simulates a job on machines that pause, sync slowly or are far away, and bounds the work that is wasted.
    Slow(Seeds),
    /// Injects each known bug in turn, and runs seeds until a check detects it.
    Canary {
        /// Inject only these bugs. Their plans are then used only with `--seeds 0`.
        #[arg(long)]
        only: Vec<String>,
        /// The maximum number of seeds to try for each bug.
        #[arg(long, default_value_t = 2000)]
        seeds: u64,
        /// Skip this many seeds first.
        #[arg(long, default_value_t = 0)]
        skip: u64,
        #[arg(long, default_value_t = 1)]
        minutes: u64,
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// The kinds of fault to inject.
        #[arg(long, default_value = "default")]
        profile: Profile,
    },
    /// Reduces the faults of a failing seed to a smaller plan that still violates the same invariant.
    Shrink {
        /// The seed to shrink.
        seed: u64,
        #[command(flatten)]
        drawn: Drawn,
        /// Inject this bug; see `canary`.
        #[arg(long)]
        mistake: Option<String>,
        /// How many simulations run concurrently.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// The approximate maximum number of runs.
        #[arg(long, default_value_t = 500)]
        tries: usize,
        /// Start no more runs after this many minutes of real time.
        #[arg(long, default_value_t = 15)]
        wall_minutes: u64,
        /// Write the reduced plan to this file, for `replay --plan`. The default is plan-SEED.json.
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// Checks that each plan named after an injected bug still detects it, and finds a new seed for those that do not.
    Renew {
        /// The directory that contains the plans, or a single plan.
        #[arg(default_value = "chaos/plans")]
        dir: PathBuf,
        /// The maximum number of seeds to try for each plan. With 0, plans are only checked.
        #[arg(long, default_value_t = 500)]
        seeds: u64,
        /// How many seeds run concurrently.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
    },
    /// Writes an HTML report on a run with real processes, from the files in its output directory.
    Report {
        /// The run's output directory. It contains events.jsonl, and history.jsonl if there were clients.
        dir: PathBuf,
        /// Write the HTML report to this file.
        #[arg(long)]
        out: PathBuf,
    },
    /// Explores every state of a small cluster, using the library's own protocol code.
    Model(chaos_model::Arguments),
    /// Kills, replaces, freezes and isolates real processes with real disks. Stops at the first invariant violation.
    Run(run::Options),
    /// Runs one peer for `chaos run`.
    #[command(hide = true)]
    Peer,
    /// Replays one seed, and prints its full trace.
    Replay {
        /// The seed to replay.
        #[arg(required_unless_present = "plan")]
        seed: Option<u64>,
        /// Replay this JSON plan from `shrink` instead of a seed. `-` means standard input.
        #[arg(long, conflicts_with_all = ["seed", "nodes", "minutes", "seconds", "profile"])]
        plan: Option<PathBuf>,
        #[command(flatten)]
        drawn: Drawn,
        /// Inject this bug; see `canary`.
        #[arg(long)]
        mistake: Option<String>,
        /// Print one JSON object at the end instead of the trace.
        #[arg(long)]
        json: bool,
        /// Write the clients' calls to this file, one JSON object per line.
        #[arg(long)]
        history: Option<PathBuf>,
        /// Write an HTML report on the run to this file.
        #[arg(long)]
        report: Option<PathBuf>,
    },
}

/// The runs of a scenario that needs no plan.
#[derive(clap::Args)]
struct Seeds {
    /// The range of seeds, as A..B. B is excluded.
    #[arg(long, value_parser = seeds, default_value = "0..100")]
    seeds: Range<u64>,
    /// How many seeds run concurrently.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Inject this bug; see `canary`.
    #[arg(long)]
    mistake: Option<String>,
}

/// The options from which a seed's plan is generated.
#[derive(clap::Args)]
struct Drawn {
    /// The number of peers. By default the seed determines it.
    #[arg(long)]
    nodes: Option<usize>,
    /// How long faults are injected, in simulated minutes.
    #[arg(long, default_value_t = 2)]
    minutes: u64,
    /// How long faults are injected, in simulated seconds. Short runs cover more fault mixes and recoveries per hour.
    #[arg(long, conflicts_with = "minutes")]
    seconds: Option<u64>,
    /// The kinds of fault to inject.
    #[arg(long, default_value = "default")]
    profile: Profile,
}

impl Drawn {
    fn terms(self, mistake: Option<String>) -> Terms {
        let seconds = self.seconds.unwrap_or(self.minutes * 60);
        Terms { seconds, nodes: self.nodes, mistake, profile: self.profile }
    }
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected A..B, such as 0..100")?;
    let number = |text: &str| text.parse::<u64>().map_err(|e| format!("{text}: {e}"));
    Ok(number(from)?..number(to)?)
}

fn main() -> ExitCode {
    // Thousands of crashes and lost packets are no news here.
    let filter = std::env::var("RUST_LOG").unwrap_or_else(|_| "off".into());
    let filter = tracing_subscriber::EnvFilter::new(filter);
    drop(
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_timer(trace::Elapsed)
            .with_ansi(false)
            .log_internal_errors(false)
            .with_writer(std::io::stderr)
            .try_init(),
    );
    let Cli { what, longest_fault } = Cli::parse();
    longest_fault.into_iter().for_each(fault_length::limit_to);
    match what {
        What::Sim { seeds, jobs, drawn, wall_minutes, keep_going, report } => {
            let wanted = campaign::Wanted { seeds, jobs, wall_minutes, keep_going, report };
            campaign::campaign(wanted, &drawn.terms(None))
        }
        What::Autoscale { seeds, jobs } => autoscale::SCENARIO.campaign(seeds, jobs, None),
        What::Upgrade(Seeds { seeds, jobs, mistake }) => {
            upgrade::SCENARIO.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Savepoints(Seeds { seeds, jobs, mistake }) => {
            savepoints::SCENARIO.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Programs(Seeds { seeds, jobs, mistake }) => {
            programs::SCENARIO.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Stalls(Seeds { seeds, jobs, mistake }) => {
            programs::STALLS.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Scopes(Seeds { seeds, jobs, mistake }) => {
            programs::SCOPES.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Departures(Seeds { seeds, jobs, mistake }) => {
            savepoints::DEPARTURES.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Scripted(Seeds { seeds, jobs, mistake }) => {
            programs::SCRIPTED.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Data(Seeds { seeds, jobs, mistake }) => {
            large_data::SCENARIO.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Edits(Seeds { seeds, jobs, mistake }) => {
            edits::SCENARIO.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Majority(Seeds { seeds, jobs, mistake }) => {
            majority::SCENARIO.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Slow(Seeds { seeds, jobs, mistake }) => {
            slow::SCENARIO.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Directed(Seeds { seeds, jobs, mistake }) => {
            directed::SCENARIO.campaign(seeds, jobs, mistake.as_deref())
        }
        What::Canary { only, seeds, skip, minutes, jobs, profile } => {
            let terms = Terms { seconds: minutes * 60, profile, ..Terms::default() };
            canary::catch_all(&only, &(skip..skip.saturating_add(seeds)), &terms, jobs)
        }
        What::Shrink { seed, drawn, mistake, jobs, tries, wall_minutes, out } => {
            let wall = Duration::from_secs(wall_minutes * 60);
            shrink::shrink(seed, &drawn.terms(mistake), shrink::Bounds { jobs, tries, wall }, out)
        }
        What::Renew { dir, seeds, jobs } => renew::renew(&dir, seeds, jobs),
        What::Model(arguments) => chaos_model::run(arguments),
        What::Run(options) => run::run(&options),
        What::Peer => run::peer(),
        What::Report { dir, out } => replay::page_of(&dir, &out),
        What::Replay { seed, plan, drawn, mistake, json, history, report } => {
            heap::tune();
            let (plan, command) = match plan {
                Some(path) => match plan_file::read(&path) {
                    Ok(plan) => (plan, shrink::command(&path, mistake.as_deref())),
                    Err(why) => {
                        eprintln!("{why}");
                        return ExitCode::from(2);
                    }
                },
                None => {
                    let seed = seed.unwrap_or_default();
                    let terms = drawn.terms(mistake.clone());
                    (terms.plan(seed), terms.command(seed))
                }
            };
            replay::replay(&plan, &replay::Wanted { mistake, json, history, report, command })
        }
    }
}
