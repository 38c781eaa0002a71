//! Runs a program on the machines of a simulated cluster, and starts it again in each new process.

use futures_util::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle};

use crate::error::Failure;
use crate::peer::Peer;
use crate::testing::Cluster;

/// Runs a program's `main`, which returns `T`, in the processes of a simulated [`Cluster`].
///
/// A machine is *supervised* from the start of its `main` until the caller kills it or collects its outcome. The caller
/// decides when to poll, which outcomes are acceptable, and when a machine returns. The supervisor has no task, timer
/// or randomness of its own, so it does not affect what a seed does.
pub struct Supervisor<T> {
    /// The machines. Use it for faults that a process survives, such as partitions and pauses.
    pub cluster: Cluster,
    program: Box<dyn Fn(usize, Peer) -> BoxFuture<'static, T> + Send + Sync>,
    mains: Vec<Option<JoinHandle<T>>>,
}

impl<T: Send + 'static> Supervisor<T> {
    /// Starts `main` on every running machine. `program` creates it from the machine's index and its peer.
    pub fn start<F: Future<Output = T> + Send + 'static>(
        cluster: Cluster,
        program: impl Fn(usize, Peer) -> F + Send + Sync + 'static,
    ) -> Self {
        let running = Vec::from_iter(cluster.peers().map(|peer| cluster.index(peer.node_id())));
        let mut supervisor =
            Self { cluster, program: Box::new(move |at, peer| Box::pin(program(at, peer))), mains: vec![] };
        running.into_iter().for_each(|at| supervisor.start_main(at));
        supervisor
    }

    /// Starts `main` in a process that is already running, for example after [`Cluster::add`].
    pub fn start_main(&mut self, at: usize) {
        let main = (self.program)(at, self.cluster.peer(at).clone());
        self.mains.resize_with(self.mains.len().max(at + 1), || None);
        self.mains[at] = Some(self.cluster.process(at).spawn(main));
    }

    /// Kills a machine's peer if it is running, and discards the outcome of its `main`.
    pub fn kill(&mut self, at: usize) {
        drop(self.mains.get_mut(at).and_then(Option::take));
        self.cluster.kill(at);
    }

    /// Kills a machine's peer if it is running, and starts a new peer and `main` on the same disk.
    pub async fn restart(&mut self, at: usize) -> Result<(), Failure> {
        self.kill(at);
        self.cluster.restart_unjoined(at).await.map(|()| self.start_main(at))
    }

    /// Kills a machine's peer if it is running, and starts a new peer and `main` on an empty disk.
    pub async fn replace(&mut self, at: usize) -> Result<(), Failure> {
        self.kill(at);
        self.cluster.replace_unjoined(at).await.map(|()| self.start_main(at))
    }

    /// Returns the supervised machines in ascending order.
    pub fn supervised(&self) -> Vec<usize> {
        (0..self.mains.len()).filter(|at| self.is_supervised(*at)).collect()
    }

    /// Returns whether a machine's `main` is running, or has an outcome to collect.
    pub fn is_supervised(&self, at: usize) -> bool {
        matches!(self.mains.get(at), Some(Some(_)))
    }

    /// Returns whether a supervised machine's `main` has returned, has panicked, or was aborted by a crash.
    pub fn has_ended(&self, at: usize) -> bool {
        matches!(self.mains.get(at), Some(Some(main)) if main.is_finished())
    }

    /// Returns whether a supervised machine's process was killed by something else, such as one of its own tasks.
    pub fn has_crashed(&self, at: usize) -> bool {
        self.is_supervised(at) && self.cluster.process(at).is_killed()
    }

    /// Waits for a machine's `main` to end, and leaves its peer running. Returns `None` if it is not supervised.
    pub async fn outcome(&mut self, at: usize) -> Option<Result<T, JoinError>> {
        Some(self.mains.get_mut(at)?.take()?.await)
    }
}
