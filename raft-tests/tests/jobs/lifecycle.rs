//! Jobs from their start to their end: tasks for whoever is free, one result for all, and everybody leaves.

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use standin::Placement;
use standin::actor::{Actor, Context, Handler, Kind, Message};
use standin::job::{self, Job, JobError, Topic};
use standin::testing::{Cluster, Trial};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::*;

async fn jobs(cluster: &Cluster, n: usize) -> Vec<Job> {
    let on = |at: usize| Job::on(cluster.peer(at).clone());
    join_all((0..n).map(on)).await.into_iter().collect::<Result<_, _>>().unwrap()
}

async fn all_finish(n: usize) {
    let mut cluster = start(n, job::kinds).await;
    let jobs = jobs(&cluster, n).await;
    let begun = Instant::now();
    let results = join_all(jobs.iter().enumerate().map(|(at, job)| job.finish(at))).await;
    took_at_most(Duration::from_secs(5), begun, "the end");
    let results: Vec<usize> = results.into_iter().map(Result::unwrap).collect();
    assert!(results.iter().all(|result| *result == results[0]), "{results:?}");
    for (at, job) in jobs.iter().enumerate() {
        assert_eq!(job.peer().status().phase, standin::PhaseStatus::Stopped);
        cluster.kill(at);
    }
}

#[test]
fn all_processes_get_one_result_and_leave_in_order() {
    on_either_ground(async {
        let sizes: &[usize] = if is_simulated() { &[1, 2, 5, 11] } else { &[1, 5] };
        for n in sizes {
            all_finish(*n).await;
        }
    });
}

/// Whoever leads may end a moment after it took another one's vote, which then does not hear who leads next.
#[test]
fn no_process_of_many_waits_for_a_leader_that_has_ended() {
    on_simulated_ground(async {
        for _ in 0..repeated(4, 100) {
            all_finish(11).await;
        }
    });
}

/// Its main does something else for long after all others have left.
#[test]
fn a_slow_process_gets_the_result_too() {
    on_simulated_ground(async {
        let cluster = start(5, job::kinds).await;
        let jobs = jobs(&cluster, 5).await;
        let (slow, others) = jobs.split_first().unwrap();
        let late = async {
            sleep(Duration::from_secs(600)).await;
            slow.result::<String>().await
        };
        let first = others[0].finish("done".to_owned());
        let rest = join_all(others[1..].iter().map(|job| job.result::<String>()));
        let (late, first, rest) = tokio::join!(late, first, rest);
        for result in rest.into_iter().chain([late, first]) {
            assert_eq!(result.unwrap(), "done");
        }
    });
}

