//! `standin run --hosts --roll`. Each version of the program is a script that prints its name and its number.

use std::fs;

use super::evidence::imitate;
use super::{HOSTS, Lab, pids};
use crate::job_process::Signal;
use crate::run::{Launcher, PROGRAM, is_alive};

struct Versions {
    lab: Lab,
    script: String,
}

impl Versions {
    /// Starts the job with the version `old`.
    fn start() -> (Self, Launcher) {
        let lab = Lab::new();
        let this = Self { script: fs::read_to_string(lab.desk.path(PROGRAM)).unwrap(), lab };
        let run = this.run("old", "", &[]);
        pids(&run);
        (this, run)
    }

    /// Runs the command with a version that first executes `prelude`.
    fn run(&self, name: &str, prelude: &str, options: &[&str]) -> Launcher {
        self.lab
            .desk
            .write_program(&format!("echo \"{name} is $STANDIN_PROGRAM\"\n{prelude}\n{}", self.script));
        self.lab.start(options)
    }

    fn roll(&self, name: &str) -> Launcher {
        self.run(name, "", &["--roll"])
    }

    /// The number of hosts whose latest process is this version with this number.
    fn hosts_with(&self, name: &str, number: u64) -> usize {
        let runs = |at: &usize| {
            let log = fs::read_to_string(self.lab.job_dir(*at).join("stdout")).unwrap();
            let mut starts = log.lines().filter(|line| line.split(' ').nth(1) == Some("is"));
            starts.next_back() == Some(&format!("{name} is {number}"))
        };
        (0..3).filter(runs).count()
    }

    fn finish(&self, run: Launcher) -> String {
        self.lab.desk.write("go", "");
        run.exits(0, &["[a] sum 285\n", "[b] sum 285\n", "[c] sum 285\n"])
    }
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_new_program_is_rolled_through_a_running_job_one_host_at_a_time() {
    let (job, attached) = Versions::start();
    let before = pids(&attached);
    job.run("new", "", &[]).exits(1, &["with another program", "add --roll"]);
    let output = job.roll("new").exits(0, &["every host has program 1", "standin upgrade finalize"]);
    let steps: Vec<&str> = output.lines().filter(|line| line.ends_with(" program 1")).collect();
    assert_eq!(steps.len(), 6, "{output}");
    for pair in steps.chunks(2) {
        assert_eq!(pair[0].replace("starting", "has"), pair[1], "{output}");
    }
    assert!(job.hosts_with("new", 1) == 3 && !before.into_iter().any(is_alive), "{output}");
    for host in HOSTS {
        attached.pid(host, 2);
    }
    let output = job.finish(attached);
    assert!(!output.contains("was drained, and is not restarted"), "{output}");
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_program_that_does_not_work_stops_the_roll_at_the_first_host() {
    let (job, attached) = Versions::start();
    let before = pids(&attached);
    let restored = "Program 0 is running on that host again, and the job continues";
    let crashes = job.run("bad", "echo 'no GPU' >&2; exit 3", &["--roll"]);
    crashes.exits(1, &["] no GPU\n", "program 1 exited with status 3", restored]);
    assert_eq!(before.into_iter().filter(|pid| is_alive(*pid)).count(), 2);
    job.run("empty", "exit 0", &["--roll"])
        .exits(1, &["program 2 exited with status 0 without starting", restored]);
    let hangs = job.run("slow", "exec sleep 100", &["--roll", "--roll-within", "20s"]);
    hangs.exits(1, &["program 3 is not a live member after 20s", restored]);
    job.run("new", "", &["--roll", "--env", "SEED=2"]).exits(1, &["nothing was rolled", "other arguments"]);
    assert_eq!(job.hosts_with("old", 0), 3);
    job.finish(attached);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_an_interrupted_roll_continues_and_the_old_program_gets_its_number_back() {
    let (job, attached) = Versions::start();
    drop(attached);
    for (step, times) in [("] draining ", 1), ("] starting program 1", 2)] {
        let roll = job.roll("new");
        roll.expect(step, times);
        if times == 1 {
            roll.signal(Signal::INT);
            roll.exits(130, &["run the command again to continue the roll"]);
        }
    }
    job.roll("new").exits(0, &["every host has program 1"]);
    assert_eq!(job.hosts_with("new", 1), 3);
    job.roll("old").exits(0, &["every host has program 0"]);
    assert_eq!(job.hosts_with("old", 0), 3);
    let attached = job.run("old", "", &[]);
    attached.expect("reattaching", 1);
    job.finish(attached);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_roll_does_not_restart_a_host_that_the_majority_needs() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a");
    let attached = lab.start(&[]);
    let pid = attached.pid("a", 1);
    lab.desk.write(PROGRAM, &(fs::read_to_string(lab.desk.path(PROGRAM)).unwrap() + "# changed\n"));
    let roll = lab.start(&["--roll", "--roll-within", "5s"]);
    roll.exits(1, &["it was not restarted", "the cluster would have no majority while"]);
    assert!(is_alive(pid));
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_replaced_host_does_not_get_the_program_from_before_a_roll() {
    let (job, attached) = Versions::start();
    job.roll("new").exits(0, &["every host has program 1"]);
    let (pid, jobs) = (attached.pid("c", 2), job.lab.home(2).join(".standin"));
    fs::rename(&jobs, job.lab.desk.path("lost disk")).unwrap();
    Signal::KILL.send_to(pid);
    attached.expect("[c] could not be started: the job now has another program", 1);
    assert!(!jobs.exists());
    drop(attached);
    let attached = job.run("new", "", &[]);
    attached.pid("c", 1);
    assert_eq!(job.hosts_with("new", 1), 3);
    job.finish(attached);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_the_owner_neither_installs_nor_advises_the_program_that_a_colleague_has_replaced() {
    let lab = Lab::new();
    let desk = &lab.desk;
    desk.write("hosts", "a\nb");
    imitate(&lab, "running", "echo started; while [ -d \"$TEST_GATES\" ]; do sleep 0.1; done");
    lab.start(&[]).expect("] started", 2);
    // A roll leaves these records.
    for at in 0..2 {
        let dir = lab.job_dir(at);
        let record = fs::read_to_string(dir.join("job")).unwrap();
        fs::rename(dir.join("bin/0"), dir.join("bin/1")).unwrap();
        fs::write(dir.join("job"), record.replacen(".marks 0 ", "0.marks 1 ", 1)).unwrap();
    }
    desk.write("hosts", "a\nb\nc");
    let attach = format!("run --attach {}", lab.job_id());
    let owner = desk.standin(&attach);
    owner.expect("[c] could not be started: the job now has another program", 1);
    assert!(!lab.home(2).join(".standin").exists());

    // Removing the job from one host, even twice, leaves the owner's record alone.
    drop(owner);
    desk.write("one", "b");
    for _ in 0..2 {
        desk.standin(&format!("{attach} --hosts one --stop --discard")).exits_with(0);
    }
    desk.standin(&format!("{attach} --hosts one")).exits(1, &["list its others"]);
    desk.write("hosts", "a\nb");
    desk.standin(&format!("{attach} --stop")).exits(0, &["the job is stopped"]);
    desk.standin(&attach).exits(1, &["reattaching", "the command of its last roll"]);
}
