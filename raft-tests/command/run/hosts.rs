//! `standin run --hosts`, against one `sshd` for each host. Each has a loopback address and a home directory.

mod connections;
mod evidence;
mod files;
mod map;
mod outdated_results;
mod released;
mod resume;
mod roll;
mod transcripts;
mod unattended;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::Command;

use super::{Desk, Launcher, PROGRAM, check_straggler, echoed_arguments, is_alive};
use crate::job_process::{Process, Signal, reserved_port, wait_until};

/// The aliases of the hosts in the ssh configuration.
const HOSTS: [&str; 3] = ["a", "b", "c"];

struct Lab {
    servers: [Option<Process>; 3],
    addresses: [SocketAddr; 3],
    port: u16,
    desk: Desk,
}

impl Lab {
    fn new() -> Self {
        let desk = Desk::new();
        for key in ["host-key", "user-key"] {
            let mut keygen = Command::new("ssh-keygen");
            keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(desk.path(key));
            assert!(keygen.status().unwrap().success());
        }
        // sshd needs this directory when it runs as root. Other users neither need it nor can create it.
        drop(fs::create_dir_all("/run/sshd"));
        let addresses = [11, 12, 13].map(|n| SocketAddr::from(([127, 0, 0, n], reserved_port().port())));
        // The kernel gives no other socket a port from this range. Concurrent tests start at different ports.
        let is_free = |port: u16| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok();
        let first = 12_000 + addresses[0].port() % 1000 * 4;
        let port = (first..17_000).step_by(2).find(|port| is_free(*port) && is_free(port + 1)).unwrap();
        let alias = |(name, addr): (&&str, &SocketAddr)| {
            format!("Host {name} {name}-again\nHostName {}\nPort {}\n", addr.ip(), addr.port())
        };
        let (aliases, dir): (String, _) =
            (HOSTS.iter().zip(&addresses).map(alias).collect(), desk.0.root().display());
        let common = format!(
            "Host *\nIdentityFile {dir}/user-key\nIdentitiesOnly yes\nIdentityAgent none\nHostKeyAlias lab\n\
             UserKnownHostsFile {dir}/known-hosts\nGlobalKnownHostsFile /dev/null\nKexAlgorithms curve25519-sha256\n\
             Ciphers aes128-gcm@openssh.com\n"
        );
        desk.write("ssh-config", &(aliases + &common));
        desk.write("known-hosts", &format!("lab {}", fs::read_to_string(desk.path("host-key.pub")).unwrap()));
        let [_, _, c] = addresses;
        desk.write(
            "hosts",
            &format!("\u{feff}# the lab\r\na\r\nb zone=west\r\n\r\na # twice\r\nc address={}", c.ip()),
        );
        let mut this = Self { servers: [None, None, None], addresses, port, desk };
        (0..3).for_each(|at| this.boot(at));
        this
    }

    fn home(&self, at: usize) -> PathBuf {
        self.desk.path(format!("home of {}", HOSTS[at]))
    }

    /// The job's directory on a host.
    fn job_dir(&self, at: usize) -> PathBuf {
        fs::read_dir(self.home(at).join(".standin/it_s_a_job")).unwrap().next().unwrap().unwrap().path()
    }

    fn boot(&mut self, at: usize) {
        let (dir, home, address) = (self.desk.0.root().display(), self.home(at), self.addresses[at]);
        fs::create_dir_all(&home).unwrap();
        fs::write(home.join(".bashrc"), "printf 'Welcome, without a line end'").unwrap();
        let config = format!(
            "ListenAddress {address}\nHostKey {dir}/host-key\nAuthorizedKeysFile {dir}/user-key.pub\nPidFile none\n\
             StrictModes no\nUsePAM no\nAuthenticationMethods publickey\nPermitUserRC no\nSetEnv \"HOME={}\"\n",
            home.display()
        );
        let path = home.join("sshd-config");
        fs::write(&path, config).unwrap();
        let mut sshd = self.desk.0.command("/usr/sbin/sshd");
        self.servers[at] = Some(Process::spawn(sshd.args(["-D", "-e", "-f"]).arg(path)));
        wait_until("sshd listens", || TcpStream::connect(address).is_ok());
    }

    fn start(&self, options: &[&str]) -> Launcher {
        let port = self.port.to_string();
        self.desk.start(&[&["--hosts", "hosts", "-F", "ssh-config", "--port", &port], options].concat())
    }

