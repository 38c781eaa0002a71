//! Programs outside the cluster: they order half of all transfers, and know what a death will cost.

use standin::actor::{ActorRef, Handler, Message};
use standin::identity::Role;
use standin::report::{ActorCounts, DeathCost, MemberState};
use standin::testing::Cluster;
use standin::{CallError, Client, Session, client};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::Failure;
use crate::account::Account;

/// How long the cluster may take to notice a death, and to let others go on.
const PATIENCE: Duration = Duration::from_secs(60);

/// Who orders transfers. The session makes each count once.
pub enum Teller {
    Member(Session),
    Program(client::Session),
}

impl Teller {
    /// Every other one is no member.
    pub async fn begin(cluster: &Cluster, number: u64) -> Result<Self, Failure> {
        if number.is_multiple_of(2) {
            return Ok(Teller::Member(cluster.peer(0).session().await?));
        }
        let program = cluster.client(Role::Client, &format!("teller-{number}")).await?;
        Ok(Teller::Program(program.session().await?))
    }

    pub async fn send<M: Message>(&self, to: &ActorRef<Account>, message: M) -> Result<(), CallError>
    where
        Account: Handler<M>,
    {
        match self {
            Teller::Member(session) => session.send(to, message).await,
            Teller::Program(session) => session.send(to, message).await,
        }
    }
}

/// Kills a peer, and looks whether that costs what was said before.
pub async fn kill(cluster: &mut Cluster, at: usize, watch: &Client) -> Result<DeathCost, Failure> {
    let node = cluster.node(at);
    let told = watch.what_if(std::slice::from_ref(&node)).await?;
    cluster.kill(at);
    let end = Instant::now() + PATIENCE;
    loop {
        let report = watch.report().await?;
        let is_noticed = report.members.get(&node).is_some_and(|member| member.state == MemberState::Down);
        if is_noticed && is_as_told(&report.actors, told) {
            return Ok(told);
        }
        if Instant::now() > end {
            return Err(format!(
                "the predicted impact of losing {node} was {told:?}, but the actor counts are {:?}",
                report.actors
            )
            .into());
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Whether so many actors wait and are lost, and all others go on.
pub fn is_as_told(now: &ActorCounts, told: DeathCost) -> bool {
    (now.waiting, now.lost) == (told.waiting, told.lost) && now.running + now.waiting + now.lost == now.all
}
