//! `standin map` with job settings, as under Slurm or Kubernetes.

use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use standin::identity::Token;

use super::COUNTING;
use crate::job_process::{Signal, poll, unique_host, wait_until};
use crate::run::{Desk, Launcher};

pub(super) struct MapMachines {
    pub(super) desk: Desk,
    hosts: [Ipv4Addr; 3],
}

impl MapMachines {
    pub(super) fn new() -> Self {
        let (mut desk, hosts) = (Desk::new(), [(); 3].map(|()| unique_host()));
        let (token, contacts) =
            (Token::generate().unwrap().expose(), hosts.map(|host| host.to_string()).join(","));
        desk.0.set([("STANDIN_TOKEN", token), ("STANDIN_CONTACTS", contacts), ("STANDIN_PEERS", "3".into())]);
        Self { desk, hosts }
    }

    pub(super) fn start(&self, at: usize, options: &str, script: &str) -> Launcher {
        let mut command = self.desk.map_command(&format!("{options} --output results-{at}"));
        command
            .env("STANDIN_LISTEN", self.hosts[at].to_string())
            .env("STANDIN_DATA_DIR", format!("data-{at}"));
        Launcher::start(command.args(["--shell", script]))
    }

    /// Kills a process, and empties its disk.
    pub(super) fn destroy(&self, at: usize, process: &Launcher) {
        process.kill();
        let dir = self.desk.path(format!("data-{at}"));
        wait_until("the disk is empty", || fs::remove_dir_all(&dir).is_ok() || !dir.exists());
    }

    pub(super) fn assert_results(&self, processes: [Launcher; 3], expected: &str) {
        for (at, process) in processes.into_iter().enumerate() {
            process.exits_with(0);
            assert_eq!(self.desk.read(&format!("results-{at}/stdout")), expected);
        }
        self.desk.assert_tidy();
    }
}

#[test]
fn a_checkpoint_follows_its_task_from_a_lost_machine_and_every_process_has_the_output() {
    let machines = MapMachines::new();
    let desk = &machines.desk;
    desk.map_shell("--each x=a", "true").exits(1, &["add --output DIR"]);
    let start = |at| machines.start(at, "--each x=a,b,c -j 1", COUNTING);
    let mut processes = [0, 1, 2].map(start);
    desk.wait_for_files(&["waits-a", "waits-b", "waits-c"]);
    let victim = processes.iter().position(|process| process.id() == desk.starts("b")[0].1).unwrap();
    machines.destroy(victim, &processes[victim]);
    machines.start(victim, "--each x=other", COUNTING).exits(1, &["another command or other inputs"]);
    processes[victim] = start(victim);
    wait_until("the task runs again", || desk.starts("b").len() > 1);
    desk.write("go", "");
    machines.assert_results(processes, "a done\nb done\nc done\n");
    assert!(desk.starts("b")[1].0 >= 5, "{:?}", desk.starts("b"));
}

#[test]
fn of_processes_that_start_together_with_different_inputs_only_one_group_takes_part() {
    let machines = MapMachines::new();
    let script = "touch started-$1; until [ -e go ]; do sleep 0.05; done";
    let processes = [(0, "a,b"), (1, "a,b"), (2, "c")]
        .map(|(at, list)| machines.start(at, &format!("--each x={list}"), script));
    wait_until("a process is refused", || {
        processes.iter().any(|it| it.stderr().contains("another command or other inputs"))
    });
    let has_started = |name: &str| machines.desk.path(format!("started-{name}")).exists();
    wait_until("a task runs or all are refused", || has_started("a") || !processes[0].is_running());
    assert!(!(has_started("a") && has_started("c")));
    drop(processes);
    machines.desk.assert_tidy();
}

#[test]
fn a_data_directory_does_not_give_its_results_to_another_working_directory() {
    let mut desk = Desk::new();
    desk.0.set([
        ("STANDIN_TOKEN", Token::generate().unwrap().expose()),
        ("STANDIN_LISTEN", "127.0.0.1:0".into()),
    ]);
    desk.0.set([("STANDIN_DATA_DIR", desk.path("data"))]);
    let start = |dir: &str| {
        Launcher::start(desk.map_command("--each x=1").current_dir(desk.0.create_dir(dir)).arg("echo"))
    };
    start("a").exits(0, &["1\n"]);
    start("b").exits(1, &["where its inputs may name other files"]);
}

