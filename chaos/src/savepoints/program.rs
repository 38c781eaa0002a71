//! The job that every process runs, and the ledger whose entries are checked.

use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::{Actor, ActorRef, Context, FailoverPolicy, Handler, Kind, Message};
use standin::job::{self, Job, JobError};
use standin::testing::Prng;
use standin::{Builder, CallError, Peer, Placement, Reason};
use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};
use std::pin::pin;
use std::time::Duration;
use tokio::time::sleep;

use super::fleet::CALL_DEADLINE;
use super::record::Record;
use crate::upgrade::actors::{self, AUDITOR, Auditor, Meet, Second, Trader};
use crate::upgrade::program::close_books;

pub const LEDGER: &str = "all";
/// The version of the traders' program.
const PROGRAM: u64 = 2;
const TRADERS: usize = 4;
const SQUARES: u64 = 12;
const LONG_TASKS: u64 = 4;
const STEPS: u64 = 4;
const STEP: Duration = Duration::from_millis(600);
const ROUNDS: u64 = 2;
const BLOCKS: u64 = 3;

/// Bytes that are large enough to get a shared pack in the runs with small chunks.
pub fn block(seed: u64) -> ByteBuf {
    let mut random = Prng::new(seed);
    ByteBuf::from(Vec::from_iter((0..1100).flat_map(|_| random.any().to_le_bytes())))
}

#[derive(Serialize, Deserialize)]
pub struct Ledger {
    /// Makes the checkpoint large enough to be split into chunks, of which the last one changes.
    ballast: ByteBuf,
    entries: BTreeSet<u64>,
    is_sealed: bool,
}

impl Ledger {
    pub fn new(ballast: ByteBuf) -> Self {
        Self { ballast, entries: BTreeSet::new(), is_sealed: false }
    }
}

impl Actor for Ledger {
    const KIND: &'static str = "ledger";
}

/// Adds an entry. The reply is false if the ledger is sealed.
#[derive(Serialize, Deserialize)]
pub struct Append(pub u64);

impl Message for Append {
    const NAME: &'static str = "append";
    type Reply = bool;
}

impl Handler<Append> for Ledger {
    async fn handle(&mut self, Append(entry): Append, _: &mut Context<Self>) -> bool {
        self.entries.extend((!self.is_sealed).then_some(entry));
        !self.is_sealed
    }
}

#[derive(Serialize, Deserialize)]
pub struct Seal;

impl Message for Seal {
    const NAME: &'static str = "seal";
    type Reply = BTreeSet<u64>;
}

impl Handler<Seal> for Ledger {
    async fn handle(&mut self, _: Seal, ctx: &mut Context<Self>) -> BTreeSet<u64> {
        self.is_sealed = true;
        ctx.request_checkpoint();
        self.entries.clone()
    }
}

/// The job's result. Each process proposes a different one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub entries: BTreeSet<u64>,
    pub generation: u64,
    pub proposer: usize,
}

pub fn register(peer: Builder) -> Builder {
    let ledger = Kind::of::<Ledger>().handles::<Append>().handles::<Seal>();
    actors::register(job::kinds(peer), PROGRAM).kind(ledger)
}

/// One process's part in the job.
pub struct Main {
    pub record: Record,
    pub machine: usize,
    pub generation: u64,
    pub ballast: ByteBuf,
}

impl Main {
    pub async fn run(self, peer: Peer) -> Result<Outcome, JobError> {
        let job = Job::on(peer).await?;
        // A replacement that joins as the job ends cannot reach the actors that wait for a home which has left.
        {
            let mut result = pin!(async {
                sleep(CALL_DEADLINE).await;
                job.result().await
            });
            tokio::select! {
                biased;
                created = self.create_actors(&job) => match created {
                    // `result` shuts the peer down before it returns, which ends the calls in progress.
                    Err(JobError::Call(error)) if matches!(error.reason, Reason::Shutdown) => return result.await,
                    created => created?,
                },
                result = &mut result => return result,
            }
        }
        self.compute(&job).await?;
        let entries = self.audit(&job).await?;
        self.record.notes().finishing.insert(self.machine);
        job.finish(Outcome { entries, generation: self.generation, proposer: self.machine }).await
    }

