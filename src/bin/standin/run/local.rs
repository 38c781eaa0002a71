//! Runs a job as child processes on this machine.

use std::cell::RefCell;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use standin::identity::Token;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::console::{Console, PrefixedOutput, StdStream};
use super::driver::{ProcessLauncher, close_outputs, supervise};
use super::kept::{self, KeptRunRecord, LockedRunDir, data_dir};
use super::location_claim::LocationClaim;
use super::next_command::quoted;
use super::plan::{self, KeptRun, RunIntent};
use super::program::{
    DeathWatch, JobProgram, LAUNCHED_VARIABLE, OWNED_VARIABLES, RUN_DIR_PREFIX, SETTINGS_FILE,
    SUPERVISED_VARIABLE, cluster_variables,
};
use super::supervisor::{JobSupervisor, ProcessExit, RunEnd, RunEvent};
use super::{DEFAULT_PORT, LauncherSignals, RunOrder, job_token, local_resources, read_bounded};
use crate::screen::count;

/// A suggested command names this many peers, so that it also works after a loss.
const SUGGESTED_PEERS: usize = 3;
/// A daemon that a process has started may keep its pipes open. After the exit, reading therefore ends when a pipe has
/// been silent for this long, or after this many reads, which can empty the largest pipe.
const DRAIN_LIMIT: (Duration, usize) = (Duration::from_secs(1), 32);
/// The default ports. Those that the kernel assigns are higher, so no other socket gets one while a process starts.
const PORTS: Range<u16> = 24_000..32_000;
const PORT_ATTEMPTS: usize = 100;
const LOCK_POLL: Duration = Duration::from_millis(100);
const READ_BYTES: usize = 64 * 1024;
/// Gives Python's sets the same order in all processes. The runner in `process.sh` sets it too.
const HASH_SEED: &str = "PYTHONHASHSEED";

pub struct ChildSlot {
    /// The addresses for peers and for clients.
    addresses: [SocketAddr; 2],
    /// Keeps the ports from other programs until the first start.
    reserved: Option<[UdpSocket; 2]>,
    groups: Option<ChildGroups>,
    /// Whether the process has been asked to stop, and has not been killed yet.
    is_stopping: bool,
}

/// The process groups of a running process. They are killed when this value is dropped or the launcher dies.
struct ChildGroups {
    /// Leads the group in which the process starts.
    watch: DeathWatch,
    /// The id of the process, and of its own group if it makes one, as `timeout` does.
    child: Pid,
    _child_watch: DeathWatch,
}

impl ChildGroups {
    fn new(watch: DeathWatch, child: &tokio::process::Child) -> io::Result<Self> {
        let id = child.id().unwrap_or_default();
        let child = Pid::from_raw(id.cast_signed()).ok_or(io::ErrorKind::NotFound)?;
        let child_watch = DeathWatch::start("kill -s KILL -- \"-$1\"", id.to_string().as_ref())?;
        Ok(Self { watch, child, _child_watch: child_watch })
    }

    fn signal(&self, signal: Signal) {
        for group in [self.watch.group(), self.child] {
            let _ = kill_process_group(group, signal);
        }
    }
}

