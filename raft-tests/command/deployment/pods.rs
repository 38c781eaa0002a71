//! Runs the container of kubernetes/job.yaml as local processes, with its environment, probe and `preStop` hook.

use serde_json::Value;
use standin::identity::Token;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use super::{JOB_MODULE, OUTCOME, in_repository};
use crate::job_process::{Process, Sandbox, child_test_arguments, poll, reserved_port};
use crate::{PATIENCE, text};

const PEERS: usize = 3;

/// The text between `start` and `end` on each line that has both and is not a comment.
fn between<'a>(manifest: &'a str, start: &'a str, end: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = manifest.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.filter_map(move |line| Some(line.split_once(start)?.1.split_once(end)?.0))
}

/// Pods share this machine's addresses, so each has its own ports instead of the manifest's.
struct Pod {
    peers: SocketAddr,
    clients: SocketAddr,
    http: SocketAddr,
    process: Option<Process>,
}

impl Pod {
    fn new() -> Self {
        Self { peers: reserved_port(), clients: reserved_port(), http: reserved_port(), process: None }
    }
}

struct Pods {
    pods: Vec<Pod>,
    manifest: String,
    sandbox: Sandbox,
}

impl Pods {
    fn new() -> Self {
        let sandbox = Sandbox::new();
        fs::write(sandbox.path("token"), Token::generate().unwrap().expose()).unwrap();
        let manifest = fs::read_to_string(in_repository("examples/deploy/kubernetes/job.yaml")).unwrap();
        Self { pods: (0..PEERS).map(|_| Pod::new()).collect(), manifest, sandbox }
    }

    /// A command in the pod's container.
    fn command(&self, at: usize, program: impl AsRef<Path>) -> Command {
        let (dir, pod) = (self.sandbox.root().display(), &self.pods[at]);
        let contacts: Vec<String> = self.pods.iter().map(|pod| pod.peers.to_string()).collect();
        let mut command = self.sandbox.command(program.as_ref());
        command.env(OUTCOME, self.sandbox.path("outcome"));
        for variable in between(&self.manifest, "- { name: STANDIN_", "\" }") {
            let (name, value) = variable.split_once(", value: \"").unwrap();
            let value = match name {
                "CONTACTS" => contacts.join(","),
                "PEERS" => PEERS.to_string(),
                "HTTP" => pod.http.to_string(),
                _ => value
                    .replace("/etc/standin", &dir.to_string())
                    .replace("/var/lib/standin", &format!("{dir}/volume-{at}")),
            };
            command.env(format!("STANDIN_{name}"), value);
        }
        for (name, addr) in [("LISTEN", pod.peers), ("CLIENTS", pod.clients), ("PEER_ADDRESSES", pod.clients)]
        {
            command.env(format!("STANDIN_{name}"), addr.to_string());
        }
        command
    }

    fn start(&mut self, at: usize) {
        let mut command = self.command(at, std::env::current_exe().unwrap());
        self.pods[at].process = Some(Process::spawn(command.args(child_test_arguments(JOB_MODULE))));
    }

    fn standin(&self, at: usize, arguments: &[&str]) -> Output {
        self.command(at, env!("CARGO_BIN_EXE_standin")).args(arguments).output().unwrap()
    }

    fn is_ready(&self, at: usize) -> bool {
        let path = between(&self.manifest, "httpGet: { path: ", ",").next().unwrap();
        let get = || {
            let (mut stream, mut response) = (TcpStream::connect(self.pods[at].http)?, String::new());
            stream.set_read_timeout(Some(Duration::from_secs(6)))?;
            write!(stream, "GET {path} HTTP/1.1\r\nHost: pod\r\nConnection: close\r\n\r\n")?;
            stream.read_to_string(&mut response).map(|_| response)
        };
        get().is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
    }

    /// The pod's node id, once it is ready.
    fn node(&self, at: usize) -> String {
        self.until("the pod is ready", |pods| {
            pods.is_ready(at).then_some(())?;
            let status: Value =
                serde_json::from_slice(&pods.standin(at, &["status", "--json"]).stdout).ok()?;
            Some(status["node"].as_str()?.to_owned())
        })
    }

    fn exit_status(&self, at: usize) -> Option<i32> {
        self.pods[at].process.as_ref()?.wait_for_exit().code()
    }

    fn until<T>(&self, what: &str, check: impl Fn(&Self) -> Option<T>) -> T {
        let found = poll(PATIENCE, Duration::from_millis(100), || check(self));
        found.unwrap_or_else(|| panic!("timed out: {what}"))
    }
}

#[test]
fn the_hook_drains_its_own_pod_and_the_others_finish_the_job() {
    let mut pods = Pods::new();
    (0..PEERS).for_each(|at| pods.start(at));
    let nodes: Vec<String> = (0..PEERS).map(|at| pods.node(at)).collect();
    pods.until("the job runs", |pods| {
        pods.standin(0, &["ask", "tally/5", "add", "0"]).status.success().then_some(())
    });

    // Without a node id, the command must not choose among several machines.
    let both = format!("{},{}", pods.pods[0].clients, pods.pods[1].clients);
    let refused = pods.standin(0, &["drain", "--peer", &both]);
    assert!(text(&refused.stderr).contains("standin drain NODE_ID"), "{refused:?}");

    let hook = between(&pods.manifest, "exec: { command: [standin, ", "]").next().unwrap();
    let drained = pods.standin(1, &hook.split(", ").collect::<Vec<_>>());
    assert!(text(&drained.stdout).starts_with(&format!("{} has left", nodes[1])), "{drained:?}");
    assert_eq!(pods.exit_status(1), Some(75));

    fs::write(pods.sandbox.path("outcome"), "finish").unwrap();
    for at in [0, 2] {
        assert_eq!(pods.exit_status(at), Some(0));
    }
}
