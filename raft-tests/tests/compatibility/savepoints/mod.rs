//! A savepoint location that a release has written: `record` writes it, and `restore` continues from a copy of it.
//!
//! The types in this file read the data of every release, so their stored fields never change.

mod record;
mod restore;
mod stages;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::Builder;
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::identity::Token;
use standin::job::{Job, Map};
use standin::testing::{Cluster, MemoryLocation};
use std::time::Duration;

use crate::support::start;

const PEERS: usize = 3;
const RECOVER_AFTER: Duration = Duration::from_secs(5);
/// The ledger `sender` has forwarded the numbers below `FORWARDED`. Those from `DELIVERED` on are still in flight.
const FORWARDED: u64 = 6;
const DELIVERED: u64 = 2;
/// The job's only stage has so many tasks. The release has finished those below `FINISHED_TASKS`.
const TASKS: u64 = 10;
const FINISHED_TASKS: u64 = 6;

/// `record.json` in the archive.
#[derive(Serialize, Deserialize)]
struct LocationRecord {
    /// The cluster's token, by which an empty machine recognises the location as its own.
    token: String,
    /// The name and the generation of each savepoint, newest first.
    savepoints: Vec<(String, u64)>,
    /// The names of the savepoints that are not deleted automatically.
    #[serde(default)]
    kept: Vec<String>,
    /// Whether the savepoints have the ledger `shared`, as a delta.
    #[serde(default)]
    has_delta: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct SavedLedger {
    numbers: Vec<u64>,
    attachment: ByteBuf,
}

impl Actor for SavedLedger {
    const KIND: &'static str = "ledger";
}

#[derive(Serialize, Deserialize)]
enum LedgerOrder {
    Append(u64),
    /// Sends the number to the ledger `receiver` in a reliable message.
    Forward(u64),
    Receive(u64),
    Attach(ByteBuf),
}

impl Message for LedgerOrder {
    const NAME: &'static str = "order";
    type Reply = ();
}

/// A resource of the recording peers. It blocks the receiver, so that messages stay in flight.
struct Recording;

impl Handler<LedgerOrder> for SavedLedger {
    async fn handle(&mut self, order: LedgerOrder, ctx: &mut Context<Self>) {
        match order {
            LedgerOrder::Receive(DELIVERED..) if ctx.peer().resource::<Recording>().is_ok() => {
                std::future::pending::<()>().await;
            }
            LedgerOrder::Append(number) | LedgerOrder::Receive(number) => self.numbers.push(number),
            LedgerOrder::Attach(attachment) => self.attachment = attachment,
            LedgerOrder::Forward(number) => {
                ctx.send(&ledger("receiver"), LedgerOrder::Receive(number)).unwrap();
            }
        }
    }
}

#[derive(Serialize, Deserialize)]
struct ShowLedger;

impl Message for ShowLedger {
    const NAME: &'static str = "show";
    type Reply = SavedLedger;
}

impl Handler<ShowLedger> for SavedLedger {
    async fn handle(&mut self, _: ShowLedger, _: &mut Context<Self>) -> Self {
        self.clone()
    }
}

fn ledger(key: &str) -> ActorRef<SavedLedger> {
    ActorRef::new(key).unwrap()
}

/// Long enough to be stored in chunks, of which some cannot be compressed, some can, and some are equal.
fn attachment() -> Vec<u8> {
    let random = std::iter::successors(Some(1_u64), |n| Some(n.wrapping_mul(6_364_136_223_846_793_005)));
    let random = random.map(|n| n.to_be_bytes()[0]).take(40_000);
    let text = (0..2_000).flat_map(|n| format!("line {n} of the attachment\n").into_bytes());
    random.chain(text).chain(std::iter::repeat_n(0, 300_000)).collect()
}

/// Larger than 1 MiB, so that it is a part which savepoints share.
fn shared_attachment() -> ByteBuf {
    attachment().repeat(3).into()
}

/// Each result has a square, and tells whether the release has computed it.
fn squares(job: &Job, by_release: bool) -> Map<(u64, bool)> {
    let stage = job.run_async("squares", 0..TASKS, move |n, _| async move {
        if by_release && n >= FINISHED_TASKS {
            std::future::pending::<()>().await;
        }
        Ok((n * n, by_release))
    });
    stage.concurrency(TASKS as usize)
}

/// Starts empty machines on a location.
async fn start_on(store: &MemoryLocation, token: &Token, setup: fn(Builder) -> Builder) -> Cluster {
    let (location, token) = (store.location(), token.clone());
    start(PEERS, move |peer| {
        let kind = Kind::of::<SavedLedger>().handles::<LedgerOrder>().handles::<ShowLedger>();
        let peer = standin::job::kinds(setup(peer)).kind(kind).token(token.clone());
        peer.savepoints(location.clone()).recover_after(RECOVER_AFTER)
    })
    .await
}
