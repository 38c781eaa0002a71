//! Tasks and loops that make plain calls to actors, whose effects a failure can roll back.

use serde::{Deserialize, Serialize};
use standin::actor::{
    Actor, ActorRef, CheckpointPolicy, Context, FailoverPolicy, Handler, Kind, Message, Policy, ReplyTo,
};
use standin::job::{self, Job, JobError, TaskError};
use standin::testing::Cluster;
use standin::{Builder, Peer, Placement};
use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::support::*;

mod disruptions;

/// The machine that runs the program, and the one that hosts the actor.
const WORKER: usize = 0;
const HOST: usize = 1;

/// Takes no checkpoint unless one is requested, so a failure rolls back every unconfirmed call.
#[derive(Default, Serialize, Deserialize)]
struct Seen(#[serde(serialize_with = "encode_numbers")] BTreeSet<u32>);

/// A [`Seen`] that contains this number cannot be encoded.
const UNENCODABLE: u32 = u32::MAX;
/// Inserting this number takes longer than the deadline of a call.
const SLOW: u32 = u32::MAX - 1;

fn encode_numbers<S: serde::Serializer>(numbers: &BTreeSet<u32>, to: S) -> Result<S::Ok, S::Error> {
    if numbers.contains(&UNENCODABLE) {
        return Err(serde::ser::Error::custom("as the test wishes"));
    }
    numbers.serialize(to)
}

impl Actor for Seen {
    const KIND: &'static str = "seen";

    fn policy() -> Policy {
        let down = FailoverPolicy::StandIn { after: Duration::ZERO };
        Policy { checkpoint: CheckpointPolicy::OnRequest, down, ..Policy::default() }
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Insert(u32);

impl Message for Insert {
    const NAME: &'static str = "insert";
    type Reply = ();
}

impl Handler<Insert> for Seen {
    async fn handle(&mut self, Insert(n): Insert, _: &mut Context<Self>) {
        if n == SLOW {
            sleep(Duration::from_secs(35)).await;
        }
        self.0.insert(n);
    }
}

#[derive(Serialize, Deserialize)]
struct InsertLater(u32);

impl Message for InsertLater {
    const NAME: &'static str = "insert-later";
    type Reply = ();
    const REPLIES_LATER: bool = true;
}

impl Handler<InsertLater> for Seen {
    async fn handle_later(&mut self, InsertLater(n): InsertLater, to: ReplyTo<()>, ctx: &mut Context<Self>) {
        self.0.insert(n);
        ctx.reply(&to, ()).unwrap();
    }
}

#[derive(Serialize, Deserialize)]
struct Count;

impl Message for Count {
    const NAME: &'static str = "count";
    type Reply = usize;
    const READS: bool = true;
}

impl Handler<Count> for Seen {
    async fn read(&self, Count: Count, _: &Context<Self>) -> usize {
        self.0.len()
    }
}

impl Handler<Boom> for Seen {
    async fn handle(&mut self, Boom: Boom, _: &mut Context<Self>) {
        panic!("as the test wishes");
    }
}

#[derive(Serialize, Deserialize)]
struct Volatile(BTreeSet<u32>);

impl Actor for Volatile {
    const KIND: &'static str = "volatile";

    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::Never, ..Policy::default() }
    }
}

impl Handler<Insert> for Volatile {
    async fn handle(&mut self, Insert(n): Insert, _: &mut Context<Self>) {
        self.0.insert(n);
    }
}

fn kinds(peer: Builder) -> Builder {
    let seen = Kind::of::<Seen>().handles::<Insert>().handles::<InsertLater>();
    let peer = job::kinds(peer).kind(seen.handles::<Count>().handles::<Boom>());
    peer.kind(Kind::of::<Volatile>().handles::<Insert>())
}

/// What a test's program works with.
#[derive(Clone)]
struct Subject {
    peer: Peer,
    seen: ActorRef<Seen>,
    /// How often the program has reached the point that the test waits for.
    marks: Arc<AtomicU32>,
}

impl Subject {
    fn mark(&self) -> u32 {
        self.marks.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn marks(&self) -> u32 {
        self.marks.load(Ordering::SeqCst)
    }

    async fn insert(&self, n: u32) -> Result<(), standin::CallError> {
        self.peer.ask(&self.seen, Insert(n)).await
    }

    async fn count(&self) -> usize {
        self.peer.ask(&self.seen, Count).await.unwrap()
    }
}

async fn prepare(host: usize) -> (Cluster, Subject) {
    let cluster = start(3, kinds).await;
    let peer = cluster.peer(WORKER).clone();
    let seen = peer.create("all", Seen::default(), Placement::On(cluster.node(host))).await.unwrap();
    (cluster, Subject { peer, seen, marks: Arc::default() })
}

/// Runs a program in a tokio task, which is its main flow.
fn launch<R: Send + 'static, F: Future<Output = Result<R, JobError>> + Send>(
    cluster: &Cluster,
    subject: &Subject,
    program: impl FnOnce(Job, Subject) -> F + Send + 'static,
) -> JoinHandle<Result<R, JobError>> {
    let subject = subject.clone();
    let main = async move { program(Job::on(subject.peer.clone()).await?, subject).await };
    if is_simulated() { cluster.process(WORKER).spawn(main) } else { tokio::spawn(main) }
}

async fn outcome<R>(main: JoinHandle<Result<R, JobError>>) -> Result<R, JobError> {
    timeout(PATIENCE * 4, main).await.expect("the program does not end").unwrap()
}

#[derive(Debug, Clone, Copy)]
enum CallStyle {
    Ask,
    Tell,
    Deferred,
    AskAll,
    Spawned,
}

const STYLES: [CallStyle; 5] =
    [CallStyle::Ask, CallStyle::Tell, CallStyle::Deferred, CallStyle::AskAll, CallStyle::Spawned];

async fn insert(subject: &Subject, style: CallStyle, n: u32) -> Result<(), TaskError> {
    let Subject { peer, seen, .. } = subject;
    match style {
        CallStyle::Ask => subject.insert(n).await?,
        CallStyle::Tell => peer.tell(seen, Insert(n)).await?,
        CallStyle::Deferred => peer.ask(seen, InsertLater(n)).await?,
        CallStyle::AskAll => {
            let answers = peer.ask_all([seen.clone()], Insert(n)).fold((), |(), ()| ()).await;
            answers.errors.into_iter().try_for_each(|(_, error)| Err(error))?;
        }
        CallStyle::Spawned => {
            let subject = subject.clone();
            tokio::spawn(async move { subject.insert(n).await }).await??;
        }
    }
    Ok(())
}

#[test]
fn the_calls_of_finished_tasks_survive_the_death_of_the_actors_host() {
    on_simulated_ground(async {
        for style in STYLES {
            let (mut cluster, subject) = prepare(HOST).await;
            let main = launch(&cluster, &subject, move |job, subject| async move {
                let task = move |n, _| {
                    let subject = subject.clone();
                    async move { insert(&subject, style, n).await }
                };
                job.run_async("insert", 0..20_u32, task).concurrency(4).await
            });
            outcome(main).await.unwrap();
            lose(&mut cluster, HOST, WORKER).await;
            assert_eq!(subject.count().await, 20, "{style:?}");
        }
    });
}

#[test]
fn a_task_runs_again_if_its_calls_are_rolled_back_and_that_is_no_failed_attempt() {
    on_simulated_ground(async {
        for style in STYLES {
            let (mut cluster, subject) = prepare(HOST).await;
            let main = launch(&cluster, &subject, move |job, subject| async move {
                let task = move |n, _| {
                    let subject = subject.clone();
                    async move {
                        insert(&subject, style, n).await?;
                        subject.mark();
                        sleep(Duration::from_millis(500)).await;
                        Ok(())
                    }
                };
                job.run_async("insert", [7_u32], task).attempts(1).await
            });
            until("the call has returned", || subject.marks() == 1).await;
            cluster.kill(HOST);
            outcome(main).await.unwrap();
            assert_eq!((subject.count().await, subject.marks()), (1, 2), "{style:?}");
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn blocking_tasks_and_local_calls_are_durable_too() {
    let (mut cluster, subject) = prepare(WORKER).await;
    let job = Job::on(subject.peer.clone()).await.unwrap();
    let call = |n: u32| {
        let (subject, runtime) = (subject.clone(), tokio::runtime::Handle::current());
        move || runtime.block_on(subject.insert(n)).unwrap()
    };
    // After each stage, a panic rolls back whatever is not durable.
    let durable_count = async || {
        subject.peer.ask(&subject.seen, Boom).await.unwrap_err();
        subject.count().await
    };
    let first = call(1);
    job.map([()], move |()| first()).await.unwrap();
    assert_eq!(durable_count().await, 1, "map");
    let second = call(2);
    let on_thread =
        move || std::thread::scope(|scope| scope.spawn(&second).join().map_err(|_| "panic".into()));
    job.once("thread", on_thread).await.unwrap();
    assert_eq!(durable_count().await, 2, "another thread");
    let teller = subject.clone();
    job.once("tell", move || Ok(teller.peer.try_tell(&teller.seen, Insert(3))?)).await.unwrap();
    assert_eq!(durable_count().await, 3, "try_tell");
    cluster.shutdown().await;
}

#[test]
fn saved_progress_never_skips_calls_that_were_rolled_back() {
    on_simulated_ground(async {
        for kill_at in [7, 12, 25] {
            let (mut cluster, subject) = prepare(HOST).await;
            let main = launch(&cluster, &subject, |job, subject| async move {
                let task = move |(), task: job::Task<()>| {
                    let subject = subject.clone();
                    async move {
                        for n in task.restore()?.unwrap_or(0)..40 {
                            subject.insert(n).await?;
                            task.save(&(n + 1))?;
                            subject.mark();
                            sleep(Duration::from_millis(100)).await;
                        }
                        Ok(())
                    }
                };
                job.run_async("insert", [()], task).await
            });
            until("some calls have returned", || subject.marks() >= kill_at).await;
            cluster.kill(HOST);
            outcome(main).await.unwrap();
            assert_eq!(subject.count().await, 40, "killed at {kill_at}");
            assert!(subject.marks() <= 50, "confirmed progress is kept: {} calls", subject.marks());
        }
    });
}

#[test]
fn a_round_and_its_stages_follow_the_calls_of_its_step() {
    on_simulated_ground(async {
        for has_stage in [false, true] {
            let (mut cluster, subject) = prepare(HOST).await;
            let main = launch(&cluster, &subject, move |job, subject| async move {
                let (job, subject) = (&job, &subject);
                let step = |round: u64, mut counts: Vec<usize>| async move {
                    subject.insert(round as u32).await?;
                    subject.mark();
                    sleep(Duration::from_millis(200)).await;
                    if has_stage {
                        let reader = subject.clone();
                        let read = move |(), _| {
                            let reader = reader.clone();
                            async move { Ok(reader.count().await) }
                        };
                        counts.extend(job.run_async("read", [()], read).await?);
                    }
                    Ok(if round < 3 { Continue(counts) } else { Break(counts) })
                };
                job.iterate("insert", vec![], step).await
            });
            until("the third round has made its call", || subject.marks() == 3).await;
            cluster.kill(HOST);
            let counts = outcome(main).await.unwrap();
            assert_eq!(counts, if has_stage { vec![1, 2, 3, 4] } else { vec![] });
            assert_eq!((subject.count().await, subject.marks()), (4, 5));
        }
    });
}

/// Checks that a stage and a loop that both run `boom` fail within this time.
fn fails_with_the_panic<F>(within: Duration, boom: fn(Subject) -> F)
where
    F: Future<Output = Result<(), standin::CallError>> + Send + 'static,
{
    on_simulated_ground(async move {
        let (cluster, subject) = prepare(HOST).await;
        let main = launch(&cluster, &subject, move |job, subject| async move {
            let teller = subject.clone();
            let task = move |(), _| {
                let told = boom(teller.clone());
                async move { Ok(told.await?) }
            };
            let stage = job.run_async("boom", [()], task).await.map(drop);
            let step = |_, ()| {
                let told = boom(subject.clone());
                async move { Ok(Break(told.await?)) }
            };
            Ok([stage, job.iterate("boom", (), step).await])
        });
        let outcomes = timeout(within, main).await.unwrap().unwrap().unwrap();
        for error in outcomes.map(|outcome| outcome.unwrap_err().to_string()) {
            assert!(error.contains("seen/all panicked"), "{error}");
        }
    });
}

async fn tell_boom(subject: Subject) -> Result<(), standin::CallError> {
    subject.peer.tell(&subject.seen, Boom).await
}

#[test]
fn a_message_that_always_panics_fails_its_task_or_loop() {
    fails_with_the_panic(PATIENCE * 4, tell_boom);
}

#[test]
fn a_panic_that_a_task_or_loop_causes_indirectly_is_not_repeated_forever() {
    // The actor waits up to 5 seconds before each restart.
    fails_with_the_panic(Duration::from_secs(200), |subject| async {
        tokio::spawn(tell_boom(subject)).await.unwrap()
    });
}

#[test]
fn a_panic_counts_only_against_the_task_that_caused_it() {
    on_simulated_ground(async {
        let (cluster, subject) = prepare(HOST).await;
        let main = launch(&cluster, &subject, |job, subject| async move {
            let task = move |n: u32, _| {
                let subject = subject.clone();
                async move {
                    if n == 0 {
                        sleep(Duration::from_millis(100)).await;
                        tell_boom(subject).await?;
                    } else {
                        subject.peer.tell(&subject.seen, Insert(n)).await?;
                    }
                    sleep(Duration::from_millis(400)).await;
                    Ok(())
                }
            };
            let mut results = job.run_async("insert", 0..3_u32, task).concurrency(3).attempts(1).results();
            let mut finished = BTreeSet::new();
            while let Some(result) = results.next().await {
                finished.extend(result.ok().map(|(index, ())| index));
            }
            Ok(finished)
        });
        assert_eq!(outcome(main).await.unwrap(), BTreeSet::from([1, 2]));
        assert_eq!(subject.count().await, 2);
    });
}

#[test]
fn no_task_runs_again_after_a_move_a_pause_a_stop_or_a_late_death() {
    on_simulated_ground(async {
        for event in ["move", "pause", "stop", "late death"] {
            let (mut cluster, subject) = prepare(HOST).await;
            if event == "pause" {
                // An actor that waits for its home keeps its state through a pause.
                subject.peer.stop(&subject.seen).await.unwrap();
                let options = Placement::On(cluster.node(HOST)).down(FailoverPolicy::Wait);
                subject.peer.create("all", Seen::default(), options).await.unwrap();
            }
            let main = launch(&cluster, &subject, |job, subject| async move {
                let task = move |(), _| {
                    let subject = subject.clone();
                    async move {
                        subject.insert(1).await?;
                        subject.mark();
                        sleep(Duration::from_secs(5)).await;
                        Ok(())
                    }
                };
                job.run_async("insert", [()], task).await
            });
            until("the call has returned", || subject.marks() == 1).await;
            match event {
                "move" => subject.peer.move_to(&subject.seen, &cluster.node(2)).await.unwrap(),
                "stop" => subject.peer.stop(&subject.seen).await.unwrap(),
                "pause" => {
                    cluster.process(HOST).freeze();
                    sleep(Duration::from_secs(10)).await;
                    cluster.process(HOST).thaw();
                }
                _ => {
                    sleep(Duration::from_secs(2)).await;
                    cluster.kill(HOST);
                }
            }
            outcome(main).await.unwrap();
            assert_eq!(subject.marks(), 1, "{event}");
        }
    });
}

#[test]
fn a_task_does_not_depend_on_the_calls_of_other_tasks_or_of_the_program() {
    on_simulated_ground(async {
        let (mut cluster, subject) = prepare(HOST).await;
        let main = launch(&cluster, &subject, |job, subject| async move {
            let (caller, starts) = (subject.clone(), Arc::new(AtomicU32::new(0)));
            let counted = starts.clone();
            let task = move |calls: bool, _| {
                let caller = caller.clone();
                counted.fetch_add(u32::from(!calls), Ordering::SeqCst);
                async move {
                    if calls {
                        caller.insert(1).await?;
                    }
                    sleep(Duration::from_secs(5)).await;
                    Ok(())
                }
            };
            let own_call = async {
                while starts.load(Ordering::SeqCst) == 0 {
                    sleep(Duration::from_millis(10)).await;
                }
                subject.insert(2).await?;
                Ok(subject.mark())
            };
            tokio::try_join!(
                job.run_async("mixed", [false, true], task).concurrency(2).into_future(),
                own_call
            )?;
            Ok(starts.load(Ordering::SeqCst))
        });
        until("the program has made its call", || subject.marks() == 1).await;
        cluster.kill(HOST);
        assert_eq!(outcome(main).await.unwrap(), 1);
    });
}

#[test]
fn many_calls_of_one_task_share_their_checkpoints() {
    on_simulated_ground(async {
        let (cluster, subject) = prepare(WORKER).await;
        let volatile = subject.peer.create("v", Volatile(BTreeSet::new()), Placement::Here).await.unwrap();
        let started = Instant::now();
        let main = launch(&cluster, &subject, |job, subject| async move {
            let task = move |(), _| {
                let (subject, volatile) = (subject.clone(), volatile.clone());
                async move {
                    for n in 0..2000 {
                        subject.insert(n).await?;
                    }
                    // An actor without checkpoints promises nothing, so there is nothing to wait for.
                    Ok(subject.peer.ask(&volatile, Insert(0)).await?)
                }
            };
            job.run_async("insert", [()], task).await
        });
        outcome(main).await.unwrap();
        took_at_most(Duration::from_secs(1), started, "the stage");
        assert_eq!(
            subject.peer.report().process.kinds["seen"].checkpoints,
            2,
            "one for the creation, and one for the calls"
        );
    });
}

#[test]
fn the_calls_of_a_failed_task_are_durable() {
    on_simulated_ground(async {
        let (mut cluster, subject) = prepare(HOST).await;
        let main = launch(&cluster, &subject, |job, subject| async move {
            let task = move |(), _| {
                let subject = subject.clone();
                async move {
                    subject.insert(1).await?;
                    Err::<(), _>(TaskError::permanent("rejected"))
                }
            };
            job.run_async("insert", [()], task).await
        });
        outcome(main).await.unwrap_err();
        lose(&mut cluster, HOST, WORKER).await;
        assert_eq!(subject.count().await, 1);
    });
}
