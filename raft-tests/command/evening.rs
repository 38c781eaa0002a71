//! An operator's evening: a cluster of real processes, and nothing but the `standin` command to look after it.

#[path = "../tests/compatibility/archive.rs"]
#[expect(dead_code, reason = "the cluster tests read the other archives")]
mod archive;
mod credentials;
mod deployment;
#[path = "../src/job_process.rs"]
mod job_process;
mod jobs;
mod rescue;
mod run;
mod runbook;
mod upgrade;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use standin::actor::{Actor, Context, FailoverPolicy, Handler, Kind, Message, Policy};
use standin::identity::Identity;
use standin::job::{self, Job, TaskError};
use standin::{Peer, WaitError};
use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use crate::job_process::{Process, Sandbox, poll, reserved_port};

/// How long anything may take. The machine may be busy with other tests.
const PATIENCE: Duration = job_process::TIMEOUT;
/// Set for a process that is to be a peer: which one.
const PEER: &str = "STANDIN_TEST_PEER";

#[derive(Serialize, Deserialize)]
struct Counter {
    n: u64,
}

impl Actor for Counter {
    const KIND: &'static str = "counter";

    fn policy() -> Policy {
        Policy { down: FailoverPolicy::StandIn { after: Duration::ZERO }, ..Policy::default() }
    }
}

#[derive(Serialize, Deserialize)]
struct Add(u64);

impl Message for Add {
    const NAME: &'static str = "add";
    type Reply = u64;
}

impl Handler<Add> for Counter {
    async fn handle(&mut self, Add(n): Add, ctx: &mut Context<Self>) -> u64 {
        self.n += n;
        ctx.request_checkpoint(); // whoever gets the reply may rely on it
        self.n
    }
}

/// What a peer of this test has to know.
#[derive(Serialize, Deserialize)]
struct Seat {
    identity: PathBuf,
    data: PathBuf,
    listen: SocketAddr,
    clients: SocketAddr,
    contacts: Vec<SocketAddr>,
    runs_job: bool,
    program: u64,
}

/// Not a test: the process of a peer.
#[test]
#[ignore = "make test: other tests start it as their child process"]
fn child_process() {
    let seat = std::env::var(PEER).expect("this is not a test; other tests start it");
    let seat: Seat = serde_json::from_str(&seat).unwrap();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let node = Identity::load(&seat.identity).unwrap().node_id().clone();
        let builder = if seat.runs_job { job::kinds(Peer::builder(node)) } else { Peer::builder(node) };
        let peer = builder
            .identity_dir(seat.identity)
            .data_dir(seat.data)
            .listen(seat.listen)
            .clients(seat.clients)
            .contacts(seat.contacts)
            .bootstrap(true)
            .program(seat.program)
            .kind(Kind::of::<Counter>().handles::<Add>().created_on_first_call(|_| Counter { n: 0 }))
            .start()
            .await
            .unwrap();
        if seat.runs_job {
            tokio::spawn(run_hanging_stage(peer.clone()));
        }
        // Until it was drained, or cannot go on.
        while let Err(WaitError::Deadline(_)) = peer.wait_until(|_| false, PATIENCE).await {}
        peer.shutdown().await;
    });
}

/// Of 4 tasks, the first fails, the next two finish and the last hangs.
async fn run_hanging_stage(peer: Peer) {
    let job = Job::on(peer).await.unwrap();
    let stage = job.run_async("fit", 0..4u32, |n, _| async move {
        match n {
            0 => Err(TaskError::permanent("bad \u{202e}input")),
            1 | 2 => Ok(n),
            _ => std::future::pending().await,
        }
    });
    let mut results = stage.results();
    while results.next().await.is_some() {}
}

struct Machine {
    seat: Seat,
    /// The earlier ones are kept, so that a failing test prints their output.
    processes: Vec<Process>,
}

/// Machines called worker-1 and so on, by indexes from 0; and an operator, ann.
struct Evening {
    machines: Vec<Machine>,
    sandbox: Sandbox,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Evening {
    fn begin(machines: usize) -> Self {
        let mut this = Self { machines: vec![], sandbox: Sandbox::new() };
        this.cert(&["ca", "--cluster", "demo", "--out", "ca"]);
        this.cert(&["issue", "ann", "--role", "operator", "--ca", "ca", "--out", "ann"]);
        this.cert(&["issue", "bob", "--role", "viewer", "--ca", "ca", "--out", "bob"]);
        let ports: Vec<_> = (0..2 * machines).map(|_| reserved_port()).collect();
        let (listen, clients) = ports.split_at(machines);
        for (at, (listen, clients)) in listen.iter().zip(clients).enumerate() {
            let name = format!("worker-{}", at + 1);
            this.cert(&["issue", &name, "--ca", "ca", "--out", &name]);
            let seat = Seat {
                identity: this.path(&name),
                data: this.path(&format!("{name}-disk/data")),
                listen: *listen,
                clients: *clients,
                contacts: ports[..machines].to_vec(),
                runs_job: false,
                program: 0,
            };
            fs::create_dir(this.path(&format!("{name}-disk"))).unwrap();
            this.machines.push(Machine { seat, processes: vec![] });
        }
        this
    }

    fn path(&self, name: &str) -> PathBuf {
        self.sandbox.path(name)
    }

    fn start(&mut self, at: usize) {
        let seat = serde_json::to_string(&self.machines[at].seat).unwrap();
        let process = Process::spawn(self.sandbox.child_test(module_path!()).env(PEER, seat));
        self.machines[at].processes.push(process.only_stderr());
    }

    /// The machine's most recent process.
    fn process(&self, at: usize) -> &Process {
        self.machines[at].processes.last().unwrap()
    }

    fn until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        let met = poll(PATIENCE, Duration::from_millis(100), || condition().then_some(()));
        assert!(met.is_some(), "not in time: {what}\n{}", self.say(&["status"]));
    }

