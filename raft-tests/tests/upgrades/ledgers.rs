//! Three versions of one program, and a cluster that is rolled from one to another.
//!
//! 1. Handles `Post`.
//! 2. Adds a variant to `Post`, the message `Stamp`, the kind `Vault` and creation on call. It reads state version 2.
//! 3. Writes state version 2.

use serde::{Deserialize, Serialize};
use standin::actor::{
    Actor, ActorRef, CodecError, Context, FailoverPolicy, Handler, Kind, KindOf, Message, MigrateError,
    Policy, Undelivered,
};
use standin::identity::Role;
use standin::testing::Cluster;
use standin::{Builder, Client, Event, Placement};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::{PATIENCE, start};

#[derive(Default, Serialize, Deserialize)]
pub struct Ledger<const PROGRAM: u64> {
    lines: Vec<String>,
}

impl<const PROGRAM: u64> Ledger<PROGRAM> {
    /// Each version of the state starts with its number, so bytes that are labeled with another cannot be read.
    fn decode_version(version: u32, bytes: &[u8]) -> Result<Self, CodecError> {
        let json = bytes.strip_prefix(&version.to_be_bytes()).ok_or(CodecError::new("another version"))?;
        serde_json::from_slice(json).map_err(CodecError::new)
    }
}

impl<const PROGRAM: u64> Actor for Ledger<PROGRAM> {
    const KIND: &'static str = "ledger";
    const VERSION: u32 = if PROGRAM < 3 { 1 } else { 2 };
    const READS_UP_TO: u32 = if PROGRAM < 2 { 1 } else { 2 };

    fn policy() -> Policy {
        Policy { down: FailoverPolicy::Wait, ..Policy::default() }
    }

    fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let json = serde_json::to_vec(self).map_err(CodecError::new)?;
        Ok([Self::VERSION.to_be_bytes().to_vec(), json].concat())
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Self::decode_version(Self::VERSION, bytes)
    }

    fn migrate(version: u32, bytes: &[u8]) -> Result<Self, MigrateError> {
        Ok(Self::decode_version(version, bytes)?)
    }

    async fn on_undelivered(&mut self, _: Undelivered, _: &mut Context<Self>) {
        self.lines.push("undelivered".to_owned());
    }
}

#[derive(Serialize, Deserialize)]
enum OldPost {
    Text(String),
}

impl Message for OldPost {
    const NAME: &'static str = "post";
    type Reply = ();
}

impl Handler<OldPost> for Ledger<1> {
    async fn handle(&mut self, OldPost::Text(text): OldPost, _: &mut Context<Self>) {
        self.lines.push(text);
    }
}

#[derive(Serialize, Deserialize)]
pub enum Post {
    Text(String),
    Number(u64),
}

impl Message for Post {
    const NAME: &'static str = "post";
    type Reply = ();
}

impl<const PROGRAM: u64> Handler<Post> for Ledger<PROGRAM> {
    async fn handle(&mut self, post: Post, _: &mut Context<Self>) {
        self.lines.push(match post {
            Post::Text(text) => text,
            Post::Number(number) => number.to_string(),
        });
    }
}

/// The reply is the number of lines.
#[derive(Serialize, Deserialize)]
pub struct Stamp;

impl Message for Stamp {
    const NAME: &'static str = "stamp";
    type Reply = usize;
}

impl<const PROGRAM: u64> Handler<Stamp> for Ledger<PROGRAM> {
    async fn handle(&mut self, _: Stamp, _: &mut Context<Self>) -> usize {
        self.lines.push("stamp".to_owned());
        self.lines.len()
    }
}

#[derive(Serialize, Deserialize)]
pub enum Order {
    /// Sends "before", a stamp, the number 7 and "after" to the ledger with this key.
    Write(String),
    /// Sets a durable timer for a stamp.
    Remind(Duration),
    /// Sends a stamp to the vault.
    Deposit,
}

impl Message for Order {
    const NAME: &'static str = "order";
    type Reply = ();
}

impl<const PROGRAM: u64> Handler<Order> for Ledger<PROGRAM> {
    async fn handle(&mut self, order: Order, ctx: &mut Context<Self>) {
        match order {
            Order::Write(key) => {
                let to = named::<PROGRAM>(&key);
                ctx.send(&to, Post::Text("before".to_owned())).unwrap();
                ctx.send(&to, Stamp).unwrap();
                ctx.send(&to, Post::Number(7)).unwrap();
                ctx.send(&to, Post::Text("after".to_owned())).unwrap();
            }
            Order::Remind(after) => drop(ctx.schedule_durable(after, Stamp).unwrap()),
            Order::Deposit => ctx.send(&ActorRef::<Vault>::new("vault").unwrap(), Stamp).unwrap(),
        }
        ctx.request_checkpoint();
    }
}

