//! Answers about a made-up cluster, and what a server does with those who ask badly.

use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::header::{ALLOW, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use hyper::{Method, Request};
use serde_json::{Value, json};
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::answers::HttpService;
use super::*;
use crate::limits::{MAX_HTTP_CONNECTIONS, MAX_HTTP_HEADER_BYTES};
use crate::util::lock::lock;

const NASTY: &str = "</script><b>\"a\\b\"\n{}&amp;";

/// Tells what a test wants.
struct MadeUp {
    node: NodeId,
    report: Mutex<Value>,
    health: Mutex<Health>,
}

impl MadeUp {
    fn new() -> Arc<Self> {
        let kind = json!({
            "actors": 2, "messages": 7, "panics": 1, "checkpoints": 3, "checkpoint_bytes": 4096,
            "unsaved_ms": 1500, "fullest_mailbox": 256, "mailbox_room": 1024,
        });
        let addr = "10.0.0.7:7400";
        let member =
            |state| json!({ "addr": addr, "state": state, "votes": true, "actors": 2, "if_it_dies": {} });
        let report = json!({
            "cluster": NASTY, "node": "worker-1", "release": "0.1.0", "phase": "member", "holds_lease": true,
            "leader": "worker-1", "applied": 4711, "members": { "worker-1": member("up"), "worker-2": member("down") },
            "actors": { "all": 9, "running": 7, "waiting": 2, "short_of_copies": 3 }, "spare_machines": 1,
            "job": { "stages": [{ "name": NASTY, "done": 3, "tasks_per_second": 1.5, "remaining_ms": 2000 }] },
            "blockers": [{
                "kind": "lost_actor", "node": "worker-1", "other_nodes": 0, "awaited": NASTY, "waited_ms": 10_500,
                "advice": NASTY,
            }],
            "savepoints": {
                "location": "/saved", "recover_after_ms": 60_000, "generation": 2, "newest": NASTY, "age_ms": 1500,
                "bytes": 4096, "problem": NASTY,
            },
            "process": {
                "kinds": { "page": kind, NASTY: kind }, "connections": { "accepted": 5 },
                "commits": { "count": 3, "sum_us": 6000, "up_to_us": [[1000, 1], [5000, 2], [u64::MAX, 0]] },
            },
        });
        let health = Health { standing: ProcessPhase::Member, holds_lease: true, ..Health::default() };
        let node = NodeId::new("worker-1").unwrap();
        Arc::new(Self { node, report: Mutex::new(report), health: Mutex::new(health) })
    }

    fn short_of_copies(&self, number: u64) {
        lock(&self.report)["actors"]["short_of_copies"] = number.into();
    }
}

impl StatusSource for MadeUp {
    fn node(&self) -> &NodeId {
        &self.node
    }

    fn report(&self) -> Option<Report> {
        Some(serde_json::from_value(lock(&self.report).clone()).unwrap())
    }

    fn report_with_job(&self) -> BoxFuture<'_, Option<Report>> {
        Box::pin(async { self.report() })
    }

    fn past_events(&self, after: u64) -> Vec<PastEvent> {
        let event = |number: u64| {
            let event =
                json!({ "number": number, "age_ms": 5, "event": "actor_lost", "actor": ["page", NASTY] });
            serde_json::from_value(event).unwrap()
        };
        (after + 1..=3).map(event).collect()
    }

    fn actors(&self, pattern: &str, most: usize) -> Vec<ActorReport> {
        let id = ["page", pattern];
        let actor = json!({ "id": id, "home": "worker-1", "state": "running", "copies": 3, "lost": false });
        vec![serde_json::from_value(actor).unwrap(); most.min(2)]
    }

    fn health(&self) -> Health {
        lock(&self.health).clone()
    }

    fn machine(&self) -> LocalFigures {
        LocalFigures {
            calls_held: 6,
            disk_free_bytes: Some(1 << 40),
            clients: Some(ClientCounts { connections: 3, admitted: 40, refused: 2 }),
            certificate_expires: Some(1_800_000_000),
        }
    }

    fn pulse(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

/// The status, a header's value and the body of an answer.
async fn asked(answers: &HttpService, method: Method, target: &str) -> (u16, hyper::HeaderMap, String) {
    let request = Request::builder().method(method).uri(target).body(()).unwrap();
    let (head, body) = answers.to(&request).await.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (head.status.as_u16(), head.headers, String::from_utf8(body.to_vec()).unwrap())
}

async fn get(answers: &HttpService, target: &str) -> (u16, String) {
    let (status, _, body) = asked(answers, Method::GET, target).await;
    (status, body)
}

#[tokio::test]
async fn a_peer_is_ready_when_all_copies_were_there_once() {
    let source = MadeUp::new();
    let answers = HttpService::new(source.clone());
    assert_eq!(get(&answers, "/health/live").await, (200, "worker-1 is live\n".into()));
    let (status, why) = get(&answers, "/health/ready").await;
    assert_eq!((status, why.as_str()), (503, "3 actors have fewer copies than required\n"));
    source.short_of_copies(0);
    assert_eq!(get(&answers, "/health/ready").await, (200, "worker-1 is ready\n".into()));
    source.short_of_copies(8);
    assert_eq!(
        get(&answers, "/health/ready").await.0,
        200,
        "another machine's death is not this one's fault"
    );
    lock(&source.health).holds_lease = false;
    assert_eq!(get(&answers, "/health/ready").await.0, 503);
    assert_eq!(get(&answers, "/health/live").await.0, 200);
}

#[tokio::test]
async fn nothing_but_questions_is_taken() {
    let answers = HttpService::new(MadeUp::new());
    let (status, headers, why) = asked(&answers, Method::POST, "/health/live").await;
    assert_eq!((status, headers[ALLOW].to_str().unwrap()), (405, "GET, HEAD"));
    assert!(why.contains("read-only"), "{why}");
    let (status, why) = get(&answers, "/metric").await;
    assert!(status == 404 && why.contains("/metrics"), "{why}");
    let (status, why) = get(&answers, "/status.json?after=-1").await;
    assert!(status == 400 && why.contains("after"), "{why}");
}

#[tokio::test]
async fn status_has_the_report_and_what_happened_since() {
    let answers = HttpService::new(MadeUp::new());
    let (status, text) = get(&answers, "/status.json").await;
    assert_eq!(status, 200);
    let all: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(
        (&all["cluster"], all["members"]["worker-2"]["state"].as_str()),
        (&json!(NASTY), Some("down"))
    );
    assert!(all["headline"].as_str().unwrap().len() > 10);
    assert_eq!(all["events"].as_array().unwrap().len(), 3);
    assert!(all["events"][0]["text"].as_str().unwrap().contains(NASTY), "text stays text");
    assert!(!text.contains("named"), "nobody asked for actors");
    let named: Value =
        serde_json::from_str(&get(&answers, "/status.json?actors=page%2F%C3%BC*").await.1).unwrap();
    assert_eq!(named["named"][0]["id"][1], "page/ü*");
    assert_eq!(get(&answers, "/status.json?actors=%FF").await.0, 400);
    let later: Value = serde_json::from_str(&get(&answers, "/status.json?x=1&after=2").await.1).unwrap();
    assert_eq!(later["events"].as_array().unwrap().len(), 1);
    assert_eq!(later["events"][0]["number"], 3);
}

#[tokio::test]
async fn the_page_runs_what_it_holds_and_nothing_else() {
    let answers = HttpService::new(MadeUp::new());
    let (status, headers, page) = asked(&answers, Method::GET, "/").await;
    assert_eq!((status, headers[CONTENT_TYPE].to_str().unwrap()), (200, "text/html; charset=utf-8"));
    let policy = headers[CONTENT_SECURITY_POLICY].to_str().unwrap();
    let nonce = policy.split("script-src 'nonce-").nth(1).unwrap().split('\'').next().unwrap();
    assert_eq!(page.matches(&format!("nonce=\"{nonce}\"")).count(), 2, "the script and the style");
    assert_eq!(page.matches("</script>").count(), 1);
    assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    let other = asked(&answers, Method::GET, "/").await.1[CONTENT_SECURITY_POLICY].clone();
    assert_ne!(other.to_str().unwrap(), policy, "who saw one page cannot write into the next");
    for outside in ["src=", "@import", "url(", "http://", "https://"] {
        let own = if outside == "http://" { page.matches("http://www.w3.org/2000/svg").count() } else { 0 };
        assert_eq!(page.matches(outside).count(), own, "{outside}");
    }
}

#[tokio::test]
async fn metrics_are_as_prometheus_wants_them() {
    let (status, text) = get(&HttpService::new(MadeUp::new()), "/metrics").await;
    assert_eq!(status, 200);
    let written = NASTY.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    for line in [
        "standin_spare_machines 1".to_owned(),
        "standin_members{state=\"down\"} 1".to_owned(),
        "standin_actors{state=\"waiting\"} 2".to_owned(),
        "standin_blocked 1".to_owned(),
        "standin_blocked_seconds{kind=\"lost_actor\"} 10.5".to_owned(),
        "standin_lease_held 1".to_owned(),
        "standin_disk_free_bytes 1099511627776".to_owned(),
        "standin_clients 3".to_owned(),
        "standin_savepoint_age_seconds 1.5".to_owned(),
        "standin_savepoint_bytes 4096".to_owned(),
        "standin_savepoints_failing 1".to_owned(),
        "standin_generation 2".to_owned(),
        "standin_client_questions_total{result=\"refused\"} 2".to_owned(),
        "standin_certificate_expiry_timestamp_seconds 1800000000".to_owned(),
        format!("standin_messages_total{{kind=\"{written}\"}} 7"),
        format!("standin_stage_tasks{{stage=\"{written}\",state=\"done\"}} 3"),
        "standin_mailbox_fullness_ratio{kind=\"page\"} 0.25".to_owned(),
        "standin_unsaved_seconds{kind=\"page\"} 1.5".to_owned(),
        "standin_commit_seconds_bucket{le=\"0.005\"} 3".to_owned(),
        "standin_commit_seconds_sum 0.006".to_owned(),
    ] {
        assert!(text.lines().any(|found| found == line), "no {line} in\n{text}");
    }
}

#[tokio::test]
#[ignore = "make test-all: needs promtool"]
async fn needs_promtool_the_metrics_pass_its_check() {
    let (_, text) = get(&HttpService::new(MadeUp::new()), "/metrics").await;
    let mut promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("promtool is installed");
    promtool.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let said = promtool.wait_with_output().unwrap();
    let words = String::from_utf8_lossy(&[said.stdout, said.stderr].concat()).into_owned();
    assert!(said.status.success() && words.trim().is_empty(), "{words}");
}

fn server() -> HttpServer {
    let listener = listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    HttpServer::start(listener, MadeUp::new()).unwrap()
}

/// Connects and says this.
fn say(addr: SocketAddr, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    stream.write_all(text.as_bytes()).unwrap();
    stream
}

/// All that is answered until the other side closes; what was sent too much may break the connection.
fn answer_to(addr: SocketAddr, text: &str) -> String {
    let (mut stream, mut answer) = (say(addr, text), vec![]);
    let _ = stream.read_to_end(&mut answer);
    String::from_utf8(answer).unwrap()
}

/// Waits until the other side closes.
fn is_closed(mut stream: &TcpStream) -> bool {
    match stream.read(&mut [0; 64]) {
        Ok(read) => read == 0,
        Err(e) => e.kind() == ErrorKind::ConnectionReset,
    }
}

const PROBE: &str = "GET /health/live HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";

#[test]
fn a_probe_gets_through_however_many_others_are_silent() {
    let server = server();
    let silent: Vec<TcpStream> = (0..MAX_HTTP_CONNECTIONS * 2).map(|_| say(server.addr(), "GET /")).collect();
    assert!(answer_to(server.addr(), PROBE).ends_with("worker-1 is live\n"));
    assert!(is_closed(&silent[0]), "it made room for others");
}

#[test]
fn what_is_no_question_is_refused() {
    let server = server();
    let long = format!("GET / HTTP/1.1\r\nhost: {}", "a".repeat(MAX_HTTP_HEADER_BYTES + 1));
    assert!(answer_to(server.addr(), &long).starts_with("HTTP/1.1 431"));
    assert!(answer_to(server.addr(), "\x16\x03\x01 nonsense\r\n\r\n").starts_with("HTTP/1.1 400"));
    let head = answer_to(server.addr(), &PROBE.replace("GET", "HEAD"));
    assert!(head.starts_with("HTTP/1.1 200") && head.ends_with("\r\n\r\n"), "{head}");
    assert!(answer_to(server.addr(), PROBE).starts_with("HTTP/1.1 200"));
}

#[test]
fn the_port_is_free_when_the_server_has_stopped() {
    let server = server();
    let addr = server.addr();
    let open = say(addr, "GET /");
    assert!(listen(addr).is_err());
    server.stop();
    assert!(is_closed(&open));
    drop(listen(addr).unwrap());
}
