//! What a process repeats when it runs the program again.

use futures_util::future::try_join;
use standin::job::{Job, JobError, Stored, Task, TaskError};
use standin::testing::Process;
use std::collections::HashSet;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use tokio::time::sleep;

use crate::crew::Crew;
use crate::support::log::Log;
use crate::support::*;

const TICK: Duration = Duration::from_millis(1);

#[test]
fn a_replacement_runs_no_step_of_a_finished_loop() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let step = |round, ()| {
                diary.note(0, round);
                async move { Ok(if round < 3 { Continue(()) } else { Break(round) }) }
            };
            job.iterate("train", (), step).await
        })
        .await;
        assert_eq!(crew.result().await, 3);
        let steps = crew.diary().len();
        crew.replace(1).await.unwrap();
        assert_eq!((crew.result().await, crew.diary().len()), (3, steps));
    });
}

#[test]
fn stages_of_other_branches_do_not_make_a_failure_final_while_it_leaves_its_scope() {
    on_simulated_ground(async {
        let is_fixed = Arc::new(AtomicBool::new(false));
        let shared = is_fixed.clone();
        let mut crew = Crew::start(3, move |job, _| {
            let is_fixed = shared.load(Ordering::Relaxed);
            async move {
                let (job, has_ended) = (&job, &AtomicBool::new(is_fixed));
                let scope = job.scope("scope", || async {
                    let task = move |(), _| async move {
                        if is_fixed { Ok(7) } else { Err(TaskError::permanent("a bug")) }
                    };
                    let results = job.run_async("train", [()], task).await;
                    has_ended.store(true, Ordering::Relaxed);
                    results
                });
                // It is polled together with the scope, so it starts its stage immediately after the failure.
                let sibling = async {
                    std::future::poll_fn(|_| {
                        if has_ended.load(Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending }
                    })
                    .await;
                    job.once("sibling", || Ok(())).await
                };
                Ok(try_join(scope, sibling).await?.0)
            }
        })
        .await;
        assert!(crew.error().await.contains("a bug"));
        sleep(PAST_LEASES).await;
        is_fixed.store(true, Ordering::Relaxed);
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, [7]);
    });
}

#[test]
fn a_revision_beside_a_running_branch_causes_a_warning() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        for (pause, warnings) in [(5000, 0), (1000, 1), (0, 1)] {
            let mut crew = Crew::start(1, move |job, _| async move {
                let in_branch = job.clone();
                let branch = Process::current().unwrap().spawn(async move {
                    sleep(100 * TICK).await;
                    in_branch.once("first", || Ok(())).await?;
                    sleep(2000 * TICK).await;
                    in_branch.once("second", || Ok(())).await
                });
                sleep(pause * TICK).await;
                job.revise(1)?;
                job.once("main", || Ok(())).await?;
                branch.await.unwrap()
            })
            .await;
            crew.result().await;
            assert_eq!(
                log.take().iter().filter(|line| line.contains("a branch was still running")).count(),
                warnings
            );
        }
    });
}

#[test]
fn a_revision_beside_a_branch_of_the_same_tokio_task_causes_a_warning() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        for (pause, warnings) in [(20_000, 0), (1000, 1)] {
            let mut crew = Crew::start(1, move |job, _| async move {
                let wait = async |(), _| {
                    sleep(5000 * TICK).await;
                    Ok(())
                };
                let revise = async {
                    sleep(pause * TICK).await;
                    job.revise(1)
                };
                try_join(job.run_async("wait", [()], wait).into_future(), revise).await
            })
            .await;
            crew.result().await;
            let lines = log.take();
            assert_eq!(lines.iter().filter(|line| line.contains("a branch was still")).count(), warnings);
        }
    });
}

#[test]
fn a_result_that_exceeds_a_message_reaches_every_process() {
    const LENGTH: usize = 17 << 20;
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let result: String = match diary.machine {
                2 => job.result().await?,
                _ => job.finish("x".repeat(LENGTH)).await?,
            };
            Ok(result == "x".repeat(LENGTH))
        })
        .await;
        assert!(crew.result().await);
    });
}

