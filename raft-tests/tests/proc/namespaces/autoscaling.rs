//! An autoscaling group: every machine starts the same program with the same variables, and gets no other command.

mod mission;
mod waves;

use chaos_process::monotonic_us;
use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::id::NodeId;
use standin::identity::Token;
use standin::job::{Job, JobError, Settings};
use standin::{Peer, Placement, Standing};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use super::network::{Machine, Switch, Wiring, address};
use crate::job_process::{Process, Sandbox, Signal, eventually};
use crate::support::PATIENCE;

/// The directory that serves as a machine's disk, because all machines share one file system.
const DISK: &str = "AUTOSCALING_DISK";
const TASKS: &str = "AUTOSCALING_TASKS";
const TASK_TIME: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);
const REGISTERS: u64 = 11;
/// Precedes the number of a round that a process starts.
const ROUND: &str = "round ";

/// The tasks that have reported to it. It waits for its home, so the job ends only if every name has an owner.
#[derive(Default, Serialize, Deserialize)]
struct Register(BTreeSet<u64>);

impl Actor for Register {
    const KIND: &'static str = "register";
}

/// Records a task, if one is given, and returns the sum of all that are recorded.
#[derive(Serialize, Deserialize)]
struct Record(Option<u64>);

impl Message for Record {
    const NAME: &'static str = "record";
    type Reply = u64;
}

impl Handler<Record> for Register {
    async fn handle(&mut self, Record(task): Record, _: &mut Context<Self>) -> u64 {
        self.0.extend(task);
        self.0.iter().sum()
    }
}

async fn record(job: &Job, home: &str, task: Option<u64>) -> Result<u64, JobError> {
    let register = ActorRef::<Register>::new(home).unwrap();
    job.retry(|| job.peer().ask_durable(&register, Record(task), PATIENCE)).await
}

/// Starts a job with [`REGISTERS`] actors that have the default policy.
async fn start_with_registers(settings: Settings) -> Result<Job, JobError> {
    let job = Job::start_with(settings, |peer| peer.kind(Kind::of::<Register>().handles::<Record>())).await?;
    for key in 0..REGISTERS {
        job.retry(|| job.peer().create_if_absent(key.to_string(), Register::default(), Placement::Spread))
            .await?;
    }
    Ok(job)
}

/// Finishes that job, and prints the number of tasks, the sum of their results and the sum of the registers.
async fn finish_with_registers(job: &Job, tasks: u64, total: u64) -> Result<(), JobError> {
    let mut recorded = 0;
    for key in 0..REGISTERS {
        recorded += record(job, &key.to_string(), None).await?;
    }
    println!("result {:?}", job.finish((tasks, total, recorded)).await?);
    Ok(())
}

#[derive(Clone, Serialize, Deserialize)]
struct SelfReport {
    node: NodeId,
    leads: bool,
    /// Whether all machines are up and vote, and all copies exist.
    is_redundant: bool,
    /// When the actor of this process first answered, in [`monotonic_us`].
    ready_us: u64,
}

async fn report(peer: Peer, peers: usize, dir: PathBuf) {
    let ready_us = monotonic_us();
    loop {
        let status = peer.status();
        let voters = status.members.values().filter(|m| m.votes && m.standing == Standing::Up).count();
        let is_redundant = voters == peers && !status.joint && status.short_of_copies == 0;
        let report = SelfReport { node: status.node, leads: status.leads, is_redundant, ready_us };
        fs::write(dir.join("report.new"), serde_json::to_string(&report).unwrap()).unwrap();
        fs::rename(dir.join("report.new"), dir.join("report")).unwrap();
        sleep(POLL * 4).await;
    }
}

async fn program(dir: PathBuf, tasks: u64) -> Result<(), JobError> {
    // The test runner has the command line, so the variables are read here. The job itself reads the token.
    let (variable, mut settings) = (|name| std::env::var(name).ok(), Settings::default());
    let peers: usize = variable("STANDIN_PEERS").unwrap().parse().unwrap();
    (settings.peers, settings.node) = (Some(peers), variable("STANDIN_NODE"));
    settings.contacts.extend(variable("STANDIN_CONTACTS"));
    settings.data_dir = Some(dir.join("data"));
    let job = Job::start_with(settings, |peer| peer.kind(Kind::of::<Register>().handles::<Record>())).await?;
    let own = job.peer().node_id();
    job.retry(|| job.peer().create_if_absent(own.as_str(), Register::default(), Placement::Here)).await?;
    record(&job, own.as_str(), None).await?;
    tokio::spawn(report(job.peer().clone(), peers, dir.clone()));
    let homes: Vec<String> = (1..=peers).map(|n| format!("node-{n}")).collect();
    while homes
        .iter()
        .any(|home| !job.peer().actors().iter().any(|a| a.id.key() == home && a.checkpoint.is_some()))
    {
        sleep(POLL).await;
    }
    let (in_task, all, gate) = (job.clone(), homes.clone(), dir.with_file_name("end"));
    let task = move |n: u64, _| {
        let (job, home, gate) = (in_task.clone(), all[n as usize % all.len()].clone(), gate.clone());
        async move {
            sleep(TASK_TIME).await;
            // The job must not end before the test has replaced all the machines that it means to.
            while n == tasks && !gate.exists() {
                sleep(POLL).await;
            }
            record(&job, &home, Some(n)).await?;
            Ok(n * n)
        }
    };
    let squares: u64 = job.run_async("squares", 1..=tasks, task).concurrency(1).await?.iter().sum();
    let mut recorded = 0;
    for home in &homes {
        // A process that has the result may leave, and take its actor with it.
        tokio::select! {
            sum = record(&job, home, None) => recorded += sum?,
            _ = job.result::<(u64, u64)>() => break,
        }
    }
    let result = job.finish((squares, recorded)).await?;
    fs::write(dir.join("result"), format!("{result:?}")).unwrap();
    Ok(())
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap())
}

