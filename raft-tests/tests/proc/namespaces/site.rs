//! The test's side: the machines of one job, and the checks of its progress. Peer `n` is called `peer-n`.

use chaos_process::monotonic_us;
use futures_util::future::{join_all, select_ok};
use standin::id::NodeId;
use standin::identity::DevAuthority;
use standin::{Event, Standing};
use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::network::{Machine, PEER_PORT, Switch, Wiring, address};
use super::workload::{Progress, StepWant, StepperRole, Workload};
use crate::child::command;
use crate::process::Process;
use crate::support::{PATIENCE, logs};
use crate::words::{Answer, Role, Sight, Want};

const POLL: Duration = Duration::from_millis(100);
/// A step that was in progress when a fault began proves nothing, so every phase lasts for this many.
const STEPS_PER_PHASE: usize = 3;

#[derive(Clone, Copy)]
pub struct Plan {
    pub peers: u8,
    /// The peers from 1 to this one host a worker each.
    pub workers: u8,
    pub workload: Workload,
    pub wiring: Wiring,
    /// If set, each peer runs in a container, whose machine forwards this port to it.
    pub published_port: Option<u16>,
    /// Whether each machine resolves its own name to 127.0.1.1, as Debian does.
    pub own_name_is_loopback: bool,
    /// The test fails if the job completes no step for this long.
    pub longest_stall: Duration,
}

impl Plan {
    /// A light job with default settings on a fast network.
    pub fn of(peers: u8) -> Self {
        Self {
            peers,
            workers: peers,
            workload: Workload { state_bytes: 8_000, copies: 2, stand_in: false, wan_timing: false },
            wiring: Wiring { mtu: 1500, round_trip: Duration::ZERO },
            published_port: None,
            own_name_is_loopback: false,
            longest_stall: PATIENCE,
        }
    }

    /// Eleven peers whose actors survive the loss of any five machines, and continue on the others.
    pub fn resilient() -> Self {
        let plan = Self::of(11);
        Self { workload: Workload { copies: 5, stand_in: true, ..plan.workload }, ..plan }
    }
}

pub fn node(n: u8) -> NodeId {
    NodeId::new(format!("peer-{n}")).unwrap()
}

/// What was measured in one phase of a scenario.
pub struct Figures {
    /// The most bytes that waited in any peer's send buffer.
    pub send_queue: u64,
    pub steps: u64,
}

pub struct Site {
    processes: BTreeMap<u8, Process>,
    pub machines: BTreeMap<u8, Machine>,
    pub switch: Switch,
    /// The addresses to which each peer's name resolves. Changes take effect when the next process starts.
    pub names: BTreeMap<u8, Vec<Ipv4Addr>>,
    plan: Plan,
    authority: DevAuthority,
    /// The start of the current phase, in [`monotonic_us`].
    phase_start: u64,
    /// The lapses of each process that earlier phases have reported, by process id.
    reported_lapses: BTreeMap<u32, usize>,
    /// The newest step that a durable reply has confirmed, and the length of the journal after that reply.
    acknowledged: (u64, usize),
    root: TempDir,
}

impl Site {
    /// Starts the job with its coordinator on peer 1.
    pub async fn start(plan: Plan) -> Self {
        let mut site = Self::new(plan).await;
        site.start_peers(&site.all()).await;
        site.start_job(1).await;
        site
    }

    /// Creates the machines, but starts no process.
    pub async fn new(plan: Plan) -> Self {
        logs();
        let root = tempfile::tempdir().unwrap();
        let mut site = Self {
            processes: BTreeMap::new(),
            machines: BTreeMap::new(),
            switch: Switch::new(root.path().join("network"), plan.wiring),
            names: BTreeMap::new(),
            plan,
            authority: DevAuthority::create("test").unwrap(),
            phase_start: 0,
            reported_lapses: BTreeMap::new(),
            acknowledged: (0, 0),
            root,
        };
        fs::write(site.journal_path(), "").unwrap();
        for n in 1..=plan.peers {
            site.add_machine(n, n).await;
        }
        site
    }

    /// The peers that have a machine.
    pub fn all(&self) -> Vec<u8> {
        self.machines.keys().copied().collect()
    }

    pub fn all_except(&self, excluded: &[u8]) -> Vec<u8> {
        self.all().into_iter().filter(|n| !excluded.contains(n)).collect()
    }

    /// Gives peer `n` a machine with the address of `host`, and points its name there.
    pub async fn add_machine(&mut self, n: u8, host: u8) {
        let mut machine = self.switch.add_machine(address(host)).await;
        if let Some(port) = self.plan.published_port {
            machine.add_container(port);
        }
        self.names.insert(n, vec![machine.address]);
        self.machines.insert(n, machine);
    }

    /// Starts these peers concurrently, and waits until the job has started in each process.
    pub async fn start_peers(&mut self, peers: &[u8]) {
        self.publish_names();
        let started = join_all(peers.iter().map(|n| self.spawn(*n))).await;
        self.processes.extend(peers.iter().copied().zip(started));
    }

