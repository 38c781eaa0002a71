//! A cluster whose power is back, and questions to its actors.

use futures_util::StreamExt;
use serde_bytes::ByteBuf;
use standin::actor::{Actor, ActorRef, Handler, Message};
use standin::id::NodeId;
use standin::identity::Authority;
use standin::savepoint::Location;
use standin::{ActorStatus, Builder, CallError, Event, Peer, Status};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::broadcast::Receiver;

use super::DIRECTORIES;
use super::kinds::{Fussy, Leaf, Origin, Renewed, Show, Slab, readers};
use super::post::Post;
use super::record::{Record, Role};
use super::shapes::Shapes;
use crate::support::PATIENCE;

const ANY: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

pub struct Reopened {
    pub record: Record,
    pub peers: BTreeMap<NodeId, Peer>,
    events: Vec<Receiver<Event>>,
    pub folder: TempDir,
    /// The location with which peers start.
    pub savepoints: Option<Location>,
}

impl Reopened {
    pub fn unpack(release: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        DIRECTORIES.unpack(release, folder.path());
        Self {
            record: Record::read(folder.path()),
            peers: BTreeMap::new(),
            events: vec![],
            folder,
            savepoints: None,
        }
    }

    /// Starts nodes on their disks, with the certificates that they had, and waits until all are in.
    pub async fn start(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            let identity = self.folder.path().join("identities").join(node.as_str());
            self.launch(node, identity).await;
        }
        for node in nodes {
            self.peers[node].joined(PATIENCE).await.unwrap();
        }
    }

    /// Starts a machine in a lost one's place: its disk is empty, and its certificate new.
    pub async fn replace(&mut self, node: &NodeId) {
        let identity = self.folder.path().join("new-identities").join(node.as_str());
        let authority = Authority::load(self.folder.path().join("ca")).unwrap();
        authority.issue(node).unwrap().save(&identity).unwrap();
        std::fs::remove_dir_all(self.folder.path().join("disks").join(node.as_str())).unwrap();
        self.launch(node, identity).await;
        self.peers[node].joined(PATIENCE).await.unwrap();
    }

    async fn launch(&mut self, node: &NodeId, identity: std::path::PathBuf) {
        let running = self.peers.values().filter_map(|peer| peer.status().addr);
        let contacts: Vec<_> = running.collect();
        // The first one has nobody to ask where it was. It has a disk, and founds nothing.
        let is_first = contacts.is_empty();
        let disk = self.folder.path().join("disks").join(node.as_str());
        let zone = self.record.seats[node].zone.clone();
        let role = Role { node: node.clone(), zone, identity, disk, listen: ANY, contacts };
        let builder = self.savepoints.clone().into_iter().fold(role.describe(), Builder::savepoints);
        let peer = readers(builder).bootstrap(is_first).start().await.unwrap();
        self.events.push(peer.events());
        self.peers.insert(node.clone(), peer);
    }

    /// Any peer.
    pub fn one(&self) -> &Peer {
        self.peers.values().next().unwrap()
    }

    pub async fn ask<A: Handler<M>, M: Message>(&self, key: &str, message: M) -> M::Reply {
        let answer = self.one().ask_durable(&named::<A>(key), message, PATIENCE).await;
        answer.unwrap_or_else(|e| panic!("{}/{key}: {e}", A::KIND))
    }

    pub async fn wait(&self, so: impl Fn(&Status) -> bool) {
        for peer in self.peers.values() {
            peer.wait_until(&so, PATIENCE).await.unwrap();
        }
    }

    /// All that was seen happening by now.
    pub fn happened(&mut self) -> Vec<Event> {
        self.events.iter_mut().flat_map(|events| std::iter::from_fn(|| events.try_recv().ok())).collect()
    }

    /// The directory, by `KIND/KEY`.
    pub fn lines(&self) -> BTreeMap<String, ActorStatus> {
        self.one().actors().into_iter().map(|line| (line.id.to_string(), line)).collect()
    }

    /// The states that were acknowledged, of actors that `which` says, must be what these say that they are.
    pub async fn states_are_there(&self, which: impl Fn(&str) -> bool) -> usize {
        let mut all = vec![];
        for kind in std::fs::read_dir(self.folder.path().join("states")).unwrap().map(Result::unwrap) {
            for state in std::fs::read_dir(kind.path()).unwrap().map(Result::unwrap) {
                let name = |entry: &std::fs::DirEntry| entry.file_name().into_string().unwrap();
                all.push((name(&kind), name(&state), state.path()));
            }
        }
        all.retain(|(kind, key, _)| which(&format!("{kind}/{key}")));
        let compare = |(kind, key, path): &(String, String, std::path::PathBuf)| {
            let (kind, key, written) = (kind.clone(), key.clone(), std::fs::read(path).unwrap());
            async move {
                let read =
                    self.shown(&kind, &key, PATIENCE).await.unwrap_or_else(|e| panic!("{kind}/{key}: {e}"));
                let differs = written.iter().zip(read.iter()).position(|(a, b)| a != b);
                let lengths = (written.len(), read.len());
                assert!(*read == *written, "{kind}/{key} is another at {differs:?}, of lengths {lengths:?}");
            }
        };
        futures_util::stream::iter(all.iter().map(compare)).buffer_unordered(64).collect::<()>().await;
        all.len()
    }

    /// An actor's state, encoded.
    pub async fn shown(&self, kind: &str, key: &str, patience: Duration) -> Result<ByteBuf, CallError> {
        let peer = self.one();
        match kind {
            "leaf" => peer.ask_within(&named::<Leaf>(key), Show, patience).await,
            "slab" => peer.ask_within(&named::<Slab>(key), Show, patience).await,
            "fussy" => peer.ask_within(&named::<Fussy>(key), Show, patience).await,
            "shapes" => peer.ask_within(&named::<Shapes>(key), Show, patience).await,
            "post" => peer.ask_within(&named::<Post>(key), Show, patience).await,
            "aged" => peer.ask_within(&named::<Renewed>(key), Origin, patience).await.map(|(was, state)| {
                assert_eq!(was, 3, "{key} was written by a program that knew version 3");
                state
            }),
            _ => panic!("{kind}/{key}: nobody knows this kind"),
        }
    }

    pub async fn post(&self, key: &str) -> Post {
        Post::decode(&self.ask::<Post, _>(key, Show).await).unwrap()
    }

    /// Waits until a post is so.
    pub async fn post_is(&self, key: &str, so: impl Fn(&Post) -> bool) {
        let end = tokio::time::Instant::now() + PATIENCE;
        loop {
            let seen = self.post(key).await;
            if so(&seen) {
                return;
            }
            assert!(tokio::time::Instant::now() < end, "{key} is still {seen:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

pub fn named<A: Actor>(key: &str) -> ActorRef<A> {
    ActorRef::new(key).unwrap()
}