#[test]
fn a_task_that_adds_new_inputs_in_each_attempt_adds_only_those_of_the_last() {
    for has_handle in [false, true] {
        on_simulated_ground(async {
            let mut crew = Crew::start(1, move |job, _| async move {
                type Input = (u32, Option<Stored<u32>>);
                let split = move |(number, value): Input, task: Task<Input>| async move {
                    if number > 0 {
                        return Ok(value.map_or(Ok(number), |value| task.read(&value))?);
                    }
                    if has_handle {
                        task.restore::<u8>()?;
                        task.spawn((1, Some(task.store(&task.attempt())?)))?;
                    } else {
                        task.spawn((task.attempt(), None))?;
                        task.restore::<u8>()?;
                    }
                    task.save(&1_u8)?;
                    if task.attempt() == 1 { Err("try again".into()) } else { Ok(0) }
                };
                job.run_async("split", [(0, None)], split).await
            })
            .await;
            assert_eq!(crew.result().await, [0, 2], "with a handle: {has_handle}");
        });
    }
}

#[test]
fn a_retry_resumes_from_before_a_stored_input_although_the_first_attempt_did_not_restore() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            type Input = (u32, Option<Stored<u32>>);
            let split = |(number, _): Input, task: Task<Input>| async move {
                if number > 0 || task.attempt() > 1 {
                    return Ok(task.restore()?.unwrap_or(number));
                }
                task.spawn((1, None))?;
                task.force_save(&10_u32)?;
                task.spawn((2, Some(task.store(&0)?)))?;
                task.force_save(&20_u32)?;
                Err("try again".into())
            };
            job.run_async("split", [(0, None)], split).await
        })
        .await;
        assert_eq!(crew.result().await, [10, 1]);
    });
}

#[test]
fn a_task_that_restores_only_in_retries_keeps_no_replaced_input() {
    for (varies, expected) in [(true, [0, 2]), (false, [10, 1])] {
        on_simulated_ground(async {
            let mut crew = Crew::start(1, move |job, _| async move {
                let split = move |number: u32, task: Task<u32>| async move {
                    if number > 0 {
                        return Ok(number);
                    }
                    task.spawn(if varies { task.attempt() } else { 1 })?;
                    if task.attempt() > 1 {
                        return Ok(task.restore()?.unwrap_or(0));
                    }
                    task.force_save(&10_u32)?;
                    Err("try again".into())
                };
                job.run_async("split", [0], split).await
            })
            .await;
            assert_eq!(crew.result().await, expected);
        });
    }
}

#[test]
fn a_program_that_skips_the_error_of_a_stream_cannot_finish_the_job() {
    on_simulated_ground(async {
        let is_changed = Arc::new(AtomicBool::new(false));
        let mut crew = Crew::start(1, move |job, _| {
            let is_changed = is_changed.swap(true, Ordering::Relaxed);
            async move {
                let stage = job.run_async("count", 0..3 + u8::from(is_changed), async |_, _| Ok(()));
                let (mut results, mut count) = (stage.results(), 0);
                while let Some(item) = results.next().await {
                    count += u8::from(item.is_ok());
                }
                if !is_changed {
                    return Ok(count);
                }
                job.once("report", move || Ok(count)).await.unwrap_err();
                job.finish(count).await
            }
        })
        .await;
        assert_eq!(crew.result().await, 3);
        crew.restart_all(1).await;
        let error = crew.error().await;
        assert!(error.contains("inputs"), "{error}");
    });
}

#[test]
fn saving_a_restored_hash_table_does_not_excuse_a_crash() {
    on_simulated_ground(async {
        let mut crew = Crew::start(5, |job, _| async move {
            let crash = async |(), task: Task<()>| {
                task.save(&task.restore()?.unwrap_or_else(|| (0..50).collect::<HashSet<u8>>()))?;
                sleep(Duration::from_secs(3)).await;
                Process::current().unwrap().kill();
                std::future::pending::<Result<(), TaskError>>().await
            };
            job.run_async("crash", [()], crash).await
        })
        .await;
        let mut crashes = 0;
        while !crew.is_done() {
            if let Some(at) = (0..5).find(|at| crew.has_crashed(*at)) {
                crashes += 1;
                assert!(crashes <= 8, "the task is retried without a limit");
                crew.restart(at).await.unwrap();
            }
            sleep(TICK * 100).await;
        }
        assert!(crew.error().await.contains("processes died"));
    });
}

