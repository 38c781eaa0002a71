//! Some disks with their checkpoints, on a simulated network, around a directory that is applied at once.

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::mpsc;

use crate::actor::SaveError;
use crate::checkpoint::*;
use crate::id::{ActorId, ClusterId, Epoch, NodeId, RaftId};
use crate::identity::DevAuthority;
use crate::limits::MAX_QUEUED_SAVES;
use crate::protocol::command::{Admission, Admit, Checkpoint, ClusterSettings, Command, Create, Response};
use crate::raft::Applied;
use crate::store::{CopyKey, MemoryStore, Store, durably};
use crate::transport::{
    Dest, FramedStream, Hello, Lane, Refusal, Remote, Reply, RequestError, RequestHandler, SimNetwork,
    Transport, TransportConfig,
};
use crate::util::lock::lock;
use crate::util::rope::Rope;
use crate::wire::{Answer, CallFrame, Rare, Request, StreamHeader, decode, encode};

/// States of so many bytes are cut into chunks.
pub const LARGE: usize = 2_000;

/// How long others may take to store copies.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// All that the peers of one test share.
pub struct Lab {
    pub applied: Arc<Applied>,
    /// By node: `peer-0`, and so on.
    pub peers: Vec<Arc<Peer>>,
    /// No command is applied for now.
    pub is_stuck: Mutex<bool>,
}

/// One of them: a disk, its checkpoints, and how others reach it.
pub struct Peer {
    pub checkpoints: Arc<Checkpoints>,
    pub store: MemoryStore,
    pub place: Admission,
    pub transport: OnceTransport,
    /// Takes what it is sent, and answers nothing.
    pub is_silent: Mutex<bool>,
    /// No stream to it gets through, and requests do by way of a third peer.
    pub is_relayed: Mutex<bool>,
    pub has_lease: Mutex<bool>,
    unanswered: Mutex<Vec<(Option<Reply>, Option<FramedStream>)>>,
}

type OnceTransport = std::sync::OnceLock<Transport>;

/// The cluster as one of them sees it.
struct View {
    lab: Weak<Lab>,
    at: usize,
}

fn node(at: usize) -> NodeId {
    NodeId::new(format!("peer-{at}")).unwrap()
}

fn addr(at: usize) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 0, at as u8 + 1), 4000).into()
}

impl Lab {
    /// So many members, each with an empty disk.
    pub fn new(members: usize) -> Arc<Self> {
        let (applied, network) = (Applied::without_log(), SimNetwork::new(1));
        let authority = DevAuthority::create("demo").unwrap();
        let settings = ClusterSettings { lease_ms: 1_000, max_voters: 3 };
        applied.apply(&Command::Found { cluster_id: ClusterId([1; 16]), settings });
        let lab = Arc::new_cyclic(|lab: &Weak<Self>| {
            let peers = (0..members).map(|at| Peer::new(lab, at, admit(&applied, at)));
            Self { peers: peers.collect(), applied: applied.clone(), is_stuck: Mutex::default() }
        });
        for (at, peer) in lab.peers.iter().enumerate() {
            let mut config = TransportConfig::lan(authority.issue(&node(at)).unwrap(), addr(at));
            config.network = Some(network.bind(addr(at)).unwrap());
            assert!(peer.transport.set(Transport::bind(config, peer.clone()).unwrap()).is_ok());
        }
        lab
    }

    /// An actor that peer 0 runs, without a checkpoint so far.
    pub fn actor(&self, key: &str) -> (ActorId, Epoch) {
        let (actor, by) = (ActorId::new("kind", key).unwrap(), self.peers[0].place.incarnation);
        let items = vec![Create { actor: actor.clone(), nonce: 1, stand_in_ms: None }];
        match self.applied.apply(&Command::Create { by, items }) {
            Response::Items(made) => (actor, made[0].unwrap()),
            other => panic!("{other:?}"),
        }
    }

    /// What the log says of an actor's newest checkpoint.
    pub fn newest(&self, actor: &ActorId) -> (Epoch, Checkpoint) {
        self.applied.read(|s| s.actors.get(actor).unwrap().checkpoint.unwrap())
    }