    /// Half of the actors wait for their home. The traders meet only once all exist, because a savepoint may contain
    /// just some of them, and a message to a missing one would rightly not be delivered.
    async fn create_actors(&self, job: &Job) -> Result<(), JobError> {
        let peer = job.peer();
        let stand_in = || Placement::Spread.down(FailoverPolicy::StandIn { after: Duration::ZERO });
        let ledger = || Ledger::new(self.ballast.clone());
        job.retry(|| peer.create_if_absent(LEDGER, ledger(), stand_in())).await?;
        job.retry(|| peer.create_if_absent(AUDITOR.to_string(), Auditor::new(), stand_in())).await?;
        let creations = (0..TRADERS).map(|number| {
            job.retry(move || {
                let place = if number % 2 == 0 { stand_in() } else { Placement::Spread.into() };
                peer.create_if_absent(number.to_string(), Trader::<Second>::new(number, 0), place)
            })
        });
        let traders = futures_util::future::try_join_all(creations).await?;
        let meetings = traders.iter().map(|trader| {
            job.retry(|| peer.ask_durable(trader, Meet((0..TRADERS).collect()), CALL_DEADLINE))
        });
        futures_util::future::try_join_all(meetings).await.map(drop)
    }

    /// The first stage has a different result in each generation. Later results must derive from the stored one.
    async fn compute(&self, job: &Job) -> Result<(), JobError> {
        let (record, generation) = (self.record.clone(), self.generation);
        let salt = job.run_async("salt", [1000], move |n: u64, _| async move { Ok(generation * n) });
        let salt: u64 = salt.concurrency(1).await?.iter().sum();
        let squares = job.run_async("squares", 0..SQUARES, move |n, _| async move { Ok(salt + n * n) });
        self.expect("squares", squares.concurrency(1).await?, (0..SQUARES).map(|n| salt + n * n).collect());
        let blocks =
            job.scope("blocks", || async move {
                let blocks = job.run_async("fill", 0..BLOCKS, move |n, task| async move {
                    Ok(task.store(&block(salt + n))?)
                });
                let mut blocks = blocks.concurrency(1).await?;
                // Savepoints have the blocks that the scope deletes.
                job.run_async("rest", [()], |(), _| sleep(STEP * 4).map(Ok)).await?;
                Ok(blocks.split_off(1))
            });
        let blocks = blocks.await?;
        let sums = job.run_async("sums", 0..LONG_TASKS, move |n, task| {
            let record = record.clone();
            async move {
                let (saved_in, done, mut sum, ballast) =
                    task.restore()?.unwrap_or_else(|| (generation, 0, n, block(n)));
                if ballast != block(n) {
                    record.violate(format!("results_are_right: task {n} has restored other bytes"));
                }
                if saved_in != generation {
                    record.covers("tasks resumed after a recovery");
                }
                for step in done..STEPS {
                    sleep(STEP).await;
                    sum += salt + step;
                    task.save(&(generation, step + 1, sum, ballast.clone()))?;
                }
                Ok(sum)
            }
        });
        let added = (0..STEPS).map(|step| salt + step).sum::<u64>();
        // With one attempt, a recovery that counted as an error would fail the job.
        self.expect(
            "sums",
            sums.concurrency(1).attempts(1).await?,
            (0..LONG_TASKS).map(|n| n + added).collect(),
        );
        let total = job.iterate("rounds", salt, |round, total: u64| async move {
            let parts = job.run_async("parts", 0..2_u64, move |n, _| async move { Ok(total + n) });
            let parts = parts.concurrency(1).await?;
            Ok(if round + 1 < ROUNDS { Continue(parts.iter().sum()) } else { Break(parts.iter().sum()) })
        });
        self.expect("rounds", vec![total.await?], vec![(0..ROUNDS).fold(salt, |total, _| total * 2 + 1)]);
        let intact = job.run_async("read", blocks, move |handle, task| async move {
            Ok(u64::from(task.read(&handle)? == block(salt + 1 + task.index() as u64)))
        });
        self.expect("intact blocks", intact.concurrency(1).await?, vec![1; BLOCKS as usize - 1]);
        Ok(())
    }

    fn expect(&self, stage: &str, results: Vec<u64>, expected: Vec<u64>) {
        self.record.notes().progress += 1;
        if results != expected {
            self.record.violate(format!("results_are_right: {stage} are {results:?}, not {expected:?}"));
        }
    }

    /// Checks that every reliable message and timer has taken effect once, and returns the ledger's entries.
    async fn audit(&self, job: &Job) -> Result<BTreeSet<u64>, JobError> {
        let (record, peer) = (self.record.clone(), job.peer().clone());
        let books = job.run_async("audit", [()], move |(), _| {
            let (peer, record) = (peer.clone(), record.clone());
            async move {
                let closed = close_books(&peer, PROGRAM, TRADERS, || record.notes().faults_end).await;
                Ok(closed.err().map(|why| why.to_string()))
            }
        });
        books
            .concurrency(1)
            .await?
            .into_iter()
            .flatten()
            .for_each(|violation| self.record.violate(violation));
        let ledger = ActorRef::<Ledger>::new(LEDGER).map_err(CallError::from)?;
        job.retry(|| job.peer().ask(&ledger, Seal)).await
    }
}
