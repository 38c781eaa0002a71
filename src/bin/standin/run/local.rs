//! Runs a job as child processes on this machine.

use std::cell::RefCell;
use std::fs::{self, File, TryLockError};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use rustix::process::{Signal, kill_process_group};
use standin::identity::Token;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::console::{Console, PrefixedOutput, StdStream};
use super::driver::{ProcessLauncher, supervise};
use super::program::{
    DeathWatch, JobProgram, OWNED_VARIABLES, RUN_DIR_PREFIX, SETTINGS_FILE, cluster_variables,
};
use super::supervisor::{JobSupervisor, ProcessExit, RunEnd, RunEvent};
use super::{DEFAULT_PORT, LauncherSignals};
use crate::screen::count;

/// A daemon that a process has started may keep its pipes open. After the exit, reading therefore ends when a pipe has
/// been silent for this long, or after this many reads, which can empty the largest pipe.
const DRAIN_LIMIT: (Duration, usize) = (Duration::from_secs(1), 32);
/// The default ports. Those that the kernel assigns are higher, so no other socket gets one while a process starts.
const PORTS: Range<u16> = 24_000..32_000;
const PORT_ATTEMPTS: usize = 100;
const READ_BYTES: usize = 64 * 1024;

struct ChildSlot {
    /// The addresses for peers and for clients.
    addresses: [SocketAddr; 2],
    /// Keeps the ports from other programs until the first start.
    reserved: Option<[UdpSocket; 2]>,
    /// Leads the group of the running process, and kills that group when it is dropped or the launcher dies.
    watch: Option<DeathWatch>,
}

impl ChildSlot {
    /// Reserves this port and the next one.
    fn at(port: u16) -> io::Result<Self> {
        let addresses = [port, port + 1].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let [listen, clients] = addresses.map(|addr| {
            let explain =
                |e: io::Error| io::Error::new(e.kind(), format!("cannot use UDP port {}: {e}", addr.port()));
            UdpSocket::bind(addr).map_err(explain)
        });
        Ok(Self { addresses, reserved: Some([listen?, clients?]), watch: None })
    }

    /// Reserves two free ports. The choice is random, so that concurrent runs are unlikely to try the same ones.
    fn anywhere() -> io::Result<Self> {
        let attempt = || {
            let offset = RandomState::new().hash_one(()) % (PORTS.len() as u64);
            Self::at(PORTS.start + offset as u16)
        };
        (1..PORT_ATTEMPTS).find_map(|_| attempt().ok()).map_or_else(attempt, Ok)
    }
}

/// The directory of an earlier run that gave up.
pub struct KeptRun {
    dir: PathBuf,
    pub token: Token,
}

/// Returns the run to resume, if `--dir` names the directory of one.
pub fn kept_run(dir: Option<&Path>, processes: u16) -> Result<Option<KeptRun>, String> {
    let is_run = |dir: &PathBuf| {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(RUN_DIR_PREFIX) && data_dir(dir, 0).exists()
    };
    let Some(dir) = dir.and_then(|dir| dir.canonicalize().ok()).filter(is_run) else { return Ok(None) };
    if data_dir(&dir, processes.into()).exists() {
        return Err(format!("the job in {} had more processes; pass its original -n", dir.display()));
    }
    let token = Token::load(dir.join("token")).map_err(|e| format!("cannot resume the job: {e}"))?;
    Ok(Some(KeptRun { dir, token }))
}

fn data_dir(run_dir: &Path, slot: usize) -> PathBuf {
    run_dir.join(format!("data-{}", label(slot)))
}

struct LocalLauncher {
    /// Contains the data directories.
    run_dir: PathBuf,
    program: JobProgram,
    token_file: PathBuf,
    settings_file: PathBuf,
    has_fixed_ports: bool,
    slots: RefCell<Vec<ChildSlot>>,
    console: Console,
}

pub async fn run(
    program: JobProgram,
    token: Token,
    kept: Option<KeptRun>,
    processes: u16,
    port: Option<u16>,
    console: &Console,
    signals: &mut LauncherSignals,
) -> Result<RunEnd, String> {
    if port.is_some_and(|port| port.checked_add(2 * processes - 1).is_none()) {
        return Err(format!("--port is too high: the processes need {} consecutive ports", 2 * processes));
    }
    let slots =
        (0..processes).map(|at| port.map_or_else(ChildSlot::anywhere, |port| ChildSlot::at(port + 2 * at)));
    let slots = slots.collect::<io::Result<Vec<_>>>().map_err(|e| format!("{e}. Choose another --port"))?;
    let (token_file, hint) = program.save_token(&token, slots.first().map(|slot| &slot.addresses[1]))?;
    let settings_file = program.dir().join("settings.toml");
    fs::write(&settings_file, SETTINGS_FILE)
        .map_err(|e| format!("cannot write {}: {e}", settings_file.display()))?;
    console.notify(&format!("starting {}; {hint}", count(processes.into(), "process", "processes")));
    let (slots, has_fixed_ports) = (RefCell::new(slots), port.is_some());
    let launcher = LocalLauncher {
        run_dir: kept.as_ref().map_or(program.dir(), |kept| &kept.dir).to_owned(),
        program,
        token_file,
        settings_file,
        has_fixed_ports,
        slots,
        console: console.clone(),
    };
    let mut supervisor = JobSupervisor::new((0..processes.into()).map(label).collect(), false, None);
    let launcher = Rc::new(launcher);
    let end = supervise(&mut supervisor, &launcher, &token, console, async || signals.next().await).await;
    let dir = launcher.run_dir.to_string_lossy();
    match (end == RunEnd::Finished, kept) {
        (true, Some(_)) => console.notify(&format!("the job has finished, so you can delete {dir}")),
        (false, kept) if kept.is_some() || supervisor.has_given_up() => {
            if kept.is_none() {
                launcher.program.keep_dir();
            }
            let dir = shlex::try_quote(&dir).unwrap_or_default();
            console.notify(&format!(
                "the job's data is kept; to resume it, run the command again with --dir {dir}"
            ));
        }
        _ => {}
    }
    Ok(end)
}

