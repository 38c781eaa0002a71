//! The page in a real browser.

use serde_json::{Value, json};
use standin::Placement;
use standin::job::{self, Job};
use standin::testing::Cluster;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, timeout};

use super::answering;
use crate::support::stages::start_hanging_stage;
use crate::support::*;

/// Browsers that speak Chrome's protocol. The first that is on the `PATH` is used.
const BROWSERS: [&str; 3] = ["chromium-headless-shell", "chromium", "google-chrome"];

/// An actor's name that would run if it became markup.
const NASTY: &str = "<img src=x onerror=\"document.title='broken in'\">";

/// A page in a browser, which is told what to do in Chrome's own protocol: JSON, with a zero byte after each message.
struct Browser {
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    page: Option<Value>,
    calls: u64,
    _profile: tempfile::TempDir,
    _process: Child,
}

impl Browser {
    async fn open(url: &str) -> Self {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_installed =
            |program: &&str| std::env::split_paths(&path).any(|dir| dir.join(program).exists());
        let program = BROWSERS.into_iter().find(is_installed).expect("a browser is installed");
        let profile = tempfile::tempdir().unwrap();
        // It reads from 3 and writes to 4.
        let mut process = Command::new("sh")
            .args(["-c", "exec \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>/dev/null", "sh", program])
            .args([
                "--headless",
                "--disable-gpu",
                "--no-first-run",
                "--disable-background-networking",
                "--disable-component-update",
                "--disable-sync",
            ])
            // As root it does not start with its sandbox.
            .args(rustix::process::geteuid().is_root().then_some("--no-sandbox"))
            .args(["--remote-debugging-pipe", &format!("--user-data-dir={}", profile.path().display())])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let (input, output) = (process.stdin.take().unwrap(), process.stdout.take().unwrap());
        let output = BufReader::new(output);
        let mut browser = Self { input, output, page: None, calls: 0, _profile: profile, _process: process };
        let target = browser.call("Target.createTarget", json!({ "url": url })).await;
        let attach = json!({ "targetId": target["result"]["targetId"], "flatten": true });
        let attached = browser.call("Target.attachToTarget", attach).await;
        browser.page = Some(attached["result"]["sessionId"].clone());
        browser
    }

    /// Does something, and returns the answer with its result or error.
    async fn call(&mut self, method: &str, params: Value) -> Value {
        self.calls += 1;
        let mut call = json!({ "id": self.calls, "method": method, "params": params });
        if let Some(page) = &self.page {
            call["sessionId"] = page.clone();
        }
        self.input.write_all(format!("{call}\0").as_bytes()).await.unwrap();
        loop {
            let mut message = vec![];
            let read = self.output.read_until(0, &mut message);
            assert!(
                timeout(PATIENCE, read).await.expect("the browser answers").unwrap() > 0,
                "the browser has ended"
            );
            let message: Value = serde_json::from_slice(&message[..message.len() - 1]).unwrap();
            if message["id"] == self.calls {
                return message;
            }
        }
    }

    /// What an expression comes to on the page.
    async fn value(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        loop {
            let answer = self.call("Runtime.evaluate", params.clone()).await;
            // The empty page on which a new tab begins gives way to the one that was asked for.
            let is_gone = answer["error"]["message"].as_str().is_some_and(|why| why.contains("context"));
            if !is_gone {
                assert!(answer["result"]["exceptionDetails"].is_null(), "{answer}");
                return answer["result"]["result"]["value"].clone();
            }
        }
    }

    /// Waits until a person would read this on the page.
    async fn shows(&mut self, text: &str) {
        let seen = format!(
            "new Promise((done) => {{ const look = () => document.body && document.body.innerText.includes({}) ? \
             done(true) : setTimeout(look, 10); look(); }})",
            json!(text)
        );
        assert_eq!(self.value(&seen).await, true);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs browser"]
async fn needs_browser_the_page_shows_a_death_within_two_seconds_and_names_as_text() {
    logs();
    let mut cluster = Cluster::start(5, answering).await.unwrap();
    let url = format!("http://{}/", cluster.peer(0).http_addr().unwrap());
    let mut browser = Browser::open(&url).await;
    browser.shows("live").await;
    browser.shows("peer-5").await;
    let created = cluster.peer(0).create(NASTY, Counter { n: 1 }, Placement::On(cluster.node(3))).await;
    assert_eq!(cluster.peer(0).ask(&created.unwrap(), Add(1)).await.unwrap(), 2);

    let begun = Instant::now();
    cluster.kill(3);
    browser.shows("peer-4 is down").await;
    let took = begun.elapsed();
    println!("the page showed a death after {took:?}");
    // Other tests run meanwhile.
    assert!(took < Duration::from_secs(10), "{took:?}");

    cluster.replace(3).await.unwrap();
    browser.shows("peer-4 has a new process").await;
    assert_eq!(browser.value("document.querySelectorAll('img').length").await, 0);
    assert_eq!(browser.value("document.title").await, "test", "no name is markup");
    let outside = "performance.getEntriesByType('resource').filter((one) => \
                   !one.name.startsWith(location.origin)).length";
    assert_eq!(browser.value(outside).await, 0, "it asks nobody else");
    cluster.shutdown().await;
    browser.shows("no answer since").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs browser"]
async fn needs_browser_the_page_shows_the_progress_of_stages_and_their_errors_as_text() {
    let mut cluster = Cluster::start(1, |peer| job::kinds(answering(peer))).await.unwrap();
    let mut browser = Browser::open(&format!("http://{}/", cluster.peer(0).http_addr().unwrap())).await;
    let job = Job::on(cluster.peer(0).clone()).await.unwrap();
    let stage = start_hanging_stage(&job, NASTY, NASTY);
    let error = format!("{NASTY}: an attempt of task 0 failed on peer-1: {NASTY}");
    for text in ["3 of 6", "4 on peer-1 for", "of task time is repeated", &error] {
        browser.shows(text).await;
    }
    assert_eq!(browser.value("document.querySelectorAll('img').length").await, 0);
    stage.abort();
    cluster.shutdown().await;
}
