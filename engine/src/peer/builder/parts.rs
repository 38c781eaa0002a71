//! Wires the parts of a peer together, from the bottom up. What a part needs of those above it goes through the peer.

use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::{Notify, Semaphore, mpsc};

use crate::actor::{Gate, HostEnvironment, Kinds, Observer, OutsideDoor, Saver};
use crate::checkpoint::{CheckpointSettings, Checkpoints, SaveOrder};
use crate::limits::MAX_HELD_CALLS;
use crate::peer::Peer;
use crate::peer::calls::Calls;
use crate::peer::calls::coarse_timer::CoarseTimer;
use crate::peer::calls::confirmation::Confirmations;
use crate::peer::calls::dead_actors::DeadActors;
use crate::peer::calls::delivery::ReliableDelivery;
use crate::peer::calls::flow_control::FlowControl;
use crate::peer::calls::postponed::PostponedReports;
use crate::peer::calls::scope::CallScopes;
use crate::peer::calls::stalled_receivers::StalledReceiver;
use crate::peer::checkpoint_cluster::CheckpointCluster;
use crate::peer::directory::on_call::PeerDirectory;
use crate::peer::hosting::Hosting;
use crate::peer::leader::Leader;
use crate::peer::leader::leadership::Leadership;
use crate::peer::leader::linearizable_read::LinearizableReads;
use crate::peer::own_process::OwnProcess;
use crate::peer::own_process::disk_health::DiskHealth;
use crate::peer::rpc::client::RpcClient;
use crate::peer::shared::Shared;
use crate::store::Store;
use crate::task::Spawner;

/// What checkpoints are made with.
pub(crate) struct CheckpointParts {
    pub(crate) settings: CheckpointSettings,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) saves: mpsc::Sender<SaveOrder>,
}

/// What actors run with.
pub(crate) struct ActorParts {
    pub(crate) kinds: Arc<Kinds>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) runtime: Spawner,
    pub(crate) observer: Option<Arc<dyn Observer>>,
    pub(crate) program: u64,
}

/// The parts of one peer.
pub(crate) struct PeerParts {
    pub(crate) leader: Arc<Leader>,
    pub(crate) calls: Arc<Calls>,
}

impl PeerParts {
    pub(crate) fn new(
        peer: &Weak<Shared>,
        own: &Arc<OwnProcess>,
        checkpoints: CheckpointParts,
        actors: ActorParts,
    ) -> Self {
        let refused = peer.clone();
        let on_refusal = Box::new(move |refusal: &_| {
            if let Some(shared) = refused.upgrade() {
                shared.on_refusal(refusal);
            }
        });
        let rpc = Arc::new(RpcClient::new(own.clone(), on_refusal));
        let CheckpointParts { settings, store, saves } = checkpoints;
        let (disks, restores): (Arc<DiskHealth>, Arc<OnceLock<_>>) = <_>::default();
        let cluster = Box::new(CheckpointCluster {
            own: own.clone(),
            rpc: rpc.clone(),
            disks: disks.clone(),
            gate: actors.gate.clone(),
            kinds: actors.kinds.clone(),
            restores: restores.clone(),
        });
        let leader = Arc::new(Leader {
            own: own.clone(),
            rpc: rpc.clone(),
            leadership: Leadership::new(own.clock.clone(), own.timing.heartbeat),
            downtime: Arc::default(),
            disks,
            checkpoints: Checkpoints::new(settings, store, cluster, saves),
            succession: Notify::new(),
            released_voters: Default::default(),
        });
        let reads = Arc::new(LinearizableReads::new(leader.clone()));
        let (gate, program) = (actors.gate.clone(), actors.program);
        let calls = Arc::new_cyclic(|calls| {
            let environment = |saver| environment(peer, calls, actors, saver);
            let hosting = Hosting::new(&leader, reads.clone(), gate, environment);
            drop(restores.set(Arc::downgrade(&hosting.restores)));
            Calls {
                own: own.clone(),
                host: hosting.host.clone(),
                hosting,
                rpc,
                reads,
                on_call: Box::new(PeerDirectory(peer.clone())),
                flow_control: FlowControl::default(),
                stamps: Default::default(),
                order: Default::default(),
                timer: CoarseTimer::default(),
                held: Semaphore::new(MAX_HELD_CALLS),
                program,
                dead_actors: DeadActors::default(),
                postponed: PostponedReports::default(),
                stalled_receiver: StalledReceiver::default(),
                scopes: CallScopes::default(),
                confirmations: Confirmations::new(calls.clone()),
            }
        });
        Self { leader, calls }
    }
}

fn environment(
    peer: &Weak<Shared>,
    calls: &Weak<Calls>,
    actors: ActorParts,
    saver: Arc<dyn Saver>,
) -> HostEnvironment {
    let ActorParts { kinds, gate, runtime, observer, .. } = actors;
    let door = peer.clone();
    let outside: OutsideDoor = Box::new(move || match door.upgrade() {
        Some(shared) => Arc::new(Peer { shared }),
        None => Arc::new(()), // nobody starts an actor without a peer
    });
    let post = Arc::new(ReliableDelivery(calls.clone()));
    HostEnvironment { kinds, gate, saver, post, outside, runtime, observer }
}
