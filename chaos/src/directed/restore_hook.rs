//! Moves, fails and reads an actor in a random order. Only `on_restored` changes its state, so no message causes a
//! checkpoint that would hide the loss of such a change.

use serde::{Deserialize, Serialize};
use standin::Placement;
use standin::actor::{Actor, Cause, Context, Handler, Kind, Message, Restored};
use standin::testing::{Cluster, PATIENCE, Prng, World};
use std::time::Duration;
use tokio::time::sleep;

use crate::scenario::Checked;
use crate::trace::{Trace, elapsed};

const MACHINES: usize = 3;
const STEPS: usize = 12;

/// The times at which the actor was restored after a failure.
#[derive(Default, Serialize, Deserialize)]
struct RestoreTimes(Vec<Duration>);

impl Actor for RestoreTimes {
    const KIND: &'static str = "restore-times";

    async fn on_restored(&mut self, restored: Restored, _: &mut Context<Self>) {
        self.0.extend((restored.cause != Cause::Moved).then(elapsed));
    }
}

#[derive(Serialize, Deserialize)]
struct ReadRestoreTimes;

impl Message for ReadRestoreTimes {
    const NAME: &'static str = "read";
    type Reply = Vec<Duration>;
    const READS: bool = true;
}

impl Handler<ReadRestoreTimes> for RestoreTimes {
    async fn read(&self, _: ReadRestoreTimes, _: &Context<Self>) -> Vec<Duration> {
        self.0.clone()
    }
}

pub async fn play(seed: u64, trace: Trace) -> Checked {
    let mut cluster = Cluster::simulated(World::new(seed), MACHINES, |peer| {
        peer.kind(Kind::of::<RestoreTimes>().handles::<ReadRestoreTimes>())
    })
    .await?;
    cluster.everything_lives_again().await?;
    let actor = cluster.peer(0).create("times", RestoreTimes::default(), Placement::Here).await?;
    let (mut random, mut host) = (Prng::new(seed), 0);
    let (mut durable, mut required) = (vec![], vec![]);
    for _ in 0..STEPS {
        sleep(Duration::from_millis(1 << random.below(10))).await;
        if random.chance(50) {
            host = (host + 1) % MACHINES;
            trace.say(format_args!("the actor moves to peer-{}", host + 1));
            cluster.peer(host).move_to(&actor, &cluster.node(host)).await?;
        } else {
            trace.say(format_args!("peer-{} is killed and restarted", host + 1));
            cluster.kill(host);
            cluster.restart(host).await?;
            cluster.everything_lives_again().await?;
            required.clone_from(&durable);
        }
        let peer = cluster.peer(random.below(MACHINES as u64) as usize);
        let times = if random.chance(40) {
            durable = peer.ask_durable(&actor, ReadRestoreTimes, PATIENCE).await?;
            durable.clone()
        } else {
            peer.ask(&actor, ReadRestoreTimes).await?
        };
        if !times.starts_with(&required) {
            return Err(format!("changes_of_hooks_are_kept: {times:?} follows {required:?}").into());
        }
        required = times;
    }
    Ok(cluster.nothing_was_violated()?)
}
