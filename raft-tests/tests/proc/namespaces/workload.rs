//! The child's side: a job that advances in steps. In each step a coordinator exchanges reliable messages with every
//! worker, and folds their answers into a checksum, which is wrong if any message or state was lost or used twice.

use chaos_process::monotonic_us;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::{Actor, ActorRef, Context, FailoverPolicy, Handler, Kind, Message, Policy};
use standin::id::NodeId;
use standin::job::{Job, Settings};
use standin::{Builder, Peer, Placement, Timing};
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::timeout;

use crate::support::PATIENCE;
use crate::words::Answer;

/// The pause between two steps.
const PACE: Duration = Duration::from_millis(400);
/// The deadline of one attempt to read the job's progress.
const READ_DEADLINE: Duration = Duration::from_secs(5);

/// What all processes of a job have in common.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Workload {
    /// The size of a worker's state, all of which changes in every step.
    pub state_bytes: usize,
    pub copies: u8,
    /// Whether other peers run an actor while its home is down.
    pub stand_in: bool,
    pub wan_timing: bool,
}

#[derive(Serialize, Deserialize)]
pub struct StepperRole {
    pub identity: PathBuf,
    pub data_dir: PathBuf,
    pub contacts: Vec<String>,
    pub advertise: Option<SocketAddr>,
    /// The coordinator appends the number of each completed step and its [`monotonic_us`] to this file.
    pub journal: PathBuf,
    pub workload: Workload,
}

#[derive(Serialize, Deserialize)]
pub enum StepWant {
    /// Creates a worker on each of the homes, and then the coordinator.
    Create {
        workers: Vec<NodeId>,
        coordinator: NodeId,
    },
    /// Reads the coordinator's durable [`Progress`].
    Progress,
    /// The first lines of `standin status`.
    Headline,
    Drain,
    Forget(NodeId),
}

static WORKLOAD: OnceLock<Workload> = OnceLock::new();
static JOURNAL: OnceLock<File> = OnceLock::new();
static JOB: OnceLock<Job> = OnceLock::new();

fn workload() -> Workload {
    *WORKLOAD.get().expect("only a child runs the actors")
}

fn policy() -> Policy {
    let Workload { copies, stand_in, .. } = workload();
    let down = if stand_in {
        FailoverPolicy::StandIn { after: Duration::from_secs(2) }
    } else {
        FailoverPolicy::Wait
    };
    Policy { copies, down, ..Policy::default() }
}

fn mix(n: u64) -> u64 {
    let n = n.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    n ^ (n >> 29)
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub steps: u64,
    checksum: u64,
}

impl Progress {
    /// The progress of a job without faults.
    pub fn expected(workers: usize, steps: u64) -> Self {
        let (mut values, mut checksum) = ((0..workers as u64).collect::<Vec<_>>(), 0);
        for _ in 0..steps {
            values.iter_mut().for_each(|value| *value = mix(*value ^ checksum));
            checksum = values.iter().fold(checksum, |sum, value| sum.wrapping_add(*value));
        }
        Self { steps, checksum }
    }
}

#[derive(Serialize, Deserialize)]
struct Worker {
    value: u64,
    ballast: ByteBuf,
}

impl Actor for Worker {
    const KIND: &'static str = "worker";
    fn policy() -> Policy {
        policy()
    }
}

#[derive(Serialize, Deserialize)]
struct Compute(u64);

impl Message for Compute {
    const NAME: &'static str = "compute";
    type Reply = ();
}

impl Handler<Compute> for Worker {
    async fn handle(&mut self, Compute(checksum): Compute, ctx: &mut Context<Self>) {
        self.value = mix(self.value ^ checksum);
        self.ballast.clear();
        let (mut noise, length) = (self.value, workload().state_bytes);
        while self.ballast.len() < length {
            noise = mix(noise);
            self.ballast.extend_from_slice(&noise.to_le_bytes());
        }
        ctx.send(&coordinator(), Computed(self.value)).unwrap();
    }
}

#[derive(Serialize, Deserialize)]
struct Coordinator {
    workers: usize,
    progress: Progress,
    /// The workers' answers in the current step.
    answers: Vec<u64>,
}

fn coordinator() -> ActorRef<Coordinator> {
    ActorRef::new("main").unwrap()
}

