//! Runs every `standin` command of docs/operate/savepoints.md against a real job, with directories in place of its
//! locations.

use serde_json::Value;
use standin::identity::Token;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use crate::deployment::{JOB_MODULE, OUTCOME};
use crate::job_process::{Process, Sandbox, poll, reserved_port};
use crate::{PATIENCE, text};

const PAGE: &str = include_str!("../../docs/operate/savepoints.md");

/// The commands in the page's console blocks, without the program's name.
fn documented_commands() -> Vec<Vec<String>> {
    let blocks = PAGE.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    let commands =
        blocks.flat_map(str::lines).filter_map(|line| line.trim_start_matches("$ ").strip_prefix("standin "));
    commands.map(|line| shlex::split(line).expect(line)).collect()
}

fn is_savepoint_name(word: &str) -> bool {
    word.split_once('-').is_some_and(|(index, id)| index.parse::<u64>().is_ok() && id.len() == 8)
}

/// The machines of one job, and its operator.
struct Site {
    /// Includes the killed processes, so that a failure shows their output too.
    processes: Vec<Process>,
    sandbox: Sandbox,
    /// The addresses for peers and for clients.
    ports: Vec<[SocketAddr; 2]>,
    /// The directory that holds the data directories of the current machines.
    disks: &'static str,
    /// The commands of the page that have not been run yet.
    remaining: Vec<Vec<String>>,
}

impl Site {
    fn new() -> Self {
        let mut sandbox = Sandbox::new();
        sandbox.set([("STANDIN_TOKEN_FILE", "token"), ("STANDIN_SAVEPOINTS", "saved")]);
        Token::generate().unwrap().save(sandbox.path("token")).unwrap();
        for location in ["saved", "copy"] {
            sandbox.create_dir(location);
        }
        Self { processes: vec![], sandbox, ports: vec![], disks: "", remaining: documented_commands() }
    }

    /// Kills the current machines, and starts these.
    fn start(&mut self, machines: usize, disks: &'static str, location: &str, recover_after: &str) {
        self.kill();
        self.ports = (0..machines).map(|_| [reserved_port(), reserved_port()]).collect();
        self.disks = disks;
        for (at, [listen, clients]) in self.ports.iter().enumerate() {
            let mut command = self.sandbox.child_test(JOB_MODULE);
            command.env(OUTCOME, self.sandbox.path("outcome")).env("STANDIN_SAVEPOINTS", location).envs([
                ("STANDIN_DATA_DIR", format!("{disks}/{at}")),
                ("STANDIN_LISTEN", listen.to_string()),
                ("STANDIN_CLIENTS", clients.to_string()),
                ("STANDIN_CONTACTS", self.addresses(0)),
                ("STANDIN_PEERS", machines.to_string()),
                ("STANDIN_SAVEPOINT_EVERY", "1h".to_owned()),
                ("STANDIN_RECOVER_AFTER", recover_after.to_owned()),
            ]);
            self.processes.push(Process::spawn(&mut command));
        }
    }

    fn addresses(&self, which: usize) -> String {
        Vec::from_iter(self.ports.iter().map(|pair| pair[which].to_string())).join(",")
    }

    fn kill(&self) {
        self.processes.iter().for_each(Process::kill);
    }

    /// Returns the exit status and the output.
    fn standin(&self, arguments: &[&str]) -> (i32, String) {
        let mut command = self.sandbox.command(env!("CARGO_BIN_EXE_standin"));
        let output =
            command.env("STANDIN_PEER_ADDRESSES", self.addresses(1)).args(arguments).output().unwrap();
        (output.status.code().unwrap(), text(&output.stdout) + &text(&output.stderr))
    }

    fn expect(&self, arguments: &str, status: i32, part: &str) {
        let (actual, output) = self.standin(&Vec::from_iter(arguments.split(' ')));
        assert!(actual == status && output.contains(part), "{arguments}: status {actual}\n{output}");
    }

    /// Repeats a command until it succeeds with an acceptable output, because leases lapse on a loaded machine.
    fn until(&self, arguments: &[&str], is_right: impl Fn(&str) -> bool) -> String {
        let mut failure = String::new();
        let accepted = poll(PATIENCE, Duration::from_millis(200), || {
            let (status, output) = self.standin(arguments);
            failure = format!("{arguments:?}: status {status}\n{output}");
            assert_ne!(status, 2, "{failure}");
            (status == 0 && is_right(&output)).then_some(output)
        });
        accepted.expect(&failure)
    }

    fn add(&self, n: u64) -> u64 {
        self.until(&["ask", "tally/0", "add", &n.to_string()], |_| true).trim().parse().unwrap()
    }

    fn until_sum_is(&self, sum: u64) {
        self.until(&["ask", "tally/0", "add", "0", "--within", "3s"], |output| {
            output.trim() == sum.to_string()
        });
    }

    fn take(&self) -> String {
        let output: Value =
            serde_json::from_str(&self.until(&["savepoint", "take", "--json"], |_| true)).unwrap();
        output["taken"].as_str().unwrap().to_owned()
    }

    fn newest(&self) -> String {
        let list = self.until(&["savepoint", "list", "--json"], |_| true);
        serde_json::from_str::<Value>(&list).unwrap()["savepoints"][0]["name"].as_str().unwrap().to_owned()
    }

