//! Runs the seeds of a self-contained simulation, which draws its own faults and needs no plan.

use futures_util::future::LocalBoxFuture;
use std::collections::BTreeMap;
use std::ops::Range;
use std::process::{Command, ExitCode};
use std::sync::{Mutex, PoisonError};

use crate::COMMAND;
use crate::trace::Trace;

/// The text of an error starts with the name of the violated invariant.
pub type Checked<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Starts each line that names a situation that a run has covered.
pub const COVERED: &str = "covered: ";
const VIOLATION: &str = "VIOLATION ";
const STACK_BYTES: usize = 16 << 20;

pub struct Scenario {
    /// The subcommand that runs it.
    pub command: &'static str,
    pub play: fn(u64, Trace) -> LocalBoxFuture<'static, Checked>,
}

/// The situations that a seed has covered, or its violation.
type Verdict = Result<Vec<String>, String>;

impl Scenario {
    /// Runs the seeds, each in its own process so that it is reproducible. A single seed prints its trace.
    pub fn campaign(&self, seeds: Range<u64>, jobs: usize, mistake: Option<&str>) -> ExitCode {
        if let Some(name) = mistake.filter(|name| standin::canary::named(name).is_none()) {
            eprintln!("there is no mistake {name}");
            return ExitCode::from(2);
        }
        if seeds.end.checked_sub(seeds.start) == Some(1) {
            return self.run(seeds.start, mistake);
        }
        let mut totals = BTreeMap::<String, u64>::new();
        self.run_children(seeds, jobs, mistake, |seed, verdict| {
            let (mut situations, outcome) = match verdict {
                Ok(covered) => (covered, "seeds passed"),
                Err(why) => {
                    let arguments = self.arguments(seed, mistake).join(" ");
                    println!("seed {seed}: {why}\n  replay: {COMMAND} {arguments}");
                    (vec![], "seeds failed")
                }
            };
            situations.push(outcome.into());
            situations.into_iter().for_each(|situation| *totals.entry(situation).or_default() += 1);
            true
        });
        totals.iter().for_each(|(situation, count)| println!("{count:>8} {situation}"));
        ExitCode::from(u8::from(totals.contains_key("seeds failed")))
    }

    /// Runs seeds with an injected bug until one violates the invariant. Returns the number of runs, and that seed.
    pub fn hunt(
        &self,
        mistake: &str,
        invariant: &str,
        seeds: impl Iterator<Item = u64> + Send,
        jobs: usize,
    ) -> (u64, Option<u64>) {
        let (mut tried, mut found) = (0, None);
        self.run_children(seeds, jobs, Some(mistake), |seed, verdict| {
            tried += 1;
            found = found.or(verdict.is_err_and(|why| why.starts_with(invariant)).then_some(seed));
            found.is_none()
        });
        self.run_children(found.into_iter(), 1, None, |seed, verdict| {
            if let Err(why) = verdict {
                eprintln!("seed {seed} also fails without {mistake}: {why}");
                found = None;
            }
            true
        });
        (tried, found)
    }

    /// Runs the seeds until `proceed` returns false.
    fn run_children(
        &self,
        seeds: impl Iterator<Item = u64> + Send,
        jobs: usize,
        mistake: Option<&str>,
        proceed: impl FnMut(u64, Verdict) -> bool + Send,
    ) {
        let shared = Mutex::new((Some(seeds), proceed));
        let lock = || shared.lock().unwrap_or_else(PoisonError::into_inner);
        let next = || lock().0.as_mut()?.next();
        std::thread::scope(|scope| {
            for _ in 0..jobs.max(1) {
                scope.spawn(|| {
                    while let Some(seed) = next() {
                        let verdict = self.run_child(seed, mistake);
                        let (seeds, proceed) = &mut *lock();
                        if !proceed(seed, verdict) {
                            *seeds = None;
                        }
                    }
                });
            }
        });
    }

    fn arguments(&self, seed: u64, mistake: Option<&str>) -> Vec<String> {
        let mut arguments = vec![self.command.into(), "--seeds".into(), format!("{seed}..{}", seed + 1)];
        arguments.extend(mistake.into_iter().flat_map(|name| ["--mistake".into(), name.into()]));
        arguments.extend(crate::fault_length::arguments());
        arguments
    }

    fn run_child(&self, seed: u64, mistake: Option<&str>) -> Verdict {
        let arguments = self.arguments(seed, mistake);
        let output =
            std::env::current_exe().and_then(|program| Command::new(program).args(arguments).output());
        let output = output.map_err(|e| e.to_string())?;
        let text = String::from_utf8_lossy(&output.stdout);
        let after = |mark| text.lines().filter_map(move |line| Some(line.split_once(mark)?.1.to_owned()));
        if output.status.success() {
            return Ok(after(COVERED).collect());
        }
        let crash = || format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
        Err(after(VIOLATION).next().unwrap_or_else(crash))
    }

    /// Uses a new thread, because this one has drawn the keys of its hash maps, from which tokio takes its seed.
    fn run(&self, seed: u64, mistake: Option<&str>) -> ExitCode {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
            let run = thread.spawn_scoped(scope, || self.run_here(seed, mistake));
            run.map_or(ExitCode::from(2), |run| run.join().unwrap_or(ExitCode::FAILURE))
        })
    }

    fn run_here(&self, seed: u64, mistake: Option<&str>) -> ExitCode {
        chaos_entropy::seed_thread(seed);
        standin::canary::make(mistake.and_then(standin::canary::named));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let Ok(runtime) = runtime else { return ExitCode::from(2) };
        runtime.block_on(async {
            let trace = Trace::new();
            let outcome = (self.play)(seed, trace.clone()).await;
            if let Err(why) = &outcome {
                trace.say(format_args!("{VIOLATION}{why}"));
            }
            trace.lines().iter().for_each(|line| println!("{line}"));
            ExitCode::from(u8::from(outcome.is_err()))
        })
    }
}
