//! A peer and a client abandon calls of all sizes while links fail and the actor moves. Each makes one call at a time,
//! so the actor must handle each caller's messages in order.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::identity::Role;
use standin::limits::HEAVY_MESSAGE_BYTES;
use standin::testing::{Cluster, PATIENCE, Prng, World, per_sender_order};
use standin::{CallError, Placement};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::scenario::Checked;
use crate::trace::Trace;

pub const IN_ORDER: &str = "per_sender_order";
const PEERS: usize = 4;
const CALLS: u64 = 40;

#[derive(Default, Serialize, Deserialize)]
struct Arrivals(Vec<(String, u64)>);

impl Actor for Arrivals {
    const KIND: &'static str = "arrivals";
}

#[derive(Serialize, Deserialize)]
struct Arrive {
    caller: String,
    number: u64,
    padding: ByteBuf,
}

impl Message for Arrive {
    const NAME: &'static str = "arrive";
    type Reply = Vec<(String, u64)>;
}

impl Handler<Arrive> for Arrivals {
    async fn handle(&mut self, message: Arrive, _: &mut Context<Self>) -> Vec<(String, u64)> {
        self.0.push((message.caller, message.number));
        self.0.clone()
    }
}

/// Makes calls that are answered, time out or are dropped. Returns how many were answered.
async fn make_calls(
    caller: &str,
    mut random: Prng,
    ask: impl AsyncFn(Arrive, Duration) -> Result<Vec<(String, u64)>, CallError>,
) -> u64 {
    let mut answered = 0;
    for number in 0..CALLS {
        let padding = ByteBuf::from(vec![7; *random.pick(&[0, 0, 50_000, HEAVY_MESSAGE_BYTES])]);
        let short = Duration::from_millis(1 << random.below(9));
        let (deadline, dropped_after) =
            *random.pick(&[(short, PATIENCE), (PATIENCE, short), (PATIENCE, PATIENCE)]);
        let call = ask(Arrive { caller: caller.into(), number, padding }, deadline);
        answered += u64::from(matches!(timeout(dropped_after, call).await, Ok(Ok(_))));
    }
    answered
}

async fn disturb(cluster: &Cluster, actor: &ActorRef<Arrivals>, mut random: Prng) -> ! {
    loop {
        let at = random.below(PEERS as u64) as usize;
        match random.below(4) {
            0 => cluster.cut_off_clients(at),
            1 => cluster.cut(0, at),
            2 => drop(cluster.peer(at).move_to(actor, &cluster.node(at)).await),
            _ => {}
        }
        sleep(Duration::from_millis(1 << random.below(10))).await;
        cluster.heal_all();
    }
}

pub async fn play(seed: u64, trace: Trace) -> Checked {
    let (world, mut random) = (World::new(seed), Prng::new(seed));
    let cluster = Cluster::simulated(world.clone(), PEERS, |peer| {
        peer.kind(Kind::of::<Arrivals>().handles::<Arrive>()).clients(([0, 0, 0, 0], 7401).into())
    })
    .await?;
    // A large message takes long enough for a small one to pass it.
    for (from, to) in (0..PEERS).flat_map(|from| (0..PEERS).map(move |to| (from, to))) {
        world.network().set_rate(World::host(from), World::host(to), Some(2_000_000));
    }
    let (peer, client) = (cluster.peer(0), cluster.client(Role::Client, "shop").await?);
    let actor = peer.create("arrivals", Arrivals::default(), Placement::On(cluster.node(1))).await?;
    let [of_peer, of_client, of_faults] = [(); 3].map(|()| Prng::new(random.any()));
    let calls = async {
        tokio::join!(
            biased;
            make_calls("peer", of_peer, async |message, time| peer.ask_within(&actor, message, time).await),
            make_calls("client", of_client, async |message, time| client.ask_within(&actor, message, time).await),
        )
    };
    let answered = tokio::select! {
        biased;
        answered = calls => answered,
        never = disturb(&cluster, &actor, of_faults) => never,
    };
    trace.say(format_args!("of {CALLS} calls each, {answered:?} were answered"));
    cluster.heal_all();
    sleep(PATIENCE).await;
    let last = Arrive { caller: "checker".into(), number: 0, padding: ByteBuf::new() };
    per_sender_order(&peer.ask(&actor, last).await?)?;
    if answered.0.min(answered.1) < CALLS / 8 {
        return Err(format!("calls_are_answered: only {answered:?} were").into());
    }
    Ok(cluster.nothing_was_violated()?)
}
