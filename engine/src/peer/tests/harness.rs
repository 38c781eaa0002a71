//! What the tests stand on.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::actor::{Actor, ActorRef, CheckpointPolicy, Context, Gate, Handler, Kind, Kinds, Message, Policy};
use crate::checkpoint::CheckpointSettings;
use crate::clock::{BootClock, Clock, HandClock, Mono};
use crate::error::CallError;
use crate::id::{ActorId, ClusterId, Epoch, Incarnation, NodeId, RaftId};
use crate::limits::MAX_QUEUED_SAVES;
use crate::peer::builder::parts::{ActorParts, CheckpointParts, PeerParts};
use crate::peer::own_process::timing::Timing;
use crate::peer::own_process::{OwnProcess, Phase};
use crate::peer::rpc::client::RaftRpc;
use crate::protocol::command::{Admission, Admit, ClusterSettings, Command, Create, Response};
use crate::raft::{Consensus, ConsensusConfig, SnapshotSchedule};
use crate::store::{MemoryStore, Store};
use crate::task::Spawner;

pub(super) const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Counter(pub(super) u64);

impl Actor for Counter {
    const KIND: &'static str = "counter";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, copies: 0, ..Policy::default() }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Add(pub(super) u64);

impl Message for Add {
    const NAME: &'static str = "add";
    type Reply = u64;
}

impl Handler<Add> for Counter {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        assert!(n > 0, "this counter only counts up");
        self.0 += n;
        self.0
    }
}

/// The machine's, and as many hours more as a test wishes.
#[derive(Default)]
struct ForwardClock(HandClock);

impl Clock for ForwardClock {
    fn now(&self) -> Mono {
        Mono(self.0.now().0 + BootClock.now().0)
    }
}

/// A peer that is a cluster of its own. It listens nowhere.
pub(super) struct LonePeer {
    pub(super) own: Arc<OwnProcess>,
    pub(super) parts: PeerParts,
    pub(super) consensus: Consensus,
    pub(super) place: Admission,
    clock: Arc<ForwardClock>,
}

pub(super) fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

pub(super) fn counter(key: &str) -> ActorRef<Counter> {
    ActorRef::new(key).unwrap()
}

impl LonePeer {
    pub(super) async fn start() -> Self {
        let clock = Arc::new(ForwardClock::default());
        let timing = Timing { heartbeat: Duration::from_millis(10), ..Timing::lan() };
        let own = Arc::new(OwnProcess::new(node("alone"), timing, clock.clone(), Handle::current()));
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new(Duration::ZERO));
        let settings = CheckpointSettings {
            node: own.node.clone(),
            zone: String::new(),
            cutting: <_>::default(),
            store_timeout: own.timing.store,
            retry_pause: own.timing.lease,
        };
        let (saves, queue) = mpsc::channel(MAX_QUEUED_SAVES);
        let checkpoints = CheckpointParts { settings, store: store.clone(), saves };
        let mut kinds = Kinds::default();
        kinds.add(Kind::of::<Counter>().handles::<Add>()).unwrap();
        let gate = Arc::new(Gate::new(clock.clone()));
        gate.extend(own.now() + Duration::from_secs(1 << 30));
        let runtime = Spawner::on(Handle::current());
        let actors = ActorParts { kinds: Arc::new(kinds), gate, runtime, observer: None, program: 0 };
        let parts = PeerParts::new(&Weak::new(), &own, checkpoints, actors);
        own.spawn(parts.leader.checkpoints.clone().flush_saves(queue));
        let config = ConsensusConfig {
            id: RaftId(0),
            cluster: "test".into(),
            election_min: own.timing.election_min,
            election_max: own.timing.election_max,
            snapshots: SnapshotSchedule::default(),
        };
        let link = Arc::new(RaftRpc(Arc::downgrade(&parts.leader.rpc)));
        let consensus = Consensus::start(&config, store, link).await.unwrap();
        own.consensus.store(Some(Arc::new(consensus.clone())));
        consensus.found().await.unwrap();
        let place = Admission { incarnation: Incarnation(0), raft_id: config.id };
        let mut peer = Self { own, parts, consensus, place, clock };
        let settings = ClusterSettings { lease_ms: 1000, max_voters: 3 };
        peer.propose(Command::Found { cluster_id: ClusterId([1; 16]), settings }).await;
        peer.place = peer.admit("alone", Some(config.id)).await;
        peer.own.admission.store(Some(Arc::new(peer.place)));
        peer.own.phase.send_replace(Phase::Member);
        // After the election, as on a busy machine that restarts alone.
        let leads = peer.parts.leader.clone().run(peer.consensus.clone());
        peer.own.spawn(async move { drop(leads.await) });
        peer
    }

    /// Makes a process a member, of which nothing more is heard.
    pub(super) async fn admit(&self, name: &str, raft_id: Option<RaftId>) -> Admission {
        let admit = Admit {
            node: node(name),
            addr: ([127, 0, 0, 1], 1).into(),
            raft_id,
            nonce: name.len() as u128,
            kinds: BTreeSet::from(["counter".to_owned()]),
            labels: BTreeMap::new(),
            replaces: None,
            term: self.consensus.view().term,
            silent_ms: 0,
        };
        match self.propose(Command::Admit(admit)).await {
            Response::Admitted(place) => place,
            other => panic!("{other:?}"),
        }
    }

    pub(super) async fn propose(&self, command: Command) -> Response {
        self.parts.leader.rpc.propose(command, PATIENCE).await.unwrap()
    }

    /// Puts an actor's name into the directory, as one that is to begin here.
    pub(super) async fn name(&self, actor: &ActorId) -> Epoch {
        let items = vec![Create { actor: actor.clone(), nonce: 1, stand_in_ms: None }];
        match self.propose(Command::Create { by: self.place.incarnation, items }).await {
            Response::Items(answers) => answers[0].unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// Lets an actor come into being.
    pub(super) async fn create(&self, key: &str, n: u64) -> ActorRef<Counter> {
        let actor = counter(key);
        let epoch = self.name(actor.id()).await;
        self.begin(actor.id(), epoch, n).await.unwrap();
        actor
    }

    /// Lets one begin that the directory has.
    pub(super) async fn begin(&self, actor: &ActorId, epoch: Epoch, n: u64) -> Result<(), CallError> {
        let (created, is_there) = tokio::sync::oneshot::channel();
        let state = crate::actor::encode_new(Counter(n), 1 << 20).await.unwrap();
        let host = &self.parts.calls.hosting.host;
        host.create(actor.clone(), epoch, (Counter::VERSION, state.into()), created, || true).unwrap();
        is_there.await.unwrap()
    }

    /// Lets the clock go on.
    pub(super) fn pass(&self, time: Duration) {
        self.clock.0.advance(time);
    }

    /// Waits until the directory is so.
    pub(super) async fn until(&self, is_so: impl Fn(&crate::protocol::state::State) -> bool) {
        self.own.wait_while(Instant::now() + PATIENCE, |s| !is_so(s)).await;
        assert_eq!(self.own.state(&is_so), Some(true));
    }
}