impl Drop for ChildGroups {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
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
        Ok(Self { addresses, reserved: Some([listen?, clients?]), groups: None, is_stopping: false })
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

/// What a command does with the kept jobs.
pub struct ChosenJobs {
    discarded: Vec<KeptRun>,
    resumed: Option<KeptRun>,
    /// The number of jobs that the command could resume.
    earlier: usize,
    /// Whether a job is resumed only because a new one would recover its savepoints, and invalidate its newer data.
    replaces_recovery: bool,
    /// The kept jobs that have this command's token and savepoint location.
    sharers: Vec<KeptRun>,
}

impl ChosenJobs {
    /// A resumed job needs all its data directories. Release 0.1.1 has accepted fewer processes, so they are raised.
    pub fn processes(&self, requested: u16, console: &Console) -> u16 {
        let needed = self.resumed.as_ref().map_or(0, |run| run.processes);
        if needed > requested {
            console.notify(&format!("using -n {needed}, because the kept job has that many processes"));
        }
        needed.max(requested)
    }
}

/// Exists in a job's directory once another job has started with its token and its savepoint location.
const SUPERSEDED_FILE: &str = "superseded";

fn location_sharers(kept: &[KeptRun], program: &JobProgram, order: &RunOrder<'_>) -> Vec<KeptRun> {
    let token = order.token_file.map_or_else(|| program.token.clone(), |file| Token::load(file).ok());
    let Some(token) = token else { return vec![] };
    let is_same_job = |run: &&KeptRun| {
        run.origin.shares_savepoints(&program.origin())
            && Token::load(run.dir.join("token")).is_ok_and(|own| own.expose() == token.expose())
    };
    kept.iter().filter(is_same_job).cloned().collect()
}

/// The job that has used the savepoint location last, if it is still kept.
fn predecessor(sharers: &[KeptRun], program: &JobProgram) -> Option<KeptRun> {
    // A user who has emptied the directory wants to start from the beginning.
    let location = program.savepoints()?.trim();
    if !location.contains("://") && !fs::read_dir(location).is_ok_and(|mut files| files.next().is_some()) {
        return None;
    }
    let last_start =
        |run: &&KeptRun| fs::metadata(run.dir.join("run.json")).and_then(|file| file.modified()).ok();
    sharers.iter().filter(|run| !run.dir.join(SUPERSEDED_FILE).exists()).max_by_key(last_start).cloned()
}

/// Changes nothing, and fails if the command is refused.
pub fn choose_jobs(
    program: &JobProgram,
    order: &RunOrder<'_>,
    dir: &Path,
    processes: u16,
) -> Result<ChosenJobs, String> {
    let wanted = program.wanted(order.intent);
    let refused = |why| format!("nothing was started: {why}");
    let mut found = kept::find(dir, &KeptRunRecord::of(program));
    let discarded = Vec::from_iter(found.extract_if(.., |run| order.discards && run.is_meant(&wanted)));
    discarded.iter().try_for_each(|run| plan::check_discard(&run.origin, &wanted)).map_err(refused)?;
    let resumed = plan::locally(&found, &wanted, processes).map_err(refused)?.cloned();
    found.retain(|run| run.is_meant(&wanted) && !run.is_in_use);
    let sharers = location_sharers(&found, program, order);
    let predecessor = predecessor(&sharers, program).filter(|_| resumed.is_none());
    let (replaces_recovery, resumed) = (predecessor.is_some(), resumed.or(predecessor));
    Ok(ChosenJobs { discarded, resumed, earlier: found.len(), replaces_recovery, sharers })
}

/// Opens the job to resume, or creates a new one. `dir` contains jobs, or is one.
async fn open_job(
    program: &JobProgram,
    order: &RunOrder<'_>,
    dir: &Path,
    processes: u16,
    console: &Console,
) -> Result<(LockedRunDir, Token, LocationClaim), String> {
    let ChosenJobs { discarded, resumed, earlier, replaces_recovery, sharers } =
        choose_jobs(program, order, dir, processes)?;
    let (parent, record) = (kept::parent_for(dir), KeptRunRecord::of(program));
    console.begin_output_copy(resumed.is_some());
    let held = resumed.as_ref().map(|run| Token::load(run.dir.join("token"))).transpose();
    let held = held.map_err(|e| format!("cannot resume the job: {e}"))?;
    let token = job_token(order.token_file, held.or_else(|| program.token.clone()))?;
    let claim = LocationClaim::take(&token, program.savepoints().map(String::as_str))
        .map_err(|why| format!("nothing was started: {why}"))?;
    for run in discarded {
        LockedRunDir::open(&run.dir).await?.delete()?;
        console.notify(&format!("deleted the job in {}, with all its results", run.dir.display()));
    }
    let job = if let Some(run) = resumed {
        let job = LockedRunDir::open(&run.dir).await?;
        job.prepare_resume().map_err(|e| format!("cannot write to {}: {e}", run.dir.display()))?;
        drop(fs::remove_file(run.dir.join(SUPERSEDED_FILE)));
        console.notify(&format!("resuming the job in {}, with its stored results", run.dir.display()));
        if replaces_recovery {
            console.notify(
                "that job has this token and savepoint location; to use only what the location holds, first remove \
                 the job with `standin jobs delete`",
            );
        }
        job
    } else {
        if earlier > 0 {
            console.notify(&format!(
                "this is a new job. The results of {} stay unused; --resume continues from them, and --discard \
                 deletes them",
                count(earlier as u64, "earlier run", "earlier runs")
            ));
        }
        let job = LockedRunDir::create(&parent).await?;
        token.save(job.path.join("token")).map_err(|e| e.to_string())?;
        // A successful run deletes this job, and the next one must not fall back to their outdated results.
        for run in sharers {
            fs::write(run.dir.join(SUPERSEDED_FILE), "")
                .map_err(|e| format!("cannot write to {}: {e}", run.dir.display()))?;
        }
        job
    };
    job.record(&record.with_command(&order.next, Some(&job.path)))?;
    Ok((job, token, claim))
}

pub struct LocalLauncher {
    /// Contains the data directories.
    run_dir: PathBuf,
    program: JobProgram,
    token_file: PathBuf,
    settings_file: PathBuf,
    has_fixed_ports: bool,
    /// Whether the process of each slot has the node id [`node_id`], instead of one that the cluster assigns.
    pub has_fixed_ids: bool,
    /// Tells the processes of this command from those of earlier ones.
    command_id: u64,
    /// Whether the user has asked to keep the results of changed code.
    resumes: bool,
    slots: RefCell<Vec<ChildSlot>>,
    console: Console,
}

pub async fn run(
    program: JobProgram,
    order: &RunOrder<'_>,
    dir: &Path,
    processes: u16,
    port: Option<u16>,
    console: &Console,
    signals: &mut LauncherSignals,
) -> Result<RunEnd, String> {
    let slots = reserve_ports(processes, port)?;
    let (mut job, token, _claim) = open_job(&program, order, dir, processes, console).await?;
    let launcher = LocalLauncher::new(program, &job.path, &token, slots, port.is_some(), console)?;
    let mut supervisor = JobSupervisor::new((0..processes.into()).map(label).collect(), false, None);
    let launcher = Rc::new(LocalLauncher { resumes: order.intent != RunIntent::Run, ..launcher });
    let mut end = supervise(&mut supervisor, &launcher, &token, console, async || {
        RunEvent::Signal(signals.next().await)
    })
    .await;
    // Only a finished job waits for its output here, because a blocked output must not delay the reaction to a signal.
    let mut delivered = Ok(());
    if end == RunEnd::Finished {
        tokio::select! {
            biased;
            signal = signals.next() => end = RunEnd::Interrupted(signal),
            flushed = console.flush_output() => delivered = flushed,
        }
    }
    let has_failures = end == RunEnd::Failed || supervisor.has_failed_tasks();
    let advice =
        has_failures.then(|| format!("to see the tasks: standin tasks --job {}", quoted(job.path.as_ref())));
    console.summarize(supervisor.summary(&end, advice), None);
    let is_delivered = end == RunEnd::Finished && delivered.is_ok();
    let unsaved = if is_delivered { console.save_output_copy().await } else { None };
    match unsaved.map(Into::into).or_else(|| supervisor.reason_to_keep(is_delivered)) {
        None => job.delete().unwrap_or_else(|why| console.notify(&why)),
        Some(_) if job.is_unused() => {}
        // It has no results, and would make `--resume` ambiguous.
        Some(_) if job.is_new() && supervisor.was_refused() => {
            job.delete()?;
            console.notify(
                "correct the setting `savepoints`. If the location holds an earlier job, continue that job with \
                 --resume or with its --token-file, or choose a new location",
            );
        }
        Some(why) => {
            if let Some(advice) = supervisor.advice_against_resume() {
                console.notify(&format!("the job's data is kept in {}. {advice}", job.path.display()));
                return delivered.map(|()| end);
            }
            let resume = order.next.resume(Some(&job.path));
            console.notify(&format!("the job's data is kept, because {why}. To continue, run:\n  {resume}"));
        }
    }
    delivered.map(|()| end)
}

pub fn label(slot: usize) -> String {
    (slot + 1).to_string()
}

pub fn node_id(slot: usize) -> String {
    format!("node-{}", label(slot))
}

/// Reserves two ports for each process: consecutive ones from `port`, or else any.
pub fn reserve_ports(processes: u16, port: Option<u16>) -> Result<Vec<ChildSlot>, String> {
    if port.is_some_and(|port| port.checked_add(2 * processes - 1).is_none()) {
        return Err(format!("--port is too high: the processes need {} consecutive ports", 2 * processes));
    }
    let slots =
        (0..processes).map(|at| port.map_or_else(ChildSlot::anywhere, |port| ChildSlot::at(port + 2 * at)));
    slots.collect::<io::Result<Vec<_>>>().map_err(|e| format!("{e}. Choose another --port"))
}

impl LocalLauncher {
    /// Writes the files that the processes need, and says how to inspect them. `run_dir` gets the data directories.
    pub fn new(
        mut program: JobProgram,
        run_dir: &Path,
        token: &Token,
        slots: Vec<ChildSlot>,
        has_fixed_ports: bool,
        console: &Console,
    ) -> Result<Self, String> {
        program.seal()?;
        let token_file = program.save_token(token)?;
        // The directory of `standin chaos` is not listed as a job.
        let is_listed =
            run_dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(RUN_DIR_PREFIX));
        let job = if is_listed {
            format!("--job {}", quoted(run_dir.as_ref()))
        } else {
            let peers =
                Vec::from_iter(slots.iter().take(SUGGESTED_PEERS).map(|it| it.addresses[1].to_string()));
            format!(
                "--token-file {} --peer {}",
                quoted(token_file.as_ref()),
                quoted(peers.join(",").as_ref())
            )
        };
        let hint = format!("to inspect the job: standin status {job}");
        let settings_file = program.dir().join("settings.toml");
        fs::write(&settings_file, SETTINGS_FILE)
            .map_err(|e| format!("cannot write {}: {e}", settings_file.display()))?;
        console.notify(&format!("starting {}; {hint}", count(slots.len() as u64, "process", "processes")));
        local_resources::notice(&program, slots.len()).inspect(|notice| console.notify(notice));
        Ok(Self {
            run_dir: run_dir.into(),
            program,
            token_file,
            settings_file,
            has_fixed_ports,
            has_fixed_ids: false,
            command_id: RandomState::new().hash_one(()),
            resumes: false,
            slots: RefCell::new(slots),
            console: console.clone(),
        })
    }

