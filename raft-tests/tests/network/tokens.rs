//! The cluster token: its text, what is derived from it, and peers and clients that have nothing else.

use bytes::Bytes;
use standin::id::NodeId;
use standin::identity::{Identity, Role, Token};
use standin::testing::{Cluster, SimNetwork};
use standin::transport::{
    Dest, FramedStream, Hello, Lane, Refusal, Remote, Reply, RequestHandler, Transport, TransportConfig,
};
use standin::{Builder, Client, Peer, Placement};
use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::machines::{Machines, addr};
use crate::support::{Add, Counter, PATIENCE, add, counter, counters, on_simulated_ground, start, until};

/// A token that no cluster uses, and its CA in format 1. Every later release must derive the same CA.
const PINNED_TOKEN: &str =
    "standin1_4e1ff5b0b400d971088c3843baaa44a2a8e1b2c83867f428d9194c8326b5cae77a7c7a87";
const PINNED_CA: &str = "-----BEGIN CERTIFICATE-----
MIIBeTCCASugAwIBAgIUTzFWCrxBXCC7kfM9GgoMVpaE3mYwBQYDK2VwMCkxJzAl
BgNVBAMMHnN0YW5kaW4gdG9rZW4gNjJiMGYzMzg5OWNiODI1NjAgFw03MDAxMDEw
MDAwMDBaGA85OTk5MTIzMTAwMDAwMFowKTEnMCUGA1UEAwwec3RhbmRpbiB0b2tl
biA2MmIwZjMzODk5Y2I4MjU2MCowBQYDK2VwAyEA9KyR/4a07QQNqiqMCILMPT1G
Yjkm8YZeT8hM7MgvMXSjYzBhMBwGA1UdEQQVMBOGEXN0YW5kaW46Ly9kZWZhdWx0
MA4GA1UdDwEB/wQEAwIBBjAdBgNVHQ4EFgQU9KrpbkLOXssXUFfWw8+04VpMP6cw
EgYDVR0TAQH/BAgwBgEB/wIBADAFBgMrZXADQQB6Hv91jY8vnThVzQGf4l7lDdI6
Z0iA28gX6NptE/i8e9o2kOD+2tUeG9JG6bmzarXTEvalHHLErk3XLIy/YbUC
-----END CERTIFICATE-----";
const FOREIGN: &str = "uses another token";

