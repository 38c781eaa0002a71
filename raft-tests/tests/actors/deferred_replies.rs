//! Replies that come after their handlers have returned, and after the machine was lost on which those ran.

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message, ReplyTo};
use standin::identity::Role;
use standin::limits::{MAX_LATE_CALLERS, MAX_REQUESTS_IN_FLIGHT};
use standin::testing::Cluster;
use standin::{Builder, CallError, Outcome, Placement, Reason};
use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::support::*;

/// Jobs that wait for workers, or workers that wait for jobs.
#[derive(Default, Serialize, Deserialize)]
struct Queue {
    jobs: VecDeque<u64>,
    workers: VecDeque<ReplyTo<u64>>,
}

impl Actor for Queue {
    const KIND: &'static str = "queue";
}

#[derive(Serialize, Deserialize)]
struct Next;

impl Message for Next {
    const NAME: &'static str = "next";
    type Reply = u64;
    const REPLIES_LATER: bool = true;
}

impl Handler<Next> for Queue {
    async fn handle_later(&mut self, _: Next, caller: ReplyTo<u64>, ctx: &mut Context<Self>) {
        self.workers.push_back(caller);
        self.match_up(ctx);
    }
}

#[derive(Serialize, Deserialize)]
struct Offer(u64);

impl Message for Offer {
    const NAME: &'static str = "offer";
    type Reply = ();
}

impl Handler<Offer> for Queue {
    async fn handle(&mut self, Offer(job): Offer, ctx: &mut Context<Self>) {
        self.jobs.push_back(job);
        self.match_up(ctx);
    }
}

impl Queue {
    fn match_up(&mut self, ctx: &mut Context<Self>) {
        while let Some(job) = self.jobs.pop_front() {
            let Some(worker) = self.workers.pop_front() else { return self.jobs.push_front(job) };
            if let Err(job) = ctx.reply(&worker, job) {
                self.jobs.push_front(job);
            }
        }
    }
}

/// Sends all workers away.
#[derive(Serialize, Deserialize)]
struct Close;

impl Message for Close {
    const NAME: &'static str = "close";
    type Reply = ();
}

impl Handler<Close> for Queue {
    async fn handle(&mut self, _: Close, _: &mut Context<Self>) {
        self.workers.clear();
    }
}

/// How many jobs and workers wait.
#[derive(Serialize, Deserialize)]
struct Waiting;

impl Message for Waiting {
    const NAME: &'static str = "waiting";
    type Reply = (usize, usize);
    const READS: bool = true;
}

impl Handler<Waiting> for Queue {
    async fn read(&self, _: Waiting, ctx: &Context<Self>) -> (usize, usize) {
        (self.jobs.len(), self.workers.iter().filter(|worker| ctx.waits(worker)).count())
    }
}

fn queues(builder: Builder) -> Builder {
    let queue = Kind::of::<Queue>().handles::<Next>().handles::<Offer>().handles::<Close>();
    builder.kind(queue.handles::<Waiting>())
}

fn work(cluster: &Cluster, at: usize, queue: &ActorRef<Queue>) -> JoinHandle<Result<u64, CallError>> {
    let (peer, queue) = (cluster.peer(at).clone(), queue.clone());
    tokio::spawn(async move { peer.ask(&queue, Next).await })
}

async fn until_waiting(cluster: &Cluster, queue: &ActorRef<Queue>, wanted: (usize, usize)) {
    let begun = Instant::now();
    loop {
        let waiting = cluster.peer(0).ask(queue, Waiting).await.unwrap();
        if waiting == wanted {
            return;
        }
        assert!(begun.elapsed() < PATIENCE, "{waiting:?} wait, and not {wanted:?}");
        // Many take a while to count.
        let pause = Duration::from_millis(2 + wanted.1 as u64 / 10);
        tokio::time::sleep(pause).await;
    }
}

