//! Results, shared inputs, handles and the state of loops: exact, stored once, and deleted when no longer needed.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::job::{JobError, Stored};
use std::net::IpAddr;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use tokio::time::sleep;

use crate::crew::Crew;
use crate::support::*;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum TaggedValue {
    Host { address: IpAddr },
    Huge { number: u128 },
}

#[test]
fn values_come_back_exactly() {
    on_simulated_ground(async {
        let host = || TaggedValue::Host { address: [192, 0, 2, 1].into() };
        let mut crew = Crew::start(2, move |job, _| async move {
            let units = job.map([true, false], |is| is.then_some(())).await?;
            let hosts = job.map([0], move |_| host()).await?;
            job.finish((units, hosts, Some(None::<u8>))).await
        })
        .await;
        assert_eq!(crew.result().await, (vec![Some(()), None], vec![host()], Some(None)));
    });
}

#[test]
fn values_that_cannot_be_read_back_are_refused() {
    on_simulated_ground(async {
        let huge = || TaggedValue::Huge { number: u128::MAX };
        let mut crew = Crew::start(1, move |job, _| async move {
            let result = job.map([0], move |_| huge()).await.unwrap_err().to_string();
            let progress =
                job.run("save", [0], move |_, task| Ok(task.save(&huge())?)).await.unwrap_err().to_string();
            let outcome = job.finish(huge()).await.unwrap_err().to_string();
            job.finish([result, progress, outcome]).await
        })
        .await;
        crew.result()
            .await
            .iter()
            .for_each(|error| assert!(error.contains("cannot be read back"), "{error}"));
    });
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "u8")]
struct Percentage(u8);

impl TryFrom<u8> for Percentage {
    type Error = &'static str;
    fn try_from(number: u8) -> Result<Self, Self::Error> {
        if number <= 100 { Ok(Self(number)) } else { Err("above 100") }
    }
}

#[test]
fn a_result_or_state_that_its_type_rejects_is_computed_again_by_the_fixed_program() {
    for is_loop in [false, true] {
        on_simulated_ground(async move {
            let next = AtomicU8::new(101);
            let mut crew = Crew::start(1, move |job, _| {
                let number = next.fetch_sub(1, Ordering::Relaxed);
                let step = move |round, state| async move {
                    Ok(if round == 0 { Continue(Percentage(number)) } else { Break(state) })
                };
                async move {
                    if is_loop {
                        job.iterate("share", Percentage(0), step).await
                    } else {
                        job.once("share", move || Ok(Percentage(number))).await
                    }
                }
            })
            .await;
            assert!(crew.error().await.contains("above 100"));
            crew.restart_all(1).await;
            assert_eq!(crew.result().await, Percentage(100));
        });
    }
}

#[test]
fn a_small_value_that_its_type_rejects_is_not_stored() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            job.run("store", [101], |number, task| Ok(task.store(&Percentage(*number))?)).await
        })
        .await;
        assert!(crew.error().await.contains("above 100"));
    });
}

#[test]
fn added_tasks_run_while_the_program_is_busy_until_too_many_results_wait() {
    for (bytes, expected) in [(1, 12..=12), (4 << 20, 5..=9)] {
        on_simulated_ground(async move {
            let mut crew = Crew::start(1, move |job, _| async move {
                let started = Arc::new(AtomicU8::new(0));
                let counter = started.clone();
                let chain = job.run("chain", [0], move |n, task| {
                    counter.fetch_add(1, Ordering::Relaxed);
                    task.spawn((n + 1) % 12)?;
                    Ok(ByteBuf::from(vec![0; if *n < 8 { bytes } else { 0 }]))
                });
                let mut results = chain.results();
                results.next().await.unwrap()?;
                sleep(Duration::from_secs(20)).await;
                let meanwhile = started.load(Ordering::Relaxed);
                for index in 1..12 {
                    assert_eq!(results.next().await.unwrap()?.0, index);
                }
                assert!(results.next().await.is_none());
                Ok(meanwhile)
            })
            .await;
            let started = crew.result().await;
            assert!(expected.contains(&started), "{started} tasks with results of {bytes} bytes");
        });
    }
}

