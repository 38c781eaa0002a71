//! Whole jobs and recovery on standin, Ray and Dask: `make bench-jobs`. `benches/README.md` describes the method.

mod contender;
mod driver;
mod peer;
mod python;
mod results;
mod work;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use benches::{Parameter, Part, Samples, details};
use clap::{Parser, Subcommand, ValueEnum};
use standin::job::Settings;

use contender::{Contender, require_isolation};
use python::PythonSizes;
use work::{PARTS, Step, Work};

type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Parser)]
#[command(about = "Runs the same jobs on standin, Ray and Dask, kills machines, and prints a table.")]
struct Cli {
    /// Runs smaller jobs, and each only once.
    #[arg(long)]
    quick: bool,
    /// Runs everything once and tiny, to check that it works. The times are meaningless.
    #[arg(long, conflicts_with = "quick")]
    smoke: bool,
    /// Runs only these systems.
    #[arg(long, value_delimiter = ',')]
    contender: Vec<Contender>,
    /// Compares Python jobs on one machine instead, with this wheel.
    #[arg(long, value_name = "WHEEL", conflicts_with = "contender")]
    python: Option<PathBuf>,
    /// Saves the raw samples in this directory, for the results page. Use a directory outside the repository.
    #[arg(long, value_name = "DIR")]
    save: Option<PathBuf>,
    #[command(subcommand)]
    role: Option<Role>,
}

/// The processes that this program starts.
#[derive(Subcommand)]
enum Role {
    #[command(hide = true)]
    Drive { steps: String, records: PathBuf },
    #[command(hide = true)]
    Peer(Box<Settings>),
}

struct Sizes {
    turns: usize,
    /// The time after which one run of one contender fails.
    timeout: Duration,
    tiny_tasks: u64,
    rounds: u64,
    block_words: u64,
    slow_tasks: u64,
    long_steps: u64,
    our_kills: u64,
    /// Fewer, because Ray needs many seconds for each.
    their_kills: u64,
}

impl Sizes {
    const FULL: Self = Self {
        turns: 3,
        timeout: Duration::from_secs(600),
        tiny_tasks: 5000,
        rounds: 100,
        block_words: 1 << 19,
        slow_tasks: 120,
        long_steps: 90,
        our_kills: 20,
        their_kills: 3,
    };
    const QUICK: Self = Self { turns: 1, tiny_tasks: 2000, their_kills: 2, ..Self::FULL };
    const SMOKE: Self = Self {
        timeout: Duration::from_secs(180),
        tiny_tasks: 50,
        rounds: 5,
        block_words: 1 << 12,
        slow_tasks: 30,
        long_steps: 30,
        our_kills: 2,
        their_kills: 1,
        ..Self::QUICK
    };

    fn parameters(&self) -> [(Parameter, u64); 4] {
        [
            (Parameter::TinyTasks, self.tiny_tasks),
            (Parameter::JobRounds, self.rounds),
            (Parameter::ShuffleMib, (self.block_words * 8 * PARTS * PARTS) >> 20),
            (Parameter::SlowTasks, self.slow_tasks),
        ]
    }

    /// The shuffle warms up at its full size, so that the measured one does not pay for the first use of the memory.
    fn jobs(&self) -> Vec<Planned> {
        vec![
            warm_up(Work::Tiny, self.tiny_tasks.div_ceil(10)),
            counted(Work::Tiny, self.tiny_tasks),
            warm_up(Work::Rounds, self.rounds.div_ceil(10)),
            counted(Work::Rounds, self.rounds),
            warm_up(Work::Shuffle, self.block_words),
            counted(Work::Shuffle, self.block_words),
        ]
    }

    /// These need a cluster of their own, or a replacement would also recover the results of the other jobs.
    fn losses(&self) -> Vec<Planned> {
        vec![
            warm_up(Work::Slow, self.slow_tasks.div_ceil(10)),
            counted(Work::Slow, self.slow_tasks),
            counted(Work::LoseWorker, self.slow_tasks),
            counted(Work::LoseLeader, self.slow_tasks),
        ]
    }

    /// These need a cluster of their own, because a pause makes standin wait longer for a machine that is lost later.
    fn pauses(&self) -> Vec<Planned> {
        vec![
            warm_up(Work::Long, 1),
            counted(Work::Long, self.long_steps),
            counted(Work::PauseWorker, self.long_steps),
        ]
    }

