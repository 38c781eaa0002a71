//! Sequences of faults that need more exact timing than a plan has. The seeds take turns among them.

mod abandoned_calls;
mod eager_router;
mod restore_hook;
mod shortages;
mod survivors;

use standin::actor::{ActorRef, Kind};
use standin::canary::Mistake;
use standin::testing::{Cluster, PATIENCE, World};
use std::time::Duration;
use tokio::time::sleep;

use crate::scenario::{Checked, Scenario};
use crate::trace::Trace;
use crate::work::names::{self, Name, WhoMadeYou};

pub const SCENARIO: Scenario =
    Scenario { command: "directed", play: |seed, trace| Box::pin(play(seed, trace)) };

const CASES: u64 = 8;

const ONE_LIFE: &str = "a_stop_ends_one_life";
const SURVIVES: &str = "a_created_actor_is_not_cancelled";
const JOINS: &str = "dead_contacts_do_not_delay_a_join";

/// Disks are slow, so that a fault fits between a proposal and its commit.
const SYNC: Duration = Duration::from_millis(20);

/// The invariant that detects an injected bug, if this scenario is the one to look for it.
pub fn detector_of(mistake: Mistake) -> Option<&'static str> {
    match mistake {
        Mistake::StopHitsSuccessor => Some(ONE_LIFE),
        Mistake::ContactsAskedInTurn => Some(JOINS),
        Mistake::CreatedActorCancelled => Some(SURVIVES),
        Mistake::AbandonedCallOvertaken => Some(abandoned_calls::IN_ORDER),
        Mistake::ShortageChargedToTask => Some(shortages::NO_COST),
        _ => None,
    }
}

async fn play(seed: u64, trace: Trace) -> Checked {
    match seed % CASES {
        3 => restore_hook::play(seed, trace).await,
        4 => survivors::play(seed, trace).await,
        5 => eager_router::play(seed, trace).await,
        6 => abandoned_calls::play(seed, trace).await,
        7 => shortages::play(seed, trace).await,
        _ => play_with_slow_disks(seed).await,
    }
}

async fn play_with_slow_disks(seed: u64) -> Checked {
    let world = World::new(seed).with_sync(SYNC);
    let mut cluster =
        Cluster::simulated(world, 3, |peer| peer.kind(Kind::of::<Name>().handles::<WhoMadeYou>())).await?;
    cluster.everything_lives_again().await?;
    match seed % CASES {
        0 => lose_reply_to_stop(&cluster).await?,
        1 => join_past_dead_contacts(&mut cluster).await?,
        _ => lose_reply_to_creation(&cluster).await?,
    }
    Ok(cluster.nothing_was_violated()?)
}

async fn create(cluster: &Cluster, at: usize) -> Checked<ActorRef<Name>> {
    if !names::create(cluster.peer(at), "name", cluster.node(at)).await {
        return Err("create: the actor was not created".into());
    }
    Ok(ActorRef::new("name")?)
}

/// A stop takes effect, and its caller repeats it after the name has been given to a new actor.
async fn lose_reply_to_stop(cluster: &Cluster) -> Checked {
    let leader = cluster.leader().await?;
    let caller = (leader + 1) % 3;
    let first = create(cluster, leader).await?;
    sleep(Duration::from_secs(1)).await;
    let peer = cluster.peer(caller).clone();
    let stop = cluster.process(caller).spawn(async move { drop(peer.stop(&first).await) });
    sleep(SYNC * 3 / 4).await;
    cluster.isolate(caller);
    sleep(Duration::from_secs(5)).await;
    let second = create(cluster, leader).await?;
    cluster.heal_all();
    stop.await?;
    let answer = cluster.peer(leader).ask_durable(&second, WhoMadeYou, PATIENCE).await;
    answer.map(drop).map_err(|error| format!("{ONE_LIFE}: {error}").into())
}

/// A creation completes while its caller is cut off. The caller gives up, and tries to cancel it when it returns.
async fn lose_reply_to_creation(cluster: &Cluster) -> Checked {
    let leader = cluster.leader().await?;
    let caller = (leader + 1) % 3;
    let (peer, home) = (cluster.peer(caller).clone(), cluster.node(leader));
    let creation = cluster.process(caller).spawn(async move { names::create(&peer, "name", home).await });
    // By now the caller sees the reserved name, but not yet the first checkpoint.
    sleep(SYNC * 3).await;
    cluster.isolate(caller);
    creation.await?;
    let name = ActorRef::<Name>::new("name")?;
    let ask = || cluster.peer(leader).ask_durable(&name, WhoMadeYou, PATIENCE);
    ask().await?;
    cluster.heal_all();
    sleep(Duration::from_secs(10)).await;
    ask().await.map(drop).map_err(|error| format!("{SURVIVES}: {error}").into())
}

/// Only the last of a new machine's contacts still exists.
async fn join_past_dead_contacts(cluster: &mut Cluster) -> Checked {
    let mut contacts = vec![];
    for _ in 0..8 {
        let at = cluster.add().await?;
        cluster.leave(at).await?;
        contacts.push(at);
    }
    contacts.push(cluster.add().await?);
    cluster.set_contacts(contacts);
    let at = cluster.add_unjoined().await?;
    let joined = cluster.peer(at).joined(Duration::from_secs(3)).await;
    joined.map(drop).map_err(|error| format!("{JOINS}: {error}").into())
}
