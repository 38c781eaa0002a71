//! The local launcher with faults. The supervisor sees only the exits that no fault has caused.

use std::cell::Cell;
use std::net::SocketAddr;

use rustix::process::Signal;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::plan::{ChaosFault, FaultKind};
use crate::run::driver::ProcessLauncher;
use crate::run::local::{LocalLauncher, node_id};
use crate::run::supervisor::{ProcessExit, RunEvent};
use crate::run::{read_bounded, remove_tree};

/// How a process that a fault has killed returns.
#[derive(Clone, Copy)]
struct Return {
    at: Instant,
    is_empty: bool,
}

#[derive(Default)]
struct FaultSlot {
    planned_return: Cell<Option<Return>>,
    /// Set when the supervisor stops the process.
    is_stopped: watch::Sender<bool>,
    has_exited: Cell<bool>,
}

pub struct FaultyLauncher {
    pub local: LocalLauncher,
    slots: Vec<FaultSlot>,
    /// The first exit that is a failure of the program.
    failure: watch::Sender<Option<String>>,
}

impl FaultyLauncher {
    pub fn new(local: LocalLauncher) -> Self {
        let slots = local.client_addresses().iter().map(|_| FaultSlot::default()).collect();
        Self { local, slots, failure: watch::Sender::default() }
    }

    /// Completes when the fault has ended.
    pub async fn inject(&self, ChaosFault { kind, slots, outage }: ChaosFault) {
        let planned = Return { at: Instant::now() + outage, is_empty: kind == FaultKind::Replace };
        for slot in &slots {
            if kind == FaultKind::Freeze {
                self.local.signal(*slot, Signal::STOP);
            } else {
                self.slots[*slot].planned_return.set(Some(planned));
                self.local.signal(*slot, Signal::KILL);
            }
        }
        sleep(outage).await;
        slots.iter().for_each(|slot| self.local.signal(*slot, Signal::CONT));
    }

    pub fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    pub async fn until_failure(&self) {
        drop(self.failure.subscribe().wait_for(Option::is_some).await);
    }

    /// Fails if a peer keeps its data where no fault would destroy it.
    pub async fn check_data_dirs(&self) -> Result<(), String> {
        for slot in 0..self.slots.len() {
            if !self.local.has_peer(slot).await && !self.is_ending() {
                return Err(format!("{} does not use the data directory in STANDIN_DATA_DIR", node_id(slot)));
            }
        }
        Ok(())
    }

    /// Whether a process of a job is running, but has not started its peer.
    pub fn is_starting(&self, slot: usize) -> bool {
        !self.slots[slot].has_exited.get() && !self.local.record_file(slot).exists()
    }

    /// Why an exit that no fault has caused is a failure, if it is one.
    fn judge(&self, slot: usize, exit: &ProcessExit) -> Option<String> {
        let (node, has_returned) =
            (node_id(slot), matches!(exit, ProcessExit::Returned | ProcessExit::Unconfirmed));
        if !(exit.is_success() || *exit == ProcessExit::Incomplete || has_returned) {
            Some(format!("{node} {exit}"))
        } else {
            (!self.is_job())
                .then(|| format!("{node} has exited; a program without a job must run until it is stopped"))
        }
    }

    /// Whether the program is a job, which ends by itself.
    pub fn is_job(&self) -> bool {
        self.records().next().is_some()
    }

    /// Whether the job has begun to end, after which the cluster is not expected to be healthy.
    pub fn is_ending(&self) -> bool {
        self.slots.iter().any(|slot| slot.has_exited.get())
            || self.records().any(|record| record.trim_ascii() != b"running")
    }

    fn records(&self) -> impl Iterator<Item = Vec<u8>> {
        (0..self.slots.len()).filter_map(|slot| read_bounded(&self.local.record_file(slot)).ok())
    }
}

impl ProcessLauncher for FaultyLauncher {
    async fn run(&self, slot: usize, events: &mpsc::Sender<RunEvent>) -> ProcessExit {
        let FaultSlot { planned_return, is_stopped, has_exited } = &self.slots[slot];
        loop {
            let exit = self.local.run(slot, events).await;
            let Some(Return { at, is_empty }) = planned_return.take() else {
                has_exited.set(true);
                if let Some(why) = self.judge(slot, &exit).filter(|_| !*is_stopped.borrow()) {
                    self.failure.send_modify(|first| _ = first.get_or_insert(why));
                    // The supervisor would announce a restart.
                    drop(is_stopped.subscribe().wait_for(|is_stopped| *is_stopped).await);
                }
                return exit;
            };
            if timeout_at(at, is_stopped.subscribe().wait_for(|is_stopped| *is_stopped)).await.is_ok() {
                return exit;
            }
            if is_empty {
                remove_tree(&self.local.data_dir(slot));
            }
        }
    }

    async fn stop(&self, slot: usize, is_forced: bool) {
        self.slots[slot].is_stopped.send_replace(true);
        self.local.stop(slot, is_forced).await;
        self.local.signal(slot, Signal::CONT);
    }

    async fn has_peer(&self, slot: usize) -> bool {
        self.local.has_peer(slot).await
    }

    fn client_addresses(&self) -> Vec<SocketAddr> {
        self.local.client_addresses()
    }
}