    /// Kills a process so that its host does not restart it, as when the host shuts down.
    fn shut_down_process(&self, at: usize, process: u32) {
        let runner = fs::read_to_string(self.job_dir(at).join("pid")).unwrap();
        Signal::TERM.send_to(runner.trim().parse().unwrap());
        Signal::KILL.send_to(process);
        wait_until("the process has exited", || self.job_dir(at).join("status").exists());
    }

    fn holds_job(&self, at: usize) -> bool {
        ["job", "token", "data", "bin"].iter().any(|name| self.job_dir(at).join(name).exists())
    }
}

/// Kills the launcher's ssh processes, as a network failure would.
fn disconnect(run: &Launcher) {
    let launcher = run.id().to_string();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let stat = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        if let [pid, "(ssh)", _state, parent, ..] = stat.split(' ').collect::<Vec<_>>()[..]
            && parent == launcher
        {
            // The process may have exited since it was listed, so the status does not matter.
            Command::new("sh").args(["-c", &format!("kill -s KILL {pid}")]).output().unwrap();
        }
    }
}

fn assert_is_in_no_arguments(secret: &str) {
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let arguments = crate::text(&fs::read(entry.path().join("cmdline")).unwrap_or_default());
        assert!(!arguments.contains(secret), "{arguments}");
    }
}