    /// The pause before the kill varies, so that kills do not always fall on the same moment between heartbeats.
    fn recoveries(&self, contender: Contender) -> Vec<Planned> {
        let kills = if contender == Contender::Standin { self.our_kills } else { self.their_kills };
        let pauses = (0..kills).map(|kill| kill * 500 / kills);
        pauses
            .flat_map(|pause| [Work::RecoverWorker, Work::RecoverLeader].map(|work| counted(work, pause)))
            .collect()
    }
}

struct Planned {
    step: Step,
    is_counted: bool,
}

fn warm_up(work: Work, size: u64) -> Planned {
    Planned { step: Step { work, size }, is_counted: false }
}

fn counted(work: Work, size: u64) -> Planned {
    Planned { step: Step { work, size }, is_counted: true }
}

/// Adds one run to the samples. A failure is counted, and does not stop the other runs.
async fn measure(samples: &mut Samples, contender: Contender, mut plan: Vec<Planned>, timeout: Duration) {
    plan.retain(|planned| contender == Contender::Standin || !planned.step.work.kills_leader());
    let steps: Vec<Step> = plan.iter().map(|planned| planned.step).collect();
    let started = Instant::now();
    match contender.run(&steps, timeout).await {
        Ok(records) => {
            eprintln!("  {contender} took {:.0?}", started.elapsed());
            let records = plan.iter().zip(records).filter(|(planned, _)| planned.is_counted);
            let records = records.map(|(planned, record)| (planned.step.work, record));
            results::add(samples, &contender.to_string(), records);
        }
        Err(error) => {
            eprintln!("  {contender} failed: {error}");
            *samples.parameters.entry(Parameter::FailedRuns).or_default() += 1;
        }
    }
}

async fn compare(cli: &Cli) -> Fallible<()> {
    let sizes = match (cli.quick, cli.smoke) {
        (true, _) => Sizes::QUICK,
        (_, true) => Sizes::SMOKE,
        _ => Sizes::FULL,
    };
    let mut samples = Samples::new(Part::Jobs, sizes.turns, &sizes.parameters());
    let mut contenders = Vec::new();
    let is_wanted = |contender: &&Contender| cli.contender.is_empty() || cli.contender.contains(contender);
    for &contender in Contender::value_variants().iter().filter(is_wanted) {
        let Some(version) = contender.installed() else {
            eprintln!("{contender} is skipped because it is not installed; run scripts/ray-and-dask");
            continue;
        };
        samples.versions.extend((contender != Contender::Standin).then_some(version));
        contenders.push(contender);
    }

    eprintln!("recovery");
    for &contender in &contenders {
        measure(&mut samples, contender, sizes.recoveries(contender), sizes.timeout).await;
    }
    for turn in 1..=sizes.turns {
        eprintln!("jobs, turn {turn}");
        for plan in [Sizes::jobs, Sizes::losses, Sizes::pauses] {
            for &contender in &contenders {
                measure(&mut samples, contender, plan(&sizes), sizes.timeout).await;
            }
        }
    }

    println!("{}\nThe Ray and Dask tasks are written in Python.", details(&samples));
    if let Some(directory) = &cli.save {
        samples.save(directory)?;
    }
    if samples.parameters.contains_key(&Parameter::FailedRuns) {
        return Err("some runs have failed, so the samples are incomplete".into());
    }
    Ok(())
}

async fn compare_python(cli: &Cli, wheel: &Path) -> Fallible<()> {
    let sizes = match (cli.quick, cli.smoke) {
        (true, _) => PythonSizes { turns: 1, tiny_tasks: 2000, candidates: 6 },
        (_, true) => PythonSizes { turns: 1, tiny_tasks: 50, candidates: 1 },
        _ => PythonSizes { turns: 3, tiny_tasks: 10_000, candidates: 28 },
    };
    let samples = python::compare(wheel, &sizes).await?;
    print!("{}", details(&samples));
    Ok(cli.save.as_ref().map_or(Ok(()), |directory| samples.save(directory))?)
}

async fn run(mut cli: Cli) -> Fallible<()> {
    if let Some(wheel) = &cli.python {
        return compare_python(&cli, wheel).await;
    }
    let Some(role) = cli.role.take() else { return compare(&cli).await };
    require_isolation()?;
    match role {
        Role::Drive { steps, records } => {
            driver::drive(&serde_json::from_str::<Vec<_>>(&steps)?, &records).await
        }
        Role::Peer(settings) => peer::serve(*settings).await,
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = run(Cli::parse()).await else { return ExitCode::SUCCESS };
    eprintln!("jobs: {error}");
    ExitCode::FAILURE
}