fn checkpointed_bytes<R>(crew: &Crew<R>) -> u64 {
    let kinds = crew.cluster.peers().flat_map(|peer| peer.report().process.kinds.into_values());
    kinds.map(|kind| kind.checkpoint_bytes).sum()
}

async fn results_are_checkpointed_once(tasks: usize, bytes: usize) {
    let mut crew = Crew::start(3, move |job, _| async move {
        let mut results = job.map(0..tasks, move |n| ByteBuf::from(vec![*n as u8; bytes])).results();
        let mut total = 0;
        while let Some(result) = results.next().await {
            let (n, result) = result?;
            assert_eq!((result.first(), result.last()), (Some(&(n as u8)), Some(&(n as u8))));
            total += result.len();
        }
        Ok(total)
    })
    .await;
    assert_eq!(crew.result().await, tasks * bytes);
    let (first, total) = (checkpointed_bytes(&crew), (tasks * bytes) as u64);
    println!("{first} bytes checkpointed for {total} bytes of results");
    assert!((total..total * 12 / 10).contains(&first), "{first} bytes for {total}");
    (0..3).for_each(|at| crew.start_main(at));
    assert_eq!(crew.result().await, tasks * bytes);
    sleep(Duration::from_secs(30)).await;
    assert!(checkpointed_bytes(&crew) - first < total / 20, "reading takes no large checkpoint");
}

#[test]
fn large_results_are_checkpointed_once() {
    on_simulated_ground(async {
        results_are_checkpointed_once(2, 9 << 20).await;
        results_are_checkpointed_once(500, 20_000).await;
    });
}

#[test]
#[ignore = "make test-long"]
fn soak_more_than_a_gigabyte_of_results_is_checkpointed_once() {
    on_simulated_ground(results_are_checkpointed_once(160, 8_000_000));
}

#[test]
fn the_schedulers_checkpoints_stay_small_over_many_results_and_stages() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let mut sum: u64 = job.map(0..20_000_u64, |n| *n).await?.iter().sum();
            for round in 0..40 {
                sum += job.map(0..50_u64, move |n| vec![n + round; 50]).await?.iter().flatten().sum::<u64>();
            }
            Ok(sum)
        })
        .await;
        let sum = crew.result().await;
        assert_eq!(sum, 199_990_000 + 40 * 50 * 50 * 44);
        sleep(Duration::from_secs(3)).await;
        let host = crew.cluster.peer(crew.scheduler_host()).report();
        let counts = &host.process.kinds["standin.scheduler"];
        let size = counts.checkpoint_bytes / counts.checkpoints;
        assert!(size < 100_000, "{size} bytes on average");
        crew.replace(1).await.unwrap();
        assert_eq!(crew.result().await, sum);
    });
}

#[test]
fn a_shared_input_is_computed_once_and_survives_its_machine() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let load = move || {
                diary.note(0, 0);
                Ok(ByteBuf::from(vec![diary.machine as u8; 5 << 20]))
            };
            let points = job.share("points", load).await?;
            job.map([0, 5 << 19], move |at: &usize| points[*at]).await
        })
        .await;
        let result = crew.result().await;
        let loader = crew.diary()[0].machine;
        crew.replace(loader).await.unwrap();
        assert_eq!(crew.result().await, result);
        assert_eq!((crew.diary().len(), result), (1, vec![loader as u8; 2]));
    });
}

