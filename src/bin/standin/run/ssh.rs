//! Calls the functions of `host.sh`, `files.sh` and `carry.sh` on a host, through the system's `ssh`.

use std::ffi::OsString;
use std::fmt;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::hosts::HostEntry;

pub(super) const FUNCTIONS: &str =
    concat!(include_str!("host.sh"), include_str!("files.sh"), include_str!("carry.sh"));

/// The remote command. It reads the script from its input, preceded by its length, and leaves the rest of the input to
/// that script. It is constant, so it contains no secret, and every login shell parses it in the same way.
/// `dd` reads single bytes, because it counts a short read as a whole block.
const BOOTSTRAP: &str = r#"exec sh -c 'read -r n && eval "$(dd ibs=1 count="$n" 2>/dev/null)"'"#;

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
const MAX_REPLIES: usize = 64;
/// A shared connection (`ControlPersist`) can keep the standard error of ssh open after it has exited.
const STDERR_TIMEOUT: Duration = Duration::from_secs(1);
/// A host can keep its connection alive and still hang, for example on a network file system.
const HOST_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a [simultaneous call](SshClient::call_simultaneously) waits for the logins of the others.
const SIMULTANEOUS_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SshError {
    /// The connection failed. The script may have run.
    Unreachable(String),
    /// The script failed, or ssh could not be run.
    Failed(String),
}

impl fmt::Display for SshError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Unreachable(why) | Self::Failed(why)) = self;
        f.write_str(why)
    }
}

/// Returns a line of shell code that runs a command with exactly these words.
pub fn shell_line<W: AsRef<[u8]>>(words: impl IntoIterator<Item = W>) -> Result<Vec<u8>, SshError> {
    let words: Vec<W> = words.into_iter().collect();
    let line = shlex::bytes::try_join(words.iter().map(AsRef::as_ref));
    line.map(|line| [&line, &b"\n"[..]].concat()).map_err(|e| SshError::Failed(e.to_string()))
}

pub struct SshClient {
    /// The user's options for ssh.
    arguments: Vec<OsString>,
    /// The directory of the job on the hosts.
    base: Vec<u8>,
    logins: Semaphore,
    /// Each simultaneous call has a receiver while it logs in.
    simultaneous_logins: watch::Sender<()>,
}

impl SshClient {
    pub fn new(arguments: Vec<OsString>, base: Vec<u8>) -> Self {
        Self {
            arguments,
            base,
            logins: Semaphore::new(CONCURRENT_LOGINS),
            simultaneous_logins: watch::Sender::new(()),
        }
    }

    /// Runs one function for the job with this id, and returns its replies.
    pub async fn call(&self, host: &HostEntry, id: &str, words: &[&str]) -> Result<Vec<String>, SshError> {
        self.open(host, id, &shell_line(words)?).await?.finish().await
    }

    /// Like [`Self::call`], but concurrent calls of this method run their functions only when all have logged in.
    ///
    /// Peers that are stopped one after another scale their cluster down, and a restart then needs the last one's disk.
    pub async fn call_simultaneously(
        &self,
        host: &HostEntry,
        id: &str,
        words: &[&str],
    ) -> Result<Vec<String>, SshError> {
        // The script waits for a line. After a lost connection it must not run, because that may be much later.
        let (calls, login) = (
            [b"read -r _ || exit\n", &shell_line(words)?[..]].concat(),
            self.simultaneous_logins.subscribe(),
        );
        let mut session = self.open(host, id, &calls).await?;
        drop(login);
        drop(timeout(SIMULTANEOUS_TIMEOUT, self.simultaneous_logins.closed()).await);
        session.send(&b"\n"[..]).await?;
        session.finish().await
    }

