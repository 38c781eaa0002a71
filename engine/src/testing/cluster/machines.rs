//! What only the machines of a simulated cluster offer: their processes and clocks, and second processes of a node.

use std::sync::Arc;

use super::{Cluster, Ghost, PATIENCE, SimulatedMachine};
use crate::error::Failure;
use crate::peer::Peer;
use crate::task::Process;
use crate::testing::world::{SimClock, World};

impl Cluster {
    fn machine(&self, at: usize) -> &SimulatedMachine {
        self.seats[at].machine.as_ref().expect("only a simulated peer has this: use `Cluster::simulated`")
    }

    /// Starts a second process with the node id of a running simulated peer, on another host and with an empty disk.
    /// The original keeps running. This simulates an operator error, or a machine that was wrongly presumed dead.
    ///
    /// # Errors
    /// Fails if the new process does not start.
    pub async fn usurp(&mut self, at: usize) -> Result<(), Failure> {
        let seat = &mut self.seats[at];
        if let (Some(peer), Some(machine)) = (seat.peer.take(), seat.machine.take()) {
            self.ghosts.push(Ghost { peer, machine, dir: seat.dir.clone() });
        }
        seat.host = self.more_hosts;
        self.more_hosts += 1;
        self.replace_unjoined(at).await
    }

    /// Returns the ghosts: the original processes that keep running after being [usurped](Cluster::usurp).
    pub fn ghosts(&self) -> impl Iterator<Item = (&Peer, &Process)> {
        self.ghosts.iter().map(|ghost| (&ghost.peer, &ghost.machine.process))
    }

    /// Returns whether any running peer knows of a newer incarnation that has permanently replaced `process`.
    pub fn is_superseded(&self, process: &Peer) -> bool {
        let newest = |peer: &Peer| peer.status().members.get(process.node_id()).map(|m| m.incarnation);
        let mine = process.status().incarnation;
        mine.is_some() && self.peers().filter_map(newest).max() > mine
    }

    /// Kills the ghosts that have not been superseded, so that their waiting replacements can join.
    pub fn end_rightful_ghosts(&mut self) {
        let (superseded, rightful) =
            std::mem::take(&mut self.ghosts).into_iter().partition(|ghost| self.is_superseded(&ghost.peer));
        self.ghosts = rightful;
        self.end_ghosts();
        self.ghosts = superseded;
    }

    /// Kills all ghosts.
    pub fn end_ghosts(&mut self) {
        for Ghost { peer, machine, dir } in std::mem::take(&mut self.ghosts) {
            self.end(&peer, Some(&machine), &dir);
        }
    }

    /// Makes a simulated peer propose a no-op log entry in the background, and ignores the result.
    pub fn write_nothing(&self, at: usize) {
        let shared = self.peer(at).shared.clone();
        let nothing = crate::protocol::command::Command::DropHolders { items: vec![] };
        drop(self.process(at).spawn(async move { drop(shared.rpc.propose(nothing, PATIENCE).await) }));
    }

    /// Returns the IP address of the host that a simulated peer runs on.
    pub fn host(&self, at: usize) -> std::net::IpAddr {
        World::host(self.seats[at].host)
    }

    /// Returns a simulated peer's process. Use it to freeze the peer, or to spawn tasks that die with it.
    ///
    /// # Panics
    /// Panics if the peer is not simulated or was never started.
    pub fn process(&self, at: usize) -> Process {
        self.machine(at).process.clone()
    }

    /// Returns a simulated peer's clock.
    ///
    /// # Panics
    /// Panics if the peer is not simulated or was never started.
    pub fn clock(&self, at: usize) -> Arc<SimClock> {
        self.machine(at).clock.clone()
    }
}