fn label(slot: usize) -> String {
    (slot + 1).to_string()
}

impl LocalLauncher {
    fn data_dir(&self, slot: usize) -> PathBuf {
        data_dir(&self.run_dir, slot)
    }

    fn spawn(&self, slot: usize) -> io::Result<tokio::process::Child> {
        let mut slots = self.slots.borrow_mut();
        let watch = DeathWatch::start("kill -s KILL 0", "".as_ref())?;
        let own = &mut slots[slot];
        // Another program may have taken a port while the slot had no process.
        let is_taken =
            own.reserved.is_none() && own.addresses.iter().any(|addr| UdpSocket::bind(addr).is_err());
        if is_taken && !self.has_fixed_ports {
            *own = ChildSlot::anywhere()?;
        }
        own.reserved = None;
        let [listen, clients] = own.addresses;
        let contacts: Vec<SocketAddr> = slots.iter().map(|slot| slot.addresses[0]).collect();
        let mut command = Command::new(&self.program.path);
        for name in OWNED_VARIABLES {
            command.env_remove(name);
        }
        let http = self.program.variables.get("STANDIN_HTTP").and_then(|first| http_address(first, slot));
        command
            .args(&self.program.arguments)
            .envs(&self.program.variables)
            .envs(http.map(|addr| ("STANDIN_HTTP", addr.to_string())))
            .envs(cluster_variables(listen, listen, clients, &contacts, contacts.len()))
            .env("STANDIN_TOKEN_FILE", &self.token_file)
            .env("STANDIN_SETTINGS", &self.settings_file)
            .env("STANDIN_DATA_DIR", self.data_dir(slot));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.process_group(watch.group().as_raw_pid()).spawn()?;
        slots[slot].watch = Some(watch);
        Ok(child)
    }
}

impl ProcessLauncher for LocalLauncher {
    async fn run(&self, slot: usize, _: &mpsc::Sender<RunEvent>) -> ProcessExit {
        let mut child = match self.spawn(slot) {
            Ok(child) => child,
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
                let dir = self.program.dir().display();
                return ProcessExit::Unstartable(format!(
                    "{e}. If {dir} is mounted noexec, choose another --dir"
                ));
            }
            Err(e) => return ProcessExit::Unstartable(e.to_string()),
        };
        let (exited, has_exited) = watch::channel(false);
        let output = |stream| self.console.output(&label(slot), stream);
        let stdout = forward(child.stdout.take(), output(StdStream::Out), has_exited.clone());
        let stderr = forward(child.stderr.take(), output(StdStream::Err), has_exited);
        let wait = async {
            let status = child.wait().await;
            self.slots.borrow_mut()[slot].watch = None;
            exited.send_replace(true);
            status
        };
        let (status, (), ()) = tokio::join!(wait, stdout, stderr);
        let code =
            status.ok().and_then(|status| status.code().or(status.signal().map(|signal| 128 + signal)));
        let had_peer = self.data_dir(slot).join("lock").exists();
        code.map_or(ProcessExit::Vanished, |code| ProcessExit::Status { code, had_peer })
    }

    async fn stop(&self, slot: usize, is_forced: bool) {
        if let Some(watch) = &self.slots.borrow()[slot].watch {
            let _ = kill_process_group(watch.group(), if is_forced { Signal::KILL } else { Signal::TERM });
        }
    }

    async fn has_peer(&self, slot: usize) -> bool {
        let lock = File::open(self.data_dir(slot).join("lock"));
        lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    fn client_addresses(&self) -> Vec<SocketAddr> {
        self.slots.borrow().iter().map(|slot| slot.addresses[1]).collect()
    }
}

async fn forward(
    pipe: Option<impl AsyncRead + Unpin>,
    mut output: PrefixedOutput,
    mut has_exited: watch::Receiver<bool>,
) {
    let Some(mut pipe) = pipe else { return };
    let (mut buffer, mut late_reads) = (vec![0; READ_BYTES], 0);
    while late_reads < DRAIN_LIMIT.1 {
        let silence = async {
            drop(has_exited.wait_for(|has_exited| *has_exited).await);
            sleep(DRAIN_LIMIT.0).await;
        };
        let length = tokio::select! {
            biased;
            read = pipe.read(&mut buffer) => read.unwrap_or(0),
            () = silence => 0,
        };
        if length == 0 {
            break;
        }
        late_reads += usize::from(*has_exited.borrow());
        output.write(&buffer[..length]).await;
    }
    output.close().await;
}

/// The processes serve HTTP at consecutive ports. The program itself reports an address that is invalid.
fn http_address(first: &str, slot: usize) -> Option<SocketAddr> {
    let first = first.trim();
    let first =
        first.parse().or_else(|_| first.parse().map(|ip: IpAddr| SocketAddr::new(ip, DEFAULT_PORT))).ok()?;
    let port = first.port().checked_add(slot.try_into().ok()?).filter(|_| first.port() > 0)?;
    Some(SocketAddr::new(first.ip(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_serve_http_at_consecutive_ports() {
        let port = |first, slot| http_address(first, slot).map(|addr| addr.port());
        let ports = [port("127.0.0.1:80", 2), port("::1", 1), port("127.0.0.1:0", 1), port("what", 1)];
        assert_eq!(ports, [Some(82), Some(7401), None, None]);
    }
}
