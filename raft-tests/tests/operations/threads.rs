//! Threads of a peer that has ended.

use standin::id::NodeId;
use standin::identity::Identity;
use standin::{Peer, Placement};
use std::process::Command;
use tokio::runtime;

use crate::support::*;

/// Set for the process that does it.
const CHILD: &str = "STANDIN_TEST_THREADS";

/// In the flags of a thread that has ended, and that the kernel is about to forget.
const IS_EXITING: u64 = 4;

/// Names of this process's threads, but for those of the program's own runtime, and those that RocksDB keeps for the
/// next store.
fn threads() -> Vec<String> {
    let mut names = vec![];
    for thread in std::fs::read_dir("/proc/self/task").unwrap() {
        // One that ends meanwhile has none.
        let Ok(stat) = std::fs::read_to_string(thread.unwrap().path().join("stat")) else { continue };
        let (name, fields) = stat.rsplit_once(") ").unwrap();
        let name = name.split_once(" (").unwrap().1;
        let flags: u64 = fields.split(' ').nth(6).unwrap().parse().unwrap();
        if flags & IS_EXITING == 0 && name != "mine" && !name.starts_with("rocksdb:") {
            names.push(name.to_owned());
        }
    }
    names.sort_unstable();
    names
}

/// In a process of its own: others have threads that come and go.
#[test]
fn a_peer_that_has_ended_leaves_no_thread() {
    if std::env::var_os(CHILD).is_none() {
        // The test runner names each thread after its test.
        let this = std::thread::current().name().unwrap().to_owned();
        let mut child = Command::new(std::env::current_exe().unwrap());
        let run = child.args(["--exact", &this]).env(CHILD, "1").output().unwrap();
        let said = String::from_utf8_lossy(&run.stdout);
        return assert!(run.status.success() && said.contains(" 1 passed"), "{said}");
    }
    let before = threads();
    let mine = runtime::Builder::new_multi_thread().thread_name("mine").enable_all().build();
    mine.unwrap().block_on(async {
        let dir = tempfile::tempdir().unwrap();
        for round in 0..6 {
            let node = NodeId::new("worker-1").unwrap();
            let identity = Identity::development("threads", &node).unwrap();
            let peer = counters(Peer::builder(node)).identity(identity).data_dir(dir.path()).bootstrap(true);
            let peer = peer.start().await.unwrap();
            peer.joined(PATIENCE).await.unwrap();
            let name = peer.create_if_absent("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
            peer.ask_durable(&name, Add(1), PATIENCE).await.unwrap();
            let while_it_ran = threads();
            match round % 3 {
                0 => peer.shutdown().await,
                1 => peer.leave(PATIENCE).await.unwrap(),
                _ => peer.drain(PATIENCE).await.unwrap(),
            }
            assert_eq!(threads(), before, "round {round}");
            assert!(while_it_ran.len() > before.len(), "{while_it_ran:?}");
        }
    });
}