    pub fn token_file(&self) -> &Path {
        &self.token_file
    }

    /// Sends a signal to the slot's process and its children, if it is running.
    pub fn signal(&self, slot: usize, signal: Signal) {
        if let Some(groups) = &self.slots.borrow()[slot].groups {
            groups.signal(signal);
        }
    }

    /// The file in which the process of a job records how far it has come.
    pub fn record_file(&self, slot: usize) -> PathBuf {
        self.data_dir(slot).join("standin-outcome")
    }

    pub fn data_dir(&self, slot: usize) -> PathBuf {
        data_dir(&self.run_dir, slot)
    }

    /// SIGTERM ends a wrapper script immediately, while the program that it has started is still saving its work. The
    /// supervisor limits the wait, by killing the process.
    async fn wait_for_wrapped_program(&self, slot: usize) {
        while kept::is_in_use(&self.data_dir(slot)) {
            // A service manager signals all processes together, so the request to stop may follow the wrapper's exit.
            sleep(LOCK_POLL).await;
            if !self.slots.borrow()[slot].is_stopping {
                return;
            }
        }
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
        own.is_stopping = false;
        let [listen, clients] = own.addresses;
        let contacts: Vec<SocketAddr> = slots.iter().map(|slot| slot.addresses[0]).collect();
        let mut command = Command::new(&self.program.path);
        for name in OWNED_VARIABLES {
            command.env_remove(name);
        }
        let http = self.program.variables.get("STANDIN_HTTP").and_then(|first| http_address(first, slot));
        if std::env::var_os(HASH_SEED).is_none_or(|seed| seed.is_empty()) {
            command.env(HASH_SEED, "0");
        }
        local_resources::configure(&mut command, &self.program, slot);
        let intent = if self.resumes { "resume" } else { "start" };
        command
            .envs(http.map(|addr| ("STANDIN_HTTP", addr.to_string())))
            .envs(cluster_variables(listen, listen, clients, &contacts, contacts.len()))
            .env(SUPERVISED_VARIABLE, format!("{intent}-{:x}", self.command_id))
            .env(LAUNCHED_VARIABLE, &self.program.digest)
            .env(super::HOST_VARIABLE, format!("process {}", label(slot)))
            .envs(self.has_fixed_ids.then(|| ("STANDIN_NODE", node_id(slot))))
            .env("STANDIN_TOKEN_FILE", &self.token_file)
            .env("STANDIN_SETTINGS", &self.settings_file)
            .env("STANDIN_DATA_DIR", self.data_dir(slot));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.process_group(watch.group().as_raw_pid()).spawn()?;
        slots[slot].groups = Some(ChildGroups::new(watch, &child)?);
        Ok(child)
    }
}