    /// Logs in, and starts to run `calls` for the job with this id.
    pub async fn open(&self, host: &HostEntry, id: &str, calls: &[u8]) -> Result<SshSession, SshError> {
        let enter = shell_line([b"enter", &self.base[..], id.as_bytes()])?;
        let script = [FUNCTIONS.as_bytes(), &enter, calls].concat();
        let mut command = Command::new("ssh");
        command.args(&self.arguments).args(OPTIONS.iter().flat_map(|option| ["-o", option]));
        command.args(host.user.iter().flat_map(|user| ["-l", user]));
        command.args(host.port.iter().flat_map(|port| ["-p".into(), port.to_string()]));
        command.args(["-T", "--", &host.name, BOOTSTRAP]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let _login = self.logins.acquire().await;
        let child = command.spawn().map_err(|e| SshError::Failed(format!("cannot run ssh: {e}")))?;
        let mut session =
            SshSession::new(child).ok_or_else(|| SshError::Failed("ssh has no pipes".into()))?;
        session.send(&[format!("{}\n", script.len()).as_bytes(), &script].concat()[..]).await?;
        if session.next_reply().await?.is_some() {
            return Ok(session);
        }
        session.finish().await.map_err(|error| match error {
            SshError::Unreachable(why) => SshError::Unreachable(why + host.port_hint()),
            // A host refuses logins while it boots or is maintained, whatever its process does.
            SshError::Failed(why) => SshError::Unreachable(why),
        })?;
        Err(SshError::Failed("the login did not run the command; does the account have a shell?".into()))
    }
}

async fn in_time<T>(step: impl Future<Output = T>) -> Result<T, SshError> {
    let late =
        |_| SshError::Unreachable(format!("the host has not answered for {} s", HOST_TIMEOUT.as_secs()));
    timeout(HOST_TIMEOUT, step).await.map_err(late)
}

/// Every method fails if the host makes no progress for [`HOST_TIMEOUT`].
pub struct SshSession {
    child: Child,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
    last_error: watch::Receiver<String>,
    _stderr_reader: JoinSet<()>,
}

impl SshSession {
    fn new(mut child: Child) -> Option<Self> {
        let (input, output) = (child.stdin.take(), BufReader::new(child.stdout.take()?));
        let (errors, last_error) = watch::channel(String::new());
        let mut reader = JoinSet::new();
        reader.spawn_local(keep_last_line(child.stderr.take()?, errors));
        Some(Self { child, input, output, last_error, _stderr_reader: reader })
    }

    /// Sends input to the script. I/O errors are left to [`Self::finish`], which has a better explanation.
    pub async fn send(&mut self, mut bytes: impl AsyncRead + Unpin) -> Result<(), SshError> {
        let Some(input) = &mut self.input else { return Ok(()) };
        loop {
            let mut chunk = (&mut bytes).take(SEND_BYTES);
            let Ok(1..) = in_time(tokio::io::copy(&mut chunk, input)).await? else { return Ok(()) };
        }
    }

    pub fn close_input(&mut self) {
        self.input = None;
    }

    pub async fn next_reply(&mut self) -> Result<Option<String>, SshError> {
        in_time(next_reply(&mut self.output)).await
    }

    /// Reads the raw bytes that a reply has announced. Returns 0 if the connection has ended.
    pub async fn read(&mut self, buffer: &mut [u8]) -> Result<usize, SshError> {
        Ok(in_time(self.output.read(buffer)).await?.unwrap_or(0))
    }

    /// Closes the input, waits for the script, and returns its remaining replies.
    pub async fn finish(self) -> Result<Vec<String>, SshError> {
        in_time(self.wait_for_exit()).await?
    }

    async fn wait_for_exit(self) -> Result<Vec<String>, SshError> {
        let Self { mut child, input, mut output, mut last_error, _stderr_reader } = self;
        drop(input);
        let mut replies = vec![];
        while let Some(reply) = next_reply(&mut output).await {
            replies.extend((replies.len() < MAX_REPLIES).then_some(reply));
        }
        let status = child.wait().await.map_err(|e| SshError::Failed(format!("cannot wait for ssh: {e}")))?;
        if status.success() {
            return Ok(replies);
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
        if !line.is_empty() {
            last.send_replace(line);
        }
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
            assert!(session.next_reply().await.is_err());
            assert!(session.read(&mut [0]).await.is_err());
            assert!(matches!(session.finish().await, Err(SshError::Unreachable(_))));
        };
        tokio::task::LocalSet::new().run_until(steps).await;
    }
}
