//! Certificates that change, and contacts whose addresses do.

use standin::id::NodeId;
use standin::identity::{DevAuthority, Identity, IdentityError, Role};
use standin::{Builder, Client, Peer, Placement, Status};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::job_process::reserved_port;
use crate::support::machines::{Machines, addr, moved};
use crate::support::{Add, Counter, PATIENCE, counters, logs, on_simulated_ground};

fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// Writes an identity over what a directory has, as people do: one file after the other.
fn write(dir: &Path, identity: &Identity, revocations: &str) {
    std::fs::create_dir_all(dir).unwrap();
    let files = [
        ("node.pem", identity.chain_pem()),
        ("node.key", identity.key_pem()),
        ("ca.pem", identity.roots_pem()),
        ("revoked.txt", revocations),
    ];
    for (file, text) in files.into_iter().filter(|(_, text)| !text.is_empty()) {
        std::fs::write(dir.join(file), text).unwrap();
    }
}

fn trusting(identity: &Identity, authorities: [&DevAuthority; 2]) -> Identity {
    let roots = authorities.map(DevAuthority::certificate_pem).concat();
    Identity::from_pem(identity.chain_pem(), identity.key_pem(), &roots).unwrap()
}

/// Two real peers that read their identities from directories.
async fn two(root: &TempDir, authority: &DevAuthority) -> [Peer; 2] {
    logs();
    let mut peers = vec![];
    for name in ["peer-1", "peer-2"] {
        let identity = root.path().join(name);
        write(&identity, &authority.issue(&node(name)).unwrap(), "");
        let peer =
            Peer::builder(node(name)).identity_dir(identity).data_dir(root.path().join(name).join("data"));
        let peer = peer.clients(([127, 0, 0, 1], 0).into());
        let contacts = peers.iter().filter_map(|peer: &Peer| peer.status().addr).collect::<Vec<_>>();
        let peer = counters(peer.bootstrap(contacts.is_empty()).contacts(contacts)).start().await.unwrap();
        peer.joined(PATIENCE).await.unwrap();
        peers.push(peer);
    }
    peers.try_into().unwrap()
}

