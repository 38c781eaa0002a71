//! What peers tell browsers, Prometheus and health probes. All clusters here are real: others connect to them.

mod browser;

use serde_json::Value;
use standin::actor::Kind;
use standin::job::{self, Job};
use standin::testing::Cluster;
use standin::{Builder, Event, Placement};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use crate::support::http::{get, until};
use crate::support::stages::start_hanging_stage;
use crate::support::*;

/// A peer that answers at any free port.
fn answering(peer: Builder) -> Builder {
    peer.http(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).kind(Kind::of::<Counter>().handles::<Add>())
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_know_who_is_ready_and_the_status_who_is_dead() {
    logs();
    let mut cluster = Cluster::start(3, answering).await.unwrap();
    let addrs: Vec<SocketAddr> = cluster.peers().map(|peer| peer.http_addr().unwrap()).collect();
    for addr in &addrs {
        assert_eq!(get(*addr, "/health/live").await.unwrap().0, 200);
        until(*addr, "/health/ready", |status, _| status == 200).await;
    }
    let apples = cluster.peer(0).create("apples", Counter { n: 1 }, Placement::Here).await.unwrap();
    assert_eq!(cluster.peer(1).ask(&apples, Add(1)).await.unwrap(), 2);
    let metrics =
        until(addrs[0], "/metrics", |_, body| body.contains("standin_actors{state=\"running\"} 1")).await;
    assert!(metrics.contains("standin_peer_info{cluster=\"test\",node=\"peer-1\""), "{metrics}");

    let found = get(addrs[1], "/status.json?actors=counter/*").await.unwrap().1;
    let found: Value = serde_json::from_str(&found).unwrap();
    assert_eq!(
        (&found["named"][0]["id"][1], &found["named"][0]["host"]),
        (&"apples".into(), &"peer-1".into())
    );

    let begun = Instant::now();
    cluster.kill(2);
    assert!(get(addrs[2], "/health/live").await.is_err(), "a killed peer answers nobody");
    let is_dead = |body: &str| {
        let status: Value = serde_json::from_str(body).unwrap();
        status["members"]["peer-3"]["state"] == "down"
            && status["events"].as_array().unwrap().iter().any(|event| event["event"] == "peer_down")
    };
    until(addrs[0], "/status.json", |_, body| is_dead(body)).await;
    println!("a death was told after {:?}", begun.elapsed());
    cluster.kill(1);
    until(addrs[0], "/health/ready", |status, _| status == 503).await;
    assert_eq!(get(addrs[0], "/health/live").await.unwrap().0, 200, "to restart it would not help");
    cluster.shutdown().await;
    assert!(get(addrs[0], "/health/live").await.is_err(), "the port is free");
}

/// Asks as fast as it can, and leaves as many connections open as it gets.
async fn flood(addr: SocketAddr, number: usize, goes_on: Arc<AtomicBool>, answers: Arc<AtomicUsize>) {
    let mut silent = vec![];
    while goes_on.load(Ordering::Relaxed) {
        let path = ["/status.json", "/metrics", "/", "/health/ready"][number % 4];
        answers.fetch_add(usize::from(get(addr, path).await.is_ok()), Ordering::Relaxed);
        if silent.len() < 20 {
            silent.extend(TcpStream::connect(addr).await);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_lease_lapses_however_many_ask() {
    logs();
    let mut cluster = Cluster::start(3, answering).await.unwrap();
    let mut events: Vec<_> = cluster.peers().map(standin::Peer::events).collect();
    let (goes_on, answers) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicUsize::new(0)));
    let addrs: Vec<SocketAddr> = cluster.peers().map(|peer| peer.http_addr().unwrap()).collect();
    let floods: Vec<_> = (0..24)
        .map(|number| tokio::spawn(flood(addrs[number % 3], number, goes_on.clone(), answers.clone())))
        .collect();
    sleep(PAST_LEASES).await;
    for addr in addrs {
        assert_eq!(get(addr, "/health/live").await.unwrap().0, 200, "a probe gets through");
    }
    goes_on.store(false, Ordering::Relaxed);
    for flood in floods {
        flood.await.unwrap();
    }
    println!("{} answers in {PAST_LEASES:?}", answers.load(Ordering::Relaxed));
    for events in &mut events {
        while let Ok(event) = events.try_recv() {
            assert!(!matches!(event, Event::LeasePaused | Event::PeerDown { .. }), "{event:?}");
        }
    }
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_port_that_is_taken_is_named() {
    let taken = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let addr = taken.local_addr().unwrap();
    let refused = Cluster::start(1, move |peer| peer.http(addr)).await.map(drop).unwrap_err().to_string();
    assert!(refused.contains(&addr.to_string()) && refused.contains("choose another"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_show_progress_under_a_bounded_number_of_stage_labels() {
    let mut cluster = Cluster::start(1, |peer| job::kinds(answering(peer))).await.unwrap();
    let (addr, job) = (cluster.peer(0).http_addr().unwrap(), Job::on(cluster.peer(0).clone()).await.unwrap());
    let job = &job;
    let step = async |round: u64, (): ()| {
        job.run("step", [1, 2], |n, _| Ok(*n)).await?;
        let done = "standin_stage_tasks{stage=\"train[N] step\",state=\"done\"} 2\n";
        until(addr, "/metrics", |_, body| body.contains(done)).await;
        Ok(if round < 2 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    };
    job.iterate("train", (), step).await.unwrap();

    let mut stages = vec![start_hanging_stage(job, "a \"b\" \\", "bad input")];
    let series =
        |state, count| format!(r#"standin_stage_tasks{{stage="a \"b\" \\",state="{state}"}} {count}"#);
    let counts = [series("done", 3), series("running", 1), series("waiting", 1), series("failed", 1)];
    // A stage has no estimate during its first 100 ms, which its quick tasks may not need.
    let others =
        ["job_progress_known 1", "job_unsaved_seconds{machine=\"peer-1\"}", "stage_remaining_seconds{"];
    let expected = Vec::from_iter(counts.iter().map(String::as_str).chain(others));
    let metrics = until(addr, "/metrics", |_, body| expected.iter().all(|text| body.contains(text))).await;
    assert!(!metrics.contains("train[1]") && !metrics.contains("bad input"), "{metrics}");

    stages.extend((0..40).map(|n| start_hanging_stage(job, &format!("file_x{n}"), "bad input")));
    until(addr, "/status.json", |_, body| body.matches("\"name\":\"file_x").count() == 40).await;
    let metrics = until(addr, "/metrics", |_, body| body.contains("{stage=\"other\"")).await;
    assert!(metrics.matches("standin_stage_blocked{").count() <= 33, "{metrics}");
    stages.iter().for_each(tokio::task::JoinHandle::abort);
    cluster.shutdown().await;
}
