//! Whoever waits for a peer may give up at any point, and may wait on any thread. What a call ends has let go of the
//! machine when it returns.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use standin::actor::ActorRef;
use standin::id::NodeId;
use standin::identity::Identity;
use standin::testing::Cluster;
use standin::{Builder, Peer, PhaseStatus, Placement, Reason, StartError};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;
use tokio::runtime::{self, Runtime};
use tokio::time::{Instant, timeout};

use crate::support::*;

/// At which point users give up: after how many looks at what they wait for.
fn points() -> impl Iterator<Item = usize> {
    (0..12).step_by(if is_simulated() { 1 } else { 4 })
}

/// Looks so often whether something has ended, and then waits no longer.
async fn give_up<T>(after: usize, what: impl Future<Output = T>) -> Option<T> {
    let (mut what, mut looks) = (pin!(what), 0);
    poll_fn(|task| {
        if looks == after {
            return Poll::Ready(None);
        }
        looks += 1;
        let ended = what.as_mut().poll(task).map(Some);
        if ended.is_pending() && looks == after { Poll::Ready(None) } else { ended }
    })
    .await
}

#[test]
fn a_creation_that_is_given_up_leaves_a_name_that_can_be_used() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        for (round, after) in points().enumerate() {
            for home in 0..3 {
                let (key, home) = (format!("{round} {home}"), Placement::On(cluster.node(home)));
                let me = cluster.peer(0);
                drop(give_up(after, me.create(&key, Counter { n: 1 }, home.clone())).await);
                let name = me.create_if_absent(&key, Counter { n: 1 }, home).await.unwrap();
                assert_eq!(me.ask(&name, Add(0)).await, Ok(1), "{after:?}");
            }
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn an_end_a_move_and_a_session_that_are_given_up_are_in_nobodys_way() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        let me = cluster.peer(0).clone();
        for (round, after) in points().enumerate() {
            let name = counter(&cluster, 1, &format!("{round}"), 1).await;
            drop(give_up(after, me.move_to(&name, &cluster.node(2))).await);
            me.move_to(&name, &cluster.node(0)).await.unwrap();
            assert_eq!(me.ask(&name, Add(0)).await, Ok(1), "{after:?}");
            assert_eq!(cluster.peer(0).status().actors_here, 1);
            drop(give_up(after, me.revive(&name)).await);

            drop(give_up(after, me.session()).await);
            let session = me.session().await.unwrap();
            assert_eq!(session.ask(&name, Add(1)).await, Ok(2));
            let id = session.id();
            if after > 0 {
                drop(give_up(after, session.close()).await);
                let is_closed =
                    async || me.resume_session(id, 2).await.is_err_and(|e| e.reason == Reason::NoSuchSession);
                let end = Instant::now() + PATIENCE;
                while !is_closed().await {
                    assert!(Instant::now() < end, "it stays open: {after:?}");
                }
            }

            drop(give_up(after, me.stop(&name)).await);
            match me.stop(&name).await {
                Ok(()) => {}
                Err(e) => assert_eq!(e.reason, Reason::NoSuchActor, "{after:?}"),
            }
            let again = counter(&cluster, 1, &format!("{round}"), 7).await;
            assert_eq!(me.ask(&again, Add(0)).await, Ok(7));
            me.stop(&again).await.unwrap();
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn a_name_is_forgotten_although_nobody_waits_for_that() {
    on_either_ground(async {
        let mut cluster = cluster(4).await;
        for after in points().skip(1).step_by(3) {
            let dead = cluster.peers().count() - 1;
            cluster.kill(dead);
            let (me, node) = (cluster.peer(0).clone(), cluster.node(dead));
            let is_down = |s: &standin::Status| s.members[&node].standing != standin::Standing::Up;
            me.wait_until(is_down, PATIENCE).await.unwrap();
            drop(give_up(after, me.forget(&node)).await);
            me.wait_until(|s| !s.members.contains_key(&node), PATIENCE).await.unwrap();
            cluster.restart(dead).await.unwrap();
            cluster.everything_lives_again().await.unwrap();
        }
        cluster.shutdown().await;
    });
}

fn alone(dir: &Path, listen: SocketAddr) -> Builder {
    let node = NodeId::new("worker-1").unwrap();
    let identity = Identity::development("alone", &node).unwrap();
    counters(Peer::builder(node)).identity(identity).data_dir(dir).listen(listen).bootstrap(true)
}

type Ends = fn(&Peer) -> BoxFuture<'_, ()>;

/// The natural way to write a restart, with somebody who still listens to the old process.
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_has_ended_has_let_go_of_its_directory_and_its_port() {
    logs();
    let dir = tempfile::tempdir().unwrap();
    let mut listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let ends: [Ends; 3] = [
        |peer| peer.shutdown().boxed(),
        |peer| peer.leave(PATIENCE).map(drop).boxed(),
        |peer| peer.drain(PATIENCE).map(drop).boxed(),
    ];
    let (mut kept, mut sum) = (vec![], 0);
    for end in ends {
        let peer = alone(dir.path(), listen).start().await.unwrap();
        peer.joined(PATIENCE).await.unwrap();
        listen = peer.status().addr.unwrap();
        let name = peer.create_if_absent("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        sum += 1;
        assert_eq!(peer.ask_durable(&name, Add(1), PATIENCE).await, Ok(sum));
        let mut events = peer.events();
        let listener = tokio::spawn(async move { while events.recv().await.is_ok() {} });
        end(&peer).await;
        timeout(PATIENCE, listener).await.expect("there is no more to hear").unwrap();
        assert_eq!(peer.status().phase, PhaseStatus::Stopped);
        assert_eq!(peer.ask(&name, Add(1)).await.unwrap_err().reason, Reason::Shutdown);
        assert_eq!(peer.stop(&name).await.unwrap_err().reason, Reason::Shutdown);
        kept.push((peer, name));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_lets_go_although_nobody_waits_for_its_end() {
    logs();
    let dir = tempfile::tempdir().unwrap();
    let mut kept = vec![];
    let ends: [Ends; 3] = [
        |peer| peer.shutdown().boxed(),
        |peer| peer.leave(PATIENCE).map(drop).boxed(),
        |peer| peer.drain(PATIENCE).map(drop).boxed(),
    ];
    for end in ends {
        let peer = alone(dir.path(), SocketAddr::from(([127, 0, 0, 1], 0))).start().await.unwrap();
        peer.joined(PATIENCE).await.unwrap();
        let addr = peer.status().addr.unwrap();
        assert_eq!(give_up(1, end(&peer)).await, None, "it is polled once, and then dropped");
        let lock = std::fs::File::open(dir.path().join("lock")).unwrap();
        until("the directory is free", || lock.try_lock().is_ok()).await;
        until("the port is free", || std::net::UdpSocket::bind(addr).is_ok()).await;
        kept.push(peer);
    }
}

struct Parked(Thread);

impl Wake for Parked {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// On this very thread, without any runtime.
fn wait_here<T>(what: impl Future<Output = T>) -> T {
    let (mut what, waker) = (Box::pin(what), Waker::from(Arc::new(Parked(thread::current()))));
    loop {
        if let Poll::Ready(done) = what.as_mut().poll(&mut Context::from_waker(&waker)) {
            return done;
        }
        thread::park();
    }
}

async fn uses_everything(cluster: &Cluster, key: &str) {
    let me = cluster.peer(0);
    me.joined(PATIENCE).await.unwrap();
    for at in [0, 1] {
        let home = Placement::On(cluster.node(at));
        let name = me.create(key, Counter { n: 0 }, home).await.unwrap();
        let brief = Duration::from_secs(5);
        assert_eq!(me.ask(&name, Add(1)).await, Ok(1));
        assert_eq!(me.ask_within(&name, Add(1), brief).await, Ok(2));
        assert_eq!(me.ask_durable(&name, Add(1), brief).await, Ok(3));
        me.tell(&name, Add(1)).await.unwrap();
        let late = me.ask_within(&name, AddSlowly(0, 500), Duration::from_millis(50)).await;
        assert_eq!(late.unwrap_err().reason, Reason::Deadline);
        me.watch(&name).await.unwrap();
        let session = me.session().await.unwrap();
        assert_eq!(session.ask_within(&name, Add(1), brief).await, Ok(5));
        session.close().await.unwrap();
        me.move_to(&name, &cluster.node(2)).await.unwrap();
        me.revive(&name).await.unwrap();
        me.stop(&name).await.unwrap();
        let nobody = me.ask_within(&ActorRef::<Counter>::new("nobody").unwrap(), Add(1), brief).await;
        assert_eq!(nobody.unwrap_err().reason, Reason::NoSuchActor);
        assert!(me.wait_until(|_| false, Duration::from_millis(50)).await.is_err());
    }
}

#[test]
fn a_peer_may_be_used_on_threads_without_tokio_or_without_its_timers() {
    logs();
    let theirs = Runtime::new().unwrap();
    let mut cluster = theirs.block_on(cluster(3));
    wait_here(uses_everything(&cluster, "plain"));
    let timeless = runtime::Builder::new_current_thread().build().unwrap();
    timeless.block_on(uses_everything(&cluster, "timeless"));
    let peer = cluster.peer(0).clone();
    wait_here(peer.shutdown());
    theirs.block_on(cluster.shutdown());
}

#[test]
fn where_actors_could_not_run_a_peer_says_so_and_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let start = || alone(dir.path(), SocketAddr::from(([127, 0, 0, 1], 0))).start();
    let timeless = runtime::Builder::new_multi_thread().build().unwrap();
    for refused in [wait_here(start()), timeless.block_on(start())] {
        assert!(matches!(&refused, Err(StartError::Config(why)) if why.contains("runtime")), "{refused:?}");
    }
}