    /// Runs the page's remaining commands that start with these words and have this option, and checks their output.
    fn follow(&mut self, start: &str, option: Option<&str>, expected: &str) {
        let is_meant = |words: &mut Vec<String>| {
            words.join(" ").starts_with(start)
                && option.is_none_or(|option| words.iter().any(|word| word == option))
        };
        let commands: Vec<_> = self.remaining.extract_if(.., is_meant).collect();
        assert!(!commands.is_empty(), "the page has no `standin {start}` with {option:?}");
        for words in commands {
            let words: Vec<String> = (0..words.len()).map(|at| self.local_word(&words, at)).collect();
            self.until(&Vec::from_iter(words.iter().map(String::as_str)), |output| output.contains(expected));
        }
    }

    /// Replaces the page's locations, directories and names of savepoints by those of this test.
    fn local_word(&self, words: &[String], at: usize) -> String {
        let before: Vec<&str> = words[..at].iter().map(String::as_str).collect();
        match (&before[..], words[at].as_str()) {
            ([.., "--savepoints"], _) => "saved".into(),
            ([.., "--to"], _) => "copy".into(),
            (["rescue", "export"], _) => format!("{}/0", self.disks),
            (["rescue", "finish"], _) if words.iter().any(|word| word == "--accept-loss") => "partial".into(),
            (["rescue", "export", _] | ["rescue", "finish"], _) => "rescued".into(),
            (_, word) if word == "NAME" || is_savepoint_name(word) => self.newest(),
            (_, word) if word.contains('/') => panic!("this test has no replacement for {word}"),
            (_, word) => word.into(),
        }
    }
}

#[test]
fn the_commands_of_the_savepoints_page_do_what_it_says() {
    let mut site = Site::new();
    site.start(3, "first", "saved", "never");
    let saved = site.add(1);
    site.follow("savepoint take", None, "is complete");
    site.follow("status", None, "Newest savepoint: ");
    site.follow("savepoint list", None, "GENERATION");
    site.follow("savepoint verify", None, "is intact");
    let (first, second) = (site.take(), site.take());
    let listed = |site: &Site, name: &str| {
        let list: Value =
            serde_json::from_str(&site.until(&["savepoint", "list", "--json"], |_| true)).unwrap();
        list["savepoints"].as_array().unwrap().iter().find(|it| it["name"] == name).cloned()
    };
    assert_eq!(listed(&site, &first).unwrap()["is_kept"], true);
    site.expect(&format!("savepoint keep {second}"), 0, &second);
    site.expect(&format!("savepoint delete {second}"), 1, "a recovery would start from it");
    site.expect(&format!("savepoint delete {first}"), 0, &first);
    assert_eq!(listed(&site, &first), None);
    site.follow("savepoint restore", Some("--to"), "The original cluster is not affected");
    site.expect("savepoint restore latest", 1, "--old-cluster-is-stopped");
    site.add(10);

    // The old disks count as empty, and the restored cluster may have automatic recovery.
    site.kill();
    site.follow("savepoint restore", Some("--old-cluster-is-stopped"), "Start the machines");
    site.start(3, "first", "saved", "4s");
    site.until_sum_is(saved);

    // The processes of a running job restart by themselves.
    let name = site.take();
    site.add(100);
    site.expect(&format!("savepoint restore {name}"), 0, "Running peers stop");
    site.until_sum_is(saved);
    site.until(&["status", "--json"], |output| {
        let report: Value = serde_json::from_str(output).unwrap();
        let up = report["members"].as_object().unwrap().values().filter(|member| member["state"] == "up");
        up.count() == 3 && report["actors"]["short_of_copies"] == 0
    });
    let newest = site.add(1000);

    site.kill();
    site.follow("rescue export", None, "standin rescue finish");
    for at in [1, 2] {
        site.expect(&format!("rescue export first/{at} rescued"), 0, "standin rescue finish");
    }
    site.expect("rescue export first/0 partial", 0, "standin rescue finish");
    site.follow("rescue finish", None, "Wrote savepoint");
    for (location, sum) in [("rescued", newest), ("copy", saved)] {
        site.start(1, if sum == saved { "third" } else { "second" }, location, "never");
        site.until_sum_is(sum);
    }
    assert_eq!(
        site.remaining,
        Vec::<Vec<String>>::new(),
        "this test does not run these commands of the page"
    );
}

#[test]
fn a_missing_or_damaged_savepoint_is_reported_and_never_restored() {
    let mut site = Site::new();
    site.expect("savepoint list", 4, "has no savepoints");
    site.expect("savepoint verify", 1, "has no savepoints");
    site.expect("savepoint list --savepoints nowhere", 1, "does not exist");
    site.start(1, "first", "saved", "never");
    site.add(1);
    let (older, name) = (site.take(), site.take());
    site.kill();
    site.expect("savepoint verify --json", 0, r#""is_intact":true"#);
    site.expect("savepoint verify 1-00000000", 1, "has no savepoint");
    site.expect("savepoint restore latest --to saved", 1, "choose an empty location");

    let files = fs::read_dir(site.sandbox.path(format!("saved/savepoints/{name}"))).unwrap();
    let pack = files.map(|file| file.unwrap().path()).find(|path| !path.ends_with("head")).unwrap();
    let flipped: Vec<u8> = fs::read(&pack).unwrap().iter().map(|byte| !byte).collect();
    fs::write(&pack, flipped).unwrap();
    site.expect("savepoint verify", 4, &format!("savepoint {name} in"));
    site.expect("savepoint verify --json", 4, r#""is_intact":false"#);
    site.expect("savepoint restore latest --old-cluster-is-stopped", 1, "is damaged");
    fs::remove_file(pack).unwrap();
    site.expect("savepoint list", 4, "is missing");
    site.expect(&format!("savepoint restore {older} --old-cluster-is-stopped --json"), 0, r#""restored":"#);
}
