//! What all parts of one peer share.

use futures_util::FutureExt;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use tokio::runtime::Runtime;

use crate::actor::{Gate, Kinds, Resources};
use crate::checkpoint::Checkpoints;
use crate::clock::Mono;
#[cfg(feature = "http")]
use crate::http::HttpServer;
use crate::id::Incarnation;
use crate::identity::Identity;
use crate::limits::{HUNG_DISK, SHUTDOWN_LINGER};
use crate::peer::access::ClientPort;
use crate::peer::calls::Calls;
use crate::peer::hosting::Hosting;
use crate::peer::hosting::actor_watchers::ActorWatchers;
use crate::peer::job_host::ProgressProvider;
use crate::peer::job_host::ValueReservations;
use crate::peer::leader::Leader;
use crate::peer::leader::linearizable_read::LinearizableReads;
use crate::peer::local::LocalRegistry;
use crate::peer::membership::closing::Leavers;
use crate::peer::membership::contacts::Contacts;
use crate::peer::membership::joining::JoinState;
use crate::peer::membership::needed_copies::DepartureChecks;
use crate::peer::membership::stale_disk::OwnDisk;
use crate::peer::own_process::disk_health::DiskHealth;
use crate::peer::own_process::downtime::Downtime;
use crate::peer::own_process::{OwnProcess, Phase};
use crate::peer::reliable::dropped_sessions::Dropped;
use crate::peer::report::CachedReport;
use crate::peer::rpc::client::RpcClient;
use crate::peer::savepoints::PeerSavepoints;
use crate::protocol::command::ClusterSettings;
use crate::protocol::event::Event;
use crate::protocol::lease::{PeerInput, PeerLease};
use crate::protocol::upgrade::Software;
use crate::raft::{Consensus, SnapshotSchedule};
use crate::store::{Closable, Store};
use crate::task::Spawner;
use crate::transport::Refusal;
use crate::util::lock::lock;
use crate::util::watch;
use crate::wire::Probe;

pub(crate) struct Shared {
    pub(crate) own: Arc<OwnProcess>,
    pub(crate) rpc: Arc<RpcClient>,
    pub(crate) leader: Arc<Leader>,
    pub(crate) reads: Arc<LinearizableReads>,
    pub(crate) hosting: Arc<Hosting>,
    pub(crate) calls: Arc<Calls>,
    pub(crate) disks: Arc<DiskHealth>,
    pub(crate) downtime: Arc<Downtime>,
    /// Which disks are still needed whose members have left.
    pub(crate) departure_checks: DepartureChecks,
    /// Which peers wait for permission to stop.
    pub(crate) leavers: Leavers,
    pub(crate) cluster: String,
    /// What it proves itself with. Whoever else accepts connections for this peer watches it.
    pub(crate) identity: watch::WatchSender<Identity>,
    pub(crate) contacts: Contacts,
    pub(crate) joining: JoinState,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) software: Software,
    pub(crate) kinds: Arc<Kinds>,
    /// What the program has for its actors.
    pub(crate) resources: Resources,
    pub(crate) snapshots: SnapshotSchedule,
    pub(crate) settings: ClusterSettings,
    /// Drawn once per process.
    pub(crate) nonce: u128,
    pub(crate) store: Arc<dyn Store>,
    /// The same, for who ends this peer.
    pub(crate) disk: Arc<Closable>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(super) value_reservations: ValueReservations,
    pub(crate) savepoints: Option<Arc<PeerSavepoints>>,
    pub(crate) lease: Mutex<PeerLease>,
    /// Since when leaders have known no such process.
    pub(crate) unknown_since: Mutex<Option<Mono>>,
    /// The newest probe of a leader, to be answered with the next heartbeat.
    pub(crate) probe: Mutex<Option<Probe>>,
    /// What keeps this peer from its work, in words.
    pub(crate) obstacle: Mutex<Option<String>>,
    /// Who asks meanwhile waits for it, instead of walking through the directory as well.
    pub(crate) newest_report: Mutex<Option<CachedReport>>,
    pub(crate) job_progress: Box<dyn ProgressProvider>,
    /// Clients here whose sessions may be closed, or taken over.
    pub(crate) session_watchers: ActorWatchers<u64>,
    /// Sessions that were dropped here.
    pub(crate) dropped: Dropped,
    pub(crate) own_disk: Mutex<OwnDisk>,
    pub(crate) client_port: OnceLock<ClientPort>,
    /// What runs here without a name.
    pub(crate) local_actors: LocalRegistry,
    /// Where actors run; not where heartbeats do, so that busy actors cannot starve those.
    pub(crate) actors: Spawner,
    pub(crate) runtime: Mutex<Option<Runtime>>,
    /// Who answers browsers and Prometheus, if anybody is to.
    #[cfg(feature = "http")]
    pub(crate) http: OnceLock<HttpServer>,
    pub(crate) is_ending: AtomicBool,
    /// Set when a departure starts. The departure waits until all subscribers have returned their tasks and ended.
    pub(crate) is_leaving: watch::WatchSender<bool>,
    /// Its threads, its port and its directory are free.
    pub(crate) is_released: watch::WatchSender<bool>,
    /// The last of its threads, which sees to that.
    pub(crate) last_thread: Mutex<Option<thread::JoinHandle<()>>>,
}