    /// On which peers it lies, as far as the log knows.
    pub fn holders(&self, actor: &ActorId) -> BTreeSet<usize> {
        let (_, newest) = self.newest(actor);
        let at = |disk| self.peers.iter().position(|peer| peer.place.raft_id == disk).unwrap();
        newest.holders.iter().map(at).collect()
    }

    /// Marks a peer down, as the leader does when its lease has ended.
    pub fn lose(&self, at: usize) {
        *lock(&self.peers[at].is_silent) = true;
        let incarnation = self.peers[at].place.incarnation;
        self.applied.apply(&Command::MarkDown { node: node(at), incarnation, term: 1, silent_ms: 0 });
    }
}

fn admit(applied: &Applied, at: usize) -> Admission {
    let admit = Admit {
        node: node(at),
        addr: addr(at),
        raft_id: (at == 0).then_some(RaftId(0)),
        nonce: at as u128,
        kinds: BTreeSet::from(["kind".to_owned()]),
        labels: BTreeMap::new(),
        replaces: None,
        term: 1,
        silent_ms: 0,
    };
    match applied.apply(&Command::Admit(admit)) {
        Response::Admitted(place) => place,
        other => panic!("{other:?}"),
    }
}

impl Peer {
    fn new(lab: &Weak<Lab>, at: usize, place: Admission) -> Arc<Self> {
        let settings = CheckpointSettings {
            node: node(at),
            zone: String::new(),
            cutting: Cutting::small(LARGE),
            store_timeout: STORE_TIMEOUT,
            retry_pause: STORE_TIMEOUT,
        };
        let store = MemoryStore::new(Duration::ZERO);
        let (queue, waiting) = mpsc::channel(MAX_QUEUED_SAVES);
        let view = View { lab: lab.clone(), at };
        let checkpoints = Checkpoints::new(settings, Arc::new(store.clone()), Box::new(view), queue);
        tokio::spawn(checkpoints.clone().flush_saves(waiting));
        Arc::new(Self {
            checkpoints,
            store,
            place,
            transport: OnceTransport::new(),
            is_silent: Mutex::default(),
            is_relayed: Mutex::default(),
            has_lease: Mutex::new(true),
            unanswered: Mutex::default(),
        })
    }

    /// Saves a state, and says what its actor hears.
    pub async fn save(
        &self,
        (actor, epoch): &(ActorId, Epoch),
        seq: u64,
        copies: u8,
        state: &[u8],
    ) -> Result<(), SaveError> {
        let place = (actor.clone(), *epoch, seq);
        self.checkpoints.save(place, copies, content(state), true).await.expect("an answer")
    }

    /// The copies that it has of an actor's checkpoints.
    pub fn copies(&self, actor: &ActorId) -> Vec<CopyKey> {
        self.store.copies_of(Some(&[actor])).unwrap()
    }

    /// Spoils those.
    pub async fn spoil(&self, actor: &ActorId) {
        let spoiled: Vec<_> =
            self.copies(actor).into_iter().map(|key| (key, Bytes::from_static(b"spoiled"))).collect();
        assert!(!spoiled.is_empty());
        durably(|done| self.store.copies_put(spoiled, done)).await.unwrap();
    }

    /// Spoils some of its chunks.
    pub async fn spoil_chunks(&self, actor: &ActorId, which: impl Fn(usize) -> bool) {
        let chunks = self.store.chunks_of(actor).unwrap().into_iter().enumerate();
        let spoiled: Vec<_> = chunks
            .filter(|(at, _)| which(*at))
            .map(|(_, chunk)| (chunk, Bytes::from_static(b"spoiled")))
            .collect();
        assert!(!spoiled.is_empty());
        durably(|done| self.store.chunks_put(actor, spoiled, done)).await.unwrap();
    }
}

/// A checkpoint of a state, and of no messages.
pub fn content(state: &[u8]) -> Content {
    Content { kind_version: 1, state: Bytes::copy_from_slice(state), sessions: Rope::default() }
}

impl RequestHandler for Peer {
    fn on_hello(&self, _: &Hello) -> Result<(), Refusal> {
        Ok(())
    }

