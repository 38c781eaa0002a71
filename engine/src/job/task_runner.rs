//! Does tasks in one process: takes as many as it can do at once, runs them apart from everything else, and brings the
//! results.

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::Placement;
use crate::collections::VecMap;
use crate::job::ending::{is_missing, is_passing};
use crate::job::map::MapPlan;
use crate::job::page::{Give, Return, Take, TakenTasks, TaskOutcome};
use crate::job::{Job, JobError, Worker};
use crate::limits::{JOB_POLL, MAX_TASKS_PER_TURN, RESULTS_AT_ONCE_BYTES, TASK_TURN};
use crate::lock::lock;

/// What this process has taken and not brought back, by page.
#[derive(Default)]
pub(super) struct Claims(Mutex<VecMap<usize, BTreeSet<u32>>>);

impl Claims {
    fn add(&self, page: usize, tasks: &[u32]) {
        lock(&self.0).entry(page).or_default().extend(tasks);
    }

    fn of(&self, page: usize) -> BTreeSet<u32> {
        lock(&self.0).get(&page).cloned().unwrap_or_default()
    }

    fn settle(&self, page: usize, tasks: &BTreeSet<u32>) {
        if let Some(claims) = lock(&self.0).get_mut(&page) {
            claims.retain(|task| !tasks.contains(task));
        }
    }

    /// Lets others have what is left.
    pub(super) fn give_up(&self, job: &Job, plan: &MapPlan) {
        let Some(worker) = Worker::here(job.peer()) else { return };
        let claims = std::mem::take(&mut *lock(&self.0));
        for (page, tasks) in claims.into_iter().filter(|(_, tasks)| !tasks.is_empty()) {
            let (peer, message) = (job.peer().clone(), Return(worker.clone(), tasks.into_iter().collect()));
            if let Ok(name) = plan.name(page) {
                // If it does not arrive, the tasks wait until this process has ended.
                job.peer().shared.own.spawn(async move { drop(peer.ask(&name, message).await) });
            }
        }
    }
}

/// Something that this process waited for.
enum News {
    /// Tasks of a page were done, in so long; some were left, because those took long.
    Ran {
        page: usize,
        outcomes: Vec<(u32, TaskOutcome)>,
        left: Vec<u32>,
        took: Duration,
    },
    /// A page was asked for tasks.
    Took {
        page: usize,
        taken: TakenTasks,
    },
    /// A page has results.
    Gave {
        page: usize,
        tasks: BTreeSet<u32>,
    },
    Rested,
}

type Waits = FuturesUnordered<BoxFuture<'static, Result<News, JobError>>>;

struct TaskRunner {
    job: Job,
    plan: Arc<MapPlan>,
    claims: Arc<Claims>,
    worker: Worker,
    /// Pages that may have tasks, and which of them is asked next.
    open: VecDeque<usize>,
    waiting: VecDeque<(usize, Vec<u32>)>,
    running: usize,
    is_asking: bool,
    /// How many pages in a row had nothing, and how long to rest when all had.
    fruitless: usize,
    rest: Duration,
    outcomes: VecMap<usize, Vec<(u32, TaskOutcome)>>,
    giving: BTreeSet<usize>,
    /// How many tasks run one after the other before the next ones are looked for.
    turn: usize,
    waits: Waits,
}

/// Takes part in a map until there is a result for each of its tasks.
pub(super) async fn work(job: Job, plan: Arc<MapPlan>, claims: Arc<Claims>) -> Result<(), JobError> {
    let worker = Worker::here(job.peer()).ok_or(crate::peer::WaitError::NotMember)?;
    if plan.at_once == 0 || plan.count == 0 {
        return Ok(());
    }
    let mut open: VecDeque<usize> = (0..plan.pages()).collect();
    // Each process begins elsewhere, so that they meet late.
    let spread = blake3::hash(worker.node.as_str().as_bytes()).as_bytes()[0];
    open.rotate_left(usize::from(spread) * plan.pages() / 256);
    let runner = TaskRunner {
        job,
        plan,
        claims,
        worker,
        open,
        waiting: VecDeque::new(),
        running: 0,
        is_asking: false,
        fruitless: 0,
        rest: JOB_POLL.0,
        outcomes: VecMap::new(),
        giving: BTreeSet::new(),
        turn: 1,
        waits: FuturesUnordered::new(),
    };
    runner.run().await
}

impl TaskRunner {
    async fn run(mut self) -> Result<(), JobError> {
        loop {
            self.begin_tasks();
            self.ask_for_tasks()?;
            self.bring_results()?;
            match self.waits.next().await {
                Some(news) => self.hear(news?)?,
                None => return Ok(()),
            }
        }
    }