impl Drop for Shared {
    /// A peer that did not start, or that nobody shut down. A runtime must not wait for its threads where others wait
    /// for it.
    fn drop(&mut self) {
        if let Some(runtime) = lock(&self.runtime).take() {
            self.own.time.end();
            runtime.shutdown_background();
        }
    }
}

impl Shared {
    pub(crate) fn set_consensus(&self, consensus: Option<Consensus>) {
        self.own.consensus.store(consensus.map(Arc::new));
        self.leader.leadership.reset();
    }

    /// Shuts this process's consensus down, if it is running.
    pub(super) async fn stop_consensus(&self) {
        if let Some(consensus) = self.own.consensus() {
            self.set_consensus(None);
            consensus.shutdown().await;
        }
    }

    /// Ends this process's life as a member, unless that has happened already.
    fn end_as(&self, end: Phase) -> bool {
        let fresh = self.own.end_as(end);
        if fresh {
            self.local_actors.end();
        }
        fresh
    }

    /// A newer process of this node id exists: nothing of this one may act any more.
    pub(crate) fn retire(&self, by: Incarnation) {
        if self.own.incarnation().is_some_and(|mine| mine >= by) {
            return;
        }
        self.gate.retire();
        lock(&self.lease).step(PeerInput::Retired);
        if self.end_as(Phase::Retired { by }) {
            crate::error!(node = %self.own.node, by = by.0,
                "retired: a newer process took over this node id; this process has stopped its actors and \
                 must be shut down");
            self.hosting.host.stop_all();
            self.own.emit(Event::Retired { by });
        }
    }

    /// What another peer says to this process may be its end.
    pub(super) fn on_refusal(&self, refusal: &Refusal) {
        if let Refusal::Retired { by } = refusal {
            self.retire(*by);
        }
    }

    /// Stops the actors permanently: a grant that is in flight does not open the gate again.
    pub(super) fn revoke_lease(&self) {
        lock(&self.lease).step(PeerInput::Retired);
        self.gate.close();
    }

    /// Gives up: only an operator can help.
    pub(crate) fn fail(&self, why: impl std::fmt::Display) {
        self.revoke_lease();
        if self.end_as(Phase::Failed(why.to_string())) {
            crate::error!(
                node = %self.own.node, %why,
                advice = "unless the program is exiting, fix the cause and restart; if the disk has failed, \
                 use an empty data directory",
                "this peer cannot continue"
            );
            self.own.emit(Event::Failed { why: why.to_string() });
        }
    }

    /// Makes a panic in any task of this peer fail it.
    pub(super) fn fail_on_panic(self: &Arc<Self>) {
        let shared = Arc::downgrade(self);
        self.own.control.panics().on_panic(move |why| {
            let Some(shared) = shared.upgrade() else { return };
            shared.fail(why);
            // A leader that has lost one of its tasks must not stay in office.
            shared.clone().spawn_to_the_end(async move { shared.stop_consensus().await });
        });
    }

    /// Ends this peer, and waits until its threads, its port and its directory are free: others may have handles to it
    /// for as long as they like. It ends whether anybody waits or not.
    pub(super) async fn shutdown(self: &Arc<Self>) {
        self.begin_shutdown();
        // Its sender is here.
        let _ = self.is_released.subscribe().wait_for(|is_released| *is_released).await;
        // That was the last that it had to say.
        if let Some(last) = lock(&self.last_thread).take() {
            let _ = last.join();
        }
    }