    fn run_as(&self, who: &str, arguments: &[&str]) -> Output {
        let peers: Vec<String> = self.machines.iter().map(|m| m.seat.clients.to_string()).collect();
        self.sandbox
            .command(env!("CARGO_BIN_EXE_standin"))
            .args(arguments)
            .env("STANDIN_IDENTITY", who)
            .env("STANDIN_PEER_ADDRESSES", peers.join(","))
            .output()
            .unwrap()
    }

    fn cert(&self, arguments: &[&str]) {
        let output = self.run_as("", &[&["cert"], arguments].concat());
        assert!(output.status.success(), "{}", text(&output.stderr));
    }

    /// What ann's command prints, whatever its exit status.
    fn say(&self, arguments: &[&str]) -> String {
        let output = self.run_as("ann", arguments);
        text(&output.stdout) + &text(&output.stderr)
    }

    /// What ann's command prints, and its exit status.
    fn try_to(&self, arguments: &[&str]) -> (Option<i32>, String) {
        let output = self.run_as("ann", arguments);
        (output.status.code(), text(&output.stdout) + &text(&output.stderr))
    }

    fn do_it(&self, arguments: &[&str]) -> String {
        let (status, said) = self.try_to(arguments);
        assert_eq!(status, Some(0), "{arguments:?}: {said}");
        said
    }

    /// The status as JSON, once somebody answers.
    fn report(&self) -> Option<Value> {
        serde_json::from_slice(&self.run_as("ann", &["status", "--json"]).stdout).ok()
    }

    /// Waits until so many machines are up and the loss of any one does no harm.
    fn until_well(&self, machines: usize) {
        self.until(&format!("{machines} machines are up, and any one may die"), || {
            let Some(report) = self.report() else { return false };
            let members = report["members"].as_object().unwrap();
            let up = members.values().filter(|member| member["state"] == "up").count();
            up == machines
                && report["actors"]["short_of_copies"] == 0
                && self.try_to(&["status"]).0 == Some(0)
        });
    }

    /// Waits until a member is in this state, or is none. Peers hear of it one after the other.
    fn until_it_is(&self, node: &str, state: Option<&str>) {
        self.until(&format!("{node} is {state:?}"), || {
            self.report().is_some_and(|report| report["members"][node]["state"].as_str() == state)
        });
    }

    /// Waits until the command says this.
    fn until_said(&self, arguments: &[&str], what: &str) {
        self.until(&format!("{arguments:?} says {what:?}"), || self.say(arguments).contains(what));
    }
}

/// A file system of its own, of a few megabytes. Unmounted at the end.
struct SmallDisk<'a>(&'a Path);

impl<'a> SmallDisk<'a> {
    fn mount(at: &'a Path) -> Self {
        let mount = Command::new("mount").args(["-t", "tmpfs", "-o", "size=96m", "tmpfs"]).arg(at).status();
        assert!(mount.unwrap().success(), "only root may mount");
        Self(at)
    }

    fn fill(&self) {
        let mut file = File::create(self.0.join("others")).unwrap();
        while file.write_all(&[7; 4096]).is_ok() {}
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("-l").arg(self.0).output());
    }
}

const FRUIT: [&str; 6] = ["apples", "pears", "plums", "figs", "dates", "limes"];

/// Creates a counter for each fruit.
fn fill_counters(evening: &Evening) {
    for (at, fruit) in FRUIT.iter().enumerate() {
        let said = evening.do_it(&["ask", &format!("counter/{fruit}"), "add", &at.to_string()]);
        assert_eq!(said, format!("{at}\n"));
    }
}

fn check_counters(evening: &Evening) {
    for (at, fruit) in FRUIT.iter().enumerate() {
        let said = evening.do_it(&["ask", &format!("counter/{fruit}"), "add", "0"]);
        assert_eq!(said, format!("{at}\n"), "{fruit}");
    }
}