/// The lines, followed by the names of the dead letters.
#[derive(Serialize, Deserialize)]
struct Show;

impl Message for Show {
    const NAME: &'static str = "show";
    type Reply = Vec<String>;
}

impl<const PROGRAM: u64> Handler<Show> for Ledger<PROGRAM> {
    async fn handle(&mut self, _: Show, ctx: &mut Context<Self>) -> Vec<String> {
        let dead = ctx.dead_letters().map(|letter| format!("dead {}", letter.message));
        self.lines.iter().cloned().chain(dead).collect()
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct Vault {
    stamps: usize,
}

impl Actor for Vault {
    const KIND: &'static str = "vault";
}

impl Handler<Stamp> for Vault {
    async fn handle(&mut self, _: Stamp, _: &mut Context<Self>) -> usize {
        self.stamps += 1;
        self.stamps
    }
}

pub fn named<const PROGRAM: u64>(key: &str) -> ActorRef<Ledger<PROGRAM>> {
    ActorRef::new(key).unwrap()
}

fn later_kind<const PROGRAM: u64>() -> KindOf<Ledger<PROGRAM>> {
    let kind = Kind::of().handles::<Post>().handles::<Stamp>().handles::<Order>().handles::<Show>();
    kind.created_on_first_call(|_| Ledger::default())
}

fn describe(builder: Builder, program: u64) -> Builder {
    let builder = standin::job::kinds(builder).program(program).clients("127.0.0.1:0".parse().unwrap());
    let vault = Kind::of::<Vault>().handles::<Stamp>().created_on_call(|_| Vault::default());
    match program {
        1 => builder.kind(Kind::of::<Ledger<1>>().handles::<OldPost>().handles::<Show>()),
        2 => builder.kind(later_kind::<2>()).kind(vault),
        _ => builder.kind(later_kind::<3>()).kind(vault),
    }
}

pub struct Rollout {
    pub cluster: Cluster,
    /// The program of the next peer that starts.
    program: Arc<AtomicU64>,
}

impl Rollout {
    pub async fn start(peers: usize, program: u64) -> Self {
        let program = Arc::new(AtomicU64::new(program));
        let next = program.clone();
        let cluster = start(peers, move |builder| describe(builder, next.load(Ordering::Relaxed))).await;
        Self { cluster, program }
    }

    /// Restarts a peer with another program. Other peers run its actors in the meantime.
    pub async fn roll(&mut self, at: usize, program: u64) {
        self.cluster.leave(at).await.unwrap();
        self.restart(at, program).await;
        self.cluster.everything_lives_again().await.unwrap();
    }

    pub async fn restart(&mut self, at: usize, program: u64) {
        self.program.store(program, Ordering::Relaxed);
        self.cluster.restart(at).await.unwrap();
    }

    /// Creates an empty ledger on a peer that runs `PROGRAM`.
    pub async fn create<const PROGRAM: u64>(&self, at: usize, key: &str) -> ActorRef<Ledger<PROGRAM>> {
        self.cluster.peer(at).create(key, Ledger::default(), Placement::Here).await.unwrap()
    }

    /// Waits until a ledger shows these lines. A client can ask it whichever program it runs in.
    pub async fn expect(&self, key: &str, expected: &[&str]) {
        let client = self.cluster.client(Role::Client, "reader").await.unwrap();
        let end = Instant::now() + PATIENCE;
        loop {
            let lines = client.ask(&named::<1>(key), Show).await;
            if lines.as_ref().is_ok_and(|lines| lines == expected) {
                return;
            }
            assert!(Instant::now() < end, "{key} shows {lines:?}, not {expected:?}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// A client that is connected to this peer.
    pub async fn client_of(&self, at: usize) -> Client {
        let identity = self.cluster.outsider(Role::Client, "outside").unwrap();
        self.cluster.client_at(identity, Vec::from_iter(self.cluster.peer(at).client_addr())).await.unwrap()
    }

    /// The reasons of the `Postponed` events of a peer.
    pub fn postponed(&self, at: usize) -> Vec<String> {
        let events = self.cluster.peer(at).past_events(0).into_iter();
        let reason = |event| if let Event::Postponed { why, .. } = event { Some(why) } else { None };
        events.filter_map(|past| reason(past.event)).collect()
    }

    pub async fn finish(mut self) {
        self.cluster.check_invariants().await.unwrap();
        self.cluster.shutdown().await;
    }
}