fn name(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn with_token(peer: Builder, token: &Token) -> Builder {
    counters(peer).token(token.clone()).clients(SocketAddr::from(([127, 0, 0, 1], 0)))
}

async fn connect(cluster: &Cluster, identity: Identity) -> Result<Client, String> {
    let ports = cluster.peers().filter_map(Peer::client_addr).collect();
    cluster.client_at(identity, ports).await.map_err(|e| e.to_string())
}

fn assert_hides(text: &str, token: &str) {
    let shown = (9..token.len() - 8).find(|at| text.contains(&token[*at..at + 8]));
    assert_eq!(shown, None, "{text}");
}

#[test]
fn a_token_derives_the_same_ca_in_every_release() {
    on_simulated_ground(async {
        let token: Token = PINNED_TOKEN.parse().unwrap();
        assert_eq!(token.expose(), PINNED_TOKEN);
        let issued = token.issue(Role::Client, &name("shop")).unwrap();
        assert_eq!(issued.cluster(), "default");
        let trusts_pinned = Identity::from_pem(issued.chain_pem(), issued.key_pem(), PINNED_CA).unwrap();
        let mut cluster = start(1, move |peer| with_token(peer, &token)).await;
        connect(&cluster, trusts_pinned).await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn a_token_file_is_read_as_people_save_it() {
    let (dir, token) = (tempfile::tempdir().unwrap(), Token::generate().unwrap());
    let (file, text) = (dir.path().join("token"), token.expose());
    let forms = [
        text.clone(),
        format!("\n  {text} \n\n"),
        format!("\u{feff}{text}\r\n"),
        format!("\"{text}\" \r\n"),
        format!("'{text}'"),
        format!("{text} # production\n"),
        format!("# production\nexport STANDIN_TOKEN=\"{text}\"\n"),
        format!("STANDIN_TOKEN={text}\n"),
    ];
    let utf16 = format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in forms.map(String::into_bytes).into_iter().chain([utf16]) {
        std::fs::write(&file, &bytes).unwrap();
        assert_eq!(Token::load(&file).unwrap(), token, "{}", String::from_utf8_lossy(&bytes));
    }
    let other = Token::generate().unwrap().expose();
    for separator in [",", ", ", " ", "\r\n"] {
        let both: Token = format!("{text}{separator}{other}").parse().unwrap();
        assert_eq!(both.expose(), format!("{text},{other}"));
    }
}

#[test]
fn a_wrong_token_is_an_error_that_names_the_cause_and_shows_no_part_of_it() {
    let token = Token::generate().unwrap();
    let text = token.expose();
    let mut cases = vec![
        (String::new(), "it is empty"),
        (text[1..].to_owned(), "does not start with `standin1_`"),
        (text[9..].to_owned(), "does not start with `standin1_`"),
        (format!("{}\n{}", &text[..40], &text[40..]), "truncated"),
        (format!("{text}{text}"), "too long"),
        (format!("{text},{}", &text[..60]), "a second token follows the first, but it is truncated"),
        (format!("{text},{text},{text}"), "more than two"),
        (text.replace("standin1_", "standin2_"), "a later release"),
        (format!("{}é{}", &text[..72], &text[73..]), "checksum"),
        ("/etc/standin/token".to_owned(), "STANDIN_TOKEN_FILE"),
    ];
    for at in 9..text.len() {
        let other = if &text[at..=at] == "0" { "1" } else { "0" };
        cases.push((format!("{}{other}{}", &text[..at], &text[at + 1..]), "checksum"));
        cases.push((text[..at].to_owned(), "truncated"));
    }
    for (wrong, cause) in cases {
        let error = wrong.parse::<Token>().unwrap_err();
        assert!(error.to_string().contains(cause), "{cause}: {error}");
        assert_hides(&format!("{error} {error:?}"), &text);
    }
    let identity = token.issue(Role::Peer, &name("w1")).unwrap();
    assert_hides(&format!("{token:?} {identity:?} {:?}", token.authority().unwrap()), &text);
}

#[tokio::test]
async fn a_token_in_place_of_a_path_is_not_shown() {
    let text = Token::generate().unwrap().expose();
    for path in [&text[..], &text[..20], &text[9..], &format!("{text},{text}")] {
        let error = Token::load(path).unwrap_err();
        assert!(error.to_string().contains("looks like a token"), "{error}");
        assert_hides(&format!("{error} {error:?}"), &text);
    }
    assert_hides(&format!("{:?}", Identity::load(&text).unwrap_err()), &text);
    let error = Peer::builder(name("w1")).identity_dir(&text).start().await.unwrap_err();
    assert_hides(&error.to_string(), &text);
    assert_eq!(Token::redact("standin1_data/node.pem"), "standin1_data/node.pem");
}

#[test]
fn peers_and_clients_need_only_the_token_and_nothing_warns_of_expiry() {
    on_simulated_ground(async {
        let token = Token::generate().unwrap();
        let shared = token.clone();
        let mut cluster = start(3, move |peer| with_token(peer, &shared)).await;
        let apples = counter(&cluster, 1, "apples", 1).await;
        let client = connect(&cluster, token.issue(Role::Client, &name("shop")).unwrap()).await.unwrap();
        assert_eq!(client.ask(&apples, Add(1)).await, Ok(2));
        let report = client.report().await.unwrap();
        assert!(!report.headline().contains("certificate"), "{}", report.headline());

        let viewer = connect(&cluster, token.issue(Role::Looker, &name("ann")).unwrap()).await.unwrap();
        assert!(viewer.ask(&apples, Add(1)).await.is_err(), "roles still apply");
        let foreign = Token::generate().unwrap().issue(Role::Operator, &name("ann")).unwrap();
        let error = connect(&cluster, foreign).await.unwrap_err();
        assert!(error.contains(FOREIGN), "{error}");
        cluster.shutdown().await;
    });
}

#[test]
fn a_peer_with_a_foreign_token_is_told_so_and_neither_joins_nor_bootstraps() {
    on_simulated_ground(async {
        let [ours, theirs] = [(); 2].map(|()| Token::generate().unwrap());
        // It trusts the cluster, so here the other side ends the handshake.
        let one_sided: Token = format!("{},{}", theirs.expose(), ours.expose()).parse().unwrap();
        let mut machines = Machines::new(1);
        machines.start_as(0, addr(0), |peer| peer.token(ours).bootstrap(true)).await;
        machines.peer(0).joined(PATIENCE).await.unwrap();
        // No other test uses these machines: the cause in the error is kept by name and address for the whole process.
        for (at, token) in [(35, theirs), (36, one_sided)] {
            machines
                .start_as(at, addr(at), |peer| peer.token(token).contacts([addr(0)]).bootstrap(true))
                .await;
            let error = machines.peer(at).joined(PATIENCE).await.unwrap_err().to_string();
            assert!(error.contains(&format!("{}: it {FOREIGN}", addr(0))), "{error}");
        }
        assert_eq!(machines.peer(0).status().members.len(), 1);
    });
}

#[test]
fn a_token_is_rotated_by_three_rolling_restarts() {
    on_simulated_ground(async {
        let [old, new] = [(); 2].map(|()| Token::generate().unwrap().expose());
        let current = Arc::new(Mutex::new(old.parse::<Token>().unwrap()));
        let token = current.clone();
        let mut cluster = start(3, move |peer| with_token(peer, &token.lock().unwrap())).await;
        let apples = cluster.peer(0).create("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        let mut sum = 0;
        for text in [format!("{old},{new}"), format!("{new},{old}"), new.clone()] {
            *current.lock().unwrap() = text.parse().unwrap();
            for at in 0..3 {
                cluster.kill(at);
                cluster.restart(at).await.unwrap();
                cluster.wait_all(|status| status.holds_lease, PATIENCE).await.unwrap();
                sum += 1;
                assert_eq!(cluster.peer(at).ask_durable(&apples, Add(1), PATIENCE).await, Ok(sum));
            }
        }
        let operator =
            |text: &str| text.parse::<Token>().unwrap().issue(Role::Operator, &name("ann")).unwrap();
        connect(&cluster, operator(&new)).await.unwrap();
        assert!(connect(&cluster, operator(&format!("{old},{new}"))).await.unwrap_err().contains(FOREIGN));
        cluster.shutdown().await;
    });
}

struct Echo;

impl RequestHandler for Echo {
    fn on_hello(&self, _: &Hello) -> Result<(), Refusal> {
        Ok(())
    }

    fn on_request(&self, _: &Arc<Remote>, _: Lane, body: Bytes, reply: Reply) {
        reply.send(body.to_vec());
    }

    fn on_stream(&self, _: &Arc<Remote>, _: Bytes, _: FramedStream) {}
}

/// How long it takes to reach the process that replaces another at the same socket address.
async fn time_to_reach_successor(advertised: SocketAddr) -> Duration {
    let (network, token) = (SimNetwork::new(1), Token::generate().unwrap());
    let bind = |node: &str, listen, advertise| {
        let mut config = TransportConfig::lan(token.issue(Role::Peer, &name(node)).unwrap(), listen);
        (config.network, config.advertise) = (Some(network.bind(listen).unwrap()), Some(advertise));
        Transport::bind(config, Arc::new(Echo)).unwrap()
    };
    let (caller, first) = (bind("caller", addr(0), addr(0)), bind("first", addr(1), addr(1)));
    let dest = Dest::contact(addr(1));
    let ask = || caller.request(&dest, Lane::Call, vec![0; 100], PATIENCE);
    ask().await.unwrap();
    first.kill();
    drop(first);
    until("the address is free", || network.bind(addr(1)).is_ok()).await;
    let (_second, begin) = (bind("second", addr(1), advertised), Instant::now());
    while ask().await.is_err() {
        assert!(begin.elapsed() < PATIENCE);
    }
    begin.elapsed()
}

#[test]
fn only_a_successor_with_the_same_advertised_address_resets_its_predecessor_s_connections() {
    on_simulated_ground(async {
        let (same, other) = (time_to_reach_successor(addr(1)).await, time_to_reach_successor(addr(2)).await);
        println!("{same:?} with the same address, {other:?} with another");
        assert!(same < Duration::from_millis(300) && other > Duration::from_secs(1), "{same:?}, {other:?}");
    });
}

const CLOCK_FILE: &str = "FAKETIME_TIMESTAMP_FILE";

#[test]
#[ignore = "make test-all: needs faketime"]
fn needs_faketime_peers_and_clients_renew_their_certificates_while_weeks_pass() {
    let dir = tempfile::tempdir().unwrap();
    let clock = dir.path().join("clock");
    std::fs::write(&clock, "+0").unwrap();
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["tokens::child_process", "--exact", "--ignored"])
        // The dynamic loader replaces `$LIB` by the library directory of the platform.
        .env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1")
        .envs([("FAKETIME_NO_CACHE", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")])
        .env(CLOCK_FILE, clock)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains("1 passed"), "{printed}");
}

#[test]
#[ignore = "make test: other tests start it as their child process"]
fn child_process() {
    let Some(clock) = std::env::var_os(CLOCK_FILE) else { return };
    on_simulated_ground(async {
        let token = Token::generate().unwrap();
        let first = token.issue(Role::Client, &name("shop")).unwrap();
        let mut cluster = start(3, move |peer| with_token(peer, &token)).await;
        let client = connect(&cluster, first.clone()).await.unwrap();
        for days in [5, 10, 15] {
            std::fs::write(&clock, format!("+{days}d")).unwrap();
            sleep(Duration::from_secs(6)).await;
        }
        assert!(connect(&cluster, first).await.unwrap_err().contains("has expired"));
        // A new peer has no connections yet, so it checks the certificates of the others and of the client.
        let added = cluster.add().await.unwrap();
        let apples = counter(&cluster, added, "apples", 0).await;
        assert_eq!(add(&cluster, 0, &apples, 1).await, 1);
        cluster.kill(0);
        assert_eq!(client.ask_within(&apples, Add(1), PATIENCE).await, Ok(2));
        cluster.shutdown().await;
    });
}
