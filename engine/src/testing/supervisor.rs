//! Runs a program on the machines of a simulated cluster, and starts it again in each new process.
//!
//! The tests of earlier releases use this module too, so it must stay compatible with them.

use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, sleep};

use crate::error::Failure;
use crate::id::NodeId;
use crate::peer::{Peer, Status};
use crate::task::Process;
use crate::testing::{Cluster, IdenticalMachines};

/// Machines that a [`Supervisor`] can manage.
pub trait SimulatedMachines {
    /// Returns a machine's peer and process, once the peer has started.
    fn running(&self, at: usize) -> Option<(Peer, Process)>;
    fn kill(&mut self, at: usize);
}

impl SimulatedMachines for Cluster {
    fn running(&self, at: usize) -> Option<(Peer, Process)> {
        Some((self.peer(at).clone(), self.process(at)))
    }

    fn kill(&mut self, at: usize) {
        self.kill(at);
    }
}

impl SimulatedMachines for IdenticalMachines {
    fn running(&self, at: usize) -> Option<(Peer, Process)> {
        self.peer(at).zip(self.process(at))
    }

    fn kill(&mut self, at: usize) {
        self.kill(at);
    }
}

/// Runs a program's `main`, which returns `T`, on a simulated [`Cluster`] or on [`IdenticalMachines`].
///
/// A machine is *supervised* from the start of its `main` until the caller kills it or collects its outcome. The caller
/// decides when to poll, which outcomes are acceptable, and when a machine returns. The supervisor has no task or
/// randomness of its own, so it does not affect what a seed does.
#[doc(hidden)]
pub struct Supervisor<T, M = Cluster> {
    /// The machines. Use it for faults that a process survives, such as partitions and pauses.
    pub cluster: M,
    program: Box<dyn Fn(usize, Peer) -> BoxFuture<'static, T> + Send + Sync>,
    mains: Vec<Option<JoinHandle<T>>>,
}

impl<T: Send + 'static, M: SimulatedMachines> Supervisor<T, M> {
    /// Starts no `main` yet. `program` creates one from a machine's index and its peer.
    pub fn new<F: Future<Output = T> + Send + 'static>(
        cluster: M,
        program: impl Fn(usize, Peer) -> F + Send + Sync + 'static,
    ) -> Self {
        Self { cluster, program: Box::new(move |at, peer| Box::pin(program(at, peer))), mains: vec![] }
    }

    /// Returns a machine's peer and process, once the peer has started. In a [`Cluster`], it must not have been killed.
    pub fn running(&self, at: usize) -> Option<(Peer, Process)> {
        self.cluster.running(at)
    }

    /// Starts `main` in a process that is already running, for example after [`Cluster::add`].
    pub fn start_main(&mut self, at: usize) {
        self.mains.resize_with(self.mains.len().max(at + 1), || None);
        self.mains[at] = self.running(at).map(|(peer, process)| process.spawn((self.program)(at, peer)));
    }

    /// Kills a machine's peer if it is running, and discards the outcome of its `main`.
    pub fn kill(&mut self, at: usize) {
        drop(self.mains.get_mut(at).and_then(Option::take));
        self.cluster.kill(at);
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

    /// Waits for a machine's `main` to end, and leaves its peer running. Returns `None` if it is not supervised.
    pub async fn outcome(&mut self, at: usize) -> Option<Result<T, JoinError>> {
        Some(self.mains.get_mut(at)?.take()?.await)
    }
}

impl<T: Send + 'static> Supervisor<T> {
    /// Like [`Supervisor::new`], but starts `main` on every running machine.
    pub fn start<F: Future<Output = T> + Send + 'static>(
        cluster: Cluster,
        program: impl Fn(usize, Peer) -> F + Send + Sync + 'static,
    ) -> Self {
        let running = Vec::from_iter(cluster.peers().map(|peer| cluster.index(peer.node_id())));
        let mut supervisor = Self::new(cluster, program);
        running.into_iter().for_each(|at| supervisor.start_main(at));
        supervisor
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

    /// Returns whether a supervised machine's process was killed by something else, such as one of its own tasks.
    pub fn has_crashed(&self, at: usize) -> bool {
        self.is_supervised(at) && self.cluster.process(at).is_killed()
    }
}

#[cfg_attr(not(feature = "canary"), allow(dead_code, reason = "only the chaos campaigns use it"))]
impl<T: Send + 'static> Supervisor<T, IdenticalMachines> {
    /// Kills a machine's process if it has one, and starts a new one. Start `main` once it has joined.
    pub async fn boot(&mut self, at: usize, node: Option<NodeId>) -> Result<(), Failure> {
        self.kill(at);
        self.cluster.start(at, node).await
    }

    /// Lets one interval pass, and checks the invariants. Returns false instead once the time `until` has come.
    pub async fn poll(&mut self, interval: Duration, until: Instant) -> Result<bool, Failure> {
        let left = until - Instant::now();
        if !left.is_zero() {
            sleep(interval.min(left)).await;
            self.cluster.check()?;
        }
        Ok(!left.is_zero())
    }

    /// Returns the status of a machine's peer, once that has started.
    pub fn status(&self, at: usize) -> Option<Status> {
        Some(self.cluster.peer(at)?.status())
    }

    /// Like [`Supervisor::status`], but fails if the peer could not start.
    pub fn inspect(&self, at: usize) -> Result<Option<Status>, Failure> {
        match self.cluster.error(at) {
            Some(why) => Err(format!("every_machine_joins: machine {at}: {why}").into()),
            None => Ok(self.status(at)),
        }
    }
}