    fn publish_names(&self) {
        for (own, machine) in &self.machines {
            let mut lines = vec![];
            for (n, addresses) in &self.names {
                let is_loopback = n == own && self.plan.own_name_is_loopback;
                let addresses = if is_loopback { &[Ipv4Addr::new(127, 0, 1, 1)] } else { &addresses[..] };
                lines.extend(addresses.iter().map(|address| format!("{address} {}\n", node(*n))));
            }
            machine.set_hosts(&lines.concat());
        }
    }

    async fn spawn(&self, n: u8) -> Process {
        let (machine, identity) = (&self.machines[&n], self.disk(n).join("identity"));
        if !identity.exists() {
            self.authority.issue(&node(n)).unwrap().save(&identity).unwrap();
        }
        let port = self.plan.published_port.unwrap_or(PEER_PORT);
        let role = StepperRole {
            identity,
            data_dir: self.disk(n).join("data"),
            contacts: (1..=self.plan.peers).map(|n| format!("{}:{port}", node(n))).collect(),
            advertise: self.plan.published_port.map(|port| SocketAddr::from((machine.address, port))),
            journal: self.journal_path(),
            workload: self.plan.workload,
        };
        let started =
            Process::start_command(machine.wrap(&command(&[])), node(n), &Role::Stepper(role)).await;
        started.unwrap_or_else(|why| panic!("{}: {why}", node(n)))
    }

    fn disk(&self, n: u8) -> PathBuf {
        self.root.path().join(node(n).as_str())
    }

    /// Creates the actors, and waits for the first steps.
    pub async fn start_job(&mut self, coordinator: u8) {
        let create = || StepWant::Create {
            workers: (1..=self.plan.workers).map(node).collect(),
            coordinator: node(coordinator),
        };
        self.retry(coordinator, create).await;
        self.start_phase();
        self.continues("start", 0).await;
    }

    /// The machines of these peers vanish at the same time. Their disks remain.
    pub async fn power_off(&mut self, peers: &[u8]) {
        let processes: Vec<_> = peers.iter().map(|n| self.processes.remove(n).unwrap()).collect();
        for process in &processes {
            process.freeze().await;
        }
        for (n, process) in peers.iter().zip(processes) {
            self.switch.unplug(&self.machines.remove(n).unwrap());
            process.kill();
            process.wait_dead().await;
        }
    }

    /// The machines of these peers vanish with their disks.
    pub async fn destroy(&mut self, peers: &[u8]) {
        self.power_off(peers).await;
        peers.iter().for_each(|n| fs::remove_dir_all(self.disk(*n)).unwrap());
    }

    /// Destroys a peer's machine, and creates an empty one with the address of `host`. Starts no process.
    pub async fn replace_machine(&mut self, n: u8, host: u8) {
        self.destroy(&[n]).await;
        self.add_machine(n, host).await;
    }

    pub fn process(&self, n: u8) -> &Process {
        &self.processes[&n]
    }

    pub async fn leader(&self) -> u8 {
        let end = Instant::now() + PATIENCE;
        loop {
            let sights = join_all(self.processes.values().map(Process::look)).await;
            let leads = |sight: &Option<Sight>| {
                sight.as_ref().is_some_and(|s| s.status.leads && s.status.holds_lease)
            };
            if let Some((n, _)) = self.processes.keys().zip(&sights).find(|(_, sight)| leads(sight)) {
                return *n;
            }
            assert!(Instant::now() < end, "there is no leader");
            sleep(POLL).await;
        }
    }

    /// Sends a request to a peer, once.
    pub async fn request(&self, n: u8, want: StepWant) -> Result<String, String> {
        match self.process(n).ask(Want::Steps(want)).await {
            Ok(Answer::Text(result)) => result,
            other => panic!("{}: unexpected answer: {other:?}", node(n)),
        }
    }

    /// Repeats an idempotent request until it succeeds.
    pub async fn retry(&self, n: u8, want: impl Fn() -> StepWant) {
        let end = Instant::now() + 2 * PATIENCE;
        while let Err(why) = self.request(n, want()).await {
            assert!(Instant::now() < end, "{}: {why}", node(n));
            sleep(POLL).await;
        }
    }

    /// Waits until a peer's status contains a text, or until it no longer does.
    pub async fn wait_for_status(&self, n: u8, text: &str, is_present: bool) {
        let end = Instant::now() + 2 * PATIENCE;
        loop {
            let headline = self.request(n, StepWant::Headline).await.unwrap();
            if headline.contains(text) == is_present {
                return;
            }
            assert!(Instant::now() < end, "{}: expected {text:?} to be {is_present}: {headline}", node(n));
            sleep(POLL).await;
        }
    }

    /// Waits until every running peer holds a lease, and sees all the others as up at their current addresses.
    pub async fn all_are_up(&self) {
        let is_up = |sight: &Sight, process: &Process| {
            let member = sight.status.members.get(process.node());
            member.is_some_and(|m| m.standing == Standing::Up && m.addr == process.addr())
        };
        let sees_all =
            |sight: &Sight| sight.status.holds_lease && self.processes.values().all(|p| is_up(sight, p));
        for process in self.processes.values() {
            process.wait("aware that all peers are up", sees_all).await;
        }
    }