#[test]
#[ignore = "make test-all: needs mount"]
fn needs_mount_an_operator_drains_a_machine_whose_disk_is_full() {
    let mut evening = Evening::begin(4);
    let place = evening.path("worker-4-disk");
    let disk = SmallDisk::mount(&place);
    (0..4).for_each(|at| evening.start(at));
    evening.until_well(4);
    fill_counters(&evening);
    evening.until_well(4);

    disk.fill();
    evening.until_said(&["status"], "worker-4's disk is full");
    evening.do_it(&["drain", "worker-4", "--within", "1m"]);
    evening.process(3).wait_for_exit();
    check_counters(&evening);
    evening.machines[3].seat.data = evening.path("worker-4-new-disk");
    evening.start(3);
    evening.until_well(4);
}

#[test]
fn an_operator_looks_after_a_cluster_by_the_command_alone() {
    let mut evening = Evening::begin(4);

    // Nobody is there yet, and the command says whom it asked.
    let (status, said) = evening.try_to(&["status"]);
    assert_eq!(status, Some(1), "{said}");
    assert!(said.contains(&evening.machines[0].seat.clients.to_string()), "{said}");

    // The cluster comes up.
    (0..4).for_each(|at| evening.start(at));
    evening.until_well(4);
    fill_counters(&evening);
    evening.until_well(4);
    evening.until_said(&["actors", "counter/*"], "counter/apples");
    evening.until("top finds no problem", || {
        let (status, said) = evening.try_to(&["top"]);
        status == Some(0) && said.contains("log entries per second")
    });

    // Who only looks changes nothing, and hears which certificate would do.
    let refused = evening.run_as("bob", &["drain", "worker-1"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(text(&refused.stderr).contains("--role operator"), "{}", text(&refused.stderr));

    // One is drained for maintenance, once that does no harm. Its actors go on elsewhere, and it comes back.
    evening.until("worker-2 may be restarted", || {
        let (status, said) = evening.try_to(&["what-if", "--restart", "worker-2"]);
        assert!(said.contains("While worker-2 restarts"), "{said}");
        status == Some(0)
    });
    assert!(evening.do_it(&["drain", "worker-2", "--within", "1m"]).contains("worker-2 has left"));
    evening.process(1).wait_for_exit();
    evening.until_it_is("worker-2", Some("left"));
    check_counters(&evening);
    evening.start(1);
    evening.until_well(4);

    // One dies for good, and is forgotten; one that lives is not.
    let (status, said) = evening.try_to(&["forget", "worker-3"]);
    assert_eq!(status, Some(1), "{said}");
    evening.process(2).kill();
    evening.until_it_is("worker-3", Some("down"));
    evening.until("worker-3 is forgotten", || evening.try_to(&["forget", "worker-3"]).0 == Some(0));
    evening.until_it_is("worker-3", None);
    evening.until_well(3);
    check_counters(&evening);

    // A certificate is replaced while its peer runs.
    evening.cert(&["issue", "worker-1", "--ca", "ca", "--out", "new"]);
    for file in ["node.key", "node.pem"] {
        fs::rename(evening.path("new").join(file), evening.path("worker-1").join(file)).unwrap();
    }
    evening.process(0).wait_for_text("switched to the new certificate");
    evening.until_well(3);
    check_counters(&evening);

    // A different certificate would not help with a private kind.
    evening.until_said(&["ask", "standin.topic/news", "publish"], "only members");
    assert!(!evening.say(&["ask", "standin.topic/news", "publish"]).contains("cert issue"));

    // Without a majority, no command claims that anything runs.
    evening.process(0).kill();
    evening.process(1).kill();
    evening.until("top finds a problem", || evening.try_to(&["top"]).0 == Some(4));
    evening.until_said(&["actors"], "unknown");
    // After ten seconds, the status starts with a blocker.
    evening.until("a failed call shows the status", || {
        let said = evening.say(&["ask", "counter/apples", "add", "0", "--within", "1s"]);
        said.split_once("Status: ").is_some_and(|(_, status)| status.contains("worker-4 holds no lease"))
    });
}

#[test]
fn an_operator_follows_the_progress_of_a_job() {
    let mut evening = Evening::begin(1);
    evening.machines[0].seat.runs_job = true;
    evening.start(0);
    evening.until_said(&["status"], "Stage fit: 2/4 done, 1 failed, 1 running, ");
    evening.until_said(&["status"], "s of task time is repeated");
    evening.until_said(&["what-if", "worker-1"], "s of task time is repeated");
    evening.until_said(&["tasks"], "3 on worker-1 for ");
    evening.until("a looker gets the errors as text", || {
        let output = evening.run_as("bob", &["tasks"]);
        let said = text(&output.stdout);
        assert!(!said.contains('\u{202e}'), "{said:?}");
        output.status.success() && said.contains("task 0 on worker-1: bad ")
    });
    for (command, path) in [("status", "/job/stages/0"), ("tasks", "/stages/0")] {
        evening.until(&format!("{command} --json has the counts"), || {
            let all: Value = serde_json::from_str(&evening.say(&[command, "--json"])).unwrap_or_default();
            let counts = [("done", 2), ("running", 1), ("waiting", 0), ("failed", 1)];
            all.pointer(path)
                .is_some_and(|s| s["name"] == "fit" && counts.iter().all(|(key, n)| s[key] == *n))
        });
    }
}