    fn on_request(&self, _: &Arc<Remote>, lane: Lane, body: Bytes, reply: Reply) {
        if *lock(&self.is_silent) {
            return lock(&self.unanswered).push((Some(reply), None));
        }
        let checkpoints = self.checkpoints.clone();
        tokio::spawn(async move {
            if lane == Lane::Control {
                let Request::Repair(orders) = decode(&body).unwrap() else { panic!("another request") };
                return reply.send(encode(&Answer::Repaired(checkpoints.on_repair(orders).await)));
            }
            let Ok(CallFrame::Rare(Rare::Copy(key))) = CallFrame::read(&body) else {
                panic!("another message")
            };
            if let Some(copy) = checkpoints.short_copy(&key) {
                reply.send(copy);
            }
        });
    }

    fn on_stream(&self, _: &Arc<Remote>, header: Bytes, stream: FramedStream) {
        if *lock(&self.is_silent) || *lock(&self.is_relayed) {
            return lock(&self.unanswered).push((None, Some(stream)));
        }
        let checkpoints = self.checkpoints.clone();
        tokio::spawn(async move {
            let served = match decode(&header).unwrap() {
                StreamHeader::PutCopies => checkpoints.serve_put(stream).await,
                StreamHeader::GetCopy(key) => checkpoints.serve_get(&key, stream).await,
                other => panic!("{other:?}"),
            };
            // Whoever asked may have given up.
            drop(served);
        });
    }

    fn on_refused(&self, _: SocketAddr, _: &Refusal) {}
}

impl View {
    fn lab(&self) -> Arc<Lab> {
        self.lab.upgrade().unwrap()
    }

    /// The way to the process that runs a disk.
    fn way(&self, disk: RaftId) -> (Transport, Dest) {
        let lab = self.lab();
        let at = lab.peers.iter().position(|peer| peer.place.raft_id == disk).unwrap();
        assert_ne!(at, self.at, "a peer asks others, not itself");
        let transport = lab.peers[self.at].transport.get().unwrap().clone();
        (transport, Dest { node_id: Some(node(at)), addr: addr(at), incarnation: None })
    }
}

impl ClusterView for View {
    fn admission(&self) -> Option<Admission> {
        Some(self.lab().peers[self.at].place)
    }

    fn applied(&self) -> Option<Arc<Applied>> {
        Some(self.lab().applied.clone())
    }

    fn term(&self) -> Option<u64> {
        Some(1)
    }

    fn has_lease(&self) -> bool {
        *lock(&self.lab().peers[self.at].has_lease)
    }

    fn is_restoring(&self, _: &ActorId) -> bool {
        false
    }

    fn is_relayed(&self, disk: RaftId) -> bool {
        self.lab().peers.iter().any(|peer| peer.place.raft_id == disk && *lock(&peer.is_relayed))
    }

    fn propose(&self, command: Command, _: Duration) -> BoxFuture<'static, Result<Response, String>> {
        let lab = self.lab();
        async move {
            match *lock(&lab.is_stuck) {
                true => Err("nobody leads".to_owned()),
                false => Ok(lab.applied.apply(&command)),
            }
        }
        .boxed()
    }

    fn ask(
        &self,
        disk: RaftId,
        request: Request,
        within: Duration,
    ) -> BoxFuture<'static, Result<Answer, RequestError>> {
        let (transport, to) = self.way(disk);
        async move {
            let answer = transport.request(&to, Lane::Control, encode(&request), within).await?;
            Ok(decode(&answer).unwrap())
        }
        .boxed()
    }

    fn ask_briefly(
        &self,
        disk: RaftId,
        request: Rare,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>> {
        let (transport, to) = self.way(disk);
        async move { transport.request(&to, Lane::Call, request.frame(), within).await }.boxed()
    }

    fn open_stream(
        &self,
        disk: RaftId,
        header: StreamHeader,
        within: Duration,
    ) -> BoxFuture<'static, Result<FramedStream, RequestError>> {
        let (transport, to) = self.way(disk);
        async move { transport.open_stream(&to, encode(&header), within).await }.boxed()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        drop(tokio::spawn(task));
    }

    fn pause(&self, time: Duration) -> BoxFuture<'static, bool> {
        async move {
            tokio::time::sleep(time).await;
            true
        }
        .boxed()
    }
}
