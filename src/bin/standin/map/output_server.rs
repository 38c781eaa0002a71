//! Gives `standin map-records` the stored output of tasks, through a socket of the job's process on the same host.
//!
//! That output is spread over the hosts, and only a running cluster can read it. The job therefore stays open until a
//! launcher has received all of it.
//!
//! The launcher follows one host, which sends the results that the launcher lacks. Large output is a stored value,
//! which that host's process reads from the cluster and passes on in pieces. After the last task, every process waits
//! until a launcher's next connection reports all such output as received. The process that gets this report ends the
//! job.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::job::{Job, JobError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::sleep;

use super::WORK_DIR;
use super::delivery::TaskBitmap;
use super::records::ResultRecord;
use super::result::StoredOutput;

const SOCKET: &str = "output";
/// A process that is silent for this long may be cut off from its peers, so the launcher should try another.
const PIECE_TIMEOUT: Duration = Duration::from_secs(60);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Both ends are the same executable.
#[derive(Serialize, Deserialize)]
pub enum OutputRequest {
    /// The reply consists of [`ResultRecord::Piece`], and then [`ResultRecord::End`].
    Read { index: u32, stored: StoredOutput, offset: u64 },
    /// The bitmap of the tasks whose output a launcher has.
    Received(ByteBuf),
}

/// The address of a socket has about 100 bytes, so it names the directory by a descriptor.
fn with_address<T>(data_dir: &Path, operation: impl FnOnce(&str) -> io::Result<T>) -> io::Result<T> {
    let dir = File::open(data_dir.join(WORK_DIR))?;
    operation(&format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()))
}

impl OutputRequest {
    /// Returns the connection, from which the reply can be read.
    pub fn send(&self, data_dir: &Path) -> io::Result<std::os::unix::net::UnixStream> {
        let mut socket = with_address(data_dir, |path| std::os::unix::net::UnixStream::connect(path))?;
        socket.set_read_timeout(Some(PIECE_TIMEOUT))?;
        socket.set_write_timeout(Some(PIECE_TIMEOUT))?;
        socket.write_all(&rmp_serde::to_vec(self).map_err(io::Error::other)?)?;
        socket.shutdown(std::net::Shutdown::Write).map(|()| socket)
    }
}

pub struct OutputServer {
    /// A job without stored output does not need it.
    listener: io::Result<UnixListener>,
    /// The tasks that have stored output.
    offered: RefCell<Vec<u32>>,
    /// Those among them whose output no longer exists.
    lost: RefCell<BTreeSet<u32>>,
    received: watch::Sender<TaskBitmap>,
}

impl OutputServer {
    pub fn bind(data_dir: &Path) -> Self {
        drop(fs::remove_file(data_dir.join(WORK_DIR).join(SOCKET)));
        let (offered, lost, received) = Default::default();
        Self { listener: with_address(data_dir, |path| UnixListener::bind(path)), offered, lost, received }
    }

    pub fn offer(&self, index: u32) -> Result<(), String> {
        self.offered.borrow_mut().push(index);
        self.listener.as_ref().map(drop).map_err(|e| {
            format!("cannot send large output, because no socket can be created: {e}. Choose another --dir")
        })
    }

    pub fn has_offers(&self) -> bool {
        !self.offered.borrow().is_empty()
    }

    /// Waits until one launcher has all output that still exists. Returns the tasks whose output does not.
    pub async fn until_received(&self) -> Vec<u32> {
        let lacking = |received: &TaskBitmap| {
            Vec::from_iter(self.offered.borrow().iter().copied().filter(|index| !received.contains(*index)))
        };
        let is_complete =
            |received: &TaskBitmap| lacking(received).iter().all(|it| self.lost.borrow().contains(it));
        self.received.subscribe().wait_for(is_complete).await.map(|it| lacking(&it)).unwrap_or_default()
    }

    pub async fn serve<Never>(&self, job: &Job) -> Never {
        let Ok(listener) = &self.listener else { return std::future::pending().await };
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((socket, _)) => connections.push(self.answer(socket, job)),
                    Err(_) => sleep(ACCEPT_PAUSE).await,
                },
                // After an error, the launcher asks again, and continues where it was.
                Some(_) = connections.next() => {}
            }
        }
    }

    async fn answer(&self, mut socket: UnixStream, job: &Job) -> io::Result<()> {
        let mut request = vec![];
        socket.read_to_end(&mut request).await?;
        let (index, stored, mut offset) = match rmp_serde::from_slice(&request).map_err(io::Error::other)? {
            OutputRequest::Read { index, stored, offset } => (index, stored, offset),
            OutputRequest::Received(bitmap) => {
                self.received.send_replace(TaskBitmap(bitmap.into_vec()));
                return Ok(());
            }
        };
        while offset < stored.bytes() {
            let bytes = match stored.read_piece(job, offset).await {
                Ok(bytes) => bytes,
                Err(JobError::Stage(_)) => {
                    self.lost.borrow_mut().insert(index);
                    break;
                }
                Err(error) => return Err(io::Error::other(error.to_string())),
            };
            let start = offset;
            offset += bytes.len() as u64;
            for part in (ResultRecord::Piece { index, offset: start, bytes }).encode()? {
                socket.write_all(&part).await?;
            }
        }
        socket.write_all(&ResultRecord::End.encode()?.concat()).await
    }
}
