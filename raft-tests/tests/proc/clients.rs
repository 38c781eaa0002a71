//! What programs outside a cluster can take of a peer's memory.

use futures_util::future::join_all;
use standin::limits::MAX_CLIENT_BYTES;
use standin::{CallError, Client, Reason};
use std::time::Duration;

use super::child::TAKES_CLIENTS;
use super::fleet::{Fleet, Port};
use crate::support::usage::peak_memory;

/// Half a gigabyte, for an actor whose home is away: all of it would wait.
#[tokio::test(flavor = "multi_thread")]
async fn what_clients_send_takes_a_bounded_part_of_a_peers_memory() {
    let mut fleet = Fleet::start_with(3, &[(0, &[(TAKES_CLIENTS, "1")])]).await;
    let keys = fleet.create(&[2]).await;
    fleet.kill(2).await;
    let peer = fleet.process(0).clone();
    let port = peer.look().await.unwrap().clients.unwrap();
    let connect = |number| Client::connect(fleet.outsider(&format!("shop-{number}")), [port]);
    let clients = join_all((0..32).map(connect)).await;
    let before = peak_memory(peer.pid());

    let long = "x".repeat(4 << 20).into();
    let ask = |client: &Client| {
        let client = client.clone();
        let (key, long) = (&keys[0], &long);
        async move { client.ask_raw("keeper", key, "note", long, Duration::from_secs(5)).await }
    };
    let calls = clients.iter().flat_map(|client| (0..4).map(|_| ask(client.as_ref().unwrap())));
    let answers = join_all(calls).await;
    assert!(answers.iter().all(Result::is_err), "nobody was there");
    let is_busy =
        |answer: &Result<_, CallError>| matches!(answer, Err(CallError { reason: Reason::Busy(_), .. }));
    let grown = peak_memory(peer.pid()) - before;
    println!("{} MiB more, {} calls too many", grown >> 20, answers.iter().filter(|a| is_busy(a)).count());
    // Once for frames that have not come whole, twice for calls that are passed on, and what the allocator keeps.
    assert!(grown < 4 * MAX_CLIENT_BYTES, "{} MiB more", grown >> 20);
    fleet.replace(2, Port::Other).await;
    fleet.joined().await;
    fleet.check(0).await;
}
