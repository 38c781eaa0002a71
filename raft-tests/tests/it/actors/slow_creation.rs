//! A creation that outlasts the deadlines of its callers.

use serde::{Deserialize, Serialize};
use standin::Placement;
use standin::actor::{Actor, Context, Kind};
use std::time::Duration;
use tokio::time::sleep;

use crate::support::*;

#[derive(Serialize, Deserialize)]
struct NeverReady;

impl Actor for NeverReady {
    const KIND: &'static str = "never-ready";

    async fn on_created(&mut self, _: &mut Context<Self>) {
        std::future::pending().await
    }
}

#[test]
fn create_if_absent_does_not_succeed_while_the_actor_has_no_checkpoint() {
    on_simulated_ground(async {
        let mut cluster = start(3, |peer| peer.kind(Kind::of::<NeverReady>())).await;
        let (creator, home) = (cluster.peer(2).clone(), Placement::On(cluster.node(1)));
        cluster.process(2).spawn(async move { creator.create("a", NeverReady, home).await });
        sleep(Duration::from_secs(1)).await;
        cluster.kill(2);
        cluster.peer(0).create_if_absent("a", NeverReady, Placement::Here).await.unwrap_err();
    });
}