impl Actor for Coordinator {
    const KIND: &'static str = "coordinator";
    fn policy() -> Policy {
        policy()
    }
    async fn on_created(&mut self, ctx: &mut Context<Self>) {
        ctx.schedule_durable(Duration::ZERO, StartStep).unwrap();
    }
}

#[derive(Serialize, Deserialize)]
struct StartStep;

impl Message for StartStep {
    const NAME: &'static str = "start-step";
    type Reply = ();
}

impl Handler<StartStep> for Coordinator {
    async fn handle(&mut self, _: StartStep, ctx: &mut Context<Self>) {
        for key in (0..self.workers).map(|n| n.to_string()) {
            ctx.send(&ActorRef::<Worker>::new(key).unwrap(), Compute(self.progress.checksum)).unwrap();
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Computed(u64);

impl Message for Computed {
    const NAME: &'static str = "computed";
    type Reply = ();
}

impl Handler<Computed> for Coordinator {
    async fn handle(&mut self, Computed(value): Computed, ctx: &mut Context<Self>) {
        self.answers.push(value);
        if self.answers.len() < self.workers {
            return;
        }
        let checksum = self.answers.drain(..).fold(self.progress.checksum, u64::wrapping_add);
        self.progress = Progress { steps: self.progress.steps + 1, checksum };
        let line = format!("{} {}\n", self.progress.steps, monotonic_us());
        JOURNAL.get().unwrap().write_all(line.as_bytes()).unwrap();
        ctx.schedule_durable(PACE, StartStep).unwrap();
    }
}

#[derive(Serialize, Deserialize)]
struct ReadProgress;

impl Message for ReadProgress {
    const NAME: &'static str = "read-progress";
    type Reply = Progress;
}

impl Handler<ReadProgress> for Coordinator {
    async fn handle(&mut self, _: ReadProgress, _: &mut Context<Self>) -> Progress {
        self.progress
    }
}

/// Starts as a job's program does, so that the peer resolves its contacts and finds its own address.
pub async fn start(role: StepperRole) -> Result<Peer, String> {
    WORKLOAD.get_or_init(|| role.workload);
    JOURNAL.get_or_init(|| File::options().append(true).open(&role.journal).unwrap());
    let mut settings = Settings::default();
    settings.identity = Some(role.identity);
    settings.data_dir = Some(role.data_dir);
    settings.peers = Some(role.contacts.len());
    settings.contacts = role.contacts;
    settings.advertise = role.advertise.map(|addr| addr.to_string());
    let setup = |peer: Builder| {
        let coordinator = Kind::of::<Coordinator>().handles::<StartStep>().handles::<Computed>();
        let peer =
            peer.kind(coordinator.handles::<ReadProgress>()).kind(Kind::of::<Worker>().handles::<Compute>());
        if role.workload.wan_timing { peer.timing(Timing::wan()) } else { peer }
    };
    // A child notices that its parent is gone only once it has started, so it must not wait for the others forever.
    let started = timeout(PATIENCE, Job::start_with(settings, setup)).await;
    let job = started.map_err(|_| "the job did not start in time")?.map_err(|e| e.to_string())?;
    Ok(JOB.get_or_init(|| job).peer().clone())
}

pub async fn answer(peer: &Peer, want: StepWant) -> Answer {
    let done = |result: Result<(), String>| Answer::Text(result.map(|()| String::new()));
    match want {
        StepWant::Create { workers, coordinator } => done(create(peer, workers, coordinator).await),
        StepWant::Progress => {
            Answer::Progress(peer.ask_durable(&coordinator(), ReadProgress, READ_DEADLINE).await)
        }
        StepWant::Headline => Answer::Text(Ok(peer.report().headline())),
        StepWant::Drain => done(peer.drain(2 * PATIENCE).await.map_err(|e| e.to_string())),
        StepWant::Forget(node) => done(peer.forget(&node).await.map_err(|e| e.to_string())),
    }
}

async fn create(peer: &Peer, workers: Vec<NodeId>, home: NodeId) -> Result<(), String> {
    let state = Coordinator { workers: workers.len(), progress: Progress::default(), answers: vec![] };
    for (value, home) in (0u64..).zip(workers) {
        let worker = Worker { value, ballast: ByteBuf::new() };
        peer.create_if_absent(value.to_string(), worker, Placement::On(home))
            .await
            .map_err(|e| e.to_string())?;
    }
    peer.create_if_absent("main", state, Placement::On(home)).await.map(drop).map_err(|e| e.to_string())
}