#[test]
fn a_restore_does_not_make_a_single_process_print_a_result_twice() {
    for (first_output, has_printed) in [("a\n", true), ("", false)] {
        let mut desk = Desk::new();
        let location = desk.0.create_dir("saved");
        desk.0.set([
            ("STANDIN_TOKEN", Token::generate().unwrap().expose()),
            ("STANDIN_LISTEN", unique_host().to_string()),
            ("STANDIN_RECOVER_AFTER", "5s".into()),
            ("STANDIN_SAVEPOINT_EVERY", "1s".into()),
        ]);
        desk.0.set([("STANDIN_DATA_DIR", desk.path("data")), ("STANDIN_SAVEPOINTS", location)]);
        desk.write("a", first_output);
        desk.write("b", "b\n");
        let script = r#"[ "$1" = a ] || until [ -e go ]; do touch waits; sleep 0.05; done; cat "$1""#;
        let start = || desk.map_shell("--each x=a,b -j 1", script);
        let mut process = start();
        desk.wait_for_files(&["waits"]);
        wait_until("the first result is printed", || process.stdout() == first_output);
        wait_until("a savepoint is restored", || {
            desk.standin("savepoint restore latest").wait_for_exit().success()
        });
        process.expect("restored from a savepoint; restarting", 1);
        desk.write("go", "");
        if has_printed {
            assert!(process.exits_with(1).contains("run the same command again"));
            assert_eq!(process.stdout(), first_output);
            process = start();
        }
        process.exits_with(0);
        assert_eq!(process.stdout(), format!("{first_output}b\n"));
        desk.assert_tidy();
    }
}

#[test]
#[ignore = "make test-long"]
fn soak_a_recovery_from_a_savepoint_ends_the_commands_of_a_survivor() {
    let mut machines = MapMachines::new();
    let location = machines.desk.0.create_dir("saved");
    machines.desk.0.set([("STANDIN_SAVEPOINTS", location)]);
    machines.desk.0.set([("STANDIN_RECOVER_AFTER", "5s"), ("STANDIN_SAVEPOINT_EVERY", "1s")]);
    let desk = &machines.desk;
    // An attempt that completes must stop its daemon. The interrupted attempts never reach that line.
    let script = format!("setsid sleep 600 >/dev/null 2>&1 &\n{COUNTING}\nkill $!");
    let start = |at| machines.start(at, "--each x=a,b,c -j 1", &script);
    let mut processes = [0, 1, 2].map(start);
    desk.wait_for_files(&["waits-a", "waits-b", "waits-c"]);
    let before = desk.task_processes();
    for at in [1, 2] {
        machines.destroy(at, &processes[at]);
    }
    [processes[1], processes[2]] = [1, 2].map(start);
    processes[0].expect("restored from a savepoint; restarting", 1);
    wait_until("its commands have ended", || desk.task_processes().iter().all(|pid| !before.contains(pid)));
    desk.write("go", "");
    machines.assert_results(processes, "a done\nb done\nc done\n");
}

/// The checker knows the output from the inputs alone. An attempt that was interrupted has printed half of its part.
#[test]
#[ignore = "make test-long"]
fn soak_random_faults_do_not_change_the_output() {
    let script = r#"printf '%s ' "$1"; echo "$1" >"$TASK_OUT/$1"; sleep "0.$(($1 % 4))"
        [ "$TASK_ATTEMPT" != 1 ] || [ $(($1 % 17)) != 0 ]
        [ "$1" != 300 ] || until [ -e go ]; do sleep 0.1; done
        echo $(($1 * $1))"#;
    for seed in 0..3_u8 {
        let machines = MapMachines::new();
        let start = |at| machines.start(at, "--each n=1..300 -j 2 --attempts 9", script);
        let mut processes = [0, 1, 2].map(start);
        let is_whole = || {
            machines.desk.standin(&format!("status --peer {}", machines.hosts[0])).wait_for_exit().success()
        };
        for choice in blake3::hash(&[seed]).as_bytes()[..8].iter().copied().map(usize::from) {
            wait_until("the cluster can lose a machine", is_whole);
            let _: Option<()> =
                poll(Duration::from_millis(choice as u64 * 4), Duration::from_millis(10), || None);
            let (at, fault) = (choice % 3, choice / 3 % 3);
            match fault {
                0 => machines.destroy(at, &processes[at]),
                1 => processes[at].kill(),
                _ => processes[at].signal(Signal::TERM),
            }
            processes[at].wait_for_exit();
            let joined = machines.desk.path(format!("results-{at}"));
            wait_until("its output is removed", || fs::remove_dir_all(&joined).is_ok() || !joined.exists());
            processes[at] = start(at);
            wait_until("the process has joined", || joined.exists());
        }
        machines.desk.write("go", "");
        machines.assert_results(processes, &String::from_iter((1..=300).map(|n| format!("{n} {}\n", n * n))));
        for (at, n) in (0..3).flat_map(|at| (1..=300).map(move |n| (at, n))) {
            assert_eq!(machines.desk.read(&format!("results-{at}/{n}")), format!("{n}\n"), "seed {seed}");
        }
    }
}