#[test]
#[ignore = "make test: other tests start it as their child process"]
#[expect(clippy::disallowed_methods, reason = "the process must end when the test does")]
fn child_process() {
    let dir = PathBuf::from(std::env::var_os(DISK).expect("this is not a test; other tests start it"));
    std::thread::spawn(|| {
        drop(std::io::stdin().read_line(&mut String::new()));
        std::process::exit(1);
    });
    let logs = tracing_subscriber::fmt().with_env_filter("info,openraft=off").with_ansi(false);
    logs.with_writer(std::io::stderr).init();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let ended = match (number(TASKS), number(mission::END_US)) {
        (Some(tasks), _) => runtime.block_on(program(dir, tasks)),
        (_, Some(end_us)) => runtime.block_on(mission::program(&dir, end_us)),
        _ => runtime.block_on(waves::program(number(waves::END_US).unwrap())),
    };
    if let Err(error) = ended {
        eprintln!("Error: {error}");
        std::process::exit(error.exit_status().into());
    }
}

struct ScalingGroup {
    switch: Switch,
    /// The machines that exist, by the last byte of their address.
    instances: BTreeMap<u8, Machine>,
    /// The processes of all machines, including the destroyed ones.
    processes: BTreeMap<u8, Process>,
    launched: u8,
    token: String,
    tasks: u64,
    sandbox: Sandbox,
}

impl ScalingGroup {
    async fn start(peers: usize, tasks: u64) -> Self {
        let group = Self { tasks, ..Self::launch_all(peers, (TASKS, tasks.to_string())).await };
        group.wait_until_redundant().await;
        group
    }

