//! `standin rescue` on the data directories of real peers.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Kind, Policy};
use standin::identity::Token;
use standin::savepoint::Location;
use standin::{Builder, Peer, Placement};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::credentials::run;
use crate::{Add, Counter, PATIENCE};

/// It is kept only on its host's disk.
#[derive(Serialize, Deserialize)]
struct Scratch;

impl Actor for Scratch {
    const KIND: &'static str = "scratch";

    fn policy() -> Policy {
        Policy { copies: 0, ..Policy::default() }
    }
}

struct Site<'a> {
    dir: &'a Path,
    token: Token,
    runtime: Runtime,
}

impl Site<'_> {
    /// A peer whose data directory is `disk`. Without contacts, it may bootstrap a cluster.
    fn describe(&self, node: &str, disk: &str, contacts: &[&Peer]) -> Builder {
        let contacts: Vec<SocketAddr> = contacts.iter().map(|peer| peer.status().addr.unwrap()).collect();
        Peer::builder(node.parse().unwrap())
            .token(self.token.clone())
            .data_dir(self.dir.join(disk))
            .listen(([127, 0, 0, 1], 0).into())
            .bootstrap(contacts.is_empty())
            .contacts(contacts)
            .kind(Kind::of::<Counter>().handles::<Add>())
            .kind(Kind::of::<Scratch>())
    }

    fn join(&self, builder: Builder) -> Peer {
        let peer = self.runtime.block_on(builder.start()).unwrap();
        self.runtime.block_on(peer.joined(PATIENCE)).unwrap();
        peer
    }

    /// Runs `standin rescue`, checks its exit status and a part of its output, and returns all of that.
    fn expect(&self, arguments: &str, status: i32, part: &str) -> String {
        let found = run(self.dir, &[], &format!("rescue {arguments}"));
        assert!(found.0 == status && found.1.contains(part), "{arguments}: {found:?}");
        found.1
    }

    /// Reads the counter. A read is repeated if a lease has lapsed meanwhile.
    fn apples(&self, peer: &Peer) -> u64 {
        let apples = ActorRef::<Counter>::new("apples").unwrap();
        let ask = || self.runtime.block_on(peer.ask_durable(&apples, Add(0), PATIENCE));
        ask().or_else(|_| ask()).or_else(|_| ask()).unwrap()
    }
}

/// Starts three peers with a counter, and with an actor that only the third disk has.
fn old_cluster(site: &Site<'_>) -> [Peer; 3] {
    let first = site.join(site.describe("w1", "old-1", &[]));
    let [second, third] =
        [2, 3].map(|n| site.join(site.describe(&format!("w{n}"), &format!("old-{n}"), &[&first])));
    site.runtime.block_on(async {
        let has_three_voters =
            |status: &standin::Status| status.members.values().filter(|member| member.votes).count() == 3;
        first.wait_until(has_three_voters, PATIENCE).await.unwrap();
        third.create("\u{1b}[2J", Scratch, Placement::Here).await.unwrap();
        first.create("apples", Counter { n: 7 }, Placement::Here).await.unwrap();
    });
    [first, second, third]
}

#[test]
fn one_surviving_disk_is_rescued_and_the_old_cluster_cannot_disturb_the_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site { dir: dir.path(), token: Token::generate().unwrap(), runtime: Runtime::new().unwrap() };
    let old = old_cluster(&site);
    site.expect("export old-1 rescue", 1, "is in use by another peer: stop that peer first");
    site.runtime.block_on(async { tokio::join!(old[0].shutdown(), old[1].shutdown(), old[2].shutdown()) });

    site.expect("finish rescue", 1, "has no exports");
    site.expect("finish nowhere", 1, "does not exist");
    site.expect("export nowhere rescue", 1, "it is not a data directory");
    assert!(!dir.path().join("nowhere").exists());
    let exported = site.expect("export old-1 rescue", 0, "standin rescue finish rescue");
    assert_eq!(site.expect("export old-1 rescue", 0, "w1"), exported);
    let plan = site.expect("finish rescue", 1, "pass --accept-loss");
    for line in ["No export: w2, w3.", "1 actor will be MISSING", "1 of kind scratch", "scratch/\\u{1b}[2J"] {
        assert!(plan.contains(line), "{plan}");
    }
    assert!(["savepoints", "generations"].iter().all(|name| !dir.path().join("rescue").join(name).exists()));
    site.expect("finish rescue --accept-loss", 0, "Wrote savepoint");
    site.expect("finish rescue --accept-loss", 1, "has a finished rescue");
    fs::remove_dir_all(dir.path().join("rescue/exports")).unwrap();

    // The old disk still works, and its peer waits for its majority at an address that the new peers know.
    let survivor = site.runtime.block_on(site.describe("w1", "old-1", &[]).start()).unwrap();
    let location = Location::open(dir.path().join("rescue").to_str().unwrap()).unwrap();
    let first = site.join(site.describe("w1", "new-1", &[&survivor]).savepoints(location));
    let later =
        |n: u32| site.join(site.describe(&format!("w{n}"), &format!("new-{n}"), &[&survivor, &first]));
    let (second, third) = (later(2), later(3));
    assert_eq!(site.apples(&third), 7);
    site.runtime.block_on(second.shutdown());
    let second = later(2);
    assert_eq!(site.apples(&second), 7);
    let lost = Vec::from_iter(second.actors().into_iter().filter(|line| line.lost).map(|line| line.id));
    assert_eq!(Vec::from_iter(lost.iter().map(|id| id.kind())), ["scratch"]);

    let intruder = site.runtime.block_on(site.describe("w2", "old-2", &[&first]).start()).unwrap();
    // It keeps waiting, because the contact could be the one that is wrong.
    let (interval, end) = (Duration::from_secs(1), Instant::now() + PATIENCE);
    loop {
        let refusal = site.runtime.block_on(intruder.joined(interval)).unwrap_err().to_string();
        if refusal.contains("another cluster") {
            break;
        }
        assert!(Instant::now() < end, "{refusal}");
    }
    assert_eq!(site.apples(&second), 7);
    for peer in [survivor, intruder, first, second, third] {
        site.runtime.block_on(peer.shutdown());
    }
}

#[test]
fn a_disk_that_has_lost_acknowledged_writes_counts_as_a_loss() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site { dir: dir.path(), token: Token::generate().unwrap(), runtime: Runtime::new().unwrap() };
    let peer = site.join(site.describe("w1", "disk", &[]));
    site.runtime.block_on(peer.create("apples", Counter { n: 7 }, Placement::Here)).unwrap();
    site.runtime.block_on(peer.shutdown());
    // A later process acknowledges more writes, which the database then loses.
    let (database, older) = (dir.path().join("disk/db"), dir.path().join("older"));
    fs::create_dir(&older).unwrap();
    for file in fs::read_dir(&database).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), older.join(file.file_name())).unwrap();
    }
    site.expect("export disk whole", 0, "w1");
    site.expect("finish whole", 0, "Wrote savepoint");
    site.runtime.block_on(site.join(site.describe("w1", "disk", &[])).shutdown());
    fs::remove_dir_all(&database).unwrap();
    fs::rename(&older, &database).unwrap();
    site.expect("export disk damaged", 0, "has LOST acknowledged writes");
    site.expect("finish damaged", 1, "pass --accept-loss");
}
