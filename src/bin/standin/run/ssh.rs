//! Calls the functions of the `scripts` on a host, through the system's `ssh`.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::hosts::HostEntry;
use super::mark::HostMark;

pub(super) const FUNCTIONS: &str = concat!(
    include_str!("scripts/host.sh"),
    include_str!("scripts/released.sh"),
    include_str!("scripts/process.sh"),
    include_str!("scripts/transfer.sh"),
    include_str!("scripts/boot.sh"),
    include_str!("scripts/files.sh"),
    include_str!("scripts/carry.sh")
);

/// The remote command. It reads the script from its input, preceded by its length, and leaves the rest of the input to
/// that script. It is constant, so it contains no secret, and every login shell parses it in the same way.
/// `head` may read ahead, so nothing follows the script until its first reply has arrived.
const BOOTSTRAP: &str = r#"exec sh -c 'read -r n && eval "$(head -c "$n")"'"#;

/// ssh uses the first value of an option, so these yield to `--ssh-option`.
const OPTIONS: [&str; 6] = [
    "BatchMode=yes",
    "ConnectTimeout=10",
    "ServerAliveInterval=5",
    "ServerAliveCountMax=3",
    "ClearAllForwardings=yes",
    "RemoteCommand=none",
];

/// By default, sshd drops connections while ten are logging in. All hosts may be behind one jump host.
const CONCURRENT_LOGINS: usize = 8;
const MAX_REPLY_BYTES: u64 = 8 * 1024;
const SEND_BYTES: u64 = 64 * 1024;
pub const MAX_REPLIES: usize = 64;
/// The exit status of a script whose mark is lower than the host's.
const REFUSED: i32 = 113;
/// A shared connection (`ControlPersist`) can keep the standard error of ssh open after it has exited.
const STDERR_TIMEOUT: Duration = Duration::from_secs(1);
/// A host can keep its connection alive and still hang, for example on a network file system.
const HOST_TIMEOUT: Duration = Duration::from_secs(300);
/// A script sends a heartbeat at this interval. The connection counts as dead when this many are missing.
const HEARTBEAT: Duration = Duration::from_secs(1);
const MISSED_HEARTBEATS: u32 = 10;
/// A slower login may be waiting for a dead shared connection. It has not reached `ConnectTimeout` yet.
const SHARED_LOGIN_TIMEOUT: Duration = Duration::from_secs(8);
/// When a jump host has failed, ssh adds these lines after the cause.
const JUMP_ECHOES: [&str; 3] =
    ["UNKNOWN port 65535", "stdio forwarding failed", "kex_exchange_identification"];
/// How long a [simultaneous call](SshClient::call_simultaneously) waits for the logins of the others.
const SIMULTANEOUS_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SshError {
    /// The connection failed. The script may have run.
    Unreachable(String),
    /// The script failed, or ssh could not be run.
    Failed(String),
    /// The host has a higher mark than the request.
    Refused,
}

impl fmt::Display for SshError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(why) | Self::Failed(why) => f.write_str(why),
            Self::Refused => f.write_str("another command has resumed, rolled, stopped or discarded the job"),
        }
    }
}

/// Returns a line of shell code that runs a command with exactly these words.
pub fn shell_line<W: AsRef<[u8]>>(words: impl IntoIterator<Item = W>) -> Result<Vec<u8>, SshError> {
    let words: Vec<W> = words.into_iter().collect();
    let line = shlex::bytes::try_join(words.iter().map(AsRef::as_ref));
    line.map(|line| [&line, &b"\n"[..]].concat()).map_err(|e| SshError::Failed(e.to_string()))
}

/// A sequence of calls, which ends at the first failure.
#[derive(Clone)]
pub struct HostScript(Result<Vec<u8>, SshError>);

impl HostScript {
    pub fn empty() -> Self {
        Self(Ok(vec![]))
    }

    pub fn of<W: AsRef<[u8]>>(words: impl IntoIterator<Item = W>) -> Self {
        Self(shell_line(words).map(|line| [line.trim_ascii_end(), b" || exit\n"].concat()))
    }

    pub fn then(self, next: Self) -> Self {
        Self(self.0.and_then(|calls| Ok([calls, next.0?].concat())))
    }

    pub fn call<W: AsRef<[u8]>>(self, words: impl IntoIterator<Item = W>) -> Self {
        self.then(Self::of(words))
    }

    /// Keeps the locks, the traps and the working directory of these calls from the later ones.
    pub fn isolated(self) -> Self {
        Self(self.0.map(|calls| [b"(\n:\n", &calls[..], b") || exit\n"].concat()))
    }