    /// `input` is the variable that selects the program and its amount of work.
    async fn launch_all(peers: usize, input: (&'static str, String)) -> Self {
        let (mut sandbox, token) = (Sandbox::new(), Token::generate().unwrap().expose());
        let switch = Switch::new(sandbox.path("network"), Wiring { mtu: 1500, round_trip: Duration::ZERO });
        sandbox.set([
            ("STANDIN_TOKEN", token.clone()),
            ("STANDIN_CONTACTS", "workers.internal".into()),
            ("STANDIN_PEERS", peers.to_string()),
            input,
        ]);
        let (instances, processes) = Default::default();
        let mut group = Self { switch, instances, processes, launched: 0, token, tasks: 0, sandbox };
        for _ in 0..peers {
            let machine = group.provision().await;
            group.launch(machine, None);
        }
        group
    }

    fn dir(&self, host: u8) -> PathBuf {
        self.sandbox.path(host.to_string())
    }

    async fn provision(&mut self) -> Machine {
        self.launched += 1;
        self.switch.add_machine(address(self.launched)).await
    }

    /// Adds a machine to the group's DNS name, and starts the program there.
    fn launch(&mut self, machine: Machine, node: Option<&NodeId>) -> u8 {
        let host = machine.address.octets()[3];
        let all = || self.instances.values().chain([&machine]);
        let records: String =
            all().map(|machine| format!("{} workers.internal\n", machine.address)).collect();
        all().for_each(|machine| machine.set_hosts(&records));
        self.sandbox.create_dir(host.to_string());
        self.instances.insert(host, machine);
        self.spawn(host, node);
        host
    }

    /// Starts the program on a machine, and returns its previous process.
    fn spawn(&mut self, host: u8, node: Option<&NodeId>) -> Option<Process> {
        let wrapped = self.instances[&host].wrap(&self.sandbox.child_test(module_path!()));
        let mut command = self.sandbox.command(wrapped.get_program());
        command.args(wrapped.get_args()).env(DISK, self.dir(host)).env("HOME", self.dir(host));
        command.envs(node.map(|node| ("STANDIN_NODE", node.as_str()))).stdin(Stdio::piped());
        self.processes.insert(host, Process::spawn(&mut command))
    }

    fn destroy(&mut self, host: u8) {
        self.switch.unplug(&self.instances.remove(&host).unwrap());
        self.processes[&host].kill();
        fs::remove_dir_all(self.dir(host)).unwrap();
    }

    /// Does what the platform does: it launches the machines that are due, and restarts processes that exit with 1.
    /// Returns those processes.
    async fn supervise(&mut self, launches: &mut Vec<Instant>) -> Vec<Process> {
        for _ in 0..launches.extract_if(.., |at| *at <= Instant::now()).count() {
            let machine = self.provision().await;
            self.launch(machine, None);
        }
        let mut failed = vec![];
        for host in Vec::from_iter(self.instances.keys().copied()) {
            let process = &self.processes[&host];
            if !process.is_running() && !process.wait_for_exit().success() {
                println!("restarting host {host} after: {:?}", process.exits_with(1).lines().last());
                failed.extend(self.spawn(host, None));
            }
        }
        failed
    }

    /// The highest round that an existing machine is in.
    fn round(&self) -> u64 {
        let last = |host| {
            self.processes[host]
                .stdout()
                .lines()
                .rev()
                .find_map(|line| line.strip_prefix(ROUND)?.parse().ok())
        };
        self.instances.keys().filter_map(last).max().unwrap_or(0)
    }

    /// Checks the output of [`finish_with_registers`] on every machine. Task `n` returns `steps * n * n`.
    fn check_result(&self, tasks: u64, steps: u64) {
        let expected = (tasks, (0..tasks).map(|n| steps * n * n).sum::<u64>(), (0..tasks).sum::<u64>());
        for host in self.instances.keys() {
            self.processes[host].exits(0, &format!("result {expected:?}"));
        }
    }

    fn report(&self, host: u8) -> Option<SelfReport> {
        serde_json::from_str(&fs::read_to_string(self.dir(host).join("report")).ok()?).ok()
    }

    async fn wait<T>(&self, what: &str, found: impl Fn() -> Option<T>) -> T {
        eventually(async || found().ok_or_else(|| format!("not in time: {what}"))).await
    }

    async fn wait_until_redundant(&self) {
        let is_redundant = |host: &u8| self.report(*host).is_some_and(|report| report.is_redundant);
        self.wait("redundancy", || self.instances.keys().all(is_redundant).then_some(())).await;
    }

    /// Destroys the leader's machine or the oldest other one, and starts an empty one. Returns the time from the loss
    /// until the replacement's actor answered.
    async fn replace(&mut self, leader: bool, is_named: bool) -> Duration {
        let is_victim =
            |host: &u8| Some((*host, self.report(*host).filter(|report| report.leads == leader)?.node));
        let (host, node) = self.wait("a victim", || self.instances.keys().find_map(is_victim)).await;
        let (new, old) = (self.provision().await, self.instances.remove(&host).unwrap());
        self.switch.unplug(&old);
        let lost_us = monotonic_us();
        self.processes[&host].signal(Signal::KILL);
        let new = self.launch(new, is_named.then_some(&node));
        self.processes[&host].wait_for_exit();
        fs::remove_dir_all(self.dir(host).join("data")).unwrap();
        let report = self.wait("the replacement", || self.report(new)).await;
        Duration::from_micros(report.ready_us - lost_us)
    }

    /// Lets the job end, and checks its result on every machine.
    async fn finish(self) {
        fs::write(self.sandbox.path("end"), "").unwrap();
        let expected = ((1..=self.tasks).map(|n| n * n).sum::<u64>(), (1..=self.tasks).sum::<u64>());
        for host in self.instances.keys() {
            let result =
                || fs::read_to_string(self.dir(*host).join("result")).ok().filter(|text| !text.is_empty());
            assert_eq!(self.wait("the result", result).await, format!("{expected:?}"));
        }
        let logs: String = self.processes.values().map(Process::stderr).collect();
        assert_eq!(logs.matches(" bootstrapped a cluster").count(), 1);
        assert!(!logs.contains(&self.token), "the token is in a log");
        for host in self.instances.keys() {
            self.processes[host].exits_with(0);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs netns"]
async fn needs_netns_an_identical_machine_replaces_the_leader() {
    let mut group = ScalingGroup::start(3, 9).await;
    group.replace(true, false).await;
    group.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_one_of_eleven_identical_machines_is_replaced_every_minute_for_half_an_hour() {
    const MINUTES: u64 = 30;
    let (mut group, begin) = (ScalingGroup::start(11, 10 * 60 * MINUTES).await, Instant::now());
    for minute in 1..=MINUTES {
        tokio::time::sleep_until(begin + Duration::from_secs(60 * minute)).await;
        let leader = minute % 3 == 0;
        println!("minute {minute}: leader {leader}, pause {:.2?}", group.replace(leader, false).await);
    }
    group.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make measure"]
async fn measure_needs_netns_the_pause_with_an_unnamed_and_with_a_named_replacement() {
    let (mut group, mut pauses) = (ScalingGroup::start(5, 5).await, [vec![], vec![]]);
    for round in 0..20 {
        pauses[round % 2].push(group.replace(false, round % 2 == 1).await);
        group.wait_until_redundant().await;
    }
    for (kind, mut pauses) in ["unnamed", "named"].into_iter().zip(pauses) {
        pauses.sort();
        println!("{kind}: median {:.2?}, worst {:.2?}", pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
    }
    group.finish().await;
}
