//! Stages with declared parameters: who opens them, and what a new run does with those of the previous one.

use super::{SchedulerBench, number};
use crate::canary::{Mistake, make};
use crate::scheduler::messages::{OpenStage, StageLookup, StageNews, StageOpening};

impl SchedulerBench {
    fn enter_run(&mut self, run: u64) {
        self.step(|scheduler, step| scheduler.enter_run(run, step));
        self.key = format!("f.{run}.1.0");
    }

    /// With a `record`, the process proposes it. The stage continues that of the previous run.
    fn open(&mut self, process: u64, record: Option<u64>) -> StageLookup {
        let continues = Some(format!("f.{}.1.0", self.scheduler.extension.run - 1));
        let (progress, started) = Default::default();
        let opening =
            record.map(|record| StageOpening { record: number(record), progress, continues, started });
        let request = OpenStage { spec: self.spec(process), opening };
        self.step(|scheduler, step| scheduler.open_declared(request, step))
    }
}

#[test]
fn the_first_proposal_counts_and_a_slow_process_delays_the_others_only_briefly() {
    let mut bench = SchedulerBench::new(3, 2);
    bench.enter_run(1);
    assert_eq!([bench.open(1, None), bench.open(2, None)], [StageLookup::Decide, StageLookup::Wait]);
    bench.pass(5);
    assert_eq!(bench.open(2, None), StageLookup::Decide);
    assert_eq!(bench.open(2, Some(2)), StageLookup::Open(number(2)));
    bench.fail_over(3);
    assert_eq!(bench.open(1, Some(1)), StageLookup::Open(number(2)));
}

#[test]
fn a_process_of_an_earlier_run_neither_opens_a_stage_nor_gets_a_task() {
    let mut bench = SchedulerBench::new(2, 2);
    bench.enter_run(1);
    bench.open(1, Some(1));
    assert_eq!(bench.take(1, 1), [0]);
    bench.step(|scheduler, step| scheduler.enter_run(2, step));
    assert!(bench.take(2, 1).is_empty());
    assert_eq!(bench.open(2, Some(2)), StageLookup::Elsewhere(StageNews::Outdated.into()));
    let remainder = bench.scheduler.whole_log("f.1.1.0").unwrap().header.remainder.unwrap();
    assert_eq!(Vec::from_iter(remainder.undone.iter()), [0, 1]);
    assert_eq!(Vec::from_iter(remainder.started.iter()), [0]);
}

/// The only process of a job is killed by its task, so each restart begins a run.
fn does_deadly_task_fail() -> bool {
    let (mut bench, mut process) = (SchedulerBench::new(1, 1), 1);
    (1..20).any(|run| {
        bench.enter_run(run);
        bench.open(process, Some(run));
        for _ in 0..30 {
            bench.pass(1);
            if !bench.take(process, 1).is_empty() {
                break;
            }
        }
        bench.pass(1);
        bench.take(process, 0);
        let has_failed = !bench.read().0.is_empty();
        bench.step(|_, step| step.needs_checkpoint = true);
        process = bench.restart(process);
        bench.fail_over(process);
        has_failed
    })
}

#[test]
fn the_crashes_of_a_task_count_across_runs() {
    assert!(does_deadly_task_fail());
    make(Some(Mistake::CrashesForgottenInNewRun));
    assert!(!does_deadly_task_fail());
}