    /// Runs these calls under the host's lock, unless the host has a higher mark.
    pub fn under(self, mark: HostMark) -> Self {
        Self::of(["admit", &mark.to_string()]).then(self).isolated()
    }
}

/// How ssh reaches a job's directory on any host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SshSettings {
    /// The user's options for ssh.
    pub arguments: Vec<OsString>,
    /// The directory to which paths in those options are relative.
    pub working_dir: OsString,
    /// The directory of the job on the hosts.
    pub base: OsString,
}

pub struct SshClient {
    pub settings: SshSettings,
    logins: Semaphore,
    /// Each simultaneous call has a receiver while it logs in.
    simultaneous_logins: watch::Sender<()>,
    /// The labels of the hosts whose shared connection (`ControlMaster`) is dead. ssh would not notice that for hours.
    unshared: RefCell<BTreeSet<String>>,
}

impl SshClient {
    pub fn new(settings: SshSettings) -> Self {
        Self {
            settings,
            logins: Semaphore::new(CONCURRENT_LOGINS),
            simultaneous_logins: watch::Sender::new(()),
            unshared: RefCell::default(),
        }
    }

    /// Runs a script for the job with this id, and returns its replies.
    pub async fn call(
        &self,
        host: &HostEntry,
        id: &str,
        script: HostScript,
    ) -> Result<Vec<String>, SshError> {
        self.open(host, id, script).await?.finish().await
    }

    /// Like [`Self::call`], but concurrent calls of this method run their scripts only when all have logged in.
    ///
    /// Peers that are stopped one after another scale their cluster down, and a restart then needs the last one's disk.
    pub async fn call_simultaneously(
        &self,
        host: &HostEntry,
        id: &str,
        script: HostScript,
    ) -> Result<Vec<String>, SshError> {
        // The script waits for a line. After a lost connection it must not run, because that may be much later.
        let login = self.simultaneous_logins.subscribe();
        let mut session = self.open(host, id, HostScript::of(["read", "-r", "_"]).then(script)).await?;
        drop(login);
        drop(timeout(SIMULTANEOUS_TIMEOUT, self.simultaneous_logins.closed()).await);
        session.send(&b"\n"[..]).await?;
        session.finish().await
    }

    /// A complete shell script that runs these calls for the job with this id.
    pub fn program(&self, id: &str, script: HostScript) -> Result<Vec<u8>, SshError> {
        let enter = HostScript::of([b"enter", self.settings.base.as_bytes(), id.as_bytes()]);
        Ok([FUNCTIONS.as_bytes(), &enter.then(script).0?].concat())
    }