fn pids(run: &Launcher) -> [u32; 3] {
    HOSTS.map(|host| run.pid(host, 1))
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_job_survives_its_launcher_and_the_replacement_of_a_host() {
    let mut lab = Lab::new();
    let first = lab.start(&[]);
    let before = pids(&first);
    first.expect("standin: squares: ", 1);
    first.expect("[b] token 600 <token>\n", 1);
    let token = fs::read_to_string(lab.job_dir(0).join("token")).unwrap();
    assert_is_in_no_arguments(token.trim());
    drop(first);

    lab.start(&["--env", "SEED=2"]).exits(1, &["with other arguments or variables", "--discard"]);
    lab.servers[2] = None;
    fs::rename(lab.home(2), lab.desk.path("lost disk")).unwrap();
    Signal::KILL.send_to(before[2]);
    let second = lab.start(&[]);
    second.expect("[c] is unreachable, retrying: ", 1);
    assert_eq!([second.pid("a", 1), second.pid("b", 1)], before[..2]);
    lab.boot(2);
    assert_ne!(second.pid("c", 1), before[2]);

    disconnect(&second);
    second.expect("[a] is reachable again", 1);
    lab.desk.write("go", "");
    let output = second.exits(0, &["reattaching to the job on 3 hosts", "[c] sum 285\n"]);
    for host in HOSTS {
        assert_eq!(output.matches(&echoed_arguments(host)).count(), 1, "{output}");
    }
    assert!(!output.contains("Welcome") && !(0..3).any(|at| lab.holds_job(at)), "{output}");
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_hosts_get_the_location_of_savepoints_and_secrets_that_are_on_no_command_line() {
    let lab = Lab::new();
    let (port, location) = (lab.port.to_string(), lab.desk.path("saved"));
    fs::create_dir(&location).unwrap();
    let start = |secret: &str| {
        let options = ["--hosts", "hosts", "-F", "ssh-config", "--port", &port, "--env", "STORE_SECRET"];
        let mut command = lab.desk.command(&options);
        command.env("STANDIN_SAVEPOINTS", &location).env("STORE_SECRET", secret);
        Launcher::start(command.arg(PROGRAM))
    };
    let secret = format!("secret-{port}");
    let first = start(&secret);
    for pid in pids(&first) {
        let variables = crate::text(&fs::read(format!("/proc/{pid}/environ")).unwrap());
        assert!(variables.split('\0').any(|variable| variable == format!("STORE_SECRET={secret}")));
    }
    assert_is_in_no_arguments(&secret);
    drop(first);

    let second = start("rotated");
    second.expect("reattaching to the job on 3 hosts", 1);
    lab.desk.write("go", "");
    second.exits(0, &["[c] sum 285\n"]);
    assert!(fs::read_dir(location.join("savepoints")).unwrap().next().is_some());
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_job_that_cannot_start_is_explained_and_leaves_nothing_behind() {
    let mut lab = Lab::new();
    lab.servers[1] = None;
    lab.start(&[]).exits(1, &["nothing was started", "\n  b: ssh: connect to host 127.0.0.12"]);
    assert!(!lab.home(0).join(".standin").exists());
    lab.boot(1);
    lab.start(&["-o", "HostKeyAlias=unknown"]).exits(1, &["a: Host key verification failed"]);
    lab.start(&["--dir", ".bashrc/jobs"]).exits(1, &["nothing was started:\n  a: mkdir: "]);
    lab.desk.write_program("exit 0");
    lab.start(&[]).exits(1, &["without starting a job"]);
    assert!(!(0..3).any(|at| lab.holds_job(at)));
    lab.desk.write("hosts", "a\na-again");
    lab.start(&[]).exits(1, &["a and a-again are the same machine"]);
    lab.desk.write("hosts", "a\n-oProxyCommand=false");
    lab.start(&[]).exits(1, &["the hosts file hosts: line 2: "]);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_job_is_stopped_resumed_and_retried_and_its_result_is_printed_once() {
    let lab = Lab::new();
    // Of two concurrent launchers, one attaches to the other's job, or loses the race to install its own.
    let mut racers = [lab.start(&[]), lab.start(&[])];
    let has_begun = |run: &Launcher| run.stdout().contains("] begun ");
    wait_until("one of the launchers begins the job", || racers.iter().any(has_begun));
    racers.sort_by_key(has_begun);
    let [other, first] = racers;
    let before = pids(&first);
    drop(other);
    first.signal(Signal::INT);
    first.exits(130, &["detached"]);
    let attached = lab.start(&[]);
    assert_eq!(pids(&attached), before);
    lab.start(&["--stop"]).exits(0, &["the job is stopped"]);
    assert!(!before.into_iter().any(is_alive));
    attached.exits(1, &["another command has stopped the job"]);

    lab.desk.write("fail", "");
    lab.desk.write("go", "");
    lab.start(&[]).exits(70, &["resuming the job", "as requested", "the job's data stays on the hosts"]);
    // The retry finishes only if it reuses the stored results.
    for gate in ["fail", "go"] {
        fs::remove_file(lab.desk.path(gate)).unwrap();
    }
    lab.start(&[]).exits(0, &["resuming the job", "[a] sum 285\n"]);

    let unattended = lab.start(&[]);
    pids(&unattended);
    unattended.expect("starting a new job", 1);
    drop(unattended);
    lab.desk.write("go", "");
    wait_until("the job finishes", || (0..3).all(|at| lab.job_dir(at).join("status").exists()));
    lab.start(&[]).exits(0, &["has ended while no launcher was attached", "[b] sum 285\n"]);
    assert!(!(0..3).any(|at| lab.holds_job(at)));
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_host_that_missed_the_end_of_a_job_does_not_revive_it() {
    let mut lab = Lab::new();
    let run = lab.start(&[]);
    pids(&run);
    lab.servers[2] = None;
    disconnect(&run);
    lab.desk.write("go", "");
    run.exits(0, &["[c] is still unreachable", "[a] sum 285\n", "The run has succeeded", "--stop --discard"]);
    assert!((0..3).all(|at| lab.holds_job(at)));
    lab.start(&["--stop", "--discard"])
        .exits(1, &["[a] deleted the finished job in ", "may still be running"]);
    assert!(lab.holds_job(2) && !lab.holds_job(0));
    lab.boot(2);
    fs::remove_file(lab.desk.path("go")).unwrap();
    let next = lab.start(&[]);
    let before = pids(&next);
    assert!(next.output().contains("starting a new job") && !next.output().contains("sum 285"));
    drop(next);

    let script = fs::read_to_string(lab.desk.path(PROGRAM)).unwrap();
    lab.desk.write(PROGRAM, &(script + "# changed\n"));
    lab.start(&[]).exits(1, &["with another program"]);
    let changed = lab.start(&["--discard"]);
    pids(&changed);
    assert!(!before.into_iter().any(is_alive));
    check_straggler(&lab.desk, changed, HOSTS);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_port_in_use_ends_the_run() {
    let lab = Lab::new();
    let taken = UdpSocket::bind((lab.addresses[1].ip(), lab.port)).unwrap();
    let output =
        lab.start(&[]).exits(1, &["Address already in use", "the job cannot run: [b] exited with status"]);
    drop(taken);
    lab.desk.write("go", "");
    lab.desk.continue_after(&output).exits(0, &["[b] sum 285\n"]);
    assert!(!(0..3).any(|at| lab.holds_job(at)));
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_large_program_is_copied_over_a_shared_connection() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a");
    lab.desk.write("go", "");
    let mut command =
        lab.desk.command(&["--hosts", "hosts", "-F", "ssh-config", "--port", &lab.port.to_string()]);
    command.args(["-o", "ControlMaster=auto", "-o", "ControlPath=shared", "-o", "ControlPersist=2"]);
    command.arg(std::env::current_exe().unwrap()).args([
        "--exact",
        "run::child_process",
        "--ignored",
        "--nocapture",
    ]);
    Launcher::start(&mut command).exits(0, &["[a] sum 285\n"]);
}
