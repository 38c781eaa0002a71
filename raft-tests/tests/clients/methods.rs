//! Methods of `#[standin::actor]`, called through a client with their types and as JSON.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use standin::identity::Role;
use standin::prelude::*;
use standin::testing::Cluster;
use standin::{Builder, Client, Outcome};
use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::support::{PATIENCE, on_either_ground, start};

#[derive(Serialize, Deserialize)]
pub struct Details {
    limits: BTreeMap<i8, u64>,
    addr: IpAddr,
    ids: Vec<u128>,
    rates: Vec<f32>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Account {
    cents: i64,
}

#[standin::actor(kind = "account", crate = "standin")]
impl Account {
    pub async fn deposit(&mut self, cents: i64) -> i64 {
        self.cents += cents;
        self.cents
    }

    pub async fn pay(&mut self, cents: i64, tip: Option<i64>) -> i64 {
        self.deposit(-cents - tip.unwrap_or(0)).await
    }

    pub async fn balance(&self) -> i64 {
        self.cents
    }

    pub async fn echo(&self, details: Details) -> Details {
        details
    }

    pub async fn route(&self, via: Vec<IpAddr>) -> Vec<IpAddr> {
        via
    }
}

#[derive(Serialize, Deserialize)]
struct Ping;

impl Message for Ping {
    const NAME: &'static str = "ping";
    type Reply = ();
}

impl Handler<Ping> for Account {
    async fn handle(&mut self, _: Ping, _: &mut Context<Self>) {}
}

/// The client's peer forwards each call to the account's peer.
async fn bank() -> (Cluster, Client) {
    let setup = |peer: Builder| {
        peer.clients("127.0.0.1:0".parse().unwrap()).kind(Kind::of::<Account>().methods().handles::<Ping>())
    };
    let cluster = start(2, setup).await;
    cluster.peer(1).create("ann", Account::default(), Placement::Here).await.unwrap();
    cluster.cut_off_clients(1);
    let identity = cluster.outsider(Role::Client, "shop").unwrap();
    let client = cluster.client_at(identity, vec![cluster.peer(0).client_addr().unwrap()]).await.unwrap();
    (cluster, client)
}

async fn ask(client: &Client, method: &str, argument: Value) -> Result<Value, CallError> {
    client.ask_json("account", "ann", method, &argument, PATIENCE).await
}

#[test]
fn methods_are_called_on_a_clients_handle() {
    on_either_ground(async {
        let (_cluster, client) = bank().await;
        let ann = client.actor::<Account>("ann").unwrap();
        assert_eq!(ann.deposit(1).await, Ok(1));
        assert_eq!(ann.deposit(2).within(PATIENCE).await, Ok(3));
        assert_eq!(ann.deposit(4).durable(PATIENCE).await, Ok(7));
        assert_eq!(ann.deposit(8).tell().await, Ok(()));
        assert_eq!(tokio::spawn(async move { ann.balance().await }).await.unwrap(), Ok(15));
    });
}

#[test]
fn arguments_are_written_as_natural_json() {
    on_either_ground(async {
        let (_cluster, client) = bank().await;
        assert_eq!(ask(&client, "deposit", json!(5)).await, Ok(json!(5)));
        assert_eq!(ask(&client, "deposit", json!(-2)).await, Ok(json!(3)));
        assert_eq!(ask(&client, "deposit", json!({"cents": 7})).await, Ok(json!(10)));
        assert_eq!(ask(&client, "deposit", json!([1])).await, Ok(json!(11)));
        assert_eq!(ask(&client, "pay", json!({"cents": 1})).await, Ok(json!(10)));
        for nothing in [Value::Null, json!({})] {
            assert_eq!(ask(&client, "balance", nothing.clone()).await, Ok(json!(10)));
            assert_eq!(ask(&client, "ping", nothing.clone()).await, Ok(Value::Null));
            assert_eq!(client.ask_raw("account", "ann", "balance", &nothing, PATIENCE).await, Ok(json!(10)));
        }
        assert_eq!(ask(&client, "route", json!(["::1"])).await, Ok(json!(["::1"])));
    });
}

#[test]
fn a_wrong_argument_is_not_executed_and_the_error_shows_what_to_write() {
    on_either_ground(async {
        let (_cluster, client) = bank().await;
        for (argument, cause) in [
            (json!({"cents": 1, "tipp": 1}), "unknown field `tipp`"),
            (Value::Null, "missing field `cents`"),
            (json!(5), "invalid type"),
        ] {
            let error = ask(&client, "pay", argument).await.unwrap_err();
            assert_eq!(error.outcome, Outcome::NotExecuted);
            let text = error.to_string();
            assert!(text.contains(cause) && text.contains(r#"{"cents": ..., "tip": ...}"#), "{text}");
        }
        assert_eq!(ask(&client, "balance", Value::Null).await, Ok(json!(0)));
    });
}

#[test]
fn a_reply_can_be_sent_back() {
    on_either_ground(async {
        let (_cluster, client) = bank().await;
        let details = json!({
            "limits": {"-7": 1, "7": 2},
            "addr": "10.0.0.1",
            "ids": [7, u128::MAX.to_string()],
            "rates": [0.1, "inf"],
        });
        assert_eq!(ask(&client, "echo", json!({"details": details})).await, Ok(details));
    });
}

#[test]
fn ask_raw_keeps_binary_forms_and_ignores_unknown_fields() {
    on_either_ground(async {
        let (_cluster, client) = bank().await;
        let via = json!([{"V4": [10, 0, 0, 1]}]);
        let argument = json!({"via": via, "unknown": 1});
        assert_eq!(client.ask_raw("account", "ann", "route", &argument, PATIENCE).await, Ok(via));
    });
}