    fn command(&self, host: &HostEntry, options: &[&OsStr]) -> Command {
        let mut command = Command::new("ssh");
        let working_dir = PathBuf::from(&self.settings.working_dir);
        if working_dir.is_dir() {
            command.current_dir(working_dir);
        }
        // The last -F counts.
        command
            .args(&self.settings.arguments)
            .args(options)
            .args(OPTIONS.iter().flat_map(|option| ["-o", option]));
        command.args(host.user.iter().flat_map(|user| ["-l", user]));
        command.args(host.port.iter().flat_map(|port| ["-p".into(), port.to_string()]));
        command.args(["-T", "--", &host.name]).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Logs in, and starts to run the script for the job with this id.
    pub async fn open(&self, host: &HostEntry, id: &str, script: HostScript) -> Result<SshSession, SshError> {
        let script = self.program(id, HostScript::of(["send_heartbeats"]).then(script))?;
        let _login = self.logins.acquire().await;
        if !self.unshared.borrow().contains(&host.label()) {
            let mut login = pin!(self.log_in(host, &[], &script));
            if let Ok(session) = timeout(SHARED_LOGIN_TIMEOUT, &mut login).await {
                return session;
            }
            if !timeout(SHARED_LOGIN_TIMEOUT, self.has_shared_connection(host)).await.unwrap_or(false) {
                return login.await;
            }
            self.unshared.borrow_mut().insert(host.label());
        }
        let config = self
            .unshared_config()
            .map_err(|e| SshError::Failed(format!("cannot write a file for ssh: {e}")))?;
        // The host may accept only the shared connection, for example because a login needs a second factor.
        let session = self.log_in(host, &["-F".as_ref(), config.path().as_os_str()], &script).await;
        session.inspect_err(|_| _ = self.unshared.borrow_mut().remove(&host.label()))
    }

    pub fn has_bypassed_shared_connection(&self) -> bool {
        !self.unshared.borrow().is_empty()
    }

    /// Asks the local processes of `ControlMaster`, for the host and for its jump hosts.
    async fn has_shared_connection(&self, host: &HostEntry) -> bool {
        let config = self
            .command(host, &["-G".as_ref()])
            .output()
            .await
            .map(|output| output.stdout)
            .unwrap_or_default();
        let config = String::from_utf8_lossy(&config);
        let jumps = config
            .lines()
            .filter_map(|line| line.strip_prefix("proxyjump "))
            .flat_map(|list| list.split(','));
        let jumps = jumps.map(|jump| HostEntry { name: format!("ssh://{jump}"), ..HostEntry::default() });
        for host in jumps.chain([host.clone()]) {
            let check = self.command(&host, &["-O", "check"].map(OsStr::new)).output().await;
            if check.is_ok_and(|output| output.status.success()) {
                return true;
            }
        }
        false
    }

    /// The user's configuration without shared connections. Unlike an option, a file also applies to jump hosts.
    fn unshared_config(&self) -> io::Result<NamedTempFile> {
        let included = match &self.settings.arguments[..] {
            [option, file, ..] if option == "-F" => vec![Path::new(&self.settings.working_dir).join(file)],
            _ => vec!["~/.ssh/config".into(), "/etc/ssh/ssh_config".into()],
        };
        let mut config = NamedTempFile::new()?;
        writeln!(config, "ControlPath none")?;
        included
            .iter()
            .try_for_each(|file| writeln!(config, "Include \"{}\"", file.display()))
            .map(|()| config)
    }

    async fn log_in(
        &self,
        host: &HostEntry,
        options: &[&OsStr],
        script: &[u8],
    ) -> Result<SshSession, SshError> {
        let child = self.command(host, options).arg(BOOTSTRAP).spawn();
        let child = child.map_err(|e| SshError::Failed(format!("cannot run ssh: {e}")))?;
        let mut session =
            SshSession::new(child).ok_or_else(|| SshError::Failed("ssh has no pipes".into()))?;
        session.send(&[format!("{}\n", script.len()).as_bytes(), script].concat()[..]).await?;
        if session.next_reply().await?.is_some() {
            session.liveness.has_logged_in = true;
            return Ok(session);
        }
        session.finish().await.map_err(|error| match error {
            SshError::Unreachable(why) => SshError::Unreachable(why + host.port_hint()),
            // A host refuses logins while it boots or is maintained, whatever its process does.
            error => SshError::Unreachable(error.to_string()),
        })?;
        Err(SshError::Failed("the login did not run the command; does the account have a shell?".into()))
    }
}

/// Watches the standard error of ssh, which has the heartbeats of the script.
#[derive(Clone)]
struct SessionLiveness {
    last_error: watch::Receiver<String>,
    /// Until then, the timeouts of ssh apply.
    has_logged_in: bool,
}

impl SessionLiveness {
    async fn in_time<T>(&mut self, step: impl Future<Output = T>) -> Result<T, SshError> {
        let silence = async {
            // Intervals are counted instead of clock time, which also passes while this process is stopped.
            let mut missed = 0;
            while missed < MISSED_HEARTBEATS && self.has_logged_in {
                match timeout(HEARTBEAT, self.last_error.changed()).await {
                    Ok(Ok(())) => missed = 0,
                    Ok(Err(_)) => break,
                    Err(_) => missed += 1,
                }
            }
            if missed < MISSED_HEARTBEATS {
                std::future::pending().await
            }
        };
        let limit = tokio::select! {
            biased;
            done = timeout(HOST_TIMEOUT, step) => match done {
                Ok(done) => return Ok(done),
                Err(_) => HOST_TIMEOUT,
            },
            () = silence => HEARTBEAT * MISSED_HEARTBEATS,
        };
        Err(SshError::Unreachable(format!("the host has not answered for {} s", limit.as_secs())))
    }
}

/// Every method fails if the heartbeats stop, or if the host makes no progress for [`HOST_TIMEOUT`].
pub struct SshSession {
    child: Child,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
    liveness: SessionLiveness,
    _stderr_reader: JoinSet<()>,
}

impl SshSession {
    fn new(mut child: Child) -> Option<Self> {
        let (input, output) = (child.stdin.take(), BufReader::new(child.stdout.take()?));
        let (errors, last_error) = watch::channel(String::new());
        let mut reader = JoinSet::new();
        reader.spawn_local(keep_last_line(child.stderr.take()?, errors));
        let liveness = SessionLiveness { last_error, has_logged_in: false };
        Some(Self { child, input, output, liveness, _stderr_reader: reader })
    }