    fn hear(&mut self, news: News) -> Result<(), JobError> {
        match news {
            News::Ran { page, outcomes, left, took } => {
                self.running -= 1;
                let ran = outcomes.len().max(1);
                // Up to twice as many as before, and as many as may be done within a turn.
                let fit = TASK_TURN.as_nanos() * ran as u128 / took.as_nanos().max(1);
                let most = (self.turn * 2).min(MAX_TASKS_PER_TURN);
                self.turn = usize::try_from(fit).unwrap_or(usize::MAX).clamp(1, most);
                self.outcomes.entry(page).or_default().extend(outcomes);
                if !left.is_empty() {
                    self.waiting.push_front((page, left));
                }
            }
            News::Took { page, taken } => {
                self.is_asking = false;
                match taken {
                    TakenTasks::Tasks(tasks) if tasks.is_empty() => {
                        self.open.rotate_left(1);
                        self.fruitless += 1;
                        if self.fruitless >= self.open.len() {
                            self.take_a_rest();
                        }
                    }
                    TakenTasks::Tasks(tasks) => {
                        self.claims.add(page, &tasks);
                        self.waiting.push_back((page, tasks));
                        (self.fruitless, self.rest) = (0, JOB_POLL.0);
                    }
                    TakenTasks::AllDone => {
                        self.open.pop_front();
                    }
                    TakenTasks::OtherInputs => return Err(self.plan.other_inputs()),
                }
            }
            News::Gave { page, tasks } => {
                self.giving.remove(&page);
                self.claims.settle(page, &tasks);
            }
            News::Rested => self.is_asking = false,
        }
        Ok(())
    }

    fn take_a_rest(&mut self) {
        let rest = self.rest;
        (self.fruitless, self.is_asking, self.rest) = (0, true, (rest * 2).min(JOB_POLL.1));
        self.waits.push(sleep(rest).map(|()| Ok(News::Rested)).boxed());
    }

    /// Runs what waits, on as many threads as there may be.
    fn begin_tasks(&mut self) {
        while self.running < self.plan.at_once
            && let Some((page, mut tasks)) = self.waiting.pop_front()
        {
            let later = tasks.split_off(tasks.len().min(self.turn));
            if !later.is_empty() {
                self.waiting.push_front((page, later));
            }
            self.running += 1;
            let (work, first) = (self.plan.work.clone(), self.plan.first_of(page));
            let run = move || {
                let (begun, mut outcomes, mut left) = (Instant::now(), vec![], tasks.into_iter());
                for task in left.by_ref() {
                    outcomes.push((task, work(first + task as usize)));
                    if begun.elapsed() >= TASK_TURN {
                        break;
                    }
                }
                News::Ran { page, outcomes, left: left.collect(), took: begun.elapsed() }
            };
            let ran = crate::task::run_blocking(run);
            let ended = |e| JobError::Codec(format!("this process's tasks have ended: {e}"));
            self.waits.push(ran.map(move |ran| ran.map_err(ended)).boxed());
        }
    }

    /// Asks the next page, if there are threads to spare, or soon will be.
    fn ask_for_tasks(&mut self) -> Result<(), JobError> {
        let has: usize = self.waiting.iter().map(|(_, tasks)| tasks.len()).sum();
        // Long tasks are taken one by one, so that nobody has one that somebody else could begin.
        let ahead = if self.turn > 1 { self.plan.at_once * self.turn } else { 0 };
        let wanted = (self.plan.at_once.saturating_sub(self.running) * self.turn + ahead).saturating_sub(has);
        let Some(page) = self.open.front().copied().filter(|_| !self.is_asking && wanted > ahead / 2) else {
            return Ok(());
        };
        self.is_asking = true;
        let most = u32::try_from(wanted).unwrap_or(u32::MAX);
        let (worker, inputs) = (self.worker.clone(), self.plan.inputs.clone());
        let take = Take { worker, most, inputs, has: self.claims.of(page) };
        let (job, plan, name) = (self.job.clone(), self.plan.clone(), self.plan.name(page)?);
        let ask = async move {
            loop {
                let peer = job.peer();
                match peer.ask(&name, take.clone()).await {
                    Ok(taken) => return Ok(News::Took { page, taken }),
                    Err(e) if is_missing(&e) => {
                        let new = plan.new_page(page);
                        let made = peer.create_if_absent(name.key(), new, Placement::Spread).await;
                        if let Err(e) = made
                            && !is_passing(peer, &e)
                        {
                            return Err(job.why(e));
                        }
                    }
                    Err(e) if is_passing(peer, &e) => sleep(JOB_POLL.0).await,
                    Err(e) => return Err(job.why(e)),
                }
            }
        };
        self.waits.push(ask.boxed());
        Ok(())
    }

    /// Brings each page what came of its tasks, one message after the other.
    fn bring_results(&mut self) -> Result<(), JobError> {
        let ready: Vec<usize> =
            self.outcomes.keys().filter(|page| !self.giving.contains(page)).copied().collect();
        for page in ready {
            let Some(mut outcomes) = self.outcomes.remove(&page) else { continue };
            let mut bytes = 0;
            let fit = outcomes.iter().take_while(|(_, outcome)| {
                let is_first = bytes == 0;
                bytes += match outcome {
                    TaskOutcome::Done(result) => result.len() + 1,
                    TaskOutcome::Failed(why) => why.len() + 1,
                };
                is_first || bytes <= RESULTS_AT_ONCE_BYTES
            });
            let later = outcomes.split_off(fit.count());
            if !later.is_empty() {
                self.outcomes.insert(page, later);
            }
            self.giving.insert(page);
            let (job, name) = (self.job.clone(), self.plan.name(page)?);
            let bring = async move {
                let tasks = outcomes.iter().map(|(task, _)| *task).collect();
                job.insist(&name, Give(outcomes)).await.map(|()| News::Gave { page, tasks })
            };
            self.waits.push(bring.boxed());
        }
        Ok(())
    }
}