/// Each of them may be killed at any moment, the last one included.
#[test]
fn who_is_killed_at_the_end_comes_back_and_gets_the_result() {
    logs();
    seed_from_name("who is killed at the end");
    static PROPOSALS: AtomicUsize = AtomicUsize::new(0);
    static RESULTS: Mutex<Vec<usize>> = Mutex::new(Vec::new());
    let program = async |job: Job| {
        // It differs from run to run who is first; all must hear of the same one.
        let first = job.finish(PROPOSALS.fetch_add(1, Ordering::SeqCst)).await?;
        RESULTS.lock().unwrap().push(first);
        Ok(())
    };
    let program = move |job| program(job);
    for (peers, runs) in [(3, repeated(6, 20)), (5, repeated(4, 20)), (11, repeated(1, 20))] {
        Trial::of(peers).runs(runs).run(|peer| peer, program).unwrap();
        let results = std::mem::take(&mut *RESULTS.lock().unwrap());
        let by_run = Vec::from_iter(results.chunk_by(usize::eq).map(<[_]>::len));
        // One more run has no faults.
        assert_eq!(by_run.len() as u64, runs + 1, "{results:?}");
        assert!(by_run.iter().all(|processes| *processes > peers / 2), "{results:?}");
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Where {
    task: u64,
    node: String,
}

/// What a task returns depends on who does it: there must be one result all the same.
async fn who_does_what(job: Job) -> Result<usize, JobError> {
    let node = job.peer().node_id().to_string();
    let own = job.map(0..700u64, move |task| Where { task: *task, node: node.clone() }).await?;
    let agreed = job.finish(own.clone()).await?;
    assert_eq!(own, agreed, "two processes saw different results");
    assert!(agreed.iter().map(|w| w.task).eq(0..700));
    Ok(agreed.len())
}

#[test]
fn each_task_has_one_result_whoever_dies() {
    logs();
    seed_from_name("each task has one result");
    assert_eq!(Trial::of(3).runs(repeated(4, 10)).run(|peer| peer, who_does_what).unwrap(), 700);
    assert_eq!(Trial::of(5).runs(repeated(3, 10)).kills(3).run(|peer| peer, who_does_what).unwrap(), 700);
}

#[test]
fn a_task_that_panics_is_tried_again_and_then_told_with_its_index() {
    on_simulated_ground(async {
        let cluster = start(3, job::kinds).await;
        let jobs = jobs(&cluster, 3).await;
        let tries = Arc::new(AtomicUsize::new(0));
        let all = join_all(jobs.iter().map(|job| {
            let tries = tries.clone();
            let map = job.map(0..300u32, move |n| match n {
                // Twice in vain.
                7 if tries.fetch_add(1, Ordering::Relaxed) < 2 => panic!("not yet"),
                n => *n,
            });
            map.into_future()
        }));
        for result in all.await {
            assert_eq!(result.unwrap(), (0..300).collect::<Vec<u32>>());
        }
        let all = join_all(jobs.iter().map(|job| {
            let fails = |n: &u32| if [250, 40].contains(n) { panic!("no {n}") } else { *n };
            job.map(0..300u32, fails).into_future()
        }));
        for result in all.await {
            let Err(JobError::Task { index: 40, why }) = result else { panic!("{result:?}") };
            assert!(why.contains("no 40"), "{why}");
        }
    });
}

#[test]
fn processes_that_disagree_about_the_inputs_are_told() {
    on_simulated_ground(async {
        let cluster = start(2, job::kinds).await;
        let jobs = jobs(&cluster, 2).await;
        assert_eq!(jobs[0].map([1, 2], |n| n * 2).await.unwrap(), [2, 4]);
        let other = jobs[1].map([2, 1], |n| n * 2).await;
        assert!(matches!(other, Err(JobError::OtherInputs { map: 1 })), "{other:?}");
        assert!(jobs[1].map(Vec::<u8>::new(), |n| *n).await.unwrap().is_empty());
    });
}

/// A process that gives up its part lets others have the tasks that it had.
#[test]
fn tasks_of_a_map_that_is_dropped_are_done_by_others() {
    on_simulated_ground(async {
        let cluster = start(2, job::kinds).await;
        let jobs = jobs(&cluster, 2).await;
        let mut some = jobs[0].map(0..5000u64, |n| *n).results();
        some.next().await.unwrap().unwrap();
        drop(some);
        let rest = jobs[1].map(0..5000u64, |n| *n).await.unwrap();
        assert!(rest.into_iter().eq(0..5000));
    });
}

#[derive(Clone, Serialize, Deserialize)]
struct Line(u64);

impl Message for Line {
    const NAME: &'static str = "line";
    type Reply = ();
}

/// Subscribes, and keeps what it hears.
#[derive(Default, Serialize, Deserialize)]
struct Listener {
    heard: Vec<u64>,
}

impl Actor for Listener {
    const KIND: &'static str = "listener";
}

impl Handler<Line> for Listener {
    async fn handle(&mut self, Line(line): Line, _: &mut Context<Self>) {
        self.heard.push(line);
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Heard;

impl Message for Heard {
    const NAME: &'static str = "heard";
    type Reply = Vec<u64>;
}

impl Handler<Heard> for Listener {
    async fn handle(&mut self, _: Heard, _: &mut Context<Self>) -> Vec<u64> {
        self.heard.clone()
    }
}

fn listeners(builder: standin::Builder) -> standin::Builder {
    job::kinds(builder).kind(Kind::of::<Listener>().handles::<Line>().handles::<Heard>())
}

#[test]
fn a_topic_reaches_each_subscriber_once_and_in_order_whoever_dies() {
    on_simulated_ground(async {
        let mut cluster = start(5, listeners).await;
        let me = cluster.peer(0).clone();
        let topic: Topic<Line> = Topic::open(&me, "news").await.unwrap();
        let session = me.session().await.unwrap();
        let mut all = vec![];
        for n in 0..20 {
            let listener = me.create(format!("l{n}"), Listener::default(), Placement::Spread).await.unwrap();
            topic.add(&session, &listener).await.unwrap();
            all.push(listener);
        }
        for line in 0..100 {
            if line % 20 == 10 {
                let victim = 1 + line as usize / 20 % 4;
                cluster.kill(victim);
                topic.send(&session, &Line(line)).await.unwrap();
                cluster.replace(victim).await.unwrap();
                cluster.everything_lives_again().await.unwrap();
            } else {
                topic.send(&session, &Line(line)).await.unwrap();
            }
        }
        let end = Instant::now() + PATIENCE;
        loop {
            let heard = Mutex::new(vec![]);
            let keep = |(), lines: Vec<u64>| heard.lock().unwrap().push(lines);
            let answers = me.ask_all(all.clone(), Heard).fold((), keep).await;
            let heard = heard.into_inner().unwrap();
            if answers.missing == 0 && heard.iter().all(|lines| lines.len() >= 100) {
                assert!(heard.iter().all(|lines| lines.iter().copied().eq(0..100)), "{heard:?}");
                break;
            }
            assert!(Instant::now() < end, "{heard:?}");
            sleep(Duration::from_millis(100)).await;
        }
        cluster.shutdown().await;
    });
}

#[test]
fn who_does_not_answer_is_told_apart_from_who_has_nothing_to_say() {
    on_simulated_ground(async {
        let mut cluster = start(3, listeners).await;
        let me = cluster.peer(0).clone();
        for at in 0..3 {
            let here = Placement::On(cluster.node(at));
            me.create(format!("l{at}"), Listener::default(), here).await.unwrap();
        }
        let count = |n: usize, lines: Vec<u64>| n + lines.len();
        let ask = async || {
            let all = me.actors_of::<Listener>().await;
            me.ask_all(all, Heard).within(Duration::from_secs(1)).fold(0, count).await
        };
        let all = ask().await;
        assert_eq!((all.value, all.answered, all.missing), (0, 3, 0));
        cluster.kill(2);
        let some = ask().await;
        assert_eq!((some.answered, some.missing, some.errors[0].0.key()), (2, 1, "l2"));
        cluster.shutdown().await;
    });
}