#[test]
fn a_task_that_hangs_again_after_a_restart_is_reported_as_soon() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            let hang = async |(), task: Task<()>| {
                sleep(Duration::from_secs(3)).await;
                task.save(&(task.restore()?.unwrap_or(0_u8) + 1))?;
                std::future::pending::<Result<(), TaskError>>().await
            };
            job.run_async("hang", [()], hang).await
        })
        .await;
        for hang in 1..=2 {
            sleep(Duration::from_secs(660)).await;
            assert!(!crew.cluster.peer(0).report().blockers.is_empty(), "hang {hang}");
            crew.restart(0).await.unwrap();
        }
    });
}

#[test]
fn an_error_that_was_skipped_in_a_discarded_round_does_not_end_the_loop() {
    for is_started_by_reader in [false, true] {
        on_simulated_ground(async {
            let is_next_slow = Arc::new(AtomicBool::new(true));
            let mut crew = Crew::start(3, move |job, _| {
                let lag = TICK * if is_next_slow.swap(false, Ordering::Relaxed) { 5000 } else { 0 };
                async move {
                    let job = &job;
                    let step = |round, mut total| async move {
                        let stage = job.run_async("add", [1_u8], async |n, _| Ok(n));
                        let stage = if is_started_by_reader { Err(stage) } else { Ok(stage.results()) };
                        let reader = tokio::spawn(async move {
                            let mut results = stage.unwrap_or_else(|stage| stage.results());
                            sleep(lag).await;
                            while let Some(item) = results.next().await {
                                total += item.map_or(0, |(_, n)| n);
                            }
                            if round < 9 { Continue(total) } else { Break(total) }
                        });
                        sleep(TICK * 1000).await;
                        Ok(reader.await.unwrap())
                    };
                    let total = job.iterate("sum", 0_u8, step).await?;
                    job.finish(()).await.map(|()| total)
                }
            })
            .await;
            assert_eq!(crew.result().await, 10);
        });
    }
}

#[test]
fn a_scope_that_skips_the_error_of_a_stream_cannot_finish_the_job() {
    on_simulated_ground(async {
        let count = Arc::new(AtomicU8::new(3));
        let mut crew = Crew::start(1, move |job, _| {
            let count = count.fetch_add(1, Ordering::Relaxed);
            async move {
                let body = || async {
                    let mut results = job.run_async("count", 0..count, async |_, _| Ok(())).results();
                    while results.next().await.is_some() {}
                    if count == 3 {
                        return Err(JobError::Stage("a bug".into()));
                    }
                    job.finish(()).await.unwrap_err();
                    let job = job.clone();
                    Process::current().unwrap().spawn(async move { job.finish(()).await }).await.unwrap()
                };
                let outcome = job.scope("all", body).await;
                if count == 3 { outcome } else { job.finish(()).await }
            }
        })
        .await;
        assert_eq!(crew.error().await, "a bug");
        crew.restart_all(1).await;
        assert!(crew.error().await.contains("inputs"));
        assert!(crew.cluster.peer(0).report().holds_lease, "the process has left a finished job");
    });
}

#[test]
fn a_program_that_skips_the_error_of_a_stream_after_its_scope_cannot_finish_the_job() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            let escaped = Mutex::new(None);
            let body = || async {
                let wait = async |seconds, _| {
                    sleep(Duration::from_secs(seconds)).await;
                    Ok(())
                };
                let mut results = job.run_async("wait", [1, 100], wait).concurrency(2).results();
                results.next().await.transpose()?;
                *escaped.lock().unwrap() = Some(results);
                Ok(())
            };
            job.scope("all", body).await?;
            let (mut results, mut count) = (escaped.into_inner().unwrap().unwrap(), 1);
            while let Some(item) = results.next().await {
                count += u8::from(item.is_ok());
            }
            job.finish(count).await
        })
        .await;
        let error = crew.error().await;
        assert!(error.contains("already finished"), "{error}");
    });
}

