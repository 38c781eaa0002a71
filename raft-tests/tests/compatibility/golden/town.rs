//! The machines on which a golden directory is written: two peers in this process, the others in processes of their
//! own, which can be killed and frozen.

use chaos_process::Process;
use standin::id::NodeId;
use standin::identity::Authority;
use standin::{Builder, MemberStatus, Peer, Standing, Status};
use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use super::kinds::writers;
use super::record::{Fate, Record, Role, Seat};
use crate::child;
use crate::support::{PATIENCE, until};

/// Few vote, so that there are learners.
const VOTERS: usize = 5;
/// 250 years: the tests must be able to use these certificates for as long as there are any tests.
const CERTIFICATES_LAST: Duration = Duration::from_secs(250 * 365 * 24 * 3600);

/// Nobody else is likely to use these, and who restarts there later disturbs no other test: peers that come back look
/// for the others where they were.
fn address(machine: u8) -> SocketAddr {
    SocketAddr::from(([127, 205, 37, machine], 7400))
}

/// Logs go on behind a snapshot everywhere. On some machines it has almost everything, on others the log has.
fn describe(role: &Role) -> Builder {
    let every = if role.zone == "zone-0" { 40 } else { 300 };
    writers(role.describe()).snapshots(every, 20)
}

/// Starts the peer of a child process.
pub async fn start_writer(role: Role) -> Result<Peer, String> {
    describe(&role).start().await.map_err(|e| e.to_string())
}

pub struct Town {
    pub folder: PathBuf,
    pub record: Record,
    /// The founder, through which all is done.
    pub desk: Peer,
    authority: Authority,
    machines: u8,
    children: BTreeMap<NodeId, Process<(), ()>>,
}

pub fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

impl Town {
    pub async fn found(folder: &Path) -> Self {
        let authority = Authority::create("golden").unwrap();
        authority.save(folder.join("ca")).unwrap();
        let mut record = Record { voters: VOTERS, ..Record::default() };
        let role = admit(folder, &authority, &mut record, "desk", Fate::Stopped, 1);
        let desk = describe(&role).bootstrap(true).max_voters(VOTERS).start().await.unwrap();
        desk.joined(PATIENCE).await.unwrap();
        Self { folder: folder.to_owned(), record, desk, authority, machines: 1, children: BTreeMap::new() }
    }

    fn role(&mut self, name: &str, fate: Fate) -> Role {
        self.machines += 1;
        admit(&self.folder, &self.authority, &mut self.record, name, fate, self.machines)
    }

    /// A peer of this process.
    pub async fn settle(&mut self, name: &str, fate: Fate) -> Peer {
        let peer = describe(&self.role(name, fate)).start().await.unwrap();
        peer.joined(PATIENCE).await.unwrap();
        peer
    }

    /// A peer of its own process.
    pub async fn start(&mut self, name: &str, fate: Fate) {
        let role = self.role(name, fate);
        let child = chaos_process::spawn(child::command()).unwrap();
        let child = Process::start(child, &child::Role::Golden(role.clone()), drop).await;
        self.children.insert(role.node.clone(), child.unwrap());
        let listen = role.listen;
        self.stands(name, move |m| m.addr == listen && m.standing == Standing::Up).await;
    }

    /// The next process on a disk, at another address.
    pub async fn restart(&mut self, name: &str) {
        self.start(name, Fate::Cut).await;
    }

    /// Another machine under a name, with an empty disk.
    pub async fn replace(&mut self, name: &str) {
        std::fs::remove_dir_all(self.disk(name)).unwrap();
        self.start(name, Fate::Cut).await;
    }

    async fn stands(&self, name: &str, so: impl Fn(&MemberStatus) -> bool) {
        let node = node(name);
        self.desk.wait_until(|s| s.members.get(&node).is_some_and(&so), PATIENCE).await.unwrap();
    }

    /// SIGKILL.
    pub async fn kill(&mut self, name: &str) {
        let child = self.children.remove(&node(name)).unwrap();
        child.kill();
        child.exited().await.unwrap();
    }

    /// Waits until the others have noticed.
    pub async fn is_down(&self, name: &str) {
        self.stands(name, |m| m.standing == Standing::Down).await;
    }

    /// Waits until all that can be copied is, and as many vote as should: a machine may die then.
    pub async fn calm(&self) {
        let votes = |s: &Status| s.members.values().filter(|m| m.votes).count();
        let calm = |s: &Status| !s.joint && votes(s) == VOTERS && s.short_of_copies == 0;
        self.desk.wait_until(calm, PATIENCE).await.unwrap();
    }

    /// The power goes out: all at once.
    pub async fn cut(&mut self) {
        self.children.values().for_each(Process::kill);
        for child in std::mem::take(&mut self.children).into_values() {
            child.exited().await.unwrap();
        }
    }

    /// All children but one.
    pub fn others(&self, name: &str) -> impl Iterator<Item = &Process<(), ()>> {
        self.children.iter().filter(move |(other, _)| other.as_str() != name).map(|(_, child)| child)
    }

    pub fn disk(&self, name: &str) -> PathBuf {
        self.folder.join("disks").join(name)
    }

    /// The last one goes, in good order.
    pub async fn close(self) -> Record {
        self.desk.shutdown().await;
        drop(self.desk);
        is_closed(&self.folder, "desk").await;
        self.record
    }
}

/// Waits until a peer of this process that was stopped has closed its disk.
pub async fn is_closed(folder: &Path, name: &str) {
    let lock = File::open(folder.join("disks").join(name).join("lock")).unwrap();
    until("the disk is closed", || lock.try_lock().is_ok()).await;
}

/// Makes a place for a node, and an identity. The next process there gets the same, but for the address.
fn admit(
    folder: &Path,
    authority: &Authority,
    record: &mut Record,
    name: &str,
    fate: Fate,
    machine: u8,
) -> Role {
    let (node, addr) = (node(name), address(machine));
    let identity = folder.join("identities").join(name);
    if !identity.exists() {
        let until = UNIX_EPOCH + CERTIFICATES_LAST;
        authority.issue_for(&node, UNIX_EPOCH, until).unwrap().save(&identity).unwrap();
    }
    let zone = format!("zone-{}", record.seats.len() % 3);
    let seat = record.seats.entry(node.clone()).or_insert(Seat { zone, addr, fate });
    seat.addr = addr;
    let disk = folder.join("disks").join(name);
    let contacts = if machine == 1 { vec![] } else { vec![address(1)] };
    Role { node, zone: seat.zone.clone(), identity, disk, listen: addr, contacts }
}
