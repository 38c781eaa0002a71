//! What a child does in bulk, and times itself: a line to the parent for each call would take longer than the call.

use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::{Actor, ActorRef, CheckpointPolicy, Context, Handler, Kind, Message, Policy};
use standin::id::NodeId;
use standin::testing::Prng;
use standin::{Builder, CallError, Peer, Placement, Reason, Status};
use std::error::Error;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

use crate::process::LOOK_EVERY;
use crate::support::{Add, Counter, counters};

/// For anything here, at any size.
const DEADLINE: Duration = Duration::from_secs(600);
const AT_ONCE: usize = 512;

/// Counters are named by their numbers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Load {
    /// These counters, at these homes in turn.
    Create(Range<usize>, Vec<NodeId>),
    /// Asks these counters at once, which must all have that sum.
    AskAll(Range<usize>, u64),
    /// Asks so many at once that do not exist.
    AskMissing(usize),
    /// So many callers ask one counter so many times in all.
    AskOne {
        counter: usize,
        callers: usize,
        asks: usize,
    },
    /// The source sends 1 to each of these counters reliably, and they are asked until each has it.
    SendToAll(Range<usize>),
    CreateSource,
    /// The source gets so many bytes of state, which are not saved yet.
    Fill(usize),
    /// The source, which must have so many bytes, changes a thousandth of them durably.
    Change(usize),
    Status,
    List,
    Leave,
    UntilJoined,
    /// Until so many actors run here.
    UntilRunning(usize),
    /// Until all actors have hosts, and all their copies.
    UntilWhole,
}

/// Sends to many, or holds much.
#[derive(Default, Serialize, Deserialize)]
struct Source(ByteBuf);

impl Actor for Source {
    const KIND: &'static str = "source";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, ..Policy::default() }
    }
}

#[derive(Serialize, Deserialize)]
enum Task {
    Send(Range<usize>),
    Fill(usize),
    Change,
}

impl Message for Task {
    const NAME: &'static str = "task";
    /// How many bytes it has.
    type Reply = usize;
}

impl Handler<Task> for Source {
    async fn handle(&mut self, task: Task, ctx: &mut Context<Self>) -> usize {
        let length = self.0.len();
        match task {
            Task::Send(to) => to.for_each(|n| ctx.send(&counter(n), Add(1)).unwrap()),
            Task::Fill(bytes) => {
                let mut random = Prng::new(bytes as u64);
                self.0 = ByteBuf::from(vec![0; bytes]);
                self.0.as_chunks_mut().0.fill_with(|| random.any().to_le_bytes());
            }
            Task::Change => self.0[..length / 1000].iter_mut().for_each(|byte| *byte = byte.wrapping_add(1)),
        }
        self.0.len()
    }
}

pub fn kinds(peer: Builder) -> Builder {
    counters(peer).kind(Kind::of::<Source>().handles::<Task>())
}

fn counter(key: impl ToString) -> ActorRef<Counter> {
    ActorRef::new(key.to_string()).unwrap()
}

/// How long it took.
pub async fn timed(peer: &Peer, load: Load) -> Result<Duration, String> {
    let begun = Instant::now();
    timeout(DEADLINE, run(peer, load)).await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
    Ok(begun.elapsed())
}

type Done = Result<(), Box<dyn Error + Send + Sync>>;

fn expect<T: PartialEq + std::fmt::Debug>(found: T, expected: T) -> Done {
    if found == expected { Ok(()) } else { Err(format!("{found:?} instead of {expected:?}").into()) }
}

async fn run(peer: &Peer, load: Load) -> Done {
    let source = ActorRef::<Source>::new("it")?;
    match load {
        Load::Create(all, homes) => {
            let create = |n: usize| {
                peer.create(n.to_string(), Counter { n: 0 }, Placement::On(homes[n % homes.len()].clone()))
            };
            let mut created = stream::iter(all).map(create).buffer_unordered(AT_ONCE);
            while created.try_next().await?.is_some() {}
        }
        Load::AskAll(all, sum) => {
            try_join_all(all.map(|n| async move { expect(peer.ask(&counter(n), Add(0)).await?, sum) }))
                .await?;
        }
        Load::AskMissing(count) => {
            let ask = |n| async move {
                let answer = peer.ask(&counter(format!("nobody-{n}")), Add(0)).await;
                expect(answer.map_err(|e| e.reason), Err(Reason::NoSuchActor))
            };
            try_join_all((0..count).map(ask)).await?;
        }
        Load::AskOne { counter: n, callers, asks } => {
            let call = |_| tokio::spawn(ask_in_turn(peer.clone(), counter(n), asks / callers));
            try_join_all((0..callers).map(call)).await?.into_iter().collect::<Result<(), _>>()?;
        }
        Load::SendToAll(all) => {
            peer.ask_durable(&source, Task::Send(all.clone()), DEADLINE).await?;
            let mut arrived = stream::iter(all).map(|n| until_counted(peer, n)).buffer_unordered(AT_ONCE);
            while arrived.try_next().await?.is_some() {}
        }
        Load::CreateSource => {
            peer.create("it", Source::default(), Placement::On(peer.node_id().clone())).await?;
        }
        Load::Fill(bytes) => expect(peer.ask_within(&source, Task::Fill(bytes), DEADLINE).await?, bytes)?,
        Load::Change(bytes) => expect(peer.ask_durable(&source, Task::Change, DEADLINE).await?, bytes)?,
        Load::Status => drop(peer.status()),
        Load::List => drop(peer.actors()),
        Load::Leave => peer.leave(DEADLINE).await?,
        Load::UntilJoined => peer.joined(DEADLINE).await?,
        Load::UntilRunning(count) => peer.wait_until(|s| s.actors_here >= count, DEADLINE).await?,
        Load::UntilWhole => {
            let is_whole = |s: &Status| s.actors_hosted == s.actors && s.short_of_copies == 0 && !s.joint;
            peer.wait_until(is_whole, DEADLINE).await?;
        }
    }
    Ok(())
}

async fn until_counted(peer: &Peer, n: usize) -> Result<(), CallError> {
    while peer.ask(&counter(n), Add(0)).await? == 0 {
        sleep(LOOK_EVERY).await;
    }
    Ok(())
}

async fn ask_in_turn(peer: Peer, counter: ActorRef<Counter>, times: usize) -> Result<(), CallError> {
    for _ in 0..times {
        peer.ask(&counter, Add(0)).await?;
    }
    Ok(())
}