#[test]
fn a_process_that_skips_a_stage_with_other_inputs_cannot_finish_the_job_even_if_it_revises() {
    on_simulated_ground(async {
        let cluster = start(2, standin::job::kinds).await;
        let job_on = async |at: usize| Job::on(cluster.peer(at).clone()).await.unwrap();
        let (first, second) = (job_on(0).await, job_on(1).await);
        first.run_async("copy", [1_u8], async |n, _| Ok(n)).await.unwrap();
        let error = second.run_async("copy", [2_u8], async |n, _| Ok(n)).await.unwrap_err().to_string();
        assert!(error.contains("different inputs"), "{error}");
        assert_eq!(second.finish(0_u8).await.unwrap_err().to_string(), error);
        first.revise(1).and_then(|()| second.revise(1)).unwrap();
        let refused = tokio::time::timeout(PATIENCE, second.finish(0_u8)).await.unwrap();
        assert_eq!(refused.unwrap_err().to_string(), error);
        let (own, other) = tokio::join!(second.result::<u8>(), first.finish(2_u8));
        assert_eq!((own.unwrap(), other.unwrap()), (2, 2));
    });
}

#[test]
fn a_process_that_skips_a_stage_with_other_inputs_contributes_nothing_to_later_ones() {
    on_simulated_ground(async {
        let cluster = start(2, standin::job::kinds).await;
        let job_on = async |at: usize| Job::on(cluster.peer(at).clone()).await.unwrap();
        let (healthy, diverged) = (job_on(0).await, job_on(1).await);
        let later_stages = async |job: &Job, numbers: Vec<u8>| {
            let sum: u8 = numbers.iter().sum();
            [
                job.run_async("again", numbers, async |n, _| Ok(n)).await.map(|all| all.iter().sum()),
                job.once("sum", move || Ok(sum)).await,
                job.scope("scoped sum", || async move { Ok(sum) }).await,
            ]
            .map(|outcome| outcome.map_err(|error| error.to_string()))
        };
        let numbers = healthy.run_async("copy", [1_u8, 2], async |n, _| Ok(n)).await.unwrap();
        let error = diverged.run_async("copy", [1_u8], async |n, _| Ok(n)).await.unwrap_err().to_string();
        let own = later_stages(&diverged, vec![]).await;
        assert_eq!(later_stages(&healthy, numbers).await, [Ok(3), Ok(3), Ok(3)]);
        assert_eq!(own, [Ok(0), Err(error.clone()), Err(error)]);
    });
}

#[test]
fn a_process_with_other_inputs_whose_peers_have_left_must_revise_and_repeat_the_stage() {
    on_simulated_ground(async {
        let mut cluster = start(2, standin::job::kinds).await;
        let first = Job::on(cluster.peer(0).clone()).await.unwrap();
        let second = Job::on(cluster.peer(1).clone()).await.unwrap();
        first.run_async("copy", [1_u8], async |n, _| Ok(n)).await.unwrap();
        cluster.leave(0).await.unwrap();
        let error = second.run_async("copy", [2_u8], async |n, _| Ok(n)).await.unwrap_err().to_string();
        assert_eq!(second.finish(0_u8).await.unwrap_err().to_string(), error);
        second.revise(1).unwrap();
        assert_eq!(second.finish(0_u8).await.unwrap_err().to_string(), error);
        let numbers = second.run_async("copy", [2_u8], async |n, _| Ok(n)).await.unwrap();
        assert_eq!(second.finish(numbers).await.unwrap(), [2]);
    });
}

#[test]
fn a_process_that_skips_a_scope_with_other_inputs_contributes_nothing_to_later_stages() {
    on_simulated_ground(async {
        let cluster = start(2, standin::job::kinds).await;
        let program = async |at: usize, inputs: &[u8]| {
            let job = Job::on(cluster.peer(at).clone()).await.unwrap();
            sleep(Duration::from_secs(at as u64)).await;
            let copy = |n: u8, _| async move {
                sleep(Duration::from_secs(5)).await;
                Ok(n)
            };
            let numbers =
                job.scope("all", || job.run_async("copy", inputs.to_vec(), copy).into_future()).await;
            let sum: u8 = numbers.unwrap_or_default().iter().sum();
            job.once("sum", move || Ok(sum)).await
        };
        let (healthy, diverged) = tokio::join!(program(0, &[1, 2]), program(1, &[1]));
        assert_eq!(healthy.unwrap(), 3);
        assert!(diverged.unwrap_err().to_string().contains("different inputs"));
    });
}

