//! Commands that reach the hosts only through ssh, and connections that die without a sign.

use std::fs::{self, Permissions};
use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::evidence::{imitate, single_host};
use super::map::StoppedAtEnd;
use super::{Lab, pids};
use crate::job_process::{Signal, wait_until};
use crate::run::{Launcher, PROGRAM, is_alive};

impl Lab {
    /// Runs a command in a network namespace without a route. Only its ssh enters the namespace of the hosts.
    fn behind_bastion(&self, command: &Command) -> Launcher {
        let (tools, path) = (self.desk.path("bastion"), std::env::var("PATH").unwrap());
        if fs::create_dir(&tools).is_ok() {
            let enter = format!("nsenter --net=/proc/{}/ns/net", std::process::id());
            fs::write(tools.join("ssh"), format!("#!/bin/sh\nPATH='{path}' exec {enter} ssh \"$@\"\n"))
                .unwrap();
            fs::set_permissions(tools.join("ssh"), Permissions::from_mode(0o755)).unwrap();
        }
        let mut outside = self.desk.0.command("unshare");
        outside.args(["--net", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"]);
        outside.arg(command.get_program()).args(command.get_args());
        outside.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        Launcher::start(outside.env("PATH", format!("{}:{path}", tools.display())))
    }

    fn standin_behind_bastion(&self, line: &str) -> Launcher {
        self.behind_bastion(self.desk.0.command(env!("CARGO_BIN_EXE_standin")).args(line.split(' ')))
    }
}

#[test]
#[ignore = "make test-all: needs bastion"]
fn needs_bastion_ssh_is_enough_to_follow_inspect_extend_roll_and_cancel_a_job() {
    let lab = Lab::new();
    let start = |options: &[&str]| {
        let port = lab.port.to_string();
        let options = [&["--hosts", "hosts", "-F", "ssh-config", "--port", &port], options].concat();
        lab.behind_bastion(lab.desk.command(&options).arg(PROGRAM))
    };
    lab.desk.write("hosts", "a\nb");
    let first = start(&[]);
    let before = [first.pid("a", 1), first.pid("b", 1)];
    first.expect("squares: 9/10 done", 1);
    drop(first);
    lab.desk.write("hosts", "a\nb\nc");
    let run = start(&[]);
    assert_eq!(pids(&run)[..2], before);
    assert!(before.into_iter().all(is_alive));

    let id = lab.job_id();
    wait_until("the new host votes", || {
        lab.standin_behind_bastion(&format!("status --job {id}")).wait_for_exit().success()
    });
    lab.standin_behind_bastion("tasks").exits(0, &["9/10"]);
    lab.desk.write(PROGRAM, &(lab.desk.read(PROGRAM) + "# rebuilt\n"));
    start(&["--roll"]).exits(0, &["] draining ", "every host has program 1"]);
    lab.standin_behind_bastion("cancel").exits_with(0);
    run.exits(70, &["to see the tasks"]);
}

#[test]
#[ignore = "make test-all: needs bastion"]
fn needs_bastion_ssh_is_enough_to_read_a_running_task_and_to_collect_a_map_by_its_id() {
    let StoppedAtEnd(lab) = &StoppedAtEnd(Lab::new());
    lab.desk.write("hosts", "a");
    let script = r#"echo "step $1" >&2; touch "$GATES/waits"
        until [ -e "$GATES/go" ]; do sleep 0.1; done; echo "$1" | tee "$TASK_OUT/f""#;
    let options = format!("--hosts hosts -F ssh-config --port {} --each n=7 --output out", lab.port);
    let run = lab.behind_bastion(lab.desk.map_command(&options).args(["--shell", script]));
    lab.desk.wait_for_files(&["waits"]);
    wait_until("the log is shown", || {
        let tasks = lab.standin_behind_bastion("tasks 0");
        tasks.wait_for_exit().success() && tasks.output().contains("[on a]\nstep 7")
    });
    run.signal(Signal::INT);
    let detached = run.exits(130, &[]);
    lab.desk.write("go", "");
    let (_, line) = detached.split_once("To reattach, run:\n").unwrap();
    let mut watch = lab.desk.0.command("sh");
    watch
        .env("XDG_STATE_HOME", lab.desk.path("another computer"))
        .args(["-c", &format!("{} --output copy", line.trim())]);
    Launcher::start(&mut watch).exits(1, &["only its owner's --attach"]);
    let attached = lab.desk.run_line_after("To reattach, run:\n", &detached);
    attached.exits_with(0);
    assert_eq!([attached.stdout(), lab.desk.read("out/f")], ["7\n"; 2]);
}

/// Forwards TCP connections. In each direction, the first one that carries more than `limit` bytes stays open, and
/// carries nothing more. Returns its address, and the number of bytes in both directions.
fn start_stalling_proxy(server: SocketAddr, limit: u64) -> (SocketAddr, Arc<AtomicU64>) {
    let (listener, total) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<AtomicU64>::default());
    let (address, counted) = (listener.local_addr().unwrap(), total.clone());
    let have_stalled = Arc::new([AtomicBool::new(false), AtomicBool::new(false)]);
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (ends, is_dead) =
                (Arc::new([client, TcpStream::connect(server).unwrap()]), Arc::<AtomicBool>::default());
            for direction in 0..2 {
                let (ends, is_dead, have_stalled, total) =
                    (ends.clone(), is_dead.clone(), have_stalled.clone(), counted.clone());
                std::thread::spawn(move || {
                    let (mut buffer, mut bytes) = (vec![0; 1 << 16], 0);
                    while let Ok(length @ 1..) = (&ends[direction]).read(&mut buffer) {
                        bytes += length as u64;
                        if bytes > limit && !have_stalled[direction].swap(true, Ordering::Relaxed) {
                            is_dead.store(true, Ordering::Relaxed);
                        }
                        if !is_dead.load(Ordering::Relaxed) {
                            total.fetch_add(length as u64, Ordering::Relaxed);
                            drop(io::copy(&mut &buffer[..length], &mut &ends[1 - direction]));
                        }
                    }
                    if is_dead.load(Ordering::Relaxed) {
                        // The server's end stays open, as after a change of the network.
                        std::mem::forget(ends);
                    } else {
                        drop(ends[1 - direction].shutdown(std::net::Shutdown::Write));
                    }
                });
            }
        }
    });
    (address, total)
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_both_transfers_continue_after_their_connections_have_died_silently() {
    const BYTES: u64 = 24 << 20;
    let lab = single_host();
    let (proxy, total) = start_stalling_proxy(lab.addresses[0], BYTES * 2 / 3);
    lab.desk.write("hosts", &proxy.to_string());
    let data = Vec::from_iter((0..BYTES as u32 / 4).flat_map(u32::to_le_bytes));
    fs::write(lab.desk.path("data"), &data).unwrap();
    imitate(&lab, "finished", "cp data out/copy");
    // The keepalives of ssh itself would take an hour.
    let run = lab.start(&["--send", "data", "--output", "out", "-o", "ServerAliveInterval=1200"]);
    let output = run.exits(0, &["still sending files: ", "continuing the transfer at "]);
    assert_eq!(output.matches("the host has not answered for 10 s; trying again").count(), 2, "{output}");
    assert!(fs::read(lab.desk.path("out/copy")).unwrap() == data);
    assert!(total.load(Ordering::Relaxed) < BYTES * 5 / 2, "{total:?}");
}