    /// Waits until every member votes and every actor has its copies, so that the next loss is survivable.
    pub async fn wait_until_redundant(&self) {
        let is_redundant = |Sight { status, .. }: &Sight| {
            !status.joint && status.short_of_copies == 0 && status.members.values().all(|m| m.votes)
        };
        for process in self.processes.values() {
            process.wait("fully redundant", is_redundant).await;
        }
    }

    fn journal_path(&self) -> PathBuf {
        self.root.path().join("journal")
    }

    /// Every completion of a step, with its time. A step that was rolled back appears again.
    fn journal(&self) -> Vec<(u64, u64)> {
        let parse = |line: &str| {
            let (step, at_us) = line.strip_suffix('\n')?.split_once(' ')?;
            Some((step.parse().unwrap(), at_us.parse().unwrap()))
        };
        fs::read_to_string(self.journal_path()).unwrap().split_inclusive('\n').filter_map(parse).collect()
    }

    /// The times in the current phase at which the job got further than ever before.
    pub fn advances(&self) -> Vec<u64> {
        let mut newest = 0;
        let mut journal = self.journal();
        journal.retain(|(step, _)| {
            let is_new = *step > newest;
            newest = newest.max(*step);
            is_new
        });
        journal.into_iter().map(|(_, at_us)| at_us).filter(|at_us| *at_us >= self.phase_start).collect()
    }

    /// Starts a phase now, so that an earlier stall does not count.
    pub fn start_phase(&mut self) {
        self.phase_start = monotonic_us();
    }

    /// Checks that the job continues for at least this many seconds and a few steps, and loses nothing. Ends the phase,
    /// which includes the faults since the previous call, and prints its figures.
    pub async fn continues(&mut self, phase: &str, seconds: u64) -> Figures {
        let (begin, before, mut send_queue) = (Instant::now(), self.advances().len(), 0);
        let (advances, end, stall) = loop {
            let (advances, now) = (self.advances(), monotonic_us());
            let times = [&[self.phase_start], &advances[..], &[now]].concat();
            let stall = Duration::from_micros(times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap());
            send_queue = self.machines.values().map(Machine::send_queue).fold(send_queue, u64::max);
            if stall > self.plan.longest_stall {
                panic!(
                    "{phase}: no step for {stall:.1?}; send queue {send_queue}\n{}",
                    self.headlines().await
                );
            }
            if begin.elapsed().as_secs() >= seconds && advances.len() >= before + STEPS_PER_PHASE {
                break (advances, now, stall);
            }
            sleep(POLL).await;
        };
        let (steps, length) = (advances.len() as u64, Duration::from_micros(end - self.phase_start));
        let (lapses, kib) = (self.new_lapses(), send_queue / 1024);
        println!(
            "{phase}: {steps} steps in {length:.1?}, longest stall {stall:.1?}, {lapses} lapses, send queue {kib} KiB"
        );
        self.phase_start = end;
        self.check_nothing_is_lost().await;
        Figures { send_queue, steps }
    }

    fn new_lapses(&mut self) -> usize {
        let count = |process: &Process| {
            let lapses = process.events().iter().filter(|event| matches!(event, Event::LeasePaused)).count();
            lapses - self.reported_lapses.insert(process.pid(), lapses).unwrap_or(0)
        };
        self.processes.values().map(count).sum()
    }

    async fn headlines(&self) -> String {
        let headline =
            async |n: &u8| format!("{}: {:?}\n", node(*n), self.request(*n, StepWant::Headline).await);
        join_all(self.processes.keys().map(headline)).await.concat()
    }

    async fn check_nothing_is_lost(&mut self) {
        let progress = self.durable_progress().await;
        assert_eq!(progress, Progress::expected(self.plan.workers.into(), progress.steps));
        let (journal, (step, length)) = (self.journal(), self.acknowledged);
        assert!(progress.steps >= step, "step {step} was acknowledged, but the job is at {progress:?}");
        let repeated = journal[length..].iter().find(|(later, _)| *later <= step);
        assert_eq!(repeated, None, "step {step} was acknowledged, and then rolled back");
        self.acknowledged = (progress.steps, journal.len());
    }

    /// Asks through all peers concurrently, because some may be cut off from the coordinator.
    async fn durable_progress(&self) -> Progress {
        let end = Instant::now() + 2 * self.plan.longest_stall;
        loop {
            let ask = async |process: &Process| match process.ask(Want::Steps(StepWant::Progress)).await {
                Ok(Answer::Progress(result)) => result,
                other => panic!("{}: unexpected answer: {other:?}", process.node()),
            };
            match select_ok(self.processes.values().map(|process| Box::pin(ask(process)))).await {
                Ok((progress, _)) => return progress,
                Err(e) => assert!(Instant::now() < end, "the coordinator does not answer: {e}"),
            }
            sleep(POLL).await;
        }
    }
}
