//! A seed repeats exactly in a user's test. These tests never call `seed_from_name`, so the system's random numbers,
//! hash keys and wall clock are the real ones.

use serde_bytes::ByteBuf;
use standin::Peer;
use standin::identity::Role;
use standin::job::Job;
use standin::testing::{Cluster, Trial, Weather, World};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::{Add, PATIENCE, counter, counters};

const MARK: &str = "trace: ";

/// Everything that a run has observed, with simulated times and log indexes.
#[derive(Clone, Default)]
struct Trace(Arc<Mutex<Vec<String>>>);

impl Trace {
    fn note(&self, start: Instant, peer: &Peer, what: impl std::fmt::Debug) {
        let status = peer.status();
        let line =
            format!("{:?} {} {} {:?} {what:?}", start.elapsed(), status.node, status.term, status.applied);
        self.0.lock().unwrap().push(line);
    }

    /// Records a peer's events from now on.
    fn follow(&self, start: Instant, peer: &Peer) {
        let (trace, peer, mut events) = (self.clone(), peer.clone(), peer.events());
        tokio::spawn(async move {
            while let Ok(event) = events.recv().await {
                trace.note(start, &peer, event);
            }
        });
    }
}

/// Calls from peers and a client over lossy links, while the leader is replaced, cut off and replaced again.
async fn cluster_with_faults(seed: u64, trace: &Trace) {
    let (world, start) = (World::new(seed), Instant::now());
    let setup = |peer| counters(peer).clients(([0, 0, 0, 0], 0).into());
    let mut cluster = Cluster::simulated(world.clone(), 3, setup).await.unwrap();
    cluster.peers().for_each(|peer| trace.follow(start, peer));
    cluster.everything_lives_again().await.unwrap();
    let client = cluster.client(Role::Client, "ann").await.unwrap();
    for round in 0..3 {
        world.network().set_weather(Weather { loss: 30, ..Weather::fair() });
        let leader = cluster.leader().await.unwrap();
        let actor = counter(&cluster, leader, &format!("round-{round}"), 0).await;
        let session = client.session().await.unwrap();
        let caller = cluster.peer((leader + 1) % 3).clone();
        if round == 1 {
            cluster.isolate(leader);
        } else {
            cluster.kill(leader);
            cluster.replace_unjoined(leader).await.unwrap();
            trace.follow(start, cluster.peer(leader));
        }
        let heal = async {
            sleep(Duration::from_secs(3)).await;
            cluster.heal_all();
        };
        let replies =
            tokio::join!(caller.ask_durable(&actor, Add(1), PATIENCE), session.ask(&actor, Add(2)), heal);
        cluster.everything_lives_again().await.unwrap();
        trace.note(start, &caller, (replies, world.network().traffic()));
    }
}

/// A job with large results, under every kind of fault.
fn trial(seed: u64, trace: &Trace) {
    let (trace, starts) = (trace.clone(), Mutex::new(None));
    let program = move |job: Job| {
        // Each run has its own runtime, and so its own clock.
        let (runtime, mut starts) = (tokio::runtime::Handle::current().id(), starts.lock().unwrap());
        starts.take_if(|(of, _)| *of != runtime);
        let (trace, (_, start)) = (trace.clone(), *starts.get_or_insert((runtime, Instant::now())));
        trace.follow(start, job.peer());
        async move {
            let (noted, peer) = (trace.clone(), job.peer().clone());
            let stage = job.run_async("work", 0..24_u8, move |n, _| {
                noted.note(start, &peer, n);
                async move {
                    sleep(Duration::from_secs(1)).await;
                    Ok(ByteBuf::from(vec![n; 20_000]))
                }
            });
            let count = job.finish(stage.await?.len()).await;
            trace.note(start, job.peer(), &count);
            count
        }
    };
    assert_eq!(Trial::of(3).seed(seed).runs(1).stops(1).recoveries(1).run(|peer| peer, program).unwrap(), 24);
}

fn trace_of(seed: u64) -> Vec<String> {
    let trace = Trace::default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    runtime.unwrap().block_on(cluster_with_faults(seed, &trace));
    trial(seed, &trace);
    std::mem::take(&mut trace.0.lock().unwrap())
}

fn assert_same(one: &[String], other: &[String]) {
    assert_eq!(one.iter().zip(other).find(|(one, other)| one != other), None);
    assert_eq!(one.len(), other.len());
}

#[test]
#[ignore = "make test: other tests start it as their child process"]
fn child_process() {
    let seed = std::env::var("STANDIN_SEED").expect("this is not a test; other tests start it");
    trace_of(seed.parse().unwrap()).iter().for_each(|line| println!("{MARK}{line}"));
}

#[test]
fn a_seed_gives_the_same_trace_on_this_thread_and_in_another_process() {
    let seed = std::env::var("STANDIN_SEED").map_or(1, |seed| seed.parse().unwrap());
    let first = trace_of(seed);
    assert!(first.len() > 100, "{first:?}");
    assert_ne!(first, trace_of(seed + 1));
    assert_same(&first, &trace_of(seed));
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["seeds::child_process", "--exact", "--ignored", "--nocapture"]);
    let output =
        String::from_utf8(child.env("STANDIN_SEED", seed.to_string()).output().unwrap().stdout).unwrap();
    assert_same(
        &first,
        &Vec::from_iter(output.lines().filter_map(|line| Some(line.split_once(MARK)?.1.to_owned()))),
    );
}