#[test]
fn after_a_restart_only_a_lone_process_can_skip_a_stage_with_other_inputs_and_finish_the_job() {
    for (machines, expected) in [(3, 6), (1, 0)] {
        on_simulated_ground(async {
            let is_restarted = Arc::new(AtomicBool::new(false));
            let flag = is_restarted.clone();
            let mut crew = Crew::start(machines, move |job, diary| {
                let is_restarted = flag.load(Ordering::Relaxed);
                async move {
                    let has_lost_input = is_restarted && diary.machine == 0;
                    let inputs = 1..=3 - u64::from(has_lost_input);
                    let numbers = job.run_async("copy", inputs, async |n, _| Ok(n)).await.unwrap_or_default();
                    if !is_restarted {
                        return Ok(u64::MAX);
                    } else if !has_lost_input {
                        sleep(Duration::from_secs(10)).await;
                    }
                    let outcome = job.finish(numbers.iter().sum::<u64>()).await;
                    if outcome.is_err() {
                        // A real process would exit now. This one must not keep the others waiting.
                        job.result::<u64>().await?;
                    }
                    outcome
                }
            })
            .await;
            assert_eq!(crew.result().await, u64::MAX);
            is_restarted.store(true, Ordering::Relaxed);
            crew.restart_all(machines).await;
            let outcomes = crew.outcomes().await;
            assert_eq!(outcomes[0].is_err(), machines > 1, "{outcomes:?}");
            assert_eq!(outcomes[machines - 1].as_ref().unwrap(), &expected);
        });
    }
}

#[test]
fn a_program_can_revise_after_other_inputs_and_repeat_all_its_stages() {
    on_simulated_ground(async {
        let mut cluster = start(2, standin::job::kinds).await;
        let first = Job::on(cluster.peer(0).clone()).await.unwrap();
        let second = Job::on(cluster.peer(1).clone()).await.unwrap();
        let pipeline = async |job: &Job, input: u8| {
            let base = job.scope("prepare", || job.once("base", || Ok(10_u8))).await?;
            job.run_async("copy", [base + input], async |n, _| Ok(n)).await
        };
        pipeline(&first, 1).await.unwrap();
        cluster.leave(0).await.unwrap();
        let error = pipeline(&second, 2).await.unwrap_err().to_string();
        second.revise(1).unwrap();
        assert_eq!(second.once("new", || Ok(0_u8)).await.unwrap_err().to_string(), error);
        let numbers = pipeline(&second, 2).await.unwrap();
        assert_eq!(second.finish(numbers).await.unwrap(), [12]);
    });
}

#[test]
fn after_other_inputs_and_a_revision_a_new_map_is_not_taken_for_a_repetition() {
    on_simulated_ground(async {
        let mut cluster = start(2, standin::job::kinds).await;
        let first = Job::on(cluster.peer(0).clone()).await.unwrap();
        let second = Job::on(cluster.peer(1).clone()).await.unwrap();
        let copy = async |job: &Job, input: u8| job.map([input], |n| *n).await;
        copy(&first, 0).await.unwrap();
        copy(&second, 0).await.unwrap();
        copy(&first, 1).await.unwrap();
        cluster.leave(0).await.unwrap();
        let error = copy(&second, 2).await.unwrap_err().to_string();
        second.revise(1).unwrap();
        assert_eq!(copy(&second, 3).await.unwrap_err().to_string(), error);
        assert_eq!(second.map([0_u8], |n| n + 1).await.unwrap_err().to_string(), error);
        assert_eq!(copy(&second, 0).await.unwrap(), [0]);
        assert_eq!(second.map([2_u8], |n| *n).await.unwrap(), [2]);
        assert_eq!(copy(&second, 3).await.unwrap(), [3]);
    });
}

#[test]
fn other_inputs_in_a_scope_call_for_a_revision_before_that_scope() {
    on_simulated_ground(async {
        let runs = AtomicU8::new(0);
        let mut crew = Crew::start(1, move |job, _| {
            let input = runs.fetch_add(1, Ordering::Relaxed);
            let fail = async |_, _| Err::<(), _>(TaskError::permanent("a bad input"));
            async move { job.scope("all", || job.run_async("load", [input], fail).into_future()).await }
        })
        .await;
        assert!(crew.error().await.contains("a bad input"));
        crew.restart_all(1).await;
        let error = crew.error().await;
        assert!(error.contains("`Job::revise` before the outermost loop or scope"), "{error}");
    });
}