fn newcomer(root: &TempDir, identity: Identity, contacts: &[Peer; 2]) -> Builder {
    let (node, dir) = (identity.node_id().clone(), tempfile::tempdir_in(root).unwrap().keep());
    let contacts = contacts.iter().filter_map(|peer| peer.status().addr);
    counters(Peer::builder(node).identity(identity).data_dir(dir).contacts(contacts))
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_take_a_new_authority_and_a_list_of_revocations_from_their_directories() {
    let root = tempfile::tempdir().unwrap();
    let (old, mut new) = (DevAuthority::create("test").unwrap(), DevAuthority::create("test").unwrap());
    let peers = two(&root, &old).await;
    let apples = peers[1].create("apples", Counter { n: 1 }, Placement::Here).await.unwrap();
    let stolen = trusting(&new.issue(&node("peer-3")).unwrap(), [&old, &new]);
    let third = newcomer(&root, stolen.clone(), &peers).start().await.unwrap();
    assert!(third.joined(Duration::from_secs(1)).await.is_err(), "nobody trusts its authority");

    let issue = |new: &DevAuthority, name| trusting(&new.issue(&node(name)).unwrap(), [&old, new]);
    for peer in &peers {
        let name = peer.node_id().as_str();
        write(&root.path().join(name), &issue(&new, name), "");
    }
    third.joined(PATIENCE).await.unwrap();
    assert_eq!(third.ask(&apples, Add(1)).await.unwrap(), 2);

    new.revoke(Role::Peer, &node("peer-3"), &[]).unwrap();
    for peer in &peers {
        let name = peer.node_id().as_str();
        write(&root.path().join(name), &issue(&new, name), new.revocations());
    }
    let is_alone = |status: &Status| !status.holds_lease;
    third.wait_until(is_alone, PATIENCE).await.unwrap();
    let replacement = newcomer(&root, issue(&new, "peer-3"), &peers).start().await.unwrap();
    replacement.joined(PATIENCE).await.unwrap();
    assert_eq!(replacement.ask(&apples, Add(1)).await.unwrap(), 3);
    for peer in peers.into_iter().chain([third, replacement]) {
        peer.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_client_is_turned_away_and_its_successor_let_in() {
    let (root, mut authority) = (tempfile::tempdir().unwrap(), DevAuthority::create("test").unwrap());
    let peers = two(&root, &authority).await;
    let apples = peers[0].create("apples", Counter { n: 1 }, Placement::Here).await.unwrap();
    let [past, later] = [1, 2].map(|n| std::time::UNIX_EPOCH + Duration::from_secs(2_000_000_000 * (n - 1)));
    let issue =
        |authority: &DevAuthority| authority.issue_as(Role::Client, &node("shop"), past, later).unwrap();
    let contact = [format!("localhost:{}", peers[0].client_addr().unwrap().port())];
    let revoked = issue(&authority);
    let client = Client::connect(revoked.clone(), &contact).await.unwrap();
    assert_eq!(client.ask(&apples, Add(1)).await, Ok(2));

    authority.revoke(Role::Client, &node("shop"), &[]).unwrap();
    for peer in &peers {
        let name = peer.node_id().as_str();
        write(&root.path().join(name), &authority.issue(&node(name)).unwrap(), authority.revocations());
    }
    let begun = Instant::now();
    while client.ask_within(&apples, Add(0), Duration::from_secs(1)).await.is_ok() {
        assert!(begun.elapsed() < PATIENCE, "it is still served");
        sleep(Duration::from_millis(50)).await;
    }
    assert!(Client::connect(revoked, &contact).await.is_err());
    let successor = Client::connect(issue(&authority), &contact).await.unwrap();
    assert_eq!(successor.ask(&apples, Add(1)).await, Ok(3));
    for peer in peers {
        peer.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_identity_is_refused_and_the_old_one_stays() {
    let (root, authority) = (tempfile::tempdir().unwrap(), DevAuthority::create("test").unwrap());
    let peers = two(&root, &authority).await;
    let [past, later] = [1, 2].map(|n| std::time::UNIX_EPOCH + Duration::from_secs(1_000_000_000 * n));
    let other_node = authority.issue(&node("peer-2")).unwrap();
    let other_cluster = DevAuthority::create("demo").unwrap().issue(&node("peer-1")).unwrap();
    let other_role = authority.issue_as(Role::Client, &node("peer-1"), past, later).unwrap();
    for wrong in [other_node, other_cluster, other_role] {
        let told = peers[0].set_identity(wrong).unwrap_err();
        assert!(matches!(told, IdentityError::OtherHolder { .. }), "{told}");
    }
    let expired = authority.issue_for(&node("peer-1"), past, past + Duration::from_secs(1)).unwrap();
    let told = peers[0].set_identity(expired).unwrap_err().to_string();
    assert!(told.contains("expired") && told.contains("until 2001-09-09"), "{told}");
    let stranger = DevAuthority::create("test").unwrap();
    let own = authority.issue(&node("peer-1")).unwrap();
    let unsigned = Identity::from_pem(own.chain_pem(), own.key_pem(), stranger.certificate_pem()).unwrap();
    assert!(peers[0].set_identity(unsigned).is_err());
    let [own, other] = [0, 1].map(|at| peers[0].certificate_expires(peers[at].node_id()).unwrap());
    assert!(own > later && other > later, "in ten years: {own:?}, {other:?}");
    let pears = peers[1].create("pears", Counter { n: 1 }, Placement::Here).await.unwrap();
    assert_eq!(peers[0].ask(&pears, Add(1)).await.unwrap(), 2);
    for peer in peers {
        peer.shutdown().await;
    }
}

/// What a test says of names.
#[derive(Clone, Default)]
struct Names(Arc<Mutex<BTreeMap<String, SocketAddr>>>);

impl Names {
    fn set(&self, at: usize, addr: SocketAddr) {
        self.0.lock().unwrap().insert(format!("w{at:02}:7400"), addr);
    }

    fn of(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        let found = self.0.lock().unwrap().get(name).copied();
        found.map(|addr| vec![addr]).ok_or_else(|| io::Error::other("no such name"))
    }
}

#[test]
fn machines_find_each_other_by_name_after_all_addresses_have_changed() {
    on_simulated_ground(async {
        logs();
        let (names, mut machines) = (Names::default(), Machines::new(7));
        let setup = |names: &Names| {
            let names = names.clone();
            move |peer: Builder| {
                let all = (0..3).map(|at| format!("w{at:02}:7400"));
                peer.contact_names(all).resolver(move |name| names.of(name)).bootstrap(true)
            }
        };
        for at in 0..3 {
            machines.start_as(at, addr(at), setup(&names)).await;
            if at < 2 {
                names.set(at, addr(at));
            }
        }
        let told = machines.peer(0).joined(Duration::from_secs(20)).await.unwrap_err().to_string();
        assert!(told.contains("no address is known of w02:7400 (no such name)"), "{told}");
        names.set(2, addr(2));
        // Else one could decide alone, and would need no other.
        let all_vote = |s: &Status| s.members.values().filter(|member| member.votes).count() == 3 && !s.joint;
        for peer in machines.peers() {
            peer.wait_until(|s| s.holds_lease && all_vote(s), PATIENCE).await.unwrap();
        }

        (0..3).for_each(|at| machines.kill(at));
        for at in 0..3 {
            machines.start_as(at, moved(at, 1), setup(&names)).await;
        }
        sleep(Duration::from_secs(10)).await;
        assert!(machines.peers().all(|peer| !peer.status().holds_lease), "their names lead nowhere");
        (0..3).for_each(|at| names.set(at, moved(at, 1)));
        for peer in machines.peers() {
            peer.wait_until(|s| s.holds_lease && s.members.len() == 3, PATIENCE).await.unwrap();
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_real_peer_finds_its_cluster_by_name() {
    logs();
    let (root, authority) = (tempfile::tempdir().unwrap(), DevAuthority::create("test").unwrap());
    let ports = [(); 2].map(|()| reserved_port());
    let names = ports.map(|addr| format!("localhost:{}", addr.port()));
    let mut peers = vec![];
    for (name, listen) in ["peer-1", "peer-2"].into_iter().zip(ports) {
        let identity = authority.issue(&node(name)).unwrap();
        let peer =
            Peer::builder(node(name)).identity(identity).data_dir(root.path().join(name)).listen(listen);
        peers.push(peer.contact_names(names.clone()).bootstrap(true).start().await.unwrap());
    }
    for peer in &peers {
        peer.wait_until(|s| s.holds_lease && s.members.len() == 2, PATIENCE).await.unwrap();
    }
    let nameless = Peer::builder(node("peer-3")).identity(authority.issue(&node("peer-3")).unwrap());
    let told =
        nameless.data_dir(root.path()).contact_names(["localhost"]).start().await.unwrap_err().to_string();
    assert!(told.contains("\"localhost\" is no name with a port"), "{told}");
    for peer in peers {
        peer.shutdown().await;
    }
}