#[test]
fn handles_pass_values_between_stages() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let split = job.run("split", 0..4_u64, |n, task| {
                Ok((0..3).map(|part| task.store(&vec![n * part; 10_000])).collect::<Result<Vec<_>, _>>()?)
            });
            let parts: Vec<Vec<Stored<Vec<u64>>>> = split.await?;
            let columns = (0..3).map(|part| Vec::from_iter(parts.iter().map(|row| row[part].clone())));
            let sums = job.run("sum", columns, |column, task| {
                column.iter().map(|handle| Ok(task.read(handle)?.iter().sum::<u64>())).sum::<Result<u64, _>>()
            });
            let captured = parts[0][0].clone();
            let misuse =
                job.run("captured", [0], move |_, task| Ok(task.read(&captured)?)).await.unwrap_err();
            assert!(misuse.to_string().contains("permanent error"), "{misuse}");
            assert!(misuse.to_string().contains("only the handles in its input"), "{misuse}");
            let misuse = job.run("saved", [0], |_, task| Ok(task.save(&task.store(&1)?)?)).await.unwrap_err();
            assert!(misuse.to_string().contains("cannot contain a handle"), "{misuse}");
            Ok((sums.await?, job.fetch(&parts[3][2]).await?[0]))
        })
        .await;
        assert_eq!(crew.result().await, (vec![0, 60_000, 120_000], 6));
    });
}

/// A loop in which each round adds eight results of 10 kB to a sum. One machine may be slow in its first round.
async fn looping(rounds: u64, slow: Option<usize>) -> Crew<u64> {
    Crew::start(3, move |job, diary| async move {
        let (job, diary) = (&job, &diary);
        let step = |round, sum: u64| async move {
            diary.note(0, round);
            sleep(Duration::from_millis(if slow == Some(diary.machine) && round == 0 { 2000 } else { 100 }))
                .await;
            let results = job.map(0..8, move |_| ByteBuf::from(vec![(round % 7) as u8; 10_000])).await?;
            let sum = sum + results.iter().map(|result| u64::from(result[0])).sum::<u64>();
            Ok(if round + 1 < rounds { Continue(sum) } else { Break(sum) })
        };
        let sum = job.iterate("loop", 0, step).await?;
        // Every process numbers this map alike, however many rounds it has run.
        Ok::<_, JobError>(job.map([sum], |sum| *sum).await?[0])
    })
    .await
}

fn sum_of(rounds: u64) -> u64 {
    (0..rounds).map(|round| round % 7 * 8).sum()
}

#[test]
fn a_replacement_joins_a_loop_at_the_current_round_and_earlier_rounds_are_deleted() {
    on_simulated_ground(async {
        let mut crew = looping(120, None).await;
        until("round 60 starts", || crew.diary().iter().any(|entry| entry.step == 60)).await;
        let (victim, before) = (crew.scheduler_host(), crew.diary().len());
        crew.replace(victim).await.unwrap();
        assert_eq!(crew.result().await, sum_of(120));
        let rounds = crew.diary().split_off(before).into_iter().filter(|entry| entry.machine == victim);
        assert!((59..100).contains(&rounds.map(|entry| entry.step).min().unwrap()));
        until("earlier rounds are deleted", || crew.actors(0, "standin.value").len() <= 20).await;
    });
}

#[test]
fn a_slow_process_skips_the_rounds_that_were_discarded() {
    on_simulated_ground(async {
        let mut crew = looping(30, Some(1)).await;
        assert_eq!(crew.result().await, sum_of(30));
        assert!(crew.diary().iter().filter(|entry| entry.machine == 1).count() < 25);
    });
}

#[test]
fn nested_loops_agree_on_states_that_differ_between_processes() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let (job, own) = (&job, diary.machine);
            let outer = |round, trail: Vec<usize>| async move {
                sleep(Duration::from_millis(own as u64 * 300)).await;
                let inner = |round, mut trail: Vec<usize>| async move {
                    trail.push(own);
                    Ok(if round < 3 { Continue(trail) } else { Break(trail) })
                };
                let trail = job.iterate("inner", trail, inner).await?;
                Ok(if round < 4 { Continue(trail) } else { Break(trail) })
            };
            job.iterate("outer", vec![own], outer).await
        })
        .await;
        assert_eq!(crew.result().await.len(), 1 + 5 * 4);
    });
}
