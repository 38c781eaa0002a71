//! A client for a `standin` cluster. Use it to call actors and inspect the cluster from a program that is not a member.
//!
//! This crate exports the same client and the same types as the `standin` crate. It omits the peer, so it does not
//! depend on Raft or the storage engine, and compiles no C++.
//!
//! ```
//! use serde::{Deserialize, Serialize};
//! use standin_client::Client;
//! use standin_client::actor::Message;
//!
//! /// Adds to a counter and returns the new value.
//! #[derive(Serialize, Deserialize)]
//! struct Add(u64);
//! impl Message for Add { const NAME: &'static str = "add"; type Reply = u64; }
//!
//! async fn sell(client: &Client, apples: u64) -> Result<u64, Box<dyn std::error::Error>> {
//!     Ok(client.at("counter", "apples")?.ask(Add(apples)).await?)
//! }
//! # // The cluster is one of `standin`, whose messages are the same.
//! # use standin::actor::{Actor, Context, Handler, Kind};
//! # use standin::{Placement, identity::Role, testing::Cluster};
//! # #[derive(Serialize, Deserialize)]
//! # struct Counter { n: u64 }
//! # impl Actor for Counter { const KIND: &'static str = "counter"; }
//! # impl Handler<Add> for Counter {
//! #     async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 { self.n += n; self.n }
//! # }
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let mut cluster = Cluster::start(1, |peer| {
//! #     peer.clients("127.0.0.1:0".parse().unwrap()).kind(Kind::of::<Counter>().handles::<Add>())
//! # }).await.unwrap();
//! # cluster.peer(0).create("apples", Counter { n: 2 }, Placement::Here).await?;
//! # let port = cluster.peer(0).client_addr().unwrap();
//! # let identity = cluster.outsider(Role::Client, "shop").unwrap();
//! # let client = Client::connect(identity, [port]).await?;
//! # assert_eq!(sell(&client, 3).await?, 5);
//! # cluster.shutdown().await;
//! # Ok(()) }
//! ```
//!
//! A crate that defines the actors and messages shared by peers and clients can depend on this crate, because `standin`
//! uses the same types. With the `macros` feature, the shared crate can define messages as methods, and clients can
//! call them:
//!
//! ```
//! use serde::{Deserialize, Serialize};
//! use standin_client::Client;
//!
//! #[derive(Serialize, Deserialize)]
//! pub struct Account { cents: u64 }
//!
//! #[standin_client::actor(kind = "account", crate = "standin_client")]
//! impl Account {
//!     pub async fn deposit(&mut self, cents: u64) -> u64 {
//!         self.cents += cents;
//!         self.cents
//!     }
//! }
//!
//! async fn pay(client: &Client) -> Result<u64, Box<dyn std::error::Error>> {
//!     Ok(client.actor::<Account>("ann")?.deposit(5).await?)
//! }
//! # fn main() {}
//! ```
#![forbid(unsafe_code)]
#![warn(missing_docs)]

#[doc(inline)]
pub use standin_engine::{
    ActorChange, Call, CallError, Client, Event, MessageSource, Outcome, PhaseStatus, Reason, Standing,
    actor, client, id, identity, limits, prelude, report,
};

// Public in a release, but not needed by new programs.
#[doc(hidden)]
pub use standin_engine::clock;

#[cfg(feature = "macros")]
#[doc(hidden)]
pub use standin_engine::__private;