#[test]
fn who_waits_for_a_reply_gets_it_from_whoever_runs_the_actor_by_then() {
    on_either_ground(async {
        let mut cluster = start(4, queues).await;
        let placement = Placement::On(cluster.node(3));
        let queue = cluster.peer(0).create("q", Queue::default(), placement).await.unwrap();
        let session = cluster.peer(0).session().await.unwrap();
        // With a checkpoint that knows of the workers, and with one that does not.
        for (round, pause) in [(0, Duration::ZERO), (1, PAST_LEASES)] {
            let workers: Vec<_> = (0..9).map(|n| work(&cluster, n % 3, &queue)).collect();
            until_waiting(&cluster, &queue, (0, 9)).await;
            tokio::time::sleep(pause).await;
            cluster.kill(3);
            cluster.replace(3).await.unwrap();
            let jobs: BTreeSet<u64> = (round * 100..round * 100 + 9).collect();
            for job in &jobs {
                session.send(&queue, Offer(*job)).await.unwrap();
            }
            let mut done = BTreeSet::new();
            for worker in workers {
                done.insert(worker.await.unwrap().unwrap());
            }
            assert_eq!(done, jobs, "each once");
            until_waiting(&cluster, &queue, (0, 0)).await;
        }
        // In good order nobody notices anything either.
        let worker = work(&cluster, 0, &queue);
        until_waiting(&cluster, &queue, (0, 1)).await;
        cluster.peer(0).move_to(&queue, &cluster.node(1)).await.unwrap();
        session.send(&queue, Offer(7)).await.unwrap();
        assert_eq!(worker.await.unwrap(), Ok(7));
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn who_gets_no_reply_is_told_and_who_gives_up_takes_nothing_along() {
    on_either_ground(async {
        let mut cluster = start(3, queues).await;
        let queue = cluster.peer(0).create("q", Queue::default(), Placement::Here).await.unwrap();
        for at in [0, 1] {
            let worker = work(&cluster, at, &queue);
            until_waiting(&cluster, &queue, (0, 1)).await;
            cluster.peer(0).ask(&queue, Close).await.unwrap();
            let why = worker.await.unwrap().unwrap_err();
            assert_eq!((why.outcome, why.reason), (Outcome::Executed, Reason::NotAnswered));

            let late = cluster.peer(at).ask_within(&queue, Next, Duration::from_millis(100)).await;
            assert_eq!(late.unwrap_err().reason, Reason::Deadline);
            until_waiting(&cluster, &queue, (0, 0)).await;
            cluster.peer(0).ask(&queue, Offer(5)).await.unwrap();
            until_waiting(&cluster, &queue, (1, 0)).await;
            assert_eq!(work(&cluster, 2, &queue).await.unwrap(), Ok(5));
        }
        cluster.shutdown().await;
    });
}

/// They ask from all machines. Time is simulated: with real clocks that many calls may take their deadline.
#[test]
fn an_actor_owes_so_many_replies_and_the_next_caller_is_told() {
    on_simulated_ground(async {
        let mut cluster = start(3, queues).await;
        let queue = cluster.peer(0).create("q", Queue::default(), Placement::Here).await.unwrap();
        let workers: Vec<_> = (0..MAX_LATE_CALLERS).map(|n| work(&cluster, n % 3, &queue)).collect();
        until_waiting(&cluster, &queue, (0, MAX_LATE_CALLERS)).await;
        for at in 0..3 {
            let late = cluster.peer(at).ask_within(&queue, Next, Duration::from_secs(2)).await;
            assert_eq!(late, Err(CallError::not_executed(Reason::Full)), "of peer {at}");
        }
        for job in 0..MAX_LATE_CALLERS as u64 {
            cluster.peer(0).ask(&queue, Offer(job)).await.unwrap();
        }
        let mut done = BTreeSet::new();
        for worker in workers {
            done.insert(worker.await.unwrap().unwrap());
        }
        assert_eq!(done.len(), MAX_LATE_CALLERS, "each worker has a job of its own");
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// Two queues on peer 0, which accepts clients.
async fn two_queues() -> (Cluster, [ActorRef<Queue>; 2]) {
    let cluster = start(2, |peer| queues(peer).clients(SocketAddr::from(([127, 0, 0, 1], 0)))).await;
    let first = cluster.peer(0).create("first", Queue::default(), Placement::Here).await.unwrap();
    let second = cluster.peer(0).create("second", Queue::default(), Placement::Here).await.unwrap();
    (cluster, [first, second])
}

#[test]
fn callers_that_wait_do_not_block_the_calls_from_their_peer_that_release_them() {
    on_simulated_ground(async {
        let (mut cluster, queues) = two_queues().await;
        // Together, they exceed the capacity of the connection.
        let each = MAX_REQUESTS_IN_FLIGHT / 2 + 100;
        let workers: Vec<_> = (0..2 * each).map(|n| work(&cluster, 1, &queues[n % 2])).collect();
        for queue in &queues {
            until_waiting(&cluster, queue, (0, each)).await;
        }
        for queue in &queues {
            cluster.peer(1).ask(queue, Close).await.unwrap();
        }
        for worker in workers {
            assert_eq!(worker.await.unwrap(), Err(CallError::executed(Reason::NotAnswered)));
        }
        cluster.shutdown().await;
    });
}

#[test]
fn callers_that_have_timed_out_do_not_block_their_connection() {
    on_simulated_ground(async {
        let (mut cluster, [queue, other]) = two_queues().await;
        // The actor keeps all of them in its state.
        for _ in 0..MAX_REQUESTS_IN_FLIGHT / 512 {
            let polls = (0..512).map(|_| cluster.peer(1).ask_within(&queue, Next, Duration::from_secs(1)));
            for poll in join_all(polls).await {
                assert_eq!(poll, Err(CallError::unknown(Reason::Deadline)));
            }
        }
        cluster.peer(1).ask(&other, Offer(7)).await.unwrap();
        assert_eq!(cluster.peer(1).ask(&other, Next).await, Ok(7));
        cluster.shutdown().await;
    });
}

#[test]
fn a_clients_waiting_calls_have_their_own_limit_and_count_only_until_their_deadline() {
    on_simulated_ground(async {
        let (mut cluster, [queue, other]) = two_queues().await;
        let client = cluster.client(Role::Client, "shop").await.unwrap();
        let (queue_there, other) = (client.bind(&queue), client.bind(&other));
        // The client learns which peer runs the actors, and then uses one connection.
        for _ in 0..2 {
            assert_eq!((queue_there.ask(Waiting).await, other.ask(Waiting).await), (Ok((0, 0)), Ok((0, 0))));
            // It opens that connection in the background.
            tokio::time::sleep(PAST_LEASES).await;
        }
        let mut workers = vec![];
        while workers.len() < MAX_LATE_CALLERS {
            for queue in std::iter::repeat_n(queue_there.clone(), 512) {
                workers.push(tokio::spawn(async move { queue.ask(Next).await }));
            }
            until_waiting(&cluster, &queue, (0, workers.len())).await;
        }
        other.ask(Offer(7)).await.unwrap();
        let excess = other.ask_within(Next, Duration::from_secs(1)).await.unwrap_err();
        assert!(excess.is_retry_safe() && excess.to_string().contains("deferred replies"), "{excess}");

        for worker in workers {
            assert_eq!(worker.await.unwrap(), Err(CallError::unknown(Reason::Deadline)));
        }
        assert_eq!(other.ask(Next).await, Ok(7));
        cluster.shutdown().await;
    });
}
