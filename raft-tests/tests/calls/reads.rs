//! Messages that only read are asked again by the library, whoever dies, moves or is cut off meanwhile.

use serde::{Deserialize, Serialize};
use standin::actor::{
    Actor, ActorRef, CheckpointPolicy, Context, FailoverPolicy, Handler, Kind, Message, Policy,
};
use standin::{Builder, CallError, Peer, Placement};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

use crate::support::*;

/// A long computation, whose state is saved only when somebody wants that.
#[derive(Serialize, Deserialize)]
struct Model {
    step: u64,
}

impl Actor for Model {
    const KIND: &'static str = "model";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, ..Policy::default() }
    }
}

#[derive(Serialize, Deserialize)]
struct Advance(u64);

impl Message for Advance {
    const NAME: &'static str = "advance";
    type Reply = u64;
}

impl Handler<Advance> for Model {
    async fn handle(&mut self, Advance(to): Advance, ctx: &mut Context<Self>) -> u64 {
        self.step = to;
        // Replies wait for the checkpoint that holds this.
        ctx.send(&ActorRef::<Counter>::new("steps").unwrap(), Add(1)).unwrap();
        self.step
    }
}

/// One step, which no checkpoint is taken for.
#[derive(Serialize, Deserialize)]
struct Nudge;

impl Message for Nudge {
    const NAME: &'static str = "nudge";
    type Reply = u64;
}

impl Handler<Nudge> for Model {
    async fn handle(&mut self, _: Nudge, _: &mut Context<Self>) -> u64 {
        self.step += 1;
        self.step
    }
}

/// Takes a while, so that there is always somebody whom the end of the host hits.
#[derive(Serialize, Deserialize)]
struct Progress;

impl Message for Progress {
    const NAME: &'static str = "progress";
    type Reply = u64;
    const READS: bool = true;
}

impl Handler<Progress> for Model {
    async fn read(&self, _: Progress, _: &Context<Self>) -> u64 {
        tokio::time::sleep(Duration::from_millis(5)).await;
        self.step
    }
}

fn models(builder: Builder) -> Builder {
    counters(builder).kind(Kind::of::<Model>().handles::<Advance>().handles::<Nudge>().handles::<Progress>())
}

/// Waits for the end of a job, as a user would.
struct Follower {
    answers: Arc<AtomicU64>,
    task: JoinHandle<Result<(), CallError>>,
}

fn follow(peer: &Peer, model: &ActorRef<Model>, goal: u64) -> Follower {
    let (peer, model, answers) = (peer.clone(), model.clone(), Arc::<AtomicU64>::default());
    let answered = answers.clone();
    let task = tokio::spawn(async move {
        while peer.ask(&model, Progress).await? < goal {
            answered.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    });
    Follower { answers, task }
}

async fn until_all_were_answered(followers: &[Follower]) {
    let before: Vec<u64> = followers.iter().map(|f| f.answers.load(Ordering::Relaxed)).collect();
    let is_further = |(f, before): (&Follower, &u64)| f.answers.load(Ordering::Relaxed) > *before;
    until("all were answered", || followers.iter().zip(&before).all(is_further)).await;
}

#[test]
fn who_asks_for_progress_does_not_notice_that_the_machine_was_replaced() {
    const HOST: usize = 11;
    on_either_ground(async {
        let mut cluster = start(12, models).await;
        counter(&cluster, 0, "steps", 0).await;
        let peer = cluster.peer(0).clone();
        let model = peer.create("m", Model { step: 0 }, Placement::On(cluster.node(HOST))).await.unwrap();
        let followers: Vec<_> = (0..HOST).map(|at| follow(cluster.peer(at), &model, 2)).collect();
        assert_eq!(peer.ask_durable(&model, Advance(1), PATIENCE).await, Ok(1));
        for _ in 0..times(3) {
            until_all_were_answered(&followers).await;
            cluster.kill(HOST);
            cluster.replace(HOST).await.unwrap();
        }
        until_all_were_answered(&followers).await;
        assert_eq!(peer.ask_durable(&model, Advance(2), PATIENCE).await, Ok(2));
        for follower in followers {
            assert_eq!(follower.task.await.unwrap(), Ok(()));
        }
        cluster.shutdown().await;
    });
}

#[test]
fn who_asks_its_own_peer_is_answered_by_the_one_that_took_over() {
    on_either_ground(async {
        let mut cluster = start(4, models).await;
        counter(&cluster, 0, "steps", 0).await;
        let options = Placement::On(cluster.node(3)).down(FailoverPolicy::StandIn { after: Duration::ZERO });
        let model = cluster.peer(3).create("m", Model { step: 0 }, options).await.unwrap();
        let follower = follow(cluster.peer(3), &model, 1);
        cluster.isolate(3);
        let old = cluster.peer(0).status().members[&cluster.node(3)].incarnation;
        let host = || cluster.peer(0).actors().into_iter().find(|line| line.id == *model.id()).unwrap().host;
        until("another peer runs it", || host().is_some_and(|host| host != old)).await;
        assert_eq!(cluster.peer(0).ask_durable(&model, Advance(1), PATIENCE).await, Ok(1));
        cluster.heal_all();
        assert_eq!(follower.task.await.unwrap(), Ok(()));
        cluster.shutdown().await;
    });
}

#[test]
fn reads_take_no_checkpoint_also_in_a_session_and_durable_ones_only_if_there_is_news() {
    on_either_ground(async {
        let mut cluster = start(3, models).await;
        let peer = cluster.peer(0).clone();
        let model = peer.create("m", Model { step: 0 }, Placement::On(cluster.node(1))).await.unwrap();
        let session = peer.session().await.unwrap();
        assert_eq!(peer.ask(&model, Nudge).await, Ok(1));
        for _ in 0..9 {
            assert_eq!(session.ask(&model, Progress).await, Ok(1));
        }
        assert_eq!(
            line(&cluster, 1, &model).await.checkpoint.unwrap().1,
            0,
            "as it is, and not as it was saved"
        );
        for _ in 0..9 {
            assert_eq!(peer.ask_durable(&model, Progress, PATIENCE).await, Ok(1));
        }
        assert_eq!(line(&cluster, 1, &model).await.checkpoint.unwrap().1, 1, "once, for the step");
        cluster.shutdown().await;
    });
}