    /// Like [`Shared::shutdown`], but does not wait.
    pub(super) fn begin_shutdown(self: &Arc<Self>) {
        if !self.is_ending.swap(true, Ordering::AcqRel) {
            let shared = self.clone();
            // What has to end lives on the control runtime; the caller may be on any.
            self.spawn_to_the_end(async move {
                // Callers wait for the release, even if an earlier panic has left a part unusable.
                let ceased = AssertUnwindSafe(shared.cease()).catch_unwind().await;
                if ceased.is_err() {
                    shared.own.stop.send_replace(true);
                }
                shared.release();
                ceased.unwrap_or_else(|panic| resume_unwind(panic));
            });
        }
    }

    /// Runs a task on the control threads for as long as there are any.
    pub(super) fn spawn_to_the_end(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.own.control.spawn_unboxed(task.boxed());
    }

    /// Lets go of the machine's things, on a thread that is none of them.
    fn release(self: &Arc<Self>) {
        if lock(&self.runtime).is_none() {
            return self.say_released();
        }
        let shared = self.clone();
        let end = move || {
            #[cfg(feature = "http")]
            shared.http.get().inspect(|http| http.stop());
            if let Some(runtime) = lock(&shared.runtime).take() {
                shared.own.time.end();
                // Waits for its threads: the process must not end while one of them is at work on the disk.
                runtime.shutdown_timeout(SHUTDOWN_LINGER);
            }
            let (disk, (closing, closed)) = (shared.disk.clone(), std::sync::mpsc::channel::<Infallible>());
            let closes = thread::Builder::new().spawn(move || {
                disk.close();
                drop(closing);
            });
            // A disk that hangs keeps what it has.
            if closed.recv_timeout(HUNG_DISK) == Err(RecvTimeoutError::Disconnected) {
                drop(closes.map(thread::JoinHandle::join));
            }
            crate::log::flush();
            shared.say_released();
        };
        // Whoever is told that it has ended waits for this.
        let mut last = lock(&self.last_thread);
        match thread::Builder::new().name(format!("standin-{}", self.own.node)).spawn(end) {
            Ok(thread) => *last = Some(thread),
            Err(e) => {
                crate::debug!(node = %self.own.node, %e, "cannot start a thread to shut this peer down");
                if let Some(runtime) = lock(&self.runtime).take() {
                    self.own.time.end();
                    runtime.shutdown_background();
                }
                self.say_released();
            }
        }
    }

    fn say_released(&self) {
        self.disk.let_go();
        self.set_obstacle(None);
        drop(lock(&self.own.events).take());
        self.is_released.send_replace(true);
    }

    /// Ends all that this peer does. Its threads stay for the moment.
    async fn cease(self: &Arc<Self>) {
        self.gate.close();
        // First this, or a restore that is under way starts its actor after all were stopped.
        self.end_as(Phase::Stopped);
        self.hosting.host.stop_all();
        let consensus = async {
            if let Some(consensus) = self.own.consensus() {
                consensus.shutdown().await;
            }
        };
        tokio::join!(self.dismiss_clients(), consensus);
        let is_renamed = self.joining.rename.borrow().is_some();
        match self.rpc.transport() {
            Some(transport) if is_renamed => transport.vacate().await,
            Some(transport) => transport.shutdown().await,
            None => {}
        }
        self.own.stop.send_replace(true);
        self.set_consensus(None);
    }

    /// Ends as a killed process does: no goodbye, not a packet more.
    #[cfg(feature = "testing")]
    pub(crate) fn kill(&self) {
        if let Some(transport) = self.rpc.transport() {
            transport.kill();
        }
        if let Some(port) = self.client_port.get() {
            port.kill();
        }
        self.gate.retire();
        self.hosting.host.stop_all();
        #[cfg(feature = "http")]
        self.http.get().inspect(|http| http.stop());
        self.own.phase.send_replace(Phase::Stopped);
        self.own.is_over.store(true, Ordering::Release);
        self.local_actors.end();
        self.own.stop.send_replace(true);
        self.set_consensus(None);
        if let Some(runtime) = lock(&self.runtime).take() {
            self.own.time.end();
            runtime.shutdown_background();
        }
        self.disk.let_go();
        self.is_released.send_replace(true);
    }

    pub(crate) fn own_kinds(&self) -> BTreeSet<String> {
        self.kinds.names().map(str::to_owned).collect()
    }
}
