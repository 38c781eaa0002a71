//! One process of a standin cluster. It reads orders from its standard input, and prints a number for each.

use std::ops::ControlFlow::{Break, Continue};
use std::path::PathBuf;
use std::time::Duration;

use benches::counter::{Add, Sum};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::ActorRef;
use standin::id::NodeId;
use standin::job::{Job, JobError, Settings, Stored};
use standin::{Placement, Standing, Status};

use crate::Fallible;
use crate::work::{COUNT, MACHINES, PARTS, Step, TASK_TIME, Work, advance, block, checksum, merge};

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
pub enum Order {
    /// Waits until the cluster can lose any machine. The answer is 1 on the leader, and 0 elsewhere.
    Settle,
    /// Takes part in a job. The answer is its result.
    Run { name: String, step: Step },
    /// Takes part in a job of one long task, which writes its process id to a file. The answer is its result.
    RunLong { name: String, steps: u64, pid_file: PathBuf },
    /// Creates a counter and adds to it durably. The answer is its count.
    Create { name: String, home: String },
    /// The answer is the counter's count.
    Read { name: String },
}

pub async fn serve(settings: Settings) -> Fallible<()> {
    let job = Job::start_with(settings, |peer| peer.kind(Sum::kind())).await?;
    // Reading blocks only the main thread. The peer runs on others.
    for order in std::io::stdin().lines() {
        println!("{}", obey(&job, serde_json::from_str(&order?)?).await?);
    }
    Ok(())
}

async fn obey(job: &Job, order: Order) -> Fallible<u64> {
    let peer = job.peer();
    Ok(match order {
        Order::Settle => {
            peer.wait_until(is_settled, TIMEOUT).await?;
            peer.status().leads.into()
        }
        Order::Run { name, step } => run(job, &name, step).await?,
        Order::RunLong { name, steps, pid_file } => {
            let stage = job.run(&name, [steps], move |&steps, _| {
                std::fs::write(&pid_file, std::process::id().to_string())?;
                (0..steps).for_each(|_| std::thread::sleep(TASK_TIME));
                Ok(steps)
            });
            checksum(stage.await?)
        }
        Order::Create { name, home } => {
            let counter = peer.create(name, Sum(0), Placement::On(NodeId::new(&home)?)).await?;
            peer.ask_durable(&counter, Add(COUNT), TIMEOUT).await?
        }
        Order::Read { name } => {
            let counter = ActorRef::<Sum>::new(name)?;
            // The outcome of a call that was sent to the killed process is unknown, and reading is idempotent.
            match peer.ask(&counter, Add(0)).await {
                Ok(count) => count,
                Err(_) => peer.ask(&counter, Add(0)).await?,
            }
        }
    })
}

fn is_settled(status: &Status) -> bool {
    let voters = status.members.values().filter(|member| member.votes && member.standing == Standing::Up);
    voters.count() == MACHINES && !status.joint && status.holds_lease && status.short_of_copies == 0
}

async fn run(job: &Job, name: &str, Step { work, size }: Step) -> Fallible<u64> {
    Ok(match work {
        Work::Tiny => checksum(job.run(name, 0..size, |n, _| Ok(n * n)).concurrency(1).await?),
        Work::Rounds => rounds(job, name, size).await?,
        Work::Shuffle => shuffle(job, name, size).await?,
        Work::Slow | Work::LoseWorker | Work::LoseLeader => {
            let squares = job.run(name, 0..size, |n, _| {
                std::thread::sleep(TASK_TIME);
                Ok(n * n)
            });
            checksum(squares.concurrency(1).await?)
        }
        Work::Long | Work::PauseWorker | Work::RecoverWorker | Work::RecoverLeader => {
            return Err(format!("{work:?} has its own order").into());
        }
    })
}

async fn rounds(job: &Job, name: &str, rounds: u64) -> Result<u64, JobError> {
    let last = job.iterate(name, 0, |round, state| async move {
        let parts = job.run("advance", 0..PARTS, move |&part, _| Ok(advance(part, state)));
        let next = checksum(parts.concurrency(1).await?);
        Ok(if round + 1 == rounds { Break(next) } else { Continue(next) })
    });
    last.await
}

async fn shuffle(job: &Job, name: &str, words: u64) -> Result<u64, JobError> {
    let split = job.run(&format!("{name}-split"), 0..PARTS, move |&source, task| {
        let blocks = (0..PARTS).map(|target| task.store(&ByteBuf::from(block(source, target, words))));
        Ok(blocks.collect::<Result<Vec<Stored<ByteBuf>>, _>>()?)
    });
    let by_source = split.concurrency(1).await?;
    let by_target =
        (0..PARTS as usize).map(|target| Vec::from_iter(by_source.iter().map(|row| row[target].clone())));
    let sums = job.run(&format!("{name}-merge"), by_target, |blocks, task| {
        Ok(merge(blocks.iter().map(|block| task.read(block)).collect::<Result<Vec<_>, _>>()?))
    });
    Ok(checksum(sums.concurrency(1).await?))
}