impl ProcessLauncher for LocalLauncher {
    async fn run(&self, slot: usize, events: &mpsc::Sender<RunEvent>) -> ProcessExit {
        // The record of an earlier process must not count for this one.
        let record = self.record_file(slot);
        if let Some(e) = fs::remove_file(&record).err().filter(|e| e.kind() != io::ErrorKind::NotFound) {
            return ProcessExit::Unstartable(format!("cannot remove {}: {e}", record.display()));
        }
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
            self.wait_for_wrapped_program(slot).await;
            self.slots.borrow_mut()[slot].groups = None;
            exited.send_replace(true);
            status
        };
        let (status, stdout, stderr) = tokio::join!(wait, stdout, stderr);
        let code =
            status.ok().and_then(|status| status.code().or(status.signal().map(|signal| 128 + signal)));
        let had_peer = self.data_dir(slot).join("lock").exists();
        let record = String::from_utf8(read_bounded(&record).unwrap_or_default()).unwrap_or_default();
        let exit = code.map_or(ProcessExit::Vanished, |code| ProcessExit::new(code, had_peer, record.trim()));
        close_outputs(slot, [stdout, stderr], &exit, events).await;
        exit
    }

    async fn stop(&self, slot: usize, is_forced: bool) {
        self.slots.borrow_mut()[slot].is_stopping = !is_forced;
        self.signal(slot, if is_forced { Signal::KILL } else { Signal::TERM });
    }

    async fn has_peer(&self, slot: usize) -> bool {
        kept::is_locked(&self.data_dir(slot).join("lock"))
    }

    fn client_addresses(&self) -> Vec<SocketAddr> {
        self.slots.borrow().iter().map(|slot| slot.addresses[1]).collect()
    }
}

async fn forward(
    pipe: Option<impl AsyncRead + Unpin>,
    mut output: PrefixedOutput,
    mut has_exited: watch::Receiver<bool>,
) -> PrefixedOutput {
    let Some(mut pipe) = pipe else { return output };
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
    output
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
