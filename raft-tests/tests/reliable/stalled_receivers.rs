//! Receivers that are far behind or defective. Their messages arrive, or a blocker says why they do not.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, CodecError, Context, Handler, Kind, Message, Restored};
use standin::identity::Role;
use standin::job::{self, Job};
use standin::report::BlockerKind;
use standin::testing::Cluster;
use standin::{Builder, Placement, Reason};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::support::*;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Defect {
    Absent,
    /// After this time.
    PanicsWhenRestored(Duration),
    CannotBeEncoded,
}

impl Actor for Defect {
    const KIND: &'static str = "defect";

    async fn on_restored(&mut self, _: Restored, _: &mut Context<Self>) {
        if let Self::PanicsWhenRestored(delay) = *self {
            sleep(delay).await;
            panic!("a bug in on_restored");
        }
    }

    fn encode(&self) -> Result<Vec<u8>, CodecError> {
        match self {
            Self::CannotBeEncoded => Err(CodecError::new("a bug in encode")),
            _ => serde_json::to_vec(self).map_err(CodecError::new),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        serde_json::from_slice(bytes).map_err(CodecError::new)
    }
}

impl Message for Defect {
    const NAME: &'static str = "become";
    type Reply = ();
}

impl Handler<Defect> for Defect {
    async fn handle(&mut self, defect: Defect, _: &mut Context<Self>) {
        *self = defect;
    }
}

/// Sends a reliable message, which then cannot leave.
#[derive(Serialize, Deserialize)]
struct SendAndBreak;

impl Message for SendAndBreak {
    const NAME: &'static str = "send-and-break";
    type Reply = ();
}

impl Handler<SendAndBreak> for Defect {
    async fn handle(&mut self, _: SendAndBreak, ctx: &mut Context<Self>) {
        ctx.send(&ActorRef::<Defect>::new("receiver").unwrap(), Defect::Absent).unwrap();
        *self = Self::CannotBeEncoded;
    }
}

fn defects(peer: Builder) -> Builder {
    peer.kind(
        Kind::of::<Defect>()
            .handles::<Defect>()
            .handles::<SendAndBreak>()
            .created_on_call(|_| Defect::Absent),
    )
}

fn stalls(cluster: &Cluster) -> Vec<String> {
    let blockers = cluster.peer(0).report().blockers.into_iter();
    blockers.filter(|it| it.kind == BlockerKind::StalledActor).map(|it| it.awaited).collect()
}

async fn assert_lasting_stall(cluster: &Cluster, text: &str) {
    for minute in 1..=3 {
        sleep(MINUTE).await;
        assert!(stalls(cluster).iter().any(|it| it.contains(text)), "minute {minute}: {:?}", stalls(cluster));
    }
}

#[test]
fn a_receiver_that_is_always_far_behind_acknowledges_messages_and_the_calls_of_tasks() {
    on_simulated_ground(async {
        let cluster = start(3, |peer| counters(job::kinds(peer)).clients(([127, 0, 0, 1], 0).into())).await;
        let (busy, patience) = (counter(&cluster, 1, "busy", 0).await, 10 * MINUTE);
        for _ in 0..10 {
            let (peer, busy) = (cluster.peer(1).clone(), busy.clone());
            tokio::spawn(async move {
                while peer.ask_within(&busy, AddSlowly(0, 5000), patience).await.is_ok() {}
            });
        }
        let (peer, called) = (cluster.peer(2).clone(), busy.clone());
        let stage = cluster.process(2).spawn(async move {
            let job = Job::on(peer.clone()).await?;
            let task = move |(), _| {
                let (peer, called) = (peer.clone(), called.clone());
                async move { Ok(peer.tell(&called, Add(1000)).await?) }
            };
            job.run_async("call", [()], task).await
        });
        let remote = cluster.peer(0).session().await.unwrap();
        let local = cluster.peer(1).session().await.unwrap();
        let client = cluster.client(Role::Client, "shop").await.unwrap().session().await.unwrap();
        let ended = tokio::join!(
            remote.ask_within(&busy, Add(1), patience),
            local.ask_within(&busy, Add(10), patience),
            client.ask_within(&busy, Add(100), patience),
            timeout(patience, stage),
        );
        assert!(matches!(ended, (Ok(_), Ok(_), Ok(_), Ok(Ok(Ok(_))))), "{ended:?}");
        assert_eq!(cluster.peer(0).ask_within(&busy, Add(0), patience).await, Ok(1111));
    });
}

#[test]
fn an_actor_in_a_restart_loop_is_a_blocker_while_messages_wait_for_it() {
    on_simulated_ground(async {
        for (host, delay) in [(0, Duration::ZERO), (1, MINUTE * 7 / 6)] {
            let mut cluster = start(3, defects).await;
            let (peer, home) = (cluster.peer(0), Placement::On(cluster.node(2)));
            let actor = peer.create("a", Defect::PanicsWhenRestored(delay), home).await.unwrap();
            peer.move_to(&actor, &cluster.node(host)).await.unwrap();
            sleep(MINUTE + 2 * delay).await;
            assert_eq!(stalls(&cluster), [""; 0]);
            let session = peer.session().await.unwrap();
            session.send(&actor, Defect::Absent).await.unwrap_err();
            assert_lasting_stall(&cluster, "keeps panicking: a bug in on_restored").await;
            peer.stop(&actor).await.unwrap();
            until("the blocker ends", || stalls(&cluster).is_empty()).await;
            cluster.shutdown().await;
        }
    });
}

#[test]
fn a_state_that_cannot_be_encoded_is_a_blocker_while_messages_wait_for_it() {
    on_simulated_ground(async {
        let cluster = start(3, defects).await;
        let peer = cluster.peer(0);
        let actor = peer.create("a", Defect::Absent, Placement::On(cluster.node(1))).await.unwrap();
        let session = peer.session().await.unwrap();
        session.send(&actor, Defect::CannotBeEncoded).await.unwrap_err();
        assert_lasting_stall(&cluster, "a bug in encode").await;
        peer.ask(&actor, Defect::Absent).await.unwrap();
        until("the blocker ends", || stalls(&cluster).is_empty()).await;
    });
}

#[test]
fn a_state_that_cannot_be_encoded_is_a_blocker_while_it_holds_back_its_own_messages() {
    on_simulated_ground(async {
        let cluster = start(3, defects).await;
        let peer = cluster.peer(0);
        let actor = peer.create("a", Defect::Absent, Placement::On(cluster.node(1))).await.unwrap();
        peer.tell(&actor, SendAndBreak).await.unwrap();
        sleep(MINUTE).await;
        assert_lasting_stall(&cluster, "a bug in encode").await;
        peer.ask(&actor, Defect::Absent).await.unwrap();
        until("the blocker ends", || stalls(&cluster).is_empty()).await;
    });
}

#[test]
fn an_actor_that_only_an_absent_machine_can_create_is_a_blocker() {
    on_simulated_ground(async {
        let started = AtomicUsize::new(0);
        let setup =
            move |peer| if started.fetch_add(1, Ordering::Relaxed) < 2 { peer } else { defects(peer) };
        let mut cluster = start(3, setup).await;
        lose(&mut cluster, 2, 0).await;
        let (session, actor) =
            (cluster.peer(0).session().await.unwrap(), ActorRef::<Defect>::new("a").unwrap());
        session.send(&actor, Defect::Absent).await.unwrap_err();
        assert_lasting_stall(&cluster, "a machine that can create").await;
        cluster.replace(2).await.unwrap();
        session.send(&actor, Defect::Absent).await.unwrap();
        until("the blocker ends", || stalls(&cluster).is_empty()).await;
    });
}

#[test]
fn a_session_reports_a_dead_letter_although_its_first_receipt_is_lost() {
    on_simulated_ground(async {
        let cluster = start(3, |peer| peer.kind(Kind::of::<Counter>().handles::<AddSlowly>())).await;
        let busy = counter(&cluster, 1, "busy", 0).await;
        let session = cluster.peer(0).session().await.unwrap();
        // The first delivery times out behind this message. It starts early, and its caller waits only later.
        cluster.peer(0).tell(&busy, AddSlowly(0, 35_000)).await.unwrap();
        let mut unhandled = std::pin::pin!(session.send(&busy, Add(1)));
        timeout(Duration::from_secs(20), &mut unhandled).await.unwrap_err();
        session.send(&busy, AddSlowly(1, 0)).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        let reason = unhandled.await.map_err(|error| error.reason);
        assert!(matches!(reason, Err(Reason::NotHandled(_))), "{reason:?}");
    });
}
