//! The main function of every process, and the final check of the actors' books.

use standin::actor::{ActorRef, FailoverPolicy, Handler, Message};
use standin::job::{Job, JobError};
use standin::{Peer, Placement};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use super::actors::{AUDITOR, Auditor, Books, Close, Meet, Second, Third, Trader};
use super::interruptions::ProcessActivity;
use super::machines::RECOVERY;
use crate::scenario::Checked;

const TASKS: u32 = 9;
const STEPS: u32 = 3;
const STEP: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(500);

/// How a process's part of the job has ended.
#[derive(Default)]
pub struct Findings {
    pub violation: OnceLock<String>,
    /// An error is normal in a process that is drained.
    pub job: OnceLock<Result<(), JobError>>,
}

pub async fn main(
    peer: Peer,
    machine: usize,
    program: u64,
    findings: Arc<Findings>,
    activity: ProcessActivity,
) {
    let job = async {
        let job = Job::on(peer.clone()).await;
        let outcome = match job {
            Ok(ref job) => stages(job, program, &findings, &activity).await,
            Err(e) => return drop(findings.job.set(Err(e))),
        };
        drop(findings.job.set(outcome));
        // The job is never finished, because its processes would leave the cluster.
        std::future::pending::<()>().await;
    };
    let audit = async {
        while program > 1 && start_audit(&peer, machine, program).await.is_err() {
            sleep(RETRY).await;
        }
    };
    futures_util::future::join(job, audit).await;
}

/// Program 2 revises the second stage, and program 3 is compatible with it.
async fn stages(
    job: &Job,
    program: u64,
    findings: &Findings,
    activity: &ProcessActivity,
) -> Result<(), JobError> {
    let violate = |what: String| drop(findings.violation.set(what));
    let first = job.once("unchanged", move || Ok(program)).await?;
    if first != 1 {
        violate(format!("earlier_stages_are_reused: program {first} has computed the first stage again"));
    }
    let revision = u64::from(program > 1);
    job.revise(revision)?;
    activity.starts(revision, None);
    let own = activity.clone();
    let stage = job.run_async("revised", 0..TASKS, move |index, task| {
        own.starts(revision, Some(index));
        async move {
            let (begun_by, done) = task.restore()?.unwrap_or((revision, 0));
            for step in done..STEPS {
                sleep(STEP).await;
                task.save(&(begun_by, step + 1))?;
            }
            Ok([begun_by, revision])
        }
    });
    let mut results = stage.concurrency(1).results();
    while let Some(result) = results.next().await {
        match result {
            Ok((index, by)) if by != [revision; 2] => {
                violate(format!("revisions_are_not_mixed: revision {revision} got task {index} of {by:?}"));
            }
            Ok(_) => {}
            Err(JobError::Task { index, why }) => {
                if !activity.may_fail(revision, index as u32) {
                    violate(format!(
                        "only_interrupted_tasks_fail: task {index} of revision {revision}: {why}"
                    ));
                }
            }
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

async fn start_audit(peer: &Peer, machine: usize, program: u64) -> Checked {
    let place = Placement::Here.down(FailoverPolicy::StandIn { after: Duration::ZERO });
    peer.create_if_absent(AUDITOR.to_string(), Auditor::new(), place).await?;
    ask_trader(peer, program, machine, Meet(vec![AUDITOR])).await
}

/// A local call needs the type that the caller's program has registered.
async fn ask_trader<M: Message>(peer: &Peer, program: u64, number: usize, message: M) -> Checked<M::Reply>
where
    Trader<Second>: Handler<M>,
    Trader<Third>: Handler<M>,
{
    let key = number.to_string();
    Ok(match program {
        2 => peer.ask_durable(&ActorRef::<Trader<Second>>::new(key)?, message, RECOVERY).await?,
        _ => peer.ask_durable(&ActorRef::<Trader<Third>>::new(key)?, message, RECOVERY).await?,
    })
}

/// Stops the traders, and waits until all their messages have arrived and all their timers have fired. The deadline
/// runs from now, or from the end of the injected faults if that is later.
pub async fn close_books(
    peer: &Peer,
    program: u64,
    traders: usize,
    faults_end: impl Fn() -> Option<Instant>,
) -> Checked {
    let start = Instant::now();
    let is_late = || Instant::now() >= faults_end().map_or(start, |end| end.max(start)) + RECOVERY;
    loop {
        let shortfall = match read_books(peer, program, traders).await {
            Ok(all) => match all.values().filter_map(|books| books.violation.clone()).max() {
                Some(violation) => return Err(violation.into()),
                None => shortfall(&all),
            },
            Err(e) => Some(format!("every_actor_answers: {e}")),
        };
        match shortfall {
            None => return Ok(()),
            Some(shortfall) if is_late() => return Err(shortfall.into()),
            Some(_) => sleep(RETRY).await,
        }
    }
}

async fn read_books(peer: &Peer, program: u64, traders: usize) -> Checked<BTreeMap<usize, Books>> {
    let mut all = BTreeMap::new();
    for number in 0..traders {
        all.insert(number, ask_trader(peer, program, number, Close).await?);
    }
    let auditor = ActorRef::<Auditor>::new(AUDITOR.to_string())?;
    all.insert(AUDITOR, peer.ask_durable(&auditor, Close, RECOVERY).await?);
    Ok(all)
}

fn shortfall(all: &BTreeMap<usize, Books>) -> Option<String> {
    for (from, sender) in all {
        for (to, receiver) in all {
            let sent = sender.sent.get(to).unwrap_or(&0);
            let received = receiver.received.get(from).unwrap_or(&0);
            if sent != received {
                return Some(format!("messages_are_exact: {from} sent {sent} to {to}, which has {received}"));
            }
        }
        if !sender.reminders.is_empty() {
            return Some(format!("timers_are_exact: actor {from} still waits for {:?}", sender.reminders));
        }
    }
    None
}
