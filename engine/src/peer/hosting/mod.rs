//! Which actors run on this peer: started, stopped, given away.

pub(crate) mod actor_watchers;
mod checked_stops;
mod creations;
mod failing_saves;
pub(crate) mod hand_over;
pub(crate) mod moves;
pub(crate) mod restores;
pub(crate) mod saver;
mod slow_host;
pub(crate) mod start_summary;
pub(crate) mod starts;
mod stops;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::{Notify, Semaphore};

use crate::actor::{Gate, Host, HostEnvironment, Saver};
use crate::checkpoint::Checkpoints;
use crate::id::ActorId;
use crate::limits::STOPS_AT_ONCE;
use crate::peer::hosting::actor_watchers::ActorWatchers;
use crate::peer::hosting::creations::CreationsInProgress;
use crate::peer::hosting::failing_saves::FailingSaves;
use crate::peer::hosting::restores::RestoreRunner;
use crate::peer::hosting::saver::PeerSaver;
use crate::peer::hosting::start_summary::StartSummary;
use crate::peer::hosting::starts::PeerRestorer;
use crate::peer::hosting::stops::PendingStops;
use crate::peer::leader::Leader;
use crate::peer::leader::linearizable_read::LinearizableReads;
use crate::peer::own_process::OwnProcess;
use crate::peer::own_process::downtime::Downtime;
use crate::peer::rpc::client::RpcClient;

/// The actors of this peer, and what they need of it.
pub(crate) struct Hosting {
    own: Arc<OwnProcess>,
    rpc: Arc<RpcClient>,
    reads: Arc<LinearizableReads>,
    checkpoints: Arc<Checkpoints>,
    downtime: Arc<Downtime>,
    gate: Arc<Gate>,
    pub(crate) host: Arc<Host>,
    pub(crate) restores: Arc<RestoreRunner>,
    /// Who watches which actors.
    pub(crate) actor_watchers: ActorWatchers<ActorId>,
    /// Who may ask for the end of an actor.
    pub(crate) stops: Semaphore,
    /// Others may run actors of this peer, which is up.
    pub(crate) displaced: Notify,
    pub(crate) start_summary: StartSummary,
    /// Held while an actor is started or stopped here as the directory says.
    turn: Mutex<()>,
    pending_stops: PendingStops,
    creations: CreationsInProgress,
    failing_saves: FailingSaves,
    is_closed: AtomicBool,
}

impl Hosting {
    pub(crate) fn new(
        leader: &Leader,
        reads: Arc<LinearizableReads>,
        gate: Arc<Gate>,
        environment: impl FnOnce(Arc<dyn Saver>) -> HostEnvironment,
    ) -> Arc<Self> {
        let threads = leader.own.control.runtime().metrics().num_workers();
        Arc::new_cyclic(|hosting: &Weak<Self>| Self {
            own: leader.own.clone(),
            rpc: leader.rpc.clone(),
            reads,
            checkpoints: leader.checkpoints.clone(),
            downtime: leader.downtime.clone(),
            gate,
            host: Arc::new(Host::new(environment(Arc::new(PeerSaver(hosting.clone()))))),
            restores: RestoreRunner::new(Box::new(PeerRestorer(hosting.clone())), threads),
            actor_watchers: ActorWatchers::default(),
            stops: Semaphore::new(STOPS_AT_ONCE),
            displaced: Notify::new(),
            start_summary: StartSummary::default(),
            turn: Mutex::default(),
            pending_stops: PendingStops::default(),
            creations: CreationsInProgress::default(),
            failing_saves: FailingSaves::default(),
            is_closed: AtomicBool::new(false),
        })
    }

    /// Starts no more actors. Those that the log assigns to this peer wait until it has left.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    pub(crate) fn starts_actors(&self) -> bool {
        !self.is_closed.load(Ordering::SeqCst) && !self.own.phase.borrow().is_over()
    }
}