    /// For a caller that reads and writes concurrently, and has its own timeout.
    pub fn pipes(&mut self) -> Option<(&mut ChildStdin, &mut BufReader<ChildStdout>)> {
        Some((self.input.as_mut()?, &mut self.output))
    }

    /// Sends input to the script. I/O errors are left to [`Self::finish`], which has a better explanation.
    pub async fn send(&mut self, mut bytes: impl AsyncRead + Unpin) -> Result<(), SshError> {
        let Some(input) = &mut self.input else { return Ok(()) };
        loop {
            let mut chunk = (&mut bytes).take(SEND_BYTES);
            let Ok(1..) = self.liveness.in_time(tokio::io::copy(&mut chunk, input)).await? else {
                return Ok(());
            };
        }
    }

    pub fn close_input(&mut self) {
        self.input = None;
    }

    pub async fn next_reply(&mut self) -> Result<Option<String>, SshError> {
        self.liveness.in_time(next_reply(&mut self.output)).await
    }

    /// Reads the raw bytes that a reply has announced. Returns 0 if the connection has ended.
    pub async fn read(&mut self, buffer: &mut [u8]) -> Result<usize, SshError> {
        Ok(self.liveness.in_time(self.output.read(buffer)).await?.unwrap_or(0))
    }

    /// Closes the input, waits for the script, and returns its remaining replies.
    pub async fn finish(self) -> Result<Vec<String>, SshError> {
        self.liveness.clone().in_time(self.wait_for_exit()).await?
    }

    async fn wait_for_exit(self) -> Result<Vec<String>, SshError> {
        let Self { mut child, input, mut output, liveness, _stderr_reader } = self;
        let mut last_error = liveness.last_error;
        drop(input);
        let mut replies = vec![];
        while let Some(reply) = next_reply(&mut output).await {
            replies.extend((replies.len() < MAX_REPLIES).then_some(reply));
        }
        let status = child.wait().await.map_err(|e| SshError::Failed(format!("cannot wait for ssh: {e}")))?;
        if status.success() {
            return Ok(replies);
        } else if status.code() == Some(REFUSED) && liveness.has_logged_in {
            return Err(SshError::Refused);
        }
        drop(timeout(STDERR_TIMEOUT, last_error.wait_for(|_| false)).await);
        let why = Some(last_error.borrow().clone()).filter(|why| !why.is_empty());
        let why = why.unwrap_or_else(|| format!("ssh exited with {status}"));
        Err(if matches!(status.code(), None | Some(255)) {
            SshError::Unreachable(why)
        } else {
            SshError::Failed(why)
        })
    }
}

async fn next_line(reader: &mut BufReader<impl AsyncRead + Unpin>) -> Option<String> {
    let mut line = vec![];
    let length = reader.take(MAX_REPLY_BYTES).read_until(b'\n', &mut line).await.ok()?;
    // A lost connection can cut a line short, and a part of a number would be misread.
    let is_whole = line.ends_with(b"\n") || length as u64 == MAX_REPLY_BYTES;
    is_whole.then(|| String::from_utf8_lossy(&line).trim().to_owned())
}

/// Skips whatever login scripts print. Replies may contain the token, so they must never be shown.
async fn next_reply(output: &mut BufReader<ChildStdout>) -> Option<String> {
    loop {
        if let Some(reply) = next_line(output).await?.strip_prefix("standin-run ") {
            return Some(reply.to_owned());
        }
    }
}

/// ssh and the script both state the cause of a failure last, after any banners and warnings.
async fn keep_last_line(stderr: ChildStderr, last: watch::Sender<String>) {
    let mut stderr = BufReader::new(stderr);
    while let Some(line) = next_line(&mut stderr).await {
        // An empty line is a heartbeat, which only wakes the receivers.
        last.send_modify(|last| {
            if last.is_empty() || !(line.is_empty() || JUMP_ECHOES.iter().any(|echo| line.contains(echo))) {
                *last = line;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn no_step_waits_forever_for_a_host_that_hangs() {
        let steps = async {
            let mut command = Command::new("sleep");
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
            let mut session = SshSession::new(command.arg("60").spawn().unwrap()).unwrap();
            assert!(session.send(tokio::io::repeat(0)).await.is_err());
            session.liveness.has_logged_in = true;
            let started = tokio::time::Instant::now();
            assert!(session.next_reply().await.is_err());
            assert!(session.read(&mut [0]).await.is_err());
            assert!(matches!(session.finish().await, Err(SshError::Unreachable(_))));
            assert_eq!(started.elapsed().as_secs(), 30);
        };
        tokio::task::LocalSet::new().run_until(steps).await;
    }
}
